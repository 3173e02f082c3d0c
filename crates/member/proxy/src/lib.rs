//! Proxies in front of a cluster that store no data: `etcd gateway` and `etcd grpc-proxy`.
//!
//! [`command`] has their flags, listeners, certificates and log. The other modules handle connections and calls.
//!
//! A KV call passes through independent layers: [`kv`] with its cache, then [`leasing`], [`namespace`], [`ordering`],
//! and finally a member ([`call::ClientKv`]). Watches and lease keep-alives of several clients are combined
//! ([`watch`], [`lease`]). All other calls are forwarded unchanged ([`services`]). With a namespace, locks and elections get its prefix,
//! and calls that reach beyond it are refused.

pub mod cache;
pub mod call;
pub mod cluster;
pub mod command;
mod concurrency;
pub mod kv;
pub mod leader;
pub mod lease;
pub mod leasing;
pub mod namespace;
pub mod ordering;
mod renewer;
pub mod services;
pub mod tcp;
pub mod watch;
