//! The apply thread: runs the apply stage, wakes clients and readers, and connects to new members.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use ferrite_apply::Alarms;
use ferrite_datadir::version::major_minor;
use ferrite_membership::{Change, Cluster};
use ferrite_metrics::{Metrics, Operation};
use ferrite_mvcc::{CompactionProgress, Store};
use ferrite_peer::Transport;
use ferrite_proto::MemberId;
use ferrite_proto::etcdserverpb::{AlarmMember, AlarmType};

use super::links::Links;
use super::raft::RaftThread;
use super::{OnFatal, hash};
use crate::channel::mailbox::ReplyBatch;
use crate::channel::queue::QueueState;
use crate::channel::shared_stage::SharedStage;
use crate::stage::apply::{ApplyStage, Effects, Input as ApplyInput};
use crate::stage::compaction;
use crate::stage::log::Input as LogInput;
use crate::stage::raft::Input;
use crate::state::ids::hex;
use crate::state::leases::LeaseChange;
use crate::state::{ReadWaiter, membership_observer};

/// Sets the metric of the cluster version.
pub(crate) fn set_version_metric(metrics: &Metrics, cluster: &Cluster) {
    if let Some(version) = cluster.version {
        let short = major_minor(version);
        metrics.cluster_version.set_only([vec![short.as_str()]]);
    }
}

/// Sets the metrics of the raised alarms.
pub(crate) fn set_alarm_metrics(metrics: &Metrics, alarms: &Alarms) {
    let raised = alarms.list(AlarmType::None);
    let raised: Vec<(String, String)> = raised
        .iter()
        .map(|alarm| (hex(alarm.member_id), alarm.kind_name()))
        .collect();
    let raised = raised
        .iter()
        .map(|(member, kind)| vec![member.as_str(), kind.as_str()]);
    metrics.alarms.set_only(raised);
}

/// The state and the channels of the thread.
pub struct ApplyThread {
    /// The queues and the shared state.
    pub links: Links,
    /// Receives the applied entries.
    pub raft: SharedStage<RaftThread>,
    /// Notified when members are added or removed.
    pub transport: Transport,
    /// The ID of this member.
    pub member_id: MemberId,
    /// Requests that take longer than this to apply count as slow.
    pub warn_apply: Duration,
    /// The compaction in progress: when it began, and the total duration of its batches.
    pub compacting: Option<(Instant, Duration)>,
    /// The raised alarms, as the log has reported them.
    pub alarms: Vec<AlarmMember>,
    /// Called when the member must stop.
    pub on_fatal: OnFatal,
}

impl ApplyThread {
    /// Runs until the queue is closed.
    pub fn run(mut self, mut stage: ApplyStage) {
        stage.set_hub(self.links.hub.clone());
        for alarm in &self.alarms {
            tracing::warn!(
                alarm = alarm.kind_name(),
                from = %hex(alarm.member_id),
                "an alarm from before this start refuses writes; remove its cause, then run etcdctl alarm disarm"
            );
        }
        let (mut batch, links) = (VecDeque::new(), self.links.clone());
        while self.links.apply.recv_batch(&mut batch, stage.deadline()) == QueueState::Open {
            if let Err(reason) = self.take(&mut stage, &links, &mut batch) {
                return self.on_fatal.report(reason);
            }
        }
    }

    fn take(
        &mut self,
        stage: &mut ApplyStage,
        links: &Links,
        batch: &mut VecDeque<ApplyInput>,
    ) -> Result<(), String> {
        for command in batch.drain(..) {
            let waiters = &links.waiters;
            let (metrics, slow) = (&links.metrics, self.warn_apply);
            let seen = |operation: Option<Operation>, success, took| {
                if let Some(operation) = operation {
                    metrics.apply.observe(operation, success, took);
                    if took > slow {
                        metrics.slow_applies.inc();
                    }
                }
            };
            let store = Arc::clone(stage.applier().store());
            let execute = |effects: &mut _| self.execute(std::mem::take(effects), &store);
            let effects = stage.step(
                command,
                Instant::now,
                |id| waiters.is_waiting(id),
                seen,
                execute,
            )?;
            metrics.installing.set(stage.is_installing().into());
            self.execute(effects, stage.applier().store());
        }
        let effects = stage.handle_timeout(Instant::now);
        self.execute(effects, stage.applier().store());
        Ok(())
    }

    fn count_compaction(&mut self, batch: compaction::Batch) {
        let (started, took) = (batch.started, batch.took);
        let (began, sum) = self.compacting.take().unwrap_or((started, Duration::ZERO));
        let sum = sum + took;
        let metrics = &self.links.metrics;
        match batch.progress {
            CompactionProgress::Idle => {}
            CompactionProgress::AwaitingHash => self.compacting = Some((began, sum)),
            CompactionProgress::Working => {
                metrics.compaction_pause.observe(took);
                self.compacting = Some((began, sum));
            }
            CompactionProgress::Finished(_) => {
                metrics.compaction_pause.observe(took);
                metrics.compaction_index_pause.observe(sum);
                metrics.compaction_total.observe(began.elapsed());
                let unix = SystemTime::now().duration_since(UNIX_EPOCH);
                let unix = unix.map_or(0, |since| since.as_secs());
                metrics
                    .compaction_last
                    .set(i64::try_from(unix).unwrap_or(i64::MAX));
            }
        }
    }

    fn count_leases(&self, changes: &[LeaseChange]) {
        for change in changes {
            match change {
                LeaseChange::FirstCommitInTerm(_) => {}
                LeaseChange::Granted { ttl_seconds, .. } => {
                    self.links.metrics.lease_granted.inc();
                    let ttl = u64::try_from(*ttl_seconds).unwrap_or(0);
                    self.links.metrics.lease_ttl.observe_number(ttl);
                }
                LeaseChange::Revoked(_) => self.links.metrics.lease_revoked.inc(),
            }
        }
    }

    /// Logs each alarm that was raised or disarmed.
    fn tell_alarms(&mut self, now: &Alarms) {
        let before = std::mem::replace(&mut self.alarms, now.list(AlarmType::None));
        let now = &self.alarms;
        let new = now.iter().filter(|alarm| !before.contains(alarm));
        for alarm in new {
            tracing::warn!(
                alarm = alarm.kind_name(),
                from = %hex(alarm.member_id),
                "alarm raised"
            );
        }
        for alarm in before.iter().filter(|alarm| !now.contains(alarm)) {
            tracing::warn!(
                alarm = alarm.kind_name(),
                from = %hex(alarm.member_id),
                "alarm disarmed"
            );
        }
    }

    fn execute(&mut self, effects: Effects<ReadWaiter>, store: &Arc<Store>) {
        let cluster = effects.cluster;
        if let Some(cluster) = &cluster {
            set_version_metric(&self.links.metrics, cluster);
        }
        if let Some(alarms) = effects.alarms {
            self.tell_alarms(&alarms);
            set_alarm_metrics(&self.links.metrics, &alarms);
        }
        for change in &effects.membership {
            self.follow_membership(change);
        }
        // Raft is told of a refused change too, under the ID 0.
        let indexes = effects.raft.iter().filter_map(|input| match input {
            Input::ConfChange(index, it) if it.node_id != MemberId::NONE => Some(*index),
            _ => None,
        });
        for (change, index) in effects.membership.iter().zip(indexes) {
            membership_observer::tell(index, change);
        }
        if let (true, Some(cluster)) = (effects.replace_peers, &cluster) {
            replace_peers(&self.transport, cluster);
        }
        if let Some(progress) = effects.progress {
            let answered = effects.answers.iter().map(|(id, _)| *id);
            self.links.commit_times.applied(progress.index, answered);
        }
        self.count_leases(&effects.leases);
        for batch in effects.compacted {
            self.count_compaction(batch);
        }
        // First take the clients out of the registry: the raft thread proposes again what a client still waits for once its
        // entry would have been applied. Then notify raft, and the clients last: the caller of a membership change may request
        // the next one at once, and raft refuses it until it knows that the last one is applied.
        let answers = self.links.waiters.take_all(effects.answers);
        let mut raft = effects.raft;
        if raft
            .iter()
            .any(|input| matches!(input, Input::ConfChange(..)))
        {
            self.raft.push_all(std::mem::take(&mut raft));
        }
        let mut replies = ReplyBatch::default();
        for (waiter, answer) in answers {
            waiter.send_in(&mut replies, answer);
        }
        if let Some(progress) = effects.progress {
            for reader in self.links.applied.advance(progress.index) {
                reader.send_in(&mut replies, Ok(()));
            }
        }
        if !effects.watch.is_empty() {
            self.links.hub.publish(effects.watch, &mut replies);
        }
        drop(replies);
        for event in effects.events {
            // During shutdown the receiver may be gone.
            let _gone = self.links.events.send(event);
        }
        if !effects.commit.is_empty() {
            (self.links.wal).push_all(effects.commit.into_iter().map(LogInput::Commit));
        }
        if !raft.is_empty() {
            self.raft.push_all(raft);
        }
        for job in effects.hashes {
            hash::spawn(job, Arc::clone(store), self.links.pacer.clone());
        }
        for reply in effects.flushed {
            let _gone = reply.send(());
        }
    }

    fn follow_membership(&self, change: &Change) {
        match change {
            Change::Added(member) => {
                if member.id != self.member_id {
                    self.transport.add_peer(member.id, &member.peer_urls);
                }
                tracing::info!(
                    "local-member-id" = %format!("{:x}", self.member_id),
                    "added-peer-id" = %format!("{:x}", member.id),
                    "added-peer-peer-urls" = ?member.peer_urls,
                    "added-peer-is-learner" = member.is_learner,
                    "added member"
                );
            }
            Change::Updated(member) => {
                if member.id != self.member_id {
                    self.transport.update_peer(member.id, &member.peer_urls);
                }
                tracing::info!(
                    "updated-remote-peer-id" = %format!("{:x}", member.id),
                    "updated-remote-peer-urls" = ?member.peer_urls,
                    "updated member"
                );
            }
            Change::Promoted(id) => {
                tracing::info!("promoted-member-id" = %format!("{id:x}"), "promote member")
            }
            Change::Removed(id) => {
                if *id != self.member_id {
                    self.transport.remove_peer(*id);
                }
                tracing::info!("removed-remote-peer-id" = %format!("{id:x}"), "removed member");
            }
        }
    }
}

/// Connects to exactly the other members of `cluster`.
pub fn replace_peers(transport: &Transport, cluster: &Cluster) {
    for id in transport.peer_ids() {
        if !cluster.members.contains_key(&id) {
            transport.remove_peer(id);
        }
    }
    for member in cluster.members.values() {
        transport.update_peer(member.id, &member.peer_urls);
        transport.add_peer(member.id, &member.peer_urls);
    }
}
