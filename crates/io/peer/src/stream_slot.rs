//! The queue of one stream to a peer, and which connection takes its messages.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::queue::{Lanes, Queued};
use crate::shared_task::SharedTask;

/// Most messages queued on one stream, as in etcd.
const MAX_COUNT: usize = 4096;
/// Most bytes queued on one stream. Raft's window is 512 messages of 1 MiB. This limit covers the bandwidth-delay
/// product of any link, and most of the memory is shared with the log in memory.
const MAX_BYTES: usize = 128 << 20;

/// The two kinds of stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StreamKind {
    MsgApp,
    Message,
}

impl StreamKind {
    /// The name that etcd uses in log lines.
    pub(crate) fn name(self) -> &'static str {
        match self {
            StreamKind::MsgApp => "stream MsgApp v2",
            StreamKind::Message => "stream Message",
        }
    }

    pub(crate) fn path(self) -> &'static str {
        match self {
            StreamKind::MsgApp => "/raft/stream/msgapp",
            StreamKind::Message => "/raft/stream/message",
        }
    }
}

/// The result of attaching a connection.
pub(crate) struct Attached {
    /// Number of the new connection.
    pub(crate) number: u64,
    /// Whether another connection was attached.
    pub(crate) replaced: bool,
    /// The messages that waited for it.
    pub(crate) unsent: Vec<Queued>,
}

/// Another connection, or none, takes the messages of the stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Detached;

struct Inner {
    /// Number of the attached connection; 0 if there is none.
    attached: u64,
    connections: u64,
    closed: bool,
    lanes: Lanes,
    /// The task of the attached connection, while it waits for a message.
    writer: Option<Arc<SharedTask>>,
}

/// The message queue of one stream. A connection may or may not be attached.
pub(crate) struct StreamSlot(Mutex<Inner>);

impl StreamSlot {
    pub(crate) fn new() -> StreamSlot {
        StreamSlot(Mutex::new(Inner {
            attached: 0,
            connections: 0,
            closed: false,
            lanes: Lanes::new(MAX_COUNT, MAX_BYTES),
            writer: None,
        }))
    }

    /// Queues a message if a connection is attached. Otherwise, or if the queue is full, returns the message and
    /// whether a connection is attached.
    pub(crate) fn push(&self, item: Queued) -> Result<Option<Arc<SharedTask>>, (Queued, bool)> {
        let mut inner = self.0.lock();
        if inner.attached == 0 {
            return Err((item, false));
        }
        inner.lanes.push(item).map_err(|item| (item, true))?;
        Ok(inner.writer.take())
    }

    pub(crate) fn is_attached(&self) -> bool {
        self.0.lock().attached != 0
    }

    pub(crate) fn len(&self) -> usize {
        self.0.lock().lanes.len()
    }

    /// Ends the attached stream and refuses new ones.
    pub(crate) fn close(&self) {
        let mut inner = self.0.lock();
        inner.closed = true;
        inner.attached = 0;
        inner.lanes.take_all();
        let writer = inner.writer.take();
        drop(inner);
        if let Some(writer) = writer {
            writer.wake();
        }
    }

    /// Attaches a new connection in place of the previous one.
    pub(crate) fn attach(&self) -> Attached {
        let mut inner = self.0.lock();
        let replaced = inner.attached != 0;
        inner.connections += 1;
        if !inner.closed {
            inner.attached = inner.connections;
        }
        let unsent = inner.lanes.take_all();
        let writer = inner.writer.take();
        let number = inner.connections;
        drop(inner);
        if let Some(writer) = writer {
            writer.wake();
        }
        Attached {
            number,
            replaced,
            unsent,
        }
    }

    /// Moves messages of about `budget` bytes to `out` for connection `number`. If there is none, the next push
    /// returns `task`.
    ///
    /// # Errors
    /// [`Detached`] if another connection has replaced this one.
    pub(crate) fn drain(
        &self,
        number: u64,
        out: &mut Vec<Queued>,
        budget: usize,
        task: &Arc<SharedTask>,
    ) -> Result<(), Detached> {
        let mut inner = self.0.lock();
        if inner.attached != number {
            return Err(Detached);
        }
        inner.lanes.drain_into(out, budget);
        if out.is_empty() {
            inner.writer = Some(Arc::clone(task));
        }
        Ok(())
    }

    /// Detaches connection `number`. Returns its unsent messages, or `None` if it was not attached.
    pub(crate) fn detach(&self, number: u64) -> Option<Vec<Queued>> {
        let mut inner = self.0.lock();
        if inner.attached != number {
            return None;
        }
        inner.attached = 0;
        inner.writer = None;
        Some(inner.lanes.take_all())
    }
}
