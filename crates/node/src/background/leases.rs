//! Lease expiry: the leader alone tracks the deadlines, in memory, and answers all lease requests.
//!
//! Expired leases are revoked by a proposal that is valid only in the term in which the leader found them expired,
//! and only after a quorum has confirmed the leader. Renewals never go through the log. Followers hold no deadlines
//! and forward lease requests to the leader's peer URLs.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use ferrite_apply::{ApplyError, LeaseView};
use ferrite_injected_bugs::injected_bug;
use ferrite_lease::{CHECKPOINTS_MAX, Expiry, Renewal};
use ferrite_peer::{FetchError, HttpClient, HttpReply};
use ferrite_proto::etcdserverpb::{
    InternalRaftRequest, LeaseCheckpoint, LeaseCheckpointRequest, LeaseKeepAliveRequest,
    LeaseKeepAliveResponse, LeaseRevokeRequest, LeaseTimeToLiveRequest,
};
use ferrite_proto::leasepb::{LeaseInternalRequest, LeaseInternalResponse};
use http::{Method, StatusCode};
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::{Notify, oneshot, watch};
use tokio::task::JoinSet;

use crate::stage::apply::LeaseChange;
use crate::{Error, Node, Status, failpoint_in_call};

/// Interval between two checks for expired leases.
pub const EXPIRY_INTERVAL: Duration = Duration::from_millis(500);
/// Most leases revoked by one check.
const REVOKE_BATCH_MAX: usize = 500;
/// Most revocations in flight at once.
const REVOKES_MAX: usize = 16;
/// Most log entries with lease checkpoints that one check writes.
const CHECKPOINT_BATCHES_MAX: usize = 500;
/// Time limit of a lease request's wait until the committed entries are applied.
const APPLY_TIMEOUT: Duration = Duration::from_secs(1);
/// Pause before a forwarded request is retried.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// Largest response accepted from another member. It can list every key of a lease.
const REPLY_BYTES_MAX: usize = 100 << 20;
/// HTTP path to which renewals are forwarded.
pub const RENEW_PATH: &str = "/leases";
/// HTTP path to which other lease requests are forwarded.
pub const INTERNAL_PATH: &str = "/leases/internal";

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

/// Tracks the deadlines of all leases, and the clients that wait for an expired lease to be revoked.
pub struct LeaseManager {
    view: LeaseView,
    status: Arc<Status>,
    /// A new leader extends every lease by this time, and by twice as much after an early election.
    election_timeout: Duration,
    origin: Instant,
    state: Mutex<State>,
    /// Signalled when the next deadline is earlier than before.
    wake: Notify,
    stopping: watch::Sender<bool>,
}

struct State {
    expiry: Expiry,
    /// Clients that try to renew an expired lease, by lease ID. They try again when the lease is revoked or the
    /// leader changes.
    expired_waiters: BTreeMap<i64, Vec<oneshot::Sender<()>>>,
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
            }),
            wake: Notify::new(),
            stopping: watch::Sender::new(false),
        }
    }

    fn clock(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.origin)
    }

    /// Whether this member still leads in `term`, the term of its deadlines.
    pub fn leads_in(&self, term: Option<u64>) -> bool {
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
    pub fn primary_term(&self) -> Option<u64> {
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
        let more = due.len() == CHECKPOINTS_MAX;
        let notes = due
            .into_iter()
            .map(|(id, remaining_ttl)| LeaseCheckpoint { id, remaining_ttl })
            .collect();
        (notes, more)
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

/// Whether this member may answer lease requests as the leader. If its raft thread has stalled, another leader may
/// exist: ask the quorum first, then check the role again. A member that knows that it does not lead asks no quorum.
async fn check_leadership(
    at_work: bool,
    quorum: impl Future<Output = Result<(), Error>>,
    leads: impl Fn() -> bool,
) -> bool {
    if !at_work && (!leads() || quorum.await.is_err()) {
        return false;
    }
    leads()
}

/// Revokes expired leases while this member leads. Returns when the node stops.
pub(crate) async fn run_expiry(node: Node) {
    let leases = Arc::clone(node.leases());
    let mut stopping = leases.stopping.subscribe();
    tokio::select! {
        () = run(&node) => {}
        _ = stopping.wait_for(|stop| *stop) => {}
    }
}

async fn run(node: &Node) {
    let leases = node.leases();
    let mut leader = node.status().watch_leader();
    let mut not_before = Instant::now();
    loop {
        leader.mark_unchanged();
        leases.demote_if_deposed();
        let due = leases.next_due().map(|due| due.max(not_before));
        tokio::select! {
            _ = leader.changed() => continue,
            () = leases.wake.notified() => continue,
            () = sleep_until(due) => {}
        }
        not_before = Instant::now() + EXPIRY_INTERVAL;
        tokio::select! {
            () = revoke_and_checkpoint(node) => {}
            _ = leader.changed() => {}
        }
    }
}

async fn sleep_until(due: Option<Instant>) {
    match due {
        Some(due) => tokio::time::sleep_until(due.into()).await,
        None => std::future::pending().await,
    }
}

/// Revokes some of the expired leases, and checkpoints the remaining TTL of others.
async fn revoke_and_checkpoint(node: &Node) {
    let leases = node.leases();
    let Some(term) = leases.primary_term() else {
        return;
    };
    // After a suspension, a former leader may still believe that it leads and that every lease has expired.
    if node.linearizable().await.is_err() || !leases.leads_in(Some(term)) {
        tracing::warn!(
            "local-member-id" = %crate::hex(node.member_id()),
            "revoked no expired lease: this member cannot confirm that it leads"
        );
        return;
    }
    let now = Instant::now();
    let expired = leases.take_expired(now, now + node.config().request_timeout());
    let mut under_way = JoinSet::new();
    for id in expired {
        if under_way.len() >= REVOKES_MAX {
            under_way.join_next().await;
        }
        if !leases.leads_in(Some(term)) {
            return;
        }
        let node = node.clone();
        node.metrics().lease_expired.inc();
        under_way.spawn(async move { revoke(&node, term, id).await });
    }
    while under_way.join_next().await.is_some() {}
    propose_checkpoints(node, term).await;
}

/// Proposes the remaining TTLs of long leases, so that the next leader does not restart them at their full TTL.
async fn propose_checkpoints(node: &Node, term: u64) {
    let leases = node.leases();
    for _ in 0..CHECKPOINT_BATCHES_MAX {
        let (checkpoints, more) = leases.take_checkpoints(Instant::now());
        if !checkpoints.is_empty() {
            let request = InternalRaftRequest {
                lease_checkpoint: Some(LeaseCheckpointRequest { checkpoints }),
                ..InternalRaftRequest::default()
            };
            if let Err(error) = node.propose_in_term(term, request).await {
                tracing::warn!(error = %error, "failed to checkpoint leases");
                return;
            }
        }
        if !more || !leases.leads_in(Some(term)) {
            return;
        }
    }
}

/// The request that revokes a lease.
pub fn revoke_request(id: i64) -> InternalRaftRequest {
    InternalRaftRequest {
        lease_revoke: Some(LeaseRevokeRequest { id }),
        ..InternalRaftRequest::default()
    }
}

async fn revoke(node: &Node, term: u64, id: i64) {
    match node.propose_in_term(term, revoke_request(id)).await {
        // The lease was revoked by a client in the meantime.
        Ok(_) | Err(Error::Apply(ApplyError::LeaseNotFound)) => {}
        Err(error) => {
            tracing::warn!("lease-id" = %format!("{id:016x}"), error = %error, "failed to revoke lease");
        }
    }
}

/// The response of another member to a forwarded request.
enum Forwarded<T> {
    Answered(T),
    NotFound,
    /// The member was not reached or cannot answer now.
    Retry,
}

fn forwarded<T>(
    reply: Result<HttpReply, FetchError>,
    read: impl FnOnce(Bytes) -> Option<T>,
) -> Forwarded<T> {
    match reply {
        Ok(reply) if reply.status == StatusCode::OK => {
            read(reply.body).map_or(Forwarded::Retry, Forwarded::Answered)
        }
        Ok(reply) if reply.status == StatusCode::NOT_FOUND => Forwarded::NotFound,
        Ok(_) | Err(_) => Forwarded::Retry,
    }
}

impl Node {
    /// The lease manager of this member.
    pub fn leases(&self) -> &Arc<LeaseManager> {
        &self.0.leases
    }

    /// Whether this member is the leader. If its raft thread has run recently, its own state decides; otherwise a
    /// quorum must confirm it.
    async fn confirms_leadership(&self) -> bool {
        let status = self.status();
        let at_work = status.is_fresh(Instant::now(), self.0.config.tick);
        let quorum = async {
            let mut leader = status.watch_leader();
            tokio::select! {
                confirmed = self.linearizable() => confirmed,
                _ = leader.wait_for(|id| *id != self.0.member_id) => Err(Error::NotPrimary),
            }
        };
        check_leadership(at_work, quorum, || status.is_leader()).await
    }

    /// Waits until every entry committed before the call is applied on this member.
    ///
    /// # Errors
    /// [`Error::AppliedIndexTimeout`], [`Error::Stopped`].
    pub async fn wait_applied(&self) -> Result<(), Error> {
        let applied = self.wait_applied_index(self.0.status.committed());
        match tokio::time::timeout(APPLY_TIMEOUT, applied).await {
            Ok(answered) => answered,
            Err(_) => Err(Error::AppliedIndexTimeout),
        }
    }

    /// Renews a lease on this member. If the lease has expired, waits until it is revoked or extended.
    async fn renew_locally(&self, id: i64) -> Result<i64, Error> {
        loop {
            match self.0.leases.try_renew(id, Instant::now()) {
                RenewalOutcome::NotFound => return Err(Error::Apply(ApplyError::LeaseNotFound)),
                RenewalOutcome::NotPrimary => return Err(Error::NotPrimary),
                RenewalOutcome::Expired(gone) => {
                    let _either_way = gone.await;
                }
                RenewalOutcome::Renewed(ttl) => {
                    self.metrics().lease_renewed.inc();
                    failpoint_in_call("beforeCheckpointInLeaseRenew").await;
                    self.clear_checkpoint(id).await?;
                    return Ok(ttl);
                }
            }
        }
    }

    /// Clears the checkpointed remaining TTL of a renewed lease, so that the next leader starts from the full TTL.
    /// This costs one log entry after each checkpoint. Members write checkpoints only with etcd's feature gate
    /// LeaseCheckpoint.
    async fn clear_checkpoint(&self, id: i64) -> Result<(), Error> {
        if self
            .0
            .leases
            .view
            .ttl(id)
            .is_none_or(|lives| lives.checkpoint_seconds == 0)
        {
            return Ok(());
        }
        let checkpoints = vec![LeaseCheckpoint {
            id,
            remaining_ttl: 0,
        }];
        let request = InternalRaftRequest {
            lease_checkpoint: Some(LeaseCheckpointRequest { checkpoints }),
            ..InternalRaftRequest::default()
        };
        self.propose(request).await.map(drop)
    }

    /// Renews a lease on this member or, if it is a follower, on the leader. Returns the full TTL in seconds.
    ///
    /// # Errors
    /// [`ApplyError::LeaseNotFound`]; [`Error::NotPrimary`] when this member cannot confirm that it leads;
    /// [`Error::NoLeader`], [`Error::Timeout`], [`Error::AppliedIndexTimeout`], [`Error::Stopped`].
    pub async fn renew_lease(&self, id: i64) -> Result<i64, Error> {
        if self.status().is_leader() {
            if !self.confirms_leadership().await {
                return Err(Error::NotPrimary);
            }
            // The lease may be committed but not applied yet.
            if !self.0.config.maintenance.fast_lease_keep_alive
                || self.0.leases.view.ttl(id).is_none()
            {
                self.wait_applied().await?;
            }
            match self.renew_locally(id).await {
                Err(Error::NotPrimary) => {}
                answered => return answered,
            }
        }
        let body = Bytes::from(LeaseKeepAliveRequest { id }.encode_to_vec());
        let ask = |client: HttpClient, url: String| {
            let body = body.clone();
            async move {
                let reply = client
                    .request(&url, Method::POST, RENEW_PATH, PROTOBUF, body)
                    .await;
                forwarded(reply, |body| {
                    let reply = LeaseKeepAliveResponse::decode(body).ok()?;
                    (reply.id == id).then_some(reply.ttl)
                })
            }
        };
        let here = || async {
            match self.renew_locally(id).await {
                Err(Error::NotPrimary) => Ok(None),
                answered => answered.map(Some),
            }
        };
        self.ask_leader(here, ask).await
    }

    /// Renews a lease for another member, which considers this member the leader.
    ///
    /// # Errors
    /// As for [`Node::renew_lease`]. The request is not forwarded again.
    pub async fn renew_lease_for_peer(&self, id: i64) -> Result<i64, Error> {
        failpoint_in_call("beforeServeHTTPLeaseRenew").await;
        self.wait_applied().await?;
        if !self.confirms_leadership().await {
            return Err(Error::NotPrimary);
        }
        self.renew_locally(id).await
    }

    /// The remaining time of a lease as the leader knows it; `None` if the lease does not exist.
    ///
    /// # Errors
    /// [`Error::LeaderChanged`], [`Error::NoLeader`], [`Error::Timeout`], [`Error::AppliedIndexTimeout`],
    /// [`Error::Stopped`].
    pub async fn lease_time_to_live(
        &self,
        id: i64,
        keys: bool,
    ) -> Result<Option<TimeToLive>, Error> {
        if self.status().is_leader() {
            return self.local_lease_time_to_live(id, keys).await;
        }
        let request = LeaseInternalRequest {
            lease_time_to_live_request: Some(LeaseTimeToLiveRequest { id, keys }),
        };
        let body = Bytes::from(request.encode_to_vec());
        let ask = |client: HttpClient, url: String| {
            let body = body.clone();
            async move {
                let reply = client
                    .request(&url, Method::POST, INTERNAL_PATH, PROTOBUF, body)
                    .await;
                forwarded(reply, |body| {
                    let reply = LeaseInternalResponse::decode(body)
                        .ok()?
                        .lease_time_to_live_response?;
                    (reply.id == id).then_some(TimeToLive {
                        remaining_seconds: reply.ttl,
                        granted_seconds: reply.granted_ttl,
                        keys: reply.keys,
                    })
                })
            }
        };
        let here = || async {
            match self.local_lease_time_to_live(id, keys).await {
                Ok(Some(found)) => Ok(Some(found)),
                Ok(None) => Err(Error::Apply(ApplyError::LeaseNotFound)),
                Err(Error::LeaderChanged) => Ok(None),
                Err(error) => Err(error),
            }
        };
        match self.ask_leader(here, ask).await {
            Ok(found) => Ok(Some(found)),
            Err(Error::Apply(ApplyError::LeaseNotFound)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// The remaining time of a lease as this member knows it. The value is valid only on the leader.
    ///
    /// # Errors
    /// [`Error::LeaderChanged`] when this member does not lead; [`Error::AppliedIndexTimeout`], [`Error::Stopped`].
    pub async fn local_lease_time_to_live(
        &self,
        id: i64,
        keys: bool,
    ) -> Result<Option<TimeToLive>, Error> {
        self.wait_applied().await?;
        failpoint_in_call("beforeLookupWhenLeaseTimeToLive").await;
        let leases = &self.0.leases;
        let Some(lives) = leases.view.ttl(id) else {
            return Ok(None);
        };
        let keys = if keys {
            let keys = leases.view.keys(id).unwrap_or_default();
            keys.into_iter()
                .map(|key| Bytes::from(key.into_vec()))
                .collect()
        } else {
            Vec::new()
        };
        let state = leases.state.lock();
        if !leases.leads_in(state.expiry.term()) {
            return Err(Error::LeaderChanged);
        }
        let remaining = state
            .expiry
            .remaining_seconds(id, leases.clock(Instant::now()));
        Ok(remaining.map(|remaining_seconds| TimeToLive {
            remaining_seconds,
            granted_seconds: lives.ttl_seconds,
            keys,
        }))
    }

    /// Sends a request to the leader until it answers. If this member leads, calls `here`, which returns `None` while
    /// it cannot answer yet. Otherwise calls `ask` with each of the leader's peer URLs.
    async fn ask_leader<T, H, A>(
        &self,
        here: impl Fn() -> H,
        ask: impl Fn(HttpClient, String) -> A,
    ) -> Result<T, Error>
    where
        H: Future<Output = Result<Option<T>, Error>>,
        A: Future<Output = Forwarded<T>>,
    {
        let timeout = self.0.config.request_timeout();
        let client = HttpClient::new(&self.0.config.dialer, timeout, REPLY_BYTES_MAX);
        let mut leader = self.status().watch_leader();
        let mut stopping = self.0.leases.stopping.subscribe();
        let work = async {
            loop {
                let id = match leader.wait_for(|id| *id != 0).await {
                    Ok(id) => *id,
                    Err(_) => return Err(Error::Stopped),
                };
                if id == self.0.member_id {
                    if self.confirms_leadership().await
                        && let Some(answer) = here().await?
                    {
                        return Ok(answer);
                    }
                } else if let Some(member) = self.0.published.cluster().member(id) {
                    if member.peer_urls.is_empty() {
                        return Err(Error::NoLeader);
                    }
                    for url in &member.peer_urls {
                        // A former leader may never answer, so stop waiting when the leader changes.
                        let changed =
                            async { leader.clone().wait_for(|now| *now != id).await.is_ok() };
                        let answer = tokio::select! {
                            answer = ask(client.clone(), url.clone()) => answer,
                            _ = changed => Forwarded::Retry,
                        };
                        match answer {
                            Forwarded::Answered(answer) => return Ok(answer),
                            Forwarded::NotFound => {
                                return Err(Error::Apply(ApplyError::LeaseNotFound));
                            }
                            Forwarded::Retry => {}
                        }
                    }
                }
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        };
        tokio::select! {
            done = tokio::time::timeout(timeout, work) => match done {
                Ok(done) => done,
                Err(_) if self.status().leader() == 0 => Err(Error::NoLeader),
                Err(_) => Err(Error::Timeout),
            },
            _ = stopping.wait_for(|stop| *stop) => Err(Error::Stopped),
        }
    }
}

const PROTOBUF: &[(&str, &str)] = &[("Content-Type", "application/protobuf")];

#[cfg(test)]
mod tests {
    use super::*;

    /// LE-03, LE-08: a member that cannot confirm its leadership answers "not a primary lessor".
    #[tokio::test]
    async fn a_stalled_leader_expires_no_lease_before_a_quorum_confirms_it() {
        let asked = std::cell::Cell::new(0);
        let quorum = async |answer: Result<(), Error>| {
            asked.set(asked.get() + 1);
            answer
        };
        assert!(check_leadership(true, quorum(Err(Error::Timeout)), || true).await);
        assert_eq!(asked.get(), 0, "at work, it asks nobody");
        assert!(!check_leadership(false, quorum(Err(Error::Timeout)), || true).await);
        assert!(check_leadership(false, quorum(Ok(())), || true).await);
        // Another member leads by the time the quorum answers.
        assert!(!check_leadership(false, quorum(Ok(())), || asked.get() < 3).await);
        assert!(!check_leadership(true, quorum(Ok(())), || false).await);
        assert_eq!(asked.get(), 3);
    }

    #[tokio::test]
    async fn a_deposed_leader_does_not_wait_for_a_read_index() {
        let quorum = async { panic!("the member asks a quorum") };
        assert!(!check_leadership(false, quorum, || false).await);
    }
}
