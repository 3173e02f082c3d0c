//! The built program, run the way users run it.

mod auth;
mod bad_input;
mod check;
mod check_cluster;
mod common;
mod debian;
mod discovery;
mod drill;
mod endpoint;
mod export;
mod history;
mod kubernetes;
mod lifecycle;
mod lock;
mod lock_command;
mod maintenance;
mod mirror;
mod oracle;
mod playground;
mod program;
mod surplus;
mod top;
mod v2_cluster;
mod watch;
