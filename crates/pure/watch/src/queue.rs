//! The deliveries that wait for a stream, and the memory that the queues of all streams keep alive.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::batch::Batch;
use crate::selection::Selection;

/// A message to send on a stream.
#[derive(Clone, Debug)]
pub enum Delivery {
    /// Events for one watcher.
    Events {
        /// ID of the watcher on the stream.
        watch_id: i64,
        /// Revision for the response header. With these events, the watcher has all up to it. etcd's proxy and some clients
        /// resume after it, so a part of the history must not name the store's revision.
        revision: i64,
        /// The batch with the events, which may hold events for other watchers too.
        batch: Arc<Batch>,
        /// Which events of the batch to send.
        selection: Selection,
        /// Whether to include previous values.
        prev_kv: bool,
        /// Whether to split large responses.
        fragment: bool,
    },
    /// All events up to this revision have been sent, for one watcher, or for the whole stream if the ID is −1.
    Progress {
        /// ID of the watcher.
        watch_id: i64,
        /// The revision.
        revision: i64,
    },
    /// The revisions that the watcher needs are compacted. The watcher receives nothing more.
    Compacted {
        /// ID of the watcher.
        watch_id: i64,
        /// The store's compacted revision.
        compact_revision: i64,
    },
}

impl Delivery {
    /// The batch that this delivery keeps alive.
    pub fn batch(&self) -> Option<&Arc<Batch>> {
        match self {
            Delivery::Events { batch, .. } => Some(batch),
            Delivery::Progress { .. } | Delivery::Compacted { .. } => None,
        }
    }

    /// The memory of the delivery without its batch, in bytes.
    pub fn own_memory(&self) -> usize {
        let selection = match self {
            Delivery::Events { selection, .. } => selection.memory(),
            Delivery::Progress { .. } | Delivery::Compacted { .. } => 0,
        };
        size_of::<Queued>() + selection
    }

    fn events(&self) -> usize {
        match self {
            Delivery::Events {
                batch, selection, ..
            } => batch.count(selection),
            Delivery::Progress { .. } | Delivery::Compacted { .. } => 0,
        }
    }
}

/// A delivery in the queue of a stream.
#[derive(Debug)]
pub(crate) struct Queued {
    /// The watcher; `None` if the delivery is for the whole stream.
    pub(crate) watcher: Option<u32>,
    /// What it adds to the bytes of its stream: the events of its batch, unless the delivery before it has the same one.
    pub(crate) bytes: usize,
    pub(crate) delivery: Delivery,
}

/// What the queues of all streams hold. A batch counts once, however many queues have it.
#[derive(Debug)]
pub(crate) struct Totals {
    limit: usize,
    pub(crate) events: usize,
    pub(crate) bytes: usize,
    /// The part of `bytes` by which single batches exceed half of the limit. Each stream would otherwise read its own copy of such
    /// a revision from history.
    exempt_bytes: usize,
}

impl Totals {
    pub(crate) fn new(limit: usize) -> Self {
        Totals {
            limit,
            events: 0,
            bytes: 0,
            exempt_bytes: 0,
        }
    }

    pub(crate) fn is_above_limit(&self) -> bool {
        self.bytes - self.exempt_bytes > self.limit
    }

    /// Whether enough is free that the next search for the oldest queues is far away.
    pub(crate) fn has_headroom(&self) -> bool {
        self.bytes - self.exempt_bytes <= self.limit - self.limit / 4
    }

    pub(crate) fn add(&mut self, delivery: &Delivery) {
        self.events += delivery.events();
        self.bytes += delivery.own_memory();
        if let Some(batch) = delivery.batch()
            && batch.queued.fetch_add(1, Ordering::Relaxed) == 0
        {
            self.bytes += batch.memory();
            self.exempt_bytes += batch.memory().saturating_sub(self.limit / 2);
        }
    }

    pub(crate) fn remove(&mut self, delivery: &Delivery) {
        self.events -= delivery.events();
        self.bytes -= delivery.own_memory();
        if let Some(batch) = delivery.batch()
            && batch.queued.fetch_sub(1, Ordering::Relaxed) == 1
        {
            self.bytes -= batch.memory();
            self.exempt_bytes -= batch.memory().saturating_sub(self.limit / 2);
        }
    }
}
