//! Which log a leader keeps for members that receive its database, so that one transfer is enough.

use std::collections::BTreeMap;

use ferrite_proto::{LogIndex, MemberId};

/// When a leader stops keeping the log for a member.
#[derive(Debug, Clone, Copy)]
pub struct CatchUpLimits {
    /// Size of the log in memory, in bytes.
    pub bytes: u64,
    /// Ticks after the transfer in which the member has acknowledged nothing new.
    pub idle_ticks: usize,
}

/// A member that needs the entries after an index.
#[derive(Debug, Clone)]
struct Follower {
    index: LogIndex,
    /// Ticks without progress; `None` during the transfer.
    idle_ticks: Option<usize>,
}

/// The members that are catching up, by ID.
#[derive(Debug, Clone, Default)]
pub(super) struct CatchUp(BTreeMap<MemberId, Follower>);

impl CatchUp {
    pub(super) fn begin_transfer(&mut self, id: MemberId, index: LogIndex) {
        self.0.insert(
            id,
            Follower {
                index,
                idle_ticks: None,
            },
        );
    }

    /// A transfer that has failed counts too, because only its response may have been lost.
    pub(super) fn end_transfer(&mut self, id: MemberId) {
        if let Some(follower) = self.0.get_mut(&id) {
            follower.idle_ticks = Some(0);
        }
    }

    /// Follows the progress of the members. `matched` returns the last index of a member, if this member leads it.
    pub(super) fn tick(
        &mut self,
        limits: CatchUpLimits,
        matched: impl Fn(MemberId) -> Option<LogIndex>,
    ) {
        self.0.retain(|id, follower| {
            let Some(matched) = matched(*id) else {
                return false;
            };
            if matched > follower.index {
                *follower = Follower {
                    index: matched,
                    idle_ticks: Some(0),
                };
            }
            follower.idle_ticks = follower.idle_ticks.map(|ticks| ticks + 1);
            follower
                .idle_ticks
                .is_none_or(|ticks| ticks <= limits.idle_ticks)
        });
    }

    /// Returns the index after which the log must be kept, if it would otherwise be kept after `usual`.
    pub(super) fn keep_after(
        &mut self,
        usual: LogIndex,
        log_bytes: u64,
        limits: CatchUpLimits,
    ) -> LogIndex {
        if log_bytes > limits.bytes && !self.0.is_empty() {
            tracing::warn!(
                "log-bytes" = log_bytes,
                "the log for a member that catches up exceeds its share of the memory; the member will need another snapshot"
            );
            self.0.clear();
        }
        // After its transfer, a member has caught up when it has acknowledged entries that would be kept anyway.
        self.0
            .retain(|_, follower| follower.idle_ticks.is_none() || follower.index < usual);
        self.0
            .values()
            .map(|follower| follower.index)
            .fold(usual, LogIndex::min)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: CatchUpLimits = CatchUpLimits {
        bytes: 1000,
        idle_ticks: 3,
    };

    fn after_ticks(catch_up: &mut CatchUp, ticks: usize, matched: LogIndex) -> LogIndex {
        (0..ticks).for_each(|_| catch_up.tick(LIMITS, |_| Some(matched)));
        catch_up.keep_after(LogIndex(500), 0, LIMITS)
    }

    #[test]
    fn the_log_is_kept_while_a_member_receives_or_advances() {
        let mut catch_up = CatchUp::default();
        catch_up.begin_transfer(MemberId(2), LogIndex(100));
        assert_eq!(
            after_ticks(&mut catch_up, 1000, LogIndex::ZERO),
            LogIndex(100)
        );
        catch_up.end_transfer(MemberId(2));
        for matched in [150, 200, 250] {
            assert_eq!(
                after_ticks(&mut catch_up, 3, LogIndex(matched)),
                LogIndex(matched)
            );
        }
        assert_eq!(
            after_ticks(&mut catch_up, 1, LogIndex(250)),
            LogIndex(500),
            "the member has stalled"
        );
    }

    #[test]
    fn the_log_is_released_at_the_memory_limit() {
        let mut catch_up = CatchUp::default();
        catch_up.begin_transfer(MemberId(2), LogIndex(100));
        assert_eq!(
            catch_up.keep_after(LogIndex(500), 1000, LIMITS),
            LogIndex(100)
        );
        assert_eq!(
            catch_up.keep_after(LogIndex(500), 1001, LIMITS),
            LogIndex(500)
        );
    }
}
