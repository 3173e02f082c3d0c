//! The revocations in the leader's log. A follower may acknowledge one before the leader has applied it, and the lease must not be
//! renewed after that. Its ID may then belong to a new lease, which the leader's decisions about the old one must not reach.

use std::collections::{BTreeMap, VecDeque};

use ferrite_proto::LogIndex;
use ferrite_proto::raftpb::{Entry, EntryType};

/// The first byte of a revocation: the key of the field `lease_revoke`. Members encode fields in the order of their numbers, and
/// the header has a higher one.
const FIRST_BYTE: u8 = (9 << 3) | 2;
/// The same for the field `lease_grant`.
const GRANT_FIRST_BYTE: u8 = (8 << 3) | 2;

/// Returns the lease that an entry revokes. Other entries are not decoded.
pub(crate) fn revoked_by(entry: &Entry) -> Option<i64> {
    if entry.data.first() != Some(&FIRST_BYTE) || entry.entry_type() != EntryType::EntryNormal {
        return None;
    }
    ferrite_apply::read_request(&entry.data, |request| Some(request.lease_revoke?.id))?
}

/// Returns the lease that an entry grants. Other entries are not decoded.
pub(crate) fn granted_by(entry: &Entry) -> Option<i64> {
    if entry.data.first() != Some(&GRANT_FIRST_BYTE) || entry.entry_type() != EntryType::EntryNormal
    {
        return None;
    }
    ferrite_apply::read_request(&entry.data, |request| Some(request.lease_grant?.id))?
}

/// What a leader knew when it made a decision about leases.
#[derive(Debug, Clone, Default)]
pub struct LeaseBasis {
    /// The applied index, read before the leases.
    pub applied: LogIndex,
    /// The leases that the decision concerns.
    pub ids: Vec<i64>,
}

/// The revocations after some index of the log.
#[derive(Debug, Clone, Default)]
pub(crate) struct Revocations {
    in_order: VecDeque<(LogIndex, i64)>,
    last_by_lease: BTreeMap<i64, LogIndex>,
}

impl Revocations {
    /// Adds a revocation, and forgets those up to `horizon`.
    pub(crate) fn add(&mut self, id: i64, index: LogIndex, horizon: LogIndex) {
        while let Some(&(at, id)) = self.in_order.front().filter(|(at, _)| *at <= horizon) {
            self.in_order.pop_front();
            if self.last_by_lease.get(&id) == Some(&at) {
                self.last_by_lease.remove(&id);
            }
        }
        self.in_order.push_back((index, id));
        self.last_by_lease.insert(id, index);
    }

    /// The index of the last revocation of a lease.
    pub(crate) fn last(&self, id: i64) -> Option<LogIndex> {
        self.last_by_lease.get(&id).copied()
    }
}
