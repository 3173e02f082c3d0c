//! When a witness writes entries that are already committed. No write waits for their acknowledgement, so one sync covers many.
//!
//! This decides only the moment of a write. The witness never acknowledges more than [`Deferral::written`].

use std::collections::VecDeque;

use ferrite_proto::LogIndex;

use crate::timing::stall_ticks;

/// Most election timeouts for which an entry stays unwritten. Only a write shows that the disk hangs.
const TIMEOUTS_MAX: usize = 10;
/// Half of the appends that a leader sends without a response. With a full window, the witness would see no entry that waits.
const APPENDS_MAX: usize = 256;
/// Half of the entries that etcd keeps for a slow follower. After a lost connection, it sends its database for older ones.
const ENTRIES_MAX: u64 = 2_500;

/// The state of one term.
#[derive(Debug, Clone)]
pub(super) struct Deferral {
    election_ticks: usize,
    written: LogIndex,
    /// The last entry for which the leader seems to wait.
    wanted: LogIndex,
    /// The last index of each append after `written`.
    appends: VecDeque<LogIndex>,
    /// The ticks for which entries are unwritten.
    ticks: usize,
    /// The responses to heartbeats that the leader has still to answer with an empty append.
    expected_reminders: usize,
    /// The ticks until an unexpected reminder counts again, so that a wrong count cannot cause many writes. The first is for those
    /// just after a write: over a long link, they answer responses that were not counted.
    reminder_pauses: [usize; 2],
}

impl Deferral {
    pub(super) fn new(written: LogIndex, election_ticks: usize) -> Deferral {
        Deferral {
            election_ticks,
            written,
            wanted: LogIndex::ZERO,
            appends: VecDeque::new(),
            ticks: 0,
            expected_reminders: 0,
            reminder_pauses: [0; 2],
        }
    }

    /// The last entry that is on disk after the next write.
    pub(super) fn written(&self) -> LogIndex {
        self.written
    }

    /// Counts a tick. `stored` is the last entry that may be written.
    pub(super) fn tick(&mut self, stored: LogIndex) {
        self.ticks += usize::from(stored > self.written);
        self.reminder_pauses = self.reminder_pauses.map(|ticks| ticks.saturating_sub(1));
    }

    /// Notes an append with new entries, up to `last`.
    pub(super) fn note_append(&mut self, last: LogIndex) {
        if self.appends.len() == APPENDS_MAX {
            self.appends.pop_front();
        }
        self.appends.push_back(last);
    }

    /// Notes that the leader has sent a snapshot or does not continue its last append. It then waits for the entries up to `matched`.
    pub(super) fn note_probe(&mut self, matched: LogIndex) {
        (self.wanted, self.expected_reminders) = (matched, 0);
    }

    /// Notes the response to a heartbeat.
    pub(super) fn note_heartbeat(&mut self, matched: LogIndex) {
        self.expected_reminders += usize::from(matched > self.written);
    }

    /// Notes an append of etcd that has neither entries nor a new commit index.
    ///
    /// etcd sends one for each response to a heartbeat while it lacks an acknowledgement. It sends one more when it has chosen the
    /// witness as its successor, and takes no write until the witness has acknowledged its whole log.
    pub(super) fn note_reminder(&mut self, matched: LogIndex) {
        let (is_late, ticks_max) = (
            self.ticks >= stall_ticks(self.election_ticks),
            self.ticks_max(),
        );
        let pause = &mut self.reminder_pauses[usize::from(is_late)];
        match self.expected_reminders.checked_sub(1) {
            Some(fewer) => self.expected_reminders = fewer,
            None if *pause == 0 && matched > self.written => {
                (self.wanted, *pause) = (matched, ticks_max)
            }
            None => {}
        }
    }

    /// Whether the entries up to `stored` must be written, although they are committed.
    pub(super) fn is_due(&self, stored: LogIndex) -> bool {
        stored > self.written
            && (self.wanted > self.written
                || self.ticks >= self.ticks_max()
                || self.appends.len() == APPENDS_MAX
                || stored.0 - self.written.0 >= ENTRIES_MAX)
    }

    /// Notes that the next write covers the entries up to `stored`. The leader has sent those up to `matched`.
    pub(super) fn note_write(&mut self, stored: LogIndex, matched: LogIndex) {
        (self.written, self.ticks) = (stored, 0);
        self.appends.retain(|last| *last > stored);
        if stored >= matched {
            (self.wanted, self.expected_reminders) = (LogIndex::ZERO, 0);
        }
    }

    fn ticks_max(&self) -> usize {
        TIMEOUTS_MAX * self.election_ticks
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Counts the writes during ten minutes. In each tick `step` gets the last entry, and returns how many arrive.
    fn writes(mut step: impl FnMut(&mut Deferral, LogIndex) -> u64) -> usize {
        let (mut deferral, mut last) = (Deferral::new(LogIndex::ZERO, 10), LogIndex::ZERO);
        let mut count = 0;
        for _ in 0..6_000 {
            last = last + step(&mut deferral, last);
            deferral.tick(last);
            if deferral.is_due(last) {
                deferral.note_write(last, last);
                count += 1;
            }
        }
        count
    }

    #[test]
    fn the_time_the_window_and_the_kept_log_limit_what_is_unwritten() {
        assert_eq!(writes(|_, _| 0), 0);
        assert_eq!(writes(|_, _| 2), 60);
        assert_eq!(writes(|_, _| 250), 600);
        let appends = |deferral: &mut Deferral, last| {
            (1..=64u64).for_each(|n| deferral.note_append(last + n));
            64
        };
        assert_eq!(writes(appends), 1_500);
    }

    #[test]
    fn only_unexpected_reminders_cause_writes_and_only_a_few() {
        let expected = |deferral: &mut Deferral, last| {
            deferral.note_heartbeat(last);
            deferral.note_reminder(last);
            1
        };
        assert_eq!(writes(expected), 60);
        let unexpected = |deferral: &mut Deferral, last| {
            deferral.note_reminder(last);
            1
        };
        assert!((61..=180).contains(&writes(unexpected)));
    }
}
