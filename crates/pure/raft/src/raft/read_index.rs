//! Linearizable reads: determines the index that a read must wait for, and confirms the leadership.

use ferrite_injected_bugs::injected_bug;
use ferrite_proto::LogIndex;
use ferrite_proto::raftpb::{Message, MessageType};

use super::Raft;
use crate::config::ReadOnlyOption;
use crate::message::{NONE, new_message};
use crate::ready::ReadState;
use crate::storage::Storage;

impl<S: Storage> Raft<S> {
    pub(super) fn handle_read_index(&mut self, m: Message) {
        // Until a leader has committed an entry of its own term, its commit index may be lower than what its
        // predecessor acknowledged. After a restart that also applies to a cluster of one.
        if self.committed_in_current_term() || injected_bug!("read-before-term-commit") {
            self.start_read(m);
        } else {
            self.pending_reads.push(m);
        }
    }

    fn committed_in_current_term(&self) -> bool {
        let term = self.log.term(self.log.committed);
        term.is_ok_and(|term| term == self.term)
    }

    fn start_read(&mut self, m: Message) {
        let committed = self.log.committed;
        // (A leader that removed itself may see a configuration with a single voter that is another member.)
        let alone = self.trk.is_singleton() && self.trk.config.voters.contains(self.id);
        let is_pair = |id| (id == self.id || id == m.from).then_some(1u64);
        let is_confirmed = self.cfg.requester_confirms_reads
            && (self.trk.reached_by_quorum(is_pair) > 0 || injected_bug!("any-requester-confirms"));
        if alone || is_confirmed || self.read_only.option == ReadOnlyOption::LeaseBased {
            self.answer_read(m, committed);
            return;
        }
        self.read_only.add(committed, m);
        let context = self.read_only.heartbeat_context();
        self.read_only.receive_ack(self.id, &context);
        self.bcast_heartbeat();
    }

    /// Starts the reads that waited for the first commit of the term.
    pub(super) fn release_pending_reads(&mut self) {
        if self.pending_reads.is_empty() || !self.committed_in_current_term() {
            return;
        }
        for m in std::mem::take(&mut self.pending_reads) {
            self.start_read(m);
        }
    }

    /// Handles the context in a heartbeat response.
    pub(super) fn handle_read_ack(&mut self, m: &Message) {
        if self.read_only.option == ReadOnlyOption::Safe && !m.context.is_empty() {
            self.read_only.receive_ack(m.from, &m.context);
            self.answer_confirmed_reads();
        }
    }

    pub(super) fn answer_confirmed_reads(&mut self) {
        let confirmed = self.read_only.take_confirmed(&self.trk.config.voters);
        for read in confirmed {
            self.answer_read(read.request, read.index);
        }
    }

    fn answer_read(&mut self, mut request: Message, index: LogIndex) {
        if request.from == NONE || request.from == self.id {
            if let Some(entry) = request.entries.pop() {
                self.read_states.push(ReadState {
                    index,
                    request_ctx: entry.data,
                });
            }
            return;
        }
        let mut m = new_message(MessageType::MsgReadIndexResp, request.from);
        m.index = index;
        m.entries = request.entries;
        self.send(m);
    }
}
