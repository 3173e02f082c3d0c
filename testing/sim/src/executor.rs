//! Performs the effects of the stages in simulated time, like the threads of a real member. A member can crash
//! before each effect.

use std::time::Duration;

use ferrite_datadir::fault_marker::Marker;
use ferrite_mvcc::schema;
use ferrite_node::Event as NodeEvent;
use ferrite_node::stage::pacer::Work;
use ferrite_node::stage::raft::{ApplyJob, Input, PersistJob, Persisted};
use ferrite_node::stage::{apply, commit, log, raft};
use ferrite_proto::raftpb::{Message, MessageType};
use ferrite_proto::{LogIndex, MemberId, Term};

use crate::between_entries::ClientView;
use crate::injected_bug::InjectedBug;
use crate::member::{Running, Unfinished, name};
use crate::model::CommitEvents;
use crate::world::{Event, Stage, Token, World};

/// A member defragments its database after a commit whose index is a multiple of this number.
const REWRITE_EVERY: u64 = 5;

/// A batch of the apply stage goes on for up to this long after a step, in this many of a thousand cases. A slow batch goes on in
/// half of the cases.
const SLOW_BATCH_US: u64 = 30_000;
const SLOW_BATCHES_PER_MILLE: u64 = 20;

/// A removed member stops this long after it has learned of its removal.
const LEAVES_AFTER_US: u64 = 1_000_000;

impl World {
    fn running(&mut self, member_index: usize) -> Option<&mut Running> {
        self.members[member_index].running.as_mut()
    }

    fn schedule(&mut self, member_index: usize, stage: Stage, from_us: u64, to_us: u64) {
        let (life, after) = (
            self.members[member_index].run,
            self.rng.range(from_us, to_us),
        );
        self.after(after, Event::Run(member_index, life, stage));
    }

    pub(crate) fn push_raft(&mut self, member_index: usize, input: Input<u64>) {
        let Some(running) = self.running(member_index) else {
            return;
        };
        running.raft_in.push(input);
        if !std::mem::replace(&mut running.raft_due, true) {
            self.schedule(member_index, Stage::Raft, 5, 300);
        }
    }

    pub(crate) fn push_log(&mut self, member_index: usize, input: log::Input) {
        let Some(running) = self.running(member_index) else {
            return;
        };
        running.log_in.push_back(input);
        if running.log_in.len() == 1 && matches!(running.log, Unfinished::Idle) {
            self.schedule(member_index, Stage::Log, 5, 200);
        }
    }

    pub(crate) fn push_commit(&mut self, member_index: usize, input: commit::Input) {
        let Some(running) = self.running(member_index) else {
            return;
        };
        running.commit_in.push_back(input);
        if running.commit_in.len() == 1 && matches!(running.commit, Unfinished::Idle) {
            self.schedule(member_index, Stage::Commit, 5, 1_000);
        }
    }

    pub(crate) fn push_apply(&mut self, member_index: usize, input: apply::Input) {
        let Some(running) = self.running(member_index) else {
            return;
        };
        running.apply_in.push_back(input);
        if !std::mem::replace(&mut running.apply_due, true) {
            self.schedule(member_index, Stage::Apply, 5, 3_000);
        }
    }

    /// Lets the apply stage of a member fall behind the others, if it is idle.
    pub(crate) fn delay_apply(&mut self, member_index: usize) {
        if let Some(running) = self.running(member_index)
            && !std::mem::replace(&mut running.apply_due, true)
        {
            self.schedule(
                member_index,
                Stage::Apply,
                SLOW_BATCH_US,
                10 * SLOW_BATCH_US,
            );
        }
    }

    /// Schedules the next timeout of the apply stage.
    pub(crate) fn schedule_turn(&mut self, member_index: usize) {
        let Some(running) = self.running(member_index) else {
            return;
        };
        let Some(at) = running.stages.apply.deadline() else {
            return;
        };
        if running.batch_effects.is_empty() && running.turn_at.is_none_or(|known| at < known) {
            running.turn_at = Some(at);
            let wait = self.until(member_index, at);
            self.schedule(member_index, Stage::Turn, wait, wait + 100);
        }
    }

    /// Called before each effect of a member. Returns false if the member crashes instead.
    fn continue_or_crash(&mut self, member_index: usize) -> bool {
        if self.violation.is_some() || self.members[member_index].running.is_none() {
            return false;
        }
        match &mut self.members[member_index].armed.effects {
            Some(0) => {
                self.stats.count("crashes at an effect");
                self.crash(member_index);
                false
            }
            Some(left) => {
                *left -= 1;
                true
            }
            None => true,
        }
    }

    /// Handles a failed disk operation.
    fn disk_failed(&mut self, member_index: usize, reason: &str) {
        if self.members[member_index].armed.writes {
            self.stats.count("crashes at a write");
            self.crash(member_index);
        } else if self.members[member_index].full {
            self.stats.count("crashes at a full disk");
            self.crash(member_index);
        } else if self.is_read_failure(member_index, reason) {
            self.stats.count("crashes at a read");
            self.crash(member_index);
        } else {
            self.fail(format!("{}: {reason}", name(member_index)));
        }
    }

    pub(crate) fn run_stage(&mut self, member_index: usize, life: u64, stage: Stage) {
        match stage {
            Stage::Raft => self.run_raft(member_index),
            Stage::Log => self.begin_log(member_index),
            Stage::LogDone => self.end_log(member_index),
            Stage::Apply => self.run_apply(member_index),
            Stage::Turn => {
                if let Some(running) = self.running(member_index) {
                    running.turn_at = None;
                }
                self.turn(member_index);
            }
            Stage::Defragment => self.push_commit(member_index, commit::Input::ContinueDefrag),
            Stage::Commit => self.begin_commit(member_index),
            Stage::CommitDone => self.end_commit(member_index),
        }
        if self.is_current_run(member_index, life) {
            self.schedule_turn(member_index);
        }
    }

    fn run_raft(&mut self, member_index: usize) {
        let now = self.instant(member_index);
        let Some(running) = self.members[member_index].running.as_mut() else {
            return;
        };
        running.raft_due = false;
        let before = running.stages.raft.leadership();
        let inputs = std::mem::take(&mut running.raft_in);
        let stopped = inputs.iter().filter_map(|input| match input {
            Input::Stopped(id) => Some(*id),
            _ => None,
        });
        let stopped: Vec<MemberId> = stopped.collect();
        // A former leader may tell this member of a commit.
        let told = inputs.iter().filter_map(|input| match input {
            Input::Peer(it) if it.msg_type() == MessageType::MsgApp => Some(it.commit),
            _ => None,
        });
        let told = told.max().unwrap_or_default();
        let waiting = &running.waiting;
        let effects = (running.stages.raft).step_for_clients(inputs, |id| waiting.contains(&id));
        let seen = running.stages.raft.leadership();
        // Publish the state before any message is sent.
        running.status.publish(&seen, now);
        for job in &effects.persist {
            running.leases.note_appended(&job.entries);
        }
        let leads = seen.is_leader.then_some(seen.term);
        let core = running.stages.raft.core();
        let counted = before.is_leader
            && seen.is_leader
            && before.term == seen.term
            && before.committed.max(told) < seen.committed;
        // A leader commits only entries of its own term by counting acknowledgements. Earlier entries are committed
        // together with them.
        if counted
            && core
                .entry_term(seen.committed)
                .is_ok_and(|term| term != seen.term)
        {
            let index = seen.committed;
            self.fail(format!(
                "{} commits entry {index}, of an older term, by counting",
                name(member_index)
            ));
            return;
        }
        if leads.is_some() && leads != running.led {
            self.stats.count("elections won");
            if let Some((term, at_us)) = running.gave_up_leader
                && term + 1 == seen.term
            {
                self.stats.count("early elections");
                self.book.early_terms.insert(seen.term, at_us);
            }
            if let Err(reason) = self.safety.elected(running.stages.raft.core(), &self.model) {
                self.fail(reason);
            }
        }
        if let Some(running) = self.running(member_index) {
            running.led = leads;
        }
        self.check_leader_kept(member_index, before, &stopped);
        self.execute_raft(member_index, seen.term, effects);
    }

    /// The member has proof that its log lacks acknowledged entries. That is only allowed after its disk was
    /// restored from a copy.
    fn log_fault(&mut self, member_index: usize, fault: &ferrite_raft::Error) {
        let member = &self.members[member_index];
        if !member.went_back && !member.flipped_in_log {
            return self.fail(format!("{}: {fault}", name(member_index)));
        }
        let marker = Marker::of(&member.faulty_disk, &member.config.directory());
        let reason = fault.to_string();
        self.push_log(member_index, log::Input::Fault { marker, reason });
    }

    fn execute_raft(&mut self, member_index: usize, term: Term, effects: raft::Effects<u64>) {
        if let Some(fault) = &effects.log_fault {
            self.log_fault(member_index, fault);
        }
        for reason in effects.rejected_messages {
            // A message may be invalid, but the member's own log may not.
            if !reason.starts_with("Msg") {
                self.fail(format!("{}: {reason}", name(member_index)));
            }
        }
        for message in effects.send {
            if !self.continue_or_crash(member_index) {
                return;
            }
            self.send_out(member_index, message);
        }
        for job in effects.persist {
            if !self.continue_or_crash(member_index) {
                return;
            }
            self.persist(member_index, job);
        }
        for job in effects.apply {
            if !self.continue_or_crash(member_index) {
                return;
            }
            for entry in &job.entries {
                match self.model.commit(entry, term.0) {
                    Ok(news) => self.handle_commit_events(&news),
                    Err(reason) => self.fail(format!("{}: {reason}", name(member_index))),
                }
            }
            self.apply_later(member_index, job);
        }
        for (index, readers) in effects.reads_ready {
            for reader in readers {
                if !self.continue_or_crash(member_index) {
                    return;
                }
                let early = self.mutation == Some(InjectedBug::ReadBeforeApplied)
                    || self.needs_only_quorum(reader);
                let Some(running) = self.running(member_index) else {
                    return;
                };
                if early || running.applied.wait(index, reader).is_some() {
                    self.read(member_index, reader);
                }
            }
        }
        for readers in effects.reads_failed {
            for reader in readers {
                self.refused(reader);
            }
        }
        for id in effects.dropped.into_iter().chain(effects.blocking_changes) {
            self.refused(id);
        }
        for proposal in effects.lost {
            self.stats.count("lost proposals made again");
            self.push_raft(member_index, Input::Propose(proposal));
        }
    }

    /// Handles the consequences of a committed entry for other clients than the one that requested it.
    fn handle_commit_events(&mut self, news: &CommitEvents) {
        if let Some(member_index) = news.added.and_then(|id| self.index_of(id))
            && member_index >= self.plan.initial_members
        {
            self.stats.count("members added");
            let after = self.rng.range(10_000, 1_000_000);
            self.start_after(member_index, after);
        }
        if let Some(id) = news.promoted {
            self.learner_promoted(id);
        }
        if let Some((lease, ttl_seconds)) = news.granted {
            self.lease_begins(lease, ttl_seconds);
        }
        if let Some((lease, request)) = news.revoked {
            self.lease_ends(lease, request);
        }
    }

    fn send_out(&mut self, member_index: usize, message: Message) {
        let accepts = message.msg_type() == MessageType::MsgAppResp && !message.reject;
        if accepts
            && let Some(running) = &self.members[member_index].running
            && self.mutation.is_none()
            // Entries of an older term may have been replaced before they were written. Their acknowledgement then
            // refers to the entries that replaced them.
            && message.term == running.stages.raft.core().term()
            && message.index > running.durable_max
        {
            let durable = running.durable_max;
            self.fail(format!(
                "{} acknowledges entry {}, durable are {durable}",
                name(member_index),
                message.index
            ));
        }
        self.send(member_index, message);
    }

    fn persist(&mut self, member_index: usize, mut job: PersistJob) {
        if let Some(running) = self.members[member_index].running.as_mut()
            && let Err(reason) = self.safety.persists(&mut running.shadow, &job)
        {
            self.fail(format!("{}: {reason}", name(member_index)));
        }
        match self.mutation {
            Some(InjectedBug::ForgetVote) => {
                if let Some(state) = &mut job.hard_state {
                    state.vote = MemberId::NONE;
                }
            }
            Some(InjectedBug::ApplyUncommitted)
                if self.leads(member_index) && !job.entries.is_empty() =>
            {
                let entries = job.entries.clone();
                let responses = Vec::new();
                self.push_apply(
                    member_index,
                    apply::Input::Apply(ApplyJob { entries, responses }),
                );
            }
            Some(InjectedBug::PersistedTooEarly) if job.snapshot.is_none() => {
                let id = self.members[member_index].id;
                let responses = std::mem::take(&mut job.responses);
                let (own, others): (Vec<_>, Vec<_>) =
                    responses.into_iter().partition(|message| message.to == id);
                for message in others {
                    self.send(member_index, message);
                }
                self.push_raft(
                    member_index,
                    Input::Persisted(Persisted {
                        hard_state: job.hard_state,
                        entries: job.entries.clone(),
                        snapshot: None,
                        responses: own,
                    }),
                );
            }
            _ => {}
        }
        self.push_log(member_index, log::Input::Persist(job));
    }

    fn leads(&self, member_index: usize) -> bool {
        self.members[member_index]
            .running
            .as_ref()
            .is_some_and(|running| running.led.is_some())
    }

    fn apply_later(&mut self, member_index: usize, mut job: ApplyJob) {
        if self.mutation == Some(InjectedBug::SkipEntry)
            && member_index == 1
            && self.rng.per_mille(20)
        {
            for entry in &mut job.entries {
                if entry.entry_type == 0 {
                    entry.data = bytes::Bytes::new();
                }
            }
        }
        self.push_apply(member_index, apply::Input::Apply(job));
    }

    fn sync_time(&mut self) -> u64 {
        if self.faults_ended_at.is_none() && self.rng.per_mille(self.plan.stall) {
            self.stats.count("stalled writes");
            return self.rng.range(500_000, 4_000_000);
        }
        self.rng.range(50, self.plan.sync_max_us)
    }

    fn begin_log(&mut self, member_index: usize) {
        let early = self.rng.per_mille(500);
        let now = self.now;
        let Some(running) = self.running(member_index) else {
            return;
        };
        running.log_since = now;
        running.log = Unfinished::Begun;
        if early {
            match running.stages.log.step(&mut running.log_in) {
                Ok(effects) => running.log = Unfinished::Done(effects),
                Err(error) => {
                    let reason = error.to_string();
                    self.disk_failed(member_index, &reason);
                    return;
                }
            }
        }
        let took = self.sync_time();
        self.schedule(member_index, Stage::LogDone, took, took + 1);
    }

    fn end_log(&mut self, member_index: usize) {
        let (now, now_us) = (self.instant(member_index), self.now);
        let Some(running) = self.running(member_index) else {
            return;
        };
        let took = Duration::from_micros(now_us - running.log_since);
        (running.stages.pacer).record_write(now.checked_sub(took).unwrap_or(now), now);
        let effects = match std::mem::replace(&mut running.log, Unfinished::Idle) {
            Unfinished::Done(effects) => Ok(effects),
            Unfinished::Begun => running.stages.log.step(&mut running.log_in),
            Unfinished::Idle => return,
        };
        let effects = match effects {
            Ok(effects) => effects,
            Err(error) => {
                let reason = error.to_string();
                self.disk_failed(member_index, &reason);
                return;
            }
        };
        if effects.ends.is_some() {
            self.stats.count("members that knew of lost entries");
            self.crash(member_index);
            // If the disk fails while the marker is written, the member starts again and finds the proof again.
            let member = &mut self.members[member_index];
            let marker = Marker::of(&member.faulty_disk, &member.config.directory());
            member.faulted = member.disk.content(marker.path()).is_some();
            return;
        }
        running.durable_max = running.durable_max.max(running.stages.log.durable_index());
        if !running.log_in.is_empty() {
            self.schedule(member_index, Stage::Log, 5, 200);
        }
        self.stats.count("log writes");
        for snapshot in effects.installs {
            if !self.continue_or_crash(member_index) {
                return;
            }
            self.push_apply(member_index, apply::Input::Install(snapshot));
        }
        for message in effects.to_peers {
            if !self.continue_or_crash(member_index) {
                return;
            }
            self.send_out(member_index, message);
        }
        let told_already = self.mutation == Some(InjectedBug::PersistedTooEarly);
        for persisted in effects.persisted {
            if !self.continue_or_crash(member_index) {
                return;
            }
            for message in &persisted.responses {
                if let Err(reason) = self.safety.sends(message) {
                    self.fail(reason);
                }
            }
            if !told_already || persisted.snapshot.is_some() {
                self.push_raft(member_index, Input::Persisted(persisted));
            }
        }
        for input in effects.commit {
            if !self.continue_or_crash(member_index) {
                return;
            }
            self.push_commit(member_index, input);
        }
    }

    fn run_apply(&mut self, member_index: usize) {
        let Some(running) = self.running(member_index) else {
            return;
        };
        running.apply_due = false;
        let inputs = std::mem::take(&mut running.apply_in);
        let per_mille = match running.batch_effects.is_empty() {
            true => SLOW_BATCHES_PER_MILLE,
            false => 500,
        };
        let is_slow = self.faults_ended_at.is_none() && self.rng.per_mille(per_mille);
        for input in inputs {
            self.step_apply(member_index, input);
            if is_slow {
                self.step_watchers_at(member_index);
            } else {
                self.end_batch(member_index);
            }
        }
        if is_slow && let Some(running) = self.running(member_index) {
            running.apply_due = true;
            self.stats.count("slow batches");
            return self.schedule(member_index, Stage::Apply, 5, SLOW_BATCH_US);
        }
        self.end_batch(member_index);
        self.turn(member_index);
    }

    /// Runs one step of the apply stage, and checks what clients can see after each entry. The effects wait for the end of the batch.
    fn step_apply(&mut self, member_index: usize, input: apply::Input) {
        if matches!(input, apply::Input::Installed(_)) {
            self.queue_progress_at(member_index);
        }
        let now = self.instant(member_index);
        let Some(running) = self.members[member_index].running.as_mut() else {
            return;
        };
        // As in the apply thread, watchers have the events of one step before the next one begins.
        running.stages.apply.set_hub(running.hub.clone());
        for earlier in &mut running.batch_effects {
            (running.hub).publish(earlier.watch.drain(..), &mut Default::default());
        }
        let (view, model) = (ClientView::of(&running.stages.apply), &self.model);
        // An installed database does not tell which tokens have ended between its entries.
        let is_tracked = |token: &&Token| {
            let seen = running.tokens_seen.get(&token.prefix);
            seen.is_some_and(|(_, moved)| !moved) && !matches!(input, apply::Input::Installed(_))
        };
        let tokens: Vec<&Token> = self.tokens.iter().filter(is_tracked).collect();
        let (mut checked, mut assigned) = (Ok(()), Vec::new());
        let after_entry = |operation: Option<_>, _, _| {
            if checked.is_ok() {
                checked = view
                    .check(model)
                    .and_then(|()| view.check_tokens(model, &tokens, now));
            }
            assigned.extend(operation.and(model.token_at(view.index().0)).cloned());
        };
        let waiting = &running.waiting;
        let stage = &mut running.stages.apply;
        let (earlier, hub) = (&mut running.batch_effects, &running.hub);
        let mut has_installed = false;
        let execute = |effects: &mut apply::Effects<u64>| {
            has_installed |= effects.replace_peers;
            hub.publish(effects.watch.drain(..), &mut Default::default());
            earlier.push(std::mem::take(effects));
        };
        let effects = match stage.step(
            input,
            || now,
            |id| waiting.contains(&id),
            after_entry,
            execute,
        ) {
            Ok(effects) => effects,
            Err(reason) => return self.cannot_apply(member_index, &reason),
        };
        if has_installed || effects.replace_peers {
            checked = checked.and_then(|()| view.check(model));
            running.compacted_in_database = stage.applier().store().compact_revision();
            running.from_database = stage.applier().progress().index;
            for (_, moved) in running.tokens_seen.values_mut() {
                *moved = true;
            }
        }
        (running.tokens_seen).extend(assigned.into_iter().map(|prefix| (prefix, (now, false))));
        let has_applied = effects.progress.is_some();
        running.batch_effects.push(effects);
        if has_applied {
            // The checker's own reads must not fail.
            let bad = self.members[member_index].disk.fail_reads(None);
            checked = checked
                .and_then(|()| self.check_applied(member_index))
                .and_then(|()| self.check_compaction_hash(member_index));
            self.members[member_index].disk.fail_reads(bad);
        }
        if let Err(reason) = checked {
            self.fail(format!("{}: {reason}", name(member_index)));
        }
    }

    fn end_batch(&mut self, member_index: usize) {
        let life = self.members[member_index].run;
        let running = self.running(member_index);
        for effects in running.map_or(Vec::new(), |it| std::mem::take(&mut it.batch_effects)) {
            if self.is_current_run(member_index, life) {
                self.execute_apply(member_index, effects);
            }
        }
    }

    fn turn(&mut self, member_index: usize) {
        let now = self.instant(member_index);
        let running = self.running(member_index);
        let Some(running) = running.filter(|it| it.batch_effects.is_empty()) else {
            return;
        };
        let effects = running.stages.apply.handle_timeout(|| now);
        self.execute_apply(member_index, effects);
    }

    /// The apply stage writes nothing, so only a failed read may stop it.
    fn cannot_apply(&mut self, member_index: usize, reason: &str) {
        if self.is_read_failure(member_index, reason) {
            self.disk_failed(member_index, reason);
        } else {
            self.fail(format!("{} cannot apply: {reason}", name(member_index)));
        }
    }

    fn execute_apply(&mut self, member_index: usize, effects: apply::Effects<u64>) {
        for (id, answer) in &effects.answers {
            if !self.continue_or_crash(member_index) {
                return;
            }
            if let Some(running) = self.running(member_index)
                && running.waiting.remove(id)
            {
                self.answered(*id, answer);
            }
        }
        if let Some(progress) = effects.progress
            && let Some(running) = self.running(member_index)
        {
            for reader in running.applied.advance(progress.index) {
                self.read(member_index, reader);
            }
        }
        if !effects.watch.is_empty() {
            if !self.continue_or_crash(member_index) {
                return;
            }
            if let Some(running) = self.running(member_index) {
                running.hub.publish(effects.watch, &mut Default::default());
            }
        }
        let mut removed = false;
        for event in effects.events {
            match event {
                NodeEvent::NoSpace => self.raise_no_space(member_index),
                NodeEvent::RemovedSelf => removed = true,
                NodeEvent::FirstCommitInTerm | NodeEvent::ClusterAttributes => {}
            }
        }
        for input in effects.commit {
            if !self.continue_or_crash(member_index) {
                return;
            }
            self.push_log(member_index, log::Input::Commit(input));
        }
        for input in effects.raft {
            if !self.continue_or_crash(member_index) {
                return;
            }
            self.push_raft(member_index, input);
        }
        for job in effects.hashes {
            if let Some(running) = self.running(member_index) {
                let store = running.stages.apply.applier().store().clone();
                match job.run(&store) {
                    Err(reason) if !self.is_read_failure(member_index, &reason.to_string()) => {
                        self.fail(format!("{}: {reason}", name(member_index)));
                    }
                    _ => {}
                }
            }
        }
        if !effects.flushed.is_empty() {
            self.flushed(member_index, effects.flushed);
        }
        if effects.replace_peers {
            self.stats.count("databases installed");
        }
        if removed {
            let life = self.members[member_index].run;
            self.after(LEAVES_AFTER_US, Event::Leave(member_index, life));
        }
    }

    /// Checks that the revision never decreases, and that the state of all
    /// members is equal at the same index.
    fn check_applied(&mut self, member_index: usize) -> Result<(), String> {
        let Some(running) = self.running(member_index) else {
            return Ok(());
        };
        let applier = running.stages.apply.applier();
        let index = applier.progress().index;
        let revision = applier.store().current_revision();
        if revision < running.revision {
            return Err(format!(
                "its revision went from {} to {revision}",
                running.revision
            ));
        }
        running.revision = revision;
        if index.0 % 8 != 0 {
            return Ok(());
        }
        let hash = applier
            .store()
            .hash_kv(0)
            .map_err(|error| error.to_string())?;
        let seen = (hash.hash, hash.compact_revision);
        let digest = crate::digest::of(applier);
        self.stats.count("hashes compared");
        let first = *self.hashes.entry(index).or_insert(seen);
        if first != seen {
            return Err(format!(
                "has hash {seen:?} at index {index}, another member {first:?}"
            ));
        }
        let first = self.digests.entry(index).or_insert_with(|| digest.clone());
        if *first != digest {
            return Err(format!(
                "has state {digest} at index {index}, another member {first}"
            ));
        }
        Ok(())
    }

    /// Checks that all members that have applied a compaction give the same hash for it, however far they have deleted.
    fn check_compaction_hash(&mut self, member_index: usize) -> Result<(), String> {
        let member = &self.members[member_index];
        // A failed read makes a member give up the hash.
        let Some(running) = member.running.as_ref().filter(|_| !member.armed.reads) else {
            return Ok(());
        };
        let store = running.stages.apply.applier().store();
        let revision = store.compact_revision();
        if revision <= running.compacted_in_database || !store.compaction_pending() {
            return Ok(());
        }
        let hash = store.hash_kv(revision).map_err(|error| error.to_string())?;
        let seen = (hash.hash, hash.compact_revision);
        self.stats.count("compaction hashes compared");
        match *self.compaction_hashes.entry(revision).or_insert(seen) {
            first if first == seen => Ok(()),
            first => Err(format!(
                "has hash {seen:?} for the compaction at {revision}, another member {first:?}"
            )),
        }
    }

    fn begin_commit(&mut self, member_index: usize) {
        let early = self.rng.per_mille(500);
        let Some(running) = self.running(member_index) else {
            return;
        };
        running.commit = Unfinished::Begun;
        if early {
            match self.commit(member_index) {
                Some(effects) => {
                    if let Some(running) = self.running(member_index) {
                        running.commit = Unfinished::Done(effects);
                    }
                }
                None => return,
            }
        }
        let took = self.sync_time() + self.rng.range(0, self.plan.commit_max_us);
        self.isolate_during_commit(member_index, took);
        self.schedule(member_index, Stage::CommitDone, took, took + 1);
    }

    /// Runs the commit stage. Returns `None` if the member has crashed.
    fn commit(&mut self, member_index: usize) -> Option<commit::Effects> {
        let running = self.running(member_index)?;
        let input = running.commit_in.pop_front()?;
        let index = match &input {
            commit::Input::Commit(sealed) => Some(sealed.progress.index),
            _ => None,
        };
        let outcome = running.stages.commit.step(input);

        match outcome {
            Ok(effects) => {
                if self.mutation == Some(InjectedBug::LoseAppliedIndex)
                    && let Some(index) = index
                {
                    self.lose_index(member_index, index);
                }
                Some(effects)
            }
            Err(reason) => {
                self.disk_failed(member_index, &reason);
                None
            }
        }
    }

    fn lose_index(&mut self, member_index: usize, index: LogIndex) {
        let Some(running) = self.running(member_index) else {
            return;
        };
        let engine = running.stages.commit.engine.lock().clone();
        let behind = index.saturating_sub(3).0.to_be_bytes();
        if let Ok(mut tx) = engine.db().begin_write()
            && let Ok(mut meta) = tx.bucket_mut(b"meta")
            && meta
                .put(schema::CONSISTENT_INDEX.as_bytes(), &behind)
                .is_ok()
        {
            // If this write fails, the member's next write fails too.
            let _failed = tx.commit();
        }
    }

    fn end_commit(&mut self, member_index: usize) {
        let Some(running) = self.running(member_index) else {
            return;
        };
        let effects = match std::mem::replace(&mut running.commit, Unfinished::Idle) {
            Unfinished::Done(effects) => Some(effects),
            Unfinished::Begun => self.commit(member_index),
            Unfinished::Idle => return,
        };
        let (Some(effects), Some(running)) = (effects, self.running(member_index)) else {
            return;
        };

        if !running.commit_in.is_empty() {
            self.schedule(member_index, Stage::Commit, 5, 1_000);
        }
        self.stats.count("database writes");
        self.follow_commit(member_index, &effects);
        if effects
            .committed
            .is_some_and(|index| index.0 % REWRITE_EVERY == 0)
        {
            self.push_commit(member_index, commit::Input::Defragment { ticket: 0 });
        }
        if let Some(durable) = effects.durable {
            if !self.continue_or_crash(member_index) {
                return;
            }
            let (index, conf_state) = (durable.index, durable.conf_state);
            self.push_raft(member_index, Input::DatabaseDurable { index, conf_state });
        }
        for record in effects.snapshots {
            if !self.continue_or_crash(member_index) {
                return;
            }
            self.stats.count("snapshots saved");
            self.push_log(member_index, log::Input::Snapshot(record));
        }
        if let Some(index) = effects.committed {
            if !self.continue_or_crash(member_index) {
                return;
            }
            self.push_apply(member_index, apply::Input::Committed(index));
        }
        if let Some(report) = effects.report {
            self.push_apply(member_index, apply::Input::Report(report));
        }
        if let Some(view) = effects.installed {
            if !self.continue_or_crash(member_index) {
                return;
            }
            self.push_apply(member_index, apply::Input::Installed(view));
        }
        for (_, outcome) in effects.defragmented {
            if outcome.is_ok() {
                self.stats.count("databases rewritten");
            }
        }
        if effects.continue_defrag {
            self.pause_defragmentation(member_index);
        }
    }

    /// Schedules the next batch of a defragmentation, after the pause that the pacer gives for a batch of random length.
    fn pause_defragmentation(&mut self, member_index: usize) {
        let started = self.instant(member_index);
        let ended = started + Duration::from_micros(self.rng.range(0, 5_000));
        if let Some(running) = self.running(member_index) {
            let pause = (running.stages.pacer).charge(Work::Defragmentation, started, ended);
            if !pause.is_zero() {
                self.stats.count("pauses of background work");
            }
            let pause_us = pause.as_micros() as u64;
            self.schedule(member_index, Stage::Defragment, pause_us, pause_us + 1);
        }
    }
}
