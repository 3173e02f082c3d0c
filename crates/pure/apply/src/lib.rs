//! Applies committed requests to the replicated state. Each request returns a response and effects.
//!
//! Applying is deterministic: the same entries give the same state on every member, regardless of compactions, caches
//! and restarts. This crate reads no clock, does no I/O, and never applies a request partially: it is applied, or
//! refused with a named error. Local conditions, such as the size of the database file, may change a response but
//! never the state.

mod alarms;
mod applier;
mod auth;
mod decode;
mod error;
mod known_fields;
mod operation;
mod response;
mod txn_size;

pub use alarms::{Alarms, MemberAlarm};
pub use applier::{
    Applied, AppliedPosition, Applier, AssignedToken, Config, Effect, StateError, conf_state_json,
};
pub use auth::changes_rights;
pub use decode::{decode_txn, read_request};
pub use error::ApplyError;
pub use ferrite_auth::{AuthResponse as AuthAnswer, ROOT, State as AuthState, View as AuthView};
pub use ferrite_lease::{Lessor, View as LeaseView};
pub use operation::operation;
pub use response::Response;
pub use txn_size::TxnSize;
