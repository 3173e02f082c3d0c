//! `v3lockpb.Lock`: a named lock that one lease holds at a time.
//!
//! The lock alone does not fence off a former holder: a client that is paused until its lease expires still believes
//! that it holds the lock. The response therefore contains the key, whose create revision a transaction can compare.

use bytes::Bytes;
use ferrite_proto::v3lockpb::lock_server::Lock;
use ferrite_proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use tonic::{Request, Response, Status};

use super::internal_client::{Disconnect, InternalClient, run_to_completion};
use super::kv::KvService;
use super::lease::LeaseService;
use super::{LocalMember, lock_queue};
use crate::grpc::status;

/// Implements `v3lockpb.Lock`.
#[derive(Clone)]
pub struct LockService {
    pub(crate) member: LocalMember,
    pub(crate) kv: KvService,
    pub(crate) lease: LeaseService,
}

#[tonic::async_trait]
impl Lock for LockService {
    async fn lock(&self, request: Request<LockRequest>) -> Result<Response<LockResponse>, Status> {
        self.member.require_capability()?;
        self.member.admit(request.metadata(), false)?;
        let client = InternalClient::of(&self.kv, &self.lease, &request);
        let request = request.into_inner();
        run_to_completion(|gone| lock(client, request, gone))
            .await
            .map(Response::new)
    }

    async fn unlock(
        &self,
        request: Request<UnlockRequest>,
    ) -> Result<Response<UnlockResponse>, Status> {
        self.member.require_capability()?;
        self.member.admit(request.metadata(), false)?;
        let client = InternalClient::of(&self.kv, &self.lease, &request);
        let deleted = client.delete(request.into_inner().key).await?;
        Ok(Response::new(UnlockResponse {
            header: deleted.header,
        }))
    }
}

async fn lock(
    client: InternalClient,
    request: LockRequest,
    mut gone: Disconnect,
) -> Result<LockResponse, Status> {
    let prefix = lock_queue::prefix(&request.name);
    let entered =
        lock_queue::enter(&client, &mut gone, &prefix, request.lease, Bytes::new()).await?;
    let (contender, mut header) = (&entered.contender, entered.header);
    if !entered.is_holder {
        let waited = Box::pin(contender.wait_until_first(&client, &prefix, 0));
        let confirmed = entered
            .or_leave(&client, &mut gone, &prefix, waited)
            .await?;
        header = Some(confirmed.ok_or_else(status::lock_session_expired)?);
    }
    Ok(LockResponse {
        header,
        key: entered.contender.key,
    })
}
