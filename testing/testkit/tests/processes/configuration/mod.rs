//! Flags, variables and configuration files.

mod peer_and_storage_flags;
mod settings;
mod startup_errors;
