//! The definition of every metric family: its name, help text, type and buckets. Those that begin with `ferrite_` are not etcd's.
//!
//! Families that are updated by events are fields of [`Metrics`]. Families whose values are computed during a scrape
//! are in [`on_scrape`], with their names only. A family with labels appears once it has a sample.

use std::sync::OnceLock;
use std::time::Duration;

use crate::cells::{Counter, Gauge, Histogram, LabelMap, MetricVec, ShardedCounter};
use crate::exposition::{Family, Kind, MetricFamilies};
use crate::grpc::GrpcMetrics;

/// Maximum number of client versions. Each release has one, and far fewer are in use at the same time.
const CLIENT_VERSIONS_MAX: usize = 64;
/// Maximum number of samples in a family whose label values come from the cluster or its operator.
const SAMPLES_MAX: usize = 256;

/// Defines the metrics without labels: field, type, constructor, kind, name, help text.
macro_rules! cells {
    ($( $(#[doc = $doc:literal])* $field:ident: $cell:ident $(= $make:expr)?, $kind:ident, $name:literal, $help:literal; )+) => {
        /// The metrics of a member. All of its threads share one instance.
        #[derive(Debug)]
        pub struct Metrics {
            $(
                #[doc = $help]
                pub $field: $cell,
            )+
            /// gRPC calls.
            pub calls: GrpcMetrics,
            /// Unary calls and streams by client version.
            pub client_requests: LabelMap<[ShardedCounter; 2]>,
            /// Duration of applying entries, by operation and success.
            pub apply: OperationHistograms,
            /// Duration of requests, by type and success.
            pub request: OperationHistograms,
            /// Duration of range requests; the index is 1 for successful ones and 0 for failures.
            pub range: [OnceLock<Histogram>; 2],
            /// Failed learner promotions by reason.
            pub promote_failures: MetricVec,
            /// Health checks: type, name, current result.
            pub healthcheck: MetricVec,
            /// Number of health checks: type, name, result.
            pub healthchecks: MetricVec,
            /// The current cluster version, and earlier ones with the value 0.
            pub cluster_version: MetricVec,
            /// Failed streams: direction, service.
            pub stream_failures: MetricVec,
            /// Reads from the v2 store, by action.
            pub store_reads: MetricVec,
            /// Writes to the v2 store, by action.
            pub store_writes: MetricVec,
            /// Feature gates: name and stage.
            pub features: MetricVec,
            /// What a diagnosis needs to know about the flags: name and value.
            pub settings: MetricVec,
            /// Active alarms, and earlier ones with the value 0: member and type.
            pub alarms: MetricVec,
            /// Requests above a rate of `--limits-file`: rule and mode.
            pub limit_waits: MetricVec,
            /// Requests that a rule of `--limits-file` refuses: rule and mode.
            pub limit_refusals: MetricVec,
            /// 1 if `--limits-file` was valid when it was last read, else 0.
            pub limits_file_valid: MetricVec,
            /// Scrapes by HTTP status code.
            pub scrapes: MetricVec,
        }

        impl Default for Metrics {
            fn default() -> Self {
                let scrapes = MetricVec::new(SAMPLES_MAX);
                for code in ["200", "500", "503"] {
                    scrapes.set(&[code], 0);
                }
                Metrics {
                    $( $field: cells!(@make $cell $(, $make)?), )+
                    calls: GrpcMetrics::default(),
                    client_requests: LabelMap::new(CLIENT_VERSIONS_MAX),
                    apply: OperationHistograms::new(|| Histogram::seconds(100, 20)),
                    request: OperationHistograms::new(|| Histogram::sharded_seconds(1_000, 14)),
                    range: Default::default(),
                    promote_failures: MetricVec::new(SAMPLES_MAX),
                    healthcheck: MetricVec::new(SAMPLES_MAX),
                    healthchecks: MetricVec::new(SAMPLES_MAX),
                    cluster_version: MetricVec::new(SAMPLES_MAX),
                    stream_failures: MetricVec::new(SAMPLES_MAX),
                    store_reads: MetricVec::new(SAMPLES_MAX),
                    store_writes: MetricVec::new(SAMPLES_MAX),
                    features: MetricVec::new(SAMPLES_MAX),
                    settings: MetricVec::new(SAMPLES_MAX),
                    alarms: MetricVec::new(SAMPLES_MAX),
                    limit_waits: MetricVec::new(SAMPLES_MAX),
                    limit_refusals: MetricVec::new(SAMPLES_MAX),
                    limits_file_valid: MetricVec::new(1),
                    scrapes,
                }
            }
        }

        impl Metrics {
            fn gather_cells(&self, page: &mut MetricFamilies, is_wanted: fn(&str) -> bool) {
                $(
                    let family = Family { name: $name, help: $help, kind: Kind::$kind };
                    if is_wanted(family.name) {
                        self.$field.show(&family, page);
                    }
                )+
            }
        }
    };
    (@make $cell:ident) => { $cell::default() };
    (@make $cell:ident, $make:expr) => { $make };
}

/// A metric that can add itself to a page.
trait Show {
    fn show(&self, family: &Family, page: &mut MetricFamilies);
}

impl Show for Counter {
    fn show(&self, family: &Family, page: &mut MetricFamilies) {
        page.number(family, &[], self.get() as f64);
    }
}

impl Show for ShardedCounter {
    fn show(&self, family: &Family, page: &mut MetricFamilies) {
        page.number(family, &[], self.get() as f64);
    }
}

impl Show for Gauge {
    fn show(&self, family: &Family, page: &mut MetricFamilies) {
        page.number(family, &[], self.get() as f64);
    }
}

impl Show for Histogram {
    fn show(&self, family: &Family, page: &mut MetricFamilies) {
        page.histogram(family, &[], self);
    }
}

/// Buckets from one millisecond to eight seconds, which most of etcd's histograms have.
fn disk() -> Histogram {
    Histogram::seconds(1_000, 14)
}

/// Like [`disk`], but sharded for all threads that serve clients.
fn sending() -> Histogram {
    Histogram::sharded_seconds(1_000, 14)
}

cells! {
    leader_changes: Counter, Counter, "etcd_server_leader_changes_seen_total",
        "The number of leader changes seen.";
    promote_successes: Counter, Counter, "etcd_server_learner_promote_successes",
        "The total number of successful learner promotions while this member is leader.";
    heartbeat_failures: Counter, Counter, "etcd_server_heartbeat_send_failures_total",
        "The total number of leader heartbeat send failures (likely overloaded from slow disk).";
    installing: Gauge, Gauge, "etcd_server_snapshot_apply_in_progress_total",
        "1 if the server is applying the incoming snapshot. 0 if none.";
    proposals_failed: ShardedCounter, Counter, "etcd_server_proposals_failed_total",
        "The total number of failed proposals seen.";
    slow_applies: ShardedCounter, Counter, "etcd_server_slow_apply_total",
        "The total number of slow apply requests (likely overloaded from slow disk).";
    slow_reads: Counter, Counter, "etcd_server_slow_read_indexes_total",
        "The total number of pending read indexes not in sync with leader's or timed out read index requests.";
    failed_reads: Counter, Counter, "etcd_server_read_indexes_failed_total",
        "The total number of failed read indexes seen.";
    health_success: Counter, Counter, "etcd_server_health_success",
        "The total number of successful health checks";
    health_failures: Counter, Counter, "etcd_server_health_failures",
        "The total number of failed health checks";
    watchers_coalescing: Gauge, Gauge, "etcd_grpc_proxy_watchers_coalescing_total",
        "Total number of current watchers coalescing";
    events_coalescing: ShardedCounter, Counter, "etcd_grpc_proxy_events_coalescing_total",
        "Total number of events coalescing";
    cache_keys: Gauge, Gauge, "etcd_grpc_proxy_cache_keys_total",
        "Total number of keys/ranges cached";
    cache_hits: ShardedCounter, Gauge, "etcd_grpc_proxy_cache_hits_total",
        "Total number of cache hits";
    cache_misses: ShardedCounter, Gauge, "etcd_grpc_proxy_cache_misses_total",
        "Total number of cache misses";
    sent_bytes: ShardedCounter, Counter, "etcd_network_client_grpc_sent_bytes_total",
        "The total number of bytes sent to grpc clients.";
    received_bytes: ShardedCounter, Counter, "etcd_network_client_grpc_received_bytes_total",
        "The total number of bytes received from grpc clients.";
    wal_fsync: Histogram = disk(), Histogram, "etcd_disk_wal_fsync_duration_seconds",
        "The latency distributions of fsync called by WAL.";
    wal_write: Histogram = disk(), Histogram, "etcd_disk_wal_write_duration_seconds",
        "The latency distributions of write called by WAL.";
    wal_write_bytes: Counter, Gauge, "etcd_disk_wal_write_bytes_total",
        "Total number of bytes written in WAL.";
    commit: Histogram = disk(), Histogram, "etcd_disk_backend_commit_duration_seconds",
        "The latency distributions of commit called by backend.";
    commit_rebalance: Histogram = disk(), Histogram, "etcd_debugging_disk_backend_commit_rebalance_duration_seconds",
        "The latency distributions of commit.rebalance called by bboltdb backend.";
    commit_spill: Histogram = disk(), Histogram, "etcd_debugging_disk_backend_commit_spill_duration_seconds",
        "The latency distributions of commit.spill called by bboltdb backend.";
    commit_write: Histogram = disk(), Histogram, "etcd_debugging_disk_backend_commit_write_duration_seconds",
        "The latency distributions of commit.write called by bboltdb backend.";
    defrag: Histogram = Histogram::seconds(100_000, 13), Histogram, "etcd_disk_backend_defrag_duration_seconds",
        "The latency distribution of backend defragmentation.";
    snapshot: Histogram = Histogram::seconds(10_000, 17), Histogram, "etcd_disk_backend_snapshot_duration_seconds",
        "The latency distribution of backend snapshots.";
    defrag_inflight: Gauge, Gauge, "etcd_disk_defrag_inflight",
        "Whether or not defrag is active on the member. 1 means active, 0 means not.";
    snap_fsync: Histogram = disk(), Histogram, "etcd_snap_fsync_duration_seconds",
        "The latency distributions of fsync called by snap.";
    snap_db_save: Histogram = Histogram::seconds(100_000, 10), Histogram, "etcd_snap_db_save_total_duration_seconds",
        "The total latency distributions of v3 snapshot save";
    snap_db_fsync: Histogram = disk(), Histogram, "etcd_snap_db_fsync_duration_seconds",
        "The latency distributions of fsyncing .snap.db file";
    snap_marshalling: Histogram = disk(), Histogram, "etcd_debugging_snap_save_marshalling_duration_seconds",
        "The marshalling cost distributions of save called by snapshot.";
    snap_save: Histogram = disk(), Histogram, "etcd_debugging_snap_save_total_duration_seconds",
        "The total latency distributions of save called by snapshot.";
    hash: Histogram = Histogram::seconds(10_000, 15), Histogram, "etcd_mvcc_hash_duration_seconds",
        "The latency distribution of storage hash operation.";
    hash_rev: Histogram = Histogram::seconds(10_000, 15), Histogram, "etcd_mvcc_hash_rev_duration_seconds",
        "The latency distribution of storage hash by revision operation.";
    events: ShardedCounter, Counter, "etcd_debugging_mvcc_events_total",
        "Total number of events sent by this member.";
    compaction_last: Gauge, Gauge, "etcd_debugging_mvcc_db_compaction_last",
        "The unix time of the last db compaction. Resets to 0 on start.";
    compaction_index_pause: Histogram = Histogram::milliseconds(500, 14), Histogram,
        "etcd_debugging_mvcc_index_compaction_pause_duration_milliseconds",
        "Bucketed histogram of index compaction pause duration.";
    compaction_pause: Histogram = Histogram::milliseconds(1_000, 13), Histogram,
        "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds",
        "Bucketed histogram of db compaction pause duration.";
    compaction_total: Histogram = Histogram::milliseconds(100_000, 14), Histogram,
        "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds",
        "Bucketed histogram of db compaction total duration.";
    lease_granted: Counter, Counter, "etcd_debugging_lease_granted_total",
        "The total number of granted leases.";
    lease_revoked: Counter, Counter, "etcd_debugging_lease_revoked_total",
        "The total number of revoked leases.";
    lease_renewed: ShardedCounter, Counter, "etcd_debugging_lease_renewed_total",
        "The number of renewed leases seen by the leader.";
    lease_ttl: Histogram = Histogram::numbers(1, 24), Histogram, "etcd_debugging_lease_ttl_total",
        "Bucketed histogram of lease TTLs.";
    lease_expired: Counter, Counter, "etcd_debugging_server_lease_expired_total",
        "The total number of expired leases.";
    watch_send: Histogram = sending(), Histogram,
        "etcd_debugging_server_watch_send_loop_watch_stream_duration_seconds",
        "The total duration in seconds of running through the send loop watch stream response all events.";
    watch_send_event: Histogram = sending(), Histogram,
        "etcd_debugging_server_watch_send_loop_watch_stream_duration_per_event_seconds",
        "The average duration in seconds of running through the send loop watch stream response, per event.";
    watch_control: Histogram = sending(), Histogram,
        "etcd_debugging_server_watch_send_loop_control_stream_duration_seconds",
        "The total duration in seconds of running through the send loop control stream response.";
    watch_progress: Histogram = sending(), Histogram,
        "etcd_debugging_server_watch_send_loop_progress_duration_seconds",
        "The total duration in seconds of running through the progress loop control stream response.";
    pacing_waits: ShardedCounter, Counter, "ferrite_pacing_waits_total",
        "The number of proposals that had to wait for their turn.";
    pacing_wait: Histogram = sending(), Histogram, "ferrite_pacing_wait_seconds",
        "How long proposals waited until they got their turn.";
    pacing_compaction: Histogram = sending(), Histogram, "ferrite_pacing_compaction_pause_seconds",
        "Pauses that compactions took because clients were writing.";
    pacing_hash: Histogram = sending(), Histogram, "ferrite_pacing_hash_pause_seconds",
        "Pauses that hashes of compactions took because clients were writing.";
    pacing_defragmentation: Histogram = sending(), Histogram, "ferrite_pacing_defragmentation_pause_seconds",
        "Pauses that defragmentations took because clients were writing.";
    pacing_transfer: Histogram = sending(), Histogram, "ferrite_pacing_transfer_pause_seconds",
        "Pauses that transfers of the database took because clients were writing.";
    pacing_scrub: Histogram = sending(), Histogram, "ferrite_pacing_scrub_pause_seconds",
        "Pauses that scrubs took because clients were writing.";
    transfer_sent: Gauge, Gauge, "ferrite_transfer_sent_bytes",
        "Bytes sent so far by the transfers of the database that are in progress.";
    transfer_send_size: Gauge, Gauge, "ferrite_transfer_send_size_bytes",
        "Total size of the transfers of the database that this member is sending.";
    transfer_received: Gauge, Gauge, "ferrite_transfer_received_bytes",
        "Bytes received so far by the transfer of a database that is in progress.";
    transfer_receive_size: Gauge, Gauge, "ferrite_transfer_receive_size_bytes",
        "Size of the transfer that this member is receiving; 0 if its sender has not announced it.";
    database_damaged: Gauge, Gauge, "ferrite_database_damaged",
        "1 if this member has found damage in its database and has not repaired it. 0 if not.";
    data_differs: Gauge, Gauge, "ferrite_data_differs",
        "1 if the data of this member differs from that of another voter, and no majority has the data of this member. 0 if not.";
    data_agreed_at: Gauge, Gauge, "ferrite_data_last_agreed_timestamp_seconds",
        "When a majority of the voters last had the same data as this member; 0 if none has since the start.";
    repaired_at: Gauge, Gauge, "ferrite_repair_last_timestamp_seconds",
        "When this process last repaired its database, or replaced its ID or a log segment because of damage; 0 if never.";
    scrub_completed_at: Gauge, Gauge, "ferrite_scrub_last_completed_timestamp_seconds",
        "When the last complete scrub of the database and the log ended; 0 if none has since the start.";
    scrub_damaged_files: Gauge, Gauge, "ferrite_scrub_last_damaged_files",
        "The number of damaged files that the last scrub found.";
    pacing_refusals: Counter, Counter, "ferrite_pacing_refusals_total",
        "The number of proposals refused because those that wait took too much memory or time.";
    scrapes_in_flight: Gauge, Gauge, "promhttp_metric_handler_requests_in_flight",
        "Current number of scrapes being served.";
}

/// Families whose values are computed during a scrape.
pub mod on_scrape {
    use super::{Family, Kind};

    macro_rules! families {
        ($( $constant:ident, $kind:ident, $name:literal, $help:literal; )+) => {
            $(
                #[doc = $help]
                pub const $constant: Family = Family { name: $name, help: $help, kind: Kind::$kind };
            )+
        };
    }

    families! {
        STAGE_BUSY, Gauge, "ferrite_stage_busy_seconds",
            "How long a stage has been working on its current batch. 0 if it is idle.";
        WAITING, Gauge, "ferrite_member_waiting",
            "1 for each thing that the member waits for. The labels are its state, the reason and the way out.";
        CERTIFICATE_EXPIRY, Gauge, "ferrite_certificate_expiry_timestamp_seconds",
            "For each file of certificates or CAs in use: when the first of its certificates expires, in seconds since 1970.";
        PEER_UNREACHABLE, Gauge, "ferrite_peer_unreachable",
            "1 for each member to which this one has no connection. The label reason has the last error.";
        DISK_FREE, Gauge, "ferrite_disk_free_bytes",
            "Free space beyond the margin, on the fullest file system of the data directory and the log.";
        IS_WITNESS, Gauge, "ferrite_is_witness",
            "1 on a witness.";
        ONE_COPY, Gauge, "ferrite_writes_have_one_copy",
            "On a witness and on a leader beside one: 1 while the other member with data lacks writes that the witness has acknowledged.";
        ONE_COPY_PERIODS, Gauge, "ferrite_one_copy_periods",
            "On a witness: how often writes have begun to have one copy since the last write that had two.";
        WITNESS_STALLED, Gauge, "ferrite_witness_disk_stalled",
            "On a witness, and on a member that it refuses for this reason: 1 while the disk of the witness does not answer.";
        CLUSTER_SIZE, Gauge, "ferrite_cluster_size",
            "With --join: the number of voters that the cluster admits.";
        OUTSIDE_MEMBER, Gauge, "ferrite_outside_member",
            "With --join: 1 for each process outside the membership that asks this member for admission.";
        PACING_IN_RAFT, Gauge, "ferrite_pacing_in_raft_bytes",
            "Cost of the proposals of this member's clients that are on their way through raft.";
        PACING_LOAD, Gauge, "ferrite_pacing_load",
            "Share of the recent time in which the log wrote entries. Background work pauses in proportion to it.";
        PACING_WAITING, Gauge, "ferrite_pacing_waiting_bytes",
            "Cost of the proposals that wait for their turn.";
        MEMORY_LIMIT, Gauge, "ferrite_memory_limit_bytes",
            "Memory that the member divides into shares: the flag, the limit of its control group, or the machine's memory.";
        MEMORY_SHARE, Gauge, "ferrite_memory_share_bytes",
            "Size of each share of the memory limit.";
        MEMORY_USED, Gauge, "ferrite_memory_used_bytes",
            "Memory that each share holds, and an estimate for the key index.";
        HELD_REVISIONS, Gauge, "ferrite_compaction_held_bytes",
            "Size of the compacted revisions that are kept in temporary files because unfinished responses need them.";
        LIMIT_STORED, Gauge, "ferrite_limit_stored_bytes",
            "Bytes of the current keys and values under a prefix for which the limits file sets stored-bytes.";
        HAS_LEADER, Gauge, "etcd_server_has_leader",
            "Whether or not a leader exists. 1 is existence, 0 is not.";
        IS_LEADER, Gauge, "etcd_server_is_leader",
            "Whether or not this member is a leader. 1 if is, 0 otherwise.";
        IS_LEARNER, Gauge, "etcd_server_is_learner",
            "Whether or not this member is a learner. 1 if is, 0 otherwise.";
        COMMITTED, Gauge, "etcd_server_proposals_committed_total",
            "The total number of consensus proposals committed.";
        APPLIED, Gauge, "etcd_server_proposals_applied_total",
            "The total number of consensus proposals applied.";
        PENDING, Gauge, "etcd_server_proposals_pending",
            "The current number of pending proposals to commit.";
        VERSION, Gauge, "etcd_server_version",
            "Which version is running. 1 for 'server_version' label with current version.";
        GO_VERSION, Gauge, "etcd_server_go_version",
            "Which Go version server is running with. 1 for 'server_go_version' label with current version.";
        ID, Gauge, "etcd_server_id",
            "Server or member ID in hexadecimal format. 1 for 'server_id' label with current ID.";
        QUOTA, Gauge, "etcd_server_quota_backend_bytes",
            "Current backend storage quota size in bytes.";
        KNOWN_PEERS, Gauge, "etcd_network_known_peers",
            "The current number of known peers.";
        ACTIVE_PEERS, Gauge, "etcd_network_active_peers",
            "The current number of active peer connections.";
        DISCONNECTED_PEERS, Counter, "etcd_network_disconnected_peers_total",
            "The total number of disconnected peers.";
        PEER_SENT_BYTES, Counter, "etcd_network_peer_sent_bytes_total",
            "The total number of bytes sent to peers.";
        PEER_RECEIVED_BYTES, Counter, "etcd_network_peer_received_bytes_total",
            "The total number of bytes received from peers.";
        PEER_SENT_FAILURES, Counter, "etcd_network_peer_sent_failures_total",
            "The total number of send failures from peers.";
        PEER_RECEIVED_FAILURES, Counter, "etcd_network_peer_received_failures_total",
            "The total number of receive failures from peers.";
        SNAPSHOT_SEND_SUCCESS, Counter, "etcd_network_snapshot_send_success",
            "Total number of successful snapshot sends";
        SNAPSHOT_SEND_FAILURES, Counter, "etcd_network_snapshot_send_failures",
            "Total number of snapshot send failures";
        SNAPSHOT_SEND_INFLIGHTS, Gauge, "etcd_network_snapshot_send_inflights_total",
            "Total number of inflight snapshot sends";
        SNAPSHOT_SEND_SECONDS, Histogram, "etcd_network_snapshot_send_total_duration_seconds",
            "Total latency distributions of v3 snapshot sends";
        SNAPSHOT_RECEIVE_SUCCESS, Counter, "etcd_network_snapshot_receive_success",
            "Total number of successful snapshot receives";
        SNAPSHOT_RECEIVE_FAILURES, Counter, "etcd_network_snapshot_receive_failures",
            "Total number of snapshot receive failures";
        SNAPSHOT_RECEIVE_INFLIGHTS, Gauge, "etcd_network_snapshot_receive_inflights_total",
            "Total number of inflight snapshot receives";
        SNAPSHOT_RECEIVE_SECONDS, Histogram, "etcd_network_snapshot_receive_total_duration_seconds",
            "Total latency distributions of v3 snapshot receives";
        ROUND_TRIP, Histogram, "etcd_network_peer_round_trip_time_seconds",
            "Round-Trip-Time histogram between peers";
        RANGES, Counter, "etcd_mvcc_range_total",
            "Total number of ranges seen by this member.";
        PUTS, Counter, "etcd_mvcc_put_total",
            "Total number of puts seen by this member.";
        DELETES, Counter, "etcd_mvcc_delete_total",
            "Total number of deletes seen by this member.";
        TXNS, Counter, "etcd_mvcc_txn_total",
            "Total number of txns seen by this member.";
        PUT_BYTES, Gauge, "etcd_debugging_mvcc_total_put_size_in_bytes",
            "The total size of put kv pairs seen by this member.";
        COMPACTED_KEYS, Counter, "etcd_debugging_mvcc_db_compaction_keys_total",
            "Total number of db keys compacted.";
        DB_SIZE, Gauge, "etcd_mvcc_db_total_size_in_bytes",
            "Total size of the underlying database physically allocated in bytes.";
        DB_SIZE_IN_USE, Gauge, "etcd_mvcc_db_total_size_in_use_in_bytes",
            "Total size of the underlying database logically in use in bytes.";
        DB_OPEN_READS, Gauge, "etcd_mvcc_db_open_read_transactions",
            "The number of currently open read transactions";
        AUTH_REVISION, Gauge, "etcd_debugging_auth_revision",
            "The current revision of auth store.";
        KEYS, Gauge, "etcd_debugging_mvcc_keys_total",
            "Total number of keys.";
        WATCH_STREAMS, Gauge, "etcd_debugging_mvcc_watch_stream_total",
            "Total number of watch streams.";
        WATCHERS, Gauge, "etcd_debugging_mvcc_watcher_total",
            "Total number of watchers.";
        SLOW_WATCHERS, Gauge, "etcd_debugging_mvcc_slow_watcher_total",
            "Total number of unsynced slow watchers.";
        PENDING_EVENTS, Gauge, "etcd_debugging_mvcc_pending_events_total",
            "Total number of pending events to be sent.";
        CURRENT_REVISION, Gauge, "etcd_debugging_mvcc_current_revision",
            "The current revision of store.";
        COMPACT_REVISION, Gauge, "etcd_debugging_mvcc_compact_revision",
            "The revision of the last compaction in store.";
        FD_USED, Gauge, "os_fd_used",
            "The number of used file descriptors.";
        FD_LIMIT, Gauge, "os_fd_limit",
            "The file descriptor limit.";
    }
}

/// Metrics of etcd's v2 store that are always 0 here, because that store only records the membership. Dashboards and
/// etcd's tests expect them to exist.
const ALWAYS_ZERO: &[Family] = &[
    Family {
        name: "etcd_debugging_store_expires_total",
        help: "Total number of expired keys.",
        kind: Kind::Counter,
    },
    Family {
        name: "etcd_debugging_store_watch_requests_total",
        help: "Total number of incoming watch requests (new or reestablished).",
        kind: Kind::Counter,
    },
    Family {
        name: "etcd_debugging_store_watchers",
        help: "Count of currently active watchers.",
        kind: Kind::Gauge,
    },
];

/// Defines the label values of requests and log entries.
macro_rules! operations {
    ($($name:ident),+ $(,)?) => {
        /// The type of a request.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Operation {
            $(
                #[allow(missing_docs, reason = "each is the request of that name")]
                $name,
            )+
        }

        const OPERATIONS: &[&str] = &[$(stringify!($name)),+];
    };
}

operations! {
    Range,
    Put,
    DeleteRange,
    Txn,
    Compaction,
    LeaseGrant,
    LeaseRevoke,
    LeaseCheckpoint,
    Alarm,
    Authenticate,
    AuthEnable,
    AuthDisable,
    AuthStatus,
    AuthUserAdd,
    AuthUserDelete,
    AuthUserChangePassword,
    AuthUserGrantRole,
    AuthUserGet,
    AuthUserRevokeRole,
    AuthRoleAdd,
    AuthRoleGrantPermission,
    AuthRoleGet,
    AuthRoleRevokePermission,
    AuthRoleDelete,
    AuthUserList,
    AuthRoleList,
    ClusterVersionSet,
    ClusterMemberAttrSet,
    DowngradeInfoSet,
    DowngradeVersionTest,
    ReadonlyTxn,
    Unknown,
}

impl Operation {
    /// The label value of an applied entry. etcd has no name for `AuthStatus`.
    fn apply_label(at: usize) -> &'static str {
        match OPERATIONS.get(at) {
            None | Some(&"Unknown" | &"AuthStatus") => "unknown",
            Some(name) => name,
        }
    }
}

/// Durations by operation and success. A histogram is created with its first observation.
#[derive(Debug)]
pub struct OperationHistograms {
    made: [[OnceLock<Histogram>; 2]; OPERATIONS.len()],
    make: fn() -> Histogram,
}

impl OperationHistograms {
    fn new(make: fn() -> Histogram) -> Self {
        OperationHistograms {
            made: std::array::from_fn(|_| Default::default()),
            make,
        }
    }

    /// Records a duration.
    pub fn observe(&self, kind: Operation, success: bool, took: Duration) {
        if let Some(outcomes) = self.made.get(kind as usize) {
            outcomes[usize::from(success)]
                .get_or_init(self.make)
                .observe(took);
        }
    }

    fn iter(&self) -> impl Iterator<Item = (usize, &'static str, &Histogram)> {
        self.made.iter().enumerate().flat_map(|(kind, outcomes)| {
            outcomes
                .iter()
                .zip(["false", "true"])
                .filter_map(move |(histogram, success)| Some((kind, success, histogram.get()?)))
        })
    }
}

/// Families with labels. Their samples are created by events.
mod labelled {
    use super::{Family, Kind};

    macro_rules! families {
        ($( $constant:ident, $kind:ident, $name:literal, $help:literal; )+) => {
            $( pub(super) const $constant: Family = Family { name: $name, help: $help, kind: Kind::$kind }; )+
        };
    }

    families! {
        CLIENT_REQUESTS, Counter, "etcd_server_client_requests_total",
            "The total number of client requests per client version.";
        APPLY, Histogram, "etcd_server_apply_duration_seconds",
            "The latency distributions of v2 apply called by backend.";
        REQUEST, Histogram, "etcd_server_request_duration_seconds",
            "Response latency distribution in seconds for each type.";
        RANGE, Histogram, "etcd_server_range_duration_seconds",
            "The latency distributions of txn.Range";
        PROMOTE_FAILURES, Counter, "etcd_server_learner_promote_failures",
            "The total number of failed learner promotions (likely learner not ready) while this member is leader.";
        LIMIT_WAITS, Counter, "ferrite_limit_waits_total",
            "The number of requests that exceeded a rate of a rule in the limits file.";
        LIMIT_REFUSALS, Counter, "ferrite_limit_refusals_total",
            "The number of requests that a rule in the limits file refused, or would have refused.";
        LIMITS_FILE_VALID, Gauge, "ferrite_limits_file_valid",
            "1 if the limits file was valid when it was last read. 0 if earlier rules are in force.";
        FEATURES, Gauge, "etcd_server_feature_enabled",
            "Whether or not a feature is enabled. 1 is enabled, 0 is not.";
        SETTING, Gauge, "ferrite_setting",
            "1 for each setting that `etcdctl check cluster` judges. The labels are its name and its value.";
        HEALTHCHECK, Gauge, "etcd_server_healthcheck",
            "The result of each kind of healthcheck.";
        HEALTHCHECKS, Counter, "etcd_server_healthchecks_total",
            "The total number of each kind of healthcheck.";
        CLUSTER_VERSION, Gauge, "etcd_cluster_version",
            "Which version is running. 1 for 'cluster_version' label with current cluster version";
        STREAM_FAILURES, Counter, "etcd_network_server_stream_failures_total",
            "The total number of stream failures from the local server.";
        STORE_READS, Counter, "etcd_debugging_store_reads_total",
            "Total number of reads action by (get/getRecursive), local to this member.";
        STORE_WRITES, Counter, "etcd_debugging_store_writes_total",
            "Total number of writes (e.g. set/compareAndDelete) seen by this member.";
        ALARMS, Gauge, "etcd_debugging_server_alarms",
            "Alarms for every member in cluster. 1 for 'server_id' label with current ID. 2 for 'alarm_type' label with type of this alarm";
        SCRAPES, Counter, "promhttp_metric_handler_requests_total",
            "Total number of scrapes by HTTP status code.";
    }
}

impl Metrics {
    /// Records the duration of a range request.
    pub fn observe_range(&self, success: bool, took: Duration) {
        self.range[usize::from(success)]
            .get_or_init(|| Histogram::sharded_seconds(100, 20))
            .observe(took);
    }

    /// Records a stream that failed for another reason than a disconnected client.
    pub fn stream_failed(&self, direction: &str, interface: &str) {
        self.stream_failures.inc(&[direction, interface]);
    }

    /// Records that the membership was written in the format of etcd's v2 store. etcd first reads the store to check
    /// that it is empty.
    pub fn v2_store_written(&self, created: u64, set: u64) {
        self.store_reads.inc(&["getRecursive"]);
        self.store_writes.add(&["create"], created);
        self.store_writes.add(&["set"], set);
    }

    /// Adds only the durations of the log's syncs to the page, for a witness.
    pub fn gather_log_syncs(&self, page: &mut MetricFamilies) {
        self.gather_cells(page, |name| name == "etcd_disk_wal_fsync_duration_seconds");
    }

    /// Adds all metrics of this instance to the page.
    pub fn gather(&self, page: &mut MetricFamilies) {
        self.gather_cells(page, |_| true);
        self.calls.gather(page);
        for (version, requests) in self.client_requests.iter() {
            for (requests, kind) in requests.iter().zip(["unary", "stream"]) {
                let labels = [
                    ("client_api_version", version.into()),
                    ("type", kind.into()),
                ];
                if requests.get() > 0 {
                    page.number(&labelled::CLIENT_REQUESTS, &labels, requests.get() as f64);
                }
            }
        }
        for (kind, success, took) in self.apply.iter() {
            let labels = [
                ("op", Operation::apply_label(kind).into()),
                ("success", success.into()),
                ("version", "v3".into()),
            ];
            page.histogram(&labelled::APPLY, &labels, took);
        }
        for (kind, success, took) in self.request.iter() {
            let kind = OPERATIONS.get(kind).copied().unwrap_or("Unknown");
            let labels = [("success", success.into()), ("type", kind.into())];
            page.histogram(&labelled::REQUEST, &labels, took);
        }
        for (took, success) in self.range.iter().zip(["false", "true"]) {
            if let Some(took) = took.get() {
                page.histogram(&labelled::RANGE, &[("success", success.into())], took);
            }
        }
        for (family, names, samples) in [
            (
                &labelled::PROMOTE_FAILURES,
                &["Reason"][..],
                &self.promote_failures,
            ),
            (&labelled::LIMIT_WAITS, &["rule", "mode"], &self.limit_waits),
            (
                &labelled::LIMIT_REFUSALS,
                &["rule", "mode"],
                &self.limit_refusals,
            ),
            (&labelled::LIMITS_FILE_VALID, &[], &self.limits_file_valid),
            (&labelled::HEALTHCHECK, &["type", "name"], &self.healthcheck),
            (
                &labelled::HEALTHCHECKS,
                &["type", "name", "status"],
                &self.healthchecks,
            ),
            (
                &labelled::CLUSTER_VERSION,
                &["cluster_version"],
                &self.cluster_version,
            ),
            (
                &labelled::STREAM_FAILURES,
                &["Type", "API"],
                &self.stream_failures,
            ),
            (&labelled::STORE_READS, &["action"], &self.store_reads),
            (&labelled::STORE_WRITES, &["action"], &self.store_writes),
            (&labelled::FEATURES, &["name", "stage"], &self.features),
            (&labelled::SETTING, &["name", "value"], &self.settings),
            (
                &labelled::ALARMS,
                &["server_id", "alarm_type"],
                &self.alarms,
            ),
            (&labelled::SCRAPES, &["code"], &self.scrapes),
        ] {
            page.metric_vec(family, names, samples);
        }
        for family in ALWAYS_ZERO {
            page.number(family, &[], 0.0);
        }
    }
}
