//! Takes what the transport receives for a witness. Values and databases end here.

use std::sync::Arc;

use ferrite_membership::Cluster;
use ferrite_node::config::Config;
use ferrite_node::handle::history_filter::HistoryFilter;
use ferrite_node::handle::sender_check::{Gatekeeper as _, SenderCheck};
use ferrite_peer::{Handler, ReceiveError, SnapshotSource};
use ferrite_proto::MemberId;
use ferrite_proto::raftpb::Message;
use ferrite_witness::DiskHealth;
use ferrite_witness::wire::{drop_values, is_emptied};
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc};

use super::disk_watch::{DiskWatch, STALLED_DISK};
use crate::Supervisor;

/// What the loop of a witness gets. The transport repeats each event, so a full queue may drop any.
pub(super) enum Input {
    Message(Box<Message>),
    Stopped(MemberId),
    /// The process is to end. Its sender waits for room in the queue.
    Stop,
    LogIsLost(String),
}

/// What the transport and the loop share.
pub(super) struct Shared {
    pub(super) config: Config,
    pub(super) supervisor: Supervisor,
    pub(super) history: HistoryFilter,
    pub(super) cluster: Mutex<Arc<Cluster>>,
    pub(super) disk_watch: Mutex<DiskWatch>,
    pub(super) inputs: mpsc::Sender<Input>,
    /// Notified when the witness learns of its removal.
    pub(super) removal: Notify,
}

impl Shared {
    fn check(&self) -> SenderCheck<'_> {
        SenderCheck {
            config: &self.config,
            history: &self.history,
            keeper: &self.supervisor,
            cluster: self.cluster.lock().clone(),
        }
    }

    fn end_with_lost_log(&self, reason: String) {
        let _full = self.inputs.try_send(Input::LogIsLost(reason));
    }
}

impl Handler for Shared {
    fn receive(&self, mut message: Message) -> Result<(), ReceiveError> {
        let end = |reason| self.end_with_lost_log(reason);
        if self.history.own().is_untouched_bootstrap()
            && !self.check().admits_early_message(message.from, end)
        {
            return Ok(());
        }
        // The mark of emptied entries tells the witness which program leads.
        if !message.entries.iter().any(is_emptied) {
            drop_values(&mut message);
        }
        self.inputs
            .try_send(Input::Message(Box::new(message)))
            .map_err(|_| ReceiveError::Full)
    }

    fn is_removed(&self, id: MemberId) -> bool {
        self.cluster.lock().is_removed(id)
    }

    fn introduction(&self, to: MemberId) -> Option<String> {
        self.check().introduction(false, to)
    }

    fn admits(&self, from: MemberId, introduction: &str) -> bool {
        let end = |reason| self.end_with_lost_log(reason);
        self.check().admits(from, introduction, end)
    }

    fn admits_address(&self, from: MemberId, introduction: &str, urls: &str) -> bool {
        self.check().admits_address(from, introduction, urls)
    }

    fn refusal(&self) -> Option<&'static str> {
        (self.disk_watch.lock().state == DiskHealth::Hung).then_some(STALLED_DISK)
    }

    fn note_answer(&self, id: MemberId, introduction: Option<&str>) {
        self.check().note_answer(id, introduction);
    }

    fn is_foreign(&self, id: MemberId) -> bool {
        self.history.is_foreign(id)
    }

    /// A witness often takes the URLs of a removed member, and etcd would take the usual refusal for its own removal.
    fn shares_urls_with(&self, _id: MemberId) -> bool {
        true
    }

    fn report_unreachable(&self, _id: MemberId) {}

    fn report_stopped(&self, id: MemberId) {
        let _full = self.inputs.try_send(Input::Stopped(id));
    }

    fn report_snapshot(&self, _id: MemberId, _ok: bool) {}

    fn removed_by_cluster(&self, by: MemberId) {
        if self.supervisor.believes_removal(by) {
            self.removal.notify_one();
        }
    }

    fn keeps_databases(&self) -> bool {
        false
    }

    fn open_snapshot(&self, _message: &Message) -> Result<SnapshotSource, String> {
        Err("a witness has no database".into())
    }
}
