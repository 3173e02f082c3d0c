//! TLS and Unix sockets: every combination of Ferrite's and etcd's programs, refused clients, certificate files
//! that change while the server runs, and self-signed certificates.

use std::path::Path;
use std::process::Stdio;

use bytes::Bytes;
use ferrite_testkit::tls::{ClientTls, TlsInfo};
use ferrite_testkit::{
    CertFiles, CertParams, Cluster, Member, Outcome, Pki, Ports, ServerKind, WAIT_TIMEOUT,
    Workload, ferrite_program, json_lines, oracle, run, wait_until,
};
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::migration::mixed_clusters::speaks_everywhere;
use crate::support::wire;
use crate::{beside_others, get, put};
use ServerKind::{Etcd, Ferrite};

/// A certificate authority, a server certificate and a client certificate.
struct TlsFiles {
    dir: TempDir,
    pki: Pki,
    server: CertFiles,
    client: CertFiles,
}

fn tls_files() -> TlsFiles {
    let dir = tempfile::tempdir().expect("a folder");
    let pki = Pki::new(dir.path(), "ca");
    let server = pki.issue("server", &CertParams::hosts(&["127.0.0.1", "localhost"]));
    let client = pki.issue("client", &CertParams::common_name("client"));
    TlsFiles {
        dir,
        pki,
        server,
        client,
    }
}

impl TlsFiles {
    /// The flags of a server that requires client certificates.
    fn asking(&self) -> Vec<String> {
        vec![
            format!("--cert-file={}", self.server.cert),
            format!("--key-file={}", self.server.key),
            format!("--trusted-ca-file={}", self.pki.ca()),
            "--client-cert-auth".to_owned(),
        ]
    }

    /// The flags of etcdctl with this certificate.
    fn showing(&self, cert_files: &CertFiles) -> Vec<String> {
        vec![
            format!("--cacert={}", self.pki.ca()),
            format!("--cert={}", cert_files.cert),
            format!("--key={}", cert_files.key),
        ]
    }

    async fn one(&self, kind: ServerKind, flags: &[String]) -> Cluster {
        Cluster::builder()
            .kinds(&[kind])
            .encrypted_clients(self.pki.client(Some(&self.client)))
            .extra_args(&refs(flags))
            .start()
            .await
    }
}

fn refs(texts: &[String]) -> Vec<&str> {
    texts.iter().map(String::as_str).collect()
}

/// Runs etcdctl; a refused connection takes the whole time limit.
fn ctl(program: &Path, endpoint: &str, flags: &[String], command: &[&str]) -> Outcome {
    let mut arguments = vec![format!("--endpoints={endpoint}")];
    arguments.extend_from_slice(flags);
    arguments.extend(command.iter().map(|word| (*word).to_owned()));
    run(program, &arguments, WAIT_TIMEOUT)
}

/// Runs etcdctl with a short time limit, for a connection that must fail. On a busy machine the handshake may take longer, and
/// etcdctl then runs again with a longer limit.
fn refused(program: &Path, endpoint: &str, flags: &[String]) -> String {
    let attempt = |seconds: u64| {
        let mut flags = flags.to_vec();
        flags.push(format!("--command-timeout={seconds}s"));
        flags.push(format!("--dial-timeout={seconds}s"));
        let outcome = ctl(program, endpoint, &flags, &["get", "k"]);
        assert_ne!(outcome.code(), Some(0), "{outcome:?}");
        outcome.text()
    };
    match attempt(1) {
        text if text.contains("did not answer in time") => attempt(10),
        text => text,
    }
}

/// Puts and gets a key with this etcdctl.
fn speaks(program: &Path, endpoint: &str, flags: &[String]) {
    let name = program.display().to_string();
    let outcome = ctl(program, endpoint, flags, &["put", &name, "v"]);
    assert_eq!(outcome.stdout, "OK\n", "{name}: {outcome:?}");
    let outcome = ctl(program, endpoint, flags, &["get", &name]);
    assert_eq!(outcome.stdout, format!("{name}\nv\n"), "{outcome:?}");
}

/// Puts and gets a key with the etcdctl of Ferrite and of etcd.
fn everybody_speaks(endpoint: &str, flags: &[String]) {
    speaks(&ferrite_program("etcdctl"), endpoint, flags);
    speaks(&oracle().join("etcdctl"), endpoint, flags);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_34"]
async fn etcdctl_3_4_speaks_tls_with_ferrite() {
    let _turn = beside_others().await;
    let program = ServerKind::Etcd34.server().with_file_name("etcdctl");
    let tls_files = tls_files();
    let cluster = tls_files.one(Ferrite, &tls_files.asking()).await;
    let flags = tls_files.showing(&tls_files.client);
    speaks(&program, cluster.member(0).endpoint(), &flags);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn every_client_speaks_tls_with_every_server() {
    let _turn = beside_others().await;
    let tls_files = tls_files();
    let kinds = [Ferrite, Etcd];
    for kind in kinds {
        let cluster = tls_files.one(kind, &tls_files.asking()).await;
        let endpoint = cluster.member(0).endpoint();
        assert!(endpoint.starts_with("https://"));
        everybody_speaks(endpoint, &tls_files.showing(&tls_files.client));
        let client = cluster.client(0);
        put(&client, "k", "v").await;
        assert_eq!(get(&client, "k").await.as_deref(), Some("v"));
        // With a certificate, an address without a scheme uses TLS; `http://` does not.
        let bare = endpoint.trim_start_matches("https://");
        let ferrite_etcdctl = ferrite_program("etcdctl");
        let outcome = ctl(
            &ferrite_etcdctl,
            bare,
            &tls_files.showing(&tls_files.client),
            &["get", "k"],
        );
        assert_eq!(outcome.stdout, "k\nv\n", "{outcome:?}");
        let clear = format!("http://{bare}");
        let told = refused(
            &ferrite_etcdctl,
            &clear,
            &tls_files.showing(&tls_files.client),
        );
        if kind == Ferrite {
            let hint = format!("perhaps it speaks TLS: https://{bare}?");
            assert!(told.contains(&hint), "{told}");
            // A client that sends plain HTTP/1 gets an explanation.
            assert_eq!(
                in_clear_text(bare).await,
                "HTTP/1.0 400 Bad Request\r\n\r\nClient sent an HTTP request to an HTTPS server.\n"
            );
        }
    }
}

async fn in_clear_text(address: &str) -> String {
    let mut stream = TcpStream::connect(address).await.expect("it listens");
    let request = b"GET /health HTTP/1.1\r\nHost: a\r\n\r\n";
    stream.write_all(request).await.expect("sent");
    let mut answer = String::new();
    // etcd resets the connection after its answer.
    let _reset = stream.read_to_string(&mut answer).await;
    answer
}

/// Waits until the server has logged that it refused a connection because of `why`.
async fn turned_away(member: &Member, why: &str) {
    let what = format!("\"rejected connection on client endpoint\" because of {why}");
    wait_until(&what, async || {
        let log = member.log();
        log.lines().any(|line| {
            line.contains("rejected connection on client endpoint")
                && line.contains("\"remote-addr\":\"127.0.0.1:")
                && line.contains(why)
        })
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn clients_without_a_valid_certificate_are_refused() {
    let _turn = beside_others().await;
    let tls_files = tls_files();
    let strangers = Pki::new(tls_files.dir.path(), "strangers");
    let stranger = strangers.issue("stranger", &CertParams::common_name("stranger"));
    let old = tls_files
        .pki
        .issue("old", &CertParams::common_name("old").expired());
    let gone = tls_files
        .pki
        .issue("gone", &CertParams::common_name("gone"));
    let unlisted = tls_files
        .pki
        .issue("unlisted", &CertParams::hosts(&["other.example"]));
    let listed = tls_files
        .pki
        .issue("listed", &CertParams::hosts(&["one.example"]));
    let crl = tls_files.pki.revoke("crl.der", &[&gone]);
    let mut flags = tls_files.asking();
    flags.push(format!("--client-crl-file={crl}"));
    flags.push("--client-cert-allowed-hostname=two.example,one.example".to_owned());
    let cluster = Cluster::builder()
        .encrypted_clients(tls_files.pki.client(Some(&listed)))
        .extra_args(&refs(&flags))
        .start()
        .await;
    let member = cluster.member(0);
    put(&cluster.client(0), "k", "v").await;
    let ferrite_etcdctl = ferrite_program("etcdctl");
    let nobody = vec![format!("--cacert={}", tls_files.pki.ca())];
    for (flags, server_says, client_says) in [
        (
            nobody,
            "tls: client didn't provide a certificate",
            "remote error: tls: certificate required",
        ),
        (
            tls_files.showing(&stranger),
            "x509: certificate signed by unknown authority",
            "remote error: tls: unknown certificate authority",
        ),
        (
            tls_files.showing(&old),
            "x509: certificate has expired or is not yet valid",
            "remote error: tls: expired certificate",
        ),
        (
            tls_files.showing(&unlisted),
            "client certificate authentication failed",
            "remote error: tls: bad certificate",
        ),
        (
            vec!["--insecure-transport=false".to_owned()],
            "remote error: tls: bad certificate",
            "x509: certificate signed by unknown authority",
        ),
    ] {
        let text = refused(&ferrite_etcdctl, member.endpoint(), &flags);
        assert!(text.contains(client_says), "{client_says}: {text}");
        assert!(text.contains("Error: context deadline exceeded"), "{text}");
        turned_away(member, server_says).await;
    }
    // The certificate is on the list of allowed names, so only the revocation can refuse it.
    let revoked = tls_files
        .pki
        .issue("revoked", &CertParams::hosts(&["one.example"]));
    let shown = tls_files.showing(&revoked);
    let outcome = ctl(&ferrite_etcdctl, member.endpoint(), &shown, &["get", "k"]);
    assert_eq!(outcome.stdout, "k\nv\n", "{outcome:?}");
    let _ = tls_files.pki.revoke("crl.der", &[&gone, &revoked]);
    let text = refused(&ferrite_etcdctl, member.endpoint(), &shown);
    assert!(
        text.contains("remote error: tls: revoked certificate"),
        "{text}"
    );
    turned_away(member, "transport: certificate serial ").await;
    let etcd_etcdctl = oracle().join("etcdctl");
    for cert_files in [&revoked, &stranger, &unlisted] {
        refused(
            &etcd_etcdctl,
            member.endpoint(),
            &tls_files.showing(cert_files),
        );
    }
    everybody_speaks(member.endpoint(), &tls_files.showing(&listed));
}

/// Without any other setting, a list of common names restricts the clients. The separate metrics port also requires
/// that a certificate is valid for the client's address.
#[tokio::test(flavor = "multi_thread")]
async fn allowed_common_names_restrict_clients_and_metrics_check_the_client_address() {
    let _turn = beside_others().await;
    let tls_files = tls_files();
    let issue = |file: &str, wanted: &CertParams| tls_files.pki.issue(file, wanted);
    let alice = issue("alice", &CertParams::common_name("alice"));
    let bob = issue("bob", &CertParams::common_name("bob"));
    let elsewhere = issue("away", &CertParams::hosts(&["10.1.2.3"]).named("alice"));
    let mut ports = Ports::default();
    let metrics = format!("127.0.0.1:{}", ports.take());
    let path = tls_files.pki.path("etcd.yml");
    let cluster = Cluster::builder()
        .encrypted_clients(tls_files.pki.client(Some(&alice)))
        .extra_args(&[&format!("--config-file={path}")])
        .build();
    let member = cluster.member(0);
    let (peer, client) = (member.peer_url(), member.endpoint());
    let text = format!(
        "data-dir: {}
listen-peer-urls: {peer}
initial-advertise-peer-urls: {peer}
initial-cluster: default={peer}
listen-client-urls: {client}
advertise-client-urls: {client}
listen-metrics-urls: https://{metrics}
client-transport-security:
  cert-file: {}
  key-file: {}
  trusted-ca-file: {}
  client-cert-auth: true
  allowed-cn: [alice]
",
        member.data_dir().display(),
        tls_files.server.cert,
        tls_files.server.key,
        tls_files.pki.ca(),
    );
    std::fs::write(&path, text).expect("a file");
    member.start();
    member.ready(WAIT_TIMEOUT).await;
    put(&cluster.client(0), "k", "v").await;
    let ferrite_etcdctl = ferrite_program("etcdctl");
    let told = refused(&ferrite_etcdctl, client, &tls_files.showing(&bob));
    assert!(
        told.contains("remote error: tls: bad certificate"),
        "{told}"
    );
    turned_away(member, "client certificate authentication failed").await;
    // On the client port the address does not matter.
    let outcome = ctl(
        &ferrite_etcdctl,
        client,
        &tls_files.showing(&elsewhere),
        &["get", "k"],
    );
    assert_eq!(outcome.stdout, "k\nv\n", "{outcome:?}");
    let probe = async |cert_files: &CertFiles| {
        let info = TlsInfo {
            trusted_ca_file: tls_files.pki.ca(),
            client_cert_file: cert_files.cert.clone(),
            client_key_file: cert_files.key.clone(),
            cert_file: cert_files.cert.clone(),
            key_file: cert_files.key.clone(),
            ..TlsInfo::default()
        };
        let tls = ClientTls::new(&info, &["http/1.1"]).expect("a client");
        let stream = TcpStream::connect(&metrics).await.expect("connected");
        match tls.connect("localhost", stream).await {
            Ok(mut stream) => {
                let request =
                    b"GET /metrics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
                let mut text = Vec::new();
                // The server may have closed the connection already.
                let _ = stream.write_all(request).await;
                let _ = stream.read_to_end(&mut text).await;
                String::from_utf8_lossy(&text).into_owned()
            }
            Err(_) => String::new(),
        }
    };
    let page = probe(&alice).await;
    assert!(page.contains("etcd_server_has_leader 1"), "{page}");
    assert_eq!(probe(&elsewhere).await, "");
    turned_away(
        member,
        "x509: certificate is valid for 10.1.2.3, not 127.0.0.1",
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn certificates_change_without_a_restart() {
    let _turn = beside_others().await;
    let tls_files = tls_files();
    let cluster = tls_files.one(Ferrite, &tls_files.asking()).await;
    let member = cluster.member(0);
    let ferrite_etcdctl = ferrite_program("etcdctl");
    let before = cluster.client(0);
    put(&before, "k", "v").await;
    // Replaces everything by files of a new authority: the certificates of server and client, and the trusted
    // authority.
    let next = Pki::new(tls_files.dir.path(), "next");
    let client = next.issue("next-client", &CertParams::common_name("client"));
    let flags = vec![
        format!("--cacert={}", next.ca()),
        format!("--cert={}", client.cert),
        format!("--key={}", client.key),
    ];
    let _ = next.issue("server", &CertParams::hosts(&["127.0.0.1"]));
    let text = refused(&ferrite_etcdctl, member.endpoint(), &flags);
    assert!(text.contains("unknown certificate authority"), "{text}");
    std::fs::copy(next.ca(), tls_files.pki.ca()).expect("copied");
    let outcome = ctl(&ferrite_etcdctl, member.endpoint(), &flags, &["get", "k"]);
    assert_eq!(outcome.stdout, "k\nv\n", "{outcome:?}");
    // Existing connections continue, and an invalid file has no effect.
    std::fs::write(&tls_files.server.key, "half a key").expect("written");
    assert_eq!(get(&before, "k").await.as_deref(), Some("v"));
    let outcome = ctl(&ferrite_etcdctl, member.endpoint(), &flags, &["get", "k"]);
    assert_eq!(outcome.stdout, "k\nv\n", "{outcome:?}");
    assert!(member.logs("failed to create peer certificate"));
}

/// Sends one HTTP/1.1 request.
async fn ask<IO>(mut stream: IO) -> String
where
    IO: tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin,
{
    stream
        .write_all(b"GET /version HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
        .await
        .expect("sent");
    let mut text = Vec::new();
    // The connection may end with or without a TLS close message.
    let _ = stream.read_to_end(&mut text).await;
    String::from_utf8_lossy(&text).into_owned()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn clear_text_and_tls_share_an_address() {
    let _turn = beside_others().await;
    let tls_files = tls_files();
    let mut ports = Ports::default();
    let address = format!("127.0.0.1:{}", ports.take());
    let mut flags = tls_files.asking();
    flags.retain(|flag| flag != "--client-cert-auth" && !flag.starts_with("--trusted"));
    flags.push(format!(
        "--listen-client-urls=http://{address},https://{address}"
    ));
    flags.push(format!("--advertise-client-urls=https://{address}"));
    let cluster = Cluster::builder().extra_args(&refs(&flags)).start().await;
    let trusting = vec![format!("--cacert={}", tls_files.pki.ca())];
    everybody_speaks(&format!("https://{address}"), &trusting);
    everybody_speaks(&format!("http://{address}"), &[]);
    // A silent connection must not delay others.
    let silent = TcpStream::connect(&address).await.expect("connected");
    let plain = TcpStream::connect(&address).await.expect("connected");
    let answer = ask(plain).await;
    assert!(answer.contains("\"etcdserver\":\"3.7.5\""), "{answer}");
    let info = TlsInfo {
        trusted_ca_file: tls_files.pki.ca(),
        ..TlsInfo::default()
    };
    for protocols in [&["http/1.1"][..], &[]] {
        let tls = ClientTls::new(&info, protocols).expect("a client");
        let stream = TcpStream::connect(&address).await.expect("connected");
        let stream = tls.connect("localhost", stream).await.expect("encrypted");
        let answer = ask(stream).await;
        assert!(answer.contains("\"etcdserver\":\"3.7.5\""), "{answer}");
    }
    drop(silent);
    assert!(cluster.member(0).logs("serving client traffic insecurely"));
    assert!(cluster.member(0).logs("serving client traffic securely"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn unix_sockets_serve_with_and_without_tls() {
    let _turn = beside_others().await;
    let tls_files = tls_files();
    // The path of a socket is limited to about a hundred bytes.
    let dir = tempfile::Builder::new()
        .prefix("fu")
        .tempdir_in("/tmp")
        .expect("a folder");
    let socket = |name: &str| dir.path().join(name).display().to_string();
    let (plain, secure) = (socket("plain.sock"), socket("localhost:1"));
    let mut flags = tls_files.asking();
    flags.push(format!(
        "--listen-client-urls=unix://{plain},unixs://{secure}"
    ));
    flags.push(format!(
        "--advertise-client-urls=unix://{plain},unixs://{secure}"
    ));
    let cluster = Cluster::builder().extra_args(&refs(&flags)).start().await;
    everybody_speaks(&format!("unix://{plain}"), &[]);
    everybody_speaks(
        &format!("unixs://{secure}"),
        &tls_files.showing(&tls_files.client),
    );
    let ferrite_etcdctl = ferrite_program("etcdctl");
    let nobody = vec![format!("--cacert={}", tls_files.pki.ca())];
    let text = refused(&ferrite_etcdctl, &format!("unixs://{secure}"), &nobody);
    assert!(text.contains("certificate required"), "{text}");
    // A killed member leaves its socket files behind. The next run reuses them, and removes them at its end.
    cluster.member(0).kill9();
    assert!(Path::new(&plain).exists());
    cluster.start_all().await;
    everybody_speaks(&format!("unix://{plain}"), &[]);
    cluster.member(0).terminate().await;
    assert!(!Path::new(&plain).exists() && !Path::new(&secure).exists());
    // A regular file is not replaced.
    std::fs::write(&plain, "precious").expect("written");
    cluster.member(0).start();
    let status = cluster.member(0).exit(WAIT_TIMEOUT).await;
    assert_eq!(status.code(), Some(1));
    assert!(cluster.member(0).logs("address already in use"));
    assert_eq!(
        std::fs::read_to_string(&plain).expect("still there"),
        "precious"
    );
}

fn peer_flags(pki: &Pki, cert_files: &CertFiles) -> Vec<String> {
    vec![
        format!("--peer-cert-file={}", cert_files.cert),
        format!("--peer-key-file={}", cert_files.key),
        format!("--peer-trusted-ca-file={}", pki.ca()),
        "--peer-client-cert-auth".to_owned(),
    ]
}

/// Starts a cluster, lets members of each kind lead, and lets one catch up by a snapshot.
async fn members_speak_tls(kinds: &[ServerKind], flags: &[String]) {
    let cluster = Cluster::builder()
        .kinds(kinds)
        .encrypted_peers()
        .snapshot_count(100)
        .catchup_entries(10)
        .extra_args(&refs(flags))
        .start()
        .await;
    speaks_everywhere(&cluster, "founded").await;
    for leader in [0, 1] {
        cluster.move_leader(leader).await;
        speaks_everywhere(&cluster, &format!("{leader} leads")).await;
    }
    // A Ferrite leader sends this follower a snapshot.
    cluster.move_leader(0).await;
    cluster.member(2).kill9();
    let load = Workload::new().writers(8).through(0).start(&cluster);
    load.wait_for(400).await;
    let history = load.stop().await;
    cluster.member(2).start();
    cluster.member(2).ready(WAIT_TIMEOUT).await;
    history.check(&cluster).await;
    assert!(cluster.member(0).logs("starting with peer TLS"));
    assert!(cluster.member(2).logs("receiv"), "no snapshot came");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn a_mixed_cluster_uses_peer_tls() {
    let _turn = beside_others().await;
    let tls_files = tls_files();
    let cert_files = tls_files
        .pki
        .issue("peer", &CertParams::hosts(&["127.0.0.1"]).named("member"));
    members_speak_tls(
        &[Ferrite, Etcd, Ferrite],
        &peer_flags(&tls_files.pki, &cert_files),
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn a_mixed_cluster_uses_peer_auto_tls() {
    let _turn = beside_others().await;
    let flags = vec!["--peer-auto-tls".to_owned()];
    members_speak_tls(&[Ferrite, Etcd, Ferrite], &flags).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_with_a_wrong_certificate_name_is_refused() {
    let _turn = beside_others().await;
    let tls_files = tls_files();
    let here = CertParams::hosts(&["127.0.0.1"]);
    let good = tls_files.pki.issue("good", &here.clone().named("member"));
    let bad = tls_files.pki.issue("bad", &here.named("intruder"));
    let elsewhere = tls_files.pki.issue(
        "elsewhere",
        &CertParams::hosts(&["10.1.2.3"]).named("member"),
    );
    // Each member has its own certificate files, so that one can be replaced.
    let file = |index: usize, what: &str| tls_files.pki.path(&format!("m{index}.{what}"));
    let install = |index: usize, cert_files: &CertFiles| {
        std::fs::copy(&cert_files.cert, file(index, "crt")).expect("copied");
        std::fs::copy(&cert_files.key, file(index, "key")).expect("copied");
    };
    for index in 0..3 {
        install(index, &good);
    }
    let mut cluster = Cluster::builder().members(3).encrypted_peers();
    for index in 0..3 {
        let cert_files = CertFiles::at(file(index, "crt"), file(index, "key"));
        let mut flags = peer_flags(&tls_files.pki, &cert_files);
        flags.push("--peer-cert-allowed-cn=chief,member".to_owned());
        cluster = cluster.extra_args_at(index, &refs(&flags));
    }
    let cluster = cluster.start().await;
    speaks_everywhere(&cluster, "founded").await;
    // Requests to a leader that is killed would be lost, so the third member only follows.
    cluster.move_leader(0).await;
    for (cert_files, said) in [
        (&bad, "client certificate authentication failed"),
        (
            &elsewhere,
            "x509: certificate is valid for 10.1.2.3, not 127.0.0.1",
        ),
    ] {
        cluster.member(2).kill9();
        install(2, cert_files);
        cluster.member(2).start();
        for index in 0..2 {
            for line in [said, "rejected connection on peer endpoint"] {
                cluster.member(index).await_log(line).await;
            }
        }
        // The other two members still have a quorum.
        put(&cluster.client(0), "k", said).await;
    }
    // With a valid certificate the member returns without a restart: the files are read again at every handshake.
    install(2, &good);
    cluster.member(2).ready(WAIT_TIMEOUT).await;
    speaks_everywhere(&cluster, "again").await;
}

/// With TLS and HTTP/2, JSON and gRPC share a port. Requests below `/v3/` are JSON, whatever their content type;
/// others are gRPC if their content type says so.
async fn paths_come_before_content_types(endpoint: &str, tls: &ClientTls) {
    let address = endpoint.strip_prefix("https://").expect("encrypted");
    let stream = tokio::net::TcpStream::connect(address).await;
    let stream = tls
        .connect("127.0.0.1", stream.expect("a connection"))
        .await
        .expect("TLS");
    let (mut sender, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(stream))
        .await
        .expect("HTTP/2");
    let connection = tokio::spawn(connection);
    let json = "{\"key\":\"aw==\"}";
    // A read of the key `k` in gRPC's framing.
    let framed = "\0\0\0\0\u{3}\n\u{1}k";
    let call = "/etcdserverpb.KV/Range";
    for (method, path, kind, body, code, grpc, says) in [
        (
            "POST",
            "/v3/kv/range",
            "application/grpc",
            json,
            200,
            None,
            "\"kvs\"",
        ),
        (
            "POST",
            "/v3beta/kv/range",
            "application/grpc",
            json,
            200,
            None,
            "\"kvs\"",
        ),
        (
            "POST",
            "/v3/none",
            "application/grpc+proto",
            json,
            404,
            None,
            "Not Found",
        ),
        (
            "POST",
            call,
            "application/json",
            json,
            404,
            None,
            "404 page not found",
        ),
        (
            "POST",
            call,
            "application/grpc",
            framed,
            200,
            Some("0"),
            "k",
        ),
        ("OPTIONS", call, "application/grpc", "", 200, None, ""),
        ("GET", "/health", "application/json", "", 200, None, "true"),
    ] {
        let request = http::Request::builder()
            .method(method)
            .uri(format!("{endpoint}{path}"))
            .header("content-type", kind)
            .header("te", "trailers")
            .body(Full::new(Bytes::from(body)))
            .expect("a request");
        let what = format!("{method} {path} as {kind} at {endpoint}");
        let answer = sender.send_request(request).await.expect("an answer");
        let (parts, body) = answer.into_parts();
        let body = body.collect().await.expect("all of it");
        let trailers = body.trailers().cloned().unwrap_or_default();
        let status = trailers
            .get("grpc-status")
            .map(|code| code.to_str().expect("text"));
        let said = String::from_utf8_lossy(&body.to_bytes()).into_owned();
        assert_eq!(
            (parts.status.as_u16(), status),
            (code, grpc),
            "{what}: {said}"
        );
        assert!(said.contains(says), "{what}: {said}");
    }
    connection.abort();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn auto_tls_creates_a_certificate_and_reuses_etcds() {
    let _turn = beside_others().await;
    let blind = TlsInfo {
        insecure_skip_verify: true,
        ..TlsInfo::default()
    };
    let blind = std::sync::Arc::new(ClientTls::new(&blind, &["h2"]).expect("a client"));
    let mut founders = vec![Ferrite];
    founders.push(Etcd);
    for founder in founders {
        let cluster = Cluster::builder()
            .kinds(&[founder])
            .encrypted_clients(std::sync::Arc::clone(&blind))
            .extra_args(&["--auto-tls", "--self-signed-cert-validity=2"])
            .start()
            .await;
        let member = cluster.member(0);
        put(&cluster.client(0), "k", "v").await;
        paths_come_before_content_types(member.endpoint(), &blind).await;
        let fixture = member.data_dir().join("fixtures/client/cert.pem");
        let made = std::fs::read(&fixture).expect("a certificate");
        // The second time, Ferrite has already written to the data directory.
        for _ in 0..2 {
            member.terminate().await;
            member.start_as(Ferrite);
            member.ready(WAIT_TIMEOUT).await;
            assert_eq!(std::fs::read(&fixture).expect("still there"), made);
            everybody_speaks(
                member.endpoint(),
                &[
                    "--insecure-transport=false".to_owned(),
                    "--insecure-skip-tls-verify".to_owned(),
                ],
            );
            everybody_speaks(
                member.endpoint(),
                &[format!("--cacert={}", fixture.display())],
            );
        }
    }
}

/// The error of a server that cannot start.
fn complaint(program: &Path, flags: &[String]) -> String {
    let dir = tempfile::tempdir().expect("a folder");
    let mut arguments = vec![format!("--data-dir={}", dir.path().display())];
    arguments.extend_from_slice(flags);
    let outcome = run(program, &arguments, WAIT_TIMEOUT);
    assert_eq!(outcome.code(), Some(1), "{flags:?}: {outcome:?}");
    let text = outcome.text();
    let line = json_lines(&text).rfind(|line| {
        let message = line["msg"].as_str().unwrap_or_default();
        message == "failed to verify flags"
            || message == "discovery failed"
            || message.contains("self-signed")
    });
    let line = line.unwrap_or_else(|| panic!("{flags:?}: no complaint in {text}"));
    format!(
        "{}: {}",
        line["msg"].as_str().unwrap_or_default(),
        line["error"].as_str().unwrap_or_default()
    )
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn invalid_tls_flags_get_etcds_errors() {
    let _turn = beside_others().await;
    let tls_files = tls_files();
    let mut ports = Ports::default();
    let (client, peer) = (ports.take(), ports.take());
    let urls = |clients: &str, peers: &str| {
        vec![
            format!("--listen-client-urls={clients}://127.0.0.1:{client}"),
            format!("--advertise-client-urls={clients}://127.0.0.1:{client}"),
            format!("--listen-peer-urls={peers}://127.0.0.1:{peer}"),
            format!("--initial-advertise-peer-urls={peers}://127.0.0.1:{peer}"),
            format!("--initial-cluster=default={peers}://127.0.0.1:{peer}"),
        ]
    };
    let pair = |prefix: &str| {
        vec![
            format!("--{prefix}cert-file={}", tls_files.server.cert),
            format!("--{prefix}key-file={}", tls_files.server.key),
        ]
    };
    let words = |words: &[&str]| words.iter().map(|w| (*w).to_owned()).collect::<Vec<_>>();
    // The flag tells whether etcd 3.5.1 has the same check and message.
    let cases: Vec<(Vec<String>, String, bool)> = vec![
        (
            urls("https", "http"),
            format!(
                "discovery failed: TLS key/cert (--cert-file, --key-file) must be provided for client url https://127.0.0.1:{client} with HTTPS scheme"
            ),
            true,
        ),
        (
            urls("http", "https"),
            format!(
                "discovery failed: cannot listen on TLS for 127.0.0.1:{peer}: KeyFile and CertFile are not presented"
            ),
            true,
        ),
        (
            [urls("http", "https"), pair("peer-")[..1].to_vec()].concat(),
            format!(
                "discovery failed: KeyFile and CertFile must both be present[key: , cert: {}]",
                tls_files.server.cert
            ),
            true,
        ),
        (
            [urls("https", "http"), pair("")[1..].to_vec()].concat(),
            format!(
                "discovery failed: KeyFile and CertFile must both be present[key: {}, cert: ]",
                tls_files.server.key
            ),
            false,
        ),
        (
            [
                urls("http", "https"),
                pair("peer-"),
                words(&["--peer-client-cert-file=/nowhere"]),
            ]
            .concat(),
            "discovery failed: ClientKeyFile and ClientCertFile must both be present or both absent: key: , cert: /nowhere]".to_owned(),
            true,
        ),
        (
            [
                urls("http", "https"),
                peer_flags(&tls_files.pki, &tls_files.server),
                words(&[
                    "--peer-cert-allowed-cn=a,b",
                    "--peer-cert-allowed-hostname=c",
                ]),
            ]
            .concat(),
            r#"discovery failed: AllowedCNs and AllowedHostnames are mutually exclusive (cns=["a" "b"], hostnames=["c"])"#.to_owned(),
            false,
        ),
        (
            [urls("http", "https"), pair("peer-"), words(&["--cipher-suites=x"])].concat(),
            r#"discovery failed: unexpected TLS cipher suite "x""#.to_owned(),
            true,
        ),
        (
            [urls("http", "http"), words(&["--cipher-suites="])].concat(),
            r#"discovery failed: unexpected TLS cipher suite """#.to_owned(),
            true,
        ),
        (
            [urls("http", "http"), words(&["--auth-token=simple,foo"])].concat(),
            "discovery failed: auth: invalid auth options".to_owned(),
            true,
        ),
        (
            words(&["--tls-min-version=TLS1.1"]),
            r#"failed to verify flags: unexpected TLS version "TLS1.1" (must be one of: TLS1.2, TLS1.3)"#.to_owned(),
            false,
        ),
        (
            words(&["--auto-tls", "--self-signed-cert-validity=0"]),
            "failed to get client self-signed certs: selfSignedCertValidity is invalid,it should be greater than 0".to_owned(),
            true,
        ),
        (
            [
                urls("http", "https"),
                vec![
                    format!("--peer-cert-file={}", tls_files.pki.path("none.crt")),
                    format!("--peer-key-file={}", tls_files.server.key),
                ],
            ]
            .concat(),
            format!(
                "discovery failed: open {}: no such file or directory",
                tls_files.pki.path("none.crt")
            ),
            true,
        ),
    ];
    for (flags, wanted, same) in cases {
        assert_eq!(complaint(&ferrite_program("etcd"), &flags), wanted);
        if same {
            assert_eq!(complaint(&oracle().join("etcd"), &flags), wanted, "etcd");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn etcdctl_of_version_2_speaks_tls() {
    let _turn = beside_others().await;
    let tls_files = tls_files();
    let cluster = tls_files.one(Ferrite, &tls_files.asking()).await;
    let outcome = std::process::Command::new(ferrite_program("etcdctl"))
        .env("ETCDCTL_API", "2")
        .arg(format!("--endpoints={}", cluster.member(0).endpoint()))
        .arg(format!("--ca-file={}", tls_files.pki.ca()))
        .arg(format!("--cert-file={}", tls_files.client.cert))
        .arg(format!("--key-file={}", tls_files.client.key))
        .arg("cluster-health")
        .stdin(Stdio::null())
        .output()
        .expect("etcdctl runs");
    let text = String::from_utf8_lossy(&outcome.stdout);
    assert!(text.contains("cluster is healthy"), "{outcome:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_name_in_a_certificate_is_the_user() {
    let _turn = beside_others().await;
    let tls_files = tls_files();
    let cluster = tls_files.one(Ferrite, &tls_files.asking()).await;
    let endpoint = cluster.member(0).endpoint();
    let named = |name: &str| {
        let cert_files = tls_files.pki.issue(name, &CertParams::common_name(name));
        tls_files.showing(&cert_files)
    };
    let (root, alice, nobody) = (named("root"), named("alice"), named("nobody"));
    let ferrite_etcdctl = ferrite_program("etcdctl");
    let done = |flags: &[String], command: &[&str]| {
        let outcome = ctl(&ferrite_etcdctl, endpoint, flags, command);
        assert_eq!(outcome.code(), Some(0), "{command:?}: {outcome:?}");
    };
    for command in [
        &["user", "add", "root", "--no-password"][..],
        &["role", "add", "root"],
        &["user", "grant-role", "root", "root"],
        &["user", "add", "alice", "--no-password"],
        &["role", "add", "readers"],
        &["role", "grant-permission", "readers", "readwrite", "k"],
        &["user", "grant-role", "alice", "readers"],
        &["auth", "enable"],
    ] {
        done(&root, command);
    }
    done(&alice, &["put", "k", "v"]);
    done(&root, &["put", "other", "v"]);
    for flags in [&alice, &nobody] {
        let outcome = ctl(&ferrite_etcdctl, endpoint, flags, &["put", "other", "v"]);
        assert!(
            outcome.text().contains("permission denied") || outcome.text().contains("user name"),
            "{outcome:?}"
        );
        assert_ne!(outcome.code(), Some(0));
    }
    // With plain HTTP a common name would have no effect, so the server refuses the call instead of ignoring the
    // name; also on old paths.
    let info = TlsInfo {
        trusted_ca_file: tls_files.pki.ca(),
        cert_file: tls_files.client.cert.clone(),
        key_file: tls_files.client.key.clone(),
        ..TlsInfo::default()
    };
    let tls = ClientTls::new(&info, &["http/1.1"]).expect("a client");
    let page = async |path: &str| {
        let stream = TcpStream::connect(wire::address(endpoint)).await;
        let stream = tls.connect("localhost", stream.expect("connected")).await;
        let request = format!("GET {path} HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n");
        let mut stream = stream.expect("encrypted");
        stream.write_all(request.as_bytes()).await.expect("sent");
        let answer = wire::to_the_end(&mut stream, WAIT_TIMEOUT).await;
        wire::Answer::of(&answer.expect("an end"))
    };
    for path in ["/v3/kv/range", "/v3beta/kv/range"] {
        let answer = page(path).await;
        assert_eq!(answer.status, "HTTP/1.1 400 Bad Request");
        assert_eq!(
            answer.body,
            "CommonName of client sending a request against gateway will be ignored and not used as expected\n"
        );
    }
    assert_eq!(page("/version").await.status, "HTTP/1.1 200 OK");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revoked_certificate_is_refused_beside_a_separate_http_port() {
    let _turn = beside_others().await;
    let (tls_files, mut ports) = (tls_files(), ferrite_testkit::Ports::default());
    let [valid, revoked] =
        ["valid", "revoked"].map(|it| tls_files.pki.issue(it, &CertParams::common_name(it)));
    let http = format!("https://127.0.0.1:{}", ports.take());
    let mut flags = tls_files.asking();
    flags.push(format!(
        "--client-crl-file={}",
        tls_files.pki.revoke("crl.der", &[&revoked])
    ));
    flags.push(format!("--listen-client-http-urls={http}"));
    let builder = Cluster::builder().encrypted_clients(tls_files.pki.client(Some(&valid)));
    let cluster = builder.extra_args(&refs(&flags)).start().await;
    put(&cluster.client(0), "k", "v").await;
    let text = refused(
        &ferrite_program("etcdctl"),
        &http,
        &tls_files.showing(&valid),
    );
    assert!(text.contains("this port serves only HTTP"), "{text}");
    for endpoint in [cluster.member(0).endpoint(), &http] {
        let text = refused(
            &ferrite_program("etcdctl"),
            endpoint,
            &tls_files.showing(&revoked),
        );
        assert!(
            text.contains("tls: revoked certificate"),
            "{endpoint}: {text}"
        );
    }
}
