//! The queue of contenders for a lock or an election: the keys under its name, ordered by create revision.
//!
//! A contender's key is the name, a slash and its lease. The contender with the oldest key is the holder. Each other
//! contender waits for the key just before its own, so that a release wakes one contender and not all.
//!
//! The transaction of [`enter`] needs the rights to read the queue and to write the key. A wait can outlast the token, so waiting
//! and leaving need none. At its turn, the contender's user must still have the right to read the key; otherwise the key is deleted.

use std::pin::Pin;

use bytes::Bytes;
use ferrite_mvcc::RequestError;
use ferrite_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use ferrite_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use ferrite_proto::etcdserverpb::request_op::Request as Op;
use ferrite_proto::etcdserverpb::response_op::Response as OpResponse;
use ferrite_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse, RequestOp,
    ResponseHeader, TxnRequest, TxnResponse,
};
use ferrite_proto::mvccpb::event::EventType;
use tonic::Status;

use super::internal_client::{Disconnect, InternalClient, WatchUpdate};
use super::unexpected_response;
use crate::grpc::status;

/// A contender for a lock or an election.
pub struct Contender {
    /// Its key.
    pub key: Bytes,
    /// Create revision of its key.
    pub revision: i64,
    /// The lease of its key.
    pub lease: i64,
}

impl Contender {
    /// Deletes the key if it still belongs to this contender.
    ///
    /// # Errors
    /// Returns the error of the transaction.
    pub async fn leave(&self, client: &InternalClient) -> Result<Option<ResponseHeader>, Status> {
        Ok(client.txn(self.if_own(self.deletion())).await?.header)
    }

    fn deletion(&self) -> RequestOp {
        RequestOp {
            request: Some(Op::RequestDeleteRange(DeleteRangeRequest {
                key: self.key.clone(),
                ..DeleteRangeRequest::default()
            })),
        }
    }

    /// Returns a transaction that deletes the key unless it is the holder's. An earlier call may have told the client that it
    /// holds the lock.
    fn deletion_unless_first(&self, prefix: &Bytes) -> TxnRequest {
        let is_first = Compare {
            result: CompareResult::Greater as i32,
            range_end: prefix_end(prefix),
            ..compare_create_revision(prefix.clone(), self.revision - 1)
        };
        let unless_first = TxnRequest {
            compare: vec![is_first],
            success: Vec::new(),
            failure: vec![self.deletion()],
        };
        self.if_own(RequestOp {
            request: Some(Op::RequestTxn(unless_first)),
        })
    }

    /// Waits until all older keys are gone. Returns the header of the read that has confirmed its own key, or `None` if that is gone too.
    ///
    /// # Errors
    /// Too many calls wait, or a read or a watch has failed.
    pub async fn wait_until_first(
        &self,
        client: &InternalClient,
        prefix: &Bytes,
        value_bytes: usize,
    ) -> Result<Option<ResponseHeader>, Status> {
        let budget = client.budget();
        let waiter = budget
            .memory()
            .map(|memory| memory.begin_wait(prefix.len() + value_bytes));
        let _waiter = (waiter.transpose()).map_err(|_| no_room_to_wait())?;
        let may_read = client.read_check().await?;
        let client = &client.authorized();
        wait_for_turn(client, prefix, self.revision).await?;
        let own = RangeRequest {
            key: self.key.clone(),
            ..RangeRequest::default()
        };
        let own = client.range_with_retry(own).await?;
        if let Err(denied) = may_read(&self.key) {
            self.leave(client).await?;
            return Err(denied);
        }
        let exists = (own.kvs.first()).is_some_and(|own| own.create_revision == self.revision);
        Ok(exists.then(|| own.header.unwrap_or_default()))
    }

    /// Returns a transaction that executes `op` if the key still belongs to this contender.
    pub fn if_own(&self, op: RequestOp) -> TxnRequest {
        TxnRequest {
            compare: vec![compare_create_revision(self.key.clone(), self.revision)],
            success: vec![op],
            failure: Vec::new(),
        }
    }
}

/// The result of [`enter`].
pub struct Entered {
    /// The contender.
    pub contender: Contender,
    /// Whether it is the holder. It then keeps its key even if the call has ended: the client may have repeated the
    /// call at any member, and been told that it holds the lock.
    pub is_holder: bool,
    /// The value of its key, which an earlier call with the same lease may have put.
    pub value: Bytes,
    /// The header of the transaction.
    pub header: Option<ResponseHeader>,
    /// Whether this call deletes the key at its end even if that is first. A repetition at another member may hold the lock with it,
    /// so this is true only where etcd deletes it too.
    deletes_first: bool,
}

impl Entered {
    /// Runs `work` until the call ends. Unless it succeeds, leaves the queue: the key would take its turn later. A key that
    /// another call may use stays if it is first, unless the lease does not exist.
    ///
    /// `work` is boxed, because each future that passes it on would hold another copy.
    ///
    /// # Errors
    /// Returns the error of `work`, or code Canceled.
    pub async fn or_leave<T>(
        &self,
        client: &InternalClient,
        gone: &mut Disconnect,
        prefix: &Bytes,
        work: Pin<Box<impl Future<Output = Result<T, Status>>>>,
    ) -> Result<T, Status> {
        let done = gone.unless(work).await;
        if let Err(error) = &done {
            let lacks_lease = error
                .message()
                .ends_with(&RequestError::LeaseNotFound.to_string());
            let deletion = match self.deletes_first || lacks_lease {
                true => self.contender.if_own(self.contender.deletion()),
                false => self.contender.deletion_unless_first(prefix),
            };
            // If this fails, the key is deleted when its lease expires.
            let _left = Box::pin(client.authorized().txn(deletion)).await;
        }
        done
    }
}

/// Puts the key of a lease at the end of the queue, unless it is in the queue already.
///
/// # Errors
/// Returns the error of a failed write, or code Canceled.
pub async fn enter(
    client: &InternalClient,
    gone: &mut Disconnect,
    prefix: &Bytes,
    lease: i64,
    value: Bytes,
) -> Result<Entered, Status> {
    if client.budget().memory().is_some_and(|it| !it.may_wait()) {
        gone.unless(refuse_waiter(client, prefix, lease)).await?;
    }
    let lease = gone.unless(Box::pin(client.session_lease(lease))).await?;
    let key = key(prefix, lease);
    let holder = RequestOp {
        request: Some(Op::RequestRange(holder(prefix))),
    };
    let txn = TxnRequest {
        compare: vec![compare_create_revision(key.clone(), 0)],
        success: vec![put(key.clone(), value.clone(), lease), holder.clone()],
        failure: vec![get(key.clone()), holder],
    };
    let answer = client.txn_unless(gone, txn).await?;
    let has_ended = gone.has_happened();
    if has_ended && !answer.succeeded {
        // The key may be that of a repetition which has overtaken this call.
        return Err(status::canceled());
    }
    let own = if answer.succeeded {
        answer.header.map(|header| (header.revision, value))
    } else {
        let own = range_response(&answer, 0).and_then(|own| own.kvs.first());
        own.map(|own| (own.create_revision, own.value.clone()))
    };
    let (Some((revision, value)), Some(holder)) = (own, range_response(&answer, 1)) else {
        return Err(unexpected_response());
    };
    Ok(Entered {
        is_holder: (holder.kvs.first()).is_none_or(|holder| holder.create_revision == revision),
        contender: Contender {
            key,
            revision,
            lease,
        },
        value,
        header: answer.header,
        deletes_first: answer.succeeded && !has_ended && !client.has_authentication(),
    })
}

/// Fails if another lease is first in the queue. That saves the put and the deletion of a contender that finds no room to wait.
async fn refuse_waiter(client: &InternalClient, prefix: &Bytes, lease: i64) -> Result<(), Status> {
    let first = RangeRequest {
        serializable: true,
        keys_only: true,
        ..holder(prefix)
    };
    match client.range(first).await?.kvs.first() {
        Some(first) if first.key != key(prefix, lease) => Err(no_room_to_wait()),
        _ => Ok(()),
    }
}

fn no_room_to_wait() -> Status {
    status::status(&ferrite_node::Error::TooManyRequests)
}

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
fn key(prefix: &[u8], lease: i64) -> Bytes {
    let sign = if lease < 0 { "-" } else { "" };
    let lease = format!("{sign}{:x}", lease.unsigned_abs());
    [prefix, lease.as_bytes()].concat().into()
}

/// Compares a key's create revision; 0 means that the key does not exist.
fn compare_create_revision(key: Bytes, revision: i64) -> Compare {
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
fn get(key: Bytes) -> RequestOp {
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
fn range_response(response: &TxnResponse, index: usize) -> Option<&RangeResponse> {
    match response.responses.get(index)?.response.as_ref()? {
        OpResponse::ResponseRange(range) => Some(range),
        _ => None,
    }
}

/// Waits until no key under the prefix is older than the one created at `own_revision`.
///
/// # Errors
/// Returns the error of a failed read or watch.
async fn wait_for_turn(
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
