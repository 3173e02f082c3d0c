//! Decides when HTTP/2 connections run their calls and write. The HTTP/2 library itself comes from crates.io.

mod client_executor;
mod connection_calls;
mod gathered_writes;
mod next_turn;
mod wake_flag;

pub use client_executor::ClientExecutor;
pub use connection_calls::{CallExecutor, ConnectionCalls};
pub use gathered_writes::GatheredWrites;
pub use next_turn::next_turn;
