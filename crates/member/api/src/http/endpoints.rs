//! The HTTP endpoints: health, readiness and version on the client port; members and hashes on the peer port.

use std::time::{Duration, Instant};

use ::http::header::{ALLOW, CONNECTION, CONTENT_TYPE, HeaderValue, LOCATION, SERVER};
use ::http::{Method, Request, Response, StatusCode};
use bytes::Bytes;
use ferrite_apply::ApplyError;
use ferrite_membership::members_json;
use ferrite_metrics::Operation;
use ferrite_mvcc::kv;
use ferrite_node::background::corruption::HASH_PATH;
use ferrite_node::background::versions::DOWNGRADE_PATH;
use ferrite_node::config::ETCD_VERSION;
use ferrite_node::handle::leases::INTERNAL_PATH;
use ferrite_node::handle::renewals::{BATCH_PATH, Patience, RENEW_PATH};
use ferrite_node::{Error, Node, failpoint_in_call, hex};
use ferrite_proto::MemberId;
use ferrite_proto::etcdserverpb::{
    AlarmType, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse, RangeRequest, ResponseHeader,
};
use ferrite_proto::leasepb::{LeaseInternalRequest, LeaseInternalResponse};
use ferrite_supervisor::Supervisor;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper::body::Incoming;
use hyper::ext::ReasonPhrase;
use prost::Message as _;

use super::held_up;
use crate::grpc::status;
use crate::net::refusal::OUTVOTED;
use ferrite_telemetry::metrics::ReadTimer;

/// Maximum bytes read from a request body that is not needed; the same as Go's.
const DRAIN_BYTES_MAX: usize = 256 << 10;
/// Maximum time for reading an unneeded request body.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// The path of a forwarded promotion, without the ID of the member.
pub(super) const PROMOTE_PREFIX: &str = "/members/promote/";
/// Maximum size of a peer's request body in bytes.
pub(super) const PEER_BODY_MAX: usize = 64 << 10;
/// Time limit for receiving a peer's request body.
pub(super) const BODY_TIMEOUT: Duration = Duration::from_secs(30);

fn answer(status: StatusCode, kind: &'static str, body: impl Into<Bytes>) -> Response<Bytes> {
    let mut response = Response::new(body.into());
    *response.status_mut() = status;
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}

const TEXT: &str = "text/plain; charset=utf-8";
const JSON: &str = "application/json";
const HTML: &str = "text/html; charset=utf-8";
/// Identifies this program on the peer port, where `/version` reports a version of etcd. Used by `etcdutl takeover`.
const PROGRAM: HeaderValue =
    HeaderValue::from_static(concat!("Ferrite/", env!("CARGO_PKG_VERSION")));

fn text(status: StatusCode, body: impl Into<Bytes>) -> Response<Bytes> {
    let mut response = answer(status, TEXT, body);
    response.headers_mut().insert(
        "X-Content-Type-Options",
        HeaderValue::from_static("nosniff"),
    );
    response
}

/// Returns the same response as Go for an unknown path.
pub fn not_found() -> Response<Bytes> {
    text(StatusCode::NOT_FOUND, "404 page not found\n")
}

/// Returns a response without a body.
pub fn empty(status: StatusCode) -> Response<Bytes> {
    let mut response = Response::new(Bytes::new());
    *response.status_mut() = status;
    response
}

/// Returns a plain-text response.
pub fn plain_text(status: StatusCode, body: impl Into<Bytes>) -> Response<Bytes> {
    text(status, body)
}

/// Returns a JSON response.
pub fn json(body: String) -> Response<Bytes> {
    answer(StatusCode::OK, "application/json; charset=utf-8", body)
}

/// Redirects to another path.
pub fn redirect(method: &Method, path: &str, query: Option<&str>) -> Response<Bytes> {
    let to = match query {
        Some(query) => format!("{path}?{query}"),
        None => path.to_owned(),
    };
    // Use 307, because clients drop the request body after a 301.
    let mut response = empty(StatusCode::TEMPORARY_REDIRECT);
    if method == Method::GET || method == Method::HEAD {
        response = answer(StatusCode::TEMPORARY_REDIRECT, HTML, Bytes::new());
    }
    if method == Method::GET {
        let escaped = to
            .replace('&', "&amp;")
            .replace('<', "&lt;")
            .replace('>', "&gt;")
            .replace('"', "&#34;")
            .replace('\'', "&#39;");
        *response.body_mut() = format!("<a href=\"{escaped}\">Temporary Redirect</a>.\n\n").into();
    }
    if let Ok(to) = HeaderValue::from_bytes(to.as_bytes()) {
        response.headers_mut().insert(LOCATION, to);
    }
    response
}

/// Rejects a request without a Host header.
pub fn no_host() -> Response<Bytes> {
    bad_request("400 Bad Request: missing required Host header")
}

/// Rejects a request whose target is malformed or that names several hosts.
pub fn bad_target() -> Response<Bytes> {
    bad_request("400 Bad Request")
}

/// Rejects a request with this text, also as the reason phrase, and closes the connection.
fn bad_request(words: &'static str) -> Response<Bytes> {
    let mut response = answer(StatusCode::BAD_REQUEST, TEXT, words);
    response
        .headers_mut()
        .insert(CONNECTION, HeaderValue::from_static("close"));
    if let Some(reason) = words.strip_prefix("400 ") {
        let reason = ReasonPhrase::from_static(reason.as_bytes());
        response.extensions_mut().insert(reason);
    }
    response
}

/// Rejects an HTTP request at a port for gRPC. The body has the form of the gateway's errors, which its clients show.
pub fn wrong_port(http_urls: &str, remote: &str) -> Response<Bytes> {
    let message = format!(
        "this port serves only gRPC; send HTTP requests to {http_urls} (--listen-client-http-urls)"
    );
    tracing::warn!(
        "remote-addr" = remote,
        error = message,
        "rejected request on client endpoint"
    );
    let code = tonic::Code::Unimplemented as i32;
    let body = serde_json::json!({"error": message, "code": code, "message": message});
    answer(StatusCode::MISDIRECTED_REQUEST, JSON, format!("{body}\n"))
}

/// Rejects a request whose Host header is not allowed. The text is etcd's, so that users can search for it.
pub fn misdirected(host: &str) -> Response<Bytes> {
    text(
        StatusCode::MISDIRECTED_REQUEST,
        format!(
            "
etcd received your request, but the Host header was unrecognized.

To fix this, choose one of the following options:
- Enable TLS, then any HTTPS request will be allowed.
- Add the hostname you want to use to the whitelist in settings.
  - e.g. etcd --host-whitelist {host:?}

This requirement has been added to help prevent \"DNS Rebinding\" attacks (CVE-2018-5702).

"
        ),
    )
}

/// Rejects a client that expects to be authenticated by its certificate, which the gateway ignores.
pub fn certificate_ignored() -> Response<Bytes> {
    text(
        StatusCode::BAD_REQUEST,
        "CommonName of client sending a request against gateway will be ignored and not used as expected\n",
    )
}

/// Rejects every method but GET.
pub fn reject_non_get(method: &Method) -> Option<Response<Bytes>> {
    (method != Method::GET).then(|| allow_only("GET"))
}

fn allow_only(method: &'static str) -> Response<Bytes> {
    let mut response = text(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n");
    response
        .headers_mut()
        .insert(ALLOW, HeaderValue::from_static(method));
    response
}

/// Returns the decoded values of a query parameter. Skips pairs that Go cannot parse.
fn parameters<'a>(query: &'a str, name: &'a str) -> impl Iterator<Item = String> + 'a {
    query.split('&').filter_map(move |pair| {
        if pair.contains(';') {
            return None;
        }
        let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
        (query_decode(key)? == name).then(|| query_decode(value))?
    })
}

/// Decodes a component of a query.
fn query_decode(text: &str) -> Option<String> {
    percent_decode(&text.replace('+', " "))
}

/// Decodes percent-encoded text; `None` if it is malformed.
pub fn percent_decode(text: &str) -> Option<String> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.bytes();
    while let Some(byte) = rest.next() {
        bytes.push(match byte {
            b'%' => {
                let mut digit = || char::from(rest.next()?).to_digit(16);
                u8::try_from(digit()? * 16 + digit()?).ok()?
            }
            other => other,
        });
    }
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

/// Handles a request on the client port.
pub async fn serve_client(
    supervisor: &Supervisor,
    node: &Node,
    method: &Method,
    path: &str,
    query: &str,
) -> Response<Bytes> {
    if path == "/version" {
        return reject_non_get(method).unwrap_or_else(|| version(node, ETCD_VERSION));
    }
    let probed = serve_probe(supervisor, node, method, path, query).await;
    probed.unwrap_or_else(not_found)
}

/// Serves health and readiness checks on the client port and on metrics-only listeners.
pub async fn serve_probe(
    supervisor: &Supervisor,
    node: &Node,
    method: &Method,
    path: &str,
    query: &str,
) -> Option<Response<Bytes>> {
    match path {
        "/health" => match reject_non_get(method) {
            Some(refused) => {
                tracing::warn!("status-code" = refused.status().as_u16(), "/health error");
                Some(refused)
            }
            None => Some(health(node, query).await),
        },
        _ => {
            for (prefix, checks) in [("/livez", LIVEZ), ("/readyz", READYZ)] {
                let Some(rest) = path.strip_prefix(prefix) else {
                    continue;
                };
                let single = match rest {
                    "" => None,
                    _ => match rest
                        .strip_prefix('/')
                        .and_then(|name| checks.iter().find(|check| check.name() == name))
                    {
                        Some(check) => Some(*check),
                        None => continue,
                    },
                };
                if let Some(refused) = reject_non_get(method) {
                    return Some(refused);
                }
                let kind = prefix.trim_start_matches('/');
                let wanted = single.as_ref().map_or(checks, std::slice::from_ref);
                let response = run_health_checks(node, kind, wanted, query).await;
                return Some(match path {
                    "/readyz" => with_waits(supervisor, response),
                    _ => response,
                });
            }
            None
        }
    }
}

/// Puts a line for each wait of the member before the body of a response. The status stays.
pub fn with_waits(supervisor: &Supervisor, response: Response<Bytes>) -> Response<Bytes> {
    let mut lines = String::new();
    for wait in supervisor.view().waits {
        lines.push_str(&format!(
            "[!]{} waits: {}; way out: {}\n",
            wait.state.as_str(),
            wait.reason,
            wait.way_out
        ));
    }
    response.map(|body| [lines.as_bytes(), &body].concat().into())
}

/// Handles `/version`. `server` is the server version to report. On the peer port it can be lower than the real one,
/// because the leader computes the cluster version from it.
fn version(node: &Node, server: &str) -> Response<Bytes> {
    let cluster = node.published().cluster();
    let storage = node
        .storage_version()
        .map_or_else(|| "unknown".to_owned(), |version| version.to_string());
    let cluster = cluster
        .version
        .map_or_else(|| "not_decided".to_owned(), |version| version.to_string());
    answer(
        StatusCode::OK,
        JSON,
        format!(
            "{{\"etcdserver\":\"{server}\",\"etcdcluster\":\"{cluster}\",\"storage\":\"{storage}\"}}"
        ),
    )
}

async fn health(node: &Node, query: &str) -> Response<Bytes> {
    let excluded: Vec<String> = parameters(query, "exclude").collect();
    let serializable = parameters(query, "serializable")
        .next()
        .is_some_and(|value| value == "true");
    let reason = unhealthy(node, &excluded, serializable).await;
    let metrics = node.metrics();
    match reason {
        None => metrics.health_success.inc(),
        Some(_) => metrics.health_failures.inc(),
    }
    health_page(reason)
}

/// Returns the response of `/health`.
pub fn health_page(reason: Option<String>) -> Response<Bytes> {
    match reason {
        None => answer(
            StatusCode::OK,
            TEXT,
            "{\"health\":\"true\",\"reason\":\"\"}",
        ),
        Some(reason) => {
            let output = serde_json::json!({"health": "false", "reason": reason}).to_string();
            tracing::warn!(output, "status-code" = 503, "/health error");
            text(StatusCode::SERVICE_UNAVAILABLE, output + "\n")
        }
    }
}

async fn unhealthy(node: &Node, excluded: &[String], serializable: bool) -> Option<String> {
    for alarm in node.published().alarms(AlarmType::None) {
        let name = alarm.kind_name();
        if excluded.contains(&name) {
            continue;
        }
        return Some(match alarm.alarm() {
            AlarmType::Nospace | AlarmType::Corrupt => format!("ALARM {name}"),
            AlarmType::None => "ALARM UNKNOWN".to_owned(),
        });
    }
    let read = match serializable {
        _ if node.status().is_outvoted() => Err(OUTVOTED.to_owned()),
        true => read_one(node, true).await,
        false => match held_up::writes_wait(node).await {
            // Check this before the leader, because a blocked stage may also be the reason why there is no leader.
            Some(reason) => Err(reason),
            None if node.status().leader() == MemberId::NONE => {
                return Some("RAFT NO LEADER".to_owned());
            }
            None => read_linearizably(node).await,
        },
    };
    read.err().map(|error| format!("RANGE ERROR:{error}"))
}

/// Reads one key to check whether reads work.
async fn read_one(node: &Node, serializable: bool) -> Result<(), String> {
    let reading = ReadTimer::begin(node, Operation::Range);
    if !serializable {
        node.linearizable()
            .await
            .map_err(|error| status::status(&error).message().to_owned())?;
    }
    let request = RangeRequest {
        key: Bytes::from_static(b"a"),
        limit: 1,
        ..RangeRequest::default()
    };
    let started = Instant::now();
    let found = kv::range_if_short(node.store(), &request, kv::INLINE_BYTES);
    node.metrics()
        .observe_range(found.is_ok(), started.elapsed());
    found.map_err(|error| error.to_string())?;
    reading.end(true);
    Ok(())
}

/// Reads one key linearizably. Fails as soon as the stage that delays the read is found, because few health checks wait
/// until the request timeout.
async fn read_linearizably(node: &Node) -> Result<(), String> {
    tokio::select! {
        read = read_one(node, false) => read,
        reason = held_up::read_waits(node) => Err(reason),
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Check {
    DataCorruption,
    SerializableRead,
    LinearizableRead,
    NonLearner,
}

const LIVEZ: &[Check] = &[Check::SerializableRead];
const READYZ: &[Check] = &[
    Check::DataCorruption,
    Check::SerializableRead,
    Check::LinearizableRead,
    Check::NonLearner,
];

impl Check {
    fn name(self) -> &'static str {
        match self {
            Check::DataCorruption => "data_corruption",
            Check::SerializableRead => "serializable_read",
            Check::LinearizableRead => "linearizable_read",
            Check::NonLearner => "non_learner",
        }
    }

    async fn run(self, node: &Node) -> Result<(), String> {
        match self {
            Check::DataCorruption if node.status().is_outvoted() => Err(OUTVOTED.to_owned()),
            Check::DataCorruption => {
                if node.published().alarms(AlarmType::Corrupt).is_empty() {
                    Ok(())
                } else {
                    Err("alarm activated: CORRUPT".to_owned())
                }
            }
            Check::SerializableRead => read_one(node, true).await,
            Check::LinearizableRead => match held_up::writes_wait(node).await {
                Some(reason) => Err(reason),
                None => read_linearizably(node).await,
            },
            Check::NonLearner => {
                let cluster = node.published().cluster();
                match cluster.member(node.member_id()) {
                    Some(member) if member.is_learner => {
                        Err("not supported for learner".to_owned())
                    }
                    _ => Ok(()),
                }
            }
        }
    }
}

fn count(node: &Node, kind: &str, name: &str, well: bool) {
    let metrics = node.metrics();
    let status = if well { "success" } else { "error" };
    metrics.healthcheck.set(&[kind, name], well.into());
    metrics.healthchecks.inc(&[kind, name, status]);
}

async fn run_health_checks(
    node: &Node,
    kind: &str,
    checks: &[Check],
    query: &str,
) -> Response<Bytes> {
    let excluded: Vec<String> = parameters(query, "exclude").collect();
    for name in &excluded {
        if !checks.iter().any(|check| check.name() == name) {
            tracing::warn!(
                name = name.as_str(),
                "some health checks cannot be excluded: unknown name"
            );
        }
    }
    let verbose = query
        .split('&')
        .any(|pair| pair.split('=').next() == Some("verbose"));
    let mut lines = String::new();
    let mut failed = false;
    for check in checks {
        if excluded.iter().any(|name| name == check.name()) {
            continue;
        }
        let outcome = check.run(node).await;
        count(node, kind, check.name(), outcome.is_ok());
        match outcome {
            Ok(()) => lines.push_str(&format!("[+]{} ok\n", check.name())),
            Err(error) => {
                failed = true;
                lines.push_str(&format!("[-]{} failed: {error}\n", check.name()));
            }
        }
    }
    if failed {
        tracing::warn!(output = lines.as_str(), "health check failed");
        return text(StatusCode::SERVICE_UNAVAILABLE, lines + "\n");
    }
    text(
        StatusCode::OK,
        if verbose {
            lines + "ok\n"
        } else {
            "ok\n".to_owned()
        },
    )
}

/// Handles the requests of other members on the peer port, except for Raft messages.
pub async fn serve_peer(node: &Node, request: Request<Incoming>) -> Response<Bytes> {
    let (parts, body) = request.into_parts();
    let asked = parts.headers.get("X-Etcd-Cluster-ID");
    let is_for_other_cluster =
        asked.is_some_and(|id| !id.is_empty() && *id != hex(node.cluster_id()));
    let hashes = parts.uri.path() == HASH_PATH;
    let mut response = match parts.uri.path() {
        "/version" => {
            return reject_non_get(&parts.method).unwrap_or_else(|| {
                let mut response = version(node, &node.advertised_version().to_string());
                response.headers_mut().insert(SERVER, PROGRAM);
                response
            });
        }
        "/members" => reject_non_get(&parts.method).unwrap_or_else(|| member_list(node)),
        HASH_PATH => match reject_non_get(&parts.method) {
            Some(refused) => refused,
            None => {
                if is_for_other_cluster {
                    text(StatusCode::PRECONDITION_FAILED, "cluster ID mismatch\n")
                } else {
                    let agent = parts.headers.get(http::header::USER_AGENT);
                    let is_etcd = asked.is_some()
                        && agent.is_some_and(|it| it.as_bytes().starts_with(b"Go-http-client"));
                    hash_kv(node, body, is_etcd).await
                }
            }
        },
        RENEW_PATH | BATCH_PATH | INTERNAL_PATH => {
            return if is_for_other_cluster {
                other_cluster()
            } else if parts.method == Method::POST {
                lease(node, &parts.uri, body).await
            } else {
                text(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n")
            };
        }
        DOWNGRADE_PATH => match reject_non_get(&parts.method) {
            Some(refused) => refused,
            None => match node.linearizable().await {
                Ok(()) => {
                    let cluster = node.published().cluster();
                    let enabled = cluster
                        .downgrade
                        .as_ref()
                        .is_some_and(|downgrade| downgrade.enabled);
                    answer(StatusCode::OK, "text/plain", enabled.to_string())
                }
                Err(error) => text(
                    StatusCode::INTERNAL_SERVER_ERROR,
                    format!(
                        "failed linearized read: {}\n",
                        status::status(&error).message()
                    ),
                ),
            },
        },
        path => match path.strip_prefix(PROMOTE_PREFIX) {
            Some(_) if is_for_other_cluster => other_cluster(),
            Some(id) => promote(node, &parts.method, id).await,
            None => return not_found(),
        },
    };
    let refused = match hashes {
        true => response.status() != StatusCode::OK,
        false => response.status() == StatusCode::METHOD_NOT_ALLOWED,
    };
    if !refused && let Ok(id) = HeaderValue::from_str(&hex(node.cluster_id())) {
        response.headers_mut().insert("X-Etcd-Cluster-ID", id);
    }
    response
}

/// Refuses a request that a follower of another cluster has forwarded. The follower would pass 404 or 412 on to its client.
fn other_cluster() -> Response<Bytes> {
    text(StatusCode::MISDIRECTED_REQUEST, "cluster ID mismatch\n")
}

fn member_list(node: &Node) -> Response<Bytes> {
    let members = members_json(node.published().cluster().members.values());
    answer(StatusCode::OK, JSON, members + "\n")
}

/// Promotes a learner for a follower that considers this member the leader.
async fn promote(node: &Node, method: &Method, id: &str) -> Response<Bytes> {
    if method != Method::POST {
        return allow_only("POST");
    }
    let Ok(id) = id.parse::<u64>() else {
        return text(
            StatusCode::NOT_FOUND,
            format!("member {id} not found in cluster\n"),
        );
    };
    use ferrite_apply::ApplyError::Membership;
    use ferrite_membership::Error as E;
    match node.promote_member(MemberId(id)).await {
        Ok(_) => member_list(node),
        Err(Error::Apply(Membership(error @ (E::IdNotFound | E::IdRemoved)))) => {
            text(StatusCode::NOT_FOUND, format!("{error}\n"))
        }
        Err(Error::Apply(Membership(error @ E::MemberNotLearner))) => {
            text(StatusCode::PRECONDITION_FAILED, format!("{error}\n"))
        }
        Err(error @ Error::LearnerNotReady) => text(
            StatusCode::PRECONDITION_FAILED,
            format!("etcdserver: {error}\n"),
        ),
        Err(error) => {
            tracing::warn!("member-id" = %hex(id), error = %error, "failed to promote a member");
            answer(
                StatusCode::INTERNAL_SERVER_ERROR,
                JSON,
                "{\"message\":\"Internal Server Error\"}",
            )
        }
    }
}

/// Renews or describes leases for a member that considers this one the leader.
async fn lease(node: &Node, target: &http::Uri, body: Incoming) -> Response<Bytes> {
    let path = target.path();
    let limited =
        tokio::time::timeout(BODY_TIMEOUT, Limited::new(body, PEER_BODY_MAX).collect()).await;
    let body = match limited {
        Ok(Ok(body)) => body.to_bytes(),
        Ok(Err(error)) if error.is::<LengthLimitError>() => {
            return text(StatusCode::PAYLOAD_TOO_LARGE, "request body too large\n");
        }
        Ok(Err(_)) | Err(_) => return text(StatusCode::BAD_REQUEST, "error reading body\n"),
    };
    if path == BATCH_PATH {
        let patience = Patience::of_query(target.query());
        return match node.renew_batch_for_peer(&body, patience).await {
            Ok(Some(ttls)) => answer(StatusCode::OK, "application/octet-stream", ttls),
            Ok(None) => text(StatusCode::BAD_REQUEST, "error unmarshalling request\n"),
            Err(error) => text(StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n")),
        };
    }
    let answered = if path == RENEW_PATH {
        let Ok(LeaseKeepAliveRequest { id }) = LeaseKeepAliveRequest::decode(body) else {
            return text(StatusCode::BAD_REQUEST, "error unmarshalling request\n");
        };
        node.renew_lease_for_peer(id).await.map(|ttl| {
            let response = LeaseKeepAliveResponse {
                header: None,
                id,
                ttl,
            };
            response.encode_to_vec()
        })
    } else {
        let Some(LeaseTimeToLiveRequest { id, keys }) = LeaseInternalRequest::decode(body)
            .ok()
            .and_then(|request| request.lease_time_to_live_request)
        else {
            return text(StatusCode::BAD_REQUEST, "error unmarshalling request\n");
        };
        failpoint_in_call("beforeLookupWhenForwardLeaseTimeToLive").await;
        let found = node.local_lease_time_to_live(id, keys).await;
        found
            .and_then(|found| found.ok_or(Error::Apply(ApplyError::LeaseNotFound)))
            .map(|found| {
                let response = LeaseTimeToLiveResponse {
                    header: Some(ResponseHeader::default()),
                    id,
                    ttl: found.remaining_seconds,
                    granted_ttl: found.granted_seconds,
                    keys: found.keys,
                };
                LeaseInternalResponse {
                    lease_time_to_live_response: Some(response),
                }
                .encode_to_vec()
            })
    };
    match answered {
        Ok(body) => answer(StatusCode::OK, "application/protobuf", body),
        Err(Error::Apply(ApplyError::LeaseNotFound)) => {
            text(StatusCode::NOT_FOUND, "lease not found\n")
        }
        Err(Error::AppliedIndexTimeout) => text(
            StatusCode::REQUEST_TIMEOUT,
            "waiting for node to catch up its applied index has timed out\n",
        ),
        Err(Error::LeaderChanged) => text(
            StatusCode::INTERNAL_SERVER_ERROR,
            format!("{}\n", Error::NotPrimary),
        ),
        Err(error) => text(StatusCode::BAD_REQUEST, format!("{error}\n")),
    }
}

async fn hash_kv(node: &Node, body: Incoming, is_etcd: bool) -> Response<Bytes> {
    #[derive(serde::Deserialize)]
    struct Asked {
        #[serde(default)]
        revision: i64,
    }
    #[derive(serde::Serialize)]
    struct Header {
        revision: i64,
    }
    #[derive(serde::Serialize)]
    struct Answer {
        header: Header,
        #[serde(skip_serializing_if = "is_zero")]
        hash: u32,
        #[serde(skip_serializing_if = "is_zero_wide")]
        compact_revision: i64,
        #[serde(skip_serializing_if = "is_zero_wide")]
        hash_revision: i64,
    }
    fn is_zero(n: &u32) -> bool {
        *n == 0
    }
    fn is_zero_wide(n: &i64) -> bool {
        *n == 0
    }
    let limited =
        tokio::time::timeout(BODY_TIMEOUT, Limited::new(body, PEER_BODY_MAX).collect()).await;
    let Ok(Ok(bytes)) = limited else {
        return text(StatusCode::BAD_REQUEST, "error reading body\n");
    };
    let Ok(asked) = serde_json::from_slice::<Asked>(&bytes.to_bytes()) else {
        return text(StatusCode::BAD_REQUEST, "error unmarshalling request\n");
    };
    // A member of etcd names no revision only if it takes the hash of a compaction at revision 0 for its current one. It would
    // raise an alarm for the true hash.
    if is_etcd && asked.revision == 0 {
        return text(
            StatusCode::BAD_REQUEST,
            format!("{}\n", ferrite_mvcc::Error::Compacted),
        );
    }
    let (store, started) = (node.store().clone(), Instant::now());
    let hashed = tokio::task::spawn_blocking(move || store.hash_kv(asked.revision)).await;
    node.metrics().hash_rev.observe(started.elapsed());
    match hashed {
        Ok(Ok(found)) => {
            let body = serde_json::to_vec(&Answer {
                header: Header {
                    revision: found.current_revision,
                },
                hash: found.hash,
                compact_revision: found.compact_revision,
                hash_revision: found.hash_revision,
            });
            match body {
                Ok(body) => answer(StatusCode::OK, JSON, body),
                Err(error) => text(StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")),
            }
        }
        Ok(Err(error)) => text(StatusCode::BAD_REQUEST, format!("{error}\n")),
        Err(_) => text(
            StatusCode::INTERNAL_SERVER_ERROR,
            "the computation failed\n",
        ),
    }
}
/// Reads the rest of an unneeded request body, within limits. In HTTP/2, a response that is sent before the request
/// is complete ends with a reset, which clients like curl report as an error, without showing the response.
pub async fn drain_body(body: &mut Incoming) {
    let mut left = DRAIN_BYTES_MAX;
    let whole = async {
        while let Some(Ok(frame)) = body.frame().await {
            let length = frame.data_ref().map_or(0, Bytes::len);
            match left.checked_sub(length) {
                Some(rest) => left = rest,
                None => return,
            }
        }
    };
    let _late = tokio::time::timeout(DRAIN_TIMEOUT, whole).await;
}
