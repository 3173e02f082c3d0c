//! `--auto-rejoin`: members that have lost their log.

use std::time::Duration;

use ferrite_testkit::{
    Cluster, DirSnapshot, Member, Random, WAIT_TIMEOUT, calls, eventually, requests,
};

use super::{damage_value, fill, listed, segment, serves_all};
use crate::{beside_others, put};

pub(super) async fn filled_cluster(builder: ferrite_testkit::Builder) -> Cluster {
    let cluster = builder.extra_args(&["--auto-rejoin"]).start().await;
    fill(&cluster.client(0)).await;
    cluster.wait_healthy().await;
    cluster
}

pub fn wipe(member: &Member) {
    member.kill9();
    std::fs::remove_dir_all(member.data_dir()).expect("a data directory");
}

pub(super) async fn id_of(cluster: &Cluster, asked: usize, index: usize) -> u64 {
    eventually("the member is listed", WAIT_TIMEOUT, async || {
        listed(cluster, asked, cluster.member(index)).await
    })
    .await
    .id
}

/// Waits until a member votes under another ID than `lost`, and has the data.
pub(super) async fn votes_again(cluster: &Cluster, index: usize, lost: u64) {
    let asked = (index + 1) % cluster.members().len();
    eventually("the member votes again", WAIT_TIMEOUT, async || {
        listed(cluster, asked, cluster.member(index))
            .await
            .filter(|member| member.id != lost && !member.is_learner)
    })
    .await;
    serves_all(cluster, index).await;
}

#[tokio::test]
async fn a_wiped_leader_becomes_a_voter_again() {
    let _shared = beside_others().await;
    let builder = Cluster::builder()
        .members(3)
        .encrypted_peers()
        .extra_args(&["--peer-auto-tls"])
        .relayed(Duration::from_millis(1))
        .sync_time(Duration::from_millis(5));
    let cluster = filled_cluster(builder.snapshot_count(10).catchup_entries(5)).await;
    let leader = cluster.leader().await;
    let lost = id_of(&cluster, leader, leader).await;
    wipe(cluster.member(leader));
    cluster.member(leader).start();
    votes_again(&cluster, leader, lost).await;
    cluster.hash_kv_all(cluster.wait_healthy().await).await;
}

#[tokio::test]
async fn a_member_with_a_damaged_or_an_older_log_rejoins_and_keeps_the_old_files() {
    let _shared = beside_others().await;
    let cluster = filled_cluster(
        Cluster::builder()
            .members(3)
            .election_ms(crate::STABLE_ELECTION_MS),
    )
    .await;
    cluster.move_leader(0).await;
    let (member, lost) = (cluster.member(1), id_of(&cluster, 0, 1).await);
    member.kill9();
    let damaged = segment(member);
    damage_value(&damaged, 20);
    member.start();
    votes_again(&cluster, 1, lost).await;
    assert!(damaged.with_extension("wal.damaged").exists());

    let (copy, lost) = (cluster.scratch().join("copy"), id_of(&cluster, 0, 1).await);
    member.terminate().await;
    DirSnapshot::copy(member.data_dir(), &copy);
    member.start();
    member.ready(WAIT_TIMEOUT).await;
    put(&cluster.client(1), "later", "1").await;
    wipe(member);
    std::fs::rename(copy, member.data_dir()).expect("the copy");
    member.start();
    votes_again(&cluster, 1, lost).await;
}

#[tokio::test]
async fn a_member_whose_database_is_on_another_file_system_repairs_itself_and_rejoins() {
    let _shared = beside_others().await;
    let builder = Cluster::builder().members(3);
    let cluster = filled_cluster(builder.election_ms(crate::STABLE_ELECTION_MS)).await;
    cluster.move_leader(0).await;
    let (member, lost) = (cluster.member(1), id_of(&cluster, 0, 1).await);
    member.terminate().await;
    let volume = tempfile::tempdir_in("/dev/shm").expect("a directory");
    let (snap, moved) = (
        member.data_dir().join("member/snap"),
        volume.path().join("snap"),
    );
    DirSnapshot::copy(&snap, &moved);
    std::fs::remove_dir_all(&snap).expect("the directory");
    std::os::unix::fs::symlink(&moved, &snap).expect("a link");

    std::fs::remove_file(moved.join("db")).expect("the database");
    member.start();
    serves_all(&cluster, 1).await;

    member.kill9();
    damage_value(&segment(member), 20);
    member.start();
    votes_again(&cluster, 1, lost).await;
    assert!(moved.join("db.damaged").exists());
}

#[tokio::test]
async fn a_rejoin_survives_kills_of_the_member() {
    let _shared = beside_others().await;
    let mut random = Random::announced("a_rejoin_survives_kills_of_the_member");
    let cluster = filled_cluster(
        Cluster::builder()
            .members(3)
            .sync_time(Duration::from_millis(5)),
    )
    .await;
    let (member, lost) = (cluster.member(2), id_of(&cluster, 0, 2).await);
    wipe(member);
    // Each run ends at a random time after it has reached the next step.
    for step in [
        "starting an etcd server",
        "rejoins the cluster with a new ID",
        "starting etcd server",
        "published local member",
    ] {
        member.start();
        member.await_log(step).await;
        tokio::time::sleep(Duration::from_millis(random.below(20))).await;
        member.kill9();
    }
    member.start();
    votes_again(&cluster, 2, lost).await;
}

/// Repeats `attempt` until member 1 lists this number of members.
pub(super) async fn has_members(cluster: &Cluster, count: usize, attempt: impl AsyncFn()) {
    eventually("the membership has changed", WAIT_TIMEOUT, async || {
        attempt().await;
        let list = calls::try_members(&cluster.client(1)).await;
        (list.ok()?.into_inner().members.len() == count).then_some(())
    })
    .await;
}

/// Wipes the last member, and removes it as an operator does.
async fn remove_last(cluster: &Cluster) {
    let last = cluster.members().len() - 1;
    let id = id_of(cluster, 0, last).await;
    wipe(cluster.member(last));
    has_members(cluster, last, async || {
        let _refused = calls::try_remove_member(&cluster.client(0), id).await;
    })
    .await;
}

#[tokio::test]
async fn a_learner_rejoins_if_all_members_are_killed_after_its_removal() {
    let _shared = beside_others().await;
    let builder = Cluster::builder()
        .members(4)
        .sync_time(Duration::from_millis(5));
    let cluster = filled_cluster(builder.election_ms(crate::STABLE_ELECTION_MS)).await;
    cluster.move_leader(0).await;
    remove_last(&cluster).await;
    let learner = cluster.member(3);
    has_members(&cluster, 4, async || {
        let request = requests::add_learner(learner.peer_url());
        let _refused = cluster.client(0).cluster().member_add(request).await;
    })
    .await;
    learner.start();
    serves_all(&cluster, 3).await;
    let lost = id_of(&cluster, 0, 3).await;
    wipe(learner);

    // The followers apply the removal while the leader still syncs it, so the leader adds no successor.
    cluster.member(0).set_sync_time(WAIT_TIMEOUT);
    learner.start();
    eventually("the lost ID is removed", WAIT_TIMEOUT, async || {
        let list = calls::try_members(&cluster.client(1)).await;
        list.ok()?
            .into_inner()
            .members
            .iter()
            .all(|member| member.id != lost)
            .then_some(())
    })
    .await;
    cluster.members().iter().for_each(Member::kill9);
    cluster.member(0).set_sync_time(Duration::from_millis(5));
    cluster.start_all().await;
    serves_all(&cluster, 3).await;
    let successor = listed(&cluster, 1, learner).await.expect("a successor");
    assert!(
        successor.is_learner && successor.id != lost,
        "{successor:?}"
    );
}

#[tokio::test]
async fn two_wiped_members_form_no_cluster_of_their_own() {
    let _shared = beside_others().await;
    let cluster = filled_cluster(Cluster::builder().members(3)).await;
    cluster.member(0).kill9();
    for member in &cluster.members()[1..] {
        wipe(member);
    }
    for member in &cluster.members()[1..] {
        member.start();
    }
    for member in &cluster.members()[1..] {
        member.await_log("--auto-rejoin waits").await;
    }
    // The way out for a lost quorum: the member with the data continues alone, and refuses the others.
    cluster
        .member(0)
        .start_once_with(&["--force-new-cluster".to_owned()]);
    serves_all(&cluster, 0).await;
    for member in &cluster.members()[1..] {
        assert!(!member.exit(WAIT_TIMEOUT).await.success());
        assert!(!member.data_dir().join("member/wal").exists());
    }
}

#[tokio::test]
async fn a_member_that_an_operator_removed_stays_removed() {
    let _shared = beside_others().await;
    let cluster = filled_cluster(Cluster::builder().members(3)).await;
    remove_last(&cluster).await;
    let member = cluster.member(2);
    member.start();
    assert!(!member.exit(WAIT_TIMEOUT).await.success());
    assert!(
        member.log_contains("it was removed, or never added"),
        "{}",
        member.log()
    );
}
