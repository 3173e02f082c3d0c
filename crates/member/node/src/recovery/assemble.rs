//! Builds the four stages of a recovered member and sets their parameters, both for the threads of a running process
//! and for the simulator.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use ferrite_datadir::disk::Disk;
use ferrite_mvcc::Store;
use ferrite_proto::{LogIndex, MemberId};
use ferrite_raft::{NO_LIMIT, RawNode, ReadOnlyOption};
use parking_lot::Mutex;

use super::recover::{Recovered, with_later_changes};
use super::{StartError, downgrade::needs_snapshot};
use crate::config::Config;
use crate::memory::Share;
use crate::stage::apply::{ApplyStage, Params as ApplyParams, bytes_in_memory};
use crate::stage::commit::{CommitStage, DefragQueue};
use crate::stage::compaction;
use crate::stage::log::LogStage;
use crate::stage::pacer::Pacer;
use crate::stage::raft::{CatchUpLimits, Params, RaftStage};
use crate::state::publisher::Publisher;

/// Write a `.snap` file after this many times the share `log` in entries, even if fewer than
/// `snapshot_count` entries were applied.
const SNAPSHOT_LOG_FACTOR: usize = 2;
/// Most bytes of entries in one append message.
const APPEND_BYTES_MAX: u64 = 1 << 20;
/// Most unacknowledged append messages to one follower.
const INFLIGHT_MESSAGES_MAX: usize = 512;
/// Most bytes of entries passed to the apply stage at once.
const APPLY_BYTES_MAX: u64 = 16 << 20;
/// The log is kept for a member that has received a database until it has made no progress for this many milliseconds.
const CATCH_UP_IDLE_MS: u128 = 30_000;
/// An unanswered read-index message is sent again after this many milliseconds.
pub(crate) const READ_RETRY_MS: u128 = 500;

/// Gives the store its temporary files for compacted pairs.
fn set_spill(config: &Config, disk: &Disk, store: &Store) {
    let quota = config.quota_bytes.unwrap_or(u64::MAX);
    if let Some(spill) = disk.spill(&config.directory(), quota, config.budget().held_bytes()) {
        store.set_spill(spill);
    }
}

/// The stages of one member. `R` is the type of a waiting linearizable read.
pub struct Stages<R> {
    /// Consensus.
    pub raft: RaftStage<R>,
    /// The write-ahead log.
    pub log: LogStage,
    /// The replicated state.
    pub apply: ApplyStage,
    /// The database file.
    pub commit: CommitStage,
    /// The budget of background work.
    pub pacer: Pacer,
}

/// Builds the stages. `seed` randomizes the election timeouts. `first_read_context` must differ from the value that
/// an earlier run of this member used.
///
/// # Errors
/// [`StartError::Raft`]: the recovered log, hard state and membership contradict each other.
pub fn assemble<R>(
    config: &Config,
    recovered: Recovered,
    seed: u64,
    first_read_context: u64,
    now: Instant,
) -> Result<Stages<R>, StartError> {
    let member_id = recovered.member_id;
    let applied = recovered.applier.progress().index;
    let snaps = recovered
        .disk
        .snap_dir(&config.snap_dir())
        .with_metrics(Arc::clone(&config.metrics));
    let owes_snapshot = needs_snapshot(recovered.applier.cluster(), recovered.storage.log());
    let bytes_since_snapshot = applied_bytes(&recovered);
    let removed = removed_before_start(&recovered);
    let core = RawNode::new(
        raft_config(config, member_id, applied, seed),
        recovered.storage,
    )?;
    let tick_ms = config.tick.as_millis().max(1);
    let ticks = |ms: u128| usize::try_from(ms / tick_ms).unwrap_or(usize::MAX);
    let mut raft = RaftStage::new(
        core,
        recovered.hard_state,
        Params {
            id: member_id,
            election_ticks: config.election_ticks,
            read_retry_ticks: ticks(READ_RETRY_MS).max(1),
            hold_ticks: ticks(config.request_timeout().as_millis()),
            strict_reconfig_check: config.strict_reconfig_check,
            catchup_entries: config.snapshot_catchup_entries,
            log_bytes_max: config.budget().bytes(Share::Log) as u64,
            catch_up: CatchUpLimits {
                bytes: config.budget().catch_up_bytes() as u64,
                idle_ticks: ticks(CATCH_UP_IDLE_MS),
            },
            pre_vote: config.pre_vote,
            priority: config.leader_priority,
            first_read_context,
        },
    );
    raft.begin(recovered.applier.cluster());
    raft.ignore_members(removed);
    raft.set_untouched(recovered.history.is_untouched());
    let log = LogStage::new(
        recovered.wal,
        snaps.clone(),
        member_id,
        config.max_wals,
        recovered.last_snapshot,
    )
    .with_max_snapshots(config.max_snapshots);
    set_spill(config, &recovered.disk, recovered.applier.store());
    let commit = CommitStage {
        backend: recovered.applier.backend().clone(),
        engine: Arc::new(Mutex::new(recovered.engine)),
        disk: recovered.disk,
        snaps,
        files: config.files(),
        database_options: config.database_options(),
        max_snapshots: config.max_snapshots,
        last_snapshot: recovered.last_snapshot,
        defragmentation: DefragQueue::default(),
    };
    let pacer = Pacer::new(Arc::clone(&config.metrics), now);
    let publisher = Publisher::new(config, &recovered.applier, now);
    let apply = ApplyStage::new(
        recovered.applier,
        publisher,
        recovered.history,
        ApplyParams {
            snap_dir: config.snap_dir(),
            batch_interval: config.batch_interval,
            batch_pause: config.batch_pause,
            batch_limit: config.batch_limit,
            batch_bytes: config.budget().batch_bytes(),
            buffer_bytes_max: config.budget().buffer_bytes(),
            warn_apply: config.warn_apply,
            snapshot_count: config.snapshot_count,
            last_snapshot: recovered.last_snapshot,
            snapshot_bytes: config.budget().bytes(Share::Log) * SNAPSHOT_LOG_FACTOR,
            bytes_since_snapshot,
            owes_snapshot,
            compaction: compaction_settings(config),
        },
        pacer.clone(),
        now,
    );
    Ok(Stages {
        raft,
        log,
        apply,
        commit,
        pacer,
    })
}

/// The bytes of the entries after the newest `.snap` file that the database already contains.
fn applied_bytes(recovered: &Recovered) -> usize {
    let indexes = recovered.last_snapshot + 1..=recovered.applier.progress().index;
    let applied = (recovered.storage.log().iter()).filter(|it| indexes.contains(&it.index));
    applied.map(bytes_in_memory).sum()
}

fn compaction_settings(config: &Config) -> compaction::Settings {
    compaction::Settings {
        batch_limit: config.maintenance.compaction_batch_limit,
        pause: config.maintenance.compaction_pause,
        commit_limit: config.batch_limit,
        commit_bytes: config.budget().batch_bytes() as u64,
    }
}

fn raft_config(
    config: &Config,
    id: MemberId,
    applied: LogIndex,
    seed: u64,
) -> ferrite_raft::Config {
    ferrite_raft::Config {
        id,
        election_tick: config.election_ticks,
        heartbeat_tick: 1,
        applied,
        async_storage_writes: true,
        max_size_per_msg: APPEND_BYTES_MAX,
        max_committed_size_per_ready: APPLY_BYTES_MAX,
        max_uncommitted_entries_size: NO_LIMIT,
        max_inflight_msgs: INFLIGHT_MESSAGES_MAX,
        max_inflight_bytes: NO_LIMIT,
        check_quorum: true,
        pre_vote: config.pre_vote,
        read_only: ReadOnlyOption::Safe,
        disable_proposal_forwarding: false,
        // Needed to propose again what was lost with a leader: see `stage/raft/in_flight.rs`.
        forward_in_term: true,
        skip_repeated_acks: true,
        runs_ahead_of_storage: true,
        requester_confirms_reads: true,
        counts_late_votes: true,
        disable_conf_change_validation: false,
        // A removed leader leads for one more election timeout, so that its heartbeats tell the other members that the removal is committed.
        step_down_on_removal: false,
        seed: id.0 ^ seed.rotate_left(32),
    }
}

/// The members whose removal is committed in the log, and missing in the database.
fn removed_before_start(recovered: &Recovered) -> BTreeSet<MemberId> {
    let (log, cluster) = (recovered.storage.log(), recovered.applier.cluster());
    let committed = log.partition_point(|entry| entry.index <= recovered.hard_state.commit);
    let later = with_later_changes(
        cluster,
        &log[..committed],
        recovered.applier.progress().index,
    );
    &later.removed - &cluster.removed
}

#[cfg(test)]
mod tests {
    use super::*;

    /// PR-10.
    #[test]
    fn raft_settings_equal_etcds() {
        let folder = std::path::Path::new("/nonexistent");
        let mut config = crate::config::tests::alone(folder);
        config.election_ticks = 10;
        config.pre_vote = true;
        let raft = raft_config(&config, MemberId(7), LogIndex(42), 1);
        assert_eq!((raft.id, raft.applied), (MemberId(7), LogIndex(42)));
        assert_eq!((raft.heartbeat_tick, raft.election_tick), (1, 10));
        assert_eq!(raft.max_size_per_msg, 1 << 20);
        assert_eq!(raft.max_inflight_msgs, 512);
        assert_eq!(raft.max_inflight_bytes, NO_LIMIT);
        assert!(raft.check_quorum && raft.pre_vote);
        config.election_ticks = 50;
        config.pre_vote = false;
        let raft = raft_config(&config, MemberId(7), LogIndex(42), 1);
        assert_eq!(raft.election_tick, 50);
        assert!(!raft.pre_vote);
    }
}
