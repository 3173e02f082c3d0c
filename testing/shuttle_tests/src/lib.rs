//! Compiles the source files in which threads interact with the locks, atomics and thread-locals of `shuttle`. It
//! runs the threads of a test one at a time, in many different schedules.
//!
//! The production files are included by path. They import their locks from a module `sync`, and only that module
//! differs. This is a crate of its own, because a feature would also apply to everything else in the same build.
//!
//! Code that runs on a single thread, or never waits for a lock (the stages, the store, the log), comes from the
//! production crates.

pub mod sync;

pub mod channel;
pub mod state;

#[path = "../../../crates/pure/mvcc/src/backend.rs"]
#[expect(dead_code, reason = "the rest of the store uses all of it")]
pub mod backend;

#[path = "../../../crates/pure/mvcc/src/changes.rs"]
mod changes;

#[path = "../../../crates/pure/mvcc/src/error.rs"]
#[allow(dead_code)] // the tests use a part of the file
pub mod error;

#[path = "../../../crates/pure/mvcc/src/indexed_fields.rs"]
mod indexed_fields;

#[path = "../../../crates/pure/mvcc/src/pair_encoding.rs"]
#[expect(dead_code, reason = "the rest of the store uses all of it")]
mod pair_encoding;

#[path = "../../../crates/pure/mvcc/src/summary.rs"]
pub mod summary;

#[path = "../../../crates/pure/mvcc/src/file.rs"]
pub mod file;

#[path = "../../../crates/pure/mvcc/src/revision_batch.rs"]
#[expect(dead_code, reason = "the rest of the store uses all of it")]
pub mod revision_batch;

#[path = "../../../crates/pure/mvcc/src/schema.rs"]
#[allow(dead_code, reason = "the rest of the store uses all of it")]
pub mod schema;

pub mod threads;

#[path = "../../../crates/pure/mvcc/src/version.rs"]
#[expect(dead_code, reason = "the rest of the store uses all of it")]
pub mod version;

pub use ferrite_node::stage;
