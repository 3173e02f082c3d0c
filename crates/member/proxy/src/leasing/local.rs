//! Computes the response of a member from key-value pairs that the proxy owns.

use bytes::Bytes;
use ferrite_client::pb::compare::{CompareResult, CompareTarget, TargetUnion};
use ferrite_client::pb::range_request::{SortOrder, SortTarget};
use ferrite_client::pb::{self, request_op, response_op};
use ferrite_proto::mvccpb::KeyValue;

/// What the proxy knows about an owned key.
#[derive(Debug, Clone, Copy)]
pub struct OwnedValue<'a> {
    /// The current key-value pair; `None` if the key does not exist.
    pub pair: Option<&'a KeyValue>,
    /// The header of the response with this pair.
    pub header: pb::ResponseHeader,
}

/// Whether a read is for the current value of one key and has no option that only a member can evaluate.
#[must_use]
pub fn is_simple(request: &pb::RangeRequest) -> bool {
    !request.key.is_empty()
        && request.range_end.is_empty()
        && request.revision == 0
        && SortOrder::try_from(request.sort_order).is_ok()
        && SortTarget::try_from(request.sort_target).is_ok()
}

/// Returns the response to a read of a key with this pair.
#[must_use]
pub fn answer(
    request: &pb::RangeRequest,
    header: pb::ResponseHeader,
    pair: Option<&KeyValue>,
) -> pb::RangeResponse {
    let within = |least: i64, most: i64, revision: i64| {
        (least == 0 || revision >= least) && (most == 0 || revision <= most)
    };
    let wanted = pair.filter(|pair| {
        let (modified, created) = (pair.mod_revision, pair.create_revision);
        !request.count_only
            && within(request.min_mod_revision, request.max_mod_revision, modified)
            && within(
                request.min_create_revision,
                request.max_create_revision,
                created,
            )
    });
    let shown = wanted.map(|pair| KeyValue {
        value: match request.keys_only {
            true => Bytes::new(),
            false => pair.value.clone(),
        },
        ..pair.clone()
    });
    pb::RangeResponse {
        header: Some(header),
        kvs: shown.into_iter().collect(),
        more: false,
        count: i64::from(pair.is_some()),
    }
}

/// Returns the response to a read-only transaction if every key that it reads or compares is owned.
pub fn transact<'a>(
    txn: &pb::TxnRequest,
    known: impl Fn(&[u8]) -> Option<OwnedValue<'a>>,
) -> Option<pb::TxnResponse> {
    let mut newest = pb::ResponseHeader::default();
    let mut look = |key: &[u8]| {
        let owned = known(key)?;
        if owned.header.revision > newest.revision {
            newest = owned.header;
        }
        Some(owned)
    };
    let mut succeeded = true;
    for compare in &txn.compare {
        if compare.key.is_empty() || !compare.range_end.is_empty() {
            return None;
        }
        let owned = look(&compare.key)?;
        succeeded &= holds(compare, owned.pair)?;
    }
    let taken = match succeeded {
        true => &txn.success,
        false => &txn.failure,
    };
    let mut answers = Vec::with_capacity(taken.len());
    for operation in taken {
        let Some(request_op::Request::RequestRange(range)) = &operation.request else {
            return None;
        };
        if !is_simple(range) {
            return None;
        }
        let owned = look(&range.key)?;
        answers.push(answer(range, owned.header, owned.pair));
    }
    // Without any key there is no revision for the header.
    if newest.revision == 0 {
        return None;
    }
    let responses = answers.into_iter().map(|mut answer| {
        // As in a member's response, the header of each part contains only the revision.
        answer.header = Some(pb::ResponseHeader {
            revision: newest.revision,
            ..Default::default()
        });
        pb::ResponseOp {
            response: Some(response_op::Response::ResponseRange(answer)),
        }
    });
    Some(pb::TxnResponse {
        responses: responses.collect(),
        header: Some(newest),
        succeeded,
    })
}

/// Evaluates a comparison; returns `None` if only a member can evaluate it.
fn holds(compare: &pb::Compare, pair: Option<&KeyValue>) -> Option<bool> {
    let target = CompareTarget::try_from(compare.target).ok()?;
    let result = CompareResult::try_from(compare.result).ok()?;
    let wanted = |pick: fn(&TargetUnion) -> Option<i64>| {
        compare.target_union.as_ref().and_then(pick).unwrap_or(0)
    };
    let number = |pick: fn(&KeyValue) -> i64| pair.map_or(0, pick);
    let order = match target {
        CompareTarget::Value => {
            // A missing key has no value, so the comparison fails even for an empty one.
            let Some(pair) = pair else {
                return Some(false);
            };
            let value = match &compare.target_union {
                Some(TargetUnion::Value(value)) => &value[..],
                _ => b"",
            };
            pair.value[..].cmp(value)
        }
        CompareTarget::Version => number(|pair| pair.version).cmp(&wanted(|target| match target {
            TargetUnion::Version(version) => Some(*version),
            _ => None,
        })),
        CompareTarget::Create => {
            number(|pair| pair.create_revision).cmp(&wanted(|target| match target {
                TargetUnion::CreateRevision(revision) => Some(*revision),
                _ => None,
            }))
        }
        CompareTarget::Mod => {
            number(|pair| pair.mod_revision).cmp(&wanted(|target| match target {
                TargetUnion::ModRevision(revision) => Some(*revision),
                _ => None,
            }))
        }
        CompareTarget::Lease => number(|pair| pair.lease).cmp(&wanted(|target| match target {
            TargetUnion::Lease(lease) => Some(*lease),
            _ => None,
        })),
    };
    Some(match result {
        CompareResult::Equal => order.is_eq(),
        CompareResult::NotEqual => order.is_ne(),
        CompareResult::Greater => order.is_gt(),
        CompareResult::Less => order.is_lt(),
    })
}
