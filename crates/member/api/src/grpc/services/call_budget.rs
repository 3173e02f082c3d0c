//! The memory budget as a service uses it. A call that the member makes itself has none, and never waits for memory.

use std::sync::Arc;

use ferrite_http2::next_turn;
use tonic::Request;

use crate::net::memory::{CallMemory, Exhausted, LARGE_BYTES, Need, Reservation, SMALL_BYTES};

/// An extension of calls whose response is converted value by value, so that dividing a value saves no memory.
#[derive(Debug, Clone, Copy)]
pub struct WholeValues;

/// The budget of one call. [`CallMemory`] describes the rules.
#[derive(Clone, Default)]
pub struct CallBudget {
    memory: Option<Arc<CallMemory>>,
    takes_whole_values: bool,
}

impl CallBudget {
    /// Returns the budget of this request.
    pub fn of<T>(request: &Request<T>) -> Self {
        CallBudget::within(request.extensions())
    }

    /// Returns the budget of the request with these extensions.
    pub fn within(extensions: &http::Extensions) -> Self {
        CallBudget {
            memory: extensions.get().cloned(),
            takes_whole_values: extensions.get::<WholeValues>().is_some(),
        }
    }

    /// The account of the call, if it has a client.
    pub fn memory(&self) -> Option<&Arc<CallMemory>> {
        self.memory.as_ref()
    }

    /// Whether the call has the extension [`WholeValues`].
    pub fn takes_whole_values(&self) -> bool {
        self.takes_whole_values
    }

    /// The size in bytes at which a piece of the response ends.
    pub fn piece_bytes(&self) -> usize {
        match self.memory().is_some_and(|memory| memory.is_scarce()) {
            true => SMALL_BYTES,
            false => LARGE_BYTES,
        }
    }

    /// Whether the call may produce the next piece.
    pub fn has_room(&self) -> bool {
        self.memory().is_none_or(|memory| memory.has_room())
    }

    /// Whether the call may hold something large that it reads from the store.
    pub fn has_large_room(&self) -> bool {
        (self.memory()).is_none_or(|memory| memory.has_large_room(Need::Read))
    }

    /// Whether the call may hold something large that it can do without.
    pub fn has_spare_room(&self) -> bool {
        (self.memory()).is_none_or(|memory| memory.has_large_room(Need::Optional))
    }

    /// Waits until the call may produce the next piece.
    pub async fn wait_for_room(&self) {
        if let Some(memory) = self.memory() {
            memory.wait_for_room().await;
        }
    }

    /// Waits until the call may hold something large that it reads from the store.
    pub async fn wait_for_large_room(&self) {
        if let Some(memory) = self.memory() {
            memory.wait_for_large_room(Need::Read).await;
        }
    }

    /// Like [`CallBudget::wait_for_large_room`], if the size is known.
    pub async fn wait_for_room_to_read(&self, bytes: usize) {
        if let Some(memory) = self.memory() {
            memory.wait_for_large_room(memory.need_to_read(bytes)).await;
        }
    }

    /// Counts what the call keeps to produce its response, until the result is dropped.
    pub fn keep(&self, bytes: usize) -> Option<Reservation> {
        self.memory().map(|memory| memory.keep(bytes))
    }

    /// Like [`CallBudget::keep`], while the member computes or reads the response.
    pub fn keep_for_work(&self, bytes: usize) -> Option<Reservation> {
        self.memory().map(|memory| memory.keep_for_work(bytes))
    }

    /// Counts memory that belongs to the request, until the result is dropped.
    ///
    /// # Errors
    /// The requests in progress take too much memory.
    pub fn reserve_request(&self, bytes: usize) -> Result<Option<Reservation>, Exhausted> {
        let reserved = self.memory().map(|memory| memory.reserve_request(bytes));
        reserved.transpose()
    }

    /// Waits for the call's next turn on the thread, whatever the state of the budget.
    pub async fn wait_for_thread(&self) {
        match self.memory() {
            Some(memory) => memory.wait_for_thread().await,
            None => next_turn().await,
        }
    }

    /// Waits until the call may produce the next piece of a large response: for its turn on the thread, and for room.
    pub async fn wait_for_turn(&self) {
        self.wait_for_thread().await;
        while !self.has_room() {
            self.wait_for_room().await;
            self.wait_for_thread().await;
        }
    }
}
