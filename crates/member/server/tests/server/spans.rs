//! Distributed tracing: which spans a collector gets for which requests. A missing or faulty collector must not
//! affect requests.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use ferrite_client::pb;
use ferrite_testkit::{Cluster, Ports, WAIT_TIMEOUT, eventually, requests};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTracePartialSuccess, ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::trace::v1 as otlp;
use prost::Message;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::net::TcpListener;
use tonic::{Request, Response, Status};
use tonic_prost::ProstCodec;

type Answer = Result<ExportTraceServiceResponse, Status>;

/// A collector for OTLP over gRPC.
#[derive(Clone, Default)]
struct Collector {
    /// The resources with their spans, whatever the answer was.
    received: Arc<Mutex<Vec<otlp::ResourceSpans>>>,
    /// The answers to the first exports. Later exports succeed.
    answers: Arc<Mutex<VecDeque<Answer>>>,
}

impl tonic::server::UnaryService<ExportTraceServiceRequest> for Collector {
    type Response = ExportTraceServiceResponse;
    type Future = std::future::Ready<Result<Response<Self::Response>, Status>>;

    fn call(&mut self, request: Request<ExportTraceServiceRequest>) -> Self::Future {
        assert_eq!(request.metadata().get("tenant").expect("a header"), "a b");
        let arrived = request.into_inner().resource_spans;
        self.received.lock().expect("a lock").extend(arrived);
        let answer = self.answers.lock().expect("a lock").pop_front();
        let answer = answer.unwrap_or_else(|| Ok(Default::default()));
        std::future::ready(answer.map(Response::new))
    }
}

async fn listen(address: &str) -> (TcpListener, String) {
    let listener = TcpListener::bind(address).await.expect("a port");
    let address = listener.local_addr().expect("an address").to_string();
    (listener, address)
}

impl Collector {
    fn answering(answers: impl IntoIterator<Item = Answer>) -> Self {
        Collector {
            answers: Arc::new(Mutex::new(answers.into_iter().collect())),
            ..Collector::default()
        }
    }

    /// Starts this collector on a free port, and returns its address.
    async fn start(&self) -> String {
        let (listener, address) = listen("127.0.0.1:0").await;
        self.accept(listener);
        address
    }

    fn accept(&self, listener: TcpListener) {
        let collector = self.clone();
        tokio::spawn(async move {
            loop {
                collector.serve(listener.accept().await.expect("a connection").0);
            }
        });
    }

    fn serve(&self, socket: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) {
        let collector = self.clone();
        let service = hyper::service::service_fn(move |request: http::Request<Incoming>| {
            let path = "/opentelemetry.proto.collector.trace.v1.TraceService/Export";
            assert_eq!(request.uri().path(), path);
            let collector = collector.clone();
            async move {
                let mut server = tonic::server::Grpc::new(ProstCodec::default());
                Ok::<_, hyper::Error>(server.unary(collector, request).await)
            }
        });
        let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
        tokio::spawn(server.serve_connection(TokioIo::new(socket), service));
    }

    fn received(&self) -> Vec<otlp::ResourceSpans> {
        self.received.lock().expect("a lock").clone()
    }

    fn spans(&self) -> Vec<otlp::Span> {
        let all = self.received();
        all.iter()
            .flat_map(|resource| &resource.scope_spans)
            .flat_map(|scope| scope.spans.clone())
            .collect()
    }

    /// Waits for the span with this name in a trace, and returns it.
    async fn span(&self, trace: [u8; 16], name: &str) -> otlp::Span {
        eventually(name, WAIT_TIMEOUT, async || {
            let mut spans = self.spans().into_iter();
            spans.find(|span| span.name == name && span.trace_id[..] == trace)
        })
        .await
    }
}

const PARENT: [u8; 8] = [0xb7, 0xad, 0x6b, 0x71, 0x69, 0x20, 0x33, 0x31];

/// Returns the trace ID of call `number`.
fn trace(number: u8) -> [u8; 16] {
    let mut trace = [7; 16];
    trace[15] = number;
    trace
}

fn traced<T>(message: T, number: u8, sampled: bool) -> Request<T> {
    let digits = |bytes: &[u8]| -> String { bytes.iter().map(|b| format!("{b:02x}")).collect() };
    let parent = format!(
        "00-{}-{}-0{}",
        digits(&trace(number)),
        digits(&PARENT),
        u8::from(sampled)
    );
    let mut request = Request::new(message);
    let metadata = request.metadata_mut();
    metadata.insert("traceparent", parent.parse().expect("text"));
    metadata.insert("tracestate", "vendor=1".parse().expect("text"));
    request
}

fn attributes(span: &otlp::Span) -> Vec<(String, String)> {
    span.attributes
        .iter()
        .map(|attribute| {
            let value = attribute
                .value
                .as_ref()
                .and_then(|value| value.value.as_ref());
            let value = match value {
                Some(Value::StringValue(text)) => format!("{text:?}"),
                Some(Value::IntValue(number)) => number.to_string(),
                Some(Value::BoolValue(flag)) => flag.to_string(),
                other => panic!("{other:?}"),
            };
            (attribute.key.clone(), value)
        })
        .collect()
}

/// Checks that the span has exactly these attributes in this order.
fn assert_attributes(span: &otlp::Span, wanted: &[(&str, &str)]) {
    let found = attributes(span);
    let found: Vec<(&str, &str)> = found.iter().map(|(k, v)| (&**k, &**v)).collect();
    assert_eq!(found, wanted, "{}", span.name);
}

async fn cluster(address: &str, rate: u32) -> Cluster {
    Cluster::builder()
        .extra_args(&[
            "--enable-distributed-tracing",
            &format!("--distributed-tracing-address={address}"),
            "--distributed-tracing-service-name=spans-test",
            "--distributed-tracing-instance-id=one",
            &format!("--distributed-tracing-sampling-rate={rate}"),
        ])
        // A member that waited for a silent collector would hang.
        .variable("OTEL_EXPORTER_OTLP_TIMEOUT", "3600000")
        .variable("OTEL_EXPORTER_OTLP_HEADERS", "tenant=a%20b")
        .start()
        .await
}

#[tokio::test(flavor = "multi_thread")]
async fn every_kind_of_request_has_its_spans() {
    let collector = Collector::default();
    let address = collector.start().await;
    // Only requests that come with a sampled trace are traced.
    let cluster = cluster(&address, 0).await;
    assert!(cluster.member(0).logs("distributed tracing setup enabled"));
    let client = cluster.client(0);
    let put = || requests::put("k", "v");
    let range = pb::RangeRequest {
        key: "k".into(),
        count_only: true,
        ..Default::default()
    };
    client.kv().put(put()).await.expect("untraced");
    client
        .kv()
        .put(traced(put(), 9, false))
        .await
        .expect("not sampled");
    client.kv().put(traced(put(), 1, true)).await.expect("put");
    client
        .kv()
        .range(traced(range.clone(), 2, true))
        .await
        .expect("range");
    let mut stream = client
        .kv()
        .range_stream(traced(range.clone(), 3, true))
        .await
        .expect("a stream")
        .into_inner();
    while stream.message().await.expect("a piece").is_some() {}
    let delete = requests::delete_range("gone", "gonf");
    client
        .kv()
        .delete_range(traced(delete, 4, true))
        .await
        .expect("deleted");
    let txn = pb::TxnRequest {
        compare: vec![pb::Compare {
            key: "cmp_key".into(),
            ..Default::default()
        }],
        success: vec![
            requests::put_op("op_key", ""),
            requests::op(pb::request_op::Request::RequestRange(range)),
        ],
        failure: Vec::new(),
    };
    client
        .kv()
        .txn(traced(txn, 5, true))
        .await
        .expect("a transaction");
    let compact = requests::physical_compaction(2);
    client
        .kv()
        .compact(traced(compact, 6, true))
        .await
        .expect("compacted");
    let grant = pb::LeaseGrantRequest { ttl: 1000, id: 77 };
    client
        .lease()
        .lease_grant(traced(grant, 7, true))
        .await
        .expect("granted");
    let renewals = tokio_stream::iter([pb::LeaseKeepAliveRequest { id: 77 }]);
    let mut renewed = client
        .lease()
        .lease_keep_alive(traced(renewals, 8, true))
        .await
        .expect("a stream")
        .into_inner();
    renewed
        .message()
        .await
        .expect("renewed")
        .expect("an answer");
    drop(renewed);
    for _ in 0..2 {
        let revoke = pb::LeaseRevokeRequest { id: 77 };
        let _second_fails = client.lease().lease_revoke(traced(revoke, 10, true)).await;
    }
    let create = pb::WatchCreateRequest {
        key: "watched".into(),
        start_revision: 1,
        progress_notify: true,
        ..Default::default()
    };
    let create = requests::create_watch(create);
    let (requests, sent) = tokio::sync::mpsc::channel(1);
    requests.send(create).await.expect("room");
    let requested = tokio_stream::wrappers::ReceiverStream::new(sent);
    let mut watch = client
        .watch()
        .watch(traced(requested, 11, true))
        .await
        .expect("a stream")
        .into_inner();
    assert!(
        watch
            .message()
            .await
            .expect("created")
            .expect("one")
            .created
    );
    // The span ends with its watcher.
    drop((watch, requests));

    let call = collector.span(trace(1), "etcdserverpb.KV/Put").await;
    assert_eq!(call.kind, 2);
    assert_eq!(call.parent_span_id[..], PARENT);
    assert_eq!(call.trace_state, "vendor=1");
    assert_eq!(call.flags, 0x301);
    assert!(call.start_time_unix_nano < call.end_time_unix_nano);
    assert_attributes(
        &call,
        &[
            ("rpc.system", "\"grpc\""),
            ("rpc.service", "\"etcdserverpb.KV\""),
            ("rpc.system.name", "\"grpc\""),
            ("rpc.method", "\"etcdserverpb.KV/Put\""),
            ("rpc.grpc.status_code", "0"),
            ("rpc.response.status_code", "\"OK\""),
        ],
    );
    let step = collector.span(trace(1), "put").await;
    assert_eq!(step.parent_span_id, call.span_id);
    assert_eq!((step.kind, step.flags), (1, 0x101));
    assert_attributes(&step, &[("key", "\"k\"")]);
    let events: Vec<&str> = step.events.iter().map(|event| &*event.name).collect();
    assert_eq!(events, ["Send raft proposal", "Receive raft result"]);
    assert!(call.start_time_unix_nano <= step.start_time_unix_nano);
    assert!(step.end_time_unix_nano <= call.end_time_unix_nano);

    let streamed = [
        ("range_begin", "\"k\""),
        ("range_end", "\"\""),
        ("rev", "0"),
        ("limit", "0"),
        ("count_only", "true"),
    ];
    let mut ranged = streamed.to_vec();
    ranged.push(("keys_only", "false"));
    assert_attributes(&collector.span(trace(2), "range").await, &ranged);
    assert_attributes(
        &collector.span(trace(3), "range_streaming").await,
        &streamed,
    );
    collector
        .span(trace(3), "etcdserverpb.KV/RangeStream")
        .await;
    assert_attributes(
        &collector.span(trace(4), "delete_range").await,
        &[("range_begin", "\"gone\""), ("range_end", "\"gonf\"")],
    );
    assert_attributes(
        &collector.span(trace(5), "txn").await,
        &[
            ("compare_first_key", "\"cmp_key\""),
            ("success_first_key", "\"op_key\""),
            ("success_first_type", "\"put\""),
            ("success_first_lease", "0"),
            ("compare_len", "1"),
            ("success_len", "2"),
            ("failure_len", "0"),
            ("read_only", "false"),
        ],
    );
    assert_attributes(
        &collector.span(trace(6), "compact").await,
        &[("is_physical", "true"), ("rev", "2")],
    );
    assert_attributes(
        &collector.span(trace(7), "lease_grant").await,
        &[("id", "77"), ("ttl", "1000")],
    );
    assert_attributes(
        &collector.span(trace(8), "lease_renew").await,
        &[("id", "77")],
    );
    assert_attributes(
        &collector.span(trace(10), "lease_revoke").await,
        &[("id", "77")],
    );
    // The second request did not find the lease. Its span records the error.
    eventually("the failure is noted", WAIT_TIMEOUT, async || {
        let spans = collector.spans();
        let mut events = spans.iter().flat_map(|span| &span.events);
        let failed = events.find(|event| event.name == "exception")?;
        let message = failed.attributes.first()?.value.as_ref()?.value.clone();
        let words = "etcdserver: requested lease not found";
        assert_eq!(message, Some(Value::StringValue(words.into())));
        Some(())
    })
    .await;
    assert_attributes(
        &collector.span(trace(11), "watch").await,
        &[
            ("key", "\"watched\""),
            ("range_end", "\"\""),
            ("start_rev", "1"),
            ("progress_notify", "true"),
            ("prev_kv", "false"),
            ("fragment", "false"),
        ],
    );
    collector.span(trace(11), "etcdserverpb.Watch/Watch").await;

    let all = collector.received();
    for resource in &all {
        let about = resource.resource.as_ref().expect("a resource");
        let about: Vec<&str> = about.attributes.iter().map(|one| &*one.key).collect();
        assert_eq!(about, ["service.name", "service.instance.id"]);
    }
    let wanted: Vec<[u8; 16]> = [1, 2, 3, 4, 5, 6, 7, 8, 10, 11].map(trace).to_vec();
    for span in collector.spans() {
        assert!(
            wanted.iter().any(|trace| span.trace_id[..] == *trace),
            "{} is of no trace that was asked for",
            span.name
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rejected_watcher_has_no_span() {
    let collector = Collector::default();
    let cluster = cluster(&collector.start().await, 0).await;
    let client = cluster.client(0);
    let empty = tokio_stream::iter([requests::create_watch(pb::WatchCreateRequest {
        key: "b".into(),
        range_end: "a".into(),
        ..Default::default()
    })]);
    let watch = client.watch().watch(traced(empty, 1, true)).await;
    let mut watch = watch.expect("a stream").into_inner();
    assert!(watch.message().await.expect("read").expect("one").canceled);
    drop(watch);
    collector.span(trace(1), "etcdserverpb.Watch/Watch").await;
    assert_eq!(collector.spans().len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn root_spans_are_sampled_at_the_configured_rate() {
    let collector = Collector::default();
    let address = collector.start().await;
    let cluster = cluster(&address, 500_000).await;
    let client = cluster.client(0);
    for _ in 0..200 {
        client
            .kv()
            .range(pb::RangeRequest {
                key: "k".into(),
                serializable: true,
                ..Default::default()
            })
            .await
            .expect("a range");
    }
    // A member sends its queued spans before it ends.
    cluster.member(0).terminate().await;
    let spans = collector.spans();
    let steps: Vec<_> = spans.iter().filter(|span| span.name == "range").collect();
    // A number outside of this range has a probability of 10^-9.
    assert!((57..=143).contains(&steps.len()), "{} of 200", steps.len());
    for step in steps {
        let call = spans
            .iter()
            .find(|span| span.span_id == step.parent_span_id)
            .expect("the call is there as well");
        assert_eq!(call.trace_id, step.trace_id);
        assert!(call.parent_span_id.is_empty());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_collector_that_does_not_answer_delays_no_request() {
    // One collector refuses connections, the other accepts them and never responds.
    let mut ports = Ports::default();
    let closed = format!("127.0.0.1:{}", ports.take());
    let (_silent, open) = listen("127.0.0.1:0").await;
    for (address, told) in [(&closed, true), (&open, false)] {
        let cluster = cluster(address, 1_000_000).await;
        let client = cluster.client(0);
        for _ in 0..3_000 {
            let range = pb::RangeRequest {
                key: "k".into(),
                serializable: true,
                ..Default::default()
            };
            client.kv().range(range).await.expect("a range");
        }
        let member = cluster.member(0);
        if told {
            let text = "spans wait, because they cannot be sent to the collector";
            member.wait_for_log(text, WAIT_TIMEOUT).await;
        }

        member.terminate().await;
    }
}

fn put_request() -> pb::PutRequest {
    requests::put("k", "v")
}

#[tokio::test(flavor = "multi_thread")]
async fn spans_wait_for_a_collector_that_starts_later() {
    let mut ports = Ports::default();
    let address = format!("127.0.0.1:{}", ports.take());
    let cluster = cluster(&address, 0).await;
    let client = cluster.client(0);
    let put = traced(put_request(), 1, true);
    client.kv().put(put).await.expect("a put");
    let member = cluster.member(0);
    let text = "spans wait, because they cannot be sent to the collector";
    member.wait_for_log(text, WAIT_TIMEOUT).await;
    let collector = Collector::default();
    collector.accept(listen(&address).await.0);
    collector.span(trace(1), "etcdserverpb.KV/Put").await;
    let text = "spans are sent to the collector again";
    member.wait_for_log(text, WAIT_TIMEOUT).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rejected_spans_are_logged_with_the_reason() {
    let partial_success = Some(ExportTracePartialSuccess {
        rejected_spans: 1,
        error_message: "too old".to_owned(),
    });
    let collector = Collector::answering([Ok(ExportTraceServiceResponse { partial_success })]);
    let address = collector.start().await;
    let cluster = cluster(&address, 0).await;
    let put = traced(put_request(), 1, true);
    cluster.client(0).kv().put(put).await.expect("a put");
    let member = cluster.member(0);
    let text = "the collector rejected them: too old";
    member.wait_for_log(text, WAIT_TIMEOUT).await;
    assert!(member.logs("\"spans\":1,"));
}

/// The connection breaks during the first export. Then the collector is unavailable, and then it refuses the batch.
#[tokio::test(flavor = "multi_thread")]
async fn a_batch_is_sent_again_until_the_collector_refuses_it() {
    let (listener, address) = listen("127.0.0.1:0").await;
    let cluster = cluster(&address, 0).await;
    let client = cluster.client(0);
    let put = |number| traced(put_request(), number, true);
    client.kv().put(put(1)).await.expect("a put");
    let read_export = async {
        let (mut socket, _) = listener.accept().await.expect("a connection");
        let mut bytes = Vec::new();
        while !String::from_utf8_lossy(&bytes).contains("service.name") {
            assert_ne!(socket.read_buf(&mut bytes).await.expect("bytes"), 0);
        }
    };
    let read = tokio::time::timeout(WAIT_TIMEOUT, read_export).await;
    read.expect("an export");
    let answers = [
        Status::unavailable("later"),
        Status::permission_denied("no entry"),
    ];
    let collector = Collector::answering(answers.map(Err));
    collector.accept(listener);
    let text = "the collector rejected them: PermissionDenied: no entry";
    cluster.member(0).wait_for_log(text, WAIT_TIMEOUT).await;
    client.kv().put(put(2)).await.expect("a put");
    collector.span(trace(2), "etcdserverpb.KV/Put").await;
    let received = collector.received();
    assert_eq!(received[0], received[1]);
    assert_ne!(received[1], received[2]);
}

/// The variables select HTTP, an additional header and OpenTelemetry's attribute names. The first response requests
/// a retry.
#[tokio::test(flavor = "multi_thread")]
async fn spans_are_sent_over_http() {
    let (listener, address) = listen("127.0.0.1:0").await;
    let (sender, mut received) = tokio::sync::mpsc::unbounded_channel();
    tokio::spawn(async move {
        let (socket, _) = listener.accept().await.expect("a connection");
        let is_first = AtomicBool::new(true);
        let service = hyper::service::service_fn(|request: http::Request<Incoming>| {
            let is_first = is_first.swap(false, Ordering::Relaxed);
            let (status, sender) = (if is_first { 503 } else { 200 }, sender.clone());
            async move {
                let (head, body) = request.into_parts();
                let body = body.collect().await?.to_bytes();
                let _ended = sender.send((head, body));
                let response = http::Response::builder().status(status);
                Ok::<_, hyper::Error>(response.body(Full::<Bytes>::default()).expect("a response"))
            }
        });
        let served = hyper::server::conn::http1::Builder::new()
            .serve_connection(TokioIo::new(socket), service)
            .await;
        drop(served);
    });
    let cluster = Cluster::builder()
        .extra_args(&["--enable-distributed-tracing"])
        .variable("OTEL_EXPORTER_OTLP_ENDPOINT", &format!("http://{address}"))
        .variable("OTEL_EXPORTER_OTLP_PROTOCOL", "http/protobuf")
        .variable("OTEL_EXPORTER_OTLP_HEADERS", "tenant=a%20b")
        .variable("OTEL_SEMCONV_STABILITY_OPT_IN", "rpc")
        .variable("OTEL_SERVICE_NAME", "keys")
        .start()
        .await;
    let put = traced(put_request(), 1, true);
    cluster.client(0).kv().put(put).await.expect("a put");
    let mut bodies = Vec::new();
    for _ in 0..2 {
        let request = tokio::time::timeout(WAIT_TIMEOUT, received.recv());
        let (head, body) = request.await.expect("in time").expect("a request");
        assert_eq!(head.uri.path(), "/v1/traces");
        assert_eq!(head.headers["tenant"], "a b");
        assert_eq!(head.headers["content-type"], "application/x-protobuf");
        bodies.push(body);
    }
    assert_eq!(bodies[0], bodies[1]);
    let request = ExportTraceServiceRequest::decode(bodies.remove(0)).expect("spans");
    let spans = &request.resource_spans[0].scope_spans[0].spans;
    assert_attributes(
        &spans[0],
        &[
            ("rpc.system.name", "\"grpc\""),
            ("rpc.method", "\"etcdserverpb.KV/Put\""),
            ("rpc.response.status_code", "\"OK\""),
        ],
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn grpc_targets_reach_the_collector() {
    let collector = Collector::default();
    let address = collector.start().await;
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("otlp.sock");
    let listener = tokio::net::UnixListener::bind(&path).expect("a socket");
    let served = collector.clone();
    tokio::spawn(async move { served.serve(listener.accept().await.expect("a connection").0) });
    let reaches = async |number, target: String| {
        let cluster = cluster(&target, 0).await;
        let put = traced(put_request(), number, true);
        cluster.client(0).kv().put(put).await.expect("a put");
        collector.span(trace(number), "etcdserverpb.KV/Put").await;
    };
    let (invalid, (), ()) = tokio::join!(
        cluster("xds:///collector", 0),
        reaches(1, format!("dns:///{address}")),
        reaches(2, format!("unix://{}", path.display())),
    );
    let warning = "tracing is off: --distributed-tracing-address";
    assert!(invalid.member(0).logs(warning));
}
