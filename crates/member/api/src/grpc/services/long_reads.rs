//! Runs sorts and long transactions on other threads, a few at a time.

use std::sync::Arc;

use ferrite_mvcc::{Pairs, RequestError, Store};
use ferrite_node::Error;
use ferrite_node::channel::device_reads;
use tokio::sync::Semaphore;
use tonic::Status;

use super::CallBudget;
use crate::grpc::status;
use crate::net::memory::{LARGE_BYTES, Reservation};

/// Limits the sorts and long transactions that run at the same time. Each takes a thread, and memory for a list of its keys.
/// A sort takes up to 112 bytes for each key.
static LONG_READS: Semaphore = Semaphore::const_new(4);

/// Sorts the pairs of a response when it is their turn to be sent, if they need that. Returns them with the reservation of their list.
///
/// # Errors
/// Returns the status for the client.
pub async fn sort(
    store: &Arc<Store>,
    pairs: Pairs,
    budget: &CallBudget,
) -> Result<(Pairs, Option<Reservation>), Status> {
    let Some(bytes) = pairs.sort_memory() else {
        return Ok((pairs, None));
    };
    if bytes > LARGE_BYTES {
        budget.wait_for_room_to_read(bytes).await;
    }
    // The thread holds the reservation, because it continues if the client cancels the call.
    let sorting = Arc::new(budget.keep_for_work(bytes));
    let sort = move |store: &Store| {
        let mut sorted = pairs.clone();
        sorted.sort(store)?;
        Ok((sorted, Arc::clone(&sorting)))
    };
    let (pairs, _sorting) = on_own_thread(store, sort).await?;
    let list = budget.keep(pairs.memory());
    Ok((pairs, list))
}

/// Runs a read on another thread, once it is its turn. One that needs the device gives its turn up, and begins again.
///
/// # Errors
/// Returns the status for the client.
pub async fn on_own_thread<T: Send + 'static>(
    store: &Arc<Store>,
    read: impl Fn(&Store) -> Result<T, RequestError> + Send + 'static,
) -> Result<T, Status> {
    let permit = LONG_READS.acquire().await.ok();
    let store = Arc::clone(store);
    let read = move || read(&store);
    // The thread holds the permit, because it continues if the client cancels the call.
    let reading =
        tokio::task::spawn_blocking(move || (device_reads::from_cache(&read), read, permit));
    let (cached, read, permit) = reading.await.map_err(|_| status::status(&Error::Stopped))?;
    drop(permit);
    let found = match cached {
        Some(found) => found,
        None => device_reads::from_device(read).await,
    };
    found.map_err(|error| status::request(&error))
}
