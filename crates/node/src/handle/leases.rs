//! Renews leases and reports their remaining time. Followers hold no deadlines, and forward these requests to the leader's peer URLs.

use std::future::Future;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use ferrite_apply::ApplyError;
use ferrite_peer::{FetchError, HttpClient, HttpReply};
use ferrite_proto::etcdserverpb::{
    InternalRaftRequest, LeaseCheckpoint, LeaseCheckpointRequest, LeaseKeepAliveRequest,
    LeaseKeepAliveResponse, LeaseTimeToLiveRequest,
};
use ferrite_proto::leasepb::{LeaseInternalRequest, LeaseInternalResponse};
use http::{Method, StatusCode};
use prost::Message;

use super::Node;
use crate::channel::failpoint::failpoint_in_call;
use crate::error::Error;
use crate::state::leader_check::LeaderCheck;
use crate::state::leases::{LeaseManager, RenewalOutcome};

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
        &self.0.links.leases
    }

    /// Whether this member may answer lease requests as the leader.
    async fn confirms_leadership(&self) -> bool {
        let check = LeaderCheck::for_renewal(self.status(), Instant::now(), self.0.config.tick);
        self.confirmed_term(check).await.is_some()
    }

    /// Completes a check. Returns the term in which this member may act as the leader.
    pub(crate) async fn confirmed_term(&self, check: LeaderCheck) -> Option<u64> {
        let claim = match check {
            LeaderCheck::Refused => return None,
            LeaderCheck::Confirmed(term) => return Some(term),
            LeaderCheck::NeedsQuorum(claim) => claim,
        };
        let mut leader = self.status().watch_leader();
        tokio::select! {
            read = self.linearizable() => read.ok().and_then(|()| claim.after_read(self.status())),
            _ = leader.wait_for(|id| *id != self.0.member_id) => None,
        }
    }

    /// Renews a lease on this member. If the lease has expired, waits until it is revoked or extended.
    async fn renew_locally(&self, id: i64) -> Result<i64, Error> {
        loop {
            match self.0.links.leases.try_renew(id, Instant::now()) {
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
        let leases = &self.0.links.leases;
        if !leases.has_checkpoint(id) {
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
        let proposed = std::time::Instant::now();
        self.propose(request).await?;
        leases.checkpoint_cleared(id, proposed);
        Ok(())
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
                || self.0.links.leases.view.ttl(id).is_none()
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
        let leases = &self.0.links.leases;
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
        let remaining = leases.remaining_seconds(id, Instant::now())?;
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
        let mut stopping = self.0.links.leases.stopping.subscribe();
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
                } else if let Some(member) = self.0.links.published.cluster().member(id) {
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
