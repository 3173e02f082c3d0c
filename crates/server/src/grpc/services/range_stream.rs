//! `KV.RangeStream`: returns a range of any size in messages of similar size.
//!
//! Each message is read from the store only when the client is ready for it, so a slow client only takes memory for
//! messages in transit. All messages are read at the revision of the first.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context as TaskContext, Poll, ready};
use std::time::Instant;

use bytes::{BufMut, Bytes, BytesMut};
use ferrite_failpoints::failpoint;
use ferrite_mvcc::{RequestError, kv};
use ferrite_proto::etcdserverpb::{RangeRequest, RangeResponse, RangeStreamResponse};
use prost::Message as _;
use tokio_stream::Stream;
use tonic::Status;

use super::access::ReadPermission;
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

type Turn = Pin<Box<dyn Future<Output = ()> + Send>>;

fn turn(budget: CallBudget) -> Turn {
    Box::pin(async move { budget.wait_for_turn().await })
}

/// The stream of responses to one call.
pub struct RangeChunks {
    member: LocalMember,
    request: RangeRequest,
    /// Confirmed at the end of the stream; `None` afterwards.
    permission: Option<ReadPermission>,
    /// Total number of keys to return.
    wanted: i64,
    returned: i64,
    /// The store's revision at the first read.
    revision: Option<i64>,
    /// Target size of a message in bytes.
    target: usize,
    done: bool,
    budget: CallBudget,
    /// Completes when the next message may be read.
    turn: Turn,
    leader_lost: Option<LeaderLostFuture>,
}

impl RangeChunks {
    /// Creates the responses to a validated request. `leader_lost` is set for a client that requires a leader.
    pub fn new(
        member: LocalMember,
        request: RangeRequest,
        permission: ReadPermission,
        leader_lost: Option<LeaderLostFuture>,
        budget: CallBudget,
    ) -> Self {
        let wanted = match request.limit {
            limit if limit > 0 => limit,
            _ => i64::MAX,
        };
        let target = member.node.config().max_request_bytes;
        RangeChunks {
            request: RangeRequest {
                limit: FIRST_LIMIT.min(wanted),
                ..request
            },
            member,
            permission: Some(permission),
            wanted,
            returned: 0,
            revision: None,
            target,
            done: false,
            turn: turn(budget.clone()),
            budget,
            leader_lost,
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
    fn piece(&mut self) -> Result<Option<RangeResponse>, RequestError> {
        failpoint("beforeRangeStreamChunk");
        let store = self.member.node.store();
        let has_room = self.budget.has_large_room();
        let bytes_max = match has_room {
            true => self.target.saturating_mul(SIZE_SPREAD),
            false => SMALL_BYTES,
        };
        let found = kv::range_chunk(store, &self.request, bytes_max)?;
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
                    let revision = self.request.revision;
                    let beyond = kv::count(store, &next, &self.request.range_end, revision)?;
                    piece.count += beyond;
                    // `piece.more` from the store is not reliable: a message can end at the size limit, and in
                    // another sort order the last key does not show which keys follow.
                    piece.more = beyond > 0 || self.request.sort_target != 0;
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

impl Stream for RangeChunks {
    type Item = Result<RangeStreamResponse, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut TaskContext<'_>) -> Poll<Option<Self::Item>> {
        if self.done {
            let kept = self
                .permission
                .take()
                .map(|permission| permission.still_holds(&self.member));
            return Poll::Ready(kept.and_then(Result::err).map(Err));
        }
        if let Some(lost) = &mut self.leader_lost
            && lost.as_mut().poll(cx).is_ready()
        {
            self.done = true;
            self.permission = None;
            return Poll::Ready(Some(Err(status::no_leader())));
        }
        ready!(self.turn.as_mut().poll(cx));
        self.turn = turn(self.budget.clone());
        let started = Instant::now();
        let piece = if self.request.count_only {
            self.count().map(Some)
        } else {
            self.piece()
        };
        let Some(piece) = piece.transpose() else {
            let budget = self.budget.clone();
            self.turn = Box::pin(async move { budget.wait_for_large_room().await });
            cx.waker().wake_by_ref();
            return Poll::Pending;
        };
        let metrics = self.member.node.metrics();
        metrics.observe_range(piece.is_ok(), started.elapsed());
        Poll::Ready(Some(match piece {
            Ok(piece) => Ok(RangeStreamResponse {
                range_response: Some(piece),
            }),
            Err(error) => {
                self.done = true;
                let kept = self
                    .permission
                    .take()
                    .map(|permission| permission.still_holds(&self.member));
                Err(kept
                    .and_then(Result::err)
                    .unwrap_or_else(|| status::request(&error)))
            }
        }))
    }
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
