//! Flags that affect the communication between members, or their data directories.

use std::time::Duration;

use ferrite_testkit::{Cluster, Member, ServerKind, WAIT_TIMEOUT, calls, eventually, wait_until};

use crate::maintenance::slow_disks::save_snapshot;
use crate::{beside_others, http_get, put};

/// The server looks for old segments every thirty seconds.
const PURGED: Duration = Duration::from_secs(120);

/// FL-005: a follower comes back and lacks more entries than the log keeps, or fewer.
#[tokio::test(flavor = "multi_thread")]
async fn catchup_entries_decide_between_log_and_snapshot_catch_up() {
    let _turn = beside_others().await;
    for (kept, by_snapshot) in [(20, true), (100_000, false)] {
        let cluster = Cluster::builder()
            .members(3)
            .snapshot_count(50)
            .catchup_entries(kept)
            .start()
            .await;
        let leader = cluster.leader().await;
        let follower = cluster.member((leader + 1) % 3);
        follower.kill9();
        let client = cluster.client(leader);
        for n in 0..400 {
            put(&client, &format!("k{n}"), "v").await;
        }
        // The leader shortens its log after a commit of the database.
        save_snapshot(&client).await;
        follower.start();
        follower.ready(WAIT_TIMEOUT).await;
        let revision = cluster.wait_healthy().await;
        cluster.hash_kv_all(revision).await;
        let log = follower.log();
        for line in ["applySnapshot: opened snapshot backend", "applied snapshot"] {
            assert_eq!(
                log.contains(line),
                by_snapshot,
                "{kept} kept: {line}: {log}"
            );
        }
    }
}

/// FL-034: a member comes back after a network partition.
#[tokio::test(flavor = "multi_thread")]
async fn a_partitioned_member_disrupts_the_leader_only_without_pre_vote() {
    let _turn = beside_others().await;
    for pre_vote in [true, false] {
        let flag = format!("--pre-vote={pre_vote}");
        let cluster = Cluster::builder()
            .members(3)
            .partitionable()
            .extra_args(&[flag.as_str()])
            .start()
            .await;
        let (leader, term) = cluster.leader_and_term().await;
        let cut = (leader + 1) % 3;
        let status = async || calls::status(&cluster.client(cut)).await;
        cluster.partition(&[cut]).await;
        wait_until("it knows no leader", async || status().await.leader == 0).await;
        if pre_vote {
            // Time enough for the member to start an election, if it did.
            tokio::time::sleep(Duration::from_secs(3)).await;
            assert_eq!(status().await.raft_term, term);
        } else {
            wait_until("it stands for election, alone", async || {
                status().await.raft_term > term
            })
            .await;
        }
        cluster.heal();
        cluster.wait_healthy().await;
        let (_, after) = cluster.leader_and_term().await;
        assert_eq!(after == term, pre_vote, "{term} was the term, then {after}");
    }
}

/// FL-007, DK-10: how many log segments are kept.
#[tokio::test(flavor = "multi_thread")]
async fn old_wal_segments_are_purged_unless_max_wals_is_zero() {
    const SEGMENTS: usize = 4;
    let _turn = beside_others().await;
    let cluster = |most: &'static str| {
        Cluster::builder()
            .snapshot_count(10)
            .catchup_entries(10)
            .extra_args(&["--max-wals", most])
            .start()
    };
    let (few, all) = tokio::join!(cluster("1"), cluster("0"));
    let segments = |member: &Member| {
        let dir = member.data_dir().join("member/wal");
        let files = std::fs::read_dir(dir).expect("a log").flatten();
        files
            .filter(|file| file.path().extension().is_some_and(|kind| kind == "wal"))
            .count()
    };
    let value = "v".repeat(1 << 20);
    let mut purged = false;
    for cluster in [&few, &all] {
        let client = cluster.client(0);
        // A segment has 64 MB.
        for n in 0..SEGMENTS * 62 {
            put(&client, &format!("k{}", n % 3), &value).await;
        }
        purged |= segments(cluster.member(0)) < SEGMENTS;
    }
    assert!(segments(all.member(0)) >= SEGMENTS);
    if !purged {
        eventually("old segments go", PURGED, async || {
            (segments(few.member(0)) <= 2).then_some(())
        })
        .await;
    }
    assert!(segments(all.member(0)) >= SEGMENTS);
    // The remaining segments are enough to restart.
    let member = few.member(0);
    member.kill9();
    member.start();
    member.ready(WAIT_TIMEOUT).await;
    let found = crate::get(&few.client(0), "k0").await;
    assert!(found.as_deref() == Some(value.as_str()));
}

/// FL-076: with this flag the server never calls fsync, like etcd.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn unsafe_no_fsync_makes_no_sync_calls() {
    let _turn = beside_others().await;
    const PUTS: u64 = 20;
    // etcd 3.5.1 may answer before the sync ends, so the test waits for the expected count.
    let syncs = async |kind: ServerKind, flag: &str, least: u64| {
        let cluster = Cluster::builder()
            .kinds(&[kind])
            .extra_args(&[flag])
            .start();
        let cluster = cluster.await;
        let count = async || {
            let page = http_get(cluster.member(0).endpoint(), "/metrics").await;
            let name = "etcd_disk_wal_fsync_duration_seconds_count ";
            let count = page.lines().find_map(|line| line.strip_prefix(name));
            count.expect("a count").parse::<f64>().expect("a number") as u64
        };
        let client = cluster.client(0);
        // The syncs of the start do not count.
        put(&client, "k", "v").await;
        let before = count().await;
        for n in 0..PUTS {
            put(&client, &format!("k{n}"), "v").await;
        }
        eventually("so many syncs", WAIT_TIMEOUT, async || {
            Some(count().await - before).filter(|made| *made >= least)
        })
        .await
    };
    for kind in [ServerKind::Ferrite, ServerKind::Etcd] {
        let made = syncs(kind, "--unsafe-no-fsync=false", PUTS).await;
        assert!(made >= PUTS, "{kind:?}: {made}");
        let made = syncs(kind, "--unsafe-no-fsync=true", 0).await;
        assert_eq!(made, 0, "{kind:?}");
    }
}
