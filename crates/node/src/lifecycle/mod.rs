//! Gathers the facts for [`ferrite_lifecycle`], and executes its steps. Nothing here decides.

pub mod callers;
pub mod history;
pub mod join;
pub mod log_scrub;
pub mod observation;
pub mod orders;
mod promotion;
pub mod questions;
pub mod rejoin;
pub mod repair;
pub mod scrub;
pub mod start;
pub mod start_thread;
