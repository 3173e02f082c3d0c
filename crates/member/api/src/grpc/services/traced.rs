//! The spans of the services, with etcd's names and attributes. Each function starts the span of the call with its name, if that call
//! is traced.

use ferrite_mvcc::kv::is_txn_readonly;
use ferrite_proto::etcdserverpb::request_op::Request as Op;
use ferrite_proto::etcdserverpb::watch_request::RequestUnion;
use ferrite_proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest,
    RangeRequest, RequestOp, TxnRequest, WatchRequest, WatchResponse,
};
use opentelemetry::KeyValue;
use tonic::Request;

use ferrite_telemetry::spans::{Span, SpanContext, bytes, child_of, flag, length, number, text};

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
    let mut compared = request.compare.iter().map(|compare| &compare.key[..]);
    let compared = compared.find(|key| !key.is_empty());
    let touched = request.success.iter().map(key_of).find(|it| !it.is_empty());
    let lease = request
        .success
        .iter()
        .find_map(|operation| match &operation.request {
            Some(Op::RequestPut(put)) => Some(put.lease),
            _ => None,
        });
    vec![
        bytes("compare_first_key", compared.unwrap_or_default()),
        bytes("success_first_key", touched.unwrap_or_default()),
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

pub fn range(request: &Request<RangeRequest>) -> Option<Span> {
    child_of(request, "range", |request| {
        let mut attributes = range_attributes(request);
        attributes.push(flag("keys_only", request.keys_only));
        attributes
    })
}

pub fn range_stream(request: &Request<RangeRequest>) -> Option<Span> {
    child_of(request, "range_streaming", range_attributes)
}

pub fn put(request: &Request<PutRequest>) -> Option<Span> {
    child_of(request, "put", |request| vec![bytes("key", &request.key)])
}

pub fn delete_range(request: &Request<DeleteRangeRequest>) -> Option<Span> {
    child_of(request, "delete_range", |request| {
        vec![
            bytes("range_begin", &request.key),
            bytes("range_end", &request.range_end),
        ]
    })
}

pub fn txn(request: &Request<TxnRequest>) -> Option<Span> {
    child_of(request, "txn", txn_attributes)
}

pub fn compact(request: &Request<CompactionRequest>) -> Option<Span> {
    child_of(request, "compact", |request| {
        vec![
            flag("is_physical", request.physical),
            number("rev", request.revision),
        ]
    })
}

pub fn lease_grant(request: &Request<LeaseGrantRequest>) -> Option<Span> {
    child_of(request, "lease_grant", |request| {
        vec![number("id", request.id), number("ttl", request.ttl)]
    })
}

pub fn lease_revoke(request: &Request<LeaseRevokeRequest>) -> Option<Span> {
    child_of(request, "lease_revoke", |request| {
        vec![number("id", request.id)]
    })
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
        Some(parent.child(
            "watch",
            vec![
                bytes("key", &request.key),
                bytes("range_end", end),
                number("start_rev", request.start_revision),
                flag("progress_notify", request.progress_notify),
                flag("prev_kv", request.prev_kv),
                flag("fragment", request.fragment),
            ],
        ))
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
