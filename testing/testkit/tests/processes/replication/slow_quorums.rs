//! A leader gives way if another quorum has quicker disks, and only then.

use std::time::Duration;

use ferrite_testkit::ServerKind::{self, Etcd, Ferrite, Witness};
use ferrite_testkit::calls::client_with_timeout;
use ferrite_testkit::{Cluster, calls, put_until_accepted, requests, wait_until};

use super::lagging_stages::with_failpoints;
use crate::durability::failpoints;
use crate::{beside_others, put};

const HANGS: &str = r#"sleep("10m")"#;
const IS_SLOW: &str = r#"sleep("6s")"#;

async fn set_sync(cluster: &Cluster, index: usize, terms: &str) {
    let address = failpoints::address(cluster.member(index)).await;
    failpoints::set(&address, "walBeforeSync", terms);
}

/// The first member leads. Cuts it off from as many voters as it can spare, and gives one of the others a bad disk. The rest are a
/// quorum that is connected. A write that needs the bad disk fails.
async fn the_others_lead(kinds: &[ServerKind], bad: usize, sync: &str, puts_before_cut: usize) {
    let members = kinds.len();
    let builder = with_failpoints(members).kinds(kinds).partitionable();
    let cluster = builder.election_ms(1_000).start().await;
    cluster.move_leader(0).await;
    let mut links = Vec::new();
    for other in members / 2 + 1..members {
        links.push(cluster.link(0, other).await);
        links.push(cluster.link(other, 0).await);
    }
    let endpoint = cluster.member(members / 2).endpoint();
    let client = client_with_timeout(endpoint, Duration::from_secs(2));
    put_until_accepted(&client, "before").await;
    set_sync(&cluster, bad, sync).await;
    for _ in 0..puts_before_cut {
        put_until_accepted(&client, "between").await;
    }
    cluster.relays().cut(links);
    wait_until("a write is quick", async || {
        client.kv().put(requests::put("after", "v")).await.is_ok()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs failpoints"]
async fn a_bad_disk_keeps_no_leader_in_office_that_is_cut_off_from_the_good_ones() {
    let _turn = beside_others().await;
    // After 600 puts the leader sends the hung follower no more entries.
    tokio::join!(
        the_others_lead(&[Ferrite; 3], 0, HANGS, 0),
        the_others_lead(&[Ferrite; 4], 0, IS_SLOW, 0),
        the_others_lead(&[Ferrite; 4], 1, HANGS, 600)
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs failpoints, ETCD_ORACLE_DIR"]
async fn a_bad_disk_keeps_no_leader_in_office_beside_members_of_etcd() {
    let _turn = beside_others().await;
    tokio::join!(
        the_others_lead(&[Ferrite, Etcd, Ferrite], 0, HANGS, 0),
        the_others_lead(&[Etcd, Ferrite, Etcd, Etcd], 1, HANGS, 0)
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs failpoints"]
async fn a_leader_stays_while_all_disks_hang() {
    let _turn = beside_others().await;
    let cluster = with_failpoints(3).election_ms(1_000).start().await;
    let before = cluster.leader_and_term().await;
    for index in 0..3 {
        put(&cluster.client(index), "before", "v").await;
    }
    for index in 0..3 {
        set_sync(&cluster, index, r#"1*sleep("4s")"#).await;
    }
    put_until_accepted(&cluster.client(before.0), "slow").await;
    assert_eq!(cluster.leader_and_term().await, before);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs failpoints"]
async fn a_leader_that_needs_a_slow_follower_stays_while_the_other_voters_are_dead() {
    let _turn = beside_others().await;
    let cluster = with_failpoints(4).election_ms(1_000).start().await;
    let (leader, term) = cluster.leader_and_term().await;
    cluster.member((leader + 1) % 4).kill9();
    set_sync(&cluster, (leader + 2) % 4, r#"1*sleep("5s")"#).await;
    put_until_accepted(&cluster.client(leader), "slow").await;
    assert_eq!(calls::status(&cluster.client(leader)).await.raft_term, term);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs failpoints"]
async fn the_leader_with_the_only_copy_stays_although_its_disk_stalls() {
    let _turn = beside_others().await;
    let builder = with_failpoints(3).kinds(&[Ferrite, Ferrite, Witness]);
    let cluster = builder.election_ms(1_000).start().await;
    put(&cluster.client(0), "before", "v").await;
    let (leader, term) = cluster.leader_and_term().await;
    cluster.member(1 - leader).kill9();
    put_until_accepted(&cluster.client(leader), "alone").await;
    set_sync(&cluster, leader, r#"1*sleep("4s")"#).await;
    put_until_accepted(&cluster.client(leader), "slow").await;
    assert_eq!(calls::status(&cluster.client(leader)).await.raft_term, term);
}
