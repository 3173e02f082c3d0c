//! Decides how long a leader delays an append after a commit, so that more proposals share it.
//!
//! Most clients that a commit answers send their next request at once. If a leader appended the first of these requests
//! alone, the others would wait for its commit. After a short delay, all of them share one append, which takes less CPU time
//! and usually less time too. Requests that do not follow an answer gain nothing. So the waiting time is measured, and delays
//! stop for a while when they cost too much.

use std::time::{Duration, Instant};

/// A delay ends at the latest when this many times the duration of an average commit has passed since the last commit.
const COMMITS_MAX: u32 = 4;
/// Number of recent delays whose cost is compared.
const RECENT: u32 = 16;
/// Number of delays before the first comparison. The first delays cost more, because clients answered earlier still arrive one by
/// one.
const DELAYS_MIN: u32 = 4;
/// How long delays stop at first. Each further time doubles this, up to the maximum.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(16);
/// After this many delays without a pause, the next pause is short again.
const DELAYS_WITHOUT_PAUSE: u32 = 64;

/// A delay in progress.
#[derive(Debug)]
struct Delay {
    /// Number of proposals that wait, and since when there are that many.
    proposals: u32,
    since: Instant,
    /// Waiting time of all proposals together before that.
    waited: Duration,
}

/// Measures the delays of appends.
#[derive(Debug)]
pub struct AppendDelay {
    current: Option<Delay>,
    /// When the delay after the last commit must end.
    ends: Option<Instant>,
    /// Waiting time of all proposals in recent delays.
    waited: Duration,
    /// The waiting time from which on delays cost too much.
    waited_max: Duration,
    /// Number of delays since the last pause.
    delays: u32,
    paused_until: Option<Instant>,
    next_pause: Duration,
}

impl Default for AppendDelay {
    fn default() -> Self {
        AppendDelay {
            current: None,
            ends: None,
            waited: Duration::ZERO,
            waited_max: Duration::ZERO,
            delays: 0,
            paused_until: None,
            next_pause: PAUSE_MIN,
        }
    }
}

impl AppendDelay {
    /// Takes the end of a commit, and the average duration of commits.
    pub fn committed(&mut self, commit: Duration, now: Instant) {
        self.ends = Some(now + commit * COMMITS_MAX);
    }

    /// Takes the number of proposals that are delayed after a step of the raft stage, and the average duration of a commit.
    pub fn observe(&mut self, delayed: usize, commit: Duration, now: Instant) {
        let proposals = u32::try_from(delayed).unwrap_or(u32::MAX);
        let Some(mut delay) = self.current.take() else {
            if proposals > 0 {
                self.current = Some(Delay {
                    proposals,
                    since: now,
                    waited: Duration::ZERO,
                });
            }
            return;
        };
        delay.waited += now.saturating_duration_since(delay.since) * delay.proposals;
        if proposals > 0 {
            delay.proposals = proposals;
            delay.since = now;
            self.current = Some(delay);
        } else {
            self.end(&delay, commit, now);
        }
    }

    fn end(&mut self, delay: &Delay, commit: Duration, now: Instant) {
        self.waited = self.waited * (RECENT - 1) / RECENT + delay.waited;
        // Without a delay, most proposals would wait for up to one commit. Half a commit more is worth the CPU time saved.
        let waited_max = commit * delay.proposals * 3 / 2;
        self.waited_max = self.waited_max * (RECENT - 1) / RECENT + waited_max;
        self.delays += 1;
        if self.delays >= DELAYS_MIN && self.waited > self.waited_max {
            self.paused_until = Some(now + self.next_pause);
            self.next_pause = (self.next_pause * 2).min(PAUSE_MAX);
            self.waited = Duration::ZERO;
            self.waited_max = Duration::ZERO;
            self.delays = 0;
        } else if self.delays >= DELAYS_WITHOUT_PAUSE {
            self.next_pause = PAUSE_MIN;
        }
    }

    /// When the delay in progress must end.
    pub fn deadline(&self) -> Option<Instant> {
        self.current.as_ref().and(self.ends)
    }

    /// Whether the delay in progress may go on, or another may begin. `is_committing` tells whether entries wait for their commit,
    /// after which a delay can always begin.
    pub fn is_allowed(&self, is_committing: bool, now: Instant) -> bool {
        let begins = is_committing && self.current.is_none();
        let is_in_time = begins || self.ends.is_some_and(|end| now < end);
        is_in_time && self.paused_until.is_none_or(|until| now >= until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const COMMIT: Duration = Duration::from_millis(1);

    /// After a commit, delays one proposal, then 8 of them, for this long in total. Returns the time afterwards.
    fn delay(delays: &mut AppendDelay, now: Instant, took: Duration) -> Instant {
        delays.committed(COMMIT, now);
        delays.observe(1, COMMIT, now);
        delays.observe(8, COMMIT, now + took / 2);
        delays.observe(0, COMMIT, now + took);
        now + took
    }

    fn is_allowed_after_commit(delays: &mut AppendDelay, now: Instant) -> bool {
        delays.committed(COMMIT, now);
        delays.is_allowed(false, now)
    }

    #[test]
    fn short_append_delays_continue_and_long_ones_are_suspended() {
        let mut delays = AppendDelay::default();
        let mut now = Instant::now();
        for _ in 0..DELAYS_WITHOUT_PAUSE {
            assert!(is_allowed_after_commit(&mut delays, now));
            now = delay(&mut delays, now, COMMIT);
        }
        for pause in [PAUSE_MIN, PAUSE_MIN * 2, PAUSE_MIN * 4] {
            while is_allowed_after_commit(&mut delays, now) {
                now = delay(&mut delays, now, COMMIT * 3);
            }
            assert!(!is_allowed_after_commit(&mut delays, now + pause - COMMIT));
            now += pause;
            assert!(is_allowed_after_commit(&mut delays, now));
        }
    }

    #[test]
    fn only_proposals_that_come_soon_after_a_commit_are_delayed() {
        let mut delays = AppendDelay::default();
        let now = Instant::now();
        assert!(!delays.is_allowed(false, now));
        assert!(delays.is_allowed(true, now));
        delays.committed(COMMIT, now);
        let end = now + COMMIT * COMMITS_MAX;
        assert!(delays.is_allowed(false, now + COMMIT));
        assert!(!delays.is_allowed(false, end));
        assert_eq!(delays.deadline(), None);
        delays.observe(1, COMMIT, now + COMMIT);
        assert_eq!(delays.deadline(), Some(end));
        assert!(!delays.is_allowed(true, end));
    }
}
