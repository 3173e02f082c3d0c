//! What a member without a usable log decides from the answers of the other members.

use std::collections::BTreeSet;

use ferrite_injected_bugs::injected_bug;
use ferrite_membership::{Cluster, ClusterId, Member, member_id};
use ferrite_proto::{LogIndex, MemberId};

use crate::answer::{Answer, Answers, Request, Role, Running, running_at};
use crate::directory::Identity;
use crate::flags::{Flags, token_digest};
use crate::history::{EMPTY_REVISION, History, has_begun, has_published};
use crate::succession::{Entries, are_related, returning_voter, same_urls, urls_of};
use crate::wait::{State, Wait};

/// A running member connects to an absent one at least twice in this time. A member of etcd needs as long on average to elect itself.
pub const LISTEN_TIME: std::time::Duration = std::time::Duration::from_millis(550);

/// A data directory without a usable log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Directory {
    /// It shows no earlier run. It may be new, wiped, or a mount point without its volume.
    Empty,
    /// It has been in use. Another program leaves no identity.
    Used(Option<Identity>),
    /// It is promised to the recovery that has made the cluster in the answers.
    Recovered,
}

/// What the member does next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Bootstrap or join as the flags say, with etcd's checks against this running cluster.
    FollowFlags(Option<Cluster>),
    /// Set the old files aside, and join this cluster under an ID that has not been in use.
    Join(Cluster, Identity),
    /// State the request at the own peer URLs, and send it to these members.
    Rejoin {
        /// The ID of their cluster.
        cluster_id: ClusterId,
        /// Their URLs.
        urls: Vec<String>,
        /// The request.
        request: Request,
    },
    /// Ask again later.
    Wait(Obstacle),
    /// End, and change nothing.
    End(Obstacle),
}

/// Why a member without a log does not start.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Obstacle {
    /// A silent member may have the data.
    #[error("a first start needs every member to answer that it has no data ({0})")]
    Unanswered(String),
    /// The members that answer have no data.
    #[error("this member has no log, and no other member has answered with the data")]
    NoData,
    /// An empty store must not join a restored one by a bootstrap.
    #[error("the member at {0} was restored from a snapshot, and this member is empty")]
    Restored(String),
    /// The members that answer cannot tell what is committed.
    #[error("this member has no log, and the members with data have no quorum with a leader")]
    NoQuorum,
    /// The member does not choose between clusters.
    #[error("the members at {0} and {1} have different origins or cluster IDs")]
    TwoHistories(String, String),
    /// The files may be the only copy of another history.
    #[error("the data directory has another origin or cluster ID than the member at {0}")]
    OtherDirectory(String),
    /// The flags are meant for another cluster.
    #[error("the cluster of the member at {0} has another --initial-cluster-token")]
    OtherToken(String),
    /// No member can replace an ID safely.
    #[error("a new ID needs a voter that runs Ferrite")]
    NoProgram,
    /// The new ID could not be used.
    #[error(
        "this program cannot join the cluster: a downgrade is under way, or its version is another one or unknown"
    )]
    Incompatible,
    /// The old files may hold the last copy of a write.
    #[error("the disk needs {0} MiB more for the leader's database and a segment of the log")]
    NoSpace(u64),
    /// The members have refused a request.
    #[error("the cluster has not given this member a new ID ({0})")]
    Refused(String),
    /// The leader knows no such member, and admits no new one.
    #[error("the leader runs without --join, and refuses this member ({0})")]
    Closed(String),
    /// The cluster has a witness.
    #[error("a cluster has at most one witness, and {0} is one")]
    SecondWitness(String),
    /// The operator decides whether the log is lost for good.
    #[error("the log of the member {0:x} at this peer URL is lost, and --auto-rejoin is false")]
    LostLog(MemberId),
    /// The cluster is full.
    #[error("{0}")]
    Spare(String),
    /// An operator has removed the member.
    #[error("{0}")]
    Left(String),
}

impl Obstacle {
    /// What an operator can do.
    pub fn way_out(&self) -> &'static str {
        match self {
            Obstacle::NoQuorum => {
                "Start the other members. If this member was just added and has never run, start it once without --auto-rejoin. Otherwise see docs/recover/README.md"
            }
            Obstacle::Unanswered(_) | Obstacle::NoData => {
                "Mount the volumes and start the other members. If their data is lost, see docs/recover/README.md"
            }
            Obstacle::Restored(_) => {
                "Restore this member from the same snapshot, or start it with --initial-cluster-state=existing"
            }
            Obstacle::TwoHistories(..) => {
                "Stop the members whose data is to be given up; see docs/recover/README.md"
            }
            Obstacle::OtherDirectory(_) => {
                "Check --data-dir. To give this data up, move the directory away"
            }
            Obstacle::OtherToken(_) => {
                "Correct the peer URLs or the token in the flags of this member"
            }
            Obstacle::NoProgram => {
                "Replace this member with etcdctl member remove and etcdctl member add"
            }
            Obstacle::Incompatible => {
                "Mount the volume of this member. If it is lost, cancel the downgrade, or replace this member with etcdctl member remove and etcdctl member add"
            }
            Obstacle::NoSpace(_) => {
                "Free space on the disks of --data-dir and --wal-dir, or enlarge them. If the other members are sound, you can instead stop this member, move its directory member/ and the contents of --wal-dir to another disk, and start it"
            }
            Obstacle::SecondWitness(_) => {
                "Remove that witness first, or start this member without the word witness"
            }
            Obstacle::LostLog(_) => {
                "Mount the volume of this member. If its data is lost, run etcdctl member remove with that ID, and this member joins. If the quorum is lost too, see docs/recover/README.md"
            }
            Obstacle::Closed(_) => {
                "Restart the members of the cluster with --join, one at a time. If this member has a new address, run etcdctl member update instead"
            }
            Obstacle::Spare(_) => {
                "Nothing is needed: a spare takes the seat of a voter that is dead or has left. To let it vote beside them, run etcdctl cluster resize"
            }
            Obstacle::Left(_) => "Stop this member, or run that command at the cluster",
            Obstacle::Refused(_) => {
                "Unless the reason asks for something, a leader with a healthy quorum of the others continues by itself. If the quorum is lost, see docs/recover/README.md"
            }
        }
    }

    /// The wait that a member publishes. `joins` tells whether it has `--join`.
    pub fn wait(&self, joins: bool) -> Wait {
        let (state, reason) = match self {
            _ if !joins => (State::Start, format!("--auto-rejoin waits: {self}")),
            Obstacle::Spare(reason) => (State::Spare, reason.clone()),
            Obstacle::Left(reason) => (State::Left, reason.clone()),
            Obstacle::LostLog(_) => (State::Lost, self.to_string()),
            _ => (State::Join, self.to_string()),
        };
        let way_out = match self {
            Obstacle::NoData if joins => {
                "Start the other members, and check that --join leads to them. If another cluster lists this address, remove it there. If the data is lost, see docs/recover/README.md"
            }
            Obstacle::NoQuorum if joins => Obstacle::NoData.way_out(),
            _ => self.way_out(),
        };
        Wait {
            state,
            reason,
            way_out,
        }
    }
}

/// A running member, with the URL at which it has answered.
type Source<'a> = (&'a String, &'a Running);

fn sources(answers: &Answers) -> impl Iterator<Item = Source<'_>> {
    (answers.iter()).filter_map(|(url, answer)| Some((url, answer.running()?)))
}

/// Returns the URLs of the members that the answers name and that have not been asked. The flags may list only some members.
pub fn further_urls(own_urls: &[String], answers: &Answers) -> Vec<String> {
    let named = sources(answers).flat_map(|(_, running)| urls_of(running.cluster.voters()));
    named
        .filter(|url| !own_urls.contains(url) && !answers.contains_key(url))
        .collect()
}

/// Decides the next step. With `--auto-rejoin`, `answers` must have an entry for each other listed URL and for each of
/// [`further_urls`]. Without it, the directory must be empty, and one answer is enough, as in etcd.
pub fn decide(flags: &Flags, directory: Directory, answers: &Answers) -> Step {
    let first = || sources(answers).next().map(|(_, it)| it.cluster.clone());
    let restored = sources(answers)
        .find(|(_, it)| it.history.is_restored() && it.cluster.id == flags.listed.id)
        .map(|(url, _)| Obstacle::Restored(url.clone()));
    let newest = newest_list(answers);
    let is_other = |it: &&Member| flags.is_witness && !same_urls(&it.peer_urls, flags.own_urls());
    if let Some(other) = newest.iter().flat_map(Cluster::witnesses).find(is_other) {
        return Step::End(Obstacle::SecondWitness(other.plain_name().to_owned()));
    }
    if !flags.auto_rejoin {
        let has_run = |it: &Running| {
            Entries::at(&it.cluster, flags.own_urls())
                .iter()
                .any(has_published)
        };
        return match restored
            .filter(|_| flags.is_new && !sources(answers).any(|(_, it)| has_run(it)))
        {
            Some(obstacle) => Step::End(obstacle),
            None => Step::FollowFlags(newest),
        };
    }
    if sources(answers).any(|(_, running)| !running.is_untouched) {
        return enter(flags, directory, answers).unwrap_or_else(Step::Wait);
    }
    // No member that answers has had a leader.
    let doubts: Vec<String> = answers.iter().filter_map(doubt).collect();
    let is_empty = |it: &Running| {
        it.history.origin == Some(EMPTY_REVISION) || injected_bug!("restored-is-empty")
    };
    match sources(answers).find(|(_, running)| !is_empty(running)) {
        _ if directory != Directory::Empty && answers.is_empty() => Step::End(Obstacle::NoData),
        _ if directory != Directory::Empty => Step::Wait(Obstacle::NoData),
        Some((url, _)) if flags.is_new => Step::Wait(Obstacle::Restored(url.clone())),
        _ if !doubts.is_empty() => Step::Wait(Obstacle::Unanswered(doubts.join("; "))),
        _ => Step::FollowFlags(first()),
    }
}

/// The list of the member that has applied most. etcd does not state that, so the lists themselves decide beside it.
fn newest_list(answers: &Answers) -> Option<Cluster> {
    let have_roles = sources(answers).all(|(_, it)| it.role().is_some());
    let newest = sources(answers).max_by_key(|(_, it)| {
        let members = &it.cluster.members;
        let applied = it.role().filter(|_| have_roles).map(|role| role.applied);
        (
            applied,
            members.len(),
            members.values().filter(|it| it.is_started()).count(),
        )
    });
    newest.map(|(_, it)| it.cluster.clone())
}

/// Says why an answer leaves open whether its member has data.
fn doubt((url, answer): (&String, &Answer)) -> Option<String> {
    match answer {
        Answer::Silent(_) if injected_bug!("silent-is-empty") => None,
        Answer::Silent(error) => Some(format!("{url}: {error}")),
        Answer::Starting(starting) if starting.is_empty => None,
        _ if answer.running().is_some() => None,
        _ => Some(format!("{url} has a data directory, and is starting")),
    }
}

/// Decides for a member whose cluster has had a leader.
pub(crate) fn enter(
    flags: &Flags,
    directory: Directory,
    answers: &Answers,
) -> Result<Step, Obstacle> {
    let own_urls = flags.own_urls();
    let survey = Survey::of(own_urls, answers)?;
    let (url, newest) = survey.newest;
    let cluster = &newest.cluster;
    let holder = Entries::at(cluster, own_urls).holder;
    // As in etcd, the token of a member that an operator has just added does not matter.
    let was_added = !flags.is_new
        && holder.is_some_and(|it| !it.is_started() && returning_voter(cluster) != Some(it));
    match directory {
        Directory::Used(Some(own))
            if own.cluster_id != cluster.id || !survey.history.continues(own.history) =>
        {
            return Err(Obstacle::OtherDirectory(url.clone()));
        }
        // This history has had a publication. A cluster without one may be a second bootstrap, whose mark is not known yet.
        Directory::Used(Some(own))
            if own.history.mark.is_some()
                && survey.history.mark.is_none()
                && !has_begun(cluster) =>
        {
            return Err(Obstacle::NoData);
        }
        Directory::Used(Some(_)) => {}
        _ if !was_added && survey.has_other_token(flags) => {
            return Err(Obstacle::OtherToken(url.clone()));
        }
        _ => {}
    }
    let is_lost = |holder: &Member| match directory {
        _ if survey.has_used(holder.id) => true,
        Directory::Used(Some(own)) => own.member_id == holder.id,
        Directory::Used(None) => !holder.is_learner,
        Directory::Empty | Directory::Recovered => false,
    };
    if let Some(unused) = holder.filter(|holder| !is_lost(holder)) {
        let identity = Identity {
            cluster_id: cluster.id,
            member_id: unused.id,
            history: survey.history,
        };
        return match survey.is_conclusive(unused) || injected_bug!("join-on-one-answer") {
            true => Ok(Step::Join(cluster.clone(), identity)),
            false => Err(Obstacle::NoQuorum),
        };
    }
    Ok(Step::Rejoin {
        cluster_id: cluster.id,
        urls: survey.able_voters()?,
        request: Request {
            name: flags.name.clone(),
            peer_urls: own_urls.to_vec(),
            lost_id: holder.map_or(MemberId::NONE, |holder| holder.id),
            is_witness: flags.is_witness,
            ..Request::default()
        },
    })
}

/// The answers of one cluster.
struct Survey<'a> {
    answers: &'a Answers,
    /// Its running members.
    members: Vec<Source<'a>>,
    /// The one that has applied the most.
    newest: Source<'a>,
    /// What they know about their history together.
    history: History,
}

impl<'a> Survey<'a> {
    /// Selects the cluster that knows `own_urls`, or any cluster if none does.
    fn of(own_urls: &[String], answers: &'a Answers) -> Result<Survey<'a>, Obstacle> {
        let knows = |it: &Running| it.knows(own_urls);
        let (url, chosen) = sources(answers)
            .max_by_key(|(_, it)| (knows(it), it.history.mark.is_some(), !it.is_untouched))
            .ok_or(Obstacle::NoData)?;
        let (members, others): (Vec<_>, Vec<_>) =
            sources(answers).partition(|(_, it)| it.agrees_with(chosen));
        if let Some((other, _)) = others.into_iter().find(|(_, it)| knows(it)) {
            return Err(Obstacle::TwoHistories(url.clone(), other.clone()));
        }
        let newest = (members.iter().copied())
            .max_by_key(|(_, it)| (it.role().map(|role| role.applied), knows(it)))
            .ok_or(Obstacle::NoData)?;
        Ok(Survey {
            answers,
            members,
            newest,
            history: chosen.history,
        })
    }

    /// The statement of a member, if it runs in this cluster under its ID.
    fn statement_of(&self, member: &Member) -> Option<&'a Running> {
        let running = running_at(self.answers, &member.peer_urls)?;
        let is_counted = self
            .members
            .iter()
            .any(|(_, it)| std::ptr::eq(*it, running));
        (is_counted && running.role().is_none_or(|role| role.id == member.id)).then_some(running)
    }

    /// Whether any member knows that an ID has been in use.
    fn has_used(&self, id: MemberId) -> bool {
        self.members.iter().any(|(_, it)| {
            it.cluster.is_removed(id)
                || it.cluster.member(id).is_some_and(has_published)
                || it
                    .role()
                    .is_some_and(|role| role.acknowledged.contains(&id))
        })
    }

    /// Whether the answers would show it if the ID of `own` had been in use.
    fn is_conclusive(&self, own: &Member) -> bool {
        let cluster = &self.newest.1.cluster;
        let present: Vec<&Running> = cluster
            .voters()
            .filter_map(|m| self.statement_of(m))
            .collect();
        let voters = cluster.voters().count();
        if present.len() <= voters / 2 {
            // A cluster that has grown to an even size may need its new voter. Any two of its quorums share another voter.
            return !own.is_learner && present.len() * 2 == voters;
        }
        // A member that was restored or has bootstrapped again has forgotten the IDs that it knew.
        if present.iter().filter(|it| !it.is_untouched).count() <= voters / 2 {
            return false;
        }
        // A careful founder follows no leader until this member runs. If the others are a quorum, it counts as silent.
        let is_empty = |it: &Role| it.began_empty && it.log_end.1 == LogIndex::ZERO;
        let mut quorum = present.clone();
        quorum.retain(|it| !it.is_untouched && !it.role().is_some_and(is_empty));
        if quorum.len() <= voters / 2 {
            quorum = present;
        }
        // A later leader would have raised the term of one member of this quorum.
        let roles = || quorum.iter().filter_map(|it| it.role());
        let Some(term) = roles().map(|role| role.term).max() else {
            return true;
        };
        let leader = roles()
            .filter(|role| role.term == term)
            .find_map(|role| role.leader);
        let statement = leader.and_then(|id| self.statement_of(cluster.member(id)?));
        statement.is_some_and(|it| {
            it.role()
                .is_none_or(|role| (role.term, role.leader) == (term, leader))
        })
    }

    /// Whether the flags name a token that neither the IDs nor the flags of any member match. After a restore with a new token,
    /// only the flags match.
    fn has_other_token(&self, flags: &Flags) -> bool {
        let cluster = &self.newest.1.cluster;
        let tokens = || self.members.iter().filter_map(|(_, it)| it.role()?.token);
        let is_derived =
            |m: &Member| are_related(member_id(&m.peer_urls, &flags.token, None), m.id);
        token_digest(&flags.token, flags.is_new).is_some_and(|own| {
            flags.listed.id != cluster.id
                && tokens().next().is_some()
                && tokens().all(|token| token != own)
                && !cluster.members.values().any(is_derived)
        })
    }

    /// The URLs of the voters that can replace an ID.
    fn able_voters(&self) -> Result<Vec<String>, Obstacle> {
        let is_able = |m: &&Member| {
            !m.is_witness() && self.statement_of(m).is_some_and(|it| it.role().is_some())
        };
        let voters = self.newest.1.cluster.voters();
        let urls = urls_of(voters.filter(is_able));
        (!urls.is_empty())
            .then_some(urls)
            .ok_or(Obstacle::NoProgram)
    }
}

/// Decides whether a member that joins must wait for space. Its old files never give way: if the others' databases are damaged, these
/// files have the last copy of a value. All sizes are in bytes.
pub fn lack_of_space(available: u64, needed: u64) -> Option<Obstacle> {
    // With less, the member could become a voter and then end on a full disk.
    let lacking = needed.saturating_sub(available);
    (lacking > 0).then(|| Obstacle::NoSpace(lacking.div_ceil(1 << 20)))
}

/// Why the cluster has removed the ID of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Removal {
    /// A rejoin has replaced the ID while this data directory was away. The member rejoins too.
    Replaced,
    /// An operator has removed the member.
    Final,
}

/// Whether a running member of the same cluster has applied the removal of this one.
fn has_removed(other: &Running, own: Identity) -> bool {
    let is_removed = match other.role() {
        Some(_) => other.cluster.is_removed(own.member_id),
        None => other.cluster.member(own.member_id).is_none(),
    };
    is_removed && other.cluster.id == own.cluster_id && other.history.continues(own.history)
}

/// Returns the newest statement of a member's removal.
fn statement_of_removal(own: Identity, answers: &Answers) -> Option<&Running> {
    let informed = (sources(answers).map(|(_, it)| it)).filter(|it| has_removed(it, own));
    informed.max_by_key(|it| it.role().map(|role| role.applied))
}

/// Whether every quorum of the remaining voters has one that knows of a member's removal. Until then the removed member must run,
/// because the voters may need it to learn of the commit. `cluster` is its membership, and `refusing` have refused its connections.
pub(crate) fn is_removal_confirmed(
    own: Identity,
    cluster: &Cluster,
    answers: &Answers,
    refusing: &BTreeSet<MemberId>,
) -> bool {
    let newest = statement_of_removal(own, answers).map(|it| &it.cluster);
    let remaining = || cluster.voters().filter(|it| it.id != own.member_id);
    // A voter may have moved or left since this member has last heard of the cluster.
    let unaware = remaining()
        .filter_map(|voter| newest.unwrap_or(cluster).member(voter.id))
        .filter(|voter| !refusing.contains(&voter.id))
        .filter(|voter| {
            !running_at(answers, &voter.peer_urls).is_some_and(|it| has_removed(it, own))
        });
    (newest.is_some() || !refusing.is_empty()) && unaware.count() <= remaining().count() / 2
}

/// Decides for a member that has learned of its removal. Returns `None` if the answers cannot tell.
pub fn after_removal(own: Identity, own_urls: &[String], answers: &Answers) -> Option<Removal> {
    let newest = statement_of_removal(own, answers)?;
    let mut entries = Entries::at(&newest.cluster, own_urls).iter();
    // etcd does not know a successor that a removal has named. A voter of Ferrite that is silent or behind may.
    let is_etcd = |voter: &Member| {
        running_at(answers, &voter.peer_urls).is_some_and(|it| it.role().is_none())
    };
    let may_miss_successor = newest.role().is_none() && !newest.cluster.voters().all(is_etcd);
    match entries.any(|entry| are_related(entry.id, own.member_id))
        && !injected_bug!("replacement-is-final")
    {
        true => Some(Removal::Replaced),
        false => (!may_miss_successor).then_some(Removal::Final),
    }
}
