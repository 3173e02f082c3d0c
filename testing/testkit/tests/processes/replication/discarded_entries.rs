//! A restart does not bring back the entries of a deposed leader.

use ferrite_testkit::{Cluster, WAIT_TIMEOUT, pb, put_until_accepted, requests, wait_until};
use tokio::task::JoinSet;

use crate::limits::fairness::sample;
use crate::{beside_others, get};

/// Whether a member has a `.snap` file for its last entry, and the record of it in its log.
async fn ends_with_snapshot(cluster: &Cluster, index: usize) -> bool {
    let mut maintenance = cluster.client(index).maintenance();
    // This call waits for a commit of the database.
    maintenance
        .defragment(pb::DefragmentRequest {})
        .await
        .expect("it commits");
    let status = maintenance
        .status(pb::StatusRequest {})
        .await
        .expect("a status");
    let dir = cluster.member(index).data_dir().join("member/wal");
    let newest = ferrite_wal::Wal::newest_valid_snapshot_on(&ferrite_wal::fs::RealFs, &dir);
    newest
        .ok()
        .flatten()
        .is_some_and(|it| it.index.0 == status.get_ref().raft_index)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deposed_leader_elects_no_member_that_lacks_acknowledged_writes() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder()
        .members(3)
        .election_ms(2_000)
        .start()
        .await;
    let leader = cluster.leader().await;
    let [deposed, current, behind] = [0, 1, 2].map(|it| cluster.member((leader + it) % 3));
    current.kill9();
    behind.kill9();
    let (client, mut uncommitted) = (cluster.client(leader), JoinSet::new());
    for _ in 0..100 {
        let mut kv = client.kv();
        let request = requests::put("uncommitted", "");
        uncommitted.spawn(async move { kv.put(request).await });
    }
    wait_until("the leader steps down", async || {
        sample(&cluster, leader, "etcd_server_is_leader").await == 0.0
    })
    .await;
    uncommitted.shutdown().await;
    deposed.kill9();
    current.start();
    behind.start();
    behind.ready(WAIT_TIMEOUT).await;
    deposed.start_once_with(&["--snapshot-count=1".into()]);
    deposed.ready(WAIT_TIMEOUT).await;
    behind.kill9();
    wait_until("a snapshot covers the last entry", async || {
        put_until_accepted(&client, "acknowledged").await;
        ends_with_snapshot(&cluster, leader).await
    })
    .await;
    deposed.kill9();
    current.kill9();
    deposed.start();
    behind.start();
    assert_eq!(cluster.leader().await, leader);
    behind.ready(WAIT_TIMEOUT).await;
    assert!(
        get(&cluster.client(behind.index()), "acknowledged")
            .await
            .is_some()
    );
}
