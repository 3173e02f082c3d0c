//! etcd's key-value requests, executed on a [`Store`](crate::Store).
//!
//! `check` validates requests before they are proposed, `range` reads short ranges, `selection` long ones, `apply` executes the requests in the log, and
//! `cost` computes the size of a request for the quota. The results of `apply` depend only on the replicated state
//! and the request.

mod apply;
mod check;
mod cost;
mod deferred;
mod plan;
mod range;
mod selection;
mod value_order;

use thiserror::Error;

pub use apply::{
    apply_delete_range, apply_put, apply_txn, compact, is_txn_readonly, is_txn_serializable,
    range_txn,
};
pub use check::{check_delete, check_put, check_range, check_range_stream, check_txn};
pub use cost::{LEASE_GRANT_COST, put_cost, txn_cost};
pub use deferred::{Deferred, INLINE_BYTES};
pub use range::{count, range, range_chunk, range_if_short};
pub use selection::Selection;

use crate::error::Error as StoreError;

/// Why a request fails. The texts are etcd's.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum RequestError {
    /// The key is empty.
    #[error("key is not provided")]
    EmptyKey,
    /// The request has a value together with `ignore_value`.
    #[error("value is provided")]
    ValueProvided,
    /// The request has a lease together with `ignore_lease`.
    #[error("lease is provided")]
    LeaseProvided,
    /// The key for `ignore_value` or `ignore_lease` does not exist, or an operation is empty.
    #[error("key not found")]
    KeyNotFound,
    /// One level of a transaction has too many operations.
    #[error("too many operations in txn request")]
    TooManyOps,
    /// A transaction writes a key twice.
    #[error("duplicate key given in txn request")]
    DuplicateKey,
    /// The sort order or target is unknown.
    #[error("invalid sort option")]
    InvalidSortOption,
    /// A streamed range has an unsupported sort order.
    #[error("RangeStream does not support custom sort orders")]
    StreamSort,
    /// A streamed range has revision filters.
    #[error("RangeStream does not support revision filters")]
    StreamFilter,
    /// The revision is compacted.
    #[error("mvcc: required revision has been compacted")]
    Compacted,
    /// The revision is in the future.
    #[error("mvcc: required revision is a future revision")]
    FutureRevision,
    /// The lease does not exist.
    #[error("requested lease not found")]
    LeaseNotFound,
    /// This member's database is damaged. If an `apply_*` function returns this error, the request has changed
    /// nothing and can be applied again, unless [`Backend::is_poisoned`](crate::Backend::is_poisoned).
    #[error("database damaged: {0}")]
    Damaged(String),
}

impl From<StoreError> for RequestError {
    fn from(e: StoreError) -> Self {
        match e {
            StoreError::Compacted => RequestError::Compacted,
            StoreError::FutureRevision => RequestError::FutureRevision,
            StoreError::Damaged(what) => RequestError::Damaged(what),
        }
    }
}

fn header(revision: i64) -> Option<ferrite_proto::etcdserverpb::ResponseHeader> {
    Some(ferrite_proto::etcdserverpb::ResponseHeader {
        revision,
        ..Default::default()
    })
}
