//! What a running member knows at one moment, as its statement and as the facts of a rejoin.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use ferrite_apply::AppliedPosition;
use ferrite_lifecycle::answer::{Answers, Program, Request, Role, Running};
use ferrite_lifecycle::flags::token_digest;
use ferrite_lifecycle::rejoin::{self, Change, Facts, Link, Refusal, Step};
use ferrite_membership::Cluster;
use ferrite_proto::etcdserverpb::AlarmType;
use ferrite_proto::raftpb::ConfChange;
use ferrite_proto::{LogIndex, MemberId, Term};

use crate::database::history_file::HistoryFile;
use crate::handle::membership::HEALTHY_AFTER;
use crate::stage::raft::Input;
use crate::{Config, Node};

/// Lets a leader wait until each connected witness has acknowledged the log up to `goal`, but at most for an election timeout.
///
/// A witness syncs committed entries a few ticks late. Only the acknowledgement shows that its disk answers.
pub(super) async fn await_witnesses(node: &Node, goal: LogIndex) {
    let deadline = Instant::now() + node.config().election_timeout();
    let is_awaited = |id| {
        node.transport().active_since(id).is_some()
            && (node.status().matched().get(&id)).is_some_and(|matched| *matched < goal)
    };
    while node.status().is_leader()
        && (node.published().cluster().witnesses()).any(|it| is_awaited(it.id))
        && Instant::now() < deadline
    {
        tokio::time::sleep(node.config().tick).await;
    }
}

/// The state of a running member.
pub struct Observation {
    /// Its IDs and its history.
    pub own: Arc<HistoryFile>,
    /// Its applied position.
    pub applied: AppliedPosition,
    /// Its membership, which is not older than `applied`.
    pub cluster: Arc<Cluster>,
    /// Its leader, or 0.
    pub leader: MemberId,
    /// Its term, which is not older than `leader`.
    pub term: Term,
    /// The end of its log.
    pub last_index: LogIndex,
    /// The term of its last entry.
    pub last_term: Term,
    /// For a leader: the index up to which each member has its log.
    pub matched: BTreeMap<MemberId, LogIndex>,
    /// The connected members, and this one.
    pub links: BTreeMap<MemberId, Link>,
    /// The `CORRUPT` alarm is raised.
    pub is_corrupt: bool,
}

impl Observation {
    /// Observes a node. The fields are read in their order.
    pub fn of(node: &Node) -> Observation {
        let (published, status) = (node.published(), node.status());
        let link = |id| match node.transport().active_since(id)?.elapsed() >= HEALTHY_AFTER {
            true => Some((id, Link::Stable)),
            false => Some((id, Link::Recent)),
        };
        let others = node.transport().peer_ids().into_iter().filter_map(link);
        Observation {
            own: Arc::clone(node.history().own()),
            applied: published.position(),
            cluster: published.cluster(),
            leader: status.leader(),
            term: status.term(),
            last_index: status.last_index(),
            last_term: status.last_term(),
            matched: status.matched(),
            links: others.chain([(node.member_id(), Link::Stable)]).collect(),
            is_corrupt: !published.alarms(AlarmType::Corrupt).is_empty(),
        }
    }

    /// The ID of the member.
    pub fn id(&self) -> MemberId {
        self.own.identity().member_id
    }

    fn settled_leader(&self) -> Option<MemberId> {
        (self.leader != MemberId::NONE && self.applied.term == self.term).then_some(self.leader)
    }

    /// What the member says about itself.
    pub fn statement(&self, config: &Config) -> Running {
        let has_entries = |(id, matched): (&MemberId, &LogIndex)| {
            (self.leader == self.id() && *matched > LogIndex::ZERO).then_some(*id)
        };
        Running {
            cluster: Cluster::clone(&self.cluster),
            history: self.own.identity().history,
            is_untouched: self.own.is_untouched() && self.last_index <= self.applied.index,
            joiner: config.joiner(Some(self.own.identity())),
            program: Program::Ferrite(Role {
                id: self.id(),
                term: self.term,
                applied: self.applied.index,
                log_end: (self.last_term, self.last_index),
                leader: self.settled_leader(),
                acknowledged: self.matched.iter().filter_map(has_entries).collect(),
                token: token_digest(&config.initial_cluster_token, config.new_cluster),
            }),
        }
    }

    /// The URLs whose answers [`Observation::decide`] needs.
    pub fn urls_to_ask(&self, request: Option<&Request>) -> Vec<String> {
        rejoin::urls_to_ask(
            &self.cluster,
            self.settled_leader().filter(|id| *id != self.id()),
            request,
        )
    }

    /// Decides the next step for a request or, without one, for the rejoins that are under way. A member is current if it has
    /// the log up to `goal`, the commit index of the round before.
    ///
    /// # Errors
    /// [`Refusal`].
    pub fn decide(
        &self,
        answers: &Answers,
        request: Option<&Request>,
        goal: LogIndex,
    ) -> Result<Step, Refusal> {
        self.with_facts(answers, goal, |facts| match request {
            None => rejoin::advance(facts),
            Some(request) => rejoin::answer_request(facts, request),
        })
    }

    pub(super) fn with_facts<T>(
        &self,
        answers: &Answers,
        goal: LogIndex,
        decide: impl FnOnce(&Facts<'_>) -> T,
    ) -> T {
        let is_behind = |id: &MemberId| {
            self.leader == self.id()
                && self
                    .matched
                    .get(id)
                    .is_none_or(|matched| *matched < goal.max(LogIndex(1)))
        };
        decide(&Facts {
            id: self.id(),
            leader: self.settled_leader(),
            cluster: &self.cluster,
            links: &self.links,
            behind: &self.links.keys().copied().filter(is_behind).collect(),
            is_corrupt: self.is_corrupt,
            answers,
        })
    }

    /// The input that proposes a change with this request ID, unless this observation is outdated by then.
    pub fn proposal<R>(&self, id: u64, change: &Change) -> Input<R> {
        proposal_at(self.applied, change.encode(), id)
    }
}

/// The input that proposes a change with this request ID, unless the log has another change after `seen`.
pub(super) fn proposal_at<R>(seen: AppliedPosition, change: ConfChange, id: u64) -> Input<R> {
    let change = ConfChange { id, ..change };
    Input::ProposeConfChangeAt { seen, change }
}
