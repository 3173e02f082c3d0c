//! The peer routes by which members learn about each other, pass orders on, and give an ID to one without a log.

use ferrite_lifecycle::answer::{self, Answer};
use ferrite_lifecycle::observation::Observation;
use ferrite_membership::members_json;
use ferrite_node::{Config, Node, hex};
use ferrite_peer::{Body, full_body};
use ferrite_supervisor::Supervisor;
use ferrite_supervisor::callers::{self, CONFIRM_PATH, confirm, confirmation};
use ferrite_supervisor::comparison::{self, COMPARISON_PATH};
use ferrite_supervisor::observation::observe;
use ferrite_supervisor::orders::{self, ORDER_PATH, OrderError, Relayed};
use ferrite_supervisor::questions::{CLUSTER_HEADER, REJOIN_PATH, STATEMENT_PATH};
use ferrite_supervisor::running::Process;
use http::{HeaderMap, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use serde::de::DeserializeOwned;

use super::endpoints::{BODY_TIMEOUT, PEER_BODY_MAX};

/// A status other than 200, and its text.
pub(super) type Refusal = (StatusCode, String);

/// Whether [`serve`] handles this path.
pub fn serves(path: &str) -> bool {
    [
        STATEMENT_PATH,
        CONFIRM_PATH,
        COMPARISON_PATH,
        REJOIN_PATH,
        ORDER_PATH,
    ]
    .contains(&path)
}

/// Answers one request.
pub async fn serve(
    supervisor: &Supervisor,
    node: &Node,
    request: Request<Incoming>,
) -> Response<Body> {
    let (parts, body) = request.into_parts();
    let is_own_cluster =
        (parts.headers.get(CLUSTER_HEADER)).is_some_and(|id| *id == hex(node.cluster_id()));
    let served = match (parts.method, parts.uri.path()) {
        (Method::GET, STATEMENT_PATH) => {
            statement(supervisor, &observe(node), &parts.headers).map(full_body)
        }
        (Method::GET, CONFIRM_PATH) => {
            Err((confirmation(supervisor, &parts.headers), String::new()))
        }
        (Method::POST, COMPARISON_PATH) => hash(supervisor, node, body).await,
        (Method::POST, ORDER_PATH) => take_order(supervisor, node, &parts.headers, body).await,
        (Method::POST, REJOIN_PATH) if is_own_cluster => {
            replace_member(supervisor, node, body).await
        }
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

/// Answers a member that compares its data.
async fn hash(supervisor: &Supervisor, node: &Node, body: Incoming) -> Result<Body, Refusal> {
    let answer = comparison::answer(supervisor, node, read_json(body).await?).await;
    let answer = answer.map_err(|error| (StatusCode::SERVICE_UNAVAILABLE, error.to_string()))?;
    Ok(full_body(serde_json::to_vec(&answer).unwrap_or_default()))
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

async fn replace_member(
    supervisor: &Supervisor,
    node: &Node,
    body: Incoming,
) -> Result<Body, Refusal> {
    let request: answer::Request = read_json(body).await?;
    let served = supervisor
        .give_id(&Process::of_member(supervisor, node), request)
        .await;
    served.map_err(|denial| (denial.status, denial.reason))?;
    Ok(full_body(members_json(
        node.published().cluster().members.values(),
    )))
}

/// The statement of a running member, for a request with these headers.
pub(super) fn statement(
    supervisor: &Supervisor,
    seen: &Observation,
    headers: &HeaderMap,
) -> Result<String, Refusal> {
    callers::note(supervisor, headers);
    serde_json::to_string(&Answer::Running(Box::new(supervisor.statement(seen))))
        .map_err(unavailable)
}

/// Reads an order, and has its sender confirm it.
pub(super) async fn read_order(
    config: &Config,
    seen: &Observation,
    headers: &HeaderMap,
    body: Incoming,
) -> Result<Relayed, Refusal> {
    let relayed: Relayed = read_json(body).await?;
    let confirmed = confirm(config, seen, headers, relayed.from).await;
    confirmed
        .map(|()| relayed)
        .map_err(|error| (StatusCode::FORBIDDEN, error.to_string()))
}

async fn take_order(
    supervisor: &Supervisor,
    node: &Node,
    headers: &HeaderMap,
    body: Incoming,
) -> Result<Body, Refusal> {
    let relayed = read_order(node.config(), &observe(node), headers, body).await?;
    match orders::serve(supervisor, node, relayed).await {
        Ok(()) => Ok(full_body("")),
        Err(OrderError::Refused(reason)) => Err((StatusCode::CONFLICT, reason)),
        Err(error) => Err(unavailable(error)),
    }
}
