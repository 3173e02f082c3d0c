//! The deadlines of leases. Only the leader tracks them, in memory. Renewals never go through the log.
//!
//! The leader may be behind a follower that has answered a client, and may have a successor. So it reports a lease as missing, or
//! renews one that its log revokes, only after a linearizable read. Any other renewal is answered once a quorum has confirmed it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use ferrite_apply::LeaseView;
use ferrite_injected_bugs::injected_bug;
use ferrite_lease::{CHECKPOINTS_MAX, Expiry, Renewal};
use ferrite_proto::etcdserverpb::LeaseCheckpoint;
use ferrite_proto::raftpb::Entry;
use ferrite_proto::{LogIndex, Term};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot, watch};

use super::applied_state::AppliedState;
pub use super::revocations::LeaseBasis;
use super::revocations::{Revocations, revoked_by};
use super::status::Status;
use crate::config::Config;
use crate::error::Error;

/// Interval between two checks for expired leases.
pub const EXPIRY_INTERVAL: Duration = Duration::from_millis(500);
/// Most leases revoked by one check.
const REVOKE_BATCH_MAX: usize = 500;

/// Changes that the lease manager follows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaseChange {
    /// The first entry of this term is applied.
    FirstCommitInTerm(Term),
    /// A lease was granted.
    Granted {
        /// ID of the lease.
        id: i64,
        /// Its TTL in seconds.
        ttl_seconds: i64,
    },
    /// A lease was revoked.
    Revoked(i64),
}

/// Tracks the deadlines of all leases, and the clients that wait for an expired lease to be revoked.
pub struct LeaseManager {
    pub(crate) view: LeaseView,
    applied: Arc<AppliedState>,
    status: Arc<Status>,
    /// The feature gate FastLeaseKeepAlive. Without it, every renewal needs a linearizable read.
    renews_without_read: bool,
    revocations: Mutex<Revocations>,
    /// A new leader extends every lease by this time, and by twice as much after an early election.
    election_timeout: Duration,
    origin: Instant,
    state: Mutex<State>,
    /// Signalled when the next deadline is earlier than before.
    pub(crate) wake: Notify,
    /// Held while checkpoints are computed and proposed. An entry that clears one of them must follow it in the log.
    pub(crate) checkpointing: tokio::sync::Mutex<()>,
    pub(crate) stopping: watch::Sender<bool>,
    refuses_renewals: AtomicBool,
}

struct State {
    expiry: Expiry,
    /// The last term whose first entry was applied or skipped.
    begun_term: Term,
    /// Clients that try to renew an expired lease, by lease ID. They try again when the lease is revoked or the
    /// leader changes.
    expired_waiters: BTreeMap<i64, Vec<oneshot::Sender<()>>>,
    /// When this leader has last proposed a checkpoint of a lease, until a renewal has cleared it.
    checkpointed: BTreeMap<i64, Instant>,
}

/// The remaining time of a lease.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TimeToLive {
    /// Remaining TTL in whole seconds; 0 or less if the lease has expired but is not revoked yet.
    pub remaining_seconds: i64,
    /// Granted TTL in seconds.
    pub granted_seconds: i64,
    /// The keys attached to the lease, if they were requested.
    pub keys: Vec<Bytes>,
}

/// The result of a renewal.
#[derive(Debug)]
pub enum RenewalOutcome {
    /// The lease was renewed for this many seconds. Without a read, a quorum must confirm the leader before the answer.
    Renewed(i64),
    /// The lease does not exist.
    NotFound,
    /// The state of this member may be too old for an answer. Try again after a linearizable read.
    NeedsRead,
    /// This member is not the leader.
    NotPrimary,
    /// The lease has expired but is not revoked yet. The channel closes when it is revoked or when another leader
    /// takes over.
    Expired(oneshot::Receiver<()>),
}

impl LeaseManager {
    /// Creates a manager for the leases of `view`, without deadlines.
    pub(super) fn new(
        view: LeaseView,
        applied: Arc<AppliedState>,
        status: Arc<Status>,
        config: &Config,
        now: Instant,
    ) -> Self {
        let checkpoint_interval = config.maintenance.lease_checkpoint_interval;
        LeaseManager {
            view,
            applied,
            status,
            renews_without_read: config.maintenance.fast_lease_keep_alive,
            revocations: Mutex::default(),
            election_timeout: config.election_timeout(),
            origin: now,
            state: Mutex::new(State {
                expiry: checkpoint_interval.map_or_else(Expiry::default, Expiry::with_checkpoints),
                begun_term: Term::ZERO,
                expired_waiters: BTreeMap::new(),
                checkpointed: BTreeMap::new(),
            }),
            wake: Notify::new(),
            checkpointing: tokio::sync::Mutex::default(),
            stopping: watch::Sender::new(false),
            refuses_renewals: AtomicBool::new(false),
        }
    }

    fn clock(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.origin)
    }

    /// Whether this member still leads in `term`, the term of its deadlines.
    pub fn leads_in(&self, term: Option<Term>) -> bool {
        let leads = term == Some(self.status.term()) && self.status.is_leader();
        leads || injected_bug!("expire-when-deposed")
    }

    /// Notes the revocations among entries that raft has appended. Call it before the next step of raft, which may commit them.
    pub fn note_appended(&self, entries: &[Entry]) {
        if !self.status.is_leader() || injected_bug!("renewal-passes-revocation") {
            return;
        }
        for entry in entries {
            if let Some(id) = revoked_by(entry) {
                let applied = self.applied.position().index;
                self.revocations.lock().add(id, entry.index, applied);
            }
        }
    }

    /// Updates the deadlines after an entry was applied.
    pub(crate) fn follow(&self, change: LeaseChange, now: Instant) {
        let now = self.clock(now);
        let mut state = self.state.lock();
        match change {
            // Raft also turns a refused change of the membership into an empty entry. Starting again from the checkpoints would
            // undo renewals.
            LeaseChange::FirstCommitInTerm(term) if term <= state.begun_term => {}
            LeaseChange::FirstCommitInTerm(term) => {
                state.begun_term = term;
                state.checkpointed.clear();
                if self.leads_in(Some(term)) {
                    let leases: Vec<(i64, i64)> = (self.view.all().into_iter())
                        .map(|(id, lives)| (id, lives.remaining_ttl_seconds()))
                        .collect();
                    let timeout = self.election_timeout;
                    if self.status.is_early() {
                        state.expiry.promote_early(term, now, timeout * 2, &leases);
                    } else {
                        state.expiry.promote(term, now, timeout, &leases);
                    }
                    // A new term extends expired leases: let the waiting renewals try again.
                    state.expired_waiters.clear();
                    self.wake.notify_one();
                }
            }
            LeaseChange::Granted { id, ttl_seconds } => {
                if state.expiry.granted(id, ttl_seconds, now) {
                    self.wake.notify_one();
                }
            }
            LeaseChange::Revoked(id) => {
                state.expiry.revoked(id);
                state.checkpointed.remove(&id);
                // Dropping the senders wakes them.
                state.expired_waiters.remove(&id);
            }
        }
    }

    /// Drops every deadline until a later term, because a repair has skipped entries up to one of `term`.
    pub(crate) fn end_term(&self, term: Term) {
        let mut state = self.state.lock();
        state.begun_term = term;
        state.expiry.demote();
        state.expired_waiters.clear();
    }

    /// Lets no further lease expire at this member, and takes no checkpoint. Call it before the member stops taking renewals.
    /// The next leader, or the next start, gives each lease a new deadline.
    pub fn end_expiry(&self) {
        self.refuses_renewals.store(true, Ordering::Relaxed);
    }

    pub(crate) fn has_ended_expiry(&self) -> bool {
        self.refuses_renewals.load(Ordering::Relaxed)
    }

    pub(crate) fn stop(&self) {
        self.stopping.send_replace(true);
    }

    /// Drops every deadline unless this member still leads in the deadlines' term.
    pub fn demote_if_deposed(&self) {
        let mut state = self.state.lock();
        if state.expiry.term().is_some() && !self.leads_in(state.expiry.term()) {
            state.expiry.demote();
            state.expired_waiters.clear();
        }
    }

    /// The term in which this member tracks lease deadlines; `None` if it does not.
    pub fn primary_term(&self) -> Option<Term> {
        self.state.lock().expiry.term()
    }

    /// Returns some of the expired leases. The caller must revoke them in the current term, after a quorum has
    /// confirmed the leader. They are returned again after `retry`, in case the revocation fails.
    pub fn take_expired(&self, now: Instant, retry: Instant) -> Vec<i64> {
        let mut state = self.state.lock();
        state
            .expiry
            .take_expired(self.clock(now), REVOKE_BATCH_MAX, self.clock(retry))
    }

    /// Returns some of the checkpoints that are due, their basis, and whether there may be more.
    pub fn take_checkpoints(&self, now: Instant) -> (Vec<LeaseCheckpoint>, LeaseBasis, bool) {
        let applied = self.applied.position().index;
        let mut state = self.state.lock();
        let due = state
            .expiry
            .take_checkpoints(self.clock(now), CHECKPOINTS_MAX);
        (state.checkpointed).extend(due.iter().map(|(id, _)| (*id, now)));
        let more = due.len() == CHECKPOINTS_MAX;
        let ids = due.iter().map(|(id, _)| *id).collect();
        let notes = due
            .into_iter()
            .map(|(id, remaining_ttl)| LeaseCheckpoint { id, remaining_ttl })
            .collect();
        (notes, LeaseBasis { applied, ids }, more)
    }

    /// Whether a renewal must clear a checkpoint. One that is only proposed would also shorten the lease at the next leader.
    pub fn has_checkpoint(&self, id: i64) -> bool {
        self.view
            .ttl(id)
            .is_some_and(|lives| lives.checkpoint_seconds > 0)
            || self.state.lock().checkpointed.contains_key(&id)
    }

    /// Notes that an entry which was proposed at `proposed` has cleared the checkpoint of a lease.
    pub fn checkpoint_cleared(&self, id: i64, proposed: Instant) {
        let checkpointed = &mut self.state.lock().checkpointed;
        if checkpointed.get(&id).is_some_and(|at| *at <= proposed) {
            checkpointed.remove(&id);
        }
    }

    /// Tries to renew a lease with the deadlines of this member. `has_read` tells whether a linearizable read has ended since
    /// the request arrived. The deadline moves even if the answer needs such a read.
    pub fn try_renew(&self, id: i64, has_read: bool, now: Instant) -> RenewalOutcome {
        // This comes first, so that the leases and their deadlines are at least as new.
        let may_renew =
            has_read || (self.renews_without_read && self.pending_revocation(id).is_none());
        let now = self.clock(now);
        let mut state = self.state.lock();
        // Under the lock, so that the deadline cannot belong to a later lease with this ID.
        let lives = self.view.ttl(id);
        if !self.leads_in(state.expiry.term()) {
            return RenewalOutcome::NotPrimary;
        }
        let ttl_seconds = lives.map_or(0, |lives| lives.ttl_seconds);
        let was_due = state.expiry.next_due();
        let renewal = lives.map_or(Renewal::NotFound, |_| {
            state.expiry.renew(id, ttl_seconds, now)
        });
        // A renewal takes back the time that a new leader has added.
        if state.expiry.next_due() < was_due {
            self.wake.notify_one();
        }
        match renewal {
            Renewal::Renewed if may_renew => RenewalOutcome::Renewed(ttl_seconds),
            Renewal::NotFound if has_read || injected_bug!("lease-missing-without-read") => {
                RenewalOutcome::NotFound
            }
            Renewal::Renewed | Renewal::NotFound => RenewalOutcome::NeedsRead,
            Renewal::NotPrimary => RenewalOutcome::NotPrimary,
            Renewal::Expired => {
                let (sender, receiver) = oneshot::channel();
                let waiting = state.expired_waiters.entry(id).or_default();
                waiting.retain(|waiter| !waiter.is_closed());
                waiting.push(sender);
                RenewalOutcome::Expired(receiver)
            }
        }
    }

    /// The remaining time of a lease; `None` if it does not exist. Call it after a linearizable read.
    ///
    /// # Errors
    /// [`Error::LeaderChanged`] if this member does not track the deadlines.
    pub fn time_to_live(
        &self,
        id: i64,
        with_keys: bool,
        now: Instant,
    ) -> Result<Option<TimeToLive>, Error> {
        let keys = match with_keys {
            true => self.view.keys(id),
            false => Some(Vec::new()),
        };
        let (Some(keys), Some(lives)) = (keys, self.view.ttl(id)) else {
            return Ok(None);
        };
        let state = self.state.lock();
        if !self.leads_in(state.expiry.term()) {
            return Err(Error::LeaderChanged);
        }
        let remaining = state.expiry.remaining_seconds(id, self.clock(now));
        drop(state);
        Ok(remaining.map(|remaining_seconds| TimeToLive {
            remaining_seconds,
            granted_seconds: lives.ttl_seconds,
            keys: keys.into_iter().map(Bytes::from_owner).collect(),
        }))
    }

    /// The memory in bytes that a response with the keys of a lease takes, until it is encoded.
    pub fn memory_of_keys(&self, id: i64) -> usize {
        // The message has a `Bytes` for each key, whose owner takes as much again.
        self.view
            .sum_keys(id, |key| 2 * size_of::<Bytes>() + key.len())
    }

    /// The index of the last entry that revokes a lease, unless it is applied.
    fn pending_revocation(&self, id: i64) -> Option<LogIndex> {
        let applied = self.applied.position().index;
        self.revocations.lock().last(id).filter(|at| *at > applied)
    }

    /// The basis for the revocation of a lease, if it has a deadline that has passed.
    pub fn expiry_basis(&self, id: i64, now: Instant) -> Option<LeaseBasis> {
        let applied = self.applied.position().index;
        let is_expired = self.state.lock().expiry.is_expired(id, self.clock(now));
        is_expired.then(|| LeaseBasis {
            applied,
            ids: vec![id],
        })
    }

    /// IDs of all leases. On the leader they are sorted by deadline, on other members in no particular order.
    pub fn ids(&self) -> Vec<i64> {
        let state = self.state.lock();
        if self.leads_in(state.expiry.term()) {
            return state.expiry.by_deadline();
        }
        drop(state);
        self.view.ids()
    }

    /// The keys attached to a lease, as of this member's applied index; `None` if the lease does not exist.
    pub fn keys(&self, id: i64) -> Option<Vec<Arc<[u8]>>> {
        self.view.keys(id)
    }

    /// The time of the next expiry or checkpoint.
    pub fn next_due(&self) -> Option<Instant> {
        let state = self.state.lock();
        let (over, note) = (state.expiry.next_due(), state.expiry.next_checkpoint());
        over.into_iter()
            .chain(note)
            .min()
            .and_then(|due| self.origin.checked_add(due))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::status::Leadership;
    use ferrite_datadir::disk::Disk;

    /// Returns the manager of lease 1, which has a TTL of 600 s and this checkpoint.
    fn with_one_lease(checkpoint_seconds: i64, now: Instant) -> LeaseManager {
        let directory = tempfile::tempdir().expect("a directory");
        let config = crate::config::tests::alone(directory.path());
        std::fs::create_dir_all(config.snap_dir()).expect("the directories");
        let recovered = crate::recovery::recover::recover_on(&Disk::real(), &config, None)
            .expect("a new member");
        let applier = &recovered.applier;
        let mut lessor = ferrite_lease::Lessor::load(applier.backend(), 1).expect("no leases");
        lessor.grant(1, 600, applier.backend());
        lessor.checkpoint(1, checkpoint_seconds, true, applier.backend());
        let (status, applied) = (Status::new(now), AppliedState::new(applier));
        LeaseManager::new(lessor.view(), applied.into(), status.into(), &config, now)
    }

    fn lead(leases: &LeaseManager, term: Term, now: Instant) {
        let leadership = Leadership {
            is_leader: true,
            term,
            ..Leadership::default()
        };
        leases.status.publish(&leadership, now);
        leases.follow(LeaseChange::FirstCommitInTerm(term), now);
    }

    #[test]
    fn a_renewal_wakes_the_expiry_only_if_it_makes_the_first_deadline_earlier() {
        let now = Instant::now();
        let leases = with_one_lease(0, now);
        let is_woken = || std::pin::pin!(leases.wake.notified()).enable();
        lead(&leases, Term(2), now);
        assert!(is_woken());
        for (seconds, wakes) in [(0, true), (1, false)] {
            let renewal = leases.try_renew(1, true, now + Duration::from_secs(seconds));
            assert!(matches!(renewal, RenewalOutcome::Renewed(600)));
            assert_eq!(is_woken(), wakes);
        }
    }

    #[test]
    fn a_leader_that_has_skipped_entries_answers_for_no_lease_until_its_next_term() {
        let now = Instant::now();
        let leases = with_one_lease(20, now);
        let after_empty_entry = |term| {
            lead(&leases, term, now);
            let lives = leases.time_to_live(1, false, now);
            lives.map(|it| it.expect("the lease").remaining_seconds)
        };
        // A new term extends the checkpoint by the election timeout.
        assert_eq!(after_empty_entry(Term(2)), Ok(21));
        leases.end_term(Term(2));
        assert_eq!(after_empty_entry(Term(2)), Err(Error::LeaderChanged));
        let renewal = leases.try_renew(1, true, now);
        assert!(matches!(renewal, RenewalOutcome::NotPrimary), "{renewal:?}");
        assert_eq!(after_empty_entry(Term(3)), Ok(21));
    }
}
