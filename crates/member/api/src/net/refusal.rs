//! Sends the clients of a member away while it is [behind its cluster](ferrite_node::state::status::DiskState::Behind), or while its data
//! differs from that of a majority.
//!
//! No error of a call makes a gRPC client change its endpoint. Only a connection that ends, and cannot be opened again, does.

use std::time::Duration;

use ferrite_node::Node;

use super::connection::{Established, MaybeTlsStream, Protocol};
use super::connection_limit::ConnectionLimit;
use super::keepalive::Activity;
use super::listeners::Traffic;

const BEHIND_DISK: &str = "this member is behind its cluster, because its disk has stalled";
/// Why even local reads fail.
pub const OUTVOTED: &str = "the data of this member differs from that of the majority";
/// Time in which a client of HTTP/2 must send a request without having heard from the server.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// Time for which a change of the membership keeps its connection open. It is the default time limit of a request.
const MEMBERSHIP_CALL_TIMEOUT: Duration = Duration::from_secs(7);

/// Why calls and health checks fail; `None` if the member serves.
pub fn reason(node: &Node) -> Option<&'static str> {
    let status = node.status();
    (status.is_outvoted().then_some(OUTVOTED)).or_else(|| status.is_behind().then_some(BEHIND_DISK))
}

/// Ends all connections whenever the member begins to refuse calls. Ends with the runtime.
pub async fn close_when_refusing(node: Node, connections: ConnectionLimit) {
    let mut changes = node.status().watch_refusal();
    while changes.changed().await.is_ok() {
        if reason(&node).is_some() {
            connections.close_all();
        }
    }
}

/// Whether the call with this path changes the membership.
pub fn changes_membership(path: &str) -> bool {
    let action = match path.strip_prefix("/etcdserverpb.") {
        Some(method) => method.strip_prefix("Cluster/Member"),
        None => path.split_once("/cluster/member/").map(|it| it.1),
    };
    action.is_some_and(|it| !it.eq_ignore_ascii_case("list"))
}

/// Waits for the responses to a connection's changes of the membership. Such a change is what makes a member with a slow disk fall
/// behind, and its caller cannot repeat it at another member.
pub async fn finish_membership_calls(activity: &Activity) {
    let finished = activity.membership_calls.write();
    let _disk_hangs = tokio::time::timeout(MEMBERSHIP_CALL_TIMEOUT, finished).await;
}

/// Whether a new connection may be that of a probe or a scrape, which the member goes on answering.
///
/// Over TLS those use HTTP/2 too. They send their request at once, while a gRPC client first waits for the server's settings.
pub async fn may_be_http(established: &mut Established, traffic: Traffic) -> bool {
    match (established.protocol, traffic, &mut established.stream) {
        (Protocol::Http1, ..) | (_, Traffic::Http | Traffic::Metrics, _) => true,
        (_, Traffic::GrpcAndHttp, MaybeTlsStream::Tls(stream)) => {
            let sent = tokio::time::timeout(FIRST_REQUEST_TIMEOUT, stream.has_request()).await;
            sent == Ok(true)
        }
        _ => false,
    }
}
