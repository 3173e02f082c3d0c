//! Decides what a member does by itself.

mod wait;

pub use wait::{Backoff, Wait};
