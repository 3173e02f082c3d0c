//! Keeps leases safe when a leader is replaced before the election timeout.
//!
//! A leader that is cut off renews leases for up to two election timeouts, until it notices the missing quorum. In etcd the
//! voters wait for one election timeout, and the new leader extends all leases by another. A member whose leader seems to
//! have ended votes at once, so the winner must extend the leases by both.
//!
//! For one election timeout, such a member marks its vote requests and ignores those without the mark. So the winner always
//! knows of an early vote, and a member of etcd never gets one.

use ferrite_proto::raftpb::MessageType;
use ferrite_witness::wire::Campaign;

/// The period in which a former leader may still run although this member takes part in elections.
#[derive(Debug, Clone, Default)]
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

    /// Whether raft may handle a received request for a vote or a pre-vote.
    pub fn admits(&mut self, kind: MessageType, campaign: Campaign) -> bool {
        self.follow(kind, campaign);
        !self.is_active() || campaign != Campaign::Timeout
    }

    /// Returns the campaign that such a request of this member states. That of a transfer needs no mark.
    pub fn mark(&mut self, kind: MessageType, campaign: Campaign) -> Campaign {
        let marked = match campaign {
            Campaign::Timeout if self.is_active() => Campaign::Early,
            other => other,
        };
        self.follow(kind, marked);
        marked
    }

    /// Restarts the period at an early election, because another voter may have given up the leader just before it.
    fn follow(&mut self, kind: MessageType, campaign: Campaign) {
        if (kind, campaign) == (MessageType::MsgVote, Campaign::Early) {
            self.begin();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_candidate_without_the_mark_waits_for_an_election_timeout() {
        let kind = MessageType::MsgPreVote;
        let (mut candidate, mut voter) = (EarlyVotes::new(10), EarlyVotes::new(10));
        candidate.begin();
        let marked = candidate.mark(kind, Campaign::Timeout);
        voter.begin();
        for _ in 0..10 {
            assert!(voter.admits(kind, marked) && !voter.admits(kind, Campaign::Timeout));
            voter.tick();
        }
        assert!(voter.admits(kind, Campaign::Timeout));
    }
}
