//! A flipped bit in a database or a log of a member that keeps its ID.

use std::time::Duration;

use ferrite_testkit::ServerKind::{Etcd, Ferrite};
use ferrite_testkit::{
    Client, Cluster, Member, Process, WAIT_TIMEOUT, calls, eventually, pb, requests, run_ferrite,
    wait_until,
};

use super::{
    damage_value, database, etcdutl, fill, key, listed, metric, read, refuses_range, restart,
    segment, serves_all, value,
};
use crate::{beside_others, put};

pub(super) const DAMAGED: usize = 20;
pub(super) const REPAIRED: &str = "repaired the database with verified revisions";
pub(super) const REPLACED: &str = "repaired the database with that of another member";
pub(super) const SOUND: &str = "the database is sound again";
pub(super) const NO_SOURCE: &str = "no other member can repair it";

/// Writes the key `compared` in a transaction that needs a value, on every member.
pub(super) async fn compare(client: &Client, key: &str, value: &str) {
    let compare = requests::value_equals(key, value);
    let write = requests::put("compared", "equal");
    let success = vec![requests::op(pb::request_op::Request::RequestPut(write))];
    let txn = requests::txn_if(vec![compare], success);
    assert!(calls::txn(client, txn).await.succeeded);
}

/// Stops a member, and checks its files.
pub(super) async fn stops_sound(member: &Member) {
    member.terminate().await;
    let verified = etcdutl(&["verify"], member.data_dir());
    assert_eq!(verified.code(), Some(0), "{}", verified.text());
}

#[tokio::test]
async fn a_member_repairs_a_superseded_revision_while_the_quorum_needs_it() {
    let _shared = beside_others().await;
    let cluster = Cluster::builder()
        .members(3)
        .extra_args(&["--scrub-interval=300ms"])
        .start()
        .await;
    let (victim, client) = (cluster.member(0), cluster.client(1));
    fill(&client).await;
    let revision = put(&client, &key(DAMAGED), "newer").await - 1;
    cluster.wait_healthy().await;
    restart(victim).await;
    cluster.move_leader(1).await;
    cluster.member(2).kill9();
    damage_value(&database(victim), DAMAGED);
    wait_until("the repair ends between writes", async || {
        put(&client, "meanwhile", "1").await;
        victim.log_contains(SOUND)
    })
    .await;
    let request = requests::get_at(key(DAMAGED), revision);
    let old = cluster
        .client(0)
        .kv()
        .range(request)
        .await
        .expect("the old revision");
    assert_eq!(old.into_inner().kvs[0].value, value(DAMAGED));
    assert!(victim.log_contains(r#""revisions":1,"#) && !victim.log_contains(REPLACED));
    stops_sound(victim).await;
}

#[tokio::test]
async fn three_members_with_three_bad_pages_repair_each_other() {
    let _shared = beside_others().await;
    let cluster = Cluster::builder().members(3).start().await;
    fill(&cluster.client(0)).await;
    cluster.wait_healthy().await;
    for member in cluster.members() {
        member.terminate().await;
        damage_value(&database(member), 10 + 10 * member.index());
    }
    cluster.start_all().await;
    for member in cluster.members() {
        member.await_log(SOUND).await;
        let saved = cluster.scratch().join(format!("{}.db", member.name()));
        let arguments = [
            "--endpoints",
            member.endpoint(),
            "snapshot",
            "save",
            saved.to_str().expect("a path"),
        ];
        let outcome = run_ferrite("etcdctl", &arguments);
        assert_eq!(outcome.code(), Some(0), "{}", outcome.text());
        serves_all(&cluster, member.index()).await;
    }
}

#[tokio::test]
async fn a_leader_that_may_not_repair_hands_over_and_votes_and_heals_in_a_later_replay() {
    let _shared = beside_others().await;
    let cluster = Cluster::builder()
        .members(3)
        .extra_args(&["--auto-repair=false"])
        .start()
        .await;
    let victim = cluster.member(0);
    fill(&cluster.client(0)).await;
    restart(victim).await;
    cluster.move_leader(0).await;
    cluster.member(2).kill9();
    damage_value(&database(victim), DAMAGED);
    compare(&cluster.client(1), &key(DAMAGED), &value(DAMAGED)).await;
    victim.await_log("--auto-repair is off; entry").await;
    wait_until("the sound member leads", async || {
        cluster.leader().await == 1
    })
    .await;
    put(&cluster.client(1), "needs", "both votes").await;
    read(&cluster.client(0), 0).await.expect("a sound key");
    victim.terminate().await;
    assert!(!victim.log_contains(REPAIRED));

    victim.start_once_with(&["--auto-repair=true".into(), "--scrub-interval=0".into()]);
    victim.await_log(REPAIRED).await;
    victim.ready(WAIT_TIMEOUT).await;
    assert_eq!(
        crate::get(&cluster.client(0), "compared").await.as_deref(),
        Some("equal")
    );
}

#[tokio::test]
async fn a_member_whose_program_file_is_gone_repairs_itself() {
    let _shared = beside_others().await;
    let cluster = Cluster::builder().members(2).start().await;
    let victim = cluster.member(0);
    fill(&cluster.client(0)).await;
    victim.terminate().await;
    let (command, program) = (victim.command(Ferrite), cluster.scratch().join("etcd"));
    // Another process makes the copy: a descriptor of this one, inherited by a child, would keep the program from starting.
    let copied = std::process::Command::new("cp")
        .arg(&command[0])
        .arg(&program)
        .status();
    assert!(copied.expect("cp runs").success());
    let mut process = std::process::Command::new(&program);
    process
        .args(&command[1..])
        .env_clear()
        .stderr(std::process::Stdio::null());
    let _process = Process(process.spawn().expect("a member"));
    std::fs::remove_file(&program).expect("a program");
    damage_value(&database(victim), DAMAGED);
    serves_all(&cluster, 0).await;
}

#[tokio::test]
async fn a_leader_that_reads_a_damaged_value_repairs_itself_under_its_id() {
    let _shared = beside_others().await;
    let cluster = Cluster::builder()
        .members(3)
        .encrypted_peers()
        .extra_args(&["--peer-auto-tls"])
        .relayed(Duration::from_millis(1))
        .sync_time(Duration::from_millis(5))
        .start()
        .await;
    fill(&cluster.client(0)).await;
    put(&cluster.client(0), "large", &"x".repeat(1 << 20)).await;
    let victim = cluster.member(0);
    restart(victim).await;
    cluster.move_leader(0).await;
    let (id, pid) = (
        listed(&cluster, 1, victim).await.expect("a member").id,
        victim.pid(),
    );
    damage_value(&database(victim), DAMAGED);
    assert!(refuses_range(victim).await);
    victim.await_log(REPAIRED).await;
    serves_all(&cluster, 0).await;
    assert!(victim.log_contains(&key(DAMAGED)));
    assert_eq!(
        (
            listed(&cluster, 1, victim).await.expect("a member").id,
            victim.pid()
        ),
        (id, pid)
    );
    assert!(!victim.log_contains(REPLACED));
    cluster.hash_kv_all(cluster.wait_healthy().await).await;
}

#[tokio::test]
async fn a_member_that_meets_damage_in_a_transaction_gets_the_result_of_the_others() {
    let _shared = beside_others().await;
    let cluster = Cluster::builder().members(3).start().await;
    fill(&cluster.client(0)).await;
    cluster.wait_healthy().await;
    restart(cluster.member(2)).await;
    damage_value(&database(cluster.member(2)), DAMAGED);
    cluster.move_leader(0).await;
    compare(&cluster.client(0), &key(DAMAGED), &value(DAMAGED)).await;
    cluster.member(2).await_log(REPAIRED).await;
    serves_all(&cluster, 2).await;
    cluster.hash_kv_all(cluster.wait_healthy().await).await;
}

#[tokio::test]
async fn a_member_without_a_database_waits_for_another_one_to_start() {
    let _shared = beside_others().await;
    let cluster = Cluster::builder()
        .members(3)
        .snapshot_count(10)
        .start()
        .await;
    fill(&cluster.client(0)).await;
    cluster.wait_healthy().await;
    cluster.members().iter().for_each(|member| member.kill9());
    std::fs::remove_file(database(cluster.member(0))).expect("a database");
    cluster.member(0).start();
    cluster.member(0).await_log(NO_SOURCE).await;
    cluster.member(1).start();
    serves_all(&cluster, 0).await;
}

#[tokio::test]
async fn a_member_that_has_lost_the_urls_of_its_peers_is_repaired_with_those_of_its_flags() {
    let _shared = beside_others().await;
    let builder = Cluster::builder().members(3).snapshot_count(10);
    let cluster = builder.start().await;
    fill(&cluster.client(0)).await;
    let member = cluster.member(0);
    member.await_log("saved snapshot").await;
    member.terminate().await;
    std::fs::remove_dir_all(member.data_dir().join("member/snap")).expect("a directory");
    member.start_once_with(&[cluster.initial_cluster(&[0])]);
    assert!(!member.exit(WAIT_TIMEOUT).await.success());
    assert!(member.log_contains("Start this member with all members in --initial-cluster"));
    member.start_once_with(&[cluster.initial_cluster(&[0, 1, 2])]);
    serves_all(&cluster, 0).await;
}

#[tokio::test]
async fn a_scrub_finds_damage_in_the_database_and_in_the_log() {
    let _shared = beside_others().await;
    let cluster = Cluster::builder()
        .members(3)
        .extra_args(&["--scrub-interval=300ms"])
        .start()
        .await;
    fill(&cluster.client(0)).await;
    let (first, second) = (cluster.member(0), cluster.member(1));
    restart(first).await;
    damage_value(&database(first), DAMAGED);
    first.await_log(REPAIRED).await;
    serves_all(&cluster, 0).await;
    let damaged = segment(second);
    damage_value(&damaged, DAMAGED);
    second.await_log("removed the damaged segments").await;
    assert!(!damaged.exists());
    for name in [
        "ferrite_scrub_last_completed_timestamp_seconds",
        "ferrite_repair_last_timestamp_seconds",
    ] {
        eventually(name, WAIT_TIMEOUT, async || {
            metric(second, name).await.filter(|time| *time > 0.0)
        })
        .await;
    }
    second.kill9();
    let verified = etcdutl(&["verify"], second.data_dir());
    assert_eq!(verified.code(), Some(0), "{}", verified.text());
    second.start();
    serves_all(&cluster, 1).await;
}

#[tokio::test]
async fn a_start_notices_damage_in_a_segment_that_it_does_not_need() {
    let _shared = beside_others().await;
    let cluster = Cluster::builder().snapshot_count(10).start().await;
    let (member, client) = (cluster.member(0), cluster.client(0));
    fill(&client).await;
    let old = segment(member);
    while segment(member) == old {
        put(&client, "large", &"x".repeat(1 << 20)).await;
    }
    for _ in 0..30 {
        put(&client, "small", "1").await;
    }
    member.terminate().await;
    damage_value(&old, DAMAGED);
    assert!(
        etcdutl(&["verify"], member.data_dir())
            .stdout
            .contains("crc mismatch")
    );
    member.start();
    member.await_log("removed the damaged segments").await;
    serves_all(&cluster, 0).await;
}

#[tokio::test]
async fn a_single_member_names_the_damage_and_serves_the_rest() {
    let _shared = beside_others().await;
    let cluster = Cluster::builder().start().await;
    let member = cluster.member(0);
    fill(&cluster.client(0)).await;
    restart(member).await;
    damage_value(&database(member), DAMAGED);
    let saved = cluster.scratch().join("saved.db");
    for command in [
        &["snapshot", "save", saved.to_str().expect("a path")][..],
        &["defrag"],
        &["get", &key(DAMAGED)],
    ] {
        let arguments = [
            &["--endpoints", member.endpoint(), "--command-timeout=3s"],
            command,
        ]
        .concat();
        let outcome = run_ferrite("etcdctl", &arguments);
        assert!(
            outcome.code() != Some(0) && outcome.text().contains("damaged"),
            "{command:?}: {}",
            outcome.text()
        );
    }
    member.await_log(NO_SOURCE).await;
    assert!(member.log_contains(&key(DAMAGED)) && !saved.exists());
    restart(member).await;
    eventually("the damage is still known", WAIT_TIMEOUT, async || {
        metric(member, "ferrite_database_damaged")
            .await
            .filter(|value| *value > 0.0)
    })
    .await;
    read(&cluster.client(0), 0).await.expect("a sound key");
    member.terminate().await;

    assert_eq!(
        etcdutl(&["snapshot", "status"], &database(member)).code(),
        Some(1)
    );
    let verified = etcdutl(&["verify"], member.data_dir());
    assert!(
        verified.code() == Some(1) && verified.stdout.contains(&key(DAMAGED)),
        "{}",
        verified.text()
    );
}

#[tokio::test]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn a_member_beside_etcd_keeps_its_damaged_database() {
    let _shared = beside_others().await;
    let cluster = Cluster::builder()
        .kinds(&[Ferrite, Etcd, Etcd])
        .start()
        .await;
    fill(&cluster.client(0)).await;
    let member = cluster.member(0);
    restart(member).await;
    damage_value(&database(member), DAMAGED);
    assert!(refuses_range(member).await);
    member.await_log(NO_SOURCE).await;
    read(&cluster.client(0), 0).await.expect("a sound key");
    assert!(database(member).exists());
}
