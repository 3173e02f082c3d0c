//! Rejoins beside etcd.

use std::time::Duration;

use ferrite_testkit::ServerKind::{self, Etcd, Etcd35, Etcd36, Ferrite};
use ferrite_testkit::{Cluster, WAIT_TIMEOUT, calls, eventually};

use super::rejoin::{id_of, votes_again, wipe};
use super::{fill, serves_all};
use crate::{beside_others, put};

async fn mixed(kinds: &[ServerKind]) -> Cluster {
    let builder = Cluster::builder()
        .kinds(kinds)
        .extra_args_of(Ferrite, &["--auto-rejoin"]);
    let cluster = builder.start().await;
    fill(&cluster.client(0)).await;
    cluster.wait_healthy().await;
    cluster
}

async fn rejoins_under(cluster: &Cluster, leader: usize, index: usize) {
    cluster.move_leader(leader).await;
    let lost = id_of(cluster, leader, index).await;
    wipe(cluster.member(index));
    cluster.member(index).start();
    votes_again(cluster, index, lost).await;
}

/// The last member runs etcd, and leads whenever one of the others loses its disk.
async fn all_agree_on_the_voters_after_two_rejoins(kinds: &[ServerKind]) {
    let _shared = beside_others().await;
    let cluster = mixed(kinds).await;
    for index in [0, 1] {
        rejoins_under(&cluster, 2, index).await;
    }
    // etcd replays the changes of the membership at a start.
    cluster.member(2).terminate().await;
    cluster.member(2).start();
    cluster.member(2).ready(WAIT_TIMEOUT).await;
    cluster.move_leader(2).await;
    cluster.hash_kv_all(cluster.wait_healthy().await).await;
    cluster.members()[..2].iter().for_each(|it| it.kill9());
    eventually(
        "etcd gives up its leadership without the others",
        WAIT_TIMEOUT,
        async || {
            let status = calls::try_status(&cluster.client(2)).await;
            (status.ok()?.into_inner().leader == 0).then_some(())
        },
    )
    .await;
}

#[tokio::test]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn a_member_with_the_priority_0_leads_until_the_rejoin_is_done() {
    let _shared = beside_others().await;
    let builder = Cluster::builder().kinds(&[Ferrite, Etcd, Etcd, Ferrite]);
    let builder = builder.extra_args_of(Ferrite, &["--auto-rejoin", "--leader-priority=0"]);
    let cluster = builder.start().await;
    fill(&cluster.client(0)).await;
    cluster.wait_healthy().await;
    rejoins_under(&cluster, 1, 3).await;
    assert_eq!(cluster.leader().await, 0);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn a_member_with_a_slow_disk_does_not_ask_etcd_for_the_leadership() {
    let _shared = beside_others().await;
    let builder = Cluster::builder().kinds(&[Ferrite, Etcd, Etcd, Etcd, Ferrite]);
    let builder = builder
        .extra_args_of(Ferrite, &["--auto-rejoin"])
        .election_ms(1_000);
    let cluster = builder.sync_time(Duration::ZERO).start().await;
    fill(&cluster.client(0)).await;
    cluster.move_leader(1).await;
    let (slow, lost, client) = (cluster.member(0), cluster.member(4), cluster.client(1));
    let lost_id = id_of(&cluster, 1, 4).await;
    slow.set_sync_time(Duration::from_millis(600));
    wipe(lost);
    lost.start();
    eventually("the member names its wait", WAIT_TIMEOUT, async || {
        put(&client, "meanwhile", "v").await;
        lost.log_contains("longer than half the election timeout")
            .then_some(())
    })
    .await;
    assert!(!slow.log_contains("asking for the leadership"));
    slow.set_sync_time(Duration::ZERO);
    votes_again(&cluster, 4, lost_id).await;
}

#[tokio::test]
#[ignore = "needs ETCD_35_DIR"]
async fn two_members_rejoin_beside_etcd_3_5() {
    all_agree_on_the_voters_after_two_rejoins(&[Ferrite, Ferrite, Etcd35]).await;
}

#[tokio::test]
#[ignore = "needs ETCD_36_DIR"]
async fn two_members_rejoin_beside_etcd_3_6() {
    all_agree_on_the_voters_after_two_rejoins(&[Ferrite, Ferrite, Etcd36]).await;
}

#[tokio::test]
#[ignore = "long run, needs ETCD_ORACLE_DIR"]
async fn two_members_rejoin_beside_etcd_3_7() {
    all_agree_on_the_voters_after_two_rejoins(&[Ferrite, Ferrite, Etcd]).await;
}

#[tokio::test]
#[ignore = "long run, needs ETCD_ORACLE_DIR"]
async fn a_cluster_from_a_takeover_is_told_from_a_second_bootstrap() {
    let _shared = beside_others().await;
    let cluster = mixed(&[Etcd; 3]).await;
    for member in cluster.members() {
        member.terminate().await;
        member.start_as(Ferrite);
        serves_all(&cluster, member.index()).await;
    }
    for member in cluster.members() {
        eventually("the member knows its history", WAIT_TIMEOUT, async || {
            let record = std::fs::read_to_string(member.data_dir().join("member/history"));
            record.ok().filter(|text| text.contains(r#""mark":0"#))
        })
        .await;
    }
    super::histories::late_volumes_stay_apart(&cluster).await;
}
