//! The deadlines of leases. Only the leader tracks them, in memory. Renewals never go through the log.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ferrite_apply::LeaseView;
use ferrite_injected_bugs::injected_bug;
use ferrite_lease::{CHECKPOINTS_MAX, Expiry, Renewal};
use ferrite_proto::Term;
use ferrite_proto::etcdserverpb::LeaseCheckpoint;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot, watch};

use super::status::Status;
use crate::error::Error;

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
    status: Arc<Status>,
    /// A new leader extends every lease by this time, and by twice as much after an early election.
    election_timeout: Duration,
    origin: Instant,
    state: Mutex<State>,
    /// Signalled when the next deadline is earlier than before.
    pub(crate) wake: Notify,
    pub(crate) stopping: watch::Sender<bool>,
}

struct State {
    expiry: Expiry,
    /// Clients that try to renew an expired lease, by lease ID. They try again when the lease is revoked or the
    /// leader changes.
    expired_waiters: BTreeMap<i64, Vec<oneshot::Sender<()>>>,
    /// When this leader has last proposed a checkpoint of a lease, until a renewal has cleared it.
    checkpointed: BTreeMap<i64, Instant>,
}

/// The result of a renewal.
#[derive(Debug)]
pub enum RenewalOutcome {
    /// The lease was renewed for this many seconds.
    Renewed(i64),
    /// The lease does not exist.
    NotFound,
    /// This member is not the leader.
    NotPrimary,
    /// The lease has expired but is not revoked yet. The channel closes when it is revoked or when another leader
    /// takes over.
    Expired(oneshot::Receiver<()>),
}

impl LeaseManager {
    /// Creates a manager for the leases of `view`, without deadlines.
    pub fn new(
        view: LeaseView,
        status: Arc<Status>,
        election_timeout: Duration,
        checkpoint_interval: Option<Duration>,
        now: Instant,
    ) -> Self {
        LeaseManager {
            view,
            status,
            election_timeout,
            origin: now,
            state: Mutex::new(State {
                expiry: checkpoint_interval.map_or_else(Expiry::default, Expiry::with_checkpoints),
                expired_waiters: BTreeMap::new(),
                checkpointed: BTreeMap::new(),
            }),
            wake: Notify::new(),
            stopping: watch::Sender::new(false),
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

    /// Updates the deadlines after entries were applied.
    pub fn follow(&self, changes: &[LeaseChange], now: Instant) {
        let now = self.clock(now);
        let mut state = self.state.lock();
        for change in changes {
            match *change {
                LeaseChange::FirstCommitInTerm(term) => {
                    state.checkpointed.clear();
                    if self.leads_in(Some(term)) {
                        let leases: Vec<(i64, i64)> = self
                            .view
                            .all()
                            .into_iter()
                            .map(|(id, lives)| (id, lives.remaining_ttl_seconds()))
                            .collect();
                        let timeout = self.election_timeout;
                        if self.status.is_early() && !injected_bug!("early-leader-ends-leases") {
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

    /// Returns some of the checkpoints that are due, and whether there may be more.
    pub fn take_checkpoints(&self, now: Instant) -> (Vec<LeaseCheckpoint>, bool) {
        let mut state = self.state.lock();
        let due = state
            .expiry
            .take_checkpoints(self.clock(now), CHECKPOINTS_MAX);
        (state.checkpointed).extend(due.iter().map(|(id, _)| (*id, now)));
        let more = due.len() == CHECKPOINTS_MAX;
        let notes = due
            .into_iter()
            .map(|(id, remaining_ttl)| LeaseCheckpoint { id, remaining_ttl })
            .collect();
        (notes, more)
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

    /// Tries to renew a lease with the deadlines of this member.
    pub fn try_renew(&self, id: i64, now: Instant) -> RenewalOutcome {
        let Some(lives) = self.view.ttl(id) else {
            return if self.leads_in(self.state.lock().expiry.term()) {
                RenewalOutcome::NotFound
            } else {
                RenewalOutcome::NotPrimary
            };
        };
        let now = self.clock(now);
        let mut state = self.state.lock();
        if !self.leads_in(state.expiry.term()) {
            return RenewalOutcome::NotPrimary;
        }
        match state.expiry.renew(id, lives.ttl_seconds, now) {
            Renewal::Renewed => RenewalOutcome::Renewed(lives.ttl_seconds),
            Renewal::NotFound => RenewalOutcome::NotFound,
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

    /// The remaining TTL of a lease in whole seconds; `None` if it has no deadline.
    ///
    /// # Errors
    /// [`Error::LeaderChanged`] if this member does not track the deadlines.
    pub(crate) fn remaining_seconds(&self, id: i64, now: Instant) -> Result<Option<i64>, Error> {
        let state = self.state.lock();
        if !self.leads_in(state.expiry.term()) {
            return Err(Error::LeaderChanged);
        }
        Ok(state.expiry.remaining_seconds(id, self.clock(now)))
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
    pub fn keys(&self, id: i64) -> Option<Vec<Box<[u8]>>> {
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
