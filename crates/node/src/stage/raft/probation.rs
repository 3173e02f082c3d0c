//! A preferred leader whose writes time out gives the leadership up.
//!
//! The [trial](super::trial) sees only the writes of its own seconds, and none precedes an election or the handover of another leader.
//! So each term of a preferred member is a probation. Without priorities there is none, and a leader stays as one of etcd does.
//!
//! A leader cannot know whether another member's links are better. If it gave up earlier, it would fail writes that were only slow.

use std::collections::VecDeque;

use ferrite_proto::raftpb::{Message, MessageType};
use ferrite_proto::{LogIndex, MemberId};

use super::{Effects, PriorityEvent, RaftStage};

/// The end of the log at each tick since the oldest entry that is not committed.
pub(super) type Probation = VecDeque<LogIndex>;

impl<R> RaftStage<R> {
    /// Counts a tick, and returns whether this leader must step down.
    pub(super) fn tick_probation(&mut self, effects: &mut Effects<R>) -> bool {
        if !self.raw.is_leader() || !self.is_preferred() {
            self.probation.clear();
            return false;
        }
        let status = self.raw.basic_status();
        self.probation.push_back(status.last_index);
        self.probation.retain(|end| *end > status.hard_state.commit);
        if self.probation.len() <= self.params.hold_ticks {
            return false;
        }
        self.probation.pop_front();
        let Some(to) = self.longest_log() else {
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

    /// The current follower with the longest log. Among equal ones it is the last leader, whose links have carried writes.
    fn longest_log(&self) -> Option<MemberId> {
        let matched = |id| (self.raw.progress().find(|it| it.0 == id)).map(|it| it.1.matched);
        let successors = self.successors().map(|(_, id)| id);
        successors.max_by_key(|id| (matched(*id), *id == self.last_followed()))
    }
}
