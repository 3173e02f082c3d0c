//! `etcdutl recover` among three processes whose cluster has no leader. Each round may reach any subset of them.
//!
//! A process keeps only its disk and the command between two rounds. Commands after the first, restarts and an election in the old
//! cluster count as faults. [`crate::survivors`] checks the choice of the log, and [`crate::admission`] the steps of a newcomer.

use std::collections::HashMap;

use ferrite_lifecycle::answer::{Answer, Answers};
use ferrite_lifecycle::command::{Command, Reply};
use ferrite_lifecycle::flags::Flags;
use ferrite_lifecycle::join::place::Place;
use ferrite_lifecycle::join::recovery::{Consent, Recovery};
use ferrite_lifecycle::machine::{Event, Machine, Settings, StartAction};
use ferrite_lifecycle::observation::Observation;
use ferrite_lifecycle::record::Record;
use ferrite_lifecycle::start::{Directory, Step};
use ferrite_membership::{Cluster, ClusterId, Member, cluster_id, witness_name};
use ferrite_proto::{LogIndex, MemberId, Term};

use crate::logs::{Entry, Logs};
use crate::member::{self, urls};
use crate::raft::{Node, Raft};
use crate::search::{Successors, System, require, subsets};

const PROCESSES: usize = 3;
const OLD: ClusterId = ClusterId(1);

/// The first voter has a write that the second lacks, and that it has committed with the third.
#[derive(Debug, Clone, Copy)]
pub struct Scene {
    /// The last processes run at addresses that are not listed.
    pub unlisted: usize,
    /// The third voter is a witness.
    pub has_witness: bool,
}

/// A position in [`Recoveries::recoveries`].
type Number = u8;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Order {
    Survey,
    /// With the operator's consent to a loss.
    Recover(Number, bool),
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
enum Phase {
    /// It has the data directory of the old cluster.
    #[default]
    Old,
    /// It writes the new one, with the operator's consent to a loss.
    Recovering(bool),
    /// It leads the new cluster.
    Recovered(bool),
    /// It has a new ID in this cluster, and answers no more.
    Entered(ClusterId),
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Process {
    phase: Phase,
    promise: Option<Number>,
    order: Option<Order>,
    is_led: bool,
    run: u8,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct State {
    raft: Raft,
    processes: [Process; PROCESSES],
    /// For each process: the recovery whose cluster it has begun to make.
    survivors: [Option<Number>; PROCESSES],
    is_begun: bool,
}

/// All that a process knows about itself.
type Own = (usize, Process, Node);

/// The result of a round.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Outcome {
    promise: Option<Number>,
    phase: Phase,
    /// The command that stands afterwards. The operator accepts each loss that is shown.
    order: Option<Order>,
    /// The command has reported this new cluster.
    reported: Option<ClusterId>,
}

pub struct Recoveries {
    scene: Scene,
    logs: Logs,
    has_faults: bool,
    recoveries: Vec<Recovery>,
    /// The different answers, and the position of each process's answer among them.
    answers: Vec<Answer>,
    positions: HashMap<Own, usize>,
    outcomes: HashMap<(Own, [Option<usize>; PROCESSES]), Outcome>,
}

fn survivor_id(at: usize) -> MemberId {
    MemberId(at as u64 + 100)
}

fn made_by(at: usize) -> ClusterId {
    cluster_id(&[survivor_id(at)])
}

impl Recoveries {
    pub fn new(scene: Scene) -> Recoveries {
        let member = |at| Member {
            name: match scene.has_witness && at == 2 {
                true => witness_name("m2"),
                false => format!("m{at}"),
            },
            client_urls: urls(at),
            ..member::voter(at)
        };
        let cluster = Cluster::from_members(OLD, (0..PROCESSES).map(member));
        Recoveries {
            scene,
            logs: Logs::new(&cluster, &cluster),
            has_faults: true,
            recoveries: Vec::new(),
            answers: Vec::new(),
            positions: HashMap::new(),
            outcomes: HashMap::new(),
        }
    }

    fn urls(&self, at: usize) -> Vec<String> {
        urls(if at + self.scene.unlisted < PROCESSES {
            at
        } else {
            at + 10
        })
    }

    fn number_of(&mut self, recovery: &Recovery) -> Number {
        let known = self.recoveries.iter().position(|it| it == recovery);
        known.unwrap_or_else(|| {
            self.recoveries.push(recovery.clone());
            self.recoveries.len() - 1
        }) as Number
    }

    fn command(&self, order: Option<Order>) -> Option<(u64, Command)> {
        let command = match order? {
            Order::Survey => Command::Survey,
            Order::Recover(number, accepts_loss) => {
                let consent = Consent {
                    accepts_loss,
                    bump_revision: 0,
                };
                Command::Recover(self.recoveries[number as usize].clone(), consent)
            }
        };
        Some((1, command))
    }

    /// Starts a process from its disk. Only one that takes part in raft has an observation.
    fn start(&self, (at, own, node): Own) -> (Machine, Place, Option<Observation>) {
        let mut machine = Machine::new(Settings {
            peer_urls: self.urls(at),
            is_witness: self.scene.has_witness && at == 2,
            run: own.run.into(),
            ..member::joiner(at)
        });
        let (mut place, mut record) = (node.place(&self.logs), Record::default());
        record.promised = own.promise.map(|it| self.recoveries[it as usize].clone());
        if let Phase::Recovered(_) = own.phase {
            let survivor = Member {
                id: survivor_id(at),
                peer_urls: self.urls(at),
                ..Member::default()
            };
            let cluster = Cluster::from_members(made_by(at), [survivor]);
            place = member::place(survivor_id(at), &cluster, (Term(2), LogIndex(2)));
            record.orders = record.orders.after_recovery(OLD);
            (record.orders.recoveries).extend(record.promised.take().map(|it| it.id));
        }
        machine.commanded(self.command(own.order));
        if member::stays_outside(&mut machine, &place, record.clone()) {
            return (machine, place, None);
        }
        machine.started(member::restart(&place, record));
        let mut seen = member::observation(&place);
        if own.is_led || place.identity.cluster_id != OLD {
            seen.leader = seen.id();
        }
        (machine, place, Some(seen))
    }

    fn position_of(&mut self, own: Own) -> usize {
        if let Some(known) = self.positions.get(&own) {
            return *known;
        }
        let answer = match self.start(own) {
            (machine, _, Some(seen)) => member::statement(&machine, &seen),
            (machine, _, None) => member::statement_outside(&machine),
        };
        let known = self.answers.iter().position(|it| *it == answer);
        let position = known.unwrap_or(self.answers.len());
        self.answers.extend(known.is_none().then_some(answer));
        *self.positions.entry(own).or_insert(position)
    }

    fn round(
        &mut self,
        own: Own,
        positions: [Option<usize>; PROCESSES],
    ) -> Result<Outcome, String> {
        let ((at, process, _), (mut machine, place, seen)) = (own, self.start(own));
        let answer =
            |at: usize| Some((self.urls(at).concat(), self.answers[positions[at]?].clone()));
        let (answers, mut phase): (Answers, _) =
            ((0..PROCESSES).filter_map(answer).collect(), process.phase);
        if let Some(seen) = &seen {
            member::handle(&mut machine, Event::Searched(answers.into()), seen);
            let has_left = !machine
                .gate()
                .admits_message(&Default::default(), Default::default);
            require(
                !machine.has_promised() || has_left,
                at,
                "stays in raft after its promise",
            )?;
        } else {
            let flags = Flags::of_joiner(&format!("m{at}"), &self.urls(at));
            let directory = Directory::Used(Some(place.identity));
            match member::survey(&mut machine, &flags, directory, answers) {
                StartAction::Recover(consent) => phase = Phase::Recovering(consent.accepts_loss),
                StartAction::Enter(Step::Rejoin { cluster_id, .. }, _) => {
                    phase = Phase::Entered(cluster_id)
                }
                StartAction::Store
                | StartAction::Wait(_)
                | StartAction::Enter(Step::Wait(_), _) => {}
                action => return Err(format!("m{at} takes the step {action:?}")),
            }
        }
        let (order, reported) = match machine.commanded(self.command(process.order)) {
            Some(Reply::Proposes(it)) => {
                let number = self.number_of(&it.recovery);
                (Some(Order::Recover(number, it.loss.is_some())), None)
            }
            Some(Reply::Recovered(id)) => (None, Some(id)),
            Some(Reply::Refused(_)) => (None, None),
            _ => (process.order, None),
        };
        let promise = machine
            .record()
            .promised
            .as_ref()
            .map(|it| self.number_of(it));
        Ok(Outcome {
            promise: promise.or(process.promise),
            phase,
            order,
            reported,
        })
    }

    /// The state after a round that reaches these processes. `order` stands at the process meanwhile.
    fn after_round(
        &mut self,
        state: &State,
        (at, order): (usize, Option<Order>),
        reached: &[usize],
    ) -> Result<State, String> {
        let own = |at: usize| (at, state.processes[at], state.raft.nodes[at]);
        let positions = std::array::from_fn(|other| {
            let is_gone = matches!(state.processes[other].phase, Phase::Entered(_));
            (other != at && reached.contains(&other) && !is_gone)
                .then(|| self.position_of(own(other)))
        });
        let (before, mut next) = (state.processes[at], state.clone());
        let key = (
            (at, Process { order, ..before }, state.raft.nodes[at]),
            positions,
        );
        let outcome = match self.outcomes.get(&key) {
            Some(known) => *known,
            None => {
                let outcome = self.round(key.0, positions)?;
                *self.outcomes.entry(key).or_insert(outcome)
            }
        };
        self.check_outcome(state, (at, order), outcome)?;
        let own = &mut next.processes[at];
        (own.promise, own.order) = (outcome.promise, outcome.order);
        // The old cluster gives out an ID only with a quorum.
        let has_quorum = state.processes.iter().filter(|it| it.is_led).count() > PROCESSES / 2;
        match outcome.phase {
            Phase::Entered(OLD) if !has_quorum => {}
            Phase::Entered(_) => (own.phase, own.order) = (outcome.phase, None),
            Phase::Recovering(_) => (own.phase, next.survivors[at]) = (outcome.phase, own.promise),
            _ => {}
        }
        if own.promise.is_some() {
            own.is_led = false;
            next.raft.nodes[at].stop();
        }
        Ok(next)
    }

    fn check_outcome(
        &self,
        state: &State,
        (at, order): (usize, Option<Order>),
        outcome: Outcome,
    ) -> Result<(), String> {
        let before = state.processes[at];
        let is_ordered = |accepts_loss: bool| {
            let mut orders = state.processes.iter().filter_map(|it| it.order);
            orders.any(|it| matches!(it, Order::Recover(number, accepts) if Some(number) == outcome.promise && accepts >= accepts_loss))
        };
        let mut survivors = (0..PROCESSES).filter(|it| state.survivors[*it].is_some());
        if outcome.promise != before.promise {
            require(before.promise.is_none(), at, "promises twice")?;
            require(
                is_ordered(false) && !before.is_led,
                at,
                "promises without need",
            )?;
        }
        if let Some(id) = outcome.reported {
            let is_made = |it| matches!(order, Some(Order::Recover(number, _)) if state.survivors[it] == Some(number));
            let is_true = survivors.clone().any(|it| made_by(it) == id && is_made(it));
            require(is_true, at, "reports the cluster of another recovery")?;
        }
        match outcome.phase {
            Phase::Recovering(accepts_loss) => {
                require(is_ordered(accepts_loss), at, "recovers without consent")?;
                require(
                    !self.scene.has_witness || at != 2,
                    at,
                    "recovers as a witness",
                )?;
                let is_alone =
                    survivors.all(|it| it == at || state.survivors[it] != before.promise);
                require(is_alone, at, "makes a second cluster for one recovery")
            }
            Phase::Entered(id) if id != OLD => {
                let is_own =
                    survivors.any(|it| made_by(it) == id && state.survivors[it] == before.promise);
                require(is_own, at, "gives its data up for another recovery")
            }
            _ => Ok(()),
        }
    }

    fn check(&self, state: &State) -> Result<(), String> {
        for (at, own) in state.processes.iter().enumerate() {
            let claims_all = matches!(
                own.phase,
                Phase::Recovering(false) | Phase::Recovered(false)
            );
            let has_all = self
                .logs
                .contains(state.raft.nodes[at].log, state.raft.committed);
            require(has_all || !claims_all, at, "loses a write without consent")?;
        }
        Ok(())
    }

    fn rounds(
        &mut self,
        state: &State,
        at: usize,
        out: &mut Successors<State>,
    ) -> Result<(), String> {
        let (own, all) = (state.processes[at], &state.processes);
        let may_repeat = all.iter().all(|it| it.order.is_none()) && own.promise.is_some();
        for reached in subsets(PROCESSES, at) {
            let next = self.after_round(state, (at, own.order), &reached)?;
            out.automatic.push(((at, "ends a round"), next));
            let is_free = !state.is_begun || (may_repeat && reached.len() == PROCESSES);
            if own.order.is_none() && own.phase == Phase::Old && (is_free || self.has_faults) {
                let mut next = self.after_round(state, (at, Some(Order::Survey)), &reached)?;
                next.is_begun = true;
                let steps = if is_free {
                    &mut out.automatic
                } else {
                    &mut out.faults
                };
                steps.push(((at, "gets the command"), next));
            }
        }
        Ok(())
    }

    /// Two voters that have not promised elect one of them, which commits an entry with the other.
    fn elections(
        &mut self,
        state: &State,
        at: usize,
        out: &mut Successors<State>,
    ) -> Result<(), String> {
        for raft in state.raft.elections(&mut self.logs, at)? {
            let (term, mut next) = (
                raft.nodes[at].term,
                State {
                    raft,
                    ..state.clone()
                },
            );
            for to in 0..PROCESSES {
                if next.raft.nodes[to].term == term {
                    next.raft = next.raft.replicate(&self.logs, at, to).unwrap_or(next.raft);
                    next.processes[to].is_led = true;
                }
            }
            next.raft = next.raft.commit(&self.logs, at)?.expect("a quorum");
            next.raft.nodes[at].leads = false;
            out.faults.push(((at, "is elected, and commits"), next));
        }
        Ok(())
    }
}

impl System for Recoveries {
    type State = State;

    fn first_state(&mut self) -> State {
        let mut raft = Raft::new(&mut self.logs);
        raft = (raft.append(&mut self.logs, 0, &Entry::Write))
            .and_then(|it| it.replicate(&self.logs, 0, 2))
            .and_then(|it| it.commit(&self.logs, 0).ok()?)
            .expect("a committed write");
        raft.nodes[0].leads = false;
        (raft.nodes[PROCESSES - self.scene.unlisted..].iter_mut()).for_each(Node::stop);
        State {
            raft,
            processes: Default::default(),
            survivors: Default::default(),
            is_begun: false,
        }
    }

    fn successors(&mut self, state: &State) -> Result<Successors<State>, String> {
        self.check(state)?;
        let mut out = Successors::default();
        for (at, own) in state.processes.into_iter().enumerate() {
            let with = |name, process| {
                let mut next = state.clone();
                next.processes[at] = process;
                ((at, name), next)
            };
            out.automatic
                .push(with("loses its command", Process { order: None, ..own }));
            out.automatic.push(with(
                "loses its leader",
                Process {
                    is_led: false,
                    ..own
                },
            ));
            match own.phase {
                Phase::Entered(_) => {}
                Phase::Recovering(accepts_loss) => {
                    let phase = Phase::Recovered(accepts_loss);
                    out.automatic
                        .push(with("makes the new cluster", Process { phase, ..own }));
                    out.faults.push(with(
                        "crashes",
                        Process {
                            phase: Phase::Old,
                            ..own
                        },
                    ));
                }
                Phase::Old | Phase::Recovered(_) => self.rounds(state, at, &mut out)?,
            }
            // The number of a run matters only until the promise.
            if self.has_faults && own.promise.is_none() && state.is_begun {
                let restarted = Process {
                    run: own.run + 1,
                    is_led: false,
                    ..own
                };
                out.faults.push(with("restarts", restarted));
                self.elections(state, at, &mut out)?;
            }
        }
        out.automatic.retain(|(_, next)| next != state);
        out.automatic.dedup();
        Ok(out)
    }

    fn end_faults(&mut self) {
        self.has_faults = false;
    }

    /// A recovery has made its cluster, and all participants are in it.
    fn is_whole(&self, state: &State) -> bool {
        let is_complete = |(at, own): (usize, &Process)| {
            let participants = &self.recoveries[own.promise? as usize].participants;
            let mut others =
                (0..PROCESSES).filter(|it| *it != at && participants.contains(&self.urls(*it)));
            let have_entered =
                others.all(|it| state.processes[it].phase == Phase::Entered(made_by(at)));
            Some(matches!(own.phase, Phase::Recovered(_)) && have_entered)
        };
        (state.processes.iter().enumerate()).any(|it| is_complete(it) == Some(true))
    }

    /// Only an operator can choose between two recoveries that have begun, or end one whose participant is in the old cluster.
    fn must_heal(&self, state: &State) -> bool {
        let mut promises = state.processes.iter().filter_map(|it| it.promise);
        (promises.next()).is_some_and(|first| promises.all(|it| it == first))
            && (state.processes.iter()).all(|it| it.phase != Phase::Entered(OLD))
    }

    fn describe(&self, state: &State) -> String {
        format!("\n{:?}\n{:?}", state.processes, self.recoveries)
    }
}
