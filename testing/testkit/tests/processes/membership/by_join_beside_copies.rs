//! A healthy cluster with `--join` ignores copies and strangers.

use std::path::Path;

use ferrite_testkit::ServerKind::Ferrite;
use ferrite_testkit::{Cluster, NameServer, WAIT_TIMEOUT, put_until_accepted, run};

use super::by_join::{
    etcdctl, machines, members_until, new_url, order, says, start, start_at, three_voters,
    utl_is_refused, utl_succeeds, vote, wipe,
};
use super::by_join_after_recovery::{recover, recover_for};
use crate::beside_others;

pub(super) fn copy(from: &Path, to: &Path) {
    let arguments = ["-aT".as_ref(), "--sparse=always".as_ref(), from, to];
    assert_eq!(run("cp".as_ref(), &arguments, WAIT_TIMEOUT).code(), Some(0));
}

/// Stops the three voters, and copies their disks to the next three machines.
pub(super) fn copy_voters(cluster: &Cluster) {
    kill(cluster, &[0, 1, 2]);
    (0..3).for_each(|at| {
        copy(
            cluster.member(at).data_dir(),
            cluster.member(at + 3).data_dir(),
        )
    });
}

pub(super) fn kill(cluster: &Cluster, indexes: &[usize]) {
    indexes.iter().for_each(|at| cluster.member(*at).kill9());
}

/// Checks that these members take writes, and have one key and not the other.
pub(super) async fn serve(cluster: &Cluster, indexes: &[usize], present: &str, absent: &str) {
    for at in indexes {
        put_until_accepted(&cluster.client(*at), "other").await;
        let keys = etcdctl(cluster, *at, "get --consistency=s --keys-only --from-key a")
            .await
            .stdout;
        assert!(
            keys.contains(present) && !keys.contains(absent),
            "m{at}: {keys}"
        );
    }
}

#[tokio::test]
async fn only_a_rehearsal_at_a_listed_address_stops_members_and_a_command_ends_that() {
    let _shared = beside_others().await;
    let cluster = three_voters(machines(6)).await;
    copy_voters(&cluster);
    recover(&cluster, 3);
    start(&cluster, &[3], &[]);
    put_until_accepted(&cluster.client(3), "rehearsal").await;
    start(&cluster, &[1], &[]);
    says(&cluster, 1, "or was rehearsed there").await;
    start(&cluster, &[2], &[]);
    serve(&cluster, &[1, 2], "other", "rehearsal").await;

    kill(&cluster, &[1, 2, 3]);
    let listed = cluster.member(0).peer_url();
    recover_for(&cluster, 3, listed);
    start_at(&cluster, 3, listed, &[]);
    put_until_accepted(&cluster.client(3), "rehearsal").await;
    for at in [1, 2] {
        start(&cluster, &[at], &[]);
        says(&cluster, at, "To keep this cluster instead").await;
    }
    utl_is_refused(&cluster, 1, &format!("trust {listed}"), "waits for nothing").await;
    for at in [1, 2] {
        utl_succeeds(&cluster, at, "trust").await;
    }
    kill(&cluster, &[1, 2]);
    start(&cluster, &[1, 2], &[]);
    serve(&cluster, &[1, 2], "other", "rehearsal").await;
}

#[tokio::test]
async fn a_directory_that_has_outlived_its_peers_becomes_a_spare() {
    let _shared = beside_others().await;
    let cluster = three_voters(machines(5)).await;
    for (dead, spare, voters) in [(0, 3, [2, 1, 3]), (1, 4, [2, 3, 4])] {
        kill(&cluster, &[dead]);
        start(&cluster, &[spare], &[]);
        vote(&cluster, &voters).await;
    }
    start(&cluster, &[0], &[]);
    says(&cluster, 0, "admits 3 voters").await;
}

#[tokio::test]
async fn spares_forget_a_cluster_to_which_their_name_has_pointed() {
    let _shared = beside_others().await;
    let cluster = three_voters(machines(6)).await;
    let other = cluster.member(5);
    let url = new_url();
    let alone = [
        "--join",
        &url,
        "--listen-peer-urls",
        &url,
        "--initial-advertise-peer-urls",
        &url,
        "--auto-init",
        "--cluster-size=1",
    ];
    other.start_as_with(Ferrite, &alone);
    other.ready(WAIT_TIMEOUT).await;
    let host = |url: &str| {
        (
            "localhost",
            url.rsplit(':')
                .next()
                .and_then(|it| it.parse().ok())
                .expect("a port"),
        )
    };
    let (name, right) = (
        "_etcd-server._tcp.example.test.",
        [0, 3, 4].map(|at| host(cluster.member(at).peer_url())),
    );
    let dns = NameServer::start(&[(name, &right)], false);
    for at in [3, 4] {
        cluster.member(at).start_once_in(
            &[("FERRITE_DNS", dns.address())],
            &["--join=example.test".into()],
        );
        says(&cluster, at, "admits 3 voters").await;
    }
    dns.list(name, &[host(&url)]);
    for at in [3, 4] {
        says(&cluster, at, "different origins").await;
    }
    dns.list(name, &right);
    kill(&cluster, &[2]);
    members_until(&cluster, 0, |all| all.iter().all(|it| it.name != "m2")).await;
}

#[tokio::test]
async fn an_empty_machine_that_has_joined_a_rehearsal_announces_no_recovery() {
    let _shared = beside_others().await;
    let cluster = three_voters(machines(6)).await;
    copy_voters(&cluster);
    recover(&cluster, 3);
    wipe(&cluster, 2);
    start(&cluster, &[3, 2], &[]);
    put_until_accepted(&cluster.client(3), "rehearsal").await;
    says(&cluster, 2, "ready to serve").await;
    start(&cluster, &[0], &[]);
    says(&cluster, 0, "or was rehearsed there").await;
    start(&cluster, &[1], &[]);
    serve(&cluster, &[0, 1], "other", "rehearsal").await;
}

#[tokio::test]
async fn the_old_majority_stays_out_when_the_survivor_of_a_recovery_has_a_new_id() {
    let _shared = beside_others().await;
    let cluster = three_voters(machines(5)).await;
    kill(&cluster, &[0, 1, 2]);
    recover(&cluster, 0);
    start(&cluster, &[0, 3, 4], &[]);
    let before = vote(&cluster, &[3, 4, 0]).await;
    vote(&cluster, &[4, 3, 0]).await;
    wipe(&cluster, 0);
    start(&cluster, &[0], &[]);
    put_until_accepted(&cluster.client(0), "recovered").await;
    assert_ne!(vote(&cluster, &[0, 3, 4]).await, before);
    for at in [1, 2] {
        start(&cluster, &[at], &[]);
        says(&cluster, at, "To keep this cluster instead").await;
    }
}

#[tokio::test]
async fn a_new_member_with_static_flags_may_have_any_token() {
    let _shared = beside_others().await;
    let cluster = machines(2).build();
    start(&cluster, &[0], &["--auto-init", "--cluster-size=1"]);
    let addition = format!("member add m1 --peer-urls={}", cluster.member(1).peer_url());
    vote(&cluster, &[0]).await;
    order(&cluster, 0, &addition).await;
    cluster.member(1).start_as_with(
        Ferrite,
        &[
            "--initial-cluster-state=existing",
            "--initial-cluster-token=old",
        ],
    );
    put_until_accepted(&cluster.client(1), "key").await;
}

#[tokio::test]
async fn a_sole_voter_ignores_a_forced_drill_with_its_own_token() {
    let _shared = beside_others().await;
    let cluster = machines(4).build();
    start(&cluster, &[0], &["--auto-init", "--cluster-size=1"]);
    put_until_accepted(&cluster.client(0), "production").await;
    kill(&cluster, &[0]);
    copy(cluster.member(0).data_dir(), cluster.member(1).data_dir());
    start_at(
        &cluster,
        1,
        cluster.member(0).peer_url(),
        &["--force-new-cluster"],
    );
    start(&cluster, &[2, 3], &[]);
    vote(&cluster, &[2, 1, 3]).await;
    vote(&cluster, &[3, 1, 2]).await;
    kill(&cluster, &[1]);
    put_until_accepted(&cluster.client(2), "drill").await;
    cluster.member(0).start();
    says(&cluster, 0, "another cluster or origin").await;
    serve(&cluster, &[0], "production", "drill").await;
}
