//! Runs the production raft stage. Each of its states is kept once, and each step from it is computed once.

use std::rc::Rc;

use ferrite_node::stage::raft::{Effects, Input, RaftStage};
use ferrite_proto::raftpb::{Message, MessageType};
use ferrite_proto::{LogIndex, MemberId};

use crate::checks::Fact;
use crate::item::{Item, Outcome, Stage, Tables, request_bit};
use crate::table::{Id, Map, Table};

pub struct Consensus {
    ids: Vec<MemberId>,
    pub states: Table<RaftStage<u64>>,
    /// By state, input and the requests whose clients wait.
    steps: Map<(Id, Id, u8), Rc<Outcome>>,
}

/// One step in progress.
struct Step<'a> {
    ids: &'a [MemberId],
    stage: RaftStage<u64>,
    waiting: u8,
    outputs: Vec<(Stage, Item)>,
    facts: Vec<Fact>,
}

impl Consensus {
    pub fn new(ids: Vec<MemberId>) -> Self {
        Consensus {
            ids,
            states: Table::default(),
            steps: Map::default(),
        }
    }

    /// Adds a state. Its election timer is stopped, because the search decides when a timeout ends.
    pub fn insert(&mut self, mut stage: RaftStage<u64>) -> Id {
        stage.core_mut().set_election_timeout(usize::MAX / 2);
        self.states.insert(stage)
    }

    pub fn step(
        &mut self,
        tables: &mut Tables,
        state: Id,
        input: Id,
        waiting: u8,
    ) -> Result<Rc<Outcome>, String> {
        if let Some(known) = self.steps.get(&(state, input, waiting)) {
            return Ok(Rc::clone(known));
        }
        let mut step = Step {
            ids: &self.ids,
            stage: self.states.get(state).clone(),
            waiting,
            outputs: Vec::new(),
            facts: Vec::new(),
        };
        let items = match tables.items.get(input) {
            Item::Batch(items) => items.clone(),
            _ => vec![input],
        };
        step.run(items.into_iter().map(|id| tables.items.get(id).clone()))?;
        let Step {
            stage,
            outputs,
            facts,
            ..
        } = step;
        let outcome = Rc::new(tables.outcome(self.insert(stage), outputs, facts));
        (self.steps).insert((state, input, waiting), Rc::clone(&outcome));
        Ok(outcome)
    }
}

impl Step<'_> {
    fn run(&mut self, items: impl Iterator<Item = Item>) -> Result<(), String> {
        let mut inputs = Vec::new();
        for item in items {
            if let Item::Raft(input) = item {
                inputs.push(input);
                continue;
            }
            self.handle(std::mem::take(&mut inputs))?;
            let core = self.stage.core_mut();
            match item {
                Item::Timeout if core.is_leader() => {
                    core.set_campaign_allowed(false);
                    core.set_campaign_allowed(true);
                }
                Item::Timeout => core.campaign(),
                _ => core.forget_leader(),
            }
        }
        self.handle(inputs)
    }

    fn handle(&mut self, inputs: Vec<Input<u64>>) -> Result<(), String> {
        let before = self.stage.core().basic_status();
        let led = self
            .stage
            .leadership()
            .is_leader
            .then_some(before.hard_state.term);
        let waiting = self.waiting;
        let effects = (self.stage).step_for_clients(inputs, |id| waiting & request_bit(id) != 0);
        self.execute(effects)?;
        let core = self.stage.core();
        let terms = |from: LogIndex, to: LogIndex| {
            let indexes = (from.0..=to.0).map(LogIndex);
            indexes.filter_map(|index| Some((index, core.entry_term(index).ok()?)))
        };
        let (seen_in, commit) = (core.term(), core.basic_status().hard_state.commit);
        if core.is_leader() && led != Some(seen_in) {
            let log = terms(LogIndex(1), core.last_index()).collect();
            self.facts.push(Fact::Elected(seen_in, log));
        }
        for (index, term) in terms(before.hard_state.commit + 1, commit) {
            self.facts.push(Fact::Committed {
                index,
                term,
                seen_in,
            });
        }
        let counted = core.config().conf_state();
        self.facts.push(Fact::Counts(core.config_index(), counted));
        Ok(())
    }

    fn execute(&mut self, effects: Effects<u64>) -> Result<(), String> {
        if let Some(fault) = effects.log_fault {
            return Err(format!(
                "a member with a sound disk has a log fault: {fault}"
            ));
        }
        // A removed member may still send. Every other reason is about this member's own state.
        let mut refusals = effects.rejected_messages.into_iter();
        if let Some(reason) = refusals.find(|reason| !reason.starts_with("Msg")) {
            return Err(reason);
        }
        for (index, reads) in effects.reads_ready {
            if let Some(applied) = reads.into_iter().find(|applied| *applied > index.0) {
                return Err(format!(
                    "a read gets index {index}, and {applied} was applied before it began"
                ));
            }
        }
        for message in effects.send {
            let own = self.stage.core().id();
            if message.msg_type() == MessageType::MsgReadIndex && message.from == own {
                let context = message.entries[0].data.to_vec();
                self.facts.push(Fact::AskedForRead(own, context));
            }
            self.outputs.extend(route(self.ids, message));
        }
        for job in effects.persist {
            let entries = job.entries.iter();
            (self.facts)
                .extend(entries.map(|it| Fact::Logged(it.index, it.term, it.data.to_vec())));
            self.outputs.push((Stage::Log, Item::Persist(job)));
        }
        let jobs = effects.apply.into_iter().map(Item::Apply);
        self.outputs.extend(jobs.map(|job| (Stage::Apply, job)));
        let lost = effects.lost.into_iter().map(Input::Propose);
        (self.outputs).extend(lost.map(|input| (Stage::Raft, Item::Raft(input))));
        Ok(())
    }
}

/// The queue of a message. A member that is listed and has no machine gets nothing.
pub fn route(ids: &[MemberId], message: Message) -> Option<(Stage, Item)> {
    let to = ids.iter().position(|id| *id == message.to)? as u8;
    Some(match message.msg_type() {
        MessageType::MsgSnap => (Stage::Transfer(to), Item::Send(message)),
        _ => (Stage::Link(to), Item::Raft(Input::Peer(message))),
    })
}
