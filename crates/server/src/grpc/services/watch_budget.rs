//! The memory of a watch stream: how many events it may take, and the reservations for what it keeps alive.

use std::collections::BTreeMap;
use std::sync::Arc;

use ferrite_node::pacing::constants::WATCH_TURN_BYTES;
use ferrite_node::state::watch_hub::{Origin, StreamBudget};
use ferrite_watch::{Allowance, Batch, Delivery};

use super::CallBudget;
use crate::net::memory::{Exhausted, LARGE_BYTES, Need, Reservation};

/// A watcher counts as a request if its keys are longer than this many bytes.
const COUNTED_KEYS_MIN_BYTES: usize = 1 << 10;

/// Makes a stream take events within the budget of its call.
pub struct WatchBudget<'a, F> {
    pub budget: &'a CallBudget,
    /// Is called before each read of history.
    pub on_history: F,
}

fn need_of(origin: Origin) -> Need {
    match origin {
        Origin::Live => Need::Live,
        Origin::History => Need::Read,
    }
}

impl<F: Fn() + Sync> StreamBudget for WatchBudget<'_, F> {
    fn allowance(&self, origin: Origin) -> Allowance {
        let Some(memory) = self.budget.memory() else {
            return Allowance::default();
        };
        Allowance {
            bytes: memory
                .read_ahead_bytes(need_of(origin))
                .min(WATCH_TURN_BYTES),
            revision_bytes: match memory.has_large_room(need_of(origin)) {
                true => usize::MAX,
                false if memory.has_large_room(Need::Modest) => memory.modest_bytes(),
                false => LARGE_BYTES,
            },
        }
    }

    async fn wait_for_room(&self, origin: Origin) {
        if origin == Origin::History {
            self.budget.wait_for_thread().await;
            (self.on_history)();
        }
        if let Some(memory) = self.budget.memory() {
            memory.wait_to_keep().await;
        }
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
