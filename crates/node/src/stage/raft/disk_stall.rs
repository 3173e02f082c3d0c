//! Decides whether the disk of the log is stalled.

/// Counts the ticks that one write of the log lasts. A paused process has no ticks, so its pause is not blamed on the disk.
#[derive(Debug)]
pub struct StallDetector {
    election_ticks: usize,
    write: Option<u64>,
    /// Ticks since the first one that saw `write`.
    ticks: usize,
}

impl StallDetector {
    /// Creates a detector for which a write stalls after an election timeout.
    pub fn new(election_ticks: usize) -> Self {
        StallDetector {
            election_ticks,
            write: None,
            ticks: 0,
        }
    }

    /// Counts a tick, and returns whether the disk is stalled. `write` identifies the write in progress.
    pub fn tick(&mut self, write: Option<u64>) -> bool {
        let is_same = write.is_some() && write == self.write;
        self.ticks = if is_same { self.ticks + 1 } else { 0 };
        self.write = write;
        self.ticks >= self.election_ticks
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_write_that_lasts_an_election_timeout_is_a_stall() {
        let mut detector = StallDetector::new(3);
        assert!(!(0..10).any(|_| detector.tick(None)));
        assert!(!(0..10).any(|tick| detector.tick(Some(tick / 3))));
        let stalled = [7, 7, 7, 7, 7, 8].map(|write| detector.tick(Some(write)));
        assert_eq!(stalled, [false, false, false, true, true, false]);
    }
}
