//! The queue of contenders for a lock or an election: the keys under its name, ordered by create revision.
//!
//! A contender's key is the name, a slash and its lease. The contender with the oldest key is the holder. Each other
//! contender waits for the key just before its own, so that a release wakes one contender and not all.

use bytes::Bytes;
use ferrite_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use ferrite_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use ferrite_proto::etcdserverpb::request_op::Request as Op;
use ferrite_proto::etcdserverpb::response_op::Response as OpResponse;
use ferrite_proto::etcdserverpb::{
    Compare, PutRequest, RangeRequest, RangeResponse, RequestOp, TxnResponse,
};
use ferrite_proto::mvccpb::event::EventType;
use tonic::Status;

use super::internal_client::{InternalClient, WatchUpdate};

/// Returns the prefix of a name's keys.
pub fn prefix(name: &[u8]) -> Bytes {
    [name, b"/"].concat().into()
}

/// Returns the end of the prefix's range: the prefix with its final slash incremented.
pub fn prefix_end(prefix: &[u8]) -> Bytes {
    let mut end = prefix.to_vec();
    if let Some(slash) = end.last_mut() {
        *slash += 1;
    }
    end.into()
}

/// Returns a contender's key.
pub fn key(prefix: &[u8], lease: i64) -> Bytes {
    let sign = if lease < 0 { "-" } else { "" };
    let lease = format!("{sign}{:x}", lease.unsigned_abs());
    [prefix, lease.as_bytes()].concat().into()
}

/// Compares a key's create revision; 0 means that the key does not exist.
pub fn compare_create_revision(key: Bytes, revision: i64) -> Compare {
    Compare {
        result: CompareResult::Equal as i32,
        target: CompareTarget::Create as i32,
        key,
        target_union: Some(TargetUnion::CreateRevision(revision)),
        ..Compare::default()
    }
}

/// Returns a put with a lease, for a transaction.
pub fn put(key: Bytes, value: Bytes, lease: i64) -> RequestOp {
    RequestOp {
        request: Some(Op::RequestPut(PutRequest {
            key,
            value,
            lease,
            ..PutRequest::default()
        })),
    }
}

/// Returns a read of one key, for a transaction.
pub fn get(key: Bytes) -> RequestOp {
    RequestOp {
        request: Some(Op::RequestRange(RangeRequest {
            key,
            ..RangeRequest::default()
        })),
    }
}

/// Returns a request for the holder's key.
pub fn holder(prefix: &Bytes) -> RangeRequest {
    RangeRequest {
        key: prefix.clone(),
        range_end: prefix_end(prefix),
        limit: 1,
        sort_order: SortOrder::Ascend as i32,
        sort_target: SortTarget::Create as i32,
        ..RangeRequest::default()
    }
}

/// Returns the response to the read at this position in a transaction.
pub fn range_response(response: &TxnResponse, index: usize) -> Option<&RangeResponse> {
    match response.responses.get(index)?.response.as_ref()? {
        OpResponse::ResponseRange(range) => Some(range),
        _ => None,
    }
}

/// Waits until no key under the prefix is older than the one created at `own_revision`.
///
/// # Errors
/// Returns the error of a failed read or watch.
pub async fn wait_for_turn(
    client: &InternalClient,
    prefix: &Bytes,
    own_revision: i64,
) -> Result<(), Status> {
    loop {
        let before = client
            .range_with_retry(RangeRequest {
                max_create_revision: own_revision - 1,
                sort_order: SortOrder::Descend as i32,
                keys_only: true,
                ..holder(prefix)
            })
            .await?;
        let Some(last) = before.kvs.first() else {
            return Ok(());
        };
        let revision = before.header.map_or(0, |header| header.revision);
        until_deleted(client, &last.key, revision).await?;
    }
}

/// Waits until the key is deleted at this revision or later. Returns early if the revision was compacted.
async fn until_deleted(client: &InternalClient, key: &[u8], revision: i64) -> Result<(), Status> {
    let mut watcher = client.watch(key, &[], revision).await?;
    loop {
        for update in watcher.next().await? {
            match update {
                WatchUpdate::Compacted => return Ok(()),
                WatchUpdate::Events(_, events) => {
                    if events
                        .iter()
                        .any(|event| event.r#type() == EventType::Delete)
                    {
                        return Ok(());
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lock_keys_have_etcds_format() {
        assert_eq!(prefix(b"a/b"), &b"a/b/"[..]);
        assert_eq!(prefix_end(b"a/b/"), &b"a/b0"[..]);
        assert_eq!(
            key(b"n/", 0x694d_8f1c_0a2b_3c4d),
            &b"n/694d8f1c0a2b3c4d"[..]
        );
        assert_eq!(key(b"n/", -1), &b"n/-1"[..]);
        assert_eq!(key(b"n/", i64::MIN), &b"n/-8000000000000000"[..]);
    }
}
