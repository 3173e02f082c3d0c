//! The states of all machines. A machine cannot be copied, so a state keeps the inputs that have led to it, and a new step
//! repeats them. Each step is computed once.

use std::rc::Rc;

use ferrite_node::stage::raft::RaftStage;

use crate::item::{Outcome, Tables};
use crate::machine::{Machine, Setup, Summary};
use crate::table::{Id, Ignored, Map, Table};

pub struct Machines {
    pub setup: Setup,
    pub states: Table<(Summary, Ignored<Vec<Id>>)>,
    steps: Map<(Id, Id), Rc<Outcome>>,
    /// For each position: the machine of the last computed step, and its state.
    latest: Map<usize, (Id, Machine)>,
}

impl Machines {
    pub fn new(setup: Setup) -> Self {
        Machines {
            setup,
            states: Table::default(),
            steps: Map::default(),
            latest: Map::default(),
        }
    }

    /// The state after the first start.
    pub fn first_state(&mut self, position: usize) -> Result<Id, String> {
        let machine = Machine::new(&self.setup, position)?;
        Ok(self.states.insert((machine.summary, Ignored(Vec::new()))))
    }

    pub fn summary(&self, state: Id) -> &Summary {
        &self.states.get(state).0
    }

    pub fn raft_at_start(
        &mut self,
        tables: &Tables,
        position: usize,
        state: Id,
    ) -> Result<RaftStage<u64>, String> {
        Ok(self.rebuild(tables, position, state)?.raft_at_start())
    }

    fn rebuild(&mut self, tables: &Tables, position: usize, state: Id) -> Result<Machine, String> {
        if let Some((_, machine)) = self.latest.remove(&position).filter(|it| it.0 == state) {
            return Ok(machine);
        }
        let mut machine = Machine::new(&self.setup, position)?;
        for input in &self.states.get(state).1.0 {
            machine.run(&self.setup, tables.items.get(*input).clone())?;
        }
        Ok(machine)
    }

    pub fn step(
        &mut self,
        tables: &mut Tables,
        position: usize,
        state: Id,
        input: Id,
    ) -> Result<Rc<Outcome>, String> {
        if let Some(known) = self.steps.get(&(state, input)) {
            return Ok(Rc::clone(known));
        }
        let mut machine = self.rebuild(tables, position, state)?;
        let emitted = machine.run(&self.setup, tables.items.get(input).clone())?;
        let inputs = [&self.states.get(state).1.0[..], &[input]].concat();
        let next = (self.states).insert((machine.summary.clone(), Ignored(inputs)));
        self.latest.insert(position, (next, machine));
        let outcome = Rc::new(Outcome {
            answered: emitted.answered,
            ..tables.outcome(next, emitted.outputs, emitted.facts)
        });
        self.steps.insert((state, input), Rc::clone(&outcome));
        Ok(outcome)
    }
}
