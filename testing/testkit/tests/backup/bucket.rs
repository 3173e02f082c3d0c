//! A backup in a bucket, on a server with the S3 protocol.

use std::fs;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;

use ferrite_testkit::calls::put;
use ferrite_testkit::{Client, Cluster, Ports, WAIT_TIMEOUT, eventually};
use http::{Method, Request, Response, StatusCode};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use s3s::auth::SimpleAuth;
use s3s::service::S3ServiceBuilder;
use s3s::{Body, HttpError};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::task::{JoinHandle, JoinSet};

use crate::tool::{Backup, one_member};

pub const ACCESS: &str = "test-access-key";
pub const SECRET: &str = "test-secret-key";

/// An answer of a storage server.
pub type Answer = Pin<Box<dyn Future<Output = Result<Response<Body>, HttpError>> + Send>>;

/// Listens on a loopback port. A client that tries to connect while nothing listens can hold the port for a moment.
async fn listen(port: u16) -> TcpListener {
    eventually("a free port", WAIT_TIMEOUT, async || {
        TcpListener::bind(("127.0.0.1", port)).await.ok()
    })
    .await
}

/// Serves HTTP on a loopback port. Its connections end with the task.
pub async fn serve(
    port: u16,
    answer: impl Fn(Request<Incoming>) -> Answer + Send + Sync + 'static,
) -> JoinHandle<()> {
    let listener = listen(port).await;
    let answer = Arc::new(answer);
    tokio::spawn(async move {
        let http = Arc::new(Builder::new(TokioExecutor::new()));
        let mut connections = JoinSet::new();
        while let Ok((stream, _)) = listener.accept().await {
            let (http, answer) = (Arc::clone(&http), Arc::clone(&answer));
            connections.spawn(async move {
                let service = service_fn(|request| answer(request));
                let _ = http.serve_connection(TokioIo::new(stream), service).await;
            });
        }
    })
}

/// Passes a request to the S3 server.
type Next<'a> = &'a dyn Fn(Request<Incoming>) -> Answer;
/// Answers a request itself, or passes it on.
type Layer = dyn Fn(Request<Incoming>, Next<'_>) -> Answer + Send + Sync;

/// An S3 server with the bucket `etcd`, on loopback.
pub struct Server {
    pub port: u16,
    layer: Arc<Layer>,
    folder: PathBuf,
    running: Option<JoinHandle<()>>,
}

impl Server {
    pub async fn start(cluster: &Cluster) -> Self {
        Self::start_behind(cluster, |request, next| next(request)).await
    }

    /// Starts a server whose requests pass through `layer`.
    pub async fn start_behind(
        cluster: &Cluster,
        layer: impl Fn(Request<Incoming>, Next<'_>) -> Answer + Send + Sync + 'static,
    ) -> Self {
        let folder = cluster.scratch().join("s3");
        fs::create_dir_all(folder.join("etcd")).expect("a bucket");
        let mut server = Self {
            port: Ports::take_until_exit(),
            layer: Arc::new(layer),
            folder,
            running: None,
        };
        server.run().await;
        server
    }

    pub async fn run(&mut self) {
        let files = s3s_fs::FileSystem::new(&self.folder).expect("a file system");
        let mut builder = S3ServiceBuilder::new(files);
        builder.set_auth(SimpleAuth::from_single(ACCESS, SECRET));
        let service = builder.build();
        let layer = Arc::clone(&self.layer);
        let running = serve(self.port, move |request| {
            layer(request, &|request| Service::call(&service, request))
        });
        self.running = Some(running.await);
    }

    /// Answers this many requests with 503, and then serves again.
    async fn refuse(&mut self, count: usize) {
        self.stop().await;
        let listener = listen(self.port).await;
        for _ in 0..count {
            let accepted = tokio::time::timeout(WAIT_TIMEOUT, listener.accept()).await;
            let (mut stream, _) = accepted.expect("a request in time").expect("a connection");
            // The head of a request is enough for an answer.
            let mut head = [0; 1024];
            let _ = stream.read(&mut head).await;
            let answer = "HTTP/1.1 503 Slow Down\r\ncontent-length: 0\r\nconnection: close\r\n\r\n";
            let _ = stream.write_all(answer.as_bytes()).await;
        }
        drop(listener);
        self.run().await;
    }

    /// Ends all connections, and refuses new ones.
    pub async fn stop(&mut self) {
        if let Some(running) = self.running.take() {
            running.abort();
            let _ = running.await;
        }
    }

    pub fn variables(&self) -> Vec<(String, String)> {
        variables(self.port, &self.folder)
    }
}

/// An explicit endpoint and explicit keys. No other address is ever asked, even without the keys: the test's server is also
/// the metadata service, and the variables that give this machine a role are emptied.
pub fn variables(port: u16, home: &Path) -> Vec<(String, String)> {
    let inherited = std::env::vars_os()
        .filter_map(|(name, _)| name.into_string().ok())
        .filter(|name| name.starts_with("AWS_"))
        .map(|name| (name, String::new()));
    let own = [
        ("AWS_ENDPOINT_URL", format!("http://127.0.0.1:{port}")),
        ("AWS_METADATA_ENDPOINT", format!("http://127.0.0.1:{port}")),
        ("AWS_ACCESS_KEY_ID", ACCESS.to_owned()),
        ("AWS_SECRET_ACCESS_KEY", SECRET.to_owned()),
        ("AWS_REGION", "us-east-1".to_owned()),
        ("AWS_EC2_METADATA_DISABLED", "true".to_owned()),
        // Reading the CAs of the system would take most of the time of a command.
        ("SSL_CERT_FILE", "/dev/null".to_owned()),
        ("SSL_CERT_DIR", String::new()),
        ("HOME", home.display().to_string()),
    ]
    .map(|(name, value)| (name.to_owned(), value));
    inherited.chain(own).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_in_s3_can_be_restored() {
    let (cluster, client) = one_member().await;
    let mut server = Server::start(&cluster).await;
    let backup = Backup::of(&cluster).at("s3://etcd/clusters/one", server.variables());
    let running = backup.start().await;
    let first = put(&client, "k", "1").await;
    backup.saved(first).await;

    // First no server at all, then one that answers 503.
    server.stop().await;
    let unseen = put(&client, "k", "2").await;
    let last = put(&client, "k", "3").await;
    server.refuse(5).await;
    backup.saved(last).await;

    assert_eq!(backup.list().len(), 1, "no gap");
    let revision = unseen.to_string();
    let then = backup.ok("get", &["k", "--revision", &revision, "--print-value-only"]);
    assert_eq!(then, "2\n");
    let compared = backup.ok("verify", &["--endpoints", &backup.endpoints]);
    assert!(compared.contains("equal to the cluster"), "{compared}");
    assert_eq!(running.terminate().await.code(), Some(0));
}

/// Saves two changes, and returns to both.
async fn keeps_and_returns(client: &Client, backup: &Backup) {
    let running = backup.start().await;
    let first = put(client, "k", "1").await;
    backup.saved(first).await;
    // The second version of the file with changes replaces the first.
    let last = put(client, "k", "2").await;
    backup.saved(last).await;
    assert_eq!(running.terminate().await.code(), Some(0));
    let revision = first.to_string();
    let then = backup.ok("get", &["k", "--revision", &revision, "--print-value-only"]);
    assert_eq!(then, "1\n");
    let compared = backup.ok("verify", &["--endpoints", &backup.endpoints]);
    assert!(compared.contains("equal to the cluster"), "{compared}");
}

/// Amazon refuses an upload without a checksum if the bucket has a retention period.
#[tokio::test(flavor = "multi_thread")]
async fn a_bucket_with_object_lock_accepts_the_uploads() {
    let (cluster, client) = one_member().await;
    let server = Server::start_behind(&cluster, |request, next| {
        let mut names = request.headers().keys().map(|name| name.as_str());
        let has_checksum =
            names.any(|name| name == "content-md5" || name.starts_with("x-amz-checksum-"));
        if request.method() != Method::PUT || has_checksum {
            return next(request);
        }
        let mut refusal = Response::new(Body::empty());
        *refusal.status_mut() = StatusCode::BAD_REQUEST;
        Box::pin(async { Ok(refusal) })
    })
    .await;
    let backup = Backup::of(&cluster).at("s3://etcd/locked", server.variables());
    keeps_and_returns(&client, &backup).await;
}

/// The files of the test's server cannot have such names, so that they are added to its listings.
#[tokio::test(flavor = "multi_thread")]
async fn foreign_objects_with_odd_names_are_ignored() {
    let (cluster, client) = one_member().await;
    let server = Server::start_behind(&cluster, |request, next| {
        let is_listing = request.uri().query().is_some_and(|query| query.contains("list-type"));
        let answer = next(request);
        if !is_listing {
            return answer;
        }
        Box::pin(async {
            let body = answer.await?.into_body().collect().await;
            let listing = body.expect("a listing").to_bytes();
            let objects = ["one//notes", "one/../notes", "one/a&#10;b"].map(|key| {
                format!("<Contents><Key>{key}</Key><Size>1</Size><LastModified>2026-12-21T09:37:00Z</LastModified></Contents>")
            });
            let end = "</ListBucketResult>";
            let listing = String::from_utf8_lossy(&listing).replace(end, &(objects.concat() + end));
            assert!(listing.contains("one//notes"), "{listing}");
            Ok(Response::new(Body::from(listing)))
        })
    })
    .await;
    let backup = Backup::of(&cluster).at("s3://etcd/one", server.variables());
    keeps_and_returns(&client, &backup).await;
}

/// Any place, with its credentials in the environment. Azurite, Microsoft's emulator, needs these:
///
/// ```sh
/// export AZURE_STORAGE_USE_EMULATOR=true AZURITE_BLOB_STORAGE_URL=http://127.0.0.1:10000
/// FERRITE_BACKUP_PLACE=az://container/path cargo test -p ferrite-testkit --test backup -- --ignored
/// ```
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs FERRITE_BACKUP_PLACE"]
async fn a_backup_in_the_location_from_the_environment_can_be_restored() {
    let place = std::env::var("FERRITE_BACKUP_PLACE").expect("FERRITE_BACKUP_PLACE is set");
    let (cluster, client) = one_member().await;
    let backup = Backup::of(&cluster).at(&place, Vec::new());
    keeps_and_returns(&client, &backup).await;
}
