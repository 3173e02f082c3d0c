//! Restores and second bootstraps, which repeat the IDs of a cluster with other data.

use std::path::{Path, PathBuf};

use ferrite_testkit::ServerKind::{self, Etcd, Etcd35, Etcd36, Ferrite, Witness};
use ferrite_testkit::{
    Builder, Cluster, Member, Outcome, WAIT_TIMEOUT, calls, pb, put_until_accepted, requests,
    wait_until,
};

use super::founders::trust;
use super::mistakes::{add_voter, mount, unmount};
use super::rejoin::{filled_cluster, id_of, votes_again, wipe};
use super::{etcdutl, fill, serves_all};
use crate::maintenance::slow_disks::save_snapshot;
use crate::membership::by_join::new_url;
use crate::support::wire;
use crate::{beside_others, get, put};

pub(super) const ANOTHER_HISTORY: &str = "the same cluster ID and another origin";

pub(super) async fn snapshot_of(cluster: &Cluster) -> PathBuf {
    let path = cluster.scratch().join("snapshot.db");
    std::fs::write(&path, save_snapshot(&cluster.client(0)).await).expect("a file");
    path
}

/// Restores a stopped member with its own flags, and so with the old token unless `more` names another.
pub(super) fn restore(member: &Member, snapshot: &Path, more: &[&str]) {
    let outcome = try_restore(member, snapshot, more);
    assert_eq!(outcome.code(), Some(0), "{}", outcome.text());
}

pub(super) fn try_restore(member: &Member, snapshot: &Path, more: &[&str]) -> Outcome {
    let own = restore_arguments(member);
    let arguments = own.iter().map(String::as_str).chain(more.iter().copied());
    etcdutl(&Vec::from_iter(arguments), snapshot)
}

/// The arguments with which `etcdutl` restores a member, without the snapshot.
pub(super) fn restore_arguments(member: &Member) -> Vec<String> {
    let flags = [
        "--name",
        "--data-dir",
        "--initial-advertise",
        "--initial-cluster=",
        "--initial-cluster-token",
    ];
    let command = member.command(Ferrite).into_iter();
    let own = command.filter(|it| flags.iter().any(|flag| it.starts_with(flag)));
    let words = ["snapshot", "restore", "--skip-hash-check"].map(str::to_owned);
    words.into_iter().chain(own).collect()
}

/// Waits until a member that serves no client names this reason in its log and in `/readyz`.
pub(super) async fn waits_for(member: &Member, reason: &str) {
    member.await_log(reason).await;
    let ready = wire::get(member.endpoint(), "/readyz").await;
    assert!(
        ready.status.contains("503") && ready.body.contains(reason),
        "{}",
        ready.body
    );
}

pub(super) async fn late_volumes_stay_apart(cluster: &Cluster) {
    put(&cluster.client(0), "history", "a").await;
    cluster.members().iter().for_each(unmount);
    cluster.start_all().await;
    put(&cluster.client(0), "history", "b").await;
    mount(cluster.member(0));
    waits_for(cluster.member(0), ANOTHER_HISTORY).await;
    cluster.member(1).await_log(ANOTHER_HISTORY).await;
    assert_eq!(
        get(&cluster.client(1), "history").await.as_deref(),
        Some("b")
    );
    cluster.members()[1..].iter().for_each(mount);
    for member in cluster.members() {
        member.ready(WAIT_TIMEOUT).await;
        assert_eq!(
            get(&cluster.client(member.index()), "history")
                .await
                .as_deref(),
            Some("a")
        );
    }
}

#[tokio::test]
async fn a_volume_that_returns_after_a_second_bootstrap_waits_for_the_other_volumes() {
    let _shared = beside_others().await;
    late_volumes_stay_apart(&filled_cluster(Cluster::builder().members(3)).await).await;
}

#[tokio::test]
#[ignore = "needs failpoints"]
async fn the_directory_of_an_interrupted_second_bootstrap_elects_no_old_member() {
    let _shared = beside_others().await;
    // A repeated URL must not make the final publication look like a provisional one.
    let repeated = ["--advertise-client-urls=http://127.0.0.1:1,http://127.0.0.1:1"];
    let cluster = Cluster::builder()
        .members(3)
        .extra_args_at(0, &repeated)
        .start()
        .await;
    put(&cluster.client(2), "key", "old").await;
    // The member 2 stores that the others have published themselves.
    cluster.member(2).terminate().await;
    put_until_accepted(&cluster.client(0), "missed").await;
    let founders = &cluster.members()[..2];
    founders.iter().for_each(unmount);
    for member in founders {
        member.start_once_in(
            &[("GOFAIL_FAILPOINTS", "beforeApplyOneEntryNormal=panic")],
            &[],
        );
    }
    wait_until("the first entry of a leader is committed", async || {
        founders.iter().any(|it| it.exited().is_some())
    })
    .await;
    founders.iter().for_each(Member::kill9);
    cluster.member(0).start();
    cluster.member(2).start();
    waits_for(cluster.member(0), ANOTHER_HISTORY).await;
    founders.iter().for_each(mount);
    cluster.member(2).ready(WAIT_TIMEOUT).await;
    assert!(get(&cluster.client(2), "missed").await.is_some());
}

#[tokio::test]
async fn all_members_are_restored_one_by_one_with_the_old_token() {
    let _shared = beside_others().await;
    let builder = Cluster::builder()
        .members(3)
        .extra_args_at(0, &["--auto-rejoin"]);
    let cluster = builder.start().await;
    fill(&cluster.client(0)).await;
    let snapshot = snapshot_of(&cluster).await;
    // The second round begins with a member without the flag, and replaces a restore of the same snapshot.
    for order in [[0, 1, 2], [2, 1, 0]] {
        put(&cluster.client(0), "later", "1").await;
        cluster.wait_healthy().await;
        for member in order.map(|index| cluster.member(index)) {
            wipe(member);
            restore(member, &snapshot, &[]);
            member.start();
            match member.index() == order[0] {
                true => waits_for(member, ANOTHER_HISTORY).await,
                false => member.ready(WAIT_TIMEOUT).await,
            }
        }
        for index in order {
            serves_all(&cluster, index).await;
            assert_eq!(get(&cluster.client(index), "later").await, None);
        }
    }
}

#[tokio::test]
async fn copies_that_advertise_the_urls_of_restored_members_do_not_keep_those_apart() {
    let _shared = beside_others().await;
    let cluster = Cluster::builder().members(3).start().await;
    fill(&cluster.client(0)).await;
    cluster.wait_healthy().await;
    let snapshot = snapshot_of(&cluster).await;
    cluster.members().iter().for_each(Member::kill9);
    let copy = |builder: Builder, it: &Member| {
        let url = ["--initial-advertise-peer-urls", it.peer_url()];
        builder
            .data_from(it.index(), it.data_dir())
            .extra_args_at(it.index(), &url)
    };
    let copies = cluster
        .members()
        .iter()
        .fold(Cluster::builder().members(3), copy)
        .build();
    copies.members().iter().for_each(Member::start);
    for _ in 0..4 {
        for member in cluster.members() {
            wipe(member);
            restore(member, &snapshot, &[]);
        }
        cluster.start_all().await;
        for index in 0..3 {
            serves_all(&cluster, index).await;
        }
    }
    cluster.member(0).await_log(ANOTHER_HISTORY).await;
}

#[tokio::test]
async fn all_members_are_restored_one_by_one_from_a_snapshot_without_keys() {
    let _shared = beside_others().await;
    let cluster = Cluster::builder().members(3).start().await;
    let snapshot = snapshot_of(&cluster).await;
    put(&cluster.client(0), "later", "1").await;
    for member in cluster.members() {
        wipe(member);
        restore(member, &snapshot, &["--bump-revision=0"]);
        member.start();
        match member.index() {
            0 => waits_for(member, ANOTHER_HISTORY).await,
            _ => member.ready(WAIT_TIMEOUT).await,
        }
    }
    cluster.member(0).ready(WAIT_TIMEOUT).await;
    assert_eq!(get(&cluster.client(0), "later").await, None);
}

async fn empty_members_wait_beside_one_restored(kind: ServerKind) {
    let _shared = beside_others().await;
    let builder = Cluster::builder().kinds(&[kind, Ferrite, Ferrite]);
    let cluster = builder
        .extra_args_of(Ferrite, &["--auto-rejoin"])
        .start()
        .await;
    fill(&cluster.client(0)).await;
    let snapshot = snapshot_of(&cluster).await;
    cluster.members().iter().for_each(wipe);
    restore(cluster.member(0), &snapshot, &[]);
    cluster.members().iter().for_each(Member::start);
    for member in &cluster.members()[1..] {
        waits_for(member, "was restored from a snapshot").await;
    }
    if kind == Ferrite {
        waits_for(cluster.member(0), "no quorum of restored members").await;
    }
    // A waiting member notices its restore, and a quorum of restored members takes the last one in.
    restore(cluster.member(1), &snapshot, &[]);
    for index in 0..3 {
        serves_all(&cluster, index).await;
    }
}

#[tokio::test]
async fn a_restored_member_does_not_count_as_empty() {
    empty_members_wait_beside_one_restored(Ferrite).await;
}

#[tokio::test]
#[ignore = "needs ETCD_ORACLE_DIR, ETCD_36_DIR, ETCD_35_DIR"]
async fn a_restored_member_of_etcd_does_not_count_as_empty() {
    for kind in [Etcd, Etcd36, Etcd35] {
        empty_members_wait_beside_one_restored(kind).await;
    }
}

#[tokio::test]
async fn only_the_token_in_the_flags_of_the_others_gets_a_new_id_after_a_restore() {
    let _shared = beside_others().await;
    let cluster = filled_cluster(Cluster::builder().members(3)).await;
    let snapshot = snapshot_of(&cluster).await;
    for member in cluster.members() {
        wipe(member);
        restore(member, &snapshot, &["--initial-cluster-token=restored"]);
    }
    cluster.start_all().await;
    let (member, lost) = (cluster.member(2), id_of(&cluster, 0, 2).await);
    wipe(member);
    member.start_once_with(&["--initial-cluster-token=staging".to_owned()]);
    waits_for(member, "another --initial-cluster-token").await;
    assert_eq!(id_of(&cluster, 0, 2).await, lost);
    member.kill9();
    member.start();
    votes_again(&cluster, 2, lost).await;
}

/// `m2` loses its disk, and bootstraps while no other member runs. `m1` lacks a write, and asks for its vote.
async fn bootstrap_under_a_used_id(candidate: ServerKind, voter: ServerKind) {
    let _shared = beside_others().await;
    let kinds = [Ferrite, candidate, voter];
    let cluster = Cluster::builder().kinds(&kinds).start().await;
    refuses_its_vote_after_a_bootstrap(&cluster).await;
}

async fn refuses_its_vote_after_a_bootstrap(cluster: &Cluster) {
    cluster.wait_healthy().await;
    let (candidate, voter) = (cluster.member(1), cluster.member(2));
    wait_until("the candidate knows that the voter has run", async || {
        let members = calls::members(&cluster.client(1)).await;
        (members.iter()).all(|it| !it.client_urls.is_empty() || it.name.ends_with("+witness"))
    })
    .await;
    candidate.terminate().await;
    put_until_accepted(&cluster.client(0), "only-on-the-others").await;
    cluster.member(0).kill9();
    wipe(voter);
    voter.start();
    voter.await_log("serving peer traffic").await;
    candidate.start();
    assert!(!voter.exit(WAIT_TIMEOUT).await.success());
    assert!(voter.log_contains("has bootstrapped again"));
    assert!(!candidate.log_contains("became leader"));
}

#[tokio::test]
async fn a_member_that_bootstraps_under_its_used_id_does_not_vote() {
    bootstrap_under_a_used_id(Ferrite, Ferrite).await;
}

#[tokio::test]
#[ignore = "needs ETCD_ORACLE_DIR, ETCD_35_DIR"]
async fn a_voter_that_bootstraps_under_its_used_id_does_not_vote_for_etcd() {
    bootstrap_under_a_used_id(Etcd, Witness).await;
    bootstrap_under_a_used_id(Etcd35, Ferrite).await;
}

#[tokio::test]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn a_voter_that_bootstraps_under_its_used_id_does_not_vote_for_etcd_that_was_added_later() {
    let _shared = beside_others().await;
    let cluster = Cluster::builder()
        .kinds(&[Ferrite, Etcd, Ferrite])
        .extra_args_at(1, &["--initial-cluster-state=existing"])
        .build();
    let founders = cluster.initial_cluster(&[0, 2]);
    for index in [0, 2] {
        cluster.member(index).start_as_with(Ferrite, &[&founders]);
    }
    put_until_accepted(&cluster.client(2), "before").await;
    add_voter(&cluster, cluster.member(1)).await;
    refuses_its_vote_after_a_bootstrap(&cluster).await;
}

#[tokio::test]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn a_voter_that_bootstraps_under_its_used_id_ends_if_only_a_learner_of_etcd_remembers_it() {
    let _shared = beside_others().await;
    let cluster = Cluster::builder()
        .kinds(&[Ferrite, Etcd, Ferrite])
        .extra_args_at(1, &["--initial-cluster-state=existing"])
        .build();
    let (learner, voter) = (cluster.member(1), cluster.member(2));
    let founders = cluster.initial_cluster(&[0, 2]);
    for index in [0, 2] {
        cluster.member(index).start_as_with(Ferrite, &[&founders]);
    }
    put_until_accepted(&cluster.client(2), "before").await;
    wait_until("the learner is added", async || {
        let request = requests::add_learner(learner.peer_url());
        let _refused = cluster.client(0).cluster().member_add(request).await;
        calls::members(&cluster.client(0)).await.len() == 3
    })
    .await;
    learner.start();
    learner.await_log("ready to serve client requests").await;
    // A write makes the learner's commit index durable.
    put(&cluster.client(0), "after", "1").await;
    learner.terminate().await;
    cluster.member(0).kill9();
    wipe(voter);
    voter.start();
    voter.await_log("serving peer traffic").await;
    // A learner never campaigns, so the voter gets no message from it.
    learner.start();
    assert!(!voter.exit(WAIT_TIMEOUT).await.success());
    assert!(voter.log_contains("has bootstrapped again"));
}

#[tokio::test]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn a_late_founder_follows_etcd_that_was_added_before_its_start() {
    let _shared = beside_others().await;
    let cluster = Cluster::builder()
        .kinds(&[Ferrite, Ferrite, Ferrite, Etcd])
        .extra_args(&["--strict-reconfig-check=false"])
        .extra_args_at(3, &["--initial-cluster-state=existing"])
        .build();
    let founders = cluster.initial_cluster(&[0, 1, 2]);
    let start_founder = |index| cluster.member(index).start_as_with(Ferrite, &[&founders]);
    [0, 1].into_iter().for_each(start_founder);
    put_until_accepted(&cluster.client(1), "before").await;
    add_voter(&cluster, cluster.member(3)).await;
    cluster.move_leader(3).await;
    start_founder(2);
    put_until_accepted(&cluster.client(2), "after").await;
}

#[tokio::test]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn a_member_that_bootstraps_under_its_used_id_does_not_follow_etcd() {
    let _shared = beside_others().await;
    let kinds = [Etcd, Etcd, Ferrite];
    let cluster = Cluster::builder().kinds(&kinds).start().await;
    cluster.wait_healthy().await;
    let (peers, voter) = (&cluster.members()[..2], cluster.member(2));
    put(&cluster.client(0), "after-the-publication", "1").await;
    for peer in peers {
        peer.terminate().await;
    }
    wipe(voter);
    voter.start();
    voter.await_log("serving peer traffic").await;
    // It sleeps through the election, so the first message that it handles is that of a leader.
    voter.pause();
    peers.iter().for_each(Member::start);
    put_until_accepted(&cluster.client(0), "without-its-vote").await;
    voter.resume();
    assert!(!voter.exit(WAIT_TIMEOUT).await.success());
    assert!(voter.log_contains("has bootstrapped again"));
}

#[tokio::test]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn a_late_founder_votes_for_etcd_at_a_new_peer_url() {
    let _shared = beside_others().await;
    let cluster = Cluster::builder().kinds(&[Ferrite, Etcd, Ferrite]).build();
    let founders = &cluster.members()[..2];
    founders.iter().for_each(Member::start);
    put_until_accepted(&cluster.client(1), "before").await;
    let url = new_url();
    let update = pb::MemberUpdateRequest {
        id: id_of(&cluster, 1, 1).await,
        peer_urls: vec![url.clone()],
    };
    let mut members = cluster.client(1).cluster();
    members.member_update(update).await.expect("a new URL");
    founders.iter().for_each(Member::kill9);
    let flags = ["listen-peer-urls", "initial-advertise-peer-urls"];
    (cluster.member(1)).start_once_with(&flags.map(|flag| format!("--{flag}={url}")));
    cluster.member(2).start();
    trust(cluster.member(2)).await;
    put_until_accepted(&cluster.client(1), "after").await;
}

#[tokio::test]
async fn a_first_member_that_lists_only_itself_is_warned_and_never_stays_alone() {
    let _shared = beside_others().await;
    let cluster = Cluster::builder()
        .members(3)
        .extra_args(&["--auto-rejoin"])
        .build();
    let (first, others) = (cluster.member(0), &cluster.members()[1..]);
    let alone = [format!("--initial-cluster=m0={}", first.peer_url())];
    first.start_once_with(&alone);
    first.ready(WAIT_TIMEOUT).await;
    fill(&cluster.client(0)).await;
    for member in others {
        add_voter(&cluster, member).await;
    }
    first
        .await_log("--initial-cluster lists only this member")
        .await;

    // Nothing tells it of the others until they return.
    let lost = id_of(&cluster, 0, 0).await;
    others.iter().for_each(Member::kill9);
    wipe(first);
    first.start_once_with(&alone);
    first.ready(WAIT_TIMEOUT).await;
    others.iter().for_each(Member::start);
    assert!(!first.exit(WAIT_TIMEOUT).await.success());
    assert!(first.log_contains("the cluster that it belongs to still runs"));

    wipe(first);
    first.start_once_with(&alone);
    votes_again(&cluster, 0, lost).await;
}

#[tokio::test]
async fn a_volume_that_is_mounted_under_a_running_member_stays_sound() {
    let _shared = beside_others().await;
    let cluster = Cluster::builder().members(3).start().await;
    fill(&cluster.client(0)).await;
    let (member, others) = (cluster.member(2), &cluster.members()[..2]);
    for others_are_empty in [false, true] {
        cluster.wait_healthy().await;
        others.iter().for_each(if others_are_empty {
            unmount
        } else {
            Member::kill9
        });
        unmount(member);
        member.start();
        member.await_log("serving peer traffic").await;
        let dir = member.data_dir();
        std::fs::rename(dir, dir.with_extension(others_are_empty.to_string()))
            .expect("a directory");
        std::fs::rename(dir.with_extension("volume"), dir).expect("a volume");
        if others_are_empty {
            others.iter().for_each(Member::start);
        }
        assert!(!member.exit(WAIT_TIMEOUT).await.success());
        assert!(others_are_empty || member.log_contains("another data directory is mounted"));
        cluster.members().iter().for_each(Member::kill9);
        others.iter().for_each(if others_are_empty {
            mount
        } else {
            Member::start
        });
        member.start();
        serves_all(&cluster, 2).await;
    }
}

#[tokio::test]
async fn a_restored_member_with_roles_and_no_key_does_not_count_as_empty() {
    let _shared = beside_others().await;
    let cluster = Cluster::builder()
        .members(2)
        .extra_args(&["--auto-rejoin"])
        .start()
        .await;
    let role = pb::AuthRoleAddRequest { name: "app".into() };
    cluster
        .client(0)
        .auth()
        .role_add(role)
        .await
        .expect("a role");
    let snapshot = snapshot_of(&cluster).await;
    cluster.members().iter().for_each(wipe);
    restore(cluster.member(0), &snapshot, &["--bump-revision=0"]);
    cluster.members().iter().for_each(Member::start);
    waits_for(cluster.member(1), "was restored from a snapshot").await;
}

#[tokio::test]
#[ignore = "long run, needs ETCD_ORACLE_DIR"]
async fn a_restore_that_has_met_a_leader_of_etcd_stays_usable() {
    let _shared = beside_others().await;
    let builder = Cluster::builder().kinds(&[Etcd; 3]);
    let cluster = builder.election_ms(crate::STABLE_ELECTION_MS).start().await;
    cluster.move_leader(0).await;
    fill(&cluster.client(2)).await;
    let (snapshot, first) = (snapshot_of(&cluster).await, cluster.member(2));
    wipe(first);
    restore(first, &snapshot, &[]);
    first.start_as_with(Ferrite, &["--auto-rejoin"]);
    assert!(!first.exit(WAIT_TIMEOUT).await.success());
    assert!(first.log_contains("a member of the old cluster still runs"));
    cluster.members()[..2].iter().for_each(wipe);
    restore(cluster.member(1), &snapshot, &[]);
    cluster.members()[1..]
        .iter()
        .for_each(|it| it.start_as(Ferrite));
    serves_all(&cluster, 2).await;
}

#[tokio::test]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn a_snapshot_that_etcd_takes_of_its_bootstrap_is_no_restore() {
    let _shared = beside_others().await;
    let cluster = Cluster::builder().members(3).build();
    let late = cluster.member(2);
    late.start_as_with(Etcd, &["--snapshot-count=2", "--pre-vote=false"]);
    late.await_log("saved snapshot").await;
    late.await_log("became candidate at term 3").await;
    late.kill9();
    cluster.members()[..2].iter().for_each(|it| it.start());
    put_until_accepted(&cluster.client(0), "key").await;
    late.start_as_with(Ferrite, &[]);
    late.ready(WAIT_TIMEOUT).await;
    assert!(get(&cluster.client(2), "key").await.is_some());
}

#[tokio::test]
async fn a_log_that_returns_without_its_database_waits_for_it() {
    let _shared = beside_others().await;
    let cluster = Cluster::builder().build();
    let (member, log) = (cluster.member(0), cluster.scratch().join("log"));
    let flag = [format!("--wal-dir={}", log.display())];
    let rename = |dir: &Path, from: &str, to: &str| {
        std::fs::rename(dir.with_extension(from), dir.with_extension(to)).expect("a directory");
    };
    for history in ["a", "b"] {
        member.start_once_with(&flag);
        member.ready(WAIT_TIMEOUT).await;
        put(&cluster.client(0), "history", history).await;
        member.terminate().await;
        rename(&log, "", history);
        rename(member.data_dir(), "", history);
    }
    rename(&log, "a", "");
    rename(member.data_dir(), "b", "");
    member.start_once_with(&flag);
    waits_for(member, "--data-dir and --wal-dir have different origins").await;
    member.kill9();
    rename(member.data_dir(), "", "b");
    rename(member.data_dir(), "a", "");
    member.start_once_with(&flag);
    member.ready(WAIT_TIMEOUT).await;
    let value = get(&cluster.client(0), "history").await;
    assert_eq!(value.as_deref(), Some("a"));
}
