//! The watchers, their streams, and the queue of each stream.
//!
//! A watcher is *synced*, *unsynced* or *compacted*. A synced watcher gets each revision as it is published; one
//! with a future start revision is also synced, and waits. An unsynced watcher is behind and reads history in
//! batches. A compacted watcher receives nothing more, but keeps its ID. If a stream's queue is full, the watcher
//! becomes unsynced at exactly the revision that did not fit. Its stream then sends the queued events before it
//! reads history. If all queues together are too large, the streams that are furthest behind lose their queues, and read history too.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use ferrite_injected_bugs::injected_bug;
use ferrite_mvcc::{Changes, Events};
use thiserror::Error;

use crate::batch::{Batch, Filters};
use crate::key_range::KeyRange;
use crate::matcher::Matcher;
use crate::progress::StreamProgress;
use crate::queue::{Delivery, Queued, Totals};
use crate::scan::Scan;
use crate::selection::{Selection, select};
use crate::slab::Slab;

/// Most watchers that read one batch of history together.
const CATCH_UP_WATCHERS: usize = 512;
/// Most queued deliveries taken at once. Their previous values may take one wait for the device, so a stream that took few would fall behind.
const TAKE_MAX: usize = 512;
/// The room that an empty queue keeps, in deliveries.
const IDLE_CAPACITY: usize = 64;
/// Most responses queued for a stream with many watchers.
const SHORT_QUEUE: usize = 4096;

/// Identifies a watch stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StreamId(u32);

/// Limits on the events queued for slow streams.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Most responses queued for one stream.
    pub responses: usize,
    /// Most memory of the events queued for one stream, in bytes. One revision is always accepted.
    pub bytes: usize,
    /// Most memory of all queues together, in bytes.
    pub total_bytes: usize,
}

impl Limits {
    /// Creating or cancelling a watcher searches the queue, so a stream with many watchers gets a short one.
    fn responses_of(self, stream: &Stream) -> usize {
        (self.responses / stream.watchers.len().max(1)).max(self.responses.min(SHORT_QUEUE))
    }

    /// The limits for queues that may take this many bytes together. One stream may take a quarter. Reading history costs several
    /// times as much as sending from the queue, so a stream that overflowed in each burst would add to an overload.
    pub fn within(total_bytes: usize) -> Self {
        let bytes = (total_bytes / 4).max(8 << 20);
        Limits {
            responses: bytes >> 11,
            bytes,
            total_bytes,
        }
    }
}

impl Default for Limits {
    fn default() -> Self {
        Limits::within(256 << 20)
    }
}

/// How much memory a stream may keep alive while it sends, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Allowance {
    /// The stream takes no further revision when it has this much.
    pub bytes: usize,
    /// It takes no revision that is larger than this.
    pub revision_bytes: usize,
    /// Set if the stream does not keep large values, and reads them while it sends. The store has them from this revision on.
    pub detaches_from: Option<i64>,
}

impl Allowance {
    /// The memory that the stream would keep of a batch.
    fn memory_of(self, batch: &Batch) -> usize {
        let first = batch.events().iter().next().map(|event| event.revision);
        let detaches = self.detaches_from.is_some() && self.detaches_from <= first;
        (detaches.then(|| batch.detached_memory()).flatten()).unwrap_or(batch.memory())
    }
}

impl Default for Allowance {
    fn default() -> Self {
        Allowance {
            bytes: 1 << 20,
            revision_bytes: usize::MAX,
            detaches_from: None,
        }
    }
}

/// Why a watcher was not created. The messages are etcd's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum CreateError {
    /// The start revision is negative.
    #[error("etcdserver: mvcc: required revision has been compacted")]
    Compacted,
    /// The key range is empty.
    #[error("mvcc: watcher range is empty")]
    EmptyRange,
    /// The stream already has a watcher with this ID.
    #[error("mvcc: duplicate watch ID provided on the WatchStream")]
    DuplicateId,
}

/// The parameters of a new watcher.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WatcherRequest {
    /// Key, as in the request.
    pub key: Vec<u8>,
    /// End of the range, as in the request.
    pub range_end: Vec<u8>,
    /// First revision to receive; 0 for new events only.
    pub start_revision: i64,
    /// Watch ID chosen by the client; 0 lets the server choose.
    pub watch_id: i64,
    /// Kinds of events to exclude.
    pub filters: Filters,
    /// Include the previous value of each key.
    pub prev_kv: bool,
    /// Split large responses.
    pub fragment: bool,
    /// Send progress notifications while there are no events.
    pub progress_notify: bool,
}

/// The next task of a stream.
#[derive(Debug)]
pub enum Work {
    /// Wait until [`Registry::take_woken`] names the stream.
    Idle,
    /// Send these in order before asking for more work.
    Deliver(Vec<Delivery>),
    /// Read history. Pass it to [`Registry::deliver_history`], or call [`Registry::compacted`] if it is compacted.
    CatchUp(CatchUp),
    /// Ask again with a larger [`Allowance`]: the next revision exceeds this one.
    TooLarge,
}

/// Watchers of one stream that read a batch of history together.
#[derive(Debug)]
pub struct CatchUp {
    stream: StreamId,
    from: i64,
    /// The watchers by number.
    readers: BTreeMap<u32, Reader>,
    ranges: Arc<[(Bytes, Bytes)]>,
    matcher: Matcher,
}

#[derive(Debug)]
struct Reader {
    next: i64,
    filters: Filters,
    prev_kv: bool,
}

impl CatchUp {
    /// The first revision to read.
    pub fn from(&self) -> i64 {
        self.from
    }

    /// The key and the `range_end` of each watcher.
    pub fn ranges(&self) -> Arc<[(Bytes, Bytes)]> {
        Arc::clone(&self.ranges)
    }

    /// Adds a batch of history: all events of [`CatchUp::ranges`] from [`CatchUp::from`] up to, but not including, `next`.
    ///
    /// The cost grows with the events and matches, so this runs without access to the registry.
    pub fn into_page(self, events: Events, next: i64) -> HistoryPage {
        let first_wanted = |number, kind| {
            let reader: &Reader = self.readers.get(&number)?;
            (reader.filters.pass(kind)).then(|| events.position_of(reader.next))
        };
        let selections = BTreeMap::from_iter(select(&self.matcher, &events, first_wanted));
        let wants_previous = |number: &&u32| self.readers.get(number).is_some_and(|it| it.prev_kv);
        let prev_kv_watchers = selections.keys().filter(wants_previous).count();
        HistoryPage {
            plan: self,
            batch: Arc::new(Batch::new(events, prev_kv_watchers)),
            selections,
            next,
        }
    }
}

/// A batch of history, with the matching events of each watcher.
#[derive(Debug)]
pub struct HistoryPage {
    plan: CatchUp,
    batch: Arc<Batch>,
    selections: BTreeMap<u32, Selection>,
    next: i64,
}

impl HistoryPage {
    /// Whether a stream may keep the deliveries of this page.
    pub fn is_within(&self, allowance: Allowance) -> bool {
        let selections: usize = self.selections.values().map(Selection::memory).sum();
        self.selections.is_empty()
            || allowance.memory_of(&self.batch) + selections <= allowance.revision_bytes
    }
}

/// Numbers for the metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Open streams.
    pub streams: usize,
    /// Watchers in any state.
    pub watchers: usize,
    /// Watchers that are behind.
    pub unsynced: usize,
    /// Queued events.
    pub pending_events: usize,
    /// Memory of the queues in bytes.
    pub pending_bytes: usize,
    /// Events published so far.
    pub published_events: u64,
}

/// How far a watcher is behind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatcherLag {
    /// Its key, or the start of its range.
    pub key: Bytes,
    /// Whether it watches a range.
    pub is_range: bool,
    /// Published revisions, from the first one that its stream has not taken for it.
    pub revisions: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Synced,
    Unsynced,
    Compacted,
}

#[derive(Debug)]
struct Watcher {
    stream: StreamId,
    id: i64,
    key_range: KeyRange,
    filters: Filters,
    prev_kv: bool,
    fragment: bool,
    /// Requested start revision; 0 for new events only.
    start: i64,
    /// First revision that is neither queued nor sent. Never decreases.
    next: i64,
    /// Number of this watcher's responses in the stream's queue.
    queued: usize,
    state: State,
}

#[derive(Debug, Default)]
struct Stream {
    watchers: BTreeMap<i64, u32>,
    next_id: i64,
    queue: VecDeque<Queued>,
    queued_bytes: usize,
    /// Watchers that are behind, sorted by the revision that they read next.
    behind: BTreeSet<(i64, u32)>,
    scan: Scan,
    compacted: usize,
    /// Watchers with progress notifications. True if nothing was sent to them since the last tick.
    notices: BTreeMap<i64, bool>,
    /// Where the next tick begins, if the queue cannot take all notifications.
    next_notice: usize,
    /// Whether the stream was woken and has not asked for work since.
    woken: bool,
    /// Whether history comes before the queue next. They take turns, so that neither starves the other.
    history_first: bool,
    progress: StreamProgress,
}

/// All watchers of a member.
#[derive(Debug)]
pub struct Registry {
    limits: Limits,
    /// Last published revision. It never exceeds the store's.
    published: i64,
    streams: Slab<Stream>,
    watchers: Slab<Watcher>,
    /// The synced watchers.
    synced: Matcher,
    /// Streams whose progress request waits for a revision that is not published yet.
    pending_progress: BTreeMap<StreamId, i64>,
    pending: Totals,
    published_events: u64,
    wake: Vec<StreamId>,
}

/// Number of deliveries that a stream may take from its queue.
fn count_within(queue: &VecDeque<Queued>, allowance: Allowance) -> usize {
    let (mut bytes, mut last) = (0, None);
    let fits = |queued: &&Queued| {
        let batch = queued.delivery.batch();
        let Some(batch) =
            batch.filter(|batch| last.replace(Arc::as_ptr(batch)) != Some(Arc::as_ptr(batch)))
        else {
            return true;
        };
        let fits = bytes < allowance.bytes.max(1)
            && allowance.memory_of(batch) <= allowance.revision_bytes;
        bytes += batch.memory();
        fits
    };
    queue.iter().take(TAKE_MAX).take_while(fits).count()
}

impl Registry {
    /// Creates an empty registry. `revision` is the store's current revision; later ones must be published here.
    pub fn new(limits: Limits, revision: i64) -> Self {
        Registry {
            limits,
            published: revision,
            streams: Slab::default(),
            watchers: Slab::default(),
            synced: Matcher::default(),
            pending_progress: BTreeMap::new(),
            pending: Totals::new(limits.total_bytes),
            published_events: 0,
            wake: Vec::new(),
        }
    }

    /// Opens a stream.
    pub fn open(&mut self) -> StreamId {
        StreamId(self.streams.insert(Stream::default()))
    }

    /// Closes a stream and removes its watchers. The ID may be reused.
    pub fn close(&mut self, id: StreamId) {
        let Some(stream) = self.streams.remove(id.0) else {
            return;
        };
        self.pending_progress.remove(&id);
        for queued in &stream.queue {
            self.pending.remove(&queued.delivery);
        }
        for number in stream.watchers.into_values() {
            if let Some(watcher) = self.watchers.remove(number)
                && watcher.state == State::Synced
            {
                self.synced.remove(&watcher.key_range, number);
            }
        }
    }

    /// The last published revision.
    pub fn published(&self) -> i64 {
        self.published
    }

    /// The current numbers for the metrics.
    pub fn stats(&self) -> Stats {
        let behind = |at| self.streams.get(at).map_or(0, |stream| stream.behind.len());
        Stats {
            streams: self.streams.len(),
            watchers: self.watchers.len(),
            unsynced: self.streams.keys().map(behind).sum(),
            pending_events: self.pending.events,
            pending_bytes: self.pending.bytes,
            published_events: self.published_events,
        }
    }

    /// Creates a watcher and returns its ID. `current` is the store's revision, which may be ahead of the published
    /// one. With start revision 0 the watcher receives events after `current`.
    ///
    /// # Errors
    /// [`CreateError`]. The stream stays usable.
    pub fn create(
        &mut self,
        stream_id: StreamId,
        create: &WatcherRequest,
        current: i64,
    ) -> Result<i64, CreateError> {
        if create.start_revision < 0 {
            return Err(CreateError::Compacted);
        }
        let key_range =
            KeyRange::new(&create.key, &create.range_end).ok_or(CreateError::EmptyRange)?;
        let current = current.max(self.published);
        let stream = self
            .streams
            .get_mut(stream_id.0)
            .ok_or(CreateError::EmptyRange)?;
        let id = match create.watch_id {
            0 => {
                while stream.watchers.contains_key(&stream.next_id) {
                    stream.next_id += 1;
                }
                stream.next_id += 1;
                stream.next_id - 1
            }
            id if stream.watchers.contains_key(&id) => return Err(CreateError::DuplicateId),
            id => id,
        };
        let next = match create.start_revision {
            0 => current + 1,
            start => start,
        };
        let state = if next > self.published {
            State::Synced
        } else {
            State::Unsynced
        };
        let number = self.watchers.insert(Watcher {
            stream: stream_id,
            id,
            key_range: key_range.clone(),
            filters: create.filters,
            prev_kv: create.prev_kv,
            fragment: create.fragment,
            start: create.start_revision,
            next,
            queued: 0,
            state,
        });
        // A queued progress notification for the whole stream (watch ID −1) may not hold for the new watcher. The other
        // watchers then get one each.
        let mut withdrawn = false;
        stream.queue.retain(|queued| match queued.delivery {
            Delivery::Progress { revision, .. } if queued.watcher.is_none() => {
                let holds = create.start_revision == 0 && current <= revision;
                if !holds {
                    withdrawn = true;
                    stream.progress.queued -= 1;
                    self.pending.remove(&queued.delivery);
                }
                holds
            }
            _ => true,
        });
        let others: Vec<u32> = match withdrawn {
            true => stream.watchers.values().copied().collect(),
            false => Vec::new(),
        };
        stream.watchers.insert(id, number);
        stream.progress.reach(current);
        if create.progress_notify {
            stream.notices.insert(id, true);
        }
        if state == State::Synced {
            self.synced.insert(&key_range, number);
        } else {
            stream.behind.insert((next, number));
            self.wake_up(stream_id);
        }
        self.notify_each(stream_id, others);
        Ok(id)
    }

    /// Cancels a watcher, which then receives nothing more. Returns false if the ID is unknown.
    pub fn cancel(&mut self, stream_id: StreamId, id: i64) -> bool {
        let Some(stream) = self.streams.get_mut(stream_id.0) else {
            return false;
        };
        let Some(number) = stream.watchers.remove(&id) else {
            return false;
        };
        stream.notices.remove(&id);
        let Some(watcher) = self.watchers.remove(number) else {
            return false;
        };
        match watcher.state {
            State::Synced => self.synced.remove(&watcher.key_range, number),
            State::Unsynced => {
                stream.behind.remove(&(watcher.next, number));
            }
            State::Compacted => stream.compacted -= 1,
        }
        let queued_bytes = &mut stream.queued_bytes;
        stream.queue.retain(|queued| {
            let keep = queued.watcher != Some(number);
            if !keep {
                self.pending.remove(&queued.delivery);
                *queued_bytes -= queued.bytes;
            }
            keep
        });
        true
    }

    /// Publishes the changes of one transaction. Revisions must arrive in order. Changes without events do not form a
    /// revision and are ignored.
    pub fn publish(&mut self, changes: Changes) {
        if changes.events.is_empty() {
            return;
        }
        // Otherwise watchers would see revisions out of order.
        assert!(
            changes.revision > self.published,
            "revisions are published in order"
        );
        self.published = changes.revision;
        self.published_events += changes.events.len() as u64;
        let found = select(&self.synced, &changes.events, |number, kind| {
            self.watchers.get(number)?.filters.pass(kind).then_some(0)
        });
        if !found.is_empty() {
            let wants_previous =
                |number: u32| self.watchers.get(number).is_some_and(|it| it.prev_kv);
            let prev_kv_watchers = found.iter().filter(|it| wants_previous(it.0)).count();
            let batch = Arc::new(Batch::new(changes.events, prev_kv_watchers));
            for (number, selection) in found {
                self.offer(number, &batch, selection);
            }
            if self.pending.is_above_limit() {
                self.drop_oldest_queues();
            }
        }
        self.answer_pending_progress();
    }

    /// Answers the progress requests whose revision is published.
    fn answer_pending_progress(&mut self) {
        while let Some((&stream, _)) =
            (self.pending_progress.iter()).find(|(_, revision)| **revision <= self.published)
        {
            self.pending_progress.remove(&stream);
            self.answer_progress(stream);
        }
    }

    /// Empties the queues that begin with the oldest revisions, until the others have room.
    fn drop_oldest_queues(&mut self) {
        let first_revision = |id: u32| {
            let revision = match self.streams.get(id)?.queue.front()?.delivery {
                Delivery::Events { revision, .. } | Delivery::Progress { revision, .. } => revision,
                Delivery::Compacted { .. } => 0,
            };
            Some((revision, id))
        };
        let mut streams: Vec<_> = self.streams.keys().filter_map(first_revision).collect();
        streams.sort_unstable();
        for (_, id) in streams {
            if self.pending.has_headroom() {
                break;
            }
            self.drop_queue(id);
        }
    }

    /// Empties a queue. Each of its watchers reads history from its first queued event. The progress notifications go too, because they
    /// must follow these events.
    fn drop_queue(&mut self, id: u32) {
        let Some(stream) = self.streams.get_mut(id) else {
            return;
        };
        (stream.queued_bytes, stream.progress.queued) = (0, 0);
        for queued in std::mem::take(&mut stream.queue) {
            self.pending.remove(&queued.delivery);
            let number = queued.watcher;
            let Some((number, watcher)) =
                number.and_then(|it| Some((it, self.watchers.get_mut(it)?)))
            else {
                continue;
            };
            watcher.queued -= 1;
            if let Delivery::Events { revision, .. } = queued.delivery
                && revision < watcher.next
            {
                match std::mem::replace(&mut watcher.state, State::Unsynced) {
                    State::Synced => self.synced.remove(&watcher.key_range, number),
                    State::Unsynced | State::Compacted => {
                        stream.behind.remove(&(watcher.next, number));
                    }
                }
                watcher.next = revision;
                stream.behind.insert((revision, number));
            }
        }
    }

    fn offer(&mut self, number: u32, batch: &Arc<Batch>, selection: Selection) {
        let revision = self.published;
        let Some(watcher) = self.watchers.get_mut(number) else {
            return;
        };
        if revision < watcher.next && !injected_bug!("future-watch-hears-past") {
            return;
        }
        let Some(stream) = self.streams.get_mut(watcher.stream.0) else {
            return;
        };
        let last = stream.queue.back().and_then(|last| last.delivery.batch());
        let bytes = match last.is_some_and(|last| Arc::ptr_eq(last, batch)) {
            true => 0,
            false => batch.event_memory(),
        };
        let fits = stream.queue.is_empty()
            || (stream.queue.len() < self.limits.responses_of(stream)
                && (bytes == 0 || stream.queued_bytes + bytes <= self.limits.bytes));
        if !fits && injected_bug!("full-queue-drops") {
            return;
        }
        if !fits {
            watcher.next = revision;
            watcher.state = State::Unsynced;
            self.synced.remove(&watcher.key_range, number);
            stream.behind.insert((revision, number));
            return;
        }
        watcher.next = revision + 1;
        watcher.queued += 1;
        let delivery = Delivery::Events {
            watch_id: watcher.id,
            revision,
            batch: Arc::clone(batch),
            selection,
            prev_kv: watcher.prev_kv,
            fragment: watcher.fragment,
        };
        stream.queued_bytes += bytes;
        self.pending.add(&delivery);
        stream.queue.push_back(Queued {
            watcher: Some(number),
            bytes,
            delivery,
        });
        let id = watcher.stream;
        self.wake_up(id);
    }

    /// Handles a raft snapshot that has replaced the store at `revision`. Synced watchers read the skipped revisions
    /// from history. A watcher that waits for a later revision keeps waiting.
    pub fn snapshot_installed(&mut self, revision: i64) {
        let before = self.published;
        // The revision goes back if a repair has replaced data that differed from that of the majority. Those streams have ended.
        self.published = revision;
        let numbers: Vec<u32> = self.watchers.keys().collect();
        for number in numbers {
            let Some(watcher) = self.watchers.get_mut(number) else {
                continue;
            };
            if watcher.state != State::Synced {
                continue;
            }
            let next = watcher.next.max(before + 1);
            if next > self.published {
                continue;
            }
            watcher.next = next;
            watcher.state = State::Unsynced;
            let id = watcher.stream;
            self.synced.remove(&watcher.key_range, number);
            if let Some(stream) = self.streams.get_mut(id.0) {
                stream.behind.insert((next, number));
            }
            self.wake_up(id);
        }
        self.answer_pending_progress();
    }

    /// Handles a client's progress request. If every watcher of the stream is synced and past its start revision, one
    /// notification covers them all. Otherwise each watcher that is gets its own. `current` is the store's revision, and
    /// the response is never older than that.
    pub fn request_progress(&mut self, stream: StreamId, current: i64) {
        if current <= self.published {
            self.answer_progress(stream);
        } else {
            self.pending_progress.insert(stream, current);
        }
    }

    fn answer_progress(&mut self, id: StreamId) {
        let revision = self.published;
        let Some(stream) = self.streams.get(id.0) else {
            return;
        };
        if let Some(awaited) = stream.progress.awaited(revision) {
            self.pending_progress.insert(id, awaited);
            return;
        }
        let behind = !stream.behind.is_empty() && !injected_bug!("progress-while-behind");
        let started = |number: &u32| {
            self.watchers
                .get(*number)
                .is_some_and(|watcher| watcher.start <= revision)
        };
        if behind || stream.compacted > 0 || !stream.watchers.values().all(started) {
            self.notify_each(id, stream.watchers.values().copied().collect());
        } else if !stream.watchers.is_empty() {
            let watch_id = -1;
            self.push_progress(id, None, Delivery::Progress { watch_id, revision });
        }
    }

    /// Sends a progress notification to each of these watchers that is synced and past its start revision.
    fn notify_each(&mut self, id: StreamId, numbers: Vec<u32>) {
        for number in numbers {
            if let Some(watcher) = self.watchers.get(number)
                && watcher.state == State::Synced
                && watcher.start <= self.published
            {
                // A watcher that has read history may be ahead of the published revision.
                let revision = self.published.max(watcher.next - 1);
                let watch_id = watcher.id;
                self.push_progress(id, Some(number), Delivery::Progress { watch_id, revision });
            }
        }
    }

    /// Called at every progress interval of the stream. Notifies each watcher that requested progress notifications,
    /// is synced, and was sent nothing since the last call.
    pub fn tick(&mut self, id: StreamId) {
        let Some(stream) = self.streams.get_mut(id.0) else {
            return;
        };
        let mut due = Vec::new();
        for (watch_id, quiet) in &mut stream.notices {
            if std::mem::replace(quiet, true) {
                due.extend(stream.watchers.get(watch_id));
            }
        }
        let space = self
            .limits
            .responses_of(stream)
            .saturating_sub(stream.queue.len());
        if due.len() > space {
            let first = stream.next_notice % due.len();
            due.rotate_left(first);
            stream.next_notice = first + space;
        }
        self.notify_each(id, due);
    }

    fn push_progress(&mut self, id: StreamId, watcher: Option<u32>, delivery: Delivery) {
        let Some(stream) = self.streams.get_mut(id.0) else {
            return;
        };
        // Send no notification to a client that does not read its events.
        if stream.queue.len() >= self.limits.responses_of(stream) {
            return;
        }
        stream.progress.queued += usize::from(watcher.is_none());
        if let Some(watcher) = watcher.and_then(|number| self.watchers.get_mut(number)) {
            watcher.queued += 1;
        }
        self.pending.add(&delivery);
        stream.queue.push_back(Queued {
            watcher,
            bytes: 0,
            delivery,
        });
        self.wake_up(id);
    }

    fn wake_up(&mut self, id: StreamId) {
        if let Some(stream) = self.streams.get_mut(id.0)
            && !std::mem::replace(&mut stream.woken, true)
        {
            self.wake.push(id);
        }
    }

    /// Returns the streams that have new work since the last call. Each is returned once until it asks for work.
    pub fn take_woken(&mut self) -> Vec<StreamId> {
        std::mem::take(&mut self.wake)
    }

    /// Returns the next task of a stream. The stream must complete it before the next call.
    pub fn take(&mut self, id: StreamId, allowance: Allowance) -> Work {
        let Some(stream) = self.streams.get_mut(id.0) else {
            return Work::Idle;
        };
        stream.woken = false;
        let history_first = std::mem::replace(&mut stream.history_first, false);
        let may_pass = stream.progress.lets_history_pass();
        if history_first
            && may_pass
            && let Some(plan) = self.plan(id)
        {
            return Work::CatchUp(plan);
        }
        let Some(stream) = self.streams.get_mut(id.0) else {
            return Work::Idle;
        };
        if stream.queue.is_empty() {
            return match self.plan(id) {
                Some(plan) => Work::CatchUp(plan),
                None => Work::Idle,
            };
        }
        stream.history_first = true;
        let count = count_within(&stream.queue, allowance);
        if count == 0 {
            return Work::TooLarge;
        }
        let mut deliveries = Vec::with_capacity(count);
        for queued in stream.queue.drain(..count) {
            stream.queued_bytes -= queued.bytes;
            self.pending.remove(&queued.delivery);
            if let (None, &Delivery::Progress { revision, .. }) = (queued.watcher, &queued.delivery)
            {
                stream.progress.send(revision);
            }
            if let Some(watcher) = queued
                .watcher
                .and_then(|number| self.watchers.get_mut(number))
            {
                watcher.queued -= 1;
                if queued.delivery.batch().is_some()
                    && let Some(quiet) = stream.notices.get_mut(&watcher.id)
                {
                    *quiet = false;
                }
            }
            deliveries.push(queued.delivery);
        }
        if stream.queue.is_empty() {
            stream.queue.shrink_to(IDLE_CAPACITY);
        }
        Work::Deliver(deliveries)
    }

    /// Whether a stream that sends the events of `revision` already has later ones to send.
    pub fn has_backlog(&self, id: StreamId, revision: i64) -> bool {
        self.streams.get(id.0).is_some_and(|stream| {
            let newest = stream.queue.back().map(|queued| &queued.delivery);
            !stream.behind.is_empty()
                || matches!(newest, Some(Delivery::Events { revision: newest, .. }) if *newest > revision)
        })
    }

    /// Returns the key, or the start of the range, of the watcher of a stream that needs the oldest history.
    pub fn furthest_behind(&self, id: StreamId) -> Option<bytes::Bytes> {
        let (_, number) = self.streams.get(id.0)?.behind.first()?;
        Some(self.watchers.get(*number)?.key_range.start().clone())
    }

    /// The memory of the events in a stream's queue, in bytes. Other queues may share it.
    pub fn queued_bytes(&self, id: StreamId) -> usize {
        self.streams
            .get(id.0)
            .map_or(0, |stream| stream.queued_bytes)
    }

    /// Returns the keys of each watcher of a stream.
    pub fn key_ranges(&self, id: StreamId) -> Vec<KeyRange> {
        let numbers = self
            .streams
            .get(id.0)
            .into_iter()
            .flat_map(|it| it.watchers.values());
        let watchers = numbers.filter_map(|number| self.watchers.get(*number));
        watchers.map(|it| it.key_range.clone()).collect()
    }

    /// Returns how far each watcher of a stream is behind.
    pub fn lags(&self, id: StreamId) -> Vec<WatcherLag> {
        let Some(stream) = self.streams.get(id.0) else {
            return Vec::new();
        };
        let mut oldest_queued = BTreeMap::new();
        for queued in &stream.queue {
            if let (
                Some(number),
                Delivery::Events {
                    batch, selection, ..
                },
            ) = (queued.watcher, &queued.delivery)
                && let Some(event) = batch.selected_events(selection).next()
            {
                oldest_queued.entry(number).or_insert(event.revision);
            }
        }
        let lag = |number: &u32| {
            let watcher = self.watchers.get(*number)?;
            let unread = (watcher.state == State::Unsynced).then_some(watcher.next);
            let first = oldest_queued.get(number).copied().or(unread);

            Some(WatcherLag {
                key: watcher.key_range.start().clone(),
                is_range: !matches!(watcher.key_range, KeyRange::Key(_)),
                revisions: first.map_or(0, |first| {
                    u64::try_from(self.published - first + 1).unwrap_or(0)
                }),
            })
        };
        stream.watchers.values().filter_map(lag).collect()
    }

    /// Selects the watchers that read the next page of history.
    fn plan(&self, id: StreamId) -> Option<CatchUp> {
        let resumed = self.streams.get(id.0)?.scan.resumes_at();
        (resumed.and_then(|revision| self.plan_from(id, revision)))
            .or_else(|| self.plan_from(id, i64::MIN))
    }

    /// Selects the watchers from this revision on that are furthest behind, and whose queued events are all sent.
    fn plan_from(&self, id: StreamId, revision: i64) -> Option<CatchUp> {
        let stream = self.streams.get(id.0)?;
        let mut readers = BTreeMap::new();
        let mut matcher = Matcher::default();
        let (mut from, mut ranges) = (None, Vec::new());
        for (next, number) in stream.behind.range((revision, 0)..) {
            let Some(watcher) = self.watchers.get(*number) else {
                continue;
            };
            if watcher.queued > 0 {
                continue;
            }
            from.get_or_insert(*next);
            matcher.insert(&watcher.key_range, *number);
            let range = &watcher.key_range;
            ranges.push((range.start().clone(), Bytes::copy_from_slice(range.end())));
            readers.insert(
                *number,
                Reader {
                    next: *next,
                    filters: watcher.filters,
                    prev_kv: watcher.prev_kv,
                },
            );
            if readers.len() >= CATCH_UP_WATCHERS {
                break;
            }
        }
        Some(CatchUp {
            stream: id,
            from: from?,
            readers,
            ranges: ranges.into(),
            matcher,
        })
    }

    /// Marks a batch of history as sent. The caller must send the returned deliveries before it asks for more work.
    /// Watchers that have reached the published revision become synced.
    pub fn deliver_history(&mut self, slice: HistoryPage) -> Vec<Delivery> {
        let HistoryPage {
            plan,
            batch,
            mut selections,
            next,
        } = slice;
        if let Some(stream) = self.streams.get_mut(plan.stream.0) {
            stream.scan.note_page(plan.from..next, self.published);
        }
        let mut deliveries = Vec::new();
        for (number, reader) in plan.readers {
            let Some((watcher, stream)) = self.reader(plan.stream, number, &reader) else {
                continue;
            };
            if let Some(selection) = selections.remove(&number) {
                if let Some(quiet) = stream.notices.get_mut(&watcher.id) {
                    *quiet = false;
                }
                deliveries.push(Delivery::Events {
                    watch_id: watcher.id,
                    revision: next - 1,
                    batch: Arc::clone(&batch),
                    selection,
                    prev_kv: watcher.prev_kv,
                    fragment: watcher.fragment,
                });
            }
            stream.behind.remove(&(reader.next, number));
            stream.progress.reach(next - 1);
            watcher.next = watcher
                .next
                .max(next + i64::from(injected_bug!("catch-up-skips")));
            let (next, key_range) = (watcher.next, watcher.key_range.clone());
            if next > self.published {
                self.set_state(number, State::Synced);
                self.synced.insert(&key_range, number);
            } else if let Some(stream) = self.streams.get_mut(plan.stream.0) {
                stream.behind.insert((next, number));
            }
        }
        deliveries
    }

    /// Handles a batch of history before `compact_revision`, which a compaction has removed. Its watchers that need it
    /// become compacted.
    pub fn compacted(&mut self, plan: CatchUp, compact_revision: i64) -> Vec<Delivery> {
        let mut deliveries = Vec::new();
        for (number, reader) in plan.readers {
            if reader.next >= compact_revision {
                continue;
            }
            let Some((watcher, stream)) = self.reader(plan.stream, number, &reader) else {
                continue;
            };
            let watch_id = watcher.id;
            stream.behind.remove(&(reader.next, number));
            stream.compacted += 1;
            self.set_state(number, State::Compacted);
            deliveries.push(Delivery::Compacted {
                watch_id,
                compact_revision,
            });
        }
        deliveries
    }

    fn set_state(&mut self, number: u32, state: State) {
        if let Some(watcher) = self.watchers.get_mut(number) {
            watcher.state = state;
        }
    }

    /// Returns a watcher of a batch of history, if it has not changed since the batch was planned.
    fn reader(
        &mut self,
        id: StreamId,
        number: u32,
        reader: &Reader,
    ) -> Option<(&mut Watcher, &mut Stream)> {
        let watcher = self.watchers.get_mut(number)?;
        if watcher.stream != id || watcher.state != State::Unsynced || watcher.next != reader.next {
            return None;
        }
        Some((watcher, self.streams.get_mut(id.0)?))
    }
}
