//! A bucket in memory whose calls a test can refuse. It has only the four simple requests of S3, and no bulk delete.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use ferrite_testkit::calls::{compact, put};
use ferrite_testkit::{Client, Cluster, Ports};
use http::{Request, Response, StatusCode};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use s3s::Body;
use tokio::task::JoinHandle;

use crate::bucket::{serve, variables};
use crate::google::refusal;
use crate::health::observed;
use crate::tool::Backup;

/// Objects by their names.
pub type Objects = BTreeMap<String, Bytes>;

/// A request to the bucket.
#[derive(Clone, Debug)]
pub struct Call {
    /// The method of HTTP, or `LIST`.
    pub method: String,
    /// The object, or the prefix of a listing.
    pub name: String,
    /// The header with the access key.
    pub authorization: String,
}

/// An answer with the status 403, which a client does not repeat, and this code.
#[derive(Clone, Copy, Debug)]
pub enum Refusal {
    BeforeEffect(&'static str),
    AfterEffect(&'static str),
}

type Rule = Box<dyn FnMut(&Call) -> Option<Refusal> + Send>;

#[derive(Default)]
pub struct Content {
    pub objects: Objects,
    pub calls: Vec<Call>,
    pub refused: usize,
    pub rule: Option<Rule>,
}

pub struct MemoryBucket {
    pub port: u16,
    content: Arc<Mutex<Content>>,
    running: JoinHandle<()>,
}

impl Drop for MemoryBucket {
    fn drop(&mut self) {
        self.running.abort();
    }
}

impl MemoryBucket {
    pub async fn start(objects: Objects) -> Self {
        let content = Arc::new(Mutex::new(Content {
            objects,
            ..Content::default()
        }));
        let (port, shared) = (Ports::take_until_exit(), Arc::clone(&content));
        let running = serve(port, move |request| {
            let shared = Arc::clone(&shared);
            Box::pin(async move {
                let (call, is_range) =
                    (Call::of(&request), request.headers().contains_key("range"));
                Ok(match request.into_body().collect().await {
                    Ok(body) => {
                        shared
                            .lock()
                            .expect("no panic")
                            .answer(&call, body.to_bytes(), is_range)
                    }
                    Err(_) => refusal(StatusCode::BAD_REQUEST, "IncompleteBody", ""),
                })
            })
        });
        Self {
            port,
            content,
            running: running.await,
        }
    }

    pub fn content(&self) -> MutexGuard<'_, Content> {
        self.content.lock().expect("no panic")
    }

    /// Sets which calls are refused.
    pub fn refuse(&self, rule: impl FnMut(&Call) -> Option<Refusal> + Send + 'static) {
        self.content().rule = Some(Box::new(rule));
    }

    /// The names of the objects that contain `part`.
    pub fn names(&self, part: &str) -> Vec<String> {
        let content = self.content();
        content
            .objects
            .keys()
            .filter(|name| name.contains(part))
            .cloned()
            .collect()
    }

    /// A backup in this bucket, and the port of its metrics.
    pub fn backup(&self, cluster: &Cluster) -> (Backup, u16) {
        let (backup, port) = observed(cluster);
        // The server ignores the name of the bucket, and the log of a run has it.
        let place = format!("s3://bucket-{port}");
        (
            backup.at(&place, variables(self.port, cluster.scratch())),
            port,
        )
    }
}

impl Call {
    fn of(request: &Request<Incoming>) -> Self {
        let query = request.uri().query().unwrap_or_default();
        let (method, name) = match query.contains("list-type") {
            true => (
                "LIST",
                query.split('&').find_map(|one| one.strip_prefix("prefix=")),
            ),
            false => (
                request.method().as_str(),
                request.uri().path().splitn(3, '/').nth(2),
            ),
        };
        Self {
            method: method.to_owned(),
            name: name.unwrap_or_default().replace("%2F", "/"),
            authorization: format!("{:?}", request.headers()["authorization"]),
        }
    }
}

impl Content {
    fn answer(&mut self, call: &Call, body: Bytes, is_range: bool) -> Response<Body> {
        self.calls.push(call.clone());
        let code = match self.rule.as_mut().and_then(|rule| rule(call)) {
            None => return self.execute(call, body, is_range),
            Some(Refusal::BeforeEffect(code)) => code,
            Some(Refusal::AfterEffect(code)) => {
                self.execute(call, body, is_range);
                code
            }
        };
        self.refused += 1;
        refusal(StatusCode::FORBIDDEN, code, "")
    }

    fn execute(&mut self, call: &Call, body: Bytes, is_range: bool) -> Response<Body> {
        let mut response = Response::builder().header("etag", "\"1\"");
        let mut content = Bytes::new();
        match (call.method.as_str(), self.objects.get(&call.name)) {
            ("PUT", _) => drop(self.objects.insert(call.name.clone(), body)),
            ("DELETE", _) => drop(self.objects.remove(&call.name)),
            ("GET", None) => return refusal(StatusCode::NOT_FOUND, "NoSuchKey", ""),
            ("GET", Some(object)) => content = object.clone(),
            ("LIST", _) => {
                let listed = self
                    .objects
                    .iter()
                    .filter(|(name, _)| name.starts_with(&call.name));
                let listed = String::from_iter(listed.map(|(name, object)| {
                    let size = object.len();
                    format!("<Contents><Key>{name}</Key><Size>{size}</Size><LastModified>2026-12-21T09:37:00Z</LastModified></Contents>")
                }));
                content = format!("<ListBucketResult>{listed}</ListBucketResult>").into();
            }
            _ => return refusal(StatusCode::METHOD_NOT_ALLOWED, "MethodNotAllowed", ""),
        }
        if is_range {
            // Every object fits into the first range.
            let range = format!("bytes 0-{}/{}", content.len() - 1, content.len());
            response = response.status(206).header("content-range", range);
        }
        response.body(Body::from(content)).expect("a response")
    }
}

/// Makes a backup in which revision N was made N hours after midnight. Series 1 has the revisions 1 and 2. Series 2 has 5 to 8,
/// and snapshots at 5, 6 and 7. With [`KEEP`], the history begins at revision 6.
pub async fn old_backup(cluster: &Cluster, client: &Client) -> Objects {
    let bucket = MemoryBucket::start(Objects::new()).await;
    let (backup, _) = bucket.backup(cluster);
    for saved in [2, 6, 7, 8] {
        if saved == 6 {
            for _ in 3..=5 {
                compact(client, put(client, "k", "unsaved").await).await;
            }
        } else if let Some(name) = bucket.names("state-files/").pop() {
            // A run takes a snapshot if its state names none.
            let objects = &mut bucket.content().objects;
            let mut state: serde_json::Value =
                serde_json::from_slice(&objects[&name]).expect("JSON");
            state["full_ms"].take();
            objects.insert(name, state.to_string().into());
        }
        let running = backup.start().await;
        assert_eq!(put(client, "k", &saved.to_string()).await, saved);
        backup.saved(saved).await;
        running.terminate().await;
    }
    let objects = bucket.content().objects.clone().into_iter();
    objects
        .map(|(name, object)| (with_hours(&name), object))
        .collect()
}

/// The history to keep of [`old_backup`].
pub const KEEP: &str = "--keep=90m";

/// Replaces the times in a name by the hours of its revisions.
fn with_hours(name: &str) -> String {
    let mut parts: Vec<String> = name.split('-').map(str::to_owned).collect();
    let hour = |revision: &str, before: u32| {
        format!(
            "20200101T{:02}0000000Z",
            revision.parse::<u32>().expect("a revision") - before
        )
    };
    if name.contains("/full-") {
        parts[3] = hour(&parts[2], 0);
    } else if name.contains("/changes-") {
        (parts[4], parts[5]) = (hour(&parts[2], 1), hour(&parts[3], 0));
    }
    parts.join("-")
}

/// Splits the files of [`old_backup`] into those that [`KEEP`] lets expire, and those that must stay.
pub fn expired_and_kept(objects: &Objects) -> (Vec<String>, Vec<String>) {
    let expired = [
        "00000001-".to_owned(),
        format!("full-{:019}", 5),
        format!("changes-{:019}", 6),
    ];
    let files = objects
        .keys()
        .filter(|name| !name.starts_with("state"))
        .cloned();
    files.partition(|name| expired.iter().any(|part| name.contains(part)))
}
