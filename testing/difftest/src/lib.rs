//! Sends the same requests to etcd and to Ferrite, and compares all results.
//!
//! [`generate()`] creates sequences of requests from a seed. A [`Pair`] consists of one server of each kind. It
//! runs many sequences without a reset, so the two stores must stay equal. Results are compared completely, except
//! for values that must differ (IDs, terms, tokens) and for the expected differences in [`exceptions`]. If a result
//! differs, [`shrink()`] reduces the sequence with new servers and prints it as a script.
//!
//! Several clients take turns, but only one request is in progress at a time, so every result is determined. This
//! crate does not define what is right: etcd does.

mod answer;
mod call;
pub mod exceptions;
mod fault;
mod generate;
mod lock_queue;
mod pair;
mod proxy;
mod revision;
mod rng;
mod server;
mod session;
mod shrink;
mod step;
mod streams;

pub use answer::Answer;
pub use fault::Fault;
pub use generate::{Areas, generate};
pub use pair::{Difference, Pair};
pub use proxy::Route;
pub use session::{Failure, Session, Settings, Summary};
pub use shrink::shrink;
pub use step::{Call, Step, Token};
