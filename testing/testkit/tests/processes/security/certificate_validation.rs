//! Which certificates a server accepts: the test cases of `ferrite-tls`, run against Ferrite and etcd.

use std::sync::Arc;

use ferrite_testkit::tls::{ClientTls, TlsInfo};
use ferrite_testkit::{CertParams, Cluster, Pki, ServerKind, wait_until};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::beside_others;

#[path = "../../../../../crates/io/tls/tests/tls/cases/mod.rs"]
mod cases;

const REJECTED: &str = "rejected connection on client endpoint";

/// Asks a server for its version; fails if the server refuses the certificate.
async fn ask(tls: &ClientTls, address: &str) -> std::io::Result<String> {
    let stream = TcpStream::connect(address).await?;
    let mut stream = tls.connect("localhost", stream).await?;
    let request = b"GET /version HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
    stream.write_all(request).await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.map(|_| answer)
}

/// The reasons of all refused connections so far.
fn reasons(log: &str) -> Vec<String> {
    let lines = log.lines().filter(|line| line.contains(REJECTED));
    lines
        .filter_map(|line| {
            let line: serde_json::Value = serde_json::from_str(line).ok()?;
            Some(line["error"].as_str()?.to_owned())
        })
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn certificates_are_valid_for_ferrite_when_they_are_for_etcd() {
    let _turn = beside_others().await;
    let dir = tempfile::tempdir().expect("a directory");
    let pki = Pki::new(dir.path(), "server-ca");
    let server = pki.issue("server", &CertParams::hosts(&["127.0.0.1", "localhost"]));
    let (trusted, cases) = cases::all(dir.path());
    let client = |cert_files: &ferrite_testkit::CertFiles| {
        let info = TlsInfo {
            cert_file: cert_files.cert.clone(),
            key_file: cert_files.key.clone(),
            trusted_ca_file: pki.ca(),
            ..TlsInfo::default()
        };
        Arc::new(ClientTls::new(&info, &[]).expect("a client"))
    };
    let kinds = [ServerKind::Ferrite, ServerKind::Etcd];
    let mut wrong = Vec::new();
    for kind in kinds {
        let cluster = Cluster::builder()
            .kinds(&[kind])
            .encrypted_clients(client(&cases[0].cert_files))
            .extra_args(&[
                &format!("--cert-file={}", server.cert),
                &format!("--key-file={}", server.key),
                &format!("--trusted-ca-file={trusted}"),
                "--client-cert-auth",
            ])
            .start()
            .await;
        let member = cluster.member(0);
        let address = member.endpoint().trim_start_matches("https://").to_owned();
        for case in &cases {
            let before = reasons(&member.log()).len();
            let answer = ask(&client(&case.cert_files), &address).await;
            let Some(refusal) = case.refusal else {
                if !answer
                    .as_ref()
                    .is_ok_and(|text| text.contains("etcdserver"))
                {
                    wrong.push(format!("{kind:?}, {}: {answer:?}", case.name));
                }
                continue;
            };
            wait_until("a reason in the log", || async {
                reasons(&member.log()).len() > before
            })
            .await;
            let reason = reasons(&member.log()).pop().unwrap_or_default();
            let alert = format!("remote error: tls: {}", case.alert);
            let alerted = answer
                .as_ref()
                .is_err_and(|error| error.to_string() == alert);
            if !alerted || !reason.contains(refusal) {
                wrong.push(format!("{kind:?}, {}: {answer:?}, {reason}", case.name));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
