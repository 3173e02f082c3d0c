//! The revocations in the leader's log. A follower may acknowledge one before the leader has applied it, and the lease must not be
//! renewed after that.

use std::collections::{BTreeMap, VecDeque};

use ferrite_proto::LogIndex;
use ferrite_proto::etcdserverpb::InternalRaftRequest;
use ferrite_proto::raftpb::{Entry, EntryType};
use prost::Message as _;

/// The first byte of a revocation: the key of the field `lease_revoke`. Members encode fields in the order of their numbers, and
/// the header has a higher one.
const FIRST_BYTE: u8 = (9 << 3) | 2;

/// Returns the lease that an entry revokes. Other entries are not decoded.
pub(super) fn revoked_by(entry: &Entry) -> Option<i64> {
    if entry.data.first() != Some(&FIRST_BYTE) || entry.entry_type() != EntryType::EntryNormal {
        return None;
    }
    let request = InternalRaftRequest::decode(entry.data.clone()).ok()?;
    Some(request.lease_revoke?.id)
}

/// The revocations that were not applied when the last one was added.
#[derive(Default)]
pub(super) struct Revocations {
    in_order: VecDeque<(LogIndex, i64)>,
    last_by_lease: BTreeMap<i64, LogIndex>,
}

impl Revocations {
    /// Adds a revocation, and forgets those up to `applied`.
    pub(super) fn add(&mut self, id: i64, index: LogIndex, applied: LogIndex) {
        while let Some(&(at, id)) = self.in_order.front().filter(|(at, _)| *at <= applied) {
            self.in_order.pop_front();
            if self.last_by_lease.get(&id) == Some(&at) {
                self.last_by_lease.remove(&id);
            }
        }
        self.in_order.push_back((index, id));
        self.last_by_lease.insert(id, index);
    }

    /// The index of the last revocation of a lease.
    pub(super) fn last(&self, id: i64) -> Option<LogIndex> {
        self.last_by_lease.get(&id).copied()
    }
}
