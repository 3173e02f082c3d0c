//! Bootstrap and membership changes.

mod by_join;
mod by_join_after_recovery;
mod discovery_service;
mod dns_bootstrap;
mod joining;
mod reconfiguration;
