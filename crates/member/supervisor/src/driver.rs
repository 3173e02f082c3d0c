//! The loop that executes the actions of the machine. A member, a witness and the simulator differ only in their [`Host`].

use std::collections::VecDeque;
use std::time::Duration;

use ferrite_apply::AppliedPosition;
use ferrite_lifecycle::answer::{Answers, Request};
use ferrite_lifecycle::gate::Gate;
use ferrite_lifecycle::join::departure;
use ferrite_lifecycle::join::search::{Found, Search};
use ferrite_lifecycle::machine::{Action, Event, Failure, Machine};
use ferrite_lifecycle::observation::Observation;
use ferrite_lifecycle::orders::Orders;
use ferrite_lifecycle::record::Record;
use ferrite_lifecycle::rejoin::Step;
use ferrite_proto::{LogIndex, MemberId};

use crate::Supervisor;
use crate::questions::Denial;

/// A running member with its disk, its network and its clock. [`Action`] describes the methods.
#[allow(async_fn_in_trait)] // the simulator's futures are not `Send`
pub trait Host {
    /// The state of the member.
    fn observe(&self) -> Observation;
    /// The time since any fixed moment.
    fn now(&self) -> Duration;
    /// Tells raft what the gate allows.
    fn follow(&self, gate: &Gate);
    /// [`Action::End`].
    fn end(&self);
    /// [`Action::Search`].
    async fn search(&self, search: Search, goal: LogIndex) -> Found;
    /// [`Action::Ask`].
    async fn ask(&self, urls: &[String], goal: LogIndex) -> Answers;
    /// [`Action::Execute`]. Returns whether the membership has changed.
    async fn execute(
        &self,
        step: Step,
        seen: AppliedPosition,
        purpose: &str,
    ) -> Result<bool, Failure>;
    /// [`Action::Store`], by [`Supervisor::write_record`].
    async fn store(&self) -> Result<Box<Record>, String>;
    /// [`Action::ConfirmLeadership`].
    async fn confirm_leadership(&self) -> Result<(), Failure>;
    /// [`Action::Pause`].
    async fn pause(&self);
}

impl Supervisor {
    /// Passes an event to the machine, and executes all that follows from it.
    async fn drive(&self, host: &impl Host, event: Event) -> Result<(), Failure> {
        let (mut next, mut actions) = (Some(event), VecDeque::new());
        loop {
            if let Some(event) = next.take() {
                let (seen, now) = (host.observe(), host.now());
                for action in self
                    .tell(|it| it.handle(event, &seen, now))
                    .into_iter()
                    .rev()
                {
                    actions.push_front(action);
                }
                self.pass_gate(|gate| host.follow(gate));
            }
            let Some(action) = actions.pop_front() else {
                return Ok(());
            };
            match action {
                Action::Search(search, goal) => {
                    next = Some(Event::Searched(host.search(*search, goal).await));
                }
                Action::Ask(task, urls) => {
                    let answers = host.ask(&urls, task.goal).await;
                    next = Some(Event::Answered(task, answers));
                }
                Action::Execute(task, step, (term, index)) => {
                    let outcome = host
                        .execute(step, AppliedPosition { term, index }, task.purpose())
                        .await;
                    next = Some(Event::Executed(task, outcome));
                }
                Action::Store => next = Some(Event::Stored(host.store().await)),
                Action::ConfirmLeadership => host.confirm_leadership().await?,
                Action::Pause => host.pause().await,
                Action::End => host.end(),
                Action::Deny(failure) => return Err(failure),
            }
        }
    }

    /// Runs one round. Returns the pause before the next.
    pub async fn round(&self, host: &impl Host) -> Duration {
        let _only_requests_fail = self.drive(host, Event::Tick).await;
        let committed = host.observe().committed;
        self.tell(|it| it.pause(committed))
    }

    /// Takes the steps for a member without a log, until it can join as a learner.
    ///
    /// # Errors
    /// [`Denial`]. The same request continues where this one has ended.
    pub async fn give_id(&self, host: &impl Host, request: Request) -> Result<(), Denial> {
        self.drive(host, Event::Requested(request))
            .await
            .map_err(|failure| match failure {
                Failure::Refused(refusal) => refusal.into(),
                Failure::Unavailable(reason) => Denial::temporary(reason),
            })
    }

    /// Adds orders to those that this member knows, and stores them.
    ///
    /// # Errors
    /// The record cannot be written.
    pub async fn store_orders(&self, host: &impl Host, orders: &Orders) -> Result<(), Failure> {
        self.tell(|it| it.ordered(orders));
        let outcome = host.store().await;
        let error = outcome
            .as_ref()
            .err()
            .map(|error| format!("cannot write the file member/orders: {error}"));
        self.drive(host, Event::Stored(outcome)).await?;
        error.map(Failure::Unavailable).map_or(Ok(()), Err)
    }

    /// Returns the orders that this member and the connected ones know.
    pub async fn newest_orders(&self, host: &impl Host) -> Orders {
        let (answers, seen) = (
            Self::ask_connected(host, LogIndex::ZERO).await,
            host.observe(),
        );
        self.tell(|it| it.note_orders(&seen, &answers));
        self.read(|it| it.record().orders.clone())
    }

    /// Decides for a leader whether a member may leave. Also returns whether that member has answered, and when the step was decided.
    ///
    /// # Errors
    /// Why it may not.
    pub async fn check_departure(
        &self,
        host: &impl Host,
        id: MemberId,
        goal: LogIndex,
    ) -> Result<(departure::Step, bool, AppliedPosition), departure::Refusal> {
        let (answers, seen) = (Self::ask_connected(host, goal).await, host.observe());
        let ((step, has_answered), (term, index)) = (
            Machine::decide_departure(&seen, &answers, goal, id)?,
            seen.applied,
        );
        Ok((step, has_answered, AppliedPosition { term, index }))
    }

    async fn ask_connected(host: &impl Host, goal: LogIndex) -> Answers {
        host.ask(&Machine::connected_urls(&host.observe()), goal)
            .await
    }
}
