//! The configuration of a node.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ferrite_datadir::files::DatabaseFiles;
use ferrite_datadir::{DataDir, DatabaseOptions};
use ferrite_membership::Version;
use ferrite_metrics::Metrics;
use ferrite_peer::Dialer;

use crate::memory::{Budget, Share};

/// The configuration of a node. The paths need not exist yet.
#[derive(Debug, Clone)]
pub struct Config {
    /// Name of this member.
    pub name: String,
    /// Data directory of the member.
    pub data_dir: PathBuf,
    /// Directory of the write-ahead log, if it is not in the data directory.
    pub wal_dir: Option<PathBuf>,
    /// Advertised client URLs of this member.
    pub client_urls: Vec<String>,
    /// Advertised peer URLs of this member.
    pub peer_urls: Vec<String>,
    /// `--initial-cluster`.
    pub initial_cluster: String,
    /// `--initial-cluster-token`.
    pub initial_cluster_token: String,
    /// Whether to bootstrap a new cluster (`new`) or to join an existing one (`existing`).
    pub new_cluster: bool,
    /// `--join`. It replaces the three settings above, and requires [`MaintenanceConfig::auto_rejoin`].
    pub join: Option<JoinConfig>,
    /// The member runs as a witness.
    pub is_witness: bool,
    /// `--leader-priority`.
    pub leader_priority: u64,
    /// Length of a tick, which is the heartbeat interval.
    pub tick: Duration,
    /// Election timeout in ticks.
    pub election_ticks: usize,
    /// Advance the election clock at start, so that the first election begins sooner.
    pub advance_election_at_start: bool,
    /// Run a pre-vote before each election.
    pub pre_vote: bool,
    /// Entries applied between two `.snap` files.
    pub snapshot_count: u64,
    /// Entries kept in memory for slow followers.
    pub snapshot_catchup_entries: u64,
    /// Database size in bytes from which writes are refused; `None` for no limit.
    pub quota_bytes: Option<u64>,
    /// Largest encoded request in bytes.
    pub max_request_bytes: usize,
    /// Operations allowed in a transaction.
    pub max_txn_ops: usize,
    /// Longest time between two commits of the database file.
    pub batch_interval: Duration,
    /// Time without a write after which a commit is due earlier.
    pub batch_pause: Option<Duration>,
    /// Number of changes that triggers a commit at once.
    pub batch_limit: usize,
    /// `.snap` files to keep; 0 for all.
    pub max_snapshots: usize,
    /// Log segments to keep after they are released; 0 for all.
    pub max_wals: usize,
    /// Most learners in the cluster.
    pub max_learners: usize,
    /// Refuse membership changes that could cost the cluster its quorum.
    pub strict_reconfig_check: bool,
    /// Turn this member's data into a cluster of one member.
    pub force_new_cluster: bool,
    /// Skip every fsync.
    pub no_fsync: bool,
    /// Bytes of memory that the process may use; `None` for all of the machine's memory.
    pub memory_limit: Option<u64>,
    /// A peer connection is closed after this time without data.
    pub peer_read_timeout: Duration,
    /// Time limit of a write to a peer connection.
    pub peer_write_timeout: Duration,
    /// Most incoming peer connections at once.
    pub peer_connections_max: usize,
    /// A simple token expires after this time without use.
    pub token_ttl: Duration,
    /// Requests that take longer than this to apply are logged.
    pub warn_apply: Duration,
    /// Opens connections to other members.
    pub dialer: Dialer,
    /// Background tasks: checks, compaction, leases and versions.
    pub maintenance: MaintenanceConfig,
    /// The metrics of this process.
    pub metrics: Arc<Metrics>,
}

/// How a member finds its cluster.
#[derive(Debug, Clone)]
pub struct JoinConfig {
    /// Where it asks first.
    pub seeds: Vec<Seed>,
    /// `--cluster-size`.
    pub size: usize,
    /// Bootstrap without an order.
    pub auto_init: bool,
    /// Replace the own ID if its log is lost. Only `--auto-rejoin=false` turns this off.
    pub replaces_lost_id: bool,
    /// Each peer listener requires a certificate.
    pub has_peer_certificates: bool,
}

impl JoinConfig {
    /// A digest of `--join`. An empty member trusts only callers with the same one, because addresses are reused.
    pub fn digest(&self) -> String {
        // A port that the item has not named is the member's own.
        let urls: Vec<String> = self
            .seeds
            .iter()
            .map(|it| {
                it.url
                    .trim_end_matches(|c: char| it.may_have_srv && c.is_ascii_digit())
                    .to_owned()
            })
            .collect();
        format!("{:x}", ferrite_lifecycle::flags::urls_digest(&urls))
    }
}

/// One item of `--join`.
#[derive(Debug, Clone)]
pub struct Seed {
    /// A peer URL, whose host may have several addresses.
    pub url: String,
    /// The item has named no port, so SRV records of the host come first.
    pub may_have_srv: bool,
}

/// Settings of a member's background tasks. The default is etcd's.
#[derive(Debug, Clone)]
pub struct MaintenanceConfig {
    /// Compare the data with that of the other members of Ferrite, and give way to a majority. The next three are etcd's checks.
    pub compares_data: bool,
    /// Before a restarted member serves clients, compare its data with the other members'.
    pub initial_corrupt_check: bool,
    /// Interval between two comparisons of the current data; zero for none.
    pub corrupt_check_time: Duration,
    /// Interval between two comparisons of the compaction hashes; `None` for none.
    pub compact_hash_check_time: Option<Duration>,
    /// Interval between two checks whether a downgrade is complete; zero for none.
    pub downgrade_check_time: Duration,
    /// At start, defragment the database file if it has at least this many free bytes; zero for never.
    pub bootstrap_defrag_threshold_bytes: u64,
    /// Defragment the database file when much of it is free.
    pub auto_defrag: bool,
    /// End this member's NOSPACE alarm when the database is clearly below its quota again.
    pub auto_disarm: bool,
    /// Interval between two checkpoints of a lease's remaining TTL; `None` for none.
    pub lease_checkpoint_interval: Option<Duration>,
    /// Persist the checkpoints whatever the cluster version is.
    pub lease_checkpoint_persist: bool,
    /// Let the leader renew a lease that it knows without first applying every committed entry.
    pub fast_lease_keep_alive: bool,
    /// Under overload, still accept requests that free resources.
    pub priority_requests: bool,
    /// Retention of automatic compaction; `None` for no automatic compaction.
    pub auto_compaction: Option<Retention>,
    /// Keys that one batch of a compaction may examine.
    pub compaction_batch_limit: usize,
    /// Shortest pause between two batches of a compaction.
    pub compaction_pause: Duration,
    /// Highest cluster version to allow, so that a rollback to an older server stays possible.
    pub hold_cluster_version: Option<Version>,
    /// Interval between two scrubs; zero for none.
    pub scrub_interval: Duration,
    /// Get a new ID from the cluster after the log is lost.
    pub auto_rejoin: bool,
    /// Repair a damaged database from the other members.
    pub auto_repair: bool,
}

impl Default for MaintenanceConfig {
    fn default() -> Self {
        MaintenanceConfig {
            compares_data: false,
            initial_corrupt_check: false,
            corrupt_check_time: Duration::ZERO,
            compact_hash_check_time: None,
            downgrade_check_time: Duration::from_secs(5),
            bootstrap_defrag_threshold_bytes: 0,
            auto_defrag: false,
            auto_disarm: false,
            lease_checkpoint_interval: None,
            lease_checkpoint_persist: false,
            fast_lease_keep_alive: true,
            priority_requests: false,
            auto_compaction: None,
            compaction_batch_limit: 1_000,
            compaction_pause: Duration::ZERO,
            hold_cluster_version: None,
            scrub_interval: Duration::ZERO,
            auto_rejoin: false,
            auto_repair: true,
        }
    }
}

/// What automatic compaction keeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Retention {
    /// Every revision that was current during this time.
    Period(Duration),
    /// This many of the newest revisions.
    Revisions(i64),
}

impl Retention {
    /// The shortest period: a tenth of it, the sampling interval, is still at least one nanosecond.
    pub const PERIOD_MIN: Duration = Duration::from_nanos(10);
}

impl Config {
    /// The shares of the memory limit.
    pub fn budget(&self) -> Budget {
        Budget::of(self.memory_limit)
    }

    /// The most memory in bytes that one transaction may take beyond its message.
    pub fn request_memory_max(&self) -> usize {
        self.budget()
            .transaction_bytes()
            .max(self.max_request_bytes)
    }

    /// Where the files of the member are, and how they are written.
    pub fn directory(&self) -> DataDir {
        DataDir {
            path: self.data_dir.clone(),
            wal_dir: self.wal_dir.clone(),
            no_fsync: self.no_fsync,
            cache_bytes: self.budget().bytes(Share::PageCache),
            metrics: Arc::clone(&self.metrics),
        }
    }

    /// See [`DataDir::database_options`].
    pub fn database_options(&self) -> DatabaseOptions {
        self.directory().database_options()
    }

    /// See [`DataDir::member_dir`].
    pub fn member_dir(&self) -> PathBuf {
        self.directory().member_dir()
    }

    /// See [`DataDir::snap_dir`].
    pub fn snap_dir(&self) -> PathBuf {
        self.directory().snap_dir()
    }

    /// See [`DataDir::wal_dir`].
    pub fn wal_dir(&self) -> PathBuf {
        self.directory().wal_dir()
    }

    /// See [`DataDir::database`].
    pub fn database(&self) -> PathBuf {
        self.directory().database()
    }

    /// See [`DataDir::files`].
    pub fn files(&self) -> DatabaseFiles {
        self.directory().files()
    }

    /// The election timeout.
    pub fn election_timeout(&self) -> Duration {
        self.tick * u32::try_from(self.election_ticks).unwrap_or(u32::MAX)
    }

    /// Time limit of a proposal or a linearizable read.
    pub fn request_timeout(&self) -> Duration {
        Duration::from_secs(5) + self.election_timeout() * 2
    }
}

/// The default of `--leader-priority`, and the priority of etcd.
pub const LEADER_PRIORITY_DEFAULT: u64 = 1;
/// The etcd version that this server reports and implements.
pub const ETCD_VERSION: &str = "3.7.5";
/// The oldest cluster version that this server is compatible with.
pub const MIN_CLUSTER_VERSION: &str = "3.0.0";

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// A member that bootstraps a cluster of one.
    pub(crate) fn alone(data_dir: &std::path::Path) -> Config {
        Config {
            name: "a".into(),
            data_dir: data_dir.to_owned(),
            wal_dir: None,
            client_urls: vec!["http://127.0.0.1:1".into()],
            peer_urls: vec!["http://127.0.0.1:2".into()],
            initial_cluster: "a=http://127.0.0.1:2".into(),
            initial_cluster_token: "token".into(),
            new_cluster: true,
            join: None,
            is_witness: false,
            leader_priority: 1,
            tick: Duration::from_millis(100),
            election_ticks: 10,
            advance_election_at_start: true,
            pre_vote: true,
            snapshot_count: 10_000,
            snapshot_catchup_entries: 5_000,
            quota_bytes: None,
            max_request_bytes: 1 << 20,
            max_txn_ops: 128,
            batch_interval: Duration::from_millis(100),
            batch_pause: None,
            batch_limit: 10_000,
            max_snapshots: 5,
            max_wals: 5,
            max_learners: 1,
            strict_reconfig_check: true,
            force_new_cluster: false,
            no_fsync: true,
            memory_limit: None,
            peer_read_timeout: Duration::from_secs(5),
            peer_write_timeout: Duration::from_secs(5),
            peer_connections_max: 100,
            warn_apply: Duration::from_secs(1),
            token_ttl: Duration::from_secs(300),
            dialer: Default::default(),
            metrics: Default::default(),
            maintenance: MaintenanceConfig::default(),
        }
    }
}
