//! Bootstrap and membership changes.

mod discovery_service;
mod dns_bootstrap;
mod joining;
mod reconfiguration;
