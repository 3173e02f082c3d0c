//! Decides how a running member gets rid of damaged segments of its log.
//!
//! The member has their entries in memory or in its database, so it keeps its ID. It continues the log in a new segment, and
//! records a snapshot there. No start reads the segments before that one, and only then does the log let them be removed. A crash
//! in between leaves the damaged log, which the next start notices.

use std::time::Duration;

use ferrite_injected_bugs::injected_bug;

use crate::wait::{State, Wait};

/// A removal that takes longer is reported as a wait. With a quorum it takes about a second.
pub const USUAL_TIME: Duration = Duration::from_secs(3);

/// The removal of the damaged segments and of all older ones. A log has no gaps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Removal {
    /// Sequence number of the newest damaged segment.
    through: u64,
    has_cut: bool,
}

/// What the member does next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Continue the log in a new segment.
    Cut,
    /// Append an entry, take a snapshot, and remove the segments up to this sequence number that snapshots have released.
    Release(u64),
    /// No damaged segment is left.
    Done,
}

impl Removal {
    /// Plans the removal of the segments with these sequence numbers; `None` if there are none.
    pub fn of(damaged: impl IntoIterator<Item = u64>) -> Option<Self> {
        let through = damaged.into_iter().max()?;
        Some(Removal {
            through,
            has_cut: false,
        })
    }

    /// What the member says after [`USUAL_TIME`].
    pub fn wait(&self) -> Wait {
        Wait {
            state: State::Log,
            reason: format!(
                "segment {:016x} of the log is damaged, and its replacement needs a committed entry",
                self.through
            ),
            way_out: "bring back a quorum, and keep this member running: a start may need the damaged segment",
        }
    }

    /// Returns the next step for a log with the segments `present`.
    pub fn next_step(&mut self, present: &[u64]) -> Step {
        let first_kept = match injected_bug!("scrub-keeps-damaged-segment") {
            true => self.through,
            false => self.through.saturating_add(1),
        };
        if present.iter().all(|seq| *seq >= first_kept) {
            return Step::Done;
        }
        let is_last_damaged = present.iter().all(|seq| *seq <= self.through);
        // A slow disk may take several steps to show the new segment.
        if is_last_damaged && !std::mem::replace(&mut self.has_cut, true) {
            return Step::Cut;
        }
        Step::Release(self.through)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_is_cut_once_and_only_if_its_last_segment_is_damaged() {
        assert_eq!(Removal::of([]), None);
        let mut last = Removal::of([3, 5]).expect("damage");
        let steps =
            [&[3, 4, 5][..], &[3, 4, 5], &[5, 6], &[6]].map(|present| last.next_step(present));
        assert_eq!(
            steps,
            [Step::Cut, Step::Release(5), Step::Release(5), Step::Done]
        );
        let mut older = Removal::of([3]).expect("damage");
        assert_eq!(older.next_step(&[3, 4]), Step::Release(3));
    }
}
