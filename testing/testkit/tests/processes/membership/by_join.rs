//! Members with `--join` form, grow and shrink their cluster.

use std::collections::BTreeSet;

use ferrite_testkit::ServerKind::{self, Etcd, Etcd36, Ferrite};
use ferrite_testkit::{
    Builder, CertParams, Cluster, NameServer, Outcome, Pki, Ports, WAIT_TIMEOUT, Workload, calls,
    eventually, pb, put_until_accepted, run_ferrite, wait_until,
};
use serde_json::Value;

use crate::beside_others;
use crate::support::wire;

/// Machines on which a learner votes after 0.6 seconds, and a voter counts as dead after 6.
pub(crate) fn machines(count: usize) -> Builder {
    Cluster::builder()
        .members(count)
        .heartbeat_ms(20)
        .election_ms(200)
}

/// Machines for tests that need one leader for many election timeouts, also on a busy host.
pub(super) fn steady_machines(count: usize) -> Builder {
    machines(count).heartbeat_ms(50).election_ms(500)
}

/// Starts machines whose `--join` lists all peer URLs. The static flags of the test kit stay in place.
pub(super) fn start(cluster: &Cluster, indexes: &[usize], more: &[&str]) {
    let urls: Vec<&str> = cluster.members().iter().map(|it| it.peer_url()).collect();
    for index in indexes {
        cluster
            .member(*index)
            .start_as_with(Ferrite, &[&["--join", &urls.join(",")], more].concat());
    }
}

/// Starts a machine at another peer URL.
pub(crate) fn start_at(cluster: &Cluster, index: usize, url: &str, more: &[&str]) {
    start(
        cluster,
        &[index],
        &[
            &[
                "--listen-peer-urls",
                url,
                "--initial-advertise-peer-urls",
                url,
            ],
            more,
        ]
        .concat(),
    );
}

pub(crate) fn new_url() -> String {
    format!("http://127.0.0.1:{}", Ports::take_until_exit())
}

pub(super) async fn etcdctl(cluster: &Cluster, at: usize, command: &str) -> Outcome {
    let line = format!("--endpoints={} {command}", cluster.member(at).endpoint());
    let outcome = tokio::task::spawn_blocking(move || {
        run_ferrite("etcdctl", &line.split(' ').collect::<Vec<_>>())
    });
    outcome.await.expect("etcdctl runs")
}

/// Gives an order, again if an election or a slow member is in its way.
pub(crate) async fn order(cluster: &Cluster, at: usize, command: &str) {
    wait_until(command, async || {
        etcdctl(cluster, at, command).await.code() == Some(0)
    })
    .await;
}

async fn is_refused(cluster: &Cluster, at: usize, command: &str, reason: &str) {
    wait_until(reason, async || {
        let outcome = etcdctl(cluster, at, command).await;
        assert_ne!(outcome.code(), Some(0), "{command}");
        outcome.stderr.contains(reason)
    })
    .await;
}

/// Runs `etcdutl` on the data directory of a machine.
pub(super) async fn etcdutl(cluster: &Cluster, at: usize, command: &str) -> Outcome {
    let directory = cluster.member(at).data_dir().display();
    let line = format!("{command} --data-dir={directory}");
    let outcome = tokio::task::spawn_blocking(move || {
        run_ferrite("etcdutl", &Vec::from_iter(line.split(' ')))
    });
    outcome.await.expect("etcdutl runs")
}

/// The same for a command that must succeed. Returns its output.
pub(crate) async fn utl_succeeds(cluster: &Cluster, at: usize, command: &str) -> String {
    let outcome = etcdutl(cluster, at, &format!("{command} --timeout=25s")).await;
    assert_eq!(outcome.code(), Some(0), "{command}: {}", outcome.text());
    outcome.stdout
}

/// Repeats a command of `etcdutl` until it fails for this reason. Only a dry run may succeed meanwhile.
pub(super) async fn utl_is_refused(cluster: &Cluster, at: usize, command: &str, reason: &str) {
    wait_until(reason, async || {
        let outcome = etcdutl(cluster, at, command).await;
        let text = outcome.text();
        assert!(
            outcome.code() != Some(0) || command.contains("--dry-run"),
            "{text}"
        );
        eprintln!("{command}: {text}");
        outcome.code() == Some(1) && outcome.stderr.contains(reason)
    })
    .await;
}

/// Waits until `etcdutl recover --dry-run` beside a process shows this many processes. Returns its JSON.
pub(crate) async fn survey(cluster: &Cluster, at: usize, count: usize) -> Value {
    eventually("all processes are shown", WAIT_TIMEOUT, async || {
        let outcome = etcdutl(cluster, at, "recover --dry-run -w json").await;
        eprintln!("{}", outcome.text());
        let report: Value = serde_json::from_str(&outcome.stdout).ok()?;
        let processes = report["processes"].as_array()?;
        let has_log = |it: &Value| it["lastIndex"].is_u64();
        (processes.len() == count && processes.iter().all(has_log)).then_some(report)
    })
    .await
}

/// Checks that a machine acknowledges no write within ten short election timeouts.
pub(super) async fn takes_no_write(cluster: &Cluster, at: usize) {
    let outcome = etcdctl(cluster, at, "--command-timeout=2s put refused v").await;
    assert_ne!(outcome.code(), Some(0), "m{at}");
}

/// The IDs with which a machine serves.
pub(super) async fn header(cluster: &Cluster, at: usize) -> pb::ResponseHeader {
    eventually("the member tells its IDs", WAIT_TIMEOUT, async || {
        let list = calls::try_linearizable_members(&cluster.client(at)).await;
        list.ok()?.into_inner().header
    })
    .await
}

pub(super) async fn says(cluster: &Cluster, at: usize, text: &str) {
    cluster.member(at).await_log(text).await;
}

pub(super) async fn members_until(
    cluster: &Cluster,
    at: usize,
    holds: impl Fn(&[pb::Member]) -> bool,
) -> Vec<pb::Member> {
    // Each change has its own time limit, because one wait can cover the joins of several members.
    const CHANGES_MAX: usize = 20;
    let mut members = Vec::new();
    for _ in 0..CHANGES_MAX {
        members = eventually("the members are as expected", WAIT_TIMEOUT, async || {
            let list = calls::try_linearizable_members(&cluster.client(at)).await;
            Some(list.ok()?.into_inner().members).filter(|it| *it != members)
        })
        .await;
        if holds(&members) {
            return members;
        }
    }
    panic!("the members keep changing: {members:?}");
}

/// Waits until these machines are the voters, and there is no learner. Returns their IDs.
pub(crate) async fn vote(cluster: &Cluster, indexes: &[usize]) -> BTreeSet<u64> {
    let votes = |it: &pb::Member| {
        !it.is_learner
            && !it.client_urls.is_empty()
            && indexes
                .iter()
                .any(|index| cluster.member(*index).name() == it.name)
    };
    let members = members_until(cluster, indexes[0], |all| {
        all.len() == indexes.len() && all.iter().all(votes)
    });
    members.await.iter().map(|it| it.id).collect()
}

pub(super) async fn three_voters(builder: Builder) -> Cluster {
    let cluster = builder.build();
    start(&cluster, &[0, 1, 2], &["--auto-init"]);
    vote(&cluster, &[0, 1, 2]).await;
    // The other members may not have applied the membership yet.
    cluster.wait_healthy().await;
    cluster
}

pub(super) async fn leave(cluster: &Cluster, index: usize) {
    let other = cluster
        .members()
        .iter()
        .position(|it| it.index() != index && it.serving())
        .expect("another member");
    order(
        cluster,
        other,
        &format!("member leave {}", cluster.member(index).name()),
    )
    .await;
    says(cluster, index, "etcdctl member admit").await;
}

pub(super) fn wipe(cluster: &Cluster, index: usize) {
    cluster.member(index).kill9();
    std::fs::remove_dir_all(cluster.member(index).data_dir()).expect("a data directory");
}

#[tokio::test]
async fn empty_members_form_a_cluster_only_on_an_order() {
    let _shared = beside_others().await;
    let cluster = machines(4).build();
    // One address in an SRV record is enough.
    let port = cluster
        .member(0)
        .peer_url()
        .rsplit(':')
        .next()
        .and_then(|it| it.parse().ok())
        .expect("a port");
    let dns = NameServer::start(
        &[("_etcd-server._tcp.example.test.", &[("localhost", port)])],
        false,
    );
    let start_by_name = |index: usize| {
        cluster.member(index).start_once_in(
            &[("FERRITE_DNS", dns.address())],
            &["--join=example.test".into()],
        )
    };
    let mut ids = Vec::new();
    for _ in 0..2 {
        (0..3).for_each(start_by_name);
        for text in [
            "3 of 3 empty members",
            "etcdctl cluster init",
            "without peer certificates",
        ] {
            says(&cluster, 2, text).await;
        }
        tokio::join!(
            order(&cluster, 1, "cluster init"),
            order(&cluster, 2, "cluster init")
        );
        order(&cluster, 2, "cluster init").await;
        ids.push(vote(&cluster, &[0, 1, 2]).await);
        if ids.len() == 1 {
            (0..3).for_each(|index| wipe(&cluster, index));
        }
    }
    assert!(ids[0].is_disjoint(&ids[1]));
    wipe(&cluster, 1);
    wipe(&cluster, 2);
    (1..4).for_each(start_by_name);
    is_refused(&cluster, 3, "cluster init", "has data").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_grows_shrinks_and_replaces_all_machines_under_writes() {
    let _shared = beside_others().await;
    let directory = tempfile::tempdir().expect("a directory");
    let pki = Pki::new(directory.path(), "ca");
    let files = pki.issue("peer", &CertParams::hosts(&["127.0.0.1"]));
    let tls = [
        "--peer-cert-file",
        &files.cert,
        "--peer-key-file",
        &files.key,
        "--peer-trusted-ca-file",
        &pki.ca(),
        "--cluster-size=1",
    ];
    let cluster = steady_machines(8)
        .encrypted_peers()
        .extra_args(&tls)
        .sync_time(std::time::Duration::from_millis(5))
        .build();
    start(&cluster, &[0], &["--auto-init"]);
    order(&cluster, 0, "cluster resize 3").await;
    let load = Workload::new()
        .writers(2)
        .pause(std::time::Duration::from_millis(20))
        .start(&cluster);
    start(&cluster, &[1], &[]);
    says(&cluster, 0, "needs a third machine").await;
    start(&cluster, &[2], &[]);
    vote(&cluster, &[0, 1, 2]).await;
    start(&cluster, &[3, 4], &[]);
    says(&cluster, 4, "admits 3 voters").await;
    order(&cluster, 2, "cluster resize 5").await;
    vote(&cluster, &[0, 1, 2, 3, 4]).await;
    order(&cluster, 4, "cluster resize 3").await;
    for (old, voters) in [
        (3, &[0, 1, 2, 4][..]),
        (4, &[0, 1, 2]),
        (0, &[1, 2, 5]),
        (1, &[2, 5, 6]),
        (2, &[5, 6, 7]),
    ] {
        assert!(!cluster.member(old).log_contains("starting again"));
        if old < 3 {
            start(&cluster, &[old + 5], &[]);
        }
        leave(&cluster, old).await;
        cluster.member(old).kill9();
        vote(&cluster, voters).await;
        load.wait_for(10).await;
    }
    assert!(!cluster.member(7).log_contains("without peer certificates"));
    load.stop().await.check(&cluster).await;
}

#[tokio::test]
async fn a_spare_replaces_a_dead_voter_and_a_leaver_needs_an_order() {
    let _shared = beside_others().await;
    let cluster = three_voters(steady_machines(4)).await;
    start(&cluster, &[3], &[]);
    says(&cluster, 3, "admits 3 voters").await;
    cluster.member(2).kill9();
    let name = cluster.member(1).name();
    is_refused(
        &cluster,
        0,
        &format!("member leave {name}"),
        "no healthy quorum",
    )
    .await;
    vote(&cluster, &[0, 1, 3]).await;
    cluster.member(2).start();
    says(&cluster, 2, "admits 3 voters").await;
    leave(&cluster, 1).await;
    vote(&cluster, &[0, 2, 3]).await;
    utl_is_refused(&cluster, 1, "recover --dry-run", "has a leader").await;
    order(&cluster, 0, "cluster resize 4").await;
    wipe(&cluster, 1);
    cluster.members().iter().for_each(|it| it.kill9());
    start(&cluster, &[0, 1, 2, 3], &[]);
    says(&cluster, 1, "etcdctl member admit").await;
    order(&cluster, 0, &format!("member admit {name}")).await;
    vote(&cluster, &[0, 1, 2, 3]).await;
    assert!(
        wire::get(cluster.member(1).endpoint(), "/metrics")
            .await
            .body
            .contains("ferrite_cluster_size 4")
    );
}

#[tokio::test]
async fn without_auto_rejoin_a_lost_log_waits_for_its_volume_or_a_removal() {
    let _shared = beside_others().await;
    let cluster = three_voters(machines(3).extra_args(&["--auto-rejoin=false"])).await;
    let member = cluster.member(2);
    let aside = member.data_dir().with_extension("aside");
    for (lost, returns) in [("member", true), ("member", false), ("member/wal", false)] {
        let members = members_until(&cluster, 0, |_| true).await;
        let id = members
            .iter()
            .find(|it| it.name == member.name())
            .expect("the member")
            .id;
        member.kill9();
        let lost = member.data_dir().join(lost);
        std::fs::rename(&lost, &aside).expect("a directory");
        member.start();
        says(&cluster, 2, &format!("{id:x} at this peer URL is lost")).await;
        if returns {
            std::fs::rename(&aside, &lost).expect("a directory");
        } else {
            std::fs::remove_dir_all(&aside).expect("a directory");
            order(&cluster, 0, &format!("member remove {id:x}")).await;
        }
        assert_eq!(vote(&cluster, &[2, 0, 1]).await.contains(&id), returns);
    }
    leave(&cluster, 2).await;
    order(&cluster, 0, "member admit m2").await;
    vote(&cluster, &[2, 0, 1]).await;
}

#[tokio::test]
async fn a_mistyped_url_beside_a_lost_voter_can_be_corrected() {
    let _shared = beside_others().await;
    let cluster = three_voters(Cluster::builder().members(3)).await;
    cluster.move_leader(0).await;
    (1..3).for_each(|index| cluster.member(index).kill9());
    start_at(&cluster, 1, &new_url(), &[]);
    says(&cluster, 1, "and is listed at").await;
    cluster.member(1).kill9();
    start(&cluster, &[1], &[]);
    put_until_accepted(&cluster.client(0), "key").await;
}

#[tokio::test]
async fn a_member_at_a_reused_address_stays_out_of_the_cluster_that_calls_it() {
    let _shared = beside_others().await;
    let cluster = three_voters(machines(4)).await;
    start(&cluster, &[3], &["--cluster-size=1"]);
    says(&cluster, 3, "needs --cluster-size=3").await;
    cluster.member(3).kill9();
    wipe(&cluster, 2);
    let own = ["--join", cluster.member(2).peer_url(), "--cluster-size=1"];
    cluster.member(2).start_as_with(Ferrite, &own);
    says(&cluster, 2, "If another cluster lists this address").await;
    is_refused(&cluster, 2, "cluster init", "has data").await;
    order(&cluster, 0, "member leave m2").await;
    order(&cluster, 2, "cluster init").await;
    cluster.member(1).kill9();
    says(&cluster, 0, "leads to another cluster").await;
}

#[tokio::test]
#[ignore = "needs root, strace"]
async fn a_member_that_starts_again_after_its_removal_obeys_sigterm() {
    let _shared = beside_others().await;
    let cluster = three_voters(Cluster::builder().members(3)).await;
    let member = cluster.member(2);
    let pid = member.pid().expect("the member runs").to_string();
    // The member stands still for two seconds between its last log line and its new start.
    let mut tracer = std::process::Command::new("strace")
        .args([
            "-qq",
            "-o/dev/null",
            "--trace=execve",
            "--inject=execve:delay_enter=2s",
            "-p",
            &pid,
        ])
        .spawn()
        .expect("strace starts");
    eventually("strace is attached", WAIT_TIMEOUT, async || {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
        (!status.contains("TracerPid:\t0\n")).then_some(())
    })
    .await;
    order(&cluster, 0, "member leave m2").await;
    says(&cluster, 2, "starting again").await;
    member.terminate().await;
    tracer.wait().expect("strace ends with the member");
}

#[tokio::test]
async fn of_members_that_leave_at_once_the_last_keeps_its_clients() {
    let _shared = beside_others().await;
    let cluster = three_voters(Cluster::builder().members(3)).await;
    let leaves = async |at: usize| etcdctl(&cluster, at, &format!("member leave m{at}")).await;
    let outcomes: [Outcome; 3] = tokio::join!(leaves(0), leaves(1), leaves(2)).into();
    let last = outcomes
        .iter()
        .position(|it| it.code() != Some(0))
        .expect("a refusal");
    put_until_accepted(&cluster.client(last), "key").await;
    assert!(
        !cluster.member(last).log_contains("about to leave"),
        "{}",
        outcomes[last].stderr
    );
}

async fn takes_the_flag_beside(etcd: ServerKind) {
    let _shared = beside_others().await;
    // A member asks etcd for the leadership only if its writes take less than half an election timeout.
    let cluster = steady_machines(4)
        .kinds(&[Ferrite, Ferrite, etcd, Ferrite])
        .build();
    let listed: Vec<String> = cluster.members()[..3]
        .iter()
        .map(|it| format!("{}={}", it.name(), it.peer_url()))
        .collect();
    for member in &cluster.members()[..3] {
        member.start_as_with(member.kind(), &["--initial-cluster", &listed.join(",")]);
    }
    let revision = put_until_accepted(&cluster.client(0), "key").await;
    cluster.wait_healthy().await;
    let hash = cluster.hash_kv_all(revision).await;
    cluster.move_leader(0).await;
    start(&cluster, &[3], &[]);
    says(&cluster, 3, "runs without --join").await;
    cluster.member(3).kill9();
    for index in [0, 1] {
        cluster.member(index).terminate().await;
        start(&cluster, &[index], &[]);
        cluster.wait_healthy().await;
    }
    cluster.move_leader(2).await;
    leave(&cluster, 1).await;
    cluster.member(1).kill9();
    cluster.move_leader(2).await;
    cluster.member(3).start();
    vote(&cluster, &[2, 0, 3]).await;

    cluster.member(3).terminate().await;
    let url = new_url();
    start_at(&cluster, 3, &url, &[]);
    says(&cluster, 3, "etcdctl member update").await;
    let members = members_until(&cluster, 0, |_| true).await;
    let mover = members
        .iter()
        .find(|it| it.peer_urls == [cluster.member(3).peer_url()])
        .expect("the old URL");
    order(
        &cluster,
        2,
        &format!("member update {:x} --peer-urls={url}", mover.id),
    )
    .await;
    // etcd replays the changes of the membership at a start.
    cluster.member(2).terminate().await;
    cluster.member(2).start();
    assert_eq!(
        (
            cluster.wait_healthy().await,
            cluster.hash_kv_all(revision).await
        ),
        (revision, hash)
    );
}

#[tokio::test]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn a_static_cluster_takes_the_flag_beside_etcd_3_7() {
    takes_the_flag_beside(Etcd).await;
}

#[tokio::test]
#[ignore = "long run, needs ETCD_36_DIR"]
async fn a_static_cluster_takes_the_flag_beside_etcd_3_6() {
    takes_the_flag_beside(Etcd36).await;
}
