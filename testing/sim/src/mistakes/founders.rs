//! Founders with static flags and without `--auto-rejoin` that start late. One acknowledges writes beside a bare quorum, and is wiped
//! before the other voters know that it has run. The checkers of [`super`] apply.

use ferrite_membership::bootstrap::BOOTSTRAP_TERM;

use super::{FOR_EVER, Outcome, Site};

/// The machine that is wiped.
const VICTIM: usize = 0;

impl Site {
    pub(super) fn run_founders(&mut self) -> Outcome {
        self.founders = [3, 3, 5][self.rng.below(3)];
        for at in 0..self.founders {
            self.add_machine()?;
            self.members[at].config.maintenance.auto_rejoin = false;
        }
        // A quorum of empty founders is a first start.
        let late = 1 + self.rng.below(self.founders / 2);
        (0..late).for_each(|at| self.stop(at, FOR_EVER));
        self.until("a bootstrap by a quorum of the founders", |site| {
            (site.machines[late..].iter())
                .all(|it| it.serves)
                .then_some(())
        })?;
        self.note(VICTIM, "founders that started late");
        self.stop(VICTIM, 0);
        self.until("the start of a late founder", |site| {
            let seen = site.running(VICTIM)?.stages.raft.leadership();
            (seen.last_term > BOOTSTRAP_TERM).then_some(())
        })?;
        let ticks = [0, 0, 1, 5][self.rng.below(4)];
        self.steps(ticks)?;
        self.wipe_behind_cut(late)?;
        // The operator follows the advice of a start that is refused.
        for at in 0..self.founders {
            self.members[at].config.maintenance.auto_rejoin = at == VICTIM;
            self.machines[at].down_until = self.machines[at].down_until.min(self.tick);
        }
        self.become_whole("the loss of a late founder")
    }

    /// The voters that have missed the writes of the victim meet its empty disk, while the voters with those writes are down.
    fn wipe_behind_cut(&mut self, late: usize) -> Outcome {
        let mut early = Vec::from_iter(late..self.founders);
        early.sort_by_key(|at| !self.leads(*at));
        let (ahead, behind) = early.split_at(self.founders / 2);
        let ticks = self.rng.range(10, 50);
        for at in behind {
            self.machines[*at].cut_until = self.tick + ticks;
        }
        self.steps(ticks)?;
        self.note(VICTIM, "founders wiped behind a cut");
        self.mount(VICTIM, None);
        for at in ahead {
            let ticks = self.rng.range(0, 100);
            self.stop(*at, ticks);
        }
        for at in 1..late {
            let ticks = self.rng.range(0, 200);
            self.stop(at, ticks);
        }
        let chance = [0, 30][self.rng.below(2)];
        for _ in 0..150 {
            if self.rng.per_mille(chance) {
                self.strike();
            }
            self.step()?;
        }
        Ok(())
    }
}
