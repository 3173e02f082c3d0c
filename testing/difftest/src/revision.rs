//! Placeholders for revisions that are unknown when a sequence is generated: an offset from the current, the first or
//! the compacted revision. They are stored in the requests' `i64` fields, far above any real revision, and replaced
//! just before the call.

use ferrite_client::pb;
use ferrite_client::pb::compare::TargetUnion;
use ferrite_client::pb::request_op::Request;

/// Distance between two anchors. It is much larger than any plain number in a test.
const MARK: i64 = 1 << 58;
const NOW: i64 = MARK;
const START: i64 = 2 * MARK;
const COMPACTED: i64 = 3 * MARK;

/// The current revision plus `delta`.
pub(crate) fn now(delta: i64) -> i64 {
    NOW + delta
}

/// The revision at the start of the sequence plus `delta`.
pub(crate) fn start(delta: i64) -> i64 {
    START + delta
}

/// The compacted revision plus `delta`.
pub(crate) fn compacted(delta: i64) -> i64 {
    COMPACTED + delta
}

/// Describes a placeholder as text; `None` if the number is not a placeholder.
pub(crate) fn words(value: i64) -> Option<String> {
    [(NOW, "now"), (START, "start"), (COMPACTED, "compacted")]
        .into_iter()
        .find(|(anchor, _)| value.abs_diff(*anchor) < MARK.unsigned_abs() / 4)
        .map(|(anchor, word)| match value - anchor {
            0 => word.to_owned(),
            delta => format!("{word}{delta:+}"),
        })
}

/// The revisions that replace the anchors.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RevisionAnchors {
    /// The highest revision in a response so far.
    pub now: i64,
    /// The revision at the start of the sequence.
    pub start: i64,
    /// The compacted revision; −1 if there is none.
    pub compacted: i64,
}

impl RevisionAnchors {
    /// The revisions of an empty store.
    pub fn fresh() -> Self {
        Self {
            now: 1,
            start: 1,
            compacted: -1,
        }
    }

    /// Replaces a placeholder by its revision.
    pub(crate) fn plain(&self, value: &mut i64) {
        let bases = [
            (NOW, self.now),
            (START, self.start),
            (COMPACTED, self.compacted.max(0)),
        ];
        let near = |anchor: i64| value.abs_diff(anchor) < MARK.unsigned_abs() / 4;
        if let Some((anchor, base)) = bases.into_iter().find(|(anchor, _)| near(*anchor)) {
            *value = *value - anchor + base;
        }
    }

    /// Replaces the placeholders in a range.
    pub(crate) fn range(&self, request: &mut pb::RangeRequest) {
        for field in [
            &mut request.revision,
            &mut request.min_mod_revision,
            &mut request.max_mod_revision,
            &mut request.min_create_revision,
            &mut request.max_create_revision,
        ] {
            self.plain(field);
        }
    }

    /// Replaces the placeholders in a transaction.
    pub(crate) fn txn(&self, request: &mut pb::TxnRequest) {
        for compare in &mut request.compare {
            if let Some(
                TargetUnion::CreateRevision(value)
                | TargetUnion::ModRevision(value)
                | TargetUnion::Version(value),
            ) = &mut compare.target_union
            {
                self.plain(value);
            }
        }
        for op in request.success.iter_mut().chain(&mut request.failure) {
            match &mut op.request {
                Some(Request::RequestRange(range)) => self.range(range),
                Some(Request::RequestTxn(txn)) => self.txn(txn),
                _ => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relative_revisions_resolve_and_absolute_ones_stay() {
        let bases = RevisionAnchors {
            now: 100,
            start: 90,
            compacted: 50,
        };
        for (given, meant) in [
            (now(-3), 97),
            (start(2), 92),
            (compacted(-1), 49),
            (0, 0),
            (-1, -1),
            (9_000_000_001, 9_000_000_001),
            (i64::MAX, i64::MAX),
            (i64::MIN, i64::MIN),
        ] {
            let mut value = given;
            bases.plain(&mut value);
            assert_eq!(value, meant);
        }
    }
}
