//! Limits the number of client connections, and closes idle ones when others need their slots.
//!
//! Every connection takes a file descriptor, and the log and the database need some too. At the limit, a new
//! connection takes the slot of an unused one: first of those that never made a call, oldest first. A flood of idle
//! connections therefore closes itself. A connection that has an open call or has recently made one keeps its slot,
//! because its client might not get another. If no connection is unused, new ones wait, as in etcd.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::net::keepalive::Activity;

/// File descriptors that client connections cannot use; the same number as in etcd.
pub const RESERVED_DESCRIPTORS: u64 = 150;
/// File descriptors of a thread that serves connections: those with which its runtime waits and is woken.
pub const DESCRIPTORS_PER_THREAD: u64 = 4;
/// Minimum number of descriptors for other members, part of [`RESERVED_DESCRIPTORS`]: twelve for each of eight
/// members.
const PEER_DESCRIPTORS_MIN: u64 = 100;
/// Members get this fraction of the descriptors if it is more than the minimum.
const PEER_SHARE_DIVISOR: u64 = 8;
/// Maximum number of descriptors for other members; no cluster needs more.
const PEER_DESCRIPTORS_MAX: u64 = 4096;
/// At the limit, up to 1/64 of the connections are closed at once, because finding idle ones scans them all.
const EVICTION_DIVISOR: usize = 64;
/// A connection keeps its slot for this time after its last call. It covers the renewals of leases of up to 15 minutes,
/// which clients renew after a third of their TTL.
const IN_USE_AFTER_CALL: Duration = Duration::from_secs(300);
/// A new connection keeps its slot for this time, so that the next one does not evict it during its handshake.
const IN_USE_AFTER_ACCEPT: Duration = Duration::from_millis(500);
/// Interval at which a waiting connection checks whether another one has become unused.
const RECHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Slots beyond the limit that only metrics listeners can take, so that health probes work when clients have all
/// others. They are part of [`RESERVED_DESCRIPTORS`].
const METRICS_SLOTS: usize = 8;
/// Minimum time between two log entries about evictions.
const LOG_PAUSE: Duration = Duration::from_secs(10);

/// How file descriptors are divided.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DescriptorBudget {
    /// Maximum number of client connections.
    pub clients: usize,
    /// Maximum number of connections from other members.
    pub peers: usize,
}

/// Divides `limit` descriptors between clients and members, so that connections leave enough for the log and the
/// database. Returns `None` if there are too few.
pub fn split_descriptors(limit: u64) -> Option<DescriptorBudget> {
    let peers = (limit / PEER_SHARE_DIVISOR).clamp(PEER_DESCRIPTORS_MIN, PEER_DESCRIPTORS_MAX);
    let clients = limit.checked_sub(RESERVED_DESCRIPTORS + peers - PEER_DESCRIPTORS_MIN)?;
    let size = |number| usize::try_from(number).unwrap_or(usize::MAX);
    (clients > 0).then(|| DescriptorBudget {
        clients: size(clients),
        peers: size(peers),
    })
}

/// Raises the soft limit of file descriptors to the hard limit, as Go programs do, and returns it. `None` if it is
/// unlimited or unknown.
pub fn raise_descriptor_limit() -> Option<u64> {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let limit = getrlimit(Resource::Nofile);
    if limit.current == limit.maximum {
        return limit.current;
    }
    let most = Rlimit {
        current: limit.maximum,
        maximum: limit.maximum,
    };
    // Some systems report a hard limit that they do not grant.
    let _kept = setrlimit(Resource::Nofile, most);
    getrlimit(Resource::Nofile).current
}

/// Returns the current soft limit of file descriptors.
pub fn descriptor_limit() -> u64 {
    rustix::process::getrlimit(rustix::process::Resource::Nofile)
        .current
        .unwrap_or(u64::MAX)
}

#[derive(Default)]
struct Inner {
    open: BTreeMap<u64, Arc<Activity>>,
    next: u64,
    logged: Option<Instant>,
}

/// The connection slots. Clones share them.
#[derive(Clone)]
pub struct ConnectionLimit {
    limit: usize,
    inner: Arc<Mutex<Inner>>,
    freed: Arc<Notify>,
}

impl ConnectionLimit {
    /// Creates `limit` slots, at least one.
    pub fn new(limit: usize) -> Self {
        ConnectionLimit {
            limit: limit.max(1),
            inner: Arc::default(),
            freed: Arc::default(),
        }
    }

    /// Returns the same slots, and a few more, for the metrics listeners.
    #[must_use]
    pub fn for_metrics(&self) -> Self {
        ConnectionLimit {
            limit: self.limit.saturating_add(METRICS_SLOTS),
            ..self.clone()
        }
    }

    /// Returns the number of slots in use.
    pub fn in_use(&self) -> usize {
        self.inner.lock().open.len()
    }

    /// Returns the total number of slots.
    pub fn limit(&self) -> usize {
        self.limit
    }

    /// Asks every open connection to close. Their calls get a short time to end.
    pub fn close_all(&self) {
        for activity in self.inner.lock().open.values() {
            activity.close_requested.notify_one();
        }
    }

    /// Waits for a free slot and takes it.
    pub async fn acquire(&self) -> ConnectionSlot {
        loop {
            if let Some(slot) = self.try_take(Instant::now()) {
                return slot;
            }
            let _elapsed = tokio::time::timeout(RECHECK_INTERVAL, self.freed.notified()).await;
        }
    }

    fn try_take(&self, now: Instant) -> Option<ConnectionSlot> {
        let mut inner = self.inner.lock();
        if inner.open.len() < self.limit {
            let id = inner.next;
            inner.next += 1;
            let activity = Arc::new(Activity::new(now));
            inner.open.insert(id, Arc::clone(&activity));
            return Some(ConnectionSlot {
                id,
                activity,
                owner: self.clone(),
            });
        }
        if inner
            .logged
            .is_none_or(|logged| now.saturating_duration_since(logged) > LOG_PAUSE)
        {
            inner.logged = Some(now);
            tracing::warn!(
                limit = self.limit,
                "too many client connections; closing unused ones, and new ones wait if there are none"
            );
        }
        let mut idle: Vec<_> = inner
            .open
            .values()
            .filter_map(|activity| Some((activity.idle_since()?, activity)))
            .filter(|((has_called, since), _)| {
                let in_use = match has_called {
                    true => IN_USE_AFTER_CALL,
                    false => IN_USE_AFTER_ACCEPT,
                };
                now.saturating_duration_since(*since) >= in_use
            })
            .collect();
        idle.sort_unstable_by_key(|(since, _)| *since);
        for (_, activity) in idle
            .into_iter()
            .take((self.limit / EVICTION_DIVISOR).max(1))
        {
            activity.close_requested.notify_one();
        }
        None
    }
}

/// A connection's slot. Dropping it frees the slot.
pub struct ConnectionSlot {
    id: u64,
    /// The calls on this connection.
    pub activity: Arc<Activity>,
    owner: ConnectionLimit,
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        self.owner.inner.lock().open.remove(&self.id);
        self.owner.freed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unwanted(slot: &ConnectionSlot) -> bool {
        let mut notified = std::pin::pin!(slot.activity.close_requested.notified());
        notified.as_mut().enable()
    }

    #[test]
    fn file_descriptors_are_divided_among_listeners_with_a_reserve() {
        assert_eq!(split_descriptors(150), None);
        let of = |limit| split_descriptors(limit).map(|shares| (shares.clients, shares.peers));
        assert_eq!(of(151), Some((1, 100)));
        assert_eq!(of(250), Some((100, 100)));
        assert_eq!(of(1024), Some((846, 128)));
        for limit in [151, 799, 800, 1_000, 1 << 20, u64::MAX] {
            let DescriptorBudget { clients, peers } = split_descriptors(limit).expect("enough");
            let all = (clients as u64).saturating_add(peers as u64);
            assert!(all <= limit - 50, "{limit}");
        }
    }

    #[test]
    fn connections_without_a_call_are_closed_first_then_the_longest_idle() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let owner = ConnectionLimit::new(4);
        let take = |seconds| owner.try_take(at(seconds)).expect("there is room");
        let (asked, asks, silent, newer) = (take(0), take(1), take(2), take(3));
        drop(asked.activity.begin(at(4)));
        let call = asks.activity.begin(at(5));
        assert!(owner.try_take(at(6)).is_none());
        assert!(unwanted(&silent));
        drop(silent);
        let third = owner.try_take(at(7)).expect("a place was given up");
        assert!(owner.try_take(at(8)).is_none());
        assert!(unwanted(&newer));
        drop((newer, third));
        let others = [take(9), take(10)];
        let calls: Vec<_> = others.iter().map(|p| p.activity.begin(at(11))).collect();
        assert!(owner.try_take(at(12)).is_none());
        assert!(!unwanted(&asked), "its last call is recent");
        assert!(owner.try_take(at(1000)).is_none());
        assert!(unwanted(&asked));
        drop(asked);
        let last = owner.try_take(at(1001)).expect("a place was given up");
        assert!(owner.try_take(at(1001)).is_none());
        assert!(!unwanted(&last), "it had no time for a call");
        let busy = last.activity.begin(at(1002));
        assert!(owner.try_take(at(2000)).is_none());
        assert!(
            ![&asks, &others[0], &others[1], &last]
                .into_iter()
                .any(unwanted)
        );
        drop((call, calls, busy));
        assert_eq!(owner.in_use(), 4);
    }
}
