//! The peer routes by which members learn about each other, and by which one without its log gets a new ID.

use ferrite_lifecycle::answer::Answer;
use ferrite_membership::members_json;
use ferrite_node::lifecycle::callers::{CONFIRM_PATH, confirmation};
use ferrite_node::lifecycle::observation::Observation;
use ferrite_node::lifecycle::questions::{CLUSTER_HEADER, REJOIN_PATH, STATEMENT_PATH};
use ferrite_node::lifecycle::rejoin::{self, RejoinError};
use ferrite_node::{Node, hex};
use ferrite_peer::{Body, full_body};
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use serde::de::DeserializeOwned;

use super::endpoints::{BODY_TIMEOUT, PEER_BODY_MAX};

/// A status other than 200, and its text.
pub(super) type Refusal = (StatusCode, String);

/// Whether [`serve`] handles this path.
pub fn serves(path: &str) -> bool {
    [STATEMENT_PATH, CONFIRM_PATH, REJOIN_PATH].contains(&path)
}

/// Answers one request.
pub async fn serve(node: &Node, request: Request<Incoming>) -> Response<Body> {
    let (parts, body) = request.into_parts();
    let is_own_cluster =
        (parts.headers.get(CLUSTER_HEADER)).is_some_and(|id| *id == hex(node.cluster_id()));
    let served = match (parts.method, parts.uri.path()) {
        (Method::GET, STATEMENT_PATH) => {
            let statement = Observation::of(node).statement(node.config());
            (serde_json::to_vec(&Answer::Running(Box::new(statement))).map(full_body))
                .map_err(unavailable)
        }
        (Method::GET, CONFIRM_PATH) => Err((
            confirmation(&node.config().presence, &parts.headers),
            String::new(),
        )),
        (Method::POST, REJOIN_PATH) if is_own_cluster => replace_member(node, body).await,
        (Method::POST, REJOIN_PATH) => Err((
            StatusCode::PRECONDITION_FAILED,
            "cluster ID mismatch".to_owned(),
        )),
        _ => Err((
            StatusCode::METHOD_NOT_ALLOWED,
            "Method Not Allowed".to_owned(),
        )),
    };
    respond(node, served)
}

/// Builds the response, with the ID of the cluster.
pub(super) fn respond(node: &Node, served: Result<Body, Refusal>) -> Response<Body> {
    let (status, body) = match served {
        Ok(body) => (StatusCode::OK, body),
        Err((status, text)) if text.is_empty() => (status, full_body("")),
        Err((status, text)) => (status, full_body(text + "\n")),
    };
    let mut response = Response::new(body);
    *response.status_mut() = status;
    if let Ok(id) = hex(node.cluster_id()).parse() {
        response.headers_mut().insert(CLUSTER_HEADER, id);
    }
    response
}

pub(super) fn unavailable(error: impl ToString) -> Refusal {
    (StatusCode::SERVICE_UNAVAILABLE, error.to_string())
}

pub(super) async fn read_json<T: DeserializeOwned>(body: Incoming) -> Result<T, Refusal> {
    let read = tokio::time::timeout(BODY_TIMEOUT, Limited::new(body, PEER_BODY_MAX).collect());
    let bytes = read
        .await
        .ok()
        .and_then(Result::ok)
        .map(|body| body.to_bytes());
    serde_json::from_slice(&bytes.unwrap_or_default())
        .map_err(|error| (StatusCode::BAD_REQUEST, error.to_string()))
}

async fn replace_member(node: &Node, body: Incoming) -> Result<Body, Refusal> {
    match rejoin::serve(node, &read_json(body).await?).await {
        Ok(()) => Ok(full_body(members_json(
            node.published().cluster().members.values(),
        ))),
        Err(RejoinError::Refused(refusal)) if refusal.is_final() => {
            Err((StatusCode::FORBIDDEN, refusal.to_string()))
        }
        Err(error) => Err(unavailable(error)),
    }
}
