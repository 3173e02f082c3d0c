//! Automatic compaction, and the speed of compactions.

use std::time::Duration;

use ferrite_testkit::calls::client_with_timeout;
use ferrite_testkit::{
    Client, Cluster, ServerKind, WAIT_TIMEOUT, calls, eventually, json_lines, pb, requests,
    wait_until,
};

use crate::{beside_others, put};

/// The newest compacted revision, as the member reports it.
async fn compacted(client: &Client) -> i64 {
    let request = pb::HashKvRequest { revision: 0 };
    let hash = client.maintenance().hash_kv(request).await;
    hash.expect("a hash").into_inner().compact_revision
}

/// Writes each of 50 keys four times, and returns the newest revision.
async fn write_history(client: &Client) -> i64 {
    let mut newest = 0;
    for n in 0..200 {
        newest = put(client, &format!("k{}", n % 50), "v").await;
    }
    newest
}

/// The log lines of a member with this message, as JSON.
fn lines(cluster: &Cluster, index: usize, message: &str) -> Vec<serde_json::Value> {
    let log = cluster.member(index).log();
    json_lines(&log)
        .filter(|line: &serde_json::Value| line["msg"] == message)
        .collect()
}

/// Compacts after each period up to the revision that was current one period before, and logs the same messages as
/// etcd. Run with both kinds, whose data the other can read.
async fn every_period(kind: ServerKind) {
    let cluster = Cluster::builder()
        .kinds(&[kind])
        .extra_args(&[
            "--auto-compaction-mode=periodic",
            "--auto-compaction-retention=2s",
        ])
        .start()
        .await;
    let client = cluster.client(0);
    let first = put(&client, "k", "1").await;
    let newest = eventually("what was current goes", WAIT_TIMEOUT, async || {
        let newest = put(&client, "k", "v").await;
        (compacted(&client).await > first).then_some(newest)
    })
    .await;
    // The line follows the compaction, so the last one may still be that of an earlier compaction.
    let line = eventually("the compaction is logged", WAIT_TIMEOUT, async || {
        let last = lines(&cluster, 0, "completed auto periodic compaction").pop();
        last.filter(|line| line["revision"].as_i64() > Some(first))
    })
    .await;
    assert_eq!(line["compact-period"], "2s", "{kind:?}");
    assert!(line["took"].is_string(), "{line}");
    let revision = line["revision"].as_i64().expect("a revision");
    assert!(revision <= newest, "{line}");
    assert!(!lines(&cluster, 0, "starting auto periodic compaction").is_empty());
    // Without new revisions there is nothing to compact.
    wait_until("the last of them goes", async || {
        compacted(&client).await == newest
    })
    .await;
    eventually("and it is logged", WAIT_TIMEOUT, async || {
        let done = lines(&cluster, 0, "completed auto periodic compaction");
        (done.last()?["revision"] == newest).then_some(())
    })
    .await;
    let begun = lines(&cluster, 0, "starting auto periodic compaction").len();
    // More than a period passes.
    tokio::time::sleep(Duration::from_millis(2_500)).await;
    // etcd may repeat the last compaction.
    if kind == ServerKind::Ferrite {
        assert_eq!(
            lines(&cluster, 0, "starting auto periodic compaction").len(),
            begun
        );
    }
    assert_eq!(compacted(&client).await, newest);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn periodic_compaction_keeps_the_retention_period() {
    let _turn = beside_others().await;
    tokio::join!(
        every_period(ServerKind::Ferrite),
        every_period(ServerKind::Etcd)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_leader_compacts_and_its_successor_continues() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder()
        .members(3)
        .election_ms(crate::STABLE_ELECTION_MS)
        .extra_args(&["--auto-compaction-retention=1s"])
        .start()
        .await;
    let first = cluster.leader().await;
    let client = cluster.client(first);
    let moves_on = async |from: i64| {
        eventually("a compaction", WAIT_TIMEOUT, async || {
            put(&client, "k", "v").await;
            let now = compacted(&client).await;
            (now > from).then_some(now)
        })
        .await
    };
    let before = moves_on(1).await;
    let next = (first + 1) % 3;
    const BEGUN: &str = "starting auto periodic compaction";
    assert!(lines(&cluster, next, BEGUN).is_empty(), "it followed");
    cluster.move_leader(next).await;
    let begun = lines(&cluster, first, BEGUN).len();
    let after = moves_on(before).await;
    moves_on(after).await;
    assert!(!lines(&cluster, next, BEGUN).is_empty());
    // A compaction may already have been running when the leader changed.
    assert!(lines(&cluster, first, BEGUN).len() <= begun + 1);
    cluster.hash_kv_all(0).await;
}

/// KV-28: a member is killed in the middle of a compaction that pauses often and long; the compaction continues
/// after the restart.
#[tokio::test(flavor = "multi_thread")]
async fn a_slow_compaction_resumes_after_a_kill() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder()
        .extra_args(&[
            "--compaction-batch-limit=10",
            "--compaction-sleep-interval=300ms",
        ])
        .start()
        .await;
    let client = cluster.client(0);
    let newest = write_history(&client).await;
    let request = requests::compaction(newest);
    client.kv().compact(request).await.expect("a compaction");
    assert_eq!(compacted(&client).await, newest, "at once, for readers");
    // The compaction is recorded on disk now, and at least twenty pauses away from its end.
    calls::defragment(&client).await;
    const FINISHED: &str = "finished scheduled compaction";
    assert!(lines(&cluster, 0, FINISHED).is_empty());
    cluster.member(0).kill9();
    cluster.start_all().await;
    let client = cluster.client(0);
    assert_eq!(compacted(&client).await, newest);
    let member = cluster.member(0);
    member.await_log(FINISHED).await;
    let line = &lines(&cluster, 0, FINISHED)[0];
    assert_eq!(line["compact-revision"], newest);
    // Zero selects the defaults. With the pauses above, this compaction would outlast the timeout of the call.
    member.kill9();
    let fast = [
        "--compaction-batch-limit=0",
        "--compaction-sleep-interval=0",
    ];
    member.start_once_with(&fast.map(str::to_owned));
    member.ready(WAIT_TIMEOUT).await;
    let client = cluster.client(0);
    let newest = write_history(&client).await;
    calls::compact(&client, newest).await;
    cluster.hash_kv_all(0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_physical_compaction_may_take_longer_than_the_request_timeout() {
    let _turn = beside_others().await;
    // The request timeout is 5.4 seconds. The compaction pauses for more than twice as long.
    let cluster = Cluster::builder()
        .heartbeat_ms(20)
        .election_ms(200)
        .extra_args(&[
            "--compaction-batch-limit=10",
            "--compaction-sleep-interval=1s",
        ])
        .start()
        .await;
    let client = client_with_timeout(cluster.member(0).endpoint(), Duration::from_secs(120));
    let newest = write_history(&client).await;
    let request = requests::physical_compaction(newest);
    let begin = std::time::Instant::now();
    client.kv().compact(request).await.expect("a compaction");
    let took = begin.elapsed();
    assert!(took > Duration::from_secs(11), "{took:?}");
}
