//! The stages of a member. Each takes inputs and returns effects.
//!
//! A stage never blocks, takes a lock, starts a thread or reads a clock. It returns external actions as effects, and
//! learns of their completion from inputs. In production the threads in [`crate::threads`] run the stages. In tests a
//! seeded scheduler runs the same code.

pub mod apply;
pub mod commit;
mod commit_waiters;
mod compaction_turn;
pub mod log;
pub mod raft;
pub mod slow_requests;
