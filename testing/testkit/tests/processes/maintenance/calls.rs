//! Maintenance calls: defragmentation, quota, downgrade, and comparison of the members' data.

use std::time::Duration;

use ferrite_testkit::calls::{client_with_timeout, compact, grant, status};
use ferrite_testkit::{
    Client, Cluster, Member, Ports, Random, ServerKind, WAIT_TIMEOUT, Workload, calls, eventually,
    oracle, pb, requests, run, run_ferrite, wait_until,
};
use pb::alarm_request::AlarmAction;
use pb::downgrade_request::DowngradeAction;
use tokio_stream::StreamExt as _;
use tonic::{Code, Status};

use crate::support::open_read_only;
use crate::{beside_others, get, http_get, put};

async fn defragment(client: &Client) -> pb::DefragmentResponse {
    calls::try_defragment(client)
        .await
        .expect("a defragmentation")
        .into_inner()
}

async fn alarm(
    client: &Client,
    action: AlarmAction,
    member_id: u64,
    kind: pb::AlarmType,
) -> Vec<(u64, pb::AlarmType)> {
    let request = requests::alarm(action, member_id, kind);
    let response = client.maintenance().alarm(request).await;
    let response = response.expect("alarms are served").into_inner();
    response
        .alarms
        .iter()
        .map(|alarm| (alarm.member_id, alarm.alarm()))
        .collect()
}

async fn alarms(client: &Client) -> Vec<(u64, pb::AlarmType)> {
    alarm(client, AlarmAction::Get, 0, pb::AlarmType::None).await
}

fn leftovers(member: &Member) -> Vec<String> {
    std::fs::read_dir(member.data_dir().join("member/snap"))
        .expect("a folder")
        .filter_map(|entry| entry.ok()?.file_name().into_string().ok())
        .filter(|name| name.starts_with("db.tmp") || name.starts_with("tmp"))
        .collect()
}

/// Writes a few megabytes and compacts them. Returns a revision after the compaction: the hash at the compacted
/// revision itself is kept in memory, and differs after a restart.
async fn fill_and_free(client: &Client) -> i64 {
    let value = "x".repeat(16 << 10);
    let mut revision = 0;
    for n in 0..400 {
        revision = put(client, &format!("big{}", n % 8), &value).await;
    }
    compact(client, revision).await;
    put(client, "after", "v").await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn a_defragmentation_frees_space_while_requests_are_served() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder().in_cloud().start().await;
    let client = cluster.client(0);
    let revision = fill_and_free(&client).await;
    let before = status(&client).await;
    assert!(before.db_size > 5 << 20, "{before:?}");
    let hash = cluster.hash_kv_all(revision).await;

    let load = Workload::new().writers(2).readers(1).start(&cluster);
    load.wait_for(20).await;
    assert_eq!(defragment(&client).await.header, None);
    let after = status(&client).await;
    assert!(after.db_size * 3 < before.db_size, "{before:?} {after:?}");
    assert!(after.db_size_in_use <= after.db_size);
    // Repeats it, twice at the same time.
    let (_, _) = tokio::join!(defragment(&client), defragment(&client));
    load.wait_for(20).await;
    let history = load.stop().await;
    history.check(&cluster).await;
    assert_eq!(cluster.hash_kv_all(revision).await, hash);

    let member = cluster.member(0);
    member.kill9();
    cluster.start_all().await;
    history.check(&cluster).await;
    assert_eq!(cluster.hash_kv_all(revision).await, hash);
    assert!(leftovers(member).is_empty());

    let printed = run_ferrite("etcdctl", &["--endpoints", member.endpoint(), "defrag"]);
    assert_eq!(printed.code(), Some(0), "{}", printed.text());
    let finished = format!(
        "Finished defragmenting etcd member[{}]. took ",
        member.endpoint()
    );
    assert!(printed.stdout.starts_with(&finished), "{}", printed.text());

    member.terminate().await;
    let dir = oracle();
    let database = member.data_dir().join("member/snap/db");
    let database = database.to_str().expect("a name");
    let etcd = run(
        &dir.join("etcdutl"),
        &["snapshot", "status", database, "-w", "json"],
        WAIT_TIMEOUT,
    );
    assert_eq!(etcd.code(), Some(0), "{}", etcd.text());
    let etcd: serde_json::Value = serde_json::from_str(&etcd.stdout).expect("JSON");
    assert!(etcd["totalKey"].as_u64() > Some(8), "{etcd}");
}

/// KB-04.
#[tokio::test(flavor = "multi_thread")]
async fn kill_9_in_a_defragmentation_loses_nothing() {
    let _turn = beside_others().await;
    let mut random = Random::announced("killed while defragmenting");
    let cluster = Cluster::builder()
        .in_cloud()
        .snapshot_count(300)
        .start()
        .await;
    let member = cluster.member(0);
    let revision = fill_and_free(&cluster.client(0)).await;
    let hash = cluster.hash_kv_all(revision).await;
    let load = Workload::new().writers(2).start(&cluster);
    load.wait_for(5).await;
    let mut caught = 0;
    for _ in 0..6 {
        let client = cluster.client(0);
        let defragmenting = tokio::spawn(async move { calls::try_defragment(&client).await });
        tokio::time::sleep(Duration::from_millis(random.below(60))).await;
        member.kill9();
        caught += usize::from(!leftovers(member).is_empty());
        defragmenting.abort();
        member.start();
        member.ready(WAIT_TIMEOUT).await;
        assert!(leftovers(member).is_empty());
        load.wait_for(5).await;
    }
    eprintln!("{caught} kills left an unfinished file");
    load.stop().await.check(&cluster).await;
    assert_eq!(cluster.hash_kv_all(revision).await, hash);
}

#[tokio::test(flavor = "multi_thread")]
async fn health_is_not_serving_during_a_defragmentation_with_the_gate() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder()
        .in_cloud()
        .extra_args(&["--feature-gates=StopGRPCServiceOnDefrag=true"])
        .start()
        .await;
    let client = cluster.client(0);
    fill_and_free(&client).await;
    let request = ferrite_testkit::health::HealthCheckRequest::default();
    let mut says = client
        .health()
        .watch(request)
        .await
        .expect("health")
        .into_inner();
    let (serving, not_serving) = (1, 2);
    let mut next = async || {
        says.next()
            .await
            .expect("a status")
            .expect("a status")
            .status
    };
    assert_eq!(next().await, serving);
    // A defragmentation may end before the watcher sees it, so it is repeated.
    let told = async {
        for _ in 0..50 {
            defragment(&client).await;
        }
    };
    tokio::select! {
        status = next() => assert_eq!(status, not_serving),
        () = told => panic!("the health service never said that it does not serve"),
    }
    // The cancelled defragmentation may still be running.
    eventually("health says that it serves", WAIT_TIMEOUT, async || {
        let request = ferrite_testkit::health::HealthCheckRequest::default();
        let answer = client.health().check(request).await.ok()?;
        (answer.into_inner().status == serving).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_bootstrap_threshold_flag_defragments_at_start() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder()
        .in_cloud()
        .extra_args(&["--bootstrap-defrag-threshold-megabytes=2"])
        .start()
        .await;
    let member = cluster.member(0);
    let client = cluster.client(0);
    let revision = fill_and_free(&client).await;
    let hash = cluster.hash_kv_all(revision).await;
    let before = status(&client).await.db_size;
    member.terminate().await;
    cluster.start_all().await;
    let client = cluster.client(0);
    let after = status(&client).await.db_size;
    assert!(after * 3 < before, "{before} {after}");
    assert_eq!(cluster.hash_kv_all(revision).await, hash);
    member.terminate().await;
    cluster.start_all().await;
    assert!(member.logs("Skipping defragmentation"));
}

/// What a client sees when the quota is reached, and how it frees space. Run with both kinds.
async fn runs_out_of_space_and_gets_out(kind: ServerKind) -> Vec<String> {
    let quota = format!("--quota-backend-bytes={}", 20 * 4096);
    let cluster = Cluster::builder()
        .in_cloud()
        .kinds(&[kind])
        .extra_args(&[&quota])
        .start()
        .await;
    let client = cluster.client(0);
    let member_id = status(&client).await.header.expect("a header").member_id;
    let mut seen = Vec::new();
    let value = "x".repeat(2_000);
    let try_put = async |key: &str| -> Result<(), Status> {
        let request = requests::put(key, &value);
        client.kv().put(request).await.map(drop)
    };
    let refused = eventually("the quota is used up", WAIT_TIMEOUT, async || {
        try_put("k").await.err()
    })
    .await;
    seen.push(format!("{:?} {}", refused.code(), refused.message()));
    let raised = eventually("the alarm is raised", WAIT_TIMEOUT, async || {
        let raised = alarms(&client).await;
        (!raised.is_empty()).then_some(raised)
    })
    .await;
    assert_eq!(raised, [(member_id, pb::AlarmType::Nospace)]);
    let grant = pb::LeaseGrantRequest { id: 0, ttl: 10 };
    let refused = client
        .lease()
        .lease_grant(grant)
        .await
        .expect_err("refused");
    seen.push(format!("grant: {:?} {}", refused.code(), refused.message()));
    assert!(get(&client, "k").await.is_some(), "reads go on");
    // Requests that free space are accepted.
    let request = requests::delete("k");
    let gone = client.kv().delete_range(request).await.expect("a deletion");
    let revision = gone.into_inner().header.expect("a header").revision;
    compact(&client, revision).await;
    defragment(&client).await;
    let refused = try_put("k").await.expect_err("the alarm is on");
    seen.push(format!("{:?} {}", refused.code(), refused.message()));
    let errors = status(&client).await.errors;
    assert!(
        errors.iter().any(|text| text.contains("NOSPACE")),
        "{errors:?}"
    );

    let none = alarm(&client, AlarmAction::Deactivate, 7, pb::AlarmType::Nospace).await;
    assert!(none.is_empty(), "{none:?}");
    let off = alarm(
        &client,
        AlarmAction::Deactivate,
        member_id,
        pb::AlarmType::Nospace,
    )
    .await;
    assert_eq!(off, [(member_id, pb::AlarmType::Nospace)]);
    assert!(alarms(&client).await.is_empty());
    try_put("k").await.expect("there is room again");
    seen
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn a_full_database_refuses_writes_until_space_is_freed_and_the_alarm_disarmed() {
    let _turn = beside_others().await;
    let ferrite = runs_out_of_space_and_gets_out(ServerKind::Ferrite).await;
    let full = "ResourceExhausted etcdserver: mvcc: database space exceeded";
    assert_eq!(ferrite, [full, &format!("grant: {full}"), full]);
    assert_eq!(
        runs_out_of_space_and_gets_out(ServerKind::Etcd).await,
        ferrite
    );
}

/// Which calls fail after the members were found to differ. Run with both kinds.
async fn is_corrupt(kind: ServerKind) -> Vec<String> {
    let cluster = Cluster::builder().in_cloud().kinds(&[kind]).start().await;
    let client = cluster.client(0);
    let revision = put(&client, "k", "v").await;
    grant(&client, 7, 600).await;
    let on = alarm(&client, AlarmAction::Activate, 9, pb::AlarmType::Corrupt).await;
    assert_eq!(on, [(9, pb::AlarmType::Corrupt)]);
    let mut seen = Vec::new();
    let mut note = |what: &str, status: Option<Status>| {
        seen.push(match status {
            Some(status) => format!("{what}: {:?} {}", status.code(), status.message()),
            None => format!("{what}: served"),
        });
    };
    let put = requests::put("k", "");
    note("put", client.kv().put(put.clone()).await.err());
    let delete = requests::delete("k");
    note("delete", client.kv().delete_range(delete).await.err());
    let txn = requests::txn([pb::request_op::Request::RequestPut(put)]);
    note("txn", client.kv().txn(txn).await.err());
    let compaction = requests::compaction(revision);
    note("compact", client.kv().compact(compaction).await.err());
    let grant = pb::LeaseGrantRequest { id: 8, ttl: 60 };
    note("grant", client.lease().lease_grant(grant).await.err());
    let revoke = pb::LeaseRevokeRequest { id: 7 };
    note("revoke", client.lease().lease_revoke(revoke).await.err());
    for serializable in [false, true] {
        let range = pb::RangeRequest {
            key: "k".into(),
            serializable,
            ..Default::default()
        };
        note("range", client.kv().range(range).await.err());
    }
    alarm(&client, AlarmAction::Deactivate, 9, pb::AlarmType::Corrupt).await;
    let put = requests::put("k", "");
    note("put", client.kv().put(put).await.err());
    seen
}

/// KV-32.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn a_corrupt_cluster_refuses_writes_until_the_alarm_is_off() {
    let _turn = beside_others().await;
    let ferrite = is_corrupt(ServerKind::Ferrite).await;
    let refused = "DataLoss etcdserver: corrupt cluster";
    let expected: Vec<String> = ["put", "delete", "txn", "compact", "grant", "revoke"]
        .iter()
        .map(|what| format!("{what}: {refused}"))
        .chain(["range", "range", "put"].map(|what| format!("{what}: served")))
        .collect();
    assert_eq!(ferrite, expected);
    assert_eq!(is_corrupt(ServerKind::Etcd).await, ferrite);
}

async fn downgrade(
    client: &Client,
    action: DowngradeAction,
    version: &str,
) -> Result<String, (Code, String)> {
    let request = requests::downgrade(action, version);
    match client.maintenance().downgrade(request).await {
        Ok(response) => {
            let response = response.into_inner();
            assert!(response.header.is_some());
            Ok(response.version)
        }
        Err(status) => Err((status.code(), status.message().to_owned())),
    }
}

/// The body of a page, or an empty text without an answer in time.
async fn over_http(endpoint: &str, path: &str) -> String {
    let page = tokio::time::timeout(WAIT_TIMEOUT, http_get(endpoint, path));
    page.await.unwrap_or_default()
}

async fn version_becomes(member: &Member, cluster: &str, storage: &str) {
    let wanted = format!(
        "{{\"etcdserver\":\"3.7.5\",\"etcdcluster\":\"{cluster}\",\"storage\":\"{storage}\"}}"
    );
    wait_until(&format!("the version is {wanted}"), async || {
        over_http(member.endpoint(), "/version").await == wanted
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_downgrade_is_validated_enabled_and_cancelled() {
    use DowngradeAction::{Cancel, Enable, Validate};
    let _turn = beside_others().await;
    let cluster = Cluster::builder().in_cloud().start().await;
    let (member, client) = (cluster.member(0), cluster.client(0));
    version_becomes(member, "3.7.0", "3.7.0").await;
    let refused = |code, text: &str| Err((code, format!("etcdserver: {text}")));
    for action in [Validate, Enable] {
        for bad in ["", "x", "3", "v3.6"] {
            assert_eq!(
                downgrade(&client, action, bad).await,
                refused(
                    Code::InvalidArgument,
                    "wrong downgrade target version format"
                ),
                "{bad:?}"
            );
        }
        for far in ["3.5", "3.7", "3.8.0", "2.6"] {
            assert_eq!(
                downgrade(&client, action, far).await,
                refused(Code::InvalidArgument, "invalid downgrade target version"),
                "{far}"
            );
        }
    }
    let request = requests::downgrade(9, "3.6");
    let unknown = client
        .maintenance()
        .downgrade(request)
        .await
        .expect_err("refused");
    assert_eq!(
        (unknown.code(), unknown.message()),
        (Code::Unknown, "etcdserver: unknown method")
    );
    // Cancelling without an active downgrade is not an error.
    assert_eq!(downgrade(&client, Cancel, "").await, Ok("3.7".into()));
    assert_eq!(downgrade(&client, Validate, "3.6").await, Ok("3.7".into()));
    assert_eq!(
        downgrade(&client, Validate, "3.6.12").await,
        Ok("3.7".into())
    );
    let enabled = async || over_http(member.peer_url(), "/downgrade/enabled").await;
    assert_eq!(enabled().await, "false");
    let snapshots = || {
        std::fs::read_dir(member.data_dir().join("member/snap"))
            .expect("a folder")
            .filter_map(|entry| entry.ok()?.file_name().into_string().ok())
            .filter(|name| name.ends_with(".snap"))
            .count()
    };
    assert_eq!(snapshots(), 0);

    assert_eq!(downgrade(&client, Enable, "3.6.0").await, Ok("3.7".into()));
    for action in [Validate, Enable] {
        assert_eq!(
            downgrade(&client, action, "3.5.0")
                .await
                .map_err(|(_, text)| text),
            Err("etcdserver: invalid downgrade target version".into()),
            "a bad target is told first"
        );
    }
    assert_eq!(enabled().await, "true");
    version_becomes(member, "3.6.0", "3.6.0").await;
    let info = status(&client).await.downgrade_info.expect("it is told");
    assert_eq!(
        (info.enabled, info.target_version.as_str()),
        (true, "3.6.0")
    );
    assert_eq!(
        downgrade(&client, Validate, "3.5").await,
        refused(
            Code::FailedPrecondition,
            "cluster has a downgrade job in progress"
        )
    );
    // An older program reads the log from this snapshot on.
    wait_until("a .snap file is written", async || snapshots() > 0).await;

    // Only members with the target version may join now.
    let mut ports = Ports::default();
    let spec = ports.member("late");
    let peer = spec.peer_url.clone();
    let request = requests::add_learner(&peer);
    let late = calls::add_member(&client, request).await;
    let mut flags = spec.flags(&cluster.scratch().join("late"));
    let initial = format!("--initial-cluster=m0={},late={peer}", member.peer_url());
    flags.extend([initial, "--initial-cluster-state=existing".to_owned()]);
    let joining = run_ferrite("etcd", &flags);
    assert_eq!(joining.code(), Some(1), "{}", joining.text());
    assert!(
        joining
            .text()
            .contains("incompatible with current running cluster"),
        "{}",
        joining.text()
    );

    calls::remove_member(&client, late).await;

    // The downgrade is part of the cluster's state and survives a restart, as does the storage version.
    member.terminate().await;
    cluster.start_all().await;
    let client = cluster.client(0);
    version_becomes(member, "3.6.0", "3.6.0").await;
    assert_eq!(downgrade(&client, Cancel, "").await, Ok("3.6".into()));
    let info = status(&client).await.downgrade_info.expect("it is told");
    assert_eq!((info.enabled, info.target_version.as_str()), (false, ""));
    version_becomes(member, "3.7.0", "3.7.0").await;
}

/// Changes a value in the database file, like a disk that failed while etcd used the file.
/// Such a file has no stamp, so only a comparison with other members can find the change.
pub(super) fn alter(member: &Member, from: &str, to: &str) {
    assert_eq!(from.len(), to.len());
    let path = member.data_dir().join("member/snap/db");
    let mut bytes = std::fs::read(&path).expect("a database");
    let mut places = 0;
    for at in 0..bytes.len().saturating_sub(from.len()) {
        if bytes[at..].starts_with(from.as_bytes()) {
            bytes[at..at + from.len()].copy_from_slice(to.as_bytes());
            places += 1;
        }
    }
    assert!(
        places > 0,
        "the database of member {} holds no {from}",
        member.index()
    );
    for meta_page in bytes.chunks_mut(4096).take(2) {
        meta_page[80..96].fill(0);
    }
    std::fs::write(&path, bytes).expect("a database");
}

const GOOD: &str = "what-was-written";
const BAD: &str = "what-was-wr1tten";

async fn member_id(cluster: &Cluster, index: usize) -> u64 {
    status(&cluster.client(index))
        .await
        .header
        .expect("a header")
        .member_id
}

/// Restarts one of three members with a changed value; returns its ID.
async fn altered(cluster: &Cluster, index: usize) -> u64 {
    put(&cluster.client(0), "k", GOOD).await;
    cluster.wait_healthy().await;
    let id = member_id(cluster, index).await;
    let member = cluster.member(index);
    member.terminate().await;
    alter(member, GOOD, BAD);
    member.start();
    id
}

async fn accused(cluster: &Cluster, asked: usize) -> Vec<(u64, pb::AlarmType)> {
    eventually("somebody is accused", WAIT_TIMEOUT, async || {
        let raised = alarms(&cluster.client(asked)).await;
        (!raised.is_empty()).then_some(raised)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_initial_corruption_check_stops_a_member_with_different_data() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder()
        .in_cloud()
        .members(3)
        .extra_args(&["--feature-gates=InitialCorruptCheck=true"])
        .start()
        .await;
    // A member with correct data does start.
    let good = cluster.member(2);
    put(&cluster.client(0), "k", GOOD).await;
    good.terminate().await;
    good.start();
    good.ready(WAIT_TIMEOUT).await;
    assert!(good.logs("initial corruption checking passed; no corruption"));
    let id = altered(&cluster, 1).await;
    let ended = cluster.member(1).exit(WAIT_TIMEOUT).await;
    assert_eq!(ended.code(), Some(1), "{ended}");
    let log = cluster.member(1).log();
    for text in [
        "found different hash values from remote peer",
        "discovery failed",
        &format!("{id:x} found data inconsistency with peers"),
    ] {
        assert!(log.contains(text), "{text:?} is missing in {log}");
    }
    assert!(alarms(&cluster.client(0)).await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_periodic_corruption_check_reports_a_member_with_different_data() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder()
        .in_cloud()
        .members(3)
        .extra_args(&["--corrupt-check-time=500ms"])
        .start()
        .await;
    cluster.move_leader(0).await;
    let id = altered(&cluster, 1).await;
    let raised = accused(&cluster, 0).await;
    assert_eq!(raised, [(id, pb::AlarmType::Corrupt)]);
    let request = requests::put("k", "");
    let refused = cluster
        .client(2)
        .kv()
        .put(request)
        .await
        .expect_err("refused");
    assert_eq!(refused.code(), Code::DataLoss);
    let health = over_http(cluster.member(2).endpoint(), "/health").await;
    assert!(health.contains("ALARM CORRUPT"), "{health}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_compaction_hash_check_reports_a_member_with_different_data() {
    let _turn = beside_others().await;
    for guilty_leads in [false, true] {
        let cluster = Cluster::builder()
            .in_cloud()
            .members(3)
            .extra_args(&[
                "--feature-gates=CompactHashCheck=true",
                "--compact-hash-check-time=500ms",
            ])
            .start()
            .await;
        let id = altered(&cluster, 1).await;
        cluster.member(1).ready(WAIT_TIMEOUT).await;
        cluster.move_leader(usize::from(guilty_leads)).await;
        let revision = put(&cluster.client(0), "other", "v").await;
        cluster.wait_healthy().await;
        compact(&cluster.client(0), revision).await;
        let raised = accused(&cluster, 0).await;
        assert_eq!(raised, [(id, pb::AlarmType::Corrupt)]);
    }
}

/// Members of Ferrite and etcd detect wrong data in each other.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn a_mixed_cluster_detects_corruption_in_both_directions() {
    let _turn = beside_others().await;
    for (leader, guilty) in [(0, 1), (1, 0)] {
        let cluster = Cluster::builder()
            .in_cloud()
            .kinds(&[ServerKind::Ferrite, ServerKind::Etcd, ServerKind::Etcd])
            .extra_args(&["--corrupt-check-time=500ms"])
            .start()
            .await;
        cluster.move_leader(leader).await;
        let id = altered(&cluster, guilty).await;
        let raised = accused(&cluster, leader).await;
        assert_eq!(raised, [(id, pb::AlarmType::Corrupt)]);
    }
}

/// MN-06: the messages of a snapshot, and the database that they contain.
async fn snapshot_of(kind: ServerKind) {
    let cluster = Cluster::builder().in_cloud().kinds(&[kind]).start().await;
    let client = cluster.client(0);
    if kind == ServerKind::Ferrite {
        version_becomes(cluster.member(0), "3.7.0", "3.7.0").await;
    }
    for n in 0..20 {
        put(&client, &format!("k{n}"), &"x".repeat(10_000)).await;
    }
    let stream = client.maintenance().snapshot(pb::SnapshotRequest {}).await;
    let mut stream = stream.expect("a snapshot").into_inner();
    let mut messages = Vec::new();
    while let Some(message) = stream.next().await {
        messages.push(message.expect("a message"));
    }
    let digest = messages.pop().expect("the digest comes last");
    assert_eq!(
        (digest.blob.len(), digest.remaining_bytes),
        (32, 0),
        "{kind:?}"
    );
    let mut whole = Vec::new();
    let size: usize = messages.iter().map(|message| message.blob.len()).sum();
    for message in &messages {
        assert!(message.blob.len() <= 32 << 10, "{kind:?}");
        whole.extend_from_slice(&message.blob);
        assert_eq!(
            message.remaining_bytes,
            (size - whole.len()) as u64,
            "{kind:?}"
        );
    }
    for message in messages.iter().chain([&digest]) {
        if kind == ServerKind::Ferrite {
            assert_eq!(message.version, "3.7.0");
        }
    }
    // The database with its digest is a file that `etcdutl` verifies and restores.
    let file = cluster.scratch().join("snapshot.db");
    let restored = |file: &std::path::Path, to: &str| {
        let to = format!("--data-dir={}", cluster.scratch().join(to).display());
        let file = file.to_str().expect("a name");
        run_ferrite("etcdutl", &["snapshot", "restore", file, &to])
    };
    let bytes = [&whole[..], &digest.blob].concat();
    std::fs::write(&file, &bytes).expect("a file");
    let outcome = restored(&file, "whole");
    assert_eq!(outcome.code(), Some(0), "{kind:?}: {}", outcome.text());
    let mut altered = bytes;
    altered[whole.len() / 2] ^= 1;
    std::fs::write(&file, &altered).expect("a file");
    let outcome = restored(&file, "altered");
    assert!(
        outcome.text().contains("sha256"),
        "{kind:?}: {}",
        outcome.text()
    );
    assert_ne!(outcome.code(), Some(0), "{kind:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_streams_in_chunks_and_ends_with_its_digest() {
    let _turn = beside_others().await;
    snapshot_of(ServerKind::Ferrite).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long run, needs ETCD_ORACLE_DIR"]
async fn etcd_streams_a_snapshot_in_the_same_format() {
    let _turn = beside_others().await;
    snapshot_of(ServerKind::Etcd).await;
}

/// The CRC-32C of all buckets, as MN-04 defines it, of a database that is not in use.
fn hash_of_file(member: &Member) -> u32 {
    use std::ops::ControlFlow;

    let file = member.data_dir().join("member/snap/db");
    let database = open_read_only(&file);
    let tx = database.begin_read().expect("a reader");
    let mut crc = 0;
    for name in tx.buckets().expect("buckets") {
        crc = crc32c::crc32c_append(crc, &name);
        let bucket = tx.bucket(&name).expect("a page").expect("a bucket");
        let own: &[&[u8]] = match &name[..] {
            b"meta" => &[b"consistent_index", b"term", b"storageVersion"],
            _ => &[],
        };
        bucket
            .scan(&[], None, &mut |key, value| {
                if !own.contains(&key) {
                    crc = crc32c::crc32c_append(crc, key);
                    crc = crc32c::crc32c_append(crc, value);
                }
                ControlFlow::Continue(())
            })
            .expect("pages");
    }
    crc
}

/// MN-04: the hash is computed from the data on disk, in Ferrite and etcd. Ferrite's members return equal hashes.
/// (etcd 3.5.1 stores members as they were when added, without their client URLs, so its hash differs.)
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn hash_covers_the_database_and_is_equal_on_all_members() {
    let _turn = beside_others().await;
    let kinds = [ServerKind::Ferrite, ServerKind::Etcd, ServerKind::Ferrite];
    let cluster = Cluster::builder().in_cloud().kinds(&kinds).start().await;
    let client = cluster.client(0);
    for n in 0..50 {
        put(&client, &format!("k{}", n % 20), "v").await;
    }
    grant(&client, 7, 600).await;
    let alike = async || {
        eventually(
            "Ferrite's members return the same hash",
            WAIT_TIMEOUT,
            async || {
                let mut hashes = Vec::new();
                for index in 0..3 {
                    let request = pb::HashRequest {};
                    let hash = cluster.client(index).maintenance().hash(request).await;
                    hashes.push(hash.ok()?.into_inner().hash);
                }
                (hashes[0] == hashes[2]).then_some(hashes)
            },
        )
        .await
    };
    // The hash includes the cluster version, which is set some time after the start.
    wait_until("the version is decided", async || {
        let version = over_http(cluster.member(0).endpoint(), "/version").await;
        !version.contains("3.0.0") && !version.contains("not_decided")
    })
    .await;
    let before = alike().await;
    put(&client, "k", "another").await;
    cluster.wait_healthy().await;
    let after = alike().await;
    assert!(
        before
            .iter()
            .zip(&after)
            .all(|(before, after)| before != after)
    );
    for (member, hash) in cluster.members().iter().zip(after) {
        member.terminate().await;
        assert_eq!(hash_of_file(member), hash, "{:?}", member.kind());
    }
}

/// MN-07: moving leadership to a member that cannot lead fails. If the call succeeds, the new leader already leads.
/// If the target does not answer, the call waits until the client's deadline.
async fn leadership_moves(kind: ServerKind) {
    let cluster = Cluster::builder()
        .in_cloud()
        .kinds(&[kind; 3])
        .start()
        .await;
    let leader = cluster.leader().await;
    let client = cluster.client(leader);
    let peer_urls = Vec::from(["http://127.0.0.1:1".to_owned()]);
    let request = pb::MemberAddRequest {
        peer_urls,
        is_learner: true,
    };
    let added = eventually("a learner may come", WAIT_TIMEOUT, async || {
        client.cluster().member_add(request.clone()).await.ok()
    })
    .await;
    let learner = added.into_inner().member.expect("a member").id;
    for target_id in [learner, 404] {
        let request = pb::MoveLeaderRequest { target_id };
        let refused = client.maintenance().move_leader(request).await;
        assert_eq!(
            refused.expect_err("it cannot lead").message(),
            "etcdserver: bad leader transferee",
            "{kind:?}"
        );
    }
    let next = (leader + 1) % 3;
    // A member that still has to apply a membership change does not start an election.
    let follower = cluster.client(next);
    let list = pb::MemberListRequest {
        linearizable: false,
    };
    eventually(
        "the next leader knows the learner",
        WAIT_TIMEOUT,
        async || {
            let members = follower.cluster().member_list(list).await.ok()?;
            (members.into_inner().members.len() == 4).then_some(())
        },
    )
    .await;
    let id = status(&cluster.client(next))
        .await
        .header
        .expect("a header")
        .member_id;
    let request = pb::MoveLeaderRequest { target_id: id };
    let moved = client.maintenance().move_leader(request).await;
    moved.unwrap_or_else(|error| panic!("{kind:?}: {error}"));
    assert_eq!(status(&client).await.leader, id, "{kind:?}");

    // A paused member neither becomes the leader nor refuses.
    let still = (leader + 2) % 3;
    let target_id = status(&cluster.client(still))
        .await
        .header
        .expect("a header")
        .member_id;
    cluster.member(still).pause();
    let patient = client_with_timeout(cluster.member(next).endpoint(), Duration::from_secs(9));
    let begin = std::time::Instant::now();
    let request = pb::MoveLeaderRequest { target_id };
    let late = patient.maintenance().move_leader(request).await;
    assert!(late.is_err(), "{kind:?}");
    assert!(
        begin.elapsed() >= Duration::from_millis(8_900),
        "{kind:?}: {:?}",
        begin.elapsed()
    );
    cluster.member(still).resume();
    cluster.wait_healthy().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn move_leader_accepts_only_voters_and_returns_after_the_transfer() {
    let _turn = beside_others().await;
    tokio::join!(
        leadership_moves(ServerKind::Ferrite),
        leadership_moves(ServerKind::Etcd)
    );
}

/// MN-01, KV-29: the status contains the effective quota, or that there is none.
#[tokio::test(flavor = "multi_thread")]
async fn status_reports_the_quota() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder().in_cloud().build();
    let member = cluster.member(0);
    for (given, told) in [("0", 2 << 30), ("12345678", 12_345_678), ("-1", -1)] {
        member.start_once_with(&[format!("--quota-backend-bytes={given}")]);
        member.ready(WAIT_TIMEOUT).await;
        assert_eq!(
            status(&cluster.client(0)).await.db_size_quota,
            told,
            "{given}"
        );
        member.terminate().await;
    }
}
