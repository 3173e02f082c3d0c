//! The witness with its history and its gate. The simulator runs it.

use std::sync::Arc;

use ferrite_datadir::history_file::HistoryFile;
use ferrite_lifecycle::gate::Gate;
use ferrite_lifecycle::succession::are_related;
use ferrite_lifecycle::{Reason, Wait};
use ferrite_membership::Member;
use ferrite_node::config::Config;
use ferrite_proto::MemberId;
use ferrite_proto::raftpb::{Message, MessageType};
use ferrite_witness::{Fault, Record, Witness};

use super::one_copy::OneCopyPeriods;

/// The state of a witness.
pub struct WitnessStage {
    /// Its part in raft.
    pub core: Witness,
    pub(super) periods: OneCopyPeriods,
    history: Arc<HistoryFile>,
}

impl WitnessStage {
    /// Starts from a record that is on disk.
    pub fn new(config: &Config, record: Record, history: Arc<HistoryFile>) -> WitnessStage {
        WitnessStage {
            periods: OneCopyPeriods::new(&record),
            core: Witness::new(record, &config.name, config.election_ticks),
            history,
        }
    }

    /// Handles a message. Returns whether the membership has changed.
    ///
    /// # Errors
    /// [`Fault`].
    pub fn receive(&mut self, message: Message, gate: &Gate) -> Result<bool, Fault> {
        let own = || (self.core.hard_state(), self.core.record().last());
        if !gate.admits_message(&message, own) {
            return Ok(false);
        }
        let is_heartbeat = message.msg_type() == MessageType::MsgHeartbeat;
        self.periods.note_entries(&message.entries);
        self.core.step(message)?;
        self.periods.note_record(self.core.record(), is_heartbeat);
        self.history.note_applied(self.core.record().committed().0);
        let changes = self.core.take_applied();
        for change in &changes {
            change.entry.iter().for_each(|entry| {
                self.history
                    .note_change(&change.before, &change.after, &entry.data)
            });
        }
        Ok(!changes.is_empty())
    }

    /// Returns another witness to which this one must give way. Two could commit with one copy while a second is at hand.
    pub(super) fn rival(&self) -> Option<&Member> {
        let Record { id, cluster, .. } = self.core.record();
        cluster
            .member(*id)
            .filter(|own| own.is_witness() && !own.is_learner)?;
        cluster
            .witnesses()
            .find(|it| it.id < *id && !it.is_learner && !are_related(it.id, *id))
    }

    /// What an operator must know while the witness keeps a member from being elected or removed.
    pub(super) fn wait(&self) -> Option<Wait> {
        if self.core.holds_change() {
            return Some(Reason::HeldChange.wait());
        }
        let id = self
            .core
            .stale_candidate()
            .filter(|_| self.core.leader() == MemberId::NONE)?;
        let name = self
            .core
            .record()
            .cluster
            .member(id)
            .map_or("", |it| &it.name);
        Some(Reason::BehindWitness(format!("member {name} ({id:x})")).wait())
    }
}
