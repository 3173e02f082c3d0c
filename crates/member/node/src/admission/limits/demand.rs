//! What a request asks of a rule: whether it touches the rule's prefix, and what it writes there.

use std::collections::BTreeSet;

use ferrite_auth::{AuthInfo, Checker, State};
use ferrite_mvcc::Store;
use ferrite_proto::etcdserverpb::request_op::Request as Op;
use ferrite_proto::etcdserverpb::{
    InternalRaftRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};

/// A request that rules apply to.
#[derive(Clone, Copy)]
pub enum Demand<'a> {
    /// A range, also as a stream.
    Range(&'a RangeRequest),
    /// A put.
    Put(&'a PutRequest),
    /// A transaction.
    Txn(&'a TxnRequest),
    /// The grant of a lease. It has no key, so only rules without a prefix apply.
    LeaseGrant,
}

impl<'a> Demand<'a> {
    /// Returns `None` for proposals that always pass: deletes, revocations and administration.
    pub fn of_proposal(request: &'a InternalRaftRequest) -> Option<Self> {
        if let Some(txn) = &request.txn {
            return (!only_deletes(txn)).then_some(Demand::Txn(txn));
        }
        let grant = request.lease_grant.as_ref().map(|_| Demand::LeaseGrant);
        request.put.as_ref().map(Demand::Put).or(grant)
    }

    /// Whether the user may access the keys of the request.
    pub fn is_permitted(self, state: &State, user: &AuthInfo) -> bool {
        let checker = Checker::new(state, user, |_| None);
        let checked = match self {
            Demand::Range(range) => state.is_range_permitted(user, &range.key, &range.range_end),
            Demand::Put(put) => checker.put(put),
            Demand::Txn(txn) => checker.txn(txn),
            Demand::LeaseGrant => Ok(()),
        };
        checked.is_ok()
    }

    /// Whether the request reads, compares or puts a key under the prefix.
    pub(super) fn touches(self, prefix: &[u8]) -> bool {
        match self {
            Demand::Range(range) => overlaps(&range.key, &range.range_end, prefix),
            Demand::Put(put) => put.key.starts_with(prefix),
            Demand::Txn(txn) => {
                let compares = |txn: &TxnRequest| {
                    (txn.compare.iter()).any(|it| overlaps(&it.key, &it.range_end, prefix))
                };
                compares(txn)
                    || any_op(txn, &mut |op| match op {
                        Op::RequestRange(range) => Demand::Range(range).touches(prefix),
                        Op::RequestPut(put) => Demand::Put(put).touches(prefix),
                        Op::RequestTxn(nested) => compares(nested),
                        Op::RequestDeleteRange(_) => false,
                    })
            }
            Demand::LeaseGrant => false,
        }
    }

    /// Returns the bytes of the values that the puts keep, and so write again without carrying them.
    pub(crate) fn kept_bytes(self, store: &Store) -> i64 {
        self.sum_puts(&[], &|put| written_by(store, put) - sent_by(put))
    }

    /// Sums `measure` over the puts under the prefix. Which branch of a transaction runs is not known before it is
    /// applied, so the larger one counts.
    pub(super) fn sum_puts(self, prefix: &[u8], measure: &impl Fn(&PutRequest) -> i64) -> i64 {
        let sum = |ops: &[RequestOp]| -> i64 {
            let sums = ops.iter().map(|op| match &op.request {
                Some(Op::RequestPut(put)) => Demand::Put(put).sum_puts(prefix, measure),
                Some(Op::RequestTxn(txn)) => Demand::Txn(txn).sum_puts(prefix, measure),
                _ => 0,
            });
            sums.sum()
        };
        match self {
            Demand::Put(put) if put.key.starts_with(prefix) => measure(put),
            Demand::Txn(txn) => sum(&txn.success).max(sum(&txn.failure)),
            _ => 0,
        }
    }
}

/// Returns the bytes of key and value that a put carries.
pub(super) fn sent_by(put: &PutRequest) -> i64 {
    (put.key.len() + put.value.len()) as i64
}

/// Returns the bytes of key and value that a put would write now. A value that it keeps is written again.
pub(super) fn written_by(store: &Store, put: &PutRequest) -> i64 {
    if !put.ignore_value {
        return sent_by(put);
    }
    // An empty value would free the kept one. The index answers this, so no value is read.
    let emptying = PutRequest {
        key: put.key.clone(),
        ..PutRequest::default()
    };
    sent_by(put) - store.growth_by(&emptying).min(0)
}

/// Whether a transaction deletes, puts nothing, and reads only single keys that it deletes, as Kubernetes does.
fn only_deletes(txn: &TxnRequest) -> bool {
    let (mut deleted, mut read) = (BTreeSet::new(), BTreeSet::new());
    let does_more = any_op(txn, &mut |op| match op {
        Op::RequestPut(_) => true,
        Op::RequestRange(range) => {
            read.insert(&range.key);
            !range.range_end.is_empty()
        }
        Op::RequestDeleteRange(delete) => {
            deleted.insert(&delete.key);
            false
        }
        Op::RequestTxn(_) => false,
    });
    !does_more && !deleted.is_empty() && read.is_subset(&deleted)
}

/// Whether an operation in any branch, at any depth, is wanted.
fn any_op<'a>(txn: &'a TxnRequest, is_wanted: &mut impl FnMut(&'a Op) -> bool) -> bool {
    let ops = txn.success.iter().chain(&txn.failure);
    ops.filter_map(|op| op.request.as_ref()).any(|op| {
        is_wanted(op) || matches!(op, Op::RequestTxn(nested) if any_op(nested, is_wanted))
    })
}

/// Whether a range begins under the prefix, or begins before it and ends after its first key.
fn overlaps(key: &[u8], range_end: &[u8], prefix: &[u8]) -> bool {
    key.starts_with(prefix) || (key < prefix && (range_end == [0] || range_end > prefix))
}
