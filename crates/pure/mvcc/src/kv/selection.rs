//! Selects the pairs of a long range from the index, in steps, without reading their values.

use std::sync::Arc;

use bytes::Bytes;
use ferrite_proto::etcdserverpb::range_request::SortTarget;
use ferrite_proto::etcdserverpb::{RangeRequest, RangeResponse};

use super::plan::Plan;
use super::value_order::ValueOrder;
use super::{INLINE_BYTES, RequestError, header};
use crate::error::Error;
use crate::key_range::KeyRange;
use crate::need::Need;
use crate::pair_encoding::stored_length;
use crate::pairs::{Entry, Pairs, Source, Walk, field_bytes};
use crate::pin::Pin;
use crate::range::{ReadPoint, resolve_revision};
use crate::schema::Revision;
use crate::state::SLICE_KEYS;
use crate::store::Store;
use crate::version::Version;

/// A range whose pairs are being selected. It pins their versions, so a compaction does not end it.
#[derive(Debug, Clone, PartialEq)]
pub struct Selection {
    plan: Plan,
    pin: Arc<Pin>,
    /// The revision for the header of the response.
    current: i64,
    walk: Walk,
    /// Whether the pairs are collected in `list`. Otherwise they are only measured, and found by a second walk.
    needs_list: bool,
    list: Vec<Entry>,
    /// Most memory of a list that is kept for the response. A longer one is made again when its pairs are sent.
    kept_bytes_max: usize,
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
        Selection::new(store, request, None)
    }

    /// Begins the selection of an operation in a transaction.
    pub(super) fn begin_at(
        at: ReadPoint<'_>,
        request: &RangeRequest,
    ) -> Result<Self, RequestError> {
        Selection::new(at.store, request, Some(at))
    }

    fn new(
        store: &Store,
        request: &RangeRequest,
        at: Option<ReadPoint<'_>>,
    ) -> Result<Self, RequestError> {
        let state = store.state.read();
        let current = at.map_or(state.current, |at| at.current);
        let revision = resolve_revision(&state, request.revision, current)?;
        // The rest of a write transaction adds changes to its revision, which this range must not see.
        let end = match at.filter(|_| revision > state.current) {
            Some(at) => Revision::new(revision, at.changes.into()),
            None => Revision::end_of(revision),
        };
        // A slice of the request would keep all its bytes in memory.
        let [key, range_end] =
            [&request.key, &request.range_end].map(|it| Bytes::copy_from_slice(it));
        let plan = Plan::of(request);
        let need = Need {
            replaced_after: revision.min(state.current),
            replaced_by: i64::MAX,
            written_by: revision,
            keys: (key.clone(), range_end.clone()),
            reads_pairs: plan.reads_pairs(),
        };
        let total = state.index.count(KeyRange::new(&key, &range_end), revision);
        Ok(Selection {
            pin: Arc::new(store.pins.pin(&state, need)?),
            current,
            walk: Walk {
                key,
                range_end,
                end,
                filter: plan.filter,
                resume: None,
            },
            plan,
            // The size of a response depends on the order only if the limit chooses among the pairs.
            needs_list: plan.is_sorted() && total > plan.limit,
            list: Vec::new(),
            kept_bytes_max: INLINE_BYTES,
            total,
            passed: 0,
            bytes: 0,
        })
    }

    /// Sets the most memory of a list that the selected pairs keep.
    pub(super) fn keeping(self, kept_bytes_max: usize) -> Self {
        Selection {
            kept_bytes_max,
            ..self
        }
    }

    /// Whether the selection collects a list of its pairs. The list takes memory, and [`Selection::finish`] sorts it.
    pub fn needs_list(&self) -> bool {
        self.needs_list
    }

    /// Walks one slice of the index. Returns whether more steps are needed.
    ///
    /// # Errors
    /// The member has ended this reader, or the file is damaged.
    pub fn step(&mut self, store: &Store) -> Result<bool, Error> {
        let (filter, limit) = (self.plan.filter, self.plan.limit);
        let candidates_max = self.plan.candidates_max();
        let has_more = self.walk.step(store, &self.pin, |key, version| {
            if !filter.passes(version.main, version.created) {
                return true;
            }
            self.passed += 1;
            if self.needs_list {
                self.list.push((key.clone(), *version));
            } else if self.passed <= limit {
                self.bytes += size_in_response(key, version, self.plan.keys_only);
            }
            self.passed < candidates_max
        })?;

        if self.list.len() > self.unsorted_max() {
            self.sort(store)?;
        }
        Ok(has_more && self.passed < candidates_max)
    }

    /// Length from which the list is sorted and cut at the limit.
    fn unsorted_max(&self) -> usize {
        (self.plan.limit.saturating_mul(2)).saturating_add(SLICE_KEYS)
    }

    /// Ends the selection after the last step. Returns the response without its pairs, and the pairs.
    ///
    /// # Errors
    /// As for [`Selection::step`].
    pub fn finish(mut self, store: &Store) -> Result<(RangeResponse, Pairs), Error> {
        let limit = self.plan.limit;
        let response = RangeResponse {
            header: header(self.current),
            kvs: Vec::new(),
            more: self.passed > limit,
            count: i64::try_from(self.total).unwrap_or(i64::MAX),
        };
        if let Some(last) = self.walk.resume.take() {
            self.pin = Arc::new(self.pin.narrowed(&self.walk.key, &last));
        }
        let source = match self.needs_list {
            true => self.take_list(store)?,
            false => Source::Walk(self.walk.clone()),
        };
        let mut pairs = Pairs {
            pin: Arc::clone(&self.pin),
            source,
            keys_only: self.plan.keys_only,
            count: self.passed.min(limit),
            total: self.passed.min(limit),
            bytes: self.bytes,
        };
        if self.plan.is_sorted() && (!self.needs_list || pairs.memory() > self.kept_bytes_max) {
            pairs.source = Source::Unsorted(Box::new(self));
        }
        Ok((response, pairs))
    }

    /// Sorts the list after the last step, and measures it.
    fn take_list(&mut self, store: &Store) -> Result<Source, Error> {
        self.sort(store)?;
        let size = |(key, version): &Entry| size_in_response(key, version, self.plan.keys_only);
        self.bytes = self.list.iter().map(size).sum();
        self.list.shrink_to_fit();
        Ok(Source::List(std::mem::take(&mut self.list).into()))
    }

    /// Most pairs that the list of a finished selection has at once while it is made again.
    fn list_capacity(&self) -> usize {
        (self.passed).min(self.unsorted_max().saturating_add(SLICE_KEYS))
    }

    /// The memory that [`Selection::sorted`] takes at most: the list, and as much again for the sort.
    pub(crate) fn sort_memory(&self) -> usize {
        2 * self.list_capacity() * size_of::<Entry>()
    }

    /// Repeats a finished selection, and returns its sorted list.
    pub(crate) fn sorted(&self, store: &Store) -> Result<Source, Error> {
        let mut again = Selection {
            needs_list: true,
            list: Vec::with_capacity(self.list_capacity()),
            passed: 0,
            ..self.clone()
        };
        while again.step(store)? {}
        again.take_list(store)
    }

    /// Runs all steps, and finishes the selection.
    ///
    /// # Errors
    /// As for [`Selection::step`].
    pub fn run(mut self, store: &Store) -> Result<(RangeResponse, Pairs), RequestError> {
        while self.step(store)? {}
        Ok(self.finish(store)?)
    }

    /// Sorts the list, and cuts it at the limit.
    fn sort(&mut self, store: &Store) -> Result<(), Error> {
        let (plan, list) = (&self.plan, &mut self.list);
        if plan.target == SortTarget::Value {
            let (pin, order) = (&*self.pin, |it| plan.order(it));
            ValueOrder { store, pin, order }.sort(list)?;
        } else {
            plan.sort(list, |(key, it)| {
                (key, &[], [it.version, it.created, it.main])
            });
        }
        list.truncate(self.plan.limit);
        Ok(())
    }
}

/// The size of a pair in the response, in bytes.
fn size_in_response(key: &[u8], version: &Version, keys_only: bool) -> usize {
    field_bytes(match keys_only {
        true => stored_length(
            key,
            &[],
            [
                version.created,
                version.main,
                version.version,
                version.lease,
            ],
        ),
        false => version.stored_bytes(),
    })
}
