//! Decides when a leader appends new proposals: at once, or together with others.
//!
//! Each append costs every member a sync, messages and wake-ups, even if it has a single entry. While a quorum syncs earlier
//! entries, a new one would wait for the next sync anyway. So new proposals wait for the commit and then share one append.
//! After the commit, they may also wait for the next proposals of the clients that it answers. This takes less CPU time for each
//! request.

use bytes::Bytes;
use ferrite_injected_bugs::injected_bug;
use ferrite_proto::raftpb::{Entry, EntryType, Message, MessageType};

use super::unconfirmed::Proposal;

/// Proposals do not wait if they have this many bytes together, so that the other members receive them while they sync earlier
/// entries.
const WAITING_BYTES_MAX: usize = 256 << 10;

/// Whether the message of a follower is a proposal that the leader of `term` may append together with others. Raft handles
/// everything else by itself: proposals of other terms, and changes of the membership.
pub(super) fn can_gather(message: &Message, term: u64) -> bool {
    let normal = EntryType::EntryNormal as i32;
    message.msg_type == MessageType::MsgProp as i32
        // Members of etcd forward proposals without a term.
        && (message.term == 0 || message.term == term)
        && message.entries.iter().all(|entry| entry.entry_type == normal)
}

/// When a leader may let new proposals wait, so that they share an append. Each value includes the one before.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Grouping {
    /// Never.
    #[default]
    Off,
    /// While earlier entries are being committed.
    DuringCommits,
    /// After a commit, until the clients that it answers have sent their next proposals.
    AfterCommits,
}

/// The proposals of followers that wait, and the condition for waiting.
#[derive(Debug, Default)]
pub(super) struct Gathering {
    /// When new proposals may wait.
    pub(super) grouping: Grouping,
    /// Number of proposals in the append that is being committed.
    appended: usize,
    /// Number of proposals to expect after the last commit: one from each client that it answered, and those that waited for it.
    expected: usize,
    /// The term in which the proposals below arrived.
    term: u64,
    forwarded: Vec<Bytes>,
}

impl Gathering {
    /// Whether the append of new proposals should wait: `own`, those of this member's clients, and those of followers.
    /// `is_committing` tells whether earlier entries wait for their commit.
    pub(super) fn should_wait(&mut self, own: &[Proposal], is_committing: bool) -> bool {
        let count = own.len() + self.forwarded.len();
        if !is_committing && self.appended > 0 {
            self.expected = std::mem::take(&mut self.appended) + count;
        }
        let wanted = match is_committing {
            true => Grouping::DuringCommits,
            false if (1..self.expected).contains(&count) => Grouping::AfterCommits,
            false => return false,
        };
        let own = own.iter().map(|proposal| &proposal.data);
        let bytes = || -> usize { own.chain(&self.forwarded).map(Bytes::len).sum() };
        self.grouping >= wanted && bytes() < WAITING_BYTES_MAX
    }

    /// Adds the entries of a proposal that [`can_gather`] accepts in `term`.
    pub(super) fn add(&mut self, entries: Vec<Entry>, term: u64) {
        self.forget_other_terms(term);
        self.forwarded
            .extend(entries.into_iter().map(|entry| entry.data));
    }

    /// Takes the number of proposals that are appended while no earlier entry waits for its commit.
    pub(super) fn note_append(&mut self, count: usize) {
        self.appended = count;
    }

    /// Number of proposals of followers that wait.
    pub(super) fn forwarded(&self) -> usize {
        self.forwarded.len()
    }

    /// Takes the proposals of followers, to append them in `term`. Those of an earlier term are dropped, because the followers
    /// may have proposed them again.
    pub(super) fn release(&mut self, term: u64) -> Vec<Bytes> {
        self.forget_other_terms(term);
        std::mem::take(&mut self.forwarded)
    }

    fn forget_other_terms(&mut self, term: u64) {
        if self.term != term && !injected_bug!("append-in-later-term") {
            self.term = term;
            self.forwarded.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(kind: EntryType, bytes: usize) -> Entry {
        Entry {
            entry_type: kind as i32,
            data: vec![0; bytes].into(),
            ..Entry::default()
        }
    }

    #[test]
    fn proposals_wait_for_a_commit_if_they_are_small() {
        let own = |bytes| Proposal {
            id: 1,
            data: vec![0; bytes].into(),
        };
        let mut gathering = Gathering::default();
        assert!(!gathering.should_wait(&[own(1)], true));
        gathering.grouping = Grouping::DuringCommits;
        assert!(gathering.should_wait(&[own(1)], true));
        assert!(!gathering.should_wait(&[own(1)], false));
        assert!(!gathering.should_wait(&[own(WAITING_BYTES_MAX)], true));
        let large = entry(EntryType::EntryNormal, WAITING_BYTES_MAX);
        gathering.add(vec![large, entry(EntryType::EntryNormal, 1)], 3);
        assert!(!gathering.should_wait(&[], true));
        assert_eq!(gathering.release(3).len(), 2);
        assert!(gathering.should_wait(&[], true));
    }

    #[test]
    fn after_a_commit_proposals_wait_until_each_client_has_sent_its_next_one() {
        let own = |count| -> Vec<Proposal> {
            let proposal = |id| Proposal {
                id,
                data: vec![0].into(),
            };
            (0..count).map(proposal).collect()
        };
        let mut gathering = Gathering {
            grouping: Grouping::AfterCommits,
            ..Gathering::default()
        };
        assert!(!gathering.should_wait(&own(3), false));
        gathering.note_append(3);
        // Two more came during the commit, and the three clients that it answers follow.
        assert!(gathering.should_wait(&own(2), true));
        assert!(gathering.should_wait(&own(2), false));
        assert!(gathering.should_wait(&own(4), false));
        assert!(!gathering.should_wait(&own(5), false));
        gathering.grouping = Grouping::DuringCommits;
        assert!(!gathering.should_wait(&own(4), false));
    }

    #[test]
    fn a_proposal_is_appended_only_in_its_term() {
        let proposal = |term, kind| Message {
            msg_type: MessageType::MsgProp as i32,
            term,
            entries: vec![entry(kind, 1)],
            ..Message::default()
        };
        assert!(can_gather(&proposal(0, EntryType::EntryNormal), 3));
        assert!(can_gather(&proposal(3, EntryType::EntryNormal), 3));
        assert!(!can_gather(&proposal(2, EntryType::EntryNormal), 3));
        assert!(!can_gather(&proposal(3, EntryType::EntryConfChange), 3));
        let mut gathering = Gathering::default();
        gathering.add(vec![entry(EntryType::EntryNormal, 1)], 3);
        assert_eq!(gathering.release(4).len(), 0);
    }
}
