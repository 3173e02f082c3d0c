//! Bootstrap and membership changes.

mod by_join;
mod discovery_service;
mod dns_bootstrap;
mod joining;
mod reconfiguration;
