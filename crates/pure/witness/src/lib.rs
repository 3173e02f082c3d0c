//! A voter without data, and what a leader of Ferrite does for it. `docs/start/two-sites.md` describes both for operators.
//!
//! # Why this is safe
//!
//! To raft, the [`Witness`] is a follower behind a slow network. It acknowledges only what it has synced, it votes by the log that it
//! has synced, and an append that it holds back has not arrived. It never campaigns, so no entry is ever read from it.
//!
//! The timing decides only how many copies a write has, and which member can be elected:
//!
//! 1. **While the members with data keep up, the witness stores only what they have committed.** So it refuses neither its vote.
//! 2. **If an entry waits too long for them while the leader lives, it stores more.** Writes then have one copy, until the other has caught up.
//!    A leader of Ferrite decides both ([`Gate`]). Beside etcd, the witness does (`timing`).
//! 3. **A leader of Ferrite sends it only synced entries that its acknowledgement would commit.** So the witness is not ahead of that leader
//!    after a power failure. It refuses another member only for an entry that a quorum has stored, even if the leader never learns that.
//! 4. **It never helps to commit the removal of the leader**, which may have the only copy. While that removal waits, it helps with
//!    no other entry either. If another member then asks for its vote, it drops the leader's messages for a while.
//! 5. **Until a leader of Ferrite has applied another change of the voters, it helps only with entries that the new voters could commit
//!    too.** Otherwise a broken link could leave the leader's site too small for the new quorum, and the other site without its vote.
//!    If there are no such entries, the change is *held*, and the witness elects a member of the other site as in 4.
//!
//! In three cases a link that fails during a change leaves the witness with entries that the other site lacks. Writes then wait:
//!
//! - The leader runs etcd, which does not consider the new voters.
//! - Writes had one copy when the change reached the log.
//! - The change adds a voter, which can start only after it, and that voter does not run at the leader's site.

mod follower;
mod gate;
mod log;
mod record;
mod report;
mod timing;
pub mod wire;
mod write_timer;

pub use follower::{Applied, Fault, Witness};
pub use gate::{Gate, Help, Indexes};
pub use record::{Record, Write};
pub use report::{PATIENCE_TIMEOUTS, Report, Reporter};
pub use timing::stall_ticks;
pub use write_timer::{DiskHealth, WriteTimer};
