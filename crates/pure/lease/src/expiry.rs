//! The deadlines of all leases, which the leader tracks during its term.
//!
//! Deadlines exist only between [`Expiry::promote`] and [`Expiry::demote`], so a follower has none. Times are
//! durations of a monotonic clock since some fixed moment.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ferrite_injected_bugs::injected_bug;
use ferrite_proto::Term;

/// Most checkpoints in one log entry.
pub const CHECKPOINTS_MAX: usize = 1_000;
/// A new leader spreads coinciding deadlines if there are at least this many leases.
pub const SPREAD_FROM: usize = 1_000;
/// Most deadlines per second after spreading them.
pub const SPREAD_PER_SECOND: usize = 750;

/// The outcome of a renewal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Renewal {
    /// The lease has its full TTL again.
    Renewed,
    /// The lease has expired. Its revocation is in progress and cannot be undone.
    Expired,
    /// The lease does not exist.
    NotFound,
    /// This member does not track deadlines, because it is not the leader.
    NotPrimary,
}

#[derive(Debug, Clone, Copy)]
struct Timer {
    deadline: Duration,
    /// Position in the queue: the deadline, or the time of the next attempt to revoke the lease.
    due: Duration,
    /// TTL in seconds when the deadline was set.
    live_seconds: i64,
    /// When the remaining TTL is checkpointed next.
    checkpoint: Option<Duration>,
}

#[derive(Debug)]
struct Primary {
    term: Term,
    /// A renewal counts from this time at the earliest.
    renewals_from: Duration,
    /// The latest time at which leases were expired or renewed. A caller may have read its clock before that, and then waited for a lock.
    latest: Duration,
    timers: BTreeMap<i64, Timer>,
    queue: BTreeSet<(Duration, i64)>,
    checkpoints: BTreeSet<(Duration, i64)>,
}

impl Primary {
    fn set(&mut self, id: i64, timer: Timer) {
        if let Some(old) = self.timers.insert(id, timer) {
            self.dequeue(id, old);
        }
        self.queue.insert((timer.due, id));
        self.checkpoints.extend(timer.checkpoint.map(|at| (at, id)));
    }

    fn remove(&mut self, id: i64) {
        if let Some(timer) = self.timers.remove(&id) {
            self.dequeue(id, timer);
        }
    }

    fn dequeue(&mut self, id: i64, timer: Timer) {
        self.queue.remove(&(timer.due, id));
        if let Some(at) = timer.checkpoint {
            self.checkpoints.remove(&(at, id));
        }
    }
}

/// The deadlines of all leases while this member leads; otherwise empty.
#[derive(Debug, Default)]
pub struct Expiry {
    primary: Option<Primary>,
    checkpoint_interval: Option<Duration>,
}

fn seconds(count: i64) -> Duration {
    Duration::from_secs(u64::try_from(count).unwrap_or(0))
}

impl Expiry {
    /// Like the default, but with checkpoints of the remaining TTL at this interval ([`Expiry::take_checkpoints`]).
    /// Only leases with a longer remaining TTL than the interval are checkpointed.
    pub fn with_checkpoints(interval: Duration) -> Self {
        Expiry {
            primary: None,
            checkpoint_interval: Some(interval),
        }
    }

    fn timer(&self, deadline: Duration, live_seconds: i64, now: Duration) -> Timer {
        let checkpoint = self
            .checkpoint_interval
            .filter(|interval| seconds(live_seconds) > *interval)
            .map(|interval| now.saturating_add(interval));
        Timer {
            deadline,
            due: deadline,
            live_seconds,
            checkpoint,
        }
    }

    /// The term for which this member tracks deadlines; `None` if it does not.
    pub fn term(&self) -> Option<Term> {
        self.primary.as_ref().map(|primary| primary.term)
    }

    /// Starts to track deadlines as the leader of `term`. Each lease is given with its TTL in seconds and gets a new
    /// deadline, extended by `extend`. If many deadlines coincide, they are spread.
    pub fn promote(&mut self, term: Term, now: Duration, extend: Duration, leases: &[(i64, i64)]) {
        let mut deadlines: Vec<(Duration, i64)> = leases
            .iter()
            .map(|(id, live)| {
                (
                    now.saturating_add(extend).saturating_add(seconds(*live)),
                    *id,
                )
            })
            .collect();
        deadlines.sort_unstable();
        if deadlines.len() >= SPREAD_FROM {
            for index in SPREAD_PER_SECOND..deadlines.len() {
                let earliest = deadlines[index - SPREAD_PER_SECOND].0 + Duration::from_secs(1);
                deadlines[index].0 = deadlines[index].0.max(earliest);
            }
        }
        let live: BTreeMap<i64, i64> = leases.iter().copied().collect();
        let timers: BTreeMap<i64, Timer> = deadlines
            .iter()
            .map(|(deadline, id)| {
                let live = live.get(id).copied().unwrap_or(0);
                (*id, self.timer(*deadline, live, now))
            })
            .collect();
        let checkpoints = timers
            .iter()
            .filter_map(|(id, timer)| Some((timer.checkpoint?, *id)))
            .collect();
        self.primary = Some(Primary {
            term,
            renewals_from: now,
            latest: now,
            timers,
            queue: deadlines.into_iter().collect(),
            checkpoints,
        });
    }

    /// Like [`Expiry::promote`], while a former leader may acknowledge renewals for the time `overlap`. No lease ends before
    /// such a renewal would, even if this member renews it too.
    pub fn promote_early(
        &mut self,
        term: Term,
        now: Duration,
        overlap: Duration,
        leases: &[(i64, i64)],
    ) {
        self.promote(term, now, overlap, leases);
        if let Some(primary) = &mut self.primary {
            primary.renewals_from = now.saturating_add(overlap);
        }
    }

    /// Drops every deadline, because this member no longer leads.
    pub fn demote(&mut self) {
        self.primary = None;
    }

    /// Adds a new lease. Returns true if it is the next one to expire.
    pub fn granted(&mut self, id: i64, ttl_seconds: i64, now: Duration) -> bool {
        let deadline = now.saturating_add(seconds(ttl_seconds));
        let timer = self.timer(deadline, ttl_seconds, now);
        let Some(primary) = &mut self.primary else {
            return false;
        };
        primary.set(id, timer);
        primary.queue.first() == Some(&(deadline, id))
    }

    /// Removes a revoked lease.
    pub fn revoked(&mut self, id: i64) {
        if let Some(primary) = &mut self.primary {
            primary.remove(id);
        }
    }

    /// Returns `now`, or a later time that another caller has given. So a lease that has expired stays expired.
    fn advance_to(&mut self, now: Duration) -> Duration {
        self.primary.as_mut().map_or(now, |primary| {
            primary.latest = primary.latest.max(now);
            primary.latest
        })
    }

    /// Renews a lease for its full TTL from now.
    pub fn renew(&mut self, id: i64, ttl_seconds: i64, now: Duration) -> Renewal {
        let now = self.advance_to(now);
        let from = (self.primary.as_ref()).map_or(now, |primary| primary.renewals_from.max(now));
        let renewed = self.timer(from.saturating_add(seconds(ttl_seconds)), ttl_seconds, now);
        let Some(primary) = &mut self.primary else {
            return Renewal::NotPrimary;
        };
        match primary.timers.get(&id) {
            None => Renewal::NotFound,
            Some(timer) if timer.deadline <= now => Renewal::Expired,
            Some(_) if injected_bug!("renewal-lost") => Renewal::Renewed,
            Some(_) => {
                primary.set(id, renewed);
                Renewal::Renewed
            }
        }
    }

    /// The remaining TTL in whole seconds, rounded down. `None` if this member does not track the lease.
    ///
    /// It is 0 after the deadline: clients take -1 for a revoked lease, but a new leader may still extend this one.
    pub fn remaining_seconds(&self, id: i64, now: Duration) -> Option<i64> {
        let deadline = self.primary.as_ref()?.timers.get(&id)?.deadline;
        Some(i64::try_from(deadline.saturating_sub(now).as_secs()).unwrap_or(i64::MAX))
    }

    /// Whether this member tracks the lease, and its deadline has passed.
    pub fn is_expired(&self, id: i64, now: Duration) -> bool {
        let timer = self.primary.as_ref().and_then(|it| it.timers.get(&id));
        timer.is_some_and(|timer| timer.deadline <= now)
    }

    /// When the next lease is due; `None` if there is none.
    pub fn next_due(&self) -> Option<Duration> {
        Some(self.primary.as_ref()?.queue.first()?.0)
    }

    /// Returns up to `limit` expired leases, the longest overdue first. They are returned again after `retry`, in
    /// case their revocation fails.
    pub fn take_expired(&mut self, now: Duration, limit: usize, retry: Duration) -> Vec<i64> {
        let (mut expired, now) = (Vec::new(), self.advance_to(now));
        let Some(primary) = &mut self.primary else {
            return expired;
        };
        if injected_bug!("never-expires") {
            return expired;
        }
        while expired.len() < limit
            && let Some(&(due, id)) = primary.queue.first()
            && due <= now
        {
            expired.push(id);
            primary.queue.remove(&(due, id));
            if let Some(timer) = primary.timers.get_mut(&id) {
                // If the retry were due already, this call would return the lease again.
                timer.due = retry.max(now + Duration::from_nanos(1));
                primary.queue.insert((timer.due, id));
            }
        }
        expired
    }

    /// When the next checkpoint is due; `None` if there is none.
    pub fn next_checkpoint(&self) -> Option<Duration> {
        Some(self.primary.as_ref()?.checkpoints.first()?.0)
    }

    /// Returns up to `limit` leases to checkpoint, with their remaining TTL in seconds, rounded up. Leases with more
    /// than one interval left are returned again after the interval.
    pub fn take_checkpoints(&mut self, now: Duration, limit: usize) -> Vec<(i64, i64)> {
        let mut due = Vec::new();
        let (Some(primary), Some(interval)) = (&mut self.primary, self.checkpoint_interval) else {
            return due;
        };
        while due.len() < limit
            && let Some(&(at, id)) = primary.checkpoints.first()
            && at <= now
        {
            primary.checkpoints.remove(&(at, id));
            let Some(timer) = primary.timers.get_mut(&id) else {
                continue;
            };
            timer.checkpoint = None;
            let left = timer.deadline.saturating_sub(now);
            if left > interval {
                // At least one nanosecond later, so that this call does not return the lease again.
                let next = now.saturating_add(interval.max(Duration::from_nanos(1)));
                timer.checkpoint = Some(next);
                primary.checkpoints.insert((next, id));
            }
            let whole = left.as_secs() + u64::from(left.subsec_nanos() > 0);
            let whole = i64::try_from(whole).unwrap_or(i64::MAX);
            // Skip leases that have expired and leases that still have their full TTL.
            if whole > 0 && whole < timer.live_seconds {
                due.push((id, whole));
            }
        }
        due
    }

    /// IDs of the leases, sorted by deadline; empty if this member does not track them.
    pub fn by_deadline(&self) -> Vec<i64> {
        let Some(primary) = &self.primary else {
            return Vec::new();
        };
        let mut order: Vec<(Duration, i64)> = primary
            .timers
            .iter()
            .map(|(id, timer)| (timer.deadline, *id))
            .collect();
        order.sort_unstable();
        order.into_iter().map(|(_, id)| id).collect()
    }
}
