//! What a member says while it waits, and how long it pauses between attempts.

use std::time::Duration;

/// Why a member does not go on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Wait {
    /// One word for the work that waits.
    pub state: &'static str,
    /// What it waits for.
    pub reason: String,
    /// What an operator can do.
    pub way_out: &'static str,
}

impl Wait {
    /// The wait of a cluster whose witness does not help to remove the leader.
    pub fn removal_of_only_copy() -> Wait {
        Wait {
            state: "quorum",
            reason: "no write passes, because the log holds the removal of the leader, which has the only copy".into(),
            way_out: "Start the other member with data. If there is none, stop the leader and run etcdutl recover on it; see docs/start/two-sites.md",
        }
    }

    /// The wait of a member that gets messages of another program under the ID of the witness. `etcdctl` knows its state.
    pub fn false_witness() -> Wait {
        Wait {
            state: "witness",
            reason: "another program runs under the ID of the witness, and counts for no quorum"
                .into(),
            way_out: "Stop it, and give that machine a new ID; see docs/start/two-sites.md",
        }
    }

    /// The wait of a cluster whose witness refuses its vote to this member.
    pub fn behind_witness(member: &str) -> Wait {
        Wait {
            state: "quorum",
            reason: format!(
                "{member} cannot be elected, because it lacks entries that the witness has acknowledged: it was behind, or it runs etcd and has lost power while it led alone"
            ),
            way_out: "Start the other member with data. If that is lost for good, etcdutl recover gives those entries up; see docs/start/two-sites.md",
        }
    }
}

/// Growing pauses between attempts.
#[derive(Debug, Clone)]
pub struct Backoff {
    next: Duration,
    longest: Duration,
}

impl Backoff {
    /// The first pause. Most attempts fail only because another member is a moment late.
    pub const FIRST: Duration = Duration::from_millis(100);

    /// Pauses that double up to `longest`.
    pub fn up_to(longest: Duration) -> Backoff {
        Backoff {
            next: Backoff::FIRST,
            longest,
        }
    }

    /// Returns the pause after a failed attempt.
    pub fn pause(&mut self) -> Duration {
        let pause = self.next.min(self.longest);
        self.next = pause * 2;
        pause
    }

    /// Begins with the first pause again, after progress.
    pub fn reset(&mut self) {
        self.next = Backoff::FIRST;
    }
}
