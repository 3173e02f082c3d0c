//! The checks that etcd makes too. Each refuses a write at once.

use ferrite_proto::etcdserverpb::InternalRaftRequest;

use crate::config::Config;

/// Most committed but unapplied entries before proposals are refused.
const BACKLOG_MAX: u64 = 5_000;

/// Whether a database of `size` bytes stays below its quota with `growth` more.
pub fn fits_quota(config: &Config, size: u64, growth: u64) -> bool {
    growth == 0 || config.quota_bytes.is_none_or(|quota| size + growth < quota)
}

/// Whether a request may follow this many committed entries that are not applied. One with priority has twice the limit.
pub fn fits_backlog(config: &Config, request: &InternalRaftRequest, unapplied: u64) -> bool {
    unapplied <= BACKLOG_MAX * (1 + u64::from(has_priority(config, request)))
}

/// Whether an encoded request of this length may become an entry.
pub fn fits_entry(config: &Config, bytes: usize) -> bool {
    bytes <= config.max_request_bytes
}

/// Whether a request does not wait for a turn. Health checks list the alarms, and a compaction can end an overload.
pub fn is_urgent(config: &Config, request: &InternalRaftRequest) -> bool {
    request.alarm.is_some() || request.compaction.is_some() || has_priority(config, request)
}

fn has_priority(config: &Config, request: &InternalRaftRequest) -> bool {
    config.maintenance.priority_requests && request.lease_revoke.is_some()
}
