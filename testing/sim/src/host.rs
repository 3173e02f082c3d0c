//! A simulated member as the host of the production supervisor. Questions take no time, and a proposal is not awaited.

use std::cell::Cell;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use ferrite_apply::AppliedPosition;
use ferrite_lifecycle::answer::Answers;
use ferrite_lifecycle::gate::Gate;
use ferrite_lifecycle::join::departure;
use ferrite_lifecycle::join::search::{Found, Search};
use ferrite_lifecycle::machine::Failure;
use ferrite_lifecycle::observation::Observation;
use ferrite_lifecycle::record::Record;
use ferrite_lifecycle::rejoin::{Change, Step};
use ferrite_node::handle::promotion::proposal_at;
use ferrite_node::stage::raft::Input;
use ferrite_proto::{LogIndex, MemberId};
use ferrite_supervisor::driver::Host;

use crate::member::Member;

/// The members at one moment, by their positions.
pub(crate) trait Network {
    fn observe(&self, at: usize) -> Option<Observation>;
    fn ask_from(&self, from: usize, urls: &[String]) -> Answers;
    fn search_from(&self, from: usize, search: Search) -> Found;
    /// Passes an input to the raft stage of a member.
    fn push(&self, at: usize, input: Input<u64>);
    fn clock(&self) -> Duration;
}

/// Returns the result of a future that never waits.
pub(crate) fn at_once<T>(future: impl Future<Output = T>) -> T {
    match std::pin::pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => result,
        Poll::Pending => unreachable!("a simulated host never waits"),
    }
}

/// A member that runs.
pub(crate) struct SimulatedHost<'a> {
    network: &'a dyn Network,
    member: &'a Member,
    at: usize,
    seen: Option<Observation>,
    has_ended: Cell<bool>,
}

impl<'a> SimulatedHost<'a> {
    pub(crate) fn new(network: &'a dyn Network, member: &'a Member, at: usize) -> Self {
        SimulatedHost {
            network,
            member,
            at,
            seen: network.observe(at),
            has_ended: false.into(),
        }
    }

    /// Runs one round, if the member runs. Returns whether it has learned of its removal.
    pub(crate) fn run_round(&self) -> bool {
        if self.seen.is_some() {
            at_once(self.member.supervisor.round(self));
        }
        self.has_ended.get()
    }

    /// Has a leader take one step for a member that leaves.
    pub(crate) fn leave(&self, id: MemberId) {
        match at_once(
            self.member
                .supervisor
                .check_departure(self, id, self.observe().committed),
        ) {
            Ok((departure::Step::Propose(change), _, seen)) => self.propose(&change, seen),
            Ok((departure::Step::HandOver(to), ..)) => {
                self.network.push(self.at, Input::TransferLeader(to))
            }
            Ok((departure::Step::Done, ..)) | Err(_) => {}
        }
    }

    fn propose(&self, change: &Change, seen: AppliedPosition) {
        if let Some(running) = &self.member.running {
            self.network.push(
                self.at,
                proposal_at(
                    seen,
                    change.encode_with(self.member.config.max_learners),
                    running.ids.next(),
                ),
            );
        }
    }
}

impl Host for SimulatedHost<'_> {
    fn observe(&self) -> Observation {
        self.seen.clone().expect("the member runs")
    }

    fn now(&self) -> Duration {
        self.network.clock()
    }

    fn follow(&self, gate: &Gate) {
        self.network
            .push(self.at, Input::Gate(Box::new(gate.clone())));
    }

    fn end(&self) {
        self.has_ended.set(true);
    }

    async fn search(&self, search: Search, _goal: LogIndex) -> Found {
        self.network.search_from(self.at, search)
    }

    async fn ask(&self, urls: &[String], _goal: LogIndex) -> Answers {
        self.network.ask_from(self.at, urls)
    }

    async fn execute(
        &self,
        step: Step,
        seen: AppliedPosition,
        _purpose: &str,
    ) -> Result<bool, Failure> {
        if let Step::Propose(change) = step {
            self.propose(&change, seen);
        }
        Err(Failure::Unavailable("the request has timed out".into()))
    }

    async fn store(&self) -> Result<Box<Record>, String> {
        self.member
            .supervisor
            .write_record(&self.member.faulty_disk)
    }

    async fn confirm_leadership(&self) -> Result<(), Failure> {
        Ok(())
    }

    async fn pause(&self) {}
}
