//! Leasing: the proxy owns keys and answers reads of them itself (`--experimental-leasing-prefix`).
//!
//! The owner of a key is the proxy that created its leasing key, which is the prefix followed by the key and is
//! attached to the proxy's lease. A read of a key without an owner acquires it; the proxy then answers further reads
//! itself. A write is a transaction that fails if another proxy owns the key. In that case the writer puts `REVOKE`
//! into the leasing key. The owner watches it, drops the key and deletes the leasing key, and the writer tries again.
//! All proxies with the same prefix follow this protocol, including etcd's. Writes that bypass the proxies are not
//! noticed.
//!
//! etcd's proxy has defects that this one must not copy:
//!
//! - A deletion of a range without an end does not revoke the keys in it.
//! - A comparison with the value of a missing key succeeds.
//! - It does not notice the end of a lease that a client has attached to an owned key.
//! - It answers reads for a moment after its ownership has expired.
//! - Concurrent reads during an acquisition can leave an outdated value.
//! - It refuses transactions with more than 64 writes, and with authentication its writes wait for ever.
//! - It repeats a write whose response was lost.
//!
//! Requests with an auth token are answered by members, because only they can check permissions. `table` decides,
//! `local` computes responses, and `maintenance` keeps the ownership valid. This module handles the calls.

mod local;
mod maintenance;
mod table;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use ferrite_client::pb::compare::{CompareResult, CompareTarget, TargetUnion};
use ferrite_client::pb::request_op::Request;
use ferrite_client::pb::response_op::Response;
use ferrite_client::{Client, pb};
use ferrite_proto::mvccpb::KeyValue;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, oneshot, watch};
use tonic::Status;

use crate::call::{self, Caller, Kv, KvFuture, KvRequest, KvResponse, SharedKv};
use crate::kv::writes;
use crate::namespace::Namespace;
use table::{REVOKE, Range, ReadAction, Table};

/// How long to wait for an owner before asking it to revoke the key again.
const REVOKE_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of revocations in one transaction, far below the limit for operations.
const REVOCATIONS: usize = 32;
/// Maximum number of operations in a transaction: the members' default.
const OPERATIONS_MAX: usize = 128;
/// Maximum number of owned keys whose new values a transaction reads back. If there are more, the keys are given up.
const READ_BACK_MAX: usize = 16;

/// State shared by all calls.
struct Shared {
    /// Prefix of the leasing keys, within the clients' namespace.
    prefix: Bytes,
    table: Mutex<Table>,
    /// Calls that wait for the deletion of a leasing key.
    waiting: Mutex<HashMap<Bytes, Vec<oneshot::Sender<()>>>>,
    /// Signals that there are leasing keys to delete.
    release: Notify,
    /// Signals that the session has ended.
    session_ended: Notify,
    /// Becomes true when the first session starts.
    begun: watch::Sender<bool>,
}

impl Shared {
    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock()
    }

    fn waiting(&self) -> MutexGuard<'_, HashMap<Bytes, Vec<oneshot::Sender<()>>>> {
        self.waiting.lock()
    }

    fn leasing_key(&self, key: &[u8]) -> Bytes {
        let mut whole = BytesMut::with_capacity(self.prefix.len() + key.len());
        whole.extend_from_slice(&self.prefix);
        whole.extend_from_slice(key);
        whole.freeze()
    }

    fn drop_ownership(&self) {
        self.table().end_session();
    }

    /// Gives up all keys, so that a new session starts.
    fn end_session(&self) {
        self.drop_ownership();
        self.session_ended.notify_one();
    }

    /// Wakes the calls that wait for the deletion of a leasing key.
    fn wake(&self, key: &[u8]) {
        let all = self.waiting().remove(key).unwrap_or_default();
        for one in all {
            let _gone = one.send(());
        }
    }

    fn wake_all(&self) {
        self.waiting().clear();
    }

    /// Registers for the deletion of a leasing key from now on.
    fn wait_for(self: &Arc<Self>, key: &Bytes) -> DeletionWait {
        let (notify, notified) = oneshot::channel();
        self.waiting().entry(key.clone()).or_default().push(notify);
        DeletionWait {
            shared: Arc::clone(self),
            key: key.clone(),
            notified,
        }
    }
}

/// A wait for the deletion of a leasing key.
struct DeletionWait {
    shared: Arc<Shared>,
    key: Bytes,
    notified: oneshot::Receiver<()>,
}

impl DeletionWait {
    /// Waits until the key is deleted. It may also return early.
    async fn wait(mut self) {
        let _late = tokio::time::timeout(REVOKE_RETRY_INTERVAL, &mut self.notified).await;
    }
}

impl Drop for DeletionWait {
    fn drop(&mut self) {
        self.notified.close();
        let mut waiting = self.shared.waiting();
        if let Some(all) = waiting.get_mut(&self.key) {
            all.retain(|one| !one.is_closed());
            if all.is_empty() {
                waiting.remove(&self.key);
            }
        }
    }
}

/// An acquisition in progress. Dropping it means that the result is unknown.
struct Acquisition<'a> {
    shared: &'a Shared,
    key: Bytes,
    number: u64,
}

impl Acquisition<'_> {
    fn complete(self, header: pb::ResponseHeader, pair: Option<KeyValue>) {
        let mut table = self.shared.table();
        table.acquired(&self.key, self.number, header, pair, Instant::now());
        drop(table);
        self.shared.release.notify_one();
    }
}

impl Drop for Acquisition<'_> {
    fn drop(&mut self) {
        // After a completed acquisition this does nothing.
        let _settled = self
            .shared
            .table()
            .finish_acquisition(&self.key, self.number);
    }
}

/// A write in progress. If it is dropped before it is settled, its effect is unknown and the owned keys in its ranges
/// are given up.
struct PendingWrite<'a> {
    shared: &'a Shared,
    ranges: Vec<Range>,
    settled: bool,
}

impl<'a> PendingWrite<'a> {
    fn begin(shared: &'a Shared, ranges: Vec<Range>) -> Self {
        let ranges = shared.table().begin_write(ranges, Instant::now());
        PendingWrite {
            shared,
            ranges,
            settled: false,
        }
    }

    /// Finishes the write and stores the new values of the owned keys.
    fn settle(mut self, header: pb::ResponseHeader, known: Vec<(Bytes, i64, Option<KeyValue>)>) {
        let now = Instant::now();
        let mut table = self.shared.table();
        for (key, created, pair) in known {
            table.update_owned(&key, created, header, pair, now);
        }
        drop(table);
        self.settled = true;
    }

    /// Finishes a write that changed nothing.
    fn settle_unchanged(mut self) {
        self.settled = true;
    }
}

impl Drop for PendingWrite<'_> {
    fn drop(&mut self) {
        let mut table = self.shared.table();
        if !self.settled {
            table.release_uncertain(&self.ranges, Instant::now());
        }
        table.end_write(&self.ranges);
        drop(table);
        self.shared.release.notify_one();
    }
}

/// A KV service that owns some of the keys.
pub struct LeasingKv {
    kv: SharedKv,
    client: Client,
    shared: Arc<Shared>,
}

/// A comparison that succeeds if each key was created before the revision or does not exist.
fn created_before(key: Bytes, range_end: Bytes, revision: i64) -> pb::Compare {
    pb::Compare {
        result: CompareResult::Less as i32,
        target: CompareTarget::Create as i32,
        key,
        range_end,
        target_union: Some(TargetUnion::CreateRevision(revision)),
    }
}

fn equals(target: CompareTarget, key: Bytes, value: TargetUnion) -> pb::Compare {
    pb::Compare {
        result: CompareResult::Equal as i32,
        target: target as i32,
        key,
        target_union: Some(value),
        ..Default::default()
    }
}

fn operation(request: Request) -> pb::RequestOp {
    pb::RequestOp {
        request: Some(request),
    }
}

fn transaction(compare: Vec<pb::Compare>, success: Vec<pb::RequestOp>) -> pb::TxnRequest {
    pb::TxnRequest {
        compare,
        success,
        failure: Vec::new(),
    }
}

fn get(key: Bytes, keys_only: bool) -> pb::RequestOp {
    let range = pb::RangeRequest {
        key,
        keys_only,
        ..Default::default()
    };
    operation(Request::RequestRange(range))
}

/// The operation that asks an owner to give up a key. The leasing key stays attached to its lease.
fn revocation(key: Bytes) -> pb::RequestOp {
    let put = pb::PutRequest {
        key,
        value: Bytes::from_static(REVOKE),
        ignore_lease: true,
        ..Default::default()
    };
    operation(Request::RequestPut(put))
}

/// The error for a response of another type than the request's.
fn unexpected_response() -> Status {
    Status::internal("the answer is none to what was asked")
}

/// Returns the key-value pairs in one response of a transaction.
fn pairs(response: Option<pb::ResponseOp>) -> Result<Vec<KeyValue>, Status> {
    match response.and_then(|response| response.response) {
        Some(Response::ResponseRange(range)) => Ok(range.kvs),
        _ => Err(unexpected_response()),
    }
}

/// Counts the operations in a transaction as members do for their limit: at each level the compares or the larger
/// branch, plus the largest nested transaction.
fn operation_count(txn: &pb::TxnRequest) -> usize {
    let own = txn
        .compare
        .len()
        .max(txn.success.len())
        .max(txn.failure.len());
    let operations = txn.success.iter().chain(&txn.failure);
    let below = operations.filter_map(|operation| match &operation.request {
        Some(Request::RequestTxn(txn)) => Some(operation_count(txn)),
        _ => None,
    });
    own + below.max().unwrap_or(0)
}

/// Removes duplicates. If more than `most` ranges remain, replaces them by one that covers them all.
fn merge_ranges(mut ranges: Vec<Range>, most: usize) -> Vec<Range> {
    ranges.sort();
    ranges.dedup();
    if ranges.len() <= most.max(1) {
        return ranges;
    }
    let open = ranges.iter().any(|range| range.1[..] == *b"\0");
    let last = ranges.iter().map(|(key, end)| match &end[..] {
        b"" => [key, &b"\0"[..]].concat(),
        end => end.to_vec(),
    });
    let end = match open {
        true => Some(b"\0".to_vec()),
        false => last.max(),
    };
    let first = ranges.first().map(|range| range.0.clone());
    first
        .zip(end)
        .map(|(first, end)| (first, end.into()))
        .into_iter()
        .collect()
}

impl LeasingKv {
    /// Creates the layer in front of `kv`, which shows the keys of the namespace `names`. As in etcd, waits until the
    /// first session has started.
    pub async fn start(client: Client, kv: SharedKv, names: &Namespace, prefix: &str) -> Self {
        let shared = Arc::new(Shared {
            prefix: Bytes::copy_from_slice(prefix.as_bytes()),
            table: Mutex::new(Table::new(prefix.as_bytes())),
            waiting: Mutex::default(),
            release: Notify::new(),
            session_ended: Notify::new(),
            begun: watch::Sender::new(false),
        });
        let below = names.nested(prefix.as_bytes());
        let mut begun = shared.begun.subscribe();
        tokio::spawn(maintenance::watch_leasing_keys(
            Arc::clone(&shared),
            client.clone(),
            below,
        ));
        tokio::spawn(maintenance::sessions(Arc::clone(&shared), client.clone()));
        tokio::spawn(maintenance::release(Arc::clone(&shared), Arc::clone(&kv)));
        // Cannot fail: `shared` contains the sender.
        let _begun = begun.wait_for(|begun| *begun).await.map(drop);
        LeasingKv { kv, client, shared }
    }

    /// Gives up all owned keys.
    pub async fn release_all(&self) {
        maintenance::release_all(&self.shared, &self.client).await;
    }

    async fn read(
        &self,
        caller: &Caller,
        request: pb::RangeRequest,
    ) -> Result<pb::RangeResponse, Status> {
        if !caller.token().is_empty() || !local::is_simple(&request) {
            return call::range(&*self.kv, caller, request).await;
        }
        let found = self.shared.table().read(&request, Instant::now());
        match found {
            ReadAction::Answer(answer) => Ok(answer),
            ReadAction::Forward => call::range(&*self.kv, caller, request).await,
            ReadAction::Acquire(lease, number) => {
                match self.acquire(caller, &request, lease, number).await {
                    Ok(answer) => Ok(answer),
                    // The caller may be allowed to read the key even if the proxy cannot own it.
                    Err(status) => {
                        if maintenance::ends_session(&status) {
                            self.shared.end_session();
                        }
                        call::range(&*self.kv, caller, request).await
                    }
                }
            }
        }
    }

    /// Reads a key. In the same transaction, creates its leasing key if it has none and the key is not attached to a
    /// lease.
    async fn acquire(
        &self,
        caller: &Caller,
        request: &pb::RangeRequest,
        lease: i64,
        number: u64,
    ) -> Result<pb::RangeResponse, Status> {
        let acquisition = Acquisition {
            shared: &self.shared,
            key: request.key.clone(),
            number,
        };
        let key = request.key.clone();
        let leasing = self.shared.leasing_key(&key);
        let own = pb::PutRequest {
            key: leasing.clone(),
            lease,
            ..Default::default()
        };
        let txn = pb::TxnRequest {
            compare: vec![
                equals(
                    CompareTarget::Create,
                    leasing.clone(),
                    TargetUnion::CreateRevision(0),
                ),
                equals(CompareTarget::Lease, key.clone(), TargetUnion::Lease(0)),
            ],
            success: vec![get(key.clone(), false), operation(Request::RequestPut(own))],
            failure: vec![get(key.clone(), false), get(leasing, false)],
        };
        let answer = call::txn(&*self.kv, caller, txn).await?;
        let header = answer.header.unwrap_or_default();
        let mut responses = answer.responses.into_iter();
        let pair = pairs(responses.next())?.into_iter().next();
        let shown = local::answer(request, header, pair.as_ref());
        if answer.succeeded {
            acquisition.complete(header, pair);
            return Ok(shown);
        }
        // The leasing key belongs to this proxy, which no longer tracks it. Delete it: writes since its creation may
        // have been missed.
        let found = pairs(responses.next())?.into_iter().next();
        if let Some(found) = found.filter(|found| found.lease == lease) {
            self.shared.table().release(&key, found.create_revision);
            self.shared.release.notify_one();
        }
        Ok(shown)
    }

    /// Runs an operation that writes a single key, in a transaction of its own.
    async fn write_key(
        &self,
        caller: &Caller,
        key: &Bytes,
        request: Request,
    ) -> Result<(Response, pb::ResponseHeader), Status> {
        let leasing = self.shared.leasing_key(key);
        loop {
            let write = PendingWrite::begin(&self.shared, vec![(key.clone(), Bytes::new())]);
            let created = self.shared.table().created(key);
            let waiting = self.shared.wait_for(key);
            let mut success = vec![operation(request.clone())];
            let read_back = created != 0 && caller.token().is_empty();
            if read_back {
                success.push(get(key.clone(), true));
            }
            let txn = pb::TxnRequest {
                compare: vec![created_before(leasing.clone(), Bytes::new(), created + 1)],
                success,
                failure: vec![revocation(leasing.clone())],
            };
            let answer = call::txn(&*self.kv, caller, txn).await?;
            if !answer.succeeded {
                // Another proxy owns the key. If this proxy considered itself the owner, dropping `write` gives up
                // the key.
                if created == 0 {
                    write.settle_unchanged();
                } else {
                    drop(write);
                }
                waiting.wait().await;
                continue;
            }
            let header = answer.header.unwrap_or_default();
            let mut responses = answer.responses.into_iter();
            let first = responses.next().and_then(|response| response.response);
            let first = first.ok_or_else(unexpected_response)?;
            let mut known = Vec::new();
            if created != 0 && !read_back {
                // Dropping `write` gives up the key, because its new value was not read back.
                drop(write);
                return Ok((first, header));
            }
            if read_back {
                let pair = pairs(responses.next())?.into_iter().next();
                let value = match &request {
                    Request::RequestPut(put) if !put.ignore_value => Some(put.value.clone()),
                    _ => None,
                };
                match (pair, value) {
                    (Some(pair), Some(value)) => {
                        known.push((key.clone(), created, Some(KeyValue { value, ..pair })));
                    }
                    (None, _) => known.push((key.clone(), created, None)),
                    // The put kept the old value, which was not read back. Give up the key.
                    (Some(_), None) => {
                        drop(write);
                        return Ok((first, header));
                    }
                }
            }
            write.settle(header, known);
            return Ok((first, header));
        }
    }

    /// Runs an operation that may write several keys or ranges.
    async fn write_ranges(
        &self,
        caller: &Caller,
        ranges: Vec<Range>,
        request: Request,
        operations: usize,
    ) -> Result<(Response, pb::ResponseHeader), Status> {
        // Each comparison counts as an operation. If there are too many, compare one range instead of single keys.
        let room = OPERATIONS_MAX.saturating_sub(operations);
        let ranges = merge_ranges(ranges, room);
        loop {
            let write = PendingWrite::begin(&self.shared, ranges.clone());
            let mut compare = Vec::with_capacity(ranges.len());
            let mut others = Vec::new();
            for range in &ranges {
                let leasing = self.shared.leasing_key(&range.0);
                if range.1.is_empty() {
                    let created = self.shared.table().created(&range.0);
                    compare.push(created_before(leasing, Bytes::new(), created + 1));
                    continue;
                }
                let end = self.leasing_end(&range.1);
                let found = self.survey(caller, leasing.clone(), end.clone()).await?;
                compare.push(created_before(leasing, end, found.newest + 1));
                others.extend(found.others);
            }
            if !others.is_empty() {
                write.settle_unchanged();
                self.revoke(caller, &others).await?;
                continue;
            }
            let owned = self.shared.table().owned_in(&write.ranges);
            let mut success = vec![operation(request.clone())];
            let deletes = matches!(request, Request::RequestDeleteRange(_));
            let read_back = !deletes
                && caller.token().is_empty()
                && owned.len() < compare.len().max(READ_BACK_MAX).min(room);
            if read_back {
                success.extend(owned.iter().map(|(key, _)| get(key.clone(), false)));
            }
            let txn = transaction(compare, success);
            let answer = call::txn(&*self.kv, caller, txn).await?;
            if !answer.succeeded {
                write.settle_unchanged();
                let mut others = Vec::new();
                for range in ranges.iter().filter(|range| range.1.is_empty()) {
                    let leasing = self.shared.leasing_key(&range.0);
                    let found = self.survey(caller, leasing, Bytes::new()).await?;
                    others.extend(found.others);
                }
                self.revoke(caller, &others).await?;
                continue;
            }
            let header = answer.header.unwrap_or_default();
            let mut responses = answer.responses.into_iter();
            let first = responses.next().and_then(|response| response.response);
            let first = first.ok_or_else(unexpected_response)?;
            if !deletes && !read_back && !owned.is_empty() {
                // The new values were not read back, so dropping `write` gives up the owned keys.
                drop(write);
                return Ok((first, header));
            }
            let mut known = Vec::with_capacity(owned.len());
            for (key, created) in owned {
                let pair = match deletes {
                    true => None,
                    false => pairs(responses.next())?.into_iter().next(),
                };
                known.push((key, created, pair));
            }
            write.settle(header, known);
            return Ok((first, header));
        }
    }

    /// Returns the range end of the leasing keys for a range end of keys.
    fn leasing_end(&self, end: &[u8]) -> Bytes {
        match end {
            // A range without an end includes all leasing keys of the prefix.
            b"\0" => Namespace::from_bytes(&self.shared.prefix).range_end(end),
            end => self.shared.leasing_key(end),
        }
    }

    /// Reads the leasing keys in a range of leasing keys.
    async fn survey(
        &self,
        caller: &Caller,
        key: Bytes,
        range_end: Bytes,
    ) -> Result<Survey, Status> {
        let request = pb::RangeRequest {
            key,
            range_end,
            keys_only: true,
            ..Default::default()
        };
        let answer = call::range(&*self.kv, caller, request).await?;
        let now = Instant::now();
        let mut table = self.shared.table();
        let mut found = Survey::default();
        for pair in answer.kvs {
            let key = pair
                .key
                .slice(self.shared.prefix.len().min(pair.key.len())..);
            if table.is_owned_since(&key, pair.create_revision, now) {
                found.newest = found.newest.max(pair.create_revision);
            } else {
                found.others.push((key, pair.create_revision));
            }
        }
        Ok(found)
    }

    /// Asks the owners to give up these keys, and waits until they may have done so.
    async fn revoke(&self, caller: &Caller, others: &[(Bytes, i64)]) -> Result<(), Status> {
        for some in others.chunks(REVOCATIONS) {
            let waiting: Vec<DeletionWait> = some
                .iter()
                .map(|(key, _)| self.shared.wait_for(key))
                .collect();
            let each = some.iter().map(|(key, created)| {
                let key = self.shared.leasing_key(key);
                let still = equals(
                    CompareTarget::Create,
                    key.clone(),
                    TargetUnion::CreateRevision(*created),
                );
                operation(Request::RequestTxn(transaction(
                    vec![still],
                    vec![revocation(key)],
                )))
            });
            let txn = transaction(Vec::new(), each.collect());
            call::txn(&*self.kv, caller, txn).await?;
            let all = async {
                for one in waiting {
                    one.wait().await;
                }
            };
            let _late = tokio::time::timeout(REVOKE_RETRY_INTERVAL, all).await;
        }
        Ok(())
    }

    async fn put(
        &self,
        caller: &Caller,
        request: pb::PutRequest,
    ) -> Result<pb::PutResponse, Status> {
        let key = request.key.clone();
        let (response, header) = self
            .write_key(caller, &key, Request::RequestPut(request))
            .await?;
        match response {
            Response::ResponsePut(mut answer) => {
                answer.header = Some(header);
                Ok(answer)
            }
            _ => Err(unexpected_response()),
        }
    }

    async fn delete(
        &self,
        caller: &Caller,
        request: pb::DeleteRangeRequest,
    ) -> Result<pb::DeleteRangeResponse, Status> {
        let range = (request.key.clone(), request.range_end.clone());
        let operation = Request::RequestDeleteRange(request);
        let (response, header) = match range.1.is_empty() {
            true => self.write_key(caller, &range.0, operation).await?,
            false => self.write_ranges(caller, vec![range], operation, 1).await?,
        };
        match response {
            Response::ResponseDeleteRange(mut answer) => {
                answer.header = Some(header);
                Ok(answer)
            }
            _ => Err(unexpected_response()),
        }
    }

    async fn txn(
        &self,
        caller: &Caller,
        request: pb::TxnRequest,
    ) -> Result<pb::TxnResponse, Status> {
        let mut ranges = Vec::new();
        writes(&request.success, &mut ranges);
        writes(&request.failure, &mut ranges);
        if ranges.is_empty() {
            let known = match caller.token().is_empty() {
                true => self.shared.table().transact(&request, Instant::now()),
                false => None,
            };
            return match known {
                Some(answer) => Ok(answer),
                None => call::txn(&*self.kv, caller, request).await,
            };
        }
        let operations = operation_count(&request);
        let operation = Request::RequestTxn(request);
        let (response, header) = self
            .write_ranges(caller, ranges, operation, operations)
            .await?;
        match response {
            Response::ResponseTxn(mut answer) => {
                answer.header = Some(header);
                Ok(answer)
            }
            _ => Err(unexpected_response()),
        }
    }
}

/// The leasing keys in a range.
#[derive(Debug, Default)]
struct Survey {
    /// The newest create revision among the leasing keys of this proxy.
    newest: i64,
    /// Keys of other proxies, with the create revision of their leasing keys.
    others: Vec<(Bytes, i64)>,
}

impl Kv for LeasingKv {
    fn call<'a>(&'a self, caller: &'a Caller, request: KvRequest) -> KvFuture<'a, KvResponse> {
        Box::pin(async move {
            match request {
                KvRequest::Range(request) => {
                    self.read(caller, request).await.map(KvResponse::Range)
                }
                KvRequest::Put(request) => self.put(caller, request).await.map(KvResponse::Put),
                KvRequest::Delete(request) => {
                    self.delete(caller, request).await.map(KvResponse::Delete)
                }
                KvRequest::Txn(request) => self.txn(caller, request).await.map(KvResponse::Txn),
                KvRequest::Compact(_) => self.kv.call(caller, request).await,
            }
        })
    }
}
