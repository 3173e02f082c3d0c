//! The requests of a member that has lost its database or its log. They arrive on the peer port.

use bytes::Bytes;
use ferrite_membership::members_json;
use ferrite_node::background::rejoin::REJOIN_PATH;
use ferrite_node::handle::healing::RejoinError;
use ferrite_node::{Node, hex};
use ferrite_peer::{Body, FETCH_PATH, full_body, snapshot_body};
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use serde::de::DeserializeOwned;

use super::endpoints::{BODY_TIMEOUT, PEER_BODY_MAX};

type Refusal = (StatusCode, String);

/// Whether [`serve`] handles this path.
pub fn serves(path: &str) -> bool {
    [FETCH_PATH, REJOIN_PATH].contains(&path)
}

/// Answers one request.
pub async fn serve(node: &Node, request: Request<Incoming>) -> Response<Body> {
    let (parts, body) = request.into_parts();
    let cluster_id = hex(node.cluster_id());
    let is_own_cluster = parts
        .headers
        .get("X-Etcd-Cluster-ID")
        .is_some_and(|id| *id == cluster_id);
    let served = match (parts.method, parts.uri.path()) {
        (Method::GET, FETCH_PATH) => serde_json::to_vec(&node.snapshot_offer())
            .map(full_body)
            .map_err(unavailable),
        (Method::POST, FETCH_PATH) => send_database(node.clone(), body).await,
        (Method::POST, _) if is_own_cluster => replace_member(node.clone(), body).await,
        (Method::POST, _) => Err((
            StatusCode::PRECONDITION_FAILED,
            "cluster ID mismatch".to_owned(),
        )),
        _ => Err((
            StatusCode::METHOD_NOT_ALLOWED,
            "Method Not Allowed".to_owned(),
        )),
    };
    let (status, body) = match served {
        Ok(body) => (StatusCode::OK, body),
        Err((status, text)) => (status, full_body(text + "\n")),
    };
    let mut response = Response::new(body);
    *response.status_mut() = status;
    if let Ok(id) = cluster_id.parse() {
        response.headers_mut().insert("X-Etcd-Cluster-ID", id);
    }
    response
}

fn unavailable(error: impl ToString) -> Refusal {
    (StatusCode::SERVICE_UNAVAILABLE, error.to_string())
}

async fn read_json<T: DeserializeOwned>(body: Incoming) -> Result<T, Refusal> {
    let read =
        tokio::time::timeout(BODY_TIMEOUT, Limited::new(body, PEER_BODY_MAX).collect()).await;
    let bytes: Bytes = read
        .ok()
        .and_then(Result::ok)
        .map(|body| body.to_bytes())
        .unwrap_or_default();
    serde_json::from_slice(&bytes).map_err(|error| (StatusCode::BAD_REQUEST, error.to_string()))
}

async fn send_database(node: Node, body: Incoming) -> Result<Body, Refusal> {
    let request = read_json(body).await?;
    let opened = tokio::task::spawn_blocking(move || node.open_database_for(request)).await;
    opened
        .map_err(unavailable)?
        .map(snapshot_body)
        .map_err(unavailable)
}

async fn replace_member(node: Node, body: Incoming) -> Result<Body, Refusal> {
    let request = read_json(body).await?;
    // The changes continue if the member that has asked for them ends.
    let replacing = tokio::spawn(async move {
        tokio::time::timeout(
            node.config().request_timeout(),
            node.replace_member(&request),
        )
        .await
        .map(|replaced| replaced.map(|_| members_json(node.published().cluster().members.values())))
    });
    match replacing.await.map_err(unavailable)?.map_err(unavailable)? {
        Ok(members) => Ok(full_body(members)),
        Err(RejoinError::Refused(refusal)) if refusal.is_final() => {
            Err((StatusCode::FORBIDDEN, refusal.to_string()))
        }
        Err(error) => Err(unavailable(error)),
    }
}
