//! How a preferred leader finds out that its links do not carry the writes to a quorum, and gives the leadership up.
//!
//! The [trial](super::trial) sees only the writes of its own seconds, and none precedes an election or the handover of another leader.
//! So each term of a preferred member is a probation. Without priorities there is none, and a leader stays as one of etcd does.

use ferrite_proto::raftpb::{Message, MessageType};
use ferrite_proto::{LogIndex, MemberId};

use super::{Effects, PriorityEvent, RaftStage};
use crate::pacing::constants::PROBATION_WAIT_TIMEOUTS;

/// An entry that is not committed, and the ticks of its wait that nothing but the leader's links explains.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Probation {
    index: LogIndex,
    ticks: usize,
}

impl<R> RaftStage<R> {
    /// Counts a tick, and returns whether this leader must step down.
    pub(super) fn tick_probation(&mut self, effects: &mut Effects<R>) -> bool {
        let status = self.raw.basic_status();
        let is_watched = self.raw.is_leader() && self.is_preferred();
        if !is_watched || status.hard_state.commit >= self.probation.index {
            (self.probation.index, self.probation.ticks) = (status.last_index, 0);
            return false;
        }
        // Congested links delay heartbeats too, so a silence interrupts the count and does not end it.
        if !self.others_could_commit() {
            return false;
        }
        self.probation.ticks += 1;
        let limit = PROBATION_WAIT_TIMEOUTS * self.params.election_ticks;
        let Some(to) = self.longest_log().filter(|_| self.probation.ticks >= limit) else {
            return false;
        };
        self.note_failed_probation();
        effects.priority_event = Some(PriorityEvent::GaveUp { to });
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

    /// Whether the followers that answer and have quick disks are a quorum. A witness elects none of them while writes have one copy.
    fn others_could_commit(&self) -> bool {
        let is_ready = |id| id != self.params.id && self.is_heard(id) && !self.has_slow_disk(id);
        !self.witnesses.has_one_copy
            && (self.raw).reached_by_quorum(|id| is_ready(id).then_some(1u64)) > 0
    }

    /// The current follower with the longest log. Among equal ones it is the last leader, whose links have carried writes.
    fn longest_log(&self) -> Option<MemberId> {
        let matched = |id| (self.raw.progress().find(|it| it.0 == id)).map(|it| it.1.matched);
        let successors = self.successors().map(|(_, id)| id);
        successors.max_by_key(|id| (matched(*id), *id == self.last_followed()))
    }
}
