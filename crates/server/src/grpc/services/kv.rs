//! `etcdserverpb.KV`.

use std::time::{Duration, Instant};

use ferrite_apply::Response as Applied;
use ferrite_auth::Checker;
use ferrite_metrics::Operation;
use ferrite_mvcc::kv;
use ferrite_node::slow;
use ferrite_proto::etcdserverpb::kv_server::Kv;
use ferrite_proto::etcdserverpb::response_op::Response as OpResponse;
use ferrite_proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse,
    InternalRaftRequest, PutRequest, PutResponse, RangeRequest, RangeResponse, TxnRequest,
    TxnResponse,
};
use ferrite_proto::loggable;
use prost::Message as _;
use tonic::{Request, Response, Status};

use super::access::ReadPermission;
use super::large_range::EncodedPairs;
use super::range_stream::RangeChunks;
use super::{
    Context, is_compressed, large_range, paged_range, requires_leader, sized_response,
    unexpected_response,
};
use crate::grpc::credentials::Caller;
use crate::grpc::status;
use crate::telemetry::metrics::ReadTimer;
use crate::telemetry::slow_requests::LoggedCall;

/// Implements `etcdserverpb.KV`.
#[derive(Clone)]
pub struct KvService(pub Context);

impl KvService {
    async fn linearizable(&self) -> Result<(), Status> {
        self.0
            .node
            .linearizable()
            .await
            .map_err(|error| status::status(&error))
    }

    /// Waits until this member may serve a range, and checks permission to read it.
    async fn begin_range(
        &self,
        caller: &Caller,
        request: &RangeRequest,
    ) -> Result<ReadPermission, Status> {
        if !request.serializable {
            self.linearizable().await?;
        }
        self.0
            .authorize_read(caller, |state, auth_info| {
                state.is_range_permitted(auth_info, &request.key, &request.range_end)
            })
            .await
    }

    /// Reads a range. With `encoded`, the first pairs of a large range go there instead of into the response.
    pub(super) async fn answer_range(
        &self,
        request: Request<RangeRequest>,
        mut encoded: Option<&mut EncodedPairs>,
    ) -> Result<RangeResponse, Status> {
        self.0.require_capability()?;
        self.0
            .admit(request.metadata(), request.get_ref().serializable)?;
        let caller = Caller::of(&request);
        let request = request.into_inner();
        kv::check_range(&request).map_err(|error| status::request(&error))?;
        let reading = ReadTimer::begin(&self.0.node, Operation::Range);
        let found = self.find(&caller, &request, encoded.as_deref_mut()).await;
        let took = reading.end(found.is_ok());
        self.warn_if_slow(took, &found, "read-only range ", || {
            let found = found.as_ref().ok().map(|found| {
                let first = encoded.as_deref();
                let count = first.map_or(0, EncodedPairs::count) + found.kvs.len();
                let size = first.map_or(0, EncodedPairs::bytes) + found.encoded_len();
                format!("range_response_count:{count} size:{size}")
            });
            (loggable::range(&request), found.unwrap_or_default())
        });
        let mut response = found?;
        response.header = self.0.complete_header(response.header);
        Ok(response)
    }

    async fn find(
        &self,
        caller: &Caller,
        request: &RangeRequest,
        encoded: Option<&mut EncodedPairs>,
    ) -> Result<RangeResponse, Status> {
        let node = &self.0.node;
        let permission = self.begin_range(caller, request).await?;
        let started = Instant::now();
        let found = paged_range::range(node.store(), request, caller.deadline(), encoded).await;
        let metrics = node.metrics();
        metrics.observe_range(found.is_ok(), started.elapsed());
        permission.still_holds(&self.0)?;
        found
    }

    /// Executes a read-only transaction.
    async fn find_txn(&self, caller: &Caller, request: &TxnRequest) -> Result<TxnResponse, Status> {
        if !kv::is_txn_serializable(request) {
            self.linearizable().await?;
        }
        let reading = ReadTimer::begin(&self.0.node, Operation::ReadonlyTxn);
        let permission = self.0.authorize_read(caller, |state, auth_info| {
            Checker::new(state, auth_info, |_| None).txn(request)
        });
        let permission = permission.await?;
        let found = paged_range::txn(self.0.node.store(), request).await;
        permission.still_holds(&self.0)?;
        let found = found?;
        reading.end(true);
        Ok(found)
    }

    /// Logs a read that took too long. `words` describes the request and the response.
    fn warn_if_slow<T>(
        &self,
        took: Duration,
        outcome: &Result<T, Status>,
        prefix: &str,
        words: impl FnOnce() -> (String, String),
    ) {
        let limit = self.0.node.config().warn_apply;
        if took > limit {
            let (request, response) = words();
            let error = outcome.as_ref().err().map(Status::message);
            let error = error.as_ref().map(|error| error as &dyn std::fmt::Display);
            slow::warn((took, limit), prefix, &request, &response, error);
        }
    }

    async fn answer_put(
        &self,
        request: Request<PutRequest>,
    ) -> Result<Response<PutResponse>, Status> {
        self.0.require_capability()?;
        self.0.admit(request.metadata(), false)?;
        let caller = Caller::of(&request);
        let request = request.into_inner();
        self.0.check_quota(kv::put_cost(&request))?;
        kv::check_put(&request).map_err(|error| status::request(&error))?;
        let request = InternalRaftRequest {
            put: Some(request),
            ..InternalRaftRequest::default()
        };
        let applied = self.0.propose(&caller, request).await?;
        let Applied::Put(mut response) = applied else {
            return Err(unexpected_response());
        };
        response.header = self.0.complete_header(response.header);
        Ok(Response::new(response))
    }

    async fn answer_delete_range(
        &self,
        request: Request<DeleteRangeRequest>,
    ) -> Result<Response<DeleteRangeResponse>, Status> {
        self.0.require_capability()?;
        self.0.admit(request.metadata(), false)?;
        let caller = Caller::of(&request);
        let request = request.into_inner();
        kv::check_delete(&request).map_err(|error| status::request(&error))?;
        let request = InternalRaftRequest {
            delete_range: Some(request),
            ..InternalRaftRequest::default()
        };
        let applied = self.0.propose(&caller, request).await?;
        let Applied::DeleteRange(mut response) = applied else {
            return Err(unexpected_response());
        };
        response.header = self.0.complete_header(response.header);
        Ok(Response::new(response))
    }

    async fn answer_txn(
        &self,
        request: Request<TxnRequest>,
    ) -> Result<Response<TxnResponse>, Status> {
        self.0.require_capability()?;
        self.0.admit(request.metadata(), false)?;
        let caller = Caller::of(&request);
        let compressed = is_compressed(request.metadata());
        let request = request.into_inner();
        self.0.check_quota(kv::txn_cost(&request))?;
        kv::check_txn(&request, self.0.node.config().max_txn_ops)
            .map_err(|error| status::request(&error))?;
        let mut response = if kv::is_txn_readonly(&request) {
            let started = Instant::now();
            let found = self.find_txn(&caller, &request).await;
            self.warn_if_slow(started.elapsed(), &found, "read-only txn ", || {
                let found = found.as_ref().ok().map(txn_summary);
                (loggable::txn(&request), found.unwrap_or_default())
            });
            found?
        } else {
            let request = InternalRaftRequest {
                txn: Some(request),
                ..InternalRaftRequest::default()
            };
            match self.0.propose(&caller, request).await? {
                Applied::Txn(response) => response,
                _ => return Err(unexpected_response()),
            }
        };
        response.header = self.0.complete_header(response.header);
        debug_assert!(response.responses.iter().all(|op| !matches!(
            &op.response,
            Some(OpResponse::ResponsePut(put)) if put.header.is_none()
        )));
        Ok(sized_response(response, compressed))
    }
}

/// Describes how many keys each range of a transaction returned.
fn txn_summary(found: &TxnResponse) -> String {
    let counts: Vec<String> = (found.responses.iter())
        .filter_map(|op| match &op.response {
            Some(OpResponse::ResponseRange(range)) => {
                Some(format!("range_response_count:{}", range.kvs.len()))
            }
            _ => None,
        })
        .collect();
    format!(
        "responses:<{}> size:{}",
        counts.join(" "),
        found.encoded_len()
    )
}

#[tonic::async_trait]
impl Kv for KvService {
    async fn range(
        &self,
        request: Request<RangeRequest>,
    ) -> Result<Response<RangeResponse>, Status> {
        let call = LoggedCall::begin(self.0.warn_unary, &request);
        let compressed = is_compressed(request.metadata());
        let mut first = EncodedPairs::default();
        // The gRPC library compresses only a whole message.
        let encoded = (!compressed).then_some(&mut first);
        let answer = self.answer_range(request, encoded).await;
        call.end_in_parts(answer.as_ref().ok(), first.bytes());
        large_range::response(first, answer?, compressed)
    }

    type RangeStreamStream = RangeChunks;

    async fn range_stream(
        &self,
        request: Request<RangeRequest>,
    ) -> Result<Response<Self::RangeStreamStream>, Status> {
        self.0.require_capability()?;
        self.0.admit_stream(request.metadata(), false)?;
        let leader_lost = requires_leader(request.metadata()).then(|| {
            let mut lost = self.0.leader_lost.subscribe();
            Box::pin(async move { lost.wait().await }) as _
        });
        let caller = Caller::of(&request);
        let request = request.into_inner();
        kv::check_range_stream(&request).map_err(|error| status::request(&error))?;
        let permission = self.begin_range(&caller, &request).await?;
        Ok(Response::new(RangeChunks::new(
            self.0.clone(),
            request,
            permission,
            leader_lost,
        )))
    }

    async fn put(&self, request: Request<PutRequest>) -> Result<Response<PutResponse>, Status> {
        let call = LoggedCall::begin(self.0.warn_unary, &request);
        let answer = self.answer_put(request).await;
        call.end(&answer);
        answer
    }

    async fn delete_range(
        &self,
        request: Request<DeleteRangeRequest>,
    ) -> Result<Response<DeleteRangeResponse>, Status> {
        let call = LoggedCall::begin(self.0.warn_unary, &request);
        let answer = self.answer_delete_range(request).await;
        call.end(&answer);
        answer
    }

    async fn txn(&self, request: Request<TxnRequest>) -> Result<Response<TxnResponse>, Status> {
        let call = LoggedCall::begin(self.0.warn_unary, &request);
        let answer = self.answer_txn(request).await;
        call.end(&answer);
        answer
    }

    async fn compact(
        &self,
        request: Request<CompactionRequest>,
    ) -> Result<Response<CompactionResponse>, Status> {
        self.0.require_capability()?;
        self.0.admit(request.metadata(), false)?;
        let caller = Caller::of(&request);
        self.0.require_admin(&caller).await?;
        let request = InternalRaftRequest {
            compaction: Some(request.into_inner()),
            ..InternalRaftRequest::default()
        };
        let applied = self.0.propose(&caller, request).await?;
        let Applied::Compaction(mut response, _) = applied else {
            return Err(unexpected_response());
        };
        response.header = self.0.complete_header(response.header);
        Ok(Response::new(response))
    }
}
