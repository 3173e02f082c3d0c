//! gRPC: the router, unary calls, status codes, deadlines, credentials and the services.

pub mod credentials;
pub mod deadline;
pub mod headers;
pub mod limits;
pub mod own_body;
pub mod protocol;
pub mod request_body;
pub mod request_message;
pub mod router;
pub mod services;
pub mod status;
pub mod unary;
