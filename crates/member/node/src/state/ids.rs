//! Request IDs: unique in the cluster without coordination.
//!
//! The high 16 bits are the low 16 bits of the member ID. Then follow 40 bits of Unix time in milliseconds at start
//! and 8 bits of a counter. Each new ID adds one to the low 48 bits. This is etcd's layout.
//!
//! After a clock reset, IDs taken from the clock alone could repeat those of requests still on their way into the
//! log, and a client would get another request's response. A restarted member therefore starts above its last ID in
//! its log, plus a random offset.

use std::sync::atomic::{AtomicU64, Ordering};

use ferrite_injected_bugs::injected_bug;
use ferrite_proto::MemberId;
use ferrite_proto::etcdserverpb::RequestHeader;
use ferrite_proto::raftpb::{ConfChange, Entry, EntryType};
use prost::Message;

const LOW_48: u64 = (1 << 48) - 1;
/// Requests of an earlier run that may still be in flight without being in this member's log. More than any queue
/// holds.
const IN_FLIGHT_MAX: u64 = 1 << 16;
/// Largest random offset of the first ID after a restart: 4.7 hours of clock time, at 256 IDs per millisecond.
const RANDOM_OFFSET_MAX: u64 = (1 << 32) - 1;

/// Formats an ID as etcd prints it.
pub fn hex(id: impl std::fmt::LowerHex) -> String {
    format!("{id:x}")
}

fn prefix_of(member_id: MemberId) -> u64 {
    (member_id.0 & 0xffff) << 48
}

/// Whether a request ID has the prefix of this member. Two members rarely have the same prefix.
fn is_from(request_id: u64, member_id: MemberId) -> bool {
    request_id & !LOW_48 == prefix_of(member_id)
}

/// Generates request IDs.
#[derive(Debug)]
pub struct IdGenerator {
    prefix: u64,
    low: AtomicU64,
}

/// The fields of a log entry that hold its request ID.
#[derive(Clone, PartialEq, Message)]
struct RequestIdFields {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(message, optional, tag = "100")]
    header: Option<RequestHeader>,
}

impl IdGenerator {
    /// Starts from the member ID and the wall clock in milliseconds since 1970. `log` is the log of a restarted
    /// member. `nonce` is a random number, different at every start.
    pub fn new(member_id: MemberId, unix_ms: u64, log: Option<&[Entry]>, nonce: u64) -> Self {
        let prefix = prefix_of(member_id);
        let clock = (unix_ms & ((1 << 40) - 1)) << 8;
        let mut low = clock;
        if let Some(log) = log.filter(|_| !injected_bug!("ids-by-the-clock-alone")) {
            let own = log.iter().filter_map(id_of);
            let last = own.filter(|id| is_from(*id, member_id)).max();
            let last = last.map_or(0, |id| (id & LOW_48) + IN_FLIGHT_MAX);
            low = clock.max(last) + (nonce & RANDOM_OFFSET_MAX);
        }
        IdGenerator {
            prefix,
            low: AtomicU64::new(low & LOW_48),
        }
    }

    /// Returns the next ID, never 0.
    pub fn next(&self) -> u64 {
        loop {
            let low = self.low.fetch_add(1, Ordering::Relaxed).wrapping_add(1) & LOW_48;
            let id = self.prefix | low;
            if id != 0 {
                return id;
            }
        }
    }
}

/// Returns the request ID of an entry. An entry that cannot be decoded has none; the apply stage reports it.
fn id_of(entry: &Entry) -> Option<u64> {
    match EntryType::try_from(entry.entry_type).ok()? {
        EntryType::EntryNormal => {
            let asked = RequestIdFields::decode(entry.data.clone()).ok()?;
            Some(asked.header.map_or(asked.id, |header| header.id))
        }
        EntryType::EntryConfChange => {
            let change = ConfChange::decode(entry.data.clone()).ok()?;
            Some(change.id)
        }
        EntryType::EntryConfChangeV2 => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ferrite_proto::etcdserverpb::InternalRaftRequest;

    #[test]
    fn request_ids_contain_member_and_time_and_never_repeat() {
        let ids = IdGenerator::new(MemberId(0x9772_fa93_5aee_2fcb), 0x12_3456_789a, None, 7);
        let first = ids.next();
        assert_eq!(first >> 48, 0x2fcb);
        assert_eq!((first & LOW_48) >> 8, 0x12_3456_789a);
        assert_eq!(ids.next(), first + 1);
    }

    fn asked(id: u64) -> Entry {
        let request = InternalRaftRequest {
            header: Some(RequestHeader {
                id,
                ..RequestHeader::default()
            }),
            ..InternalRaftRequest::default()
        };
        Entry {
            data: request.encode_to_vec().into(),
            ..Entry::default()
        }
    }

    #[test]
    fn request_ids_do_not_repeat_after_the_clock_is_set_back() {
        const MEMBER: MemberId = MemberId(0x2fcb);
        const MS: u64 = 1_000_000;
        let before = IdGenerator::new(MEMBER, MS, None, 0);
        let change = ConfChange {
            id: before.next(),
            ..ConfChange::default()
        };
        let change = Entry {
            entry_type: EntryType::EntryConfChange as i32,
            data: change.encode_to_vec().into(),
            ..Entry::default()
        };
        let last = before.next();
        // Other members' IDs do not affect this member's.
        let log = [change, asked(last), asked(0x1111 << 48 | LOW_48 >> 1)];
        for ms in [MS, MS - 5_000, 0] {
            let after = IdGenerator::new(MEMBER, ms, Some(&log), 3).next();
            assert_eq!(after, last + IN_FLIGHT_MAX + 3 + 1, "the clock says {ms}");
        }
        let right = IdGenerator::new(MEMBER, MS + 5_000, Some(&log), 3).next();
        assert_eq!(right & LOW_48, ((MS + 5_000) << 8) + 3 + 1);
        // Requests may be in flight even if the log has no entry of this member.
        let blind = IdGenerator::new(MEMBER, MS, Some(&log[2..]), 3).next();
        assert_eq!(blind & LOW_48, (MS << 8) + 3 + 1);
    }
}
