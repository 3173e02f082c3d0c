//! Tests every case of `cases` over a pipe: the result, the reason in the log, and the alert.

use ferrite_testkit::{CertParams, Pki};
use ferrite_tls::{ClientTls, ServerTls, TlsInfo};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::cases;

#[tokio::test]
async fn client_certificates_are_validated_as_in_go() {
    let dir = tempfile::tempdir().expect("a directory");
    let (trusted, cases) = cases::all(dir.path());
    let pki = Pki::new(dir.path(), "server-ca");
    let cert_files = pki.issue("server", &CertParams::hosts(&["localhost"]));
    let server = TlsInfo {
        cert_file: cert_files.cert,
        key_file: cert_files.key,
        trusted_ca_file: trusted,
        client_cert_auth: true,
        ..TlsInfo::default()
    };
    let server = ServerTls::new(&server, &[]).expect("a server");
    let mut wrong = Vec::new();
    for case in cases {
        let client = TlsInfo {
            cert_file: case.cert_files.cert.clone(),
            key_file: case.cert_files.key.clone(),
            trusted_ca_file: pki.ca(),
            ..TlsInfo::default()
        };
        let client = ClientTls::new(&client, &[]).expect(case.name);
        let (client_end, server_end) = tokio::io::duplex(64 << 10);
        let serving = async {
            let mut stream = server.accept(server_end).await?.stream;
            stream.write_all(b"hello").await.expect("sent");
            stream.shutdown().await.expect("closed");
            Ok::<_, ferrite_tls::Rejected>(())
        };
        let dialing = async {
            let mut stream = client.connect("localhost", client_end).await?;
            let mut text = String::new();
            stream.read_to_string(&mut text).await.map(|_| text)
        };
        let (served, heard) = tokio::join!(serving, dialing);
        let said = served.err().map(|rejected| rejected.error);
        let fits = match (&said, case.refusal) {
            (None, None) => heard.is_ok_and(|text| text == "hello"),
            (Some(said), Some(refusal)) => {
                said.contains(refusal)
                    && heard.is_err_and(|error| {
                        error.to_string() == format!("remote error: tls: {}", case.alert)
                    })
            }
            _ => false,
        };
        if !fits {
            wrong.push(format!("{}: {said:?}", case.name));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
