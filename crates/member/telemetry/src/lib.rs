//! Logs, metrics, traces, the load summary and the audit log.

pub mod audit;
pub mod call;
pub mod call_record;
pub mod load;
pub mod log;
pub mod metrics;
pub mod slow_requests;
pub mod spans;
