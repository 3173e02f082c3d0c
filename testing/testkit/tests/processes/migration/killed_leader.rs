//! A killed etcd loses its last commit index. As the next leader, it sends a database that is newer than its raft snapshot.

use ferrite_testkit::ServerKind::{self, Etcd, Etcd35, Etcd36, Ferrite};
use ferrite_testkit::{Cluster, Ports, calls, pb, put_until_accepted, requests};

use crate::{await_cluster_version, beside_others};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn a_member_that_the_quorum_needs_takes_the_snapshot_of_a_killed_etcd_3_7() {
    takes_the_snapshot(Etcd, "3.7").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long run, needs ETCD_36_DIR"]
async fn a_member_that_the_quorum_needs_takes_the_snapshot_of_a_killed_etcd_3_6() {
    takes_the_snapshot(Etcd36, "3.6").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_35_DIR"]
async fn a_member_that_the_quorum_needs_takes_the_snapshot_of_a_killed_etcd_3_5() {
    takes_the_snapshot(Etcd35, "3.5").await;
}

async fn takes_the_snapshot(etcd: ServerKind, version: &str) {
    let _turn = beside_others().await;
    let builder = Cluster::builder()
        .kinds(&[etcd, etcd, Ferrite])
        .snapshot_count(50);
    let cluster = builder
        .extra_args(&["--strict-reconfig-check=false"])
        .start()
        .await;
    let (client, ferrite) = (cluster.client(0), cluster.member(2));
    await_cluster_version(cluster.member(0), version).await;
    ferrite.terminate().await;
    for number in 0..60 {
        put_until_accepted(&client, &format!("key{number}")).await;
    }
    // The entry whose commit is lost changes the membership.
    let url = format!("http://127.0.0.1:{}", Ports::take_until_exit());
    calls::add_member(&client, requests::add_learner(url)).await;
    // This call commits the database.
    client
        .maintenance()
        .hash(pb::HashRequest {})
        .await
        .expect("a hash");
    (0..2).for_each(|at| cluster.member(at).kill9());
    cluster.member(0).start();
    // The second start reads the files of the installed snapshot.
    for _ in 0..2 {
        ferrite.start();
        put_until_accepted(&cluster.client(2), "later").await;
        assert_eq!(calls::members(&cluster.client(2)).await.len(), 4);
        cluster.hash_kv_all(0).await;
        ferrite.kill9();
    }
}
