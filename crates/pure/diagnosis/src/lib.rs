//! Judges whether a cluster is safe. The caller gathers the [`Facts`], and gets [`Finding`]s with their causes and remedies.
//!
//! | question | function | asked by |
//! |---|---|---|
//! | What is wrong now? | [`state`] | `check cluster`, `endpoint status`, `top`, the console, `takeover` |
//! | Is it set up for production? | [`setup`] | `check cluster` |
//! | May this member stop? | [`without`] | `check cluster --without`, `takeover` |
//! | Which voters can form a quorum? | [`connected`] | [`without`], the controller of the Helm chart |
//!
//! Silence proves nothing. A fact that no member tells causes no finding about the state, but it stands against a stop.

mod facts;
mod finding;
pub mod page;
mod report;
mod setup;
mod state;
mod stop;
#[cfg(test)]
mod tests;
mod witness;

pub use facts::{Facts, Hash, Member};
pub use finding::{Finding, Severity, Topic};
pub use report::{Report, SPARE, Wait};
pub use setup::setup;
pub use state::state;
pub use stop::{connected, without};
pub use witness::Witness;

/// Replaces the control characters in the text of another process, which a terminal would execute.
pub fn printable(text: &str) -> String {
    text.replace(char::is_control, " ")
}
