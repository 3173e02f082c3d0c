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
use ferrite_proto::{LogIndex, MemberId, Term};
use ferrite_witness::wire;

use super::RaftStage;

/// Whether an entry is a membership change.
pub(super) fn is_change(entry: &Entry) -> bool {
    entry.entry_type != EntryType::EntryNormal as i32
}

/// Whether a message asks for a vote or a pre-vote.
pub(super) fn is_vote_request(message: &Message) -> bool {
    matches!(
        message.msg_type(),
        MessageType::MsgPreVote | MessageType::MsgVote
    )
}

fn is_of_election(message: &Message) -> bool {
    is_vote_request(message)
        || matches!(
            message.msg_type(),
            MessageType::MsgPreVoteResp | MessageType::MsgVoteResp
        )
}

/// Returns the committed entry that a message of an election names.
pub(super) fn change_named_in(message: &Message) -> Option<(Term, LogIndex)> {
    let entry = message.entries.first()?;
    is_of_election(message).then_some((entry.term, entry.index))
}

/// The membership changes in the log.
#[derive(Debug, Clone, Default)]
pub(super) struct LoggedChanges {
    /// Those after the commit index on disk, with the member that each removes.
    unstored: BTreeMap<LogIndex, Option<MemberId>>,
    /// The index of the last one, even if another entry has replaced it.
    pub(super) last: LogIndex,
    /// For how many ticks this member has led since it has applied its own removal.
    removed_leader_ticks: usize,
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

    /// Sees each message that the core emits, and names this member's last membership change in those of an election. The member with
    /// the longest log may have missed that commit, and would then wait for the votes of the old membership.
    pub(super) fn state_last_change(&self, message: &mut Message) {
        if is_of_election(message) && message.to != self.params.id {
            // All entries before the start of the log are committed too.
            let index = self.raw.config_index().max(self.log_start());
            if let Ok(term) = self.raw.entry_term(index) {
                message.entries = vec![Entry {
                    term,
                    index,
                    // A witness would take an ordinary entry for a write.
                    entry_type: EntryType::EntryConfChange as i32,
                    ..Entry::default()
                }];
            }
        }
        (message.responses.iter_mut()).for_each(|it| self.state_last_change(it));
    }

    /// Copies the responses of a removed member to candidates, to send them before its sync. It may be the only one that knows of its
    /// removal, and its disk may hang. Each copy is the response to a pre-vote, which promises nothing.
    pub(super) fn early_answers(&self, responses: &[Message]) -> impl Iterator<Item = Message> {
        let is_removed = || self.raw.progress().all(|(id, _)| id != self.params.id);
        (responses.iter())
            .filter(move |it| is_of_election(it) && is_removed())
            .map(|response| Message {
                msg_type: MessageType::MsgPreVoteResp as i32,
                ..response.clone()
            })
    }

    /// Counts a tick. Returns whether this member has led for an election timeout after its own removal. Its heartbeats have told the
    /// others of that commit by then, and further ones would only keep them from electing a leader that accepts writes.
    pub(super) fn tick_removed_leader(&mut self) -> bool {
        let is_removed = self.raw.is_leader() && !self.raw.config().voters.contains(self.params.id);
        let ticks = &mut self.changes.removed_leader_ticks;
        *ticks = if is_removed { *ticks + 1 } else { 0 };
        *ticks >= self.params.election_ticks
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
