//! The peer ports of the simulated members. They answer the questions of the production code for starts and rejoins, from nothing but
//! the state of the member that is asked.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use ferrite_lifecycle::answer::{Answer, Answers, Request};
use ferrite_lifecycle::history::{Introduction, Verdict};
use ferrite_lifecycle::join::search::{Found, Search};
use ferrite_lifecycle::observation::Observation;
use ferrite_lifecycle::rejoin::{Link, Refusal};
use ferrite_membership::{Cluster, ClusterId};
use ferrite_node::handle::sender_check::Gatekeeper as _;
use ferrite_node::stage::raft::Input;
use ferrite_proto::etcdserverpb::AlarmType;
use ferrite_supervisor::questions::Denial;
use ferrite_supervisor::start::Members;

use crate::host::{Network, SimulatedHost, at_once};
use crate::member::{Member, Running, TICK_US, peer_url};

impl Running {
    /// The applied membership.
    pub(crate) fn cluster(&self) -> &Cluster {
        self.stages.apply.applier().cluster()
    }
}

impl Member {
    /// What this member tells another one, if it runs.
    fn introduction(&self, to: &Member) -> Option<Introduction> {
        let own = self.running.as_ref()?;
        let leads = own.stages.raft.leadership().is_leader;
        Some(own.history.introduction(own.cluster(), leads, to.id))
    }

    /// How this member judges a request of `sender`.
    pub(crate) fn judge(&self, sender: &Member) -> Verdict {
        let cluster_id = |it: &Running| it.history.own().identity().cluster_id;
        match (&self.running, &sender.running, sender.introduction(self)) {
            (Some(own), Some(its), Some(stated)) if cluster_id(own) == cluster_id(its) => {
                own.history.judge(own.cluster(), sender.id, stated)
            }
            _ => Verdict::Refuse,
        }
    }

    /// Whether the gate of this member admits the requests of another one.
    pub(crate) fn admits(&self, other: &Member) -> bool {
        let (Some(own), Some(sender)) = (&self.running, other.introduction(self)) else {
            return false;
        };
        self.supervisor
            .gate()
            .admits(own.cluster(), other.id, sender)
    }

    /// Whether the transport of this member connects to another one.
    pub(crate) fn dials(&self, other: &Member) -> bool {
        let own = self.running.as_ref().map(Running::cluster);
        own.is_some_and(|it| (it.members.values()).any(|it| it.peer_urls == other.config.peer_urls))
    }

    /// Whether the transports of two members exchange messages.
    pub(crate) fn is_linked_with(&self, other: &Member) -> bool {
        self.admits(other) && other.admits(self)
    }
}

/// The network at one moment, as one member sees it.
pub(crate) struct PeerPorts<'a> {
    members: &'a [Member],
    from: usize,
    /// The time, for members with `--join`.
    pub(crate) tick: u64,
    /// The position of a witness that runs, and its state.
    pub(crate) witness: Option<(usize, Observation)>,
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
            witness: None,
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

    /// The running member `at`, as its supervisor sees it.
    pub(crate) fn host(&self, at: usize) -> SimulatedHost<'_> {
        SimulatedHost::new(self, &self.members[at], at)
    }
}

impl Network for PeerPorts<'_> {
    fn observe(&self, at: usize) -> Option<Observation> {
        if let Some((_, seen)) = self.witness.as_ref().filter(|it| it.0 == at) {
            return Some(seen.clone());
        }
        let running = self.members[at].running.as_ref()?;
        let (applier, seen) = (
            running.stages.apply.applier(),
            running.stages.raft.leadership(),
        );
        let is_linked = |(to, other): &(usize, &Member)| {
            let is_admitted = self.members[at].judge(other) == Verdict::Admit;
            *to == at
                || ((self.reaches)(at, *to)
                    && is_admitted
                    && self.members[at].is_linked_with(other)
                    && running.cluster().member(other.id).is_some())
        };
        let linked = self.members.iter().enumerate().filter(is_linked);
        let mut observed = running.observed.borrow_mut();
        if **observed != *applier.cluster() {
            *observed = Arc::new(applier.cluster().clone());
        }
        Some(Observation {
            identity: running.history.own().identity(),
            is_untouched: running.history.own().is_untouched(),
            applied: (applier.progress().term, applier.progress().index),
            cluster: Arc::clone(&observed),
            leader: seen.leader,
            term: seen.term,
            committed: seen.committed,
            stored: seen.stored,
            log_end: (seen.last_term, seen.last_index),
            received: 0,
            has_authentication: applier.auth().view().enabled(),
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
                Some(seen) => Some(Answer::Running(Box::new(
                    member.supervisor.statement(&seen),
                ))),
                None => member
                    .supervisor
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

    /// `--join` is a name with the addresses of all machines. Newcomers do not find a drill, so that they stay spares.
    fn search_from(&self, from: usize, mut search: Search) -> Found {
        let own = &self.members[from];
        let is_named = |it: &&Member| {
            own.config.join.is_some() && (own.running.is_some() || it.is_drill == own.is_drill)
        };
        let named = self.members.iter().filter(is_named);
        search.add_seeds(named.flat_map(|it| it.config.peer_urls.clone()).collect());
        while let Some((url, _)) = search.next_question() {
            for (url, answer) in self.ask_from(from, &[url]) {
                search.record(url, answer);
            }
        }
        search.finish()
    }

    fn push(&self, at: usize, input: Input<u64>) {
        self.proposals.borrow_mut().push((at, input));
    }

    /// This clock runs fast, so that members are taken for dead which are not.
    fn clock(&self) -> Duration {
        Duration::from_micros(self.tick * TICK_US * 5)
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

    fn ask_itself(&self, urls: &[String]) -> Answers {
        self.ask(urls)
    }

    fn search(&self, search: Search) -> Found {
        self.search_from(self.from, search)
    }

    fn random(&self) -> Option<u64> {
        Some(self.tick << 8 | self.from as u64)
    }

    fn now(&self) -> Duration {
        self.clock()
    }

    fn callers(&self) -> Vec<String> {
        let knows = |it: &Running| {
            (it.cluster().members.values()).any(|m| m.peer_urls == [peer_url(self.from)])
        };
        let calls = |at: &usize| {
            (self.reaches)(*at, self.from) && self.members[*at].running.as_ref().is_some_and(knows)
        };
        (0..self.members.len())
            .filter(calls)
            .map(peer_url)
            .collect()
    }

    fn request_id(
        &self,
        url: &str,
        _cluster_id: ClusterId,
        request: &Request,
    ) -> Result<(), Denial> {
        let at = self.find(self.from, url).ok_or(Refusal::NotLeader)?;
        self.members[at]
            .running
            .as_ref()
            .ok_or(Refusal::NotLeader)?;
        at_once(
            self.members[at]
                .supervisor
                .give_id(&self.host(at), request.clone()),
        )
    }

    fn is_compatible(&self, _cluster: &Cluster) -> bool {
        true
    }
}
