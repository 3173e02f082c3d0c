//! The variables and files that configure a bucket, as people really set them.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use ferrite_testkit::tls::{ServerTls, TlsInfo};
use ferrite_testkit::{
    CertParams, Cluster, Outcome, Pki, Ports, WAIT_TIMEOUT, ferrite_program, run,
};
use tokio::net::{TcpListener, TcpStream};

use crate::bucket::{ACCESS, SECRET, Server};
use crate::tool::{Backup, one_member};

/// A bucket with a backup in it.
struct Bucket {
    cluster: Cluster,
    server: Server,
}

impl Bucket {
    async fn start() -> Self {
        let (cluster, _client) = one_member().await;
        let server = Server::start(&cluster).await;
        let backup = Backup::of(&cluster).at("s3://etcd/one", server.variables());
        backup.start().await.terminate().await;
        Self { cluster, server }
    }

    fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.server.port)
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) -> String {
        let path = self.cluster.scratch().join(name);
        fs::write(&path, content).expect("a file");
        path.display().to_string()
    }

    /// Runs `backup list` with only these variables, on a machine without CA certificates. Whatever the command makes of
    /// the variables, it reaches only the test's server: that is the proxy for all other hosts, and the metadata service.
    fn list(&self, place: &str, variables: &[(&str, &str)]) -> Outcome {
        let (url, home) = (self.url(), self.cluster.scratch().display().to_string());
        let no_cas = self.write("no-cas.pem", "");
        let confined = [
            ("HOME", &home[..]),
            ("SSL_CERT_FILE", &no_cas),
            ("HTTP_PROXY", &url),
            ("HTTPS_PROXY", &url),
            ("NO_PROXY", "127.0.0.1"),
            ("AWS_EC2_METADATA_DISABLED", "true"),
            ("AWS_METADATA_ENDPOINT", &url),
            ("GCE_METADATA_HOST", &url["http://".len()..]),
            ("GCE_METADATA_IP", &url["http://".len()..]),
            ("AZURE_MSI_ENDPOINT", &url),
        ];
        let mut all = vec!["--ignore-environment".to_owned()];
        all.extend(
            confined
                .iter()
                .chain(variables)
                .map(|(name, value)| format!("{name}={value}")),
        );
        all.push(ferrite_program("etcdutl").display().to_string());
        all.extend(["backup", "list", place].map(str::to_owned));
        run(Path::new("/usr/bin/env"), &all, 2 * WAIT_TIMEOUT)
    }

    /// Lists the backup with valid keys and a valid endpoint, unless the variables replace them.
    fn list_with_keys(&self, variables: &[(&str, &str)]) -> Outcome {
        let url = self.url();
        let valid = [
            ("AWS_ENDPOINT_URL", &url[..]),
            ("AWS_ACCESS_KEY_ID", ACCESS),
            ("AWS_SECRET_ACCESS_KEY", SECRET),
        ];
        self.list("s3://etcd/one", &[&valid, variables].concat())
    }
}

#[track_caller]
fn succeeds(outcome: &Outcome) {
    assert_eq!(outcome.code(), Some(0), "{outcome:?}");
    assert!(outcome.stdout.contains("1–1"), "{outcome:?}");
}

#[track_caller]
fn fails(outcome: &Outcome, cause: &str) {
    assert!(outcome.stderr.starts_with("Error: "), "{outcome:?}");
    assert!(outcome.stderr.contains(cause), "{cause}: {outcome:?}");
    assert!(!outcome.text().contains(SECRET), "{outcome:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn each_storage_variable_is_used_or_reported() {
    let bucket = Bucket::start().await;
    let (url, access, secret) = (
        bucket.url(),
        format!("{ACCESS}\n"),
        format!(" {SECRET}\r\n"),
    );
    succeeds(&bucket.list_with_keys(&[
        ("AWS_ENDPOINT_URL", &format!("{url}/\n")),
        ("AWS_ACCESS_KEY_ID", &access),
        ("AWS_SECRET_ACCESS_KEY", &secret),
        ("AWS_SESSION_TOKEN", ""),
        ("AWS_REGION", "us-east-1\n"),
    ]));
    let bare = &url["http://".len()..];
    let scheme = "must begin with https:// or http://";
    for (name, value, cause) in [
        ("AWS_ENDPOINT_URL", bare, scheme),
        (
            "AWS_ENDPOINT_URL_S3",
            "http://127.0.0.1:99999",
            "is not a valid URL",
        ),
        (
            "AWS_ENDPOINT_URL",
            &format!("{url}/a b"),
            "is not a valid URL",
        ),
        (
            "AWS_ENDPOINT_URL",
            &format!("http://a:{SECRET}@{bare}"),
            "must not contain a user",
        ),
        (
            "AWS_ACCESS_KEY_ID",
            &format!("{ACCESS}\n{SECRET}"),
            "contains a line break",
        ),
        (
            "AWS_SESSION_TOKEN",
            "“token”",
            "contains a character that is not ASCII",
        ),
        ("AWS_ALLOW_INVALID_CERTIFICATES", "true", "is not supported"),
        ("AWS_TIMEOUT", "60", "must be a duration"),
    ] {
        fails(
            &bucket.list_with_keys(&[(name, value)]),
            &format!("{name} {cause}"),
        );
    }
    let keys = [
        ("AWS_ENDPOINT_URL", &url[..]),
        ("AWS_ACCESS_KEY_ID", ACCESS),
        ("AWS_SECRET_ACCESS_KEY", SECRET),
    ];
    for place in [
        "s3://my bucket/one",
        &format!("s3://{ACCESS}:{SECRET}@etcd/one"),
    ] {
        fails(&bucket.list(place, &keys), "the name of a bucket");
    }
    let google = [("GOOGLE_BASE_URL", bare), ("GOOGLE_BEARER_TOKEN", "token")];
    fails(&bucket.list("gs://etcd", &google), scheme);
    let content = format!("{{\"private_key\": \"{SECRET}\"}}");
    let google = [
        ("GOOGLE_BASE_URL", &url[..]),
        ("GOOGLE_APPLICATION_CREDENTIALS", &content),
    ];
    fails(&bucket.list("gs://etcd", &google), "the name of a file");
    let external = bucket.write("external.json", r#"{"type": "external_account"}"#);
    let google = [google[0], ("GOOGLE_APPLICATION_CREDENTIALS", &external)];
    fails(
        &bucket.list("gs://etcd", &google),
        "\"external_account\", which is not supported",
    );
    let azure = [
        ("AZURE_STORAGE_ENDPOINT", bare),
        ("AZURE_STORAGE_ACCOUNT", "a"),
        ("AZURE_STORAGE_KEY", "a2V5"),
    ];
    fails(&bucket.list("az://etcd", &azure), scheme);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_profile_is_used_or_refused_by_name() {
    let bucket = Bucket::start().await;
    let url = bucket.url();
    let keys = format!("aws_access_key_id = {ACCESS}\r\naws_secret_access_key = {SECRET}\r\n");
    let list = |settings: &str, variables: &[(&str, &str)]| {
        let config = bucket.write("config", format!("[profile backup]\r\n{settings}"));
        let selected = [("AWS_CONFIG_FILE", &config[..]), ("AWS_PROFILE", "backup")];
        bucket.list("s3://etcd/one", &[&selected, variables].concat())
    };
    succeeds(&list(&format!("{keys}endpoint_url = {url}\r\n"), &[]));
    succeeds(&list(&format!("{keys}endpoint_url: {url} # local\n"), &[]));
    fails(
        &list(
            &format!("{keys}endpoint_url = {url}\nregion eu-west-1\n"),
            &[],
        ),
        "region of the profile",
    );
    // The server is the proxy, and takes the first part of the path for the bucket.
    let hosted = "endpoint_url = http://s3.localhost/etcd\ns3 =\n  addressing_style = virtual\n";
    succeeds(&list(&format!("{keys}{hosted}"), &[]));
    let services = format!(
        "[services local]\ns3 =\n  endpoint_url = {url}\nsts =\n  endpoint_url = {url}/sts\n"
    );
    succeeds(&list(
        &format!("{keys}endpoint_url = {url}/other\nservices = local\n{services}"),
        &[],
    ));
    let endpoint = [("AWS_ENDPOINT_URL", &url[..])];
    succeeds(&list(
        &format!("{keys}endpoint_url = {url}/other\n"),
        &endpoint,
    ));
    fails(
        &list(&format!("{keys}endpoint_url = 127.0.0.1\n"), &[]),
        "endpoint_url of the profile",
    );

    for (key, more) in [
        ("role_arn", &keys[..]),
        ("sso_session", ""),
        ("sso_start_url", ""),
        ("credential_process", ""),
    ] {
        let outcome = list(&format!("{key} = unused\n{more}"), &endpoint);
        fails(
            &outcome,
            &format!("the profile \"backup\" gets its credentials by {key}"),
        );
    }
    let container = [endpoint[0], ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &url)];
    fails(
        &list("region = eu-west-1\n", &container),
        "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
    );
    fails(&list("region = eu-west-1\n", &endpoint), "no credentials");
    // A mistyped name must not select the role of the machine.
    let mistyped = [endpoint[0], ("AWS_PROFILE", "bakup")];
    fails(&list(&keys, &mistyped), "AWS_PROFILE is \"bakup\"");

    // As in the AWS command line, keys in variables take precedence over a profile.
    let config = bucket.write("config", "[default]\nsso_session = unused\n");
    succeeds(&bucket.list_with_keys(&[("AWS_CONFIG_FILE", &config)]));
    let text = format!("\u{feff}[default]\r\n{keys}");
    let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let file = bucket.write("credentials", utf16);
    succeeds(&bucket.list(
        "s3://etcd/one",
        &[endpoint[0], ("AWS_SHARED_CREDENTIALS_FILE", &file)],
    ));
}

/// Accepts TLS on a free port, and passes the content to `port`. Returns the URL.
async fn terminate_tls(pki: &Pki, port: u16) -> String {
    let files = pki.issue("bucket", &CertParams::hosts(&["127.0.0.1"]));
    let info = TlsInfo {
        cert_file: files.cert,
        key_file: files.key,
        ..TlsInfo::default()
    };
    let tls = Arc::new(ServerTls::new(&info, &["http/1.1"]).expect("a certificate"));
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let url = format!("https://{}", listener.local_addr().expect("an address"));
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let tls = Arc::clone(&tls);
            tokio::spawn(async move {
                let mut client = tls.accept(stream).await.ok()?.stream;
                let mut server = TcpStream::connect(("127.0.0.1", port)).await.ok()?;
                tokio::io::copy_bidirectional(&mut client, &mut server)
                    .await
                    .ok()
            });
        }
    });
    url
}

#[tokio::test(flavor = "multi_thread")]
async fn a_private_ca_is_trusted_and_a_failed_connection_has_its_cause() {
    let bucket = Bucket::start().await;
    let pki = Pki::new(bucket.cluster.scratch(), "private");
    let url = terminate_tls(&pki, bucket.server.port).await;
    let endpoint = ("AWS_ENDPOINT_URL", &url[..]);
    succeeds(&bucket.list_with_keys(&[endpoint, ("AWS_CA_BUNDLE", &pki.ca())]));
    succeeds(&bucket.list_with_keys(&[endpoint, ("SSL_CERT_FILE", &pki.ca())]));
    let text = bucket.write("notes.txt", "no certificate");
    fails(
        &bucket.list_with_keys(&[endpoint, ("AWS_CA_BUNDLE", &text)]),
        "in PEM format",
    );

    let mut ports = Ports::default();
    let closed = format!("https://127.0.0.1:{}", ports.take());
    // Both commands repeat their request for some seconds.
    std::thread::scope(|scope| {
        scope.spawn(|| {
            fails(
                &bucket.list_with_keys(&[endpoint]),
                "the CA of the server is unknown",
            )
        });
        fails(
            &bucket.list_with_keys(&[("AWS_ENDPOINT_URL", &closed)]),
            "Connection refused",
        );
    });
}
