//! Validates requests before they are proposed.

use std::collections::{BTreeMap, BTreeSet};

use ferrite_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use ferrite_proto::etcdserverpb::request_op::Request;
use ferrite_proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};

use super::RequestError;
use super::plan::Plan;

/// Checks a range.
///
/// # Errors
/// The key is empty, or a sort option is unknown.
pub fn check_range(range: &RangeRequest) -> Result<(), RequestError> {
    if range.key.is_empty() {
        return Err(RequestError::EmptyKey);
    }
    if SortOrder::try_from(range.sort_order).is_err()
        || SortTarget::try_from(range.sort_target).is_err()
    {
        return Err(RequestError::InvalidSortOption);
    }
    Ok(())
}

/// Checks a streamed range.
///
/// # Errors
/// The same as for [`check_range`], and for sort orders and filters that a stream does not support.
pub fn check_range_stream(range: &RangeRequest) -> Result<(), RequestError> {
    check_range(range)?;
    let plan = Plan::of(range);
    if !plan.has_default_order {
        return Err(RequestError::StreamSort);
    }
    if plan.is_filtered() {
        return Err(RequestError::StreamFilter);
    }
    Ok(())
}

/// Checks a put.
///
/// # Errors
/// The key is empty, or the request has a value or lease that it also tells to ignore.
pub fn check_put(put: &PutRequest) -> Result<(), RequestError> {
    if put.key.is_empty() {
        return Err(RequestError::EmptyKey);
    }
    if put.ignore_value && !put.value.is_empty() {
        return Err(RequestError::ValueProvided);
    }
    if put.ignore_lease && put.lease != 0 {
        return Err(RequestError::LeaseProvided);
    }
    Ok(())
}

/// Checks a delete.
///
/// # Errors
/// The key is empty.
pub fn check_delete(delete: &DeleteRangeRequest) -> Result<(), RequestError> {
    if delete.key.is_empty() {
        return Err(RequestError::EmptyKey);
    }
    Ok(())
}

/// Checks a transaction including nested ones. `max_txn_ops` limits the compares and the operations of each branch. A
/// nested transaction may use what its parent leaves of this limit. No branch may write a key twice.
///
/// # Errors
/// The first error found.
pub fn check_txn(txn: &TxnRequest, max_txn_ops: usize) -> Result<(), RequestError> {
    check_level(txn, max_txn_ops)?;
    for branch in [&txn.success, &txn.failure] {
        if can_write_twice(branch) {
            writes(branch)?;
            check_open_deletes(branch, None)?;
        }
    }
    Ok(())
}

/// Whether a branch has several operations, or a nested transaction that may have several.
fn can_write_twice(branch: &[RequestOp]) -> bool {
    match branch {
        [] => false,
        [op] => matches!(op.request, Some(Request::RequestTxn(_))),
        _ => true,
    }
}

/// Refuses a put that keeps the value or the lease of a key which an earlier delete without an upper bound covers. [`writes`]
/// misses such a delete, as etcd does, and each member of etcd then panics at the put.
///
/// `deleted_from` is the first key that such deletes cover before these operations. Returns that key after them.
fn check_open_deletes<'a>(
    ops: &'a [RequestOp],
    mut deleted_from: Option<&'a [u8]>,
) -> Result<Option<&'a [u8]>, RequestError> {
    let first = |keys: [Option<&'a [u8]>; 2]| keys.into_iter().flatten().min();
    for op in ops {
        match &op.request {
            Some(Request::RequestDeleteRange(delete)) if delete.range_end[..] == [0] => {
                deleted_from = first([deleted_from, Some(&delete.key)]);
            }
            Some(Request::RequestPut(put))
                if (put.ignore_value || put.ignore_lease)
                    && deleted_from.is_some_and(|from| from <= &put.key[..]) =>
            {
                return Err(RequestError::DuplicateKey);
            }
            Some(Request::RequestTxn(txn)) => {
                deleted_from = first([
                    check_open_deletes(&txn.success, deleted_from)?,
                    check_open_deletes(&txn.failure, deleted_from)?,
                ]);
            }
            _ => {}
        }
    }
    Ok(deleted_from)
}

fn check_level(txn: &TxnRequest, max_ops: usize) -> Result<(), RequestError> {
    let widest = txn
        .compare
        .len()
        .max(txn.success.len())
        .max(txn.failure.len());
    let Some(left) = max_ops.checked_sub(widest) else {
        return Err(RequestError::TooManyOps);
    };
    if txn.compare.iter().any(|c| c.key.is_empty()) {
        return Err(RequestError::EmptyKey);
    }
    txn.success
        .iter()
        .chain(&txn.failure)
        .try_for_each(|op| check_op(op, left))
}

fn check_op(op: &RequestOp, max_ops: usize) -> Result<(), RequestError> {
    match &op.request {
        Some(Request::RequestRange(range)) => check_range(range),
        Some(Request::RequestPut(put)) => check_put(put),
        Some(Request::RequestDeleteRange(delete)) => check_delete(delete),
        Some(Request::RequestTxn(txn)) => check_level(txn, max_ops),
        None => Err(RequestError::KeyNotFound),
    }
}

/// Keys that one branch puts, and ranges that it deletes.
#[derive(Default)]
struct Writes<'a> {
    puts: BTreeSet<&'a [u8]>,
    deletes: Ranges<'a>,
}

/// A union of key ranges as disjoint parts: start → end.
#[derive(Default)]
struct Ranges<'a> {
    pieces: BTreeMap<&'a [u8], End<'a>>,
}

/// The end of a part, ordered by the keys that it excludes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End<'a> {
    /// Directly after this key.
    After(&'a [u8]),
    /// Directly before this key.
    Before(&'a [u8]),
}

impl End<'_> {
    fn covers(self, key: &[u8]) -> bool {
        match self {
            End::After(last) => key <= last,
            End::Before(end) => key < end,
        }
    }

    fn later(self, other: Self) -> Self {
        let (key, inclusive) = match other {
            End::After(last) => (last, true),
            End::Before(end) => (end, false),
        };
        let reaches = match (self, inclusive) {
            (End::Before(end), false) => end >= key,
            (End::Before(end), true) => end > key,
            (End::After(last), true) => last >= key,
            (End::After(last), false) => last >= key,
        };
        if reaches { self } else { other }
    }
}

impl<'a> Ranges<'a> {
    fn covers(&self, key: &[u8]) -> bool {
        let before = self.pieces.range::<&[u8], _>(..=key).next_back();
        before.is_some_and(|(_, end)| end.covers(key))
    }

    fn add(&mut self, mut begin: &'a [u8], mut end: End<'a>) {
        if !end.covers(begin) {
            return; // empty, like a range that ends in a single zero byte
        }
        if let Some((&first, &reach)) = self.pieces.range::<&[u8], _>(..=begin).next_back()
            && reach.covers(begin)
        {
            begin = first;
            end = end.later(reach);
        }
        loop {
            let next = self.pieces.range::<&[u8], _>(begin..).next();
            let Some((&first, &reach)) = next.filter(|(first, _)| end.covers(first)) else {
                break;
            };
            end = end.later(reach);
            self.pieces.remove(first);
        }
        self.pieces.insert(begin, end);
    }

    fn add_all(&mut self, other: Ranges<'a>) {
        for (begin, end) in other.pieces {
            self.add(begin, end);
        }
    }
}

/// Collects the writes of a branch; fails if a key is written twice.
///
/// As in etcd, the order determines which duplicates are missed: first the deletes of this level, then nested
/// transactions in order (their deletes only affect later operations), then the puts of this level. A delete without
/// an upper bound (a single zero byte) counts as an empty range here.
fn writes(ops: &[RequestOp]) -> Result<Writes<'_>, RequestError> {
    let mut all = Writes::default();
    for op in ops {
        if let Some(Request::RequestDeleteRange(delete)) = &op.request {
            let end = if delete.range_end.is_empty() {
                End::After(&delete.key)
            } else {
                End::Before(&delete.range_end)
            };
            all.deletes.add(&delete.key, end);
        }
    }
    for op in ops {
        let Some(Request::RequestTxn(txn)) = &op.request else {
            continue;
        };
        let then = writes(&txn.success)?;
        let otherwise = writes(&txn.failure)?;
        for &key in &then.puts {
            if all.puts.contains(key) || all.deletes.covers(key) {
                return Err(RequestError::DuplicateKey);
            }
        }
        for &key in &otherwise.puts {
            // Both branches may write the same key, because only one of them runs.
            if all.puts.contains(key) || all.deletes.covers(key) {
                return Err(RequestError::DuplicateKey);
            }
        }
        all.puts.extend(then.puts);
        all.puts.extend(otherwise.puts);
        all.deletes.add_all(then.deletes);
        all.deletes.add_all(otherwise.deletes);
    }
    for op in ops {
        if let Some(Request::RequestPut(put)) = &op.request
            && (all.deletes.covers(&put.key) || !all.puts.insert(&put.key))
        {
            return Err(RequestError::DuplicateKey);
        }
    }
    Ok(all)
}
