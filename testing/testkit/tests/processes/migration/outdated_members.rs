//! etcd 3.4 and 3.5 leave outdated members in their databases. Ferrite must count the voters that they count.

use ferrite_testkit::{Cluster, ServerKind, WAIT_TIMEOUT, calls, pb, requests, wait_until};
use tokio::task::JoinSet;

use crate::{beside_others, put};
use ServerKind::{Etcd34, Etcd35, Ferrite};

const HOLD: &str = "--hold-cluster-version=3.5";
/// etcd 3.5 keeps this many entries before a snapshot.
const CATCHUP_ENTRIES: usize = 5_000;

/// Adds the next member as a learner, and promotes it.
async fn add(cluster: &Cluster, index: usize, more: &[&str]) {
    let (client, new) = (cluster.client(0), cluster.member(index));
    let id = calls::add_member(&client, requests::add_learner(new.peer_url())).await;
    let members = cluster.initial_cluster(&Vec::from_iter(0..=index));
    let flags = [&[&members, "--initial-cluster-state=existing"], more].concat();
    new.start_as_with(new.kind(), &flags);
    wait_until("the promotion", async || {
        let request = pb::MemberPromoteRequest { id };
        client.cluster().member_promote(request).await.is_ok()
    })
    .await;
    new.ready(WAIT_TIMEOUT).await;
}

async fn assert_lists_voters(cluster: &Cluster, index: usize, count: usize) {
    cluster.member(index).ready(WAIT_TIMEOUT).await;
    let members = calls::try_linearizable_members(&cluster.client(index)).await;
    let members = members.expect("a quorum").into_inner().members;
    let is_complete = |it: &pb::Member| !it.is_learner && !it.name.is_empty();
    assert!(
        members.len() == count && members.iter().all(is_complete),
        "{members:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_35_DIR"]
async fn members_that_etcd_3_5_has_promoted_vote_after_a_transfer_and_after_a_takeover() {
    let _turn = beside_others().await;
    let builder = Cluster::builder()
        .kinds(&[Etcd35, Etcd35, Ferrite])
        .snapshot_count(200);
    let builder = builder.extra_args(&["--strict-reconfig-check=false"]);
    let cluster = builder
        .extra_args_of(Etcd35, &["--unsafe-no-fsync"])
        .build();
    let first = cluster.member(0);
    first.start_once_with(&[cluster.initial_cluster(&[0])]);
    first.ready(WAIT_TIMEOUT).await;
    add(&cluster, 1, &[]).await;
    let mut writers = JoinSet::new();
    for client in vec![cluster.client(0); 50] {
        writers.spawn(async move {
            for _ in 0..(CATCHUP_ENTRIES + 500) / 50 {
                put(&client, "k", "v").await;
            }
        });
    }
    writers.join_all().await;
    first.await_log("compacted Raft logs").await;

    add(&cluster, 2, &[HOLD]).await;
    assert!(cluster.member(2).log_contains("applied snapshot"));
    assert_lists_voters(&cluster, 2, 3).await;
    first.terminate().await;
    first.start_as_with(Ferrite, &[HOLD]);
    assert_lists_voters(&cluster, 0, 3).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_34"]
async fn the_members_from_before_a_restore_by_etcd_3_4_do_not_return() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder().kinds(&[Etcd34, Etcd34]).build();
    let (old, restored) = (cluster.member(0), cluster.member(1));
    old.start_once_with(&[cluster.initial_cluster(&[0])]);
    old.ready(WAIT_TIMEOUT).await;
    old.terminate().await;
    let status = std::process::Command::new(Etcd34.server().with_file_name("etcdctl"))
        .args([
            "snapshot",
            "restore",
            "--skip-hash-check",
            "--name",
            restored.name(),
        ])
        .arg(old.data_dir().join("member/snap/db"))
        .arg("--data-dir")
        .arg(restored.data_dir())
        .args(["--initial-advertise-peer-urls", restored.peer_url()])
        .arg(cluster.initial_cluster(&[1]))
        .output();
    assert!(
        status.as_ref().is_ok_and(|it| it.status.success()),
        "{status:?}"
    );
    restored.start();
    restored.ready(WAIT_TIMEOUT).await;
    put(&cluster.client(1), "k", "v").await;
    restored.terminate().await;
    restored.start_as_with(Ferrite, &[HOLD]);
    assert_lists_voters(&cluster, 1, 1).await;
}
