//! Machines with `--join` get their disks from before the cluster grew.

use std::path::PathBuf;

use ferrite_testkit::ServerKind::Ferrite;
use ferrite_testkit::{Cluster, WAIT_TIMEOUT, put_until_accepted, run_ferrite, wait_until};

use super::by_join::{
    etcdctl, leave, machines, members_until, new_url, order, says, start, start_at,
    steady_machines, three_voters, vote, wipe,
};
use super::by_join_beside_copies::{copy, kill, serve, trusts};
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
    let outcome = etcdctl(cluster, at, "--command-timeout=1s put alone v").await;
    assert_ne!(outcome.code(), Some(0));
}

/// Saves the disk of a sole voter, and lets two more machines vote.
async fn grown_from_one() -> Cluster {
    let cluster = machines(6).build();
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

/// Saves the disks of two of three voters, and lets two more machines vote.
async fn grown_from_three() -> Cluster {
    let cluster = three_voters(steady_machines(5)).await;
    (0..2).for_each(|at| save(&cluster, at));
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
    trusts(&cluster, 0, 1);
    serve(&cluster, &[0], "later", "alone").await;
    vote(&cluster, &[0, 1, 2]).await;
}

#[tokio::test]
async fn the_first_machine_keeps_its_data_on_a_command() {
    let _shared = beside_others().await;
    let cluster = grown_from_one().await;
    roll_back(&cluster, 0);
    cluster.member(0).start();
    stays_out(&cluster, 0).await;
    kill(&cluster, &[0, 1, 2]);
    cluster.member(0).start();
    trusts(&cluster, 0, 0);
    kill(&cluster, &[0]);
    start(&cluster, &[1, 2], &[]);
    put_until_accepted(&cluster.client(1), "later").await;
    start(&cluster, &[0], &[]);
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
async fn the_first_machine_is_stopped_at_the_address_to_which_it_has_moved() {
    let _shared = beside_others().await;
    let (cluster, url) = (grown_from_one().await, new_url());
    kill(&cluster, &[0]);
    start_at(&cluster, 0, &url, &[]);
    put_until_accepted(&cluster.client(0), "moved").await;
    let members = members_until(&cluster, 1, |_| true).await;
    let id = members
        .iter()
        .find(|it| it.name == "m0")
        .expect("a member")
        .id;
    wait_until("a peer has recorded both addresses", async || {
        let record = std::fs::read_to_string(cluster.member(1).data_dir().join("member/orders"));
        record.is_ok_and(|it| it.matches(&format!("\"id\":{id},")).count() == 2)
    })
    .await;
    leave(&cluster, 0).await;
    roll_back(&cluster, 0);
    cluster.member(0).start();
    stays_out(&cluster, 0).await;
}

#[tokio::test]
async fn the_first_machine_is_stopped_after_the_others_have_changed_the_token() {
    let _shared = beside_others().await;
    let cluster = grown_from_one().await;
    roll_back(&cluster, 0);
    kill(&cluster, &[1, 2]);
    start(&cluster, &[1, 2], &["--initial-cluster-token=renamed"]);
    put_until_accepted(&cluster.client(1), "renamed").await;
    cluster.member(0).start();
    stays_out(&cluster, 0).await;
}

#[tokio::test]
async fn one_of_five_voters_returns_without_a_command() {
    let _shared = beside_others().await;
    let cluster = grown_from_three().await;
    roll_back(&cluster, 0);
    start(&cluster, &[0], &[]);
    serve(&cluster, &[0], "later", "alone").await;
    vote(&cluster, &[0, 1, 2, 3, 4]).await;
    cluster.move_leader(0).await;
}

#[tokio::test]
async fn two_of_five_voters_that_have_served_alone_stop_when_the_others_return() {
    let _shared = beside_others().await;
    let cluster = grown_from_three().await;
    kill(&cluster, &[0, 1, 2, 3, 4]);
    (0..2).for_each(|at| roll_back(&cluster, at));
    start(&cluster, &[0, 1], &[]);
    put_until_accepted(&cluster.client(0), "alone").await;
    // With a higher term, their leader could replace entries of the others.
    for at in [0, 1, 0, 1, 0] {
        cluster.move_leader(at).await;
    }
    start(&cluster, &[2, 3, 4], &[]);
    for at in 0..2 {
        stays_out(&cluster, at).await;
    }
    serve(&cluster, &[2, 3, 4], "later", "alone").await;
}

#[tokio::test]
async fn a_rolled_back_voter_does_not_elect_one_that_is_behind() {
    let _shared = beside_others().await;
    let cluster = grown_from_three().await;
    kill(&cluster, &[1, 2]);
    put_until_accepted(&cluster.client(0), "last").await;
    kill(&cluster, &[3, 4]);
    roll_back(&cluster, 0);
    start(&cluster, &[0, 1, 2], &[]);
    says(&cluster, 0, "does not vote until it has caught up").await;
    assert_ne!(
        etcdctl(&cluster, 1, "--command-timeout=3s get last")
            .await
            .code(),
        Some(0)
    );
    start(&cluster, &[3, 4], &[]);
    serve(&cluster, &[0, 1, 2, 3, 4], "last", "alone").await;
}

#[tokio::test]
async fn two_voters_stop_for_newer_members_that_they_do_not_list() {
    let _shared = beside_others().await;
    let cluster = grown_from_three().await;
    order(&cluster, 3, "cluster resize 3").await;
    for at in 1..3 {
        leave(&cluster, at).await;
        kill(&cluster, &[at]);
    }
    kill(&cluster, &[3, 4]);
    (0..2).for_each(|at| roll_back(&cluster, at));
    start(&cluster, &[0, 1], &[]);
    put_until_accepted(&cluster.client(0), "alone").await;
    start(&cluster, &[3, 4], &[]);
    stays_out(&cluster, 0).await;
    serve(&cluster, &[3, 4], "later", "alone").await;
}

#[tokio::test]
async fn a_reverted_sole_voter_ignores_a_drill_with_later_disks() {
    let _shared = beside_others().await;
    let cluster = grown_from_one().await;
    kill(&cluster, &[0, 1, 2]);
    (0..3).for_each(|at| {
        copy(
            cluster.member(at).data_dir(),
            cluster.member(at + 3).data_dir(),
        )
    });
    roll_back(&cluster, 0);
    start(&cluster, &[0], &[]);
    start(&cluster, &[3, 4, 5], &["--initial-cluster-token=drill"]);
    says(&cluster, 0, "a second cluster with the ID of this one").await;
    serve(&cluster, &[0], "other", "later").await;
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
        serve(&cluster, &[0], "saved", "alone").await;
        (1..3).for_each(|at| wipe(&cluster, at));
        start(&cluster, &[1, 2], &[]);
        vote(&cluster, &[0, 1, 2]).await;
    }
}

#[tokio::test]
async fn a_voter_whose_rollback_was_accepted_needs_no_second_command() {
    let _shared = beside_others().await;
    let cluster = grown_from_three().await;
    kill(&cluster, &[1, 2, 3, 4]);
    roll_back(&cluster, 0);
    start(&cluster, &[0, 1, 2], &[]);
    says(&cluster, 0, "does not vote until it has caught up").await;
    trusts(&cluster, 0, 0);
    serve(&cluster, &[0, 1, 2], "later", "alone").await;
    // The acceptance is lost with its file. The others need the vote of this member.
    kill(&cluster, &[0, 1, 2]);
    std::fs::remove_file(cluster.member(0).data_dir().join("member/orders")).expect("a file");
    start(&cluster, &[0, 1, 2], &[]);
    serve(&cluster, &[0, 1, 2], "later", "alone").await;
    kill(&cluster, &[1, 2]);
    roll_back(&cluster, 0);
    start(&cluster, &[0, 1, 2, 3, 4], &[]);
    serve(&cluster, &[0], "later", "alone").await;
    cluster.move_leader(0).await;
}
