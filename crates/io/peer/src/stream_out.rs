//! The sending side of a stream: the response body that sends the queued messages.
//!
//! The task that writes the connection polls the body. It encodes all waiting messages into one buffer and writes them at
//! once. Large entries are written from where they are.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{Bytes, BytesMut};
use http_body::Frame;
use tokio::time::{Instant, Sleep};

use crate::body::BoxError;
use crate::codec::{MsgAppEncoder, encode_message, encode_message_in_parts, link_heartbeat};
use crate::conn::{ConnState, ReadMode};
use crate::format::hex;
use crate::peer::Peer;
use crate::queue::Queued;
use crate::shared_task::SharedTask;
use crate::stats::add;
use crate::stream_slot::{Attached, Detached, StreamKind};

/// Most bytes encoded at once. A heartbeat waits behind at most this much data in the process.
const FRAME_BYTES: usize = 256 << 10;

enum Encoder {
    App(MsgAppEncoder),
    Message,
}

/// The endless response body of one stream.
pub(crate) struct StreamBody {
    peer: Arc<Peer>,
    kind: StreamKind,
    number: u64,
    encoder: Encoder,
    drained: Vec<Queued>,
    /// Parts of encoded messages that the connection has not taken yet.
    parts: VecDeque<Bytes>,
    heartbeat: Pin<Box<Sleep>>,
    /// Since when the connection has waited for something to write.
    idle_since: Option<Instant>,
    conn: Arc<ConnState>,
    task: Arc<SharedTask>,
}

impl StreamBody {
    /// Attaches a new connection and closes the previous one, because the peer reads only the newer one.
    pub(crate) fn attach(
        peer: Arc<Peer>,
        kind: StreamKind,
        conn: Arc<ConnState>,
        task: Arc<SharedTask>,
    ) -> StreamBody {
        let Attached {
            number,
            replaced,
            unsent,
        } = peer.slot(kind).attach();
        peer.give_up_all(unsent);
        conn.set_mode(ReadMode::Silent);
        peer.status.activate();
        let local = hex(peer.core.config.member_id);
        if replaced {
            tracing::warn!(
                "stream-writer-type" = kind.name(),
                "local-member-id" = local,
                "remote-peer-id" = hex(peer.id),
                "closed TCP streaming connection with remote peer"
            );
        }
        tracing::info!(
            "stream-writer-type" = kind.name(),
            "local-member-id" = local,
            "remote-peer-id" = hex(peer.id),
            "established TCP streaming connection with remote peer"
        );
        // The peer is reachable: wake the task that connects to it.
        peer.status.poke();
        let heartbeat = Box::pin(tokio::time::sleep(peer.core.config.heartbeat_period()));
        let encoder = match kind {
            StreamKind::MsgApp => Encoder::App(MsgAppEncoder::default()),
            StreamKind::Message => Encoder::Message,
        };
        StreamBody {
            peer,
            kind,
            number,
            encoder,
            drained: Vec::new(),
            parts: VecDeque::new(),
            heartbeat,
            idle_since: Some(Instant::now()),
            conn,
            task,
        }
    }
}

impl http_body::Body for StreamBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let this = &mut *self;
        if let Some(part) = this.parts.pop_front() {
            return Poll::Ready(Some(Ok(Frame::data(part))));
        }
        // Only a process that has stood still misses its link heartbeats. The peer has then closed the stream, or is about to,
        // and what is written to it would be lost without a notice. Queued proposals go back to the node instead.
        let config = &this.peer.core.config;
        let silence_max = config
            .read_timeout
            .saturating_sub(config.heartbeat_period() / 2);
        if this
            .idle_since
            .is_some_and(|since| since.elapsed() > silence_max)
        {
            return Poll::Ready(None);
        }
        let mut beat = false;
        while this.heartbeat.as_mut().poll(cx).is_ready() {
            beat = true;
            let next = Instant::now() + this.peer.core.config.heartbeat_period();
            this.heartbeat.as_mut().reset(next);
        }
        let slot = this.peer.slot(this.kind);
        let drained = slot.drain(this.number, &mut this.drained, FRAME_BYTES, &this.task);
        if drained == Err(Detached) {
            return Poll::Ready(None);
        }
        if this.drained.is_empty() && !beat {
            this.idle_since.get_or_insert_with(Instant::now);
            return Poll::Pending;
        }
        this.idle_since = None;
        let size: usize = this.drained.iter().map(|q| q.len + 24).sum::<usize>() + 16;
        // Large entries are not copied into the buffer, so it need not have room for them.
        let mut out = BytesMut::with_capacity(size.min(FRAME_BYTES));
        if beat {
            match &mut this.encoder {
                Encoder::App(app) => app.encode(&link_heartbeat(), &mut out),
                Encoder::Message => encode_message(&link_heartbeat(), &mut out),
            }
        }
        for item in this.drained.drain(..) {
            match &mut this.encoder {
                Encoder::App(app) => app.encode_in_parts(&item.msg, &mut this.parts, &mut out),
                Encoder::Message => encode_message_in_parts(&item.msg, &mut this.parts, &mut out),
            }
        }
        if !out.is_empty() {
            this.parts.push_back(out.freeze());
        }
        let size: usize = this.parts.iter().map(Bytes::len).sum();
        this.peer.sent(size as u64);
        Poll::Ready(this.parts.pop_front().map(|part| Ok(Frame::data(part))))
    }
}

impl Drop for StreamBody {
    fn drop(&mut self) {
        self.conn.set_mode(ReadMode::Waiting);
        let Some(unsent) = self.peer.slot(self.kind).detach(self.number) else {
            return;
        };
        let peer = &self.peer;
        // Without an error, the peer has closed the stream. The receiving side finds out whether the peer is still
        // reachable.
        let error = self.conn.take_error();
        if let Some(error) = &error {
            add(&peer.counters.sent_failures, 1);
            peer.status.deactivate(self.kind.name(), "write", error);
        }
        peer.give_up_all(unsent);
        tracing::warn!(
            "stream-writer-type" = self.kind.name(),
            "local-member-id" = hex(peer.core.config.member_id),
            "remote-peer-id" = hex(peer.id),
            error = error
                .as_deref()
                .unwrap_or("connection closed by the remote peer"),
            "lost TCP streaming connection with remote peer"
        );
        peer.status.poke();
        peer.report_if_stopped();
    }
}
