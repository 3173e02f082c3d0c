//! Tests which calls are retried, on which endpoint, and for how long, with servers that fail in different ways.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use ferrite_client::{
    Client, Code, Config, ConnectCause, RetryPolicy, Status, connect_errors, describe,
    is_local_deadline, last_failure, pb,
};
use ferrite_proto::etcdserverpb::kv_server::{Kv, KvServer};
use http_body_util::{BodyExt, Full};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::service::TowerToHyperService;
use tokio::net::TcpListener;
use tonic::{Request, Response};

/// How a fake member handles a call.
#[derive(Clone)]
enum Behaviour {
    Serve,
    Refuse(Status),
    /// Returns this status after a delay.
    Late(Duration, Status),
    Hang,
    /// Closes the connection without a response.
    Cut,
}

struct Fake {
    behaviour: Mutex<Behaviour>,
    calls: AtomicUsize,
    metadata: Mutex<tonic::metadata::MetadataMap>,
    cut: tokio::sync::Notify,
}

impl Fake {
    async fn answer<T: Default, R>(&self, request: &Request<R>) -> Result<Response<T>, Status> {
        self.calls.fetch_add(1, Ordering::SeqCst);
        *self.metadata.lock().unwrap() = request.metadata().clone();
        let behaviour = self.behaviour.lock().unwrap().clone();
        match behaviour {
            Behaviour::Serve => Ok(Response::new(T::default())),
            Behaviour::Refuse(status) => Err(status),
            Behaviour::Late(wait, status) => {
                tokio::time::sleep(wait).await;
                Err(status)
            }
            Behaviour::Hang => std::future::pending().await,
            Behaviour::Cut => {
                self.cut.notify_one();
                std::future::pending().await
            }
        }
    }

    fn calls(&self) -> usize {
        self.calls.load(Ordering::SeqCst)
    }
}

struct Service(Arc<Fake>);

#[tonic::async_trait]
impl Kv for Service {
    async fn range(
        &self,
        r: Request<pb::RangeRequest>,
    ) -> Result<Response<pb::RangeResponse>, Status> {
        let mut response: Response<pb::RangeResponse> = self.0.answer(&r).await?;
        // The limit of the request determines the size of the response.
        let size = usize::try_from(r.get_ref().limit).unwrap_or(0);
        if size > 0 {
            response.get_mut().kvs = vec![ferrite_proto::mvccpb::KeyValue {
                value: vec![0; size].into(),
                ..Default::default()
            }];
        }
        Ok(response)
    }

    type RangeStreamStream =
        Pin<Box<dyn tokio_stream::Stream<Item = Result<pb::RangeStreamResponse, Status>> + Send>>;

    async fn range_stream(
        &self,
        _: Request<pb::RangeRequest>,
    ) -> Result<Response<Self::RangeStreamStream>, Status> {
        Err(Status::unimplemented("not here"))
    }

    async fn put(&self, r: Request<pb::PutRequest>) -> Result<Response<pb::PutResponse>, Status> {
        self.0.answer(&r).await
    }

    async fn delete_range(
        &self,
        r: Request<pb::DeleteRangeRequest>,
    ) -> Result<Response<pb::DeleteRangeResponse>, Status> {
        self.0.answer(&r).await
    }

    async fn txn(&self, r: Request<pb::TxnRequest>) -> Result<Response<pb::TxnResponse>, Status> {
        self.0.answer(&r).await
    }

    async fn compact(
        &self,
        r: Request<pb::CompactionRequest>,
    ) -> Result<Response<pb::CompactionResponse>, Status> {
        self.0.answer(&r).await
    }
}

async fn member(behaviour: Behaviour) -> (Arc<Fake>, String) {
    let fake = Arc::new(Fake {
        behaviour: Mutex::new(behaviour),
        calls: AtomicUsize::new(0),
        metadata: Mutex::default(),
        cut: tokio::sync::Notify::new(),
    });
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let served = Arc::clone(&fake);
    tokio::spawn(async move {
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            let served = Arc::clone(&served);
            tokio::spawn(async move {
                let service = TowerToHyperService::new(KvServer::new(Service(Arc::clone(&served))));
                let connection = hyper::server::conn::http2::Builder::new(TokioExecutor::new())
                    .serve_connection(TokioIo::new(stream), service);
                tokio::select! {
                    _ = connection => {}
                    () = served.cut.notified() => {}
                }
            });
        }
    });
    (fake, address.to_string())
}

/// A scripted response to a call of any method.
#[derive(Clone, Copy)]
enum Reply {
    /// An HTTP status without a gRPC status, as a balancer sends it.
    Http(u16),
    /// A gRPC status.
    Grpc(Code),
    /// An empty response.
    Success,
}

/// Starts a server that returns these responses in order, and then repeats the last one.
async fn scripted(replies: &'static [Reply]) -> (Arc<AtomicUsize>, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let calls = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&calls);
    let answer = hyper::service::service_fn(move |_: http::Request<hyper::body::Incoming>| {
        let call = counted.fetch_add(1, Ordering::SeqCst);
        let reply = replies[call.min(replies.len() - 1)];
        let response = http::Response::builder();
        let response = match reply {
            Reply::Http(status) => response.status(status),
            Reply::Grpc(code) => response.header("grpc-status", i32::from(code)),
            Reply::Success => response.header("content-type", "application/grpc"),
        };
        // The prefix of an empty message.
        let body = Full::new(Bytes::from_static(&[0; 5])).with_trailers(async move {
            let status = http::HeaderValue::from_static("0");
            let trailers = [(http::HeaderName::from_static("grpc-status"), status)];
            matches!(reply, Reply::Success).then(|| Ok(trailers.into_iter().collect()))
        });
        async move { response.body(body) }
    });
    tokio::spawn(async move {
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            let connection = hyper::server::conn::http2::Builder::new(TokioExecutor::new())
                .serve_connection(TokioIo::new(stream), answer.clone());
            tokio::spawn(connection);
        }
    });
    (calls, address.to_string())
}

/// Starts a server that accepts one connection and resets each stream with `reason`, after `wait`.
async fn resetting(reason: h2::Reason, wait: Duration) -> (Arc<AtomicUsize>, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let calls = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&calls);
    let service = hyper::service::service_fn(move |_: http::Request<hyper::body::Incoming>| {
        counted.fetch_add(1, Ordering::SeqCst);
        async move {
            tokio::time::sleep(wait).await;
            Err::<http::Response<Full<Bytes>>, _>(h2::Error::from(reason))
        }
    });
    tokio::spawn(async move {
        let (stream, _) = listener.accept().await.unwrap();
        drop(listener);
        let connection = hyper::server::conn::http2::Builder::new(TokioExecutor::new())
            .serve_connection(TokioIo::new(stream), service);
        let _ = connection.await;
    });
    (calls, address.to_string())
}

/// Returns an address where only the kernel accepts connections, and no process serves them.
fn deaf() -> (std::net::TcpListener, String) {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address.to_string())
}

/// Returns an address without a listener.
fn closed() -> String {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    listener.local_addr().unwrap().to_string()
}

fn client(endpoints: &[&str], timeout: Duration) -> Client {
    let mut config = Config::new(endpoints.iter().copied());
    config.call_timeout = Some(timeout);
    config.dial_timeout = SHORT;
    Client::new(config).unwrap()
}

const LONG: Duration = Duration::from_secs(20);
const SHORT: Duration = Duration::from_secs(1);

fn put() -> pb::PutRequest {
    pb::PutRequest::default()
}

fn range() -> pb::RangeRequest {
    pb::RangeRequest::default()
}

async fn failed_put(endpoint: &str, timeout: Duration) -> Status {
    let client = client(&[endpoint], timeout);
    client.kv().put(put()).await.unwrap_err()
}

async fn failed_range(endpoint: &str, timeout: Duration) -> Status {
    let client = client(&[endpoint], timeout);
    client.kv().range(range()).await.unwrap_err()
}

#[tokio::test]
async fn writes_skip_unresponsive_endpoints() {
    let (_deaf, deaf) = deaf();
    let (live, address) = member(Behaviour::Serve).await;
    let mut config = Config::new([closed(), deaf, address]);
    // Without a dial timeout, a call that waited for the unresponsive endpoint would fail.
    config.dial_timeout = Duration::ZERO;
    config.call_timeout = Some(LONG);
    let client = Client::new(config).unwrap();
    for _ in 0..5 {
        client.kv().put(put()).await.unwrap();
    }
    assert_eq!(live.calls(), 5);
}

#[tokio::test]
async fn a_call_waits_for_an_endpoint_to_appear() {
    let address = closed();
    let client = client(&[&address], LONG);
    let address: SocketAddr = address.parse().unwrap();
    let call = tokio::spawn(async move { client.kv().put(put()).await });
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert!(!call.is_finished());
    let listener = TcpListener::bind(address).await.unwrap();
    let (stream, _) = listener.accept().await.unwrap();
    let fake = member(Behaviour::Serve).await.0;
    let service = TowerToHyperService::new(KvServer::new(Service(fake)));
    tokio::spawn(
        hyper::server::conn::http2::Builder::new(TokioExecutor::new())
            .serve_connection(TokioIo::new(stream), service),
    );
    call.await.unwrap().unwrap();
}

#[tokio::test]
async fn a_read_is_repeated_elsewhere_when_a_member_is_unavailable() {
    let refusal = Status::unavailable("etcdserver: request timed out");
    let (bad, bad_address) = member(Behaviour::Refuse(refusal)).await;
    let (good, good_address) = member(Behaviour::Serve).await;
    let client = client(&[&bad_address, &good_address], LONG);
    // Round-robin: once both endpoints are connected, one of several calls uses the failing member first.
    let start = Instant::now();
    while bad.calls() == 0 {
        client.kv().range(range()).await.unwrap();
        assert!(start.elapsed() < LONG);
    }
    assert!(good.calls() >= 1);
}

#[tokio::test]
async fn a_write_that_may_have_happened_is_not_repeated() {
    let refusal = Status::unavailable("etcdserver: request timed out");
    let (bad, address) = member(Behaviour::Refuse(refusal)).await;
    let client = client(&[&address], LONG);
    let status = client.kv().put(put()).await.unwrap_err();
    assert_eq!(describe(&status), "etcdserver: request timed out");
    assert_eq!(status.code(), Code::Unavailable);
    assert_eq!(bad.calls(), 1);
}

#[tokio::test]
async fn a_write_refused_without_a_leader_is_retried() {
    let refusal = Status::unavailable("etcdserver: no leader");
    let (fake, address) = member(Behaviour::Refuse(refusal)).await;
    let client = client(&[&address], LONG);
    let call = tokio::spawn(async move { client.kv().put(put()).await });
    while fake.calls() < 3 {
        tokio::task::yield_now().await;
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    *fake.behaviour.lock().unwrap() = Behaviour::Serve;
    call.await.unwrap().unwrap();
}

#[tokio::test]
async fn a_lost_connection_fails_a_write_and_retries_a_read() {
    let (fake, address) = member(Behaviour::Cut).await;
    let client = client(&[&address], LONG);
    let status = client.kv().put(put()).await.unwrap_err();
    assert_eq!(status.code(), Code::Unavailable, "{status:?}");
    assert_eq!(fake.calls(), 1);
    let reader = client.clone();
    let read = tokio::spawn(async move { reader.kv().range(range()).await });
    while fake.calls() < 2 {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    *fake.behaviour.lock().unwrap() = Behaviour::Serve;
    read.await.unwrap().unwrap();
    // The next write uses a new connection.
    client.kv().put(put()).await.unwrap();
}

#[tokio::test]
async fn a_stream_reset_has_grpcs_code_and_keeps_the_connection() {
    let (calls, address) = resetting(h2::Reason::CANCEL, Duration::ZERO).await;
    let client = client(&[&address], LONG);
    for call in 1..=3 {
        let status = client.kv().put(put()).await.unwrap_err();
        assert_eq!(status.code(), Code::Cancelled, "{status:?}");
        // The server accepts only one connection.
        assert_eq!(calls.load(Ordering::SeqCst), call);
    }
}

#[tokio::test]
async fn a_stream_reset_at_the_deadline_is_deadline_exceeded() {
    // The server measures the deadline itself, so it may end the call before the client does.
    let (_, address) = resetting(h2::Reason::CANCEL, SHORT - Duration::from_millis(30)).await;
    let status = client(&[&address], SHORT).kv().put(put()).await;
    let status = status.unwrap_err();
    assert_eq!(status.code(), Code::DeadlineExceeded, "{status:?}");
    assert_eq!(describe(&status), "context deadline exceeded");
}

#[tokio::test]
async fn the_last_error_is_reported_when_the_server_ends_the_call_at_its_deadline() {
    // The second attempt gets the remaining time, and the server notices first that it has passed.
    let (fake, address) = member(Behaviour::Refuse(Status::unavailable("first"))).await;
    let client = client(&[&address], SHORT);
    let read = tokio::spawn(async move { client.kv().range(range()).await });
    while fake.calls() < 1 {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let delay = SHORT - Duration::from_millis(50);
    let late = Behaviour::Late(delay, Status::deadline_exceeded("late"));
    *fake.behaviour.lock().unwrap() = late;
    let status = read.await.unwrap().unwrap_err();
    assert_eq!(
        last_failure(&status).as_deref(),
        Some("first"),
        "{status:?}"
    );
}

#[tokio::test]
async fn a_timeout_returns_the_clients_deadline_error() {
    let (_fake, address) = member(Behaviour::Hang).await;
    let start = Instant::now();
    let status = failed_put(&address, SHORT).await;
    assert!(start.elapsed() >= SHORT);
    assert!(is_local_deadline(&status));
    assert_eq!(describe(&status), "context deadline exceeded");

    let status = failed_put(&closed(), SHORT).await;
    assert_eq!(describe(&status), "context deadline exceeded");
    let last = last_failure(&status).unwrap();
    assert!(last.contains("refused"), "{last}");

    // A deadline of the server itself is not mistaken for the client's.
    let refusal = Status::deadline_exceeded("context deadline exceeded");
    let (_fake, address) = member(Behaviour::Refuse(refusal)).await;
    let status = failed_put(&address, LONG).await;
    assert_eq!(
        describe(&status),
        "rpc error: code = DeadlineExceeded desc = context deadline exceeded"
    );
}

#[tokio::test]
async fn calls_carry_version_token_require_leader_and_timeout_metadata() {
    let (fake, address) = member(Behaviour::Serve).await;
    let mut config = Config::new([address]);
    config.require_leader = true;
    config.token = Some("abc.1".into());
    let client = Client::connect(config).await.unwrap();
    client.kv().put(put()).await.unwrap();
    let metadata = fake.metadata.lock().unwrap().clone();
    for (name, value) in [
        ("client-api-version", "3.7"),
        ("token", "abc.1"),
        ("hasleader", "true"),
    ] {
        assert_eq!(metadata.get(name).unwrap(), value);
    }
    assert!(metadata.get("grpc-timeout").is_some());
    client.channel().set_token(None);
    client.kv().put(put()).await.unwrap();
    assert!(fake.metadata.lock().unwrap().get("token").is_none());
}

#[tokio::test]
async fn request_and_response_sizes_are_limited() {
    let (fake, address) = member(Behaviour::Serve).await;
    let mut config = Config::new([address]);
    config.max_send_bytes = 1000;
    config.max_recv_bytes = 1000;
    let client = Client::new(config).unwrap();
    let request = pb::PutRequest {
        value: vec![0; 2000].into(),
        ..Default::default()
    };
    let status = client.kv().put(request).await.unwrap_err();
    assert_eq!(
        describe(&status),
        "rpc error: code = ResourceExhausted desc = trying to send message larger than max (2003 vs. 1000)"
    );
    assert_eq!(fake.calls(), 0);
    let request = pb::RangeRequest {
        limit: 2000,
        ..Default::default()
    };
    let status = client.kv().range(request).await.unwrap_err();
    assert_eq!(status.code(), Code::ResourceExhausted);
    assert!(
        status
            .message()
            .starts_with("grpc: received message larger than max ("),
        "{status:?}"
    );
}

#[tokio::test]
async fn a_load_balancer_without_a_backend_is_retried() {
    for status in [502, 503, 504] {
        let replies: &[Reply] = match status {
            502 => &[Reply::Http(502), Reply::Success],
            503 => &[Reply::Http(503), Reply::Success],
            _ => &[Reply::Http(504), Reply::Success],
        };
        let (calls, address) = scripted(replies).await;
        client(&[&address], LONG).kv().range(range()).await.unwrap();
        assert_eq!(calls.load(Ordering::SeqCst), 2);
        // A server may have received the write.
        let (calls, address) = scripted(replies).await;
        let status = failed_put(&address, LONG).await;
        assert_eq!(status.code(), Code::Unavailable);
        assert!(
            status.message().starts_with("unexpected HTTP status code"),
            "{status:?}"
        );
        assert_eq!(calls.load(Ordering::SeqCst), 1);
    }
}

#[tokio::test]
async fn the_retry_policy_decides_which_calls_are_repeated() {
    async fn outcomes(replies: &'static [Reply], policy: RetryPolicy) -> [Option<Code>; 3] {
        let client = async || {
            let mut config = Config::new([scripted(replies).await.1]);
            config.retry_policy = policy;
            Client::new(config).unwrap()
        };
        let read = client().await.kv().range(range()).await.err();
        let grant = pb::LeaseGrantRequest::default();
        let grant = client().await.lease().lease_grant(grant).await.err();
        let write = client().await.kv().put(put()).await.err();
        [read, grant, write].map(|error| error.map(|status| status.code()))
    }
    let unavailable = &[Reply::Grpc(Code::Unavailable), Reply::Success];
    let late = &[
        Reply::Grpc(Code::DeadlineExceeded),
        Reply::Grpc(Code::Cancelled),
        Reply::Success,
    ];
    let failed = Some(Code::Unavailable);
    let reads = outcomes(unavailable, RetryPolicy::Reads).await;
    assert_eq!(reads, [None, failed, failed]);
    let go = outcomes(unavailable, RetryPolicy::GoClient).await;
    assert_eq!(go, [None, None, failed]);
    let failed = Some(Code::DeadlineExceeded);
    let reads = outcomes(late, RetryPolicy::Reads).await;
    assert_eq!(reads, [failed; 3]);
    let go = outcomes(late, RetryPolicy::GoClient).await;
    assert_eq!(go, [None, None, failed]);
}

#[tokio::test]
async fn a_wrong_configuration_fails_at_once() {
    let (_live, address) = member(Behaviour::Serve).await;
    for (endpoint, cause) in [
        (
            format!("https://{address}"),
            ConnectCause::ServerSpeaksPlaintext,
        ),
        ("ftp://127.0.0.1:1".to_owned(), ConnectCause::InvalidAddress),
    ] {
        let mut config = Config::new([endpoint]);
        config.detect_misconfiguration = true;
        // A dial timeout of zero means none.
        config.dial_timeout = Duration::ZERO;
        config.call_timeout = Some(100 * LONG);
        let mut kv = Client::new(config).unwrap().kv();
        let ended = tokio::time::timeout(LONG, kv.put(put())).await;
        let status = ended.expect("the call does not wait").unwrap_err();
        assert_eq!(describe(&status), "context deadline exceeded");
        assert_eq!(connect_errors(&status)[0].cause, cause, "{status:?}");
    }
    // A single endpoint that may recover is enough to wait for.
    let mut config = Config::new(["ftp://127.0.0.1:1".to_owned(), closed()]);
    config.detect_misconfiguration = true;
    config.call_timeout = Some(SHORT);
    let start = Instant::now();
    let client = Client::new(config).unwrap();
    let status = client.kv().put(put()).await.unwrap_err();
    assert!(start.elapsed() >= SHORT);
    let causes: Vec<_> = connect_errors(&status).iter().map(|e| e.cause).collect();
    assert_eq!(
        causes,
        [ConnectCause::InvalidAddress, ConnectCause::Refused]
    );
}

#[tokio::test]
async fn a_server_with_another_protocol_is_reported() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            let _ =
                tokio::io::AsyncWriteExt::write_all(&mut stream, b"HTTP/1.1 400 Bad\r\n\r\n").await;
        }
    });
    let status = failed_range(&address, SHORT).await;
    assert_eq!(describe(&status), "context deadline exceeded");
    assert!(last_failure(&status).unwrap().contains(&address));
}

/// An invalid endpoint counts as unreachable, so that the client still uses the valid ones.
#[tokio::test]
async fn an_invalid_endpoint_is_named_if_no_member_answers() {
    assert!(Client::new(Config::new(Vec::<String>::new())).is_err());
    for (endpoint, word) in [
        ("ftp://127.0.0.1:2379", "scheme"),
        ("https://", "address"),
        ("http://127.0.0.1", "port"),
    ] {
        let status = failed_range(endpoint, SHORT).await;
        assert_eq!(describe(&status), "context deadline exceeded");
        let why = last_failure(&status).unwrap_or_default();
        assert!(why.contains(endpoint) && why.contains(word), "{why}");
    }
}
