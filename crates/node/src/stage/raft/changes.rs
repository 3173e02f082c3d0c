//! Commits that take effect only after a sync of this member's log. Until then the core neither applies nor announces them.
//!
//! A membership change waits for a commit index that covers it. A start takes the membership from the database, which may be
//! older than the change. A member that had lost the commit index would wait for the vote of a member that has left.
//! Only a leader's own removal is announced at once: if that leader lost its office during the sync, it would leave with the news.
//!
//! Every commit waits for the term in which this member has learned of it. A start takes all entries in the database for
//! committed. Under an older term, the member would take a late append of that term for proof of a damaged log.

use std::collections::BTreeSet;

use ferrite_injected_bugs::injected_bug;
use ferrite_membership::Cluster;
use ferrite_proto::LogIndex;
use ferrite_proto::raftpb::{Entry, EntryType};

use super::RaftStage;

/// Whether an entry is a membership change.
pub(super) fn is_change(entry: &Entry) -> bool {
    entry.entry_type != EntryType::EntryNormal as i32
}

/// The membership changes in the log.
#[derive(Debug, Clone, Default)]
pub(super) struct LoggedChanges {
    /// The indexes of those after the commit index on disk.
    unstored: BTreeSet<LogIndex>,
    /// The index of the last one, even if another entry has replaced it.
    pub(super) last: LogIndex,
}

impl LoggedChanges {
    /// Notes entries that the log gets. They replace those from their first index on.
    pub(super) fn note_entries(&mut self, entries: &[Entry]) {
        if let Some(first) = entries.first() {
            self.unstored.retain(|index| *index < first.index);
        }
        for change in entries.iter().filter(|entry| is_change(entry)) {
            self.unstored.insert(change.index);
            self.last = change.index;
        }
    }

    /// Notes a commit index that the log stage has written. It was synced if [`Self::needs_sync`] said so.
    pub(super) fn note_stored(&mut self, commit: LogIndex) {
        self.unstored.retain(|index| *index > commit);
    }

    /// Whether a commit index that grows from `before` to `after` covers another change.
    pub(super) fn needs_sync(&self, before: LogIndex, after: LogIndex) -> bool {
        (self.unstored.iter()).any(|index| before < *index && *index <= after)
            && !injected_bug!("apply-change-before-commit-is-stored")
    }
}

impl<R> RaftStage<R> {
    /// Tells the core the last index that may take effect.
    pub(super) fn limit_commit(&mut self) {
        let stored = self.raw.storage().hard_state();
        let limit = match self.changes.unstored.first() {
            _ if stored.term < self.raw.term() => stored.commit,
            Some(first) if !injected_bug!("apply-change-before-commit-is-stored") => *first - 1,
            _ => LogIndex::MAX,
        };
        let own_removal = self.witnesses.own_removal;
        let is_leaving = own_removal.is_some_and(|index| index - 1 == limit);
        let announced = if is_leaving { LogIndex::MAX } else { limit };
        self.raw.limit_commit(limit, announced);
    }

    /// Describes a difference between the core's membership and the one that was applied at `index`. A database from another
    /// member can contradict its raft snapshot, so this is no assertion.
    pub(super) fn compare_membership(&self, index: LogIndex, applied: &Cluster) -> Option<String> {
        let (counted, applied) = (self.raw.config().conf_state(), applied.conf_state());
        (self.raw.config_index() <= index && counted != applied).then(|| {
            format!("the membership at entry {index} is {applied:?}, and raft counts {counted:?}")
        })
    }
}
