//! Finds out whether a light writer shares the cluster with a much heavier one. Writers that are alone, or among
//! equals, gain nothing from a short queue in raft, and would lose throughput.

use std::time::Instant;

use super::constants::{DEMAND_RATIO, MEMBER_RATIO, WRITER_MEMORY};

/// A connection's demand is the cost of its proposals that wait or are in raft.
#[derive(Debug, Default)]
pub(super) struct Contention {
    /// The lowest peak demand of a recent writer, as of the last period.
    lightest: Option<u64>,
    /// The highest demand in the last period and the current one.
    heaviest: u64,
    /// Cost of this member's proposals that were answered in the current period.
    own_cost: u64,
    /// Total cost of other members' entries at the start of the current period.
    foreign_total: u64,
    /// When the clients of other members last wrote much less than those of this member.
    foreign_light_at: Option<Instant>,
}

impl Contention {
    pub(super) fn exists(&self) -> bool {
        let is_unequal = |lightest| lightest * DEMAND_RATIO <= self.heaviest;
        self.foreign_light_at.is_some() || self.lightest.is_some_and(is_unequal)
    }

    pub(super) fn note_demand(&mut self, demand: u64) {
        self.heaviest = self.heaviest.max(demand);
    }

    pub(super) fn note_answer(&mut self, cost: u64) {
        self.own_cost += cost;
    }

    /// Ends a period. `peaks` has the peak demand of each recent writer.
    pub(super) fn end_period(
        &mut self,
        peaks: impl Iterator<Item = u64> + Clone,
        foreign_total: u64,
        now: Instant,
    ) {
        self.lightest = peaks.clone().min();
        self.heaviest = peaks.max().unwrap_or(0);
        let foreign = foreign_total - std::mem::replace(&mut self.foreign_total, foreign_total);
        let own = std::mem::take(&mut self.own_cost);
        self.foreign_light_at = match foreign {
            0 => (self.foreign_light_at).filter(|at| now.duration_since(*at) < WRITER_MEMORY),
            _ => (foreign * MEMBER_RATIO <= own).then_some(now),
        };
    }
}
