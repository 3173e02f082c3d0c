//! Old members beside a recovered cluster. They start, freeze and are killed, and each round may reach any subset of them.
//!
//! The recovered member always answers. A member takes part in raft from the end of its first round: the operator stops the old members
//! before a recovery.

use ferrite_lifecycle::answer::{Answer, Answers, Joiner, Program, Role, Running};
use ferrite_lifecycle::history::History;
use ferrite_lifecycle::join::replacement::{Replacement, recovered_at};
use ferrite_membership::{Cluster, ClusterId, Member};
use ferrite_proto::MemberId;

use crate::search::{Successors, System, require, subsets};

const OLD: ClusterId = ClusterId(1);
const RECOVERED: ClusterId = ClusterId(2);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Process {
    Stopped,
    Frozen,
    Running,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Machine {
    process: Process,
    replacement: Replacement,
    /// It states a leader, which may have lost its quorum.
    is_led: bool,
}

impl Machine {
    fn takes_part(&self) -> bool {
        self.process == Process::Running
            && matches!(self.replacement, Replacement::Unseen | Replacement::Refuted)
    }
}

/// Where the recovered member runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Place {
    /// The last voter is recovered at its URL, which `--join` lacks. Of the others, a minority is frozen and the rest is stopped.
    Survivor,
    /// A copy runs at the listed address of a dead learner, beside the whole cluster.
    Rehearsal,
}

#[derive(Debug, Clone, Copy)]
pub struct OldMembers {
    pub voters: usize,
    pub place: Place,
}

/// The URL of a machine is its number.
fn cluster(id: ClusterId, machines: std::ops::Range<usize>) -> Cluster {
    let member = |at: usize| Member {
        id: MemberId(at as u64 + 1),
        peer_urls: vec![at.to_string()],
        ..Member::default()
    };
    Cluster::from_members(id, machines.map(member).collect::<Vec<_>>())
}

impl OldMembers {
    fn answer(&self, state: &[Machine], at: usize) -> Answer {
        let mut joiner = Joiner {
            peer_urls: vec![at.to_string()],
            ..Joiner::default()
        };
        let (cluster, is_led) = match state.get(at) {
            Some(it) => {
                joiner.is_replaced = it.replacement == Replacement::Replaced;
                (cluster(OLD, 0..self.voters), it.is_led)
            }
            None => {
                joiner.orders = joiner.orders.after_recovery(OLD);
                (cluster(RECOVERED, at..at + 1), true)
            }
        };
        Answer::Running(Box::new(Running {
            cluster,
            history: History::default(),
            is_untouched: false,
            program: Program::Ferrite(Role {
                id: MemberId(at as u64 + 1),
                leader: is_led.then_some(MemberId(1)),
                ..Role::default()
            }),
            joiner: Some(Box::new(joiner)),
        }))
    }

    /// The answers of a round. A round that ends early is one that has reached fewer members.
    fn ask(&self, state: &[Machine], at: usize, reached: &[usize]) -> Answers {
        let answers = |other: &usize| {
            *other != at
                && state
                    .get(*other)
                    .is_none_or(|it| it.process == Process::Running && reached.contains(other))
        };
        let asked = (0..=state.len()).filter(answers);
        asked
            .map(|other| (other.to_string(), self.answer(state, other)))
            .collect()
    }

    fn has_quorum(&self, state: &[Machine]) -> bool {
        state.iter().filter(|it| it.takes_part()).count() > self.voters / 2
    }
}

impl System for OldMembers {
    type State = Vec<Machine>;

    fn first_state(&mut self) -> Vec<Machine> {
        let machine = |at| {
            let process = match self.place {
                Place::Survivor if at < self.voters / 2 => Process::Frozen,
                Place::Survivor => Process::Stopped,
                _ => Process::Running,
            };
            Machine {
                process,
                replacement: Replacement::Unseen,
                is_led: process != Process::Stopped,
            }
        };
        (0..self.voters - usize::from(self.place == Place::Survivor))
            .map(machine)
            .collect()
    }

    fn successors(&mut self, state: &Vec<Machine>) -> Result<Successors<Vec<Machine>>, String> {
        let (mut out, has_quorum) = (Successors::default(), self.has_quorum(state));
        require(
            self.place != Place::Survivor || !has_quorum,
            state.len(),
            "serves beside the old cluster",
        )?;
        for (at, own) in state.iter().copied().enumerate() {
            let step = |name, process, replacement, is_led| {
                let mut next = state.clone();
                next[at] = Machine {
                    process,
                    replacement,
                    is_led,
                };
                ((at, name), next)
            };
            let stored = match own.replacement {
                Replacement::Replaced => Replacement::Replaced,
                _ => Replacement::Starting,
            };
            match own.process {
                Process::Stopped => {
                    out.automatic
                        .push(step("starts", Process::Running, stored, false))
                }
                Process::Frozen => {
                    out.automatic
                        .push(step("thaws", Process::Running, own.replacement, own.is_led))
                }
                Process::Running => {
                    out.faults
                        .push(step("is killed", Process::Stopped, stored, false));
                    out.faults.push(step(
                        "freezes",
                        Process::Frozen,
                        own.replacement,
                        own.is_led,
                    ));
                    out.faults.push(step(
                        "loses its leader",
                        own.process,
                        own.replacement,
                        false,
                    ));
                    out.automatic.push(step(
                        "learns whether it has a leader",
                        own.process,
                        own.replacement,
                        has_quorum && own.takes_part(),
                    ));
                    for reached in subsets(state.len(), at) {
                        let answers = self.ask(state, at, &reached);
                        let sees = recovered_at(OLD, &answers).is_some();
                        let next = own.replacement.next(
                            &cluster(OLD, 0..self.voters),
                            &answers,
                            sees,
                            own.is_led,
                        );
                        let must_stay = own.takes_part() && own.is_led;
                        require(
                            !must_stay || next != Replacement::Replaced,
                            at,
                            "leaves a cluster that serves",
                        )?;
                        out.automatic
                            .push(step("ends a round", own.process, next, own.is_led));
                    }
                }
            }
        }
        Ok(out)
    }

    fn is_whole(&self, state: &Vec<Machine>) -> bool {
        state.iter().all(|it| match self.place {
            Place::Survivor => it.replacement == Replacement::Replaced,
            _ => it.takes_part() && it.is_led,
        })
    }

    fn must_heal(&self, state: &Vec<Machine>) -> bool {
        self.place != Place::Rehearsal || self.has_quorum(state)
    }
}
