//! The JSON gateway's rules: the gRPC method for each path, the conversion between JSON and protobuf messages, the
//! HTTP status for each gRPC code, and WebSocket frames.
//!
//! Messages are converted with tables that are generated from the schema, not through Rust types. This crate does no
//! I/O; the server does.

mod decode;
mod encode;
mod metadata;
mod routes;
mod scan;
mod schema;
mod status;
mod text;
pub mod websocket;

pub use decode::to_message;
pub use encode::{JsonEncoder, JsonTarget, to_json};
pub use metadata::{Metadata, RpcStatus, metadata_of, parse_timeout};
pub use routes::{PATHS, Route, find};
pub use scan::{JsonError, ValueDecoder};
pub use schema::{Enum, Field, Kind, Message, Method};
pub use status::{Line, error_body, error_line, http_status};

/// Maximum nesting depth of messages, the same as for decoding protobuf.
const DEPTH_MAX: usize = 100;
