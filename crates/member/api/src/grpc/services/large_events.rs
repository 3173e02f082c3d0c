//! Sends events that are too large to encode at once: a page of history, or a revision that deletes many keys.
//!
//! Each message takes two passes. The first adds up the lengths of its events; the index knows those of the previous values. The
//! second reads the previous values and encodes the events, one piece at a time while the client receives them.

use std::sync::Arc;

use ferrite_mvcc::{
    Error, EventKind, EventRef, EventValues, Page, PreviousValues, Store, field_bytes,
    put_field_head,
};
use ferrite_node::failpoint_in_call;
use ferrite_node::pacing::constants::WATCH_TURN_BYTES;
use ferrite_node::state::watch_hub::{DEVICE_TIMEOUT, WatchError};
use ferrite_proto::etcdserverpb::WatchResponse;
use ferrite_proto::mvccpb::event::EventType;
use ferrite_watch::{Extent, MESSAGE_BYTES_MAX, MessageSizer};
use prost::Message as _;
use tonic::Status;

use super::CallBudget;
use super::pieces::{Pieces, Source};
use super::response_stream::ResponseSender;
use crate::grpc::own_body::{Outgoing, compress};
use crate::grpc::request_body::{PREFIX_BYTES, put_prefix};
use crate::grpc::status;
use crate::grpc::unary::response_length;
use crate::net::memory::SMALL_BYTES;

/// Number of events that are measured before other calls get a turn.
const MEASURED_PER_TURN: usize = 1024;
/// The number of the field `events` in a response.
const EVENTS_FIELD: u32 = 11;
/// The number of the field `kv` in an event.
const KV_FIELD: u32 = 2;
/// The number of the field `prev_kv` in an event.
const PREV_KV_FIELD: u32 = 3;

/// How the events of one delivery are sent.
pub struct LargeEvents<'a> {
    /// The store of the values.
    pub store: &'a Arc<Store>,
    /// The response without its events.
    pub head: WatchResponse,
    /// Set if the events lack their values.
    pub values: Option<&'a EventValues<'a>>,
    /// Set if the watcher wants previous values.
    pub previous: Option<PreviousValues<'a>>,
    /// The size in bytes that a message must stay below, if the watcher accepts fragments.
    pub fragment_limit: Option<usize>,
    /// Whether the call is compressed. A message above [`MESSAGE_BYTES_MAX`] never is.
    pub compressed: bool,
    /// The budget of the call.
    pub budget: &'a CallBudget,
}

/// Returns the status for a value that cannot be read.
pub fn unreadable(error: Error) -> Status {
    match error {
        Error::Damaged(reason) => status::watch_ended(&WatchError::Damaged(reason)),
        // The client opens the stream again, and learns then which of its watchers are compacted.
        _ => Status::unavailable(status::request(&error.into()).message()),
    }
}

impl LargeEvents<'_> {
    /// Sends the events in as many messages as they need.
    ///
    /// # Errors
    /// Returns the status that ends the stream.
    pub async fn send<'e>(
        mut self,
        mut events: impl Iterator<Item = EventRef<'e>> + Clone,
        responses: &mut ResponseSender<Outgoing<WatchResponse>>,
    ) -> Result<(), Status> {
        let header = self.head.header;
        loop {
            self.head.fragment = self.fragment_limit.is_some();
            let (extent, is_last) = self.measure(events.clone()).await?;
            self.head.fragment &= !is_last;
            self.head.header = header;
            // A client may resume after the revision of a response. Fragments are parts of one response.
            if !is_last
                && !self.head.fragment
                && let (Some(header), Some(next)) =
                    (&mut self.head.header, events.clone().nth(extent.events))
            {
                header.revision = next.revision - 1;
            }
            failpoint_in_call("beforeSendWatchResponse").await;
            self.send_message(&mut events, extent, responses).await?;
            if is_last {
                return Ok(());
            }
        }
    }

    /// Returns the extent of the next message, and whether it takes all events.
    async fn measure<'e>(
        &self,
        events: impl Iterator<Item = EventRef<'e>>,
    ) -> Result<(Extent, bool), Status> {
        let mut sizer = match self.fragment_limit {
            Some(limit) => MessageSizer::new(limit - 1 - self.head.encoded_len(), true),
            None => MessageSizer::new(MESSAGE_BYTES_MAX, false),
        };
        for (index, event) in events.enumerate() {
            let length = self.lengths(event)?.event;
            if !sizer.add(event.revision, field_bytes(length)) {
                return Ok((sizer.extent(), false));
            }
            if (index + 1) % MEASURED_PER_TURN == 0 {
                self.budget.wait_for_thread().await;
            }
        }
        Ok((sizer.extent(), true))
    }

    async fn send_message<'e>(
        &self,
        events: &mut impl Iterator<Item = EventRef<'e>>,
        extent: Extent,
        responses: &mut ResponseSender<Outgoing<WatchResponse>>,
    ) -> Result<(), Status> {
        let compresses =
            self.compressed && extent.bytes <= MESSAGE_BYTES_MAX && self.budget.has_spare_room();
        let whole = compresses.then(|| self.budget.keep(extent.bytes));
        let sender = (!compresses).then_some(&mut *responses);
        let mut pieces = Pieces::new(self.budget, sender, Outgoing::Piece);
        put_prefix(
            &mut pieces.piece,
            response_length(self.head.encoded_len() + extent.bytes)?,
        );
        self.head.encode_raw(&mut pieces.piece);
        let mut sent_in_turn = 0;
        for event in events.take(extent.events) {
            pieces.flush_if_full().await;
            if sent_in_turn >= WATCH_TURN_BYTES {
                sent_in_turn = 0;
                self.budget.wait_for_thread().await;
            }
            sent_in_turn += self.put_event(&mut pieces, event).await?;
        }
        let mut last = pieces.piece;
        if compresses {
            last = compress(&last[PREFIX_BYTES..])?;
        }
        drop(whole);
        responses.send(Outgoing::Piece(last)).await;
        Ok(())
    }

    fn lengths(&self, event: EventRef<'_>) -> Result<Lengths, Status> {
        let stored = self.values.map_or(Ok(None), |it| it.length(event));
        let previous = (self.previous.as_ref()).map_or(Ok(None), |it| it.length(event));
        let (stored, previous) = (stored.map_err(unreadable)?, previous.map_err(unreadable)?);
        let pair = stored.unwrap_or_else(|| event.pair_length());
        Ok(Lengths {
            event: type_field(event).len() + field_bytes(pair) + previous.map_or(0, field_bytes),
            pair,
            stored,
            previous,
        })
    }

    /// Encodes an event field by field, so that a large value is not copied at once. Returns its length.
    async fn put_event<T>(
        &self,
        pieces: &mut Pieces<'_, T>,
        event: EventRef<'_>,
    ) -> Result<usize, Status> {
        let lengths = self.lengths(event)?;
        put_field_head(EVENTS_FIELD, lengths.event, &mut pieces.piece);
        pieces.piece.extend_from_slice(type_field(event));
        if let Some(values) = lengths.stored.and(self.values) {
            self.put_stored(pieces, KV_FIELD, values.page(event))
                .await?;
        } else {
            put_field_head(KV_FIELD, lengths.pair, &mut pieces.piece);
            match event.stored().filter(|pair| pair.len() > SMALL_BYTES) {
                Some(pair) => pieces.put(pair).await,
                None => event.put_pair(&mut pieces.piece),
            }
        }
        if let Some(values) = lengths.previous.and(self.previous.as_ref()) {
            self.put_stored(pieces, PREV_KV_FIELD, values.page(event))
                .await?;
        }
        Ok(lengths.event)
    }

    async fn put_stored<T>(
        &self,
        pieces: &mut Pieces<'_, T>,
        field: u32,
        page: Result<Page, Error>,
    ) -> Result<(), Status> {
        let page = page.map_err(unreadable)?;
        let source = Source {
            store: self.store,
            timeout: DEVICE_TIMEOUT,
            unreadable,
        };
        pieces.put_page(source, field, page).await
    }
}

/// The encoded lengths of an event, in bytes.
struct Lengths {
    event: usize,
    pair: usize,
    /// That of its pair, if it is read from the store.
    stored: Option<usize>,
    previous: Option<usize>,
}

/// The encoded field `type` of an event. It is absent from a put.
fn type_field(event: EventRef<'_>) -> &'static [u8] {
    match event.kind() {
        EventKind::Put => &[],
        EventKind::Delete => &[1 << 3, EventType::Delete as u8],
    }
}

#[cfg(test)]
mod tests {
    use ferrite_mvcc::{Backend, Event, Events, MemFile, NoLeases, RestoreOptions};
    use futures_util::{FutureExt as _, StreamExt as _};

    use super::super::response_stream::ResponseStream;
    use super::*;

    /// Returns how many bytes of a revision with this many values of 10 KB are sent before other calls run, and whether that was all.
    fn first_turn(values: usize) -> (usize, bool) {
        let mut stream = ResponseStream::new(|mut responses| async move {
            let event = Event::new(
                EventKind::Put,
                ferrite_proto::mvccpb::KeyValue {
                    value: vec![0; 10_000].into(),
                    ..Default::default()
                },
            );
            let backend = Backend::new(Arc::new(MemFile::default()));
            let store = Store::restore(backend, &mut NoLeases, RestoreOptions::default());
            let large = LargeEvents {
                store: &Arc::new(store.expect("an empty store")),
                head: WatchResponse::default(),
                values: None,
                previous: None,
                fragment_limit: None,
                compressed: false,
                budget: &CallBudget::default(),
            };
            let events = Events::from_iter(std::iter::repeat_n(event, values));
            large.send(events.iter(), &mut responses).await
        });
        let mut sent = 0;
        loop {
            match stream.next().now_or_never() {
                Some(Some(Ok(Outgoing::Piece(piece)))) => sent += piece.len(),
                end => return (sent, matches!(end, Some(None))),
            }
        }
    }

    #[tokio::test]
    async fn a_page_of_history_takes_one_turn_and_a_larger_message_gives_way() {
        assert!(matches!(first_turn(100), (1_000_000.., true)));
        assert!(matches!(first_turn(1000), (..1_200_000, false)));
    }
}
