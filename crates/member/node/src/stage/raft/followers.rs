//! What a leader knows about its followers, and what it concludes. A leader gives way if another could commit an election timeout sooner.
//!
//! A member with a stalled disk exchanges heartbeats, so raft's own check of the quorum does not notice it. Instead, each follower
//! adds a [`Report`] to its heartbeat responses, and the leader compares the quorum that it has with the one that each follower would have.
//!
//! A follower challenges the voters that ask for its vote, and reports how many answer. A challenge is a pre-vote that no voter grants or
//! records, and its answer only writes the newest hard state again. Beside followers of etcd, a slow leader delays the check of its
//! quorum. No read and no renewal relies on that check.

use std::collections::{BTreeMap, VecDeque};

use ferrite_proto::{LogIndex, MemberId};
use ferrite_witness::wire::{Heartbeat, PRIORITY_DEFAULT, Receiver, Status};
use ferrite_witness::{DiskHealth, Help, PATIENCE_TIMEOUTS, Report, stall_ticks};

use super::consensus::{Core, count_while};
use super::disk::Disk;
use super::successor::{self, Candidate, Cause};
use super::witness::Witnesses;

/// For how long a member has answered and kept up.
#[derive(Debug, Clone, Copy, Default)]
pub struct Standing {
    /// The ticks until it counts as silent.
    heard_ticks: usize,
    pub steady_ticks: usize,
}

impl Standing {
    pub fn hear(&mut self, election_ticks: usize) {
        self.heard_ticks = election_ticks.div_ceil(2);
    }

    pub fn tick(&mut self, is_current: bool) {
        count_while(&mut self.steady_ticks, is_current && self.heard_ticks > 0);
        self.heard_ticks = self.heard_ticks.saturating_sub(1);
    }
}

#[derive(Debug, Clone, Default)]
struct Follower {
    priority: u64,
    report: Report,
    waits_for_database: bool,
    standing: Standing,
    /// The ticks since its last response to a heartbeat or an append.
    silent_ticks: usize,
}

#[derive(Debug, Clone, Default)]
pub struct Followers {
    /// The voters that have answered a heartbeat.
    voters: BTreeMap<MemberId, Follower>,
    now: usize,
    /// The commit index at the beginning of this period of [`stall_ticks`], and of the one before. A steady follower has the older.
    periods: [LogIndex; 2],
    /// The commit index at each tick of the last two election timeouts. A sound follower has the oldest.
    commits: VecDeque<LogIndex>,
    pub led_ticks: usize,
    /// For how many ticks this leader has had entries to commit, and has committed none.
    pub stuck_ticks: usize,
    /// The ticks that a write would gain under another leader. It rises by at most one each tick. When all disks have
    /// hung, the first ones to return therefore cause no election.
    pub gain: usize,
}

impl Followers {
    pub fn note_status(&mut self, from: MemberId, status: Status, election_ticks: usize) {
        let it = self.voters.entry(from).or_default();
        (it.priority, it.report, it.silent_ticks) = (status.priority, status.report, 0);
        it.waits_for_database = status.waits_for_database;
        it.standing.hear(election_ticks);
    }

    pub fn note_append_response(&mut self, from: MemberId) {
        if let Some(follower) = self.voters.get_mut(&from) {
            follower.silent_ticks = 0;
        }
    }

    pub fn tick(&mut self, core: &Core) {
        let (leads, committed) = (core.is_leader(), core.committed());
        let election_ticks = core.params.election_ticks;
        let is_stuck = committed < core.last_index() && self.commits.back() == Some(&committed);
        count_while(&mut self.stuck_ticks, leads && is_stuck);
        count_while(&mut self.led_ticks, leads);
        if self.commits.len() >= 2 * election_ticks {
            self.commits.pop_front();
        }
        self.commits.push_back(committed);
        self.now += 1;
        if self.now.is_multiple_of(stall_ticks(election_ticks)) {
            self.periods = [committed, self.periods[0]];
        }
        if !leads {
            (self.voters, self.gain) = Default::default();
        }
        let due = self.periods[1].max(LogIndex(1));
        for (id, follower) in &mut self.voters {
            follower.standing.tick(core.matched(*id) >= Some(due));
            follower.silent_ticks += 1;
        }
    }

    pub fn waits_for_database(&self, id: MemberId) -> bool {
        self.voters.get(&id).is_some_and(|it| it.waits_for_database)
    }

    /// The report of a voter that answers its heartbeats.
    fn report_of(&self, id: MemberId) -> Option<Report> {
        let follower = self.voters.get(&id)?;
        (follower.standing.heard_ticks > 0).then_some(follower.report)
    }

    fn is_heard(&self, id: MemberId) -> bool {
        self.report_of(id).is_some()
    }
}

/// All that a leader reads to judge its cluster.
#[derive(Clone, Copy)]
pub struct LeaderView<'a> {
    pub core: &'a Core,
    pub followers: &'a Followers,
    pub witnesses: &'a Witnesses,
    pub disk: &'a Disk,
}

impl LeaderView<'_> {
    /// The priority and the ID of each voter with data that answers and keeps up.
    pub fn steady(self) -> impl Iterator<Item = (u64, MemberId)> {
        (self.followers.voters.iter())
            .filter(move |(id, it)| {
                it.standing.steady_ticks > 0 && !self.witnesses.ids.contains(id)
            })
            .map(|(id, it)| (it.priority, *id))
    }

    /// Whether a voter stores and applies entries.
    fn is_sound(self, id: MemberId) -> bool {
        if id == self.core.id() {
            return self.disk.database() == DiskHealth::Working && !self.disk.is_log_stalled();
        }
        let is_quick = |it: Report| it.write_ticks < self.core.params.election_ticks;
        self.followers.report_of(id).is_some_and(is_quick)
            && !self.followers.waits_for_database(id)
            && (self.core.matched(id)).is_some_and(|it| Some(&it) >= self.followers.commits.front())
    }

    pub fn heartbeat(self, to: MemberId) -> Heartbeat {
        let asks = self.followers.waits_for_database(to) || !self.core.is_voter(to);
        Heartbeat {
            reads_reports: true,
            is_spare: asks && self.core.is_quorum(|id| self.is_sound(id)),
            receiver: match self.witnesses.ids.contains(&to) {
                true => Receiver::Witness(self.witnesses.help),
                false => Receiver::Member {
                    leader_priority: self.core.params.priority,
                    best_priority: self.steady().max().map_or(PRIORITY_DEFAULT, |it| it.0),
                },
            },
        }
    }

    /// The other voters with data; none unless this member leads.
    fn candidates(self) -> impl Iterator<Item = Candidate> {
        let core = self.core;
        let others = core.progress().filter(move |(id, it)| {
            core.is_leader()
                && *id != core.id()
                && !it.is_learner
                && !self.witnesses.ids.contains(id)
        });
        others.map(move |(id, progress)| {
            let follower = self.followers.voters.get(&id);
            // Each check of the quorum clears that flag until the next response.
            let answers = progress.recent_active || self.followers.is_heard(id);
            Candidate {
                id,
                priority: follower.map_or(PRIORITY_DEFAULT, |it| it.priority),
                matched: progress.matched,
                steady_ticks: follower.map_or(0, |it| it.standing.steady_ticks),
                is_complete: answers && progress.matched >= core.committed(),
                is_sound: self.is_sound(id),
                commit_ticks: self.ticks_around(id),
            }
        })
    }

    /// The successor among the candidates that the caller allows.
    pub fn successor(self, cause: Cause, allows: impl Fn(&Candidate) -> bool) -> Option<MemberId> {
        let (id, election_ticks) = (self.core.id(), self.core.params.election_ticks);
        successor::choose(id, cause, election_ticks, self.candidates().filter(allows))
    }

    /// The write ticks of the slowest member in the quickest quorum. `of_unheard` gives those of a voter that can take part although
    /// this leader does not hear it.
    fn quorum_ticks(
        self,
        own: usize,
        of_unheard: impl Fn(MemberId) -> Option<usize>,
    ) -> Option<usize> {
        let speed: u64 = self.core.reached_by_quorum(|id| {
            let ticks = match self.followers.report_of(id) {
                _ if id == self.core.id() => own,
                Some(report) => report.write_ticks,
                None => of_unheard(id)?,
            };
            Some(u64::MAX - ticks as u64)
        });
        (speed > 0).then(|| (u64::MAX - speed) as usize)
    }

    /// The write ticks of the quickest quorum around a follower.
    ///
    /// A voter that this leader does not hear may be dead, or only cut off from it. It counts as quick if that follower reports it, and
    /// otherwise only once the patience has ended.
    fn ticks_around(self, follower: MemberId) -> Option<usize> {
        let report = self.followers.report_of(follower)?;
        let candidates = report.candidates.unwrap_or(0);
        let mut unheard = self.core.config().voters.ids();
        unheard.retain(|id| *id != self.core.id() && !self.followers.is_heard(*id));
        let of_unheard = |id| match unheard.iter().take(candidates).any(|it| *it == id) {
            true => Some(0),
            false => Some((PATIENCE_TIMEOUTS - 1) * self.core.params.election_ticks),
        };
        let quorum = self.quorum_ticks(self.disk.reporter.writes.recent_ticks(), of_unheard)?;
        Some(quorum.max(report.write_ticks))
    }

    /// The ticks that a write would gain under another leader, and the successor with which it gains any.
    pub fn compare_quorums(self, has_unstored_change: bool) -> (usize, Option<MemberId>) {
        // A leader needs its own disk for snapshots and changes of the membership, also if its quorum does not.
        let own = self.disk.reporter.writes.current_ticks();
        let quorum = self.quorum_ticks(own, |_| None);
        let present = quorum.unwrap_or(0).max(own);
        if present == 0 || self.witness_bars_followers(present) {
            return (0, None);
        }
        // A witness gets only what the leader has stored.
        let serves = quorum.is_some_and(|it| it < self.core.params.election_ticks)
            && self.disk.has_room(self.core)
            && !has_unstored_change
            && self.witnesses.ids.is_empty();
        let successor = self.successor(Cause::SlowCommits(present), |_| true);
        let around = (self.followers.voters.keys()).filter_map(|id| self.ticks_around(*id));
        let best = around.min().filter(|_| successor.is_some() || !serves);
        (best.map_or(0, |it| present.saturating_sub(it)), successor)
    }

    /// Whether the witness would refuse every follower that can campaign. A follower can if its disk is at least twice as quick as
    /// the `commit_ticks` of this leader, or if its speed is unknown.
    fn witness_bars_followers(self, commit_ticks: usize) -> bool {
        let is_quick =
            |id| (self.followers.report_of(id)).is_none_or(|it| it.write_ticks <= commit_ticks / 2);
        let can_win = |it: Candidate| it.matched >= self.witnesses.helped() && is_quick(it.id);
        self.witnesses.help != Help::None && !self.candidates().any(can_win)
    }

    /// Whether the quorum may be silent only because their disks are as slow as the leader's. A follower of etcd is silent while
    /// it writes, and a leader of etcd does not count that time towards the check of its quorum.
    pub fn excuses_silence(self) -> bool {
        let (writes, election_ticks) =
            (&self.disk.reporter.writes, self.core.params.election_ticks);
        if writes.current_ticks() == 0 || writes.recent_ticks() < election_ticks / 2 {
            return false;
        }
        let limit =
            (2 * writes.recent_ticks() + election_ticks).min(PATIENCE_TIMEOUTS * election_ticks);
        let may_write = |it: &Follower| it.report.candidates.is_none() && it.silent_ticks < limit;
        self.core.is_quorum(|id| {
            id == self.core.id()
                || self.followers.is_heard(id)
                || self.followers.voters.get(&id).is_some_and(may_write)
        })
    }

    /// Whether this leader must refuse its removal. The witness would not help to commit it, and no later write could pass it.
    pub fn is_indispensable(self) -> bool {
        let (core, witnesses) = (self.core, &self.witnesses.ids);
        // A new leader has had no response to a heartbeat, so an acknowledged entry counts too.
        let is_new = self.followers.led_ticks < core.params.election_ticks.div_ceil(2);
        let keeps_up = |id| {
            id == core.id()
                || self.steady().any(|it| it.1 == id)
                || (is_new && core.matched(id) > Some(LogIndex::ZERO) && !witnesses.contains(&id))
        };
        core.is_leader()
            && !witnesses.is_empty()
            && (self.witnesses.help != Help::None || !core.is_quorum(keeps_up))
    }
}
