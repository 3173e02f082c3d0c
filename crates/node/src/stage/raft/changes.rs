//! Commits that take effect only after a sync of this member's log. Until then the core does not apply them.
//!
//! A membership change waits for a commit index that covers it. A start takes the membership from the database, which may be
//! older than the change. A member that had lost the commit index would wait for the vote of a member that has left.
//! For the same reason, a leader announces the removal of another voter only then: that voter leaves as soon as any member knows. Until
//! then no client has an answer, and the old quorum counts. The leader announces all other commits at once.

use std::collections::{BTreeMap, BTreeSet};

use ferrite_injected_bugs::injected_bug;
use ferrite_membership::Cluster;
use ferrite_proto::raftpb::{Entry, EntryType, Message, MessageType};
use ferrite_proto::{LogIndex, MemberId};
use ferrite_witness::wire;

use super::RaftStage;

/// Whether an entry is a membership change.
pub(super) fn is_change(entry: &Entry) -> bool {
    entry.entry_type != EntryType::EntryNormal as i32
}

/// The membership changes in the log.
#[derive(Debug, Clone, Default)]
pub(super) struct LoggedChanges {
    /// Those after the commit index on disk, with the member that each removes.
    unstored: BTreeMap<LogIndex, Option<MemberId>>,
    /// The index of the last one, even if another entry has replaced it.
    pub(super) last: LogIndex,
}

impl LoggedChanges {
    /// Notes entries that the log gets. They replace those from their first index on.
    pub(super) fn note_entries(&mut self, entries: &[Entry]) {
        if let Some(first) = entries.first() {
            self.unstored.retain(|index, _| *index < first.index);
        }
        for change in entries.iter().filter(|entry| is_change(entry)) {
            self.unstored.insert(change.index, wire::removed_by(change));
            self.last = change.index;
        }
    }

    /// Whether a change waits for the disk, or will once it is committed.
    pub(super) fn has_unstored(&self) -> bool {
        !self.unstored.is_empty()
    }

    /// Notes a commit index that the log stage has written. It was synced if [`Self::needs_sync`] said so.
    pub(super) fn note_stored(&mut self, commit: LogIndex) {
        self.unstored.retain(|index, _| *index > commit);
    }

    /// Whether a commit index that grows from `before` to `after` covers another change.
    pub(super) fn needs_sync(&self, before: LogIndex, after: LogIndex) -> bool {
        (self.unstored.keys()).any(|index| before < *index && *index <= after)
            && !injected_bug!("apply-change-before-commit-is-stored")
    }
}

impl<R> RaftStage<R> {
    /// Drops the messages of members whose removal a start has found in the log. The transport refuses them only once that is applied.
    /// The entries of `--force-new-cluster` have the term of the old leader, so its later appends would fit behind them.
    pub fn ignore_members(&mut self, removed: BTreeSet<MemberId>) {
        self.ignored = removed;
    }

    /// The notice for a candidate that still counts this removed member. A leader that has removed itself may be the only one that
    /// knows of that commit. It cannot lead again, and it refuses its vote if its log is longer.
    pub(super) fn notice_of_own_removal(&self, request: &Message) -> Option<Message> {
        if !matches!(
            request.msg_type(),
            MessageType::MsgPreVote | MessageType::MsgVote
        ) {
            return None;
        }
        let (id, members) = (self.params.id, self.raw.config().conf_state());
        if members.voters.contains(&id) || members.learners.contains(&id) {
            return None;
        }
        let index = self.raw.basic_status().hard_state.commit;
        wire::commit_notice(id, request.from, (self.raw.entry_term(index).ok()?, index))
    }

    /// Tells the core the last index that may take effect.
    pub(super) fn limit_commit(&mut self) {
        let (limit, leaving) = match self.changes.unstored.first_key_value() {
            Some((first, removed)) if !injected_bug!("apply-change-before-commit-is-stored") => {
                (*first - 1, *removed)
            }
            _ => (LogIndex::MAX, None),
        };
        // Later entries may be changes that this stage has not seen.
        self.raw
            .limit_commit(limit.min(self.raw.submitted_index()), leaving);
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
