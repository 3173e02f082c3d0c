//! From the files on a member's disk to a member that can run.
//!
//! [`recover`] decides what the files mean, and [`assemble`] builds the stages from the result. Both take the disk as
//! an argument, so that the simulator runs them too.

pub mod assemble;
pub mod coverage;
pub mod directories;
mod downgrade;
pub mod error;
mod force_new_cluster;
pub mod log_fault;
pub mod lost_log;
mod received;
pub mod recover;
mod resolve;
pub mod restored_log;
pub mod witness;

pub use error::StartError;
