//! A damaged member that no other can help keeps all that is sound.

use ferrite_testkit::ServerKind::Ferrite;
use ferrite_testkit::calls::compact;
use ferrite_testkit::{Cluster, WAIT_TIMEOUT, calls, pb, requests, wait_until};

use super::repair::{DAMAGED, NO_SOURCE, SOUND, compare, stops_sound};
use super::{
    damage_value, database, etcdutl, fill, flip, head_of, key, metric, read, refuses_range,
    restart, serves_all, value,
};
use crate::{beside_others, get, put};

#[tokio::test]
async fn a_lost_revision_stops_no_commit_compaction_or_restart() {
    let _shared = beside_others().await;
    let cluster = Cluster::builder().start().await;
    let member = cluster.member(0);
    // All these revisions share the last leaf, which each commit writes again.
    put(&cluster.client(0), "neighbour", "old").await;
    let before = put(&cluster.client(0), "neighbour", "sound").await;
    put(&cluster.client(0), &key(6), &value(6)).await;
    member.terminate().await;
    damage_value(&database(member), 6);
    member.start_once_with(&["--scrub-interval=0".into()]);
    member.ready(WAIT_TIMEOUT).await;

    let read = ["--endpoints", member.endpoint(), "get", &key(6)];
    let stderr = ferrite_testkit::run_ferrite("etcdctl", &read).stderr;
    assert!(
        stderr.contains("; see docs/recover/damage.md\n"),
        "{stderr}"
    );

    let client = cluster.client(0);
    let overwrite = pb::PutRequest {
        prev_kv: true,
        ..requests::put(key(6), "newer")
    };
    let refused = client
        .kv()
        .put(overwrite)
        .await
        .expect_err("the previous value is lost");
    // If the page is in no cache, the member finds the damage while it sends the response.
    let text = refused.message();
    assert!(
        text.contains("executed") || text.contains("damaged"),
        "{text}"
    );
    compare(&client, "neighbour", "sound").await;
    compact(&client, before).await;
    member.kill9();
    let verified = etcdutl(&["verify"], member.data_dir());
    assert!(
        verified.code() == Some(1) && verified.stdout.contains(&key(6)),
        "{}",
        verified.text()
    );

    member.start();
    member.ready(WAIT_TIMEOUT).await;
    member.await_log(NO_SOURCE).await;
    member.await_log("etcdutl verify --accept-damage").await;
    let client = cluster.client(0);
    assert_eq!(get(&client, &key(6)).await.as_deref(), Some("newer"));
    compact(&client, put(&client, "last", "1").await).await;
    member.await_log(SOUND).await;
    assert_eq!(get(&client, "neighbour").await.as_deref(), Some("sound"));
    stops_sound(member).await;
}

#[tokio::test]
async fn a_read_error_that_passes_leaves_no_damage() {
    let _shared = beside_others().await;
    let cluster = Cluster::builder().faulty_reads().start().await;
    let member = cluster.member(0);
    fill(&cluster.client(0)).await;
    restart(member).await;
    let fail = |n: usize, times: u64| {
        for at in offsets(member, n) {
            member.fail_reads(&database(member), at, times);
        }
    };
    fail(10, 1);
    read(&cluster.client(0), 10).await.expect("the second read");
    assert_eq!(member.disk().failed_reads(), 1);

    // This outage lasts for some attempts.
    fail(30, 20);
    assert!(refuses_range(member).await);
    member.await_log(SOUND).await;
    serves_all(&cluster, 0).await;
    assert_eq!(metric(member, "ferrite_database_damaged").await, Some(0.0));
    stops_sound(member).await;
}

#[tokio::test]
async fn an_empty_learner_is_no_source() {
    let _shared = beside_others().await;
    let cluster = Cluster::builder()
        .members(2)
        .snapshot_count(5)
        .catchup_entries(1)
        .build();
    let (member, learner) = (cluster.member(0), cluster.member(1));
    member.start_as_with(
        Ferrite,
        &[&format!(
            "--initial-cluster={}={}",
            member.name(),
            member.peer_url()
        )],
    );
    member.ready(WAIT_TIMEOUT).await;
    fill(&cluster.client(0)).await;
    restart(member).await;
    damage_value(&database(member), DAMAGED);
    let add = requests::add_learner(learner.peer_url());
    calls::add_member(&cluster.client(0), add).await;
    learner.start_once_with(&["--initial-cluster-state=existing".into()]);
    wait_until(
        "the member refuses the learner between writes",
        async || {
            put(&cluster.client(0), "meanwhile", &value(0)).await;
            member.log_contains("has no data")
        },
    )
    .await;
    read(&cluster.client(0), 0).await.expect("a sound key");
}

/// The offsets of a key's value in the database.
fn offsets(member: &ferrite_testkit::Member, n: usize) -> Vec<u64> {
    let (bytes, text) = (head_of(&database(member)), format!("value-{n:03}-"));
    let found = (0..)
        .zip(bytes.windows(text.len()))
        .filter(|(_, window)| *window == text.as_bytes());
    found.map(|(at, _)| at).collect()
}

#[tokio::test]
async fn running_with_damage_loses_neither_the_index_file_nor_a_correctable_value() {
    let _shared = beside_others().await;
    let builder = Cluster::builder().faulty_reads().snapshot_count(2);
    let cluster = builder
        .extra_args(&["--scrub-interval=200ms"])
        .start()
        .await;
    let member = cluster.member(0);
    put(&cluster.client(0), &key(6), &value(6)).await;
    member.terminate().await;
    offsets(member, 6)
        .into_iter()
        .for_each(|at| flip(&database(member), at, 0));
    member.start();
    member.await_log(NO_SOURCE).await;
    member.fail_reads(&member.data_dir().join("member/index"), 20, 6);
    wait_until("the reads have failed", async || {
        member.disk().failed_reads() == 6
    })
    .await;
    for _ in 0..6 {
        put(&cluster.client(0), "neighbour", "1").await;
    }
    restart(member).await;
    member.terminate().await;
    assert_eq!(
        etcdutl(&["verify", "--accept-damage"], member.data_dir()).code(),
        Some(0)
    );
    member.start();
    member.ready(WAIT_TIMEOUT).await;
    read(&cluster.client(0), 6)
        .await
        .expect("the corrected value");
}

#[tokio::test]
async fn a_compaction_during_a_read_error_keeps_the_history_after_it() {
    let _shared = beside_others().await;
    let cluster = Cluster::builder().faulty_reads().start().await;
    let (member, client) = (cluster.member(0), cluster.client(0));
    let first = put(&client, "key", &value(1)).await;
    for n in [2; 30].into_iter().chain([3; 30]) {
        put(&client, "key", &value(n)).await;
    }
    restart(member).await;
    offsets(member, 1)
        .into_iter()
        .for_each(|at| member.fail_reads(&database(member), at, 12));
    compact(&cluster.client(0), first + 1).await;
    member.await_log(SOUND).await;
    stops_sound(member).await;
}

#[tokio::test]
async fn members_without_a_source_correct_a_flip_in_a_branch() {
    let _shared = beside_others().await;
    let cluster = Cluster::builder().members(3).start().await;
    fill(&cluster.client(0)).await;
    cluster.wait_healthy().await;
    for member in cluster.members() {
        member.terminate().await;
        // A page begins with its number and its type, which is 1 for a branch.
        for (id, page) in (0_u64..).zip(head_of(&database(member)).chunks(4096)) {
            if page[..8] == id.to_le_bytes() && page[8] == 1 {
                flip(&database(member), id * 4096 + 24, 1);
            }
        }
    }
    cluster.start_all().await;
    for member in cluster.members() {
        member.await_log(SOUND).await;
        serves_all(&cluster, member.index()).await;
    }
}

#[tokio::test]
async fn a_damaged_leader_hands_over_when_a_member_needs_its_database() {
    let _shared = beside_others().await;
    let builder = Cluster::builder()
        .members(3)
        .snapshot_count(5)
        .catchup_entries(1);
    let cluster = builder.extra_args(&["--auto-repair=false"]).start().await;
    cluster.member(2).terminate().await;
    fill(&cluster.client(0)).await;
    restart(cluster.member(0)).await;
    cluster.move_leader(0).await;
    damage_value(&database(cluster.member(0)), DAMAGED);
    assert!(refuses_range(cluster.member(0)).await);
    // Lasting damage causes one handover by itself, which must not be the one that helps.
    wait_until("the leader hands over", async || {
        cluster.leader().await == 1
    })
    .await;
    cluster.move_leader(0).await;
    cluster.member(2).start();
    serves_all(&cluster, 2).await;
}
