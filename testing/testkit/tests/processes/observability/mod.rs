//! Logs and metrics.

mod log_files;
mod logs;
mod metrics;
mod slow_request_logs;
