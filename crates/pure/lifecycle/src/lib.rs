//! Decides what a member does by itself: bootstrap, join, run, repair, rejoin, wait or end.
//!
//! Facts go in: what the data directory holds, the flags, and what other members state about themselves. One step comes out.
//! [`machine`] holds all that a process remembers between its steps. `ferrite-supervisor` gathers the facts and executes the steps.
//!
//! # Why this is safe
//!
//! Raft keeps an acknowledged write if three things hold: an ID never forgets a vote or an entry, the membership changes one voter
//! at a time through the log, and all members began with the same state. Each module keeps one of them true.
//!
//! 1. **A lost log loses its ID** ([`start`]). An empty log takes an ID only if the leader, confirmed by the terms of a quorum,
//!    knows no use of it. A founder that cannot know this is careful ([`founder`]). A repair replaces only the database, so the member keeps its ID.
//! 2. **A rejoin is a sequence of ordinary changes** ([`rejoin`]). Each is proposed only in the term and the membership for which
//!    it was decided. The lost voter is removed when a quorum of the others is current, as an operator would do it.
//! 3. **Histories stay apart** ([`history`]). A member bootstraps by itself only if every listed member states that it is empty.
//!    All volumes may be late at once, so members also compare how their logs begin, and refuse each other if that differs.
//! 4. **Files are given up last** ([`start`], [`directory`]). They are set aside only when a quorum of the same history has a
//!    leader, which has every acknowledged write. Files of another history, and a new restore, are never set aside.
//! 5. **An order is executed once** ([`directory::Force`]). So a restart is the same as a kill.
//! 6. **A clone that reaches the running member at its own peer URLs does not start** (`clones`).
//!
//! [`join`] has the same argument for members that find, grow and recover their cluster by themselves. [`updated_learners`] keeps an
//! operator's promotion from giving older members of etcd another quorum.
//!
//! Silence is no fact. Where an answer is missing, the step is a [`Wait`] that names the way out. `docs/promises.md` has the assumptions.

pub mod answer;
mod clones;
pub mod command;
pub mod comparison;
pub mod directory;
pub mod flags;
pub mod force;
pub mod founder;
pub mod gate;
pub mod history;
mod holding;
pub mod join;
pub mod log_segments;
pub mod machine;
pub mod member_lists;
pub mod observation;
pub mod orders;
pub mod peer_urls;
mod reason;
pub mod record;
pub mod rejoin;
pub mod repair;
pub mod start;
pub mod succession;
pub mod updated_learners;
mod wait;

pub use reason::Reason;
pub use wait::{Backoff, State, Topic, Wait};
