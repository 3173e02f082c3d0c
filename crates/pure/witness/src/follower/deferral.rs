//! When a witness writes entries that are already committed. No write of a client waits for their acknowledgement, so one sync covers many.
//!
//! This decides only the moment of a write. The witness never acknowledges more than [`Deferral::written`].

use ferrite_proto::LogIndex;

use crate::timing::stall_ticks;

/// Half of the appends that a leader sends without a response. With a full window, the witness would see no entry that waits.
const APPENDS_MAX: usize = 256;
/// Half of the entries that etcd keeps for a slow follower. After a lost connection, it sends its database for older ones.
const ENTRIES_MAX: u64 = 2_500;

/// The state of one term.
#[derive(Debug, Clone)]
pub(super) struct Deferral {
    /// Well below an election timeout. A leader waits that long for the acknowledgement before a transfer or a change of the membership.
    ticks_max: usize,
    written: LogIndex,
    /// The appends with new entries since the last write.
    appends: usize,
    /// The ticks for which entries are unwritten.
    ticks: usize,
}

impl Deferral {
    pub(super) fn new(written: LogIndex, election_ticks: usize) -> Deferral {
        Deferral {
            ticks_max: stall_ticks(election_ticks),
            written,
            appends: 0,
            ticks: 0,
        }
    }

    /// The last entry that is on disk after the next write.
    pub(super) fn written(&self) -> LogIndex {
        self.written
    }

    /// Counts a tick. `stored` is the last entry that may be written.
    pub(super) fn tick(&mut self, stored: LogIndex) {
        self.ticks += usize::from(stored > self.written);
    }

    /// Notes an append with new entries.
    pub(super) fn note_append(&mut self) {
        self.appends += 1;
    }

    /// Whether the entries up to `stored` must be written, although they are committed.
    pub(super) fn is_due(&self, stored: LogIndex) -> bool {
        stored > self.written
            && (self.ticks >= self.ticks_max
                || self.appends >= APPENDS_MAX
                || stored.0 - self.written.0 >= ENTRIES_MAX)
    }

    /// Notes that the next write covers the entries up to `stored`.
    pub(super) fn note_write(&mut self, stored: LogIndex) {
        (self.written, self.appends, self.ticks) = (stored, 0, 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Counts the writes during 60 ticks, if each brings these appends and entries.
    fn writes((appends, entries): (usize, u64)) -> usize {
        let (mut deferral, mut last) = (Deferral::new(LogIndex::ZERO, 10), LogIndex::ZERO);
        let mut count = 0;
        for _ in 0..60 {
            (0..appends).for_each(|_| deferral.note_append());
            last += entries;
            deferral.tick(last);
            if deferral.is_due(last) {
                deferral.note_write(last);
                count += 1;
            }
        }
        count
    }

    #[test]
    fn the_time_the_window_and_the_kept_log_limit_what_is_unwritten() {
        let loads = [(0, 0), (2, 2), (128, 128), (1, 2_500)];
        assert_eq!(loads.map(writes), [0, 20, 30, 60]);
    }
}
