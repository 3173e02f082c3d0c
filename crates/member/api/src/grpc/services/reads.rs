//! Executes ranges and read-only transactions without blocking the other calls of the thread.
//!
//! A short range is read at once. The pairs of a long one, and those that need the device, are only selected here, and read while the response is sent.

use std::sync::Arc;
use std::time::Instant;

use ferrite_mvcc::Store;
use ferrite_mvcc::kv::{self, Deferred, Selection};
use ferrite_node::channel::device_reads;
use ferrite_proto::etcdserverpb::request_op::Request as Operation;
use ferrite_proto::etcdserverpb::{RangeRequest, RangeResponse, TxnRequest, TxnResponse};
use tonic::Status;

use super::CallBudget;
use super::long_reads::on_own_thread;
use super::partial_response::PartialResponse;
use crate::grpc::status;

/// Bytes of pairs that a response may always hold. The call itself takes more memory.
const INLINE_MIN_BYTES: usize = 1 << 10;

/// Executes a range. Fails if the caller's deadline passes first.
///
/// # Errors
/// Returns the status for the client.
pub async fn range(
    store: &Arc<Store>,
    request: &RangeRequest,
    budget: &CallBudget,
    deadline: Option<Instant>,
) -> Result<PartialResponse<RangeResponse>, Status> {
    let refused = |error| status::request(&error);
    let short = kv::range_if_short(store, request, inline_bytes(budget)).map_err(refused)?;
    if let Some(message) = short {
        return Ok(PartialResponse::new(message, Deferred::default()));
    }
    let mut selection = Selection::begin(store, request).map_err(refused)?;
    let (message, pairs) = if selection.needs_list() {
        on_own_thread(store, move |store| selection.clone().run(store)).await?
    } else {
        while selection
            .step(store)
            .map_err(|error| refused(error.into()))?
        {
            budget.wait_for_thread().await;
            if deadline.is_some_and(|deadline| deadline <= Instant::now()) {
                return Err(status::range_deadline_exceeded());
            }
        }
        selection
            .finish(store)
            .map_err(|error| refused(error.into()))?
    };
    Ok(PartialResponse::new(message, Deferred::of_range(pairs)))
}

/// Executes a read-only transaction.
///
/// # Errors
/// Returns the status for the client.
pub async fn txn(
    store: &Arc<Store>,
    request: &TxnRequest,
    budget: &CallBudget,
) -> Result<PartialResponse<TxnResponse>, Status> {
    let inline_bytes = inline_bytes(budget);
    let execute = move |store: &Store, request: &TxnRequest| {
        let mut deferred = Deferred::above(inline_bytes);
        let message = kv::range_txn(store, request, &mut deferred)?;
        Ok(PartialResponse::new(message, deferred))
    };
    if !may_read_many(request)
        && let Some(found) = device_reads::from_cache(|| execute(store, request))
    {
        return found.map_err(|error| status::request(&error));
    }
    let request = request.clone();
    on_own_thread(store, move |store| execute(store, &request)).await
}

/// The most bytes that a response may hold without waiting for the send budget.
fn inline_bytes(budget: &CallBudget) -> usize {
    match budget.has_room() {
        true => budget.piece_bytes(),
        false => INLINE_MIN_BYTES,
    }
}

fn may_read_many(txn: &TxnRequest) -> bool {
    let mut operations = txn.success.iter().chain(&txn.failure);
    txn.compare
        .iter()
        .any(|compare| !compare.range_end.is_empty())
        || operations.any(|operation| match &operation.request {
            Some(Operation::RequestRange(range)) => {
                !range.range_end.is_empty() && !range.count_only
            }
            _ => false,
        })
}

#[cfg(test)]
mod tests;
