//! Range requests whose pairs are read at once.

use bytes::Bytes;
use ferrite_proto::etcdserverpb::{RangeRequest, RangeResponse};

use super::plan::Plan;
use super::{RequestError, header};
use crate::error::Error;
use crate::range::{RangeOptions, RangeResult};
use crate::store::Store;

/// Most keys of a streamed range with a sort target. The stream holds them all, and sorts them without a pause.
const CHUNK_SORT_KEYS_MAX: i64 = 1_000;

/// Executes a range on the current state.
///
/// # Errors
/// The revision is compacted or in the future, or the database is damaged.
pub fn range(store: &Store, request: &RangeRequest) -> Result<RangeResponse, RequestError> {
    retry_if_compacted(store, request.revision, || {
        execute(request, |options| {
            store.range(&request.key, &request.range_end, options)
        })
    })
}

/// Executes a range for one chunk of a stream, without counting the keys beyond its limit. It also ends, with `more`
/// set, after the key-value pair that reaches `bytes_max` (0: no limit).
///
/// # Errors
/// The same as for [`range`], and [`RequestError::StreamSort`] if the range needs a sort and does not fit into one chunk.
pub fn range_chunk(
    store: &Store,
    request: &RangeRequest,
    bytes_max: usize,
) -> Result<RangeResponse, RequestError> {
    let is_sorted = Plan::of(request).is_sorted();
    retry_if_compacted(store, request.revision, || {
        let mut is_partial = false;
        let response = execute(request, |options| {
            let options = RangeOptions {
                limit: if is_sorted {
                    CHUNK_SORT_KEYS_MAX + 1
                } else {
                    options.limit
                },
                skip_total: true,
                bytes_max,
                ..options
            };
            let found = store.range(&request.key, &request.range_end, options)?;
            is_partial = found.truncated || found.kvs.len() as i64 > CHUNK_SORT_KEYS_MAX;
            Ok(found)
        })?;
        match is_sorted && is_partial {
            true => Err(RequestError::StreamSort),
            false => Ok(response),
        }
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
    retry_if_compacted(store, request.revision, || {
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
    let response = execute(request, |options| {
        let short_bytes_max = Some(bytes_max);
        read(RangeOptions {
            short_bytes_max,
            ..options
        })
        .inspect(|found| is_long = found.is_long)
    })?;
    Ok((!is_long).then_some(response))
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

/// Repeats a read of the current revision if a compaction overtakes it. Compactions wait for the third attempt, as they do for every read in etcd.
pub(super) fn retry_if_compacted<T>(
    store: &Store,
    revision: i64,
    mut read: impl FnMut() -> Result<T, RequestError>,
) -> Result<T, RequestError> {
    let compacted = store.compact_revision();
    for _ in 0..2 {
        match read() {
            Err(RequestError::Compacted) if revision <= 0 => {}
            result => return result,
        }
    }
    // Otherwise the request itself names a compacted revision.
    let is_overtaken = store.compact_revision() != compacted;
    let _gate = is_overtaken.then(|| store.compaction_gate.read());
    read()
}

fn execute(
    request: &RangeRequest,
    read: impl FnOnce(RangeOptions) -> Result<RangeResult, Error>,
) -> Result<RangeResponse, RequestError> {
    let plan = Plan::of(request);
    let found = read(RangeOptions {
        // The store does not filter, so it cannot count the candidates of a filtered range.
        limit: match plan.is_filtered() {
            true => 0,
            false => i64::try_from(plan.candidates_max()).unwrap_or(0),
        },
        revision: request.revision,
        count_only: request.count_only,
        keys_only: !plan.reads_pairs(),
        ..RangeOptions::default()
    })?;
    let mut kvs = found.kvs;
    if plan.is_filtered() {
        kvs.retain(|kv| plan.filter.passes(kv.mod_revision, kv.create_revision));
    }
    if plan.is_sorted() {
        plan.sort(&mut kvs, |kv| {
            let numbers = [kv.version, kv.create_revision, kv.mod_revision];
            (&kv.key, &kv.value, numbers)
        });
    }
    let more = found.truncated || kvs.len() > plan.limit;
    kvs.truncate(plan.limit);
    if plan.keys_only {
        for kv in &mut kvs {
            kv.value = Bytes::new();
        }
    }
    Ok(RangeResponse {
        header: header(found.revision),
        kvs,
        more,
        count: found.count,
    })
}
