//! What leaves the apply stage between two entries of a batch, because the next entry may be slow.

use std::time::Instant;

use ferrite_proto::LogIndex;

use super::{ApplyStage, Effects};
use crate::channel::mailbox::ReplyBatch;
use crate::pacing::constants::ANSWER_DELAY_MAX;
use crate::state::ProposalResult;
use crate::state::leases::LeaseChange;
use crate::state::watch_hub::WatchHub;

/// Reaches the clients in the middle of a batch. Without it, everything is among the effects of the step.
pub trait Outlet: Send {
    /// The receiver of events.
    fn hub(&self) -> &WatchHub;
    /// Answers these requests, and the reads that wait for entries up to `index`.
    fn answer(&self, answers: Vec<(u64, ProposalResult)>, index: LogIndex);
}

/// How far the answers of one step have left.
pub(super) struct Answered {
    at: Instant,
    /// The number of lease changes among the effects that were examined.
    lease_changes: usize,
    /// The number of answers that wait for the end of the step, and the last index that reads may see before it.
    held: Option<(usize, LogIndex)>,
}

impl Answered {
    pub(super) fn new(now: Instant) -> Self {
        Answered {
            at: now,
            lease_changes: 0,
            held: None,
        }
    }

    /// Holds back the membership change at `index`. A client that knows of it may request the next one, which raft refuses until
    /// it has the effects of this step.
    pub(super) fn hold_change<R>(&mut self, index: LogIndex, effects: &Effects<R>) {
        let readable = self.held.map_or(index - 1, |(_, readable)| readable);
        self.held = Some((effects.answers.len(), readable));
    }
}

impl ApplyStage {
    /// Sets the outlet. The caller must execute the effects of each step before the next step.
    pub fn set_outlet(&mut self, outlet: Box<dyn Outlet>) {
        self.outlet = Some(outlet);
    }

    /// Passes on what must not wait for the next entry.
    pub(super) fn hand_over<R>(
        &mut self,
        is_before_change: bool,
        now: Instant,
        effects: &mut Effects<R>,
    ) {
        let Some(outlet) = &self.outlet else {
            return;
        };
        // That entry may also compact the previous values of these events.
        if !effects.watch.is_empty() {
            (outlet.hub()).publish(effects.watch.drain(..), &mut ReplyBatch::default());
        }
        let answered = &mut self.answered;
        // The TTL of a new lease runs already.
        let has_grant = (effects.leases.iter().skip(answered.lease_changes))
            .any(|change| matches!(change, LeaseChange::Granted { .. }));
        answered.lease_changes = effects.leases.len();
        if has_grant || is_before_change || now >= answered.at + ANSWER_DELAY_MAX {
            let (held, index) = answered.held.unwrap_or((0, self.applier.progress().index));
            outlet.answer(effects.answers.drain(held..).collect(), index);
            answered.at = now;
        }
    }
}
