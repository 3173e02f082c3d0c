//! Visits every state, those with fewer faults first.

use std::collections::HashMap;
use std::hash::Hash;
use std::rc::Rc;

/// A step: the machine that takes it, and what it does.
pub type Action = (usize, &'static str);

/// The states that follow one.
pub struct Successors<State> {
    pub automatic: Vec<(Action, State)>,
    pub faults: Vec<(Action, State)>,
}

impl<State> Default for Successors<State> {
    fn default() -> Self {
        Successors {
            automatic: Vec::new(),
            faults: Vec::new(),
        }
    }
}

/// A model whose states are searched.
pub trait System {
    type State: Eq + Hash;

    fn first_state(&mut self) -> Self::State;
    /// Returns the next states, or the harm that a step does.
    fn successors(&mut self, state: &Self::State) -> Result<Successors<Self::State>, String>;
    /// Tells the model that the search takes no more faults, so that it need not compute them.
    fn end_faults(&mut self) {}
    fn is_whole(&self, state: &Self::State) -> bool;
    /// The lines that follow the steps to a state that cannot heal.
    fn describe(&self, _state: &Self::State) -> String {
        String::new()
    }
    /// Whether automatic steps must lead from here to a whole state.
    fn must_heal(&self, state: &Self::State) -> bool;
}

pub fn require(holds: bool, at: usize, harm: &str) -> Result<(), String> {
    holds.then_some(()).ok_or_else(|| format!("m{at} {harm}"))
}

/// The subsets of `count` machines that contain the machine `at`.
pub fn subsets(count: usize, at: usize) -> impl Iterator<Item = Vec<usize>> {
    let sets = (0..1 << count).filter(move |set: &u8| set & 1 << at != 0);
    sets.map(move |set| (0..count).filter(|it| set & 1 << it != 0).collect())
}

/// Returns the number of states, or the steps that lead to harm or to a cluster that should heal and cannot.
pub fn check(mut model: impl System, faults: usize) -> Result<usize, String> {
    let mut graph = Graph {
        nodes: Vec::new(),
        numbers: HashMap::new(),
    };
    graph.insert(model.first_state(), None);
    let mut next = 0;
    for faults_left in (0..=faults).rev() {
        if faults_left == 0 {
            model.end_faults();
        }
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
    let Some(mut stuck) =
        (0..next).find(|at| !heals[*at] && model.must_heal(&graph.nodes[*at].state))
    else {
        return Ok(next);
    };
    let trace = graph.trace(stuck, "the cluster cannot become whole");
    // The state in which the automatic steps end shows the cause best.
    let mut visited = vec![stuck];
    while let Some(later) =
        (0..next).find(|at| graph.nodes[*at].predecessors.contains(&stuck) && !visited.contains(at))
    {
        stuck = later;
        visited.push(later);
    }
    Err(trace + &model.describe(&graph.nodes[stuck].state))
}

struct Node<State> {
    state: Rc<State>,
    /// The state and the step by which it was first reached.
    cause: Option<(usize, Action)>,
    /// The states from which an automatic step leads here.
    predecessors: Vec<usize>,
}

struct Graph<State> {
    nodes: Vec<Node<State>>,
    numbers: HashMap<Rc<State>, usize>,
}

impl<State: Eq + Hash> Graph<State> {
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
