//! Sends an encoded message in pieces, and holds no more of it than the call's budget allows.

use std::sync::Arc;

use ferrite_mvcc::{Error, Page, Pairs, ReadAhead, Store};
use ferrite_node::channel::device_reads;
use ferrite_node::state::watch_hub::WatchError;
use parking_lot::Mutex;
use tonic::Status;

use super::CallBudget;
use super::response_stream::ResponseSender;
use crate::grpc::status;
use crate::net::memory::{LARGE_BYTES, SMALL_BYTES};

/// Most times that a large value is read for one response.
const READS_MAX: usize = 32;

/// Where a kind of call reads its pairs, and what it does if that fails.
#[derive(Clone, Copy)]
pub struct Source<'a> {
    /// The store of the pairs.
    pub store: &'a Arc<Store>,
    /// How long one read may wait for the device.
    pub timeout: std::time::Duration,
    /// Returns the status for a pair that is unreadable.
    pub unreadable: fn(Error) -> Status,
}

/// The bytes of a message that are not sent, and where they go.
pub struct Pieces<'a, T> {
    /// The next piece. Short fields are appended to it directly.
    pub piece: Vec<u8>,
    budget: &'a CallBudget,
    /// `None` if the whole message is gathered in `piece`.
    sender: Option<&'a mut ResponseSender<T>>,
    wrap: fn(Vec<u8>) -> T,
}

impl<'a, T> Pieces<'a, T> {
    /// Begins a message. `wrap` makes an item of the stream from a piece.
    pub fn new(
        budget: &'a CallBudget,
        sender: Option<&'a mut ResponseSender<T>>,
        wrap: fn(Vec<u8>) -> T,
    ) -> Self {
        Pieces {
            piece: Vec::new(),
            budget,
            sender,
            wrap,
        }
    }

    /// Sends the current piece.
    pub async fn flush(&mut self) {
        if let Some(sender) = &mut self.sender
            && !self.piece.is_empty()
        {
            sender
                .send((self.wrap)(std::mem::take(&mut self.piece)))
                .await;
        }
    }

    /// Sends the current piece if it is full, and then waits until there is room for the next one.
    pub async fn flush_if_full(&mut self) {
        if self.sender.is_some() && self.piece.len() >= self.budget.piece_bytes() {
            self.flush().await;
            self.budget.wait_for_room().await;
            // The next piece is likely to become full too.
            self.piece.reserve(self.budget.piece_bytes());
        }
    }

    /// Appends bytes that are in memory anyway. Each piece copies only its part of them.
    pub async fn put(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            self.flush_if_full().await;
            let (part, rest) = bytes.split_at(bytes.len().min(self.budget.piece_bytes()));
            self.piece.extend_from_slice(part);
            bytes = rest;
        }
    }

    /// Appends the pairs of a page as the field with this number. Without room for a large value, the value is read again
    /// for each piece, so that the call need not wait for slow clients.
    ///
    /// # Errors
    /// A pair is unreadable.
    pub async fn put_page(
        &mut self,
        from: Source<'_>,
        number: u32,
        page: Page,
    ) -> Result<(), Status> {
        let source = Arc::new((Arc::clone(from.store), page));
        let (mut sent, mut has_room) = (0, self.sender.is_none());
        loop {
            let (shared, budget) = (Arc::clone(&source), self.budget);
            let reserve = || match has_room || budget.has_spare_room() {
                true => budget.keep_for_work(source.1.stored_bytes()),
                false => budget.keep_for_work(SMALL_BYTES),
            };
            let pairs = device_reads::read_within(
                from.timeout,
                move || shared.1.read(&shared.0, number),
                reserve,
            )
            .await;
            let pairs = pairs.ok_or_else(|| status::watch_ended(&WatchError::DiskStalled))?;
            let pairs = pairs.map_err(from.unreadable)?;
            let length = pairs.len();
            let taken = match length - sent {
                rest if rest <= LARGE_BYTES || has_room || self.budget.has_spare_room() => rest,
                _ if self.budget.takes_whole_values() => 0,
                rest => (length / READS_MAX).clamp(SMALL_BYTES, rest),
            };
            if taken == length {
                self.append(pairs).await;
            } else {
                self.piece.extend_from_slice(&pairs[sent..][..taken]);
                drop(pairs);
            }
            sent += taken;
            if sent == length {
                return Ok(());
            }
            self.flush().await;
            self.budget.wait_for_turn().await;
            if taken == 0 {
                self.budget.wait_for_room_to_read(length).await;
                has_room = true;
            }
        }
    }

    /// Appends many of the next pairs as the field with this number, if reading them together saves time and the budget has room.
    /// Returns whether it did.
    ///
    /// # Errors
    /// A pair is unreadable.
    pub async fn put_many(
        &mut self,
        from: Source<'_>,
        number: u32,
        pairs: &mut Pairs,
    ) -> Result<bool, Status> {
        let budget = self.budget;
        let room = budget.memory().map_or(0, |memory| memory.list_bytes());
        let Some(mut ahead) = ReadAhead::of(pairs).filter(|_| room > LARGE_BYTES) else {
            return Ok(false);
        };
        let room = room.min(ReadAhead::memory_for(pairs));
        let working = budget.keep_for_work(room);
        // A page may end with a value of any size, which `put_page` sends within the budget.
        let too_large = loop {
            let page = pairs.next_page(from.store, LARGE_BYTES);
            let page = page.map_err(from.unreadable)?;
            if ahead.memory() + page.stored_bytes() > room {
                break Some(page);
            }
            if !ahead.add(page) || pairs.count() == 0 {
                break None;
            }
            budget.wait_for_thread().await;
        };
        let parts = ahead.parts();
        let fields = Mutex::new(vec![0; ahead.bytes()]);
        let shared = Arc::new((Arc::clone(from.store), ahead, fields));
        for part in parts {
            let shared = Arc::clone(&shared);
            let read = move || {
                let (store, ahead, fields) = &*shared;
                ahead.read(store, (part.clone(), number), &mut fields.lock())
            };
            (device_reads::read(read, || ()).await).map_err(from.unreadable)?;
            budget.wait_for_thread().await;
        }
        let fields = std::mem::take(&mut *shared.2.lock());
        drop((shared, working));
        let unsent = budget.keep(fields.len());
        for piece in fields.chunks(LARGE_BYTES) {
            self.flush().await;
            budget.wait_for_thread().await;
            self.put(piece).await;
        }
        drop((fields, unsent));
        if let Some(page) = too_large {
            self.flush().await;
            budget.wait_for_turn().await;
            self.put_page(from, number, page).await?;
        }
        Ok(true)
    }

    /// Appends encoded fields. Large ones become a piece of their own, which saves their copy.
    async fn append(&mut self, fields: Vec<u8>) {
        if fields.len() > LARGE_BYTES {
            let _unsent = self.budget.keep(fields.len());
            self.flush().await;
        }
        match self.piece.is_empty() && self.piece.capacity() < fields.len() {
            true => self.piece = fields,
            false => self.piece.extend(fields),
        }
    }
}
