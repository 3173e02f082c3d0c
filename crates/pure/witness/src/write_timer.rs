//! Measures the writes of a voter's log in ticks, and names the state of a disk.
//!
//! A paused process has no ticks, so its pause is not blamed on the disk.

/// The state of a disk: that of a log, of a database or of a witness. Each has its own limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiskHealth {
    /// Nothing has waited for it long enough to matter.
    Working,
    /// The other members should not count on it.
    Slow,
    /// Its member reports it, and should not lead.
    Stalled,
    /// Nothing is gained by waiting for it.
    Hung,
}

impl DiskHealth {
    /// The state after a wait of this many ticks, given the ticks at which each state begins.
    pub fn after(ticks: usize, [slow, stalled, hung]: [usize; 3]) -> DiskHealth {
        match ticks {
            _ if ticks >= hung => DiskHealth::Hung,
            _ if ticks >= stalled => DiskHealth::Stalled,
            _ if ticks >= slow => DiskHealth::Slow,
            _ => DiskHealth::Working,
        }
    }
}

/// Follows the writes of one log. They end in order, and one sync may end several.
#[derive(Debug, Clone, Default)]
pub struct WriteTimer {
    unfinished: usize,
    /// The ticks that have seen the oldest unfinished write at the disk.
    seen: usize,
    /// The duration of the longest write that has ended since the last tick.
    ended_ticks: usize,
    /// Whether one of those writes had entries.
    had_entries: bool,
    recent: usize,
}

impl WriteTimer {
    /// Notes that this many writes were requested.
    pub fn begin(&mut self, writes: usize) {
        self.unfinished += writes;
    }

    /// Notes the end of the oldest write. One without entries may have needed no sync, so it cannot show that the disk is quick.
    pub fn end(&mut self, has_entries: bool) {
        self.ended_ticks = self.ended_ticks.max(self.current_ticks());
        self.had_entries |= has_entries;
        (self.unfinished, self.seen) = (self.unfinished.saturating_sub(1), 0);
    }

    /// Counts a tick.
    pub fn tick(&mut self) {
        self.seen += usize::from(self.unfinished > 0);
        let ended_ticks = std::mem::take(&mut self.ended_ticks);
        if std::mem::take(&mut self.had_entries) {
            self.recent = ended_ticks;
        }
        self.recent = self.recent.max(self.current_ticks());
    }

    /// The whole ticks for which the write in progress has lasted.
    pub fn current_ticks(&self) -> usize {
        self.seen.saturating_sub(1)
    }

    /// The duration of the last write with entries, or of a later write that is longer. It stays high between the syncs of a slow disk.
    pub fn recent_ticks(&self) -> usize {
        self.recent
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(timer: &mut WriteTimer, writes: usize, ticks: usize, has_entries: bool) -> usize {
        timer.begin(writes);
        (0..=ticks).for_each(|_| timer.tick());
        assert_eq!(timer.current_ticks(), ticks);
        (1..=writes).for_each(|it| timer.end(has_entries && it == writes));
        timer.tick();
        assert_eq!(timer.current_ticks(), 0);
        timer.recent_ticks()
    }

    #[test]
    fn only_a_write_with_entries_shows_that_a_slow_disk_is_quick_again() {
        let mut timer = WriteTimer::default();
        assert_eq!(write(&mut timer, 3, 25, true), 25);
        assert_eq!(write(&mut timer, 1, 0, false), 25);
        assert_eq!(write(&mut timer, 1, 40, false), 40);
        assert_eq!(write(&mut timer, 1, 2, true), 2);
    }

    #[test]
    fn the_time_behind_an_earlier_write_does_not_count() {
        let mut timer = WriteTimer::default();
        timer.begin(2);
        (0..9).for_each(|_| timer.tick());
        timer.end(true);
        (0..4).for_each(|_| timer.tick());
        assert_eq!((timer.current_ticks(), timer.recent_ticks()), (3, 8));
    }
}
