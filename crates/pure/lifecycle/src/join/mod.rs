//! The decisions of members with `--join`. `docs/run/members.md` describes them for operators.
//!
//! # Why this is safe
//!
//! 1. **A cluster begins with an order** ([`bootstrap`]). Each of its members has promised itself to one list, and its IDs are random.
//!    So late volumes start no second history, and two orders share no member.
//! 2. **A newcomer is an ordinary learner** ([`admission`]). A dead voter is removed only when that learner and a quorum are
//!    current. The removal records that no operator has asked for it ([`departure`]), so the dead member may return.
//! 3. **An ID has one address** ([`place`]). A process at another one may be a copy, so it sends no raft message, and is a newcomer.
//!    No timer matters for that ([`health`]).
//! 4. **Without a quorum at the listed addresses, an operator makes a new cluster** ([`recovery`]). So a drill has another cluster ID.
//!    A member that has missed the recovery stays out of the old cluster once it sees the new one ([`replacement`]).
//! 5. **A stranger gets no ID** ([`permission`]). The leader checks the token, and an operator's order where users protect the data.

pub mod admission;
pub mod bootstrap;
pub mod departure;
pub mod health;
pub mod newcomer;
pub mod permission;
pub mod place;
pub mod recovery;
pub mod replacement;
pub(crate) mod restored;
pub mod search;
