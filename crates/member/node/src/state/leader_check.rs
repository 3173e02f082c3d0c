//! Decides whether a member may renew or revoke leases as the leader.
//!
//! After a suspension, a former leader may still believe that it leads, and that every lease has expired.

use ferrite_injected_bugs::injected_bug;
use ferrite_proto::Term;

use super::status::Status;

/// Whether a member may act as the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaderCheck {
    /// It does not lead.
    Refused,
    /// It may act as the leader of this term.
    Confirmed(Term),
    /// A quorum must confirm it first.
    NeedsQuorum(Claim),
}

/// A member's belief that it leads in a term.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Claim {
    term: Term,
}

impl Claim {
    /// Returns the term if the member still leads in it. The read proves nothing by itself: it also succeeds on a follower.
    pub fn after_read(self, status: &Status) -> Option<Term> {
        let leads = status.is_leader() && status.term() == self.term;
        leads.then_some(self.term)
    }
}

impl LeaderCheck {
    /// A renewal is answered only after a quorum has confirmed the leader: a successor may have revoked the lease. Call it before
    /// the lease is renewed, and begin the round of confirmation afterwards.
    pub fn for_renewal(status: &Status) -> Self {
        let term = status.term();
        match status.is_leader() {
            false => LeaderCheck::Refused,
            true if injected_bug!("stalled-leader-renews") => LeaderCheck::Confirmed(term),
            true => LeaderCheck::NeedsQuorum(Claim { term }),
        }
    }

    /// A revocation cannot be undone, so it always needs a quorum. `term` is that of the member's deadlines, if it has any.
    pub fn for_expiry(term: Option<Term>) -> Self {
        match term {
            None => LeaderCheck::Refused,
            Some(term) if injected_bug!("expire-when-deposed") => LeaderCheck::Confirmed(term),
            Some(term) => LeaderCheck::NeedsQuorum(Claim { term }),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use ferrite_proto::MemberId;

    use super::*;
    use crate::state::status::Leadership;

    /// LE-03, LE-08: a member that cannot confirm its leadership answers "not a primary lessor".
    #[test]
    fn a_stalled_leader_expires_no_lease_before_a_quorum_confirms_it() {
        let start = Instant::now();
        let status = Status::new(start);
        let publish = |term, is_leader| {
            status.publish(
                &Leadership {
                    term,
                    is_leader,
                    leader: if is_leader { MemberId(1) } else { MemberId(2) },
                    ..Leadership::default()
                },
                start,
            )
        };
        let renewal = || LeaderCheck::for_renewal(&status);
        let claim = Claim { term: Term(2) };
        publish(Term(2), true);
        assert_eq!(renewal(), LeaderCheck::NeedsQuorum(claim));
        assert_eq!(
            LeaderCheck::for_expiry(Some(Term(2))),
            LeaderCheck::NeedsQuorum(claim)
        );
        assert_eq!(claim.after_read(&status), Some(Term(2)));
        publish(Term(3), false);
        assert_eq!(claim.after_read(&status), None);
        assert_eq!(renewal(), LeaderCheck::Refused);
        publish(Term(4), true);
        assert_eq!(claim.after_read(&status), None);
    }
}
