//! Startup, signals, systemd notification and shutdown.

pub mod allocator;
#[cfg(feature = "failpoints")]
pub mod failpoints;
pub mod lock_memory;
pub mod memory;
pub mod run;
pub mod sd_notify;
mod secret_file;
pub mod signals;
pub mod startup;
