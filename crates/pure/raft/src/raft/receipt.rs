//! Keeps entries flowing to a follower whose disk is slow.
//!
//! A *receipt* is the field `commit` of a heartbeat response: the index up to which the follower has the leader's log in memory. It
//! opens the window and ends probing. It promises nothing, because a crash takes it back. etcd ignores the field.
//!
//! A rejection also only tells the leader from where to send, so it does not wait for the disk. Commits, transfers and the commit index
//! in heartbeats count only acknowledgements.

use ferrite_injected_bugs::{injected_bug, rare_branch};
use ferrite_proto::{LogIndex, MemberId};

use super::Raft;
use crate::storage::Storage;
use crate::tracker::ProgressState;

impl<S: Storage> Raft<S> {
    pub(crate) fn runs_ahead_of_storage(&self) -> bool {
        self.cfg.runs_ahead_of_storage
    }

    /// A rejection must not overtake the acknowledgement of a snapshot, or the leader would send another one.
    pub(super) fn rejects_at_once(&self) -> bool {
        self.cfg.runs_ahead_of_storage
            && !self.log.has_snapshot()
            && !injected_bug!("rejection-waits-for-disk")
    }

    /// The receipt of this follower, or 0 while it stores a snapshot. It covers stored entries too: their acknowledgement may be lost,
    /// and its repetition waits for the disk.
    pub(super) fn receipt(&self) -> LogIndex {
        let last = self.log.last_entry_id();
        // Only the leader makes entries of this term, and it has every committed one.
        let received = match last.term == self.term {
            true => last.index,
            false => self.log.committed,
        };
        match self.cfg.runs_ahead_of_storage && !self.log.has_snapshot() {
            true => received,
            false => LogIndex::ZERO,
        }
    }

    /// Replaces the last receipt of a follower. Returns whether it is ahead of the acknowledgements.
    pub(super) fn handle_receipt(&mut self, from: MemberId, index: LogIndex) -> bool {
        let is_valid = self.cfg.runs_ahead_of_storage
            && index <= self.log.last_index()
            && !injected_bug!("receipt-is-ignored");
        let Some(pr) = self.trk.progress.get_mut(&from).filter(|_| is_valid) else {
            return false;
        };
        pr.received = index;
        if index <= pr.matched {
            return false;
        }
        match pr.state {
            ProgressState::Probe if index + 1 >= pr.next => {
                rare_branch!("a receipt ends probing");
                pr.become_replicate();
            }
            ProgressState::Replicate => {
                pr.inflights.free_up_to(index);
                pr.next = pr.next.max(index + 1);
            }
            ProgressState::Probe | ProgressState::Snapshot => return false,
        }
        if injected_bug!("receipt-is-acknowledgement") {
            pr.matched = index;
        }
        true
    }
}
