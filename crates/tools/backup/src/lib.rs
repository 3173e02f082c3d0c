//! Continuous backups of a cluster: a full snapshot, and every change after it with its revision.
//!
//! [`run`] follows a cluster and writes files to a [`Storage`]. [`catalog`] lists what the files cover, and selects the
//! files that a revision needs. [`assemble`] builds a database file from them, [`view`] reads single keys, [`undo`]
//! plans and makes changes in a running cluster, and [`verify`] compares a backup with it. `docs/reference/formats/backup.md`
//! describes the files.
//!
//! This crate prints nothing. It never changes a file that it has written, except that of the state.

pub mod acceptance;
pub mod assemble;
pub mod catalog;
mod changes;
pub mod choice;
pub mod database;
mod doubt;
mod error;
pub mod history;
pub mod lineage;
mod moment;
mod names;
pub mod run;
pub mod scope;
mod seal;
mod state;
pub mod storage;
pub mod temporary;
pub mod undo;
mod users;
pub mod verify;
pub mod view;

pub use error::Error;
pub use moment::{Moment, parse_span};
pub use seal::{Identities, Recipients};
pub use storage::Storage;
