//! The leader's knowledge of one follower, and the mode of sending to it.

use std::fmt;

use ferrite_proto::LogIndex;

use super::Inflights;

/// How the leader sends entries to a follower.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ProgressState {
    /// The end of the follower's log is unknown. The leader sends one append at a time to find it.
    #[default]
    Probe,
    /// The follower's log matches. The leader sends entries without waiting for acknowledgements.
    Replicate,
    /// A snapshot is being sent. The leader sends nothing else.
    Snapshot,
}

impl fmt::Display for ProgressState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Probe => "StateProbe",
            Self::Replicate => "StateReplicate",
            Self::Snapshot => "StateSnapshot",
        })
    }
}

/// The progress of one follower. Always `matched < next`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Progress {
    /// The follower's log matches the leader's up to this index.
    pub matched: LogIndex,
    /// The last receipt of the follower. It only says from where to send.
    pub(crate) received: LogIndex,
    /// The next index to send. The entries between `matched` and `next` are in flight.
    pub next: LogIndex,
    /// The highest commit index sent to the follower. It is lowered if the message was probably lost.
    pub(crate) sent_commit: LogIndex,
    /// The sending mode.
    pub state: ProgressState,
    /// In state `Snapshot`, the index of the snapshot being sent; otherwise 0.
    pub pending_snapshot: LogIndex,
    /// Whether the follower has responded since the last quorum check. Always true for the leader itself.
    pub recent_active: bool,
    /// Pauses appends until the next heartbeat response, because a probe is in flight or the window is full.
    pub append_paused: bool,
    /// Append messages that are not acknowledged yet.
    pub inflights: Inflights,
    /// Whether the member is a learner.
    pub is_learner: bool,
}

impl Progress {
    /// Forgets all that is known about the member's log.
    pub(crate) fn restart(&mut self, matched: LogIndex, next: LogIndex) {
        (self.matched, self.next) = (matched, next);
        self.received = LogIndex::ZERO;
        self.sent_commit = LogIndex::ZERO;
        self.state = ProgressState::default();
        self.pending_snapshot = LogIndex::ZERO;
        self.recent_active = false;
        self.append_paused = false;
        self.inflights.reset();
    }

    pub(crate) fn new(next: LogIndex, inflights: Inflights, is_learner: bool) -> Self {
        Self {
            matched: LogIndex::ZERO,
            received: LogIndex::ZERO,
            next,
            sent_commit: LogIndex::ZERO,
            state: ProgressState::Probe,
            pending_snapshot: LogIndex::ZERO,
            recent_active: false,
            append_paused: false,
            inflights,
            is_learner,
        }
    }

    fn enter(&mut self, state: ProgressState) {
        self.append_paused = false;
        self.pending_snapshot = LogIndex::ZERO;
        self.state = state;
        self.inflights.reset();
    }

    /// Starts to probe after the matched or received index, or after the snapshot if one was being sent, because it was probably
    /// installed.
    pub(crate) fn become_probe(&mut self) {
        let snapshot = match self.state {
            ProgressState::Snapshot => self.pending_snapshot,
            _ => LogIndex::ZERO,
        };
        self.enter(ProgressState::Probe);
        self.next = self.matched.max(self.received).max(snapshot) + 1;
        self.sent_commit = self.sent_commit.min(self.next - 1);
    }

    pub(crate) fn become_replicate(&mut self) {
        self.enter(ProgressState::Replicate);
        self.next = self.matched.max(self.received) + 1;
    }

    pub(crate) fn become_snapshot(&mut self, index: LogIndex) {
        self.enter(ProgressState::Snapshot);
        self.pending_snapshot = index;
        self.next = index + 1;
        self.sent_commit = index;
    }

    /// Records that `count` entries from `next` on, with `bytes` of payload, were sent.
    pub(crate) fn sent_entries(&mut self, count: usize, bytes: u64) {
        match self.state {
            ProgressState::Replicate => {
                if count > 0 {
                    self.next += count as u64;
                    self.inflights.add(self.next - 1, bytes);
                }
                // A message that fills the window, or an empty one sent while it is full, acts as a probe: wait for
                // its response.
                self.append_paused = self.inflights.is_full();
            }
            // An empty append does not count as the probe.
            ProgressState::Probe => self.append_paused |= count > 0,
            ProgressState::Snapshot => {
                unreachable!("an append was sent while a snapshot is pending")
            }
        }
    }

    /// Whether sending this commit index could raise the follower's. That is not so if a commit index that covers all
    /// sent entries was already sent.
    pub(crate) fn can_bump_commit(&self, commit: LogIndex) -> bool {
        commit > self.sent_commit && self.sent_commit < self.next - 1
    }

    pub(crate) fn sent_commit(&mut self, commit: LogIndex) {
        self.sent_commit = commit;
    }

    /// Handles an acknowledgement up to `index`. Returns false if it is outdated.
    pub(crate) fn maybe_update(&mut self, index: LogIndex) -> bool {
        if index <= self.matched {
            return false;
        }
        self.matched = index;
        self.next = self.next.max(index + 1);
        self.append_paused = false;
        true
    }

    /// Handles the rejection of an append that followed index `rejected`. The follower's log may match up to `hint`.
    /// Returns false if the rejection is outdated because of reordered or duplicate messages.
    pub(crate) fn maybe_decrease_to(&mut self, rejected: LogIndex, hint: LogIndex) -> bool {
        // The follower may have crashed since its receipt.
        self.received = self.received.min(hint).min(rejected.saturating_sub(1));
        if self.state == ProgressState::Replicate {
            if rejected <= self.matched {
                return false;
            }
            self.next = self.matched + 1;
            self.sent_commit = self.sent_commit.min(self.next - 1);
            return true;
        }
        // Probes are sent one by one, so a current rejection refers to the last one. If it contradicts an earlier
        // acknowledgement, it is outdated or the follower has lost its log. Probing again at once would never end in
        // that case, and the next heartbeat reveals the loss.
        if self.next - 1 != rejected || rejected <= self.matched {
            return false;
        }
        self.next = rejected.min(hint.saturating_add(1)).max(self.matched + 1);
        self.sent_commit = self.sent_commit.min(self.next - 1);
        self.append_paused = false;
        true
    }

    /// Whether sending to the follower is paused.
    #[must_use]
    pub fn is_paused(&self) -> bool {
        match self.state {
            ProgressState::Probe | ProgressState::Replicate => self.append_paused,
            ProgressState::Snapshot => true,
        }
    }
}

impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} match={} next={}",
            self.state, self.matched, self.next
        )?;
        if self.is_learner {
            f.write_str(" learner")?;
        }
        if self.is_paused() {
            f.write_str(" paused")?;
        }
        if self.pending_snapshot > LogIndex::ZERO {
            write!(f, " pendingSnap={}", self.pending_snapshot)?;
        }
        if !self.recent_active {
            f.write_str(" inactive")?;
        }
        if self.inflights.count() > 0 {
            let full = if self.inflights.is_full() {
                "[full]"
            } else {
                ""
            };
            write!(f, " inflight={}{full}", self.inflights.count())?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn progress(state: ProgressState, matched: LogIndex, next: LogIndex) -> Progress {
        let mut pr = Progress::new(next, Inflights::new(2, 0), false);
        pr.state = state;
        pr.matched = matched;
        pr
    }

    #[test]
    fn probing_resumes_after_a_pending_snapshot() {
        let mut pr = progress(ProgressState::Replicate, LogIndex(3), LogIndex(9));
        pr.become_snapshot(LogIndex(7));
        assert!(pr.is_paused());
        assert_eq!(pr.next, LogIndex(8));
        pr.become_probe();
        assert_eq!(
            (pr.next, pr.pending_snapshot, pr.is_paused()),
            (LogIndex(8), LogIndex::ZERO, false)
        );
        // A failed snapshot is discarded before probing starts.
        pr.become_snapshot(LogIndex(7));
        pr.pending_snapshot = LogIndex::ZERO;
        pr.become_probe();
        assert_eq!(pr.next, LogIndex(4));
    }

    #[test]
    fn a_full_window_pauses_until_acknowledged() {
        let mut pr = progress(ProgressState::Replicate, LogIndex::ZERO, LogIndex(1));
        pr.sent_entries(2, 10);
        assert!(!pr.is_paused());
        pr.sent_entries(1, 10);
        assert!(pr.is_paused());
        assert_eq!(pr.next, LogIndex(4));
        pr.inflights.free_up_to(LogIndex(2));
        assert!(pr.maybe_update(LogIndex(2)));
        assert!(!pr.is_paused());
        assert_eq!(pr.next, LogIndex(4));
        assert!(
            !pr.maybe_update(LogIndex(2)),
            "an old acknowledgement says nothing"
        );
    }

    #[test]
    fn rejections_move_next_back_but_never_below_the_match() {
        let mut pr = progress(ProgressState::Replicate, LogIndex(5), LogIndex(10));
        assert!(
            !pr.maybe_decrease_to(LogIndex(5), LogIndex(5)),
            "stale: 5 is acknowledged"
        );
        assert!(pr.maybe_decrease_to(LogIndex(9), LogIndex(9)));
        assert_eq!(pr.next, LogIndex(6));

        let mut pr = progress(ProgressState::Probe, LogIndex::ZERO, LogIndex(10));
        assert!(
            !pr.maybe_decrease_to(LogIndex(8), LogIndex(3)),
            "not the probe that is out"
        );
        assert!(pr.maybe_decrease_to(LogIndex(9), LogIndex(2)));
        assert_eq!(pr.next, LogIndex(3));
        assert!(
            pr.maybe_decrease_to(LogIndex(2), LogIndex::MAX),
            "a bogus hint is bounded"
        );
        assert_eq!(pr.next, LogIndex(2));
    }

    #[test]
    fn a_follower_that_denies_what_it_acknowledged_is_not_probed_at_once() {
        let mut pr = progress(ProgressState::Probe, LogIndex(5), LogIndex(6));
        pr.sent_entries(1, 10);
        assert!(pr.is_paused());
        assert!(!pr.maybe_decrease_to(LogIndex(5), LogIndex(2)));
        assert!(pr.is_paused(), "it waits for the next heartbeat");
    }

    #[test]
    fn a_commit_index_is_sent_only_if_it_advances_the_follower() {
        let mut pr = progress(ProgressState::Replicate, LogIndex(5), LogIndex(10));
        assert!(pr.can_bump_commit(LogIndex(6)));
        pr.sent_commit(LogIndex(9));
        assert!(!pr.can_bump_commit(LogIndex(12)), "what is sent covers it");
    }
}
