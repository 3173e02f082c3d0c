//! A member is killed at every failpoint under load, and every acknowledged write is found again.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use ferrite_client::Client;
use ferrite_testkit::{
    Cluster, Member, Ports, WAIT_TIMEOUT, Workload, calls, eventually, pb, requests, wait_until,
};
use tokio_stream::StreamExt;

use crate::{beside_others, http_get, put};

/// Points that a member passes on its own, with the clients of [`call_everything`].
const ONE_MEMBER: &[&str] = &[
    // First, while there are old revisions to compact.
    "compactAfterAcquiredBatchTxLock",
    "compactAfterCommitBatch",
    "compactAfterCommitScheduledCompact",
    "compactAfterSetFinishedCompact",
    "compactBeforeCommitBatch",
    "compactBeforeCommitScheduledCompact",
    "compactBeforeSetFinishedCompact",
    "afterCommit",
    "afterStartDBTxn",
    "afterWritebackBuf",
    "beforeApplyOneConfChange",
    "beforeApplyOneEntryNormal",
    "beforeCheckpointInLeaseRenew",
    "beforeCommit",
    "beforeLookupWhenLeaseTimeToLive",
    "beforeRangeStreamChunk",
    "beforeSendWatchResponse",
    "beforeStartDBTxn",
    "beforeWritebackBuf",
    "commitAfterPreCommitHook",
    "commitBeforePreCommitHook",
    "defragBeforeCopy",
    "defragBeforeRename",
    "defragOpenFileError",
    "defragdbFail",
    "raftAfterSave",
    "raftAfterWALRelease",
    "raftBeforeAdvance",
    "raftBeforeSave",
    "raftBeforeWALSaveSnaphot",
    "walAfterSync",
    "walBeforeSync",
    // The next start publishes the member.
    "beforePublishing",
];
/// Points that only the leader of several members passes.
const LEADER: &[&str] = &[
    "afterIsMemberExist",
    "beforeLookupWhenForwardLeaseTimeToLive",
    "beforeServeHTTPLeaseRenew",
    "raftBeforeLeaderSend",
    "raftDropHeartbeat",
];
/// Points that a follower passes.
const FOLLOWER: &[&str] = &["raftBeforeFollowerSend"];
/// Points that a member passes when it receives a snapshot, in this order.
const RECEIVED_SNAPSHOT: &[&str] = &[
    "raftBeforeSaveSnap",
    "raftAfterSaveSnap",
    "raftBeforeApplySnap",
    "raftAfterApplySnap",
    "applyBeforeOpenSnapshot",
    "applyAfterOpenSnapshot",
];

/// Returns the address at which the running process takes failpoints.
pub async fn address(member: &Member) -> String {
    let found = eventually("the first lines of the log", WAIT_TIMEOUT, async || {
        let log = member.log();
        let line = log
            .lines()
            .find(|line| line.contains("failpoints can be set"));
        match line {
            Some(line) => {
                let rest = line.split_once("\"address\":\"")?.1;
                Some(Some(rest.split_once('"')?.0.to_owned()))
            }
            None => log.contains("starting an etcd server").then_some(None),
        }
    })
    .await;
    found.expect("this test needs etcd built with --features ferrite-server/failpoints")
}

pub fn set(address: &str, name: &str, terms: &str) {
    let mut stream = TcpStream::connect(address).expect("the port for failpoints");
    let length = terms.len();
    let request = format!(
        "PUT /{name} HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{terms}"
    );
    stream.write_all(request.as_bytes()).expect("a request");
    let mut answer = String::new();
    // A member that dies at this point at once may not answer.
    let _ = stream.read_to_string(&mut answer);
    assert!(answer.is_empty() || answer.contains(" 204 "), "{answer}");
}

/// Number of revisions before the load begins. Only these are compacted, because the load is checked at every revision.
const OLD_REVISIONS: i64 = 500;
/// Revisions that one compaction removes, each in a batch of its own, so that commits happen meanwhile.
const COMPACTED_AT_ONCE: i64 = 5;

async fn write_old_revisions(client: &Client) {
    for _ in 0..OLD_REVISIONS {
        put(client, "old", "v").await;
    }
}

/// Makes every kind of request, again and again. Errors are expected: members die meanwhile.
async fn call_everything(clients: &[Client], stop: &AtomicBool) {
    let mut ports = Ports::default();
    let learner = requests::add_learner(format!("http://127.0.0.1:{}", ports.take()));
    let mut compacted = 1;
    while !stop.load(Ordering::Relaxed) {
        for client in clients {
            let calls = async {
                if compacted < OLD_REVISIONS {
                    compacted += COMPACTED_AT_ONCE;
                    let compact = requests::compaction(compacted);
                    let _compacted = client.kv().compact(compact).await;
                }
                let grant = pb::LeaseGrantRequest { ttl: 60, id: 0 };
                let id = client.lease().lease_grant(grant).await?.into_inner().id;
                let renewal = tokio_stream::iter([pb::LeaseKeepAliveRequest { id }]);
                let mut renewed = client.lease().lease_keep_alive(renewal).await?.into_inner();
                let _renewed = renewed.next().await;
                let ask = pb::LeaseTimeToLiveRequest { id, keys: false };
                let _left = client.lease().lease_time_to_live(ask).await?;
                let range = pb::RangeRequest {
                    key: vec![0].into(),
                    range_end: vec![0].into(),
                    limit: 10,
                    ..Default::default()
                };
                let mut chunks = client.kv().range_stream(range).await?.into_inner();
                let _chunk = chunks.next().await;
                let create = requests::watcher("k", "", 0);
                let create = tokio_stream::iter([requests::create_watch(create)]);
                let mut watch = client.watch().watch(create).await?.into_inner();
                let _created = watch.next().await;
                if clients.len() == 1 {
                    let _defragmented = calls::try_defragment(client).await;
                    let added = client.cluster().member_add(learner.clone()).await;
                    // There may be one from before the last kill.
                    let members = calls::try_members(client).await?.into_inner();
                    for member in members.members.iter().filter(|one| one.is_learner) {
                        let _removed = calls::try_remove_member(client, member.id).await?;
                    }
                    let _added = added?;
                }
                Ok::<_, tonic::Status>(())
            };
            // A call to a member that dies may wait for its next start.
            let _ended = tokio::time::timeout(Duration::from_secs(1), calls).await;
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}

/// Waits until the process has ended, and starts it again.
async fn dies_and_returns(member: &Member, name: &str) {
    let ended = Instant::now() + WAIT_TIMEOUT;
    while member.exited().is_none() {
        assert!(Instant::now() < ended, "the member does not pass {name}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    member.start();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs failpoints"]
async fn a_single_member_killed_at_every_failpoint_loses_no_write() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder()
        .snapshot_count(50)
        .heartbeat_ms(20)
        .election_ms(200)
        .extra_args(&[
            "--compaction-batch-limit=1",
            "--compaction-sleep-interval=20ms",
            "--backend-batch-interval=20ms",
        ])
        .variable("GOFAIL_HTTP", "127.0.0.1:0")
        .start()
        .await;
    let member = cluster.member(0);

    write_old_revisions(&cluster.client(0)).await;
    let load = Workload::new().writers(2).start(&cluster);
    let stop = AtomicBool::new(false);
    let clients = [cluster.client(0)];
    let kills = async {
        for name in ONE_MEMBER {
            if *name == "beforePublishing" {
                member.kill9();
                member.start_once_in(&[("GOFAIL_FAILPOINTS", "beforePublishing=panic")], &[]);
            } else {
                set(&address(member).await, name, "panic");
            }
            dies_and_returns(member, name).await;
            member.ready(WAIT_TIMEOUT).await;
        }
        stop.store(true, Ordering::Relaxed);
    };
    tokio::join!(kills, call_everything(&clients, &stop));
    load.stop().await.check(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs failpoints"]
async fn a_cluster_member_killed_at_replication_failpoints_loses_no_write() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder()
        .members(3)
        .variable("GOFAIL_HTTP", "127.0.0.1:0")
        .start()
        .await;

    write_old_revisions(&cluster.client(0)).await;
    let load = Workload::new().writers(2).start(&cluster);
    let stop = AtomicBool::new(false);
    let clients: Vec<Client> = (0..3).map(|index| cluster.client(index)).collect();
    let kills = async {
        for name in LEADER.iter().chain(FOLLOWER) {
            let leader = cluster.leader().await;
            let follower = cluster.member((leader + 1) % 3);
            let victim = match LEADER.contains(name) {
                true => cluster.member(leader),
                false => follower,
            };
            set(&address(victim).await, name, "panic");
            if *name == "afterIsMemberExist" {
                let statuses = cluster.statuses().await;
                let next = statuses.iter().find(|(index, _)| *index != leader);
                let header = next.and_then(|(_, status)| status.header.as_ref());
                let target = pb::MoveLeaderRequest {
                    target_id: header.expect("another member").member_id,
                };
                let _dies = clients[leader].maintenance().move_leader(target).await;
            }
            dies_and_returns(victim, name).await;
            victim.ready(WAIT_TIMEOUT).await;
        }
        stop.store(true, Ordering::Relaxed);
    };
    tokio::join!(kills, call_everything(&clients, &stop));
    load.stop().await.check(&cluster).await;
}

/// Replaces a member by an empty one with the same URLs. It is not started.
async fn replace(cluster: &Cluster, member: &Member) {
    let client = cluster.client(cluster.leader().await);
    let members = calls::members(&client).await;
    let url = member.peer_url();
    let old = (members.iter()).find(|one| one.peer_urls.iter().any(|own| own == url));
    member.kill9();
    calls::remove_member(&client, old.expect("the member is listed").id).await;
    std::fs::remove_dir_all(member.data_dir()).expect("the directory can be removed");
    let add = requests::add_voter(member.peer_url());
    // The ID depends on the URLs and the second, so it may still be that of the removed member.
    eventually("the member is added", WAIT_TIMEOUT, async || {
        client.cluster().member_add(add.clone()).await.ok()
    })
    .await;
}

/// A new member always needs a snapshot. A member that was only down does not: the leader keeps its log for 30 s after
/// each transfer.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs failpoints"]
async fn a_new_member_killed_at_every_snapshot_failpoint_catches_up() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder()
        .members(3)
        .snapshot_count(20)
        .catchup_entries(5)
        .variable("GOFAIL_HTTP", "127.0.0.1:0")
        .extra_args(&["--strict-reconfig-check=false"])
        .start()
        .await;
    // Panics if the program has no failpoints.
    address(cluster.member(0)).await;
    let load = Workload::new().writers(2).start(&cluster);
    load.wait_for(100).await;
    let existing = ["--initial-cluster-state=existing".to_owned()];
    for name in RECEIVED_SNAPSHOT {
        let member = cluster.member((cluster.leader().await + 1) % 3);
        replace(&cluster, member).await;
        // The new member takes the list of the first member that answers.
        cluster.wait_healthy().await;
        let panics = format!("{name}=panic");
        member.start_once_in(&[("GOFAIL_FAILPOINTS", &panics)], &existing);
        member.exit(WAIT_TIMEOUT).await;
        member.start_once_with(&existing);
        member.ready(WAIT_TIMEOUT).await;
        let _no_writes = load.pause().await;
        cluster.hash_kv_all(0).await;
    }
    load.stop().await.check(&cluster).await;
}

/// How long a stage has been busy, by the metrics.
async fn busy_seconds(member: &Member, stage: &str) -> f64 {
    let page = http_get(member.endpoint(), "/metrics").await;
    let sample = format!("ferrite_stage_busy_seconds{{stage=\"{stage}\"}} ");
    let value = page.lines().find_map(|line| line.strip_prefix(&sample));
    value.and_then(|value| value.parse().ok()).unwrap_or(0.0)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs failpoints"]
async fn a_stalled_stage_shows_in_health_checks_and_metrics() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder()
        .heartbeat_ms(20)
        .election_ms(200)
        .variable("GOFAIL_HTTP", "127.0.0.1:0")
        .start()
        .await;
    let member = cluster.member(0);
    let address = address(member).await;
    let client = cluster.client(0);
    for (point, stage, name) in [
        ("walBeforeSync", "wal", "the write-ahead log has been busy"),
        (
            "beforeApplyOneEntryNormal",
            "apply",
            "the apply stage has been busy",
        ),
        // Clients do not wait for the database file.
        ("beforeCommit", "commit", "ok"),
    ] {
        set(&address, point, r#"1*sleep("3s")"#);
        let says = async |path: &str, text: &str| {
            let what = format!("{path} says {text:?} during {point}");
            wait_until(&what, async || {
                let page = http_get(member.endpoint(), path).await;
                page.contains(text)
            })
            .await;
        };
        let in_metrics = async {
            let what = format!("the metrics show {stage}");
            wait_until(&what, async || busy_seconds(member, stage).await > 0.2).await;
        };
        let health = match name {
            "ok" => r#""health":"true""#,
            name => name,
        };
        tokio::join!(
            put(&client, "k", "v"),
            in_metrics,
            says("/readyz", name),
            says("/health", health)
        );
        says("/readyz", "ok").await;
    }
}

/// The controller of the chart chooses the survivor of a lost quorum by this statement.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs failpoints"]
async fn a_member_states_the_term_of_its_last_entry_before_it_applies_it() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder()
        .members(3)
        .variable("GOFAIL_HTTP", "127.0.0.1:0")
        .start()
        .await;
    let (leader, term) = cluster.leader_and_term().await;
    let [stalled, other] = [1, 2].map(|step| (leader + step) % 3);
    let member = cluster.member(stalled);
    set(
        &address(member).await,
        "beforeApplyOneEntryNormal",
        r#"sleep("600s")"#,
    );
    ferrite_testkit::put_until_accepted(&cluster.client(other), "key").await;
    cluster.member(leader).kill9();
    eventually("the log ends in a later term", WAIT_TIMEOUT, async || {
        let statement = http_get(member.peer_url(), "/ferrite/member").await;
        let (stated, _) = statement.split_once(r#""logEnd":["#)?.1.split_once(',')?;
        (stated.parse::<u64>().ok()? > term).then_some(())
    })
    .await;
}
