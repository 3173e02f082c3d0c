//! How a preferred leader finds out that its links do not carry the writes, and gives the leadership up.
//!
//! The [trial](super::trial) sees only the writes of its own seconds, and none precedes an election or the handover of another leader.
//! So each term of a preferred member is a probation. Without priorities there is none, and a leader stays as one of etcd does.

use std::collections::BTreeMap;

use ferrite_proto::raftpb::{Message, MessageType};
use ferrite_proto::{LogIndex, MemberId};
use ferrite_raft::tracker::ProgressState;
use ferrite_witness::stall_ticks;

use super::{Effects, PriorityEvent, RaftStage};
use crate::pacing::constants::PROBATION_WAIT_TIMEOUTS;

/// For how long an entry has waited for a voter, or for the quorum.
#[derive(Debug, Clone, Copy, Default)]
struct Wait {
    index: LogIndex,
    ticks: usize,
}

impl Wait {
    /// Counts a tick, and watches the `last` entry once the earlier one is `reached`.
    fn tick(&mut self, reached: LogIndex, last: LogIndex) {
        match reached >= self.index {
            true => (self.index, self.ticks) = (last, 0),
            false => self.ticks += 1,
        }
    }
}

/// The waits that nothing but the leader's links explains.
#[derive(Debug, Clone, Default)]
pub(super) struct Probation {
    commit: Wait,
    /// The voters with data that have been current since their last absence.
    voters: BTreeMap<MemberId, Wait>,
}

impl<R> RaftStage<R> {
    /// Counts a tick, and returns whether this leader must step down.
    pub(super) fn tick_probation(&mut self, effects: &mut Effects<R>) -> bool {
        if !self.raw.is_leader() || !self.is_preferred() || self.is_transferring() {
            self.probation = Probation::default();
            return false;
        }
        self.count_waits();
        self.give_up_if_late(effects)
    }

    /// Whether a follower answers, and its disk does not explain a wait.
    fn is_ready(&self, id: MemberId) -> bool {
        id != self.params.id && self.is_heard(id) && !self.has_slow_disk(id)
    }

    fn count_waits(&mut self) {
        let last = self.raw.last_index();
        let committed = self.raw.basic_status().hard_state.commit;
        let others_can_commit =
            (self.raw).reached_by_quorum(|id| self.is_ready(id).then_some(1u64)) > 0;
        // A follower of etcd reports no slow disk, but may share it with this member.
        let is_quick =
            self.disks.own.writes.recent_ticks() < stall_ticks(self.params.election_ticks);
        // Congested links delay heartbeats too, so a silence interrupts this wait and does not end it.
        if (is_quick && others_can_commit) || committed >= self.probation.commit.index {
            self.probation.commit.tick(committed, last);
        }
        let mut earlier = std::mem::take(&mut self.probation.voters);
        for (id, progress) in self.raw.progress() {
            let has_data = !progress.is_learner && !self.witnesses.ids.contains(&id);
            let is_ready = self.is_ready(id) && progress.state != ProgressState::Snapshot;
            let is_cut_off = self.is_silent_since_trial(id);
            let begins = is_cut_off || progress.matched >= committed;
            let wait = earlier.remove(&id).or(begins.then(Wait::default));
            if let Some(mut wait) = wait.filter(|_| has_data && (is_ready || is_cut_off)) {
                wait.tick(progress.matched, last);
                self.probation.voters.insert(id, wait);
            }
        }
    }

    /// Hands the leadership on if an entry has waited too long. Returns whether this leader must step down.
    fn give_up_if_late(&mut self, effects: &mut Effects<R>) -> bool {
        let limit = PROBATION_WAIT_TIMEOUTS * self.params.election_ticks;
        let Probation { commit, voters } = &self.probation;
        let is_stalled = commit.ticks >= limit;
        let late_voter = (voters.iter().find(|(_, it)| it.ticks >= limit)).map(|(id, _)| *id);
        let matched = |id| (self.raw.progress().find(|it| it.0 == id)).map(|it| it.1.matched);
        let successor = match is_stalled {
            // The witness would elect nobody else.
            _ if self.witnesses.has_one_copy => None,
            true => self.successors().max_by_key(|(_, id)| matched(*id)),
            // While the quorum is nearly as late as the voter, no transfer could end in time.
            false if late_voter.is_none() || commit.ticks >= limit / 2 => None,
            false => (self.successors().filter(|(_, id)| Some(*id) != late_voter)).max(),
        };
        let Some((_, to)) = successor else {
            return false;
        };
        self.note_failed_probation();
        effects.priority_event = Some(PriorityEvent::GaveUp { late_voter, to });
        if !is_stalled {
            self.raw.transfer_leader(to);
            return false;
        }
        // A transfer would wait for the entries that fill the links, and their arrival would keep the others from an election.
        let mut order = Message {
            msg_type: MessageType::MsgTimeoutNow as i32,
            from: self.params.id,
            to,
            term: self.raw.term(),
            ..Message::default()
        };
        self.note_output(&mut order);
        effects.send.push(order);
        true
    }
}
