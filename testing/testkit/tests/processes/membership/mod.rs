//! Bootstrap and membership changes.

pub(crate) mod by_join;
mod by_join_after_recovery;
mod by_join_after_rollbacks;
mod by_join_at_new_addresses;
mod by_join_beside_copies;
mod by_join_beside_strangers;
mod by_join_with_failing_members;
mod by_join_without_quorum;
mod clones;
mod discovery_service;
mod dns_bootstrap;
mod joining;
mod missed_commits;
mod reconfiguration;
mod stopped_logs;
