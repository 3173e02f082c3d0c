//! The keys that this proxy owns, what it may answer from them, and which leasing keys it must delete.
//!
//! This module only makes decisions: the time and the events of leasing keys are arguments. Invariants:
//!
//! - A key is owned from the response that created its leasing key. No write of this proxy that may affect the key
//!   was in progress during the acquisition. An earlier write cannot be applied later, because its transaction only
//!   accepts older leasing keys.
//! - No read is answered while a write of this proxy that may affect the key is in progress, or when the session's
//!   lease may have expired.
//! - If the result of a write is unknown, the keys that it may have changed are given up.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::time::{Duration, Instant};

use bytes::Bytes;
use ferrite_client::pb;
use ferrite_proto::mvccpb::event::EventType;
use ferrite_proto::mvccpb::{Event, KeyValue};

use super::local;
use crate::cache::{compact_copy, compact_pair, overlaps};

/// The value that other clients write to a leasing key to ask its owner to give up the key.
pub const REVOKE: &[u8] = b"REVOKE";
/// A key that was given up is not acquired again for this time, as in etcd.
const BACKOFF: Duration = Duration::from_secs(2);
/// Maximum number of owned keys. etcd has no limit, but every owned key adds a leasing key to the cluster.
const OWNED_MAX: usize = 1 << 16;
/// Maximum size of all owned keys, in bytes.
const BYTES_MAX: usize = 64 << 20;
/// Approximate memory overhead of an owned key, in bytes.
const OVERHEAD: usize = 256;

/// A key and a range end, as in requests.
pub type Range = (Bytes, Bytes);

/// The lease to which the leasing keys are attached.
#[derive(Debug, Clone, Copy)]
struct Session {
    lease: i64,
    /// The lease cannot expire before this time.
    until: Instant,
}

/// A key that this proxy owns.
#[derive(Debug)]
pub struct Owned {
    /// Create revision of its leasing key.
    created: i64,
    /// Its current key-value pair; `None` if the key does not exist.
    pub pair: Option<KeyValue>,
    /// The header of the response with this pair.
    pub header: pb::ResponseHeader,
    /// Whether it was read since the last eviction scan.
    used: bool,
}

impl Owned {
    fn bytes(&self) -> usize {
        let pair = self.pair.as_ref();
        OVERHEAD + pair.map_or(0, |pair| pair.key.len() + pair.value.len())
    }
}

/// A key that is being acquired.
#[derive(Debug)]
pub struct Acquiring {
    /// Number of the attempt, to ignore the result of an earlier one.
    number: u64,
    lease: i64,
    /// The newest revision at which the leasing key belonged to another client or was deleted.
    lost: i64,
    /// Whether a write of this proxy affected the key during the acquisition.
    invalidated: bool,
}

/// What the caller must do for a read.
#[derive(Debug, Clone, PartialEq)]
pub enum ReadAction {
    /// Return this response.
    Answer(pb::RangeResponse),
    /// Forward the request to a member.
    Forward,
    /// Acquire the key, with a leasing key on this lease and this attempt number.
    Acquire(i64, u64),
}

/// The owned keys; see the module documentation.
#[derive(Debug)]
pub struct Table {
    /// Prefix of the leasing keys.
    prefix: Bytes,
    session: Option<Session>,
    /// Current and earlier leases of this proxy.
    leases: HashSet<i64>,
    /// Whether the watch of leasing keys is active.
    watched: bool,
    owned: HashMap<Bytes, Owned>,
    /// Owned keys with the create revision of their leasing keys, roughly ordered by age.
    by_age: VecDeque<(Bytes, i64)>,
    bytes: usize,
    acquiring: HashMap<Bytes, Acquiring>,
    attempts: u64,
    /// Keys that are being written, with the number of writes in progress.
    busy_keys: HashMap<Bytes, usize>,
    /// Ranges that are being written.
    busy_ranges: Vec<Range>,
    given_up: HashMap<Bytes, Instant>,
    /// Leasing keys to delete if their create revision is at most this one.
    releases: BTreeMap<Bytes, i64>,
}

impl Table {
    /// Creates an empty table. No key can be acquired before a session starts.
    #[must_use]
    pub fn new(prefix: &[u8]) -> Self {
        Table {
            prefix: Bytes::copy_from_slice(prefix),
            session: None,
            leases: HashSet::new(),
            watched: false,
            owned: HashMap::new(),
            by_age: VecDeque::new(),
            bytes: 0,
            acquiring: HashMap::new(),
            attempts: 0,
            busy_keys: HashMap::new(),
            busy_ranges: Vec::new(),
            given_up: HashMap::new(),
            releases: BTreeMap::new(),
        }
    }

    /// Records that the lease was granted or renewed and lives at least until this time.
    pub fn extend_session(&mut self, lease: i64, until: Instant) {
        self.leases.insert(lease);
        self.session = Some(Session { lease, until });
    }

    /// Ends the session and gives up all keys.
    pub fn end_session(&mut self) {
        self.session = None;
        self.owned.clear();
        self.by_age.clear();
        self.bytes = 0;
        for acquiring in self.acquiring.values_mut() {
            acquiring.invalidated = true;
        }
    }

    /// The lease of the current session.
    #[must_use]
    pub fn session(&self) -> Option<i64> {
        self.session.map(|session| session.lease)
    }

    /// Forgets a lease that has certainly expired, together with its leasing keys.
    pub fn forget(&mut self, lease: i64) {
        self.leases.remove(&lease);
    }

    /// Sets whether the watch of leasing keys is active.
    pub fn set_watched(&mut self, watched: bool) {
        self.watched = watched;
    }

    fn lease(&self, now: Instant) -> Option<i64> {
        let session = self.session.filter(|session| now < session.until)?;
        Some(session.lease)
    }

    fn is_busy(&self, key: &[u8]) -> bool {
        self.busy_keys.contains_key(key)
            || self
                .busy_ranges
                .iter()
                .any(|range| overlaps(range, (key, b"")))
    }

    /// Decides how to answer a read of one key.
    pub fn read(&mut self, request: &pb::RangeRequest, now: Instant) -> ReadAction {
        let key = &request.key;
        let Some(lease) = self.lease(now) else {
            return ReadAction::Forward;
        };
        if self.is_busy(key) || key.starts_with(&self.prefix) {
            return ReadAction::Forward;
        }
        if let Some(owned) = self.owned.get_mut(key) {
            owned.used = true;
            return ReadAction::Answer(local::answer(request, owned.header, owned.pair.as_ref()));
        }
        if request.serializable || !self.may_acquire(key, now) {
            return ReadAction::Forward;
        }
        self.attempts += 1;
        let acquiring = Acquiring {
            number: self.attempts,
            lease,
            lost: 0,
            invalidated: false,
        };
        self.acquiring.insert(key.clone(), acquiring);
        ReadAction::Acquire(lease, self.attempts)
    }

    fn may_acquire(&self, key: &[u8], now: Instant) -> bool {
        let given_up = self.given_up.get(key);
        self.watched
            && !self.acquiring.contains_key(key)
            && !self.releases.contains_key(key)
            && given_up.is_none_or(|at| now.saturating_duration_since(*at) > BACKOFF)
    }

    /// Returns the response to a read-only transaction if all keys in it are owned.
    pub fn transact(&mut self, txn: &pb::TxnRequest, now: Instant) -> Option<pb::TxnResponse> {
        self.lease(now)?;
        local::transact(txn, |key| {
            let owned = self.owned.get(key)?;
            (!self.is_busy(key)).then_some(local::OwnedValue {
                pair: owned.pair.as_ref(),
                header: owned.header,
            })
        })
    }

    /// Records an acquisition that created its leasing key, with the response header and the key's pair.
    pub fn acquired(
        &mut self,
        key: &Bytes,
        number: u64,
        header: pb::ResponseHeader,
        pair: Option<KeyValue>,
        now: Instant,
    ) {
        let Some(acquiring) = self.finish_acquisition(key, number) else {
            self.release(key, header.revision);
            return;
        };
        let owned = Owned {
            created: header.revision,
            pair: pair.as_ref().map(compact_pair),
            header,
            used: false,
        };
        let still = !acquiring.invalidated
            && acquiring.lost < header.revision
            && self.lease(now) == Some(acquiring.lease)
            && owned.bytes() <= BYTES_MAX / 8;
        if !still {
            self.release(key, header.revision);
            return;
        }
        self.make_room(owned.bytes(), now);
        self.bytes += owned.bytes();
        let key = compact_copy(key);
        self.by_age.push_back((key.clone(), owned.created));
        self.owned.insert(key, owned);
    }

    /// Ends an acquisition that failed or whose result is unknown. If it did create a leasing key, that key is
    /// deleted once another client requests it.
    pub fn finish_acquisition(&mut self, key: &[u8], number: u64) -> Option<Acquiring> {
        let acquiring = self.acquiring.get(key)?;
        if acquiring.number != number {
            return None;
        }
        self.acquiring.remove(key)
    }

    /// Evicts keys that were not used recently until there is enough space.
    fn make_room(&mut self, bytes: usize, now: Instant) {
        while self.owned.len() >= OWNED_MAX || self.bytes + bytes > BYTES_MAX {
            let Some((key, created)) = self.by_age.pop_front() else {
                return;
            };
            match self.owned.get_mut(&key) {
                Some(owned) if owned.created == created && owned.used => {
                    owned.used = false;
                    self.by_age.push_back((key, created));
                }
                Some(owned) if owned.created == created => {
                    self.evict(&key, now);
                    self.release(&key, created);
                }
                // The key was already given up.
                Some(_) | None => {}
            }
        }
    }

    /// Gives up a key for now. Returns the create revision of its leasing key if it was owned.
    fn evict(&mut self, key: &[u8], now: Instant) -> Option<i64> {
        let (key, owned) = self.owned.remove_entry(key)?;
        self.bytes -= owned.bytes();
        if self.by_age.len() > 2 * self.owned.len() + 1024 {
            let owned = &self.owned;
            self.by_age
                .retain(|(key, created)| owned.get(key).is_some_and(|one| one.created == *created));
        }
        if self.given_up.len() > 1024 {
            self.given_up
                .retain(|_, at| now.saturating_duration_since(*at) <= BACKOFF);
        }
        self.given_up.insert(key, now);
        Some(owned.created)
    }

    /// Gives up a key and schedules the deletion of its leasing key.
    fn evict_and_release(&mut self, key: &Bytes, now: Instant) {
        if let Some(created) = self.evict(key, now) {
            self.release(key, created);
        }
    }

    /// Schedules the deletion of a leasing key if its create revision is at most this one.
    pub fn release(&mut self, key: &Bytes, created: i64) {
        let at = self.releases.entry(compact_copy(key)).or_default();
        *at = created.max(*at);
    }

    /// Returns up to `most` leasing keys to delete.
    #[must_use]
    pub fn to_release(&self, most: usize) -> Vec<(Bytes, i64)> {
        let all = self.releases.iter().take(most);
        all.map(|(key, created)| (key.clone(), *created)).collect()
    }

    /// Removes deleted leasing keys from the schedule.
    pub fn released(&mut self, all: &[(Bytes, i64)]) {
        for (key, created) in all {
            if self.releases.get(key) == Some(created) {
                self.releases.remove(key);
            }
        }
    }

    /// Registers a write to these ranges that is about to start. Pass the returned ranges to [`Table::end_write`].
    #[must_use]
    pub fn begin_write(&mut self, mut ranges: Vec<Range>, now: Instant) -> Vec<Range> {
        let prefix = Bytes::clone(&self.prefix);
        let leasing = |range: &Range| {
            let first = range.0.starts_with(&prefix);
            first || (!range.1.is_empty() && overlaps(range, (&prefix, b"")))
        };
        if ranges.iter().any(leasing) {
            // A client that writes leasing keys directly could affect every owned key, so give up all of them.
            let all: Vec<Bytes> = self.owned.keys().cloned().collect();
            for key in all {
                self.evict_and_release(&key, now);
            }
            ranges.push((Bytes::new(), Bytes::from_static(b"\0")));
        }
        for range in &ranges {
            if range.1.is_empty() {
                *self.busy_keys.entry(range.0.clone()).or_default() += 1;
                if let Some(acquiring) = self.acquiring.get_mut(&range.0) {
                    acquiring.invalidated = true;
                }
                continue;
            }
            self.busy_ranges.push(range.clone());
            for (key, acquiring) in &mut self.acquiring {
                acquiring.invalidated |= overlaps(range, (key, b""));
            }
        }
        ranges
    }

    /// Ends a write whose effects are known and recorded.
    pub fn end_write(&mut self, ranges: &[Range]) {
        for range in ranges {
            if !range.1.is_empty() {
                if let Some(at) = self.busy_ranges.iter().position(|one| one == range) {
                    self.busy_ranges.swap_remove(at);
                }
                continue;
            }
            if let Some(count) = self.busy_keys.get_mut(&range.0) {
                *count -= 1;
                if *count == 0 {
                    self.busy_keys.remove(&range.0);
                }
            }
        }
    }

    /// Gives up the keys in these ranges, because the result of a write to them is unknown.
    pub fn release_uncertain(&mut self, ranges: &[Range], now: Instant) {
        for (key, _) in self.owned_in(ranges) {
            self.evict_and_release(&key, now);
        }
    }

    /// Returns the owned keys in these ranges with the create revision of their leasing keys.
    #[must_use]
    pub fn owned_in(&self, ranges: &[Range]) -> Vec<(Bytes, i64)> {
        let mut found = BTreeMap::new();
        for range in ranges {
            if range.1.is_empty() {
                if let Some(owned) = self.owned.get(&range.0) {
                    found.insert(range.0.clone(), owned.created);
                }
                continue;
            }
            let inside = self.owned.iter();
            let inside = inside.filter(|(key, _)| overlaps(range, (key, b"")));
            found.extend(inside.map(|(key, owned)| (key.clone(), owned.created)));
        }
        found.into_iter().collect()
    }

    /// Returns the create revision of a key's leasing key if the key is owned, otherwise 0, which is never a create
    /// revision.
    #[must_use]
    pub fn created(&self, key: &[u8]) -> i64 {
        self.owned.get(key).map_or(0, |owned| owned.created)
    }

    /// Whether the key is owned through the leasing key with this create revision. A newer leasing key belongs to
    /// another client, so the key is then given up.
    pub fn is_owned_since(&mut self, key: &[u8], created: i64, now: Instant) -> bool {
        let owned = self.created(key);
        if owned != 0 && owned < created {
            self.evict(key, now);
        }
        owned == created
    }

    /// Stores the pair of an owned key at a revision that a write of this proxy created or read.
    pub fn update_owned(
        &mut self,
        key: &Bytes,
        created: i64,
        header: pb::ResponseHeader,
        pair: Option<KeyValue>,
        now: Instant,
    ) {
        let Some(owned) = self.owned.get_mut(key) else {
            return;
        };
        if owned.created != created || header.revision < owned.header.revision {
            return;
        }
        let leased = pair.as_ref().is_some_and(|pair| pair.lease != 0);
        self.bytes -= owned.bytes();
        owned.pair = pair.as_ref().map(compact_pair);
        owned.header = header;
        let bytes = owned.bytes();
        self.bytes += bytes;
        // Give up a key that is attached to a lease: the proxy would not notice its expiry.
        if leased || bytes > BYTES_MAX / 8 || self.bytes > BYTES_MAX {
            self.evict_and_release(key, now);
        }
    }

    /// Handles an event on the leasing key of this key.
    pub fn event(&mut self, key: &Bytes, event: &Event, now: Instant) {
        let Some(pair) = &event.kv else { return };
        let revision = pair.mod_revision;
        let deleted = event.r#type == EventType::Delete as i32;
        let own = !deleted && self.leases.contains(&pair.lease);
        if own && pair.value[..] == *REVOKE {
            self.release(key, pair.create_revision);
        }
        if let Some(acquiring) = self.acquiring.get_mut(key)
            && !(own && pair.lease == acquiring.lease && pair.value.is_empty())
        {
            // Another client requests or owns the key, or the leasing key was deleted.
            acquiring.lost = acquiring.lost.max(revision);
            if own && pair.value[..] == *REVOKE {
                self.given_up.insert(compact_copy(key), now);
            }
        }
        if let Some(owned) = self.owned.get(key)
            && revision > owned.created
        {
            self.evict(key, now);
        }
    }

    /// Number of owned keys.
    #[cfg(test)]
    fn len(&self) -> usize {
        self.owned.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: i64 = 7;

    struct Under {
        table: Table,
        now: Instant,
    }

    fn header(revision: i64) -> pb::ResponseHeader {
        pb::ResponseHeader {
            revision,
            ..Default::default()
        }
    }

    fn pair(value: &'static str, revision: i64) -> KeyValue {
        KeyValue {
            key: "k".into(),
            value: value.into(),
            mod_revision: revision,
            ..Default::default()
        }
    }

    fn key(name: &'static str) -> Bytes {
        Bytes::from_static(name.as_bytes())
    }

    fn one(name: &'static str) -> Vec<Range> {
        vec![(key(name), Bytes::new())]
    }

    /// Builds an event for a leasing key with this create and mod revision.
    fn event(value: Option<&'static [u8]>, lease: i64, created: i64, revision: i64) -> Event {
        let kind = match value {
            Some(_) => EventType::Put,
            None => EventType::Delete,
        };
        Event {
            r#type: kind as i32,
            kv: Some(KeyValue {
                value: value.unwrap_or_default().into(),
                lease,
                create_revision: created,
                mod_revision: revision,
                ..Default::default()
            }),
            ..Default::default()
        }
    }

    impl Under {
        fn new() -> Self {
            let now = Instant::now();
            let mut table = Table::new(b"A/");
            table.extend_session(LEASE, now + Duration::from_secs(50));
            table.set_watched(true);
            Under { table, now }
        }

        /// Creates a table that owns `k` with this value since revision 5.
        fn owning(value: &'static str) -> Self {
            let mut under = Under::new();
            assert_eq!(under.found("k"), ReadAction::Acquire(LEASE, 1));
            let pair = pair(value, 3);
            under
                .table
                .acquired(&key("k"), 1, header(5), Some(pair), under.now);
            under
        }

        fn found(&mut self, name: &'static str) -> ReadAction {
            let request = pb::RangeRequest {
                key: name.into(),
                ..Default::default()
            };
            self.table.read(&request, self.now)
        }

        /// Returns the value in the response to a read of `k`.
        fn answered(&mut self) -> Option<String> {
            match self.found("k") {
                ReadAction::Answer(answer) => {
                    let pair = answer.kvs.first().expect("a pair");
                    Some(String::from_utf8_lossy(&pair.value).into_owned())
                }
                ReadAction::Forward | ReadAction::Acquire(..) => None,
            }
        }

        fn releases(&self) -> Vec<(Bytes, i64)> {
            self.table.to_release(9)
        }
    }

    #[test]
    fn owned_keys_are_answered_while_the_lease_is_valid() {
        let mut under = Under::owning("v");
        assert_eq!(under.answered().as_deref(), Some("v"));
        under.now += Duration::from_secs(51);
        assert_eq!(under.found("k"), ReadAction::Forward);
        // A renewal proves that the lease has not expired in between.
        let until = under.now + Duration::from_secs(50);
        under.table.extend_session(LEASE, until);
        assert_eq!(under.answered().as_deref(), Some("v"));
        under.table.end_session();
        assert_eq!(under.found("k"), ReadAction::Forward);
        under.table.extend_session(8, until);
        assert_eq!(under.found("k"), ReadAction::Acquire(8, 2));
    }

    #[test]
    fn a_key_is_acquired_by_one_call_at_a_time_and_only_while_watched() {
        let mut under = Under::new();
        assert_eq!(under.found("k"), ReadAction::Acquire(LEASE, 1));
        assert_eq!(under.found("k"), ReadAction::Forward);
        assert!(under.table.finish_acquisition(b"k", 1).is_some());
        under.table.set_watched(false);
        assert_eq!(under.found("k"), ReadAction::Forward);
        under.table.set_watched(true);
        assert_eq!(under.found("A/k"), ReadAction::Forward);
        assert_eq!(under.found("k"), ReadAction::Acquire(LEASE, 2));
        // The late success of an abandoned attempt must not affect the next one.
        let pair = Some(pair("v", 3));
        under
            .table
            .acquired(&key("k"), 1, header(5), pair.clone(), under.now);
        assert_eq!(under.releases(), [(key("k"), 5)]);
        assert_eq!(under.found("k"), ReadAction::Forward);
        under
            .table
            .acquired(&key("k"), 2, header(7), pair, under.now);
        assert!(under.answered().is_some());
    }

    #[test]
    fn a_requested_key_is_released_and_not_acquired_again_at_once() {
        let mut under = Under::owning("v");
        // Leasing keys of other clients are ignored.
        let others = event(Some(REVOKE), 9, 1, 4);
        under.table.event(&key("k"), &others, under.now);
        assert!(under.answered().is_some());
        let asked = event(Some(REVOKE), LEASE, 5, 8);
        under.table.event(&key("k"), &asked, under.now);
        assert_eq!(under.found("k"), ReadAction::Forward);
        assert_eq!(under.releases(), [(key("k"), 5)]);
        under.table.released(&[(key("k"), 5)]);
        assert_eq!(under.found("k"), ReadAction::Forward);
        under.now += BACKOFF + Duration::from_millis(1);
        assert_eq!(under.found("k"), ReadAction::Acquire(LEASE, 2));
    }

    #[test]
    fn an_unknown_leasing_key_is_released_too() {
        let mut under = Under::new();
        let asked = event(Some(REVOKE), LEASE, 5, 8);
        under.table.event(&key("k"), &asked, under.now);
        assert_eq!(under.releases(), [(key("k"), 5)]);
        assert_eq!(under.found("k"), ReadAction::Forward);
    }

    #[test]
    fn an_overtaken_acquisition_does_not_own_the_key() {
        for (event, kept) in [
            (event(Some(b""), LEASE, 5, 5), true),
            (event(None, 0, 0, 4), true),
            (event(None, 0, 0, 6), false),
            (event(Some(REVOKE), LEASE, 5, 6), false),
            (event(Some(b""), 9, 7, 7), false),
        ] {
            let mut under = Under::new();
            assert_eq!(under.found("k"), ReadAction::Acquire(LEASE, 1));
            under.table.event(&key("k"), &event, under.now);
            let pair = Some(pair("v", 3));
            under
                .table
                .acquired(&key("k"), 1, header(5), pair, under.now);
            assert_eq!(under.answered().is_some(), kept, "{event:?}");
            assert_eq!(under.releases().is_empty(), kept, "{event:?}");
        }
    }

    #[test]
    fn a_key_whose_ownership_is_lost_is_not_served() {
        for event in [event(None, 0, 0, 6), event(Some(b""), 9, 7, 7)] {
            let mut under = Under::owning("v");
            under.table.event(&key("k"), &event, under.now);
            assert!(under.answered().is_none(), "{event:?}");
        }
        // A late event belongs to an earlier leasing key.
        let mut under = Under::owning("v");
        under
            .table
            .event(&key("k"), &event(None, 0, 0, 4), under.now);
        assert!(under.answered().is_some());
    }

    #[test]
    fn reads_go_to_a_member_during_a_write() {
        for range in [
            (key("k"), Bytes::new()),
            (key("a"), key("z")),
            (key("a"), key("\0")),
        ] {
            let mut under = Under::owning("v");
            let first = under.table.begin_write(vec![range.clone()], under.now);
            let second = under.table.begin_write(vec![range], under.now);
            assert_eq!(under.found("k"), ReadAction::Forward);
            under.table.end_write(&first);
            assert_eq!(under.found("k"), ReadAction::Forward);
            under.table.end_write(&second);
            assert!(under.answered().is_some());
        }
    }

    #[test]
    fn a_write_invalidates_a_concurrent_acquisition() {
        for (range, kept) in [
            ((key("k"), Bytes::new()), false),
            ((key("j"), Bytes::new()), true),
            ((key("a"), key("z")), false),
            ((key("a"), key("b")), true),
        ] {
            let mut under = Under::new();
            assert_eq!(under.found("k"), ReadAction::Acquire(LEASE, 1));
            let ranges = under.table.begin_write(vec![range.clone()], under.now);
            under.table.end_write(&ranges);
            let pair = Some(pair("v", 3));
            under
                .table
                .acquired(&key("k"), 1, header(5), pair, under.now);
            assert_eq!(under.answered().is_some(), kept, "{range:?}");
        }
        // An acquisition during the write does not even start.
        let mut under = Under::new();
        let _ranges = under.table.begin_write(one("k"), under.now);
        assert_eq!(under.found("k"), ReadAction::Forward);
    }

    #[test]
    fn the_later_of_two_writes_wins_in_any_completion_order() {
        let mut under = Under::owning("v");
        let now = under.now;
        let mut settle = |revision, value| {
            let pair = Some(pair(value, revision));
            under
                .table
                .update_owned(&key("k"), 5, header(revision), pair, now);
        };
        settle(9, "later");
        settle(8, "earlier");
        assert_eq!(under.answered().as_deref(), Some("later"));
    }

    #[test]
    fn keys_with_unknown_state_or_a_lease_are_released() {
        let mut under = Under::owning("v");
        under
            .table
            .release_uncertain(&[(key("a"), key("z"))], under.now);
        assert!(under.answered().is_none());
        assert_eq!(under.releases(), [(key("k"), 5)]);
        let mut under = Under::owning("v");
        let leased = KeyValue {
            lease: 99,
            ..pair("w", 8)
        };
        under
            .table
            .update_owned(&key("k"), 5, header(8), Some(leased), under.now);
        assert!(under.answered().is_none());
        assert_eq!(under.releases(), [(key("k"), 5)]);
    }

    #[test]
    fn a_write_to_leasing_keys_releases_all_keys() {
        for range in [
            (key("A/k"), Bytes::new()),
            (key("A"), key("z")),
            (key("\0"), key("\0")),
            (key("A/a"), key("A/b")),
        ] {
            let mut under = Under::owning("v");
            let ranges = under.table.begin_write(vec![range.clone()], under.now);
            under.table.end_write(&ranges);
            let expected = [(key("k"), 5)];
            assert_eq!(under.releases(), expected, "{range:?}");
        }
        let mut under = Under::owning("v");
        let ranges = under
            .table
            .begin_write(vec![(key("m"), key("z"))], under.now);
        under.table.end_write(&ranges);
        assert!(under.answered().is_some());
    }

    #[test]
    fn keys_that_are_not_read_are_evicted_first() {
        let mut under = Under::new();
        let name = |number: usize| Bytes::from(format!("{number}"));
        let acquire = |under: &mut Under, number: usize| {
            let request = pb::RangeRequest {
                key: name(number),
                ..Default::default()
            };
            let found = under.table.read(&request, under.now);
            if let ReadAction::Acquire(_, attempt) = found {
                let (name, header) = (name(number), header(number as i64 + 1));
                let table = &mut under.table;
                table.acquired(&name, attempt, header, None, under.now);
            }
            found
        };
        for number in 0..OWNED_MAX {
            acquire(&mut under, number);
        }
        // Read the oldest key again, so that it counts as used.
        assert!(matches!(acquire(&mut under, 0), ReadAction::Answer(_)));
        acquire(&mut under, OWNED_MAX);
        assert_eq!(under.table.len(), OWNED_MAX);
        assert!(matches!(acquire(&mut under, 0), ReadAction::Answer(_)));
        assert_eq!(under.releases(), [(name(1), 2)]);
    }
}
