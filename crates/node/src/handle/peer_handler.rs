//! Handles what the transport receives from other members, and opens the database for one that needs it.

use std::io::Write as _;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ferrite_membership::v2store;
use ferrite_metrics::Metrics;
use ferrite_peer::{Handler, ReceiveError, SnapshotSource};
use ferrite_proto::raftpb::Message;
use ferrite_raft::{is_local_msg, is_local_target};
use parking_lot::Mutex;

use crate::channel::queue::Queue;
use crate::database::disk::Disk;
use crate::database::engine::Engine;
use crate::database::snapshot::{Transfers, check, prepare};
use crate::stage::raft::Input;
use crate::state::applied_state::AppliedState;
use crate::state::{Event, ReadWaiter};

/// Handles the transport's callbacks.
pub struct PeerHandler {
    /// The ID of this member.
    pub member_id: u64,
    /// The queue of the raft thread.
    pub raft: Queue<Input<ReadWaiter>>,
    /// The membership.
    pub published: Arc<AppliedState>,
    /// The database.
    pub engine: Arc<Mutex<Engine>>,
    /// The snapshot transfers.
    pub transfers: Arc<Transfers>,
    /// Receives an event when this member learns of its removal.
    pub events: tokio::sync::mpsc::UnboundedSender<Event>,
    /// The metrics of this process.
    pub metrics: Arc<Metrics>,
}

impl Handler for PeerHandler {
    fn receive(&self, msg: Message) -> Result<(), ReceiveError> {
        // IDs and messages of raft's local threads are valid only within one member.
        if is_local_target(msg.from) || is_local_msg(msg.msg_type()) {
            return Ok(());
        }
        // If this thread has a mailbox, a full queue drops the message later. Raft treats that as a lost message.
        crate::channel::mailbox::submit(&self.raft, Input::Peer(msg))
            .map_err(|_| ReceiveError::Full)
    }

    fn is_removed(&self, id: u64) -> bool {
        self.published.cluster().is_removed(id)
    }

    fn report_unreachable(&self, id: u64) {
        self.raft.push(Input::Unreachable(id));
    }

    fn report_stopped(&self, id: u64) {
        self.raft.push(Input::Stopped(id));
    }

    fn report_snapshot(&self, id: u64, ok: bool) {
        self.transfers.end(Instant::now());
        self.raft.push(Input::SnapshotSent { id, ok });
    }

    fn removed_by_cluster(&self) {
        let _stopping = self.events.send(Event::RemovedSelf);
    }

    fn open_snapshot(&self, msg: &Message) -> Result<SnapshotSource, String> {
        self.transfers.begin();
        open(&self.engine, &self.published, &self.metrics, msg)
    }

    fn saved_database(&self, took: Duration, synced: Duration) {
        self.metrics.snap_db_save.observe(took);
        self.metrics.snap_db_fsync.observe(synced);
    }

    fn check_snapshot(&self, file: &Path, msg: &Message) -> Result<(), String> {
        check(&Disk::real(), file, self.member_id, msg)
    }
}

fn open(
    engine: &Mutex<Engine>,
    published: &AppliedState,
    metrics: &Arc<Metrics>,
    msg: &Message,
) -> Result<SnapshotSource, String> {
    let engine = engine.lock().clone();
    let cluster = published.cluster();
    let (message, view) = prepare(&engine, cluster.id, msg)?;
    let written = v2store::writes(&cluster);
    metrics.v2_store_written(written.created, written.set);
    let size = view.tx().size();
    let (metrics, started) = (Arc::clone(metrics), Instant::now());
    let (reader, mut writer) = std::io::pipe().map_err(|error| error.to_string())?;
    std::thread::Builder::new()
        .name("send-db".into())
        .spawn(move || {
            // A broken pipe means that the transfer was aborted. The receiving end of the pipe reports it.
            if view.tx().write_to(&mut writer).is_ok() {
                let _given_up = writer.flush();
            }
            metrics.snapshot.observe(started.elapsed());
        })
        .map_err(|error| error.to_string())?;
    Ok(SnapshotSource {
        message,
        size,
        read: Box::new(reader),
    })
}
