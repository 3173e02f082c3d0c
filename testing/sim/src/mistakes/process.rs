//! The threads, tasks and connections of a running member. A stage takes no time here; the other simulation varies that.

use std::io::Read as _;

use ferrite_datadir::fault_marker::Marker;
use ferrite_datadir::snapshot::{prepare, source};
use ferrite_fixtures as fixtures;
use ferrite_lifecycle::answer::adopted_history;
use ferrite_lifecycle::history::{History, Verdict};
use ferrite_node::Event;
use ferrite_node::handle::sender_check::Gatekeeper as _;
use ferrite_node::recovery::log_fault;
use ferrite_node::stage::raft::{Input, Proposal};
use ferrite_node::stage::{apply, commit, log};
use ferrite_proto::etcdserverpb::InternalRaftRequest;
use ferrite_proto::membershippb::ClusterVersionSetRequest;
use ferrite_proto::raftpb::{Entry, Message, MessageType};
use ferrite_proto::{MemberId, Term};
use ferrite_supervisor::start::Members as _;
use prost::Message as _;

use super::{Outcome, Site, has_key};
use crate::host::Network as _;
use crate::member::{Member, Running, name};
use crate::safety::Safety;

/// What the stages of a member have produced.
#[derive(Default)]
pub(crate) struct Output {
    pub(crate) messages: Vec<Message>,
    pub(crate) succeeded: Vec<u64>,
    is_removed: bool,
    pub(crate) has_ended: bool,
    /// The terms whose elections the member has won.
    won: Vec<Term>,
    /// The entries that it has passed to its log.
    appended: Vec<Entry>,
}

impl Output {
    /// Compares the elections and entries of the member `id` with the earlier ones of its history.
    pub(crate) fn check(&self, id: MemberId, safety: &mut Safety) -> Outcome {
        (self.won.iter()).try_for_each(|term| safety.wins(id, *term))?;
        (self.appended.iter()).try_for_each(|entry| safety.matches(entry, None))
    }
}

/// The request that writes a key.
pub(crate) fn put(key: &str) -> InternalRaftRequest {
    let put = Some(fixtures::put(key.to_owned(), ""));
    InternalRaftRequest {
        put,
        ..Default::default()
    }
}

impl Running {
    /// Returns the ID of the request.
    pub(crate) fn propose(&mut self, request: InternalRaftRequest) -> u64 {
        let id = self.ids.next();
        let header = Some(fixtures::header(id));
        let data = InternalRaftRequest { header, ..request }
            .encode_to_vec()
            .into();
        self.raft_in.push(Input::Propose(Proposal { id, data }));
        id
    }

    /// The message and the bytes that the transport sends for a `MsgSnap`.
    pub(crate) fn snapshot(&self, message: &Message) -> Option<(Message, Vec<u8>)> {
        let (message, view) = prepare(
            &self.stages.commit.engine.lock(),
            self.cluster().id,
            message,
        )
        .ok()?;
        let (mut source, mut bytes) = (source(message, &view, true), Vec::new());
        source.read.read_to_end(&mut bytes).ok()?;
        Some((source.message, bytes))
    }
}

impl Site {
    pub(super) fn push(&mut self, at: usize, input: Input<u64>) {
        if let Some(running) = &mut self.members[at].running {
            running.raft_in.push(input);
        }
    }

    fn propose(&mut self, at: usize, request: InternalRaftRequest) -> u64 {
        self.members[at]
            .running
            .as_mut()
            .map_or(0, |it| it.propose(request))
    }

    /// What a running member does in one tick.
    pub(super) fn run_tasks(&mut self, at: usize) -> Outcome {
        self.push(at, Input::Tick);
        self.check_leader(at)?;
        if !self.rng.per_mille(300) {
            return Ok(());
        }
        let Some(running) = self.running(at) else {
            return Ok(());
        };
        let urls: Vec<String> = running
            .cluster()
            .members
            .values()
            .flat_map(|it| it.peer_urls.clone())
            .collect();
        let (own, has_version) = (
            running.history.own().clone(),
            running.cluster().version.is_some(),
        );
        if !self.machines[at].serves && !own.is_untouched() {
            let (request, is_final) = running.publication(at);
            let id = self.propose(at, request);
            self.machines[at]
                .requests
                .extend(is_final.then_some((id, None)));
        } else if self.machines[at].serves && !has_version {
            let cluster_version_set = Some(ClusterVersionSetRequest {
                ver: ["3.6.0", "3.7.0", "3.7.0"][self.rng.below(3)].into(),
            });
            self.propose(
                at,
                InternalRaftRequest {
                    cluster_version_set,
                    ..Default::default()
                },
            );
        } else if self.machines[at].serves && self.rng.per_mille(200) {
            let key = format!("{}-{at}", self.tick);
            let id = self.propose(at, put(&key));
            self.machines[at].requests.insert(id, Some(key));
        }
        self.machines[at].is_removed |= self.with_ports(at, |_, ports| ports.host(at).run_round());
        self.with_ports(at, |site, ports| {
            let lacks_mark = site.machines[at].serves && own.identity().history.mark.is_none();
            let seen = lacks_mark.then(|| ports.observe(at))??;
            let statement = site.members[at].supervisor.statement(&seen);
            adopted_history(&statement, &ports.ask(&urls)).map(|history| own.complete(history))
        });
        for to in (0..self.members.len()).filter(|to| *to != at) {
            if self.members[at].dials(&self.members[to]) {
                self.connect(at, to);
            }
        }
        if self.machines[at].is_removed {
            self.end_removed(at);
        }
        Ok(())
    }

    /// A new leader must have every write that its history has acknowledged.
    fn check_leader(&mut self, at: usize) -> Outcome {
        let Some(running) = &mut self.members[at].running else {
            return Ok(());
        };
        let seen = running.stages.raft.leadership();
        let is_settled =
            seen.is_leader && running.stages.apply.applier().progress().term == seen.term;
        if !is_settled || running.led.replace(seen.term) == Some(seen.term) {
            return Ok(());
        }
        self.check_keys(at)
    }

    /// A member that has applied all committed entries must have the writes of its history, and of those that it has inherited.
    pub(super) fn check_keys(&self, at: usize) -> Outcome {
        let Some(running) = self.running(at) else {
            return Ok(());
        };
        let own = running.history.own().identity();
        let is_owed = |of: History| of == own.history || self.heirs.contains(&(of, own.cluster_id));
        match (self.acknowledged.iter()).find(|(of, key)| is_owed(*of) && !has_key(running, key)) {
            Some((_, key)) => Err(format!(
                "{} leads without the acknowledged key {key}",
                name(at)
            )),
            None => Ok(()),
        }
    }

    /// Makes the checks of the transport for a request. Returns whether they pass.
    fn connect(&mut self, from: usize, to: usize) -> bool {
        let (Some(_), Some(receiver), true) =
            (self.running(from), self.running(to), self.reaches(from, to))
        else {
            return false;
        };
        let (caller, called) = (&self.members[from], &self.members[to]);
        let (verdict, is_admitted) = (called.judge(caller), called.admits(caller));
        if !is_admitted {
            called.supervisor.note_caller(&caller.config.peer_urls[0]);
        }
        let explain = match verdict {
            Verdict::Admit if !is_admitted => return false,
            Verdict::Admit => {
                let is_removed = receiver.cluster().is_removed(caller.id);
                self.machines[from].is_removed |=
                    is_removed && caller.supervisor.believes_removal(called.id);
                return !is_removed;
            }
            Verdict::Refuse => {
                self.stats.count("requests of another history");
                return false;
            }
            Verdict::LogIsLost => log_fault::explain_used_id,
            Verdict::SecondCluster => log_fault::explain_second_cluster,
        };
        let Member {
            id,
            config,
            faulty_disk,
            running,
            ..
        } = &mut self.members[to];
        if let Some(running) = running {
            let (marker, reason) = (
                Marker::of_running(faulty_disk, &config.directory(), running.history.own()),
                explain(*id, &config.data_dir),
            );
            running
                .log_in
                .push_back(log::Input::Fault { marker, reason });
        }
        false
    }

    pub(super) fn deliver(&mut self) -> Outcome {
        for (from, run, message) in std::mem::take(&mut self.messages) {
            if self.members[from].run != run {
                continue;
            }
            if self.rng.per_mille(100) {
                self.messages.push((from, run, message));
                continue;
            }
            let id = message.to;
            // An ID can run at several addresses. A connection needs one side that lists the other.
            let receives = |it: &Member| {
                let sender = &self.members[from];
                let is_dialed = || sender.dials(it) || it.dials(sender);
                it.id == id && (!self.joins() || (sender.is_linked_with(it) && is_dialed()))
            };
            let to = self.members.iter().position(receives);
            let to = to.filter(|to| self.connect(from, *to));
            if message.msg_type() == MessageType::MsgSnap {
                let ok = to
                    .and_then(|to| self.transfer(from, to, &message))
                    .is_some();
                self.push(from, Input::SnapshotSent { id, ok });
            } else if let Some(to) = to {
                if message.msg_type() == MessageType::MsgHeartbeat {
                    self.compare(from, to)?;
                } else if message.msg_type() == MessageType::MsgPreVote {
                    self.note_candidate(from, to);
                }
                self.push(to, Input::Peer(message));
            }
        }
        Ok(())
    }

    /// Counts a request for a vote that only the care of a founder refuses.
    fn note_candidate(&mut self, candidate: usize, voter: usize) {
        let is_wiped = self.machines[voter].has_lost_disk
            && (self.running(voter)).is_some_and(|it| it.history.own().is_untouched_bootstrap());
        if is_wiped && self.check_keys(candidate).is_err() {
            self.stats
                .count("candidates that lack a write of a wiped founder");
        }
    }

    fn transfer(&mut self, from: usize, to: usize, message: &Message) -> Option<()> {
        let (message, bytes) = self.running(from)?.snapshot(message)?;
        self.members[to].receive(&message, &bytes).ok()?;
        self.push(to, Input::Peer(message));
        Some(())
    }

    fn compare(&self, leader: usize, follower: usize) -> Outcome {
        let state = |at| {
            let applier = self.running(at)?.stages.apply.applier();
            Some((applier.progress(), applier.store().current_revision()))
        };
        let (Some(one), Some(other)) = (state(leader), state(follower)) else {
            return Ok(());
        };
        let key = self.machines[follower].contents.last_key.as_ref();
        let lacks_key = || {
            key.zip(self.running(leader))
                .is_some_and(|(key, it)| !has_key(it, key))
        };
        match one.0 == other.0
            && (one.1 != other.1 || (self.machines[follower].serves && lacks_key()))
        {
            true => Err(format!(
                "{} follows {}, which has another history",
                name(follower),
                name(leader)
            )),
            false => Ok(()),
        }
    }

    pub(super) fn run_stages(&mut self, at: usize) -> Outcome {
        let (now, mut output) = (self.now(), Output::default());
        let result = run_until_idle(&mut self.members[at], now, false, &mut output);
        let (Some(running), machine) = (&self.members[at].running, &mut self.machines[at]) else {
            return Ok(());
        };
        let history = running.history.own().identity().history;
        // Without a mark, two bootstraps cannot be told apart.
        if history.mark.is_some() {
            let safety = self.safety.entry((history.origin, history.mark));
            output.check(self.members[at].id, safety.or_default())?;
        }
        for key in output
            .succeeded
            .iter()
            .filter_map(|id| machine.requests.remove(id))
        {
            (machine.serves, machine.contents.has_data) = (true, true);
            if let Some(key) = key {
                if history.mark.is_none() && !self.has_lost_mark {
                    return Err(format!("{} acknowledges {key} without a mark", name(at)));
                }
                machine.contents.last_key = Some(key.clone());
                self.acknowledged
                    .extend(history.mark.map(|_| (history, key)));
                self.stats.count("writes answered");
            }
        }
        machine.is_removed |= output.is_removed;
        let run = self.members[at].run;
        self.messages.extend(
            output
                .messages
                .into_iter()
                .map(|message| (at, run, message)),
        );
        match result {
            Err(error) if machine.disk_fails_until <= self.tick => {
                return Err(format!("{} ends: {error}", name(at)));
            }
            Ok(()) if !output.has_ended => {}
            _ => self.stop(at, 2),
        }
        Ok(())
    }
}

/// Runs the stages. With a stalled disk, only raft takes a step.
pub(crate) fn run_until_idle(
    member: &mut Member,
    now: std::time::Instant,
    is_disk_stalled: bool,
    output: &mut Output,
) -> Outcome {
    let Member {
        id,
        config,
        faulty_disk,
        running: Some(running),
        ..
    } = member
    else {
        return Ok(());
    };
    while !(running.raft_in.is_empty() && running.log_in.is_empty() && running.apply_in.is_empty())
    {
        let before = running.stages.raft.leadership();
        let effects = running
            .stages
            .raft
            .step(std::mem::take(&mut running.raft_in));
        let after = running.stages.raft.leadership();
        if after.is_leader && !(before.is_leader && before.term == after.term) {
            output.won.push(after.term);
        }
        let appended = effects.persist.iter().flat_map(|job| &job.entries);
        output.appended.extend(appended.cloned());
        output.messages.extend(effects.send);
        running
            .log_in
            .extend(effects.persist.into_iter().map(log::Input::Persist));
        running
            .log_in
            .extend(effects.log_fault.map(|fault| log::Input::Fault {
                marker: Marker::of_running(faulty_disk, &config.directory(), running.history.own()),
                reason: log_fault::explain(&fault, *id, &config.data_dir),
            }));
        running
            .apply_in
            .extend(effects.apply.into_iter().map(apply::Input::Apply));
        if is_disk_stalled {
            break;
        }
        let written = running
            .stages
            .log
            .step(&mut running.log_in)
            .map_err(|error| error.to_string())?;
        if written.ends.is_some() {
            output.has_ended = true;
            return Ok(());
        }
        output.messages.extend(written.to_peers);
        running
            .apply_in
            .extend(written.installs.into_iter().map(apply::Input::Install));
        running
            .raft_in
            .extend(written.persisted.into_iter().map(Input::Persisted));
        while let Some(input) = running.apply_in.pop_front() {
            let effects =
                running
                    .stages
                    .apply
                    .step(input, || now, |_| true, |_, _, _| {}, |_| {})?;
            execute_apply(running, effects, output)?;
        }
        let effects = running.stages.apply.handle_timeout(|| now);
        execute_apply(running, effects, output)?;
    }
    Ok(())
}

fn execute_apply(
    running: &mut Running,
    effects: apply::Effects<u64>,
    output: &mut Output,
) -> Outcome {
    output.succeeded.extend(
        effects
            .answers
            .iter()
            .filter(|(_, it)| it.is_ok())
            .map(|(id, _)| *id),
    );
    output.is_removed |= effects
        .events
        .iter()
        .any(|it| matches!(it, Event::RemovedSelf));
    running.raft_in.extend(effects.raft);
    for input in effects.commit {
        let done = running.stages.commit.step(input)?;
        let durable =
            |commit::Durable { index, conf_state }| Input::DatabaseDurable { index, conf_state };
        running.raft_in.extend(done.durable.map(durable));
        running
            .log_in
            .extend(done.snapshots.into_iter().map(log::Input::Snapshot));
        running
            .apply_in
            .extend(done.committed.map(apply::Input::Committed));
        running
            .apply_in
            .extend(done.report.map(apply::Input::Report));
        running
            .apply_in
            .extend(done.installed.map(apply::Input::Installed));
    }
    Ok(())
}
