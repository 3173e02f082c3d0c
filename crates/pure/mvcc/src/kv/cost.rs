//! The size of a request for the quota check.

use ferrite_proto::etcdserverpb::request_op::Request;
use ferrite_proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest};

/// Added for each put, in bytes.
const PUT_OVERHEAD: u64 = 256;

/// Size of a lease grant, in bytes.
pub const LEASE_GRANT_COST: u64 = 64;

/// Returns the size of a put.
pub fn put_cost(put: &PutRequest) -> u64 {
    PUT_OVERHEAD + put.key.len() as u64 + put.value.len() as u64
}

/// Returns the size of a transaction: that of its larger branch, including nested transactions. It is 0 without puts.
pub fn txn_cost(txn: &TxnRequest) -> u64 {
    let sum = |ops: &[RequestOp]| ops.iter().map(op_cost).sum::<u64>();
    sum(&txn.success).max(sum(&txn.failure))
}

fn op_cost(op: &RequestOp) -> u64 {
    match &op.request {
        Some(Request::RequestPut(put)) => put_cost(put),
        Some(Request::RequestTxn(txn)) => txn_cost(txn),
        _ => 0,
    }
}
