//! A member that waits says for what: in `/readyz`, in its metrics and in `etcdctl top`.

use std::time::Duration;

use ferrite_testkit::tls::{ClientTls, TlsInfo};
use ferrite_testkit::{CertParams, Cluster, Pki, Ports, WAIT_TIMEOUT, run_ferrite, wait_until};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::support::wire::{self, Answer};
use crate::{beside_others, put};

const LINE: &str = "[!]start waits: ";
const METRIC: &str = "ferrite_member_waiting{";

fn top(endpoint: &str, more: &[&str]) -> String {
    let arguments = ["top", "--once", "--interval=100ms", "--endpoints", endpoint];
    run_ferrite("etcdctl", &[&arguments, more].concat()).stdout
}

/// Starts the first member, and returns when its addresses are bound.
async fn start_alone(cluster: &Cluster) {
    cluster.member(0).start();
    cluster.member(0).await_log("starting an etcd server").await;
}

async fn get_over_tls(url: &str, tls: &ClientTls, path: &str) -> Option<Answer> {
    let socket = tokio::net::TcpStream::connect(url.strip_prefix("https://")?)
        .await
        .ok()?;
    let mut stream = tls.connect("127.0.0.1", socket).await.ok()?;
    let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n");
    stream.write_all(request.as_bytes()).await.ok()?;
    let mut response = Vec::new();
    let read = tokio::time::timeout(WAIT_TIMEOUT, stream.read_to_end(&mut response));
    read.await.expect("the member answers or closes").ok()?;
    (!response.is_empty()).then(|| Answer::of(&response))
}

#[tokio::test]
async fn a_wait_during_the_start_is_shown_until_it_ends() {
    let _shared = beside_others().await;
    let flags = ["--auto-rejoin", "--host-whitelist=localhost,127.0.0.1"];
    let cluster = Cluster::builder().members(3).extra_args(&flags).build();
    start_alone(&cluster).await;
    let url = cluster.member(0).endpoint();
    let ready = wire::get(url, "/readyz").await;
    assert!(
        ready.status.contains("503") && ready.body.starts_with(LINE),
        "{}",
        ready.body
    );
    assert_eq!(wire::get(url, "/livez").await.body, "ok\n");
    let page = wire::get(url, "/metrics").await.body;
    assert!(
        page.contains(METRIC) && page.contains("\netcd_server_has_leader 0\n"),
        "{page}"
    );
    let foreign = wire::told(url, b"GET /readyz HTTP/1.1\r\nHost: other\r\n\r\n").await;
    assert!(Answer::of(&foreign).status.contains("421"));

    let shown = top(url, &["--user=root:secret", "--dial-timeout=200ms"]);
    assert!(
        shown.contains("WAITS") && shown.contains(" waits (start): "),
        "{shown}"
    );

    cluster.start_all().await;
    wait_until("the member is ready without a wait", async || {
        wire::get(url, "/readyz").await.body == "ok\n"
    })
    .await;
    assert!(!wire::get(url, "/metrics").await.body.contains(METRIC));
}

#[tokio::test]
async fn a_client_passes_over_a_member_that_waits() {
    let _shared = beside_others().await;
    let waiting = Cluster::builder()
        .members(3)
        .extra_args(&["--auto-rejoin"])
        .build();
    start_alone(&waiting).await;
    let serving = Cluster::builder().start().await;
    let urls = [&waiting, &serving].map(|cluster| cluster.member(0).endpoint().to_owned());
    assert!(wire::get(&urls[0], "/readyz").await.body.starts_with(LINE));
    for _ in 0..10 {
        let config = ferrite_testkit::ClientConfig::new(urls.to_vec());
        let client = ferrite_testkit::Client::new(config).expect("a client");
        let request = ferrite_testkit::pb::PutRequest {
            key: "k".into(),
            ..Default::default()
        };
        client.kv().put(request).await.expect("a put");
    }
}

#[tokio::test]
async fn over_tls_a_wait_is_shown_only_to_clients_with_a_certificate() {
    let _shared = beside_others().await;
    let (dir, mut ports) = (tempfile::tempdir().expect("a directory"), Ports::default());
    let pki = Pki::new(dir.path(), "ca");
    let (ca, files) = (
        pki.ca(),
        pki.issue("member", &CertParams::hosts(&["127.0.0.1"])),
    );
    let metrics = format!("https://127.0.0.1:{}", ports.take());
    let cluster = Cluster::builder()
        .members(3)
        .encrypted_clients(pki.client(Some(&files)))
        .extra_args(&["--auto-rejoin", "--listen-metrics-urls", &metrics])
        .extra_args(&["--client-cert-auth", "--trusted-ca-file", &ca])
        .extra_args(&["--cert-file", &files.cert, "--key-file", &files.key])
        .build();
    start_alone(&cluster).await;
    let client = |cert: &str, key: &str| {
        let info = TlsInfo {
            cert_file: cert.into(),
            key_file: key.into(),
            trusted_ca_file: ca.clone(),
            ..TlsInfo::default()
        };
        // The protocols of curl and Prometheus.
        ClientTls::new(&info, &["h2", "http/1.1"]).expect("valid files")
    };
    let (known, anonymous) = (client(&files.cert, &files.key), client("", ""));
    let endpoint = cluster.member(0).endpoint();
    for url in [endpoint, &metrics] {
        for (path, text) in [("/readyz", LINE), ("/livez", "ok"), ("/metrics", METRIC)] {
            let answer = get_over_tls(url, &known, path).await.expect("an answer");
            assert!(answer.body.contains(text), "{url}{path}: {}", answer.body);
            assert!(get_over_tls(url, &anonymous, path).await.is_none());
        }
    }
    let flags = [
        "--cacert",
        &ca,
        "--cert",
        &files.cert,
        "--key",
        &files.key,
        "--cluster=false",
        "-w=json",
    ];
    let shown: serde_json::Value = serde_json::from_str(&top(endpoint, &flags)).expect("JSON");
    assert_eq!(shown["waits"][0]["state"], "start");
    let way_out = shown["waits"][0]["wayOut"].as_str().expect("a text");
    let ready = get_over_tls(endpoint, &known, "/readyz")
        .await
        .expect("an answer");
    assert!(ready.body.contains(&format!("way out: {way_out}\n")));
}

#[tokio::test]
async fn without_a_wait_a_request_to_a_starting_member_gets_its_real_answer() {
    let _shared = beside_others().await;
    let cluster = Cluster::builder().members(2).start().await;
    put(&cluster.client(0), "k", "v").await;
    cluster.members().iter().for_each(|member| member.kill9());
    start_alone(&cluster).await;
    let mut asked = std::pin::pin!(wire::get(cluster.member(0).endpoint(), "/version"));
    assert!(
        tokio::time::timeout(Duration::from_secs(3), &mut asked)
            .await
            .is_err()
    );
    cluster.start_all().await;
    assert!(asked.await.body.contains("etcdserver"));
}
