//! The requests that many tests send. Every field without an argument has its default. [`crate::calls`] sends requests.

use ferrite_client::pb;
use ferrite_client::pb::compare::{CompareResult, CompareTarget, TargetUnion};
use ferrite_client::pb::request_op::Request as Op;
use ferrite_client::pb::watch_request::RequestUnion;
use ferrite_proto::authpb::UserAddOptions;

/// A put without a lease.
pub fn put(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> pb::PutRequest {
    leased_put(key, value, 0)
}

/// A put that attaches the key to a lease.
pub fn leased_put(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>, lease: i64) -> pb::PutRequest {
    pb::PutRequest {
        key: key.as_ref().to_vec().into(),
        value: value.as_ref().to_vec().into(),
        lease,
        ..Default::default()
    }
}

/// A linearizable read of one key.
pub fn get(key: impl AsRef<[u8]>) -> pb::RangeRequest {
    range(key, "")
}

/// A linearizable read of the keys from `key` to before `end`.
pub fn range(key: impl AsRef<[u8]>, end: impl AsRef<[u8]>) -> pb::RangeRequest {
    pb::RangeRequest {
        key: key.as_ref().to_vec().into(),
        range_end: end.as_ref().to_vec().into(),
        ..Default::default()
    }
}

/// A deletion of one key.
pub fn delete(key: impl AsRef<[u8]>) -> pb::DeleteRangeRequest {
    delete_range(key, "")
}

/// A deletion of the keys from `key` to before `end`.
pub fn delete_range(key: impl AsRef<[u8]>, end: impl AsRef<[u8]>) -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest {
        key: key.as_ref().to_vec().into(),
        range_end: end.as_ref().to_vec().into(),
        prev_kv: false,
    }
}

/// An operation of a transaction.
pub fn op(request: Op) -> pb::RequestOp {
    pb::RequestOp {
        request: Some(request),
    }
}

/// A put in a transaction.
pub fn put_op(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> pb::RequestOp {
    op(Op::RequestPut(put(key, value)))
}

/// A transaction without compares.
pub fn txn(requests: impl IntoIterator<Item = Op>) -> pb::TxnRequest {
    txn_of_ops(requests.into_iter().map(op).collect())
}

/// Like [`txn`], for operations that [`op`] has wrapped.
pub fn txn_of_ops(success: Vec<pb::RequestOp>) -> pb::TxnRequest {
    txn_if(Vec::new(), success)
}

/// A compaction that is answered when the old revisions have been removed from the database.
pub fn physical_compaction(revision: i64) -> pb::CompactionRequest {
    pb::CompactionRequest {
        revision,
        physical: true,
    }
}

/// Creates a watcher with these options.
pub fn create_watch(create: pb::WatchCreateRequest) -> pb::WatchRequest {
    pb::WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(create)),
    }
}

/// Creates a watcher of one key. With revision 0, it begins after the current revision.
pub fn watch(key: impl AsRef<[u8]>, start_revision: i64) -> pb::WatchRequest {
    watch_range(key, "", start_revision)
}

/// Like [`watch`], for the keys from `key` to before `end`.
pub fn watch_range(
    key: impl AsRef<[u8]>,
    end: impl AsRef<[u8]>,
    start_revision: i64,
) -> pb::WatchRequest {
    create_watch(watcher(key, end, start_revision))
}

/// Adds a voter with one peer URL.
pub fn add_voter(peer_url: impl Into<String>) -> pb::MemberAddRequest {
    pb::MemberAddRequest {
        peer_urls: vec![peer_url.into()],
        is_learner: false,
    }
}

/// Adds a learner with one peer URL.
pub fn add_learner(peer_url: impl Into<String>) -> pb::MemberAddRequest {
    pb::MemberAddRequest {
        is_learner: true,
        ..add_voter(peer_url)
    }
}

/// A linearizable read of one key at a revision.
pub fn get_at(key: impl AsRef<[u8]>, revision: i64) -> pb::RangeRequest {
    pb::RangeRequest {
        revision,
        ..get(key)
    }
}

/// A read of one key from the member's local state.
pub fn serializable_get(key: impl AsRef<[u8]>) -> pb::RangeRequest {
    pb::RangeRequest {
        serializable: true,
        ..get(key)
    }
}

/// A transaction that runs the operations if all compares hold.
pub fn txn_if(compare: Vec<pb::Compare>, success: Vec<pb::RequestOp>) -> pb::TxnRequest {
    pb::TxnRequest {
        compare,
        success,
        failure: Vec::new(),
    }
}

/// A compare that holds if the key has this value.
pub fn value_equals(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> pb::Compare {
    pb::Compare {
        key: key.as_ref().to_vec().into(),
        result: CompareResult::Equal.into(),
        target: CompareTarget::Value.into(),
        target_union: Some(TargetUnion::Value(value.as_ref().to_vec().into())),
        ..Default::default()
    }
}

/// A compaction that may be answered before the old revisions are removed.
pub fn compaction(revision: i64) -> pb::CompactionRequest {
    pb::CompactionRequest {
        revision,
        physical: false,
    }
}

/// The options of a watcher of the keys from `key` to before `end`.
pub fn watcher(
    key: impl AsRef<[u8]>,
    end: impl AsRef<[u8]>,
    start_revision: i64,
) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest {
        key: key.as_ref().to_vec().into(),
        range_end: end.as_ref().to_vec().into(),
        start_revision,
        ..Default::default()
    }
}

/// Lists, activates or deactivates alarms.
pub fn alarm(action: impl Into<i32>, member_id: u64, alarm: impl Into<i32>) -> pb::AlarmRequest {
    pb::AlarmRequest {
        action: action.into(),
        member_id,
        alarm: alarm.into(),
    }
}

/// Validates, enables or cancels a downgrade.
pub fn downgrade(action: impl Into<i32>, version: &str) -> pb::DowngradeRequest {
    pb::DowngradeRequest {
        action: action.into(),
        version: version.into(),
    }
}

/// Adds a user with a password.
pub fn add_user(name: &str, password: &str) -> pb::AuthUserAddRequest {
    pb::AuthUserAddRequest {
        name: name.into(),
        password: password.into(),
        ..Default::default()
    }
}

/// Adds a user who cannot log in with a password.
pub fn add_user_without_password(name: &str) -> pb::AuthUserAddRequest {
    pb::AuthUserAddRequest {
        options: Some(UserAddOptions { no_password: true }),
        ..add_user(name, "")
    }
}

/// Grants a role to a user.
pub fn grant_role(user: &str, role: &str) -> pb::AuthUserGrantRoleRequest {
    pb::AuthUserGrantRoleRequest {
        user: user.into(),
        role: role.into(),
    }
}
