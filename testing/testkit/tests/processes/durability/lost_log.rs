//! Data directories without everything that their member has acknowledged: an older copy, an empty one, another
//! member's, one that is in use. No acknowledged write may be lost, and the solution in the log message must work.

use std::path::Path;
use std::time::{Duration, Instant};

use ServerKind::{Etcd, Ferrite};
use ferrite_testkit::{
    Client, Cluster, DirSnapshot, Member, ServerKind, WAIT_TIMEOUT, calls, eventually, pb,
    put_until_accepted, requests, wait_until,
};

use crate::healing::rejoin::wipe;
use crate::migration::outdated_members::recover;
use crate::{beside_others, get, put};

const KEY: &str = "acknowledged";
const EXISTING: &str = "--initial-cluster-state=existing";
/// Long enough for the leader to stay while a member restarts.
const ELECTION_MS: u64 = 4_000;

/// Waits until the member exits with this status; returns the only log line with this text.
async fn ends_with(member: &Member, code: i32, text: &str) -> String {
    let status = member.exit(WAIT_TIMEOUT).await;
    let log = member.log();
    assert_eq!(status.code(), Some(code), "{log}");
    let lines: Vec<&str> = log.lines().filter(|line| line.contains(text)).collect();
    assert_eq!(lines.len(), 1, "{text:?} in {log}");
    lines[0].to_owned()
}

/// Replaces a data directory by an older copy.
fn go_back(member: &Member, copy: &Path) {
    std::fs::remove_dir_all(member.data_dir()).expect("the data directory can be removed");
    std::fs::rename(copy, member.data_dir()).expect("the copy can be moved");
}

/// The answer of a linearizable read; `None` if there is none within two seconds.
async fn read(client: &Client) -> Option<Option<String>> {
    let request = requests::get(KEY);
    let asked = tokio::time::timeout(Duration::from_secs(2), client.kv().range(request)).await;
    let found = asked.ok()?.ok()?.into_inner().kvs.into_iter().next();
    Some(found.map(|pair| String::from_utf8_lossy(&pair.value).into_owned()))
}

async fn id_of(client: &Client, member: &Member) -> u64 {
    let listed = calls::try_members(client).await.expect("a list");
    let url = member.peer_url();
    let found = listed.into_inner().members.into_iter();
    let found = found.filter(|found| found.peer_urls.iter().any(|own| own == url));
    found.map(|found| found.id).next().expect("it is listed")
}

/// Removes a member and adds it again with a new ID, as soon as the cluster allows it.
async fn replace(cluster: &Cluster, client: &Client, member: &Member) {
    let id = id_of(client, member).await;
    eventually("the member is removed", WAIT_TIMEOUT, async || {
        calls::try_remove_member(client, id).await.ok()
    })
    .await;
    eventually("the member is added", WAIT_TIMEOUT, async || {
        let request = requests::add_voter(member.peer_url());
        client.cluster().member_add(request).await.ok()
    })
    .await;
    // The new member takes the list of the first member that answers.
    cluster.wait_healthy().await;
}

/// One member is down, the two others acknowledge a write, and one of these restarts from an older copy. Then the
/// leader dies and the first member returns.
async fn a_directory_that_went_back(kinds: &[ServerKind]) {
    let cluster = Cluster::builder()
        .kinds(kinds)
        .election_ms(ELECTION_MS)
        .start()
        .await;
    let (leader, absent, victim) = (0, 1, 2);
    cluster.move_leader(leader).await;
    put(&cluster.client(leader), "before", "1").await;
    let [leader, absent, victim] = [leader, absent, victim].map(|index| cluster.member(index));
    victim.terminate().await;
    let copy = cluster.scratch().join("copy");
    DirSnapshot::copy(victim.data_dir(), &copy);
    victim.start();
    victim.ready(WAIT_TIMEOUT).await;
    absent.kill9();
    let client = cluster.client(leader.index());
    for n in 0..20 {
        put(&client, "filler", &n.to_string()).await;
    }
    put(&client, KEY, "yes").await;

    victim.kill9();
    go_back(victim, &copy);
    victim.start();
    // The leader's messages show the member that entries are missing. (A version without this check keeps running.)
    let since = Instant::now();
    let mut ended = None;
    while ended.is_none() && since.elapsed() < WAIT_TIMEOUT {
        ended = victim.exited();
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    leader.kill9();
    absent.start();
    // No member without the write may become the leader, so every answer must contain it.
    let reader = cluster.client(absent.index());
    let since = Instant::now();
    while since.elapsed() < Duration::from_millis(3 * ELECTION_MS) {
        let answer = read(&reader).await;
        assert_ne!(answer, Some(None), "the acknowledged write is gone");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    leader.start();
    leader.ready(WAIT_TIMEOUT).await;
    absent.ready(WAIT_TIMEOUT).await;
    assert_eq!(get(&client, KEY).await.as_deref(), Some("yes"));

    // The log says why the member ended and what to do, also after every further start.
    assert_eq!(ended.and_then(|status| status.code()), Some(1));
    let id = format!("etcdctl member remove {:x}", id_of(&client, victim).await);
    assert!(victim.logs(&id), "{}", victim.log());
    victim.start();
    let line = ends_with(victim, 78, "it has acknowledged entries up to").await;
    assert!(line.contains(&id), "{line}");
    // The marker file must not disturb tools that read the directory.
    assert!(victim.data_dir().join("member/log-fault").is_file());
    replace(&cluster, &client, victim).await;
    std::fs::remove_dir_all(victim.data_dir()).expect("the data directory can be removed");
    victim.start_once_with(&[EXISTING.to_owned()]);
    victim.ready(WAIT_TIMEOUT).await;
    let restored = cluster.client(victim.index());
    assert_eq!(get(&restored, KEY).await.as_deref(), Some("yes"));
}

#[tokio::test(flavor = "multi_thread")]
async fn restoring_an_older_data_directory_loses_no_acknowledged_write() {
    let _turn = beside_others().await;
    a_directory_that_went_back(&[Ferrite; 3]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn restoring_an_older_data_directory_in_a_mixed_cluster_loses_no_acknowledged_write() {
    let _turn = beside_others().await;
    a_directory_that_went_back(&[Etcd, Etcd, Ferrite]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_emptied_directory_is_refused_until_the_member_is_replaced() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder().members(3).start().await;
    let client = cluster.client(0);
    put(&client, KEY, "yes").await;
    // Each member must know that the victim has been started.
    cluster.wait_healthy().await;
    let victim = cluster.member(2);
    victim.kill9();
    std::fs::remove_dir_all(victim.data_dir()).expect("the data directory can be removed");
    victim.start_once_with(&[EXISTING.to_owned()]);
    ends_with(victim, 1, "has been started before").await;
    assert!(!victim.data_dir().exists(), "something was written");
    // A member that was just added starts normally, even if it was killed before it received any data.
    replace(&cluster, &client, victim).await;
    let log = victim.data_dir().join("member/wal");
    victim.start_once_with(&[EXISTING.to_owned()]);
    wait_until("it has a log", async || log.is_dir()).await;
    victim.kill9();
    victim.start_once_with(&[EXISTING.to_owned()]);
    victim.ready(WAIT_TIMEOUT).await;
    assert_eq!(get(&cluster.client(2), KEY).await.as_deref(), Some("yes"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_of_another_member_is_refused() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder().members(3).start().await;
    put(&cluster.client(0), KEY, "yes").await;
    let [source, victim] = [0, 1].map(|index| cluster.member(index));
    victim.kill9();
    source.terminate().await;
    let kept = cluster.scratch().join("kept");
    std::fs::rename(victim.data_dir(), &kept).expect("the data directory can be moved");
    DirSnapshot::copy(source.data_dir(), victim.data_dir());
    source.start();
    victim.start();
    ends_with(victim, 1, "it was copied from there").await;
    go_back(victim, &kept);
    victim.start();
    victim.ready(WAIT_TIMEOUT).await;
    assert_eq!(get(&cluster.client(1), KEY).await.as_deref(), Some("yes"));
}

/// Like etcd's, the second process waits for the first one to end, and does not take part in the cluster meanwhile.
/// Returns two processes on one directory. The first one serves, and the second one waits for it.
async fn two_processes_on_one_directory() -> Cluster {
    let cluster = Cluster::builder().members(2).build();
    let [first, second] = [0, 1].map(|index| cluster.member(index));
    let alone = format!("--initial-cluster=m0={}", first.peer_url());
    first.start_once_with(std::slice::from_ref(&alone));
    first.ready(WAIT_TIMEOUT).await;
    put(&cluster.client(0), KEY, "yes").await;
    let same: Vec<String> = vec![
        format!("--data-dir={}", first.data_dir().display()),
        "--name=m0".to_owned(),
        format!("--initial-advertise-peer-urls={}", first.peer_url()),
        alone,
    ];
    second.start_once_with(&same);
    second.await_log("flocked by another process").await;
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_that_has_waited_for_another_process_sees_the_log_fault_of_that_one() {
    let _turn = beside_others().await;
    let cluster = two_processes_on_one_directory().await;
    let [first, second] = [0, 1].map(|index| cluster.member(index));
    let marker = first.data_dir().join("member/log-fault");
    std::fs::write(marker, "entries were lost").expect("a marker");
    first.kill9();
    assert_eq!(second.exit(WAIT_TIMEOUT).await.code(), Some(78));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_that_another_process_uses_is_waited_for() {
    let _turn = beside_others().await;
    let cluster = two_processes_on_one_directory().await;
    let [first, second] = [0, 1].map(|index| cluster.member(index));
    put(&cluster.client(0), KEY, "still").await;
    assert!(!second.log_contains("ready to serve client requests"));
    first.terminate().await;
    second.ready(WAIT_TIMEOUT).await;
    assert_eq!(get(&cluster.client(1), KEY).await.as_deref(), Some("still"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_learner_cannot_become_a_cluster_of_its_own() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder().members(2).build();
    let [voter, learner] = [0, 1].map(|index| cluster.member(index));
    voter.start_once_with(&[format!("--initial-cluster=m0={}", voter.peer_url())]);
    voter.ready(WAIT_TIMEOUT).await;
    let client = cluster.client(0);
    put(&client, KEY, "yes").await;
    let request = requests::add_learner(learner.peer_url());
    calls::add_member(&client, request).await;
    learner.start_once_with(&[EXISTING.to_owned()]);
    learner.ready(WAIT_TIMEOUT).await;
    learner.kill9();
    voter.kill9();
    let force = ["--force-new-cluster".to_owned()];
    learner.start_once_with(&force);
    ends_with(learner, 1, "is a learner and cannot form a cluster").await;
    // The failed attempt changed nothing: without the flag the member starts normally.
    voter.start();
    learner.start();
    voter.ready(WAIT_TIMEOUT).await;
    learner.ready(WAIT_TIMEOUT).await;
    learner.kill9();
    voter.kill9();
    voter.start_once_with(&force);
    voter.ready(WAIT_TIMEOUT).await;
    assert_eq!(get(&client, KEY).await.as_deref(), Some("yes"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_voter_whose_log_has_its_own_removal_is_told_how_to_become_a_cluster_of_its_own() {
    let _turn = beside_others().await;
    let builder = Cluster::builder().members(2).election_ms(ELECTION_MS);
    let cluster = builder
        .extra_args(&["--strict-reconfig-check=false"])
        .start()
        .await;
    let leader = cluster.leader().await;
    let (client, survivor) = (cluster.client(leader), cluster.member(leader));
    put(&client, KEY, "yes").await;
    let id = calls::status(&client).await.leader;
    cluster.member(1 - leader).kill9();
    let hasty = calls::client_with_timeout(survivor.endpoint(), Duration::from_secs(1));
    assert!(calls::try_remove_member(&hasty, id).await.is_err());
    survivor.kill9();
    survivor.start_once_with(&["--force-new-cluster".to_owned()]);
    ends_with(survivor, 1, "run etcdutl recover").await;
    recover(survivor, &[]);
    survivor.start();
    survivor.ready(WAIT_TIMEOUT).await;
    assert_eq!(get(&client, KEY).await.as_deref(), Some("yes"));
}

/// Starts a member with `--force-new-cluster`. The others can reach it, but it gets no answer that would refuse the flag.
fn force_without_answers(cluster: &Cluster, forced: &Member) {
    let others = (0..cluster.members().len()).filter(|index| *index != forced.index());
    others.for_each(|index| cluster.refuse_peer_connections(index));
    forced.start_once_with(&["--force-new-cluster".to_owned()]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs failpoints"]
async fn a_forced_member_takes_no_entry_of_its_old_leader_while_it_applies_the_removals() {
    let _turn = beside_others().await;
    let builder = Cluster::builder().members(3).election_ms(ELECTION_MS);
    let slow = r#"beforeApplyOneConfChange=sleep("500ms")"#;
    let builder = builder.variable("GOFAIL_FAILPOINTS", slow);
    let cluster = builder.partitionable().start().await;
    let leader = cluster.leader().await;
    let forced = cluster.member((leader + 1) % 3);
    put(&cluster.client(forced.index()), KEY, "yes").await;
    forced.terminate().await;
    // The forged entries take the place of two of these.
    for key in ["old1", "old2", "old3", "old4"] {
        put(&cluster.client(leader), key, "v").await;
    }
    force_without_answers(&cluster, forced);
    forced.await_log("serving peer traffic").await;
    cluster.heal();
    forced.ready(WAIT_TIMEOUT).await;
    assert_eq!(get(&cluster.client(forced.index()), "old4").await, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forced_member_obeys_no_leader_that_has_joined_in_its_absence() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder()
        .members(5)
        .partitionable()
        .extra_args(&["--auto-rejoin"])
        .start()
        .await;
    let (forced, client) = (cluster.member(0), cluster.client(0));
    put(&client, KEY, "old").await;
    forced.terminate().await;
    // Three members get IDs that the first one does not know, so they keep their quorum.
    for index in 1..4 {
        let lost = id_of(&cluster.client(4), cluster.member(index)).await;
        wipe(cluster.member(index));
        cluster.member(index).start();
        wait_until("the member votes under a new ID", async || {
            let members = calls::members(&cluster.client(4)).await;
            members.len() == 5 && members.iter().all(|it| it.id != lost && !it.is_learner)
        })
        .await;
    }
    cluster.member(4).terminate().await;
    cluster.move_leader(1).await;
    let obstacle = forced.data_dir().join("member/history.tmp");
    std::fs::create_dir(&obstacle).expect("a directory");
    force_without_answers(&cluster, forced);
    ends_with(forced, 1, "write the history file").await;
    std::fs::remove_dir(&obstacle).expect("the directory");
    force_without_answers(&cluster, forced);
    forced.ready(WAIT_TIMEOUT).await;
    cluster.heal();
    put(&client, KEY, "forced").await;
    forced.kill9();
    forced.start();
    forced
        .await_log("the same cluster ID and another origin")
        .await;
    assert_eq!(get(&client, KEY).await.as_deref(), Some("forced"));
    assert_eq!(get(&cluster.client(1), KEY).await.as_deref(), Some("old"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn a_forced_member_obeys_no_leader_of_etcd_that_has_joined_in_its_absence() {
    let _turn = beside_others().await;
    let builder = Cluster::builder().kinds(&[Ferrite, Ferrite, Ferrite, Etcd, Etcd]);
    let cluster = builder
        .extra_args(&["--strict-reconfig-check=false"])
        .build();
    for member in &cluster.members()[..3] {
        member.start_as_with(Ferrite, &[&cluster.initial_cluster(&[0, 1, 2])]);
    }
    let (forced, client) = (cluster.member(0), cluster.client(0));
    put_until_accepted(&client, KEY).await;
    cluster.move_leader(1).await;
    forced.terminate().await;
    for index in [3, 4] {
        let (new, listed) = (
            cluster.member(index),
            cluster.initial_cluster(&Vec::from_iter(0..=index)),
        );
        let id = calls::add_member(&cluster.client(1), requests::add_learner(new.peer_url())).await;
        new.start_as_with(Etcd, &[&listed, EXISTING]);
        wait_until("the promotion", async || {
            let request = pb::MemberPromoteRequest { id };
            cluster
                .client(1)
                .cluster()
                .member_promote(request)
                .await
                .is_ok()
        })
        .await;
    }
    put_until_accepted(&cluster.client(3), "old").await;
    cluster.move_leader(3).await;
    for index in [1, 2] {
        let id = id_of(&cluster.client(3), cluster.member(index)).await;
        calls::remove_member(&cluster.client(3), id).await;
        cluster.member(index).kill9();
    }
    forced.start_once_with(&["--force-new-cluster".to_owned()]);
    for _ in 0..2 {
        forced.ready(WAIT_TIMEOUT).await;
        // The old leader calls several times meanwhile.
        let began = Instant::now();
        while began.elapsed() < Duration::from_secs(2) {
            put(&client, KEY, "forced").await;
            put_until_accepted(&cluster.client(3), "old").await;
        }
        assert_eq!(get(&client, "old").await, None);
        forced.kill9();
        forced.start();
    }
}
