//! A running member: everything between a client's proposal and its response.
//!
//! Code that serves clients uses [`Node`] and never handles a thread. Each folder imports only those below it:
//!
//! | folder | owns |
//! |---|---|
//! | [`background`] | what a member does without a request |
//! | [`handle`] | [`Node`], with one file for each thing that a caller asks |
//! | [`threads`] | which thread runs which stage, and the execution of the effects |
//! | [`recovery`] | the way from the files of a data directory to stages that can run |
//! | [`stage`] | the four stages: raft, log, apply and commit |
//! | [`admission`] | whether and when a client's write enters raft |
//! | [`pacing`] | the pace of background work, and all delays and thresholds |
//! | [`state`] | what the stages publish, and what callers wait for |
//! | [`channel`] | the hand-over between threads |

pub mod admission;
pub mod background;
pub mod channel;
pub mod config;
mod error;
pub mod handle;
pub mod memory;
pub mod pacing;
pub mod recovery;
pub mod stage;
pub mod state;
pub mod threads;

pub use channel::failpoint::failpoint_in_call;
pub use config::{Config, MaintenanceConfig};
pub use error::Error;
pub use handle::Node;
pub use recovery::StartError;
pub use recovery::recover::RemoteCluster;
pub use state::applied_state::AppliedState;
pub use state::ids::hex;
pub use state::status::{RaftStatus, Status};
pub use state::{Event, ProposalResult, ReadWaiter};
pub use threads::OnFatal;
