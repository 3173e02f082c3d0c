//! The state of a process from its first moment on. It is private, and changes only by the events that the supervisor passes in.
//!
//! ```text
//! STARTING ──► RUNNING ──► the process ends, or starts again
//! ```
//!
//! A start is a sequence of blocking steps, so each of its events is a method with its own result (`starting.rs`). A running member
//! takes an [`Event`], and returns [`Action`]s (`rounds.rs`, `tasks.rs`).

mod commands;
mod contacts;
mod event;
mod outside;
mod rounds;
mod starting;
mod state;
mod tasks;

pub use event::{Action, Call, Event, Failure, JoinSettings, Outsider, Settings, Task, View};
pub use starting::{Beginning, InitRefusal, StartAction, Survey};
pub use state::Machine;
