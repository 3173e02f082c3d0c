//! The network: delays, losses and duplicates of messages, lost responses, and database transfers.

use std::io::{ErrorKind, Read as _};
use std::sync::Arc;

use ferrite_datadir::engine::DatabaseView;
use ferrite_datadir::snapshot::{prepare, source};
use ferrite_node::stage::raft::Input;
use ferrite_proto::raftpb::{Message, MessageType};

use crate::injected_bug::InjectedBug;
use crate::world::{Event, World};

/// Size of a page of the database.
const PAGE_BYTES: usize = 4096;

impl World {
    /// A member passes a message to its transport.
    pub(crate) fn send(&mut self, from: usize, message: Message) {
        if let Err(reason) = self.safety.sends(&message) {
            self.fail(reason);
        }
        let votes = match message.msg_type() {
            MessageType::MsgVoteResp => !message.reject,
            MessageType::MsgVote => true,
            _ => false,
        };
        if votes && self.faults_ended_at.is_none() && self.rng.per_mille(self.plan.crash_after_vote)
        {
            self.members[from].armed.effects = Some(self.rng.range(0, 4));
            self.members[from].armed.quick = true;
        }
        let Some(to) = self.index_of(message.to) else {
            return;
        };
        if message.msg_type() == MessageType::MsgSnap {
            self.send_database(from, to, &message);
            return;
        }
        self.stats.count("messages");
        let calm = self.faults_ended_at.is_some();
        if self.cut[from][to] || (!calm && self.rng.per_mille(self.plan.loss)) {
            self.stats.count("messages lost");
            if self.rng.per_mille(200) {
                self.push_raft(from, Input::Unreachable(message.to));
            }
            if message.msg_type() == MessageType::MsgProp && self.rng.per_mille(700) {
                // The connection fails before the message is written, at once or after a long wait.
                self.stats.count("proposals returned unsent");
                let wait_max = [1_000, 3_000_000][self.rng.below(2)];
                let delay = self.rng.range(0, wait_max);
                let (life, message) = (self.members[from].run, Box::new(message));
                self.after(
                    delay,
                    Event::Unsent {
                        from,
                        life,
                        message,
                    },
                );
            }
            return;
        }
        let confirms_read = message.msg_type() == MessageType::MsgReadIndexResp;
        if confirms_read && !calm && self.rng.per_mille(self.plan.crash_after_vote / 20) {
            // The response reaches the next run of the member that asked.
            self.members[to].armed.effects = Some(0);
            self.members[to].armed.quick = true;
            let (delay, message) = (self.rng.range(200_000, 1_000_000), Box::new(message));
            return self.after(delay, Event::Deliver { from, to, message });
        }
        // Two copies of a forwarded proposal would be two proposals, so the transport sends it at most once.
        let once = message.msg_type() == MessageType::MsgProp;
        if !once && !calm && self.rng.per_mille(self.plan.duplicate) {
            self.stats.count("messages duplicated");
            let message = Box::new(message.clone());
            self.carry(from, to, message);
        }
        if !calm && self.rng.per_mille(self.plan.lost_responses) {
            // The message arrives, but its POST fails.
            self.stats.count("responses lost");
            self.push_raft(from, Input::Unreachable(message.to));
            if self.mutation == Some(InjectedBug::ResendUnanswered) {
                self.carry(from, to, Box::new(message.clone()));
            }
        }
        self.carry(from, to, Box::new(message));
    }

    /// The messages of a member that have not arrived are lost. They were in its buffers when it ended.
    pub(crate) fn drop_messages_from(&mut self, sender: usize) {
        (self.calendar)
            .retain(|_, event| !matches!(event, Event::Deliver { from, .. } if *from == sender));
    }

    pub(crate) fn return_unsent(&mut self, from: usize, life: u64, message: Message) {
        if self.is_current_run(from, life) {
            self.push_raft(from, Input::Unsent(message));
        }
    }

    fn carry(&mut self, from: usize, to: usize, message: Box<Message>) {
        let delay = self.delay() * self.slow[from][to];
        let arrives = self.now + delay;
        if arrives < self.arrives[from][to] {
            self.stats.count("messages reordered");
        }
        self.arrives[from][to] = self.arrives[from][to].max(arrives);
        self.after(delay, Event::Deliver { from, to, message });
    }

    pub(crate) fn delay(&mut self) -> u64 {
        let delay = self
            .rng
            .range(self.plan.delay_min_us, self.plan.delay_max_us);
        if self.rng.per_mille(self.plan.straggle) {
            delay * 10
        } else {
            delay
        }
    }

    fn send_database(&mut self, from: usize, to: usize, message: &Message) {
        self.stats.count("databases sent");
        let life = self.members[from].run;
        let Some(running) = &self.members[from].running else {
            return;
        };

        let engine = running.stages.commit.engine.lock().clone();
        let id = message.to;
        match prepare(&engine, self.cluster_id, message) {
            Ok((message, view)) => {
                let took = self.rng.range(1_000, self.plan.transfer_max_us);
                let message = Box::new(message);
                self.after(
                    took,
                    Event::Transfer {
                        from,
                        life,
                        to,
                        message,
                        view,
                    },
                );
            }
            Err(_) => {
                self.stats.count("databases not ready to be sent");
                self.after(
                    1_000,
                    Event::TransferEnded {
                        from,
                        life,
                        id,
                        ok: false,
                    },
                );
            }
        }
    }

    /// A database transfer is complete or fails. The database is read only now, because later commits of the sender
    /// must not have changed its pages.
    pub(crate) fn transfer(
        &mut self,
        from: usize,
        life: u64,
        to: usize,
        message: Message,
        view: &Arc<DatabaseView>,
    ) {
        if !self.is_current_run(from, life) {
            return;
        }
        let id = message.to;
        let mut database = Vec::new();
        let mut unread = false;
        // Some transfers are like those to or from etcd.
        let mut source = source(message, view, self.rng.per_mille(700));
        let message = source.message;
        if let Err(error) = source.read.read_to_end(&mut database) {
            if !self.is_read_failure(from, &error.to_string()) {
                self.fail(format!("copying the database to a member: {error}"));
                return;
            }
            self.stats.count("databases that the disk did not give");
            unread = true;
        }
        let lost = unread
            || id != self.members[to].id
            || self.cut[from][to]
            || (self.faults_ended_at.is_none() && self.rng.per_mille(self.plan.loss));
        let mut ok = !lost && self.members[to].running.is_some();
        let member = self.members[from].id;
        if ok && self.knows_as_removed(to, member) {
            ok = false;
            if self.is_known_as_removed(member) {
                self.retire(from);
            }
        }
        ok = ok && self.receive_database(to, message, database);
        if ok && self.faults_ended_at.is_none() && self.rng.per_mille(self.plan.lost_responses) {
            self.stats.count("responses lost");
            ok = false;
        }
        let delay = self.delay();
        self.after(delay, Event::TransferEnded { from, life, id, ok });
    }

    /// Returns whether the member has accepted the database.
    fn receive_database(&mut self, to: usize, message: Message, mut database: Vec<u8>) -> bool {
        let is_damaged =
            self.faults_ended_at.is_none() && self.rng.per_mille(self.plan.damaged_transfers);
        if is_damaged {
            self.flip_bit_in_transfer(&mut database);
        }
        let Err(error) = self.members[to].receive(&message, &database) else {
            self.stats.count("databases received");
            self.maybe_fail_snapshot_write(to);
            self.push_raft(to, Input::Peer(message));
            if self.plan.maintain_us.is_some() {
                self.call_maintenance(to);
            }
            return true;
        };
        let (is_refused, reason) = (error.kind() == ErrorKind::InvalidData, error.to_string());
        if is_refused && is_damaged {
            self.stats.count("damaged databases refused");
        } else if self.members[to].armed.writes {
            self.crash(to);
        } else if is_refused && reason.contains("without this member") {
            self.stats.count("databases from before a member was added");
        } else if !self.members[to].full && !self.is_read_failure(to, &reason) {
            self.fail(format!("saving a received database: {reason}"));
        }
        false
    }

    /// Flips a bit at the start of a page, where there is data. The database is the end of the transfer.
    fn flip_bit_in_transfer(&mut self, transfer: &mut [u8]) {
        let page = self.rng.below(transfer.len().div_ceil(PAGE_BYTES));
        let start = transfer.len().saturating_sub((page + 1) * PAGE_BYTES);
        transfer[start + self.rng.below(300)] ^= 1 << self.rng.below(8);
    }
}
