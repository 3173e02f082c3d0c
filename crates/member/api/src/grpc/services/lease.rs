//! `etcdserverpb.Lease`.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;

use ferrite_apply::Response as Applied;
use ferrite_http2::next_turn;
use ferrite_mvcc::kv::LEASE_GRANT_COST;
use ferrite_node::handle::renewals::{RENEWALS_MAX, Renewal};
use ferrite_proto::etcdserverpb::lease_server::Lease;
use ferrite_proto::etcdserverpb::{
    InternalRaftRequest, LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest,
    LeaseKeepAliveResponse, LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest,
    LeaseRevokeResponse, LeaseStatus, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
    ResponseHeader,
};
use futures_util::FutureExt as _;
use futures_util::stream::{self, Stream, StreamExt};
use tokio::sync::Semaphore;
use tonic::{Request, Response, Status, Streaming};

use super::access::LeaseChecker;
use super::leader::LeaderLost;
use super::response_stream::{ResponseSender, ResponseStream};
use super::{CallBudget, LocalMember, is_failure, requires_leader, traced, unexpected_response};
use crate::grpc::credentials::Caller;
use crate::grpc::status;
use crate::net::memory::LARGE_BYTES;
use ferrite_telemetry::spans::{SpanContext, number, within};

/// Most renewals of one stream that are in flight; further requests stay unread. They carry 100,000 renewals a second over a round trip
/// of 80 ms.
const IN_FLIGHT_MAX: usize = 32 * RENEWALS_MAX;
/// Most groups that are being renewed. Those that only wait for their turn to be answered do not count, so that the renewals behind one
/// that waits go on extending their leases.
const GROUPS_MAX: usize = 512;

/// Renewals of one stream that have arrived together.
struct Group {
    renewals: Vec<Renewal>,
    /// Set if the stream ends after the responses to this group.
    end: Option<Result<(), Status>>,
}

/// Implements `etcdserverpb.Lease`.
#[derive(Clone)]
pub struct LeaseService {
    pub(crate) member: LocalMember,
    pub(crate) leader_lost: LeaderLost,
}

impl LeaseService {
    async fn grant(
        &self,
        request: Request<LeaseGrantRequest>,
    ) -> Result<Response<LeaseGrantResponse>, Status> {
        self.member.require_capability()?;
        self.member.admit(request.metadata(), false)?;
        self.member.check_quota(LEASE_GRANT_COST)?;
        let caller = Caller::of(&request);
        self.member.refresh_rights().await?;
        self.member.require_existing_user(&caller).await?;
        let request = request.into_inner();
        caller.record().audit(|entry| {
            entry.id("lease", request.id.cast_unsigned());
            entry.literal("ttl", request.ttl);
        });
        let request = InternalRaftRequest {
            lease_grant: Some(request),
            ..InternalRaftRequest::default()
        };
        let applied = self.member.propose(&caller, request).await?;
        let Applied::LeaseGrant(mut response) = applied else {
            return Err(unexpected_response());
        };
        response.header = self.member.complete_header(response.header);
        Ok(Response::new(response))
    }

    async fn revoke(
        &self,
        request: Request<LeaseRevokeRequest>,
    ) -> Result<Response<LeaseRevokeResponse>, Status> {
        self.member.require_capability()?;
        self.member.admit(request.metadata(), false)?;
        let caller = Caller::of(&request);
        let (id, leases) = (request.get_ref().id, self.member.node.leases());
        caller
            .record()
            .audit(|entry| entry.revocation(id, leases.keys(id).unwrap_or_default()));
        self.member.refresh_rights().await?;
        self.member.require_existing_user(&caller).await?;
        let request = InternalRaftRequest {
            lease_revoke: Some(request.into_inner()),
            ..InternalRaftRequest::default()
        };
        let applied = self.member.propose(&caller, request).await?;
        let Applied::LeaseRevoke(mut response, _) = applied else {
            return Err(unexpected_response());
        };
        response.header = self.member.complete_header(response.header);
        Ok(Response::new(response))
    }

    /// Checks permission on this member, because a renewal forwarded to the leader carries no user.
    async fn authorize_renewal(&self, caller: &Caller, id: i64) -> Result<(), Status> {
        // A renewal waits for no entry, because its lease could expire meanwhile. A lease that is unknown here passes, as at a follower of etcd.
        let node = &self.member.node;
        if !node.auth().enabled() {
            return Ok(());
        }
        let permission = self
            .member
            .authorize_leases(caller, |checker| checker.lease(id));
        permission.await?.still_holds(&self.member)
    }

    /// Checks the keys of an answer. The leader may know more of them than this member did before it asked.
    async fn authorize_keys(&self, caller: &Caller, keys: &[bytes::Bytes]) -> Result<(), Status> {
        let judged = self.member.authorize_read(caller, |state, who| {
            if state.is_admin_permitted(who).is_ok() {
                return Ok(());
            }
            (keys.iter()).try_for_each(|key| state.is_range_permitted(who, key, &[]))
        });
        // The keys were read before the check.
        judged.await.map(|_right| ())
    }

    /// Waits for a request, and takes it with those that have arrived behind it. Stops at the first that is not permitted.
    async fn read_group(
        &self,
        requests: &mut Streaming<LeaseKeepAliveRequest>,
        caller: &Caller,
    ) -> Group {
        let mut renewals = Vec::new();
        let mut end = poll_fn(|cx| {
            while renewals.len() < RENEWALS_MAX {
                match Pin::new(&mut *requests).poll_next(cx) {
                    Poll::Ready(Some(Ok(request))) => renewals.push(Renewal::new(request.id)),
                    Poll::Ready(ended) => return Poll::Ready(Some(ended.transpose().map(drop))),
                    Poll::Pending if renewals.is_empty() => return Poll::Pending,
                    Poll::Pending => break,
                }
            }
            Poll::Ready(None)
        })
        .await;
        if matches!(&end, Some(Err(status)) if is_failure(status)) {
            let metrics = self.member.node.metrics();
            metrics.stream_failed("receive", "lease-keepalive");
        }
        if renewals.len() == RENEWALS_MAX {
            // A client may send thousands at once. Other calls on the thread get a turn.
            next_turn().await;
        }
        // Renewals would keep the connection busy, and so delay a stop while other clients cannot renew at all.
        if self.member.node.watch_hub().is_closed() && end.is_none() {
            end = Some(Err(status::status(&ferrite_node::Error::Stopped)));
        }
        let mut permitted = 0;
        for Renewal { id, .. } in &renewals {
            if let Err(refused) = self.authorize_renewal(caller, *id).await {
                let record = caller.record();
                record.audit(|entry| entry.id("lease", id.cast_unsigned()));
                record.audit_result(Some(&refused));
                end = Some(Err(refused));
                break;
            }
            permitted += 1;
        }
        renewals.truncate(permitted);
        Group { renewals, end }
    }

    /// Renews the leases of a group. Returns it with the header of its responses.
    async fn renew_group(
        &self,
        mut group: Group,
        span: Option<&SpanContext>,
    ) -> (ResponseHeader, Group) {
        // Read the revision before the renewals, so that the leases still existed at it.
        let header = self.member.header_now();
        let child =
            |renewal: &Renewal| Some(span?.child("lease_renew", vec![number("id", renewal.id)]));
        let _spans: Vec<_> = group.renewals.iter().filter_map(child).collect();
        if let Err(error) = self.member.node.renew_leases(&mut group.renewals).await {
            group.end = Some(Err(status::status(&error)));
        }
        (header, group)
    }

    /// Answers renewals in order until the client closes its side of the stream.
    async fn serve_keep_alives(
        &self,
        requests: Streaming<LeaseKeepAliveRequest>,
        mut responses: ResponseSender<LeaseKeepAliveResponse>,
        caller: &Caller,
        span: Option<&SpanContext>,
    ) -> Result<(), Status> {
        let [room, running] = &[IN_FLIGHT_MAX, GROUPS_MAX].map(|max| Arc::new(Semaphore::new(max)));
        let groups = stream::unfold(Some(requests), |requests| async move {
            let mut requests = requests?;
            let turn = Arc::clone(running).acquire_owned().await;
            let group = self.read_group(&mut requests, caller).await;
            let permit = Arc::clone(room)
                .acquire_many_owned(group.renewals.len() as u32)
                .await;
            let rest = group.end.is_none().then_some(requests);
            Some(((group, turn, permit), rest))
        });
        // Without the box the compiler cannot prove that the future of the call may move between threads.
        let renewed = groups.boxed().map(|(group, turn, permit)| {
            self.renew_group(group, span).map(|done| {
                drop(turn);
                (done, permit)
            })
        });
        let mut renewed = pin!(renewed.buffered(IN_FLIGHT_MAX));
        while let Some(((header, Group { renewals, end }), _permit)) = renewed.next().await {
            for Renewal { id, ttl } in renewals {
                let (header, Some(ttl)) = (Some(header), ttl) else {
                    break;
                };
                responses
                    .send(LeaseKeepAliveResponse { header, id, ttl })
                    .await;
            }
            if let Some(end) = end {
                return end;
            }
        }
        Ok(())
    }
}

/// Returns an ID for a client that names none. It is always positive; clients may choose any ID.
fn chosen_id(mut next: impl FnMut() -> u64) -> i64 {
    loop {
        let id = (next() & (u64::MAX >> 1)).cast_signed();
        if id != 0 {
            return id;
        }
    }
}

#[tonic::async_trait]
impl Lease for LeaseService {
    async fn lease_grant(
        &self,
        mut request: Request<LeaseGrantRequest>,
    ) -> Result<Response<LeaseGrantResponse>, Status> {
        // Choose the ID first, because the span contains it.
        if request.get_ref().id == 0 {
            request.get_mut().id = chosen_id(|| self.member.node.next_id());
        }
        within(traced::lease_grant(&request), pin!(self.grant(request))).await
    }

    async fn lease_revoke(
        &self,
        request: Request<LeaseRevokeRequest>,
    ) -> Result<Response<LeaseRevokeResponse>, Status> {
        within(traced::lease_revoke(&request), pin!(self.revoke(request))).await
    }

    type LeaseKeepAliveStream = ResponseStream<LeaseKeepAliveResponse>;

    /// Sends one response per request, in order. The stream ends with an error or when the client ends it.
    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<LeaseKeepAliveRequest>>,
    ) -> Result<Response<Self::LeaseKeepAliveStream>, Status> {
        self.member.require_capability()?;
        self.member.admit_stream(request.metadata(), false)?;
        let needs_leader = requires_leader(request.metadata());
        let caller = Caller::of(&request);
        self.member
            .check_stream_token(request.metadata(), &caller)
            .await?;
        let span = request.extensions().get::<SpanContext>().cloned();
        let requests = request.into_inner();
        let service = self.clone();
        let mut leader_lost = self.leader_lost.subscribe();
        Ok(Response::new(ResponseStream::new(|responses| async move {
            tokio::select! {
                ended = service.serve_keep_alives(requests, responses, &caller, span.as_ref()) => ended,
                () = leader_lost.wait(), if needs_leader => Err(status::no_leader()),
            }
        })))
    }

    async fn lease_time_to_live(
        &self,
        request: Request<LeaseTimeToLiveRequest>,
    ) -> Result<Response<LeaseTimeToLiveResponse>, Status> {
        self.member.require_capability()?;
        self.member.admit(request.metadata(), false)?;
        let caller = Caller::of(&request);
        let LeaseTimeToLiveRequest { id, keys } = *request.get_ref();
        let mut _copies = None;
        if keys {
            let budget = CallBudget::of(&request);
            budget.wait_for_turn().await;
            let bytes = self.member.node.leases().memory_of_keys(id);
            if bytes > LARGE_BYTES {
                budget.wait_for_room_to_read(bytes).await;
            }
            _copies = budget.keep_for_work(bytes);
        }
        // Any authenticated user may read a lease's TTL; listing its keys needs read permission on each.
        let check = |checker: &LeaseChecker<'_>| if keys { checker.lease_keys(id) } else { Ok(()) };
        let permission = self.member.authorize_leases(&caller, check).await?;
        let found = self.member.node.lease_time_to_live(id, keys).await;
        if keys && found.is_ok() {
            permission.still_holds(&self.member)?;
        }
        let found = found.map_err(|error| status::status(&error))?;
        let mut response = LeaseTimeToLiveResponse {
            header: Some(self.member.header_now()),
            id,
            ttl: -1,
            ..LeaseTimeToLiveResponse::default()
        };
        if let Some(found) = found {
            if keys {
                self.authorize_keys(&caller, &found.keys).await?;
            }
            response.ttl = found.remaining_seconds;
            response.granted_ttl = found.granted_seconds;
            response.keys = found.keys;
        }
        Ok(Response::new(response))
    }

    async fn lease_leases(
        &self,
        request: Request<LeaseLeasesRequest>,
    ) -> Result<Response<LeaseLeasesResponse>, Status> {
        self.member.require_capability()?;
        self.member.admit(request.metadata(), false)?;
        CallBudget::of(&request).wait_for_turn().await;
        let node = &self.member.node;
        let read = node.linearizable().await;
        read.map_err(|error| status::status(&error))?;
        let leases = node.leases().ids();
        let check =
            |checker: &LeaseChecker<'_>| leases.iter().try_for_each(|id| checker.lease_keys(*id));
        let caller = Caller::of(&request);
        let permission = self.member.authorize_leases(&caller, check);
        permission.await?.still_holds(&self.member)?;
        Ok(Response::new(LeaseLeasesResponse {
            header: Some(self.member.header_now()),
            leases: leases.into_iter().map(|id| LeaseStatus { id }).collect(),
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::chosen_id;

    #[test]
    fn generated_lease_ids_are_positive() {
        let mut drawn = [0, 1 << 63, (1 << 63) + 7, 9].into_iter();
        assert_eq!(chosen_id(|| drawn.next().unwrap_or(1)), 7);
        assert_eq!(chosen_id(|| drawn.next().unwrap_or(1)), 9);
    }
}
