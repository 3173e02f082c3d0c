//! Selects the pairs of a long range from the index, in steps, without reading their values.

use std::cmp::Ordering;
use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use ferrite_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use ferrite_proto::etcdserverpb::{RangeRequest, RangeResponse};
use prost::Message as _;

use super::range::{filter_of, has_revision_filters, is_default_ordering};
use super::value_order::sort_by_value;
use super::{RequestError, header};
use crate::error::Error;
use crate::index::KeyRange;
use crate::pairs::{Entry, Pairs, Source, Walk, field_bytes, read_one};
use crate::pin::Pin;
use crate::range::resolve_revision;
use crate::state::SLICE_KEYS;
use crate::store::Store;
use crate::version::Version;
use crate::write::stored_length;

/// A range whose pairs are being selected. It pins its revision, so a compaction does not end it.
pub struct Selection {
    request: RangeRequest,
    pin: Arc<Pin>,
    /// The revision for the header of the response.
    current: i64,
    walk: Walk,
    /// Whether the pairs are collected in `list`. Otherwise they are only measured, and found by a second walk.
    needs_list: bool,
    list: Vec<Entry>,
    /// Most pairs that are taken from the index. Of these, the sort and the limit choose.
    candidates_max: usize,
    /// Number of keys in the range.
    total: usize,
    /// Number of keys that have passed the filter.
    passed: usize,
    /// Size of the measured pairs in the response.
    bytes: usize,
}

impl Selection {
    /// Begins a selection at the revision of the request.
    ///
    /// # Errors
    /// The revision is compacted or in the future.
    pub fn begin(store: &Store, request: &RangeRequest) -> Result<Self, RequestError> {
        Selection::begin_at(store, request, None)
    }

    /// `current` replaces the store's current revision. In a write transaction it may be the revision after that.
    pub(super) fn begin_at(
        store: &Store,
        request: &RangeRequest,
        current: Option<i64>,
    ) -> Result<Self, RequestError> {
        let state = store.state.read();
        let current = current.unwrap_or(state.current);
        let revision = resolve_revision(&state, request.revision, current)?;
        let span = KeyRange::new(&request.key, &request.range_end);
        let is_sorted = request.sort_target != SortTarget::Key as i32
            || request.sort_order == SortOrder::Descend as i32;
        // Without a sort order, etcd takes one pair more than the limit and sorts only those.
        let takes_first =
            !is_sorted || (is_default_ordering(request) && !has_revision_filters(request));
        Ok(Selection {
            pin: Arc::new(store.pins.pin(&state, revision.min(state.current))?),
            current,
            walk: Walk {
                key: request.key.clone(),
                range_end: request.range_end.clone(),
                revision,
                filter: filter_of(request),
                resume: None,
            },
            // The rest of a write transaction can change what is visible at its revision.
            needs_list: is_sorted || revision > state.current,
            list: Vec::new(),
            candidates_max: match takes_first {
                true => limit_of(request).saturating_add(1),
                false => usize::MAX,
            },
            total: state.index.count(span, revision),
            passed: 0,
            bytes: 0,
            request: request.clone(),
        })
    }

    /// Whether the selection collects a list of its pairs. The list takes memory, and [`Selection::finish`] sorts it.
    pub fn needs_list(&self) -> bool {
        self.needs_list
    }

    /// Walks one slice of the index. Returns whether more steps are needed.
    ///
    /// # Errors
    /// The member has stopped waiting for this reader, or the file is damaged.
    pub fn step(&mut self, store: &Store) -> Result<bool, RequestError> {
        let (filter, limit) = (self.walk.filter, limit_of(&self.request));

        let has_more = self.walk.step(store, &self.pin, |key, version| {
            if !filter.passes(version.main, version.created) {
                return true;
            }
            self.passed += 1;
            if self.needs_list {
                self.list.push((key.clone(), *version));
            } else if self.passed <= limit {
                self.bytes += size_in_response(key, version, self.request.keys_only);
            }
            self.passed < self.candidates_max
        })?;

        if self.list.len() > limit.saturating_mul(2).saturating_add(SLICE_KEYS)
            && !self.is_by_value()
        {
            self.sort(store)?;
        }
        Ok(has_more && self.passed < self.candidates_max)
    }

    /// Sorts the pairs after the last step. Returns the response without its pairs, and the pairs.
    ///
    /// # Errors
    /// As for [`Selection::step`].
    pub fn finish(mut self, store: &Store) -> Result<(RangeResponse, Pairs), RequestError> {
        let limit = limit_of(&self.request);
        let response = RangeResponse {
            header: header(self.current),
            kvs: Vec::new(),
            more: self.passed > limit,
            count: i64::try_from(self.total).unwrap_or(i64::MAX),
        };
        self.sort(store)?;
        self.list.shrink_to_fit();
        let source = if !self.needs_list {
            self.walk.resume = None;
            Source::Walk(self.walk)
        } else if self.request.keys_only && self.is_by_value() {
            let encoded = self.encode_without_values(store)?;
            self.bytes = encoded.iter().map(|pair| field_bytes(pair.len())).sum();
            Source::Encoded(encoded)
        } else {
            let size =
                |(key, version): &Entry| size_in_response(key, version, self.request.keys_only);
            self.bytes = self.list.iter().map(size).sum();
            Source::List(self.list.into())
        };
        let pairs = Pairs {
            pin: self.pin,
            source,
            keys_only: self.request.keys_only,
            count: self.passed.min(limit),
            bytes: self.bytes,
        };
        Ok((response, pairs))
    }

    /// Runs all steps, and finishes the selection.
    ///
    /// # Errors
    /// As for [`Selection::step`].
    pub fn run(mut self, store: &Store) -> Result<(RangeResponse, Pairs), RequestError> {
        while self.step(store)? {}
        self.finish(store)
    }

    fn is_by_value(&self) -> bool {
        self.request.sort_target == SortTarget::Value as i32
    }

    /// Sorts the list, and cuts it at the limit.
    fn sort(&mut self, store: &Store) -> Result<(), Error> {
        let is_descending = self.request.sort_order == SortOrder::Descend as i32;
        let order = |order: Ordering| {
            if is_descending {
                order.reverse()
            } else {
                order
            }
        };
        let list = &mut self.list;
        match SortTarget::try_from(self.request.sort_target).unwrap_or_default() {
            SortTarget::Key => list.sort_by(|a, b| order(a.0.cmp(&b.0))),
            SortTarget::Version => list.sort_by(|a, b| order(a.1.version.cmp(&b.1.version))),
            SortTarget::Create => list.sort_by(|a, b| order(a.1.created.cmp(&b.1.created))),
            SortTarget::Mod => list.sort_by(|a, b| order(a.1.main.cmp(&b.1.main))),
            SortTarget::Value => {
                let value_of = |entry: &Entry| Ok(read_one(store, &self.pin, entry)?.value);
                *list = sort_by_value(std::mem::take(list), order, value_of)?;
            }
        }
        list.truncate(limit_of(&self.request));
        Ok(())
    }

    /// As in etcd, keys that are sorted by value come with their leases, which the index does not know.
    fn encode_without_values(&self, store: &Store) -> Result<VecDeque<Bytes>, Error> {
        let encode = |entry| {
            let mut pair = read_one(store, &self.pin, entry)?;
            pair.value.clear();
            Ok(pair.encode_to_vec().into())
        };
        self.list.iter().map(encode).collect()
    }
}

fn limit_of(request: &RangeRequest) -> usize {
    let limit = usize::try_from(request.limit).ok();
    limit.filter(|limit| *limit > 0).unwrap_or(usize::MAX)
}

/// The size of a pair in the response, in bytes.
fn size_in_response(key: &[u8], version: &Version, keys_only: bool) -> usize {
    field_bytes(match keys_only {
        true => stored_length(
            key,
            &[],
            [version.created, version.main, version.version, 0],
        ),
        false => version.stored_bytes(),
    })
}
