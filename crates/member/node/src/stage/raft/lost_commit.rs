//! Reminds a leader of etcd of the commit index that it has lost.
//!
//! A killed etcd can lose its last commit index, although its database has applied those entries. As the next leader, it sends that
//! database with an earlier raft snapshot. The receiver refuses the pair, because the file need not show how those entries have changed
//! the membership. If the quorum needs the receiver, the leader never commits again, and repeats the same snapshot.
//!
//! Only a follower takes a commit index from a message. So the receiver answers the repetition with an empty append of the next term.
//! That is safe for four reasons:
//!
//! - A member may enter a later term at any time.
//! - The append has no sender, so etcd records no leader for that term. etcd may have led that term itself before the append
//!   arrives, and it ends if it must forward a proposal that carries a term.
//! - An append without entries changes no log.
//! - The database proves that the entry is committed, and a leader has all committed entries. Raft also compares the entry's term.
//!
//! etcd then applies the entries, campaigns after its election timeout, and sends a database that fits its snapshot.

use ferrite_apply::AppliedPosition;
use ferrite_proto::raftpb::Message;
use ferrite_proto::{MemberId, Term};
use ferrite_witness::wire::commit_reminder;

/// After an upgrade from etcd 3.4, the database holds no term. The leader then gets a reminder for each possible one, up to this many.
const TERMS_MAX: usize = 1_000;

/// The transfer of a snapshot, as its raft message describes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Transfer {
    /// The sender.
    pub leader: MemberId,
    /// The term in which it leads.
    pub term: Term,
    /// The position of the raft snapshot.
    pub snapshot: AppliedPosition,
}

impl From<&Message> for Transfer {
    fn from(message: &Message) -> Self {
        let metadata = (message.snapshot.as_ref()).and_then(|it| it.metadata.as_ref());
        let (index, term) = metadata.map_or_else(Default::default, |it| (it.index, it.term));
        Transfer {
            leader: message.from,
            term: message.term,
            snapshot: AppliedPosition { index, term },
        }
    }
}

/// The last transfer whose database was newer than its snapshot, and the position of that database.
#[derive(Debug, Clone, Default)]
pub(super) struct LostCommit(Option<(Transfer, AppliedPosition)>);

impl LostCommit {
    pub(super) fn note(&mut self, transfer: Transfer, database: AppliedPosition) {
        self.0 = Some((transfer, database));
    }

    /// Returns the reminders to send when a transfer begins. A leader that commits without this member sends a
    /// later snapshot, and keeps its term.
    pub(super) fn reminders(&mut self, transfer: Transfer) -> Vec<Message> {
        let Some((_, database)) = self.0.take().filter(|(last, _)| *last == transfer) else {
            return Vec::new();
        };
        let terms = match database.term < transfer.snapshot.term {
            true => transfer.snapshot.term.0..=u64::MAX,
            false => database.term.0..=database.term.0,
        };
        let next_term = Term(transfer.term.0.saturating_add(1));
        let reminder =
            |log_term| commit_reminder(transfer.leader, next_term, (log_term, database.index));
        // The leader knows the commits of its own term.
        let earlier = terms.map(Term).take_while(|term| *term < transfer.term);
        earlier.take(TERMS_MAX).map(reminder).collect()
    }
}

#[cfg(test)]
mod tests {
    use ferrite_proto::LogIndex;

    use super::*;

    fn position(index: u64, term: u64) -> AppliedPosition {
        let (index, term) = (LogIndex(index), Term(term));
        AppliedPosition { index, term }
    }

    fn transfer(term: u64, index: u64) -> Transfer {
        Transfer {
            leader: MemberId(2),
            term: Term(term),
            snapshot: position(index, 3),
        }
    }

    /// The entry terms in the reminders at the `next` transfer, after the leader of term 5 has sent snapshot 10 with database 12.
    fn reminded_terms(database_term: u64, next: Transfer) -> Vec<u64> {
        let mut lost = LostCommit::default();
        lost.note(transfer(5, 10), position(12, database_term));
        let reminders = lost.reminders(next);
        for it in &reminders {
            assert_eq!((it.term.0, it.index.0, it.commit.0), (6, 12, 12));
            assert_eq!((it.from, it.to), (MemberId::NONE, MemberId(2)));
        }
        reminders.iter().map(|it| it.log_term.0).collect()
    }

    #[test]
    fn only_a_leader_that_repeats_its_snapshot_is_reminded() {
        assert_eq!(reminded_terms(4, transfer(5, 10)), [4]);
        assert!(reminded_terms(4, transfer(5, 11)).is_empty());
        assert!(reminded_terms(4, transfer(6, 10)).is_empty());
    }

    #[test]
    fn a_reminder_names_only_entries_of_earlier_terms() {
        assert_eq!(reminded_terms(0, transfer(5, 10)), [3, 4]);
        assert!(reminded_terms(5, transfer(5, 10)).is_empty());
    }
}
