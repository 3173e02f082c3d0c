//! A backup costs little: in requests while the store is away, in written bytes, and in kept files.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use ferrite_testkit::calls::put;
use ferrite_testkit::wait_until;
use http::{Method, Response, StatusCode};
use http_body_util::BodyExt;
use s3s::Body;

use crate::bucket::Server;
use crate::health::{metric, observed};
use crate::restore_support::noise;
use crate::tool::{Backup, one_member};

#[tokio::test(flavor = "multi_thread")]
async fn a_failing_store_gets_few_retries_and_the_cluster_sends_one_snapshot() {
    let (cluster, client) = one_member().await;
    let is_full = Arc::new(AtomicBool::new(true));
    let attempts = Arc::new([AtomicU64::new(0), AtomicU64::new(0)]);
    let (refuses, counts) = (Arc::clone(&is_full), Arc::clone(&attempts));
    let server = Server::start_behind(&cluster, move |request, next| {
        let path = request.uri().path();
        let kind = ["changes-", "full-"]
            .iter()
            .position(|part| path.contains(part));
        let Some(kind) = kind.filter(|_| refuses.load(Ordering::SeqCst)) else {
            return next(request);
        };
        counts[kind].fetch_add(1, Ordering::SeqCst);
        let mut refusal = Response::new(Body::empty());
        *refusal.status_mut() = StatusCode::FORBIDDEN;
        Box::pin(async {
            // An answer before the end of the upload can break the connection, and the client then repeats the request.
            let _ = request.into_body().collect().await;
            Ok(refusal)
        })
    })
    .await;
    let backup = Backup::of(&cluster).at("s3://etcd/one", server.variables());
    let backup = backup.with(&["--every=500ms"]);
    let begun = Instant::now();
    let _running = backup.start_until("a full snapshot has failed").await;
    let mut last = 0;
    for n in 0..6 {
        last = put(&client, "k", &noise(n, 1 << 20)).await;
    }
    let count = |kind: usize| attempts[kind].load(Ordering::SeqCst);
    wait_until("several attempts", async || count(0) >= 6 && count(1) >= 3).await;
    let (count, intervals) = (
        count(0),
        begun.elapsed().div_duration_f64(Duration::from_millis(500)),
    );
    assert!(
        count as f64 <= intervals + 1.0,
        "{count} in {intervals} intervals"
    );
    is_full.store(false, Ordering::SeqCst);
    backup.saved(last).await;
    assert_eq!(backup.list()[0]["firstRevision"], 1, "the first download");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bucket_receives_at_most_three_times_what_it_keeps() {
    let (cluster, client) = one_member().await;
    let written = Arc::new(AtomicU64::new(0));
    let counter = Arc::clone(&written);
    let server = Server::start_behind(&cluster, move |request, next| {
        if request.method() == Method::PUT {
            let length = request.headers()["content-length"].to_str().expect("text");
            counter.fetch_add(length.parse().expect("a length"), Ordering::SeqCst);
        }
        next(request)
    })
    .await;
    let backup = Backup::of(&cluster).at("s3://etcd/one", server.variables());
    let running = backup.start().await;
    for n in 0..20 {
        backup
            .saved(put(&client, "k", &noise(n, 150_000)).await)
            .await;
    }
    let stored = cluster.scratch().join("s3/etcd/one").display().to_string();
    let stored = Backup::of(&cluster).at(&stored, Vec::new());
    wait_until("small files are merged", async || {
        stored.files("changes-").len() < 10
    })
    .await;
    running.terminate().await;
    let sizes = stored.files("").into_iter().map(|file| file.metadata());
    let kept: u64 = sizes.map(|file| file.expect("a file").len()).sum();
    let written = written.load(Ordering::SeqCst);
    assert!(written <= 3 * kept, "{written} bytes for {kept}");
    backup.ok("verify", &["--endpoints", &backup.endpoints]);
}

#[tokio::test(flavor = "multi_thread")]
async fn old_snapshots_of_a_cluster_without_writes_are_deleted() {
    let (cluster, client) = one_member().await;
    put(&client, "k", "v").await;
    let (backup, port) = observed(&cluster);
    let backup = backup.with(&["--full-every=100ms", "--keep=1s"]);
    let _running = backup.start().await;
    let first = backup.files("full-").remove(0);
    wait_until("the first snapshot is deleted", async || !first.exists()).await;
    assert!(backup.files("full-").len() >= 2);
    assert_eq!(metric(port, "restorable"), 1.0);
    assert_eq!(backup.ok("get", &["k"]), "k\nv\n");
}
