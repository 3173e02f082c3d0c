//! `grpc.health.v1.Health`. The whole server, named by the empty string, is serving from its start. It stops serving
//! during a defragmentation only if configured so.

use ferrite_proto::grpc_health_v1::health_check_response::ServingStatus;
use ferrite_proto::grpc_health_v1::health_server::Health;
use ferrite_proto::grpc_health_v1::{
    HealthCheckRequest, HealthCheckResponse, HealthListRequest, HealthListResponse,
};
use tonic::{Request, Response, Status};

use super::leader::LeaderLost;
use super::{HealthStatus, LocalMember, requires_leader};
use crate::grpc::status;

/// Implements `grpc.health.v1.Health`.
#[derive(Clone)]
pub struct HealthService {
    pub(crate) member: LocalMember,
    pub(crate) serving: HealthStatus,
    pub(crate) leader_lost: LeaderLost,
}

#[tonic::async_trait]
impl Health for HealthService {
    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        self.member.admit(request.metadata(), false)?;
        if !request.get_ref().service.is_empty() {
            return Err(Status::not_found("unknown service"));
        }
        Ok(Response::new(HealthCheckResponse {
            status: status_of(*self.serving.subscribe().borrow()),
        }))
    }

    async fn list(
        &self,
        request: Request<HealthListRequest>,
    ) -> Result<Response<HealthListResponse>, Status> {
        self.member.admit(request.metadata(), false)?;
        let status = status_of(*self.serving.subscribe().borrow());
        // Only the whole server has a status.
        let server = (String::new(), HealthCheckResponse { status });
        Ok(Response::new(HealthListResponse {
            statuses: [server].into(),
        }))
    }

    type WatchStream = std::pin::Pin<
        Box<dyn tokio_stream::Stream<Item = Result<HealthCheckResponse, Status>> + Send>,
    >;

    async fn watch(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        self.member.admit_stream(request.metadata(), false)?;
        let known = request.get_ref().service.is_empty();
        let needs_leader = requires_leader(request.metadata());
        let mut leader_lost = self.leader_lost.subscribe();
        let mut serving = self.serving.subscribe();
        let (sender, receiver) = tokio::sync::mpsc::channel(1);
        tokio::spawn(async move {
            loop {
                let status = if known {
                    status_of(*serving.borrow_and_update())
                } else {
                    ServingStatus::ServiceUnknown as i32
                };
                let message = Ok(HealthCheckResponse { status });
                if sender.send(message).await.is_err() {
                    return;
                }
                tokio::select! {
                    changed = serving.changed(), if known => {
                        if changed.is_err() {
                            return;
                        }
                    }
                    () = sender.closed() => return,
                    () = leader_lost.wait(), if needs_leader => {
                        let _gone = sender.send(Err(status::health_ended())).await;
                        return;
                    }
                }
            }
        });
        Ok(Response::new(Box::pin(
            tokio_stream::wrappers::ReceiverStream::new(receiver),
        )))
    }
}

fn status_of(serving: bool) -> i32 {
    let status = if serving {
        ServingStatus::Serving
    } else {
        ServingStatus::NotServing
    };
    status as i32
}
