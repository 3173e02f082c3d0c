//! Machines with `--join` get their disks from before the cluster grew.

use std::path::PathBuf;

use ferrite_testkit::ServerKind::Ferrite;
use ferrite_testkit::{Cluster, WAIT_TIMEOUT, put_until_accepted, run_ferrite};

use super::by_join::{
    leave, machines, order, says, start, steady_machines, takes_no_write, three_voters,
    utl_is_refused, utl_succeeds, vote, wipe,
};
use super::by_join_after_recovery::recover;
use super::by_join_beside_copies::{copy, kill, serve};
use crate::beside_others;

fn saved_disk(cluster: &Cluster, at: usize) -> PathBuf {
    cluster.scratch().join(format!("old{at}"))
}

fn save(cluster: &Cluster, at: usize) {
    cluster.member(at).pause();
    copy(cluster.member(at).data_dir(), &saved_disk(cluster, at));
    cluster.member(at).resume();
}

fn roll_back(cluster: &Cluster, at: usize) {
    wipe(cluster, at);
    copy(&saved_disk(cluster, at), cluster.member(at).data_dir());
}

async fn stays_out(cluster: &Cluster, at: usize) {
    says(cluster, at, "from before the cluster grew").await;
    takes_no_write(cluster, at).await;
}

/// Saves the disk of a sole voter, and lets two more machines vote.
async fn grown_from_one() -> Cluster {
    let cluster = machines(5).build();
    let first = cluster.member(0);
    // Its flag leads to no other member, so it learns of them only by their calls.
    first.start_as_with(
        Ferrite,
        &[
            "--join",
            first.peer_url(),
            "--auto-init",
            "--cluster-size=1",
        ],
    );
    order(&cluster, 0, "cluster resize 3").await;
    save(&cluster, 0);
    start(&cluster, &[1, 2], &[]);
    vote(&cluster, &[0, 1, 2]).await;
    put_until_accepted(&cluster.client(1), "later").await;
    cluster
}

/// Saves the disk of one of three voters, and lets two more machines vote.
async fn grown_from_three() -> Cluster {
    let cluster = three_voters(steady_machines(5)).await;
    save(&cluster, 0);
    order(&cluster, 0, "cluster resize 5").await;
    start(&cluster, &[3, 4], &[]);
    vote(&cluster, &[2, 0, 1, 3, 4]).await;
    put_until_accepted(&cluster.client(2), "later").await;
    cluster.wait_healthy().await;
    cluster
}

#[tokio::test]
async fn the_first_machine_serves_no_write_and_returns_on_a_command() {
    let _shared = beside_others().await;
    let cluster = grown_from_one().await;
    roll_back(&cluster, 0);
    cluster.member(0).start();
    stays_out(&cluster, 0).await;
    utl_is_refused(&cluster, 0, "trust", "Name the peer URL of a member").await;
    let command = format!("trust {}", cluster.member(1).peer_url());
    put_until_accepted(&cluster.client(1), "later").await;
    let printed = utl_succeeds(&cluster, 0, &command).await;
    assert!(printed.contains("gives its data up"), "{printed}");
    serve(&cluster, &[0], "later", "refused").await;
    vote(&cluster, &[0, 1, 2]).await;
}

#[tokio::test]
async fn the_first_machine_keeps_its_data_by_a_recovery() {
    let _shared = beside_others().await;
    let cluster = grown_from_one().await;
    roll_back(&cluster, 0);
    cluster.member(0).start();
    stays_out(&cluster, 0).await;
    kill(&cluster, &[0, 1, 2]);
    // The member remembers that it is outgrown.
    cluster.member(0).start();
    stays_out(&cluster, 0).await;
    kill(&cluster, &[0]);
    recover(&cluster, 0);
    cluster.member(0).start();
    serve(&cluster, &[0], "other", "later").await;
}

#[tokio::test]
async fn members_that_have_never_met_the_first_machine_stop_it() {
    let _shared = beside_others().await;
    let cluster = grown_from_one().await;
    roll_back(&cluster, 0);
    order(&cluster, 1, "member leave m0").await;
    for (old, new, voters) in [(1, 3, [2, 1, 3]), (2, 4, [3, 2, 4])] {
        start(&cluster, &[new], &[]);
        vote(&cluster, &voters).await;
        cluster.member(new).ready(WAIT_TIMEOUT).await;
        leave(&cluster, old).await;
        kill(&cluster, &[old]);
    }
    cluster.member(0).start();
    stays_out(&cluster, 0).await;
}

#[tokio::test]
async fn one_of_five_voters_returns_without_a_command() {
    let _shared = beside_others().await;
    let cluster = grown_from_three().await;
    roll_back(&cluster, 0);
    start(&cluster, &[0], &[]);
    serve(&cluster, &[0], "later", "refused").await;
    vote(&cluster, &[0, 1, 2, 3, 4]).await;
    cluster.move_leader(0).await;
}

#[tokio::test]
async fn a_repeated_restore_is_no_rollback() {
    let _shared = beside_others().await;
    let cluster = three_voters(machines(3)).await;
    let (first, file) = (cluster.member(0), cluster.scratch().join("saved.db"));
    put_until_accepted(&cluster.client(0), "saved").await;
    order(&cluster, 0, &format!("snapshot save {}", file.display())).await;
    let line = format!(
        "snapshot restore {} --data-dir={} --name=m0 --initial-cluster=m0={url} --initial-advertise-peer-urls={url}",
        file.display(),
        first.data_dir().display(),
        url = first.peer_url()
    );
    for _ in 0..2 {
        wipe(&cluster, 0);
        assert_eq!(
            run_ferrite("etcdutl", &Vec::from_iter(line.split(' '))).code(),
            Some(0)
        );
        start(&cluster, &[0], &[]);
        serve(&cluster, &[0], "saved", "refused").await;
        (1..3).for_each(|at| wipe(&cluster, at));
        start(&cluster, &[1, 2], &[]);
        vote(&cluster, &[0, 1, 2]).await;
    }
}
