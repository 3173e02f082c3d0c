//! Three members with `--join`. The first one moves, an operator updates its URL, and its disk is copied, in any order.
//!
//! Each attempt of a start may reach any subset of the processes. Elections, updates, the move and restarts count as faults. The steps of a
//! newcomer after its request are in [`crate::admission`].

use std::collections::HashMap;

use ferrite_lifecycle::answer::{Answer, Answers};
use ferrite_lifecycle::flags::Flags;
use ferrite_lifecycle::machine::{Machine, StartAction};
use ferrite_lifecycle::record::Record;
use ferrite_lifecycle::start::{Directory, Step};
use ferrite_membership::{Cluster, ClusterId};

use crate::logs::{Entry, LogId, Logs};
use crate::member::{self, id_at, urls};
use crate::raft::{Node, Raft};
use crate::search::{Successors, System, require, subsets};

/// The position of the copy, and its address, which no update names.
const COPY: usize = 3;
/// The address to which the first member moves.
const NEW_ADDRESS: usize = 4;

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct State {
    raft: Raft,
    has_moved: bool,
    /// The first member has sent the request of a newcomer.
    asks_for_id: bool,
}

impl State {
    fn address(&self, at: usize) -> usize {
        if at == 0 && self.has_moved {
            NEW_ADDRESS
        } else {
            at
        }
    }
}

/// What an attempt does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Runs,
    AsksForId,
    Waits,
}

/// A process, its address, and whether it has a leader.
type Process = (Node, usize, bool);

pub struct Places {
    logs: Logs,
    has_faults: bool,
    /// By the process that starts, and those that answer it.
    outcomes: HashMap<Vec<Process>, Outcome>,
}

impl Places {
    pub fn new() -> Places {
        let cluster = Cluster::from_members(ClusterId(1), (0..COPY).map(member::voter));
        Places {
            logs: Logs::new(&cluster, &cluster),
            has_faults: true,
            outcomes: HashMap::new(),
        }
    }

    fn lists(&self, log: LogId, address: usize) -> bool {
        self.logs[log].cluster.members[&id_at(0)].peer_urls == urls(address)
    }

    fn answer(&self, (node, address, is_led): Process) -> (String, Answer) {
        let (place, mut machine) = (
            node.place(&self.logs),
            Machine::new(member::joiner(address)),
        );
        machine.started(member::restart(&place, Record::default()));
        let mut seen = member::observation(&place);
        if is_led {
            seen.leader = id_at(1);
        }
        (urls(address).concat(), member::statement(&machine, &seen))
    }

    fn attempt(&self, processes: &[Process]) -> Result<Outcome, String> {
        let (node, address, _) = processes[0];
        let (place, mut machine) = (
            node.place(&self.logs),
            Machine::new(member::joiner(address)),
        );
        if !member::stays_outside(&mut machine, &place, Record::default()) {
            return Ok(Outcome::Runs);
        }
        let answers: Answers = processes[1..].iter().map(|it| self.answer(*it)).collect();
        let flags = Flags::of_joiner("m0", &urls(address));
        let directory = Directory::Used(Some(place.identity));
        let mut action = member::survey(&mut machine, &flags, directory, answers.clone());
        if matches!(action, StartAction::Store) {
            machine.found_record(machine.record().clone(), None);
            action = member::survey(&mut machine, &flags, directory, answers);
        }
        match action {
            StartAction::Run if !member::stays_outside(&mut machine, &place, Record::default()) => {
                Ok(Outcome::Runs)
            }
            StartAction::Wait(_) | StartAction::Enter(Step::Wait(_), _) => Ok(Outcome::Waits),
            // A leader gives up a lost ID at once, which only the process at its listed address may ask for.
            StartAction::Enter(Step::Rejoin { request, .. }, _)
                if address != COPY || request.lost_id != node.id =>
            {
                Ok(Outcome::AsksForId)
            }
            action => Err(format!(
                "the process at m{address} takes the step {action:?}"
            )),
        }
    }

    fn starts(
        &mut self,
        state: &State,
        at: usize,
        out: &mut Successors<State>,
    ) -> Result<(), String> {
        let (nodes, address) = (&state.raft.nodes, state.address(at));
        let process = |at: usize| {
            let is_led = nodes.iter().any(|it| it.leads && it.term == nodes[at].term);
            (nodes[at], state.address(at), is_led)
        };
        for mut reached in subsets(nodes.len(), at) {
            reached.retain(|it| *it != at);
            if reached.iter().any(|it| !nodes[*it].takes_part) {
                continue;
            }
            let processes = Vec::from_iter([at].into_iter().chain(reached).map(process));
            let outcome = match self.outcomes.get(&processes) {
                Some(known) => *known,
                None => {
                    let outcome = self.attempt(&processes)?;
                    *self.outcomes.entry(processes.clone()).or_insert(outcome)
                }
            };
            let mut next = state.clone();
            if outcome == Outcome::Runs {
                let stated = processes[1..].iter().map(|it| it.0.applied);
                let mut known = [nodes[at].log, nodes[at].applied].into_iter().chain(stated);
                let is_listed = known.any(|log| self.lists(log, address));
                require(is_listed, at, "runs at an address that is not listed")?;
                next.raft.nodes[at].takes_part = true;
                next.asks_for_id = false;
                out.automatic.push(((at, "runs"), next));
            } else if outcome == Outcome::AsksForId && at == 0 {
                next.asks_for_id = true;
                out.automatic.push(((at, "asks for a new ID"), next));
            }
        }
        Ok(())
    }

    fn faults(&mut self, state: &State, out: &mut Successors<State>) -> Result<(), String> {
        let with = |raft| State {
            raft,
            ..state.clone()
        };
        let mut stopped = state.clone();
        stopped.raft.nodes[0].stop();
        out.faults.push(((0, "stops"), stopped.clone()));
        (stopped.has_moved, stopped.asks_for_id) = (!state.has_moved, false);
        out.faults.push(((0, "moves"), stopped));
        for at in 0..COPY {
            let elected = state.raft.elections(&mut self.logs, at)?.into_iter();
            out.faults
                .extend(elected.map(|it| ((at, "is elected"), with(it))));
            let address = match self.lists(state.raft.nodes[at].log, 0) {
                true => NEW_ADDRESS,
                false => 0,
            };
            let update = Entry::Update(id_at(0), urls(address));
            let next = state.raft.append(&mut self.logs, at, &update);
            out.faults
                .extend(next.map(|it| ((at, "appends an update"), with(it))));
        }
        Ok(())
    }
}

impl System for Places {
    type State = State;

    fn first_state(&mut self) -> State {
        State {
            raft: Raft::new(&mut self.logs),
            has_moved: false,
            asks_for_id: false,
        }
    }

    fn successors(&mut self, state: &State) -> Result<Successors<State>, String> {
        let mut out = Successors::default();
        for (action, raft) in state.raft.steps(&self.logs)? {
            out.automatic.push((
                action,
                State {
                    raft,
                    ..state.clone()
                },
            ));
        }
        for (at, own) in state.raft.nodes.iter().enumerate() {
            if !own.takes_part {
                self.starts(state, at, &mut out)?;
            }
        }
        if state.raft.nodes.len() == COPY {
            let mut next = state.clone();
            next.raft.nodes.push(state.raft.nodes[0]);
            next.raft.nodes[COPY].stop();
            out.automatic.push(((0, "is copied"), next));
        }
        if self.has_faults {
            self.faults(state, &mut out)?;
        }
        Ok(out)
    }

    fn end_faults(&mut self) {
        self.has_faults = false;
    }

    /// A member at its listed address has its ID and the log. At another one, it runs on or is a newcomer.
    fn is_whole(&self, state: &State) -> bool {
        let (own, committed) = (state.raft.nodes[0], state.raft.committed);
        match self.lists(committed, state.address(0)) {
            true => own.takes_part && own.applied == committed,
            false => own.takes_part || state.asks_for_id,
        }
    }

    fn must_heal(&self, state: &State) -> bool {
        let nodes = &state.raft.nodes;
        (nodes.iter()).any(|own| own.leads && nodes.iter().all(|it| it.term <= own.term))
    }
}
