//! Calls that no client library sends, written byte by byte over HTTP/2.

use std::time::{Duration, Instant};

use bytes::Bytes;
use ferrite_client::pb;
use ferrite_testkit::{Cluster, ServerKind, calls, requests};
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use tokio::net::TcpStream;

use crate::{beside_others, put};

/// The answer to a call.
#[derive(Debug)]
pub(crate) struct Answer {
    kind: String,
    /// The gRPC status: its code and message.
    pub(crate) status: (u32, String),
    messages: Bytes,
}

impl Answer {
    /// A stream that the server reset at the caller's deadline, as grpc-go's server does. A gRPC client tells its caller
    /// that the deadline is exceeded.
    fn reset(error: &hyper::Error) -> Self {
        assert!(format!("{error:?}").contains("CANCEL"), "{error:?}");
        Answer {
            kind: String::new(),
            status: (4, "context deadline exceeded".to_owned()),
            messages: Bytes::new(),
        }
    }
}

/// Sends one message and waits for the whole answer.
pub(crate) async fn call(
    endpoint: &str,
    path: &str,
    kind: &str,
    timeout: Option<&str>,
    message: &impl Message,
) -> Answer {
    Connection::open(endpoint)
        .await
        .call(path, kind, timeout, message)
        .await
}

/// Clones share the connection, which ends with the last one.
#[derive(Clone)]
pub(crate) struct Connection(String, http2::SendRequest<Full<Bytes>>);

impl Connection {
    pub(crate) async fn open(endpoint: &str) -> Connection {
        let address = endpoint.strip_prefix("http://").expect("clear text");
        let stream = TcpStream::connect(address).await.expect("a connection");
        let (sender, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(stream))
            .await
            .expect("HTTP/2");
        tokio::spawn(connection);
        Connection(endpoint.to_owned(), sender)
    }

    /// Sends one message, and leaves the response unread.
    pub(crate) async fn send(
        self,
        path: &str,
        kind: &str,
        timeout: Option<&str>,
        message: &impl Message,
    ) -> hyper::Result<http::Response<hyper::body::Incoming>> {
        let Connection(endpoint, mut sender) = self;
        let mut frame = vec![0];
        let size = u32::try_from(message.encoded_len()).expect("a small message");
        frame.extend(size.to_be_bytes());
        frame.extend(message.encode_to_vec());
        let mut request = http::Request::post(format!("{endpoint}{path}"))
            .header("content-type", kind)
            .header("te", "trailers");
        if let Some(timeout) = timeout {
            request = request.header("grpc-timeout", timeout);
        }
        let request = request.body(Full::new(Bytes::from(frame)));
        let request = request.expect("a request");
        sender.send_request(request).await
    }

    pub(crate) async fn call(
        self,
        path: &str,
        kind: &str,
        timeout: Option<&str>,
        message: &impl Message,
    ) -> Answer {
        let (parts, body) = match self.send(path, kind, timeout, message).await {
            Ok(answer) => answer.into_parts(),
            Err(error) => return Answer::reset(&error),
        };
        let body = match body.collect().await {
            Ok(body) => body,
            Err(error) => return Answer::reset(&error),
        };
        let trailers = body.trailers().unwrap_or(&parts.headers).clone();
        let text = |headers: &http::HeaderMap, name: &str| {
            let value = headers.get(name).map(|value| value.to_str().expect("text"));
            decoded(value.unwrap_or_default())
        };
        Answer {
            kind: text(&parts.headers, "content-type"),
            status: (
                text(&trailers, "grpc-status").parse().expect("a number"),
                text(&trailers, "grpc-message"),
            ),
            messages: body.to_bytes(),
        }
    }
}

/// Decodes a percent-encoded text.
fn decoded(text: &str) -> String {
    let mut parts = text.split('%');
    let mut out = parts.next().unwrap_or_default().as_bytes().to_vec();
    for part in parts {
        let (digits, rest) = part.split_at(2);
        out.push(u8::from_str_radix(digits, 16).expect("two digits"));
        out.extend(rest.as_bytes());
    }
    String::from_utf8(out).expect("text")
}

const RANGE: &str = "/etcdserverpb.KV/Range";
const GRPC: &str = "application/grpc";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn unknown_methods_are_reported_and_any_content_subtype_is_protobuf() {
    let _turn = beside_others().await;
    for kind in [ServerKind::Ferrite, ServerKind::Etcd] {
        let cluster = Cluster::builder().kinds(&[kind]).start().await;
        put(&cluster.client(0), "k", "v").await;
        let endpoint = cluster.member(0).endpoint();
        for (path, text) in [
            (
                "/etcdserverpb.KV/Fly",
                "unknown method Fly for service etcdserverpb.KV",
            ),
            (
                "/v3lockpb.Lock/Fly",
                "unknown method Fly for service v3lockpb.Lock",
            ),
            ("/no.Such/Range", "unknown service no.Such"),
            (
                "/etcdserverpb.KV/x/Range",
                "unknown service etcdserverpb.KV/x",
            ),
            // The server has no reflection service.
            (
                "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
                "unknown service grpc.reflection.v1.ServerReflection",
            ),
            ("/Range", "malformed method name: \"/Range\""),
        ] {
            let answer = call(endpoint, path, GRPC, None, &requests::get("k")).await;
            assert_eq!(answer.status, (12, text.to_owned()), "{kind:?}");
        }
        for (sent, answered) in [
            (GRPC, GRPC),
            ("application/grpc+proto", "application/grpc+proto"),
            ("application/grpc+xyz", "application/grpc+xyz"),
            ("application/grpc;xyz", "application/grpc+xyz"),
        ] {
            let answer = call(endpoint, RANGE, sent, None, &requests::get("k")).await;
            assert_eq!(answer.status, (0, String::new()), "{kind:?}: {sent}");
            assert_eq!(answer.kind, answered, "{kind:?}: {sent}");
            let found = pb::RangeResponse::decode(answer.messages.slice(5..)).unwrap();
            assert_eq!(found.count, 1, "{kind:?}: {sent}");
        }
        if kind == ServerKind::Ferrite {
            every_method_is_there(endpoint).await;
        }
    }
}

/// GR-02: calls every method with an empty message. It returns an error about the request, or waits; no method may
/// be unknown.
async fn every_method_is_there(endpoint: &str) {
    for (service, methods) in [
        (
            "etcdserverpb.KV",
            "Range RangeStream Put DeleteRange Txn Compact",
        ),
        ("etcdserverpb.Watch", "Watch"),
        (
            "etcdserverpb.Lease",
            "LeaseGrant LeaseRevoke LeaseKeepAlive LeaseTimeToLive LeaseLeases",
        ),
        (
            "etcdserverpb.Cluster",
            "MemberAdd MemberRemove MemberUpdate MemberList MemberPromote",
        ),
        (
            "etcdserverpb.Maintenance",
            "Alarm Status Defragment Hash HashKV Snapshot MoveLeader Downgrade",
        ),
        (
            "etcdserverpb.Auth",
            "AuthEnable AuthDisable AuthStatus Authenticate UserAdd UserGet UserList UserDelete \
             UserChangePassword UserGrantRole UserRevokeRole RoleAdd RoleGet RoleList RoleDelete \
             RoleGrantPermission RoleRevokePermission",
        ),
        ("v3lockpb.Lock", "Lock Unlock"),
        (
            "v3electionpb.Election",
            "Campaign Proclaim Leader Observe Resign",
        ),
        ("grpc.health.v1.Health", "Check Watch"),
    ] {
        for method in methods.split_whitespace() {
            let path = format!("/{service}/{method}");
            let (code, text) = call(endpoint, &path, GRPC, Some("300m"), &()).await.status;
            assert_ne!(code, 12, "{path}: {text}");
        }
    }
}

/// The server ends a call at the deadline that the caller sent, even if the caller still waits.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn a_call_ends_at_its_callers_deadline() {
    let _turn = beside_others().await;
    for kind in [ServerKind::Ferrite, ServerKind::Etcd] {
        let cluster = Cluster::builder().kinds(&[kind]).start().await;
        let client = cluster.client(0);
        put(&client, "k", "v").await;
        let endpoint = cluster.member(0).endpoint();
        let late = (4, "context deadline exceeded".to_owned());
        let since = Instant::now();
        // A stream that would never end.
        let watch = requests::watch("k", 0);
        let watch = call(
            endpoint,
            "/etcdserverpb.Watch/Watch",
            GRPC,
            Some("400m"),
            &watch,
        )
        .await;
        assert_eq!(watch.status, late, "{kind:?}");
        // A call that waits for another client.
        let name: Bytes = "lock".into();
        calls::grant(&client, 7, 60).await;
        let request = |lease| ferrite_proto::v3lockpb::LockRequest {
            name: name.clone(),
            lease,
        };
        let lock = "/v3lockpb.Lock/Lock";
        let first = call(endpoint, lock, GRPC, Some("10S"), &request(7)).await;
        assert_eq!(first.status.0, 0, "{kind:?}: {first:?}");
        let second = call(endpoint, lock, GRPC, Some("400m"), &request(0)).await;
        assert_eq!(second.status, late, "{kind:?}");
        assert!(since.elapsed() >= Duration::from_millis(800), "{kind:?}");
        // A range that the server has started to send.
        let many = (0..20).map(|batch| {
            let client = client.clone();
            tokio::spawn(async move {
                for n in 0..10 {
                    let ops = (0..100).map(|m| {
                        let key = format!("many/{batch}/{n}/{m}");
                        pb::request_op::Request::RequestPut(super::put_request(&key))
                    });
                    calls::txn(&client, requests::txn(ops)).await;
                }
            })
        });
        for batch in many.collect::<Vec<_>>() {
            batch.await.unwrap();
        }
        let all = pb::RangeRequest {
            range_end: "z".into(),
            serializable: true,
            ..requests::get("many")
        };
        let mut said = Vec::new();
        for timeout in ["1u", "1m", "2m", "4m", "8m", "16m", "32m", "64m"] {
            let answer = call(endpoint, RANGE, GRPC, Some(timeout), &all).await;
            said.push(answer.status);
        }
        let known = |status: &(u32, String)| status.0 == 0 || status.0 == 4;
        assert!(said.iter().all(known), "{kind:?}: {said:?}");
        assert!(
            said.iter().any(|status| status.0 == 4),
            "{kind:?}: {said:?}"
        );
    }
}
