//! Logs and metrics.

mod audit_log;
mod insight;
mod log_files;
mod logs;
mod metrics;
mod slow_request_logs;
mod waits;
