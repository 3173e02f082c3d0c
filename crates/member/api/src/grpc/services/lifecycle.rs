//! `ferritepb.Lifecycle`: checks who gives an order. The node validates it, and forwards it to the leader.

use ferrite_lifecycle::orders::Order;
use ferrite_proto::MemberId;
use ferrite_proto::ferritepb::lifecycle_server::Lifecycle;
use ferrite_proto::ferritepb::{AdmitRequest, LeaveRequest, OrderResponse, ResizeRequest};
use ferrite_supervisor::orders::{OrderError, give};
use tonic::{Request, Response, Status};

use super::LocalMember;
use crate::grpc::credentials::Caller;

type Answer = Result<Response<OrderResponse>, Status>;

/// Implements `ferritepb.Lifecycle`.
#[derive(Clone)]
pub struct LifecycleService {
    pub(crate) member: LocalMember,
}

impl LifecycleService {
    async fn execute(&self, request: Request<Order>) -> Answer {
        let caller = Caller::of(&request);
        caller.record().audit(|entry| match request.get_ref() {
            Order::Resize(voters) => entry.literal("voters", voters),
            Order::Leave(member) | Order::Admit(member) => entry.text("name", member),
        });
        self.member.admit(request.metadata(), true)?;
        self.member.require_admin(&caller).await?;
        let done = give(
            &self.member.supervisor,
            &self.member.node,
            request.into_inner(),
        )
        .await;
        let done = done.map_err(|error| match error {
            OrderError::Refused(why) => Status::failed_precondition(why),
            OrderError::Unavailable(why) => Status::unavailable(why),
        })?;
        if done.member_id != MemberId::NONE {
            caller
                .record()
                .audit(|entry| entry.id("member", done.member_id.0));
        }
        let count = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
        Ok(Response::new(OrderResponse {
            header: Some(self.member.header(0)),
            member_id: done.member_id.0,
            voters: count(done.voters),
            size: done.size.map_or(0, count),
        }))
    }
}

#[tonic::async_trait]
impl Lifecycle for LifecycleService {
    async fn resize(&self, request: Request<ResizeRequest>) -> Answer {
        self.execute(request.map(|it| Order::Resize(it.voters as usize)))
            .await
    }

    async fn leave(&self, request: Request<LeaveRequest>) -> Answer {
        self.execute(request.map(|it| Order::Leave(it.member)))
            .await
    }

    async fn admit(&self, request: Request<AdmitRequest>) -> Answer {
        self.execute(request.map(|it| Order::Admit(it.member)))
            .await
    }
}
