//! The index file: when a start uses it, and when it builds it again.

use ferrite_testkit::{Cluster, ServerKind, WAIT_TIMEOUT, calls};

use super::{fill, flip, serves_all};
use crate::{beside_others, get, put};

const BUILDS: &str = "building the index file";

/// Starts a member, and checks its data. Returns whether it has built its index file.
async fn builds_at_start(cluster: &Cluster, index: usize) -> bool {
    let member = cluster.member(index);
    member.start_as(ServerKind::Ferrite);
    member.ready(WAIT_TIMEOUT).await;
    serves_all(cluster, index).await;
    member.log_contains(BUILDS)
}

#[tokio::test]
async fn a_start_builds_the_index_file_only_if_it_is_missing_damaged_or_behind() {
    let _shared = beside_others().await;
    let cluster = Cluster::builder().start().await;
    let member = cluster.member(0);
    let index = member.data_dir().join("member/index");
    fill(&cluster.client(0)).await;
    member.kill9();
    assert!(!builds_at_start(&cluster, 0).await, "after a kill");
    calls::defragment(&cluster.client(0)).await;
    let older = std::fs::read(&index).expect("an index file");
    put(&cluster.client(0), "later", "1").await;
    member.terminate().await;
    assert!(
        !builds_at_start(&cluster, 0).await,
        "after a defragmentation"
    );
    let changes: [&dyn Fn(); 3] = [
        &|| std::fs::write(&index, &older).expect("a file"),
        &|| flip(&index, 100, 3),
        &|| std::fs::remove_file(&index).expect("a file"),
    ];
    for change in changes {
        member.terminate().await;
        change();
        assert!(builds_at_start(&cluster, 0).await);
        assert_eq!(get(&cluster.client(0), "later").await.as_deref(), Some("1"));
    }
}

#[tokio::test]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn a_run_of_etcd_makes_the_index_file_invalid() {
    let _shared = beside_others().await;
    let cluster = Cluster::builder().start().await;
    let member = cluster.member(0);
    fill(&cluster.client(0)).await;
    member.terminate().await;
    member.start_as(ServerKind::Etcd);
    member.ready(WAIT_TIMEOUT).await;
    let revision = put(&cluster.client(0), "by etcd", "1").await;
    let hash = cluster.hash_kv_all(revision).await;
    member.terminate().await;
    assert!(builds_at_start(&cluster, 0).await);
    assert_eq!(cluster.hash_kv_all(revision).await, hash);
}

/// Returns a cluster whose stopped third member needs the database of the first one.
async fn cluster_with_a_member_behind() -> Cluster {
    let cluster = Cluster::builder()
        .members(3)
        .snapshot_count(10)
        .catchup_entries(5)
        .start()
        .await;
    cluster.member(2).terminate().await;
    cluster.move_leader(0).await;
    fill(&cluster.client(0)).await;
    // The response comes after a commit, which releases the log.
    for revision in [2, 3] {
        calls::compact(&cluster.client(0), revision).await;
    }
    cluster
}

#[tokio::test]
async fn a_damaged_index_file_of_the_leader_stops_no_transfer() {
    let _shared = beside_others().await;
    let cluster = cluster_with_a_member_behind().await;
    flip(&cluster.member(0).data_dir().join("member/index"), 100, 3);
    assert!(builds_at_start(&cluster, 2).await);
    assert!(cluster.member(0).log_contains("cannot keep the index file"));
    cluster.hash_kv_all(cluster.wait_healthy().await).await;
}

#[tokio::test]
async fn a_member_that_catches_up_receives_the_index_file() {
    let _shared = beside_others().await;
    let cluster = cluster_with_a_member_behind().await;
    assert!(!builds_at_start(&cluster, 2).await);
    assert!(cluster.member(2).log_contains("applied snapshot"));
    cluster.hash_kv_all(cluster.wait_healthy().await).await;
}
