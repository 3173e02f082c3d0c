//! The targets, one file for each interface with untrusted input.

pub mod database;
pub mod disk;
pub mod gateway;
pub mod index;
pub mod peer;
pub mod requests;
pub mod settings;
pub mod snap;
pub mod upload;
pub mod wal;
