//! A backup in Google Cloud Storage.
//!
//! The server of these tests is the S3 server of the others behind a layer that does what Google does differently:
//!
//! - The XML API has the requests of S3 for objects, for lists (`list-type=2`, in
//!   <https://cloud.google.com/storage/docs/xml-api/get-bucket-list>) and for uploads in parts
//!   (<https://cloud.google.com/storage/docs/multipart-uploads>).
//! - A request has the header `Authorization: Bearer` with a token
//!   (<https://cloud.google.com/storage/docs/xml-api/reference-headers>). A service account signs its tokens itself, with
//!   the claims `iss`, `sub`, `scope`, `iat` and `exp` (<https://google.aip.dev/auth/4111>), so that no token endpoint is
//!   asked.
//! - An object can be written once a second (<https://cloud.google.com/storage/quotas>). A further write gets the status
//!   429 and the code `SlowDown`. This server has no clock: it refuses the first writes that replace an object.
//! - An error has a status, and an XML body with a code and a message
//!   (<https://cloud.google.com/storage/docs/xml-api/reference-status>).

use std::collections::HashSet;
use std::fs;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{SystemTime, UNIX_EPOCH};

use aws_lc_rs::signature::{RSA_PKCS1_2048_8192_SHA256, UnparsedPublicKey};
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use ferrite_testkit::calls::put;
use ferrite_testkit::{Cluster, Ports, wait_until};
use http::{HeaderMap, Method, Request, Response, StatusCode, header};
use hyper::body::Incoming;
use rcgen::KeyPair;
use s3s::service::{S3Service, S3ServiceBuilder};
use s3s::{Body, HttpError};
use serde_json::{Value, json};
use tokio::task::JoinHandle;

use crate::bucket::serve;
use crate::point_in_time::{compare, witness};
use crate::tool::{Backup, fill_two_parts, one_member};

const EMAIL: &str = "backup@project.iam.gserviceaccount.com";
const SCOPE: &str = "https://www.googleapis.com/auth/cloud-platform";
/// Largest content of a request or an answer. On a slow line, a larger one would never arrive within its time limit.
const CONTENT_MAX: u64 = 8 << 20;
/// Number of writes that are refused as too early.
const REFUSED_MAX: u32 = 3;

/// A server with Google's protocol and the bucket `etcd`, on loopback.
struct Google {
    port: u16,
    folder: PathBuf,
    storage: Arc<Storage>,
    running: JoinHandle<()>,
}

impl Drop for Google {
    fn drop(&mut self) {
        self.running.abort();
    }
}

/// The objects, and the key of the service account that may use them.
struct Storage {
    folder: PathBuf,
    key: KeyPair,
    objects: S3Service,
    written: Mutex<HashSet<String>>,
    /// Number of refused writes.
    refused: AtomicU32,
    deleted: AtomicU32,
}

impl Google {
    async fn start(cluster: &Cluster) -> Self {
        let folder = cluster.scratch().join("google");
        fs::create_dir_all(folder.join("etcd")).expect("a bucket");
        let files = s3s_fs::FileSystem::new(&folder).expect("a file system");
        let storage = Arc::new(Storage {
            folder: folder.clone(),
            key: new_key(),
            objects: S3ServiceBuilder::new(files).build(),
            written: Mutex::default(),
            refused: AtomicU32::new(0),
            deleted: AtomicU32::new(0),
        });
        let port = Ports::take_until_exit();
        let shared = Arc::clone(&storage);
        let running = serve(port, move |request| {
            Box::pin(Arc::clone(&shared).answer(request))
        });
        Self {
            port,
            folder,
            running: running.await,
            storage,
        }
    }

    /// The variables of a user whose service account has this key.
    fn variables(&self, key: &KeyPair) -> Vec<(String, String)> {
        let own = format!("127.0.0.1:{}", self.port);
        let account = json!({
            "type": "service_account",
            "project_id": "project",
            "private_key_id": "1",
            "private_key": key.serialize_pem(),
            "client_email": EMAIL,
            "token_uri": format!("http://{own}/token"),
        });
        let file = self.folder.join("account.json");
        fs::write(&file, account.to_string()).expect("a file");
        [
            ("GOOGLE_APPLICATION_CREDENTIALS", file.display().to_string()),
            ("GOOGLE_BASE_URL", format!("http://{own}")),
            // With a service account, nothing asks for the account of the machine. If it did, it would ask this server.
            ("GCE_METADATA_HOST", own.clone()),
            ("GCE_METADATA_ROOT", own.clone()),
            ("GCE_METADATA_IP", own),
            ("NO_PROXY", "127.0.0.1".to_owned()),
            ("HOME", self.folder.display().to_string()),
        ]
        .map(|(name, value)| (name.to_owned(), value))
        .into()
    }
}

fn new_key() -> KeyPair {
    KeyPair::generate_for(&rcgen::PKCS_RSA_SHA256).expect("an RSA key")
}

impl Storage {
    async fn answer(
        self: Arc<Self>,
        mut request: Request<Incoming>,
    ) -> Result<Response<Body>, HttpError> {
        let token = request.headers_mut().remove(header::AUTHORIZATION);
        let token = token.as_ref().and_then(|value| value.to_str().ok());
        let token = token.and_then(|value| value.strip_prefix("Bearer "));
        if !token.is_some_and(|token| self.accepts(token)) {
            return Ok(refusal(
                StatusCode::UNAUTHORIZED,
                "AuthenticationRequired",
                "Authentication required.",
            ));
        }
        // The S3 server would create the bucket.
        let bucket = request.uri().path().split('/').nth(1);
        if !bucket.is_some_and(|bucket| self.folder.join(bucket).is_dir()) {
            return Ok(refusal(
                StatusCode::NOT_FOUND,
                "NoSuchBucket",
                "The specified bucket does not exist.",
            ));
        }
        let is_write = request.method() == Method::PUT && request.uri().query().is_none();
        if is_write && !self.may_write(request.uri().path()) {
            return Ok(refusal(
                StatusCode::TOO_MANY_REQUESTS,
                "SlowDown",
                "The object exceeded the rate limit for object mutation operations.",
            ));
        }
        if request.method() == Method::DELETE && request.uri().query().is_none() {
            self.deleted.fetch_add(1, Ordering::Relaxed);
        }
        let sent = length(request.headers());
        let answer = self.objects.call(request.map(Body::from)).await?;
        if sent.max(length(answer.headers())) > CONTENT_MAX {
            let text = "Your proposed upload exceeds the maximum allowed object size.";
            return Ok(refusal(StatusCode::BAD_REQUEST, "EntityTooLarge", text));
        }
        Ok(answer)
    }

    fn accepts(&self, token: &str) -> bool {
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        let now = now.expect("a time after 1970").as_secs();
        self.claims(token).is_some_and(|claims| {
            claims["iss"] == EMAIL
                && claims["sub"] == EMAIL
                && claims["scope"] == SCOPE
                && claims["iat"].as_u64().is_some_and(|from| from <= now)
                && claims["exp"].as_u64().is_some_and(|until| until > now)
        })
    }

    /// The claims of a token that the service account has signed.
    fn claims(&self, token: &str) -> Option<Value> {
        let (signed, signature) = token.rsplit_once('.')?;
        let signature = BASE64_URL_SAFE_NO_PAD.decode(signature).ok()?;
        let key = UnparsedPublicKey::new(&RSA_PKCS1_2048_8192_SHA256, self.key.public_key_raw());
        key.verify(signed.as_bytes(), &signature).ok()?;
        let (_, claims) = signed.split_once('.')?;
        serde_json::from_slice(&BASE64_URL_SAFE_NO_PAD.decode(claims).ok()?).ok()
    }

    fn may_write(&self, object: &str) -> bool {
        let mut written = self.written.lock().expect("no panic");
        written.insert(object.to_owned())
            || self.refused.fetch_add(1, Ordering::Relaxed) >= REFUSED_MAX
    }
}

fn length(headers: &HeaderMap) -> u64 {
    let length = headers.get(header::CONTENT_LENGTH);
    let length = length.and_then(|value| value.to_str().ok()?.parse().ok());
    length.unwrap_or(0)
}

pub fn refusal(status: StatusCode, code: &str, message: &str) -> Response<Body> {
    let text = format!(
        "<?xml version='1.0' encoding='UTF-8'?><Error><Code>{code}</Code><Message>{message}</Message></Error>"
    );
    let mut response = Response::new(Body::from(text));
    *response.status_mut() = status;
    response
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_in_google_cloud_storage_can_be_restored() {
    let (cluster, client) = one_member().await;
    let google = Google::start(&cluster).await;
    let variables = google.variables(&google.storage.key);
    let backup = Backup::of(&cluster).at("gs://etcd/clusters/one", variables);
    let running = backup.start().await;
    let first = put(&client, "k", "1").await;
    backup.saved(first).await;

    // Dropping a process kills it with SIGKILL.
    drop(running);
    let last = put(&client, "k", "2").await;
    let witness = witness(&client, first).await;
    let running = backup.start_until("continuing after revision").await;
    backup.saved(last).await;
    assert_eq!(running.terminate().await.code(), Some(0));

    assert_eq!(backup.list().len(), 1, "no gap");
    let revision = first.to_string();
    let then = backup.ok("get", &["k", "--revision", &revision, "--print-value-only"]);
    assert_eq!(then, "1\n");
    let compared = backup.ok("verify", &["--endpoints", &backup.endpoints]);
    assert!(compared.contains("equal to the cluster"), "{compared}");
    compare(&backup, &witness);
    let refused = google.storage.refused.load(Ordering::Relaxed);
    assert!(refused > 0, "no write was repeated");
}

#[tokio::test(flavor = "multi_thread")]
async fn old_files_are_deleted_through_the_xml_api() {
    let (cluster, client) = one_member().await;
    let google = Google::start(&cluster).await;
    let backup = Backup::of(&cluster).at("gs://etcd", google.variables(&google.storage.key));
    let backup = backup.with(&["--full-every=100ms", "--keep=1s"]);
    let _running = backup.start().await;
    wait_until("a file is deleted", || async {
        put(&client, "k", "1").await;
        google.storage.deleted.load(Ordering::Relaxed) > 0
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_run_follows_its_key_file() {
    let (cluster, client) = one_member().await;
    let google = Google::start(&cluster).await;
    let backup = Backup::of(&cluster).at("gs://etcd", google.variables(&google.storage.key));
    let running = backup.start().await;
    google.variables(&new_key());
    running.logs("401 Unauthorized").await;
    google.variables(&google.storage.key);
    backup.saved(put(&client, "k", "1").await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn large_files_are_sent_and_received_in_parts() {
    let (cluster, client) = one_member().await;
    fill_two_parts(&client).await;
    let google = Google::start(&cluster).await;
    let variables = google.variables(&google.storage.key);
    let backup = Backup::of(&cluster).at("gs://etcd", variables);
    let _running = backup.start().await;
    assert!(backup.list()[0]["bytes"].as_u64() > Some(CONTENT_MAX));
    let compared = backup.ok("verify", &["--endpoints", &backup.endpoints]);
    assert!(compared.contains("equal to the cluster"), "{compared}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_key_and_a_missing_bucket_are_named() {
    let (cluster, _client) = one_member().await;
    let google = Google::start(&cluster).await;
    let run = ["--endpoints", &cluster.endpoints().join(",")];
    let refuses = |place: &str, key: &KeyPair, reason: &str| {
        let backup = Backup::of(&cluster).at(place, google.variables(key));
        for (command, arguments) in [("run", &run[..]), ("list", &[])] {
            let outcome = backup.outcome(command, arguments);
            assert_eq!(outcome.code(), Some(1), "{outcome:?}");
            assert!(outcome.stderr.contains(reason), "{outcome:?}");
        }
    };
    refuses(
        "gs://missing/one",
        &google.storage.key,
        "the bucket \"missing\" does not exist",
    );
    refuses("gs://etcd/one", &new_key(), "401 Unauthorized");
}
