//! Names of the headers that calls are checked for. A constant name is looked up faster than a string.

use http::HeaderName;

pub use ferrite_telemetry::call::{GRPC_MESSAGE, GRPC_STATUS};

/// A user's token.
pub static TOKEN: HeaderName = HeaderName::from_static("token");
/// `true` if the client requires that the member knows a leader.
pub static HAS_LEADER: HeaderName = HeaderName::from_static("hasleader");
/// The version of the client's API.
pub static CLIENT_API_VERSION: HeaderName = HeaderName::from_static("client-api-version");
/// Marks calls of etcd's JSON gateway.
pub static GATEWAY_ACCEPT: HeaderName = HeaderName::from_static("grpcgateway-accept");
/// Compression of the call's messages.
pub static GRPC_ENCODING: HeaderName = HeaderName::from_static("grpc-encoding");
/// Compressions that the client accepts.
pub static GRPC_ACCEPT_ENCODING: HeaderName = HeaderName::from_static("grpc-accept-encoding");
/// The time that the client gives the call.
pub static GRPC_TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");
/// The user agent of a client of the JSON gateway.
pub static GATEWAY_USER_AGENT: HeaderName = HeaderName::from_static("grpcgateway-user-agent");
