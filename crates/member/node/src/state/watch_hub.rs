//! Passes changes from the apply thread to the watch streams.
//!
//! The apply thread publishes the changes of each entry. It never waits for a stream, and its cost depends only on
//! the watchers that match. A stream sends its queued events. For watchers that are behind, it reads history in
//! batches on its own serving thread, unless that needs the device.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ferrite_injected_bugs::injected_bug;
use ferrite_mvcc::{Changes, Error as StoreError, EventRef, History, Store};
use ferrite_proto::Revision;
use ferrite_proto::mvccpb::KeyValue;
use ferrite_watch::{
    Allowance, CatchUp, CreateError, Delivery, Limits, Registry, Stats, StreamId, WatcherLag,
    WatcherRequest, Work,
};

use crate::channel::device_reads;
use crate::channel::mailbox::{ReplyBatch, Signal};
use crate::channel::sync::{Arc, Mutex};

/// Most events in one batch of history. A revision is never split, so a batch can be larger.
const SLICE_EVENTS_MAX: usize = 1000;
/// Most bytes of previous values that are loaded together. The smallest page cache holds them.
const LOADED_BYTES_MAX: usize = 1 << 20;
/// Previous values that a watch stream reads from the device at once. One after the other, they come more slowly than the events
/// while a flood keeps the device busy. This is half of the threads for such reads.
const WATCH_READS_AT_ONCE: usize = 8;
/// Time after which a stream gives a read of the device up. A watch has no deadline, and the other watchers of the stream wait too.
pub const DEVICE_TIMEOUT: Duration = Duration::from_secs(5);

/// Where the events of a revision come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// The queue of the stream. They are in memory already.
    Live,
    /// The store.
    History,
}

/// Decides how much memory a stream may keep alive, and makes it wait.
pub trait StreamBudget {
    /// What the stream may take now.
    fn allowance(&self, origin: Origin) -> Allowance;
    /// Waits until the stream may take events. It holds none meanwhile.
    fn wait_for_room(&self, origin: Origin) -> impl Future<Output = ()> + Send;
    /// Counts the memory of a read from the device, until the result is dropped.
    fn reserve(&self, _bytes: usize) -> impl Send {}
    /// Waits until the stream may take a revision of any size.
    fn wait_for_large_room(&self, origin: Origin) -> impl Future<Output = ()> + Send;
}

/// The budget of a stream whose events are not sent to a client.
struct Unlimited;

impl StreamBudget for Unlimited {
    fn allowance(&self, _: Origin) -> Allowance {
        Allowance::default()
    }

    async fn wait_for_room(&self, origin: Origin) {
        if origin == Origin::History {
            tokio::task::yield_now().await;
        }
    }

    async fn wait_for_large_room(&self, _: Origin) {}
}

/// A change to publish to watchers.
#[derive(Debug)]
pub enum WatchChange {
    /// The changes of one log entry.
    Changes(Changes),
    /// A raft snapshot has replaced the store, which is now at this revision.
    SnapshotInstalled(Revision),
}

/// All watchers of this member. Clones are cheap and share them.
#[derive(Clone)]
pub struct WatchHub(Arc<Inner>);

struct Inner {
    store: Arc<Store>,
    state: Mutex<State>,
}

struct State {
    registry: Registry,
    /// Wakes the task of each stream.
    streams: BTreeMap<StreamId, Arc<Signal>>,
    closed: bool,
}

impl State {
    fn woken(&mut self) -> Vec<Arc<Signal>> {
        let woken = self.registry.take_woken();
        woken
            .iter()
            .filter_map(|id| self.streams.get(id).cloned())
            .collect()
    }
}

/// The next action of a stream.
#[derive(Debug)]
pub enum Step {
    /// Send these deliveries in order.
    Deliver(Vec<Delivery>),
    /// Wait until the stream is woken.
    Idle,
    /// Call again: history was read, but no event in it matched.
    Retry,
    /// Call again when the stream may take a larger revision.
    TooLarge(Origin),
}

/// Why a stream must end.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WatchError {
    /// The member is stopping.
    #[error("server stopped")]
    Stopped,
    /// A value is only on the device, which does not answer.
    #[error("the disk of this member does not answer")]
    DiskStalled,
    /// The history is unreadable.
    #[error("database damaged: {0}")]
    Damaged(String),
}

impl WatchHub {
    /// Creates a hub for the store, without watchers. `limits` bounds the events that are queued for slow streams.
    pub fn new(store: Arc<Store>, limits: Limits) -> Self {
        let registry = Registry::new(limits, store.current_revision());
        WatchHub(Arc::new(Inner {
            store,
            state: Mutex::new(State {
                registry,
                streams: BTreeMap::new(),
                closed: false,
            }),
        }))
    }

    /// Publishes changes to the watchers, in order. Only the apply thread may call it, after readers can see the
    /// changes. The streams wake with `replies`, so that a response and its event share a wake-up and often a packet.
    pub fn publish(
        &self,
        changes: impl IntoIterator<Item = WatchChange>,
        replies: &mut ReplyBatch,
    ) {
        let woken = {
            let mut state = self.0.state.lock();
            for change in changes {
                match change {
                    WatchChange::Changes(changes) => state.registry.publish(changes),
                    WatchChange::SnapshotInstalled(revision) => {
                        state.registry.snapshot_installed(revision.0)
                    }
                }
            }
            state.woken()
        };
        for stream in woken {
            stream.wake_in(replies);
        }
    }

    /// Whether the member sends its streams away.
    pub fn is_closed(&self) -> bool {
        self.0.state.lock().closed
    }

    /// Closes every stream, including those opened later.
    pub fn close(&self) {
        let all: Vec<Arc<Signal>> = {
            let mut state = self.0.state.lock();
            state.closed = true;
            state.streams.values().cloned().collect()
        };
        wake(all);
    }

    /// Opens a stream. Dropping it closes it.
    pub fn open(&self) -> WatchStream {
        let signal = Signal::new();
        let mut state = self.0.state.lock();
        let id = state.registry.open();
        state.streams.insert(id, Arc::clone(&signal));
        WatchStream {
            is_history_too_large: false,
            has_waited_for_room: false,
            hub: self.clone(),
            id,
            signal,
        }
    }

    /// Returns how far each watcher of a stream is behind.
    pub fn lags(&self, stream: StreamId) -> Vec<WatcherLag> {
        self.0.state.lock().registry.lags(stream)
    }

    /// The memory of the events in a stream's queue, in bytes.
    pub fn queued_bytes(&self, stream: StreamId) -> usize {
        self.0.state.lock().registry.queued_bytes(stream)
    }

    /// Returns the key of the watcher for which a stream reads history next.
    pub fn furthest_behind(&self, stream: StreamId) -> Option<bytes::Bytes> {
        self.0.state.lock().registry.furthest_behind(stream)
    }

    /// The current numbers for the metrics.
    pub fn stats(&self) -> Stats {
        self.0.state.lock().registry.stats()
    }
}

fn wake(streams: Vec<Arc<Signal>>) {
    for stream in streams {
        stream.wake();
    }
}

/// One watch stream.
pub struct WatchStream {
    /// The last revision that was read found no room.
    is_history_too_large: bool,
    /// The stream has waited for room for that revision. Other streams may have taken the room since.
    has_waited_for_room: bool,
    hub: WatchHub,
    id: StreamId,
    signal: Arc<Signal>,
}

impl Drop for WatchStream {
    fn drop(&mut self) {
        let mut state = self.hub.0.state.lock();
        state.registry.close(self.id);
        state.streams.remove(&self.id);
    }
}

impl WatchStream {
    /// Creates a watcher. Returns its ID or an error, and the store's current revision. A watcher without a start
    /// revision receives events after that revision.
    pub fn create(&self, create: &WatcherRequest) -> (Result<i64, CreateError>, Revision) {
        let mut state = self.hub.0.state.lock();
        let current = self.hub.0.store.current_revision();
        let skipped = i64::from(injected_bug!("now-is-later"));
        let id = state.registry.create(self.id, create, current + skipped);
        // The revision in the response header must not be lower than the one from which the watcher receives events.
        let current = current.max(state.registry.published());
        let woken = state.woken();
        drop(state);
        wake(woken);
        (id, Revision(current))
    }

    /// The ID of the stream, which is reused after it is closed.
    pub fn id(&self) -> StreamId {
        self.id
    }

    /// Cancels a watcher. Returns false if the ID is unknown.
    pub fn cancel(&self, watch_id: i64) -> bool {
        self.hub.0.state.lock().registry.cancel(self.id, watch_id)
    }

    /// Whether events after `revision` wait to be sent.
    pub fn has_backlog(&self, revision: Revision) -> bool {
        self.hub
            .0
            .state
            .lock()
            .registry
            .has_backlog(self.id, revision.0)
    }

    /// Returns the keys of each watcher.
    pub fn key_ranges(&self) -> Vec<ferrite_watch::KeyRange> {
        self.hub.0.state.lock().registry.key_ranges(self.id)
    }

    /// Requests a progress notification; see [`Registry::request_progress`].
    pub fn request_progress(&self) {
        let woken = {
            let mut state = self.hub.0.state.lock();
            let current = self.hub.0.store.current_revision();
            state.registry.request_progress(self.id, current);
            state.woken()
        };
        wake(woken);
    }

    /// Called at every progress interval.
    pub fn tick(&self) {
        let woken = {
            let mut state = self.hub.0.state.lock();
            state.registry.tick(self.id);
            state.woken()
        };
        wake(woken);
    }

    /// Waits for deliveries. The caller must send all of them, in order, before the next call. Dropping the future
    /// before it is ready loses nothing.
    ///
    /// # Errors
    /// The stream must end.
    pub async fn next(&mut self) -> Result<Vec<Delivery>, WatchError> {
        self.next_within(&Unlimited).await
    }

    /// Like [`WatchStream::next`], but takes only what `budget` allows.
    ///
    /// # Errors
    /// The stream must end.
    pub async fn next_within(
        &mut self,
        budget: &impl StreamBudget,
    ) -> Result<Vec<Delivery>, WatchError> {
        loop {
            let work = self.wait_for_work(budget).await?;
            let deliveries = self.complete(work, budget).await?;
            if !deliveries.is_empty() {
                return Ok(deliveries);
            }
        }
    }

    /// The first part of [`WatchStream::next_within`]. Its result must go to [`WatchStream::complete`].
    ///
    /// # Errors
    /// The stream must end.
    pub async fn wait_for_work(&mut self, budget: &impl StreamBudget) -> Result<Work, WatchError> {
        if std::mem::take(&mut self.is_history_too_large) {
            self.has_waited_for_room = true;
            budget.wait_for_large_room(Origin::History).await;
        }
        loop {
            budget.wait_for_room(Origin::Live).await;
            match self.take_work(budget.allowance(Origin::Live))? {
                Work::Idle => self.signal.wait().await,
                Work::TooLarge => budget.wait_for_large_room(Origin::Live).await,
                work @ Work::Deliver(_) => return Ok(work),
                work @ Work::CatchUp(_) => {
                    budget.wait_for_room(Origin::History).await;
                    return Ok(work);
                }
            }
        }
    }

    /// The second part, which may yield no delivery. A caller that interrupts it leaves a read behind, and begins another one.
    ///
    /// # Errors
    /// The stream must end.
    pub async fn complete(
        &mut self,
        work: Work,
        budget: &impl StreamBudget,
    ) -> Result<Vec<Delivery>, WatchError> {
        let step = match work {
            // All waiting streams wake together, and each would read the revision in vain.
            Work::CatchUp(_)
                if std::mem::take(&mut self.has_waited_for_room)
                    && budget.allowance(Origin::History).revision_bytes < usize::MAX =>
            {
                Step::TooLarge(Origin::History)
            }
            Work::CatchUp(plan) => {
                let bytes = budget.allowance(Origin::History).bytes;
                let (read, reserve) = (self.history_of(&plan, bytes), || budget.reserve(bytes));
                let history = device_reads::read_within(DEVICE_TIMEOUT, read, reserve).await;
                self.catch_up(
                    plan,
                    history.ok_or(WatchError::DiskStalled)?,
                    budget.allowance(Origin::History),
                )?
            }
            work => self.perform(work)?,
        };
        self.is_history_too_large = matches!(step, Step::TooLarge(_));
        match step {
            Step::Deliver(deliveries) => Ok(deliveries),
            _ => Ok(Vec::new()),
        }
    }

    /// Performs one step of [`WatchStream::next`] without waiting.
    ///
    /// # Errors
    /// The stream must end.
    pub fn step(&mut self) -> Result<Step, WatchError> {
        self.perform(self.take_work(Allowance::default())?)
    }

    fn take_work(&self, allowance: Allowance) -> Result<Work, WatchError> {
        let mut state = self.hub.0.state.lock();
        match state.closed {
            true => Err(WatchError::Stopped),
            false => Ok(state.registry.take(self.id, allowance)),
        }
    }

    fn perform(&self, work: Work) -> Result<Step, WatchError> {
        match work {
            Work::Deliver(deliveries) => Ok(Step::Deliver(deliveries)),
            Work::Idle => Ok(Step::Idle),
            Work::TooLarge => Ok(Step::TooLarge(Origin::Live)),
            Work::CatchUp(plan) => {
                let allowance = Allowance::default();
                let history = self.history_of(&plan, allowance.bytes)();
                self.catch_up(plan, history, allowance)
            }
        }
    }

    fn history_of(
        &self,
        plan: &CatchUp,
        bytes: usize,
    ) -> impl Fn() -> Result<History, StoreError> + use<> {
        let (store, from) = (Arc::clone(&self.hub.0.store), plan.from());
        let ranges = plan.ranges();
        move || store.history_of(&ranges, from, SLICE_EVENTS_MAX, bytes)
    }

    fn catch_up(
        &self,
        plan: CatchUp,
        history: Result<History, StoreError>,
        allowance: Allowance,
    ) -> Result<Step, WatchError> {
        let store = &self.hub.0.store;
        let deliveries = match history {
            Ok(history) => {
                let page = plan.into_page(history.events, history.next);
                if !page.is_within(allowance) {
                    return Ok(Step::TooLarge(Origin::History));
                }
                self.hub.0.state.lock().registry.deliver_history(page)
            }
            Err(StoreError::Compacted) => {
                let compacted = store.compact_revision();
                self.hub.0.state.lock().registry.compacted(plan, compacted)
            }
            // Not an error: the revision does not exist yet, so there is nothing to deliver.
            Err(StoreError::FutureRevision) => Vec::new(),
            Err(StoreError::Damaged(reason)) => return Err(WatchError::Damaged(reason)),
        };
        Ok(match deliveries.is_empty() {
            true => Step::Retry,
            false => Step::Deliver(deliveries),
        })
    }

    /// Loads the previous values that the first events of these deliveries need. One by one, each would take a turn of the thread.
    ///
    /// # Errors
    /// [`WatchError::DiskStalled`].
    pub async fn load_previous(&self, deliveries: &[Delivery]) -> Result<(), WatchError> {
        let mut keys = Vec::new();
        for delivery in deliveries {
            if let Delivery::Events {
                batch,
                selection,
                prev_kv: true,
                ..
            } = delivery
            {
                let events = batch
                    .selected_events(selection)
                    .filter(|it| !it.creates_key());
                // A key may be a slice of its pair, which a hanging read must not keep in memory.
                let wanted = events.map(|it| (it.key.to_vec().into(), it.revision - 1));
                keys.extend(wanted.take(SLICE_EVENTS_MAX - keys.len()));
            }
        }
        // A slow device loads fewer values, so that only one that hangs ends the stream.
        let ends = Instant::now() + DEVICE_TIMEOUT / 2;
        let reads = (0..WATCH_READS_AT_ONCE.min(keys.len())).map(|first| {
            let store = Arc::clone(&self.hub.0.store);
            let keys = Vec::from_iter(keys[first..].iter().step_by(WATCH_READS_AT_ONCE).cloned());
            let load = move || {
                store.load_values(
                    keys.iter().take_while(|_| Instant::now() < ends),
                    LOADED_BYTES_MAX / WATCH_READS_AT_ONCE,
                )
            };
            device_reads::read_within(DEVICE_TIMEOUT, load, || ())
        });
        let loaded = futures_util::future::join_all(reads).await;
        Option::from_iter(loaded).ok_or(WatchError::DiskStalled)
    }

    /// The previous value of an event; `None` if the key did not exist or the revision is compacted.
    ///
    /// # Errors
    /// [`WatchError::Damaged`]: the value exists but is unreadable.
    pub fn previous(&self, event: EventRef<'_>) -> Result<Option<KeyValue>, WatchError> {
        match self.hub.0.store.previous_value(event) {
            Ok(found) => Ok(found),
            Err(StoreError::Damaged(_)) if injected_bug!("unreadable-is-absent") => Ok(None),
            Err(StoreError::Damaged(reason)) => Err(WatchError::Damaged(reason)),
            Err(StoreError::Compacted | StoreError::FutureRevision) => Ok(None),
        }
    }
}
