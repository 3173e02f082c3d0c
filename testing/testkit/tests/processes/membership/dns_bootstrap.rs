//! Clusters whose members find each other through SRV records, from the test's own DNS server.

use std::path::Path;
use std::time::Duration;

use ferrite_client::{Client, Config};
use ferrite_testkit::{
    CertParams, NameServer, Pki, Ports, Process, ServerKind, WAIT_TIMEOUT, calls, eventually,
    launch, run, wait_until,
};
use tempfile::TempDir;

use crate::{beside_others, get, put};

/// A member that is not started yet: its name, ports and flags.
struct Planned {
    client: String,
    peer: u16,
    arguments: Vec<String>,
}

fn planned(name: &str, dir: &Path, ports: &mut Ports, scheme: &str, more: &[&str]) -> Planned {
    let client = format!("http://127.0.0.1:{}", ports.take());
    let peer = ports.take();
    let mut arguments = vec![
        format!("--name={name}"),
        format!("--data-dir={}", dir.join(name).display()),
        format!("--listen-client-urls={client}"),
        format!("--advertise-client-urls={client}"),
        format!("--listen-peer-urls={scheme}://127.0.0.1:{peer}"),
        format!("--initial-advertise-peer-urls={scheme}://localhost:{peer}"),
    ];
    arguments.extend(more.iter().map(|argument| (*argument).to_owned()));
    Planned {
        client,
        peer,
        arguments,
    }
}

fn start(member: &Planned, servers: &str) -> Process {
    let mut command = launch::command(ServerKind::Ferrite.server());
    command.env("FERRITE_DNS", servers).args(&member.arguments);
    Process::silent(&mut command).expect("it starts")
}

fn client_of(member: &Planned) -> Client {
    Client::new(Config::new([&member.client])).expect("a client")
}

/// Waits until the member has a leader.
async fn leads(client: &Client) {
    eventually("it has a leader", WAIT_TIMEOUT, async || {
        let status = calls::try_status(client).await;
        (status.ok()?.into_inner().leader != 0).then_some(())
    })
    .await;
}

async fn names(client: &Client) -> Vec<String> {
    let members = calls::members(client).await.into_iter();
    let mut names: Vec<String> = members.map(|member| member.name).collect();
    names.sort();
    names
}

/// Starts three members without a member list in their flags.
async fn found(service: &str, more: &[&str]) {
    let dir = tempfile::tempdir().expect("a folder");
    let mut ports = Ports::default();
    let more = [&["--discovery-srv=a.test"], more].concat();
    let members: Vec<Planned> = ["a", "b", "c"]
        .iter()
        .map(|name| planned(name, dir.path(), &mut ports, "http", &more))
        .collect();
    let hosts: Vec<(&str, u16)> = members.iter().map(|m| ("localhost", m.peer)).collect();
    let server = NameServer::start(&[(service, &hosts)], false);
    let mut running: Vec<Process> = members
        .iter()
        .map(|member| start(member, server.address()))
        .collect();
    let clients: Vec<Client> = members.iter().map(client_of).collect();
    for client in &clients {
        leads(client).await;
    }
    put(&clients[0], "k", "v").await;
    for client in &clients {
        assert_eq!(get(client, "k").await.as_deref(), Some("v"));
    }
    wait_until("each has its name", async || {
        names(&clients[1]).await == ["a", "b", "c"]
    })
    .await;
    // An existing member restarts without DNS.
    drop(running.pop());
    let nobody = format!("127.0.0.1:{}", ports.take());
    running.push(start(members.last().expect("a member"), &nobody));
    let client = clients.last().expect("a client");
    leads(client).await;
    assert_eq!(get(client, "k").await.as_deref(), Some("v"));
}

#[tokio::test(flavor = "multi_thread")]
async fn members_bootstrap_from_srv_records() {
    let _turn = beside_others().await;
    found("_etcd-server._tcp.a.test.", &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_domain_may_list_several_clusters() {
    let _turn = beside_others().await;
    found(
        "_etcd-server-blue._tcp.a.test.",
        &["--discovery-srv-name=blue"],
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn tls_peers_use_the_ssl_srv_records() {
    let _turn = beside_others().await;
    let dir = tempfile::tempdir().expect("a folder");
    let pki = Pki::new(dir.path(), "ca");
    let cert_files = pki.issue("peer", &CertParams::hosts(&["localhost", "127.0.0.1"]));
    let (cert, key, ca) = (
        format!("--peer-cert-file={}", cert_files.cert),
        format!("--peer-key-file={}", cert_files.key),
        format!("--peer-trusted-ca-file={}", pki.ca()),
    );
    let mut ports = Ports::default();
    let more = [
        "--discovery-srv=a.test",
        "--peer-client-cert-auth",
        &cert,
        &key,
        &ca,
    ];
    let members: Vec<Planned> = ["a", "b"]
        .iter()
        .map(|name| planned(name, dir.path(), &mut ports, "https", &more))
        .collect();
    let hosts: Vec<(&str, u16)> = members.iter().map(|m| ("localhost", m.peer)).collect();
    let server = NameServer::start(&[("_etcd-server-ssl._tcp.a.test.", &hosts)], false);
    let _running: Vec<Process> = members
        .iter()
        .map(|member| start(member, server.address()))
        .collect();
    for member in &members {
        leads(&client_of(member)).await;
    }
    put(&client_of(&members[0]), "k", "v").await;
    let other = get(&client_of(&members[1]), "k").await;
    assert_eq!(other.as_deref(), Some("v"));
}

/// The log of a member that refuses to start; it must leave nothing on disk.
fn refused(member: &Planned, dir: &TempDir, server: &NameServer) -> String {
    let mut words = vec![
        format!("FERRITE_DNS={}", server.address()),
        ServerKind::Ferrite.server().display().to_string(),
    ];
    words.extend(member.arguments.iter().cloned());
    let outcome = run(Path::new("/usr/bin/env"), &words, Duration::from_secs(30));
    assert_eq!(outcome.code(), Some(1), "{}", outcome.text());
    assert!(!dir.path().join("m/member").exists());
    outcome.text()
}

/// Asserts that the log contains this text.
fn said(log: &str, text: &str) {
    let text = text.replace('"', "\\\"").replace('\n', "\\n");
    assert!(log.contains(&text), "{text}: {log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_srv_records_get_etcds_errors() {
    let _turn = beside_others().await;
    let dir = tempfile::tempdir().expect("a folder");
    let mut ports = Ports::default();
    let server = NameServer::start(&[], false);
    let mut member = |more: &[&str]| planned("m", dir.path(), &mut ports, "http", more);
    // The name has no records.
    let log = refused(&member(&["--discovery-srv=b.test"]), &dir, &server);
    let lookup = |service: &str| {
        let address = server.address();
        format!(
            "error querying DNS SRV records for _{service} lookup _{service}._tcp.b.test on {address}: no such host"
        )
    };
    let (tls, plain) = (lookup("etcd-server-ssl"), lookup("etcd-server"));
    said(&log, "failed to resolve during SRV discovery");
    said(&log, "discovery failed");
    said(
        &log,
        &format!("error setting up initial cluster: {tls}\n{plain}"),
    );
    // The records list other members, but not this one.
    server.list("_etcd-server._tcp.c.test.", &[("localhost", 1)]);
    let log = refused(&member(&["--discovery-srv=c.test"]), &dir, &server);
    said(
        &log,
        "error setting up initial cluster: cannot find local etcd member \"m\" in SRV records",
    );
    // The records list this member, but for an encrypted connection.
    let mistaken = member(&["--discovery-srv=d.test"]);
    let port = mistaken.peer;
    server.list("_etcd-server-ssl._tcp.d.test.", &[("localhost", port)]);
    let log = refused(&mistaken, &dir, &server);
    said(
        &log,
        &format!(
            "bootstrap at https://localhost:{port} from DNS for etcd-server-ssl has scheme mismatch with expected peer http://localhost:{port}"
        ),
    );
    // A service name without a domain finds no records.
    let log = refused(&member(&["--discovery-srv-name=blue"]), &dir, &server);
    said(
        &log,
        "couldn't find local name \"m\" in the initial cluster configuration",
    );
    // Only one way of discovery may be set.
    let conflict = "multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\", \"discovery-endpoints\" or \"discovery-srv\"";
    for other in [
        &["--initial-cluster=m=http://localhost:1"][..],
        &["--discovery-endpoints=localhost:1", "--discovery-token=t"],
    ] {
        let flags = [&["--discovery-srv=a.test"], other].concat();
        let log = refused(&member(&flags), &dir, &server);
        said(&log, conflict);
    }
}
