//! Tries every run of a model that has at most some number of delays.
//!
//! Without a delay the queues run in a fixed order. A delay stops one queue before any of its inputs. When all other queues
//! are empty, the search tries each event that is left at each member, the end of each delay, and the loss of delayed messages.

use std::panic::{AssertUnwindSafe, catch_unwind};

use ferrite_node::stage::raft::Input;

use crate::Model;
use crate::cluster::{Cluster, Queue, State};
use crate::events::Event;
use crate::item::{Item, Stage};
use crate::table::{Id, Map, hash_of};

/// One choice of the search.
enum Choice {
    Event(Event, usize),
    Delay(Queue, Id),
    Release(Queue),
    Loss(Queue),
}

struct Search<'a> {
    model: &'a Model,
    cluster: Cluster,
    /// The most delays that were left at each state and set of used events.
    visited: Map<u64, usize>,
    healed: Map<u64, ()>,
    choices: Vec<Choice>,
}

/// Returns how much was searched, or the choices that lead to harm. Runs with fewer delays are tried first.
pub fn check(model: &Model, delays: usize) -> Result<String, String> {
    let (mut cluster, mut state) = Cluster::new(model)?;
    cluster.settle(&mut state)?;
    cluster.cause(&mut state, Event::Timeout, 0, 0)?;
    cluster.settle(&mut state)?;
    assert!(cluster.raft(&state, 0).core().is_leader());
    for (number, &(event, at, lost)) in (model.events.len() as u64..).zip(model.before) {
        lost.iter().for_each(|queue| state.hold(*queue));
        cluster.cause(&mut state, event, at, number)?;
        cluster.settle(&mut state)?;
        state.clear(|_| true);
    }
    let mut search = Search {
        model,
        cluster,
        visited: Map::default(),
        healed: Map::default(),
        choices: Vec::new(),
    };
    let all = || (0..=delays).try_for_each(|delays| search.run(state.clone(), 0, delays));
    match catch_unwind(AssertUnwindSafe(all)).unwrap_or_else(|_| Err("a stage panics".into())) {
        Ok(()) => Ok(format!(
            "{} states of the cluster, {} of raft stages, {} of machines",
            search.visited.len(),
            search.cluster.consensus.states.len(),
            search.cluster.machines.states.len()
        )),
        Err(harm) => Err(format!("{harm}, after:\n{}", search.trace())),
    }
}

impl Search<'_> {
    /// `used` has a bit for each event of the model.
    fn run(&mut self, mut state: State, used: u32, delays: usize) -> Result<(), String> {
        while let Some(queue) = state.next_queue() {
            if delays > 0 && (self.model.may_delay)(queue.0) {
                let (mut delayed, first) =
                    (state.clone(), state.first_of(queue).expect("an input"));
                delayed.hold(queue);
                self.choices.push(Choice::Delay(queue, first));
                self.run(delayed, used, delays - 1)?;
                self.choices.pop();
            }
            self.cluster.run(&mut state, queue)?;
        }
        let hash = hash_of(&state);
        let known = self.visited.entry(hash_of(&(hash, used))).or_default();
        if *known > delays {
            return Ok(());
        }
        *known = delays + 1;
        if state.held.is_empty() && self.healed.insert(hash, ()).is_none() {
            self.cluster.heal(state.clone())?;
        }
        if self.model.hides_disk
            && matches!(state.held[..], [(Stage::Log, _)])
            && self.healed.insert(hash, ()).is_none()
        {
            self.cluster.follow_without_disk(state.clone())?;
        }
        self.end_delays(&state, used, delays)?;
        self.cause_events(&state, used, delays)
    }

    fn end_delays(&mut self, state: &State, used: u32, delays: usize) -> Result<(), String> {
        for &queue in &state.held {
            let mut next = state.clone();
            next.held.retain(|other| *other != queue);
            self.choices.push(Choice::Release(queue));
            self.run(next.clone(), used, delays)?;
            self.choices.pop();
            next.clear(|other| other == queue);
            let from = usize::from(queue.1);
            match queue.0 {
                Stage::Link(to) => {
                    let lost = Input::Unreachable(self.cluster.id(to.into()));
                    self.cluster.tell(&mut next, from, Item::Raft(lost));
                }
                Stage::Transfer(to) => self.cluster.end_transfer(&mut next, from, to, false),
                _ => continue,
            }
            self.choices.push(Choice::Loss(queue));
            self.run(next, used, delays)?;
            self.choices.pop();
        }
        Ok(())
    }

    fn cause_events(&mut self, state: &State, used: u32, delays: usize) -> Result<(), String> {
        let events = self.model.events;
        let is_left = |number: usize| used & 1 << number == 0;
        for (number, &event) in events.iter().enumerate() {
            // Equal events are used in their order.
            let has_twin = (0..number).any(|other| is_left(other) && events[other] == event);
            if !is_left(number) || has_twin {
                continue;
            }
            for at in 0..self.cluster.size() {
                if self.cluster.is_possible(state, event, at) {
                    let mut next = state.clone();
                    self.choices.push(Choice::Event(event, at));
                    self.cluster.cause(&mut next, event, at, number as u64)?;
                    self.run(next, used | 1 << number, delays)?;
                    self.choices.pop();
                }
            }
        }
        Ok(())
    }

    fn trace(&self) -> String {
        let lines = self.choices.iter().map(|choice| match choice {
            Choice::Event(event, at) => format!("  m{at}: {event:?}\n"),
            Choice::Delay((stage, at), first) => {
                let first = self.cluster.tables.items.get(*first).describe();
                format!("  m{at}: {stage:?} is delayed before {first}\n")
            }
            Choice::Release((stage, at)) => format!("  m{at}: {stage:?} goes on\n"),
            Choice::Loss((stage, at)) => format!("  m{at}: {stage:?} loses what was delayed\n"),
        });
        lines.collect()
    }
}
