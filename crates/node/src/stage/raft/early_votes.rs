//! Keeps leases safe when a leader is replaced before the election timeout.
//!
//! A leader that is cut off renews leases for up to two election timeouts, until it notices the missing quorum. In etcd the
//! voters wait for one election timeout, and the new leader extends all leases by another. A member whose leader seems to
//! have ended votes at once, so the winner must extend the leases by both.
//!
//! For one election timeout, such a member marks its vote requests and ignores those without the mark. So the winner always
//! knows of an early vote, and a member of etcd never gets one.

use bytes::Bytes;
use ferrite_proto::raftpb::{Message, MessageType};
use ferrite_witness::wire::EARLY_CAMPAIGN as MARK;

/// The period in which a former leader may still run although this member takes part in elections.
#[derive(Debug, Clone)]
pub struct EarlyVotes {
    election_ticks: usize,
    ticks_left: usize,
}

impl EarlyVotes {
    /// Starts outside of the period.
    pub fn new(election_ticks: usize) -> Self {
        EarlyVotes {
            election_ticks,
            ticks_left: 0,
        }
    }

    /// Begins the period, because this member has given up its leader.
    pub fn begin(&mut self) {
        self.ticks_left = self.election_ticks;
    }

    /// Counts a tick.
    pub fn tick(&mut self) {
        self.ticks_left = self.ticks_left.saturating_sub(1);
    }

    /// Whether the period lasts.
    pub fn is_active(&self) -> bool {
        self.ticks_left > 0
    }

    /// Whether raft may handle a received message.
    pub fn admits(&mut self, message: &Message) -> bool {
        self.follow(message);
        !self.lacks_mark(message)
    }

    /// Marks a message that is about to be sent, if it is a vote request within the period.
    pub fn mark(&mut self, message: &mut Message) {
        if self.lacks_mark(message) {
            message.context = Bytes::from_static(MARK);
        }
        self.follow(message);
    }

    /// The request of a leadership transfer has a context of its own.
    fn lacks_mark(&self, message: &Message) -> bool {
        let is_request = matches!(
            message.msg_type(),
            MessageType::MsgVote | MessageType::MsgPreVote
        );
        self.is_active() && is_request && message.context.is_empty()
    }

    /// Restarts the period at an early election, because another voter may have given up the leader just before it.
    fn follow(&mut self, message: &Message) {
        if message.msg_type() == MessageType::MsgVote && message.context == MARK {
            self.begin();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_candidate_without_the_mark_waits_for_an_election_timeout() {
        let request = Message {
            msg_type: MessageType::MsgPreVote as i32,
            ..Message::default()
        };
        let (mut candidate, mut voter) = (EarlyVotes::new(10), EarlyVotes::new(10));
        let mut marked = request.clone();
        candidate.begin();
        candidate.mark(&mut marked);
        voter.begin();
        for _ in 0..10 {
            assert!(voter.admits(&marked) && !voter.admits(&request));
            voter.tick();
        }
        assert!(voter.admits(&request));
    }
}
