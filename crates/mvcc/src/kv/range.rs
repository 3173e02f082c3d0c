//! Range requests with all their options: filters, sort orders, limits.

use std::cmp::Ordering;

use bytes::Bytes;
use ferrite_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use ferrite_proto::etcdserverpb::{RangeRequest, RangeResponse};
use ferrite_proto::mvccpb::KeyValue;

use super::{RequestError, header};
use crate::error::Error;
use crate::pairs::RevisionFilter;
use crate::range::{RangeOptions, RangeResult};
use crate::store::Store;

/// Executes a range on the current state.
///
/// # Errors
/// The revision is compacted or in the future, or the database is damaged.
pub fn range(store: &Store, request: &RangeRequest) -> Result<RangeResponse, RequestError> {
    retry_if_compacted(request.revision, || {
        execute(request, RangeMode::Whole, |options| {
            store.range(&request.key, &request.range_end, options)
        })
    })
}

/// Executes a range for one chunk of a stream, without counting the keys beyond its limit. It also ends, with `more`
/// set, after the key-value pair that reaches `bytes_max` (0: no limit).
///
/// # Errors
/// The same as for [`range`].
pub fn range_chunk(
    store: &Store,
    request: &RangeRequest,
    bytes_max: usize,
) -> Result<RangeResponse, RequestError> {
    retry_if_compacted(request.revision, || {
        execute(request, RangeMode::Chunk { bytes_max }, |options| {
            store.range(&request.key, &request.range_end, options)
        })
    })
}

/// Executes a range if it has few pairs that take at most `bytes_max` bytes. Otherwise it needs a
/// [`Selection`](super::Selection).
///
/// # Errors
/// The same as for [`range`].
pub fn range_if_short(
    store: &Store,
    request: &RangeRequest,
    bytes_max: usize,
) -> Result<Option<RangeResponse>, RequestError> {
    retry_if_compacted(request.revision, || {
        execute_if_short(request, bytes_max, |options| {
            store.range(&request.key, &request.range_end, options)
        })
    })
}

pub(super) fn execute_if_short(
    request: &RangeRequest,
    bytes_max: usize,
    read: impl FnOnce(RangeOptions) -> Result<RangeResult, Error>,
) -> Result<Option<RangeResponse>, RequestError> {
    let mut is_long = false;
    let response = execute(request, RangeMode::Whole, |options| {
        let short_bytes_max = Some(bytes_max);
        read(RangeOptions {
            short_bytes_max,
            ..options
        })
        .inspect(|found| is_long = found.is_long)
    })?;
    Ok((!is_long).then_some(response))
}

/// How much of a range to read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RangeMode {
    /// All of it, including the total number of keys.
    Whole,
    /// Up to its limit or this number of bytes (0: no limit).
    Chunk { bytes_max: usize },
}

/// Counts the keys of a range at a revision (0: current). The metrics do not count this as a range, because the
/// caller also reads the keys.
///
/// # Errors
/// The same as for [`range`].
pub fn count(
    store: &Store,
    key: &[u8],
    range_end: &[u8],
    revision: i64,
) -> Result<i64, RequestError> {
    let options = RangeOptions {
        revision,
        count_only: true,
        ..RangeOptions::default()
    };
    Ok(store.range_uncounted(key, range_end, options)?.count)
}

/// Whether the store can apply the limit: the request asks for key order or for no order.
pub fn is_default_ordering(request: &RangeRequest) -> bool {
    match SortOrder::try_from(request.sort_order) {
        Ok(SortOrder::None) => true,
        Ok(SortOrder::Ascend) => request.sort_target == SortTarget::Key as i32,
        _ => false,
    }
}

/// Whether the request filters by revision.
pub fn has_revision_filters(request: &RangeRequest) -> bool {
    request.min_mod_revision != 0
        || request.max_mod_revision != 0
        || request.min_create_revision != 0
        || request.max_create_revision != 0
}

/// Repeats a read of the current revision if a compaction overtakes it, up to three attempts in total.
pub(super) fn retry_if_compacted<T>(
    revision: i64,
    mut read: impl FnMut() -> Result<T, RequestError>,
) -> Result<T, RequestError> {
    let tries = if revision <= 0 { 3 } else { 1 };
    let mut result = read();
    for _ in 1..tries {
        if !matches!(result, Err(RequestError::Compacted)) {
            break;
        }
        result = read();
    }
    result
}

fn execute(
    request: &RangeRequest,
    piece: RangeMode,
    read: impl FnOnce(RangeOptions) -> Result<RangeResult, Error>,
) -> Result<RangeResponse, RequestError> {
    let limit = if !is_default_ordering(request) || has_revision_filters(request) {
        0
    } else if request.limit > 0 {
        // One more key shows whether the range has more.
        request.limit.saturating_add(1)
    } else {
        0
    };
    let mut result = read(RangeOptions {
        limit,
        revision: request.revision,
        count_only: request.count_only,
        keys_only: request.keys_only && request.sort_target != SortTarget::Value as i32,
        skip_total: piece != RangeMode::Whole,
        bytes_max: match piece {
            RangeMode::Whole => 0,
            RangeMode::Chunk { bytes_max } => bytes_max,
        },
        short_bytes_max: None,
    })?;
    let limited = arrange(request, &mut result.kvs);
    Ok(RangeResponse {
        header: header(result.revision),
        kvs: result.kvs,
        more: result.truncated || limited,
        count: result.count,
    })
}

/// Applies the options of a request to all key-value pairs of a range: filters, order, limit, and whether values are
/// included. `kvs` must be in key order. Returns whether the limit removed some.
fn arrange(request: &RangeRequest, kvs: &mut Vec<KeyValue>) -> bool {
    if has_revision_filters(request) {
        kvs.retain(|kv| filter_of(request).passes(kv.mod_revision, kv.create_revision));
    }
    sort(request, kvs);
    let limit = usize::try_from(request.limit).unwrap_or_default();
    let limited = limit > 0 && kvs.len() > limit;
    if limited {
        kvs.truncate(limit);
    }
    if request.keys_only {
        for kv in kvs {
            kv.value = Bytes::new();
        }
    }
    limited
}

pub(super) fn filter_of(request: &RangeRequest) -> RevisionFilter {
    RevisionFilter {
        modified: (request.min_mod_revision, request.max_mod_revision),
        created: (request.min_create_revision, request.max_create_revision),
    }
}

/// Sorts as requested. If there is a target other than the key but no order, sorts in ascending order.
fn sort(request: &RangeRequest, kvs: &mut [KeyValue]) {
    let order = SortOrder::try_from(request.sort_order).unwrap_or_default();
    let target = SortTarget::try_from(request.sort_target).unwrap_or_default();
    if target == SortTarget::Key && order != SortOrder::Descend {
        return; // already in this order
    }
    let by = |a: &KeyValue, b: &KeyValue| -> Ordering {
        match target {
            SortTarget::Key => a.key.cmp(&b.key),
            SortTarget::Version => a.version.cmp(&b.version),
            SortTarget::Create => a.create_revision.cmp(&b.create_revision),
            SortTarget::Mod => a.mod_revision.cmp(&b.mod_revision),
            SortTarget::Value => a.value.cmp(&b.value),
        }
    };
    match order {
        SortOrder::Descend => kvs.sort_by(|a, b| by(b, a)),
        SortOrder::None | SortOrder::Ascend => kvs.sort_by(by),
    }
}
