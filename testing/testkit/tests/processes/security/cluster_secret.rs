//! Members and tools that have only the cluster secret, and the files that `etcdctl cert issue` writes.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use ferrite_client::tls::secret::{Holder, SecretFile, SecretUse};
use ferrite_client::tls::{ClientTls, TlsInfo};
use ferrite_testkit::ServerKind::{Etcd, Ferrite, Witness};
use ferrite_testkit::{
    CertParams, Cluster, Outcome, Pki, WAIT_TIMEOUT, put_until_accepted, run, run_ferrite,
    wait_until,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::{beside_others, get};

/// Runs `etcdctl`. No argument has a space.
pub(super) async fn etcdctl(line: String) -> Outcome {
    let run = move || run_ferrite("etcdctl", &Vec::from_iter(line.split_whitespace()));
    tokio::task::spawn_blocking(run)
        .await
        .expect("etcdctl runs")
}

pub(super) async fn succeeds(line: String) -> String {
    // On a busy machine, a login can take longer than the default limit.
    let outcome = etcdctl(format!("{line} --dial-timeout=30s --command-timeout=30s")).await;
    assert_eq!(outcome.code(), Some(0), "{line}: {}", outcome.text());
    outcome.stdout
}

pub(super) async fn fails(line: String, reason: &str) {
    let outcome = etcdctl(line.clone()).await;
    let is_refused = outcome.code() != Some(0) && outcome.text().contains(reason);
    assert!(is_refused, "{line}: {}", outcome.text());
}

pub(super) async fn new_secret() -> String {
    succeeds("cluster secret".into()).await
}

/// The flags of a tool that has this secret.
pub(super) fn with_secret(endpoint: &str, file: &Path) -> String {
    format!(
        "--endpoints={endpoint} --cluster-secret-file={}",
        file.display()
    )
}

/// Issues files into a directory, and returns the flags of a client that has them.
pub(super) async fn issue(secret: &Path, directory: &Path, arguments: &str) -> String {
    let (secret, to) = (secret.display(), directory.display());
    succeeds(format!(
        "cert issue {arguments} --dir={to} --cluster-secret-file={secret}"
    ))
    .await;
    format!("--cacert={to}/ca.crt --cert={to}/tls.crt --key={to}/tls.key")
}

fn files_in(directory: &Path) -> TlsInfo {
    let path = |name| directory.join(name).display().to_string();
    TlsInfo {
        cert_file: path("tls.crt"),
        key_file: path("tls.key"),
        ..TlsInfo::default()
    }
}

pub(super) fn holder_of(file: &Path, holder: Holder) -> TlsInfo {
    let file = SecretFile::new(&file.display().to_string());
    TlsInfo {
        secret: Some(SecretUse::new(&file, holder)),
        ..TlsInfo::default()
    }
}

/// Sends one request with this certificate, whatever the server shows. Returns the response, which is empty after a refusal.
pub(super) async fn call(url: &str, shown: TlsInfo, request: &str, body: &str) -> String {
    let info = TlsInfo {
        insecure_skip_verify: true,
        ..shown
    };
    let tls = ClientTls::new(&info, &["http/1.1"]).expect("usable files");
    let socket = tokio::net::TcpStream::connect(url.trim_start_matches("https://")).await;
    let mut response = String::new();
    if let Ok(mut stream) = tls.connect("127.0.0.1", socket.expect("a listener")).await {
        let head = format!(
            "Host: 127.0.0.1\r\nConnection: close\r\nContent-Length: {}",
            body.len()
        );
        let text = format!("{request} HTTP/1.1\r\n{head}\r\n\r\n{body}");
        let _refused = stream.write_all(text.as_bytes()).await;
        let _refused = stream.read_to_string(&mut response).await;
    }
    response
}

async fn enable_authentication(root: &str) {
    for command in [
        "user add root --no-password",
        "user grant-role root root",
        "role add app",
        "role grant-permission app --prefix readwrite /app/",
        "user add app:word",
        "user grant-role app app",
        "auth enable",
    ] {
        succeeds(format!("{root} {command}")).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_secret_forms_a_cluster_that_admits_no_stranger() {
    let _shared = beside_others().await;
    let kinds = [Ferrite, Ferrite, Witness];
    let cluster = Cluster::builder().kinds(&kinds).cluster_secret().build();
    let urls = Vec::from_iter(cluster.members().iter().map(|it| it.peer_url()));
    for member in cluster.members() {
        member.start_as_with(member.kind(), &["--join", &urls.join(",")]);
    }
    let (secret, first) = (cluster.secret_file(), cluster.member(0));
    let init = format!("{} cluster init", with_secret(first.endpoint(), secret));
    wait_until("the cluster forms", async || {
        etcdctl(init.clone()).await.code() == Some(0)
    })
    .await;
    cluster.member(2).ready(WAIT_TIMEOUT).await;
    put_until_accepted(&cluster.client(1), "key").await;

    let directory = tempfile::tempdir().expect("a directory");
    let (other, app) = (directory.path().join("other"), directory.path().join("app"));
    fs::write(&other, new_secret().await).expect("a file");
    issue(secret, &app, "app").await;
    let peer = Holder::Peer(Vec::new());
    // The certificate, and whether the client port and the peer port admit it.
    for (shown, admitted) in [
        (TlsInfo::default(), [false, false]),
        (holder_of(&other, Holder::Root), [false, false]),
        (holder_of(&other, peer.clone()), [false, false]),
        (files_in(&app), [true, false]),
        (holder_of(secret, peer), [false, true]),
    ] {
        for (url, is_admitted) in [first.endpoint(), first.peer_url()]
            .into_iter()
            .zip(admitted)
        {
            let response = call(url, shown.clone(), "GET /version", "").await;
            assert_eq!(
                response.contains("etcdserver"),
                is_admitted,
                "{url} {shown:?}"
            );
        }
    }
    fails(
        format!("{} get key", with_secret(first.endpoint(), &other)),
        "--cluster-secret-file",
    )
    .await;

    let text = fs::read_to_string(secret).expect("the secret");
    let digits = text.split('-').nth(1).expect("three parts");
    first.terminate().await;
    assert!(!first.log().contains(digits));
    let arguments = ["-rqi".as_ref(), Path::new(digits), first.data_dir()];
    assert_eq!(
        run("grep".as_ref(), &arguments, WAIT_TIMEOUT).code(),
        Some(1)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn issued_files_log_in_until_their_user_is_deleted() {
    let _shared = beside_others().await;
    let cluster = Cluster::builder().cluster_secret().start().await;
    let (secret, endpoint) = (cluster.secret_file(), cluster.member(0).endpoint());
    let root = with_secret(endpoint, secret);
    enable_authentication(&root).await;
    let directory = tempfile::tempdir().expect("a directory");
    let at = |name| directory.path().join(name);
    let app = format!(
        "--endpoints={endpoint} {}",
        issue(secret, &at("app"), "app").await
    );
    let key = fs::metadata(at("app").join("tls.key")).expect("a key");
    assert_eq!(key.permissions().mode() & 0o777, 0o600);
    succeeds(format!("{app} put /app/k v")).await;
    fails(format!("{app} put /other v"), "permission denied").await;

    // The gateway refuses a certificate that names a user. The files of a member name none either.
    let nobody = issue(secret, &at("nobody"), "root --no-user").await;
    let member = issue(secret, &at("member"), "root --member --tls-san=m").await;
    for files in [nobody, member] {
        fails(
            format!("--endpoints={endpoint} {files} get /app/k"),
            "permission denied",
        )
        .await;
    }
    let (request, body) = (
        "POST /v3/auth/authenticate",
        r#"{"name":"app","password":"word"}"#,
    );
    let response = call(endpoint, files_in(&at("nobody")), request, body).await;
    assert!(response.contains("\"token\""), "{response}");

    succeeds(format!("{root} user delete app")).await;
    for command in [
        "get /app/k",
        "lease grant 60",
        "lease list",
        "lease revoke 1",
    ] {
        fails(format!("{app} {command}"), "permission denied").await;
    }

    let connection = Vec::from_iter(root.split(' '));
    let checked = run_ferrite(
        "etcdutl",
        &[&["takeover", "check"], &connection[..]].concat(),
    );
    assert!(checked.stdout.contains("m0"), "{}", checked.text());
}

#[tokio::test(flavor = "multi_thread")]
async fn further_names_are_valid_for_ordinary_clients() {
    let _shared = beside_others().await;
    let builder = Cluster::builder().cluster_secret();
    let cluster = builder
        .extra_args(&["--tls-san=etcd.example, 10.1.2.3"])
        .start()
        .await;
    let directory = tempfile::tempdir().expect("a directory");
    issue(cluster.secret_file(), directory.path(), "app").await;
    let info = TlsInfo {
        trusted_ca_file: directory.path().join("ca.crt").display().to_string(),
        ..files_in(directory.path())
    };
    let tls = ClientTls::new(&info, &[]).expect("usable files");
    for (host, is_valid) in [
        ("etcd.example", true),
        ("10.1.2.3", true),
        ("::1", true),
        ("other.example", false),
    ] {
        let socket = tokio::net::TcpStream::connect(cluster.member(0).address()).await;
        let connected = tls.connect(host, socket.expect("a listener")).await;
        assert_eq!(connected.is_ok(), is_valid, "{host}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_client_port_shows_a_companys_certificate_and_trusts_both_cas() {
    let _shared = beside_others().await;
    let directory = tempfile::tempdir().expect("a directory");
    let pki = Pki::new(directory.path(), "company");
    let server = pki.issue("server", &CertParams::hosts(&["127.0.0.1"]));
    let employee = pki.issue("employee", &CertParams::common_name("root"));
    let flags = [
        "--cert-file",
        &server.cert,
        "--key-file",
        &server.key,
        "--trusted-ca-file",
        &pki.ca(),
    ];
    let cluster = Cluster::builder()
        .cluster_secret()
        .extra_args(&flags)
        .start()
        .await;
    let endpoint = cluster.member(0).endpoint();
    let root = with_secret(endpoint, cluster.secret_file());
    fails(format!("{root} get k"), "unknown CA").await;
    enable_authentication(&format!("{root} --cacert={}", pki.ca())).await;

    // Without --client-cert-auth, the company's names are no users.
    let (ca, cert, key) = (pki.ca(), &employee.cert, &employee.key);
    let employee = format!("--endpoints={endpoint} --cacert={ca} --cert={cert} --key={key}");
    fails(format!("{employee} get k"), "user name is empty").await;
    succeeds(format!("{employee} --user=app:word put /app/k v")).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn etcd_is_a_member_with_issued_files() {
    let _shared = beside_others().await;
    let cluster = Cluster::builder()
        .kinds(&[Ferrite, Ferrite, Etcd])
        .cluster_secret()
        .build();
    let directory = tempfile::tempdir().expect("a directory");
    issue(
        cluster.secret_file(),
        directory.path(),
        "m2 --member --tls-san=127.0.0.1",
    )
    .await;
    let flags = [
        ("cert-file", "tls.crt"),
        ("key-file", "tls.key"),
        ("trusted-ca-file", "ca.crt"),
        ("peer-cert-file", "peer.crt"),
        ("peer-key-file", "peer.key"),
        ("peer-trusted-ca-file", "peer-ca.crt"),
    ]
    .map(|(flag, file)| format!("--{flag}={}", directory.path().join(file).display()));
    let mut flags = Vec::from_iter(flags.iter().map(String::as_str));
    flags.extend(["--client-cert-auth", "--peer-client-cert-auth"]);
    cluster.member(2).start_as_with(Etcd, &flags);
    (0..2).for_each(|at| cluster.member(at).start());
    for member in cluster.members() {
        member.ready(WAIT_TIMEOUT).await;
    }
    cluster.move_leader(2).await;
    put_until_accepted(&cluster.client(0), "key").await;
    assert!(get(&cluster.client(2), "key").await.is_some());

    // The way back: etcd takes the data directory of a member that had the secret.
    cluster.member(1).terminate().await;
    cluster.member(1).start_as_with(Etcd, &flags);
    cluster.member(1).ready(WAIT_TIMEOUT).await;
    assert!(get(&cluster.client(1), "key").await.is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_password_is_refused_and_not_repeated() {
    let _shared = beside_others().await;
    let cluster = Cluster::builder().cluster_secret().build();
    let (secret, member) = (cluster.secret_file(), cluster.member(0));
    fs::write(secret, "hunter2hunter2\n").expect("a file");
    member.start();
    assert_eq!(member.exit(WAIT_TIMEOUT).await.code(), Some(1));
    assert!(member.log_contains("A password cannot serve as one"));
    assert!(!member.log_contains("hunter2") && !member.data_dir().exists());
    fails(
        format!("{} get k", with_secret(member.endpoint(), secret)),
        "line 1 is no cluster secret",
    )
    .await;

    let text = new_secret().await;
    let outcome = etcdctl(format!("cert issue app --cluster-secret-file={text}")).await;
    assert!(
        outcome.text().contains("not the secret itself"),
        "{}",
        outcome.text()
    );
    assert!(!outcome.text().contains(text.trim()));
}

#[tokio::test(flavor = "multi_thread")]
async fn cert_issue_replaces_only_its_own_files() {
    let directory = tempfile::tempdir().expect("a directory");
    let (secret, app) = (
        directory.path().join("secret"),
        directory.path().join("app"),
    );
    fs::write(&secret, new_secret().await).expect("a file");
    let key = || fs::read(app.join("tls.key")).expect("a key");
    issue(&secret, &app, "app").await;
    let first = key();
    let cas = || fs::read_to_string(app.join("ca.crt")).expect("the CAs");
    let company = fs::read_to_string(Pki::new(directory.path(), "company").ca()).expect("a CA");
    fs::write(app.join("ca.crt"), cas() + &company).expect("a file");
    issue(&secret, &app, "app").await;
    assert!(cas().ends_with(&company) && cas().matches("BEGIN").count() == 2);
    let second = key();
    assert_ne!(first, second);

    let command = format!(
        "cert issue app --cluster-secret-file={} --dir={}",
        secret.display(),
        app.display()
    );
    fs::write(app.join("ca.crt"), &company).expect("a file");
    fails(command.clone(), "ca.crt is not from this cluster secret").await;
    assert_eq!(cas(), company);
    fails(format!("{command} --member"), "--member needs --tls-san").await;
    fails(
        format!("{command} --tls-san=host"),
        "--tls-san needs --member",
    )
    .await;
    fs::write(&secret, new_secret().await).expect("a file");
    fails(command, "tls.crt is not from this cluster secret").await;
    assert_eq!(key(), second);
}
