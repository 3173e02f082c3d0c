//! `--hold-cluster-version` keeps the cluster version low, so that older programs can still join.

use std::time::Duration;

use ferrite_testkit::{
    Cluster, ServerKind, WAIT_TIMEOUT, Workload, dump, eventually, pb, requests, wait_until,
};

use crate::{beside_others, put};
use ServerKind::{Etcd35, Ferrite};

const HOLD: &str = "--hold-cluster-version=3.5";
/// More than twice the interval at which members check each other's versions.
const LOOKS: Duration = Duration::from_secs(10);

/// The cluster version and the storage version, from `/version` of a member.
async fn versions(cluster: &Cluster, index: usize) -> (String, String) {
    let text = crate::http_get(cluster.member(index).endpoint(), "/version").await;
    let found: serde_json::Value = serde_json::from_str(&text).unwrap_or_default();
    let field = |name: &str| found[name].as_str().unwrap_or_default().to_owned();
    (field("etcdcluster"), field("storage"))
}

/// Waits until every member and its database have this version.
async fn at(cluster: &Cluster, version: &str) {
    for index in 0..cluster.members().len() {
        let what = format!("member {index} and its database are at {version}");
        wait_until(&what, async || {
            let found = versions(cluster, index).await;
            found.0 == version && found.1 == version
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_member_holds_the_cluster_version_under_any_leader() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder()
        .members(3)
        .extra_args_at(0, &["--snapshot-count=50"])
        .build();
    cluster.member(0).start_as_with(Ferrite, &[HOLD]);
    cluster.start_all().await;
    at(&cluster, "3.5.0").await;
    for leader in [1, 0, 2] {
        cluster.move_leader(leader).await;
        put(&cluster.client(leader), "k", "v").await;
    }
    tokio::time::sleep(LOOKS).await;
    at(&cluster, "3.5.0").await;
    assert!(cluster.member(0).logs("holding the cluster's version"));
    // While a member is down its version is unknown, and the cluster version does not change.
    cluster.member(0).terminate().await;
    tokio::time::sleep(LOOKS).await;
    assert_eq!(versions(&cluster, 1).await.0, "3.5.0");
    cluster.member(0).start_as_with(Ferrite, &[]);
    cluster.member(0).ready(WAIT_TIMEOUT).await;
    at(&cluster, "3.7.0").await;
}

/// Two downgrades, from 3.7 to 3.5, where the version is held; then etcd starts on the data directories.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_35_DIR"]
async fn a_downgrade_from_3_7_lets_etcd_3_5_rejoin() {
    let _turn = beside_others().await;
    let check = ["--downgrade-check-time=1s", "--snapshot-count=100"];
    let cluster = Cluster::builder()
        .members(3)
        .extra_args_of(Ferrite, &check)
        .start()
        .await;
    at(&cluster, "3.7.0").await;
    let load = Workload::new()
        .writers(2)
        .readers(1)
        .pause(Duration::from_millis(5))
        .start(&cluster);
    for member in cluster.members() {
        load.wait_for(30).await;
        member.terminate().await;
        member.start_as_with(Ferrite, &[HOLD]);
        member.ready(WAIT_TIMEOUT).await;
        cluster.wait_healthy().await;
    }
    let first = cluster.member(0);
    first.await_log("above the one to be held").await;
    for (target, version) in [("3.6", "3.6.0"), ("3.5", "3.5.0")] {
        let client = cluster.client_all();
        eventually("a downgrade begins", WAIT_TIMEOUT, async || {
            let request =
                requests::downgrade(pb::downgrade_request::DowngradeAction::Enable, target);
            match client.maintenance().downgrade(request).await {
                Ok(_) => Some(()),
                // The previous downgrade is still being completed.
                Err(status) => {
                    eprintln!("downgrade to {target}: {status}");
                    tokio::time::sleep(Duration::from_millis(200)).await;
                    None
                }
            }
        })
        .await;
        at(&cluster, version).await;
        wait_until("the downgrade is over", async || {
            let statuses = cluster.statuses().await;
            let over = |status: &pb::StatusResponse| {
                status
                    .downgrade_info
                    .as_ref()
                    .is_none_or(|info| !info.enabled)
            };
            statuses.len() == 3 && statuses.iter().all(|(_, status)| over(status))
        })
        .await;
    }
    tokio::time::sleep(LOOKS).await;
    at(&cluster, "3.5.0").await;
    for member in cluster.members() {
        load.wait_for(30).await;
        member.terminate().await;
        member.start_as_with(Etcd35, &[]);
        member.ready(WAIT_TIMEOUT).await;
        cluster.wait_healthy().await;
    }
    load.wait_for(30).await;
    load.stop().await.check(&cluster).await;
    let contents = dump(&cluster.client(0), 0, false, 64)
        .await
        .expect("contents");
    assert!(contents.pairs.len() > 50, "{}", contents.pairs.len());
}
