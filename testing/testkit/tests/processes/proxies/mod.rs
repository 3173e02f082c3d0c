//! `etcd gateway` and `etcd grpc-proxy`.

pub mod gateway;
pub mod grpc_proxy;
mod leasing;
