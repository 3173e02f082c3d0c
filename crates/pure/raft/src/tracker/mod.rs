//! The leader's tracker: the configuration, the progress of each member, and the votes of an election.

mod config;
mod inflights;
mod progress;

use std::collections::BTreeMap;
use std::ops::Bound;

use ferrite_proto::raftpb::ConfState;
use ferrite_proto::{LogIndex, MemberId};

use crate::quorum::VoteResult;

pub use config::Config;
pub use inflights::Inflights;
pub use progress::{Progress, ProgressState};

/// The progress of each member, sorted by ID.
pub type ProgressMap = BTreeMap<MemberId, Progress>;

/// The active configuration and the progress of its members.
#[derive(Clone, Debug)]
pub(crate) struct ProgressTracker {
    pub(crate) config: Config,
    pub(crate) progress: ProgressMap,
    pub(crate) votes: BTreeMap<MemberId, bool>,
    /// The votes of an undecided election, while its candidate asks for pre-votes for the next one.
    pub(crate) undecided: Option<BTreeMap<MemberId, bool>>,
    pub(crate) max_inflight: usize,
    pub(crate) max_inflight_bytes: u64,
}

impl ProgressTracker {
    pub(crate) fn new(max_inflight: usize, max_inflight_bytes: u64) -> Self {
        Self {
            config: Config::default(),
            progress: ProgressMap::new(),
            votes: BTreeMap::new(),
            undecided: None,
            max_inflight,
            max_inflight_bytes,
        }
    }

    /// Converts the configuration to its stored form.
    pub(crate) fn conf_state(&self) -> ConfState {
        self.config.conf_state()
    }

    /// Whether there is only one voter.
    pub(crate) fn is_singleton(&self) -> bool {
        self.config.voters.incoming.0.len() == 1 && !self.config.voters.is_joint()
    }

    /// The highest index that a quorum has acknowledged.
    pub(crate) fn committed(&self) -> LogIndex {
        self.reached_by_quorum(|id| self.progress.get(&id).map(|pr| pr.matched))
    }

    /// The highest position that a quorum has reached.
    pub(crate) fn reached_by_quorum<P: Copy + Ord + From<u64>>(
        &self,
        position: impl Fn(MemberId) -> Option<P>,
    ) -> P {
        self.config.voters.committed_index(position)
    }

    /// The member with the next higher ID. Used to iterate over the members while modifying them.
    pub(crate) fn next_member(&self, id: MemberId) -> Option<MemberId> {
        let after = (Bound::Excluded(id), Bound::Unbounded);
        self.progress.range(after).next().map(|(&id, _)| id)
    }

    /// Whether a quorum has responded since the last call.
    pub(crate) fn quorum_active(&self) -> bool {
        let members = self.progress.iter();
        let active = members.map(|(&id, pr)| (id, pr.recent_active)).collect();
        self.config.voters.vote_result(&active) == VoteResult::Won
    }

    pub(crate) fn reset_votes(&mut self) {
        self.votes.clear();
    }

    /// Records a vote. Only a member's first vote counts.
    pub(crate) fn record_vote(&mut self, id: MemberId, granted: bool) {
        self.votes.entry(id).or_insert(granted);
    }

    /// Records a vote in the undecided election, if there is one. Returns whether that is won.
    pub(crate) fn record_late_vote(&mut self, id: MemberId, granted: bool) -> bool {
        self.undecided.as_mut().is_some_and(|votes| {
            votes.entry(id).or_insert(granted);
            self.config.voters.vote_result(votes) == VoteResult::Won
        })
    }

    /// The state of the election.
    pub(crate) fn vote_result(&self) -> VoteResult {
        self.config.voters.vote_result(&self.votes)
    }
}
