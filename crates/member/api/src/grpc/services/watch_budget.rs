//! The memory of a watch stream: how many events it may take, and the reservations for what it keeps alive.

use std::collections::BTreeMap;
use std::sync::Arc;

use ferrite_mvcc::{EventValues, Store};
use ferrite_node::pacing::constants::WATCH_TURN_BYTES;
use ferrite_node::state::watch_hub::{Origin, StreamBudget};
use ferrite_watch::{Allowance, Batch, Delivery};

use super::CallBudget;
use crate::net::bulk_turns::Place;
use crate::net::memory::{Exhausted, LARGE_BYTES, Need, Reservation};

/// A watcher counts as a request if its keys are longer than this many bytes.
const COUNTED_KEYS_MIN_BYTES: usize = 1 << 10;

/// Makes a stream take events within the budget of its call.
pub struct WatchBudget<'a, F> {
    pub budget: &'a CallBudget,
    /// Set if the caller passes its deliveries to [`detach`].
    pub store: Option<&'a Store>,
    /// Is called before each read of history.
    pub on_history: F,
    /// The stream's place among the calls that wait for the thread.
    pub place: Place<'a>,
}

fn need_of(origin: Origin) -> Need {
    match origin {
        Origin::Live => Need::Live,
        Origin::History => Need::Read,
    }
}

/// Whether a stream reads large values while it sends them, so that it need not wait for room.
fn detaches(budget: &CallBudget) -> bool {
    !budget.has_spare_room() && !budget.takes_whole_values()
}

impl<F: Fn() + Sync> StreamBudget for WatchBudget<'_, F> {
    fn allowance(&self, origin: Origin) -> Allowance {
        let Some(memory) = self.budget.memory() else {
            return Allowance::default();
        };
        Allowance {
            bytes: memory.read_ahead_bytes().min(WATCH_TURN_BYTES),
            detaches_from: (self.store.filter(|_| detaches(self.budget)))
                .map(Store::compact_revision),
            revision_bytes: match memory.has_large_room(need_of(origin)) {
                true => usize::MAX,
                false if memory.has_large_room(Need::Modest) => memory.modest_bytes(),
                false => LARGE_BYTES,
            },
        }
    }

    async fn wait_for_room(&self, origin: Origin) {
        if origin == Origin::History {
            self.place.wait(self.budget.wait_for_thread()).await;
            (self.on_history)();
        }
        if let Some(memory) = self.budget.memory() {
            memory.wait_to_keep().await;
        }
    }

    fn reserve(&self, bytes: usize) -> impl Send {
        self.budget.keep_for_work(bytes)
    }

    async fn wait_for_large_room(&self, origin: Origin) {
        if let Some(memory) = self.budget.memory() {
            memory.wait_for_large_room(need_of(origin)).await;
        }
    }
}

/// The reservations for deliveries that a stream has taken.
#[derive(Default)]
pub struct Taken {
    _own: Option<Reservation>,
    /// The reservation comes first, so that it ends before the address of its batch can be reused.
    _shared: Vec<(Reservation, Arc<Batch>)>,
}

/// The batches whose values are read from the store.
pub struct Detached<'a>(Vec<(Arc<Batch>, EventValues<'a>)>);

impl Detached<'_> {
    /// The values of a batch, if they are not in memory.
    pub fn values_of(&self, batch: &Arc<Batch>) -> Option<&EventValues<'_>> {
        let found = self.0.iter().find(|it| Arc::ptr_eq(&it.0, batch));
        found.map(|(_, values)| values)
    }
}

/// Replaces each large batch by a copy without its values, if the stream has no room for them. One that is compacted, or that
/// another stream keeps, stays as it is.
pub fn detach<'a>(
    budget: &CallBudget,
    store: &'a Store,
    deliveries: &mut [Delivery],
) -> Detached<'a> {
    if !detaches(budget) {
        return Detached(Vec::new());
    }
    let address = |delivery: &Delivery| delivery.batch().map(Arc::as_ptr);
    let replace = |deliveries: &mut [Delivery]| {
        let whole = deliveries.first()?.batch()?;
        whole.detached_memory()?;
        budget.memory().filter(|memory| !memory.is_shared(whole))?;
        let (events, values) = store.detach_values(whole.events()).ok()?;
        let copy = Arc::new(Batch::new(events, 0));
        for delivery in deliveries {
            if let Delivery::Events { batch, .. } = delivery {
                *batch = Arc::clone(&copy);
            }
        }
        Some((copy, values))
    };
    let of_one_batch = deliveries.chunk_by_mut(|a, b| address(a) == address(b));
    Detached(of_one_batch.filter_map(replace).collect())
}

/// Counts the memory of deliveries. A large batch counts once for all streams that send it.
pub fn keep(budget: &CallBudget, deliveries: &[Delivery]) -> Taken {
    let Some(memory) = budget.memory() else {
        return Taken::default();
    };
    let mut own: usize = deliveries.iter().map(Delivery::own_memory).sum();
    let (mut shared, mut last) = (Vec::new(), None);
    for batch in deliveries.iter().filter_map(Delivery::batch) {
        if last.replace(Arc::as_ptr(batch)) == Some(Arc::as_ptr(batch)) {
            continue;
        }
        match batch.memory() {
            bytes if bytes <= LARGE_BYTES || budget.takes_whole_values() => own += bytes,
            bytes => shared.push((memory.keep_shared(batch, bytes), Arc::clone(batch))),
        }
    }
    Taken {
        _own: Some(memory.keep(own)),
        _shared: shared,
    }
}

/// The reservations for the watchers of a stream that have long keys, by watch ID.
#[derive(Default)]
pub struct LongKeys(BTreeMap<i64, Reservation>);

impl LongKeys {
    /// Counts the keys of a new watcher, if they are long. The watcher and its index each keep a copy.
    ///
    /// # Errors
    /// The requests in progress take too much memory.
    pub fn reserve(
        budget: &CallBudget,
        key_bytes: usize,
    ) -> Result<Option<Reservation>, Exhausted> {
        let memory = budget
            .memory()
            .filter(|_| key_bytes > COUNTED_KEYS_MIN_BYTES);
        memory
            .map(|it| it.reserve_lasting(2 * key_bytes))
            .transpose()
    }

    /// Sets the reservation of a watcher; `None` ends it.
    pub fn set(&mut self, watch_id: i64, reservation: Option<Reservation>) {
        match reservation {
            Some(reservation) => self.0.insert(watch_id, reservation),
            None => self.0.remove(&watch_id),
        };
    }
}
