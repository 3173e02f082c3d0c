//! TLS settings that refuse the start because they are incomplete, lists with old cipher suites, and the metric for the
//! expiry of certificates.

use std::time::{SystemTime, UNIX_EPOCH};

use ferrite_testkit::{CertParams, Cluster, ServerKind, sample_value, wait_until};

use crate::support::machine::{Machine, words};
use crate::{beside_others, http_get, put};

const READY: &str = "ready to serve client requests";
const GOOD_SUITE: &str = "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256";
const OLD_SUITES: &str = "TLS_RSA_WITH_AES_128_GCM_SHA256,TLS_RSA_WITH_AES_256_GCM_SHA384";
const LEFT_OUT: &str = "lack forward secrecy or authenticated encryption: TLS_RSA_WITH_AES_128_GCM_SHA256, TLS_RSA_WITH_AES_256_GCM_SHA384";
const EXPIRY: &str = "ferrite_certificate_expiry_timestamp_seconds";

/// The scheme of the URLs, the flags, and a part of the message.
const INCOMPLETE_FLAGS: &str = "
https | PAIRS --peer-cert-allowed-cn=a | --peer-cert-allowed-cn needs --peer-trusted-ca-file
https | PAIRS --peer-cert-allowed-hostname=a | --peer-cert-allowed-hostname needs --peer-trusted-ca-file
https | PAIRS --peer-crl-file=crl | --peer-crl-file needs --peer-trusted-ca-file
https | PAIRS --peer-client-cert-auth --trusted-ca-file=ca.pem | --peer-client-cert-auth needs --peer-trusted-ca-file
https | PAIRS --client-cert-allowed-hostname=a | --client-cert-allowed-hostname needs --trusted-ca-file
https | PAIRS --client-crl-file=crl | --client-crl-file needs --trusted-ca-file
https | PAIRS --client-cert-auth --trusted-ca-file= | without it, a certificate of any public CA is accepted
https | --auto-tls --peer-auto-tls --peer-client-cert-auth --peer-trusted-ca-file=ca.pem | --peer-client-cert-auth has no effect with --peer-auto-tls
https | --auto-tls --peer-auto-tls --peer-cert-allowed-cn=a | --peer-cert-allowed-cn has no effect with --peer-auto-tls
https | --auto-tls --peer-auto-tls --trusted-ca-file=ca.pem | --trusted-ca-file has no effect with --auto-tls
http | PAIRS --client-cert-auth --trusted-ca-file=ca.pem | --client-cert-auth needs an https URL in --listen-client-urls
http | PAIRS --peer-trusted-ca-file=ca.pem | --peer-trusted-ca-file needs an https URL in --listen-peer-urls
http | --cluster-secret-file=secret | --cluster-secret-file needs an https URL in --listen-client-urls
http | --cluster-secret-file=secret | --cluster-secret-file needs an https URL in --listen-peer-urls
https | --cluster-secret-file=secret --auto-tls | --cluster-secret-file replaces --auto-tls
https | --cluster-secret-file=secret --peer-auto-tls | --cluster-secret-file replaces --peer-auto-tls
https | --cluster-secret-file=secret --tls-max-version=TLS1.2 --cipher-suites=TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256 | fits the ECDSA key
https | PAIRS --tls-san=a | --tls-san needs --cluster-secret-file
https | witness PAIRS --peer-cert-allowed-cn=a | --peer-cert-allowed-cn needs --peer-trusted-ca-file
http | witness --cluster-secret-file=secret | --cluster-secret-file needs an https URL in --listen-peer-urls
";

/// The scheme of the URLs, the last line of the file, and a part of the message.
const INCOMPLETE_FILES: &str = "
http | client-cert-auth: true | the key client-cert-auth in etcd.yml:6 sets nothing; write client-transport-security.client-cert-auth
http | peer-crl-file: crl | write peer-transport-security.crl-file
http | allowed-cn: [a] | the key allowed-cn in
http | ETCD_TRUSTED_CA_FILE: ca.pem | the key ETCD_TRUSTED_CA_FILE in
http | cluster-secret: secret | the key cluster-secret in
https | client-transport-security: {client-cert-auth: true, client-cert-auth: false} | the key client-cert-auth in etcd.yml:6 replaces an earlier one
http | cluster-secret-fle: secret | write cluster-secret-file
http | client-transport-security: {client-cert-atuh: true} | write client-transport-security.client-cert-auth
http | peer-transport-security: {peer-client-cert-auth: true} | write peer-transport-security.client-cert-auth
http | peer-transport-securty: {trusted-ca-file: ca.pem} | write peer-transport-security,
http | tls: {peers: {trusted-ca-file: ca.pem}} | the key tls in
http | cluster-secret-file: secret | cluster-secret-file needs an https URL in listen-peer-urls
https | tls-san: [a, b] | tls-san needs cluster-secret-file
https | client-transport-security: {allowed-cn: [a]} | client-transport-security.allowed-cn needs client-transport-security.trusted-ca-file
";

fn rows(table: &str) -> impl Iterator<Item = [&str; 3]> {
    let cells = table
        .trim()
        .lines()
        .map(|row| Vec::from_iter(row.split(" | ")));
    cells.map(|cells| cells.try_into().expect("three cells"))
}

#[tokio::test]
async fn incomplete_checks_of_certificates_refuse_the_start() {
    let _turn = beside_others().await;
    let machine = Machine::new();
    for [scheme, line, message] in rows(INCOMPLETE_FLAGS) {
        let arguments = machine.arguments(scheme, line);
        machine.refuses(&arguments, &[], message).await;
    }
    let misspelled = [("ETCD_PEER_TRUSTED_CA_FIEL", "ca.pem")];
    let arguments = machine.arguments("https", "PAIRS");
    let message = "sets nothing; write ETCD_PEER_TRUSTED_CA_FILE";
    machine.refuses(&arguments, &misspelled, message).await;
    let secret = ferrite_client::tls::secret::generate().expect("a secret");
    let message = "ETCD_TOKEN contains a cluster secret";
    machine
        .refuses(&arguments, &[("ETCD_TOKEN", &secret)], message)
        .await;
    for (line, message) in [
        (
            "--cert-file=own.crt --key-file=own.key --client-crl-file=crl",
            "--client-crl-file needs --trusted-ca-file",
        ),
        (
            "--auto-tls --trusted-ca-file=ca.pem",
            "--trusted-ca-file has no effect with --auto-tls",
        ),
    ] {
        machine.refuses(&machine.proxy(line), &[], message).await;
    }
}

#[tokio::test]
async fn tls_settings_that_a_config_file_would_ignore_refuse_the_start() {
    let _turn = beside_others().await;
    let machine = Machine::new();
    let file = words("--config-file=etcd.yml");
    for [scheme, text, message] in rows(INCOMPLETE_FILES) {
        machine.write_file(scheme, text);
        machine.refuses(&file, &[], message).await;
    }
    machine.write_file(
        "http",
        "---\npeer-transport-security: {client-cert-auth: true}",
    );
    machine
        .refuses(&file, &[], "remove the line --- above it")
        .await;
    machine.write_file("http", "");
    for flag in ["--client-cert-auth", "--cluster-secret-file"] {
        let arguments = words(&format!("--config-file=etcd.yml {flag}=true"));
        let message = format!("{flag} is ignored beside --config-file");
        machine.refuses(&arguments, &[], &message).await;
    }
    let variables = [("ETCD_PEER_TRUSTED_CA_FILE", "ca.pem")];
    let message = "set peer-transport-security.trusted-ca-file in the file";
    machine.refuses(&file, &variables, message).await;
}

/// The sections have the keys that k3s writes. The others are from sample files, or change nothing.
const COMPLETE_FILE: &str = "
log-file: unknown
ca-file:
files: &files
  cert-file: own.crt
  key-file: own.key
  client-cert-auth: true
  trusted-ca-file: ca.pem
client-transport-security:
  <<: *files
  crl-file: crl
  auto-tls: true
peer-transport-security:
  <<: *files
  peer-client-cert-auth: true
";

#[tokio::test]
async fn complete_settings_start_beside_plain_urls() {
    let _turn = beside_others().await;
    let mut machine = Machine::new();
    let revoked = machine.pki.issue("gone", &CertParams::common_name("gone"));
    let _path = machine.pki.revoke("crl", &[&revoked]);
    let (client, other) = (&machine.client, &machine.other);
    let text = format!(
        "listen-client-urls: http://{client},https://{client}\nlisten-metrics-urls: http://{other}{COMPLETE_FILE}"
    );
    machine.write_file("https", &text);
    let arguments = words("--config-file=etcd.yml --client-cert-auth --peer-auto-tls=false");
    let variables = [("ETCD_CERT_FILE", "own.crt"), ("ETCD_PEER_CRL_FILE", "")];
    let start = machine.start(ServerKind::Ferrite, &arguments, &variables, READY);
    let member = start.await;
    assert!(http_get(client, "/version").await.contains("etcdserver"));
    let outcome = machine.tool("etcdctl", "put k v --command-timeout=20s");
    assert_eq!(outcome.stdout, "OK\n", "{outcome:?}");
    machine.own = revoked;
    wait_until("the refusal of a revoked certificate", || {
        let outcome = machine.tool("etcdctl", "get k --command-timeout=1s");
        assert_ne!(outcome.code(), Some(0), "{outcome:?}");
        std::future::ready(member.log().contains("revoked"))
    })
    .await;
}

#[tokio::test]
async fn a_witness_ignores_the_client_settings_that_it_shares_with_members() {
    let _turn = beside_others().await;
    let machine = Machine::new();
    let line = format!(
        "witness PAIRS --client-cert-auth --trusted-ca-file=ca.pem --peer-trusted-ca-file=ca.pem --join={} --listen-metrics-urls=http://{}",
        machine.peer, machine.other
    );
    let arguments = machine.arguments("https", &line);
    let start = machine.start(
        ServerKind::Ferrite,
        &arguments,
        &[],
        "starting an etcd server",
    );
    let _witness = start.await;
    wait_until("the metrics of the witness", async || {
        let page = http_get(&machine.other, "/metrics").await;
        page.contains(&format!("{EXPIRY}{{file=\"own.crt\"}}"))
    })
    .await;
}

#[tokio::test]
async fn old_cipher_suites_beside_good_ones_get_a_warning() {
    let _turn = beside_others().await;
    let machine = Machine::new();
    let suites = |list: &str| {
        let line = format!("PAIRS --tls-max-version=TLS1.2 --cipher-suites={list}");
        machine.arguments("https", &line)
    };
    let message = "none of the TLS cipher suites TLS_RSA_WITH_AES_128_GCM_SHA256, ";
    machine.refuses(&suites(OLD_SUITES), &[], message).await;
    let mixed = format!("{OLD_SUITES},{GOOD_SUITE}");
    let unknown = suites(&format!("{mixed},x"));
    let message = "unexpected TLS cipher suite";
    machine.refuses(&unknown, &[], message).await;

    let arguments = suites(&mixed);
    let member = machine.start(ServerKind::Ferrite, &arguments, &[], READY);
    let member = member.await;
    member.logs(LEFT_OUT).await;
    let outcome = machine.tool("etcdctl", "put k v --command-timeout=20s");
    assert_eq!(outcome.stdout, "OK\n", "{outcome:?}");
    drop(member);

    let arguments = machine.proxy(&format!(
        "--cert-file=own.crt --key-file=own.key --listen-cipher-suites={mixed} --metrics-addr=http://{}",
        machine.peer
    ));
    let proxy = machine.start(ServerKind::Ferrite, &arguments, &[], "started gRPC proxy");
    let proxy = proxy.await;
    proxy.logs(LEFT_OUT).await;
    let page = http_get(&machine.peer, "/proxy/metrics").await;
    assert!(page.contains(EXPIRY), "{page}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_expiry_metric_follows_the_certificates_in_use() {
    let _turn = beside_others().await;
    let machine = Machine::new();
    let (pki, own, ca) = (&machine.pki, &machine.own, machine.pki.ca());
    let metrics = format!("http://{}", machine.other);
    let cluster = Cluster::builder()
        .encrypted_clients(pki.client(Some(own)))
        .extra_args(&["--cert-file", &own.cert, "--key-file", &own.key])
        .extra_args(&["--trusted-ca-file", &ca, "--listen-metrics-urls", &metrics]);
    let cluster = cluster.start().await;
    put(&cluster.client(0), "k", "v").await;
    let days_left = async |file: &str| {
        let page = http_get(&metrics, "/metrics").await;
        let end = sample_value(&page, &format!("{EXPIRY}{{file=\"{file}\"}}"));
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        ((end.expect(&page) - now.expect("a time").as_secs_f64()) / 86_400.0).round()
    };
    assert_eq!(days_left(&own.cert).await, 2.0);
    assert!(days_left(&ca).await > 365.0);

    let read = |path: &str| std::fs::read_to_string(path).expect("a file");
    let write = |path: &str, text: String| std::fs::write(path, text).expect("a file");
    let (cert, key) = (read(&own.cert), read(&own.key));
    let old = pki.issue("old", &CertParams::hosts(&["127.0.0.1"]).expired());
    // A certificate is in use only with its key.
    write(&own.cert, read(&old.cert));
    assert_eq!(days_left(&own.cert).await, 2.0);
    write(&own.key, read(&old.key));
    assert_eq!(days_left(&own.cert).await, -1.0);
    write(&own.key, key);
    write(&own.cert, cert.clone());
    assert_eq!(days_left(&own.cert).await, 2.0);
    // A later certificate in a chain or in a file of CAs counts too.
    write(&own.cert, cert + &read(&old.cert));
    let ending = pki.issue("ending", &CertParams::hosts(&["127.0.0.1"]));
    write(&ca, read(&ca) + &read(&old.cert) + &read(&ending.cert));
    assert_eq!(days_left(&own.cert).await, -1.0);
    assert_eq!(
        days_left(&ca).await,
        2.0,
        "an expired CA beside valid ones is not in use"
    );
    write(&ca, read(&old.cert));
    assert_eq!(days_left(&ca).await, -1.0);
}

#[tokio::test]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn a_takeover_reports_the_settings_that_ferrite_would_refuse() {
    let _turn = beside_others().await;
    let machine = Machine::new();
    let pair = "cert-file: own.crt, key-file: own.key";
    let sections = format!(
        "initial-cluster: default=https://{}\ncipher-suites: [{GOOD_SUITE},{OLD_SUITES}]\npeer-transport-security: {{{pair}}}\n",
        machine.peer
    );
    let file = words("--config-file=etcd.yml");
    let text = format!("{sections}client-transport-security: {{{pair}}}\nclient-cert-auth: true");
    machine.write_file("https", &text);
    let variables = [("ETCD_PEER_CERT_ALLOWED_CN", "member")];
    let etcd = machine.start(ServerKind::Etcd, &file, &variables, READY);
    let etcd = etcd.await;
    let stopped = machine.pki.path("stopped");
    let step = format!(
        "takeover step --member=default --allow-downtime --last --data-dir={} --stop=>{stopped} --start=true",
        machine.pki.path("data")
    );
    for line in ["takeover check", &step] {
        let outcome = machine.tool("etcdutl", line);
        assert_eq!(outcome.code(), Some(1), "{outcome:?}");
        for part in [
            "Ferrite would refuse the settings of member default",
            "the key client-cert-auth in etcd.yml:10 sets nothing",
            "ETCD_PEER_CERT_ALLOWED_CN is ignored beside --config-file",
        ] {
            assert!(outcome.stderr.contains(part), "{part}: {outcome:?}");
        }
    }
    assert!(!std::path::Path::new(&stopped).exists());
    etcd.terminate().await;

    let checks = "client-cert-auth: true, trusted-ca-file: ca.pem";
    let text = format!("{sections}client-transport-security: {{{pair}, {checks}}}");
    machine.write_file("https", &text);
    let _etcd = machine.start(ServerKind::Etcd, &file, &[], READY).await;
    let outcome = machine.tool("etcdutl", "takeover check");
    assert_eq!(outcome.code(), Some(0), "{outcome:?}");
    for part in [LEFT_OUT, "unless --cors lists their origins"] {
        assert!(outcome.stdout.contains(part), "{part}: {outcome:?}");
    }
}
