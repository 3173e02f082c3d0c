//! Members with `--join` tell a recovered cluster from the one that it replaces.

use ferrite_datadir::disk::Disk;
use ferrite_datadir::{history_file, record_file};
use ferrite_testkit::ServerKind::Ferrite;
use ferrite_testkit::{
    Cluster, WAIT_TIMEOUT, eventually, pb, put_until_accepted, run, run_ferrite,
};

use super::by_join::{
    etcdctl, machines, members_until, new_url, order, says, start, start_at, three_voters, vote,
    wipe,
};
use crate::beside_others;

/// Recovers the directory of a stopped machine, for the peer URL of that machine.
pub(super) fn recover(cluster: &Cluster, index: usize) {
    recover_for(cluster, index, cluster.member(index).peer_url());
}

pub(super) fn recover_for(cluster: &Cluster, index: usize, url: &str) {
    let arguments = [
        "recover".as_ref(),
        "--initial-advertise-peer-urls".as_ref(),
        url.as_ref(),
        "--data-dir".as_ref(),
        cluster.member(index).data_dir(),
    ];
    let outcome = run_ferrite("etcdutl", &arguments);
    assert_eq!(outcome.code(), Some(0), "{}", outcome.stderr);
}

#[tokio::test]
async fn only_empty_members_join_a_recovered_cluster() {
    let _shared = beside_others().await;
    let cluster = three_voters(machines(3)).await;
    order(&cluster, 0, "cluster resize 2").await;
    put_until_accepted(&cluster.client(0), "key").await;
    // A member answers a write once a quorum has stored it, which need not include that member.
    let wal = cluster.member(0).data_dir().join("member/wal");
    eventually(
        "the survivor has stored the key",
        WAIT_TIMEOUT,
        async || {
            let log = ferrite_wal::Wal::read(&wal, &Default::default()).ok()?;
            let has_key = |data: &[u8]| data.windows(3).any(|it| it == b"key");
            log.entries.iter().any(|it| has_key(&it.data)).then_some(())
        },
    )
    .await;
    cluster.members().iter().for_each(|it| it.kill9());
    recover(&cluster, 0);
    wipe(&cluster, 1);
    start(&cluster, &[0, 1, 2], &[]);
    says(&cluster, 2, "etcdutl recover has replaced").await;
    vote(&cluster, &[0, 1]).await;
    // The old member remembers that where it cannot see the new cluster.
    cluster.member(2).kill9();
    cluster
        .member(2)
        .start_as_with(Ferrite, &["--join", &new_url()]);
    says(&cluster, 2, "etcdutl recover has replaced").await;
    says(&cluster, 2, "no leader for").await;
    assert!(!cluster.member(2).log_contains("run etcdutl recover on"));
    assert!(
        etcdctl(&cluster, 1, "get key --consistency=s")
            .await
            .stdout
            .starts_with("key\n")
    );
}

#[tokio::test]
async fn old_members_remember_their_first_sight_of_a_recovered_cluster() {
    let _shared = beside_others().await;
    let cluster = three_voters(machines(4)).await;
    (0..3).for_each(|index| cluster.member(index).kill9());
    recover(&cluster, 0);
    start(&cluster, &[0, 3], &[]);
    members_until(&cluster, 0, |all| all.len() == 2).await;
    // A silent address makes each full round slow.
    cluster.member(3).pause();
    for index in [1, 2] {
        start(&cluster, &[index], &[]);
        says(&cluster, index, "etcdutl recover has replaced").await;
        cluster.member(index).kill9();
    }
    cluster.member(0).kill9();
    start(&cluster, &[1, 2], &[]);
    says(&cluster, 1, "no leader for").await;
}

#[tokio::test]
async fn a_frozen_leader_does_not_win_an_old_member_back() {
    thaw_a_leader(false).await;
}

#[tokio::test]
async fn a_frozen_leader_does_not_win_an_old_member_that_has_just_started() {
    thaw_a_leader(true).await;
}

async fn thaw_a_leader(is_restarted: bool) {
    let _shared = beside_others().await;
    let cluster = three_voters(Cluster::builder().members(3)).await;
    let leader = cluster.leader().await;
    let [survivor, old] = [1, 2].map(|step| (leader + step) % 3);
    cluster.member(leader).pause();
    cluster.member(survivor).kill9();
    if is_restarted {
        cluster.member(old).kill9();
    }
    recover(&cluster, survivor);
    start(&cluster, &[survivor], &[]);
    if is_restarted {
        cluster.member(survivor).ready(WAIT_TIMEOUT).await;
        start(&cluster, &[old], &[]);
    }
    let orders = cluster.member(old).data_dir().join("member/orders");
    let url = cluster.member(survivor).peer_url();
    eventually("the recovery is recorded", WAIT_TIMEOUT, async || {
        std::fs::read_to_string(&orders)
            .ok()
            .filter(|it| it.contains(&format!(r#""replacedAt":"{url}""#)))
    })
    .await;
    cluster.member(leader).resume();
    assert_ne!(
        etcdctl(&cluster, leader, "put key value").await.code(),
        Some(0)
    );
}

#[tokio::test]
async fn an_old_member_notices_a_survivor_that_only_its_membership_names() {
    let _shared = beside_others().await;
    let cluster = three_voters(machines(3)).await;
    // A quorum votes before the third member has stored the membership.
    put_until_accepted(&cluster.client(1), "key").await;
    cluster.member(1).terminate().await;
    cluster.members().iter().for_each(|it| it.kill9());
    recover(&cluster, 0);
    let flags = ["--join", cluster.member(2).peer_url()];
    (0..2).for_each(|index| cluster.member(index).start_as_with(Ferrite, &flags));
    says(&cluster, 1, "etcdutl recover has replaced").await;
}

#[tokio::test]
async fn an_old_member_gives_no_quorum_to_one_with_static_flags() {
    let _shared = beside_others().await;
    let cluster = machines(3).start().await;
    put_until_accepted(&cluster.client(0), "key").await;
    cluster.members().iter().for_each(|it| it.kill9());
    recover(&cluster, 0);
    start(&cluster, &[0, 1], &[]);
    says(&cluster, 1, "etcdutl recover has replaced").await;
    cluster.member(2).start();
    says(&cluster, 2, "no leader for").await;
}

#[tokio::test]
async fn a_newcomer_enters_the_recovered_cluster_when_the_old_one_has_given_up() {
    let _shared = beside_others().await;
    let cluster = three_voters(Cluster::builder().members(4)).await;
    cluster.member(0).terminate().await;
    put_until_accepted(&cluster.client(1), "key").await;
    recover(&cluster, 0);
    start(&cluster, &[0], &[]);
    order(&cluster, 0, "cluster resize 2").await;
    start(&cluster, &[3], &[]);
    says(&cluster, 3, "different origins").await;
    cluster.member(1).kill9();
    vote(&cluster, &[0, 3]).await;
}

#[tokio::test]
async fn a_newcomer_that_is_removed_before_it_has_the_mark_returns() {
    let _shared = beside_others().await;
    let cluster = three_voters(machines(3)).await;
    cluster.members().iter().for_each(|it| it.kill9());
    recover(&cluster, 0);
    (1..3).for_each(|index| wipe(&cluster, index));
    start(&cluster, &[0, 1, 2], &[]);
    vote(&cluster, &[0, 1, 2]).await;
    cluster.member(2).kill9();
    // A newcomer has no mark if it has joined before the survivor's publication, and was cut off at once.
    let path = cluster.member(2).data_dir().join("member/history");
    let record = history_file::read_record(&Disk::real(), &path).expect("the file is readable");
    let mut record = record.expect("the newcomer has a history");
    record.identity.history.mark = None;
    assert!(record.identity.history.is_new_restore());
    record_file::write(&Disk::real(), &path, &record, true).expect("the file is writable");
    let id = record.identity.member_id;
    order(&cluster, 0, &format!("member remove {id:x}")).await;
    start(&cluster, &[2], &[]);
    says(&cluster, 2, "etcdctl member admit").await;
    order(&cluster, 0, &format!("member admit {id:x}")).await;
    vote(&cluster, &[0, 1, 2]).await;
}

#[tokio::test]
async fn a_leader_that_lacks_voters_calls_the_addresses_of_its_flag() {
    let _shared = beside_others().await;
    let cluster = machines(2).build();
    let join = ["--join", cluster.member(1).peer_url(), "--cluster-size=1"];
    cluster.member(0).start_as_with(Ferrite, &join);
    order(&cluster, 0, "cluster init").await;
    vote(&cluster, &[0]).await;
    order(&cluster, 0, "cluster resize 2").await;
    cluster.member(1).start_as_with(Ferrite, &join);
    vote(&cluster, &[0, 1]).await;
}

async fn voter_and_learner() -> Cluster {
    let cluster = machines(2).build();
    start(&cluster, &[0], &["--auto-init", "--cluster-size=1"]);
    order(&cluster, 0, "cluster resize 3").await;
    start(&cluster, &[1], &[]);
    let has_entered = |it: &pb::Member| it.is_learner && !it.client_urls.is_empty();
    members_until(&cluster, 0, |all| all.iter().any(has_entered)).await;
    cluster
}

#[tokio::test]
async fn a_learner_does_not_keep_a_silent_leader() {
    let _shared = beside_others().await;
    let cluster = voter_and_learner().await;
    cluster.member(0).pause();
    says(&cluster, 1, "no leader for").await;
}

#[tokio::test]
async fn a_single_voter_does_not_serve_beside_its_recovered_learner() {
    let _shared = beside_others().await;
    let cluster = voter_and_learner().await;
    cluster.member(1).ready(WAIT_TIMEOUT).await;
    cluster.members().iter().for_each(|it| it.kill9());
    recover(&cluster, 1);
    start(&cluster, &[1], &[]);
    put_until_accepted(&cluster.client(1), "key").await;
    // The second start finds only the record.
    for _ in 0..2 {
        start(&cluster, &[0], &[]);
        says(&cluster, 0, "etcdutl recover has replaced").await;
        let outcome = etcdctl(&cluster, 0, "--command-timeout=1s put key old").await;
        assert_ne!(outcome.code(), Some(0));
        cluster.members().iter().for_each(|it| it.kill9());
    }
}

#[tokio::test]
async fn a_rehearsed_recovery_takes_no_spare_and_stops_no_member() {
    let _shared = beside_others().await;
    let cluster = three_voters(Cluster::builder().members(5)).await;
    start(&cluster, &[3], &[]);
    says(&cluster, 3, "admits 3 voters").await;
    let [original, copy] = [2, 4].map(|index| cluster.member(index));
    original.terminate().await;
    let arguments = ["-aT".as_ref(), original.data_dir(), copy.data_dir()];
    assert_eq!(run("cp".as_ref(), &arguments, WAIT_TIMEOUT).code(), Some(0));
    original.start();
    let url = new_url();
    recover_for(&cluster, 4, &url);

    // Outside `--join`, the copy does not disturb an election.
    start_at(&cluster, 4, &url, &[]);
    says(&cluster, 3, "different origins").await;
    (1..3).for_each(|index| cluster.member(index).kill9());
    says(&cluster, 0, "no leader for").await;
    start(&cluster, &[1], &[]);
    put_until_accepted(&cluster.client(1), "key").await;

    // Inside, it does not keep a member from a cluster with a leader.
    copy.kill9();
    recover(&cluster, 4);
    start(&cluster, &[4], &[]);
    says(&cluster, 0, "etcdutl recover has replaced").await;
    original.start();
    says(&cluster, 2, "etcdutl recover has replaced").await;
    put_until_accepted(&cluster.client(2), "key").await;
    assert_eq!(members_until(&cluster, 4, |_| true).await.len(), 1);
}
