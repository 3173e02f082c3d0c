//! Kubernetes on three members: API servers for custom resources write, list and watch while leaders are killed.
//!
//! The program in `foreign/kubernetes` compares every event and every list with what it wrote. It runs against etcd
//! first, if that is there.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use ferrite_testkit::{
    CertParams, Cluster, Member, Pki, ServerKind, WAIT_TIMEOUT, eventually, lock_file, run,
};

/// The time limit for the program, which has a shorter one of its own.
const LIMIT: Duration = Duration::from_secs(900);

/// The revisions at which the leader is killed: while the program creates, updates and deletes objects.
const KILLS: [i64; 3] = [1_500, 5_000, 9_200];

/// How many revisions the killed member misses before it starts again.
const MISSED: i64 = 300;

/// The connection between the program and the members.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Transport {
    Plain,
    /// With client certificates.
    Tls,
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long run, needs go, ETCD_ORACLE_DIR"]
async fn kubernetes_survives_leader_kills_in_plain_text() {
    passes(Transport::Plain).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long run, needs go, ETCD_ORACLE_DIR"]
async fn kubernetes_survives_leader_kills_over_tls() {
    passes(Transport::Tls).await;
}

async fn passes(transport: Transport) {
    // Only one cluster runs at a time, because the test compares their resource usage.
    let _turn = lock_file(env!("CARGO_TARGET_TMPDIR"), "kubernetes");
    let program = build();
    for kind in [ServerKind::Etcd, ServerKind::Ferrite] {
        match exercise(&program, kind, transport).await {
            Ok(figures) => eprintln!("{kind:?}, {transport:?}: {figures}"),
            Err(why) => panic!("fails against {kind:?}, {transport:?}: {why}"),
        }
    }
}

/// Builds the program into the build folder.
fn build() -> PathBuf {
    let go = xtask::setup::go().unwrap_or_else(|why| panic!("{why}"));
    let program = xtask::target_dir().join("kubernetes-storage");
    let status = Command::new(go)
        .args(["build", "-trimpath", "-o"])
        .arg(&program)
        .env("CGO_ENABLED", "0")
        .current_dir(xtask::root().join("testing/testkit/foreign/kubernetes"))
        .status()
        .expect("go can be run");
    assert!(status.success(), "go build: {status}");
    program
}

/// Runs the program against three members of a kind. Returns its results and the members' resource usage.
async fn exercise(
    program: &Path,
    kind: ServerKind,
    transport: Transport,
) -> Result<String, String> {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut builder = Cluster::builder().kinds(&[kind; 3]);
    let mut arguments = Vec::new();
    if transport == Transport::Tls {
        let pki = Pki::new(dir.path(), "ca");
        let server = pki.issue("server", &CertParams::hosts(&["127.0.0.1"]));
        let client = pki.issue("client", &CertParams::common_name("client"));
        builder = builder
            .encrypted_clients(pki.client(Some(&client)))
            .extra_args(&[
                &format!("--cert-file={}", server.cert),
                &format!("--key-file={}", server.key),
                &format!("--trusted-ca-file={}", pki.ca()),
                "--client-cert-auth",
            ]);
        arguments.extend([
            format!("-cacert={}", pki.ca()),
            format!("-cert={}", client.cert),
            format!("-key={}", client.key),
        ]);
    }
    let cluster = builder.start().await;
    arguments.push(format!("-endpoints={}", cluster.endpoints().join(",")));

    let program = program.to_owned();
    let mut running = tokio::task::spawn_blocking(move || run(&program, &arguments, LIMIT));
    let mut usage = Usage::default();
    let outcome = tokio::select! {
        early = &mut running => {
            let early = early.expect("the program can be run");
            return Err(format!("ends before the last kill: {}", end_of(&early.text())));
        }
        () = kill_leaders(&cluster, &mut usage) => running.await.expect("the program can be run"),
    };
    if outcome.code() != Some(0) {
        return Err(format!("{:?}: {}", outcome.status, end_of(&outcome.text())));
    }
    for member in cluster.members() {
        usage.add(member);
    }
    cluster.hash_kv_all(0).await;
    Ok(format!(
        "{}\nmembers: {:.1} s of CPU time, at most {} MiB resident",
        outcome.stdout.trim_end(),
        usage.cpu.as_secs_f64(),
        usage.peak_bytes.iter().sum::<u64>() >> 20,
    ))
}

async fn kill_leaders(cluster: &Cluster, usage: &mut Usage) {
    for revision in KILLS {
        reached(cluster, revision).await;
        let leader = cluster.member(cluster.leader().await);
        usage.add(leader);
        leader.kill9();
        reached(cluster, revision + MISSED).await;
        leader.start();
        leader.ready(WAIT_TIMEOUT).await;
    }
}

/// Waits until a member has this revision.
async fn reached(cluster: &Cluster, revision: i64) {
    let what = format!("revision {revision}");
    eventually(&what, LIMIT, async || {
        let statuses = cluster.statuses().await;
        let revisions = statuses.into_iter().filter_map(|(_, status)| status.header);
        (revisions.map(|header| header.revision).max()? >= revision).then_some(())
    })
    .await;
}

/// The resource usage of the members in all their runs.
#[derive(Default)]
struct Usage {
    cpu: Duration,
    /// The peak memory of each member.
    peak_bytes: [u64; 3],
}

impl Usage {
    /// Adds the usage of a process that is about to end.
    fn add(&mut self, member: &Member) {
        let pid = member.pid().expect("the member runs");
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))
            .expect("the kernel tells about a child");
        // Fields 14 and 15 are user and system time. The name in field 2 may contain spaces.
        let fields = stat.rsplit_once(')').expect("a name in parentheses").1;
        let ticks = fields.split_whitespace().skip(11).take(2);
        let ticks: u64 = ticks
            .map(|field| field.parse::<u64>().expect("a number"))
            .sum();
        self.cpu += Duration::from_millis(ticks * MILLISECONDS_PER_TICK);
        let peak = &mut self.peak_bytes[member.index()];
        *peak = member.peak_bytes().max(*peak);
    }
}

/// Linux counts the time of processes in hundredths of a second, whatever its timer does.
const MILLISECONDS_PER_TICK: u64 = 10;

/// The last lines of what the program wrote.
fn end_of(text: &str) -> String {
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(30)..].join("\n")
}
