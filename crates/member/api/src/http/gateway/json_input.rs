//! Reads JSON from a request body or a WebSocket.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use ferrite_gateway::{JsonError, ValueDecoder};
use http_body::Body as _;
use hyper::body::Incoming;
use tokio::sync::mpsc;

use crate::grpc::services::CallBudget;
use crate::http::endpoints;
use crate::net::memory::Reservation;

/// A source of JSON.
pub enum JsonInput {
    /// A request body.
    Body(Incoming),
    /// The messages of a WebSocket.
    Socket(mpsc::Receiver<Bytes>),
}

/// The client disconnected in the middle of the input.
#[derive(Debug)]
pub struct Disconnected;

/// Why the value of a request was not read.
#[derive(Debug, thiserror::Error)]
pub enum InputError {
    /// The input is wrong.
    #[error(transparent)]
    Json(#[from] JsonError),
    /// The requests in progress take too much memory.
    #[error("too many requests")]
    Exhausted,
}

impl JsonInput {
    /// Polls for the next chunk; `None` at the end.
    pub fn poll_piece(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, Disconnected>>> {
        match self {
            JsonInput::Socket(pieces) => pieces.poll_recv(cx).map(|piece| piece.map(Ok)),
            JsonInput::Body(body) => loop {
                match ready!(Pin::new(&mut *body).poll_frame(cx)) {
                    Some(Ok(frame)) => {
                        if let Ok(piece) = frame.into_data() {
                            return Poll::Ready(Some(Ok(piece)));
                        }
                    }
                    Some(Err(_)) => return Poll::Ready(Some(Err(Disconnected))),
                    None => return Poll::Ready(None),
                }
            },
        }
    }

    /// Returns the next chunk. `None` at the end or if the client disconnected, because no error could reach it.
    pub async fn piece(&mut self) -> Option<Bytes> {
        poll_fn(|cx| self.poll_piece(cx)).await?.ok()
    }

    /// Returns the first value; `None` if the input is empty.
    ///
    /// # Errors
    /// Fails if the input is no JSON object, exceeds the limit or the budget, or is cut off.
    pub async fn first_value(
        &mut self,
        limit: usize,
        budget: &CallBudget,
    ) -> Result<Option<Bytes>, InputError> {
        let (mut values, mut reservations) = (ValueDecoder::new(limit), Vec::new());
        let (began, mut received) = (std::time::Instant::now(), 0);
        let mut arrival = budget.memory().map(|it| it.arrival());
        while let Some(piece) = poll_fn(|cx| self.poll_piece(cx)).await {
            let piece = piece.map_err(|_| JsonError::Invalid("unexpected EOF".to_owned()))?;
            if let Some(memory) = budget.memory() {
                // The decoder's buffer grows by doubling.
                let bytes = 2 * (piece.len() + size_of::<[Reservation; 2]>());
                let reserved = memory
                    .reserve_request(bytes)
                    .map_err(|_| InputError::Exhausted)?;
                reservations.push([reserved, memory.await_request(bytes)]);
                memory.record_progress(piece.len());
            }
            values.push(&piece);
            received += piece.len();
            let value = values.next_value()?;
            if let Some(arrival) = &mut arrival {
                (arrival.check(2 * received, began.elapsed(), value.is_some()))
                    .map_err(|_| InputError::Exhausted)?;
            }
            if value.is_some() {
                return Ok(value);
            }
        }
        Ok(values.end()?)
    }

    /// Discards the input of a rejected request, within the limits of [`endpoints::drain_body`].
    pub async fn drain_limited(&mut self) {
        if let JsonInput::Body(body) = self {
            endpoints::drain_body(body).await;
        }
    }

    /// Discards the rest of a body, so that the connection can be reused. Does not wait for a WebSocket, which ends
    /// with the call.
    pub async fn drain(&mut self) {
        if matches!(self, JsonInput::Body(_)) {
            while self.piece().await.is_some() {}
        }
    }
}
