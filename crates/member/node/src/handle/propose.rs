//! Proposes the requests of clients, and waits until this member has applied them.

use std::time::{Duration, Instant};

use bytes::Bytes;
use ferrite_apply::operation;
use ferrite_metrics::{Metrics, Operation};
use ferrite_proto::etcdserverpb::{InternalRaftRequest, TxnRequest};
use ferrite_proto::{MemberId, Revision};
use prost::Message as _;

use super::Node;
use crate::admission::checks;
use crate::admission::limits::Demand;
use crate::admission::queue::{self, ConnectionId, Ending};
use crate::channel::mailbox;
use crate::error::Error;
use crate::stage::raft::{Input, Proposal};
use crate::state::{ProposalResult, ProposalStage, ReadWaiter};

impl Node {
    /// Refuses a proposal if too many committed entries wait to be applied. The limit is higher for requests that free
    /// resources.
    ///
    /// # Errors
    /// [`Error::TooManyRequests`].
    pub fn check_backlog(&self, request: &InternalRaftRequest) -> Result<(), Error> {
        if !checks::fits_backlog(&self.0.config, request, self.backlog()) {
            self.metrics().pacing_refusals.inc();
            return Err(Error::TooManyRequests);
        }
        Ok(())
    }

    /// Whether a write of this connection would be refused on arrival, if it has this deadline.
    pub fn is_overloaded_by(&self, connection: ConnectionId, deadline: Instant) -> bool {
        self.0.admission.refuses(connection, deadline)
    }

    fn backlog(&self) -> u64 {
        self.0
            .links
            .status
            .committed()
            .since(self.0.links.applied.get())
    }

    /// Proposes a request and waits until this member has applied it.
    ///
    /// # Errors
    /// [`Error`]. After a timeout the request may still be applied.
    pub fn propose(
        &self,
        request: InternalRaftRequest,
    ) -> impl Future<Output = ProposalResult> + Send {
        self.propose_until(request, None, None, |_, _| {})
    }

    /// Like [`Node::propose`], with an earlier deadline. A request from a client's `connection` first waits for its
    /// turn, as [`crate::admission`] decides. `observe` is told when each stage began.
    ///
    /// # Errors
    /// [`Error`]. After a timeout the request may still be applied.
    pub fn propose_until(
        &self,
        mut request: InternalRaftRequest,
        connection: Option<ConnectionId>,
        deadline: Option<Instant>,
        observe: impl Fn(ProposalStage, Instant) + Send + Sync,
    ) -> impl Future<Output = ProposalResult> + Send {
        let physical_revision = (request.compaction.as_ref())
            .and_then(|compaction| compaction.physical.then_some(compaction.revision));
        let connection = connection.filter(|_| !checks::is_urgent(&self.0.config, &request));
        // Encode the request before the first await: it is a large struct that the future should not hold.
        let taken = self.check_backlog(&request).map(|()| {
            let asked = RequestMetricGuard::new(self, operation(&request));
            (asked, self.proposal(&mut request))
        });
        async move {
            let (asked, proposal) = taken?;
            observe(ProposalStage::Commit, asked.started);
            let outcome = match (proposal, physical_revision) {
                (Ok(proposal), Some(revision)) => {
                    // Boxed, so that the futures of all other requests stay small.
                    Box::pin(self.compact_physically(proposal, Revision(revision), deadline)).await
                }
                (Ok(proposal), None) => {
                    self.propose_in_turn(proposal, connection, asked.started, deadline, &observe)
                        .await
                }
                (Err(error), _) => Err(error),
            };
            asked.answered(&outcome);
            outcome
        }
    }

    async fn propose_in_turn(
        &self,
        proposal: Proposal,
        connection: Option<ConnectionId>,
        started: Instant,
        deadline: Option<Instant>,
        observe: &(impl Fn(ProposalStage, Instant) + Sync),
    ) -> ProposalResult {
        let mut timeout = self.0.config.request_timeout();
        let cost = queue::cost(proposal.data.len());
        let mut turn = connection
            .map(|from| self.0.admission.arrive(from, cost, started, deadline))
            .transpose()?;
        if let Some(turn) = turn.as_mut().filter(|it| it.is_waiting()) {
            observe(ProposalStage::Queue, started);
            // Boxed, so that the futures of requests that do not wait stay small.
            match Box::pin(turn.wait(timeout, deadline)).await {
                Err(Error::Timeout) => return Err(self.timeout_cause(started)),
                waited => waited?,
            }
            observe(ProposalStage::Commit, Instant::now());
        }
        if let Some(deadline) = deadline {
            timeout = timeout.min(deadline.saturating_duration_since(Instant::now()));
        }
        if timeout.is_zero() {
            return Err(self.timeout_cause(started));
        }
        if let Some(turn) = &mut turn {
            turn.ending = Ending::Abandoned;
        }
        let id = proposal.id;
        let outcome = self
            .wait_for(id, Input::Propose(proposal), Some(timeout))
            .await;
        if let Some(committed) = self.0.links.commit_times.of(id) {
            observe(ProposalStage::Apply, committed);
        }
        if let Some(turn) = &mut turn {
            turn.ending = match outcome {
                Ok(_) | Err(Error::Apply(_)) => Ending::Applied,
                Err(Error::TooManyRequests | Error::Dropped) => Ending::Unused,
                Err(_) => Ending::Abandoned,
            };
        }
        outcome
    }

    /// Costs of the proposals of clients, in bytes: those in raft, and those that wait for their turn.
    pub fn proposal_costs(&self) -> (u64, u64) {
        self.0.admission.costs()
    }

    fn proposal(&self, request: &mut InternalRaftRequest) -> Result<Proposal, Error> {
        let id = self.next_id();
        request.header.get_or_insert_default().id = id;
        let length = request.encoded_len();
        if !checks::fits_entry(&self.0.config, length) {
            return Err(Error::TooLarge);
        }
        let mut data = Vec::with_capacity(length);
        request.encode_raw(&mut data);
        let data = Bytes::from(data);
        Ok(Proposal { id, data })
    }

    /// Whether a transaction would copy more values than fit into the memory.
    pub fn keeps_too_much(&self, txn: &TxnRequest) -> bool {
        let limit = self.0.config.request_memory_max();
        usize::try_from(Demand::Txn(txn).kept_bytes(self.store())).is_ok_and(|it| it > limit)
    }

    /// Submits the input at once, so that the future does not hold it. The future waits for the result.
    pub(crate) fn wait_for(
        &self,
        id: u64,
        input: Input<ReadWaiter>,
        timeout: Option<Duration>,
    ) -> impl Future<Output = ProposalResult> + Send {
        let started = Instant::now();
        let answer = self.0.links.waiters.register(id);
        let waiter = WaiterGuard { node: self, id };
        let is_refused = mailbox::submit(&self.0.links.raft, input).is_err();
        async move {
            let outcome = match timeout {
                _ if is_refused => Err(Error::TooManyRequests),
                None => answer.await.unwrap_or(Err(Error::Stopped)),
                Some(timeout) => match tokio::time::timeout(timeout, answer).await {
                    Ok(answered) => answered.unwrap_or(Err(Error::Stopped)),
                    Err(_) => Err(self.timeout_cause(started)),
                },
            };
            if matches!(outcome, Err(Error::TooManyRequests)) {
                self.metrics().pacing_refusals.inc();
            }
            drop(waiter);
            outcome
        }
    }

    /// Chooses the error for a proposal that got no response, by its likely cause.
    pub(super) fn timeout_cause(&self, started: Instant) -> Error {
        let status = &self.0.links.status;
        if status.leaderless_since(started) {
            // There was no leader the whole time: the proposal was held back and is in no log.
            return Error::DeadlineExceeded;
        }
        if let Some(elected) = status.elected()
            && started < elected
            && elected < started + self.0.config.election_timeout() * 2
        {
            return Error::TimeoutLeaderFailure;
        }
        let connected = |id| {
            self.0
                .transport
                .active_since(id)
                .is_some_and(|since| since < started)
        };
        let leader = status.leader();
        let up = if leader == MemberId::NONE {
            true
        } else if leader == self.0.member_id {
            // Learners count too, as in etcd.
            let cluster = self.0.links.published.cluster();
            let reached = cluster
                .members
                .keys()
                .filter(|id| **id == self.0.member_id || connected(**id))
                .count();
            reached > cluster.members.len() / 2
        } else {
            connected(leader)
        };
        if up {
            Error::Timeout
        } else {
            Error::TimeoutConnectionLost
        }
    }
}

/// Records the duration and the outcome of a request in the metrics, also if its caller is dropped.
pub(super) struct RequestMetricGuard<'a> {
    metrics: &'a Metrics,
    operation: Operation,
    started: Instant,
    /// Whether dropping this guard counts the request as failed.
    open: bool,
}

impl<'a> RequestMetricGuard<'a> {
    pub(super) fn new(node: &'a Node, operation: Operation) -> Self {
        RequestMetricGuard {
            metrics: node.metrics(),
            operation,
            started: Instant::now(),
            open: true,
        }
    }

    /// Counts the result. As in etcd, an error from the apply stage counts as a success.
    pub(super) fn answered(mut self, outcome: &ProposalResult) {
        self.open = false;
        let success = matches!(outcome, Ok(_) | Err(Error::Apply(_)));
        if !success && !matches!(outcome, Err(Error::TooLarge | Error::Stopped)) {
            self.metrics.proposals_failed.inc();
        }
        self.ended(success);
    }

    fn ended(&self, success: bool) {
        let took = self.started.elapsed();
        self.metrics.request.observe(self.operation, success, took);
    }
}

impl Drop for RequestMetricGuard<'_> {
    fn drop(&mut self) {
        if self.open {
            self.metrics.proposals_failed.inc();
            self.ended(false);
        }
    }
}

/// Removes the waiter if the caller is dropped.
struct WaiterGuard<'a> {
    node: &'a Node,
    id: u64,
}

impl Drop for WaiterGuard<'_> {
    fn drop(&mut self) {
        self.node.0.links.waiters.forget(self.id);
    }
}
