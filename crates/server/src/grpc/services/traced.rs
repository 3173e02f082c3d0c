//! Wraps the services to create a span for each traced call, with etcd's names and attributes. Untraced calls bypass
//! this module.

use std::pin::Pin;
use std::task::{Context, Poll};

use ferrite_mvcc::kv::is_txn_readonly;
use ferrite_proto::etcdserverpb::kv_server::Kv;
use ferrite_proto::etcdserverpb::lease_server::Lease;
use ferrite_proto::etcdserverpb::request_op::Request as Op;
use ferrite_proto::etcdserverpb::watch_request::RequestUnion;
use ferrite_proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse,
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseLeasesRequest,
    LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse, PutRequest, PutResponse, RangeRequest, RangeResponse, RequestOp,
    TxnRequest, TxnResponse, WatchRequest, WatchResponse,
};
use ferrite_proto::opentelemetry_proto_collector_trace_v1::KeyValue;
use tokio_stream::{Stream, StreamExt as _};
use tonic::{Request, Response, Status, Streaming};

use super::is_compressed;
use super::kv::KvService;
use super::lease::LeaseService;
use super::range_stream::RangeChunks;
use crate::grpc::own_body::{Outgoing, stream_response};
use crate::telemetry::spans::{Span, SpanContext, bytes, flag, length, number, text};

/// A service that creates spans.
#[derive(Clone)]
pub struct Traced<S>(pub S);

fn child_span<T>(
    request: &Request<T>,
    name: &str,
    attributes: impl FnOnce(&T) -> Vec<KeyValue>,
) -> Option<Span> {
    let parent = request.extensions().get::<SpanContext>()?;
    parent.child(name, attributes(request.get_ref()))
}

/// Runs the call, in its span if there is one.
async fn run_in_span<T>(
    span: Option<Span>,
    call: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    match span {
        Some(span) => span.instrument(call).await,
        None => call.await,
    }
}

/// The messages of a range stream. The span ends with the stream.
struct TracedRangeChunks {
    pieces: RangeChunks,
    span: Option<Span>,
}

impl Stream for TracedRangeChunks {
    type Item = <RangeChunks as Stream>::Item;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let piece = Pin::new(&mut self.pieces).poll_next(cx);
        match &piece {
            Poll::Ready(None) => self.span = None,
            Poll::Ready(Some(Err(status))) => {
                if let Some(span) = &mut self.span {
                    span.record_error(status.message());
                }
            }
            Poll::Ready(Some(Ok(_))) | Poll::Pending => {}
        }
        piece
    }
}

fn range_attributes(request: &RangeRequest) -> Vec<KeyValue> {
    vec![
        bytes("range_begin", &request.key),
        bytes("range_end", &request.range_end),
        number("rev", request.revision),
        number("limit", request.limit),
        flag("count_only", request.count_only),
    ]
}

fn key_of(operation: &RequestOp) -> &[u8] {
    match &operation.request {
        Some(Op::RequestPut(put)) => &put.key,
        Some(Op::RequestRange(range)) => &range.key,
        Some(Op::RequestDeleteRange(delete)) => &delete.key,
        Some(Op::RequestTxn(_)) | None => &[],
    }
}

fn kind_of(operation: &RequestOp) -> Option<&'static str> {
    Some(match operation.request.as_ref()? {
        Op::RequestPut(_) => "put",
        Op::RequestRange(_) => "range",
        Op::RequestDeleteRange(_) => "delete_range",
        Op::RequestTxn(_) => "txn",
    })
}

fn txn_attributes(request: &TxnRequest) -> Vec<KeyValue> {
    let compared = request.compare.iter().map(|compare| &compare.key[..]);
    let touched = request.success.iter().map(key_of);
    let lease = request
        .success
        .iter()
        .find_map(|operation| match &operation.request {
            Some(Op::RequestPut(put)) => Some(put.lease),
            _ => None,
        });
    let first = |mut keys: Box<dyn Iterator<Item = &[u8]> + '_>| {
        keys.find(|key| !key.is_empty())
            .map(<[u8]>::to_vec)
            .unwrap_or_default()
    };
    vec![
        bytes("compare_first_key", &first(Box::new(compared))),
        bytes("success_first_key", &first(Box::new(touched))),
        text(
            "success_first_type",
            request.success.iter().find_map(kind_of).unwrap_or_default(),
        ),
        number("success_first_lease", lease.unwrap_or(-1)),
        length("compare_len", request.compare.len()),
        length("success_len", request.success.len()),
        length("failure_len", request.failure.len()),
        flag("read_only", is_txn_readonly(request)),
    ]
}

#[tonic::async_trait]
impl Kv for Traced<KvService> {
    async fn range(
        &self,
        request: Request<RangeRequest>,
    ) -> Result<Response<RangeResponse>, Status> {
        let span = child_span(&request, "range", |request| {
            let mut attributes = range_attributes(request);
            attributes.push(flag("keys_only", request.keys_only));
            attributes
        });
        run_in_span(span, self.0.range(request)).await
    }

    type RangeStreamStream = <KvService as Kv>::RangeStreamStream;

    async fn range_stream(
        &self,
        request: Request<RangeRequest>,
    ) -> Result<Response<Self::RangeStreamStream>, Status> {
        let span = child_span(&request, "range_streaming", range_attributes);
        let compressed = is_compressed(request.metadata());
        let pieces = self.0.open_range_stream(request).await?;
        let chunks = TracedRangeChunks { pieces, span };
        let messages = chunks.map(|chunk| chunk.map(Outgoing::Message));
        Ok(stream_response(messages, compressed))
    }

    async fn put(&self, request: Request<PutRequest>) -> Result<Response<PutResponse>, Status> {
        let span = child_span(&request, "put", |request| vec![bytes("key", &request.key)]);
        run_in_span(span, self.0.put(request)).await
    }

    async fn delete_range(
        &self,
        request: Request<DeleteRangeRequest>,
    ) -> Result<Response<DeleteRangeResponse>, Status> {
        let span = child_span(&request, "delete_range", |request| {
            vec![
                bytes("range_begin", &request.key),
                bytes("range_end", &request.range_end),
            ]
        });
        run_in_span(span, self.0.delete_range(request)).await
    }

    async fn txn(&self, request: Request<TxnRequest>) -> Result<Response<TxnResponse>, Status> {
        let span = child_span(&request, "txn", txn_attributes);
        run_in_span(span, self.0.txn(request)).await
    }

    async fn compact(
        &self,
        request: Request<CompactionRequest>,
    ) -> Result<Response<CompactionResponse>, Status> {
        let span = child_span(&request, "compact", |request| {
            vec![
                flag("is_physical", request.physical),
                number("rev", request.revision),
            ]
        });
        run_in_span(span, self.0.compact(request)).await
    }
}

#[tonic::async_trait]
impl Lease for Traced<LeaseService> {
    async fn lease_grant(
        &self,
        mut request: Request<LeaseGrantRequest>,
    ) -> Result<Response<LeaseGrantResponse>, Status> {
        // Choose the ID here, because the span contains it.
        let id = &mut request.get_mut().id;
        if *id == 0 {
            *id = self.0.new_id();
        }
        let span = child_span(&request, "lease_grant", |request| {
            vec![number("id", request.id), number("ttl", request.ttl)]
        });
        run_in_span(span, self.0.lease_grant(request)).await
    }

    async fn lease_revoke(
        &self,
        request: Request<LeaseRevokeRequest>,
    ) -> Result<Response<LeaseRevokeResponse>, Status> {
        let span = child_span(&request, "lease_revoke", |request| {
            vec![number("id", request.id)]
        });
        run_in_span(span, self.0.lease_revoke(request)).await
    }

    type LeaseKeepAliveStream = <LeaseService as Lease>::LeaseKeepAliveStream;

    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<LeaseKeepAliveRequest>>,
    ) -> Result<Response<Self::LeaseKeepAliveStream>, Status> {
        // Each renewal creates its own span.
        self.0.lease_keep_alive(request).await
    }

    async fn lease_time_to_live(
        &self,
        request: Request<LeaseTimeToLiveRequest>,
    ) -> Result<Response<LeaseTimeToLiveResponse>, Status> {
        self.0.lease_time_to_live(request).await
    }

    async fn lease_leases(
        &self,
        request: Request<LeaseLeasesRequest>,
    ) -> Result<Response<LeaseLeasesResponse>, Status> {
        self.0.lease_leases(request).await
    }
}

/// The spans of one call's watchers. Each lasts as long as its watcher.
pub struct WatchSpans {
    parent: Option<SpanContext>,
    open: Vec<(i64, Span)>,
}

impl WatchSpans {
    /// Creates the spans as children of `parent`, if the call is traced.
    pub fn new(parent: Option<SpanContext>) -> Self {
        WatchSpans {
            parent,
            open: Vec::new(),
        }
    }

    /// Starts the span of a requested watcher.
    pub fn start(&self, request: &WatchRequest) -> Option<Span> {
        let parent = self.parent.as_ref()?;
        let Some(RequestUnion::CreateRequest(request)) = &request.request_union else {
            return None;
        };
        // A single zero byte means "all keys from this one on".
        let end = match &request.range_end[..] {
            [0] => &[],
            end => end,
        };
        parent.child(
            "watch",
            vec![
                bytes("key", &request.key),
                bytes("range_end", end),
                number("start_rev", request.start_revision),
                flag("progress_notify", request.progress_notify),
                flag("prev_kv", request.prev_kv),
                flag("fragment", request.fragment),
            ],
        )
    }

    /// Records the response to a request. Discards the span of a rejected watcher, and ends that of a cancelled one.
    pub fn record_response(&mut self, asked: Option<Span>, response: &WatchResponse) {
        if response.canceled {
            self.open.retain(|(id, _)| *id != response.watch_id);
        }
        match asked {
            Some(span) if response.canceled => span.discard(),
            Some(span) => self.open.push((response.watch_id, span)),
            None => {}
        }
    }
}
