//! Reads large ranges without blocking the other calls of the thread: in pages, between which those run.
//!
//! Many clients share a thread: they must not wait while one of them reads a hundred megabytes. The result is the
//! same as that of a single read, because all pages are read at the revision of the first.

use std::sync::Arc;
use std::time::Instant;

use ferrite_mvcc::{RequestError, Store, kv};
use ferrite_node::Error;
use ferrite_proto::etcdserverpb::range_request::SortTarget;
use ferrite_proto::etcdserverpb::request_op::Request as Operation;
use ferrite_proto::etcdserverpb::{
    RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse,
};
use tokio::sync::{Semaphore, SemaphorePermit};
use tonic::Status;

use super::large_range::EncodedPairs;
use super::range_stream::next_key;
use crate::grpc::status;

/// Maximum number of keys in a page. Keys that were written in another order lie all over the database file, and each
/// then takes several microseconds.
const PAGE_KEYS: i64 = 100;
/// Size of keys and values in bytes at which a page ends.
const PAGE_BYTES: usize = 256 << 10;
/// Ranges limited to this many keys are read at once, whatever the size of the values.
const AT_ONCE_KEYS: i64 = 4;

/// Number of keys or bytes from which a range is large.
const LARGE_KEYS: i64 = 1_000;
const LARGE_BYTES: usize = 256 << 10;

/// Limits how many large ranges all threads read at the same time: a partly read range can take as much memory as a
/// complete one.
static LARGE_READS: Semaphore = Semaphore::const_new(16);

/// Why a range could not be read completely.
enum PagedRangeError {
    Refused(RequestError),
    /// The caller's deadline has passed.
    DeadlineExceeded,
    /// The member stopped before the keys were sorted.
    Stopped,
}

impl From<RequestError> for PagedRangeError {
    fn from(error: RequestError) -> Self {
        PagedRangeError::Refused(error)
    }
}

/// Reads a range. Fails if the caller's deadline passes first.
///
/// With `encoded`, the first pairs of a large range go there instead of into the response. A list of all pairs would hold their
/// database pages, and it would block the thread whenever it grows or is measured.
///
/// # Errors
/// Returns the status for the client.
pub async fn range(
    store: &Store,
    request: &RangeRequest,
    deadline: Option<Instant>,
    mut encoded: Option<&mut EncodedPairs>,
) -> Result<RangeResponse, Status> {
    let small = request.range_end.is_empty()
        || request.count_only
        || (in_key_order(request) && (1..=AT_ONCE_KEYS).contains(&request.limit));
    if small {
        return kv::range(store, request).map_err(|error| status::request(&error));
    }
    let read = if in_key_order(request) {
        read_pages(store, request, deadline, encoded.as_deref_mut(), &mut None).await
    } else {
        arranged(store, request, deadline).await
    };
    match read {
        // The newest revision was compacted during the read: read again at the current one.
        Err(PagedRangeError::Refused(RequestError::Compacted)) if request.revision <= 0 => {
            if let Some(encoded) = encoded {
                *encoded = EncodedPairs::default();
            }
            kv::range(store, request).map_err(|error| status::request(&error))
        }
        Err(PagedRangeError::Refused(error)) => Err(status::request(&error)),
        Err(PagedRangeError::DeadlineExceeded) => Err(status::range_deadline_exceeded()),
        Err(PagedRangeError::Stopped) => Err(status::status(&Error::Stopped)),
        Ok(found) => Ok(found),
    }
}

/// Executes a read-only transaction. All its ranges read the same revision, so it is not divided into pages: one that may
/// read many keys runs on a thread of its own.
///
/// # Errors
/// Returns the status for the client.
pub async fn txn(store: &Arc<Store>, request: &TxnRequest) -> Result<TxnResponse, Status> {
    let found = if may_read_many(&request.success) || may_read_many(&request.failure) {
        let _permit = LARGE_READS.acquire().await.ok();
        let (store, request) = (Arc::clone(store), request.clone());
        let reading = tokio::task::spawn_blocking(move || kv::range_txn(&store, &request));
        reading.await.map_err(|_| status::status(&Error::Stopped))?
    } else {
        kv::range_txn(store, request)
    };
    found.map_err(|error| status::request(&error))
}

fn may_read_many(operations: &[RequestOp]) -> bool {
    operations.iter().any(|operation| match &operation.request {
        Some(Operation::RequestRange(range)) => {
            let short = in_key_order(range) && (1..=PAGE_KEYS).contains(&range.limit);
            !range.range_end.is_empty() && !range.count_only && !short
        }
        _ => false,
    })
}

fn in_key_order(request: &RangeRequest) -> bool {
    kv::is_default_ordering(request)
        && request.sort_target == SortTarget::Key as i32
        && !kv::has_revision_filters(request)
}

/// Reads a range that is filtered or not in key order. All keys are needed before its limit applies. Without a sort
/// order, etcd applies the limit first and then sorts the result by the target.
async fn arranged(
    store: &Store,
    request: &RangeRequest,
    deadline: Option<Instant>,
) -> Result<RangeResponse, PagedRangeError> {
    let unordered = kv::is_default_ordering(request) && !kv::has_revision_filters(request);
    let all = RangeRequest {
        limit: match request.limit {
            // Read one more key to find out whether there are more.
            limit if limit > 0 && unordered => limit.saturating_add(1),
            _ => 0,
        },
        key: request.key.clone(),
        range_end: request.range_end.clone(),
        revision: request.revision,
        serializable: request.serializable,
        keys_only: request.keys_only && request.sort_target != SortTarget::Value as i32,
        ..RangeRequest::default()
    };
    let mut permit = None;
    let mut found = read_pages(store, &all, deadline, None, &mut permit).await?;
    if length(&found) < LARGE_KEYS {
        found.more |= kv::arrange(request, &mut found.kvs);
        return Ok(found);
    }
    // A sort cannot be divided into pages, so it runs on a thread of its own.
    let request = request.clone();
    let arranging = tokio::task::spawn_blocking(move || {
        // The keys count against the limit until the sort ends, also if the client cancels the call.
        let _permit = permit;
        found.more |= kv::arrange(&request, &mut found.kvs);
        found
    });
    arranging.await.map_err(|_| PagedRangeError::Stopped)
}

/// Reads a range in key order. If it is large, `permit` receives a permit of [`LARGE_READS`].
async fn read_pages(
    store: &Store,
    request: &RangeRequest,
    deadline: Option<Instant>,
    mut encoded: Option<&mut EncodedPairs>,
    permit: &mut Option<SemaphorePermit<'static>>,
) -> Result<RangeResponse, PagedRangeError> {
    let wanted = match request.limit {
        limit if limit > 0 => limit,
        _ => i64::MAX,
    };
    let mut slice = RangeRequest {
        limit: PAGE_KEYS.min(wanted),
        ..request.clone()
    };
    let mut found = kv::range_chunk(store, &slice, PAGE_BYTES)?;
    let mut count = length(&found);
    if !found.more {
        found.count = count;
        return Ok(found);
    }
    slice.revision = match request.revision {
        revision if revision > 0 => revision,
        _ => found.header.map_or(0, |header| header.revision),
    };
    // Count all matching keys now: the index can do so without a walk only while this revision is the newest.
    let total = match wanted {
        i64::MAX => None,
        _ => Some(kv::count(
            store,
            &request.key,
            &request.range_end,
            slice.revision,
        )?),
    };
    let mut bytes = payload_bytes(&found);
    while found.more && count < wanted {
        let Some(last) = found.kvs.last() else { break };
        slice.key = next_key(&last.key);
        if length(&found) >= LARGE_KEYS || bytes >= LARGE_BYTES {
            if permit.is_none() {
                *permit = LARGE_READS.acquire().await.ok();
            }
            if let Some(encoded) = &mut encoded {
                encoded.append(&mut found.kvs);
                bytes = 0;
            }
        }
        tokio::task::yield_now().await;
        if deadline.is_some_and(|deadline| deadline <= Instant::now()) {
            return Err(PagedRangeError::DeadlineExceeded);
        }
        slice.limit = PAGE_KEYS.min(wanted - count);
        let next = kv::range_next_chunk(store, &slice, PAGE_BYTES)?;
        count += length(&next);
        bytes += payload_bytes(&next);
        found.kvs.extend(next.kvs);
        found.more = next.more;
    }
    if let Some(total) = total {
        // `more` is not reliable after a page that ended at `PAGE_BYTES`; compare with the total instead.
        found.more = total > count;
    }
    found.count = total.unwrap_or(count);
    Ok(found)
}

fn payload_bytes(found: &RangeResponse) -> usize {
    let sizes = found.kvs.iter().map(|kv| kv.key.len() + kv.value.len());
    sizes.sum()
}

fn length(found: &RangeResponse) -> i64 {
    i64::try_from(found.kvs.len()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::grpc::request_body::PREFIX_BYTES;
    use crate::grpc::services::large_range::{self, LargeRange};
    use ferrite_mvcc::{Backend, MemFile, NoLeases, RestoreOptions};
    use http_body_util::BodyExt as _;
    use prost::Message as _;

    const KEYS: usize = 1_200;

    /// Creates a store in which every sort order differs from the key order, and some values are larger than a page.
    fn store() -> Store {
        let backend = Backend::new(Arc::new(MemFile::new()));
        let store = Store::restore(backend, &mut NoLeases, RestoreOptions::default());
        let store = store.expect("an empty file");
        for number in 0..KEYS {
            let mut txn = store.write();
            let key = format!("k{:05}", number * 7 % KEYS);
            let size = if number % 400 == 0 { 300 << 10 } else { 10 };
            let value = format!("{:05}{}", number * 11 % KEYS, "v".repeat(size));
            txn.put(key.as_bytes(), value.as_bytes(), 0, &mut NoLeases);
            txn.end();
        }
        store
    }

    /// Reads a range as for a client, and decodes what is sent.
    async fn as_sent(store: &Store, request: &RangeRequest) -> RangeResponse {
        let mut first = EncodedPairs::default();
        let rest = range(store, request, None, Some(&mut first)).await;
        let response = large_range::response(first, rest.expect("a range"), false);
        let (_, message, extensions) = response.expect("a response").into_parts();
        let Some(body) = extensions.get().and_then(LargeRange::take_body) else {
            return message;
        };
        let sent = body.collect().await.expect("no error").to_bytes();
        RangeResponse::decode(sent.slice(PREFIX_BYTES..)).expect("a message")
    }

    #[tokio::test]
    async fn a_compaction_during_a_range_discards_the_encoded_pairs() {
        let store = store();
        let request = RangeRequest {
            key: "k".into(),
            range_end: "l".into(),
            ..RangeRequest::default()
        };
        let compact = async {
            // The first page has a large value, and is encoded before the range yields.
            let mut txn = store.write();
            txn.put(b"k", b"new", 0, &mut NoLeases);
            txn.end();
            store.compact(store.current_revision()).expect("compacted");
        };
        let (sent, ()) = tokio::join!(biased; as_sent(&store, &request), compact);
        assert!(sent == kv::range(&store, &request).expect("one read"));
    }

    #[tokio::test]
    async fn slices_are_together_what_one_read_finds() {
        let store = store();
        let everything = RangeRequest {
            key: "k".into(),
            range_end: "l".into(),
            ..RangeRequest::default()
        };
        for limit in [0, 5, 1_000, 1_001, 1_199, 1_200] {
            for (sort_order, sort_target) in [(0, 0), (1, 0), (2, 0), (0, 3), (1, 4), (2, 2)] {
                for (keys_only, min_mod_revision, revision) in [
                    (false, 0, 0),
                    (true, 0, 0),
                    (false, 600, 0),
                    (false, 0, 900),
                ] {
                    let request = RangeRequest {
                        limit,
                        revision,
                        sort_order,
                        sort_target,
                        keys_only,
                        min_mod_revision,
                        ..everything.clone()
                    };
                    let whole = kv::range(&store, &request).expect("one read");
                    let in_pages = range(&store, &request, None, None).await.expect("slices");
                    assert!(whole == in_pages, "{request:?}");
                    assert!(whole == as_sent(&store, &request).await, "{request:?}");
                }
            }
        }
    }

    #[tokio::test]
    async fn other_calls_have_their_turn_whatever_is_asked_for() {
        let store = store();
        for (limit, sort_order, min_mod_revision) in [(0, 0, 0), (999, 0, 0), (1, 2, 0), (0, 0, 9)]
        {
            let request = RangeRequest {
                key: "k".into(),
                range_end: "l".into(),
                limit,
                sort_order,
                min_mod_revision,
                ..RangeRequest::default()
            };
            let mut turns = 0;
            let others = async {
                loop {
                    turns += 1;
                    tokio::task::yield_now().await;
                }
            };
            tokio::select! {
                biased;
                found = range(&store, &request, None, None) => assert!(found.is_ok()),
                () = others => {}
            }
            assert!(turns >= 9, "{turns} for {request:?}");
        }
    }

    #[tokio::test]
    async fn a_transaction_with_a_large_range_leaves_the_thread_to_other_calls() {
        let store = Arc::new(store());
        for (range_end, leaves) in [("l", true), ("", false)] {
            let range = RangeRequest {
                key: "k00001".into(),
                range_end: range_end.into(),
                ..RangeRequest::default()
            };
            let request = TxnRequest {
                success: vec![RequestOp {
                    request: Some(Operation::RequestRange(range)),
                }],
                ..TxnRequest::default()
            };
            let mut reading = std::pin::pin!(txn(&store, &request));
            let at_once = std::future::poll_fn(|cx| {
                std::task::Poll::Ready(match reading.as_mut().poll(cx) {
                    std::task::Poll::Ready(found) => Some(found),
                    std::task::Poll::Pending => None,
                })
            });
            let at_once = at_once.await;
            assert_eq!(at_once.is_none(), leaves, "{request:?}");
            let found = match at_once {
                Some(found) => found,
                None => reading.await,
            };
            let whole = kv::range_txn(&store, &request).expect("one read");
            assert!(found.expect("found") == whole, "{request:?}");
        }
    }
}
