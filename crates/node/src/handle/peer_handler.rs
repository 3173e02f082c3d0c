//! Handles what the transport receives from other members, and opens the database for one that needs it.

use std::io::Write as _;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ferrite_membership::v2store;
use ferrite_peer::{Handler, ReceiveError, SnapshotSource};
use ferrite_proto::raftpb::Message;
use ferrite_raft::{is_local_msg, is_local_target};

use crate::channel::mailbox;
use crate::database::disk::Disk;
use crate::database::snapshot::{check, prepare};
use crate::stage::raft::Input;
use crate::state::Event;
use crate::threads::links::Links;
use crate::threads::transfer::PacedWriter;

/// Handles the transport's callbacks.
pub struct PeerHandler {
    /// The ID of this member.
    pub member_id: u64,
    /// The queues and the shared state.
    pub links: Links,
}

impl Handler for PeerHandler {
    fn receive(&self, msg: Message) -> Result<(), ReceiveError> {
        // IDs and messages of raft's local threads are valid only within one member.
        if is_local_target(msg.from) || is_local_msg(msg.msg_type()) {
            return Ok(());
        }
        // If this thread has a mailbox, a full queue drops the message later. Raft treats that as a lost message.
        mailbox::submit(&self.links.raft, Input::Peer(msg)).map_err(|_| ReceiveError::Full)
    }

    fn is_removed(&self, id: u64) -> bool {
        self.links.published.cluster().is_removed(id)
    }

    fn report_unreachable(&self, id: u64) {
        self.links.raft.push(Input::Unreachable(id));
    }

    fn report_stopped(&self, id: u64) {
        self.links.raft.push(Input::Stopped(id));
    }

    fn report_snapshot(&self, id: u64, ok: bool) {
        self.links.transfers.end(Instant::now());
        self.links.raft.push(Input::SnapshotSent { id, ok });
    }

    fn removed_by_cluster(&self) {
        let _stopping = self.links.events.send(Event::RemovedSelf);
    }

    fn open_snapshot(&self, msg: &Message) -> Result<SnapshotSource, String> {
        self.links.transfers.begin();
        open(&self.links, msg)
    }

    fn saved_database(&self, took: Duration, synced: Duration) {
        self.links.metrics.snap_db_save.observe(took);
        self.links.metrics.snap_db_fsync.observe(synced);
    }

    fn check_snapshot(&self, file: &Path, msg: &Message) -> Result<(), String> {
        check(&Disk::real(), file, self.member_id, msg)
    }
}

fn open(links: &Links, msg: &Message) -> Result<SnapshotSource, String> {
    let (engine, metrics) = (links.engine.lock().clone(), &links.metrics);
    let cluster = links.published.cluster();
    let (message, view) = prepare(&engine, cluster.id, msg)?;
    let written = v2store::writes(&cluster);
    metrics.v2_store_written(written.created, written.set);
    let size = view.tx().size();
    let (metrics, started) = (Arc::clone(metrics), Instant::now());
    let (reader, writer) = std::io::pipe().map_err(|error| error.to_string())?;
    let mut writer = PacedWriter::new(writer, links.pacer.clone());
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
