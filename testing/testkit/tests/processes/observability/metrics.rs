//! The metrics that Prometheus reads: the same names as in etcd, and correct values.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read as _, Write as _};

use ferrite_testkit::pb::compare::{CompareResult, CompareTarget, TargetUnion};
use ferrite_testkit::pb::request_op::Request as Op;
use ferrite_testkit::{Client, Cluster, Member, ServerKind, WAIT_TIMEOUT, eventually, wait_until};
use ferrite_testkit::{calls, pb, requests};
use tokio_stream::wrappers::ReceiverStream;

use crate::api::errors::wire::call;
use crate::{beside_others, get, put};

/// Sends a request over HTTP/1.0, so that the answer is not chunked; returns its head and body.
fn ask(member: &Member, path: &str, headers: &str) -> (String, Vec<u8>) {
    let host = member.endpoint().trim_start_matches("http://");
    let mut stream = std::net::TcpStream::connect(host).expect("the member listens");
    stream
        .set_read_timeout(Some(WAIT_TIMEOUT))
        .expect("a limit can be set");
    let request = format!("GET {path} HTTP/1.0\r\nHost: {host}\r\n{headers}\r\n");
    stream
        .write_all(request.as_bytes())
        .expect("the member takes a request");
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).expect("the member answers");
    let at = answer
        .windows(4)
        .position(|four| four == b"\r\n\r\n")
        .expect("an answer has a head");
    let head = String::from_utf8_lossy(&answer[..at]).into_owned();
    (head, answer.split_off(at + 4))
}

/// A metric family.
#[derive(Debug, Default, PartialEq)]
struct Family {
    help: String,
    kind: String,
    /// The values by their labels as text; those of a histogram also by the suffix of the name.
    samples: BTreeMap<String, f64>,
}

impl Family {
    /// The names of the labels.
    fn labels(&self) -> BTreeSet<String> {
        self.samples
            .keys()
            .flat_map(|key| {
                key.split('"')
                    .step_by(2)
                    .map(str::to_owned)
                    .collect::<Vec<_>>()
            })
            .filter_map(|part| {
                let part = part.trim_end_matches('=').rsplit(['{', ',']).next()?;
                (!part.is_empty() && !part.ends_with('}')).then(|| part.to_owned())
            })
            .filter(|name| !name.starts_with("_"))
            .collect()
    }

    /// The bounds of the buckets, as text.
    fn bounds(&self) -> BTreeSet<&str> {
        self.samples
            .keys()
            .filter_map(|key| key.split("le=\"").nth(1)?.split('"').next())
            .collect()
    }
}

/// A metrics page, by family.
#[derive(Debug, Default)]
struct Page(BTreeMap<String, Family>);

impl Page {
    fn read(text: &str) -> Page {
        let mut page = Page::default();
        let mut current = String::new();
        for line in text.lines() {
            if let Some(rest) = line.strip_prefix("# HELP ") {
                let (name, help) = rest.split_once(' ').expect("a name and its help");
                let family = page.0.entry(name.to_owned()).or_default();
                assert!(family.help.is_empty(), "{name} comes twice");
                family.help = help.to_owned();
                current = name.to_owned();
            } else if let Some(rest) = line.strip_prefix("# TYPE ") {
                let (name, kind) = rest.split_once(' ').expect("a name and its type");
                assert_eq!(name, current, "help comes before the type");
                page.0.entry(name.to_owned()).or_default().kind = kind.to_owned();
            } else {
                let (key, value) = line.rsplit_once(' ').expect("a sample and its value");
                let key = key.strip_prefix(&current).expect("a sample of this family");
                let value = value
                    .parse()
                    .unwrap_or_else(|_| panic!("{line}: no number"));
                let samples = &mut page.0.entry(current.clone()).or_default().samples;
                assert!(
                    samples.insert(key.to_owned(), value).is_none(),
                    "{line} twice"
                );
            }
        }
        page
    }

    fn of(member: &Member) -> Page {
        let (head, body) = ask(member, "/metrics", "");
        assert!(head.contains(" 200 "), "{head}");
        Page::read(std::str::from_utf8(&body).expect("a page is text"))
    }

    /// The page after all requests are counted. A request may be counted after its response, and a scrape reads its values one
    /// after another.
    async fn settled(member: &Member) -> Page {
        eventually(
            "all committed requests are counted as applied",
            WAIT_TIMEOUT,
            async || {
                let page = Page::of(member);
                let [committed, applied] = ["committed", "applied"]
                    .map(|what| page.value(&format!("etcd_server_proposals_{what}_total")));
                let [started, handled] = ["started", "handled"]
                    .map(|what| page.sum(&format!("grpc_server_{what}_total"), &[]));
                (committed <= applied && started == handled).then(|| Page::of(member))
            },
        )
        .await
    }

    /// The value of a sample, such as `name{label="value"}`; 0 if it is missing.
    fn value(&self, sample: &str) -> f64 {
        self.find(sample).unwrap_or(0.0)
    }

    fn find(&self, sample: &str) -> Option<f64> {
        let at = sample.find('{').unwrap_or(sample.len());
        let (name, labels) = sample.split_at(at);
        for end in ["", "_count", "_sum", "_bucket"] {
            let Some(family) = name.strip_suffix(end).and_then(|name| self.0.get(name)) else {
                continue;
            };
            if let Some(value) = family.samples.get(&format!("{end}{labels}")) {
                return Some(*value);
            }
        }
        None
    }

    /// The sum of a family's samples with all of these labels.
    fn sum(&self, name: &str, labels: &[&str]) -> f64 {
        let Some(family) = self.0.get(name) else {
            return 0.0;
        };
        let fits = |key: &str| labels.iter().all(|label| key.contains(label));
        let fitting = family.samples.iter().filter(|(key, _)| fits(key));
        fitting.map(|(_, value)| value).sum()
    }
}

async fn one(kind: ServerKind, arguments: &[&str]) -> Cluster {
    Cluster::builder()
        .kinds(&[kind])
        .extra_args(arguments)
        .start()
        .await
}

fn range_op(key: &str) -> pb::RequestOp {
    requests::op(Op::RequestRange(requests::get(key)))
}

fn compare(key: &str) -> pb::Compare {
    pb::Compare {
        result: CompareResult::Greater as i32,
        target: CompareTarget::Version as i32,
        key: key.to_owned().into(),
        target_union: Some(TargetUnion::Version(0)),
        ..Default::default()
    }
}

/// Makes one request of each kind that a metric counts. Calls `step` after each, so that the test can compare the
/// values.
async fn work(client: &Client, member: &Member, mut step: impl AsyncFnMut(&str)) {
    let mut kv = client.kv();
    for n in 0..3 {
        put(client, &format!("k{n}"), "value").await;
    }
    step("puts").await;
    let previous = pb::PutRequest {
        prev_kv: true,
        ..requests::put("k1", "again")
    };
    kv.put(previous).await.expect("a put");
    step("a put that asks for what was").await;
    let kept = pb::PutRequest {
        ignore_value: true,
        ..requests::put("k1", "")
    };
    kv.put(kept).await.expect("a put");
    step("a put that keeps the value").await;
    get(client, "k1").await;
    let all = requests::range("k", "l");
    kv.range(all.clone()).await.expect("a range");
    step("ranges").await;
    let delete = |key: &str| pb::DeleteRangeRequest {
        key: key.to_owned().into(),
        prev_kv: true,
        ..Default::default()
    };
    kv.delete_range(delete("k2")).await.expect("a deletion");
    kv.delete_range(delete("nothing"))
        .await
        .expect("a deletion");
    step("deletions").await;
    calls::grant(client, 7, 100).await;
    let leased = requests::leased_put("leased", "v", 7);
    kv.put(leased).await.expect("a put");
    step("a lease with a key").await;
    let (renewals, asked) = tokio::sync::mpsc::channel(1);
    // Sent before the call is opened, because etcd answers nothing before the first request.
    let renewal = pb::LeaseKeepAliveRequest { id: 7 };
    renewals.send(renewal).await.expect("there is room");
    let mut renewed = client
        .lease()
        .lease_keep_alive(ReceiverStream::new(asked))
        .await
        .expect("a stream")
        .into_inner();
    renewed.message().await.expect("an answer").expect("one");
    // The client closes its side, and the member ends the call.
    drop(renewals);
    assert!(renewed.message().await.expect("an end").is_none());
    let revoke = pb::LeaseRevokeRequest { id: 7 };
    client.lease().lease_revoke(revoke).await.expect("revoked");
    step("a lease that is renewed and revoked").await;
    let transaction = requests::txn_if(
        vec![compare("k1"), compare("k0")],
        vec![requests::put_op("k4", "a"), range_op("k1")],
    );
    kv.txn(transaction).await.expect("a transaction");
    step("a transaction").await;
    let transaction = requests::txn_if(vec![compare("k1")], vec![range_op("k0"), range_op("k1")]);
    kv.txn(transaction).await.expect("a transaction");
    step("a transaction that only reads").await;
    let compaction = requests::physical_compaction(4);
    kv.compact(compaction).await.expect("a compaction");
    let old = pb::RangeRequest { revision: 2, ..all };
    kv.range(old).await.expect_err("that is compacted");
    step("a compaction").await;
    let mut maintenance = client.maintenance();
    let hash = pb::HashKvRequest::default();
    maintenance.hash_kv(hash).await.expect("a hash");
    maintenance.hash(pb::HashRequest {}).await.expect("a hash");
    maintenance
        .defragment(pb::DefragmentRequest {})
        .await
        .expect("a defragmentation");
    let mut copy = maintenance
        .snapshot(pb::SnapshotRequest {})
        .await
        .expect("a snapshot")
        .into_inner();
    while copy.message().await.expect("a piece").is_some() {}
    // A snapshot may be counted after the end of its stream.
    shows("the snapshot is counted", member, |page| {
        page.value("etcd_disk_backend_snapshot_duration_seconds_count") >= 1.0
    })
    .await;
    step("maintenance").await;
    let role = pb::AuthRoleAddRequest { name: "r".into() };
    client.auth().role_add(role).await.expect("a role");
    let members = pb::MemberListRequest { linearizable: true };
    let mut cluster = client.cluster();
    cluster.member_list(members).await.expect("members");
    let nobody = pb::MemberRemoveRequest { id: 1 };
    cluster.member_remove(nobody).await.expect_err("nobody");
    step("roles and members").await;
    let (head, _) = ask(member, "/health", "");
    assert!(head.contains(" 200 "), "{head}");
    step("a look at the health").await;
}

/// Families of etcd 3.5.1 that 3.7.5 lacks.
const GONE: &[&str] = &[
    "etcd_debugging_mvcc_range_total",
    "go_memstats_gc_cpu_fraction",
    "go_memstats_lookups_total",
];
/// Families of the version-2 store, which no member of 3.6 or later uses.
const SECOND_STORE: &str = "etcd_debugging_store_";
/// Families that are newer than 3.5.1 (marked [3.6] and [3.7] in the contract) or come from newer libraries, and
/// Ferrite's own.
const NEW: &[&str] = &[
    "ferrite_compaction_held_bytes",
    "ferrite_disk_free_bytes",
    "ferrite_setting",
    "ferrite_memory_limit_bytes",
    "ferrite_memory_share_bytes",
    "ferrite_memory_used_bytes",
    "ferrite_pacing_compaction_pause_seconds",
    "ferrite_pacing_defragmentation_pause_seconds",
    "ferrite_pacing_hash_pause_seconds",
    "ferrite_pacing_in_raft_bytes",
    "ferrite_pacing_load",
    "ferrite_pacing_refusals_total",
    "ferrite_pacing_transfer_pause_seconds",
    "ferrite_pacing_scrub_pause_seconds",
    "ferrite_transfer_sent_bytes",
    "ferrite_transfer_send_size_bytes",
    "ferrite_transfer_received_bytes",
    "ferrite_transfer_receive_size_bytes",
    "ferrite_database_damaged",
    "ferrite_data_differs",
    "ferrite_data_last_agreed_timestamp_seconds",
    "ferrite_repair_last_timestamp_seconds",
    "ferrite_scrub_last_completed_timestamp_seconds",
    "ferrite_scrub_last_damaged_files",
    "ferrite_pacing_wait_seconds",
    "ferrite_pacing_waiting_bytes",
    "ferrite_pacing_waits_total",
    "ferrite_stage_busy_seconds",
    "etcd_debugging_server_watch_send_loop_control_stream_duration_seconds",
    "etcd_debugging_server_watch_send_loop_progress_duration_seconds",
    "etcd_debugging_server_watch_send_loop_watch_stream_duration_per_event_seconds",
    "etcd_debugging_server_watch_send_loop_watch_stream_duration_seconds",
    "etcd_disk_wal_write_duration_seconds",
    "etcd_network_known_peers",
    "etcd_server_feature_enabled",
    "etcd_server_range_duration_seconds",
    "etcd_server_request_duration_seconds",
    "go_gc_gogc_percent",
    "go_gc_gomemlimit_bytes",
    "go_sched_gomaxprocs_threads",
    "process_network_receive_bytes_total",
    "process_network_transmit_bytes_total",
];
/// Samples that must have equal values after the same requests.
const SAME: &[&str] = &[
    "etcd_debugging_auth_revision",
    "etcd_debugging_lease_granted_total",
    "etcd_debugging_lease_renewed_total",
    "etcd_debugging_lease_revoked_total",
    "etcd_debugging_lease_ttl_total_count",
    "etcd_debugging_lease_ttl_total_sum",
    "etcd_debugging_mvcc_compact_revision",
    "etcd_debugging_mvcc_current_revision",
    "etcd_debugging_mvcc_db_compaction_keys_total",
    "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds_count",
    "etcd_debugging_mvcc_events_total",
    "etcd_debugging_mvcc_index_compaction_pause_duration_milliseconds_count",
    "etcd_debugging_mvcc_keys_total",
    "etcd_debugging_mvcc_pending_events_total",
    "etcd_debugging_mvcc_slow_watcher_total",
    "etcd_debugging_mvcc_total_put_size_in_bytes",
    "etcd_debugging_mvcc_watch_stream_total",
    "etcd_debugging_mvcc_watcher_total",
    "etcd_debugging_server_lease_expired_total",
    "etcd_disk_backend_defrag_duration_seconds_count",
    "etcd_disk_backend_snapshot_duration_seconds_count",
    "etcd_disk_defrag_inflight",
    "etcd_mvcc_delete_total",
    "etcd_mvcc_hash_duration_seconds_count",
    "etcd_mvcc_hash_rev_duration_seconds_count",
    "etcd_mvcc_put_total",
    "etcd_mvcc_range_total",
    "etcd_mvcc_txn_total",
    "etcd_network_client_grpc_received_bytes_total",
    "etcd_server_has_leader",
    "etcd_server_health_failures",
    "etcd_server_health_success",
    "etcd_server_heartbeat_send_failures_total",
    "etcd_server_is_leader",
    "etcd_server_is_learner",
    "etcd_server_leader_changes_seen_total",
    "etcd_server_learner_promote_successes",
    "etcd_server_proposals_applied_total",
    "etcd_server_proposals_failed_total",
    "etcd_server_proposals_pending",
    "etcd_server_quota_backend_bytes",
    "etcd_server_read_indexes_failed_total",
    "etcd_server_slow_read_indexes_total",
    "etcd_server_snapshot_apply_in_progress_total",
    "os_fd_limit",
    "process_max_fds",
    "promhttp_metric_handler_requests_in_flight",
];
/// Families whose samples must all have equal values.
const SAME_FAMILIES: &[&str] = &[
    "grpc_server_started_total",
    "grpc_server_handled_total",
    "etcd_server_client_requests_total",
];

/// The families whose values grew differently in a step, with both values.
fn differences(before: [&Page; 2], after: [&Page; 2]) -> Vec<String> {
    // The values at the start differ; only the growth through the requests must be equal.
    let grown = |at: usize, sample: &str| after[at].value(sample) - before[at].value(sample);
    let mut found = Vec::new();
    for sample in SAME {
        let (etcd, ferrite) = (grown(0, sample), grown(1, sample));
        if etcd != ferrite {
            found.push(format!(
                "{sample}: etcd grew by {etcd}, ferrite by {ferrite}"
            ));
        }
    }
    for name in SAME_FAMILIES {
        let labels = after.iter().filter_map(|page| page.0.get(*name));
        let labels: BTreeSet<&String> = labels.flat_map(|family| family.samples.keys()).collect();
        for label in labels {
            let sample = format!("{name}{label}");
            let (etcd, ferrite) = (grown(0, &sample), grown(1, &sample));
            if etcd != ferrite {
                found.push(format!(
                    "{sample}: etcd grew by {etcd}, ferrite by {ferrite}"
                ));
            }
        }
    }
    found
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn the_same_requests_give_the_same_metrics_as_in_etcd() {
    let _turn = beside_others().await;
    let extensive = &["--metrics=extensive"];
    let etcd = one(ServerKind::Etcd, extensive).await;
    let ferrite = one(ServerKind::Ferrite, extensive).await;
    let mut pages = Vec::new();
    for cluster in [&etcd, &ferrite] {
        // Waits until the member has published itself, which is a write.
        wait_until("the cluster's version is decided", async || {
            let page = Page::of(cluster.member(0));
            page.sum("etcd_cluster_version", &["3."]) > 0.0
        })
        .await;
        let mut steps = vec![("start".to_owned(), Page::settled(cluster.member(0)).await)];
        let member = cluster.member(0);
        work(&cluster.client(0), member, async |step: &str| {
            steps.push((step.to_owned(), Page::settled(member).await));
        })
        .await;
        pages.push(steps);
    }
    let [etcd, ferrite] = &pages[..] else {
        panic!("two of them");
    };
    let mut wrong = Vec::new();
    for ((etcd, ferrite), step) in etcd.windows(2).zip(ferrite.windows(2)).zip(1..) {
        let before = [&etcd[0].1, &ferrite[0].1];
        let after = [&etcd[1].1, &ferrite[1].1];
        for found in differences(before, after) {
            wrong.push(format!("step {step}, {}: {found}", ferrite[1].0));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    let (_, etcd) = etcd.last().expect("steps");
    let (_, ferrite) = ferrite.last().expect("steps");
    names_kinds_and_bounds(etcd, ferrite);
}

/// Compares everything except the values.
fn names_kinds_and_bounds(etcd: &Page, ferrite: &Page) {
    let mut wrong = Vec::new();
    for (name, expected) in &etcd.0 {
        let Some(actual) = ferrite.0.get(name) else {
            if !GONE.contains(&name.as_str()) && !name.starts_with(SECOND_STORE) {
                wrong.push(format!("{name} is missing"));
            }
            continue;
        };
        // Ferrite has no Go runtime, and the help of these metrics says so.
        if actual.help != expected.help && !name.starts_with("go_") {
            wrong.push(format!(
                "{name}: help {:?} and not {:?}",
                actual.help, expected.help
            ));
        }
        if actual.kind != expected.kind {
            wrong.push(format!("{name}: {} and not {}", actual.kind, expected.kind));
        }
        if actual.bounds() != expected.bounds() {
            wrong.push(format!(
                "{name}: bounds {:?} and not {:?}",
                actual.bounds(),
                expected.bounds()
            ));
        }
        if actual.labels() != expected.labels() {
            wrong.push(format!(
                "{name}: labels {:?} and not {:?}",
                actual.labels(),
                expected.labels()
            ));
        }
    }
    for name in ferrite.0.keys() {
        if !etcd.0.contains_key(name) && !NEW.contains(&name.as_str()) {
            wrong.push(format!("{name} does not exist in etcd"));
        }
    }
    for name in NEW {
        if !ferrite.0.contains_key(*name) {
            wrong.push(format!("{name} of the later releases is missing"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// Waits until a member's page fulfils a condition. Returns a later page, because a scrape is not atomic: the page that first
/// shows one effect of an event may lack the others.
async fn shows(what: &str, member: &Member, says: impl Fn(&Page) -> bool) -> Page {
    eventually(what, WAIT_TIMEOUT, async || {
        says(&Page::of(member)).then(|| Page::of(member))
    })
    .await
}

/// A watch whose client disconnects counts as a cancelled call, and its watchers and events are counted.
#[tokio::test(flavor = "multi_thread")]
async fn watch_metrics_follow_open_and_closed_watches() {
    let _turn = beside_others().await;
    let cluster = one(ServerKind::Ferrite, &[]).await;
    let (client, member) = (cluster.client(0), cluster.member(0));
    const ENDED: &str = "grpc_server_handled_total{grpc_code=\"Canceled\",grpc_method=\"Watch\",grpc_service=\"etcdserverpb.Watch\",grpc_type=\"bidi_stream\"}";
    const RECEIVED: &str = "grpc_server_msg_received_total{grpc_method=\"Watch\",grpc_service=\"etcdserverpb.Watch\",grpc_type=\"bidi_stream\"}";
    const SENT: &str = "grpc_server_msg_sent_total{grpc_method=\"Watch\",grpc_service=\"etcdserverpb.Watch\",grpc_type=\"bidi_stream\"}";
    for closed in 0..3 {
        let (requests, receiver) = tokio::sync::mpsc::channel(4);
        for _ in 0..2 {
            let request = requests::watch("k", 0);
            requests.send(request).await.expect("there is room");
        }
        let mut watch = client.watch();
        let call = watch.watch(ReceiverStream::new(receiver));
        let mut answers = call.await.expect("a stream").into_inner();
        for _ in 0..2 {
            let created = answers.message().await.expect("an answer").expect("one");
            assert!(created.created && !created.canceled, "{created:?}");
        }
        put(&client, "k", "v").await;
        for _ in 0..2 {
            let answer = answers.message().await.expect("an answer").expect("one");
            assert_eq!(answer.events.len(), 1);
        }
        let events = f64::from(2 * (closed + 1));
        let page = shows("the events are counted", member, |page| {
            page.value("etcd_debugging_mvcc_events_total") == events
                && page.value("etcd_debugging_mvcc_pending_events_total") == 0.0
        })
        .await;
        assert_eq!(page.value("etcd_debugging_mvcc_watcher_total"), 2.0);
        assert_eq!(page.value("etcd_debugging_mvcc_watch_stream_total"), 1.0);

        assert_eq!(page.value(ENDED), f64::from(closed), "it is not closed yet");
        drop((requests, answers));
        let page = shows("the watch is over", member, |page| {
            page.value(ENDED) == f64::from(closed + 1)
        })
        .await;
        // Each stream receives two requests and the end of the client's side.
        assert_eq!(page.value(RECEIVED), f64::from(3 * (closed + 1)));
        assert_eq!(page.value(SENT), f64::from(4 * (closed + 1)));
        shows("no watcher is left", member, |page| {
            page.value("etcd_debugging_mvcc_watcher_total") == 0.0
        })
        .await;
    }
    let page = Page::of(member);
    let timed = "etcd_debugging_server_watch_send_loop_watch_stream_duration_seconds_count";
    assert_eq!(page.value(timed), 6.0);
    let timed = "etcd_debugging_server_watch_send_loop_control_stream_duration_seconds_count";
    assert_eq!(page.value(timed), 6.0);
    let failed = page.sum("etcd_network_server_stream_failures_total", &[]);
    assert_eq!(failed, 0.0, "a client that goes away is no failure");
    // An invalid message is counted, too: its first field has another type.
    let number = pb::LeaseKeepAliveRequest { id: 1 };
    let bytes = requests::get("k");
    const WATCH: &str = "/etcdserverpb.Watch/Watch";
    const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
    let (endpoint, kind) = (member.endpoint(), "application/grpc");
    let refused = [
        call(endpoint, WATCH, kind, None, &number).await.status,
        call(endpoint, KEEP_ALIVE, kind, None, &bytes).await.status,
    ];
    for (code, text) in refused {
        assert_eq!(code, 13, "it is told so: {text:?}");
    }
    for interface in ["watch", "lease-keepalive"] {
        let labels = format!("API=\"{interface}\",Type=\"receive\"");
        shows("the failed stream is counted", member, |page| {
            page.sum("etcd_network_server_stream_failures_total", &[&labels]) == 1.0
        })
        .await;
    }
}

/// Pauses a leader for less than an election timeout, until it has logged late heartbeats; returns how many it
/// counts.
async fn late_heartbeats(leader: &Member) -> f64 {
    const LATE: &str = "leader failed to send out heartbeat on time; took too long, leader is overloaded likely from slow disk";
    wait_until("heartbeats are late", async || {
        leader.pause();
        tokio::time::sleep(std::time::Duration::from_millis(400)).await;
        leader.resume();
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
        leader.log_contains(LATE)
    })
    .await;
    let counted = |page: &Page| page.value("etcd_server_heartbeat_send_failures_total");
    counted(&shows("they are counted", leader, |page| counted(page) >= 1.0).await)
}

/// Calls are counted by the client's version, up to a limit of versions.
#[tokio::test(flavor = "multi_thread")]
async fn calls_are_counted_by_the_version_that_clients_name() {
    let _turn = beside_others().await;
    let cluster = one(ServerKind::Ferrite, &[]).await;
    let (client, member) = (cluster.client(0), cluster.member(0));
    const NAMED: &str = "etcd_server_client_requests_total";
    let call = async |version: &str| {
        let mut request = tonic::Request::new(requests::put("k", "v"));
        let version = version.parse().expect("it can be sent");
        request.metadata_mut().insert("client-api-version", version);
        client.kv().put(request).await.expect("a put");
    };
    for _ in 0..2 {
        call("3.4").await;
    }
    let unary =
        |version: &str| format!("{NAMED}{{client_api_version=\"{version}\",type=\"unary\"}}");
    assert_eq!(Page::of(member).value(&unary("3.4")), 2.0);
    for number in 0..100 {
        call(&format!("made-up-{number}")).await;
    }
    let page = Page::of(member);
    let series = page.0[NAMED].samples.len();
    assert!(series < 80, "{series} series of what clients say");
    assert!(
        page.value(&unary("other")) > 30.0,
        "the rest counts together"
    );
    assert_eq!(page.value(&unary("3.4")), 2.0);
}

/// ME-35: the writes are the three members in the version-2 store, their attributes, and the cluster version.
async fn store_operations_are_counted(member: &Member) {
    shows("the store's operations are counted", member, |page| {
        let store = |kind: &str, action: &str| {
            page.value(&format!(
                "etcd_debugging_store_{kind}_total{{action=\"{action}\"}}"
            ))
        };
        let reads = store("reads", "getRecursive");
        reads >= 1.0
            && store("writes", "create") == 3.0 * reads
            && store("writes", "set") == 4.0 * reads
    })
    .await;
}

/// In a cluster of three, one member is down so long that it needs a snapshot, and then becomes the leader.
#[tokio::test(flavor = "multi_thread")]
async fn peer_metrics_count_members_traffic_and_failures() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder()
        .members(3)
        .election_ms(crate::STABLE_ELECTION_MS)
        .snapshot_count(20)
        .catchup_entries(5)
        .extra_args(&["--metrics=extensive"])
        .start()
        .await;
    let leader = cluster.leader().await;
    let behind = (leader + 1) % 3;
    let member = cluster.member(leader);
    let one_leader: f64 = cluster
        .members()
        .iter()
        .map(|member| {
            let page = Page::of(member);
            assert_eq!(page.value("etcd_server_has_leader"), 1.0);
            assert!(page.value("etcd_server_leader_changes_seen_total") >= 1.0);
            assert_eq!(page.sum("etcd_network_known_peers", &[]), 3.0);
            page.value("etcd_server_is_leader")
        })
        .sum();
    assert_eq!(one_leader, 1.0);
    let page = shows("everybody is connected, and was probed", member, |page| {
        page.sum("etcd_network_active_peers", &[]) == 2.0
            && page.sum("etcd_network_peer_round_trip_time_seconds", &["_count{"]) >= 2.0
    })
    .await;
    assert!(page.sum("etcd_network_peer_sent_bytes_total", &["To="]) > 100.0);
    assert!(page.sum("etcd_network_peer_received_bytes_total", &["From="]) > 100.0);
    // The leader decides the version only while all members answer, and the version-2 store counts it.
    let before_loss = shows("the cluster's version is decided", member, |page| {
        page.sum("etcd_cluster_version", &["3.7"]) > 0.0
    })
    .await;
    let committed = before_loss.value("etcd_server_proposals_committed_total");

    cluster.member(behind).kill9();
    shows("the lost member is missed", member, |page| {
        page.sum("etcd_network_active_peers", &[]) == 1.0
            && page.sum("etcd_network_disconnected_peers_total", &[]) >= 1.0
            && page.sum("etcd_network_peer_sent_failures_total", &["To="]) >= 1.0
    })
    .await;
    let client = cluster.client(leader);
    for number in 0..200 {
        put(&client, &format!("k{number}"), "v").await;
    }
    let page = shows("a snapshot is taken", member, |page| {
        page.value("etcd_debugging_snap_save_total_duration_seconds_count") >= 1.0
    })
    .await;
    assert!(page.value("etcd_server_proposals_committed_total") >= committed + 200.0);
    store_operations_are_counted(member).await;
    assert_eq!(page.value("etcd_debugging_store_watchers"), 0.0);
    assert!(page.value("etcd_disk_wal_fsync_duration_seconds_count") >= 1.0);
    assert!(page.value("etcd_disk_wal_write_bytes_total") > 200.0);
    assert!(page.value("etcd_disk_backend_commit_duration_seconds_count") >= 1.0);
    let timed = page.sum("etcd_server_apply_duration_seconds", &["_count{op=\"Put\""]);
    assert!(timed >= 200.0, "{timed}");

    cluster.start_all().await;
    shows("the database was sent", member, |page| {
        page.sum("etcd_network_snapshot_send_success", &["To="]) >= 1.0
            && page.sum("etcd_network_snapshot_send_inflights_total", &["To="]) == 0.0
    })
    .await;
    let page = shows(
        "the database was received",
        cluster.member(behind),
        |page| {
            page.sum("etcd_network_snapshot_receive_success", &["From="]) >= 1.0
                && page.value("etcd_server_snapshot_apply_in_progress_total") == 0.0
                && page.value("etcd_debugging_mvcc_keys_total") == 200.0
        },
    )
    .await;
    assert!(page.value("etcd_snap_db_save_total_duration_seconds_count") >= 1.0);
    assert!(page.value("etcd_snap_db_fsync_duration_seconds_count") >= 1.0);
    get(&client, "k0").await;
    every_name_is_found(&cluster);
    // ME-43: with extensive metrics 3.8 has many more of Go's runtime, but 3.7 does not.
    for family in page.0.keys().filter(|name| name.starts_with("go_")) {
        let more = [
            "go_cpu_",
            "go_memory_classes_",
            "go_gc_cycles_",
            "go_sched_latencies_",
        ];
        assert!(!more.iter().any(|new| family.starts_with(new)), "{family}");
    }
    // LG-08: a leader that was paused for some heartbeat intervals logs how late it is.
    let late = late_heartbeats(member).await;
    assert!(late >= 1.0, "{late}");

    let before = page.value("etcd_server_leader_changes_seen_total");
    cluster.move_leader(behind).await;
    shows("another leads", cluster.member(behind), |page| {
        page.value("etcd_server_is_leader") == 1.0
            && page.value("etcd_server_leader_changes_seen_total") > before
    })
    .await;
    // Without the other members there is no leader, and proposals fail.
    for other in [leader, 3 - leader - behind] {
        cluster.member(other).kill9();
    }
    shows("nobody leads", cluster.member(behind), |page| {
        page.value("etcd_server_has_leader") == 0.0 && page.value("etcd_server_is_leader") == 0.0
    })
    .await;
    let alone = cluster.member(behind);
    let client = cluster.client(behind);
    let failed = Page::of(alone).value("etcd_server_proposals_failed_total");
    let hopeless = tokio::spawn(async move { put(&client, "k", "v").await });
    shows("a proposal waits", alone, |page| {
        page.value("etcd_server_proposals_pending") >= 1.0
    })
    .await;
    hopeless.abort();
    const FAILED: &str =
        "etcd_server_request_duration_seconds_count{success=\"false\",type=\"Put\"}";
    let codes = ["grpc_code=\"Canceled\",grpc_method=\"Put\""];
    shows("the cancelled put is counted", alone, |page| {
        page.value("etcd_server_proposals_pending") == 0.0
            && page.value(FAILED) >= 1.0
            && page.value("etcd_server_proposals_failed_total") > failed
            && page.sum("grpc_server_handled_total", &codes) >= 1.0
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_expired_lease_is_counted() {
    let _turn = beside_others().await;
    let cluster = one(ServerKind::Ferrite, &[]).await;
    let grant = pb::LeaseGrantRequest { id: 7, ttl: 1 };
    let mut leases = cluster.client(0).lease();
    leases.lease_grant(grant).await.expect("a lease");
    let page = shows("the lease is gone", cluster.member(0), |page| {
        page.value("etcd_debugging_lease_revoked_total") == 1.0
            && page.value("etcd_debugging_server_lease_expired_total") == 1.0
    })
    .await;
    assert_eq!(page.value("etcd_debugging_lease_granted_total"), 1.0);
}

/// The metrics that etcd's own test requires of every member.
const ASKED_FOR: &[&str] = &[
    "etcd_cluster_version",
    "etcd_debugging_auth_revision",
    "etcd_debugging_disk_backend_commit_rebalance_duration_seconds",
    "etcd_debugging_disk_backend_commit_spill_duration_seconds",
    "etcd_debugging_disk_backend_commit_write_duration_seconds",
    "etcd_debugging_store_expires_total",
    "etcd_debugging_store_watch_requests_total",
    "etcd_debugging_store_watchers",
    "etcd_grpc_proxy_cache_hits_total",
    "etcd_grpc_proxy_cache_keys_total",
    "etcd_grpc_proxy_cache_misses_total",
    "etcd_grpc_proxy_events_coalescing_total",
    "etcd_grpc_proxy_watchers_coalescing_total",
    "etcd_network_known_peers",
    "etcd_server_apply_duration_seconds",
    "etcd_server_client_requests_total",
    "etcd_server_go_version",
    "etcd_server_id",
    "etcd_server_range_duration_seconds",
    "etcd_server_request_duration_seconds",
    "etcd_server_version",
    "go_gc_duration_seconds",
    "go_goroutines",
    "go_info",
    "go_memstats_alloc_bytes",
    "go_threads",
    "os_fd_limit",
    "os_fd_used",
    "promhttp_metric_handler_requests_in_flight",
    "promhttp_metric_handler_requests_total",
];
/// The metrics in the alert rules and the dashboard of etcd.
const ALERTED: &[&str] = &[
    "etcd_disk_backend_commit_duration_seconds_bucket",
    "etcd_disk_wal_fsync_duration_seconds_bucket",
    "etcd_debugging_mvcc_db_total_size_in_bytes",
    "etcd_debugging_mvcc_slow_watcher_total",
    "etcd_mvcc_db_total_size_in_bytes",
    "etcd_mvcc_db_total_size_in_use_in_bytes",
    "etcd_network_client_grpc_received_bytes_total",
    "etcd_network_client_grpc_sent_bytes_total",
    "etcd_network_peer_received_bytes_total",
    "etcd_network_peer_received_failures_total",
    "etcd_network_peer_round_trip_time_seconds_bucket",
    "etcd_network_peer_sent_bytes_total",
    "etcd_network_peer_sent_failures_total",
    "etcd_server_has_leader",
    "etcd_server_heartbeat_send_failures_total",
    "etcd_server_health_failures",
    "etcd_server_is_leader",
    "etcd_server_leader_changes_seen_total",
    "etcd_server_proposals_applied_total",
    "etcd_server_proposals_committed_total",
    "etcd_server_proposals_failed_total",
    "etcd_server_proposals_pending",
    "etcd_server_quota_backend_bytes",
    "etcd_server_slow_apply_total",
    "etcd_server_slow_read_indexes_total",
    "grpc_server_handled_total",
    "grpc_server_handling_seconds_bucket",
    "grpc_server_started_total",
    "process_resident_memory_bytes",
    "process_max_fds",
    "process_open_fds",
    "process_start_time_seconds",
];
/// The metrics among these that etcd 3.7 lacks too, or that appear only after an error.
const ABSENT: &[&str] = &[
    "etcd_debugging_mvcc_db_total_size_in_bytes",
    "etcd_debugging_server_alarms",
    "etcd_network_peer_received_failures_total",
];
/// Ferrite's dashboard.
const DASHBOARD: &str = include_str!("../../../../../docs/grafana/ferrite.json");

/// The expressions of Ferrite's alert rules, from which words that are not metric names are removed.
const RULES: &str = include_str!("../../../../../docs/prometheus/alerts.yml");

/// The metric names in an expression.
fn series(expression: &str) -> BTreeSet<String> {
    let outside_of_texts: String = expression.split('"').step_by(2).collect();
    outside_of_texts
        .split(|c: char| !(c.is_ascii_alphanumeric() || c == '_'))
        .filter(|word| {
            ["etcd_", "grpc_server_", "process_", "os_"]
                .iter()
                .any(|start| word.starts_with(start))
        })
        .map(str::to_owned)
        .collect()
}

fn expressions(value: &serde_json::Value, found: &mut Vec<String>) {
    match value {
        serde_json::Value::Object(fields) => {
            for (name, value) in fields {
                match value {
                    serde_json::Value::String(text) if name == "expr" => found.push(text.clone()),
                    value => expressions(value, found),
                }
            }
        }
        serde_json::Value::Array(values) => {
            values.iter().for_each(|value| expressions(value, found));
        }
        _ => {}
    }
}

/// Asserts that some member has each metric of the rules and dashboards.
fn every_name_is_found(cluster: &Cluster) {
    let pages: Vec<Page> = cluster.members().iter().map(Page::of).collect();
    let mut drawn = Vec::new();
    let dashboard = serde_json::from_str(DASHBOARD).expect("the dashboard is JSON");
    expressions(&dashboard, &mut drawn);
    let mut drawn: BTreeSet<String> = drawn.iter().flat_map(|text| series(text)).collect();
    assert!(drawn.len() > 20, "the dashboard draws {drawn:?}");
    let ruled: BTreeSet<String> = RULES
        .lines()
        .filter(|line| !line.trim_start().starts_with('#'))
        .flat_map(series)
        .collect();
    assert!(ruled.len() > 10, "the rules look at {ruled:?}");
    drawn.extend(ruled);
    let missing: Vec<&str> = ALERTED
        .iter()
        .copied()
        .chain(ASKED_FOR.iter().copied())
        .chain(drawn.iter().map(String::as_str))
        .filter(|name| !ABSENT.contains(name))
        .filter(|name| {
            let family = ["_bucket", "_sum", "_count"]
                .iter()
                .find_map(|end| name.strip_suffix(end))
                .unwrap_or(name);
            !pages.iter().any(|page| {
                page.0.contains_key(*name)
                    || page
                        .0
                        .get(family)
                        .is_some_and(|family| family.kind == "histogram")
            })
        })
        .collect();
    assert!(missing.is_empty(), "nobody shows {missing:?}");
}

/// Prometheus requests the formats that it supports, and compression.
#[tokio::test(flavor = "multi_thread")]
async fn a_scrape_has_the_requested_format() {
    let _turn = beside_others().await;
    let cluster = one(ServerKind::Ferrite, &[]).await;
    let member = cluster.member(0);
    let text = "content-type: text/plain; version=0.0.4; charset=utf-8; escaping=underscores";
    for (headers, expected) in [
        ("", text),
        (
            "Accept: application/openmetrics-text;version=1.0.0\r\n",
            text,
        ),
        (
            "Accept: text/plain;version=0.0.4;escaping=allow-utf-8\r\n",
            "content-type: text/plain; version=0.0.4; charset=utf-8; escaping=allow-utf-8",
        ),
    ] {
        let (head, body) = ask(member, "/metrics", headers);
        assert!(head.to_lowercase().contains(expected), "{headers}: {head}");
        let page = Page::read(std::str::from_utf8(&body).expect("text"));
        assert_eq!(page.value("etcd_server_has_leader"), 1.0);
    }
    let binary = "Accept: application/vnd.google.protobuf;proto=io.prometheus.client.MetricFamily;encoding=delimited\r\n";
    let (head, body) = ask(member, "/metrics", binary);
    let expected = "content-type: application/vnd.google.protobuf; proto=io.prometheus.client.metricfamily; encoding=delimited; escaping=underscores";
    assert!(head.to_lowercase().contains(expected), "{head}");
    // The first family, after the length of its message; field 1 is the name.
    let first = b"\x0a\x14etcd_cluster_version\x12";
    assert!(
        body.windows(first.len()).take(4).any(|at| at == first),
        "{:?}",
        &body[..40]
    );
    let (head, packed) = ask(member, "/metrics", "Accept-Encoding: gzip\r\n");
    assert!(
        head.to_lowercase().contains("content-encoding: gzip"),
        "{head}"
    );
    assert_eq!(packed[..2], [0x1f, 0x8b], "gzip's mark");
    let (_, plain) = ask(member, "/metrics", "");
    assert!(
        packed.len() * 4 < plain.len(),
        "{} of {}",
        packed.len(),
        plain.len()
    );
    let page = Page::of(member);
    assert!(
        !page.0.contains_key("grpc_server_handling_seconds"),
        "only with --metrics=extensive"
    );
    assert_eq!(
        page.value("promhttp_metric_handler_requests_total{code=\"200\"}"),
        6.0
    );
    assert_eq!(
        page.value("promhttp_metric_handler_requests_in_flight"),
        1.0
    );
    assert!(page.value("process_resident_memory_bytes") > 1e6);
    assert!(page.value("process_start_time_seconds") > 1.7e9);
    assert!(page.value("os_fd_used") >= 10.0);
    assert_eq!(page.value("os_fd_limit"), page.value("process_max_fds"));
}

/// Metrics of rare requests, which have labels: health, alarms and learners.
#[tokio::test(flavor = "multi_thread")]
async fn health_alarms_and_refused_promotions_are_counted() {
    let _turn = beside_others().await;
    let cluster = one(ServerKind::Ferrite, &[]).await;
    let (client, member) = (cluster.client(0), cluster.member(0));
    for path in ["/readyz", "/livez", "/readyz/linearizable_read"] {
        let (head, _) = ask(member, path, "");
        assert!(head.contains(" 200 "), "{head}");
    }
    let alarm = |action| requests::alarm(action, 0xabc, pb::AlarmType::Corrupt);
    let mut maintenance = client.maintenance();
    maintenance.alarm(alarm(1)).await.expect("an alarm");
    for (path, ends) in [("/health", " 503 "), ("/readyz", " 503 ")] {
        let (head, _) = ask(member, path, "");
        assert!(head.contains(ends), "{head}");
    }
    let on = "etcd_debugging_server_alarms{alarm_type=\"CORRUPT\",server_id=\"abc\"}";
    let page = Page::of(member);
    assert_eq!(page.find(on), Some(1.0));
    assert_eq!(page.value("etcd_server_health_failures"), 1.0);
    let check = |name: &str, status: &str| {
        format!(
            "etcd_server_healthchecks_total{{name=\"{name}\",status=\"{status}\",type=\"readyz\"}}"
        )
    };
    assert_eq!(page.value(&check("linearizable_read", "success")), 3.0);
    assert_eq!(page.value(&check("data_corruption", "error")), 1.0);
    let result = "etcd_server_healthcheck{name=\"data_corruption\",type=\"readyz\"}";
    assert_eq!(page.find(result), Some(0.0));
    maintenance.alarm(alarm(2)).await.expect("no alarm");
    assert_eq!(Page::of(member).find(on), Some(0.0));

    let learner = requests::add_learner("http://127.0.0.1:1");
    let mut members = client.cluster();
    let added = members.member_add(learner).await.expect("a learner");
    let id = added.into_inner().member.expect("it").id;
    let promotion = pb::MemberPromoteRequest { id };
    let refused = members.member_promote(promotion).await;
    let refused = refused.expect_err("it is not in sync");
    let page = Page::of(member);
    let failures = page.sum("etcd_server_learner_promote_failures", &["Reason="]);
    assert_eq!(failures, 1.0, "{refused}");
    assert_eq!(page.value("etcd_server_learner_promote_successes"), 0.0);
    assert_eq!(page.sum("etcd_network_known_peers", &[]), 2.0);
}

/// ME-11, ME-13, ME-26, ME-31: metrics of one member that change with its work.
#[tokio::test(flavor = "multi_thread")]
async fn storage_and_apply_metrics_follow_the_workload() {
    let _turn = beside_others().await;
    let cluster = one(ServerKind::Ferrite, &["--warning-apply-duration=1us"]).await;
    let (client, member) = (cluster.client(0), cluster.member(0));
    let before = Page::of(member);
    put(&client, "k", &"v".repeat(100_000)).await;
    get(&client, "k").await;
    let future = requests::get_at("k", 1_000);
    let refused = client.kv().range(future).await;
    refused.expect_err("nobody has been there");
    let after = Page::of(member);
    let grown = |sample: &str| after.value(sample) - before.value(sample);
    assert!(grown("etcd_server_slow_apply_total") >= 1.0);
    let ranges = "etcd_server_range_duration_seconds_count";
    assert_eq!(grown(&format!("{ranges}{{success=\"true\"}}")), 1.0);
    assert_eq!(grown(&format!("{ranges}{{success=\"false\"}}")), 1.0);
    wait_until("sizes are those of the status", async || {
        let status = calls::status(&client).await;
        let page = Page::of(member);
        let commits = |part: &str| {
            let name = format!("etcd_debugging_disk_backend_commit_{part}duration_seconds_count");
            page.value(&name)
        };
        let all = page.value("etcd_disk_backend_commit_duration_seconds_count");
        page.value("etcd_mvcc_db_total_size_in_bytes") == status.db_size as f64
            && page.value("etcd_mvcc_db_total_size_in_use_in_bytes") == status.db_size_in_use as f64
            && status.db_size > 100_000
            && all > 0.0
            && commits("write_") == all
            && commits("spill_") == all
    })
    .await;
}

/// ME-01, ME-03: a learner reports that it is one, and the leader counts its promotion.
#[tokio::test(flavor = "multi_thread")]
async fn a_learner_is_shown_as_one_until_it_is_promoted() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder().members(2).build();
    let (first, second) = (cluster.member(0), cluster.member(1));
    let alone = format!("--initial-cluster={}={}", first.name(), first.peer_url());
    first.start_once_with(std::slice::from_ref(&alone));
    first.ready(WAIT_TIMEOUT).await;
    let client = cluster.client(0);
    let request = requests::add_learner(second.peer_url());
    let added = client.cluster().member_add(request).await;
    let added = added.expect("a learner").into_inner().member;
    let id = added.expect("the new one").id;
    let both = format!("{alone},{}={}", second.name(), second.peer_url());
    second.start_once_with(&[both, "--initial-cluster-state=existing".to_owned()]);
    second.await_log("ready to serve client requests").await;
    let is_learner = || Page::of(second).value("etcd_server_is_learner");
    wait_until("it knows that it is one", async || is_learner() == 1.0).await;
    let promoted = "etcd_server_learner_promote_successes";
    assert_eq!(Page::of(first).value(promoted), 0.0);
    eventually("it is promoted", WAIT_TIMEOUT, async || {
        let request = pb::MemberPromoteRequest { id };
        client.cluster().member_promote(request).await.ok()
    })
    .await;
    assert_eq!(Page::of(first).value(promoted), 1.0);
    wait_until("it knows that, too", async || is_learner() == 0.0).await;
}

/// ME-11, LG-08: linearizable reads without a leader.
#[tokio::test(flavor = "multi_thread")]
async fn reads_without_a_leader_are_counted_and_logged() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder().members(3).start().await;
    let leader = cluster.leader().await;
    let (one, other) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.member(leader).kill9();
    cluster.member(one).kill9();
    let member = cluster.member(other);
    let client = cluster.client(other);
    let read = async {
        let request = requests::get("k");
        // The read may fail, or still wait.
        let _answer = client.kv().range(request).await;
    };
    let counted = async {
        wait_until("a slow read is counted", async || {
            let page = Page::of(member);
            // The read has failed and is not repeated.
            let counted = |name| page.value(name) >= 1.0;
            counted("etcd_server_slow_read_indexes_total")
                && counted("etcd_server_read_indexes_failed_total")
        })
        .await;
    };
    tokio::join!(read, counted);
    for line in [
        "waiting for ReadIndex response took too long, retrying",
        "timed out waiting for read index response (local node might have slow network)",
    ] {
        assert!(member.logs(line), "{line}");
    }
    // The log tells operators what the member waits for.
    member
        .await_log("1 of 3 members are reached, 2 are needed")
        .await;
}

/// ME-16: the previous cluster version has the value 0.
#[tokio::test(flavor = "multi_thread")]
async fn only_the_new_cluster_version_is_exported_after_an_upgrade() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder().build();
    let member = cluster.member(0);
    member.start_once_with(&["--hold-cluster-version=3.6".to_owned()]);
    member.ready(WAIT_TIMEOUT).await;
    let version = |of: &str| {
        let sample = format!("etcd_cluster_version{{cluster_version=\"{of}\"}}");
        Page::of(member).value(&sample)
    };
    wait_until("it is held", async || version("3.6") == 1.0).await;
    assert_eq!(version("3.7"), 0.0);
    member.terminate().await;
    member.start();
    member.ready(WAIT_TIMEOUT).await;
    wait_until("it rises", async || {
        version("3.7") == 1.0 && version("3.6") == 0.0
    })
    .await;
}
