//! Founders with static flags, which start late and restart. The first is wiped at any moment, and no member remembers that it has run.
//!
//! Each message is a step of its own, which may come late or never. A candidate and a leader keep counting what a wiped founder has
//! sent. Elections after the first, writes and restarts count as faults, so that the logs stay finite.

use std::collections::HashMap;

use ferrite_lifecycle::answer::Answers;
use ferrite_lifecycle::flags::Flags;
use ferrite_lifecycle::founder::Care;
use ferrite_lifecycle::machine::{Beginning, Event, Machine, Settings};
use ferrite_lifecycle::observation::Observation;
use ferrite_lifecycle::record::Record;
use ferrite_lifecycle::start::Directory;
use ferrite_membership::{Cluster, ClusterId};
use ferrite_proto::raftpb::{HardState, Message, MessageType};
use ferrite_proto::{LogIndex, MemberId, Term};

use crate::member::{self, id_at, urls};
use crate::search::{Successors, System, require};

/// Most founders, and most campaigns of a search. A campaign has a number from 1.
const MOST: usize = 7;

/// The entries after the bootstrap. Each hexadecimal digit is the number of the campaign whose winner has appended one.
type Log = u32;

fn length(log: Log) -> u8 {
    (Log::BITS - log.leading_zeros()).div_ceil(4) as u8
}

fn prefix(log: Log, entries: u8) -> Log {
    log >> (4 * length(log).saturating_sub(entries))
}

fn contains(log: Log, other: Log) -> bool {
    prefix(log, length(other)) == other
}

/// What a founder states: its term, and the term and the number of the entries after the bootstrap.
type Stated = (u8, (u8, u8));

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
struct Founder {
    /// The campaign that it runs, or has won.
    campaign: u8,
    is_leader: bool,
    term: u8,
    /// The campaign of its vote in that term.
    vote: u8,
    log: Log,
    /// For each campaign: 1 if the candidate has its vote, or the number of entries that the leader counts for it.
    counted: [u8; MOST + 1],
    /// A position in [`Founders::processes`] if it is careful and runs.
    process: Option<u16>,
    /// The bit set of the careful founders to whose processes it has answered.
    has_answered: u8,
    is_wiped: bool,
    /// It is wiped, and no answer has shown it a leader since.
    is_blind: bool,
    /// The bit set of the campaigns that it has voted for in that state.
    blind_votes: u8,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct State {
    founders: [Founder; MOST],
    /// The term of each campaign. The first is that of the bootstrap.
    terms: [u8; MOST + 1],
    /// The bit set of the terms that have had a leader.
    led_terms: u16,
    committed: Log,
}

impl State {
    fn end(&self, log: Log) -> (u8, u8) {
        (self.terms[log as usize & 15], length(log))
    }

    fn stated(&self, at: usize) -> Stated {
        (self.founders[at].term, self.end(self.founders[at].log))
    }

    /// The founder forgets what it has counted as a candidate or a leader.
    fn step_down(&mut self, at: usize) {
        let campaign = std::mem::take(&mut self.founders[at].campaign);
        self.founders[at].is_leader = false;
        self.forget(campaign);
    }

    fn forget(&mut self, campaign: u8) {
        for it in self.founders.iter_mut().filter(|_| campaign > 0) {
            it.counted[campaign as usize] = 0;
            it.blind_votes &= !(1 << campaign);
        }
    }

    fn raise_term(&mut self, at: usize, term: u8) {
        if term > self.founders[at].term {
            self.step_down(at);
            (self.founders[at].term, self.founders[at].vote) = (term, 0);
        }
    }
}

/// What happens to a process. Each process calls itself the first member, and numbers the others in the order of their answers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Input {
    /// It bootstraps, after this answer.
    Bootstrap(Option<Stated>),
    /// It starts with the record that this process has stored, and a log with this end.
    Restart(u16, (u8, u8)),
    /// This process has a log with this end, and gets an answer from the member with this number.
    Answer(u16, (u8, u8), usize, Stated),
}

#[derive(Debug, Clone, Copy)]
pub struct Scenario {
    pub founders: usize,
    /// The first founders run the production code. The others obey every message, which allows more, and can be interchanged.
    pub careful: usize,
    /// The search leaves out a first election that has the vote of a wiped founder which has heard of no leader.
    pub has_assumption: bool,
}

struct Process {
    machine: Machine,
    /// What it has stored.
    record: Record,
    /// Answers can change what it may do.
    asks: bool,
    /// The first pass of its roll call has just ended.
    begins_again: bool,
}

pub struct Founders {
    scenario: Scenario,
    cluster: Cluster,
    has_faults: bool,
    processes: Vec<Process>,
    numbers: HashMap<Option<String>, u16>,
    transitions: HashMap<Input, u16>,
}

impl Founders {
    pub fn new(scenario: Scenario) -> Founders {
        Founders {
            scenario,
            cluster: Cluster::from_members(ClusterId(1), (0..scenario.founders).map(member::voter)),
            has_faults: true,
            processes: Vec::new(),
            numbers: HashMap::new(),
            transitions: HashMap::new(),
        }
    }

    fn log_end(&self, (term, entries): (u8, u8)) -> (Term, LogIndex) {
        let index = self.scenario.founders as u64 + u64::from(entries);
        (Term(term.into()), LogIndex(index))
    }

    fn observation(&self, number: usize, (term, end): Stated) -> Observation {
        let bootstrap = member::place(id_at(number), &self.cluster, self.log_end((1, 0)));
        Observation {
            term: Term(term.into()),
            log_end: self.log_end(end),
            is_untouched: end.1 == 0,
            ..member::observation(&bootstrap)
        }
    }

    fn answer(&self, number: usize, stated: Stated) -> Answers {
        let machine = Machine::new(Settings::default());
        let answer = member::statement(&machine, &self.observation(number, stated));
        [(urls(number).concat(), answer)].into()
    }

    fn execute(&self, input: Input) -> (Machine, Record) {
        let mut machine = Machine::new(Settings {
            join: None,
            ..member::joiner(0)
        });
        let (record, end, event) = match input {
            Input::Bootstrap(answer) => {
                let flags = Flags {
                    listed: self.cluster.clone(),
                    is_new: true,
                    auto_rejoin: false,
                    ..Flags::of_joiner("m0", &urls(0))
                };
                let answers = answer.map(|it| self.answer(1, it)).unwrap_or_default();
                machine.found_no_log(Directory::Empty, None);
                member::survey(&mut machine, &flags, Directory::Empty, answers);
                (Record::default(), (1, 0), Event::Tick)
            }
            Input::Restart(before, end) => (
                self.processes[before as usize].record.clone(),
                end,
                Event::Tick,
            ),
            Input::Answer(process, end, number, stated) => {
                let before = &self.processes[process as usize];
                machine.clone_from(&before.machine);
                let event = Event::Searched(self.answer(number, stated).into());
                (before.record.clone(), end, event)
            }
        };
        if matches!(event, Event::Tick) {
            let place = member::place(id_at(0), &self.cluster, self.log_end(end));
            machine.started(Beginning {
                is_new: matches!(input, Input::Bootstrap(_)),
                is_founder: true,
                ..member::restart(&place, record.clone())
            });
        }
        let stored = member::handle(&mut machine, event, &self.observation(0, (end.0, end)));
        (machine, stored.unwrap_or(record))
    }

    fn process_after(&mut self, input: Input) -> u16 {
        if let Some(known) = self.transitions.get(&input) {
            return *known;
        }
        let (machine, record) = self.execute(input);
        // Only the record, the gate and the roll call affect later steps. The roll call has no getter, and ends with a floor.
        let (text, gate) = (format!("{machine:?}"), machine.gate());
        let roll = text.split_once("roll: ").expect("a field of the machine").1;
        let roll = roll.split_once("outgrown_at: ").expect("its next field").0;
        let is_careful = !format!("{gate:?}").contains("care: None");
        let asks = is_careful && !matches!(record.care, Some(Care::Floor(_)));
        let begins_again = roll.contains("settled: {}, is_second_pass: true");
        let key = is_careful.then(|| format!("{:?}", (&record, gate, asks.then_some(roll))));
        let number = *self.numbers.entry(key).or_insert_with(|| {
            self.processes.push(Process {
                machine,
                record,
                asks,
                begins_again,
            });
            self.processes.len() as u16 - 1
        });
        *self.transitions.entry(input).or_insert(number)
    }

    fn asks(&self, own: &Founder) -> bool {
        (own.process).is_some_and(|it| self.processes[it as usize].asks)
    }

    /// Drops what no later step reads, and sorts the founders that can be interchanged.
    fn normalise(&mut self, state: &mut State) {
        let Scenario {
            founders, careful, ..
        } = self.scenario;
        for at in 0..careful {
            let (own, end) = (state.founders[at], state.stated(at).1);
            // A process whose care has ended does not differ from one that has restarted.
            if let Some(process) = own
                .process
                .filter(|_| own.log != 0 && self.may_lead(state, at))
            {
                state.founders[at].process = Some(self.process_after(Input::Restart(process, end)));
            }
        }
        let asking = (0..careful).filter(|at| self.asks(&state.founders[*at]));
        let asking = asking.fold(0, |set, at| set | 1 << at);
        (state.founders.iter_mut()).for_each(|it| it.has_answered &= asking);
        state.founders[careful..founders].sort_unstable();
    }

    fn runs(&self, state: &State, at: usize) -> bool {
        at >= self.scenario.careful || state.founders[at].process.is_some()
    }

    /// Whether a founder obeys a message of the campaign of `from`, which has a log with this end.
    fn admits(
        &self,
        state: &State,
        to: usize,
        kind: MessageType,
        from: usize,
        end: (u8, u8),
    ) -> bool {
        let (own, sender) = (&state.founders[to], &state.founders[from]);
        let Some(process) = own.process else {
            return self.runs(state, to);
        };
        let (log_term, index) = self.log_end(end);
        let message = Message {
            msg_type: kind as i32,
            from: MemberId(sender.campaign.into()),
            term: Term(sender.term.into()),
            log_term,
            index,
            ..Message::default()
        };
        let hard_state = HardState {
            term: Term(own.term.into()),
            vote: MemberId(own.vote.into()),
            ..HardState::default()
        };
        let gate = self.processes[process as usize].machine.gate();
        gate.admits_message(&message, || (hard_state, self.log_end(state.end(own.log))))
    }

    fn has_quorum(&self, state: &State, campaign: u8, count: u8) -> bool {
        let counted = (state.founders.iter()).filter(|it| it.counted[campaign as usize] >= count);
        counted.count() > self.scenario.founders / 2
    }

    fn may_lead(&self, state: &State, at: usize) -> bool {
        state.founders[at]
            .process
            .map_or(self.runs(state, at), |it| {
                let gate = self.processes[it as usize].machine.gate();
                gate.may_lead(self.log_end(state.stated(at).1))
            })
    }

    fn campaign(&self, state: &State, at: usize, term: u8) -> Option<State> {
        let campaign = state.terms.iter().position(|it| *it == 0);
        let (campaign, mut next) = (campaign.filter(|_| self.may_lead(state, at))?, *state);
        next.terms[campaign] = term;
        next.raise_term(at, term);
        let own = &mut next.founders[at];
        (own.campaign, own.vote, own.counted[campaign]) = (campaign as u8, campaign as u8, 1);
        own.blind_votes |= u8::from(own.is_blind && own.log == 0) << campaign;
        Some(next)
    }

    /// The request for a vote reaches `to`. A leader's request is a delayed one.
    fn vote(&self, state: &State, at: usize, to: usize) -> Result<Option<State>, String> {
        let (own, mut next) = (state.founders[at], *state);
        let mut log = own.log;
        while log & 15 == Log::from(own.campaign) {
            log >>= 4;
        }
        let (campaign, end) = (own.campaign, state.end(log));
        if own.term < state.founders[to].term
            || !self.admits(state, to, MessageType::MsgVote, at, end)
        {
            return Ok(None);
        }
        next.raise_term(to, own.term);
        let voter = &mut next.founders[to];
        if voter.vote != 0 || state.end(voter.log) > end {
            return Ok(Some(next));
        }
        let is_assumed_away = self.scenario.has_assumption && voter.is_blind && log == 0;
        voter.vote = campaign;
        if own.is_leader {
            return Ok((!is_assumed_away).then_some(next));
        }
        voter.counted[campaign as usize] = 1;
        voter.blind_votes |= u8::from(is_assumed_away) << campaign;
        if !self.has_quorum(&next, campaign, 1) {
            return Ok(Some(next));
        }
        let has_blind_vote = (next.founders.iter()).any(|it| it.blind_votes & 1 << campaign != 0);
        if has_blind_vote && self.scenario.has_assumption {
            return Ok(None);
        }
        let is_first = state.led_terms & 1 << own.term == 0;
        require(is_first, at, "is the second leader of a term")?;
        next.led_terms |= 1 << own.term;
        // A delayed vote can elect a leader after that of a later term.
        let is_outdated = own.term < state.end(state.committed).0;
        let is_complete = is_outdated || contains(own.log, state.committed);
        require(is_complete, at, "is a leader without a committed entry")?;
        next.forget(campaign);
        next.founders[at].is_leader = true;
        Ok(Some(Self::append(next, at)))
    }

    fn append(mut state: State, at: usize) -> State {
        let own = &mut state.founders[at];
        own.log = own.log << 4 | Log::from(own.campaign);
        own.counted[own.campaign as usize] = length(own.log);
        state
    }

    /// The leader's log reaches `to`, and the acknowledgement returns.
    fn replicate(&self, state: &State, at: usize, to: usize) -> Result<Option<State>, String> {
        let (own, mut next) = (state.founders[at], *state);
        if own.term < state.founders[to].term
            || !self.admits(state, to, MessageType::MsgApp, at, (0, 0))
        {
            return Ok(None);
        }
        next.raise_term(to, own.term);
        next.step_down(to);
        next.founders[to].log = own.log;
        next.founders[to].counted[own.campaign as usize] = length(own.log);
        for entries in 1..=length(own.log) {
            let log = prefix(own.log, entries);
            if log & 15 == Log::from(own.campaign)
                && self.has_quorum(&next, own.campaign, entries)
                && !contains(next.committed, log)
            {
                require(
                    contains(log, next.committed),
                    at,
                    "overwrites a committed entry",
                )?;
                next.committed = log;
            }
        }
        Ok(Some(next))
    }

    /// Starts a founder. With an empty data directory, it may have the answer of another one.
    fn start(&mut self, state: &State, at: usize, answer: Option<usize>) -> State {
        let (own, mut next) = (state.founders[at], *state);
        let input = match own.process {
            Some(before) => Input::Restart(before, state.end(own.log)),
            None if own.log != 0 => {
                let first = self.process_after(Input::Bootstrap(None));
                Input::Restart(first, state.end(own.log))
            }
            None => Input::Bootstrap(answer.map(|it| state.stated(it))),
        };
        next.step_down(at);
        next.founders[at].process = Some(self.process_after(input));
        next.founders[at].is_blind &= answer.is_none_or(|it| state.founders[it].log == 0);
        (next.founders.iter_mut()).for_each(|it| it.has_answered &= !(1 << at));
        next
    }

    /// A round of a careful founder ends with one answer.
    fn ask(&mut self, state: &State, at: usize, other: usize) -> State {
        let (own, mut next) = (state.founders[at], *state);
        let has_answered = |it: &Founder| it.has_answered & 1 << at != 0;
        let number = match has_answered(&state.founders[other]) {
            true => 1,
            false => 1 + state.founders.iter().filter(|it| has_answered(it)).count(),
        };
        let (process, end) = (own.process.expect("a process"), state.end(own.log));
        let process = self.process_after(Input::Answer(process, end, number, state.stated(other)));
        next.founders[at].process = Some(process);
        next.founders[at].is_blind &= state.founders[other].log == 0;
        next.founders[other].has_answered |= 1 << at;
        if self.processes[process as usize].begins_again {
            (next.founders.iter_mut()).for_each(|it| it.has_answered &= !(1 << at));
        }
        // Raft ends a campaign that the gate forbids.
        if !self.may_lead(&next, at) {
            next.step_down(at);
        }
        next
    }

    /// All founders run, and no further message is lost. They must elect a leader, which commits an entry on all of them.
    fn check_end(&mut self, state: &State) -> Result<(), String> {
        let (all, mut state) = (0..self.scenario.founders, *state);
        for at in all.clone() {
            if state.founders[at].process.is_none() {
                state = self.start(&state, at, None);
            }
        }
        for at in [all.clone(), all.clone()].into_iter().flatten() {
            for other in all.clone().filter(|it| *it != at) {
                if self.asks(&state.founders[at]) {
                    state = self.ask(&state, at, other);
                }
            }
        }
        let rank = |at: usize| (state.stated(at).1, self.may_lead(&state, at), at);
        let (end, _, at) = all.clone().map(rank).max().expect("founders");
        let is_kept = contains(state.founders[at].log, state.committed);
        require(
            is_kept,
            at,
            "has the newest log, which lacks a committed entry",
        )?;
        let highest = state.founders.iter().map(|it| it.term).max().unwrap_or(0);
        // A founder cannot know that the source of its floor is wiped. It needs a later leader, or an operator.
        let is_excused = |state: &State, at: usize| {
            let process = state.founders[at].process;
            let care = process.and_then(|it| self.processes[it as usize].record.care);
            matches!(care, Some(Care::Floor(floor)) if floor.log_end > self.log_end(end) || floor.term.0 > highest.into())
        };
        // No election begins beside a leader, unless a founder tells it of a later term.
        for leader in all.clone().filter(|it| state.founders[*it].is_leader) {
            let term = state.founders[leader].term;
            let hears = |to: &usize| self.admits(&state, *to, MessageType::MsgApp, leader, end);
            let is_deposed = (all.clone().filter(hears)).any(|it| state.founders[it].term > term);
            for to in all.clone().filter(|it| !is_deposed && !hears(it)) {
                require(is_excused(&state, to), to, "never follows the leader")?;
            }
        }
        let term = highest + 1;
        let Some(mut state) = self.campaign(&state, at, term) else {
            return require(is_excused(&state, at), at, "never campaigns");
        };
        for to in all.filter(|it| *it != at) {
            let votes = self.admits(&state, to, MessageType::MsgVote, at, end);
            (state.founders[to].term, state.founders[to].vote) = (term, state.founders[at].vote);
            let follows = self.admits(&state, to, MessageType::MsgApp, at, end);
            let takes_part = (follows && votes) || is_excused(&state, to);
            require(takes_part, to, "stays out although all founders run")?;
        }
        Ok(())
    }

    /// The steps that one founder takes by itself, or suffers.
    fn act(&mut self, state: &State, at: usize, out: &mut Successors<State>) {
        let own = state.founders[at];
        if at == 0 && !own.is_wiped && own.term > 1 {
            let mut next = *state;
            next.step_down(at);
            let old = next.founders[at];
            next.founders[at] = Founder {
                term: 1,
                counted: old.counted,
                has_answered: old.has_answered,
                is_wiped: true,
                is_blind: true,
                ..Founder::default()
            };
            out.automatic.push(((at, "is wiped"), next));
        }
        if !self.runs(state, at) {
            out.automatic
                .push(((at, "starts"), self.start(state, at, None)));
            // The start takes no more from an answer than whether it shows a leader.
            if let Some(led) = state.founders.iter().position(|it| it.log != 0) {
                let next = self.start(state, at, Some(led));
                out.automatic.push(((at, "starts late"), next));
            }
        }
        if state.terms[1] == 0 {
            let next = self.campaign(state, at, 2);
            out.automatic
                .extend(next.map(|it| ((at, "campaigns first"), it)));
        } else if self.has_faults {
            // A refusal may have told it of any term.
            for term in own.term..=state.terms.iter().copied().max().unwrap_or(0) {
                let next = self.campaign(state, at, term + 1);
                out.faults.extend(next.map(|it| ((at, "campaigns"), it)));
            }
            if own.is_leader {
                out.faults
                    .push(((at, "appends a write"), Self::append(*state, at)));
            }
            if own.process.is_some() {
                out.faults
                    .push(((at, "restarts"), self.start(state, at, None)));
            }
        }
    }
}

impl System for Founders {
    type State = State;

    fn first_state(&mut self) -> State {
        let mut state = State {
            founders: Default::default(),
            terms: Default::default(),
            led_terms: 0,
            committed: 0,
        };
        state.terms[0] = 1;
        (state.founders[..self.scenario.founders].iter_mut()).for_each(|it| it.term = 1);
        state
    }

    fn successors(&mut self, state: &State) -> Result<Successors<State>, String> {
        self.check_end(state)?;
        let (mut out, all) = (Successors::default(), 0..self.scenario.founders);
        for at in all.clone() {
            self.act(state, at, &mut out);
            let own = state.founders[at];
            for to in all.clone().filter(|it| *it != at) {
                let other = state.founders[to];
                // Only a careful founder can tell a delayed request for its vote from a lost one.
                if own.campaign != 0 && (!own.is_leader || other.process.is_some()) {
                    let next = self.vote(state, at, to)?;
                    out.automatic
                        .extend(next.map(|it| ((to, "is asked for its vote"), it)));
                }
                if own.is_leader {
                    let next = self.replicate(state, at, to)?;
                    out.automatic.extend(next.map(|it| ((to, "follows"), it)));
                }
                if self.asks(&own) && self.runs(state, to) {
                    out.automatic
                        .push(((at, "gets an answer"), self.ask(state, at, to)));
                }
            }
        }
        out.automatic.retain(|(_, next)| next != state);
        for (_, next) in out.automatic.iter_mut().chain(&mut out.faults) {
            self.normalise(next);
        }
        Ok(out)
    }

    fn end_faults(&mut self) {
        self.has_faults = false;
    }

    /// [`Founders::check_end`] takes the place of the search for a whole state.
    fn is_whole(&self, _: &State) -> bool {
        true
    }

    fn must_heal(&self, _: &State) -> bool {
        false
    }
}
