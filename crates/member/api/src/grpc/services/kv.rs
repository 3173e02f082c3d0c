//! `etcdserverpb.KV`.

use std::pin::pin;
use std::time::{Duration, Instant};

use bytes::Bytes;
use ferrite_apply::Response as Applied;
use ferrite_auth::Checker;
use ferrite_metrics::Operation;
use ferrite_mvcc::kv;
use ferrite_node::admission::limits::Demand;
use ferrite_node::stage::slow_requests as slow;
use ferrite_proto::etcdserverpb::kv_server::Kv;
use ferrite_proto::etcdserverpb::request_op::Request as Op;
use ferrite_proto::etcdserverpb::response_op::Response as OpResponse;
use ferrite_proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse,
    InternalRaftRequest, PutRequest, PutResponse, RangeRequest, RangeResponse, RangeStreamResponse,
    TxnRequest, TxnResponse,
};
use ferrite_proto::loggable;
use tokio_stream::StreamExt as _;
use tonic::{Request, Response, Status};

use super::access::ReadPermission;
use super::leader::LeaderLost;
use super::partial_response::{PartialResponse, Segmented};
use super::range_stream::RangeChunks;
use super::response_stream::ResponseStream;
use super::{
    CallBudget, LocalMember, is_compressed, reads, requires_leader, traced, unexpected_response,
};
use crate::grpc::credentials::Caller;
use crate::grpc::own_body::{NoMessages, Outgoing, stream_response};
use crate::grpc::status;
use ferrite_telemetry::audit::Access;
use ferrite_telemetry::call_record::{CallRecord, Stage};
use ferrite_telemetry::metrics::ReadTimer;
use ferrite_telemetry::slow_requests::LoggedRequest;
use ferrite_telemetry::spans::within;

/// Implements `etcdserverpb.KV`.
#[derive(Clone)]
pub struct KvService {
    pub(crate) member: LocalMember,
    pub(crate) leader_lost: LeaderLost,
}

impl KvService {
    async fn linearizable(&self, caller: &Caller) -> Result<(), Status> {
        caller.record().enter(Stage::Quorum);
        self.member
            .node
            .linearizable()
            .await
            .map_err(|error| status::status(&error))?;
        match caller.deadline().is_some_and(|it| it <= Instant::now()) {
            true => Err(status::deadline_exceeded()),
            false => Ok(()),
        }
    }

    /// Waits until this member may serve a range, and checks permission to read it.
    async fn begin_range(
        &self,
        caller: &Caller,
        request: &RangeRequest,
    ) -> Result<ReadPermission, Status> {
        self.member.limit(caller, Demand::Range(request)).await?;
        if !request.serializable {
            self.linearizable(caller).await?;
        }
        self.member
            .authorize_read(caller, |state, auth_info| {
                state.is_range_permitted(auth_info, &request.key, &request.range_end)
            })
            .await
    }

    /// Executes a range.
    pub(super) async fn answer_range(
        &self,
        request: Request<RangeRequest>,
    ) -> Result<PartialResponse<RangeResponse>, Status> {
        let (caller, asked) = (Caller::of(&request), request.get_ref());
        record_access(caller.record(), Access::Range, &asked.key, &asked.range_end);
        self.member.require_capability()?;
        self.member.admit(request.metadata(), asked.serializable)?;
        let budget = CallBudget::of(&request);
        let request = request.into_inner();
        kv::check_range(&request).map_err(|error| status::request(&error))?;
        let reading = ReadTimer::begin(&self.member.node, Operation::Range);
        let found = self.find(&caller, &request, &budget).await;
        let took = reading.end(found.is_ok());
        self.warn_if_slow(took, &found, "read-only range ", || {
            let found = found.as_ref().ok().map(|found| {
                let count = found.message.kvs.len() + found.deferred.count_at(0);
                format!("range_response_count:{count} size:{}", found.size())
            });
            (loggable::range(&request), found.unwrap_or_default())
        });
        let mut response = found?;
        response.message.header = self.member.complete_header(response.message.header);
        let revision = response.message.header.unwrap_or_default().revision;
        caller.record().audit(|entry| entry.set_revision(revision));
        Ok(response)
    }

    async fn find(
        &self,
        caller: &Caller,
        request: &RangeRequest,
        budget: &CallBudget,
    ) -> Result<PartialResponse<RangeResponse>, Status> {
        let node = &self.member.node;
        let permission = self.begin_range(caller, request).await?;
        let started = Instant::now();
        caller.record().enter_at(Stage::Read, started);
        let found = reads::range(node.store(), request, budget, caller.deadline()).await;
        let metrics = node.metrics();
        let ended = Instant::now();
        caller.record().enter_at(Stage::Respond, ended);
        metrics.observe_range(found.is_ok(), ended - started);
        permission.still_holds(&self.member)?;
        found
    }

    /// Checks a request for a stream of chunks, and returns the stream.
    async fn open_range_stream(
        &self,
        request: Request<RangeRequest>,
    ) -> Result<ResponseStream<RangeStreamResponse>, Status> {
        let (caller, asked) = (Caller::of(&request), request.get_ref());
        record_access(caller.record(), Access::Range, &asked.key, &asked.range_end);
        self.member.require_capability()?;
        self.member.admit_stream(request.metadata(), false)?;
        let leader_lost = requires_leader(request.metadata()).then(|| {
            let mut lost = self.leader_lost.subscribe();
            Box::pin(async move { lost.wait().await }) as _
        });
        let budget = CallBudget::of(&request);
        let request = request.into_inner();
        kv::check_range_stream(&request).map_err(|error| status::request(&error))?;
        let permission = self.begin_range(&caller, &request).await?;
        caller.record().enter(Stage::Respond);
        Ok(RangeChunks::stream(
            self.member.clone(),
            request,
            permission,
            leader_lost,
            budget,
        ))
    }

    /// Executes a read-only transaction.
    async fn find_txn(
        &self,
        caller: &Caller,
        request: &TxnRequest,
        budget: &CallBudget,
    ) -> Result<PartialResponse<TxnResponse>, Status> {
        self.member.limit(caller, Demand::Txn(request)).await?;
        if !kv::is_txn_serializable(request) {
            self.linearizable(caller).await?;
        }
        let reading = ReadTimer::begin(&self.member.node, Operation::ReadonlyTxn);
        let permission = self.member.authorize_read(caller, |state, auth_info| {
            Checker::new(state, auth_info, |_| None).txn(request)
        });
        let permission = permission.await?;
        caller.record().enter(Stage::Read);
        let found = reads::txn(self.member.node.store(), request, budget).await;
        caller.record().enter(Stage::Respond);
        permission.still_holds(&self.member)?;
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
        let limit = self.member.node.config().warn_apply;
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
    ) -> Result<PartialResponse<PutResponse>, Status> {
        let (caller, asked) = (Caller::of(&request), request.get_ref());
        record_access(caller.record(), Access::Put, &asked.key, &Bytes::new());
        if asked.lease != 0 {
            caller
                .record()
                .audit(|entry| entry.id("lease", asked.lease.cast_unsigned()));
        }
        self.member.require_capability()?;
        self.member.admit(request.metadata(), false)?;
        let request = request.into_inner();
        self.member.check_quota(kv::put_cost(&request))?;
        kv::check_put(&request).map_err(|error| status::request(&error))?;
        let request = InternalRaftRequest {
            put: Some(request),
            ..InternalRaftRequest::default()
        };
        let applied = self.member.propose(&caller, request).await?;
        let (Applied::Put(mut response), deferred) = applied.into_parts() else {
            return Err(unexpected_response());
        };
        response.header = self.member.complete_header(response.header);
        Ok(PartialResponse::of_write(response, deferred))
    }

    /// Executes a delete.
    pub(super) async fn answer_delete_range(
        &self,
        request: Request<DeleteRangeRequest>,
    ) -> Result<PartialResponse<DeleteRangeResponse>, Status> {
        let (caller, asked) = (Caller::of(&request), request.get_ref());
        record_access(
            caller.record(),
            Access::DeleteRange,
            &asked.key,
            &asked.range_end,
        );
        self.member.require_capability()?;
        self.member.admit(request.metadata(), false)?;
        let request = request.into_inner();
        kv::check_delete(&request).map_err(|error| status::request(&error))?;
        let request = InternalRaftRequest {
            delete_range: Some(request),
            ..InternalRaftRequest::default()
        };
        let applied = self.member.propose(&caller, request).await?;
        let (Applied::DeleteRange(mut response), deferred) = applied.into_parts() else {
            return Err(unexpected_response());
        };
        response.header = self.member.complete_header(response.header);
        Ok(PartialResponse::of_write(response, deferred))
    }

    /// Executes a transaction.
    pub(super) async fn answer_txn(
        &self,
        request: Request<TxnRequest>,
    ) -> Result<PartialResponse<TxnResponse>, Status> {
        let caller = Caller::of(&request);
        let audited = record_txn(caller.record(), request.get_ref());
        self.member.require_capability()?;
        self.member.admit(request.metadata(), false)?;
        let budget = CallBudget::of(&request);
        let request = request.into_inner();
        self.member.check_quota(kv::txn_cost(&request))?;
        kv::check_txn(&request, self.member.node.config().max_txn_ops)
            .map_err(|error| status::request(&error))?;
        let mut response = if kv::is_txn_readonly(&request) {
            let started = Instant::now();
            let found = self.find_txn(&caller, &request, &budget).await;
            self.warn_if_slow(started.elapsed(), &found, "read-only txn ", || {
                let found = found.as_ref().ok().map(txn_summary);
                (loggable::txn(&request), found.unwrap_or_default())
            });
            found?
        } else if self.member.node.keeps_too_much(&request) {
            // The refusal depends on the lengths of values, so only a caller who may write those keys gets it.
            let permission = self.member.authorize_read(&caller, |state, auth_info| {
                Checker::new(state, auth_info, |_| None).txn(&request)
            });
            permission.await?.still_holds(&self.member)?;
            return Err(status::status(&ferrite_node::Error::TooLarge));
        } else {
            let request = InternalRaftRequest {
                txn: Some(request),
                ..InternalRaftRequest::default()
            };
            match self.member.propose(&caller, request).await?.into_parts() {
                (Applied::Txn(response), deferred) => PartialResponse::of_write(response, deferred),
                _ => return Err(unexpected_response()),
            }
        };
        response.message.header = self.member.complete_header(response.message.header);
        if let Some(request) = audited {
            caller.record().audit(|entry| {
                entry.txn(&request, Some(&response.message));
                entry.literal("succeeded", response.message.succeeded);
                entry.set_revision(response.message.header.unwrap_or_default().revision);
            });
        }
        debug_assert!(response.message.responses.iter().all(|op| !matches!(
            &op.response,
            Some(OpResponse::ResponsePut(put)) if put.header.is_none()
        )));
        Ok(response)
    }

    async fn answer_compact(
        &self,
        request: Request<CompactionRequest>,
    ) -> Result<Response<CompactionResponse>, Status> {
        self.member.require_capability()?;
        self.member.admit(request.metadata(), false)?;
        let caller = Caller::of(&request);
        caller
            .record()
            .audit(|entry| entry.literal("compactRevision", request.get_ref().revision));
        self.member.require_admin(&caller).await?;
        let request = InternalRaftRequest {
            compaction: Some(request.into_inner()),
            ..InternalRaftRequest::default()
        };
        let applied = self.member.propose(&caller, request).await?;
        let Applied::Compaction(mut response, _) = applied else {
            return Err(unexpected_response());
        };
        response.header = self.member.complete_header(response.header);
        Ok(Response::new(response))
    }

    /// Runs a call whose response can have many pairs, and logs it if it is slow.
    async fn with_pairs<M, F>(
        &self,
        request: Request<M>,
        answer: impl FnOnce(Request<M>) -> F,
    ) -> Result<Response<M::Answer>, Status>
    where
        M: LoggedRequest<Answer: Segmented>,
        F: Future<Output = Result<PartialResponse<M::Answer>, Status>>,
    {
        // The copy is cheap: keys and values are shared.
        let (record, asked) = (CallRecord::of(&request), request.get_ref().clone());
        let (budget, compressed) = (CallBudget::of(&request), is_compressed(request.metadata()));
        let answer = answer(request).await;
        let found = answer.as_ref().ok();
        record.log_stats(M::METHOD, move || {
            let stats = asked.stats(found.map(|found| &found.message));
            stats.with_deferred(found.map_or(0, |found| found.deferred.bytes()))
        });
        answer?
            .into_response(self.member.node.store(), budget, compressed)
            .await
    }
}

fn record_access(record: &CallRecord, access: Access, key: &Bytes, range_end: &Bytes) {
    record.set_keys(key, range_end);
    record.audit(|entry| entry.access(access, key, range_end));
}

/// Records a transaction under its first key. Returns a copy if the audit log needs the executed branch later.
fn record_txn(record: &CallRecord, request: &TxnRequest) -> Option<Box<TxnRequest>> {
    if let Some((key, range_end)) = first_keys(request) {
        record.set_keys(key, range_end);
    }
    let mut copy = None;
    record.audit(|entry| {
        entry.txn(request, None);
        copy = Some(Box::new(request.clone()));
    });
    copy
}

/// Returns the key or range of a transaction's first operation, or else of its first comparison.
fn first_keys(request: &TxnRequest) -> Option<(&Bytes, &Bytes)> {
    static NO_END: Bytes = Bytes::new();
    let mut operations = request.success.iter().chain(&request.failure);
    let found = operations.find_map(|op| match op.request.as_ref()? {
        Op::RequestRange(range) => Some((&range.key, &range.range_end)),
        Op::RequestPut(put) => Some((&put.key, &NO_END)),
        Op::RequestDeleteRange(delete) => Some((&delete.key, &delete.range_end)),
        Op::RequestTxn(nested) => first_keys(nested),
    });
    found.or_else(|| request.compare.first().map(|it| (&it.key, &it.range_end)))
}

/// Describes how many keys each range of a transaction returned.
fn txn_summary(found: &PartialResponse<TxnResponse>) -> String {
    // A read-only transaction has only ranges, so an operation's index is its position.
    let counts: Vec<String> = (found.message.responses.iter().enumerate())
        .filter_map(|(position, op)| match &op.response {
            Some(OpResponse::ResponseRange(range)) => {
                let count = range.kvs.len() + found.deferred.count_at(position);
                Some(format!("range_response_count:{count}"))
            }
            _ => None,
        })
        .collect();
    format!("responses:<{}> size:{}", counts.join(" "), found.size())
}

#[tonic::async_trait]
impl Kv for KvService {
    async fn range(
        &self,
        request: Request<RangeRequest>,
    ) -> Result<Response<RangeResponse>, Status> {
        let span = traced::range(&request);
        let call = pin!(self.with_pairs(request, |request| self.answer_range(request)));
        within(span, call).await
    }

    type RangeStreamStream = NoMessages<RangeStreamResponse>;

    async fn range_stream(
        &self,
        request: Request<RangeRequest>,
    ) -> Result<Response<Self::RangeStreamStream>, Status> {
        let compressed = is_compressed(request.metadata());
        let mut span = traced::range_stream(&request);
        let chunks = self.open_range_stream(request).await?;
        // The span ends with the stream.
        let messages = chunks.map(move |chunk| {
            if let (Some(span), Err(status)) = (&mut span, &chunk) {
                span.record_error(status.message());
            }
            chunk.map(Outgoing::Message)
        });
        Ok(stream_response(messages, compressed))
    }

    async fn put(&self, request: Request<PutRequest>) -> Result<Response<PutResponse>, Status> {
        let span = traced::put(&request);
        let call = pin!(self.with_pairs(request, |request| self.answer_put(request)));
        within(span, call).await
    }

    async fn delete_range(
        &self,
        request: Request<DeleteRangeRequest>,
    ) -> Result<Response<DeleteRangeResponse>, Status> {
        let span = traced::delete_range(&request);
        let call = pin!(self.with_pairs(request, |request| self.answer_delete_range(request)));
        within(span, call).await
    }

    async fn txn(&self, request: Request<TxnRequest>) -> Result<Response<TxnResponse>, Status> {
        let span = traced::txn(&request);
        let call = pin!(self.with_pairs(request, |request| self.answer_txn(request)));
        within(span, call).await
    }

    async fn compact(
        &self,
        request: Request<CompactionRequest>,
    ) -> Result<Response<CompactionResponse>, Status> {
        let span = traced::compact(&request);
        within(span, pin!(self.answer_compact(request))).await
    }
}
