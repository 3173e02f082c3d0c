//! Visits every state, those with fewer faults first.

use std::collections::HashMap;
use std::rc::Rc;

use crate::state::{Model, Scenario, State};
use crate::steps::Action;

/// Returns the number of states, or the steps that lead to harm or to a cluster that should heal and cannot.
pub fn check(scenario: Scenario, faults: usize) -> Result<usize, String> {
    let (mut model, mut graph) = (Model::new(scenario), Graph::default());
    graph.insert(model.first_state(), None);
    let mut next = 0;
    for faults_left in (0..=faults).rev() {
        let mut after_fault = Vec::new();
        while let Some(node) = graph.nodes.get(next) {
            let found = model
                .successors(&node.state)
                .map_err(|harm| graph.trace(next, &harm))?;
            for (action, state) in found.automatic {
                let to = graph.insert(state, Some((next, action)));
                graph.nodes[to].predecessors.push(next);
            }
            let possible = found.faults.into_iter().filter(|_| faults_left > 0);
            after_fault.extend(possible.map(|(action, state)| (state, (next, action))));
            next += 1;
        }
        for (state, cause) in after_fault {
            graph.insert(state, Some(cause));
        }
    }
    let mut heals = vec![false; next];
    let mut open: Vec<usize> = (0..next)
        .filter(|at| model.is_whole(&graph.nodes[*at].state))
        .collect();
    while let Some(at) = open.pop() {
        if !std::mem::replace(&mut heals[at], true) {
            open.extend(&graph.nodes[at].predecessors);
        }
    }
    match (0..next).find(|at| !heals[*at] && model.must_heal(&graph.nodes[*at].state)) {
        Some(stuck) => Err(graph.trace(stuck, "the cluster cannot become whole")),
        None => Ok(next),
    }
}

struct Node {
    state: Rc<State>,
    /// The state and the step by which it was first reached.
    cause: Option<(usize, Action)>,
    /// The states from which an automatic step leads here.
    predecessors: Vec<usize>,
}

#[derive(Default)]
struct Graph {
    nodes: Vec<Node>,
    numbers: HashMap<Rc<State>, usize>,
}

impl Graph {
    fn insert(&mut self, state: State, cause: Option<(usize, Action)>) -> usize {
        *self
            .numbers
            .entry(Rc::new(state))
            .or_insert_with_key(|state| {
                self.nodes.push(Node {
                    state: Rc::clone(state),
                    cause,
                    predecessors: Vec::new(),
                });
                self.nodes.len() - 1
            })
    }

    fn trace(&self, last: usize, harm: &str) -> String {
        let causes =
            std::iter::successors(self.nodes[last].cause, |(from, _)| self.nodes[*from].cause);
        let mut steps: Vec<String> = causes
            .map(|(_, (at, name))| format!("m{at} {name}"))
            .collect();
        steps.reverse();
        format!("{harm}, after: {}", steps.join("; "))
    }
}
