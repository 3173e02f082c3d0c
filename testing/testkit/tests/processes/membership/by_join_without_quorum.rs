//! `etcdutl recover` beside running processes with `--join` makes a new cluster of the newest log.

use std::time::Duration;

use ferrite_testkit::ServerKind::{Ferrite, Witness};
use ferrite_testkit::{
    CertParams, Cluster, DirSnapshot, Pki, WAIT_TIMEOUT, calls, pb, put_until_accepted, wait_until,
};
use serde_json::Value;

use super::by_join::{
    etcdutl, header, machines, members_until, new_url, says, start, start_at, survey,
    takes_no_write, three_voters, utl_is_refused, utl_succeeds, vote, wipe,
};
use super::by_join_after_recovery::{recover, recover_for};
use super::by_join_at_new_addresses::UNLISTED;
use super::by_join_beside_copies::{copy_voters, kill, serve};
use crate::beside_others;

const PROMISED: &str = "has left its cluster for etcdutl recover";

/// Starts three stopped machines at new peer URLs, which their `--join` lists. Returns these URLs.
fn start_elsewhere(cluster: &Cluster, indexes: [usize; 3], more: &[&str]) -> [String; 3] {
    let scheme = cluster.member(0).peer_url().split(':').next();
    let urls = indexes.map(|_| new_url().replace("http", scheme.expect("a scheme")));
    for (at, url) in indexes.into_iter().zip(&urls) {
        let flags = [
            "--join",
            &urls.join(","),
            "--listen-peer-urls",
            url,
            "--initial-advertise-peer-urls",
            url,
        ];
        let member = cluster.member(at);
        member.start_as_with(member.kind(), &[&flags, more].concat());
    }
    urls
}

/// Stops three voters, of which the first one lacks the key `last`.
async fn stop_with_the_first_behind(cluster: &Cluster) {
    kill(cluster, &[0]);
    put_until_accepted(&cluster.client(1), "last").await;
    kill(cluster, &[1, 2]);
}

#[tokio::test]
async fn one_command_at_any_machine_recovers_a_cluster_whose_addresses_have_all_changed() {
    let _shared = beside_others().await;
    let cluster = three_voters(machines(3)).await;
    let old_id = header(&cluster, 0).await.cluster_id;
    stop_with_the_first_behind(&cluster).await;
    let urls = start_elsewhere(&cluster, [0, 1, 2], &[]);
    for at in 0..3 {
        says(&cluster, at, UNLISTED).await;
    }

    let files = || [0, 1, 2].map(|at| DirSnapshot::of(cluster.member(at).data_dir()));
    let (before, report) = (files(), survey(&cluster, 0, 3).await);
    assert!(
        report["loss"].is_null() && report["clusterId"].is_null(),
        "{report}"
    );
    assert!(
        urls[1..].iter().any(|url| report["best"][0] == *url),
        "{report}"
    );
    let shown = utl_succeeds(&cluster, 0, "recover --dry-run").await;
    assert!(urls.iter().all(|url| shown.contains(url)), "{shown}");
    assert!(shown.contains("No acknowledged write is lost"), "{shown}");
    assert_eq!(files(), before);

    let printed = utl_succeeds(&cluster, 0, "recover -w json").await;
    let outcome: Value = serde_json::from_str(&printed).expect("JSON");
    assert_eq!(outcome["best"], report["best"]);
    vote(&cluster, &[0, 1, 2]).await;
    serve(&cluster, &[0, 1, 2], "last", "never").await;
    let new_id = header(&cluster, 0).await.cluster_id;
    assert_ne!(new_id, old_id);
    assert_eq!(outcome["clusterId"], format!("{new_id:x}"));
    utl_is_refused(&cluster, 0, "recover --dry-run", "has a leader").await;

    // The promises have ended with the recovery.
    kill(&cluster, &[0, 1, 2]);
    cluster.start_all().await;
    assert_eq!(header(&cluster, 0).await.cluster_id, new_id);
}

#[tokio::test]
async fn a_recovery_works_with_peer_certificates_and_separate_log_directories() {
    let _shared = beside_others().await;
    let directory = tempfile::tempdir().expect("a directory");
    let pki = Pki::new(directory.path(), "ca");
    let files = pki.issue("peer", &CertParams::hosts(&["127.0.0.1"]));
    // On a busy machine, handshakes can delay a learner for many short election timeouts.
    let machines = Cluster::builder().members(3);
    let mut builder = machines.encrypted_peers().extra_args(&[
        "--peer-cert-file",
        &files.cert,
        "--peer-key-file",
        &files.key,
        "--peer-trusted-ca-file",
        &pki.ca(),
        "--peer-client-cert-auth",
    ]);
    for at in 0..3 {
        let flag = format!("--wal-dir={}/wal{at}", directory.path().display());
        builder = builder.extra_args_at(at, &[&flag]);
    }
    let cluster = three_voters(builder).await;
    stop_with_the_first_behind(&cluster).await;
    start_elsewhere(&cluster, [0, 1, 2], &[]);
    survey(&cluster, 0, 3).await;
    // Each process knows its own --wal-dir.
    utl_succeeds(&cluster, 0, "recover").await;
    vote(&cluster, &[0, 1, 2]).await;
    serve(&cluster, &[0, 1, 2], "last", "never").await;
}

#[tokio::test]
async fn a_minority_is_recovered_only_if_the_operator_accepts_the_loss() {
    let _shared = beside_others().await;
    let cluster = three_voters(machines(3)).await;
    let old_id = header(&cluster, 0).await.cluster_id;
    kill(&cluster, &[1, 2]);
    says(&cluster, 0, "run etcdutl recover on one machine").await;
    let report = survey(&cluster, 0, 1).await;
    assert_eq!(report["loss"], "only 1 of the 3 voters take part");
    utl_is_refused(&cluster, 0, "recover", "add --yes").await;

    // The refused command has left the member in its cluster.
    cluster.member(1).start();
    put_until_accepted(&cluster.client(0), "before").await;
    assert_eq!(header(&cluster, 0).await.cluster_id, old_id);

    (1..3).for_each(|at| wipe(&cluster, at));
    cluster.member(1).start();
    survey(&cluster, 0, 1).await;
    let printed = utl_succeeds(&cluster, 0, "recover --yes").await;
    assert!(
        printed.contains("Acknowledged writes can be lost"),
        "{printed}"
    );
    cluster.member(2).start();
    vote(&cluster, &[0, 1, 2]).await;
    serve(&cluster, &[0, 1, 2], "before", "never").await;
    assert_ne!(header(&cluster, 2).await.cluster_id, old_id);
}

#[tokio::test]
async fn the_result_of_a_recovery_can_be_recovered_again() {
    let _shared = beside_others().await;
    let cluster = machines(2).extra_args(&["--cluster-size=2"]).build();
    start(&cluster, &[0, 1], &["--auto-init"]);
    put_until_accepted(&cluster.client(0), "before").await;
    kill(&cluster, &[0]);
    wipe(&cluster, 1);
    // This result never has a leader, because it lists the old address.
    recover(&cluster, 0);
    let url = new_url();
    start_at(&cluster, 0, &url, &[]);
    survey(&cluster, 0, 1).await;
    utl_succeeds(&cluster, 0, "recover").await;

    // The same process is the only participant of the next recovery too.
    start(&cluster, &[1], &["--join", &url]);
    vote(&cluster, &[1, 0]).await;
    let second_id = header(&cluster, 0).await.cluster_id;
    kill(&cluster, &[1]);
    survey(&cluster, 0, 1).await;
    utl_succeeds(&cluster, 0, "recover --yes").await;
    serve(&cluster, &[0], "before", "never").await;
    assert_ne!(header(&cluster, 0).await.cluster_id, second_id);
}

#[tokio::test]
async fn a_drill_beside_production_needs_its_own_token_and_leaves_production_alone() {
    let _shared = beside_others().await;
    let cluster = three_voters(machines(6)).await;
    let ids = vote(&cluster, &[0, 1, 2]).await;
    put_until_accepted(&cluster.client(0), "copied").await;
    copy_voters(&cluster);
    start(&cluster, &[0, 1, 2], &[]);
    put_until_accepted(&cluster.client(0), "production").await;
    utl_is_refused(&cluster, 0, "recover --dry-run", "has a leader").await;

    start_elsewhere(&cluster, [3, 4, 5], &[]);
    says(&cluster, 3, "admits 3 voters").await;
    utl_is_refused(
        &cluster,
        3,
        "recover --dry-run",
        "another --initial-cluster-token",
    )
    .await;
    kill(&cluster, &[3, 4, 5]);

    start_elsewhere(&cluster, [3, 4, 5], &["--initial-cluster-token=drill"]);
    survey(&cluster, 3, 3).await;
    // The copies have seen production, and know that they are outdated.
    utl_succeeds(&cluster, 3, "recover --yes").await;
    vote(&cluster, &[3, 4, 5]).await;
    put_until_accepted(&cluster.client(3), "drill").await;
    serve(&cluster, &[3, 4, 5], "copied", "production").await;

    // Production also starts beside the drill.
    kill(&cluster, &[0, 1, 2]);
    start(&cluster, &[0, 1, 2], &[]);
    serve(&cluster, &[0, 1, 2], "production", "drill").await;
    assert_eq!(vote(&cluster, &[0, 1, 2]).await, ids);
}

#[tokio::test]
async fn a_recovery_is_refused_beside_a_member_without_the_flag() {
    let _shared = beside_others().await;
    let cluster = machines(4).start().await;
    cluster.wait_healthy().await;
    kill(&cluster, &[0, 2, 3]);
    start(&cluster, &[0], &[]);
    says(&cluster, 0, "no leader for").await;
    utl_is_refused(&cluster, 0, "recover --dry-run", "cannot take part").await;
    utl_is_refused(&cluster, 1, "recover --yes", "Stop all members").await;
}

/// Begins a recovery at new addresses. The third machine cannot sync its promise, and is killed. Returns the addresses.
async fn interrupted_recovery() -> (Cluster, [String; 3]) {
    let cluster = three_voters(machines(3).sync_time(Duration::ZERO)).await;
    stop_with_the_first_behind(&cluster).await;
    let urls = start_elsewhere(&cluster, [0, 1, 2], &[]);
    survey(&cluster, 0, 3).await;
    cluster.member(2).set_sync_time(4 * WAIT_TIMEOUT);
    let missing = format!("{} has not joined the recovery", urls[2]);
    wait_until("two have promised", async || {
        let outcome = etcdutl(&cluster, 0, "recover --timeout=3s").await;
        assert_ne!(outcome.code(), Some(0), "{}", outcome.text());
        outcome.stderr.contains(&missing) && cluster.member(1).log_contains(PROMISED)
    })
    .await;
    kill(&cluster, &[2]);
    cluster.member(2).set_sync_time(Duration::ZERO);
    (cluster, urls)
}

#[tokio::test]
async fn a_repeated_command_continues_a_recovery_whose_participants_were_killed() {
    let _shared = beside_others().await;
    let (cluster, _) = interrupted_recovery().await;
    kill(&cluster, &[0, 1]);
    cluster.members().iter().for_each(|it| it.start());
    says(&cluster, 0, PROMISED).await;
    survey(&cluster, 1, 3).await;
    takes_no_write(&cluster, 1).await;
    utl_succeeds(&cluster, 1, "recover").await;
    vote(&cluster, &[0, 1, 2]).await;
    serve(&cluster, &[0, 1, 2], "last", "never").await;
}

#[tokio::test]
async fn a_recovery_whose_participant_never_returns_ends_on_a_stopped_member() {
    let _shared = beside_others().await;
    let (cluster, urls) = interrupted_recovery().await;
    // A promise also holds at the listed addresses, where these two would be a quorum.
    kill(&cluster, &[0, 1]);
    let listed = |at: usize| {
        let url = cluster.member(at).peer_url();
        ["listen", "initial-advertise"].map(|flag| format!("--{flag}-peer-urls={url}"))
    };
    for at in [0, 1] {
        cluster.member(at).start_once_with(&listed(at));
        says(&cluster, at, PROMISED).await;
    }
    takes_no_write(&cluster, 1).await;

    kill(&cluster, &[0, 1]);
    cluster.member(0).start();
    recover_for(&cluster, 1, &urls[1]);
    cluster.member(1).start();
    says(&cluster, 0, "ready to serve client requests").await;
    wipe(&cluster, 2);
    cluster.member(2).start();
    vote(&cluster, &[0, 1, 2]).await;
    serve(&cluster, &[0, 1, 2], "last", "never").await;
}

/// Waits until two members with data and the witness vote.
async fn vote_with_witness(cluster: &Cluster) {
    let votes = |it: &pb::Member| !it.is_learner && !it.name.is_empty();
    members_until(cluster, 1, |all| all.len() == 3 && all.iter().all(votes)).await;
}

async fn two_sites() -> Cluster {
    let cluster = machines(3).kinds(&[Ferrite, Ferrite, Witness]).build();
    let urls = Vec::from_iter(cluster.members().iter().map(|it| it.peer_url()));
    for member in cluster.members() {
        member.start_as_with(member.kind(), &["--join", &urls.join(","), "--auto-init"]);
    }
    vote_with_witness(&cluster).await;
    // The list names a founder before it runs.
    says(&cluster, 2, "the witness follows a leader").await;
    cluster.wait_healthy().await;
    cluster
}

#[tokio::test]
async fn a_witness_takes_the_command_and_follows_the_new_cluster() {
    let _shared = beside_others().await;
    let cluster = two_sites().await;
    stop_with_the_first_behind(&cluster).await;
    let urls = start_elsewhere(&cluster, [0, 1, 2], &[]);
    assert_eq!(survey(&cluster, 2, 3).await["best"][0], urls[1]);
    let printed = utl_succeeds(&cluster, 2, "recover").await;
    assert!(printed.contains("m2 (witness)"), "{printed}");
    vote_with_witness(&cluster).await;
    serve(&cluster, &[0, 1], "last", "never").await;
}

#[tokio::test]
async fn a_witness_that_is_ahead_makes_the_command_ask() {
    let _shared = beside_others().await;
    let cluster = two_sites().await;
    kill(&cluster, &[1]);
    put_until_accepted(&cluster.client(0), "lost").await;
    wipe(&cluster, 0);
    cluster.member(1).start();
    survey(&cluster, 1, 2).await;
    utl_is_refused(&cluster, 1, "recover", "the witness m2 has a newer log").await;
    utl_succeeds(&cluster, 1, "recover --yes").await;
    cluster.member(0).start();
    vote_with_witness(&cluster).await;
    put_until_accepted(&cluster.client(0), "after").await;
    assert_eq!(calls::get(&cluster.client(0), "lost").await, None);
}

#[tokio::test]
async fn a_copy_that_has_seen_its_member_does_not_count_for_the_majority() {
    let _shared = beside_others().await;
    let cluster = three_voters(machines(6)).await;
    copy_voters(&cluster);
    start(&cluster, &[0, 1, 2], &[]);
    vote(&cluster, &[0, 1, 2]).await;
    start(&cluster, &[4], &[]);
    says(&cluster, 4, "admits 3 voters").await;
    stop_with_the_first_behind(&cluster).await;
    kill(&cluster, &[4]);

    start(&cluster, &[0, 4], &[]);
    let report = survey(&cluster, 0, 2).await;
    assert_eq!(report["loss"], "only 1 of the 3 voters take part");
    utl_is_refused(&cluster, 0, "recover", "add --yes").await;
}

#[tokio::test]
async fn force_new_cluster_is_refused_at_an_unlisted_address() {
    let _shared = beside_others().await;
    let cluster = three_voters(machines(3)).await;
    cluster.member(0).terminate().await;
    kill(&cluster, &[1, 2]);
    let member = cluster.member(0);
    let before = DirSnapshot::of(member.data_dir());
    start_at(&cluster, 0, &new_url(), &["--force-new-cluster"]);
    assert_eq!(member.exit(WAIT_TIMEOUT).await.code(), Some(1));
    assert!(member.log_contains("runs at an unlisted address or is promised"));
    assert_eq!(DirSnapshot::of(member.data_dir()), before);
}
