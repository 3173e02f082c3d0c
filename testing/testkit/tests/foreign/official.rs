//! The official clients for Go and Java. Each is one program with scenarios that describe etcd's behavior.
//! It runs against etcd first: a scenario that fails there would prove nothing.

use std::path::{Path, PathBuf};
use std::time::Duration;

use ferrite_testkit::{
    CertParams, Cluster, Pki, Ports, TestProcess, ferrite_program, lock_file, oracle, run,
};
use tempfile::TempDir;

use super::client;

/// The time limit for all scenarios of a program; each scenario also has its own.
const LIMIT: Duration = Duration::from_secs(600);

/// The connection between the program and the server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Transport {
    Plain,
    /// With client certificates.
    Tls,
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR, FERRITE_CLIENTS_DIR/go-client"]
async fn the_go_client_works_in_plain_text() {
    passes("go-client", Transport::Plain, false).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR, FERRITE_CLIENTS_DIR/go-client"]
async fn the_go_client_works_over_tls() {
    passes("go-client", Transport::Tls, false).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR, FERRITE_CLIENTS_DIR/go-client"]
async fn the_go_client_works_through_the_grpc_proxy() {
    passes("go-client", Transport::Plain, true).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long run, needs ETCD_ORACLE_DIR, FERRITE_CLIENTS_DIR/jetcd-client"]
async fn jetcd_works_in_plain_text() {
    passes("jetcd-client", Transport::Plain, false).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR, FERRITE_CLIENTS_DIR/jetcd-client"]
async fn jetcd_works_over_tls() {
    passes("jetcd-client", Transport::Tls, false).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs FERRITE_CLIENTS_DIR/go-client"]
async fn a_rolling_restart_fails_no_call_of_the_go_client() {
    restart_beside_calls(Transport::Plain, Duration::ZERO).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs FERRITE_CLIENTS_DIR/go-client"]
async fn a_rolling_restart_fails_no_call_of_the_go_client_over_tls_on_slow_disks() {
    restart_beside_calls(Transport::Tls, Duration::from_millis(100)).await;
}

async fn restart_beside_calls(transport: Transport, sync_time: Duration) {
    let dir = TempDir::new().expect("a temporary directory");
    let builder = Cluster::builder().members(3).election_ms(2_000);
    let mut builder = builder
        .sync_time(sync_time)
        .extra_args(&["--bcrypt-cost=4"]);
    let mut arguments = Vec::from(["-only=rolling_restart", "-timeout=5m"].map(str::to_owned));
    if transport == Transport::Tls {
        let pki = Pki::new(dir.path(), "ca");
        let server = pki.issue("server", &CertParams::hosts(&["127.0.0.1"]));
        builder = builder.encrypted_clients(pki.client(None)).extra_args(&[
            &format!("--cert-file={}", server.cert),
            &format!("--key-file={}", server.key),
        ]);
        arguments.push(format!("-cacert={}", pki.ca()));
    }
    let cluster = builder.start().await;
    let addresses = Vec::from_iter(cluster.members().iter().map(|it| it.address()));
    arguments.push(format!("-endpoints={}", addresses.join(",")));
    let log = dir.path().join("client.log");
    let calls = TestProcess::start(
        &client("go-client"),
        &arguments,
        &[],
        &log,
        "all calls have begun",
    )
    .await;
    for member in cluster.members().iter().cycle().take(9) {
        member.terminate().await;
        member.start();
        member.await_log("ready to serve client requests").await;
    }
    let status = calls.terminate().await;
    assert!(
        status.success(),
        "{}",
        std::fs::read_to_string(log).unwrap_or_default()
    );
}

async fn passes(name: &str, transport: Transport, proxied: bool) {
    let program = client(name);
    // One program at a time, because some scenarios measure times.
    let _turn = lock_file(env!("CARGO_TARGET_TMPDIR"), "official-clients");
    if let Err(why) = exercise(&program, &oracle().join("etcd"), transport, proxied).await {
        panic!("the program proves nothing, it fails against etcd:\n{why}");
    }
    if let Err(why) = exercise(&program, &ferrite_program("etcd"), transport, proxied).await {
        panic!("passes against etcd, fails against Ferrite:\n{why}");
    }
}

/// Runs the program against one member of `server`, or against the grpc-proxy of the same kind in front of it.
async fn exercise(
    program: &Path,
    server: &Path,
    transport: Transport,
    proxied: bool,
) -> Result<(), String> {
    let dir = TempDir::new().expect("a temporary directory");
    let mut ports = Ports::default();
    let pki = Pki::new(dir.path(), "ca");
    let member = Member::start(server, &dir, &mut ports, &pki, transport).await;
    let mut endpoint = member.address.clone();
    let mut arguments = Vec::new();
    let proxy = if proxied {
        endpoint = format!("127.0.0.1:{}", ports.take());
        arguments.push("-proxied".to_owned());
        Some(start_proxy(server, &dir, &endpoint, &member.address).await)
    } else {
        None
    };
    arguments.push(format!("-endpoints={endpoint}"));
    if program.ends_with("go-client") && server == ferrite_program("etcd") {
        arguments.push("-ferrite".to_owned());
    }
    if transport == Transport::Tls {
        let client = pki.issue("client", &CertParams::common_name("client"));
        let nameless = pki.issue("nameless", &CertParams::hosts(&["127.0.0.1"]));
        arguments.extend([
            format!("-cacert={}", pki.ca()),
            format!("-cert={}", client.cert),
            format!("-key={}", client.key),
            format!("-nameless-cert={}", nameless.cert),
            format!("-nameless-key={}", nameless.key),
        ]);
    }
    let outcome = run(program, &arguments, LIMIT);
    eprint!("{}", outcome.stdout);
    if outcome.code() == Some(0) {
        return Ok(());
    }
    let proxy_log = proxy.map(|proxy| tail(&proxy)).unwrap_or_default();
    Err(format!(
        "{:?}\n{}--- end of the log\n{}{proxy_log}",
        outcome.status,
        outcome.text(),
        tail(&member.running)
    ))
}

fn tail(running: &TestProcess) -> String {
    let log = running.log();
    let lines: Vec<&str> = log.lines().rev().take(10).collect();
    lines
        .into_iter()
        .rev()
        .map(|line| format!("{line}\n"))
        .collect()
}

/// A cluster of one member.
struct Member {
    running: TestProcess,
    /// Where clients reach it, without a scheme.
    address: String,
}

impl Member {
    async fn start(
        server: &Path,
        dir: &TempDir,
        ports: &mut Ports,
        pki: &Pki,
        transport: Transport,
    ) -> Self {
        let address = format!("127.0.0.1:{}", ports.take());
        let peer = format!("http://127.0.0.1:{}", ports.take());
        let scheme = match transport {
            Transport::Plain => "http",
            Transport::Tls => "https",
        };
        let url = format!("{scheme}://{address}");
        let mut arguments = vec![
            "--name=m".to_owned(),
            format!("--data-dir={}", dir.path().join("data").display()),
            format!("--listen-client-urls={url}"),
            format!("--advertise-client-urls={url}"),
            format!("--listen-peer-urls={peer}"),
            format!("--initial-advertise-peer-urls={peer}"),
            format!("--initial-cluster=m={peer}"),
            // etcd treats values near the largest number as "no limit".
            format!("--max-concurrent-streams={}", u32::MAX - 1),
        ];
        if transport == Transport::Tls {
            let own = pki.issue("server", &CertParams::hosts(&["127.0.0.1"]));
            arguments.extend([
                format!("--cert-file={}", own.cert),
                format!("--key-file={}", own.key),
                format!("--trusted-ca-file={}", pki.ca()),
                "--client-cert-auth".to_owned(),
            ]);
        }
        let log: PathBuf = dir.path().join("member.log");
        let running =
            TestProcess::start(server, &arguments, &[], &log, "serving client traffic").await;
        Member { running, address }
    }
}

async fn start_proxy(server: &Path, dir: &TempDir, address: &str, member: &str) -> TestProcess {
    let arguments = [
        "grpc-proxy",
        "start",
        &format!("--listen-addr={address}"),
        &format!("--advertise-client-url={address}"),
        &format!("--endpoints={member}"),
    ];
    let log = dir.path().join("proxy.log");
    TestProcess::start(server, &arguments, &[], &log, "started gRPC proxy").await
}
