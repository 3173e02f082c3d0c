//! `KV.RangeStream`: returns a range of any size in messages of similar size.
//!
//! Each message is read from the store only when the client is ready for it, so a slow client only takes memory for
//! messages in transit. All messages are read at the revision of the first.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Instant;

use bytes::{BufMut, Bytes, BytesMut};
use ferrite_failpoints::failpoint;
use ferrite_mvcc::{RequestError, kv};
use ferrite_node::channel::device_reads;
use ferrite_proto::etcdserverpb::{RangeRequest, RangeResponse, RangeStreamResponse};
use prost::Message as _;

use super::access::ReadPermission;
use super::response_stream::{ResponseSender, ResponseStream};
use super::{CallBudget, LocalMember};
use crate::grpc::status;
use crate::net::memory::{LARGE_BYTES, SMALL_BYTES};

/// Number of keys in the first message, when the size of the values is not known yet.
const FIRST_LIMIT: i64 = 10;
/// Factor by which a message's size may differ from the target before the number of keys is adjusted. A message also
/// ends at this multiple of the target.
const SIZE_SPREAD: usize = 2;

/// Completes when this member has been without a leader for too long.
pub type LeaderLostFuture = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The state of one call.
pub struct RangeChunks {
    member: LocalMember,
    request: RangeRequest,
    /// Total number of keys to return.
    wanted: i64,
    returned: i64,
    /// The store's revision at the first read.
    revision: Option<i64>,
    /// Target size of a message in bytes.
    target: usize,
    done: bool,
    budget: CallBudget,
}

impl RangeChunks {
    /// Creates the responses to a validated request. `leader_lost` is set for a client that requires a leader.
    pub fn stream(
        member: LocalMember,
        request: RangeRequest,
        permission: ReadPermission,
        leader_lost: Option<LeaderLostFuture>,
        budget: CallBudget,
    ) -> ResponseStream<RangeStreamResponse> {
        let wanted = match request.limit {
            limit if limit > 0 => limit,
            _ => i64::MAX,
        };
        let target = member.node.config().max_request_bytes;
        let mut chunks = RangeChunks {
            request: RangeRequest {
                limit: FIRST_LIMIT.min(wanted),
                ..request
            },
            member,
            wanted,
            returned: 0,
            revision: None,
            target,
            done: false,
            budget,
        };
        ResponseStream::new(|mut responses| async move {
            let sent = tokio::select! {
                biased;
                Some(()) = futures_util::future::OptionFuture::from(leader_lost) => return Err(status::no_leader()),
                sent = chunks.send(&mut responses) => sent,
            };
            permission.still_holds(&chunks.member)?;
            sent.map_err(|error| status::request(&error))
        })
    }

    async fn send(
        &mut self,
        responses: &mut ResponseSender<RangeStreamResponse>,
    ) -> Result<(), RequestError> {
        self.budget.wait_for_turn().await;
        loop {
            let started = Instant::now();
            let piece = match self.request.count_only {
                true => self.count().map(Some),
                false => self.piece().await,
            };
            let Some(piece) = piece.transpose() else {
                self.budget.wait_for_large_room().await;
                continue;
            };
            let metrics = self.member.node.metrics();
            metrics.observe_range(piece.is_ok(), started.elapsed());
            let range_response = Some(piece?);
            responses.send(RangeStreamResponse { range_response }).await;
            if self.done {
                return Ok(());
            }
            self.budget.wait_for_turn().await;
        }
    }

    fn count(&mut self) -> Result<RangeResponse, RequestError> {
        self.done = true;
        let counted = kv::range_chunk(self.member.node.store(), &self.request, 0)?;
        Ok(RangeResponse {
            header: self.member.complete_header(counted.header),
            count: counted.count,
            ..RangeResponse::default()
        })
    }

    /// Reads the next message. Returns `None` if it has a large value, for which the call has no room.
    async fn piece(&mut self) -> Result<Option<RangeResponse>, RequestError> {
        failpoint("beforeRangeStreamChunk");
        let store = self.member.node.store();
        let has_room = self.budget.has_large_room();
        let bytes_max = match has_room {
            true => self.target.saturating_mul(SIZE_SPREAD),
            false => SMALL_BYTES,
        };
        let (shared, request) = (Arc::clone(store), self.request.clone());
        let read = move || kv::range_chunk(&shared, &request, bytes_max);
        let found = match device_reads::read(read, || self.budget.keep_for_work(bytes_max)).await {
            // The range may fit into a message of the full size.
            Err(RequestError::StreamSort) if !has_room => return Ok(None),
            found => found?,
        };
        let size = found.encoded_len();
        if size > LARGE_BYTES && !has_room {
            return Ok(None);
        }
        let now = found.header.map_or(0, |header| header.revision);
        let revision = *self.revision.get_or_insert(now);
        if self.request.revision <= 0 {
            self.request.revision = revision;
        }
        self.returned += i64::try_from(found.kvs.len()).unwrap_or(i64::MAX);
        let next = found.kvs.last().filter(|_| found.more);
        let next = next.map(|last| next_key(&last.key));
        let mut piece = RangeResponse {
            kvs: found.kvs,
            ..RangeResponse::default()
        };
        match next {
            // The next message would begin after the last key of another order, and so repeat or omit keys.
            Some(_) if self.returned < self.wanted && self.request.sort_target != 0 => {
                return Err(RequestError::StreamSort);
            }
            Some(next) if self.returned < self.wanted => {
                self.request.key = next;
                self.request.limit = next_limit(self.request.limit, size, self.target)
                    .min(self.wanted - self.returned);
            }
            next => {
                self.done = true;
                piece.header = Some(self.member.header(revision));
                piece.count = self.returned;
                if let Some(next) = next {
                    let count_from =
                        |key| kv::count(store, key, &self.request.range_end, self.request.revision);
                    // In another sort order, the last key does not show which keys follow. This is the only message then.
                    piece.count = match self.request.sort_target {
                        0 => self.returned + count_from(&next)?,
                        _ => count_from(&self.request.key)?,
                    };
                    // `more` from the store is not reliable, because a message can end at the size limit.
                    piece.more = piece.count > self.returned;
                }
            }
        }
        Ok(Some(piece))
    }
}

/// Returns the smallest key greater than this one.
fn next_key(key: &[u8]) -> Bytes {
    let mut next = BytesMut::with_capacity(key.len() + 1);
    next.put_slice(key);
    next.put_u8(0);
    next.freeze()
}

/// Returns the key limit of the next message: doubled or halved if the last one was far from the target, at least
/// one.
fn next_limit(last: i64, size: usize, target: usize) -> i64 {
    let next = if size < target / SIZE_SPREAD {
        last.saturating_mul(2)
    } else if size > target.saturating_mul(SIZE_SPREAD) {
        last / 2
    } else {
        last
    };
    next.max(1)
}

#[cfg(test)]
mod tests {
    use super::next_limit;

    #[test]
    fn chunk_sizes_adapt_to_the_target_size() {
        assert_eq!(next_limit(10, 499, 1_000), 20);
        assert_eq!(next_limit(10, 500, 1_000), 10);
        assert_eq!(next_limit(10, 2_000, 1_000), 10);
        assert_eq!(next_limit(10, 2_001, 1_000), 5);
        assert_eq!(next_limit(1, 2_001, 1_000), 1);
        assert_eq!(next_limit(i64::MAX, 0, 1_000), i64::MAX);
    }
}
