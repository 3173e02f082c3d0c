//! Handshakes over a pipe: which peers are accepted, the error messages, and files that change.

use std::net::IpAddr;

use ferrite_testkit::{CertFiles, CertParams, Pki};
use ferrite_tls::{
    CertUsage, ClientTls, MemberStream, Rejected, ServerTls, TlsInfo, UnixTime, Version, examine,
};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

struct TlsFiles {
    pki: Pki,
    server: CertFiles,
    dir: TempDir,
}

fn tls_files() -> TlsFiles {
    let dir = tempfile::tempdir().expect("a folder");
    let pki = Pki::new(dir.path(), "ca");
    let server = pki.issue("server", &CertParams::hosts(&["127.0.0.1", "localhost"]));
    TlsFiles { pki, server, dir }
}

impl TlsFiles {
    fn for_host(&self, file: &str, host: &str) -> CertFiles {
        self.pki.issue(file, &CertParams::hosts(&[host]))
    }

    fn server(&self) -> TlsInfo {
        TlsInfo {
            cert_file: self.server.cert.clone(),
            key_file: self.server.key.clone(),
            ..TlsInfo::default()
        }
    }

    fn asking(&self) -> TlsInfo {
        TlsInfo {
            client_cert_auth: true,
            trusted_ca_file: self.pki.ca(),
            ..self.server()
        }
    }

    fn client(&self, cert_files: Option<&CertFiles>) -> TlsInfo {
        TlsInfo {
            trusted_ca_file: self.pki.ca(),
            cert_file: cert_files.map(|p| p.cert.clone()).unwrap_or_default(),
            key_file: cert_files.map(|p| p.key.clone()).unwrap_or_default(),
            ..TlsInfo::default()
        }
    }
}

/// Returns what each side reports: the server the common name or the reason for the rejection, the client its
/// error, if there is one.
async fn shake(
    server: &ServerTls,
    client: &TlsInfo,
    host: &str,
    from: Option<IpAddr>,
) -> (Result<Option<String>, Rejected>, Option<String>) {
    let client = ClientTls::new(client, &["h2"]).expect("a client");
    let (client_end, server_end) = tokio::io::duplex(64 << 10);
    let serving = async {
        let accepted = match from {
            Some(address) => server.accept_with_san_check(server_end, address).await?,
            None => server.accept(server_end).await?,
        };
        let mut stream = accepted.stream;
        let _gone = stream.write_all(b"hello").await;
        let _gone = stream.shutdown().await;
        Ok(accepted.common_name)
    };
    let dialling = async {
        let mut stream = match client.connect(host, client_end).await {
            Ok(stream) => stream,
            Err(error) => return Some(error.to_string()),
        };
        let mut text = String::new();
        match stream.read_to_string(&mut text).await {
            Ok(_) => None,
            Err(error) => Some(error.to_string()),
        }
    };
    tokio::join!(serving, dialling)
}

fn tls(info: &TlsInfo) -> ServerTls {
    ServerTls::new(info, &["h2", "http/1.1"]).expect("a server")
}

fn why(result: Result<Option<String>, Rejected>) -> String {
    match result {
        Ok(name) => format!("let in as {name:?}"),
        Err(rejected) => rejected.error,
    }
}

#[tokio::test]
async fn a_client_is_identified_by_its_certificate_name() {
    let tls_files = tls_files();
    let client = tls_files
        .pki
        .issue("client", &CertParams::common_name("alice"));
    let asking = tls(&tls_files.asking());
    let (server, error) = shake(&asking, &tls_files.client(Some(&client)), "localhost", None).await;
    assert_eq!((server, error), (Ok(Some("alice".into())), None));
    // Without `client_cert_auth`, the client's certificate is not requested.
    let plain = tls(&tls_files.server());
    let (server, error) = shake(&plain, &tls_files.client(Some(&client)), "127.0.0.1", None).await;
    assert_eq!((server, error), (Ok(None), None));
}

#[tokio::test]
async fn a_refused_client_gets_etcds_reason() {
    let tls_files = tls_files();
    let strangers = Pki::new(tls_files.dir.path(), "strangers");
    let asking = tls(&tls_files.asking());
    let shown = |cert_files: &CertFiles| tls_files.client(Some(cert_files));

    let (server, error) = shake(&asking, &tls_files.client(None), "localhost", None).await;
    assert_eq!(why(server), "tls: client didn't provide a certificate");
    assert_eq!(
        error.as_deref(),
        Some("remote error: tls: certificate required")
    );

    let stranger = strangers.issue("stranger", &CertParams::hosts(&["h.example", "10.0.0.9"]));
    let (server, error) = shake(&asking, &shown(&stranger), "localhost", None).await;
    let rejected = server.expect_err("a stranger");
    assert_eq!(
        rejected.error,
        "tls: failed to verify certificate: x509: certificate signed by unknown authority"
    );
    assert_eq!(rejected.server_name, "localhost");
    assert_eq!(
        rejected.names,
        Some((vec!["10.0.0.9".into()], vec!["h.example".into()]))
    );
    assert_eq!(
        error.as_deref(),
        Some("remote error: tls: unknown certificate authority")
    );

    let old = tls_files
        .pki
        .issue("old", &CertParams::common_name("old").expired());
    let (server, error) = shake(&asking, &shown(&old), "localhost", None).await;
    let text = why(server);
    assert!(
        text.contains("x509: certificate has expired or is not yet valid: current time 2"),
        "{text}"
    );
    assert_eq!(
        error.as_deref(),
        Some("remote error: tls: expired certificate")
    );

    let server_only = CertParams::common_name("server").for_servers_only();
    let server_only = tls_files.pki.issue("server-only", &server_only);
    let (server, error) = shake(&asking, &shown(&server_only), "localhost", None).await;
    let unfit = "x509: certificate specifies an incompatible key usage";
    assert_eq!(
        why(server),
        format!("tls: failed to verify certificate: {unfit}")
    );
    assert_eq!(error.as_deref(), Some("remote error: tls: bad certificate"));

    // The client does not trust the server's CA.
    let (server, error) = shake(
        &asking,
        &TlsInfo {
            trusted_ca_file: strangers.ca(),
            ..TlsInfo::default()
        },
        "localhost",
        None,
    )
    .await;
    assert_eq!(
        error.as_deref(),
        Some("tls: failed to verify certificate: x509: certificate signed by unknown authority")
    );
    assert_eq!(why(server), "remote error: tls: bad certificate");

    // The server's certificate is for other hosts.
    for (host, wanted) in [
        (
            "elsewhere.example",
            "x509: certificate is valid for localhost, not elsewhere.example",
        ),
        (
            "10.0.0.1",
            "x509: certificate is valid for 127.0.0.1, not 10.0.0.1",
        ),
    ] {
        let (server, error) = shake(&asking, &tls_files.client(None), host, None).await;
        assert_eq!(
            error,
            Some(format!("tls: failed to verify certificate: {wanted}"))
        );
        assert_eq!(why(server), "remote error: tls: bad certificate");
    }
    let skipping = TlsInfo {
        insecure_skip_verify: true,
        ..TlsInfo::default()
    };
    let plain = tls(&tls_files.server());
    let (server, error) = shake(&plain, &skipping, "elsewhere.example", None).await;
    assert_eq!((why(server), error), ("let in as None".into(), None));
}

#[tokio::test]
async fn only_allowed_names_are_accepted() {
    let tls_files = tls_files();
    let alice = tls_files
        .pki
        .issue("alice", &CertParams::hosts(&["a.example"]).named("alice"));
    let bob = tls_files
        .pki
        .issue("bob", &CertParams::hosts(&["b.example"]).named("bob"));
    for info in [
        TlsInfo {
            allowed_cns: vec!["carol".into(), "alice".into()],
            ..tls_files.asking()
        },
        TlsInfo {
            allowed_hostnames: vec!["c.example".into(), "a.example".into()],
            ..tls_files.asking()
        },
    ] {
        let server = tls(&info);
        let (said, _) = shake(&server, &tls_files.client(Some(&alice)), "localhost", None).await;
        assert_eq!(why(said), r#"let in as Some("alice")"#);
        let (said, error) = shake(&server, &tls_files.client(Some(&bob)), "localhost", None).await;
        assert_eq!(why(said), "client certificate authentication failed");
        assert_eq!(error.as_deref(), Some("remote error: tls: bad certificate"));
    }
    // The allowed names also apply to servers that a member connects to.
    let dialling = TlsInfo {
        allowed_cns: vec!["carol".into()],
        ..tls_files.client(None)
    };
    let (_, error) = shake(&tls(&tls_files.server()), &dialling, "localhost", None).await;
    assert_eq!(
        error.as_deref(),
        Some("client certificate authentication failed")
    );
}

#[tokio::test]
async fn a_peer_certificate_must_match_the_peer_address() {
    let tls_files = tls_files();
    let server = tls(&tls_files.asking());
    let home: IpAddr = "127.0.0.1".parse().expect("an address");
    let mapped: IpAddr = "::ffff:127.0.0.1".parse().expect("an address");
    let away: IpAddr = "10.1.2.3".parse().expect("an address");
    let at_home = tls_files.for_host("m1", "127.0.0.1");
    let by_name = tls_files.for_host("m2", "localhost");
    let nameless = tls_files.pki.issue("m3", &CertParams::common_name("m3"));
    for (cert_files, from, wanted) in [
        (&at_home, home, "let in as None"),
        (&at_home, mapped, "let in as None"),
        (
            &at_home,
            away,
            "x509: certificate is valid for 127.0.0.1, not 10.1.2.3",
        ),
        (&by_name, home, "let in as None"),
        (
            &by_name,
            away,
            "tls: \"10.1.2.3\" does not match any of DNSNames [\"localhost\"]",
        ),
        (&nameless, away, r#"let in as Some("m3")"#),
    ] {
        let (said, _) = shake(
            &server,
            &tls_files.client(Some(cert_files)),
            "localhost",
            Some(from),
        )
        .await;
        let said = why(said);
        assert!(said.starts_with(wanted), "{from}: {said}");
    }
    // If an address has several names, one of them in the certificate is enough.
    let named = tls(&tls_files.asking()).with_reverse_lookup(|_| {
        let names = ["router.example.".to_owned(), "m4.example.".to_owned()];
        Box::pin(std::future::ready(Ok(names.to_vec())))
    });
    for host in ["m4.example", "*.example"] {
        let cert_files = tls_files.for_host("m4", host);
        let shown = tls_files.client(Some(&cert_files));
        let (said, _) = shake(&named, &shown, "localhost", Some(away)).await;
        assert_eq!(why(said), "let in as None", "{host}");
    }
    let lenient = tls(&TlsInfo {
        skip_client_san_verify: true,
        ..tls_files.asking()
    });
    let (said, _) = shake(
        &lenient,
        &tls_files.client(Some(&at_home)),
        "localhost",
        Some(away),
    )
    .await;
    assert_eq!(why(said), "let in as None");
}

#[tokio::test]
async fn changed_certificate_files_are_reloaded() {
    let tls_files = tls_files();
    let client = tls_files.pki.issue("client", &CertParams::common_name("c"));
    let crl = tls_files.pki.revoke("crl.der", &[]);
    let server = tls(&TlsInfo {
        crl_file: crl.clone(),
        ..tls_files.asking()
    });
    let shown = tls_files.client(Some(&client));
    let said = async || {
        let (said, error) = shake(&server, &shown, "localhost", None).await;
        (why(said), error)
    };
    let good = (r#"let in as Some("c")"#.to_owned(), None);
    assert_eq!(said().await, good);

    // Revoke the certificate, replace the list by an invalid one, then restore an empty list.
    let _ = tls_files.pki.revoke("crl.der", &[&client]);
    let (text, error) = said().await;
    assert!(
        text.starts_with("transport: certificate serial ") && text.ends_with(" revoked"),
        "{text}"
    );
    assert_eq!(
        error.as_deref(),
        Some("remote error: tls: revoked certificate")
    );
    std::fs::write(&crl, "nonsense").expect("written");
    assert!(said().await.0.starts_with("x509: malformed crl"));
    std::fs::remove_file(&crl).expect("removed");
    assert!(said().await.0.contains("no such file or directory"));
    let _ = tls_files.pki.revoke("crl.der", &[]);
    assert_eq!(said().await, good);

    // A new pair is used at once. If the pair is incomplete, the last valid one stays in use.
    let _ = tls_files.for_host("server", "elsewhere");
    let (_, error) = said().await;
    assert_eq!(
        error.as_deref(),
        Some(
            "tls: failed to verify certificate: x509: certificate is valid for elsewhere, not localhost"
        )
    );
    let _ = tls_files.for_host("server", "localhost");
    assert_eq!(said().await, good);
    std::fs::write(&tls_files.server.key, "half").expect("written");
    assert_eq!(said().await, good);

    // After the CA file changes, certificates of the previous CA are rejected, those of servers and of clients.
    let next = Pki::new(tls_files.dir.path(), "next");
    let _ = next.issue("server", &CertParams::hosts(&["localhost"]));
    std::fs::copy(next.ca(), tls_files.pki.ca()).expect("copied");
    let (text, _) = said().await;
    assert!(text.contains("signed by unknown authority"), "{text}");
    let _ = next.issue("client", &CertParams::common_name("c"));
    assert_eq!(said().await, good);
}

#[tokio::test]
async fn a_certificate_that_is_trusted_itself_needs_no_ca() {
    let tls_files = tls_files();
    let own = ferrite_tls::self_signed(&tls_files.dir.path().join("own"), &["localhost".into()], 1)
        .expect("made");
    let server = tls(&own);
    let trusting = TlsInfo {
        trusted_ca_file: own.cert_file.clone(),
        ..TlsInfo::default()
    };
    let (said, error) = shake(&server, &trusting, "localhost", None).await;
    assert_eq!((why(said), error), ("let in as None".into(), None));
    let (_, error) = shake(&server, &trusting, "127.0.0.1", None).await;
    assert_eq!(
        error.as_deref(),
        Some(
            "tls: failed to verify certificate: x509: cannot validate certificate for 127.0.0.1 because it doesn't contain any IP SANs"
        )
    );
}

#[tokio::test]
async fn configured_versions_and_cipher_suites_are_enforced() {
    let tls_files = tls_files();
    let old = TlsInfo {
        max_version: Some(Version::Tls12),
        ..tls_files.client(None)
    };
    let server = tls(&TlsInfo {
        min_version: Some(Version::Tls13),
        ..tls_files.server()
    });
    let (said, error) = shake(&server, &old, "localhost", None).await;
    assert_eq!(why(said), "tls: client offered only unsupported versions");
    assert_eq!(
        error.as_deref(),
        Some("remote error: tls: protocol version not supported")
    );
    let suites = |name: &str| vec![name.to_owned()];
    let server = tls(&TlsInfo {
        cipher_suites: suites("TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256"),
        ..tls_files.server()
    });
    for (name, wanted) in [
        ("TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256", "let in as None"),
        (
            "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384",
            "tls: no cipher suite supported by both client and server",
        ),
    ] {
        let client = TlsInfo {
            cipher_suites: suites(name),
            ..old.clone()
        };
        let (said, _) = shake(&server, &client, "localhost", None).await;
        assert_eq!(why(said), wanted);
    }
}

#[tokio::test]
async fn invalid_handshakes_are_reported() {
    let tls_files = tls_files();
    let server = tls(&tls_files.server());
    for (bytes, wanted, silent) in [
        (
            &b"GET / HTTP/1.1\r\n\r\n"[..],
            "tls: first record does not look like a TLS handshake",
            false,
        ),
        (b"", "EOF", true),
    ] {
        let (mut client_end, server_end) = tokio::io::duplex(1024);
        client_end.write_all(bytes).await.expect("room");
        client_end.shutdown().await.expect("closed");
        let rejected = server.accept(server_end).await.expect_err("no handshake");
        assert_eq!(
            (rejected.error.as_str(), rejected.is_silent),
            (wanted, silent)
        );
    }
}

#[test]
fn invalid_tls_files_get_etcds_errors() {
    let tls_files = tls_files();
    let other = tls_files.for_host("other", "x");
    let said = |cert: &str, key: &str| {
        let info = TlsInfo {
            cert_file: cert.to_owned(),
            key_file: key.to_owned(),
            ..TlsInfo::default()
        };
        match ServerTls::new(&info, &[]) {
            Ok(_) => String::new(),
            Err(error) => error.to_string(),
        }
    };
    let (cert, key) = (&tls_files.server.cert, &tls_files.server.key);
    assert_eq!(said(cert, key), "");
    let locked = tls_files.pki.path("locked.key");
    let text = std::fs::read_to_string(key).expect("a key");
    std::fs::write(&locked, text.replace("PRIVATE", "ENCRYPTED PRIVATE")).expect("written");
    for (cert, key, wanted) in [
        (
            cert,
            &other.key,
            "tls: private key does not match public key",
        ),
        (
            key,
            key,
            "tls: failed to find \"CERTIFICATE\" PEM block in certificate input after skipping PEM blocks of the following types: [PRIVATE KEY]",
        ),
        (
            cert,
            cert,
            "tls: found a certificate rather than a key in the PEM for the private key",
        ),
        (
            cert,
            &locked,
            "tls: failed to parse private key: it is encrypted, and no flag takes a passphrase",
        ),
    ] {
        let said = said(cert, key);
        assert!(
            said.starts_with(wanted) && said.contains(".crt)") | said.contains(".key)"),
            "{said}"
        );
    }
    assert_eq!(
        said("/nowhere/c", key),
        "open /nowhere/c: no such file or directory"
    );
}

#[test]
fn certificates_that_peers_would_refuse_cause_a_warning() {
    let tls_files = tls_files();
    let peer = |cert_files: &CertFiles, ca: String, hosts: &[&str]| {
        let info = TlsInfo {
            cert_file: cert_files.cert.clone(),
            key_file: cert_files.key.clone(),
            trusted_ca_file: ca,
            ..TlsInfo::default()
        };
        let used = CertUsage {
            hosts: hosts.iter().map(|host| (*host).to_owned()).collect(),
            between_members: true,
        };
        let mut all = examine(&info, &used, UnixTime::now()).expect("a certificate");
        assert_eq!(all.len(), 1);
        all.remove(0)
    };
    let good = peer(
        &tls_files.server,
        tls_files.pki.ca(),
        &["localhost", "127.0.0.1"],
    );
    assert!(good.faults.is_empty(), "{good:?}");
    // The certificate is valid for two days.
    assert!(
        good.warnings.len() == 1 && good.warnings[0].starts_with("it expires in "),
        "{good:?}"
    );
    assert_eq!(good.names, ["localhost", "127.0.0.1"]);
    assert!(good.not_before < good.not_after, "{good:?}");
    assert_eq!(good.issuer, "CN=ca");

    let elsewhere = peer(
        &tls_files.server,
        tls_files.pki.ca(),
        &["10.0.0.9", "localhost"],
    );
    assert_eq!(
        elsewhere.faults,
        ["x509: certificate is valid for 127.0.0.1, not 10.0.0.9"]
    );
    let other = Pki::new(tls_files.dir.path(), "other");
    let stranger = peer(&tls_files.server, other.ca(), &[]);
    assert!(
        stranger.faults.len() == 1
            && stranger.faults[0].contains("signed by unknown authority: it is not from"),
        "{stranger:?}"
    );
    let old = tls_files
        .pki
        .issue("old", &CertParams::hosts(&["localhost"]).expired());
    let old = peer(&old, tls_files.pki.ca(), &[]);
    assert!(
        old.faults.len() == 1 && old.faults[0].contains("has expired or is not yet valid"),
        "{old:?}"
    );
    // Clients do not verify the certificate with this member's CA file, so its issuer does not matter.
    let used = CertUsage {
        hosts: Vec::new(),
        between_members: false,
    };
    let info = TlsInfo {
        trusted_ca_file: other.ca(),
        ..tls_files.server()
    };
    let shown = examine(&info, &used, UnixTime::now()).expect("a certificate");
    assert!(shown[0].faults.is_empty(), "{shown:?}");
}

/// Returns the result of the server's read after the client has closed the connection regularly or, with `broken`,
/// without a TLS alert.
async fn after_a_word(broken: bool) -> std::io::Result<usize> {
    let tls_files = tls_files();
    let server = ServerTls::new(&tls_files.server(), &[]).expect("a server");
    let client = ClientTls::new(&tls_files.client(None), &[]).expect("a client");
    let (client_end, mut near) = tokio::io::duplex(64 << 10);
    let (mut far, server_end) = tokio::io::duplex(64 << 10);
    let (cut, done) = (tokio::sync::Notify::new(), tokio::sync::Notify::new());
    let between = async {
        tokio::select! {
            _ = tokio::io::copy_bidirectional(&mut near, &mut far) => {}
            () = cut.notified() => {}
        }
        drop((near, far));
    };
    let serving = async {
        let accepted = server.accept(server_end).await.expect("accepted");
        let mut stream = MemberStream::from(accepted);
        let mut word = [0; 4];
        stream.read_exact(&mut word).await.expect("a word");
        if broken {
            cut.notify_one();
        } else {
            done.notify_one();
        }
        let read = stream.read(&mut word).await;
        done.notify_one();
        read
    };
    let dialing = async {
        let mut stream = client
            .connect("localhost", client_end)
            .await
            .expect("connected");
        stream.write_all(b"word").await.expect("written");
        stream.flush().await.expect("flushed");
        done.notified().await;
    };
    tokio::join!(serving, dialing, between).0
}

#[tokio::test]
async fn closed_and_broken_connections_get_gos_errors() {
    assert_eq!(after_a_word(false).await.expect("an end"), 0);
    let broken = after_a_word(true).await.expect_err("a break");
    assert_eq!(broken.to_string(), "unexpected EOF");
}

#[tokio::test]
async fn a_server_takes_the_first_group_of_the_client_in_one_round_trip() {
    use rustls::crypto::aws_lc_rs::kx_group::{SECP256R1, SECP384R1, X25519, X25519MLKEM768};
    use rustls::pki_types::{CertificateDer, pem::PemObject as _};
    use rustls::version::{TLS12, TLS13};

    let tls_files = tls_files();
    let server = tls(&tls_files.server());
    let mut roots = rustls::RootCertStore::empty();
    let ca = CertificateDer::from_pem_file(tls_files.pki.ca()).expect("a certificate");
    roots.add(ca).expect("a CA");
    for (version, offered, expected) in [
        (&TLS13, vec![X25519, SECP256R1, SECP384R1], X25519),
        (
            &TLS13,
            vec![SECP256R1, SECP384R1, X25519MLKEM768],
            SECP256R1,
        ),
        (&TLS13, vec![X25519MLKEM768, X25519], X25519MLKEM768),
        (&TLS13, vec![X25519MLKEM768], X25519MLKEM768),
        (&TLS13, vec![SECP384R1], SECP384R1),
        (&TLS12, vec![X25519MLKEM768, X25519, SECP384R1], X25519),
    ] {
        let case = format!("{version:?} {offered:?}");
        let provider = rustls::crypto::CryptoProvider {
            kx_groups: offered,
            ..rustls::crypto::aws_lc_rs::default_provider()
        };
        let config = rustls::ClientConfig::builder_with_provider(provider.into())
            .with_protocol_versions(&[version])
            .expect("a version")
            .with_root_certificates(roots.clone())
            .with_no_client_auth();
        let client = tokio_rustls::TlsConnector::from(std::sync::Arc::new(config));
        let (client_end, server_end) = tokio::io::duplex(64 << 10);
        let name = "localhost".try_into().expect("a name");
        let (accepted, connected) =
            tokio::join!(server.accept(server_end), client.connect(name, client_end));
        accepted.expect(&case);
        let stream = connected.expect(&case);
        let session = stream.get_ref().1;
        let group = session.negotiated_key_exchange_group().expect("a group");
        assert_eq!(group.name(), expected.name(), "{case}");
        assert_eq!(
            session.handshake_kind(),
            Some(rustls::HandshakeKind::Full),
            "{case}"
        );
    }
}

#[tokio::test]
async fn a_revocation_list_applies_to_its_issuer_and_must_be_readable_at_the_start() {
    let tls_files = tls_files();
    let client = tls_files.pki.issue("client", &CertParams::common_name("c"));
    let other = Pki::new(tls_files.dir.path(), "other");
    let with_list = |crl_file| TlsInfo {
        crl_file,
        ..tls_files.asking()
    };
    let server = tls(&with_list(other.revoke("crl.der", &[&client])));
    let (said, _) = shake(&server, &tls_files.client(Some(&client)), "localhost", None).await;
    assert_eq!(why(said), r#"let in as Some("c")"#);

    for (file, reason) in [
        (other.path("missing"), "no such file"),
        (other.ca(), "x509: malformed crl"),
    ] {
        let error = ServerTls::new(&with_list(file), &[]).expect_err("no list");
        assert!(error.to_string().contains(reason), "{error}");
    }
}

#[test]
fn an_rsa_key_with_three_primes_is_refused_with_the_cause() {
    let key = "/tests/tls/cases/rsa-three-primes.key";
    let info = TlsInfo {
        key_file: [env!("CARGO_MANIFEST_DIR"), key].concat(),
        ..TlsInfo::default()
    };
    let tls_files = tls_files();
    let cert_file = tls_files.server.cert.clone();
    let error = ServerTls::new(&TlsInfo { cert_file, ..info }, &[]).expect_err("no key");
    assert!(
        error.to_string().contains("more than two primes"),
        "{error}"
    );
}
