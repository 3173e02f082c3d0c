//! The decisions of members with `--join`. `docs/run/join.md` describes them for operators.
//!
//! # Why this is safe
//!
//! 1. **A cluster begins with an order** ([`bootstrap`]). Each of its members has promised itself to one list, and its IDs are random.
//!    So late volumes start no second history, and two orders share no member.
//! 2. **A newcomer is an ordinary learner** ([`admission`]). A dead voter is removed only when that learner and a quorum are
//!    current. The removal records that no operator has asked for it ([`departure`]), so the dead member may return.
//! 3. **A member at another address may be a copy** ([`addresses`]). Raft counts it only together with all voters, until its move is
//!    applied. No timer matters for that ([`health`]).
//! 4. **A member believes its own cluster** ([`sight`]). It exchanges raft messages only with the addresses that it lists. Copies of
//!    all voters can form a second cluster, but each first stores the addresses of all ([`moves`]). So no process with an entry of
//!    that cluster lists an original that has not taken part.
//! 5. **A member does not vote with an earlier membership than it has stated** ([`rollback`]), once it meets a member that has heard it.

pub mod addresses;
pub mod admission;
pub mod bootstrap;
pub mod departure;
pub mod health;
pub(crate) mod hindrance;
pub mod moves;
pub mod newcomer;
pub(crate) mod process;
pub mod replacement;
mod restored;
pub mod rollback;
pub mod search;
pub mod sight;
