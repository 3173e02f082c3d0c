//! The routes of a witness: those on the peer port that other members expect, and its probes.

use bytes::Bytes;
use ferrite_membership::members_json;
use ferrite_node::background::corruption::HASH_PATH;
use ferrite_node::handle::leases::INTERNAL_PATH;
use ferrite_node::handle::renewals::{BATCH_PATH, RENEW_PATH};
use ferrite_node::hex;
use ferrite_proto::MemberId;
use ferrite_supervisor::orders::{self, ORDER_PATH};
use ferrite_supervisor::questions::{CLUSTER_HEADER, REJOIN_PATH, STATEMENT_PATH};
use ferrite_supervisor::running::Process;
use ferrite_supervisor::witness::{LINKS_PATH, STALLED_DISK, WitnessNode};
use http::{HeaderMap, Request, Response, StatusCode};
use hyper::body::Incoming;

use super::endpoints::{PROMOTE_PREFIX, health_page, json, not_found, plain_text, with_waits};
use super::rejoin::{read_order, statement, unavailable};
use ferrite_telemetry::metrics;

fn version(witness: &WitnessNode) -> Response<Bytes> {
    let cluster = witness
        .observe()
        .cluster
        .version
        .map_or_else(|| "not_decided".to_owned(), |it| it.to_string());
    json(serde_json::json!({"etcdserver": witness.advertised_version().to_string(), "etcdcluster": cluster}).to_string())
}

fn metrics_page(witness: &WitnessNode, headers: &HeaderMap) -> Response<Bytes> {
    metrics::respond_with(&witness.config().metrics, headers, || {
        metrics::gather_witness(witness)
    })
}

/// Answers another member. The paths for databases and downgrades do not exist, so that members ask elsewhere.
pub async fn serve_peer(witness: &WitnessNode, request: Request<Incoming>) -> Response<Bytes> {
    let ((parts, body), config, seen) = (request.into_parts(), witness.config(), witness.observe());
    let served = match parts.uri.path() {
        "/version" => Ok(version(witness)),
        "/members" if seen.cluster.members.is_empty() => {
            Err(unavailable("the witness knows no members"))
        }
        "/members" => Ok(json(members_json(seen.cluster.members.values()) + "\n")),
        LINKS_PATH => Ok(json(
            serde_json::Value::from_iter(seen.links.keys().map(|id| id.0)).to_string(),
        )),
        // The member list has no other URL of a witness, so `etcdctl` asks here.
        metrics::PATH => Ok(metrics_page(witness, &parts.headers)),
        STATEMENT_PATH => statement(witness.supervisor(), &seen, &parts.headers).map(json),
        // etcd leaves a member with this answer out of its comparison.
        HASH_PATH => Err((
            StatusCode::BAD_REQUEST,
            "mvcc: required revision has been compacted".into(),
        )),
        REJOIN_PATH => Err(unavailable("a witness gives out no ID")),
        ORDER_PATH => match read_order(config, &seen, &parts.headers, body).await {
            Ok(relayed) => orders::store_relayed(&Process::of_witness(witness), relayed)
                .await
                .map(|()| Response::default())
                .map_err(unavailable),
            Err(refusal) => Err(refusal),
        },
        // A follower would take 404 for a lease or a member that does not exist.
        path if [RENEW_PATH, BATCH_PATH, INTERNAL_PATH].contains(&path)
            || path.starts_with(PROMOTE_PREFIX) =>
        {
            Err((
                StatusCode::MISDIRECTED_REQUEST,
                "a witness never leads".into(),
            ))
        }
        _ => Ok(not_found()),
    };
    let mut response = served.unwrap_or_else(|(status, text)| plain_text(status, text + "\n"));
    if let Ok(id) = hex(seen.cluster.id).parse() {
        response.headers_mut().insert(CLUSTER_HEADER, id);
    }
    response
}

/// Answers on a client or metrics address. A witness is ready while it hears a leader and its disk answers.
pub fn serve_probe<B>(witness: &WitnessNode, request: &Request<B>) -> Response<Bytes> {
    let seen = witness.observe();
    let stall = witness.is_disk_stalled().then(|| {
        let busy = witness.busy_time().as_millis();
        format!("{STALLED_DISK}: its log has been busy for {busy} ms")
    });
    let unless_led = |reason: &str| (seen.leader == MemberId::NONE).then(|| reason.to_owned());
    match request.uri().path() {
        "/livez" => plain_text(StatusCode::OK, "ok\n"),
        "/readyz" => {
            let page = match stall.or_else(|| unless_led("the witness hears no leader")) {
                Some(reason) => plain_text(StatusCode::SERVICE_UNAVAILABLE, reason + "\n"),
                None => plain_text(StatusCode::OK, "ok\n"),
            };
            with_waits(witness.supervisor(), page)
        }
        "/health" => health_page(stall.or_else(|| unless_led("RAFT NO LEADER"))),
        "/version" => version(witness),
        metrics::PATH => metrics_page(witness, request.headers()),
        _ if super::init::is_order(request) => super::init::when_serving(&seen.cluster, false),
        _ => plain_text(StatusCode::NOT_FOUND, "a witness serves no clients\n"),
    }
}
