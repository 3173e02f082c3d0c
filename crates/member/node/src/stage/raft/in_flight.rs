//! Proposals that may still be lost with their leader, and when proposing them again is safe.
//!
//! A proposal belongs to the term in which it was made: only the leader of this term appends it (see
//! `Config::forward_in_term` of the consensus core). Once an entry of a later term is applied, every surviving entry of the
//! earlier term is applied too. A proposal that is not among them never will be, so it can be proposed again without being
//! applied twice.

use std::collections::VecDeque;

use bytes::Bytes;
use ferrite_proto::Term;

/// Most proposals that are remembered. Beyond this the oldest is forgotten; if it is lost, its client times out.
const PROPOSALS_MAX: usize = 5_000;
/// Most bytes that are remembered, for the same reason.
const BYTES_MAX: usize = 32 << 20;

/// A request to propose.
#[derive(Debug, Clone)]
pub struct Proposal {
    /// The request ID, by which the waiting client is found.
    pub id: u64,
    /// The exact data of the log entry.
    pub data: Bytes,
}

/// The proposals of this member's clients, in the order in which they were made.
#[derive(Debug, Clone, Default)]
pub struct InFlightProposals {
    proposals: VecDeque<(Term, Proposal)>,
    bytes: usize,
}

impl InFlightProposals {
    /// Remembers a proposal that was made in `term`.
    pub fn push(&mut self, term: Term, proposal: Proposal) {
        self.bytes += proposal.data.len();
        self.proposals.push_back((term, proposal));
        while self.proposals.len() > PROPOSALS_MAX || self.bytes > BYTES_MAX {
            self.pop();
        }
    }

    fn pop(&mut self) -> Option<Proposal> {
        let (_, proposal) = self.proposals.pop_front()?;
        self.bytes -= proposal.data.len();
        Some(proposal)
    }

    /// Forgets the proposals that no client waits for.
    pub fn retain(&mut self, is_waiting: impl Fn(u64) -> bool) {
        let bytes = &mut self.bytes;
        self.proposals.retain(|(_, proposal)| {
            let keep = is_waiting(proposal.id);
            if !keep {
                *bytes -= proposal.data.len();
            }
            keep
        });
    }

    /// The term of the oldest proposal.
    pub fn first_term(&self) -> Option<Term> {
        self.proposals.front().map(|(term, _)| *term)
    }

    /// Takes the proposals made before `term`, of which an entry has been applied.
    pub fn take_before(&mut self, term: Term) -> Vec<Proposal> {
        let mut taken = Vec::new();
        while self.first_term().is_some_and(|made| made < term) {
            taken.extend(self.pop());
        }
        taken
    }

    /// Takes the proposals that `is_chosen` selects by their term and their data.
    pub fn take_if(&mut self, is_chosen: impl Fn(Term, &Bytes) -> bool) -> Vec<Proposal> {
        let mut taken = Vec::new();
        self.proposals.retain(|(term, proposal)| {
            let take = is_chosen(*term, &proposal.data);
            if take {
                self.bytes -= proposal.data.len();
                taken.push(proposal.clone());
            }
            !take
        });
        taken
    }

    /// Forgets everything.
    pub fn clear(&mut self) {
        *self = InFlightProposals::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn proposal(id: u64, bytes: usize) -> Proposal {
        Proposal {
            id,
            data: vec![0; bytes].into(),
        }
    }

    fn ids(proposals: &[Proposal]) -> Vec<u64> {
        proposals.iter().map(|proposal| proposal.id).collect()
    }

    #[test]
    fn only_proposals_of_earlier_terms_are_taken() {
        let mut in_flight = InFlightProposals::default();
        for (term, id) in [(3, 1), (3, 2), (4, 3), (5, 4)] {
            in_flight.push(Term(term), proposal(id, 1));
        }
        assert!(in_flight.take_before(Term(3)).is_empty());
        in_flight.retain(|id| id != 2);
        assert_eq!(ids(&in_flight.take_before(Term(5))), [1, 3]);
        assert_eq!(in_flight.first_term(), Some(Term(5)));
    }

    #[test]
    fn the_oldest_proposals_are_dropped_at_either_limit() {
        let mut in_flight = InFlightProposals::default();
        for id in 0..40 {
            in_flight.push(Term(1), proposal(id, 1 << 20));
        }
        assert_eq!(
            ids(&in_flight.take_before(Term(2))),
            (8..40).collect::<Vec<_>>()
        );
        for id in 0..6_000 {
            in_flight.push(Term(1), proposal(id, 1));
        }
        assert_eq!(in_flight.take_before(Term(2)).len(), PROPOSALS_MAX);
        assert_eq!(in_flight.bytes, 0);
    }
}
