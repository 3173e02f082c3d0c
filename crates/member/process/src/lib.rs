//! The process of a member: startup, signals, systemd notification and shutdown.

pub mod allocator;
pub mod bootstrap;
#[cfg(feature = "failpoints")]
pub mod failpoints;
pub mod lock_memory;
pub mod memory;
pub mod run;
pub mod sd_notify;
mod secret_file;
pub mod signals;
pub mod startup;
