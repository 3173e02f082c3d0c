//! The requests of a member that repairs its database. They arrive on the peer port.

use ferrite_node::Node;
use ferrite_peer::{
    Body, FETCH_PATH, REVISIONS_PATH, RevisionsRequest, SnapshotRequest, encode_revisions,
    full_body, snapshot_body,
};
use ferrite_proto::MemberId;
use ferrite_supervisor::callers;
use ferrite_supervisor::observation::observe;
use ferrite_supervisor::repair::{self, Running};
use http::{HeaderMap, Method, Request, Response, StatusCode};
use hyper::body::Incoming;

use super::rejoin::{Refusal, read_json, respond};

/// Whether [`serve`] handles this path.
pub fn serves(path: &str) -> bool {
    [FETCH_PATH, REVISIONS_PATH].contains(&path)
}

/// Answers one request.
pub async fn serve(node: &Node, request: Request<Incoming>) -> Response<Body> {
    respond(node, answer(node.clone(), request).await)
}

async fn answer(node: Node, request: Request<Incoming>) -> Result<Body, Refusal> {
    let (parts, body) = request.into_parts();
    match (parts.method, parts.uri.path()) {
        // An offer holds no data, so its caller needs no confirmation.
        (Method::GET, FETCH_PATH) => {
            blocking(move || serde_json::to_vec(&Running::of(&node).offer()))
                .await
                .map(full_body)
        }
        (Method::POST, FETCH_PATH) => {
            let request: SnapshotRequest = read_json(body).await?;
            confirm(&node, &parts.headers, request.member_id).await?;
            blocking(move || repair::open_database(&node, request))
                .await
                .map(snapshot_body)
        }
        (Method::POST, REVISIONS_PATH) => {
            let request: RevisionsRequest = read_json(body).await?;
            confirm(&node, &parts.headers, request.member_id).await?;
            let pairs = blocking(move || Running::of(&node).revisions(&request)).await?;
            Ok(full_body(encode_revisions(&pairs)))
        }
        _ => Err((
            StatusCode::METHOD_NOT_ALLOWED,
            "Method Not Allowed".to_owned(),
        )),
    }
}

async fn confirm(node: &Node, headers: &HeaderMap, member_id: MemberId) -> Result<(), Refusal> {
    let confirmed = callers::confirm(node.config(), &observe(node), headers, member_id).await;
    confirmed.map_err(|error| (StatusCode::FORBIDDEN, error.to_string()))
}

/// Runs `work`, which reads the database, outside the runtime.
async fn blocking<T: Send + 'static, E: ToString>(
    work: impl FnOnce() -> Result<T, E> + Send + 'static,
) -> Result<T, Refusal> {
    let done = tokio::task::spawn_blocking(|| work().map_err(|error| error.to_string())).await;
    done.unwrap_or_else(|error| Err(error.to_string()))
        .map_err(|text| (StatusCode::SERVICE_UNAVAILABLE, text))
}
