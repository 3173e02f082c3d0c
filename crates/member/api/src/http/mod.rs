//! The HTTP endpoints: health, version, metrics, `/debug` and the JSON gateway.

use std::sync::Arc;

use ferrite_node::Node;
use ferrite_supervisor::Supervisor;

use crate::grpc::router::Services;
use crate::net::client_listener::ThreadLoads;
use crate::net::connection_limit::ConnectionLimit;
use ferrite_settings::http::HttpSettings;
use gateway::Gateway;

pub mod debug;
pub mod endpoints;
pub mod gateway;
pub mod handler;
mod held_up;
pub mod init;
pub mod rejoin;
pub mod repair;
pub mod router;
pub mod witness;

/// State that the HTTP endpoints share.
#[derive(Clone)]
pub struct HttpContext {
    /// The owner of the member's lifecycle.
    pub supervisor: Supervisor,
    /// The member.
    pub node: Node,
    /// Which hosts and origins are allowed, and which endpoints are enabled.
    pub settings: Arc<HttpSettings>,
    /// The JSON gateway; `None` if it is disabled.
    pub gateway: Option<Gateway>,
    /// Shown by `/debug`.
    pub connection_limit: ConnectionLimit,
    /// Shown by `/debug`.
    pub thread_loads: ThreadLoads,
}

/// Handles the requests of one thread.
pub struct Handler {
    /// The gRPC services.
    pub services: Services,
    /// The state of the HTTP endpoints.
    pub http: HttpContext,
}
