//! The decisions of members with `--join`. `docs/run/join.md` describes them for operators.
//!
//! # Why this is safe
//!
//! 1. **A cluster begins with an order** ([`bootstrap`]). Each of its members has promised itself to one list, and its IDs are random.
//!    So late volumes start no second history, and two orders share no member.
//! 2. **A newcomer is an ordinary learner** ([`admission`]). A dead voter is removed only when that learner and a quorum are
//!    current. The removal records that no operator has asked for it ([`departure`]), so the dead member may return.
//! 3. **A member at another address may be a copy** ([`addresses`]). Raft counts it only together with all voters, until its move is
//!    applied. Safety does not depend on where messages are sent ([`moves`]), or on any timer ([`health`]).

pub mod addresses;
pub mod admission;
pub mod bootstrap;
pub mod departure;
pub mod health;
pub mod moves;
pub mod newcomer;
pub mod replacement;
pub mod search;
