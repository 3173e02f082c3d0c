//! A cluster with `--join` beside copies of its disks, a rehearsed recovery or a second cluster.
//!
//! The property is the promise: while a majority of the voters runs on its own disks at its listed addresses, no process at another
//! address can stop that cluster or change its data. Each process is the production state machine, and two exchange raft messages
//! if both gates allow it. Raft is abstract, with the production quorums. No time passes, so no member counts as dead.
//!
//! The faults are: the firewall opens or closes, a process is killed, one moves again, and the copies end or remove a member.
//! In a real move with a learner, all members may move again, and the leader may promote the learner or remove a voter.
//! All orders of the steps are too many, so a step out of the usual order counts as a fault too.

mod faults;
mod scene;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use ferrite_lifecycle::answer::{Answer, Answers};
use ferrite_lifecycle::history::Introduction;
use ferrite_lifecycle::join::addresses::{Addresses, Receipt};
use ferrite_lifecycle::machine::{Action, Event, Machine};
use ferrite_lifecycle::observation::Observation;
use ferrite_lifecycle::orders::Orders;
use ferrite_lifecycle::record::{Record, Standing};
use ferrite_lifecycle::rejoin::{Change, Link, Step};
use ferrite_membership::{Cluster, ClusterId, Member};
use ferrite_proto::raftpb::{ConfChange, HardState, Message, MessageType};
use ferrite_proto::{LogIndex, MemberId, Term};

pub use self::scene::{LEARNER, Operation, Scene};
use crate::member::{self, urls};
use crate::search::{Successors, System, require};

/// The time of all rounds. A sole voter has listened by then.
const NOW: Duration = Duration::from_secs(2);
/// The address of the rehearsal.
const REHEARSAL: usize = 99;

#[derive(Debug, Clone, Copy)]
enum Kind {
    Round,
    Commit,
    Replication,
    Election,
    Start,
}

/// The usual order of the steps. A member looks around before it has a leader again, and a killed one stays away for long.
const STEPS: [(Kind, &str); 5] = [
    (Kind::Round, "ends a round"),
    (Kind::Commit, "commits the entry of its listing"),
    (Kind::Replication, "replicates"),
    (Kind::Election, "is elected"),
    (Kind::Start, "starts"),
];

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Entry {
    term: u64,
    /// A quorum without a protected voter has elected its leader.
    is_foreign: bool,
    /// A position in [`Bystanders::changes`].
    change: Option<usize>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
struct Process {
    id: MemberId,
    address: usize,
    /// A position in [`Bystanders::machines`].
    machine: usize,
    is_up: bool,
    has_ended: bool,
    term: u64,
    log: Vec<Entry>,
    applied: usize,
    leader: Option<usize>,
}

impl Process {
    fn end(&self) -> (Term, LogIndex) {
        self.position(self.log.len())
    }

    /// The end that its machine sees. A real log begins with the bootstrap, which the model leaves out.
    fn log_end(&self) -> (Term, LogIndex) {
        (self.end().0, self.end().1 + 1)
    }

    fn position(&self, index: usize) -> (Term, LogIndex) {
        (
            Term(self.log[..index].last().map_or(0, |it| it.term)),
            LogIndex(index as u64),
        )
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct State {
    /// The real voters come first, and the learner comes last.
    processes: Vec<Process>,
    has_firewall: bool,
    /// The move of [`Scene::MoveDuring`] has still to happen.
    is_move_due: bool,
}

pub struct Bystanders {
    scene: Scene,
    voters: usize,
    has_learner: bool,
    has_faults: bool,
    /// See [`Self::after_election_of_copy`].
    has_elected_copy: bool,
    changes: Vec<Change>,
    clusters: HashMap<Vec<usize>, Arc<Cluster>>,
    machines: Vec<Machine>,
    /// Machines count as equal if they store, allow and propose the same.
    numbers: HashMap<String, usize>,
}

impl Bystanders {
    pub fn new(scene: Scene, voters: usize) -> Bystanders {
        Bystanders {
            scene,
            voters,
            has_learner: false,
            has_faults: true,
            has_elected_copy: false,
            changes: Vec::new(),
            clusters: HashMap::new(),
            machines: Vec::new(),
            numbers: HashMap::new(),
        }
    }

    /// The same with a learner, which has no copy. Beside copies it is not protected, and the firewall does not stop it.
    pub fn with_learner(scene: Scene, voters: usize) -> Bystanders {
        Bystanders {
            has_learner: true,
            ..Bystanders::new(scene, voters)
        }
    }

    /// A capture of three voters, in which the copies have just elected one of them. The firewall then opens, and its original is killed.
    pub fn after_election_of_copy() -> Bystanders {
        Bystanders {
            has_elected_copy: true,
            ..Bystanders::new(Scene::Capture, 3)
        }
    }

    fn is_real_move(&self) -> bool {
        matches!(self.scene, Scene::Move(_) | Scene::MoveDuring(..))
    }

    fn is_protected(&self, at: usize) -> bool {
        match self.scene {
            _ if self.is_real_move() => true,
            Scene::Capture => at <= self.voters / 2,
            Scene::UnseenClone => (1..self.voters).contains(&at),
            _ => at < self.voters,
        }
    }

    fn reaches(&self, state: &State, from: usize, to: usize) -> bool {
        let is_open = !state.has_firewall
            || self.is_protected(from) == self.is_protected(to)
            || [from, to]
                .iter()
                .any(|it| state.processes[*it].id == LEARNER);
        is_open && state.processes[from].is_up && state.processes[to].is_up
    }

    fn cluster(&mut self, own: &Process) -> Arc<Cluster> {
        let applied = own.log[..own.applied].iter().filter_map(|it| it.change);
        let cluster = self
            .clusters
            .entry(applied.collect())
            .or_insert_with_key(|applied| {
                let member = |at| Member {
                    id: MemberId(at as u64 + 1),
                    peer_urls: urls(at),
                    is_learner: at >= self.voters,
                    ..Member::default()
                };
                let learner = self.has_learner.then_some(LEARNER.0 as usize - 1);
                let mut cluster = Cluster::from_members(
                    ClusterId(1),
                    (0..self.voters).chain(learner).map(member),
                );
                for change in applied {
                    cluster
                        .apply_conf_change(&self.changes[*change].encode())
                        .expect("a valid change");
                }
                Arc::new(cluster)
            });
        Arc::clone(cluster)
    }

    fn admits(&mut self, own: &Process, other: &Process) -> bool {
        let (cluster, its) = (self.cluster(own), self.cluster(other));
        let sender =
            self.machines[other.machine]
                .gate()
                .introduce(&its, own.id, Introduction::default());
        let gate = self.machines[own.machine].gate();
        own.id != other.id
            && !cluster.is_removed(other.id)
            && gate.admits(&cluster, other.id, sender, &urls(other.address))
    }

    /// A process, and those with which it exchanges raft messages.
    fn connected(&mut self, state: &State, at: usize) -> Vec<usize> {
        let own = &state.processes[at];
        let is_connected = |to: &usize| {
            let other = &state.processes[*to];
            *to == at
                || (self.reaches(state, at, *to)
                    && self.admits(own, other)
                    && self.admits(other, own))
        };
        (0..state.processes.len()).filter(is_connected).collect()
    }

    fn can_lead(&mut self, state: &State, at: usize, group: &[usize]) -> bool {
        let (own, place) = (&state.processes[at], |at: &usize| {
            (state.processes[*at].id, state.processes[*at].address)
        });
        let cluster = self.cluster(own);
        own.is_up
            && !self.machines[own.machine].gate().is_held()
            && member::is_quorum(
                &cluster,
                self.pending(own),
                place(&at),
                &Vec::from_iter(group.iter().map(place)),
            )
    }

    fn observe(&mut self, state: &State, at: usize) -> Observation {
        let own = &state.processes[at];
        Observation {
            applied: own.position(own.applied),
            leader: own
                .leader
                .map_or(MemberId::NONE, |it| state.processes[it].id),
            term: Term(own.term),
            log_end: own.log_end(),
            ..member::observation(own.id, self.cluster(own))
        }
    }

    /// Passes an event to a machine, and stores its record. Returns the actions.
    fn handle(
        &mut self,
        own: &mut Process,
        mut machine: Machine,
        seen: &Observation,
        event: Event,
    ) -> Vec<Action> {
        let actions = machine.handle(event, seen, NOW);
        machine.handle(
            Event::Stored(Ok(Box::new(machine.record().clone()))),
            seen,
            NOW,
        );
        let proposed = machine.statement(seen).joiner.map(|it| it.proposed);
        let key = format!("{:?}", (machine.record(), machine.gate(), proposed));
        own.machine = *self.numbers.entry(key).or_insert_with(|| {
            self.machines.push(machine);
            self.machines.len() - 1
        });
        actions
    }

    fn start(&mut self, state: &mut State, at: usize, record: Record) {
        let (seen, own) = (self.observe(state, at), &mut state.processes[at]);
        let token =
            u64::from(self.scene == Scene::OtherToken && at >= self.voters && own.id != LEARNER);
        let machine = member::start(&seen, &urls(own.address), Some(token), record);
        own.is_up = true;
        self.handle(own, machine, &seen, Event::Tick);
    }

    fn rehearsal() -> Answer {
        let own = Member {
            id: MemberId(99),
            peer_urls: urls(REHEARSAL),
            ..Member::default()
        };
        let seen =
            member::observation(own.id, Arc::new(Cluster::from_members(ClusterId(2), [own])));
        let record = Record {
            orders: Orders::default().after_recovery(ClusterId(1)),
            ..Record::default()
        };
        Answer::Running(Box::new(
            member::start(&seen, &urls(REHEARSAL), None, record).statement(&seen),
        ))
    }

    fn propose(&mut self, own: &mut Process, change: Change) {
        let known = self.changes.iter().position(|it| *it == change);
        self.changes.extend(known.is_none().then_some(change));
        if let Some(last) = own.log.last().filter(|_| own.applied == own.log.len()) {
            own.log.push(Entry {
                change: known.or(Some(self.changes.len() - 1)),
                ..*last
            });
        }
    }

    /// `--join` leads to every process.
    fn round(&mut self, state: &State, at: usize) -> State {
        let mut answers = Answers::new();
        for (to, other) in state.processes.iter().enumerate() {
            if to != at && self.reaches(state, at, to) {
                let seen = self.observe(state, to);
                let statement = self.machines[other.machine].statement(&seen);
                answers.insert(
                    urls(other.address).concat(),
                    Answer::Running(Box::new(statement)),
                );
            }
        }
        answers.extend(
            (self.scene == Scene::Rehearsal).then(|| (urls(REHEARSAL).concat(), Self::rehearsal())),
        );
        let (mut seen, mut next) = (self.observe(state, at), state.clone());
        let links = self
            .connected(state, at)
            .into_iter()
            .map(|it| (state.processes[it].id, Link::Stable));
        seen.links = links.collect();
        let own = &mut next.processes[at];
        let mut machine = self.machines[own.machine].clone();
        machine.handle(Event::Tick, &seen, NOW);
        for action in self.handle(own, machine, &seen, Event::Searched(answers.into(), None)) {
            match action {
                Action::End => (own.has_ended, own.is_up, own.leader) = (true, false, None),
                Action::Execute(_, Step::Propose(change), _) => self.propose(own, change),
                _ => {}
            }
        }
        next
    }

    fn commit(&self, state: &State, at: usize) -> Option<State> {
        let own = &state.processes[at];
        let entry = self.machines[own.machine].gate().committed()?;
        let index = (own.applied + 1..=own.log.len()).find(|it| own.position(*it) == entry)?;
        let applied = (own.applied..index).rfind(|it| own.log[*it].change.is_some())? + 1;
        let mut next = state.clone();
        next.processes[at].applied = applied;
        Some(next)
    }

    fn may_vote(&mut self, voter: &Process, candidate: &Process) -> bool {
        let [mut receiver, sender] = [voter, candidate].map(|own| {
            let mut addresses = Addresses::new(own.id, &urls(own.address), &self.cluster(own));
            addresses.note_append(LogIndex(1), (1..).map(LogIndex).zip(self.pending(own)));
            addresses.note_moves(self.machines[own.machine].gate().moves());
            addresses
        });
        let mut request = Message {
            msg_type: MessageType::MsgPreVote as i32,
            from: candidate.id,
            ..Message::default()
        };
        sender.stamp(&mut request);
        receiver.receive(&mut request, HardState::default(), true) != Receipt::Drop
    }

    /// The changes that a process has not applied.
    fn pending(&self, own: &Process) -> impl Iterator<Item = ConfChange> {
        own.log[own.applied..]
            .iter()
            .filter_map(|it| Some(self.changes[it.change?].encode()))
    }

    fn elect(&mut self, state: &State, at: usize) -> Option<State> {
        let (own, mut group) = (&state.processes[at], self.connected(state, at));
        let term = group.iter().map(|it| state.processes[*it].term).max()? + 1;
        group.retain(|it| {
            let voter = &state.processes[*it];
            voter.leader.is_none() && voter.end() <= own.end() && self.may_vote(voter, own)
        });
        if own.leader.is_some() || !self.can_lead(state, at, &group) {
            return None;
        }
        let mut next = state.clone();
        for voter in &group {
            (next.processes[*voter].term, next.processes[*voter].leader) = (term, Some(at));
        }
        let is_foreign =
            group.iter().all(|it| !self.is_protected(*it)) && self.scene != Scene::UnseenClone;
        next.processes[at].log.push(Entry {
            term,
            is_foreign,
            change: None,
        });
        Some(next)
    }

    /// The followers get the log, and what the leader has applied. Only then does it apply more.
    fn replicate(&mut self, state: &State, at: usize) -> Result<State, String> {
        let (own, mut next) = (&state.processes[at], state.clone());
        for to in self.connected(state, at) {
            let other = &mut next.processes[to];
            let is_continued = own.log.starts_with(&other.log[..other.applied]);
            if !is_continued && other.id == LEARNER && !self.is_protected(to) {
                continue;
            }
            require(
                is_continued,
                to,
                "meets a leader without its committed entries",
            )?;
            (other.term, other.leader, other.log) = (own.term, Some(at), own.log.clone());
            other.applied = other.applied.max(own.applied);
        }
        next.processes[at].applied = own.log.len();
        // A leader that has removed itself replicates no more, but it has sent the commit index.
        if self.cluster(&next.processes[at]).is_removed(own.id) {
            for to in self.connected(state, at) {
                next.processes[to].applied = own.log.len();
            }
        }
        Ok(next)
    }

    /// Lets each process notice that it has lost its quorum or its leader.
    fn settle(&mut self, mut state: State) -> State {
        for at in 0..state.processes.len() {
            if state.processes.iter().all(|it| it.leader != Some(at)) {
                continue;
            }
            let (group, own) = (self.connected(&state, at), &state.processes[at]);
            let leads = own.leader == Some(at)
                && group.iter().all(|it| state.processes[*it].term <= own.term)
                && self.can_lead(&state, at, &group);
            for (to, other) in state.processes.iter_mut().enumerate() {
                other
                    .leader
                    .take_if(|it| *it == at && !(leads && group.contains(&to)));
            }
        }
        state
    }

    fn step(&mut self, state: &State, at: usize, kind: Kind) -> Result<Option<State>, String> {
        let own = &state.processes[at];
        Ok(match kind {
            Kind::Election if own.is_up && own.leader.is_none() => self.elect(state, at),
            Kind::Round if own.is_up => Some(self.round(state, at)),
            Kind::Commit if own.is_up && own.leader != Some(at) => self.commit(state, at),
            Kind::Replication if own.leader == Some(at) => Some(self.replicate(state, at)?),
            Kind::Start if !own.is_up && !own.has_ended => {
                let mut next = state.clone();
                self.start(&mut next, at, self.machines[own.machine].record().clone());
                Some(next)
            }
            _ => None,
        })
    }

    fn check(&self, at: usize, own: &Process) -> Result<(), String> {
        require(own.term < 20, at, "is in an endless series of elections")?;
        if !self.is_protected(at) || self.is_real_move() {
            return Ok(());
        }
        let machine = &self.machines[own.machine];
        let standing = &machine.record().standing;
        let is_in_place = |(id, place): (&MemberId, &Vec<String>)| {
            let original = id.0 as usize - 1;
            !self.is_protected(original) || *place == urls(original)
        };
        require(!own.has_ended, at, "believes that it was removed")?;
        require(
            machine.record().replaced_at.is_none()
                && machine.record().testimony == Default::default(),
            at,
            "stays out of its cluster",
        )?;
        require(
            standing.agreed.is_empty(),
            at,
            "agrees to a move of all voters",
        )?;
        require(
            standing.listing.places.iter().all(is_in_place),
            at,
            "lists a copy",
        )?;
        require(
            own.log.iter().all(|it| !it.is_foreign),
            at,
            "has an entry of the copies",
        )
    }

    /// Whether a process has written in a move that a voter has missed, and has then moved again. That voter cannot tell it from
    /// a copy in a drill.
    fn looks_like_drill(&self, own: &Process, voters: &[Process]) -> bool {
        let standing_of = |it: &Process| &self.machines[it.machine].record().standing;
        let standing = standing_of(own);
        let place = (standing.agreed.get(&own.id)).or(standing.listing.places.get(&own.id));
        let is_missed = |digest| (voters.iter()).any(|it| !standing_of(it).moves.contains(digest));
        place.is_some_and(|it| *it != urls(own.address))
            && standing.agreed_at.is_some_and(|at| own.log_end() > at)
            && standing.moves.last().is_some_and(is_missed)
    }

    /// In a move of all voters, each voter stores the addresses of all before the first message.
    fn check_agreement(&mut self, state: &State, at: usize) -> Result<(), String> {
        let standing = |model: &Self, at: usize| {
            model.machines[state.processes[at].machine]
                .record()
                .standing
                .clone()
        };
        let own = standing(self, at);
        if own.agreed.is_empty() || state.processes[at].id == LEARNER {
            return Ok(());
        }
        let has_stored = |its: Standing| {
            own.moves.last().is_some_and(|it| its.moves.contains(it))
                || [&its.agreed, &its.listing.places].contains(&&own.agreed)
        };
        let group = self.connected(state, at);
        require(
            group
                .into_iter()
                .all(|to| state.processes[to].id == LEARNER || has_stored(standing(self, to))),
            at,
            "exchanges messages with a member that has not stored its move",
        )
    }
}

impl System for Bystanders {
    type State = State;

    fn first_state(&mut self) -> State {
        let (copies, movers) = match self.scene {
            Scene::Drill | Scene::Clones | Scene::OtherToken => (self.voters, 0),
            Scene::Capture => (self.voters / 2 + 1, 0),
            Scene::UnseenClone => (1, 0),
            Scene::Rehearsal | Scene::MoveDuring(..) => (0, 0),
            Scene::Move(movers) => (0, movers),
        };
        let process = |at: usize| Process {
            id: MemberId((at % self.voters) as u64 + 1),
            address: if at < movers { at + 10 } else { at },
            ..Process::default()
        };
        let learner = self.has_learner.then(|| Process {
            id: LEARNER,
            address: LEARNER.0 as usize - 1 + if movers > self.voters { 10 } else { 0 },
            ..Process::default()
        });
        let mut state = State {
            processes: (0..self.voters + copies)
                .map(process)
                .chain(learner)
                .collect(),
            is_move_due: matches!(self.scene, Scene::MoveDuring(..)),
            has_firewall: matches!(self.scene, Scene::Drill | Scene::Capture),
        };
        for at in 0..state.processes.len() {
            let others = state
                .processes
                .iter()
                .map(|it| it.id)
                .filter(|id| *id != state.processes[at].id);
            let record = Record {
                joiners: others.collect(),
                ..Record::default()
            };
            self.start(&mut state, at, record);
        }
        for at in 0..if self.scene == Scene::Clones {
            state.processes.len()
        } else {
            self.voters
        } {
            state = self.round(&state, at);
        }
        if self.has_learner && copies > 0 {
            state.processes[self.voters + copies].is_up = false;
        }
        // The cluster has gone on since the copies were made. In a capture without a learner, it has applied more than they will.
        if let Some(mut led) = self.elect(&state, 0) {
            let own = &mut led.processes[0];
            own.log = own
                .log
                .repeat(if self.scene == Scene::Capture && !self.has_learner {
                    20
                } else {
                    1
                });
            own.applied = own.log.len();
            state = self.replicate(&led, 0).expect("equal logs");
        }
        if let Scene::MoveDuring(operation, _) = self.scene {
            self.propose(&mut state.processes[0], operation.change());
        }
        if self.has_elected_copy {
            state = self.elect_copy(state);
        }
        state
    }

    fn successors(&mut self, state: &State) -> Result<Successors<State>, String> {
        let (mut out, all) = (Successors::default(), 0..state.processes.len());
        all.clone()
            .try_for_each(|at| self.check(at, &state.processes[at]))?;
        all.clone()
            .try_for_each(|at| self.check_agreement(state, at))?;
        if let Scene::MoveDuring(_, movers) = self.scene
            && state.is_move_due
        {
            out.automatic.extend(self.moves(state, movers));
            for ahead in self.with_one_ahead(state)? {
                out.automatic.extend(self.moves(&ahead, movers));
            }
        }
        let moves = out.automatic.len();
        for (kind, name) in STEPS {
            for at in all.clone() {
                let Some(next) = self.step(state, at, kind)?.filter(|it| it != state) else {
                    continue;
                };
                let steps = if out.automatic.len() == moves {
                    &mut out.automatic
                } else {
                    &mut out.faults
                };
                steps.push(((at, name), self.settle(next)));
                if !self.has_faults {
                    return Ok(out);
                }
            }
        }
        if matches!(self.scene, Scene::Drill | Scene::Capture) {
            let next = State {
                has_firewall: !state.has_firewall,
                ..state.clone()
            };
            out.faults
                .push(((0, "sees the firewall open or close"), next));
        }
        if self.has_learner && self.is_real_move() {
            out.faults.extend(self.moves(state, state.processes.len()));
        }
        for at in all.filter(|at| state.processes[*at].is_up) {
            self.faults(state, at, &mut out);
        }
        out.faults = out
            .faults
            .into_iter()
            .map(|(action, next)| (action, self.settle(next)))
            .collect();
        Ok(out)
    }

    fn end_faults(&mut self) {
        self.has_faults = false;
    }

    fn is_whole(&self, state: &State) -> bool {
        let is_removed = |id| {
            let listing = |it: &Process| &self.machines[it.machine].record().standing.listing;
            self.is_real_move()
                && state
                    .processes
                    .iter()
                    .any(|it| listing(it).removed.contains(&id))
        };
        state.processes.iter().enumerate().all(|(at, own)| {
            let standing = &self.machines[own.machine].record().standing;
            let is_listed = standing.agreed.is_empty()
                && standing.listing.places.get(&own.id) == Some(&urls(own.address));
            !self.is_protected(at) || is_removed(own.id) || (own.leader.is_some() && is_listed)
        })
    }

    fn describe(&self, state: &State) -> String {
        let line = |(at, own): (usize, &Process)| {
            let it = &self.machines[own.machine].record().standing;
            format!(
                "\nm{at} at {}: leader {:?}, applied {} of {}, {:?}, agreed {:?}, moves {:?}",
                own.address,
                own.leader,
                own.applied,
                own.log.len(),
                it.listing,
                it.agreed,
                it.moves
            )
        };
        state.processes.iter().enumerate().map(line).collect()
    }

    /// A move of all voters needs each of them, also one whose removal the others cannot know to be committed.
    fn must_heal(&self, state: &State) -> bool {
        let has_removed = |own: &Process, id| {
            let mut applied = own.log[..own.applied].iter().filter_map(|it| it.change);
            applied.any(|it| self.changes[it] == Change::Remove(id, None))
        };
        let voters = &state.processes[..self.voters];
        let is_removal_known = |removed: &Process| {
            !has_removed(removed, removed.id)
                || voters
                    .iter()
                    .any(|it| it.id != removed.id && has_removed(it, removed.id))
        };
        (voters.iter()).all(|it| is_removal_known(it) && !self.looks_like_drill(it, voters))
    }
}
