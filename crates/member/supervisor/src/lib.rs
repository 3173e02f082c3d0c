//! Gathers the facts for [`ferrite_lifecycle`], and executes its actions. Nothing here decides.
//!
//! | module | work |
//! |---|---|
//! | [`Supervisor`] | owns the state machine of the process, and gives out its view |
//! | [`start`], [`start_thread`] | the attempts of a start |
//! | [`driver`] | the one loop that executes the actions of a running member, witness or simulated member |
//! | [`running`] | the disk, the network and the clock of that loop in a real process |
//! | [`orders`], [`callers`], `commands` | the requests of operators, of other members, and of `etcdutl` |
//! | [`repair`], [`scrub`], [`log_scrub`] | damaged files |
//! | [`comparison`] | data that differs from that of the other members |
//! | [`witness`] | a voter without data |

pub mod callers;
mod changes;
mod commands;
pub mod comparison;
mod credentials;
pub mod driver;
mod history;
pub mod log_scrub;
pub mod observation;
pub mod orders;
pub mod questions;
mod quorum;
pub mod repair;
pub mod running;
pub mod scrub;
mod search;
pub mod start;
pub mod start_thread;
mod supervisor;
pub mod witness;

pub use supervisor::Supervisor;
