//! The state of a whole cluster, and the step that takes the next input from one of its queues.

use std::time::Instant;

use ferrite_membership::{Cluster as Membership, parse_initial_cluster};
use ferrite_node::stage::raft::{Input, RaftStage};
use ferrite_proto::MemberId;
use ferrite_sim::member::{initial_cluster, name};
use ferrite_sim::plan::Plan;
use ferrite_sim::prng::Prng;

use crate::Model;
use crate::checks::Record;
use crate::consensus::Consensus;
use crate::item::{Item, MEMBERS_MAX, Outcome, Stage, Tables};
use crate::machine::Setup;
use crate::machines::Machines;
use crate::table::{Id, Map, Table};

/// A queue, and the position of its member.
pub type Queue = (Stage, u8);

#[derive(Clone, Copy, Default, Hash)]
pub struct Process {
    raft: Id,
    machine: Id,
    /// The requests whose clients wait here.
    pub waiting: u8,
    /// Another member has told it of its removal.
    is_refused: bool,
    pub is_stopped: bool,
}

#[derive(Clone, Default, Hash)]
pub struct State {
    pub members: [Process; MEMBERS_MAX],
    /// Sorted by queue, then by age.
    queued: Vec<(Queue, Id)>,
    /// The queues that are delayed, sorted.
    pub held: Vec<Queue>,
    record: Id,
}

impl State {
    /// The queue that runs next, unless it is delayed.
    pub fn next_queue(&self) -> Option<Queue> {
        let mut queues = self.queued.iter().map(|(queue, _)| *queue);
        queues.find(|queue| !self.held.contains(queue))
    }

    pub fn first_of(&self, queue: Queue) -> Option<Id> {
        (self.queued.iter()).find_map(|(of, item)| (*of == queue).then_some(*item))
    }

    pub fn push(&mut self, queue: Queue, item: Id) {
        let at = self.queued.partition_point(|(of, _)| *of <= queue);
        self.queued.insert(at, (queue, item));
    }

    fn pop(&mut self, queue: Queue) -> Option<Id> {
        let at = self.queued.iter().position(|(of, _)| *of == queue)?;
        Some(self.queued.remove(at).1)
    }

    pub fn hold(&mut self, queue: Queue) {
        let at = self.held.partition_point(|other| *other < queue);
        self.held.insert(at, queue);
    }

    /// Ends the process of a member. What it has sent may still arrive.
    fn kill(&mut self, at: usize) {
        self.clear(|(stage, of)| usize::from(of) == at && !matches!(stage, Stage::Link(_)));
        self.members[at].waiting = 0;
    }

    /// Ends a member for good.
    pub fn end(&mut self, at: usize) {
        self.kill(at);
        self.members[at].is_stopped = true;
    }

    /// Empties these queues, and ends their delays.
    pub fn clear(&mut self, is_chosen: impl Fn(Queue) -> bool) {
        self.queued.retain(|(queue, _)| !is_chosen(*queue));
        self.held.retain(|queue| !is_chosen(*queue));
    }
}

/// Everything that is known about the stages of one model.
pub struct Cluster {
    pub tables: Tables,
    pub consensus: Consensus,
    pub machines: Machines,
    records: Table<Record>,
    /// By record and facts.
    next_records: Map<(Id, Id), Id>,
    /// The raft stage that a start builds, by the state of the machine.
    started: Map<Id, Id>,
    batches: Map<Vec<Id>, Id>,
}

fn membership(members: usize) -> Membership {
    let pairs = parse_initial_cluster(&initial_cluster(members)).expect("valid flags");
    Membership::from_initial_cluster("simulated", &pairs).expect("a cluster")
}

impl Cluster {
    /// Starts the members. Returns their state before the first election.
    pub fn new(model: &Model) -> Result<(Cluster, State), String> {
        let cluster = Membership {
            id: membership(model.voters).id,
            ..membership(model.voters + model.newcomers)
        };
        let id_of = |position| {
            cluster
                .member_by_name(&name(position))
                .expect("a member")
                .id
        };
        let ids: Vec<MemberId> = (0..cluster.members.len()).map(id_of).collect();
        let plan = Plan {
            pre_vote: model.pre_vote,
            snapshot_count: if model.commits { 1 } else { u64::MAX },
            catchup_entries: 0,
            batch_bytes: 1 << 20,
            cache_bytes: 1 << 20,
            segment_bytes: 16 << 10,
            quota_bytes: None,
            ..Plan::draw(&mut Prng::new(1))
        };
        let mut this = Cluster {
            tables: Tables::default(),
            consensus: Consensus::new(ids.clone()),
            machines: Machines::new(Setup {
                plan,
                cluster,
                ids,
                initial_members: model.voters,
                commits: model.commits,
                now: Instant::now(),
            }),
            records: Table::default(),
            next_records: Map::default(),
            started: Map::default(),
            batches: Map::default(),
        };
        let mut state = State {
            record: this.records.insert(Record::default()),
            ..State::default()
        };
        for at in 0..this.size() {
            state.members[at].machine = this.machines.first_state(at)?;
            state.members[at].is_stopped = model.absent == Some(at);
            this.begin_run(&mut state, at)?;
        }
        Ok((this, state))
    }

    pub fn size(&self) -> usize {
        self.machines.setup.ids.len()
    }

    pub fn id(&self, at: usize) -> MemberId {
        self.machines.setup.ids[at]
    }

    pub fn raft(&self, state: &State, at: usize) -> &RaftStage<u64> {
        self.consensus.states.get(state.members[at].raft)
    }

    pub fn record(&self, state: &State) -> &Record {
        self.records.get(state.record)
    }

    pub fn applied(&self, state: &State, at: usize) -> ferrite_proto::LogIndex {
        self.machines.summary(state.members[at].machine).applied
    }

    pub fn knows_as_removed(&self, state: &State, at: usize, other: usize) -> bool {
        let summary = self.machines.summary(state.members[at].machine);
        summary.removed.contains(&self.id(other))
    }

    /// Whether a member knows of its own removal. Its process ends when the voters have confirmed that.
    pub fn is_leaving(&self, state: &State, at: usize) -> bool {
        state.members[at].is_refused || self.knows_as_removed(state, at, at)
    }

    /// Queues an input for a raft stage.
    pub fn tell(&mut self, state: &mut State, at: usize, item: Item) {
        state.push((Stage::Raft, at as u8), self.tables.items.insert(item));
    }

    fn begin_run(&mut self, state: &mut State, at: usize) -> Result<(), String> {
        let machine = state.members[at].machine;
        if !self.started.contains_key(&machine) {
            let stage = self.machines.raft_at_start(&self.tables, at, machine)?;
            self.started.insert(machine, self.consensus.insert(stage));
        }
        state.members[at].raft = self.started[&machine];
        self.tell(state, at, Item::Batch(Vec::new()));
        Ok(())
    }

    /// A power failure, and the next start. What the member has sent may still arrive.
    pub fn restart(&mut self, state: &mut State, at: usize) -> Result<(), String> {
        state.kill(at);
        let restart = self.tables.items.insert(Item::Restart);
        self.run_machine(state, at, restart)?;
        self.begin_run(state, at)
    }

    /// Runs all queues that are not delayed, until they are empty.
    pub fn settle(&mut self, state: &mut State) -> Result<(), String> {
        while let Some(queue) = state.next_queue() {
            self.run(state, queue)?;
        }
        Ok(())
    }

    /// Handles the next input in a queue.
    pub fn run(&mut self, state: &mut State, queue: Queue) -> Result<(), String> {
        let (at, item) = (usize::from(queue.1), state.pop(queue).expect("an input"));
        match queue.0 {
            Stage::Raft => {
                let input = self.batch(state, queue, item);
                let Process { raft, waiting, .. } = state.members[at];
                let outcome = (self.consensus).step(&mut self.tables, raft, input, waiting)?;
                state.members[at].raft = outcome.next;
                self.execute(state, at, &outcome)?;
            }
            Stage::Synced => state.push((Stage::Raft, queue.1), item),
            Stage::Log | Stage::Apply | Stage::Commit => _ = self.run_machine(state, at, item)?,
            Stage::Link(to) => {
                if self.admits(state, to.into(), at) {
                    state.push((Stage::Raft, to), item);
                }
            }
            Stage::Transfer(to) => {
                let ok = self.admits(state, to.into(), at)
                    && self.run_machine(state, to.into(), item)?;
                self.end_transfer(state, at, to, ok);
            }
        }
        Ok(())
    }

    pub fn end_transfer(&mut self, state: &mut State, from: usize, to: u8, ok: bool) {
        let id = self.id(to.into());
        self.tell(state, from, Item::Raft(Input::SnapshotSent { id, ok }));
    }

    /// The transport refuses a removed member, which learns of its removal that way.
    fn admits(&self, state: &mut State, to: usize, from: usize) -> bool {
        let is_running = !state.members[to].is_stopped;
        let is_refused = is_running && self.knows_as_removed(state, to, from);
        state.members[from].is_refused |= is_refused;
        is_running && !is_refused
    }

    /// Takes the rest of a queue, and returns it with `first` as one input.
    fn batch(&mut self, state: &mut State, queue: Queue, first: Id) -> Id {
        if state.first_of(queue).is_none() {
            return first;
        }
        let rest = std::iter::from_fn(|| state.pop(queue));
        let items: Vec<Id> = std::iter::once(first).chain(rest).collect();
        let table = &mut self.tables.items;
        *(self.batches.entry(items)).or_insert_with_key(|items| {
            let is_input = |id: &&Id| !matches!(table.get(**id), Item::Batch(_));
            let inputs = items.iter().filter(is_input).copied().collect();
            table.insert(Item::Batch(inputs))
        })
    }

    /// Returns whether the input has caused any output.
    fn run_machine(&mut self, state: &mut State, at: usize, item: Id) -> Result<bool, String> {
        let machine = state.members[at].machine;
        let outcome = self.machines.step(&mut self.tables, at, machine, item)?;
        state.members[at].machine = outcome.next;
        state.members[at].waiting &= !outcome.answered;
        self.execute(state, at, &outcome)?;
        Ok(!outcome.outputs.is_empty())
    }

    fn execute(&mut self, state: &mut State, at: usize, outcome: &Outcome) -> Result<(), String> {
        if let Some(facts) = outcome.facts {
            state.record = self.check(state.record, facts)?;
        }
        for &(stage, item) in &outcome.outputs {
            match (stage, self.tables.items.get(item)) {
                (Stage::Transfer(_), Item::Send(_)) => _ = self.run_machine(state, at, item)?,
                _ => state.push((stage, at as u8), item),
            }
        }
        Ok(())
    }

    fn check(&mut self, record: Id, facts: Id) -> Result<Id, String> {
        if let Some(known) = self.next_records.get(&(record, facts)) {
            return Ok(*known);
        }
        let mut next = self.records.get(record).clone();
        (self.tables.facts.get(facts).iter()).try_for_each(|fact| next.add(fact))?;
        let next = self.records.insert(next);
        self.next_records.insert((record, facts), next);
        Ok(next)
    }
}
