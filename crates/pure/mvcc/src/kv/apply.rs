//! Executes the requests in the log, and read-only transactions.
//!
//! Execution is deterministic: the compares and checks of a transaction only depend on the replicated state before
//! it. After they succeed, all operations are executed and none can fail. `compacted` is the logical revision, which
//! is the same on all members, not the progress of removing old revisions.

use std::cell::Cell;
use std::cmp::Ordering;

use bytes::Bytes;
use ferrite_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use ferrite_proto::etcdserverpb::request_op::Request;
use ferrite_proto::etcdserverpb::response_op::Response;
use ferrite_proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, Compare, DeleteRangeRequest, DeleteRangeResponse,
    PutRequest, PutResponse, RangeRequest, RangeResponse, RequestOp, ResponseHeader, ResponseOp,
    TxnRequest, TxnResponse,
};
use ferrite_proto::mvccpb::KeyValue;

use super::deferred::{Deferred, INLINE_BYTES};
use super::range::retry_if_compacted;
use super::selection::Selection;
use super::{RequestError, header};
use crate::error::Error;
use crate::key_range::KeyRange;
use crate::range::{RangeOptions, RangeResult, ReadPoint};
use crate::store::{LeaseAttachments, Store};
use crate::write::{Changes, WriteTxn};

/// Executes a put. A large previous pair goes to `deferred`.
///
/// # Errors
/// The lease or, with `ignore_*`, the key does not exist, or the database is damaged.
pub fn apply_put(
    store: &Store,
    put: &PutRequest,
    leases: &mut dyn LeaseAttachments,
    deferred: &mut Deferred,
) -> Result<(PutResponse, Changes), RequestError> {
    check_lease(put, leases)?;
    let mut txn = store.write();
    let previous = previous_of(&txn, put)?;
    if needs_key(put) && previous.is_none() {
        return Err(RequestError::KeyNotFound);
    }
    let response = execute_put(&mut txn, put, previous, leases, Some(deferred))?;
    Ok((response, txn.end()))
}

/// Executes a delete. Many previous pairs go to `deferred`.
///
/// # Errors
/// The database is damaged.
pub fn apply_delete_range(
    store: &Store,
    delete: &DeleteRangeRequest,
    leases: &mut dyn LeaseAttachments,
    deferred: &mut Deferred,
) -> Result<(DeleteRangeResponse, Changes), RequestError> {
    let mut txn = store.write();
    let response = execute_delete(&mut txn, delete, leases, Some(deferred))?;
    Ok((response, txn.end()))
}

/// Executes a transaction. Many pairs of its response go to `deferred`. Without it, ranges are checked but not read, and
/// puts and deletes return no pairs: no client of this member waits for the response.
///
/// # Errors
/// A check of a selected branch fails, and nothing is changed; or the database is damaged.
pub fn apply_txn(
    store: &Store,
    request: &TxnRequest,
    leases: &mut dyn LeaseAttachments,
    deferred: Option<&mut Deferred>,
) -> Result<(TxnResponse, Changes), RequestError> {
    let mut txn = store.write();
    let before = &mut |key: &[u8], end: &[u8], options| txn.range(key, end, options);
    let plan = plan(request, txn.read_point(), before)?;
    check_plan(&plan, store.bounds(), leases, before)?;
    txn.count_compares();
    let mut response = execute_plan(&mut txn, &plan, leases, deferred)?;
    let changes = txn.end();
    response.header = header(changes.revision);
    Ok((response, changes))
}

/// Executes a read-only transaction at the current revision. Many pairs of its response go to `deferred`.
///
/// # Errors
/// The revision of a range is compacted or in the future, the database is damaged, or the transaction is not
/// read-only, which is reported as an empty operation.
pub fn range_txn(
    store: &Store,
    request: &TxnRequest,
    deferred: &mut Deferred,
) -> Result<TxnResponse, RequestError> {
    let empty = deferred.clone();
    retry_if_compacted(store, 0, || {
        deferred.clone_from(&empty);
        range_txn_once(store, request, deferred)
    })
}

fn range_txn_once(
    store: &Store,
    request: &TxnRequest,
    deferred: &mut Deferred,
) -> Result<TxnResponse, RequestError> {
    let (compacted, current) = store.bounds();
    let at = ReadPoint {
        store,
        current,
        changes: 0,
    };
    let reads = Cell::new(0);
    let read = &mut |key: &[u8], end: &[u8], options: RangeOptions| {
        store.counters.ranges.inc();
        reads.set(reads.get() + 1);
        store.range_at(KeyRange::new(key, end), options, Some(current))
    };
    let plan = plan(request, at, read)?;
    let mut responses = Vec::with_capacity(plan.ops.len());
    for op in &plan.ops {
        let PlannedOp::Range(range) = op else {
            return Err(RequestError::KeyNotFound);
        };
        check_revision(range, compacted, current)?;
        let response = deferred.range(at, range, |options| {
            read(&range.key, &range.range_end, options)
        })?;
        responses.push(ResponseOp {
            response: Some(Response::ResponseRange(response)),
        });
    }
    if reads.get() > 1 {
        store.counters.txns.inc();
    }
    Ok(TxnResponse {
        header: header(current),
        succeeded: plan.succeeded,
        responses,
    })
}

/// Sets the compacted revision. [`compaction_step`](crate::Store::compaction_step) removes the old revisions later.
///
/// # Errors
/// The revision is already compacted or in the future.
pub fn compact(
    store: &Store,
    request: &CompactionRequest,
) -> Result<CompactionResponse, RequestError> {
    store.compact(request.revision)?;
    // etcd reads a key here to get the current revision, so count a range for equal metrics.
    store.counters.ranges.inc();
    Ok(CompactionResponse {
        header: header(store.current_revision()),
    })
}

/// Whether a transaction contains only ranges, so that it does not need the log.
pub fn is_txn_readonly(txn: &TxnRequest) -> bool {
    all_ranges(txn, |_| true)
}

/// Whether a transaction contains only serializable ranges, so that any member can answer it alone.
/// A comparison has no such option, so a transaction without a range is linearizable.
pub fn is_txn_serializable(txn: &TxnRequest) -> bool {
    !(txn.success.is_empty() && txn.failure.is_empty())
        && all_ranges(txn, |range| range.serializable)
}

fn all_ranges(txn: &TxnRequest, check: impl Fn(&RangeRequest) -> bool) -> bool {
    txn.success.iter().chain(&txn.failure).all(|op| {
        let Some(Request::RequestRange(range)) = &op.request else {
            return false;
        };
        check(range)
    })
}

/// Reads the state before a transaction.
type Read<'r> = dyn FnMut(&[u8], &[u8], RangeOptions) -> Result<RangeResult, Error> + 'r;

/// A transaction whose compares are evaluated: the operations of the selected branches.
struct Plan<'a> {
    succeeded: bool,
    ops: Vec<PlannedOp<'a>>,
}

enum PlannedOp<'a> {
    Range(&'a RangeRequest),
    Put(&'a PutRequest),
    Delete(&'a DeleteRangeRequest),
    Txn(Plan<'a>),
    Empty,
}

/// Evaluates all compares, including nested ones, on the state before the transaction.
fn plan<'a>(
    txn: &'a TxnRequest,
    at: ReadPoint<'_>,
    read: &mut Read<'_>,
) -> Result<Plan<'a>, RequestError> {
    let mut succeeded = true;
    for compare in &txn.compare {
        if !holds(compare, at, read)? {
            succeeded = false;
            break;
        }
    }
    let branch: &[RequestOp] = if succeeded {
        &txn.success
    } else {
        &txn.failure
    };
    let mut ops = Vec::with_capacity(branch.len());
    for op in branch {
        ops.push(match &op.request {
            Some(Request::RequestRange(range)) => PlannedOp::Range(range),
            Some(Request::RequestPut(put)) => PlannedOp::Put(put),
            Some(Request::RequestDeleteRange(delete)) => PlannedOp::Delete(delete),
            Some(Request::RequestTxn(nested)) => PlannedOp::Txn(plan(nested, at, read)?),
            None => PlannedOp::Empty,
        });
    }
    Ok(Plan { succeeded, ops })
}

fn holds(compare: &Compare, at: ReadPoint<'_>, read: &mut Read<'_>) -> Result<bool, RequestError> {
    let target = CompareTarget::try_from(compare.target).ok();
    let all_hold = |pairs: &[KeyValue]| pairs.iter().all(|kv| holds_for(compare, target, kv));
    // Only the value is not in the index.
    let keys_only = target != Some(CompareTarget::Value);
    let options = RangeOptions {
        keys_only,
        short_bytes_max: (!compare.range_end.is_empty()).then_some(INLINE_BYTES),
        ..RangeOptions::default()
    };
    let found = read(&compare.key, &compare.range_end, options)?;
    if found.is_long {
        let store = at.store;
        let range = RangeRequest {
            keys_only,
            ..range_of(&compare.key, &compare.range_end)
        };
        let (_, mut pairs) = Selection::begin_at(at, &range)?.run(store)?;
        if pairs.count() > 0 {
            while let Some(page) = pairs.next_decoded(store)? {
                if !all_hold(&page) {
                    return Ok(false);
                }
            }
            return Ok(true);
        }
    }
    if found.kvs.is_empty() {
        // A missing key has no value, so every compare with a value fails.
        return Ok(target != Some(CompareTarget::Value) && all_hold(&[KeyValue::default()]));
    }
    Ok(all_hold(&found.kvs))
}

/// Evaluates a compare. As in etcd, a union field that does not match the target counts as zero, an unknown target as
/// equal, and an unknown result as true.
fn holds_for(compare: &Compare, target: Option<CompareTarget>, kv: &KeyValue) -> bool {
    let union = compare.target_union.as_ref();
    let order = match target {
        Some(CompareTarget::Value) => {
            let value: &[u8] = match union {
                Some(TargetUnion::Value(value)) => value,
                _ => &[],
            };
            kv.value[..].cmp(value)
        }
        Some(CompareTarget::Create) => kv.create_revision.cmp(&match union {
            Some(&TargetUnion::CreateRevision(revision)) => revision,
            _ => 0,
        }),
        Some(CompareTarget::Mod) => kv.mod_revision.cmp(&match union {
            Some(&TargetUnion::ModRevision(revision)) => revision,
            _ => 0,
        }),
        Some(CompareTarget::Version) => kv.version.cmp(&match union {
            Some(&TargetUnion::Version(version)) => version,
            _ => 0,
        }),
        Some(CompareTarget::Lease) => kv.lease.cmp(&match union {
            Some(&TargetUnion::Lease(lease)) => lease,
            _ => 0,
        }),
        None => Ordering::Equal,
    };
    match CompareResult::try_from(compare.result) {
        Ok(CompareResult::Equal) => order.is_eq(),
        Ok(CompareResult::NotEqual) => order.is_ne(),
        Ok(CompareResult::Greater) => order.is_gt(),
        Ok(CompareResult::Less) => order.is_lt(),
        Err(_) => true,
    }
}

/// Checks the operations of the selected branches on the state before the transaction.
fn check_plan(
    plan: &Plan<'_>,
    (compacted, current): (i64, i64),
    leases: &dyn LeaseAttachments,
    read: &mut Read<'_>,
) -> Result<(), RequestError> {
    for op in &plan.ops {
        match op {
            PlannedOp::Range(range) => check_revision(range, compacted, current)?,
            PlannedOp::Put(put) => {
                check_lease(put, leases)?;
                // A value that the put keeps is read too, so that damage shows before the first change.
                let options = RangeOptions {
                    keys_only: !put.ignore_value,
                    ..RangeOptions::default()
                };
                if needs_key(put) && read(&put.key, &[], options)?.count == 0 {
                    return Err(RequestError::KeyNotFound);
                }
            }
            PlannedOp::Txn(nested) => check_plan(nested, (compacted, current), leases, read)?,
            PlannedOp::Delete(_) | PlannedOp::Empty => {}
        }
    }
    Ok(())
}

fn check_revision(range: &RangeRequest, compacted: i64, current: i64) -> Result<(), RequestError> {
    if range.revision == 0 {
        Ok(())
    } else if range.revision > current {
        Err(RequestError::FutureRevision)
    } else if range.revision < compacted {
        Err(RequestError::Compacted)
    } else {
        Ok(())
    }
}

fn execute_plan(
    txn: &mut WriteTxn<'_>,
    plan: &Plan<'_>,
    leases: &mut dyn LeaseAttachments,
    mut deferred: Option<&mut Deferred>,
) -> Result<TxnResponse, RequestError> {
    let mut responses = Vec::with_capacity(plan.ops.len());
    for op in &plan.ops {
        let response = match op {
            PlannedOp::Range(range) => Some(Response::ResponseRange(match &mut deferred {
                Some(deferred) => execute_range(txn, range, deferred)?,
                None => RangeResponse {
                    header: header(txn.revision()),
                    ..RangeResponse::default()
                },
            })),
            PlannedOp::Put(put) => {
                let previous = previous_of(txn, put)?;
                let response = execute_put(txn, put, previous, leases, deferred.as_deref_mut())?;
                Some(Response::ResponsePut(response))
            }
            PlannedOp::Delete(delete) => Some(Response::ResponseDeleteRange(execute_delete(
                txn,
                delete,
                leases,
                deferred.as_deref_mut(),
            )?)),
            PlannedOp::Txn(nested) => Some(Response::ResponseTxn(execute_plan(
                txn,
                nested,
                leases,
                deferred.as_deref_mut(),
            )?)),
            PlannedOp::Empty => None,
        };
        responses.push(ResponseOp { response });
    }
    Ok(TxnResponse {
        // As in etcd, a nested response has an empty header. The revision of the outer one is set at the end.
        header: Some(ResponseHeader::default()),
        succeeded: plan.succeeded,
        responses,
    })
}

fn execute_range(
    txn: &WriteTxn<'_>,
    range: &RangeRequest,
    deferred: &mut Deferred,
) -> Result<RangeResponse, RequestError> {
    let read = deferred.range(txn.read_point(), range, |options| {
        txn.range(&range.key, &range.range_end, options)
    });
    deferred.despite_damage(read)
}

fn range_of(key: &Bytes, range_end: &Bytes) -> RangeRequest {
    RangeRequest {
        key: key.clone(),
        range_end: range_end.clone(),
        ..RangeRequest::default()
    }
}

fn needs_key(put: &PutRequest) -> bool {
    put.ignore_value || put.ignore_lease
}

fn check_lease(put: &PutRequest, leases: &dyn LeaseAttachments) -> Result<(), RequestError> {
    if put.lease != 0 && !leases.exists(put.lease) {
        return Err(RequestError::LeaseNotFound);
    }
    Ok(())
}

/// Reads the previous pair of a put, without its value unless the put keeps that. The metrics count this read for
/// `prev_kv` too, as etcd's do on every member.
fn previous_of(txn: &WriteTxn<'_>, put: &PutRequest) -> Result<Option<KeyValue>, RequestError> {
    if !needs_key(put) && !put.prev_kv {
        return Ok(None);
    }
    let options = RangeOptions {
        keys_only: !put.ignore_value,
        ..RangeOptions::default()
    };
    Ok(txn.range(&put.key, &[], options)?.kvs.pop())
}

/// Executes a put. With `ignore_*`, the key existed before the transaction. The transaction itself may have deleted
/// it in the cases that the duplicate key check misses; value and lease are then empty.
fn execute_put(
    txn: &mut WriteTxn<'_>,
    put: &PutRequest,
    previous: Option<KeyValue>,
    leases: &mut dyn LeaseAttachments,
    deferred: Option<&mut Deferred>,
) -> Result<PutResponse, RequestError> {
    let value = match &previous {
        Some(previous) if put.ignore_value => previous.value.clone(),
        None if put.ignore_value => Bytes::new(),
        _ => put.value.clone(),
    };
    let lease = match &previous {
        Some(previous) if put.ignore_lease => previous.lease,
        None if put.ignore_lease => 0,
        _ => put.lease,
    };
    let mut prev_kv = None;
    match deferred {
        Some(deferred) if put.prev_kv && previous.is_some() => {
            let at = txn.read_point();
            let read = deferred.range(at, &range_of(&put.key, &Bytes::new()), |options| {
                at.store
                    .range_at(KeyRange::Key(&put.key), options, Some(at.current))
            });
            prev_kv = deferred.despite_damage(read)?.kvs.pop();
        }
        Some(deferred) => deferred.skip(),
        None => {}
    }
    let revision = txn.put(&put.key, &value, lease, leases);
    Ok(PutResponse {
        header: header(revision),
        prev_kv,
    })
}

fn execute_delete(
    txn: &mut WriteTxn<'_>,
    delete: &DeleteRangeRequest,
    leases: &mut dyn LeaseAttachments,
    deferred: Option<&mut Deferred>,
) -> Result<DeleteRangeResponse, RequestError> {
    let mut prev_kvs = Vec::new();
    match deferred {
        Some(deferred) if delete.prev_kv => {
            let range = range_of(&delete.key, &delete.range_end);
            prev_kvs = execute_range(txn, &range, deferred)?.kvs;
        }
        Some(deferred) => deferred.skip(),
        None => {}
    }
    let deleted = txn.delete_range(&delete.key, &delete.range_end, leases);
    Ok(DeleteRangeResponse {
        header: header(txn.revision()),
        deleted,
        prev_kvs,
    })
}
