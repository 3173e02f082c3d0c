//! Renews leases. Followers hold no deadlines, and forward renewals to the leader.

use std::pin::pin;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use ferrite_apply::ApplyError;
use ferrite_lease::CHECKPOINTS_MAX;
use ferrite_peer::{HttpReply, Purpose};
use ferrite_proto::etcdserverpb::{
    InternalRaftRequest, LeaseCheckpoint, LeaseCheckpointRequest, LeaseKeepAliveRequest,
    LeaseKeepAliveResponse,
};
use ferrite_proto::{MemberId, Term};
use futures_util::future::join_all;
use http::StatusCode;
use prost::Message as _;
use tokio::sync::oneshot;
use tokio::task::JoinSet;

use super::Node;
use super::forward::{Attempts, is_missing_lease};
use crate::channel::failpoint::failpoint_in_call;
use crate::error::Error;
use crate::state::leader_check::LeaderCheck;
use crate::state::leases::{EXPIRY_INTERVAL, RenewalOutcome};

/// HTTP path to which one renewal is forwarded.
pub const RENEW_PATH: &str = "/leases";
/// HTTP path to which a batch of renewals is forwarded. etcd does not know it.
pub const BATCH_PATH: &str = "/ferrite/leases";
/// Most renewals in one call of [`Node::renew_leases`].
pub const RENEWALS_MAX: usize = 256;
/// Most requests that one such call has in flight to a leader that takes no batches. Other calls get their turns between them.
const SINGLE_REQUESTS_MAX: usize = 16;

/// The renewal of one lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Renewal {
    /// ID of the lease.
    pub id: i64,
    /// The full TTL in seconds, or 0 if the lease does not exist; `None` without an answer.
    pub ttl: Option<i64>,
}

impl Renewal {
    /// A renewal without an answer.
    pub fn new(id: i64) -> Self {
        Renewal { id, ttl: None }
    }

    pub(super) fn is_open(&self) -> bool {
        self.ttl.is_none()
    }
}

/// Whether the leader lets renewals wait for its log and its apply stage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Patience {
    /// Not at all.
    None,
    /// Up to the request timeout. An earlier failure would end a client's stream, and with it the renewals of other leases.
    Full,
}

impl Patience {
    /// The query of a batch with this patience.
    pub(super) fn query(self) -> &'static str {
        match self {
            Patience::None => "wait=false",
            Patience::Full => "wait=true",
        }
    }

    /// Reads the query of a batch.
    pub fn of_query(query: Option<&str>) -> Patience {
        match query == Some(Patience::None.query()) {
            true => Patience::None,
            false => Patience::Full,
        }
    }
}

/// One attempt of the leader to answer renewals.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Pass {
    /// It waits only for a round of heartbeats.
    Prompt,
    /// It also clears checkpoints.
    First,
    /// It follows a linearizable read, so it also answers for leases that the log grants or revokes.
    AfterRead,
}

/// What the open renewals wait for.
#[derive(Default)]
struct Waits {
    needs_read: bool,
    expired: Vec<oneshot::Receiver<()>>,
}

fn count_open(renewals: &[Renewal]) -> usize {
    renewals.iter().filter(|renewal| renewal.is_open()).count()
}

impl Node {
    /// Renews leases on this member or, if it is a follower, on the leader. The time limit starts again with each answer.
    ///
    /// # Errors
    /// Some renewals have no answer: [`Error::NoLeader`], [`Error::Timeout`], [`Error::AppliedIndexTimeout`], [`Error::Stopped`].
    ///
    /// # Panics
    /// If there are more than [`RENEWALS_MAX`].
    pub async fn renew_leases(&self, renewals: &mut Vec<Renewal>) -> Result<(), Error> {
        assert!(
            renewals.len() <= RENEWALS_MAX,
            "{} renewals",
            renewals.len()
        );
        if renewals.is_empty() {
            return Ok(());
        }
        if self.status().is_leader() {
            match self.renew_locally(renewals).await {
                Err(Error::NotPrimary) => {}
                answered => return answered,
            }
        }
        // The caller is not polled while its client does not read. The task goes on, and ends when the caller is dropped.
        let (node, mut own) = (self.clone(), std::mem::take(renewals));
        let mut task = JoinSet::new();
        task.spawn(async move { (node.renew_at_leader(&mut own).await, own) });
        let Some(Ok((outcome, own))) = task.join_next().await else {
            return Err(Error::Stopped);
        };
        *renewals = own;
        outcome
    }

    async fn renew_at_leader(&self, renewals: &mut [Renewal]) -> Result<(), Error> {
        let mut attempts = Attempts::new(self, RENEW_PATH);
        let mut open = count_open(renewals);
        while open > 0 {
            let leader = attempts.next_leader().await?;
            let attempt = attempts.run(leader, self.renew_once(leader, renewals));
            match attempt.await {
                None | Some(Ok(()) | Err(Error::NotPrimary)) => {}
                Some(Err(error)) => return Err(error),
            }
            if count_open(renewals) < open {
                open = count_open(renewals);
                attempts.note_progress();
            }
        }
        Ok(())
    }

    /// Makes one attempt for each open renewal.
    async fn renew_once(&self, leader: MemberId, renewals: &mut [Renewal]) -> Result<(), Error> {
        if leader == self.0.member_id {
            // Boxed, so that the futures of forwarded renewals stay small.
            return Box::pin(self.renew_locally(renewals)).await;
        }
        if self.leader_takes_batches() {
            self.renew_in_batch(renewals).await;
        } else {
            let mut parts = Vec::new();
            for part in renewals.chunks_mut(renewals.len().div_ceil(SINGLE_REQUESTS_MAX)) {
                parts.push(self.renew_one_by_one(leader, part));
            }
            join_all(parts).await;
        }
        Ok(())
    }

    /// Sends a request for each open renewal, until one fails.
    async fn renew_one_by_one(&self, leader: MemberId, renewals: &mut [Renewal]) {
        for renewal in renewals {
            if renewal.is_open() {
                renewal.ttl = self.forward_renewal(leader, renewal.id).await;
            }
            if renewal.is_open() {
                return;
            }
        }
    }

    async fn forward_renewal(&self, leader: MemberId, id: i64) -> Option<i64> {
        let body = Bytes::from(LeaseKeepAliveRequest { id }.encode_to_vec());
        let parse = move |reply: &HttpReply| match reply.status {
            StatusCode::OK => {
                let response = LeaseKeepAliveResponse::decode(&*reply.body).ok()?;
                (response.id == id).then_some(Some(response.ttl))
            }
            // The leader is behind.
            StatusCode::REQUEST_TIMEOUT => Some(None),
            _ => is_missing_lease(reply).then_some(Some(0)),
        };
        let answer = self.forward(leader, Purpose::Renewal, RENEW_PATH, body, None, parse);
        answer.await.ok().flatten()
    }

    /// Renews a lease for another member, which considers this member the leader. Returns the full TTL in seconds.
    ///
    /// # Errors
    /// [`ApplyError::LeaseNotFound`], and those of [`Node::renew_leases`]. The request is not forwarded again.
    pub async fn renew_lease_for_peer(&self, id: i64) -> Result<i64, Error> {
        self.prepare_for_peer().await?;
        let mut renewals = [Renewal::new(id)];
        self.renew_locally(&mut renewals).await?;
        let [Renewal { ttl, .. }] = renewals;
        (ttl.filter(|ttl| *ttl != 0)).ok_or(Error::Apply(ApplyError::LeaseNotFound))
    }

    /// Fails unless this member considers itself the leader.
    pub(super) async fn prepare_for_peer(&self) -> Result<(), Error> {
        failpoint_in_call("beforeServeHTTPLeaseRenew").await;
        match self.status().is_leader() {
            true => Ok(()),
            false => Err(Error::NotPrimary),
        }
    }

    /// Answers the open renewals on this member. If a lease has expired, waits until it is revoked or extended.
    async fn renew_locally(&self, renewals: &mut [Renewal]) -> Result<(), Error> {
        loop {
            let expired = self.renew_unexpired(renewals, Patience::Full).await?;
            if expired.is_empty() {
                return Ok(());
            }
            for gone in expired {
                let _either_way = gone.await;
            }
        }
    }

    /// Answers the open renewals on this member, except those of expired leases. Returns a channel for each of them, which
    /// closes when the lease is revoked or extended.
    pub(super) async fn renew_unexpired(
        &self,
        renewals: &mut [Renewal],
        patience: Patience,
    ) -> Result<Vec<oneshot::Receiver<()>>, Error> {
        let may_wait = patience != Patience::None;
        let first = if may_wait { Pass::First } else { Pass::Prompt };
        let mut waits = self.try_renewals(renewals, first).await?;
        if waits.needs_read && may_wait {
            // Boxed, so that the futures of all other renewals stay small.
            waits = Box::pin(self.renew_with_read(renewals)).await?;
        }
        Ok(waits.expired)
    }

    /// Answers the open renewals after a linearizable read, and tries them meanwhile too. The read waits for all committed entries, and
    /// a lease whose grant is among the first of them could expire before it ends.
    async fn renew_with_read(&self, renewals: &mut [Renewal]) -> Result<Waits, Error> {
        let mut read = pin!(self.read_as_leader(async {
            match self.config().maintenance.fast_lease_keep_alive {
                true => self.linearizable().await,
                false => self.read_leases().await,
            }
        }));
        loop {
            if let Ok(outcome) = tokio::time::timeout(EXPIRY_INTERVAL, &mut read).await {
                outcome?;
                return self.try_renewals(renewals, Pass::AfterRead).await;
            }
            let waits = self.try_renewals(renewals, Pass::First).await?;
            if !waits.needs_read {
                return Ok(waits);
            }
        }
    }

    /// Answers the open renewals that need not wait for the apply stage. Every lease is extended before the first one waits.
    async fn try_renewals(&self, renewals: &mut [Renewal], pass: Pass) -> Result<Waits, Error> {
        let has_read = pass == Pass::AfterRead;
        let leases = &self.0.links.leases;
        let term = self.status().term();
        let check = LeaderCheck::for_renewal(self.status());
        let (mut renewed, mut waits) = (Vec::new(), Waits::default());
        for renewal in renewals.iter_mut().filter(|renewal| renewal.is_open()) {
            match leases.try_renew(renewal.id, has_read, Instant::now()) {
                RenewalOutcome::NeedsRead => waits.needs_read = true,
                RenewalOutcome::NotFound => renewal.ttl = Some(0),
                RenewalOutcome::NotPrimary => return Err(Error::NotPrimary),
                RenewalOutcome::Expired(gone) => waits.expired.push(gone),
                RenewalOutcome::Renewed(ttl) => renewed.push((renewal, ttl)),
            }
        }
        // The answer for a lease with a checkpoint needs a log entry.
        renewed.retain(|(renewal, _)| pass != Pass::Prompt || !leases.has_checkpoint(renewal.id));
        if renewed.is_empty() {
            return Ok(waits);
        }
        if !has_read {
            // Boxed, so that the futures of forwarded renewals stay small.
            let confirmed = Box::pin(self.confirmed_term(check, self.confirm_leader()));
            confirmed.await.ok_or(Error::NotPrimary)?;
        }
        self.metrics().lease_renewed.add(renewed.len() as u64);
        failpoint_in_call("beforeCheckpointInLeaseRenew").await;
        let ids = renewed.iter().map(|(renewal, _)| renewal.id);
        let checkpointed: Vec<i64> = ids.filter(|id| leases.has_checkpoint(*id)).collect();
        for ids in checkpointed.chunks(CHECKPOINTS_MAX) {
            // Boxed, because a proposal is large and seldom needed.
            Box::pin(self.clear_checkpoints(term, ids)).await?;
        }
        for (renewal, ttl) in renewed {
            renewal.ttl = Some(ttl);
        }
        Ok(waits)
    }

    /// Completes a linearizable `read`, unless another member takes over.
    async fn read_as_leader(
        &self,
        read: impl Future<Output = Result<(), Error>>,
    ) -> Result<(), Error> {
        match self.while_led_by(self.0.member_id, read).await {
            None => Err(Error::NotPrimary),
            Some(read) => read,
        }
    }

    /// Clears the checkpointed remaining TTLs of renewed leases, so that the next leader starts from the full TTL.
    /// This costs one log entry after each checkpoint. Members write checkpoints only with etcd's feature gate
    /// LeaseCheckpoint.
    ///
    /// The entry belongs to the `term` of the renewals. A later leader has set its deadlines before it could apply a forwarded one.
    async fn clear_checkpoints(&self, term: Term, ids: &[i64]) -> Result<(), Error> {
        let cleared = |&id| LeaseCheckpoint {
            id,
            remaining_ttl: 0,
        };
        let checkpoints = ids.iter().map(cleared).collect();
        let request = InternalRaftRequest {
            lease_checkpoint: Some(LeaseCheckpointRequest { checkpoints }),
            ..InternalRaftRequest::default()
        };
        // In a task of its own: a stream whose client does not read is not polled, and would keep the lock from the expiry.
        let leases = Arc::clone(&self.0.links.leases);
        let after_checkpoints = tokio::spawn(async move {
            let _checkpointing = leases.checkpointing.lock().await;
            Instant::now()
        });
        let proposed = after_checkpoints.await.map_err(|_| Error::Stopped)?;
        let applied = self.propose_in_term(term, request);
        match self.while_led_by(self.0.member_id, applied).await {
            None | Some(Err(Error::Dropped)) => return Err(Error::NotPrimary),
            Some(outcome) => outcome?,
        };
        for id in ids {
            self.0.links.leases.checkpoint_cleared(*id, proposed);
        }
        Ok(())
    }
}
