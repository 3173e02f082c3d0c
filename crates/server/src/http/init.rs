//! The route of `etcdctl cluster init` on the client port. An empty member has no users, so the port's certificates are its only check.

use std::time::{Duration, Instant};

use bytes::Bytes;
use ferrite_node::{Config, Node, hex};
use http::{Method, Request, Response, StatusCode, header};

use super::endpoints::{json, plain_text};

/// The path of the order.
pub const PATH: &str = "/ferrite/init";
/// An order ends this long after its last request, so that it cannot act when its operator has gone.
const ORDER_LIFETIME: Duration = Duration::from_secs(3);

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

/// The response of a member that serves no client. It has a `node` if it runs and has not published itself.
pub fn when_starting(config: &Config, node: Option<&Node>) -> Response<Bytes> {
    let has_data = node.map_or_else(
        || config.presence.starting().is_some_and(|it| !it.is_empty),
        Node::restarted,
    );
    let reasons: Vec<String> = config
        .presence
        .waits()
        .into_iter()
        .map(|wait| wait.reason)
        .collect();
    let mut state = config.presence.join.lock();
    let refusal = match &state.data_at {
        _ if config.join.is_none() => "this member runs without --join".to_owned(),
        _ if has_data => "this member has data".to_owned(),
        Some(url) => {
            format!("the member at {url} has data, or had it since this member was started")
        }
        None => {
            state.ordered_until = Some(Instant::now() + ORDER_LIFETIME);
            return plain_text(StatusCode::ACCEPTED, reasons.join("; ") + "\n");
        }
    };
    state.ordered_until = None;
    plain_text(StatusCode::CONFLICT, refusal + "\n")
}
