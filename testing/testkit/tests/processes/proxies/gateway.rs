//! `etcd gateway` of Ferrite and etcd: where it forwards connections, and how it reports invalid flags.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use ferrite_testkit::{
    Client, ClientConfig, Cluster, NameServer, Outcome, Ports, ServerKind, TestProcess,
    WAIT_TIMEOUT, calls, eventually, requests, run,
};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::{beside_others, get, put};
use ServerKind::{Etcd, Ferrite};

/// A gateway that ends with the test.
pub(crate) struct Gateway {
    running: TestProcess,
    pub(crate) address: String,
    _ports: Ports,
}

impl Gateway {
    pub(crate) async fn start(
        dir: &TempDir,
        arguments: &[&str],
        variables: &[(&str, &str)],
    ) -> Self {
        let mut ports = Ports::default();
        let address = format!("127.0.0.1:{}", ports.take());
        let first = ["gateway", "start", "--listen-addr", &address];
        let log = dir.path().join(format!("{address}.log"));
        let running = TestProcess::start(
            &Ferrite.server(),
            &[&first, arguments].concat(),
            variables,
            &log,
            "ready to proxy client requests",
        )
        .await;
        Gateway {
            running,
            address,
            _ports: ports,
        }
    }

    fn client(&self) -> Client {
        Client::new(ClientConfig::new([&self.address])).expect("a client")
    }

    /// What the server at the other end of a new connection sends.
    async fn greeting(&self) -> String {
        let mut stream = TcpStream::connect(&self.address).await.expect("accepted");
        let mut said = String::new();
        // The gateway closes the connection without data when no server runs.
        let _ended = stream.read_to_string(&mut said).await;
        said
    }
}

/// A server that sends its name on every connection, until this is dropped.
struct Named(tokio::task::JoinHandle<()>);

impl Named {
    async fn at(port: u16, name: &'static str) -> Self {
        let listener = TcpListener::bind(("127.0.0.1", port)).await.expect("bound");
        Named(tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let _gone = stream.write_all(name.as_bytes()).await;
            }
        }))
    }

    async fn stop(self) {
        self.0.abort();
        let _aborted = self.0.await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_reach_a_cluster_that_loses_members() {
    let _turn = beside_others().await;
    let dir = tempfile::tempdir().expect("a folder");
    let cluster = Cluster::builder().members(3).start().await;
    let endpoints: Vec<&str> = (0..3).map(|at| cluster.member(at).endpoint()).collect();
    let endpoints = format!("--endpoints={}", endpoints.join(","));
    let gateway = Gateway::start(&dir, &[&endpoints, "--retry-delay=200ms"], &[]).await;
    let mut seen = BTreeSet::new();
    for at in 0..6 {
        let client = gateway.client();
        put(&client, "k", &at.to_string()).await;
        let status = calls::try_status(&client).await;
        let header = status.expect("a status").into_inner().header;
        seen.insert(header.expect("a header").member_id);
    }
    assert_eq!(seen.len(), 3, "connections go to all members in turn");
    cluster.member(0).kill9();
    for at in 0..6 {
        let client = gateway.client();
        eventually("it is served", WAIT_TIMEOUT, async || {
            let request = requests::put("k", at.to_string());
            client.kv().put(request).await.ok()
        })
        .await;
        assert_eq!(get(&client, "k").await, Some(at.to_string()));
    }
    gateway.running.logs("deactivated endpoint").await;
    gateway
        .running
        .logs("failed to activate endpoint (stay inactive for another interval)")
        .await;
    cluster.member(0).start();
    cluster.member(0).ready(WAIT_TIMEOUT).await;
    gateway.running.logs("\"activated\"").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_down_endpoint_is_skipped_until_it_returns() {
    let _turn = beside_others().await;
    let dir = tempfile::tempdir().expect("a folder");
    let mut ports = Ports::default();
    let [first, second] = [ports.take(), ports.take()];
    let a = Named::at(first, "a").await;
    let endpoints = format!("--endpoints=http://127.0.0.1:{first},127.0.0.1:{second}");
    let gateway = Gateway::start(&dir, &[&endpoints, "--retry-delay=100ms"], &[]).await;
    for _ in 0..4 {
        assert_eq!(gateway.greeting().await, "a");
    }
    let b = Named::at(second, "b").await;
    gateway.running.logs("\"activated\"").await;
    let turns = [gateway.greeting().await, gateway.greeting().await];
    assert!(
        turns.contains(&"a".to_owned()) && turns.contains(&"b".to_owned()),
        "{turns:?}"
    );
    // No server is running.
    a.stop().await;
    b.stop().await;
    for _ in 0..2 {
        assert_eq!(gateway.greeting().await, "");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn members_come_from_srv_records() {
    let _turn = beside_others().await;
    let dir = tempfile::tempdir().expect("a folder");
    let mut ports = Ports::default();
    let [listed, given] = [ports.take(), ports.take()];
    let _a = Named::at(listed, "listed").await;
    let _b = Named::at(given, "given").await;
    let server = NameServer::start(
        &[
            ("_etcd-client._tcp.a.test.", &[("localhost", listed)]),
            ("_etcd-client-ssl._tcp.b.test.", &[("localhost", listed)]),
            ("_etcd-client-blue._tcp.c.test.", &[("localhost", listed)]),
        ],
        false,
    );
    let variables = [("FERRITE_DNS", server.address())];
    let endpoints = format!("--endpoints=127.0.0.1:{given}");
    for (flags, said) in [
        (
            &["--discovery-srv=a.test", "--insecure-discovery"][..],
            "listed",
        ),
        // An unencrypted endpoint from DNS is not trusted by default.
        (&["--discovery-srv=a.test"], "given"),
        (&["--discovery-srv=b.test"], "listed"),
        (
            &[
                "--discovery-srv=c.test",
                "--discovery-srv-name=blue",
                "--insecure-discovery",
            ],
            "listed",
        ),
    ] {
        let flags = [flags, &[&endpoints]].concat();
        let gateway = Gateway::start(&dir, &flags, &variables).await;
        assert_eq!(gateway.greeting().await, said, "{flags:?}");
        gateway.running.logs("discovered cluster from SRV").await;
    }
}

fn told(program: &Path, arguments: &[&str]) -> Outcome {
    run(program, arguments, Duration::from_secs(20))
}

/// The output without log lines.
fn words(outcome: &Outcome) -> String {
    let both = outcome.stdout.lines().chain(outcome.stderr.lines());
    let lines = both.filter(|line| !line.starts_with('{'));
    lines.collect::<Vec<_>>().join("\n")
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn invalid_gateway_flags_get_etcds_errors() {
    let _turn = beside_others().await;
    let ferrite = Ferrite.server();
    for (arguments, says) in [
        (
            &["--listen-addr=bad"][..],
            "failed to validate listen address: bad",
        ),
        (
            &["--listen-addr=nohost.invalid:1"],
            "failed to resolve listen host: nohost.invalid",
        ),
        (&["--endpoints=bad"], "error parsing endpoint \"bad\""),
        (
            &["--endpoints=nohost.invalid:1"],
            "failed to resolve endpoint host: nohost.invalid",
        ),
        (
            &["--endpoints=127.0.0.1:1", "--listen-addr=127.0.0.1:1"],
            "SRV or endpoint (127.0.0.1:1->127.0.0.1:1) should not resolve to the gateway listen addr (127.0.0.1:1)",
        ),
    ] {
        let flags = [&["gateway", "start"], arguments].concat();
        let outcome = told(&ferrite, &flags);
        assert_eq!((outcome.code(), &words(&outcome)[..]), (Some(1), says));
        let etcd = told(&Etcd.server(), &flags);
        assert_eq!((etcd.code(), &words(&etcd)[..]), (Some(1), says));
    }
    for arguments in [
        &["gateway", "start", "--bogus"][..],
        &["gateway", "--bogus"],
        &["gateway", "start", "--retry-delay=x"],
        &["gateway", "start", "--insecure-discovery=maybe"],
        &["gateway", "start", "--endpoints"],
        &["gateway"],
        &["gateway", "--help"],
        &["gateway", "start", "-h"],
    ] {
        let ferrite = told(&ferrite, arguments);

        let etcd = told(&Etcd.server(), arguments);
        assert_eq!(ferrite.code(), etcd.code(), "{arguments:?}");
        // Both report the same mistake; only the usage text that follows differs.
        let mistake = |outcome: &Outcome| {
            let text = words(outcome);
            let first = text.lines().next().unwrap_or_default();
            let last = text.lines().last().unwrap_or_default();
            first
                .starts_with("Error")
                .then(|| format!("{first}\n{last}"))
        };
        assert_eq!(mistake(&ferrite), mistake(&etcd), "{arguments:?}");
        assert_eq!(
            ferrite.stdout.is_empty(),
            etcd.stdout.is_empty(),
            "{arguments:?}"
        );
    }
}
