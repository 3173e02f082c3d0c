//! For how long members have been current or absent. These times only delay steps that are safe at any time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ferrite_injected_bugs::injected_bug;
use ferrite_proto::{LogIndex, MemberId};

use crate::rejoin::Facts;

/// Election timeouts for which a learner must stay current. One that only catches up between bursts of writes would slow a quorum.
pub const STEADY_AFTER: u32 = 3;
/// Election timeouts for which a member must keep up to end its absence. One that crashes at each start does not run for so long.
pub const PRESENT_AFTER: u32 = 10;
/// Election timeouts after which an absent member counts as dead. A restart of its process or container takes less.
pub const DEAD_AFTER: u32 = 30;
/// Most removed members that are remembered for the queue of newcomers.
const DROPPED_MAX: usize = 32;
/// The longest time between two rounds that counts. After a longer one, the observer itself has stood still.
const ROUND_MAX: Duration = Duration::from_secs(5);

/// What one member has observed of the others.
#[derive(Debug, Clone, Default)]
pub struct Health {
    /// The members that have been healthy for [`STEADY_AFTER`].
    pub steady: BTreeSet<MemberId>,
    /// The members that have been absent for [`DEAD_AFTER`].
    pub dead: BTreeSet<MemberId>,
    /// The peer URLs of the members that were removed during an absence, the latest last.
    dropped: Vec<Vec<String>>,
    tracks: BTreeMap<MemberId, Track>,
    observed_at: Option<Duration>,
}

/// The observations of one member.
#[derive(Debug, Clone, Default)]
struct Track {
    urls: Vec<String>,
    /// The number of its process.
    run: Option<u64>,
    /// Its applied index, and the bytes of a database that it has received.
    progress: Option<(LogIndex, u64)>,
    /// For how long it has been healthy without a break.
    healthy: Option<Duration>,
    /// For how long it has kept up since its last break.
    present: Option<Duration>,
    /// For how long it has been behind without progress.
    stalled: Option<Duration>,
    absence: Option<Duration>,
    /// It has returned during this absence, and failed again.
    has_relapsed: bool,
}

impl Track {
    fn observe(
        &mut self,
        facts: &Facts<'_>,
        id: MemberId,
        passed: Duration,
        election_timeout: Duration,
    ) {
        let statement = facts.statement_of(id);
        let run = statement.and_then(|it| Some(it.joiner.as_ref()?.run));
        let progress = statement.and_then(|it| Some((it.role()?.applied, it.role()?.received?)));
        let has_restarted = self.run.zip(run).is_some_and(|(old, new)| old != new);
        let is_healthy = (id == facts.id || facts.is_healthy(id)) && !has_restarted;
        let is_connected = facts.links.contains_key(&id) && !has_restarted;
        let is_behind = id != facts.id && facts.behind.contains(&id);
        // etcd does not state how a transfer advances.
        let advances = statement.is_some() && (progress.is_none() || progress != self.progress);
        (self.run, self.progress) = (
            run.or(self.run).filter(|_| is_connected),
            progress.or(self.progress),
        );
        let longer = |time: Option<Duration>| time.map_or(Duration::ZERO, |it| it + passed);
        self.healthy = is_healthy.then(|| longer(self.healthy));
        self.stalled = (is_behind && !advances).then(|| longer(self.stalled));
        // One slow sync or late answer of a busy member is no break.
        if !is_connected || self.stalled >= Some(election_timeout * PRESENT_AFTER) {
            self.has_relapsed |= self.present.take().is_some() && self.absence.is_some();
            self.absence = Some(longer(self.absence).max(self.stalled.unwrap_or_default()));
        } else if is_behind {
            self.present.get_or_insert_default();
        } else {
            self.present = Some(longer(self.present));
            self.absence = self.absence.map(|it| it + passed);
        }
    }
}

impl Health {
    /// Takes the facts of a round in which all members were asked. `now` is the time since any fixed moment.
    pub fn observe(&mut self, facts: &Facts<'_>, now: Duration, election_timeout: Duration) {
        // A member without a leader may be the one that is cut off, so its clocks stand still.
        let before = std::mem::replace(&mut self.observed_at, facts.leader.map(|_| now));
        (self.steady, self.dead) = Default::default();
        if facts.leader.is_none() {
            self.tracks.values_mut().for_each(|it| it.healthy = None);
            return;
        }
        let passed = before.map_or(Duration::ZERO, |it| now.saturating_sub(it).min(ROUND_MAX));
        self.tracks.retain(|id, track| {
            let stays = facts.cluster.member(*id).is_some();
            if !stays && track.absence.is_some() {
                self.dropped.retain(|urls| *urls != track.urls);
                self.dropped.push(track.urls.clone());
                self.dropped
                    .drain(..self.dropped.len().saturating_sub(DROPPED_MAX));
            }
            stays
        });
        let lasts = |time: Option<Duration>, timeouts| time >= Some(election_timeout * timeouts);
        for (id, member) in &facts.cluster.members {
            let track = self.tracks.entry(*id).or_default();
            track.urls.clone_from(&member.peer_urls);
            track.observe(facts, *id, passed, election_timeout);
            if lasts(track.present, PRESENT_AFTER)
                || (track.present.is_some() && injected_bug!("a-moment-ends-absence"))
            {
                (track.absence, track.has_relapsed) = (None, false);
            }
            if lasts(track.healthy, STEADY_AFTER) && !track.has_relapsed {
                self.steady.insert(*id);
            }
            // A member that returns for the first time keeps its place while it proves itself.
            if lasts(track.absence, DEAD_AFTER) && (track.present.is_none() || track.has_relapsed) {
                self.dead.insert(*id);
            }
        }
    }

    /// Whether a member is absent, so that rounds must go on.
    pub(crate) fn has_absence(&self) -> bool {
        self.tracks
            .values()
            .any(|it| it.absence.or(it.stalled).is_some())
    }

    /// The position of a newcomer in the queue. A member that was removed during an absence comes after all others.
    pub(crate) fn turn_of(&self, urls: &[String]) -> Option<usize> {
        let is_its = |it: &&Track| it.urls == urls && it.absence.is_some();
        // No round has seen that removal.
        let latest = self.tracks.values().find(is_its).map(|_| usize::MAX);
        latest.or_else(|| self.dropped.iter().position(|it| it == urls))
    }
}

#[cfg(test)]
mod tests {
    use ferrite_membership::{Cluster, ClusterId, Member};

    use super::*;
    use crate::rejoin::Link;

    /// The first second at which a member that never answers counts as dead. `state` tells whether it is connected, and whether it is behind.
    fn death(state: impl Fn(u64) -> (bool, bool)) -> Option<u64> {
        let (own, id, mut health) = (MemberId(1), MemberId(2), Health::default());
        let cluster = Cluster::from_members(
            ClusterId(1),
            [Member {
                id,
                ..Member::default()
            }],
        );
        (0..200).find(|second| {
            let (is_connected, is_behind) = state(*second);
            let facts = Facts {
                id: own,
                leader: Some(own),
                cluster: &cluster,
                links: &BTreeMap::from_iter(is_connected.then_some((id, Link::Stable))),
                behind: &BTreeSet::from_iter(is_behind.then_some(id)),
                is_corrupt: false,
                answers: &BTreeMap::new(),
            };
            health.observe(&facts, Duration::from_secs(*second), Duration::from_secs(1));
            health.dead.contains(&id)
        })
    }

    #[test]
    fn a_member_that_is_away_hangs_or_keeps_crashing_counts_as_dead() {
        assert_eq!(death(|_| (false, false)), Some(30));
        assert_eq!(death(|_| (true, true)), Some(30));
        assert_eq!(death(|second| (second % 7 != 0, false)), Some(30));
    }

    #[test]
    fn a_member_that_is_busy_or_restarts_rarely_keeps_its_place() {
        assert_eq!(death(|second| (true, second % 5 != 0)), None);
        assert_eq!(death(|second| (second % 20 != 0, false)), None);
        assert_eq!(death(|second| (second > 28, false)), None);
    }
}
