//! What a request asks of a rule: whether it touches the rule's prefix, and what it writes there.

use ferrite_auth::{AuthInfo, Checker, State};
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
            // Kubernetes deletes in a transaction that otherwise reads.
            let has_put = any_op(txn, &|op| matches!(op, Op::RequestPut(_)));
            return has_put.then_some(Demand::Txn(txn));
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

    /// Whether the request reads or puts a key under the prefix.
    pub(super) fn touches(self, prefix: &[u8]) -> bool {
        match self {
            Demand::Range(range) => overlaps(&range.key, &range.range_end, prefix),
            Demand::Put(put) => put.key.starts_with(prefix),
            Demand::Txn(txn) => any_op(txn, &|op| match op {
                Op::RequestRange(range) => Demand::Range(range).touches(prefix),
                Op::RequestPut(put) => Demand::Put(put).touches(prefix),
                Op::RequestDeleteRange(_) | Op::RequestTxn(_) => false,
            }),
            Demand::LeaseGrant => false,
        }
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

/// Whether an operation in any branch, at any depth, is wanted.
fn any_op(txn: &TxnRequest, is_wanted: &impl Fn(&Op) -> bool) -> bool {
    let ops = txn.success.iter().chain(&txn.failure);
    ops.filter_map(|op| op.request.as_ref()).any(|op| match op {
        Op::RequestTxn(nested) => any_op(nested, is_wanted),
        op => is_wanted(op),
    })
}

/// Whether a range begins under the prefix, or begins before it and ends after its first key.
fn overlaps(key: &[u8], range_end: &[u8], prefix: &[u8]) -> bool {
    key.starts_with(prefix) || (key < prefix && (range_end == [0] || range_end > prefix))
}
