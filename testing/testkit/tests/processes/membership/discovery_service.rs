//! Members that find each other through a discovery service, which is another cluster of Ferrite or etcd. etcd
//! itself supports this from 3.6 on.

use std::path::Path;
use std::time::Duration;

use ferrite_client::{Client, Config};
use ferrite_proto::authpb::permission::Type;
use ferrite_testkit::{
    CertParams, Cluster, Pki, Ports, Process, ServerKind, TestProcess, WAIT_TIMEOUT, calls,
    eventually, launch, run, wait_until,
};
use tempfile::TempDir;

use crate::security::auth::{CHEAP, add_role, add_user, enable, grant_role, permit};
use crate::{beside_others, get, put};
use ServerKind::{Etcd, Ferrite};

/// The flags of a member that discovers the others with this token.
fn arguments(name: &str, dir: &Path, ports: &mut Ports, meeting: &[String]) -> Vec<String> {
    let mut arguments = ports.member(name).flags(&dir.join(name));
    arguments.extend(meeting.iter().cloned());
    arguments
}

fn start(arguments: &[String]) -> Process {
    let mut command = launch::command(Ferrite.server());
    Process::silent(command.args(arguments)).expect("it starts")
}

fn client_of(arguments: &[String]) -> Client {
    let url = arguments
        .iter()
        .find_map(|argument| argument.strip_prefix("--listen-client-urls="))
        .expect("a URL");
    Client::new(Config::new([url])).expect("a client")
}

struct DiscoveryService {
    dir: TempDir,
    service: Cluster,
    ports: Ports,
}

impl DiscoveryService {
    async fn new(service: ServerKind) -> Self {
        DiscoveryService {
            dir: tempfile::tempdir().expect("a folder"),
            service: Cluster::builder().kinds(&[service]).start().await,
            ports: Ports::default(),
        }
    }

    fn meeting(&self, token: &str) -> Vec<String> {
        vec![
            format!(
                "--discovery-endpoints={}",
                self.service.member(0).endpoint()
            ),
            format!("--discovery-token={token}"),
        ]
    }

    async fn size(&self, token: &str, size: &str) {
        let key = format!("/_etcd/registry/{token}/_config/size");
        put(&self.service.client(0), &key, size).await;
    }
}

/// Forms a cluster by discovery; a further member must get an error that the cluster is full.
async fn meet(service: ServerKind, count: usize) {
    let mut discovery = DiscoveryService::new(service).await;
    discovery.size("t", &count.to_string()).await;
    let meeting = discovery.meeting("t");
    let members: Vec<_> = (0..count)
        .map(|index| {
            let name = format!("d{index}");
            arguments(&name, discovery.dir.path(), &mut discovery.ports, &meeting)
        })
        .collect();
    let mut running: Vec<_> = members.iter().map(|flags| start(flags)).collect();
    let clients: Vec<Client> = members.iter().map(|flags| client_of(flags)).collect();
    for client in &clients {
        eventually("it has a leader", WAIT_TIMEOUT, async || {
            let status = calls::try_status(client).await.ok()?.into_inner();
            (status.leader != 0).then_some(())
        })
        .await;
    }
    put(&clients[0], "k", "v").await;
    let wanted: Vec<String> = (0..count).map(|index| format!("d{index}")).collect();
    wait_until("every member has its name", async || {
        let members = calls::members(&clients[0]).await.into_iter();
        let mut names: Vec<String> = members.map(|member| member.name).collect();
        names.sort();
        names == wanted
    })
    .await;
    for client in &clients {
        assert_eq!(get(client, "k").await.as_deref(), Some("v"));
    }
    // An existing member restarts without the service. A member too many is refused.
    drop(running.pop());
    running.push(start(members.last().expect("a member")));
    let client = clients.last().expect("a client");
    eventually("it is back", WAIT_TIMEOUT, async || {
        calls::try_status(client).await.ok()
    })
    .await;
    let late = arguments("late", discovery.dir.path(), &mut discovery.ports, &meeting);
    let outcome = run(&Ferrite.server(), &late, Duration::from_secs(30));
    assert_eq!(outcome.code(), Some(1), "{}", outcome.text());
    for text in [
        "failed to bootstrap; discovery token was already used",
        "failed to join discovery cluster (discovery: cluster is full)",
        "do not reuse discovery token; generate a new one to bootstrap a cluster",
    ] {
        assert!(outcome.text().contains(text), "{text}: {}", outcome.text());
    }
    assert!(!discovery.dir.path().join("late/member").exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn members_bootstrap_through_a_ferrite_discovery_service() {
    let _turn = beside_others().await;
    meet(Ferrite, 3).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn members_bootstrap_through_an_etcd_discovery_service() {
    let _turn = beside_others().await;
    meet(Etcd, 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unknown_discovery_token_ends_the_start_at_once() {
    let _turn = beside_others().await;
    let mut discovery = DiscoveryService::new(Ferrite).await;
    discovery.size("bad", "some").await;
    discovery.size("none", "0").await;
    discovery.size("url", "1").await;
    put(
        &discovery.service.client(0),
        "/_etcd/registry/other/members/1",
        "nonsense",
    )
    .await;
    for (token, error) in [
        ("nobody", "discovery: size key not found"),
        ("bad", "discovery: size key is bad"),
        ("none", "discovery: size key is bad"),
    ] {
        let meeting = discovery.meeting(token);
        let flags = arguments("m", discovery.dir.path(), &mut discovery.ports, &meeting);
        let outcome = run(&Ferrite.server(), &flags, Duration::from_secs(30));
        assert_eq!(outcome.code(), Some(1), "{}", outcome.text());
        let text = format!("failed to join discovery cluster ({error})");
        assert!(outcome.text().contains(&text), "{text}: {}", outcome.text());
    }
}

/// The service is not running yet. The waiting member still ends on a signal, and joins once the service runs.
#[tokio::test(flavor = "multi_thread")]
async fn members_wait_for_a_late_discovery_service() {
    let _turn = beside_others().await;
    let mut discovery = DiscoveryService::new(Ferrite).await;
    discovery.size("t", "1").await;
    discovery.service.member(0).kill9();
    let meeting = discovery.meeting("t");
    let flags = arguments("m", discovery.dir.path(), &mut discovery.ports, &meeting);
    let _running = start(&flags);
    // The service is late by this time.
    tokio::time::sleep(Duration::from_millis(500)).await;
    discovery.service.member(0).start();
    let client = client_of(&flags);
    eventually("it serves", WAIT_TIMEOUT * 2, async || {
        calls::try_status(&client).await.ok()
    })
    .await;
}

/// A service that requires client certificates and a user. Only a member with both can register; one with wrong
/// credentials fails at once.
async fn meet_by_invitation(kind: ServerKind) {
    let dir = tempfile::tempdir().expect("a folder");
    let pki = Pki::new(dir.path(), "ca");
    let server = pki.issue("server", &CertParams::hosts(&["127.0.0.1"]));
    // The certificate has no common name, because etcd would use it as the user.
    let cert_files = pki.issue("client", &CertParams::hosts(&["127.0.0.1"]));
    let service = Cluster::builder()
        .kinds(&[kind])
        .encrypted_clients(pki.client(Some(&cert_files)))
        .extra_args(&[
            &format!("--cert-file={}", server.cert),
            &format!("--key-file={}", server.key),
            &format!("--trusted-ca-file={}", pki.ca()),
            "--client-cert-auth",
            CHEAP,
        ])
        .start()
        .await;
    let client = service.client(0);
    for token in ["checked", "unchecked"] {
        put(
            &client,
            &format!("/_etcd/registry/{token}/_config/size"),
            "1",
        )
        .await;
    }
    add_role(&client, "root").await.expect("a role");
    add_user(&client, "root", "r").await.expect("a user");
    grant_role(&client, "root", "root").await.expect("granted");
    add_role(&client, "founders").await.expect("a role");
    let (from, to) = ("/_etcd/registry/", "/_etcd/registry0");
    let permitted = permit(&client, "founders", Type::Readwrite, from, to);
    permitted.await.expect("permitted");
    add_user(&client, "founder", "p").await.expect("a user");
    let granted = grant_role(&client, "founder", "founders");
    granted.await.expect("granted");
    enable(&client).await.expect("enabled");

    let mut ports = Ports::default();
    let endpoint = service.member(0).endpoint().to_owned();
    let mut flags = |name: &str, token: &str, more: &[&str]| {
        let mut meeting = vec![
            format!("--discovery-endpoints={endpoint}"),
            format!("--discovery-token={token}"),
            "--discovery-insecure-transport=false".to_owned(),
            format!("--discovery-cert={}", cert_files.cert),
            format!("--discovery-key={}", cert_files.key),
        ];
        meeting.extend(more.iter().map(|flag| (*flag).to_owned()));
        arguments(name, dir.path(), &mut ports, &meeting)
    };
    let ca = format!("--discovery-cacert={}", pki.ca());
    for (more, error) in [
        (
            &[&*ca, "--discovery-user=founder", "--discovery-password=x"][..],
            "etcdserver: authentication failed, invalid user ID or password",
        ),
        (
            &["--discovery-cacert=/nonexistent"],
            "open /nonexistent: no such file or directory",
        ),
    ] {
        let flags = flags("refused", "checked", more);
        let outcome = run(&Ferrite.server(), &flags, Duration::from_secs(30));
        assert_eq!(outcome.code(), Some(1), "{}", outcome.text());
        let text = format!("failed to join discovery cluster ({error})");
        assert!(outcome.text().contains(&text), "{text}: {}", outcome.text());
    }
    // The service's certificate is signed by an authority that this machine does not trust.
    let unknown = flags("m", "checked", &["--discovery-request-timeout=2s"]);
    let log = dir.path().join("untrusted.log");
    let retry = "retry connecting to discovery service";
    let waiting = TestProcess::start(&Ferrite.server(), &unknown, &[], &log, retry).await;
    waiting
        .logs("x509: certificate signed by unknown authority")
        .await;
    drop(waiting);

    for (name, token, more) in [
        (
            "a",
            "checked",
            &[&*ca, "--discovery-user=founder", "--discovery-password=p"][..],
        ),
        (
            "b",
            "unchecked",
            &[
                "--discovery-insecure-skip-tls-verify",
                "--discovery-user=founder:p",
            ],
        ),
    ] {
        let flags = flags(name, token, more);
        let _running = start(&flags);
        let client = client_of(&flags);
        eventually("it serves", WAIT_TIMEOUT, async || {
            calls::try_status(&client)
                .await
                .ok()
                .filter(|status| status.get_ref().leader != 0)
        })
        .await;
        assert!(dir.path().join(name).join("member").exists());
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn a_discovery_service_may_require_certificates_and_a_user() {
    let _turn = beside_others().await;
    meet_by_invitation(Ferrite).await;
    meet_by_invitation(Etcd).await;
}
