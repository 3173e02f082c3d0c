//! Checks and rebuilds the files of a stopped member. `etcdutl` and the simulator call it.
//!
//! | module | work |
//! |---|---|
//! | [`verify`] | finds the damage in a database |
//! | [`restore`] | makes a data directory from a snapshot |
//! | [`recover`] | makes a cluster of one from the survivor of a lost quorum |
//! | [`salvage`] | makes a new database from what is sound in a damaged one |

mod error;
pub mod file;
pub mod log;
pub mod recover;
pub mod restore;
pub mod salvage;
pub mod verify;

pub use error::Error;
