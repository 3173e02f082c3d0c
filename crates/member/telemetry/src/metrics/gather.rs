//! Gathers the metrics of a member.

use std::borrow::Cow;

use ferrite_lifecycle::machine::View;
use ferrite_metrics::cells::Snapshot;
use ferrite_metrics::table::on_scrape;
use ferrite_metrics::{Family, Label, MetricFamilies};
use ferrite_node::config::ETCD_VERSION;
use ferrite_node::memory::Share;
use ferrite_node::{Node, hex};
use ferrite_peer::{HistogramSnapshot, PeerStats, TransportStats};
use ferrite_proto::MemberId;
use ferrite_supervisor::Supervisor;
use ferrite_supervisor::witness::{STALLED_DISK, WitnessNode};

use super::process;

/// Label for the sender of a snapshot that did not identify itself.
const UNKNOWN_SENDER: &str = "UNKNOWN_SNAPSHOT_SENDER";

/// Gathers all metrics.
pub fn gather(supervisor: &Supervisor, node: &Node) -> MetricFamilies {
    let mut page = MetricFamilies::new();
    node.metrics().gather(&mut page);
    member(node, &mut page);
    waits(supervisor, &mut page);
    admission(supervisor.view(), &mut page);
    store(node, &mut page);
    memory(node, &mut page);
    peers(node, &mut page);
    process::gather(&mut page);
    page
}

/// Gathers the metrics of a member whose node does not run.
pub fn gather_before_start(supervisor: &Supervisor) -> MetricFamilies {
    let mut page = MetricFamilies::new();
    // A scrape that succeeds must not look like a healthy member to the alert rules of etcd. A spare is no member.
    if !supervisor.view().is_spare() {
        plain(&mut page, &on_scrape::HAS_LEADER, 0.0);
    }
    waits(supervisor, &mut page);
    process::gather(&mut page);
    page
}

/// Gathers the metrics of a witness.
pub fn gather_witness(witness: &WitnessNode) -> MetricFamilies {
    let mut page = MetricFamilies::new();
    plain(&mut page, &on_scrape::IS_WITNESS, 1.0);
    plain(
        &mut page,
        &on_scrape::HAS_LEADER,
        (witness.observe().leader != MemberId::NONE).into(),
    );
    plain(
        &mut page,
        &on_scrape::ONE_COPY,
        witness.has_one_copy().into(),
    );
    let periods = witness.one_copy_periods() as f64;
    plain(&mut page, &on_scrape::ONE_COPY_PERIODS, periods);
    let is_stalled = witness.is_disk_stalled();
    plain(&mut page, &on_scrape::WITNESS_STALLED, is_stalled.into());
    // Its file is its whole log.
    let busy = witness.busy_time().as_secs_f64();
    page.number(&on_scrape::STAGE_BUSY, &[("stage", "wal".into())], busy);
    witness.config().metrics.gather_log_syncs(&mut page);
    waits(witness.supervisor(), &mut page);
    process::gather(&mut page);
    page
}

fn waits(supervisor: &Supervisor, page: &mut MetricFamilies) {
    for wait in supervisor.view().waits {
        let labels = [
            ("state", wait.state.as_str().into()),
            ("reason", wait.reason.into()),
            ("way_out", wait.way_out.into()),
        ];
        page.number(&on_scrape::WAITING, &labels, 1.0);
    }
}

fn admission(view: View, page: &mut MetricFamilies) {
    if let Some(size) = view.size {
        plain(page, &on_scrape::CLUSTER_SIZE, size as f64);
    }
    for it in view.outsiders {
        let labels = [
            ("name", it.request.name.clone().into()),
            ("peer_urls", it.request.peer_urls.join(",").into()),
            ("state", it.state().as_str().into()),
            ("reason", it.refusal.to_string().into()),
        ];
        page.number(&on_scrape::OUTSIDE_MEMBER, &labels, 1.0);
    }
}

fn plain(page: &mut MetricFamilies, family: &Family, number: f64) {
    page.number(family, &[], number);
}

fn member(node: &Node, page: &mut MetricFamilies) {
    let status = node.status();
    let cluster = node.published().cluster();
    let learner = cluster
        .member(node.member_id())
        .is_some_and(|member| member.is_learner);
    let flag = |on: bool| f64::from(u8::from(on));
    plain(
        page,
        &on_scrape::HAS_LEADER,
        flag(status.leader() != MemberId::NONE),
    );
    if status.is_leader() && cluster.witnesses().next().is_some() {
        plain(
            page,
            &on_scrape::ONE_COPY,
            flag(status.core().leadership.has_one_copy),
        );
    }
    let has_stalled_disk = |id| {
        let refusal = node.transport().last_error(id);
        refusal.is_some_and(|text| text.contains(STALLED_DISK))
    };
    if cluster.witnesses().any(|it| has_stalled_disk(it.id)) {
        plain(page, &on_scrape::WITNESS_STALLED, 1.0);
    }
    plain(page, &on_scrape::IS_LEADER, flag(status.is_leader()));
    plain(page, &on_scrape::IS_LEARNER, flag(learner));
    plain(page, &on_scrape::COMMITTED, status.committed().0 as f64);
    plain(page, &on_scrape::APPLIED, node.applied_index().0 as f64);
    plain(page, &on_scrape::PENDING, node.pending_proposals() as f64);
    let (in_raft, waiting) = node.proposal_costs();
    plain(page, &on_scrape::PACING_IN_RAFT, in_raft as f64);
    plain(page, &on_scrape::PACING_LOAD, node.write_load());
    plain(page, &on_scrape::PACING_WAITING, waiting as f64);
    for (stage, load) in node.loads() {
        let busy = load.since.as_secs_f64() * flag(load.is_working);
        page.number(&on_scrape::STAGE_BUSY, &[("stage", stage.into())], busy);
    }
    // -1 means no quota, as on the command line.
    let quota = node.config().quota_bytes.map_or(-1.0, |bytes| bytes as f64);
    plain(page, &on_scrape::QUOTA, quota);
    if let Some(bytes) = node.free_space().free_bytes() {
        plain(page, &on_scrape::DISK_FREE, bytes as f64);
    }
    let one = |page: &mut MetricFamilies, family, name, value: &str| {
        page.number(family, &[(name, Cow::Borrowed(value))], 1.0);
    };
    one(page, &on_scrape::VERSION, "server_version", ETCD_VERSION);
    one(
        page,
        &on_scrape::GO_VERSION,
        "server_go_version",
        process::NO_GO,
    );
    one(page, &on_scrape::ID, "server_id", &hex(node.member_id()));
    let local = hex(node.member_id());
    for (ids, known) in [
        (cluster.members.keys().copied().collect::<Vec<_>>(), 1.0),
        (cluster.removed.iter().copied().collect(), 0.0),
    ] {
        for id in ids {
            let labels = [
                ("Local", Cow::Borrowed(&*local)),
                ("Remote", hex(id).into()),
            ];
            page.number(&on_scrape::KNOWN_PEERS, &labels, known);
        }
    }
}

fn store(node: &Node, page: &mut MetricFamilies) {
    let store = node.store();
    let stats = store.stats();
    let backend = store.backend();
    let watchers = node.watch_hub().stats();
    let compacted = store.compact_revision() as f64;
    for (prefix, bytes) in store.prefix_sizes() {
        let labels = [("prefix", String::from_utf8_lossy(&prefix))];
        page.number(&on_scrape::LIMIT_STORED, &labels, bytes as f64);
    }
    let readers = node.engine().db().open_readers().count;
    for (family, number) in [
        (&on_scrape::RANGES, stats.ranges as f64),
        (&on_scrape::PUTS, stats.puts as f64),
        (&on_scrape::DELETES, stats.deletes as f64),
        (&on_scrape::TXNS, stats.txns as f64),
        (&on_scrape::PUT_BYTES, stats.put_bytes as f64),
        (&on_scrape::COMPACTED_KEYS, stats.compacted as f64),
        (&on_scrape::HELD_REVISIONS, stats.held_bytes as f64),
        (&on_scrape::KEYS, stats.keys as f64),
        (&on_scrape::DB_SIZE, backend.size() as f64),
        (&on_scrape::DB_SIZE_IN_USE, backend.size_in_use() as f64),
        (&on_scrape::DB_OPEN_READS, readers as f64),
        (&on_scrape::AUTH_REVISION, node.auth().revision() as f64),
        (&on_scrape::WATCH_STREAMS, watchers.streams as f64),
        (&on_scrape::WATCHERS, watchers.watchers as f64),
        (&on_scrape::SLOW_WATCHERS, watchers.unsynced as f64),
        (&on_scrape::PENDING_EVENTS, watchers.pending_events as f64),
        (
            &on_scrape::CURRENT_REVISION,
            store.current_revision() as f64,
        ),
        (&on_scrape::COMPACT_REVISION, compacted),
    ] {
        plain(page, family, number);
    }
}

fn memory(node: &Node, page: &mut MetricFamilies) {
    let config = node.config();
    plain(
        page,
        &on_scrape::MEMORY_LIMIT,
        config.memory_limit.unwrap_or(0) as f64,
    );
    for share in Share::all() {
        let labels = [("share", share.name().into())];
        page.number(
            &on_scrape::MEMORY_SHARE,
            &labels,
            config.budget().bytes(share) as f64,
        );
        page.number(
            &on_scrape::MEMORY_USED,
            &labels,
            node.memory_used(share) as f64,
        );
    }
    let index_bytes = node.store().stats().index_bytes as f64;
    page.number(
        &on_scrape::MEMORY_USED,
        &[("share", "key_index".into())],
        index_bytes,
    );
}

fn snapshot(seen: &HistogramSnapshot) -> Snapshot {
    Snapshot {
        buckets: seen.buckets.clone(),
        count: seen.count,
        sum: seen.sum,
    }
}

/// Adds the metrics of the connections to other members. A sample with labels only exists after its first value.
fn peers(node: &Node, page: &mut MetricFamilies) {
    let TransportStats {
        members,
        unknown_received_failures,
        unknown_snapshot_receive_failures,
    } = node.transport().stats();
    let local = hex(node.member_id());
    for member in &members {
        peer(page, &local, member);
        if let Some(reason) = node.transport().last_error(member.id) {
            let labels = [("Remote", hex(member.id).into()), ("reason", reason.into())];
            page.number(&on_scrape::PEER_UNREACHABLE, &labels, 1.0);
        }
    }
    if unknown_received_failures > 0 {
        let labels = [("From", Cow::Borrowed("unknown"))];
        let failures = unknown_received_failures as f64;
        page.number(&on_scrape::PEER_RECEIVED_FAILURES, &labels, failures);
    }
    if unknown_snapshot_receive_failures > 0 {
        let labels = [("From", Cow::Borrowed(UNKNOWN_SENDER))];
        let failures = unknown_snapshot_receive_failures as f64;
        page.number(&on_scrape::SNAPSHOT_RECEIVE_FAILURES, &labels, failures);
    }
}

fn peer(page: &mut MetricFamilies, local: &str, seen: &PeerStats) {
    let remote = hex(seen.id);
    let between: [Label<'_>; 2] = [
        ("Local", Cow::Borrowed(local)),
        ("Remote", Cow::Borrowed(&*remote)),
    ];
    let to: [Label<'_>; 1] = [("To", Cow::Borrowed(&*remote))];
    let from: [Label<'_>; 1] = [("From", Cow::Borrowed(&*remote))];
    if seen.active || seen.disconnected > 0 {
        let active = f64::from(u8::from(seen.active));
        page.number(&on_scrape::ACTIVE_PEERS, &between, active);
    }
    let sending =
        seen.snapshot_send_inflight + seen.snapshot_send_success + seen.snapshot_send_failures;
    let receiving = seen.snapshot_receive_inflight
        + seen.snapshot_receive_success
        + seen.snapshot_receive_failures;
    for (family, labels, number, there) in [
        (
            &on_scrape::DISCONNECTED_PEERS,
            &between[..],
            seen.disconnected,
            seen.disconnected,
        ),
        (
            &on_scrape::PEER_SENT_BYTES,
            &to,
            seen.sent_bytes,
            seen.sent_bytes,
        ),
        (
            &on_scrape::PEER_RECEIVED_BYTES,
            &from,
            seen.received_bytes,
            seen.received_bytes,
        ),
        (
            &on_scrape::PEER_SENT_FAILURES,
            &to,
            seen.sent_failures,
            seen.sent_failures,
        ),
        (
            &on_scrape::PEER_RECEIVED_FAILURES,
            &from,
            seen.received_failures,
            seen.received_failures,
        ),
        (
            &on_scrape::SNAPSHOT_SEND_SUCCESS,
            &to,
            seen.snapshot_send_success,
            seen.snapshot_send_success,
        ),
        (
            &on_scrape::SNAPSHOT_SEND_FAILURES,
            &to,
            seen.snapshot_send_failures,
            seen.snapshot_send_failures,
        ),
        (
            &on_scrape::SNAPSHOT_SEND_INFLIGHTS,
            &to,
            seen.snapshot_send_inflight,
            sending,
        ),
        (
            &on_scrape::SNAPSHOT_RECEIVE_SUCCESS,
            &from,
            seen.snapshot_receive_success,
            seen.snapshot_receive_success,
        ),
        (
            &on_scrape::SNAPSHOT_RECEIVE_FAILURES,
            &from,
            seen.snapshot_receive_failures,
            seen.snapshot_receive_failures,
        ),
        (
            &on_scrape::SNAPSHOT_RECEIVE_INFLIGHTS,
            &from,
            seen.snapshot_receive_inflight,
            receiving,
        ),
    ] {
        if there > 0 {
            page.number(family, labels, number as f64);
        }
    }
    for (family, labels, histogram) in [
        (
            &on_scrape::SNAPSHOT_SEND_SECONDS,
            &to,
            &seen.snapshot_send_seconds,
        ),
        (
            &on_scrape::SNAPSHOT_RECEIVE_SECONDS,
            &from,
            &seen.snapshot_receive_seconds,
        ),
        (&on_scrape::ROUND_TRIP, &to, &seen.rtt_seconds),
    ] {
        if histogram.count > 0 {
            page.snapshot(family, labels, snapshot(histogram));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_failure_metrics_appear_after_the_first_failure() {
        let shown = |seen: &PeerStats| {
            let mut page = MetricFamilies::new();
            peer(&mut page, "1", seen);
            let text = super::super::format::text(page).expect("text");
            let lines = text.lines().filter(|line| !line.starts_with('#'));
            lines.map(str::to_owned).collect::<Vec<_>>()
        };
        let mut seen = PeerStats {
            id: MemberId(0xab),
            ..PeerStats::default()
        };
        assert_eq!(shown(&seen), [""; 0]);
        seen.sent_failures = 2;
        seen.received_failures = 3;
        seen.snapshot_send_failures = 4;
        seen.snapshot_receive_failures = 5;
        let shown = shown(&seen);
        for line in [
            "etcd_network_peer_sent_failures_total{To=\"ab\"} 2",
            "etcd_network_peer_received_failures_total{From=\"ab\"} 3",
            "etcd_network_snapshot_send_failures{To=\"ab\"} 4",
            "etcd_network_snapshot_send_inflights_total{To=\"ab\"} 0",
            "etcd_network_snapshot_receive_failures{From=\"ab\"} 5",
            "etcd_network_snapshot_receive_inflights_total{From=\"ab\"} 0",
        ] {
            assert!(shown.iter().any(|one| one == line), "{line}: {shown:?}");
        }
        assert_eq!(shown.len(), 6, "{shown:?}");
    }
}
