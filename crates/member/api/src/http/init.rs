//! The route of `etcdctl cluster init` on the client port. An empty member has no users, so the port's certificates are its only check.

use bytes::Bytes;
use ferrite_node::hex;
use ferrite_supervisor::Supervisor;
use http::{Method, Request, Response, StatusCode, header};

use super::endpoints::{json, plain_text};

/// The path of the order.
pub const PATH: &str = "/ferrite/init";

/// Whether a request is the order. A browser names an origin, and no web page may give the order.
pub fn is_order<B>(request: &Request<B>) -> bool {
    request.method() == Method::POST
        && request.uri().path() == PATH
        && !request.headers().contains_key(header::ORIGIN)
}

/// The response of a member that serves clients. With authentication, only users may list the members.
pub fn when_serving(cluster: &ferrite_membership::Cluster, lists_names: bool) -> Response<Bytes> {
    let mut names: Vec<&str> = cluster
        .voters()
        .filter(|_| lists_names)
        .map(|it| it.name.as_str())
        .collect();
    names.sort_unstable();
    json(serde_json::json!({"clusterID": hex(cluster.id), "members": names}).to_string())
}

/// The response of a member that serves no client.
pub fn when_starting(supervisor: &Supervisor) -> Response<Bytes> {
    if let Err(refusal) = supervisor.order_bootstrap() {
        return plain_text(StatusCode::CONFLICT, format!("{refusal}\n"));
    }
    let reasons = Vec::from_iter(supervisor.view().waits.into_iter().map(|wait| wait.reason));
    plain_text(StatusCode::ACCEPTED, reasons.join("; ") + "\n")
}
