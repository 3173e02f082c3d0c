//! A healthy cluster with `--join` ignores copies and strangers.

use std::path::Path;

use ferrite_testkit::ServerKind::Ferrite;
use ferrite_testkit::{
    Cluster, NameServer, Outcome, WAIT_TIMEOUT, put_until_accepted, run, run_ferrite, wait_until,
};

use super::by_join::{
    etcdctl, leave, machines, members_until, new_url, order, says, start, start_at,
    steady_machines, three_voters, vote, wipe,
};
use super::by_join_after_recovery::recover;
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

fn trust(cluster: &Cluster, at: usize, believed: usize, timeout: &str) -> Outcome {
    let directory = cluster.member(at).data_dir().to_str().expect("text");
    run_ferrite(
        "etcdutl",
        &[
            "trust",
            "--timeout",
            timeout,
            "--data-dir",
            directory,
            cluster.member(believed).peer_url(),
        ],
    )
}

pub(super) fn trusts(cluster: &Cluster, at: usize, believed: usize) {
    let outcome = trust(cluster, at, believed, "25s");
    assert_eq!(outcome.code(), Some(0), "{}", outcome.stderr);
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
async fn production_ignores_a_drill_that_has_applied_more_and_has_removed_a_member() {
    let _shared = beside_others().await;
    let cluster = three_voters(steady_machines(7)).await;
    let ids = vote(&cluster, &[0, 1, 2]).await;
    copy_voters(&cluster);
    start(&cluster, &[3, 4, 5], &[]);
    assert_eq!(vote(&cluster, &[3, 4, 5]).await, ids);
    for _ in 0..50 {
        put_until_accepted(&cluster.client(4), "drill").await;
    }
    leave(&cluster, 3).await;
    kill(&cluster, &[3]);
    // Alone, a member has only the copies to believe.
    start(&cluster, &[0], &[]);
    says(&cluster, 0, "belongs to its cluster or to a copy").await;
    start(&cluster, &[1, 2], &[]);
    put_until_accepted(&cluster.client(0), "production").await;
    says(&cluster, 1, "a second cluster with the ID of this one").await;
    assert_ne!(trust(&cluster, 1, 4, "1s").code(), Some(0));
    serve(&cluster, &[0, 1, 2], "production", "drill").await;
    serve(&cluster, &[4, 5], "drill", "production").await;
    start(&cluster, &[6], &[]);
    says(&cluster, 6, "two clusters with one ID").await;
    assert_eq!(vote(&cluster, &[0, 1, 2]).await, ids);
}

#[tokio::test]
async fn a_voter_that_copies_have_captured_cannot_harm_the_majority() {
    let _shared = beside_others().await;
    let cluster = three_voters(machines(6)).await;
    copy_voters(&cluster);
    start(&cluster, &[2, 3, 4], &[]);
    put_until_accepted(&cluster.client(2), "drill").await;
    kill(&cluster, &[3, 4]);
    start(&cluster, &[0, 1], &[]);
    for _ in 0..50 {
        put_until_accepted(&cluster.client(0), "production").await;
    }
    says(&cluster, 2, "etcdutl trust").await;
    trusts(&cluster, 2, 0);
    serve(&cluster, &[0, 1, 2], "production", "drill").await;
}

#[tokio::test]
async fn clones_take_no_place_in_a_restart_and_one_replaces_its_dead_original() {
    let _shared = beside_others().await;
    let cluster = three_voters(steady_machines(6)).await;
    let ids = vote(&cluster, &[0, 1, 2]).await;
    copy_voters(&cluster);
    start(&cluster, &[0, 1, 2], &[]);
    cluster.wait_healthy().await;
    start(&cluster, &[3, 4, 5], &[]);
    for at in 3..6 {
        says(&cluster, at, "another process runs there").await;
    }
    for at in 0..3 {
        kill(&cluster, &[at]);
        says(&cluster, at + 3, "it is a copy").await;
        put_until_accepted(&cluster.client((at + 1) % 3), "key").await;
        start(&cluster, &[at], &[]);
        put_until_accepted(&cluster.client(at), "key").await;
    }
    // The clones remember what they are, so they form no cluster.
    kill(&cluster, &[0, 1, 2, 3, 4, 5]);
    start(&cluster, &[3, 4, 5], &[]);
    says(&cluster, 3, "no leader for").await;
    start(&cluster, &[1, 2], &[]);
    assert_eq!(vote(&cluster, &[1, 2, 3]).await, ids);
}

#[tokio::test]
async fn copies_with_another_token_form_a_cluster_of_their_own() {
    let _shared = beside_others().await;
    let cluster = three_voters(machines(7)).await;
    copy_voters(&cluster);
    start(&cluster, &[1, 2], &[]);
    order(&cluster, 1, "cluster resize 5").await;
    let staging = ["--initial-cluster-token=staging"];
    for at in [3, 6] {
        start(&cluster, &[at], &staging);
        says(&cluster, at, "another --initial-cluster-token").await;
    }
    start(&cluster, &[4, 5], &staging);
    put_until_accepted(&cluster.client(3), "staging").await;
    says(&cluster, 6, "admits 3 voters").await;
    start(&cluster, &[0], &[]);
    serve(&cluster, &[0, 1, 2], "other", "staging").await;
    vote(&cluster, &[0, 1, 2]).await;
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
    start_at(&cluster, 3, cluster.member(0).peer_url(), &[]);
    put_until_accepted(&cluster.client(3), "rehearsal").await;
    for at in [1, 2] {
        start(&cluster, &[at], &[]);
        says(&cluster, at, "To keep this cluster instead").await;
    }
    assert!(
        trust(&cluster, 1, 0, "1s")
            .stderr
            .contains("has not accepted the command")
    );
    (1..3).for_each(|at| trusts(&cluster, at, at));
    kill(&cluster, &[1, 2]);
    start(&cluster, &[1, 2], &[]);
    serve(&cluster, &[1, 2], "other", "rehearsal").await;
}

#[tokio::test]
async fn a_directory_that_has_outlived_its_peers_waits_for_a_command() {
    let _shared = beside_others().await;
    let cluster = three_voters(machines(5)).await;
    for (dead, spare, voters) in [(0, 3, [2, 1, 3]), (1, 4, [2, 3, 4])] {
        kill(&cluster, &[dead]);
        start(&cluster, &[spare], &[]);
        vote(&cluster, &voters).await;
    }
    start(&cluster, &[0], &[]);
    says(&cluster, 0, "etcdutl trust").await;
    assert!(
        !cluster
            .member(0)
            .data_dir()
            .join("member/log-fault")
            .exists()
    );
    trusts(&cluster, 0, 3);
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
async fn a_learner_does_not_follow_a_drill_with_another_token() {
    let _shared = beside_others().await;
    let cluster = machines(3).build();
    start(&cluster, &[0], &["--auto-init", "--cluster-size=1"]);
    order(&cluster, 0, "cluster resize 3").await;
    start(&cluster, &[1], &[]);
    says(&cluster, 1, "ready to serve").await;
    kill(&cluster, &[0]);
    copy(cluster.member(0).data_dir(), cluster.member(2).data_dir());
    start(&cluster, &[2], &["--initial-cluster-token=drill"]);
    put_until_accepted(&cluster.client(2), "drill").await;
    says(&cluster, 1, "a second cluster with the ID of this one").await;
    let read = etcdctl(&cluster, 1, "get --consistency=s drill").await;
    assert_eq!((read.code(), &*read.stdout), (Some(0), ""));
}

#[tokio::test]
async fn a_sole_voter_ignores_a_drill_that_was_moved_by_hand_and_has_removed_its_id() {
    let _shared = beside_others().await;
    let cluster = machines(3).build();
    start(&cluster, &[0], &["--auto-init", "--cluster-size=1"]);
    let id = vote(&cluster, &[0]).await.pop_first().expect("a voter");
    kill(&cluster, &[0]);
    copy(cluster.member(0).data_dir(), cluster.member(1).data_dir());
    cluster.member(1).start_as_with(Ferrite, &[]);
    order(
        &cluster,
        1,
        &format!(
            "member update {id:x} --peer-urls={}",
            cluster.member(1).peer_url()
        ),
    )
    .await;
    cluster.member(1).terminate().await;
    start(&cluster, &[1, 2], &["--cluster-size=2"]);
    vote(&cluster, &[1, 2]).await;
    leave(&cluster, 1).await;
    put_until_accepted(&cluster.client(2), "drill").await;
    cluster.member(0).start();
    says(&cluster, 0, "a second cluster with the ID of this one").await;
    serve(&cluster, &[0], "other", "drill").await;
}

#[tokio::test]
async fn a_sole_voter_ignores_its_clone_that_lists_it_beside_a_second_voter() {
    let _shared = beside_others().await;
    let cluster = machines(3).build();
    start(&cluster, &[0], &["--auto-init", "--cluster-size=1"]);
    vote(&cluster, &[0]).await;
    kill(&cluster, &[0]);
    copy(cluster.member(0).data_dir(), cluster.member(1).data_dir());
    cluster.member(1).start_as_with(Ferrite, &[]);
    put_until_accepted(&cluster.client(1), "drill").await;
    let addition = format!("member add m2 --peer-urls={}", cluster.member(2).peer_url());
    order(&cluster, 1, &addition).await;
    cluster.member(1).terminate().await;
    start(&cluster, &[1], &[]);
    says(&cluster, 1, "and is listed at").await;
    cluster.member(0).start();
    serve(&cluster, &[0], "other", "drill").await;
}

#[tokio::test]
async fn a_sole_voter_moves_to_the_address_at_which_its_drill_has_grown() {
    let _shared = beside_others().await;
    let cluster = machines(4).build();
    start(&cluster, &[0], &["--auto-init", "--cluster-size=1"]);
    put_until_accepted(&cluster.client(0), "production").await;
    kill(&cluster, &[0]);
    copy(cluster.member(0).data_dir(), cluster.member(1).data_dir());
    start(&cluster, &[1, 2, 3], &[]);
    vote(&cluster, &[2, 1, 3]).await;
    put_until_accepted(&cluster.client(3), "drill").await;
    // Only from then on do the new voters know of the drill's move.
    super::by_join::know_joiners(&cluster, &[2, 3], 2).await;
    kill(&cluster, &[1]);
    let url = cluster.member(1).peer_url();
    start_at(&cluster, 0, url, &[]);
    members_until(&cluster, 0, |all| {
        all.len() == 1 && all[0].peer_urls == [url]
    })
    .await;
    serve(&cluster, &[0], "production", "drill").await;
}

#[tokio::test]
async fn a_voter_that_moves_first_to_an_address_of_a_running_drill_waits_for_its_own_peers() {
    let _shared = beside_others().await;
    let cluster = three_voters(machines(6)).await;
    let urls = [3, 4, 5].map(|at| cluster.member(at).peer_url());
    copy_voters(&cluster);
    start(&cluster, &[0, 1, 2], &[]);
    put_until_accepted(&cluster.client(0), "production").await;
    kill(&cluster, &[0, 1, 2]);
    start(&cluster, &[3, 4, 5], &[]);
    // The drill serves before it has recorded the end of its move.
    for at in [4, 5] {
        put_until_accepted(&cluster.client(at), "drill").await;
    }
    kill(&cluster, &[3]);
    start_at(&cluster, 0, urls[0], &[]);
    says(&cluster, 0, "no leader for").await;
    kill(&cluster, &[4, 5]);
    (1..3).for_each(|at| start_at(&cluster, at, urls[at], &[]));
    serve(&cluster, &[0, 1, 2], "production", "drill").await;
}

#[tokio::test]
async fn a_member_of_a_drill_does_not_replace_a_voter_of_a_cluster_that_has_moved_beside_it() {
    let _shared = beside_others().await;
    let cluster = three_voters(machines(7)).await;
    copy_voters(&cluster);
    start(&cluster, &[3, 4, 5], &[]);
    let urls = [3, 4, 5].map(|at| cluster.member(at).peer_url());
    members_until(&cluster, 5, |all| {
        all.iter().all(|it| urls.contains(&&*it.peer_urls[0]))
    })
    .await;
    put_until_accepted(&cluster.client(5), "drill").await;
    start(&cluster, &[0, 1, 2], &[]);
    for _ in 0..50 {
        put_until_accepted(&cluster.client(0), "production").await;
    }
    kill(&cluster, &[3, 4]);
    for (at, url) in urls[..2].iter().enumerate() {
        kill(&cluster, &[at]);
        start_at(&cluster, at, url, &[]);
        put_until_accepted(&cluster.client(at), "moved").await;
    }
    says(&cluster, 5, "another process runs there").await;
    kill(&cluster, &[2]);
    start(&cluster, &[6], &[]);
    vote(&cluster, &[0, 1, 6]).await;
    serve(&cluster, &[0, 1, 6], "production", "drill").await;
}

#[tokio::test]
async fn a_disk_of_a_rehearsed_migration_does_not_replace_a_voter_after_the_real_one() {
    let _shared = beside_others().await;
    let cluster = three_voters(machines(7)).await;
    let urls = [3, 4, 5].map(|at| cluster.member(at).peer_url());
    copy_voters(&cluster);
    start(&cluster, &[3, 4, 5], &[]);
    members_until(&cluster, 5, |all| {
        all.iter().all(|it| urls.contains(&&*it.peer_urls[0]))
    })
    .await;
    put_until_accepted(&cluster.client(5), "drill").await;
    wait_until("the drill has completed its move", async || {
        let record = std::fs::read_to_string(cluster.member(5).data_dir().join("member/orders"));
        record.is_ok_and(|it| it.contains(r#""agreed":{}"#))
    })
    .await;
    kill(&cluster, &[3, 4, 5]);
    (0..3).for_each(|at| start_at(&cluster, at, urls[at], &[]));
    members_until(&cluster, 0, |all| {
        all.iter().all(|it| urls.contains(&&*it.peer_urls[0]))
    })
    .await;
    for _ in 0..50 {
        put_until_accepted(&cluster.client(0), "production").await;
    }
    kill(&cluster, &[2]);
    start_at(&cluster, 5, &new_url(), &[]);
    says(&cluster, 5, "as in a drill").await;
    start(&cluster, &[6], &[]);
    vote(&cluster, &[0, 1, 6]).await;
    serve(&cluster, &[0, 1, 6], "production", "drill").await;
}

#[tokio::test]
async fn a_leader_that_has_lost_its_record_of_moves_takes_a_mover() {
    let _shared = beside_others().await;
    let cluster = three_voters(machines(6)).await;
    copy_voters(&cluster);
    start(&cluster, &[3, 4, 5], &[]);
    let urls = [3, 4, 5].map(|at| cluster.member(at).peer_url());
    members_until(&cluster, 5, |all| {
        all.iter().all(|it| urls.contains(&&*it.peer_urls[0]))
    })
    .await;
    let ids = vote(&cluster, &[3, 4, 5]).await;
    kill(&cluster, &[3, 4, 5]);
    std::fs::remove_file(cluster.member(3).data_dir().join("member/orders")).expect("a file");
    start(&cluster, &[3, 4], &[]);
    put_until_accepted(&cluster.client(3), "before").await;
    cluster.move_leader(3).await;
    start_at(&cluster, 5, &new_url(), &[]);
    put_until_accepted(&cluster.client(5), "moved").await;
    assert_eq!(vote(&cluster, &[3, 4, 5]).await, ids);
}

#[tokio::test]
async fn a_copy_with_another_token_that_advertises_a_listed_url_gets_no_connection() {
    let _shared = beside_others().await;
    let cluster = three_voters(machines(6)).await;
    copy_voters(&cluster);
    start(&cluster, &[0, 1], &[]);
    put_until_accepted(&cluster.client(0), "production").await;
    let flag = |token| format!("--initial-cluster-token={token}");
    // The default counts as no token.
    for token in ["other", "etcd-cluster"] {
        start(
            &cluster,
            &[5],
            &[
                &flag(token),
                "--initial-advertise-peer-urls",
                cluster.member(2).peer_url(),
            ],
        );
        says(&cluster, 5, "no leader for").await;
        assert_ne!(
            etcdctl(&cluster, 5, "--command-timeout=1s put drill v")
                .await
                .code(),
            Some(0)
        );
        kill(&cluster, &[5]);
    }
    // The member itself may change its token.
    start(&cluster, &[2], &[&flag("other")]);
    serve(&cluster, &[0, 1, 2], "production", "drill").await;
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
async fn a_sole_voter_ignores_a_forced_drill_that_lists_it_among_three_voters() {
    sole_voter_ignores_forced_drill("--initial-cluster-token=drill").await;
}

#[tokio::test]
async fn a_sole_voter_ignores_a_forced_drill_with_its_own_token() {
    sole_voter_ignores_forced_drill("--initial-cluster-token=testkit").await;
}

async fn sole_voter_ignores_forced_drill(token: &str) {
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
        &[token, "--force-new-cluster"],
    );
    start(&cluster, &[2, 3], &[token]);
    vote(&cluster, &[2, 1, 3]).await;
    vote(&cluster, &[3, 1, 2]).await;
    kill(&cluster, &[1]);
    put_until_accepted(&cluster.client(2), "drill").await;
    cluster.member(0).start();
    says(&cluster, 0, "another cluster or origin").await;
    serve(&cluster, &[0], "production", "drill").await;
}
