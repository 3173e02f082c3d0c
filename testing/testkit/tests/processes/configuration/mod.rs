//! Flags, variables and configuration files.

mod inherited;
mod mistakes;
mod peer_and_storage_flags;
mod settings;
mod startup_errors;
