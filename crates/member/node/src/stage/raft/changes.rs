//! Commits that take effect only after a sync of this member's log. Until then the core does not apply them.
//!
//! A membership change waits for a commit index that covers it. A start takes the membership from the database, which may be
//! older than the change. A member that had lost the commit index would wait for the vote of a member that has left.
//! For the same reason, a leader announces the removal of another voter only then: that voter leaves as soon as any member knows. Until
//! then no client has an answer, and the old quorum counts. The leader announces all other commits at once.
//!
//! The late announcement equals a delayed message. The leader obeys no transfer before it, and sends it even if it is deposed meanwhile.
//! A member of Ferrite with data accepts it in a later term too. etcd then learns of the commit from the next leader.

use std::collections::BTreeMap;

use ferrite_injected_bugs::injected_bug;
use ferrite_membership::Cluster;
use ferrite_proto::raftpb::{Entry, EntryType};
use ferrite_proto::{LogIndex, MemberId};
use ferrite_witness::wire;

use super::consensus::Core;

/// Whether an entry is a membership change.
pub fn is_change(entry: &Entry) -> bool {
    entry.entry_type != EntryType::EntryNormal as i32
}

/// The membership changes in the log.
#[derive(Debug, Clone, Default)]
pub struct LoggedChanges {
    /// Those after the commit index on disk, with the member that each removes.
    unstored: BTreeMap<LogIndex, Option<MemberId>>,
    /// The index of the last one, even if another entry has replaced it.
    last: LogIndex,
}

impl LoggedChanges {
    /// Notes entries that the log gets. They replace those from their first index on.
    pub fn note_entries(&mut self, entries: &[Entry]) {
        if let Some(first) = entries.first() {
            self.unstored.retain(|index, _| *index < first.index);
        }
        for change in entries.iter().filter(|entry| is_change(entry)) {
            self.unstored.insert(change.index, wire::removed_by(change));
            self.last = change.index;
        }
    }

    /// Whether a change waits for the disk, or will once it is committed.
    pub fn has_unstored(&self) -> bool {
        !self.unstored.is_empty()
    }

    /// Notes a commit index that the log stage has written. It was synced if [`Self::needs_sync`] said so.
    pub fn note_stored(&mut self, commit: LogIndex) {
        self.unstored.retain(|index, _| *index > commit);
    }

    /// Whether a commit index that grows from `before` to `after` covers another change.
    pub fn needs_sync(&self, before: LogIndex, after: LogIndex) -> bool {
        (self.unstored.keys()).any(|index| before < *index && *index <= after)
            && !injected_bug!("apply-change-before-commit-is-stored")
    }

    /// Whether the log or the core has a change after this index.
    pub fn has_one_after(&self, core: &Core, index: LogIndex) -> bool {
        self.last.max(core.config_index()) > index
    }

    /// For a leader: whether its log has a change that raft has not applied.
    pub fn has_unapplied(&self, core: &Core) -> bool {
        core.applied().max(core.config_index()) < core.pending_conf_index().min(self.last)
    }

    /// Whether the commit of that change is announced. Before that, each follower has checked the next change without it.
    pub fn is_applying(&self, core: &Core) -> bool {
        self.has_unapplied(core) && core.pending_conf_index() <= core.announced_commit()
    }

    /// Tells the core the last index that may take effect.
    pub fn limit_commit(&self, core: &mut Core) {
        let (limit, leaving) = match self.unstored.first_key_value() {
            Some((first, removed)) if !injected_bug!("apply-change-before-commit-is-stored") => {
                (*first - 1, *removed)
            }
            _ => (LogIndex::MAX, None),
        };
        // Later entries may be changes that this stage has not seen.
        let limit = limit.min(core.submitted_index());
        core.limit_commit(limit, leaving);
    }
}

/// Describes a difference between the core's membership and the one that was applied at `index`. A database from another
/// member can contradict its raft snapshot, so this is no assertion.
pub fn compare_membership(core: &Core, index: LogIndex, applied: &Cluster) -> Option<String> {
    let (counted, applied) = (core.config().conf_state(), applied.conf_state());
    (core.config_index() <= index && counted != applied).then(|| {
        format!("the membership at entry {index} is {applied:?}, and raft counts {counted:?}")
    })
}
