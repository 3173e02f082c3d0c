//! `--force-new-cluster` is refused where it would take members with writes out of their cluster.

use ferrite_testkit::ServerKind::{self, Etcd, Ferrite};
use ferrite_testkit::{Cluster, DirSnapshot, Member, WAIT_TIMEOUT, calls, put_until_accepted, run};

use super::histories::{restore, restore_arguments, snapshot_of};
use super::rejoin::wipe;
use super::{fill, serves_all};
use crate::{beside_others, get};

const FORCE: &str = "--force-new-cluster";
const RESTORED: &str = "was restored as one of 3 members";

async fn is_refused(member: &Member, reason: &str) {
    let before = DirSnapshot::of(member.data_dir());
    member.start_once_with(&[FORCE.to_owned()]);
    assert_eq!(member.exit(WAIT_TIMEOUT).await.code(), Some(1));
    assert!(member.log_contains(reason));
    assert_eq!(DirSnapshot::of(member.data_dir()), before);
}

async fn is_refused_beside_a_leader(others: ServerKind) {
    let _shared = beside_others().await;
    let builder = Cluster::builder().kinds(&[Ferrite, others, others]);
    let cluster = builder.start().await;
    let member = cluster.member(0);
    member.terminate().await;
    put_until_accepted(&cluster.client(1), "missed").await;
    is_refused(member, "has a leader, or a quorum without this member").await;

    cluster.start_all().await;
    cluster.wait_healthy().await;
    assert!(get(&cluster.client(0), "missed").await.is_some());
    assert_eq!(calls::members(&cluster.client(0)).await.len(), 3);
}

#[tokio::test]
async fn force_new_cluster_is_refused_beside_a_leader() {
    is_refused_beside_a_leader(Ferrite).await;
}

#[tokio::test]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn force_new_cluster_is_refused_beside_a_leader_of_etcd() {
    is_refused_beside_a_leader(Etcd).await;
}

#[tokio::test]
async fn force_new_cluster_is_refused_after_a_restore_of_several_members() {
    let _shared = beside_others().await;
    let cluster = Cluster::builder().members(3).start().await;
    fill(&cluster.client(0)).await;
    let snapshot = snapshot_of(&cluster).await;
    cluster.members().iter().for_each(wipe);
    (cluster.members().iter()).for_each(|member| restore(member, &snapshot, &[]));
    let (forced, others) = (cluster.member(0), &cluster.members()[1..]);
    is_refused(forced, RESTORED).await;
    others.iter().for_each(Member::start);
    put_until_accepted(&cluster.client(1), "later").await;
    is_refused(forced, RESTORED).await;
    forced.start();
    serves_all(&cluster, 0).await;
    assert!(get(&cluster.client(0), "later").await.is_some());

    // The refusal names this way to a cluster of one.
    cluster.members().iter().for_each(wipe);
    restore(forced, &snapshot, &[&cluster.initial_cluster(&[0])]);
    forced.start_once_with(&[FORCE.to_owned()]);
    serves_all(&cluster, 0).await;
}

#[tokio::test]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn force_new_cluster_is_refused_after_etcd_has_restored_several_members() {
    let _shared = beside_others().await;
    let cluster = Cluster::builder().members(3).start().await;
    let (member, snapshot) = (cluster.member(0), snapshot_of(&cluster).await);
    cluster.members().iter().for_each(wipe);
    let mut arguments = restore_arguments(member);
    arguments.push(snapshot.display().to_string());
    let program = Etcd.server().with_file_name("etcdutl");
    let outcome = run(&program, &arguments, WAIT_TIMEOUT);
    assert_eq!(outcome.code(), Some(0), "{}", outcome.text());
    is_refused(member, RESTORED).await;
}
