//! A member whose data is wrong although its checksums are right: only a comparison with the other members finds that.

use std::time::Duration;

use ferrite_testkit::ServerKind::{self, Etcd, Ferrite, Witness};
use ferrite_testkit::calls::{client_with_timeout, compact};
use ferrite_testkit::{
    Cluster, DATA_DIFFERS, Member, WAIT_TIMEOUT, eventually, requests, sample_value, wait_until,
};
use tokio_stream::StreamExt as _;

use super::calls::alter;
use crate::support::wire;
use crate::{beside_others, get, put};

const GOOD: &str = "balance=1000";
const BAD: &str = "balance=9000";
const OUTVOTED: &str = "differs from that of the majority";
const DISPUTED: &str = "no majority decides";
const REPLACED: &str = "repaired the database with that of another member";
const DIFFERS: &str = "ferrite_data_differs";
const AGREED_AT: &str = "ferrite_data_last_agreed_timestamp_seconds";

/// Stops a cluster that has the key `account`, and changes its value in the database of member 0.
async fn stop_and_alter(cluster: &Cluster) {
    put(&cluster.client(0), "account", GOOD).await;
    cluster.wait_healthy().await;
    for member in cluster.members() {
        member.terminate().await;
    }
    alter(cluster.member(0), GOOD, BAD);
}

async fn metric(member: &Member, name: &str) -> Option<f64> {
    sample_value(&wire::get(member.endpoint(), "/metrics").await.body, name)
}

async fn differs(member: &Member, expected: f64) {
    wait_until("the metric follows the comparison", async || {
        metric(member, DIFFERS).await == Some(expected)
    })
    .await;
}

/// The value of `account` in the member's own database; `None` if the member does not serve it.
async fn account(member: &Member) -> Option<String> {
    let client = client_with_timeout(member.endpoint(), Duration::from_millis(500));
    let found = client
        .kv()
        .range(requests::serializable_get("account"))
        .await;
    let kvs = found.ok()?.into_inner().kvs;
    Some(String::from_utf8_lossy(&kvs[0].value).into_owned())
}

async fn first_answer(member: &Member) -> String {
    eventually("the member serves", WAIT_TIMEOUT, async || {
        account(member).await
    })
    .await
}

async fn is_repaired_before_it_serves(kind: ServerKind) {
    let _shared = beside_others().await;
    let cluster = Cluster::builder().kinds(&[kind; 3]).start().await;
    stop_and_alter(&cluster).await;
    for member in cluster.members() {
        member.start_as(Ferrite);
    }
    for member in cluster.members() {
        assert_eq!(first_answer(member).await, GOOD);
        match member.index() {
            0 => member.await_log(REPLACED).await,
            _ => assert!(!member.log_contains(OUTVOTED)),
        }
        differs(member, 0.0).await;
    }
    let kept = std::fs::read(cluster.member(0).data_dir().join("member/db.damaged"))
        .expect("the old file");
    assert!(kept.windows(BAD.len()).any(|it| it == BAD.as_bytes()));
}

#[tokio::test]
async fn a_member_with_a_wrong_value_is_repaired_before_it_serves() {
    is_repaired_before_it_serves(Ferrite).await;
}

#[tokio::test]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn a_value_that_was_damaged_under_etcd_is_repaired_at_the_takeover() {
    is_repaired_before_it_serves(Etcd).await;
}

#[tokio::test]
async fn a_leader_stops_serving_when_a_majority_outvotes_it() {
    let _shared = beside_others().await;
    let cluster = Cluster::builder().members(3).start().await;
    stop_and_alter(&cluster).await;
    let wrong = cluster.member(0);
    wrong.start_once_with(&["--auto-repair=false".into()]);
    cluster.member(1).start();

    // One against one: both serve, and both raise the alert.
    for member in &cluster.members()[..2] {
        member.ready(WAIT_TIMEOUT).await;
        differs(member, 1.0).await;
        let page = wire::get(member.endpoint(), "/readyz").await;
        assert!(
            page.status.contains("200") && page.body.contains(DISPUTED),
            "{}",
            page.body
        );
    }
    cluster.move_leader(0).await;
    let watch = tokio_stream::iter([requests::watch("account", 0)]).chain(tokio_stream::pending());
    let mut events = cluster
        .client(0)
        .watch()
        .watch(watch)
        .await
        .expect("a stream")
        .into_inner();
    assert!(events.message().await.expect("a response").is_some());

    cluster.member(2).start();
    wrong.await_log("--auto-repair is off").await;
    let ended = tokio::time::timeout(WAIT_TIMEOUT, events.message()).await;
    assert!(!matches!(ended.expect("the stream ends"), Ok(Some(_))));
    assert_eq!(account(wrong).await, None);
    for path in ["/health", "/health?serializable=true", "/readyz"] {
        let page = wire::get(wrong.endpoint(), path).await;
        assert!(
            page.status.contains("503") && page.body.contains(OUTVOTED),
            "{path}: {}",
            page.body
        );
    }
    assert_eq!(wire::get(wrong.endpoint(), "/livez").await.body, "ok\n");
    let offer = wire::get(wrong.peer_url(), "/ferrite/snapshot").await.body;
    assert!(offer.contains(r#""damaged":true"#), "{offer}");
    wait_until("another member leads", async || {
        metric(wrong, "etcd_server_is_leader").await == Some(0.0)
    })
    .await;
    differs(cluster.member(1), 0.0).await;
    put(&cluster.client(1), "other", "1").await;

    wrong.terminate().await;
    wrong.start();
    assert_eq!(first_answer(wrong).await, GOOD);
}

#[tokio::test]
async fn a_copy_gives_its_source_no_majority() {
    let _shared = beside_others().await;
    let builder = Cluster::builder().members(3).snapshot_count(10);
    let cluster = builder.catchup_entries(5).start().await;
    cluster.member(2).terminate().await;
    for n in 0..50 {
        put(&cluster.client(0), "other", &n.to_string()).await;
    }
    put(&cluster.client(0), "account", GOOD).await;
    get(&cluster.client(1), "account").await;
    let (wrong, right, copy) = (cluster.member(0), cluster.member(1), cluster.member(2));
    wrong.terminate().await;
    right.terminate().await;
    alter(wrong, GOOD, BAD);
    wrong.start();
    copy.start();
    assert_eq!(first_answer(copy).await, BAD);
    right.start();
    right
        .await_log("differs from that of m0, m2, and no majority")
        .await;
    assert_eq!(first_answer(right).await, GOOD);
    assert!(!right.log_contains(OUTVOTED));
}

#[tokio::test]
async fn two_members_beside_a_witness_only_raise_the_alert() {
    let _shared = beside_others().await;
    let cluster = Cluster::builder()
        .kinds(&[Ferrite, Ferrite, Witness])
        .start()
        .await;
    stop_and_alter(&cluster).await;
    cluster.start_all().await;
    for (index, value) in [BAD, GOOD].into_iter().enumerate() {
        differs(cluster.member(index), 1.0).await;
        assert_eq!(first_answer(cluster.member(index)).await, value);
    }
}

/// etcd 3.5.0 to 3.5.2 can lose a write or apply it twice, which shifts all later revisions of that member.
#[tokio::test]
async fn a_member_that_has_not_reached_the_compaction_of_the_others_is_repaired() {
    let _shared = beside_others().await;
    let cluster = Cluster::builder().members(3).start().await;
    stop_and_alter(&cluster).await;
    for member in cluster.members() {
        member.start_once_with(&["--corrupt-check-time=0".into()]);
    }
    for member in cluster.members() {
        member.ready(WAIT_TIMEOUT).await;
    }
    // Member 0 skips these writes, and refuses the compaction.
    let (client, holds) = (cluster.client(1), requests::value_equals("account", GOOD));
    let write = requests::txn_if(vec![holds], vec![requests::put_op("paid", "1")]);
    for _ in 0..2 {
        assert!(
            ferrite_testkit::calls::txn(&client, write.clone())
                .await
                .succeeded
        );
    }
    compact(&client, 4).await;
    for member in cluster.members() {
        member.terminate().await;
    }

    cluster.members().iter().for_each(Member::start);
    assert_eq!(first_answer(cluster.member(0)).await, GOOD);
    assert_eq!(get(&cluster.client(0), "paid").await.as_deref(), Some("1"));
}

#[tokio::test]
async fn a_member_with_a_wrong_revision_takes_that_of_the_majority() {
    let _shared = beside_others().await;
    let cluster = Cluster::builder().members(3).start().await;
    put(&cluster.client(0), "account", GOOD).await;
    cluster.wait_healthy().await;
    let wrong = cluster.member(0);
    wrong.terminate().await;
    // The key of the pair is its revision: 2 becomes 9.
    alter(
        wrong,
        "\0\0\0\0\0\0\0\x02_\0\0\0\0\0\0\0\0",
        "\0\0\0\0\0\0\0\x09_\0\0\0\0\0\0\0\0",
    );
    wrong.start();
    assert_eq!(first_answer(wrong).await, GOOD);
    wrong.await_log(REPLACED).await;
    assert_eq!(put(&cluster.client(0), "other", "1").await, 3);
}

#[tokio::test]
async fn a_flag_of_etcd_turns_the_comparison_off() {
    let _shared = beside_others().await;
    let cluster = Cluster::builder().members(3).start().await;
    stop_and_alter(&cluster).await;
    cluster.member(1).start();
    cluster.member(2).start();
    let wrong = cluster.member(0);
    for flag in [
        "--corrupt-check-time=0",
        "--feature-gates=InitialCorruptCheck=false",
        "--feature-gates=CompactHashCheck=true",
    ] {
        wrong.start_once_with(&[flag.into()]);
        assert_eq!(first_answer(wrong).await, BAD, "{flag}");
        wrong.terminate().await;
    }
}

/// Lasts for the interval of the regular comparison.
#[tokio::test(flavor = "multi_thread")]
async fn writes_compactions_and_restarts_raise_no_false_alarm() {
    let _shared = beside_others().await;
    let cluster = Cluster::builder().members(3).start().await;
    cluster.move_leader(0).await;
    let (client, leader) = (cluster.client(0), cluster.member(0));
    let first = metric(leader, AGREED_AT).await.expect("a metric");
    let load = async {
        for n in 0..u64::MAX {
            let revision = put(&client, &format!("k{}", n % 7), "v").await;
            match n % 5 {
                0 => compact(&client, revision - i64::from(n % 2 == 1)).await,
                3 => ferrite_testkit::calls::delete(&client, &format!("k{}", n % 3)).await,
                _ => tokio::time::sleep(Duration::from_millis(10)).await,
            }
        }
    };
    let checks = async {
        for member in cluster.members()[1..].iter().cycle().take(10) {
            member.kill9();
            member.start();
            member.ready(WAIT_TIMEOUT).await;
            assert!(metric(member, AGREED_AT).await >= Some(first));
            assert!(!member.log_contains(DATA_DIFFERS));
        }
        eventually(
            "the leader compares again",
            Duration::from_secs(120),
            async || {
                metric(leader, AGREED_AT)
                    .await
                    .filter(|at| *at > first + 30.0)
            },
        )
        .await;
    };
    tokio::select! {
        () = load => {}
        () = checks => {}
    }
    assert!(!leader.log_contains(DATA_DIFFERS));
}
