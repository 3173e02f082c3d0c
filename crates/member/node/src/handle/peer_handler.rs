//! Handles what the transport receives from other members, and opens the database for one that needs it.

use std::sync::Arc;
use std::time::Duration;

use ferrite_datadir::disk::Disk;
use ferrite_datadir::fault_marker::Marker;
use ferrite_datadir::incoming::Incoming;
use ferrite_datadir::progress::Progress;
use ferrite_datadir::snapshot::{prepare, source};
use ferrite_lifecycle::succession::urls_of;
use ferrite_membership::v2store;
use ferrite_peer::{Handler, ReceiveError, SnapshotCheck, SnapshotSource, ask_snapshot_offer};
use ferrite_proto::MemberId;
use ferrite_proto::raftpb::Message;
use ferrite_raft::{is_local_msg, is_local_target};
use ferrite_witness::wire::Extra;

use super::history_filter::HistoryFilter;
use super::sender_check::{Gatekeeper, SenderCheck};
use super::snapshot_watchdog::{TimedReader, Watchdog};
use crate::channel::mailbox;
use crate::config::Config;
use crate::stage::log::Input as LogInput;
use crate::stage::raft::{Input, Transfer};
use crate::state::Event;
use crate::threads::links::Links;
use crate::threads::transfer::PacedReader;

/// Handles the transport's callbacks.
pub struct PeerHandler {
    /// The ID of this member.
    pub member_id: MemberId,
    /// Its configuration.
    pub config: Config,
    /// Its disk.
    pub disk: Disk,
    /// Judges the histories of other members.
    pub history: Arc<HistoryFilter>,
    /// Decides whom this member believes.
    pub keeper: Arc<dyn Gatekeeper>,
    /// The queues and the shared state.
    pub links: Links,
}

impl PeerHandler {
    fn check(&self) -> SenderCheck<'_> {
        SenderCheck {
            config: &self.config,
            history: &self.history,
            keeper: &*self.keeper,
            cluster: self.links.published.cluster(),
        }
    }

    fn end_with_lost_log(&self, reason: String) {
        let marker = Marker::of_running(&self.disk, &self.config.directory(), self.history.own());
        self.links.wal.push(LogInput::Fault { marker, reason });
    }
}

impl Handler for PeerHandler {
    fn receive(&self, msg: Message) -> Result<(), ReceiveError> {
        // IDs and messages of raft's local threads are valid only within one member.
        if is_local_target(msg.from) || is_local_msg(msg.msg_type()) {
            return Ok(());
        }
        let end = |reason| self.end_with_lost_log(reason);
        if self.history.own().is_untouched_bootstrap()
            && !self.check().admits_early_message(msg.from, end)
        {
            return Ok(());
        }
        // If this thread has a mailbox, a full queue drops the message later. Raft treats that as a lost message.
        mailbox::submit(&self.links.raft, Input::Peer(msg)).map_err(|_| ReceiveError::Full)
    }

    fn is_removed(&self, id: MemberId) -> bool {
        self.links.published.cluster().is_removed(id)
    }

    fn introduction(&self, to: MemberId) -> Option<String> {
        self.check().introduction(self.links.status.is_leader(), to)
    }

    fn admits(&self, from: MemberId, introduction: &str) -> bool {
        let end = |reason| self.end_with_lost_log(reason);
        self.check().admits(from, introduction, end)
    }

    fn admits_address(&self, from: MemberId, introduction: &str, urls: &str) -> bool {
        self.check().admits_address(from, introduction, urls)
    }

    fn note_answer(&self, id: MemberId, introduction: Option<&str>) {
        self.check().note_answer(id, introduction);
    }

    fn is_foreign(&self, id: MemberId) -> bool {
        self.history.is_foreign(id)
    }

    fn shares_urls_with(&self, id: MemberId) -> bool {
        self.check().shares_urls_with(id)
    }

    fn report_unreachable(&self, id: MemberId) {
        self.links.raft.push(Input::Unreachable(id));
    }

    fn return_unsent(&self, msg: Message) {
        self.links.raft.push(Input::Unsent(msg));
    }

    fn report_stopped(&self, id: MemberId) {
        self.links.raft.push(Input::Stopped(id));
    }

    fn report_snapshot(&self, id: MemberId, ok: bool) {
        self.links.raft.push(Input::SnapshotSent { id, ok });
    }

    fn removed_by_cluster(&self, by: MemberId) {
        if self.keeper.believes_removal(by) {
            let _stopping = self.links.events.send(Event::RemovedSelf);
        }
    }

    fn may_install(&self, term: ferrite_proto::Term, index: ferrite_proto::LogIndex) -> bool {
        // The order matters: a snapshot that raft has accepted is noted before any later term is published.
        let may_accept = term >= self.links.status.term() && index > self.links.applied.get();
        may_accept || self.is_installing()
    }

    fn is_installing(&self) -> bool {
        self.links.status.snapshot_index() > self.links.applied.get()
    }

    fn open_snapshot(&self, msg: &Message) -> Result<SnapshotSource, String> {
        if Extra::read(msg) == Extra::WithoutDatabase {
            let engine = self.links.engine.lock().clone();
            let (message, _) = prepare(&engine, self.links.published.cluster().id, msg)?;
            return Ok(SnapshotSource {
                message,
                size: 0,
                read: Box::new(std::io::empty()),
            });
        }
        let urls = &urls_of(self.links.published.cluster().member(msg.to));
        // A member that offers its own database also takes an index file.
        let offer = tokio::runtime::Handle::current()
            .block_on(ask_snapshot_offer(&self.config.dialer, urls));
        let takes_index = matches!(offer, Ok(Some(_)));
        // The receiver gets all that is applied. A new member refuses a database that does not list it, and one of etcd 3.5 moves its
        // watchers back to the revision of the database.
        let (reply, flushed) = std::sync::mpsc::channel();
        self.links
            .apply
            .push(crate::stage::apply::Input::Flush(reply));
        let raft = self.links.raft.clone();
        let watchdog = Watchdog::start(self.config.request_timeout(), move || {
            raft.push(Input::SnapshotWaits)
        });
        let source = watchdog.time(|| {
            flushed.recv().map_err(|_| "this member is stopping")?;
            open(&self.links, msg, takes_index)
        })?;
        Ok(SnapshotSource {
            read: Box::new(TimedReader(source.read, watchdog)),
            ..source
        })
    }

    fn saved_database(&self, took: Duration, synced: Duration) {
        self.links.metrics.snap_db_save.observe(took);
        self.links.metrics.snap_db_fsync.observe(synced);
    }

    fn check_snapshot(&self, msg: &Message) -> Box<dyn SnapshotCheck> {
        let (raft, transfer) = (self.links.raft.clone(), Transfer::from(msg));
        raft.push(Input::SnapshotArrives(transfer));
        let incoming = Incoming::new(&self.disk, &self.config.directory(), self.member_id, msg);
        Box::new(incoming.on_newer_database(move |position| {
            raft.push(Input::NewerDatabase(transfer, position));
        }))
    }
}

/// Opens the database for the receiver of a `MsgSnap`.
pub(super) fn open(
    links: &Links,
    msg: &Message,
    takes_index: bool,
) -> Result<SnapshotSource, String> {
    if links.repair.lock().is_outvoted() {
        return Err("the data of this member differs from that of the majority".into());
    }
    let (engine, metrics) = (links.engine.lock().clone(), &links.metrics);
    let cluster = links.published.cluster();
    let (message, view) = prepare(&engine, cluster.id, msg)?;
    let written = v2store::writes(&cluster);
    metrics.v2_store_written(written.created, written.set);
    let SnapshotSource {
        message,
        size,
        read: reader,
    } = source(message, &view, takes_index);
    let progress = Progress::sending(metrics, msg.to, size);
    let read = Box::new(PacedReader {
        reader,
        pacer: links.pacer.clone(),
        progress,
    });
    Ok(SnapshotSource {
        message,
        size,
        read,
    })
}
