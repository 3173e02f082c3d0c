//! The peer ports of the simulated members. They answer the questions of the production code for starts and rejoins, from nothing but
//! the state of the member that is asked.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use ferrite_lifecycle::answer::{Answer, Answers, Request};
use ferrite_lifecycle::history::Verdict;
use ferrite_lifecycle::join::departure;
use ferrite_lifecycle::join::search::{Scope, Search};
use ferrite_lifecycle::rejoin::{Link, Refusal, Step, is_under_way};
use ferrite_lifecycle::succession::real_urls;
use ferrite_membership::Cluster;
use ferrite_node::lifecycle::join::round::{self, Round};
use ferrite_node::lifecycle::observation::Observation;
use ferrite_node::lifecycle::questions::Denial;
use ferrite_node::lifecycle::start::Members;
use ferrite_node::stage::raft::Input;
use ferrite_proto::etcdserverpb::AlarmType;
use ferrite_proto::{LogIndex, MemberId};

use crate::member::{Member, Running, TICK_US, peer_url};

impl Running {
    /// The applied membership.
    pub(crate) fn cluster(&self) -> &Cluster {
        self.stages.apply.applier().cluster()
    }

    /// How this member judges a request of `sender`.
    pub(crate) fn judge(&self, sender: &Running) -> Verdict {
        let (own, other) = (
            self.history.own().identity(),
            sender.history.own().identity(),
        );
        let leads = sender.stages.raft.leadership().is_leader;
        let introduction = sender
            .history
            .introduction(sender.cluster(), leads, own.member_id);
        match own.cluster_id == other.cluster_id {
            true => self
                .history
                .judge(self.cluster(), other.member_id, introduction),
            false => Verdict::Refuse,
        }
    }
}

impl Member {
    /// Whether the transports of two members exchange messages. One that does not know the other answers where it is called from.
    pub(crate) fn is_routed_with(&self, other: &Member) -> bool {
        let leads_to = |from: &Member, to: &Member| {
            let listed = from
                .running
                .as_ref()
                .and_then(|it| it.cluster().member(to.id));
            listed.is_none_or(|it| {
                *from
                    .config
                    .presence
                    .join
                    .lock()
                    .routes
                    .get(&to.id)
                    .unwrap_or(&real_urls(it))
                    == to.config.peer_urls
            })
        };
        self.config.join.is_none()
            || (other.running.is_some() && leads_to(self, other) && leads_to(other, self))
    }
}

/// The network at one moment, as one member sees it.
pub(crate) struct PeerPorts<'a> {
    members: &'a [Member],
    from: usize,
    /// The time, for members with `--join`.
    pub(crate) tick: u64,
    reaches: &'a dyn Fn(usize, usize) -> bool,
    proposals: RefCell<Vec<(usize, Input<u64>)>>,
}

impl<'a> PeerPorts<'a> {
    pub(crate) fn new(
        members: &'a [Member],
        from: usize,
        reaches: &'a dyn Fn(usize, usize) -> bool,
    ) -> Self {
        PeerPorts {
            members,
            from,
            tick: 0,
            reaches,
            proposals: RefCell::default(),
        }
    }

    /// The changes that members have decided on, each for the raft stage of that member.
    pub(crate) fn into_proposals(self) -> Vec<(usize, Input<u64>)> {
        self.proposals.into_inner()
    }

    fn find(&self, from: usize, url: &str) -> Option<usize> {
        (0..self.members.len())
            .find(|to| self.members[*to].config.peer_urls == [url] && (self.reaches)(from, *to))
    }

    pub(crate) fn observe(&self, at: usize) -> Option<Observation> {
        let running = self.members[at].running.as_ref()?;
        let (applier, seen) = (
            running.stages.apply.applier(),
            running.stages.raft.leadership(),
        );
        let is_linked = |(to, other): &(usize, &Member)| {
            let is_admitted =
                (other.running.as_ref()).is_some_and(|it| running.judge(it) == Verdict::Admit);
            *to == at
                || ((self.reaches)(at, *to)
                    && is_admitted
                    && self.members[at].is_routed_with(other)
                    && running.cluster().member(other.id).is_some())
        };
        let linked = self.members.iter().enumerate().filter(is_linked);
        Some(Observation {
            own: Arc::clone(running.history.own()),
            applied: applier.progress(),
            cluster: Arc::new(applier.cluster().clone()),
            leader: seen.leader,
            term: seen.term,
            last_index: seen.last_index,
            last_term: seen.last_term,
            matched: (running.stages.raft.core().progress())
                .map(|(id, it)| (id, it.matched))
                .collect(),
            links: linked.map(|(_, other)| (other.id, Link::Stable)).collect(),
            is_corrupt: !applier.alarms().list(AlarmType::Corrupt).is_empty(),
        })
    }

    fn ask_from(&self, from: usize, urls: &[String]) -> Answers {
        let answer = |url: &String| {
            let at = self.find(from, url)?;
            let member = &self.members[at];
            match self.observe(at) {
                Some(seen) => Some(Answer::Running(Box::new(seen.statement(&member.config)))),
                None => member
                    .config
                    .presence
                    .starting()
                    .filter(|_| member.is_starting)
                    .map(Answer::Starting),
            }
        };
        let silent = || Answer::Silent("no connection".into());
        urls.iter()
            .map(|url| (url.clone(), answer(url).unwrap_or_else(silent)))
            .collect()
    }

    /// Has the member `at` take one step. Returns whether none is left.
    fn step(&self, at: usize, request: Option<&Request>, goal: LogIndex) -> Result<bool, Refusal> {
        let seen = self.observe(at).ok_or(Refusal::NotLeader)?;
        let step = seen.decide(
            &self.ask_from(at, &seen.urls_to_ask(request)),
            request,
            goal,
        )?;
        Ok(self.execute(at, &seen, &step))
    }

    /// Returns whether no step is left.
    fn execute(&self, at: usize, seen: &Observation, step: &Step) -> bool {
        if let (Step::Propose(change), Some(running)) = (step, &self.members[at].running) {
            self.proposals
                .borrow_mut()
                .push((at, seen.proposal(running.ids.next(), change)));
        }
        *step == Step::Done
    }

    fn goal(&self, at: usize) -> LogIndex {
        self.members[at]
            .running
            .as_ref()
            .map_or(LogIndex::ZERO, |it| it.rejoin_goal.get())
    }

    /// One round of a member with `--join`. Returns whether it has learned of its removal.
    pub(crate) fn run_round(&self) -> bool {
        let (member, Some(seen)) = (&self.members[self.from], self.observe(self.from)) else {
            return false;
        };
        // This clock runs fast, so that members are taken for dead which are not.
        let has_work = round::begin(
            &member.config,
            &seen,
            Duration::from_micros(self.tick * TICK_US * 5),
        );
        if !has_work && !self.tick.is_multiple_of(4) {
            return false;
        }
        let answers = self.search(round::search(&member.config, &seen));
        let round = Round::new(&member.config, seen, answers, self.goal(self.from));
        round.remember();
        let _waits = round.store(&member.faulty_disk);
        let _waits = round
            .advance()
            .map(|step| self.execute(self.from, &round.seen, &step));
        round.is_removed()
    }

    fn ask_connected(&self, at: usize, request: Option<&Request>) -> Result<Round, Refusal> {
        let (config, seen) = (
            &self.members[at].config,
            self.observe(at).ok_or(Refusal::NotLeader)?,
        );
        let answers = self.ask_from(at, &round::urls_to_ask(config, &seen, request));
        Ok(Round::new(config, seen, answers, self.goal(at)))
    }

    /// Has a leader take one step for a member that leaves.
    pub(crate) fn leave(&self, id: MemberId) {
        let Ok(round) = self.ask_connected(self.from, None) else {
            return;
        };
        match round.leave(id) {
            Ok(departure::Step::Propose(change)) => {
                self.execute(self.from, &round.seen, &Step::Propose(change));
            }
            Ok(departure::Step::HandOver(to)) => self
                .proposals
                .borrow_mut()
                .push((self.from, Input::TransferLeader(to))),
            Ok(departure::Step::Done) | Err(_) => {}
        }
    }

    /// One round for the rejoins that the membership records.
    pub(crate) fn advance(&self) {
        let Some(running) = &self.members[self.from].running else {
            return;
        };
        let goal = running
            .rejoin_goal
            .replace(running.stages.raft.leadership().committed);
        if is_under_way(running.cluster()) {
            let _waits = self.step(self.from, None, goal);
        }
    }
}

impl Members for PeerPorts<'_> {
    fn ask(&self, urls: &[String]) -> Answers {
        self.ask_from(self.from, urls)
    }

    fn ask_any(&self, urls: &[String]) -> Answers {
        self.ask(urls)
            .into_iter()
            .filter(|(_, it)| it.running().is_some())
            .take(1)
            .collect()
    }

    /// `--join` is a name with the addresses of all machines.
    fn search(&self, mut search: Search) -> Answers {
        search.add(
            self.members
                .iter()
                .flat_map(|it| it.config.peer_urls.clone()),
            Scope::Any,
        );
        while let Some((url, _)) = search.next_question() {
            self.ask(&[url])
                .into_iter()
                .for_each(|(url, answer)| search.record(url, answer));
        }
        search.finish()
    }

    fn order_to_bootstrap(&self) -> Option<u64> {
        self.members[self.from]
            .config
            .join
            .as_ref()?
            .auto_init
            .then_some(self.tick << 8 | self.from as u64)
    }

    fn callers(&self) -> Vec<String> {
        let knows = |it: &Running| {
            (it.cluster().members.values()).any(|m| real_urls(m) == [peer_url(self.from)])
        };
        let calls = |at: &usize| {
            (self.reaches)(*at, self.from) && self.members[*at].running.as_ref().is_some_and(knows)
        };
        (0..self.members.len())
            .filter(calls)
            .map(peer_url)
            .collect()
    }

    fn request_id(&self, url: &str, _cluster_id: u64, request: &Request) -> Result<(), Denial> {
        let at = self.find(self.from, url).ok_or(Refusal::NotLeader)?;
        let is_done = match request.joins {
            true => {
                let round = self.ask_connected(at, Some(request))?;
                self.execute(at, &round.seen, &round.answer_request(request)?)
            }
            false => self.step(at, Some(request), self.goal(at))?,
        };
        is_done
            .then_some(())
            .ok_or_else(|| Denial::temporary("the request has timed out"))
    }

    fn is_compatible(&self, _cluster: &Cluster) -> bool {
        true
    }
}
