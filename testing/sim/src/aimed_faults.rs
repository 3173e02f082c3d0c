//! Aims faults at the moments of a member: holds one of its stages or its disk from such a moment on, and kills it or all
//! members at one. Faults at random times rarely meet these moments, because they last for a millisecond.

use crate::aim::Hold;
use crate::mistakes::put;
use crate::moments::Moment;
use crate::prng::Prng;
use crate::world::{Event, Owner, Stage, World};

/// Ranges of the duration of a hold in microseconds: some round trips, an election, and the time limits of requests.
const HOLD_US: [(u64, u64); 4] = [
    (20_000, 300_000),
    (300_000, 1_000_000),
    (1_000_000, 2_500_000),
    (2_500_000, 8_000_000),
];
/// Range of the time for which a held member is cut off, in microseconds. The hold is longer by that time.
const CUT_US: (u64, u64) = (300_000, 3_000_000);
/// Rate per thousand of holds with a burst of writes, and its greatest size.
const BURST_RATE: u64 = 250;
const BURST_WRITES_MAX: u64 = 60;

impl World {
    /// May inject a fault, because a running member has just reached this moment.
    pub(crate) fn aim_at(&mut self, member_index: usize, life: u64, moment: Moment) {
        if self.faults_ended_at.is_some()
            || self.model.last_index() < self.aim.first_index
            || !self.is_current_run(member_index, life)
        {
            return;
        }
        let mut holds = std::mem::take(&mut self.aim.holds);
        holds.retain(|hold| self.is_current_run(hold.member_index, hold.life));
        let (aim, rng) = (&mut self.aim, &mut self.rng);
        aim.holds = holds;
        let uses = aim.used.iter().filter(|used| **used == moment).count() as u64;
        let meets = |rng: &mut Prng, moments: &[Moment], rate: u64| {
            moments.contains(&moment) && rng.per_mille(rate * 2 / (2 + uses))
        };
        let is_held = aim.holds(member_index, life);
        let kills = match is_held {
            true => rng.per_mille(aim.held_kill_rate),
            false => meets(rng, &aim.kills_at, aim.kill_rate),
        };
        let may_hold = !is_held && aim.holds.len() < aim.holds_max;
        if !(kills || (may_hold && meets(rng, &aim.holds_at, aim.hold_rate))) {
            return;
        }
        aim.used.push(moment);
        self.stats.count(moment.counter());
        match kills {
            true => self.kill_one_or_all(member_index),
            false => self.hold(member_index, life),
        }
    }

    fn hold(&mut self, member_index: usize, life: u64) {
        let part = self.aim.parts[self.rng.below(self.aim.parts.len())];
        self.stats.count(part.counter());
        self.aim.holds.push(Hold {
            member_index,
            life,
            part,
            postponed: Vec::new(),
            unreported: Vec::new(),
        });
        let (min_us, max_us) = HOLD_US[self.rng.below(HOLD_US.len())];
        let mut hold_us = self.rng.range(min_us, max_us);
        if self.rng.per_mille(self.aim.isolation_rate) {
            let from_us = [0, self.rng.range(0, hold_us / 2)][self.rng.below(2)];
            let cut_us = self.rng.range(CUT_US.0, CUT_US.1);
            self.after(from_us, Event::Isolate(member_index, true));
            self.after(from_us + cut_us, Event::Isolate(member_index, false));
            hold_us += cut_us;
        }
        self.after(hold_us, Event::HoldEnds(member_index, life));
        if self.rng.per_mille(BURST_RATE) {
            let after = self.rng.range(0, hold_us.min(CUT_US.0));
            self.after(after, Event::Burst(member_index));
        }
    }

    /// Many writes reach a member at once. They fill its queues, and the log of a leader that is cut off.
    pub(crate) fn burst(&mut self, member_index: usize) {
        if self.members[member_index].running.is_some() && self.faults_ended_at.is_none() {
            for _ in 0..self.rng.range(1, BURST_WRITES_MAX) {
                self.propose_as(member_index, Owner::Member, put("l0"), None);
            }
        }
    }

    /// The log and apply stages tell raft last. If a hold of such a stage has begun in its own step, it may begin before that.
    /// `reported` is the number of raft's inputs before the step.
    pub(crate) fn hold_report(&mut self, member_index: usize, stage: Stage, reported: usize) {
        let member = &mut self.members[member_index];
        if matches!(stage, Stage::LogDone | Stage::Apply)
            && let Some(running) = &mut member.running
            && let Some(hold) = self.aim.hold_of(member_index, member.run)
            && hold.part.includes(stage)
            && self.rng.per_mille(700)
        {
            self.stats.count("stages held before their report");
            hold.unreported = running.raft_in.split_off(reported);
        }
    }

    /// The held part goes on, unless the member is killed first.
    pub(crate) fn end_hold(&mut self, member_index: usize, life: u64) {
        let is_meant = |it: &mut Hold| (it.member_index, it.life) == (member_index, life);
        let Some(hold) = self.aim.holds.extract_if(.., is_meant).next() else {
            return;
        };
        if !self.is_current_run(member_index, life) {
            return;
        }
        for input in hold.unreported {
            self.push_raft(member_index, input);
        }
        for stage in hold.postponed {
            self.after(0, Event::Run(member_index, life, stage));
        }
        if self.faults_ended_at.is_none() && self.rng.per_mille(self.aim.kill_rate) {
            self.kill_one_or_all(member_index);
        }
    }

    fn kill_one_or_all(&mut self, target: usize) {
        let (kills_all, power) = (self.rng.per_mille(500), self.rng.per_mille(500));
        let loses_messages = self.rng.per_mille(700);
        self.stats.count(match kills_all {
            true => "aimed kills of all members",
            false => "aimed kills of one member",
        });
        for member_index in 0..self.members.len() {
            let member = &mut self.members[member_index];
            if member.running.is_some() && (kills_all || member_index == target) {
                member.armed.quick |=
                    self.rng
                        .per_mille(if member_index == target { 900 } else { 500 });
                self.crash_as(member_index, power);
                if loses_messages {
                    self.drop_messages_from(member_index);
                }
            }
        }
    }
}
