//! Reports the remaining time of leases, and confirms that this member may act on them as the leader. Followers hold no
//! deadlines, and ask the leader.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use ferrite_peer::{HttpReply, Purpose};
use ferrite_proto::etcdserverpb::LeaseTimeToLiveRequest;
use ferrite_proto::leasepb::{LeaseInternalRequest, LeaseInternalResponse};
use ferrite_proto::{MemberId, Term};
use http::StatusCode;
use prost::Message;

use super::Node;
use super::forward::{Attempts, is_missing_lease};
use crate::channel::failpoint::failpoint_in_call;
use crate::error::Error;
use crate::state::leader_check::LeaderCheck;
use crate::state::leases::{LeaseManager, TimeToLive};

/// HTTP path to which requests for the remaining time are forwarded.
pub const INTERNAL_PATH: &str = "/leases/internal";

fn time_to_live_in(reply: &HttpReply, id: i64) -> Option<TimeToLive> {
    let response = LeaseInternalResponse::decode(reply.body.clone()).ok()?;
    let response = response.lease_time_to_live_response?;
    (response.id == id).then_some(TimeToLive {
        remaining_seconds: response.ttl,
        granted_seconds: response.granted_ttl,
        keys: response.keys,
    })
}

impl Node {
    /// The lease manager of this member.
    pub fn leases(&self) -> &Arc<LeaseManager> {
        &self.0.links.leases
    }

    /// Completes a check with a `round` that a quorum confirms. Returns the term in which this member may act as the leader.
    pub(crate) async fn confirmed_term(
        &self,
        check: LeaderCheck,
        round: impl Future<Output = Result<(), Error>>,
    ) -> Option<Term> {
        let claim = match check {
            LeaderCheck::Refused => return None,
            LeaderCheck::Confirmed(term) => return Some(term),
            LeaderCheck::NeedsQuorum(claim) => claim,
        };
        let mut leader = self.status().watch_leader();
        tokio::select! {
            read = round => read.ok().and_then(|()| claim.after_read(self.status())),
            _ = leader.wait_for(|id| *id != self.0.member_id) => None,
        }
    }

    /// The remaining time of a lease as the leader knows it; `None` if the lease does not exist.
    ///
    /// # Errors
    /// [`Error::NoLeader`], [`Error::Timeout`], [`Error::AppliedIndexTimeout`], [`Error::Stopped`].
    pub async fn lease_time_to_live(
        &self,
        id: i64,
        keys: bool,
    ) -> Result<Option<TimeToLive>, Error> {
        let mut attempts = Attempts::new(self, INTERNAL_PATH);
        loop {
            let leader = attempts.next_leader().await?;
            let attempt = self.time_to_live_from(leader, LeaseTimeToLiveRequest { id, keys });
            if let Some(Some(answer)) = attempts.run(leader, attempt).await {
                return answer;
            }
        }
    }

    /// Asks the leader once. Returns `None` if it was not reached or cannot answer yet.
    async fn time_to_live_from(
        &self,
        leader: MemberId,
        request: LeaseTimeToLiveRequest,
    ) -> Option<Result<Option<TimeToLive>, Error>> {
        let LeaseTimeToLiveRequest { id, keys } = request;
        if leader == self.0.member_id {
            if !self.status().is_leader() {
                return None;
            }
            let answer = self.local_lease_time_to_live(id, keys).await;
            return (answer != Err(Error::LeaderChanged)).then_some(answer);
        }
        let request = LeaseInternalRequest {
            lease_time_to_live_request: Some(request),
        };
        let body = Bytes::from(request.encode_to_vec());
        let parse = move |reply: &HttpReply| match reply.status {
            StatusCode::OK => time_to_live_in(reply, id).map(|found| Some(Ok(Some(found)))),
            // The leader is behind.
            StatusCode::REQUEST_TIMEOUT => Some(None),
            _ => is_missing_lease(reply).then_some(Some(Ok(None))),
        };
        let answer = self.forward(leader, Purpose::Other, INTERNAL_PATH, body, None, parse);
        answer.await.ok().flatten()
    }

    /// The remaining time of a lease after a linearizable read. Only the leader knows it.
    ///
    /// # Errors
    /// [`Error::LeaderChanged`] when this member does not lead; [`Error::AppliedIndexTimeout`], [`Error::Timeout`],
    /// [`Error::Stopped`].
    pub async fn local_lease_time_to_live(
        &self,
        id: i64,
        keys: bool,
    ) -> Result<Option<TimeToLive>, Error> {
        self.read_leases().await?;
        failpoint_in_call("beforeLookupWhenLeaseTimeToLive").await;
        self.leases().time_to_live(id, keys, Instant::now())
    }
}
