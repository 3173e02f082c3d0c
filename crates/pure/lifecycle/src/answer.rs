//! What a process at a peer URL says about itself. Decisions about other members use nothing else.

use std::collections::{BTreeMap, BTreeSet};

use ferrite_membership::{Cluster, ClusterId, DowngradeInfo, Member, Version};
use ferrite_proto::{LogIndex, MemberId, Term};
use serde::{Deserialize, Serialize};

use crate::directory::Identity;
use crate::history::{History, has_begun};
use crate::holding::Holding;
use crate::orders::Orders;
use crate::succession::Entries;

/// The answers of one round of questions, by peer URL.
pub type Answers = BTreeMap<String, Answer>;

/// The answer at one peer URL. Its JSON form is the statement that members of Ferrite exchange.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Answer {
    /// No usable answer, and why. This proves nothing.
    #[serde(skip)]
    Silent(String),
    /// The process takes no part in raft.
    Starting(Starting),
    /// The process takes part in raft.
    Running(Box<Running>),
}

impl Answer {
    /// Whether the process states that it has no log with which it could vote.
    pub fn lacks_log(&self) -> bool {
        matches!(self, Answer::Starting(it) if it.is_empty || it.request.is_some())
    }

    /// The statement of a member that knows the membership of its cluster.
    pub fn running(&self) -> Option<&Running> {
        match self {
            Answer::Running(running) if !running.cluster.members.is_empty() => Some(running),
            _ => None,
        }
    }

    /// The statement of a member with `--join`.
    pub fn joiner(&self) -> Option<&Joiner> {
        match self {
            Answer::Silent(_) => None,
            Answer::Starting(it) => it.joiner.as_deref(),
            Answer::Running(it) => it.joiner.as_deref(),
        }
    }

    /// The request of a member without a log.
    pub fn request(&self) -> Option<&Request> {
        match self {
            Answer::Starting(it) => it.request.as_ref(),
            _ => None,
        }
    }

    /// The cluster of a member that states one.
    pub fn cluster_id(&self) -> Option<ClusterId> {
        match self {
            Answer::Running(it) => Some(it.cluster.id),
            _ => Some(self.joiner()?.identity?.cluster_id),
        }
    }

    /// What a process with `--join` states for a recovery.
    pub fn holding(&self) -> Option<&Holding> {
        self.joiner()?.holding.as_ref()
    }

    /// Whether `etcdutl recover` has made the cluster of this member from the one with this ID.
    pub fn is_recovered_from(&self, cluster_id: ClusterId) -> bool {
        self.joiner()
            .is_some_and(|it| it.orders.recovered_from.contains(&cluster_id))
    }

    /// Whether the member is proved to have another cluster or history than `own`.
    pub fn contradicts(&self, own: Identity) -> bool {
        match self {
            Answer::Running(it) => {
                it.cluster.id != own.cluster_id || it.history.contradicts(own.history)
            }
            _ => self
                .joiner()
                .and_then(|it| it.identity)
                .is_some_and(|it| it.contradicts(own)),
        }
    }
}

/// What a member with `--join` adds to its statement.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Joiner {
    /// Its name.
    pub name: String,
    /// The peer URLs that it advertises.
    pub peer_urls: Vec<String>,
    /// Its `--cluster-size`.
    pub size: usize,
    /// Its `--max-learners`.
    pub max_learners: usize,
    /// It runs as a witness.
    pub is_witness: bool,
    /// The URLs at which members with `--join` have answered it in its last round.
    pub sees: Vec<String>,
    /// Its IDs and its history, unless it has no usable log.
    pub identity: Option<Identity>,
    /// It stays out of its cluster, because a recovery has replaced that, or because its disk is outdated.
    pub is_replaced: bool,
    /// The new cluster that it proposes, or is promised to.
    pub plan: Option<Plan>,
    /// The orders that it knows.
    pub orders: Orders,
    /// The digest of its `--initial-cluster-token`, if that is set.
    pub token: Option<u64>,
    /// It runs with authentication and without peer certificates. As a leader, it lets a newcomer wait for `member admit`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub requires_admission: bool,
    /// A number that differs at each start of the process.
    pub run: u64,
    /// What it states for a recovery, once it has read its data directory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub holding: Option<Holding>,
}

/// A cluster that is to be bootstrapped.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Plan {
    /// Its ID.
    pub cluster_id: ClusterId,
    /// The name of the member that has had the order.
    pub coordinator: String,
    /// Its members, which have different names.
    pub members: Vec<Member>,
}

/// The statement of a member that cannot run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Starting {
    /// Its data directory shows no earlier run.
    pub is_empty: bool,
    /// Its request for a new ID.
    pub request: Option<Request>,
    /// A number that differs at each start of the process. By it, a process recognises its own answer.
    pub run: u64,
    /// What it adds with `--join`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub joiner: Option<Box<Joiner>>,
}

/// What a member without its log asks of the leader.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// The name of the member.
    pub name: String,
    /// Its peer URLs.
    #[serde(rename = "peerURLs")]
    pub peer_urls: Vec<String>,
    /// The ID whose log is lost; 0 if no member has these URLs.
    #[serde(rename = "lostID")]
    pub lost_id: MemberId,
    /// It has `--join`, and takes any place in the cluster.
    #[serde(default)]
    pub joins: bool,
    /// With `--join`: the ID that its data directory records, or 0.
    #[serde(default, rename = "formerID")]
    pub former_id: MemberId,
    /// It runs as a witness.
    #[serde(default, rename = "isWitness")]
    pub is_witness: bool,
    /// The [proof](crate::join::permission) of its token. It is sent to the leader, and is no part of a statement.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proof: Option<u64>,
}

/// The statement of a member that runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Running {
    /// The membership that it has applied.
    #[serde(with = "Membership")]
    pub cluster: Cluster,
    /// Its history.
    pub history: History,
    /// Its log has no entry of a leader.
    pub is_untouched: bool,
    /// What runs there.
    pub program: Program,
    /// What it adds with `--join`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub joiner: Option<Box<Joiner>>,
}

impl Running {
    /// Its part in raft, if its program states that.
    pub fn role(&self) -> Option<&Role> {
        match &self.program {
            Program::Ferrite(role) => Some(role),
            Program::Etcd(_) => None,
        }
    }

    /// Whether it states that it has a leader.
    pub(crate) fn is_led(&self) -> bool {
        self.role().is_some_and(|role| role.leader.is_some())
    }

    /// The digest of its token, if it is a voter and states one.
    pub(crate) fn voter_token(&self) -> Option<u64> {
        let role = self.role()?;
        role.token
            .filter(|_| self.cluster.voters().any(|it| it.id == role.id))
    }

    /// Whether it may be the member with these IDs.
    pub(crate) fn is_member(&self, cluster_id: ClusterId, id: MemberId) -> bool {
        self.cluster.id == cluster_id && self.role().is_none_or(|role| role.id == id)
    }

    /// Whether its membership has an entry for these peer URLs.
    pub(crate) fn knows(&self, urls: &[String]) -> bool {
        Entries::at(&self.cluster, urls).iter().next().is_some()
    }

    /// Whether the two members may belong to one cluster with one history.
    pub fn agrees_with(&self, other: &Running) -> bool {
        self.cluster.id == other.cluster.id && !self.history.contradicts(other.history)
    }
}

/// The program of a running member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Program {
    /// Ferrite.
    Ferrite(Role),
    /// etcd, with its version if it has told it.
    #[serde(skip)]
    Etcd(Option<Version>),
}

/// The part of a member in raft.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Role {
    /// The ID of the member.
    pub id: MemberId,
    /// Its term.
    pub term: Term,
    /// Its applied index.
    pub applied: LogIndex,
    /// The term and the index of its last entry. They rank the survivors of a lost quorum, as they rank candidates in raft.
    pub log_end: (Term, LogIndex),
    /// Its leader, once it has applied an entry of this term. So it has applied all that earlier leaders have committed.
    pub leader: Option<MemberId>,
    /// For a leader: the members that have acknowledged an entry.
    pub acknowledged: BTreeSet<MemberId>,
    /// The digest of its `--initial-cluster-token`, if its flags name one.
    pub token: Option<u64>,
    /// The bytes of a database that it has received so far.
    pub received: Option<u64>,
    /// Its log had no entry at its start. Any other member states the term 0 only until raft has reported its state.
    pub began_empty: bool,
}

/// The part of a [`Cluster`] that a statement carries.
#[derive(Serialize, Deserialize)]
#[serde(remote = "Cluster")]
struct Membership {
    id: ClusterId,
    members: BTreeMap<MemberId, Member>,
    removed: BTreeSet<MemberId>,
    successors: BTreeMap<MemberId, Member>,
    #[serde(skip)]
    refused_voters: BTreeSet<MemberId>,
    #[serde(skip)]
    version: Option<Version>,
    #[serde(skip)]
    downgrade: Option<DowngradeInfo>,
    #[serde(skip)]
    max_learners: usize,
}

/// Returns the statement of the running member at one of these URLs.
pub(crate) fn running_at<'a>(answers: &'a Answers, urls: &[String]) -> Option<&'a Running> {
    urls.iter().find_map(|url| answers.get(url)?.running())
}

/// Returns the history for a running member that has not seen its beginning, once the other members determine it.
///
/// The member takes the mark of one that follows the same leader. It takes [`History::UNSEEN`] only if every member states that
/// it has passed the beginning without a mark, because a silent member may have one.
pub fn adopted_history(own: &Running, answers: &Answers) -> Option<History> {
    let role = own.role().filter(|role| role.leader.is_some())?;
    let others = own.cluster.members.values().filter(|m| m.id != role.id);
    let histories: Vec<Option<History>> = others
        .map(|member| {
            let other = running_at(answers, &member.peer_urls)?;
            let its = other.role()?;
            let follows = (its.id, its.term, its.leader) == (member.id, role.term, role.leader);
            (follows && own.agrees_with(other) && has_begun(&other.cluster))
                .then_some(other.history)
        })
        .collect();
    let unseen = histories.iter().all(Option::is_some).then_some(History {
        origin: None,
        mark: Some(History::UNSEEN),
        parent_mark: None,
    });
    let marked = histories.into_iter().flatten().find(|h| h.mark.is_some());
    let found = marked.or(unseen).filter(|_| has_begun(&own.cluster))?;
    Some(own.history.completed_by(found))
}
