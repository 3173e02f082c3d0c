//! Empty members with `--join`, which get orders to bootstrap and are killed. Each step may reach any subset of them.

use ferrite_lifecycle::answer::{Answer, Answers, Joiner, Plan, Program, Role, Running, Starting};
use ferrite_lifecycle::directory::Identity;
use ferrite_lifecycle::history::History;
use ferrite_lifecycle::join::bootstrap::{Step, decide};
use ferrite_membership::Cluster;
use ferrite_proto::MemberId;

use crate::search::{Successors, System, require, subsets};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct Machine {
    is_ordered: bool,
    /// The number of its plan or promise.
    plan: Option<usize>,
    has_bootstrapped: bool,
}

/// There are too few machines for two clusters, so two would share a member.
pub struct Bootstrap {
    pub machines: usize,
    pub size: usize,
    pub plans: Vec<Plan>,
}

impl Bootstrap {
    fn joiner(&self, at: usize, machine: Machine) -> Joiner {
        let plan = machine.plan.map(|number| &self.plans[number]);
        let identity = |plan: &Plan| Identity {
            cluster_id: plan.cluster_id,
            member_id: MemberId(1),
            history: History::default(),
        };
        Joiner {
            name: format!("m{at}"),
            peer_urls: vec![at.to_string()],
            size: self.size,
            identity: plan.filter(|_| machine.has_bootstrapped).map(identity),
            plan: plan.filter(|_| !machine.has_bootstrapped).cloned(),
            ..Joiner::default()
        }
    }

    fn answer(&self, at: usize, machine: Machine) -> Answer {
        let joiner = Some(Box::new(self.joiner(at, machine)));
        match machine
            .plan
            .filter(|_| machine.has_bootstrapped)
            .map(|number| &self.plans[number])
        {
            None => Answer::Starting(Starting {
                is_empty: true,
                joiner,
                ..Starting::default()
            }),
            Some(plan) => Answer::Running(Box::new(Running {
                cluster: Cluster::from_members(plan.cluster_id, plan.members.clone()),
                history: History::default(),
                is_untouched: true,
                program: Program::Ferrite(Role::default()),
                joiner,
            })),
        }
    }

    fn number_of(&mut self, plan: Plan) -> usize {
        self.plans
            .iter()
            .position(|it| *it == plan)
            .unwrap_or_else(|| {
                self.plans.push(plan);
                self.plans.len() - 1
            })
    }
}

impl System for Bootstrap {
    type State = Vec<Machine>;

    fn first_state(&mut self) -> Vec<Machine> {
        vec![Machine::default(); self.machines]
    }

    fn successors(&mut self, state: &Vec<Machine>) -> Result<Successors<Vec<Machine>>, String> {
        let mut out = Successors::default();
        for (at, own) in state
            .iter()
            .copied()
            .enumerate()
            .filter(|(_, it)| !it.has_bootstrapped)
        {
            let with = |machine| [&state[..at], &[machine], &state[at + 1..]].concat();
            let joiner = self.joiner(at, own);
            let plan = own
                .plan
                .filter(|number| self.plans[*number].coordinator != joiner.name);
            out.faults.push((
                (at, "is killed"),
                with(Machine {
                    plan,
                    ..Machine::default()
                }),
            ));
            out.faults.push((
                (at, "gets the order"),
                with(Machine {
                    is_ordered: true,
                    ..own
                }),
            ));
            for reached in subsets(self.machines, at) {
                let others = reached.iter().filter(|other| **other != at);
                let answers: Answers = others
                    .map(|other| (other.to_string(), self.answer(*other, state[*other])))
                    .collect();
                // Different plans have different random numbers.
                let random = reached.iter().fold(at + 1, |sum, it| sum * 8 + it + 1) as u64;
                let (name, plan, has_bootstrapped) =
                    match decide(&joiner, own.is_ordered.then_some(random), &answers) {
                        Step::Enter(_) | Step::Wait(_) => continue,
                        Step::Propose(plan) => ("proposes", Some(plan), false),
                        Step::Promise(plan) => ("promises", Some(plan), false),
                        Step::Release => ("gives its plan up", None, false),
                        Step::Bootstrap(plan) => ("bootstraps", Some(plan), true),
                    };
                let plan = plan.map(|plan| self.number_of(plan));
                let is_second = has_bootstrapped
                    && state
                        .iter()
                        .any(|it| it.has_bootstrapped && it.plan != plan);
                require(!is_second, at, "bootstraps a second cluster")?;
                out.automatic.push((
                    (at, name),
                    with(Machine {
                        plan,
                        has_bootstrapped,
                        ..own
                    }),
                ));
            }
        }
        Ok(out)
    }

    fn is_whole(&self, state: &Vec<Machine>) -> bool {
        let started = state.iter().filter(|it| it.has_bootstrapped).count();
        started == self.size
            && state
                .iter()
                .all(|it| it.has_bootstrapped || it.plan.is_none())
    }

    fn must_heal(&self, state: &Vec<Machine>) -> bool {
        state.iter().any(|it| it.is_ordered || it.has_bootstrapped)
    }
}
