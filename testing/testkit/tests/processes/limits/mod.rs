//! Large requests, floods and overload: memory limits and fairness between clients.

pub mod fairness;
mod floods;
mod large_requests;
mod large_responses;
mod large_watches;
mod limits_file;
mod memory;
mod memory_budget;
mod overload;
mod slow_readers;
mod slow_writers;
mod small_messages;
