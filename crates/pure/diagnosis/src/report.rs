//! What a member or a witness tells in its metrics. A member tells that even while it serves no client.

use std::collections::BTreeMap;

use crate::page::{histogram, label, lines, quantile, sum};
use crate::printable;

/// The state of a process that waits beside a full cluster.
pub const SPARE: &str = "spare";

/// One thing that a member waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wait {
    /// The name of the state.
    pub state: String,
    /// Why it waits.
    pub reason: String,
    /// What ends the wait.
    pub way_out: String,
}

impl Wait {
    /// Reads the waits on a page of metrics.
    pub fn all_on(page: &str) -> Vec<Wait> {
        let wait = |(labels, _)| {
            let text = |name| Some(printable(&label(labels, name)?));
            Some(Wait {
                state: text("state")?,
                reason: text("reason")?,
                way_out: text("way_out")?,
            })
        };
        lines(page, "ferrite_member_waiting")
            .filter_map(wait)
            .collect()
    }

    /// Whether it is the wait of a spare, which needs no action.
    pub fn is_spare(&self) -> bool {
        self.state == SPARE
    }

    /// Describes the wait in one sentence.
    pub fn note(&self, member: &str) -> String {
        format!("{}; {}", self.cause(member), self.remedy())
    }

    pub(crate) fn cause(&self, member: &str) -> String {
        format!("{member} waits ({}): {}", self.state, self.reason)
    }

    pub(crate) fn remedy(&self) -> String {
        format!("way out: {}", self.way_out)
    }
}

/// The metrics that a diagnosis needs. A member of etcd has only some of them.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// Whether they are those of a witness.
    pub is_witness: bool,
    /// Whether the process knows a leader.
    pub has_leader: bool,
    /// Whether writes have one copy. Only a witness and a leader of Ferrite know.
    pub has_one_copy: bool,
    /// Whether the disk of the witness does not answer.
    pub is_stalled: bool,
    /// What the process waits for.
    pub waits: Vec<Wait>,
    /// Whether it runs with `--join`.
    pub joins: bool,
    active_peers: Vec<u64>,
    /// Why it does not reach a member, by that member's ID.
    pub(crate) link_errors: BTreeMap<u64, String>,
    pub(crate) is_damaged: bool,
    /// The number of damaged files that the last scrub has found.
    pub(crate) damaged_files: u64,
    pub(crate) data_differs: bool,
    /// For how long the current write to the log has lasted.
    pub(crate) log_busy_seconds: f64,
    /// The 99th percentile of its syncs, and the median of its round trips to other members.
    pub(crate) sync_seconds: Option<f64>,
    pub(crate) round_trip_seconds: Option<f64>,
    pub(crate) quota: Option<i64>,
    pub(crate) free_bytes: Option<f64>,
    /// The part of the memory limit that the key index takes.
    pub(crate) index_part: Option<f64>,
    pub(crate) compacted: Option<i64>,
    /// The files of certificates with their ends, in seconds since 1970.
    pub(crate) certificates: Vec<(String, u64)>,
    pub(crate) has_invalid_limits: bool,
    pub(crate) settings: BTreeMap<String, String>,
}

impl Report {
    /// Reads a page of metrics. Returns `None` for another page, such as a refusal.
    pub fn on(page: &str) -> Option<Self> {
        let flag = |name| sum(page, name).is_some_and(|value| value > 0.0);
        let with = |name, key, wanted| {
            let mut samples = lines(page, name);
            Some(
                samples
                    .find(|it| label(it.0, key).as_deref() == Some(wanted))?
                    .1,
            )
        };
        let remote = |labels| u64::from_str_radix(&label(labels, "Remote")?, 16).ok();
        let part = |name, part| quantile(&[], &histogram(page, name), part);
        let index = with("ferrite_memory_used_bytes", "share", "key_index");
        let waits = Wait::all_on(page);
        // A spare has no metric for the leader.
        if waits.is_empty() {
            sum(page, "etcd_server_has_leader")?;
        }
        Some(Self {
            is_witness: flag("ferrite_is_witness"),
            has_leader: flag("etcd_server_has_leader"),
            has_one_copy: flag("ferrite_writes_have_one_copy"),
            is_stalled: flag("ferrite_witness_disk_stalled"),
            waits,
            joins: flag("ferrite_cluster_size"),
            active_peers: lines(page, "etcd_network_active_peers")
                .filter_map(|(labels, value)| remote(labels).filter(|_| value > 0.0))
                .collect(),
            link_errors: lines(page, "ferrite_peer_unreachable")
                .filter_map(|(labels, _)| remote(labels).zip(label(labels, "reason")))
                .collect(),
            is_damaged: flag("ferrite_database_damaged"),
            damaged_files: sum(page, "ferrite_scrub_last_damaged_files").unwrap_or(0.0) as u64,
            data_differs: flag("ferrite_data_differs"),
            log_busy_seconds: with("ferrite_stage_busy_seconds", "stage", "wal").unwrap_or(0.0),
            sync_seconds: part("etcd_disk_wal_fsync_duration_seconds", 0.99),
            round_trip_seconds: part("etcd_network_peer_round_trip_time_seconds", 0.5),
            quota: sum(page, "etcd_server_quota_backend_bytes").map(|it| it as i64),
            free_bytes: sum(page, "ferrite_disk_free_bytes"),
            index_part: (index.zip(sum(page, "ferrite_memory_limit_bytes")))
                .map(|(index, limit)| index / limit),
            compacted: sum(page, "etcd_debugging_mvcc_compact_revision").map(|it| it as i64),
            certificates: lines(page, "ferrite_certificate_expiry_timestamp_seconds")
                .filter_map(|(labels, end)| Some((label(labels, "file")?, end as u64)))
                .collect(),
            has_invalid_limits: sum(page, "ferrite_limits_file_valid").is_some_and(|it| it < 1.0),
            settings: lines(page, "ferrite_setting")
                .filter_map(|(labels, _)| label(labels, "name").zip(label(labels, "value")))
                .collect(),
        })
    }

    /// Whether it is connected to the member with this ID.
    pub(crate) fn reaches(&self, id: u64) -> bool {
        self.active_peers.contains(&id)
    }

    /// Whether a write to its log has lasted so long that the member counts for no quorum.
    pub(crate) fn has_hanging_disk(&self) -> bool {
        /// The same as in the alert `EtcdDiskStalled`.
        const HANGING_SECONDS: f64 = 10.0;
        self.log_busy_seconds > HANGING_SECONDS
    }
}
