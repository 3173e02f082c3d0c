//! Decides when a full snapshot is taken: after `--full-every`, and whenever the backup lacks something that only a
//! full snapshot contains. After a change of users, it asks for a snapshot of which only the users are stored. It also keeps a
//! snapshot that the store has refused, so that the cluster sends it only once.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::Settings;
use super::backoff::Backoff;
use super::full::Prepared;
use super::series::Start;
use crate::database::Auth;
use crate::moment::Moment;
use crate::names::FullName;
use crate::state::{State, UnsavedAuth};

/// Minimum number of intervals between two full snapshots. Otherwise, a failure that repeats would copy the database each
/// time.
pub const PAUSE_INTERVALS: u32 = 6;
/// Maximum number of intervals between two attempts.
const RETRY_INTERVALS_MAX: u32 = 30;
/// Longest pause between snapshots while a store damages each of them.
const REPAIR_PAUSE_MAX: Duration = Duration::from_secs(3600);

/// What to do next.
pub enum Step {
    /// Receive a snapshot from the cluster.
    Receive,
    /// Receive a snapshot, and keep only its users.
    ReceiveUsers,
    /// Store a snapshot. The flag says whether it changes the restore of its revision.
    Store(Arc<Prepared>, bool),
}

/// The full snapshots of a session.
pub struct Schedule {
    every: Duration,
    full_every: Duration,
    /// Fingerprint of the keys to which this run encrypts.
    recipients: String,
    /// The last full snapshot of the series.
    last: Option<FullName>,
    /// The last snapshot of the users, if it is later.
    users: Option<FullName>,
    /// Whether these are known to contain `auth`, and to be encrypted to `recipients`.
    is_known: bool,
    auth: Auth,
    unsaved_auth: Option<UnsavedAuth>,
    /// The latest state of users and roles that the cluster has reported.
    seen_auth: Auth,
    /// When the time to live of a lease could last not be read.
    unknown_lease: Option<Instant>,
    /// When damage was found that no snapshot has replaced.
    damage: Option<Instant>,
    due: Instant,
    pause_until: Instant,
    retry_at: Instant,
    retries: Backoff,
    repairs: Backoff,
    /// When the last attempt to receive a snapshot began.
    begun: Instant,
    /// Whether a probe has answered since that attempt. Changes of users thus cause at most one snapshot in an interval.
    is_probed: bool,
    prepared: Option<Arc<Prepared>>,
}

impl Schedule {
    /// Creates the schedule of a session. `state` is what the last run has left.
    pub fn new(settings: &Settings, start: &Start, state: &State, clock: Moment) -> Self {
        let (last, users) = (start.full.clone(), start.users.clone());
        let (every, now) = (settings.every, Instant::now());
        let recipients = settings.recipients.fingerprint();
        let known = last.as_ref().filter(|last| {
            state.full_ms == Some(last.time.0)
                && state.users_ms == users.as_ref().map(|it| it.time.0)
                && state.recipients == recipients
        });
        let wait = known.map(|last| settings.full_every.saturating_sub(clock.since(last.time)));
        let state = last.as_ref().map(|_| state);
        let auth = state.map_or(Auth::default(), |state| Auth {
            revision: state.auth_revision,
            is_enabled: state.auth_enabled,
        });
        Self {
            every,
            full_every: settings.full_every,
            recipients,
            is_known: known.is_some(),
            last,
            users,
            auth,
            unsaved_auth: state.and_then(|state| state.unsaved_auth),
            seen_auth: auth,
            unknown_lease: state.filter(|state| state.unknown_lease).map(|_| now),
            damage: None,
            due: now + wait.unwrap_or_default(),
            pause_until: now,
            retry_at: now,
            retries: Backoff::new(every, every * RETRY_INTERVALS_MAX),
            repairs: Backoff::new(every, REPAIR_PAUSE_MAX),
            begun: now,
            is_probed: false,
            prepared: None,
        }
    }

    /// The last full snapshot of the series.
    pub fn last(&self) -> Option<&FullName> {
        self.last.as_ref()
    }

    /// The last snapshot of the series that has users, full or not.
    pub fn last_with_users(&self) -> Option<&FullName> {
        self.users.as_ref().or(self.last())
    }

    /// Writes what the next run and restores must know about snapshots into a state.
    pub fn describe(&self, state: &mut State) {
        let known = self.last.as_ref().filter(|_| self.is_known);
        state.full_ms = known.map(|last| last.time.0);
        state.users_ms = self.users.as_ref().map(|users| users.time.0);
        state.recipients.clone_from(&self.recipients);
        state.auth_revision = self.auth.revision;
        state.auth_enabled = self.auth.is_enabled;
        state.unsaved_auth = self.unsaved_auth;
        state.unknown_lease = self.unknown_lease.is_some();
    }

    /// Takes note of the cluster's users and roles. `saved` is the last revision that may be saved.
    pub fn saw_auth(&mut self, auth: Auth, saved: i64, clock: Moment) {
        self.is_probed = true;
        if auth <= self.seen_auth {
            return;
        }
        self.seen_auth = auth;
        let Some(last) = self.last_with_users() else {
            return;
        };
        self.unsaved_auth = Some(UnsavedAuth {
            after: self.settled(saved.max(last.revision)),
            noticed_ms: clock.0,
            enables: auth.is_enabled && !self.auth.is_enabled,
        });
    }

    /// Takes note that the cluster has refused this run, and must therefore have authentication enabled.
    pub fn saw_refusal(&mut self, saved: i64, clock: Moment) {
        let auth = Auth {
            is_enabled: true,
            ..self.seen_auth
        };
        self.saw_auth(auth, saved, clock);
    }

    /// Takes note that the time to live of a lease could not be read.
    pub fn saw_unknown_lease(&mut self) {
        self.unknown_lease = Some(Instant::now());
    }

    /// Takes note that files are damaged or missing.
    pub fn saw_damage(&mut self) {
        if self.damage.is_none() {
            let now = Instant::now();
            self.damage = Some(now);
            self.retry_at = self.retry_at.max(now + self.repairs.delay());
        }
    }

    /// Takes note that the latest state can be restored.
    pub fn saw_no_damage(&mut self) {
        self.repairs.reset();
    }

    /// The snapshot that was received and is not stored.
    pub fn prepared(&self) -> Option<&Prepared> {
        self.prepared.as_deref()
    }

    /// Drops the received snapshot, so that the next attempt receives another one.
    pub fn discard(&mut self) {
        self.prepared = None;
    }

    /// The last revision that a restore accepts without `--snapshot`.
    fn settled(&self, saved: i64) -> i64 {
        self.unsaved_auth.map_or(saved, |unsaved| unsaved.after)
    }

    /// Returns the step that is due. `saved` is the last revision that may be saved.
    pub fn next(&mut self, saved: i64) -> Option<Step> {
        let now = Instant::now();
        if now < self.retry_at {
            return None;
        }
        if let Some(prepared) = &self.prepared
            && now < self.begun + self.full_every.max(self.every * RETRY_INTERVALS_MAX)
        {
            let differs = prepared.auth != self.auth || self.unknown_lease.is_some();
            let revises = self.last_with_users().is_some_and(|last| {
                differs && prepared.name.revision <= self.settled(saved.max(last.revision))
            });
            return Some(Step::Store(Arc::clone(prepared), revises));
        }
        let is_needed = now >= self.due || self.unknown_lease.is_some() || self.damage.is_some();
        let step = if is_needed && now >= self.pause_until {
            Step::Receive
        } else if self.seen_auth > self.auth && self.is_probed {
            Step::ReceiveUsers
        } else {
            return None;
        };
        (self.prepared, self.begun, self.is_probed) = (None, now, false);
        Some(step)
    }

    /// Records that a snapshot was received.
    pub fn received(&mut self, prepared: Prepared) {
        self.prepared = Some(Arc::new(prepared));
    }

    /// Records that a step has failed.
    pub fn failed(&mut self) {
        self.retry_at = Instant::now() + self.retries.delay();
    }

    /// Records that a snapshot was stored.
    pub fn stored(&mut self, stored: &Prepared) {
        self.prepared = None;
        self.retries.reset();
        self.auth = stored.auth;
        self.seen_auth = self.seen_auth.max(stored.auth);
        self.unsaved_auth = (self.seen_auth > self.auth).then(|| UnsavedAuth {
            after: self.settled(stored.name.revision),
            noticed_ms: stored.name.time.0 + 1,
            enables: self.seen_auth.is_enabled && !self.auth.is_enabled,
        });
        self.users = Some(stored.name.clone()).filter(|name| name.is_users_only);
        if self.users.is_some() {
            return;
        }
        self.last = Some(stored.name.clone());
        self.is_known = true;
        self.unknown_lease.take_if(|at| *at <= self.begun);
        self.damage.take_if(|at| *at <= self.begun);
        self.due = self.begun + self.full_every;
        self.pause_until = Instant::now() + self.every * PAUSE_INTERVALS;
    }
}
