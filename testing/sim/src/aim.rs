//! The aim of a seed: its random subsets of the moments and of the parts to hold, and the holds in progress. `aimed_faults` acts on it.
//!
//! Nothing here may describe the steps of a known bug.

use ferrite_node::stage::raft::Input;

use crate::moments::Moment;
use crate::plan::Plan;
use crate::prng::Prng;
use crate::stage::Stage;

/// What can be held.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Part {
    Raft,
    Log,
    Apply,
    Commit,
    /// Writes begin and do not end, so the member can notice the stall.
    Disk,
}

impl Part {
    const ALL: [Part; 5] = [Part::Raft, Part::Log, Part::Apply, Part::Commit, Part::Disk];

    pub(crate) fn includes(self, stage: Stage) -> bool {
        match self {
            Part::Raft => stage == Stage::Raft,
            Part::Log => matches!(stage, Stage::Log | Stage::LogDone),
            Part::Apply => matches!(stage, Stage::Apply | Stage::Turn),
            Part::Commit => matches!(stage, Stage::Commit | Stage::CommitDone),
            Part::Disk => matches!(stage, Stage::LogDone | Stage::CommitDone),
        }
    }

    pub(crate) fn counter(self) -> &'static str {
        match self {
            Part::Raft => "raft stages held",
            Part::Log => "log stages held",
            Part::Apply => "apply stages held",
            Part::Commit => "commit stages held",
            Part::Disk => "disks held",
        }
    }
}

/// A part of one run of a member that takes no step.
#[derive(Debug)]
pub(crate) struct Hold {
    pub(crate) member_index: usize,
    pub(crate) life: u64,
    pub(crate) part: Part,
    /// The steps that have become due, in order.
    pub(crate) postponed: Vec<Stage>,
    /// What its last step has still to tell the raft stage.
    pub(crate) unreported: Vec<Input<u64>>,
}

/// The aimed faults of a seed. The default has none. Rates are per thousand.
#[derive(Debug, Default)]
pub(crate) struct Aim {
    pub(crate) holds_at: Vec<Moment>,
    pub(crate) hold_rate: u64,
    pub(crate) parts: Vec<Part>,
    /// Most members that are held at once.
    pub(crate) holds_max: usize,
    /// Rate of holds during which the member is cut off for some time, so that it falls behind in its log too.
    pub(crate) isolation_rate: u64,
    pub(crate) kills_at: Vec<Moment>,
    /// Rate of kills at a moment of a member that is not held, and at the end of a hold.
    pub(crate) kill_rate: u64,
    /// Rate of kills at any moment of a member that is held.
    pub(crate) held_kill_rate: u64,
    /// No fault is aimed before this index is committed. Otherwise most would meet the bootstrap.
    pub(crate) first_index: u64,
    /// The moments that have had a fault. Each makes its kind less likely, so that rare kinds get their share.
    pub(crate) used: Vec<Moment>,
    /// Mean time between two transfers or changes that are made only to cause moments.
    pub(crate) provoke_us: Option<u64>,
    pub(crate) holds: Vec<Hold>,
}

/// Returns a random subset of the items, with at least one.
fn subset<T: Copy>(rng: &mut Prng, items: &[T]) -> Vec<T> {
    let certain = rng.below(items.len());
    let chosen = (0..items.len()).filter(|at| *at == certain || rng.per_mille(400));
    chosen.map(|at| items[at]).collect()
}

impl Aim {
    /// Draws the aimed faults, and thins out the other faults of the plan.
    pub(crate) fn draw(rng: &mut Prng, plan: &mut Plan) -> Aim {
        let rate = [0, 0, 200, 700][rng.below(4)];
        plan.keep_faults(rng, rate);
        plan.reconfigures |= rng.per_mille(600);
        // A smaller cluster stands still while one member is held.
        if rng.per_mille(500) {
            plan.initial_members = plan.initial_members.max(3);
        }
        // Long holds need a long run. Fewer requests pay for it, and a short log keeps snapshots frequent.
        plan.fault_phase_us += 10_000_000;
        plan.think_us *= 2;
        plan.catchup_entries = plan.catchup_entries.div_ceil(3);
        plan.transfer_max_us /= [1, 10, 10][rng.below(3)];
        // A kill ends every hold, so half of the seeds aim none.
        let kills = u64::from(rng.per_mille(500));
        Aim {
            holds_at: subset(rng, &Moment::ALL),
            hold_rate: [500, 1000][rng.below(2)],
            parts: subset(rng, &Part::ALL),
            holds_max: [1, 1, 1, 2, 3][rng.below(5)],
            isolation_rate: if kills == 0 { 800 } else { 200 },
            kills_at: subset(rng, &Moment::ALL),
            kill_rate: kills * [0, 100, 400][rng.below(3)],
            held_kill_rate: kills * [400, 1000][rng.below(2)],
            first_index: if rng.per_mille(100) { 0 } else { 15 },
            used: Vec::new(),
            provoke_us: Some(rng.range(60_000, 400_000)),
            holds: Vec::new(),
        }
    }

    pub(crate) fn hold_of(&mut self, member_index: usize, life: u64) -> Option<&mut Hold> {
        (self.holds.iter_mut()).find(|it| (it.member_index, it.life) == (member_index, life))
    }

    fn held_part(&self, member_index: usize, life: u64) -> Option<Part> {
        let is_meant = |it: &&Hold| (it.member_index, it.life) == (member_index, life);
        self.holds.iter().find(is_meant).map(|hold| hold.part)
    }

    /// Whether any part of this member is held.
    pub(crate) fn holds(&self, member_index: usize, life: u64) -> bool {
        self.held_part(member_index, life).is_some()
    }

    /// Whether this stage must not run.
    pub(crate) fn is_held(&self, member_index: usize, life: u64, stage: Stage) -> bool {
        (self.held_part(member_index, life)).is_some_and(|part| part.includes(stage))
    }

    /// Keeps a step of a held stage for the end of the hold.
    pub(crate) fn postpone(&mut self, member_index: usize, life: u64, stage: Stage) {
        if let Some(hold) = self.hold_of(member_index, life) {
            hold.postponed.push(stage);
        }
    }
}
