//! `etcd gateway` and `etcd grpc-proxy`.

mod faults;
pub mod gateway;
pub mod grpc_proxy;
mod leasing;
mod namespaces;
