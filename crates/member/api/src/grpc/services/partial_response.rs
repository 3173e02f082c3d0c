//! Responses whose key-value pairs are read from the store while they are sent.
//!
//! The gRPC library encodes a whole message at once, which would keep it in memory. But protobuf fields can be encoded separately,
//! and the concatenated pieces are the whole message. Its length is known in advance, because the index knows the pairs' lengths.

use std::sync::Arc;

use bytes::Bytes;
use ferrite_mvcc::kv::Deferred;
use ferrite_mvcc::{Pairs, RequestError, Store, put_field_head};
use ferrite_proto::etcdserverpb::response_op::Response as Operation;
use ferrite_proto::etcdserverpb::{DeleteRangeResponse, PutResponse, RangeResponse, TxnResponse};
use http_body::Frame;
use http_body_util::StreamBody;
use prost::Message;
use tonic::body::Body;
use tonic::{Response, Status};

use super::pieces::{Pieces, Source};
use super::response_stream::ResponseStream;
use super::{CallBudget, long_reads};
use crate::grpc::own_body::{OwnBody, trailers};
use crate::grpc::request_body::put_prefix;
use crate::grpc::status;
use crate::grpc::unary::response_length;
use crate::net::memory::SMALL_BYTES;

/// Maximum size in bytes of a compressed response. Compressing more would block all other calls on the thread.
const COMPRESSED_MAX: usize = 1 << 20;

/// A part of an encoded message.
pub enum Segment {
    /// Fields that are encoded already.
    Encoded(Vec<u8>),
    /// The values of the repeated field with this number.
    Pairs(u32, Pairs),
}

fn encoded(fields: &impl Message) -> Segment {
    Segment::Encoded(fields.encode_to_vec())
}

fn length_of(segments: &[Segment]) -> usize {
    let lengths = segments.iter().map(|segment| match segment {
        Segment::Encoded(bytes) => bytes.len(),
        Segment::Pairs(_, pairs) => pairs.bytes(),
    });
    lengths.sum()
}

/// Wraps a message into the field with this number.
fn nested(number: u32, mut message: Vec<Segment>) -> Vec<Segment> {
    let mut head = Vec::new();
    put_field_head(number, length_of(&message), &mut head);
    message.insert(0, Segment::Encoded(head));
    message
}

/// A message that can lack pairs.
pub trait Segmented: Message + Default {
    /// Divides the message, with its fields in the order of their numbers. `deferred` gives the pairs of each position.
    fn into_segments(self, deferred: &mut dyn FnMut() -> Option<Pairs>) -> Vec<Segment>;
}

impl Segmented for RangeResponse {
    fn into_segments(self, deferred: &mut dyn FnMut() -> Option<Pairs>) -> Vec<Segment> {
        let Some(pairs) = deferred() else {
            return vec![encoded(&self)];
        };
        let before = RangeResponse {
            header: self.header,
            ..RangeResponse::default()
        };
        let after = RangeResponse {
            header: None,
            ..self
        };
        vec![encoded(&before), Segment::Pairs(2, pairs), encoded(&after)]
    }
}

impl Segmented for PutResponse {
    fn into_segments(self, deferred: &mut dyn FnMut() -> Option<Pairs>) -> Vec<Segment> {
        let mut segments = vec![encoded(&self)];
        segments.extend(deferred().map(|pairs| Segment::Pairs(2, pairs)));
        segments
    }
}

impl Segmented for DeleteRangeResponse {
    fn into_segments(self, deferred: &mut dyn FnMut() -> Option<Pairs>) -> Vec<Segment> {
        let mut segments = vec![encoded(&self)];
        segments.extend(deferred().map(|pairs| Segment::Pairs(3, pairs)));
        segments
    }
}

impl Segmented for TxnResponse {
    fn into_segments(mut self, deferred: &mut dyn FnMut() -> Option<Pairs>) -> Vec<Segment> {
        let operations = std::mem::take(&mut self.responses);
        let mut segments = vec![encoded(&self)];
        for operation in operations {
            let operation = match operation.response {
                Some(Operation::ResponseRange(range)) => nested(1, range.into_segments(deferred)),
                Some(Operation::ResponsePut(put)) => nested(2, put.into_segments(deferred)),
                Some(Operation::ResponseDeleteRange(delete)) => {
                    nested(3, delete.into_segments(deferred))
                }
                Some(Operation::ResponseTxn(txn)) => nested(4, txn.into_segments(deferred)),
                None => Vec::new(),
            };
            for segment in nested(3, operation) {
                // A segment takes much more memory than the fields of a small response.
                match (segments.last_mut(), segment) {
                    (Some(Segment::Encoded(last)), Segment::Encoded(bytes)) => last.extend(bytes),
                    (_, segment) => segments.push(segment),
                }
            }
        }
        segments
    }
}

/// A response, and the pairs that its message lacks.
pub struct PartialResponse<M> {
    /// The message without the deferred pairs.
    pub message: M,
    /// The pairs; none for most responses.
    pub deferred: Deferred,
    effect: Effect,
}

/// What a request has done before its response is sent.
#[derive(Clone, Copy)]
enum Effect {
    None,
    Written,
}

impl Effect {
    /// Returns the status for a response that has failed for this cause.
    fn failure(self, cause: Status) -> Status {
        match self {
            Effect::None => cause,
            Effect::Written => {
                tracing::warn!(
                    error = cause.message(),
                    "failed to send the response to an executed write"
                );
                status::response_lost()
            }
        }
    }
}

impl<M: Segmented> PartialResponse<M> {
    /// Creates the response to a read.
    pub fn new(message: M, deferred: Deferred) -> Self {
        PartialResponse {
            message,
            deferred,
            effect: Effect::None,
        }
    }

    /// Creates the response to a write that was executed. None of its errors says otherwise.
    pub fn of_write(message: M, deferred: Deferred) -> Self {
        PartialResponse {
            message,
            deferred,
            effect: Effect::Written,
        }
    }

    /// The size of the whole message in bytes, apart from the longer length prefixes of nested messages.
    pub fn size(&self) -> usize {
        self.message.encoded_len() + self.deferred.bytes()
    }

    /// Reads all pairs into the message.
    ///
    /// # Errors
    /// Returns the status for the client.
    pub async fn into_whole(self, store: &Arc<Store>) -> Result<M, Status> {
        if self.deferred.is_empty() {
            return Ok(self.message);
        }
        let budget = CallBudget::default();
        let mut pieces = Pieces::new(&budget, None, drop);
        pieces.piece.reserve(self.size());
        let effect = self.effect;
        let sent = send(self.into_segments(), store, &budget, &mut pieces).await;
        sent.map_err(|cause| effect.failure(cause))?;
        let decoded = M::decode(Bytes::from(pieces.piece));
        decoded.map_err(|error| status::request(&RequestError::Damaged(error.to_string())))
    }

    /// Creates the response for the client. The gRPC library compresses only whole messages, so a large one is not compressed.
    ///
    /// # Errors
    /// Returns the status for the client.
    pub async fn into_response(
        self,
        store: &Arc<Store>,
        budget: CallBudget,
        compressed: bool,
    ) -> Result<Response<M>, Status> {
        let compresses = compressed && self.size() <= COMPRESSED_MAX;
        if self.deferred.is_empty() || (compresses && budget.has_spare_room()) {
            let _whole = (!self.deferred.is_empty()).then(|| budget.keep(self.size()));
            let mut response = Response::new(self.into_whole(store).await?);
            if compressed && !compresses {
                response.disable_compression();
            }
            return Ok(response);
        }
        let body = self.into_body(Arc::clone(store), budget)?;
        Ok(OwnBody::response(body, M::default()))
    }

    fn into_segments(self) -> Vec<Segment> {
        self.message
            .into_segments(&mut self.deferred.into_positions())
    }

    fn into_body(self, store: Arc<Store>, budget: CallBudget) -> Result<Body, Status> {
        // This memory grows with the request. As a part of the send budget, it would let the call's sorts pass those that wait.
        let held = self.message.encoded_len() + self.deferred.memory();
        let reservation = budget.memory().map(|memory| memory.count_request(held));
        let (effect, segments) = (self.effect, self.into_segments());
        let length = response_length(length_of(&segments)).map_err(|it| effect.failure(it))?;
        let frames = ResponseStream::new(|mut frames| async move {
            let mut pieces = Pieces::new(&budget, Some(&mut frames), |piece| {
                Frame::data(piece.into())
            });
            put_prefix(&mut pieces.piece, length);
            let outcome = send(segments, &store, &budget, &mut pieces).await;
            let outcome = outcome.map_err(|cause| effect.failure(cause));
            drop(reservation);
            frames.send(trailers(outcome)?).await;
            Ok(())
        });
        Ok(Body::new(StreamBody::new(frames)))
    }
}

/// Sends the message in pieces that have about one page of pairs each. It waits for the call's turn before each piece.
///
/// A message that fails must stay incomplete. jetcd takes a whole message for a success, whatever status follows it.
async fn send<T>(
    segments: Vec<Segment>,
    store: &Arc<Store>,
    budget: &CallBudget,
    pieces: &mut Pieces<'_, T>,
) -> Result<(), Status> {
    let mut has_page = false;
    for segment in segments {
        let (number, pairs) = match segment {
            Segment::Encoded(bytes) => {
                pieces.piece.extend(bytes);
                continue;
            }
            Segment::Pairs(number, pairs) => (number, pairs),
        };
        // The last piece of the previous range must be counted while this one waits for its list.
        if has_page && pairs.sort_memory().is_some() {
            pieces.flush().await;
        }
        // The short ranges of a transaction share a piece and a turn.
        let mut shares_turn = has_page
            && (1..SMALL_BYTES).contains(&pieces.piece.len())
            && pairs.bytes() < SMALL_BYTES;
        let (mut pairs, _list) = long_reads::sort(store, pairs, budget).await?;
        while pairs.count() > 0 {
            if !std::mem::take(&mut shares_turn) {
                if std::mem::replace(&mut has_page, true) {
                    pieces.flush().await;
                }
                budget.wait_for_turn().await;
            }
            // The call ends at the deadline of its client.
            let source = Source {
                store,
                timeout: std::time::Duration::MAX,
                unreadable,
            };
            if !pieces.put_many(source, number, &mut pairs).await? {
                let page = pairs.next_page(store, budget.piece_bytes());
                (pieces.put_page(source, number, page.map_err(unreadable)?)).await?;
            }
        }
    }
    pieces.flush().await;
    Ok(())
}

fn unreadable(error: ferrite_mvcc::Error) -> Status {
    status::request(&error.into())
}

#[cfg(test)]
mod tests;
