//! `v3lockpb.Lock`: a named lock that one lease holds at a time.
//!
//! The lock alone does not fence off a former holder: a client that is paused until its lease expires still believes
//! that it holds the lock. The response therefore contains the key, whose create revision a transaction can compare.

use bytes::Bytes;
use ferrite_proto::etcdserverpb::request_op::Request as Op;
use ferrite_proto::etcdserverpb::{RangeRequest, RequestOp, TxnRequest};
use ferrite_proto::v3lockpb::lock_server::Lock;
use ferrite_proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use tonic::{Request, Response, Status};

use super::internal_client::{Disconnect, InternalClient, run_to_completion};
use super::kv::KvService;
use super::lease::LeaseService;
use super::{LocalMember, lock_queue, unexpected_response};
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
    let lease = client.session_lease(request.lease).await?;
    let prefix = lock_queue::prefix(&request.name);
    let key = lock_queue::key(&prefix, lease);
    let holder = RequestOp {
        request: Some(Op::RequestRange(lock_queue::holder(&prefix))),
    };
    let entered = client
        .txn(TxnRequest {
            compare: vec![lock_queue::compare_create_revision(key.clone(), 0)],
            success: vec![
                lock_queue::put(key.clone(), Bytes::new(), lease),
                holder.clone(),
            ],
            failure: vec![lock_queue::get(key.clone()), holder],
        })
        .await?;
    let own_revision = if entered.succeeded {
        entered.header.map(|header| header.revision)
    } else {
        lock_queue::range_response(&entered, 0)
            .and_then(|own| own.kvs.first())
            .map(|own| own.create_revision)
    };
    let (Some(own_revision), Some(holder)) =
        (own_revision, lock_queue::range_response(&entered, 1))
    else {
        return Err(unexpected_response());
    };
    if holder
        .kvs
        .first()
        .is_none_or(|holder| holder.create_revision == own_revision)
    {
        return Ok(LockResponse {
            header: entered.header,
            key,
        });
    }
    let waited = async {
        lock_queue::wait_for_turn(&client, &prefix, own_revision).await?;
        let own = RangeRequest {
            key: key.clone(),
            ..RangeRequest::default()
        };
        client.range_with_retry(own).await
    };
    let waited = tokio::select! {
        waited = waited => waited,
        () = gone.wait() => Err(status::canceled()),
    };
    match waited {
        Ok(own) if own.kvs.is_empty() => Err(status::lock_session_expired()),
        Ok(own) => Ok(LockResponse {
            header: own.header,
            key,
        }),
        Err(status) => {
            // If this fails, the key is deleted when its lease expires.
            let _left = client.delete(key).await;
            Err(status)
        }
    }
}
