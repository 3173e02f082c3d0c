//! The etcd server: everything around one [`ferrite_node::Node`].
//!
//! A request arrives in [`net`], passes through [`http`] or [`grpc`], and reaches the node. Each module only imports
//! those below it in this list:
//!
//! 1. [`program`]: arguments and exit status
//! 2. [`proxy`]: `etcd gateway` and `etcd grpc-proxy`
//! 3. [`process`]: startup, signals and shutdown
//! 4. [`http`]: HTTP endpoints and JSON gateway
//! 5. [`grpc`]: gRPC services
//! 6. [`net`]: client connections
//! 7. [`bootstrap`]: the first members of a cluster
//! 8. [`telemetry`]: logs, metrics and traces
//! 9. [`config`]: flags and configuration file

pub mod bootstrap;
pub mod config;
pub mod grpc;
pub mod http;
pub mod net;
pub mod process;
pub mod program;
pub mod proxy;
pub mod telemetry;
