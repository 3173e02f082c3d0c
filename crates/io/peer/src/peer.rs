//! One remote member: its queues, its state, and the choice of a channel for each message.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use ferrite_proto::MemberId;
use ferrite_proto::raftpb::{Message, MessageType};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::task::AbortHandle;

use crate::config::{Config, Handler, ReceiveError};
use crate::conn::Connector;
use crate::contact::Contact;
use crate::format::{hex, type_name};
use crate::headers::OwnHeaders;
use crate::pools::Pools;
use crate::queue::{PipelineQueue, Queued};
use crate::shared_task::SharedTask;
use crate::stats::{Counters, RateLimited, add};
use crate::status::{PeerStatus, RttCell};
use crate::stream_slot::{StreamKind, StreamSlot};
use crate::url::{PeerUrl, UrlPicker};

/// State that all parts of the transport share.
pub(crate) struct TransportContext {
    pub(crate) config: Config,
    pub(crate) handler: Arc<dyn Handler>,
    pub(crate) connector: Arc<dyn Connector>,
    /// The runtimes that share the connections, and how often one was chosen.
    pub(crate) runtimes: (Vec<Handle>, AtomicUsize),
    pub(crate) headers: OwnHeaders,
    /// Number of databases being sent, to all members.
    pub(crate) sending_snapshots: AtomicU64,
}

impl TransportContext {
    /// Returns the runtimes in turn.
    pub(crate) fn next_runtime(&self) -> &Handle {
        let (runtimes, chosen) = &self.runtimes;
        &runtimes[chosen.fetch_add(1, Ordering::Relaxed) % runtimes.len()]
    }
}

pub(crate) struct Peer {
    /// Runs the connections that this member opens to the peer.
    pub(crate) runtime: Handle,
    pub(crate) id: MemberId,
    pub(crate) core: Arc<TransportContext>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) picker: UrlPicker,
    pub(crate) status: PeerStatus,
    pub(crate) msgapp: StreamSlot,
    pub(crate) message: StreamSlot,
    pub(crate) pipeline: PipelineQueue,
    pub(crate) pools: Pools,
    pub(crate) rtt: RttCell,
    /// Streams on which the member sends to this one.
    pub(crate) streams_in: AtomicUsize,
    /// Whether the last attempt to open such a stream failed at once.
    pub(crate) is_refused: AtomicBool,
    /// Cancels the transfer of a database whose result raft waits for.
    pub(crate) sending_snapshot: Mutex<Option<Arc<tokio::sync::Notify>>>,
    send_dropped: RateLimited,
    receive_dropped: RateLimited,
    /// A remote is a sender that is not a known member yet. It only gets responses through the pipeline, and has no
    /// streams, probes or snapshots.
    pub(crate) is_remote: bool,
    tasks: Mutex<Vec<AbortHandle>>,
}

/// Why a received message was not passed to raft.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rejected {
    Removed,
    Mismatch,
    /// The sender has another history, or means another ID at these URLs. It must not take the response for its removal.
    Unwanted,
    Refused(ReceiveError),
}

/// Checks a received message, then passes it to raft.
pub(crate) fn receive(core: &TransportContext, msg: Message) -> Result<(), Rejected> {
    check_receiver(core, &msg)?;
    core.handler.receive(msg).map_err(Rejected::Refused)
}

pub(crate) fn check_receiver(core: &TransportContext, msg: &Message) -> Result<(), Rejected> {
    if core.handler.is_foreign(msg.from) {
        return Err(Rejected::Unwanted);
    }
    if core.handler.is_removed(msg.from) {
        tracing::warn!(
            "local-member-id" = hex(core.config.member_id),
            "removed-member-id" = hex(msg.from),
            "rejected Raft message from removed member"
        );
        return Err(Rejected::Removed);
    }
    if msg.to != core.config.member_id {
        if core.handler.shares_urls_with(msg.to) {
            return Err(Rejected::Unwanted);
        }
        tracing::warn!(
            "local-member-id" = hex(core.config.member_id),
            "mismatch-member-id" = hex(msg.to),
            "rejected Raft message to mismatch member"
        );
        return Err(Rejected::Mismatch);
    }
    Ok(())
}

impl Peer {
    /// Starts a request to this member.
    pub(crate) fn request(
        &self,
        method: http::Method,
        url: &PeerUrl,
        path: &str,
    ) -> http::request::Builder {
        let builder = self.core.headers.request(method, url, path);
        match self.core.handler.introduction(self.id) {
            Some(text) => builder.header(crate::headers::INTRODUCTION, text.into_bytes()),
            None => builder,
        }
    }

    pub(crate) fn new(
        core: Arc<TransportContext>,
        id: MemberId,
        urls: Vec<Arc<PeerUrl>>,
        counters: Arc<Counters>,
        is_remote: bool,
    ) -> Arc<Peer> {
        Arc::new(Peer {
            runtime: core.next_runtime().clone(),
            id,
            counters: counters.clone(),
            picker: UrlPicker::new(urls),
            status: PeerStatus::new(id, counters),
            msgapp: StreamSlot::new(),
            message: StreamSlot::new(),
            pipeline: PipelineQueue::new(),
            pools: Pools::new(&core.config),
            rtt: RttCell::default(),
            streams_in: AtomicUsize::new(0),
            is_refused: AtomicBool::new(false),
            sending_snapshot: Mutex::new(None),
            send_dropped: RateLimited::default(),
            receive_dropped: RateLimited::default(),
            is_remote,
            tasks: Mutex::new(Vec::new()),
            core,
        })
    }

    /// Spawns a task that ends with the peer.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let handle = self.runtime.spawn(task).abort_handle();
        let mut tasks = self.tasks.lock();
        tasks.retain(|t| !t.is_finished());
        tasks.push(handle);
    }

    pub(crate) fn stop(&self) {
        let id = hex(self.id);
        if !self.is_remote {
            tracing::info!("remote-peer-id" = id, "stopping remote peer");
        }
        for task in self.tasks.lock().drain(..) {
            task.abort();
        }
        self.msgapp.close();
        self.message.close();
        self.pipeline.close();
        if !self.is_remote {
            tracing::info!("remote-peer-id" = id, "stopped remote peer");
        }
    }

    pub(crate) fn slot(&self, kind: StreamKind) -> &StreamSlot {
        match kind {
            StreamKind::MsgApp => &self.msgapp,
            StreamKind::Message => &self.message,
        }
    }

    /// Queues a message on the best available channel. Returns a task to run after the whole batch is queued, or
    /// `Err` if the message was dropped.
    pub(crate) fn enqueue(&self, msg: Message) -> Result<Option<Arc<SharedTask>>, ()> {
        let is_app = msg.msg_type == MessageType::MsgApp as i32;
        let mut item = Queued::new(msg);
        let mut channel = "pipeline";
        let kinds: &[StreamKind] = if is_app {
            &[StreamKind::MsgApp, StreamKind::Message]
        } else {
            &[StreamKind::Message]
        };
        if !self.is_remote {
            for &kind in kinds {
                match self.slot(kind).push(item) {
                    Ok(writer) => return Ok(writer),
                    Err((back, attached)) => {
                        item = back;
                        if attached {
                            channel = match kind {
                                StreamKind::MsgApp => "streamMsgAppV2",
                                StreamKind::Message => "streamMsg",
                            };
                            return self.drop_unsent(item, channel);
                        }
                    }
                }
            }
        }
        match self.pipeline.push(item) {
            Ok(()) => Ok(None),
            Err(item) => self.drop_unsent(item, channel),
        }
    }

    /// Gives up a message of which no byte was written. Raft repeats what it needs, except proposals.
    pub(crate) fn give_up(&self, item: Queued) {
        if item.msg.msg_type == MessageType::MsgProp as i32 {
            self.core.handler.return_unsent(*item.msg);
        }
    }

    /// Gives up the messages that waited for a connection which has ended.
    pub(crate) fn give_up_all(&self, unsent: Vec<Queued>) {
        if !unsent.is_empty() {
            self.core.handler.report_unreachable(self.id);
        }
        unsent.into_iter().for_each(|item| self.give_up(item));
    }

    fn drop_unsent(&self, item: Queued, channel: &str) -> Result<Option<Arc<SharedTask>>, ()> {
        let msg = &item.msg;
        add(&self.counters.sent_failures, 1);
        if let Some(others) = self.send_dropped.allow() {
            tracing::warn!(
                "message-type" = type_name(msg.msg_type),
                "local-member-id" = hex(self.core.config.member_id),
                from = hex(msg.from),
                "remote-peer-id" = hex(self.id),
                "remote-peer-name" = channel,
                "remote-peer-active" = self.status.is_active(),
                "dropped-since-last-line" = others,
                "dropped internal Raft message since sending buffer is full"
            );
        }
        self.give_up(item);
        Err(())
    }

    /// Passes on a message that arrived on a stream.
    pub(crate) fn received(&self, msg: Message) {
        let (msg_type, from, to) = (msg.msg_type, msg.from, msg.to);
        match receive(&self.core, msg) {
            Ok(()) => {}
            Err(Rejected::Refused(ReceiveError::Full)) => {
                add(&self.counters.received_failures, 1);
                if let Some(others) = self.receive_dropped.allow() {
                    tracing::warn!(
                        "message-type" = type_name(msg_type),
                        "local-member-id" = hex(self.core.config.member_id),
                        from = hex(from),
                        "remote-peer-id" = hex(to),
                        "remote-peer-active" = self.status.is_active(),
                        "dropped-since-last-line" = others,
                        "dropped internal Raft message since receiving buffer is full (overloaded network)"
                    );
                }
            }
            Err(
                Rejected::Refused(ReceiveError::Stopped)
                | Rejected::Removed
                | Rejected::Mismatch
                | Rejected::Unwanted,
            ) => {
                add(&self.counters.received_failures, 1);
            }
        }
    }

    /// Tells the node if the member's process seems to have ended. Call it when a connection has failed or closed.
    pub(crate) fn report_if_stopped(&self) {
        let contact = Contact {
            is_refused: self.is_refused.load(Ordering::Acquire),
            has_dialed_stream: self.streams_in.load(Ordering::Acquire) > 0,
            has_accepted_stream: self.msgapp.is_attached() || self.message.is_attached(),
        };
        if contact.seems_stopped() {
            self.core.handler.report_stopped(self.id);
        }
    }

    pub(crate) fn queued(&self) -> usize {
        self.msgapp.len() + self.message.len() + self.pipeline.len()
    }

    pub(crate) fn sent(&self, bytes: u64) {
        self.counters.sent_bytes.fetch_add(bytes, Ordering::Relaxed);
    }
}
