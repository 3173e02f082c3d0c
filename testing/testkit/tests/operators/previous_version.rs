//! Upgrades a running cluster of the previous release of Ferrite, and takes it back.

use std::time::Duration;

use ferrite_testkit::ServerKind::{self, Ferrite, PreviousFerrite, PreviousWitness, Witness};
use ferrite_testkit::{Cluster, WAIT_TIMEOUT, Workload, calls, eventually};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long run, needs FERRITE_PREVIOUS"]
async fn members_are_upgraded_and_downgraded_one_by_one_under_load() {
    upgrade_and_downgrade([PreviousFerrite; 3], false).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long run, needs FERRITE_PREVIOUS"]
async fn members_with_join_are_upgraded_and_downgraded_under_load() {
    upgrade_and_downgrade([PreviousFerrite; 3], true).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long run, needs FERRITE_PREVIOUS"]
async fn members_with_join_and_a_witness_are_upgraded_and_downgraded_under_load() {
    upgrade_and_downgrade([PreviousFerrite, PreviousFerrite, PreviousWitness], true).await;
}

/// Waits for three voters, and returns their IDs.
async fn voters(cluster: &Cluster) -> Vec<u64> {
    eventually("three members vote", WAIT_TIMEOUT, async || {
        let list = calls::try_linearizable_members(&cluster.client(0))
            .await
            .ok()?;
        let voters = list.get_ref().members.iter().filter(|it| !it.is_learner);
        Some(Vec::from_iter(voters.map(|it| it.id))).filter(|ids| ids.len() == 3)
    })
    .await
}

/// The cluster goes up twice, so that the second upgrade meets the files of the first one after the old version has written.
async fn upgrade_and_downgrade(old: [ServerKind; 3], joins: bool) {
    let builder = Cluster::builder().kinds(&old);
    // A member that was stopped needs the leader's database, so transfers between the versions are covered.
    let cluster = builder.snapshot_count(20).catchup_entries(10).build();
    if joins {
        let urls = Vec::from_iter(cluster.members().iter().map(|it| it.peer_url())).join(",");
        for member in cluster.members() {
            member.start_as_with(member.kind(), &["--join", &urls, "--auto-init"]);
        }
    }
    cluster.start_all().await;
    let ids = voters(&cluster).await;
    let workload = Workload::new().writers(3).readers(2).others(1);
    let load = workload.pause(Duration::from_millis(2)).start(&cluster);
    let new = old.map(|it| if it.is_witness() { Witness } else { Ferrite });
    for kinds in [new, old, new] {
        for (member, kind) in cluster.members().iter().zip(kinds) {
            member.terminate().await;
            load.wait_for(150).await;
            member.start_as(kind);
            member.ready(WAIT_TIMEOUT).await;
            // Each version leads followers of the other one.
            if !kind.is_witness() {
                cluster.move_leader(member.index()).await;
            }
            load.wait_for(50).await;
        }
        assert_eq!(voters(&cluster).await, ids, "a member has lost its data");
        let paused = load.pause().await;
        let revision = cluster.wait_healthy().await;
        cluster.hash_kv_all(revision).await;
        drop(paused);
    }
    load.stop().await.check(&cluster).await;
}
