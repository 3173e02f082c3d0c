//! The leader: handles ticks and messages.

use ferrite_injected_bugs::injected_bug;
use ferrite_proto::MemberId;
use ferrite_proto::raftpb::{Message, MessageType};

use super::Raft;
use crate::error::Error;
use crate::message::{NONE, new_message};
use crate::ready::StateRole;
use crate::storage::Storage;
use crate::tracker::ProgressState;

impl<S: Storage> Raft<S> {
    pub(super) fn tick_leader(&mut self) {
        self.election_elapsed += 1;
        if self.election_elapsed >= self.cfg.election_tick {
            self.election_elapsed = 0;
            if self.cfg.check_quorum {
                self.check_quorum();
            }
            // Abandon a transfer that takes longer than an election timeout.
            if self.state == StateRole::Leader {
                self.lead_transferee = NONE;
            }
        }
        self.tick_heartbeat();
    }

    pub(crate) fn tick_heartbeat(&mut self) {
        if self.state != StateRole::Leader || self.log_fault.is_some() {
            return;
        }
        self.heartbeat_elapsed += 1;
        if self.heartbeat_elapsed >= self.cfg.heartbeat_tick {
            self.heartbeat_elapsed = 0;
            self.bcast_heartbeat();
        }
    }

    /// Steps down if no quorum has responded since the last check.
    fn check_quorum(&mut self) {
        if !self.trk.quorum_active() {
            self.become_follower(self.term, NONE);
        }
        for (&id, pr) in &mut self.trk.progress {
            if id != self.id {
                pr.recent_active = false;
            }
        }
    }

    pub(super) fn bcast_heartbeat(&mut self) {
        let context = self.read_only.heartbeat_context();
        let committed = self.announced_commit();
        let mut msgs = std::mem::take(&mut self.msgs);
        for (&id, pr) in &mut self.trk.progress {
            if id == self.id {
                continue;
            }
            let mut m = new_message(MessageType::MsgHeartbeat, id);
            // Never send a commit index beyond the entries that the member is known to have.
            m.commit = pr.matched.min(committed);
            if injected_bug!("heartbeat-commits-all") {
                m.commit = committed;
            }
            if injected_bug!("heartbeat-commits-receipt") {
                m.commit = pr.matched.max(pr.received).min(committed);
            }
            m.context = context.clone();
            (m.from, m.term) = (self.id, self.term);
            pr.sent_commit(m.commit);
            msgs.push(m);
        }
        self.msgs = msgs;
    }

    pub(super) fn step_leader(&mut self, kind: MessageType, m: Message) -> Result<(), Error> {
        use MessageType::*;
        match kind {
            MsgBeat => self.bcast_heartbeat(),
            MsgCheckQuorum => self.check_quorum(),
            MsgProp => return self.propose(m.entries),
            MsgReadIndex => self.handle_read_index(m),
            MsgAppResp => return self.handle_append_response(&m),
            MsgHeartbeatResp => self.handle_heartbeat_response(&m),
            MsgSnapStatus => self.handle_snapshot_status(&m),
            MsgUnreachable => {
                // The messages in flight are probably lost.
                if let Some(pr) = self.trk.progress.get_mut(&m.from)
                    && pr.state == ProgressState::Replicate
                {
                    pr.become_probe();
                }
            }
            MsgTransferLeader => self.handle_transfer_leader(m.from),
            _ => {}
        }
        Ok(())
    }

    fn handle_heartbeat_response(&mut self, m: &Message) {
        let has_receipt = self.handle_receipt(m.from, m.commit);
        let Some(pr) = self.trk.progress.get_mut(&m.from) else {
            return;
        };
        pr.recent_active = true;
        pr.append_paused = false;
        // The member is behind or being probed: send again. If the window is full, send an empty append, because
        // everything in it may be lost.
        if pr.matched < self.log.last_index() || pr.state == ProgressState::Probe {
            self.send_append(m.from);
            while has_receipt && self.maybe_send_append(m.from, false) {}
        } else if m.from == self.lead_transferee && self.election_elapsed < self.order_life() {
            // A removal may have held the order back, and etcd ignores it until it has applied every committed change.
            self.send_timeout_now(m.from);
        }
        self.handle_read_ack(m);
    }

    fn handle_transfer_leader(&mut self, to: MemberId) {
        let Some(pr) = self.trk.progress.get(&to) else {
            return;
        };
        if pr.is_learner || self.lead_transferee == to {
            return;
        }
        // A new transfer replaces the current one.
        self.lead_transferee = NONE;
        if to == self.id {
            return;
        }
        self.election_elapsed = 0; // the transfer may take one election timeout
        self.lead_transferee = to;
        if pr.matched == self.log.last_index() {
            self.send_timeout_now(to);
        } else {
            self.send_append(to);
        }
    }

    pub(super) fn send_timeout_now(&mut self, to: MemberId) {
        // A member of etcd ignores the late announcement of that commit once it has a higher term.
        if !self.withholds_removal() {
            self.send(new_message(MessageType::MsgTimeoutNow, to));
        }
    }
}
