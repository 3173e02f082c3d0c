//! Replication on the leader: sends appends and handles the responses.

use std::collections::BTreeSet;

use ferrite_injected_bugs::injected_bug;
use ferrite_proto::raftpb::{Message, MessageType};
use ferrite_proto::{LogIndex, MemberId, Term};

use super::Raft;
use crate::error::Error;
use crate::log::EntryId;
use crate::message::{self, NONE, new_message};
use crate::ready::StateRole;
use crate::sizes;
use crate::storage::Storage;
use crate::tracker::ProgressState;

impl<S: Storage> Raft<S> {
    pub(super) fn bcast_append(&mut self) {
        self.for_each_peer(|raft, id| {
            raft.maybe_send_append(id, !raft.limited.contains(&id));
        });
    }

    pub(crate) fn limit_appends(&mut self, ids: &BTreeSet<MemberId>, index: LogIndex) {
        if self.limited != *ids {
            self.limited.clone_from(ids);
        }
        if std::mem::replace(&mut self.append_limit, index) < index
            && self.state == StateRole::Leader
        {
            for id in ids {
                while self.maybe_send_append(*id, false) {}
            }
        }
    }

    pub(crate) fn limit_commit(&mut self, index: LogIndex, leaving: Option<MemberId>) {
        let before = self.announced_commit();
        (self.log.commit_limit, self.log.leaving) = (index, leaving);
        if self.state == StateRole::Leader && self.announced_commit() > before {
            self.bcast_append();
        }
    }

    /// Whether the first entry beyond the limit of the commit index removes another voter.
    pub(super) fn withholds_removal(&self) -> bool {
        (self.log.leaving).is_some_and(|id| id != self.id && self.trk.config.voters.contains(id))
    }

    /// The commit index as far as followers may learn it.
    pub(crate) fn announced_commit(&self) -> LogIndex {
        match self.withholds_removal() {
            true => self.log.committed.min(self.log.commit_limit),
            false => self.log.committed,
        }
    }

    /// Calls `f` for every other member, sorted by ID.
    pub(super) fn for_each_peer(&mut self, mut f: impl FnMut(&mut Self, MemberId)) {
        let mut id = NONE;
        while let Some(next) = self.trk.next_member(id) {
            if next != self.id {
                f(self, next);
            }
            id = next;
        }
    }

    /// Sends the next entries to a member, or an empty append with the commit index.
    pub(super) fn send_append(&mut self, to: MemberId) {
        self.maybe_send_append(to, true);
    }

    /// Sends one append, or a snapshot if the log no longer contains the next entry. Returns whether anything was
    /// sent.
    pub(super) fn maybe_send_append(&mut self, to: MemberId, send_if_empty: bool) -> bool {
        let commit = self.announced_commit();
        let Some(pr) = self.trk.progress.get_mut(&to) else {
            return false;
        };
        if pr.is_paused() {
            return false;
        }
        let index = pr.next - 1;
        let Ok(log_term) = self.log.term(index) else {
            return self.maybe_send_snapshot(to);
        };
        let may_send_entries = pr.state != ProgressState::Replicate || !pr.inflights.is_full();
        let limit = if self.limited.contains(&to) {
            self.append_limit
        } else {
            LogIndex::MAX
        };
        let entries = if may_send_entries && pr.next <= limit {
            self.log.entries(pr.next, self.cfg.max_size_per_msg)
        } else {
            Ok(Vec::new())
        };
        if !send_if_empty && entries.as_ref().map_or(true, Vec::is_empty) {
            return false;
        }
        let Ok(mut entries) = entries else {
            return self.maybe_send_snapshot(to);
        };
        entries.truncate(entries.partition_point(|entry| entry.index <= limit));
        pr.sent_entries(entries.len(), sizes::payload_size(&entries));
        pr.sent_commit(commit);
        let mut m = new_message(MessageType::MsgApp, to);
        (m.index, m.log_term, m.commit, m.entries) = (index, log_term, commit, entries);
        self.send(m);
        true
    }

    /// Commits the entries that a quorum holds. Returns whether the commit index has changed.
    pub(super) fn maybe_commit(&mut self) -> bool {
        let at = EntryId {
            term: self.term,
            index: self.trk.committed(),
        };
        let is_withheld = |raft: &Self| raft.announced_commit() < raft.log.committed;
        let was_withheld = is_withheld(self);
        let has_changed = self.log.maybe_commit(at);
        if is_withheld(self) && !was_withheld && !injected_bug!("former-leader-keeps-removal") {
            self.announce_after_write(self.log.commit_limit + 1);
        }
        has_changed
    }

    /// Announces the commit of an entry after the next write, even if this member does not lead by then. To the receivers these
    /// are late messages.
    fn announce_after_write(&mut self, index: LogIndex) {
        let Ok(log_term) = self.log.term(index) else {
            return;
        };
        self.for_each_peer(|raft, id| {
            let mut m = new_message(MessageType::MsgApp, id);
            (m.from, m.term) = (raft.id, raft.term);
            (m.index, m.log_term, m.commit) = (index, log_term, index);
            raft.msgs_after_append.push(m);
        });
    }

    pub(super) fn handle_append_response(&mut self, m: &Message) -> Result<(), Error> {
        let (from, last_index) = (m.from, self.log.last_index());
        if !m.reject && m.index > last_index {
            return Err(message::invalid(
                m,
                "it acknowledges an entry that was never sent",
            ));
        }
        let announced = self.announced_commit();
        let Some(pr) = self.trk.progress.get_mut(&from) else {
            return Ok(());
        };
        pr.recent_active = true;
        if m.reject {
            self.handle_append_rejection(m);
            return Ok(());
        }
        // A response that only repeats the matched index still matters if the member is being probed.
        let probe_answered = pr.matched == m.index && pr.state == ProgressState::Probe;
        if !pr.maybe_update(m.index) && !probe_answered {
            return Ok(());
        }
        match pr.state {
            ProgressState::Probe => pr.become_replicate(),
            // It does not matter which snapshot was installed. The log must only reach the member's next entry.
            ProgressState::Snapshot if pr.matched + 1 >= self.log.first_index() => {
                pr.become_probe();
                pr.become_replicate();
            }
            ProgressState::Snapshot => {}
            ProgressState::Replicate => pr.inflights.free_up_to(m.index),
        }
        let matched = pr.matched;
        let can_bump = pr.can_bump_commit(announced);
        if self.maybe_commit() {
            self.release_pending_reads();
            self.bcast_append();
        } else if from != self.id && can_bump {
            self.send_append(from); // otherwise the member would learn the commit index only from the next heartbeat
        }
        if from != self.id {
            // The window may now have space for several messages.
            while self.maybe_send_append(from, false) {}
        }
        if from == self.lead_transferee && matched == self.log.last_index() {
            self.send_timeout_now(from);
        }
        Ok(())
    }

    /// Handles a rejected append, which did not match the follower's log. According to the follower, the logs may
    /// match at `reject_hint`, where its entry has the term `log_term`.
    ///
    /// Terms never decrease along a log. Where the leader's term is above the follower's term at the hint, the logs
    /// cannot match, so the next probe uses the last index where it is not. This takes one probe per term instead of
    /// one per entry. The follower does the same on its side.
    fn handle_append_rejection(&mut self, m: &Message) {
        let hint = if m.log_term > Term::ZERO {
            self.log.find_conflict_by_term(m.reject_hint, m.log_term).0
        } else {
            m.reject_hint
        };
        if let Some(pr) = self.trk.progress.get_mut(&m.from)
            && pr.maybe_decrease_to(m.index, hint)
        {
            if pr.state == ProgressState::Replicate {
                pr.become_probe();
            }
            self.send_append(m.from);
        }
    }
}
