//! The raft thread: handles ticks, messages and proposals. It never waits for the disk or the apply thread, so that
//! neither can delay heartbeats.

use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use ferrite_datadir::fault_marker::Marker;
use ferrite_failpoints::failpoint;
use ferrite_peer::{Transport, go_duration};
use ferrite_proto::raftpb::{Message, MessageType};
use ferrite_proto::{LogIndex, MemberId, Term};
use ferrite_raft::{StateRole, Storage as _};
use ferrite_witness::wire::Extra;

use super::heartbeats::HeartbeatMonitor;
use super::links::Links;
use super::refusals::Refusals;
use crate::channel::mailbox::ReplyBatch;
use crate::channel::shared_stage::Worker;
use crate::config::Config;
use crate::error::Error;
use crate::recovery::assemble::READ_RETRY_MS;
use crate::recovery::log_fault;
use crate::stage::apply::Input as ApplyInput;
use crate::stage::log::Input as LogInput;
use crate::stage::raft::{Effects, Input, PersistJob, RaftStage};
use crate::state::ReadWaiter;
use crate::state::status::{Leadership, RaftStatus};

/// The state and the channels of the thread.
pub struct RaftThread {
    links: Links,
    stage: RaftStage<ReadWaiter>,
    /// The connections to the other members.
    transport: Transport,
    /// Length of a tick.
    tick: Duration,
    /// A linearizable read fails if no quorum confirms it within this time.
    read_timeout: Duration,
    /// Checks whether heartbeats are sent on time.
    heartbeats: HeartbeatMonitor,
    /// Marks the data directory if this member must never rejoin.
    marker: Marker,
    /// The data directory, named in the log line in that case.
    data_dir: PathBuf,
    /// The term of this member's last pre-vote.
    asked_for_term: Term,
    /// When the next tick is due.
    next_tick: Instant,
    /// Whether the disk was stalled at the last tick.
    stalled_before: bool,
    /// Limits the log lines about refused messages.
    refusals: Refusals,
}

impl Worker for RaftThread {
    type Input = Input<ReadWaiter>;

    fn deadline(&self) -> Instant {
        self.next_tick
    }

    fn work(&mut self, inputs: &mut VecDeque<Self::Input>) {
        let now = Instant::now();
        // Handle messages before the tick: after a pause, they may make an election unnecessary.
        // Missed ticks count as one.
        if now >= self.next_tick {
            self.next_tick = (self.next_tick + self.tick).max(now + self.tick / 2);
            if self.links.commit.load(now).is_working || ferrite_os::reads::is_device_read() {
                inputs.push_back(Input::DatabaseBusy(self.links.published.position().index));
            }
            inputs.push_back(Input::Tick);
        }
        if inputs.is_empty() {
            return;
        }
        let counts = inputs
            .iter()
            .any(|input| matches!(input, Input::Tick | Input::ConfChange(..)));
        let before = self.stage.leadership();
        let is_waiting = |id| self.links.waiters.is_waiting(id);
        let effects = self.stage.step_for_clients(inputs.drain(..), is_waiting);
        let log_bytes = self.stage.log_bytes();
        (self.links.memory.log).set(usize::try_from(log_bytes).unwrap_or(usize::MAX));
        self.note_election(before, &effects);
        self.note_stall(now);
        self.note_snapshots(&effects.send);
        // Before the term is published: a later term makes the transport remove a received database that is not noted.
        let accepted = |job: &PersistJob| Some(job.snapshot.as_ref()?.metadata.as_ref()?.index);
        for index in effects.persist.iter().filter_map(accepted) {
            self.links.status.note_snapshot(index);
        }
        self.note_leadership(before, now);
        self.record_metrics(before, &effects, now);
        let counts = counts
            || self.stage.leadership().term != before.term
            || self.stage.leadership().is_leader != before.is_leader;
        // Publish at once if there are learners, so that a learner can be promoted as soon as it has caught up.
        if counts || !self.stage.core().config().learners.is_empty() {
            self.links.status.publish_matched(self.matched());
        }
        if counts {
            self.links.status.publish_core(self.core_view());
        }
        for reason in &effects.rejected_messages {
            if let Some(left_out) = self.refusals.next(now) {
                tracing::warn!(target: "raft", reason, "left-out" = left_out, "refused a raft message");
            }
        }
        if effects.has_failed_trial {
            log_failed_trial();
        }
        self.execute(effects);
    }
}

fn log_failed_trial() {
    tracing::warn!(
        target: "raft",
        "this member has the higher priority, but does not ask for the leadership: its links have not carried the current writes"
    );
}

/// Logs when writes begin or cease to have one copy.
pub fn log_copies(had_one_copy: bool, has_one_copy: bool) {
    match (had_one_copy, has_one_copy) {
        (false, true) => tracing::warn!(
            "writes have one copy: the witness acknowledges them until the other member has caught up"
        ),
        (true, false) => {
            tracing::info!("the other member has caught up, and has a copy of each write")
        }
        _ => {}
    }
}

impl RaftThread {
    /// Prepares the thread. Its first tick is one interval from now.
    pub fn new(
        stage: RaftStage<ReadWaiter>,
        links: Links,
        transport: Transport,
        marker: Marker,
        config: &Config,
    ) -> Self {
        RaftThread {
            links,
            stage,
            transport,
            tick: config.tick,
            read_timeout: config.request_timeout(),
            heartbeats: HeartbeatMonitor::new(config.tick),
            marker,
            data_dir: config.data_dir.clone(),
            asked_for_term: Term::ZERO,
            next_tick: Instant::now() + config.tick,
            stalled_before: false,
            refusals: Refusals::default(),
        }
    }

    /// Logs the beginning of a stall.
    fn note_stall(&mut self, now: Instant) {
        let stalled = self.stage.is_disk_stalled() || self.stage.is_database_stalled();
        if stalled && !self.stalled_before && self.stage.is_database_stalled() {
            tracing::warn!(
                "the disk of the database does not answer; the calls of this member wait for it"
            );
        } else if stalled && !self.stalled_before {
            tracing::warn!(
                age = ?self.links.sync_timer.age(now),
                "the disk of the write-ahead log does not answer; this member leaves the leadership to members with faster disks"
            );
        }
        self.stalled_before = stalled;
    }

    /// Passes the last commit index to the log, and tells all callers that no response will come.
    pub fn end(mut self) {
        let deferred = self.stage.take_deferred();
        self.links.wal.push_all(deferred.map(LogInput::Persist));
        self.links.waiters.clear();
        self.links.applied.clear();
    }

    /// The matched index of each member. Only the leader knows it; on other members the map is empty.
    fn matched(&self) -> BTreeMap<MemberId, LogIndex> {
        if !self.stage.leadership().is_leader {
            return BTreeMap::new();
        }
        let progress = self.stage.core().progress();
        progress.map(|(id, of)| (id, of.matched)).collect()
    }

    /// Logs the start of an election with etcd's messages, because operators search for them.
    fn note_election(&mut self, before: Leadership, effects: &Effects<ReadWaiter>) {
        let id = self.stage.core().id();
        let after_sync = effects.persist.iter().flat_map(|job| &job.responses);
        let sent = effects.send.iter().chain(after_sync);
        let first = |kind: MessageType| {
            let mut of_kind = sent.clone().filter(|it| it.msg_type == kind as i32);
            of_kind.find(|it| !matches!(Extra::read(it), Extra::Challenge(_)))
        };
        let starting = |term: Term| {
            tracing::info!(target: "raft", "{id:x} is starting a new election at term {term}");
        };
        let seen = self.stage.leadership();
        if let Some(asked) = first(MessageType::MsgPreVote) {
            let term = asked.term.saturating_sub(1);
            starting(term);
            tracing::info!(target: "raft", "{id:x} became pre-candidate at term {term}");
            self.asked_for_term = asked.term;
        }
        let candidate = match first(MessageType::MsgVote) {
            Some(asked) => Some(asked.term),
            // The only voter of a cluster sends no vote requests.
            None if seen.is_leader && seen.term > before.term => Some(seen.term),
            None => None,
        };
        if let Some(term) = candidate {
            if self.asked_for_term != term {
                starting(term.saturating_sub(1));
            }
            tracing::info!(target: "raft", "{id:x} became candidate at term {term}");
        }
    }

    /// Logs, with etcd's message, why a member gets a snapshot: it needs entries before the first index of this log.
    fn note_snapshots(&self, sent: &[Message]) {
        let snapshots = sent
            .iter()
            .filter(|m| m.msg_type == MessageType::MsgSnap as i32);
        for message in snapshots {
            let core = self.stage.core();
            let (id, to) = (core.id(), message.to);
            let metadata = message.snapshot.as_ref().and_then(|s| s.metadata.as_ref());
            let (index, term) = metadata.map_or(Default::default(), |metadata| {
                (metadata.index, metadata.term)
            });
            let progress = core.progress().find(|(id, _)| *id == to);
            let progress = progress.map_or_else(String::new, |(_, of)| {
                format!("{} match={} next={}", of.state, of.matched, of.next)
            });
            let (first, commit) = (
                core.storage().first_index(),
                self.stage.leadership().committed,
            );
            tracing::info!(
                target: "raft",
                "{id:x} [firstindex: {first}, commit: {commit}] sent snapshot[index: {index}, term: {term}] to {to:x} [{progress}]"
            );
        }
    }

    fn core_view(&self) -> RaftStatus {
        let core = self.stage.core();
        let status = core.basic_status();
        let leads = self.stage.leadership().is_leader;
        RaftStatus {
            successors: self
                .stage
                .successors()
                .map(|(priority, id)| (id, priority))
                .collect(),
            transfer_debt: self.stage.transfer_debt(),
            leadership: self.stage.leadership(),
            vote: status.hard_state.vote,
            role: status.soft_state.state.to_string(),
            applied: status.applied,
            transferee: status.lead_transferee,
            progress: core
                .progress()
                .filter(|_| leads)
                .map(|(id, p)| (id, (p.matched, p.next, p.state.to_string())))
                .collect(),
        }
    }

    fn note_leadership(&self, before: Leadership, now: Instant) {
        let seen = self.stage.leadership();
        self.links.status.publish(&seen, now);
        let status = self.stage.core().basic_status();
        let id = status.id;
        if seen.leader != before.leader {
            match (before.leader, seen.leader) {
                (MemberId::NONE, new) => {
                    tracing::info!(target: "raft", "raft.node: {id:x} elected leader {new:x} at term {}", seen.term)
                }
                (old, MemberId::NONE) => {
                    tracing::info!(target: "raft", "raft.node: {id:x} lost leader {old:x} at term {}", seen.term)
                }
                (old, new) => {
                    tracing::info!(target: "raft", "raft.node: {id:x} changed leader from {old:x} to {new:x} at term {}", seen.term);
                }
            }
        }
        // The removal of the witness ends the state too, although no member has caught up.
        if seen.is_leader && self.stage.has_witness() {
            log_copies(before.has_one_copy, seen.has_one_copy);
        }
        if seen.is_leader && !before.is_leader {
            tracing::info!(target: "raft", "{id:x} became leader at term {}", seen.term);
        } else if !seen.is_leader
            && before.is_leader
            && status.soft_state.state != StateRole::Candidate
        {
            tracing::info!(target: "raft", "{id:x} became follower at term {}", seen.term);
        }
    }

    fn record_metrics(&mut self, before: Leadership, effects: &Effects<ReadWaiter>, now: Instant) {
        let seen = self.stage.leadership();
        let metrics = &self.links.metrics;
        if seen.leader != before.leader {
            self.heartbeats.reset();
            if seen.leader != MemberId::NONE {
                metrics.leader_changes.inc();
            }
        }
        if seen.is_leader && !effects.send.is_empty() {
            let late = self.heartbeats.observe(&effects.send, now);
            metrics.heartbeat_failures.add(late);
        }
        if !effects.reads_failed.is_empty() {
            metrics.failed_reads.add(effects.reads_failed.len() as u64);
        }
        if effects.slow_reads > 0 {
            tracing::warn!(
                timeout = go_duration(self.read_timeout),
                "timed out waiting for read index response (local node might have slow network)"
            );
            metrics.slow_reads.add(effects.slow_reads as u64);
        }
        for context in &effects.reads_retried {
            tracing::warn!(
                "sent-request-id" = *context,
                "retry-timeout" = %format_args!("{READ_RETRY_MS}ms"),
                "waiting for ReadIndex response took too long, retrying"
            );
        }
    }

    fn execute(&self, mut effects: Effects<ReadWaiter>) {
        if !effects.send.is_empty() {
            if self.stage.leadership().is_leader {
                failpoint("raftBeforeLeaderSend");
            }
            if failpoint("raftDropHeartbeat").is_some() {
                let heartbeat = MessageType::MsgHeartbeat as i32;
                effects.send.retain(|message| message.msg_type != heartbeat);
            }
            self.transport.send(effects.send);
        }
        for job in &effects.persist {
            self.links.leases.note_appended(&job.entries);
            self.links.status.note_appended(&job.entries);
        }
        if !effects.persist.is_empty() {
            self.links
                .wal
                .push_all(effects.persist.into_iter().map(LogInput::Persist));
        }
        for last in effects.apply.iter().filter_map(|job| job.entries.last()) {
            self.links
                .commit_times
                .handed_over(last.index, Instant::now());
        }
        if !effects.apply.is_empty() {
            self.links
                .apply
                .push_all(effects.apply.into_iter().map(ApplyInput::Apply));
        }
        let mut replies = ReplyBatch::default();
        for (index, waiters) in effects.reads_ready {
            for waiter in waiters {
                if waiter.needs_only_quorum {
                    waiter.send_in(&mut replies, Ok(()));
                } else if let Some(free) = self.links.applied.wait(index, waiter) {
                    free.send_in(&mut replies, Ok(()));
                }
            }
        }
        for waiter in effects.reads_failed.into_iter().flatten() {
            waiter.send_in(&mut replies, Err(Error::Timeout));
        }
        for id in effects.dropped {
            self.links.waiters.answer(id, Err(Error::Dropped));
        }
        for id in effects.blocking_changes {
            self.links.waiters.answer(id, Err(Error::Unhealthy));
        }
        let lost = effects.lost.into_iter();
        self.links
            .raft
            .push_all(lost.map(Input::Propose).collect::<Vec<_>>());
        if let Some(fault) = effects.log_fault {
            self.links.wal.push(LogInput::Fault {
                marker: self.marker.clone(),
                reason: log_fault::explain(&fault, self.stage.core().id(), &self.data_dir),
            });
        }
    }
}
