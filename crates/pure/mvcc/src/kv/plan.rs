//! What the options of a range request mean: which pairs pass, in which order, and how many. Short ranges and selections both
//! follow it.

use std::cmp::Ordering;

use ferrite_proto::etcdserverpb::RangeRequest;
use ferrite_proto::etcdserverpb::range_request::{SortOrder, SortTarget};

use crate::pairs::RevisionFilter;

/// The filters, order and limit of a range.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Plan {
    pub filter: RevisionFilter,
    pub target: SortTarget,
    /// A target without an order is sorted in ascending order.
    is_descending: bool,
    /// Whether the request asks for key order or for no order.
    pub has_default_order: bool,
    /// Most pairs of the response; `usize::MAX` without a limit.
    pub limit: usize,
    pub keys_only: bool,
}

impl Plan {
    pub fn of(request: &RangeRequest) -> Self {
        let has_order = |order| request.sort_order == order as i32;
        let limit = usize::try_from(request.limit).ok();
        Plan {
            filter: RevisionFilter {
                modified: (request.min_mod_revision, request.max_mod_revision),
                created: (request.min_create_revision, request.max_create_revision),
            },
            target: request.sort_target(),
            is_descending: has_order(SortOrder::Descend),
            has_default_order: has_order(SortOrder::None)
                || (has_order(SortOrder::Ascend) && request.sort_target() == SortTarget::Key),
            limit: limit.filter(|limit| *limit > 0).unwrap_or(usize::MAX),
            keys_only: request.keys_only,
        }
    }

    pub fn is_filtered(&self) -> bool {
        self.filter != RevisionFilter::default()
    }

    /// Whether the response has another order than the index.
    pub fn is_sorted(&self) -> bool {
        self.target != SortTarget::Key || self.is_descending
    }

    /// Whether the stored pairs are needed, and not only the index.
    pub fn reads_pairs(&self) -> bool {
        !self.keys_only || self.target == SortTarget::Value
    }

    /// Most pairs that are taken from the index after the filter. Of these, the sort and the limit choose.
    pub fn candidates_max(&self) -> usize {
        // One more than the limit shows whether the range has more. A sort must see all pairs.
        match self.is_sorted() {
            true => usize::MAX,
            false => self.limit.saturating_add(1),
        }
    }

    /// Turns the ascending order of two pairs into the requested one.
    pub fn order(&self, ascending: Ordering) -> Ordering {
        match self.is_descending {
            true => ascending.reverse(),
            false => ascending,
        }
    }

    /// Sorts pairs; equal ones keep their order. `fields` returns the key and the value of a pair, and its version, create revision
    /// and mod revision.
    pub fn sort<T>(&self, pairs: &mut [T], fields: impl Fn(&T) -> (&[u8], &[u8], [i64; 3])) {
        pairs.sort_by(|a, b| {
            let ((a_key, a_value, a), (b_key, b_value, b)) = (fields(a), fields(b));
            self.order(match self.target {
                SortTarget::Key => a_key.cmp(b_key),
                SortTarget::Value => a_value.cmp(b_value),
                SortTarget::Version => a[0].cmp(&b[0]),
                SortTarget::Create => a[1].cmp(&b[1]),
                SortTarget::Mod => a[2].cmp(&b[2]),
            })
        });
    }
}
