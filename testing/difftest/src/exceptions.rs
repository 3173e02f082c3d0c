//! The expected differences between Ferrite's and etcd's results: behaviour that etcd does not define, and changes
//! since the older versions that can be compared. Each exception names its row in the contract, and covers no more
//! than the change.

use std::collections::{BTreeMap, BTreeSet};

use ferrite_client::pb::request_op::Request;
use ferrite_client::pb::response_op::Response;
use ferrite_client::{Code, pb};
use ferrite_proto::mvccpb::KeyValue;
use ferrite_proto::mvccpb::event::EventType;
use ferrite_testkit::ServerKind;

use crate::answer::Answer;
use crate::step::Call;
use crate::streams::WatchItem;

/// Information for an exception.
pub(crate) struct Context<'a> {
    /// The request, with its placeholders replaced.
    pub call: &'a Call,
    /// All revisions that were compacted so far.
    pub compactions: &'a BTreeSet<i64>,
    /// The version of etcd that Ferrite is compared with.
    pub against: ServerKind,
}

/// An expected difference.
pub struct Exception {
    /// The row of the contract in `xtask/tests/contract`.
    pub row: &'static str,
    /// A description of the difference.
    pub what: &'static str,
    /// The versions of etcd that differ in this way.
    pub against: &'static [ServerKind],
    /// Makes the two results comparable, and changes nothing else in them.
    apply: fn(&Context<'_>, &mut Answer, &mut Answer),
}

/// Errors of a transaction's operations that etcd only finds when it applies the transaction.
const FAULTS: [&str; 4] = [
    "etcdserver: requested lease not found",
    "etcdserver: key not found",
    "etcdserver: mvcc: required revision has been compacted",
    "etcdserver: mvcc: required revision is a future revision",
];

/// Errors for callers that are not authenticated or have no permission.
const AUTH_ERRORS: [&str; 3] = [
    "etcdserver: user name is empty",
    "etcdserver: invalid auth token",
    "etcdserver: permission denied",
];

const WATCH_DENIED: &str =
    "rpc error: code = PermissionDenied desc = etcdserver: permission denied";

/// Reasons for rejecting a watcher of such a caller.
const WATCH_STRANGERS: [&str; 3] = [
    WATCH_DENIED,
    "rpc error: code = InvalidArgument desc = etcdserver: user name is empty",
    "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token",
];

/// Versions before 3.6.
const BEFORE_3_6: &[ServerKind] = &[ServerKind::Etcd35, ServerKind::Etcd34];

/// All versions that can be compared.
const ALL: &[ServerKind] = &[ServerKind::Etcd, ServerKind::Etcd35, ServerKind::Etcd34];

/// All exceptions, except those for the output of watchers.
pub const LIST: &[Exception] = &[
    Exception {
        row: "GR-12",
        what: "alarms come without a header",
        against: &[ServerKind::Etcd34],
        apply: |_, ferrite, etcd| {
            if let (Answer::Alarms(ferrite_response), Answer::Alarms(etcd_response)) =
                (ferrite, etcd)
                && etcd_response.header.is_none()
            {
                ferrite_response.header = None;
            }
        },
    },
    Exception {
        row: "AU-16",
        what: "a simple token whose entry nobody has committed is refused at once, not waited for",
        against: ALL,
        apply: |context, ferrite, etcd| {
            if let Call::RangeWithFutureToken(_) = context.call
                && let Answer::Refused {
                    code: Code::Unauthenticated,
                    message,
                } = &*ferrite
                && message == "etcdserver: invalid auth token"
                && matches!(etcd, Answer::Silent)
            {
                *ferrite = Answer::Silent;
            }
        },
    },
    Exception {
        row: "KV-09",
        what: "keys-only ranges of etcd 3.7 show no lease, unless sorted by value",
        against: &[ServerKind::Etcd],
        apply: |context, ferrite, _| {
            ranges(context.call, ferrite, &mut |request, response| {
                if request.keys_only
                    && request.sort_target != pb::range_request::SortTarget::Value as i32
                {
                    for kv in &mut response.kvs {
                        kv.lease = 0;
                    }
                }
            });
        },
    },
    Exception {
        row: "KV-12",
        what: "a stream of ranges refuses sorting and filters by revision",
        against: BEFORE_3_6,
        apply: |context, ferrite, etcd| {
            if let Call::Streamed(request) = context.call
                && let Answer::Refused {
                    code: Code::Unimplemented,
                    message,
                } = &*ferrite
                && (message.ends_with("sort orders") && sorted(request)
                    || message.ends_with("revision filters") && filtered(request))
            {
                *etcd = ferrite.clone();
            }
        },
    },
    Exception {
        row: "KV-40",
        what: "etcd sorts each piece of a stream by itself, and counts on from its last key; Ferrite refuses a second piece",
        against: ALL,
        apply: |context, ferrite, etcd| {
            if let Call::Streamed(request) = context.call
                && request.sort_target != 0
                && let Answer::Range(expected) = etcd
            {
                match ferrite {
                    Answer::Range(response) if response.more => expected.count = response.count,
                    Answer::Refused { message, .. }
                        if message.ends_with("sort orders") && expected.count >= STREAM_FIRST =>
                    {
                        *etcd = ferrite.clone();
                    }
                    _ => {}
                }
            }
        },
    },
    Exception {
        row: "KV-05",
        what: "equal items have no order when there are seven or more of them to sort",
        against: ALL,
        apply: |context, ferrite, etcd| {
            for answer in [ferrite, etcd] {
                ranges(context.call, answer, &mut blur_ties);
            }
        },
    },
    Exception {
        row: "KV-21",
        what: "of several faults of a transaction 3.7 names the first in order; 3.5.1 puts' before ranges', a put's key before its lease",
        against: BEFORE_3_6,
        apply: |context, ferrite, etcd| {
            if matches!(context.call, Call::Txn(_))
                && let (
                    Answer::Refused {
                        message: ferrite_response,
                        ..
                    },
                    Answer::Refused {
                        message: etcd_response,
                        ..
                    },
                ) = (&*ferrite, &*etcd)
                && [ferrite_response, etcd_response]
                    .iter()
                    .all(|message| FAULTS.contains(&message.as_str()))
            {
                *etcd = ferrite.clone();
            }
        },
    },
    Exception {
        row: "MN-05",
        what: "HashKV names the revision it was computed at since 3.6",
        against: BEFORE_3_6,
        apply: |_, ferrite, _| {
            if let Answer::HashKv(response) = ferrite {
                response.hash_revision = 0;
            }
        },
    },
    Exception {
        row: "MN-10",
        what: "the hash at a revision that was compacted at is remembered since 3.6, and its compact revision is the one before",
        against: BEFORE_3_6,
        apply: |context, ferrite, etcd| {
            if let Call::HashKv(request) = context.call
                && context.compactions.contains(&request.revision)
                && let Answer::HashKv(response) = ferrite
            {
                match etcd {
                    Answer::HashKv(other) => {
                        response.compact_revision = 0;
                        other.compact_revision = 0;
                    }
                    other => *other = Answer::HashKv(*response),
                }
            }
        },
    },
    Exception {
        row: "LE-12",
        what: "questions about leases, members and the server need a user since 3.7, moving the leader needs root (also CL-09, MN-09); 3.5.1 asked for none",
        against: BEFORE_3_6,
        apply: |context, ferrite, etcd| {
            let question = matches!(
                context.call,
                Call::TimeToLive(_)
                    | Call::Leases
                    | Call::KeepAlive(_)
                    | Call::Members(_)
                    | Call::Status
                    | Call::Alarm(_)
                    | Call::MoveLeader(_)
            );
            if question
                && let Answer::Refused { message, .. } = &*ferrite
                && AUTH_ERRORS.contains(&message.as_str())
            {
                *etcd = ferrite.clone();
            }
        },
    },
    Exception {
        row: "MN-09",
        what: "3.5.1 passes on the words of its store of users, as a code of its own, where maintenance is not permitted",
        against: BEFORE_3_6,
        apply: |context, ferrite, etcd| {
            if matches!(
                context.call,
                Call::HashKv(_) | Call::Defragment | Call::MoveLeader(_)
            ) && let (
                Answer::Refused {
                    message: ferrite_response,
                    ..
                },
                Answer::Refused {
                    code: Code::Unknown,
                    message: etcd_response,
                },
            ) = (&*ferrite, &*etcd)
                && ferrite_response.strip_prefix("etcdserver: ")
                    == etcd_response.strip_prefix("auth: ")
            {
                *etcd = ferrite.clone();
            }
        },
    },
    Exception {
        row: "WA-14",
        what: "3.5.1 calls every refusal of a watcher a lack of permission, under the ID that was asked for",
        against: BEFORE_3_6,
        apply: |_, ferrite, etcd| {
            if let (Answer::Watch(ferrite_response), Answer::Watch(etcd_response)) =
                (&*ferrite, &*etcd)
                && [ferrite_response, etcd_response]
                    .iter()
                    .all(|response| response.created && response.canceled)
                && etcd_response.cancel_reason == WATCH_DENIED
                && WATCH_STRANGERS.contains(&ferrite_response.cancel_reason.as_str())
            {
                *etcd = ferrite.clone();
            }
        },
    },
    Exception {
        row: "AU-12",
        what: "whether authentication is on may be asked by everybody since 3.7",
        against: BEFORE_3_6,
        apply: |_, ferrite, etcd| {
            if let (Answer::AuthStatus(_), Answer::Refused { message, .. }) = (&*ferrite, &*etcd)
                && AUTH_ERRORS.contains(&message.as_str())
            {
                *etcd = ferrite.clone();
            }
        },
    },
    Exception {
        row: "AU-17",
        what: "role root shows its permission since 3.6",
        against: BEFORE_3_6,
        apply: |context, ferrite, etcd| {
            if let Call::RoleGet(request) = context.call
                && request.role == "root"
                && let (Answer::Role(ferrite_response), Answer::Role(etcd_response)) =
                    (ferrite, etcd)
                && ferrite_response.perm.len() == 1
                && etcd_response.perm.is_empty()
            {
                ferrite_response.perm.clear();
            }
        },
    },
    Exception {
        row: "CL-03",
        what: "a member that is added twice has the same ID only within the same second",
        against: ALL,
        apply: |_, ferrite, etcd| {
            for answer in [ferrite, etcd] {
                if let Answer::Refused { message, .. } = answer
                    && message == "etcdserver: member ID already exist"
                {
                    "etcdserver: Peer URLs already exists".clone_into(message);
                }
            }
        },
    },
    Exception {
        row: "LE-06",
        what: "what is left of a lease depends on the moment",
        against: ALL,
        apply: |_, ferrite, etcd| {
            /// Maximum time between the grant and the query of a lease.
            const SLACK_SECONDS: i64 = 600;
            for answer in [ferrite, etcd] {
                if let Answer::TimeToLive(response) = answer
                    && (response.granted_ttl - SLACK_SECONDS..=response.granted_ttl)
                        .contains(&response.ttl)
                    && response.granted_ttl > 0
                {
                    response.ttl = response.granted_ttl;
                }
            }
        },
    },
];

/// Applies all exceptions. Returns the rows of those that changed a result.
pub(crate) fn apply_exceptions(
    context: &Context<'_>,
    ferrite: &mut Answer,
    etcd: &mut Answer,
) -> Vec<&'static str> {
    if ferrite == etcd {
        return Vec::new();
    }
    LIST.iter()
        .filter(|exception| exception.against.contains(&context.against))
        .filter(|exception| {
            let before = (ferrite.clone(), etcd.clone());
            (exception.apply)(context, ferrite, etcd);
            before != (ferrite.clone(), etcd.clone())
        })
        .map(|exception| exception.row)
        .collect()
}

/// KV-05: etcd applies a limit before it sorts, unless the request has an order. Returns the call for etcd, with the ascending order
/// that Ferrite assumes.
pub(crate) fn with_explicit_order(call: &Call) -> Call {
    fn in_range(request: &mut pb::RangeRequest) {
        if request.sort_order == 0 && request.sort_target != 0 && request.limit > 0 {
            request.sort_order = pb::range_request::SortOrder::Ascend as i32;
        }
    }
    fn in_txn(request: &mut pb::TxnRequest) {
        for op in request.success.iter_mut().chain(&mut request.failure) {
            match &mut op.request {
                Some(Request::RequestRange(range)) => in_range(range),
                Some(Request::RequestTxn(txn)) => in_txn(txn),
                _ => {}
            }
        }
    }
    let mut call = call.clone();
    match &mut call {
        Call::Range(request) => in_range(request),
        Call::Txn(request) => in_txn(request),
        // A stream refuses the order, so a plain range stands in for it.
        Call::Streamed(request) if !sorted(request) && !filtered(request) => {
            in_range(request);
            if sorted(request) {
                return Call::Range(request.clone());
            }
        }
        _ => {}
    }
    call
}

/// The output of watchers, by watch ID.
pub(crate) type WatchOutput = BTreeMap<i64, Vec<WatchItem>>;

/// KB-10 and KV-27: before 3.5.16, a compaction also removed the deletions at its own revision. Watchers that start
/// there or earlier do not receive them.
pub(crate) fn settle_heard(
    compactions: &BTreeSet<i64>,
    ferrite: &mut WatchOutput,
    etcd: &WatchOutput,
) -> bool {
    let mut applied = false;
    for (watcher, heard) in ferrite {
        let other = etcd.get(watcher);
        heard.retain(|one| {
            let lost = matches!(one, WatchItem::Event(event)
                if event.r#type == EventType::Delete as i32
                    && event.kv.as_ref().is_some_and(|kv| compactions.contains(&kv.mod_revision)))
                && !other.is_some_and(|other| other.contains(one));
            applied |= lost;
            !lost
        });
    }
    applied
}

/// Calls `f` with each range and its response, including those in transactions.
fn ranges(
    call: &Call,
    answer: &mut Answer,
    f: &mut dyn FnMut(&pb::RangeRequest, &mut pb::RangeResponse),
) {
    match (call, answer) {
        (Call::Range(request) | Call::Streamed(request), Answer::Range(response)) => {
            f(request, response);
        }
        (Call::Txn(request), Answer::Txn(response)) => in_txn(request, response, f),
        _ => {}
    }
}

fn in_txn(
    request: &pb::TxnRequest,
    response: &mut pb::TxnResponse,
    f: &mut dyn FnMut(&pb::RangeRequest, &mut pb::RangeResponse),
) {
    let taken = match response.succeeded {
        true => &request.success,
        false => &request.failure,
    };
    for (op, answer) in taken.iter().zip(&mut response.responses) {
        match (&op.request, &mut answer.response) {
            (Some(Request::RequestRange(request)), Some(Response::ResponseRange(response))) => {
                f(request, response);
            }
            (Some(Request::RequestTxn(request)), Some(Response::ResponseTxn(response))) => {
                in_txn(request, response, f);
            }
            _ => {}
        }
    }
}

/// Number of keys in the first message of a streamed range.
const STREAM_FIRST: i64 = 10;

fn sorted(request: &pb::RangeRequest) -> bool {
    use pb::range_request::{SortOrder, SortTarget};
    request.sort_order != SortOrder::None as i32
        && (request.sort_order != SortOrder::Ascend as i32
            || request.sort_target != SortTarget::Key as i32)
}

fn filtered(request: &pb::RangeRequest) -> bool {
    [
        request.min_mod_revision,
        request.max_mod_revision,
        request.min_create_revision,
        request.max_create_revision,
    ]
    .iter()
    .any(|revision| *revision != 0)
}

/// From this number of items on, Go's sort is not stable.
const STABLE_BELOW: i64 = 7;

fn blur_ties(request: &pb::RangeRequest, response: &mut pb::RangeResponse) {
    use pb::range_request::SortTarget;
    let Ok(target) = SortTarget::try_from(request.sort_target) else {
        return;
    };
    if target == SortTarget::Key || response.count < STABLE_BELOW {
        return;
    }
    let by = |kv: &KeyValue| match target {
        SortTarget::Key => Vec::new(),
        SortTarget::Version => kv.version.to_be_bytes().to_vec(),
        SortTarget::Create => kv.create_revision.to_be_bytes().to_vec(),
        SortTarget::Mod => kv.mod_revision.to_be_bytes().to_vec(),
        SortTarget::Value => kv.value.to_vec(),
    };
    let last = response.kvs.last().map(by);
    for group in response.kvs.chunk_by_mut(|a, b| by(a) == by(b)) {
        group.sort_by(|a, b| a.key.cmp(&b.key));
        if response.more && group.first().map(by) == last {
            // It is not defined which of these keys are within the limit.
            for kv in group {
                *kv = KeyValue::default();
            }
        }
    }
}
