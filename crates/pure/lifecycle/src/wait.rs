//! What a member says while it waits, and how long it pauses between attempts.

use std::time::Duration;

/// The work that waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum State {
    /// The member starts.
    Start,
    /// An empty member finds no cluster.
    Init,
    /// A newcomer enters.
    Join,
    /// The cluster is full.
    Spare,
    /// An operator has removed the member.
    Left,
    /// The log is lost, and an operator decides.
    Lost,
    /// The cause of a removal is unknown.
    Removed,
    /// The member runs at a URL that is not listed.
    Move,
    /// Another cluster or history is in sight.
    History,
    /// A member that has lost its log gets a new ID.
    Rejoin,
    /// The database is damaged.
    Repair,
    /// The data differs from that of another member.
    Differs,
    /// A segment of the log is damaged.
    Log,
    /// No election can succeed.
    Quorum,
    /// Another program runs under the ID of the witness.
    Witness,
    /// The disk of the log does not answer.
    Disk,
    /// The disk is full, or almost.
    Space,
}

impl State {
    /// The word in logs, probes and metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            State::Start => "start",
            State::Init => "init",
            State::Join => "join",
            State::Spare => "spare",
            State::Left => "left",
            State::Lost => "lost",
            State::Removed => "removed",
            State::Move => "move",
            State::History => "history",
            State::Rejoin => "rejoin",
            State::Repair => "repair",
            State::Differs => "differs",
            State::Log => "log",
            State::Quorum => "quorum",
            State::Witness => "witness",
            State::Disk => "disk",
            State::Space => "space",
        }
    }
}

/// The part of a member that waits. Each has at most one wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Topic {
    /// The start of the member.
    Start,
    /// The comparison of its data with that of the other members.
    Comparison,
    /// The repair of its database.
    Repair,
    /// The replacement of a damaged log segment.
    Log,
    /// The replacement of a member that has lost its log.
    Rejoin,
    /// A member with another history.
    History,
    /// A member that joins, or stays out of its cluster.
    Join,
    /// A founder that may have lost its log.
    Founder,
    /// A write of the file `orders`.
    Record,
    /// An election that cannot succeed.
    Quorum,
    /// A write of the log.
    Disk,
    /// A write that needs free space.
    Space,
}

/// Why a member does not go on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Wait {
    /// The work that waits.
    pub state: State,
    /// What it waits for.
    pub reason: String,
    /// What an operator can do.
    pub way_out: &'static str,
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
