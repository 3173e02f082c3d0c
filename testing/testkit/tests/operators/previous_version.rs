//! Upgrades a running cluster of an earlier version of Ferrite, and takes it back.

use std::time::Duration;

use ferrite_testkit::ServerKind::{self, Ferrite, Ferrite02, Ferrite03, PreviousFerrite};
use ferrite_testkit::{Cluster, WAIT_TIMEOUT, Workload};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long run, needs FERRITE_PREVIOUS"]
async fn members_are_upgraded_and_downgraded_one_by_one_under_load() {
    upgrade_and_downgrade(PreviousFerrite).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long run, needs FERRITE_0_2"]
async fn members_of_0_2_are_upgraded_and_downgraded_one_by_one_under_load() {
    upgrade_and_downgrade(Ferrite02).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs FERRITE_0_3"]
async fn members_of_0_3_are_upgraded_and_downgraded_one_by_one_under_load() {
    upgrade_and_downgrade(Ferrite03).await;
}

/// The cluster goes up twice, so that the second upgrade meets the files of the first one after the old version has written.
async fn upgrade_and_downgrade(old: ServerKind) {
    let builder = Cluster::builder().kinds(&[old; 3]);
    // A member that was stopped needs the leader's database, so transfers between the versions are covered.
    let cluster = builder.snapshot_count(20).catchup_entries(10).start().await;
    let workload = Workload::new().writers(3).readers(2).others(1);
    let load = workload.pause(Duration::from_millis(2)).start(&cluster);
    for kind in [Ferrite, old, Ferrite] {
        for member in cluster.members() {
            member.terminate().await;
            load.wait_for(150).await;
            member.start_as(kind);
            member.ready(WAIT_TIMEOUT).await;
            // Each version leads followers of the other one.
            cluster.move_leader(member.index()).await;
            load.wait_for(50).await;
        }
        let paused = load.pause().await;
        let revision = cluster.wait_healthy().await;
        cluster.hash_kv_all(revision).await;
        drop(paused);
    }
    load.stop().await.check(&cluster).await;
}
