//! Decides whether a client's write enters raft, and when.
//!
//! A write has been received within the memory for requests, like any other call. It then passes these checks, in this order:
//!
//! | check | a write that fails it | module |
//! |---|---|---|
//! | 1. The database and the disk have room for it. | is refused; the quota also raises the alarm NOSPACE | [`checks`], [`crate::state::free_space`] |
//! | 2. The operator's limits allow it. | waits for a rate, or is refused | [`limits`] |
//! | 3. The member has applied most committed entries. | is refused | [`checks`] |
//! | 4. It is no larger than `--max-request-bytes`. | is refused | [`checks`] |
//! | 5. The member's writes in raft leave room for it. | waits for the turn of its connection | [`window`], [`queue`] |
//! | 6. Its turn comes in time. | is refused | [`overload`] |
//!
//! The server also asks check 6 before it decodes a request, so that a refusal in an overload is cheap. Before check 2, it refuses a
//! transaction that [keeps too many bytes](crate::Node::keeps_too_much).
//!
//! The decisions are pure: the time is an argument. `turn` and [`limits`] read the clock and do the waiting. The constants are in
//! [`crate::pacing::constants`].

pub mod checks;
pub mod limits;
pub mod overload;
pub mod queue;
pub(crate) mod turn;
pub mod window;
