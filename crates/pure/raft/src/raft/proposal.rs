//! Proposals on the leader: decides which are appended to the log.

use ferrite_proto::raftpb::{ConfChangeV2, Entry, MessageType};

use super::Raft;
use crate::confchange::codec::{self, Plan, decode_conf_change};
use crate::error::Error;
use crate::message::{NONE, new_message};
use crate::sizes;
use crate::storage::Storage;

impl<S: Storage> Raft<S> {
    pub(super) fn propose(&mut self, mut entries: Vec<Entry>) -> Result<(), Error> {
        // A leader that was removed or is transferring its leadership accepts no proposals.
        if !self.trk.progress.contains_key(&self.id) || self.lead_transferee != NONE {
            return Err(Error::ProposalDropped);
        }
        for e in &entries {
            if codec::is_conf_change(e) {
                codec::check(&decode_conf_change(e)?)?;
            }
        }
        let pending_before = self.pending_conf_index;
        for (i, e) in entries.iter_mut().enumerate() {
            if !codec::is_conf_change(e) {
                continue;
            }
            if self.cfg.disable_conf_change_validation || self.may_change(&decode_conf_change(e)?) {
                self.pending_conf_index = self.log.last_index() + i as u64 + 1;
            } else {
                // An empty entry replaces the refused change, so that the other entries of the proposal keep their
                // positions.
                *e = Entry::default();
            }
        }
        if !self.append_entries(entries) {
            self.pending_conf_index = pending_before;
            return Err(Error::ProposalDropped);
        }
        self.bcast_append();
        Ok(())
    }

    /// Whether the change is allowed now: no other change may be pending, and a joint configuration can only be left.
    fn may_change(&self, change: &ConfChangeV2) -> bool {
        let known = self.log.applied.max(self.config_index);
        // A new leader takes its whole log for pending. Once that is committed, only real changes count: its clients may see
        // those entries applied before this core does.
        let has_no_change =
            || (self.log.find_from(known + 1, codec::is_conf_change)).is_ok_and(|it| it.is_empty());
        let pending = self.pending_conf_index > known
            && (self.pending_conf_index > self.log.committed || !has_no_change());
        let leaves = change.changes.is_empty();
        debug_assert!(codec::plan(change) != Ok(Plan::LeaveJoint) || leaves);
        !pending && self.trk.config.voters.is_joint() == leaves
    }

    /// Appends entries of the current term to the leader's log. Returns false if it has too many uncommitted entries.
    pub(super) fn append_entries(&mut self, mut entries: Vec<Entry>) -> bool {
        let size = sizes::payload_size(&entries);
        // If nothing is uncommitted, a proposal may have any size. An empty entry is never refused.
        let tail = self.uncommitted_size;
        let limit = self.cfg.max_uncommitted_entries_size;
        if tail > 0 && size > 0 && tail.saturating_add(size) > limit {
            return false;
        }
        self.uncommitted_size = tail.saturating_add(size);
        let mut index = self.log.last_index();
        for e in &mut entries {
            index += 1;
            (e.term, e.index) = (self.term, index);
        }
        let last = self.log.append(entries);
        // Like a follower, the leader acknowledges its own entries when they are durable.
        let mut ack = new_message(MessageType::MsgAppResp, self.id);
        ack.index = last;
        self.send(ack);
        true
    }
}
