//! For how long members have been current or absent. These times only delay steps that are safe at any time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ferrite_proto::MemberId;

use super::moves::places_of;
use crate::rejoin::Facts;

/// Election timeouts for which a learner must stay current. One that only catches up between bursts of writes would slow a quorum.
pub const STEADY_AFTER: u32 = 3;
/// Election timeouts after which an absent member counts as dead. A restart of its process or container takes less.
pub const DEAD_AFTER: u32 = 30;

/// What one member has observed of the others.
#[derive(Debug, Clone, Default)]
pub struct Health {
    /// The members that have been healthy for [`STEADY_AFTER`].
    pub steady: BTreeSet<MemberId>,
    /// The members that have been absent for [`DEAD_AFTER`].
    pub dead: BTreeSet<MemberId>,
    healthy_since: BTreeMap<MemberId, Duration>,
    absent_since: BTreeMap<MemberId, Duration>,
}

impl Health {
    /// Takes the facts of a round in which all members were asked. `now` is the time since any fixed moment.
    pub fn observe(&mut self, facts: &Facts<'_>, now: Duration, election_timeout: Duration) {
        // A member without a leader may be the one that is cut off.
        let ids = || {
            facts
                .cluster
                .members
                .keys()
                .copied()
                .filter(|_| facts.leader.is_some())
        };
        let lasting = |since: &mut BTreeMap<MemberId, Duration>,
                       holds: &dyn Fn(MemberId) -> bool,
                       timeouts: u32| {
            *since = ids()
                .filter(|id| holds(*id))
                .map(|id| (id, since.get(&id).copied().unwrap_or(now)))
                .collect();
            let long = since
                .iter()
                .filter(|(_, since)| now.saturating_sub(**since) >= election_timeout * timeouts);
            long.map(|(id, _)| *id).collect()
        };
        let is_absent =
            |id| !facts.links.contains_key(&id) && places_of(facts, id).next().is_none();
        self.steady = lasting(
            &mut self.healthy_since,
            &|id| facts.is_healthy(id),
            STEADY_AFTER,
        );
        self.dead = lasting(&mut self.absent_since, &is_absent, DEAD_AFTER);
    }
}
