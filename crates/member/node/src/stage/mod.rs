//! The stages of a member. Each takes inputs and returns effects.
//!
//! A stage never sleeps, starts a thread or reads a clock. It returns the actions that concern other stages as effects,
//! and learns of their completion from inputs. In production the threads in [`crate::threads`] run the stages. In tests a
//! seeded scheduler runs the same code.

pub mod apply;
pub mod commit;
mod commit_waiters;
pub mod compaction;
mod invariants;
pub mod log;
pub mod pacer;
pub mod raft;
pub mod slow_requests;
