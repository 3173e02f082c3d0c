//! What clients call at a member.
//!
//! A request arrives in [`net`], passes through [`http`] or [`grpc`], and reaches the node. Each module only imports
//! those below it in this list:
//!
//! 1. [`http`]: HTTP endpoints and JSON gateway
//! 2. [`grpc`]: gRPC services
//! 3. [`net`]: client connections

pub mod grpc;
pub mod http;
pub mod net;
