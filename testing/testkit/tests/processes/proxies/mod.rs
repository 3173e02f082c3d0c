//! `etcd gateway` and `etcd grpc-proxy`.

mod gateway;
pub mod grpc_proxy;
mod leasing;
