//! Buckets as they are: with archives, versions, expiring keys, missing features and requests that hang.

use std::collections::BTreeSet;
use std::fs;
use std::sync::{Arc, Mutex};

use ferrite_testkit::calls::put;
use ferrite_testkit::{TestProcess, WAIT_TIMEOUT, eventually, wait_until};
use http::{Method, StatusCode};
use serde_json::Value;

use crate::bucket::{Server, variables};
use crate::google::refusal;
use crate::health::{damaged, health, metric};
use crate::memory_bucket::{KEEP, MemoryBucket, Objects, Refusal, expired_and_kept, old_backup};
use crate::restore_support::{restored, try_restore};
use crate::tool::{Backup, fill_two_parts, one_member};

#[tokio::test(flavor = "multi_thread")]
async fn archived_files_are_not_damaged_and_expire() {
    let (cluster, client) = one_member().await;
    let objects = old_backup(&cluster, &client).await;
    let (expired, kept) = expired_and_kept(&objects);
    let mut archived: BTreeSet<String> = objects.keys().cloned().collect();
    let bucket = MemoryBucket::start(objects).await;
    bucket.refuse(move |call| {
        if call.method == "PUT" {
            archived.remove(&call.name);
        }
        let is_archived = call.method == "GET" && archived.contains(&call.name);
        is_archived.then_some(Refusal::BeforeEffect("InvalidObjectState"))
    });
    let (backup, port) = bucket.backup(&cluster);
    let backup = backup.with(&[KEEP]);
    assert_eq!(backup.list().len(), 2);
    let (outcome, _) = try_restore(&backup, &[]);
    assert!(
        outcome.stderr.contains("is archived: retrieve it"),
        "{outcome:?}"
    );

    let running = backup.start().await;
    health(port, 200, "4 older file(s) are archived").await;
    let names = bucket.names("");
    assert!(kept.iter().all(|name| names.contains(name)), "{names:?}");
    assert!(
        !expired.iter().any(|name| names.contains(name)),
        "{names:?}"
    );
    assert!(damaged(&backup).is_empty());
    assert_eq!(running.log().matches("taking a full snapshot").count(), 1);
    restored(&backup, &[]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_state_moves_on_before_an_object_has_too_many_versions() {
    let (cluster, client) = one_member().await;
    let bucket = MemoryBucket::start(Objects::new()).await;
    let (backup, _) = bucket.backup(&cluster);
    backup.start().await.terminate().await;
    let first = bucket.names("state-files/").remove(0);
    let mut state: Value = serde_json::from_slice(&bucket.content().objects[&first]).expect("JSON");
    // Version 0.2.0 has continued the backup, and has used up the versions of its file.
    let write_as_0_2 = |state: &Value| {
        bucket
            .content()
            .objects
            .insert("state.json".to_owned(), state.to_string().into());
    };
    state["counter"] = 9_995.into();
    write_as_0_2(&state);
    bucket.refuse(|call| {
        let is_change = call.name == "state.json" && call.method != "GET";
        is_change.then_some(Refusal::BeforeEffect("MaxVersionsExceeded"))
    });
    let running = backup.start_until("continuing after revision").await;
    let expected = [9, 10].map(|number| format!("state-files/{number:019}.json"));
    wait_until("the state has moved", async || {
        bucket.names("state-files/") == expected
    })
    .await;

    // A run of that version takes over, with a lower counter, and ends.
    (state["counter"], state["stopped"]) = (7.into(), false.into());
    write_as_0_2(&state);
    running.logs("has taken over this backup").await;
    backup.saved(put(&client, "k", "1").await).await;
    assert_eq!(bucket.content().refused, 0);
    assert!(!running.log().contains("snapshot"), "{}", running.log());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiting_run_with_an_expired_key_is_unhealthy_until_its_file_is_renewed() {
    let (cluster, client) = one_member().await;
    let bucket = MemoryBucket::start(Objects::new()).await;
    let (first, _) = bucket.backup(&cluster);
    // With this interval, a busy machine causes no takeover.
    let first = first.with(&["--every=1s"]);
    let writing = first.start().await;
    let file = first.scratch("credentials");
    let write = |key: &str| {
        let text = format!("[default]\naws_access_key_id = {key}\naws_secret_access_key = s\n");
        fs::write(&file, text).expect("a file");
    };
    write("OLD");
    let mut variables = variables(bucket.port, cluster.scratch());
    variables.retain(|(name, _)| !name.contains("ACCESS_KEY"));
    variables.push(("AWS_SHARED_CREDENTIALS_FILE".to_owned(), file.clone()));
    let (second, port) = bucket.backup(&cluster);
    let second = second.at("s3://second", variables);
    let _waiting = second.start_until("waiting until it ends").await;
    health(port, 200, "another run writes").await;

    bucket.refuse(|call| {
        call.authorization
            .contains("=OLD/")
            .then_some(Refusal::BeforeEffect("ExpiredToken"))
    });
    writing.terminate().await;
    health(port, 503, "ExpiredToken").await;
    assert!(metric(port, "age_seconds") > 0.5);
    write("NEW");
    first.saved(put(&client, "k", "1").await).await;
    health(port, 200, "saved up to").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn changes_are_saved_while_listings_fail() {
    let (cluster, client) = one_member().await;
    let bucket = MemoryBucket::start(Objects::new()).await;
    let (backup, port) = bucket.backup(&cluster);
    let _running = backup.start().await;
    bucket.refuse(|call| {
        (call.method == "LIST" || call.name == "state.json")
            .then_some(Refusal::BeforeEffect("AccessDenied"))
    });
    health(port, 503, "AccessDenied").await;
    let revision = put(&client, "k", "1").await;
    eventually("the state has the change", WAIT_TIMEOUT, async || {
        let name = bucket.names("state-files/").pop()?;
        let state: Value = serde_json::from_slice(&bucket.content().objects[&name]).ok()?;
        (state["revision"] == revision).then_some(())
    })
    .await;
}

/// Starts a run, and waits for a first snapshot whose requests are repeated.
async fn start_with_retries(backup: &Backup) -> TestProcess {
    let running = backup.start_until("taking a full snapshot").await;
    let is_saved = async || {
        running
            .log()
            .contains("saved a full snapshot")
            .then_some(())
    };
    eventually("the snapshot is saved", 4 * WAIT_TIMEOUT, is_saved).await;
    running
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_without_checksums_for_parts_gets_none() {
    let (cluster, client) = one_member().await;
    fill_two_parts(&client).await;
    let server = Server::start_behind(&cluster, |request, next| {
        let mut names = request.headers().keys();
        let has_checksum = names.any(|name| name.as_str().starts_with("x-amz-checksum-"));
        match has_checksum && request.uri().query().is_some() {
            true => {
                Box::pin(async { Ok(refusal(StatusCode::NOT_IMPLEMENTED, "NotImplemented", "")) })
            }
            false => next(request),
        }
    })
    .await;
    let backup = Backup::of(&cluster).at("s3://etcd/one", server.variables());
    let _running = start_with_retries(&backup).await;
    backup.ok("verify", &["--endpoints", &backup.endpoints]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_part_or_a_download_that_hangs_is_repeated() {
    let (cluster, client) = one_member().await;
    fill_two_parts(&client).await;
    let hanging = Arc::new(Mutex::new(Some(Method::PUT)));
    let shared = Arc::clone(&hanging);
    let server = Server::start_behind(&cluster, move |request, next| {
        let is_hit = |method: &mut Method| {
            method == request.method() && request.uri().path().contains("full-")
        };
        let hit = shared.lock().expect("no panic").take_if(is_hit);
        match hit {
            Some(_) => Box::pin(async {
                let _unread = request;
                std::future::pending().await
            }),
            None => next(request),
        }
    })
    .await;
    let mut variables = server.variables();
    variables.push(("AWS_TIMEOUT".to_owned(), "10s".to_owned()));
    let backup = Backup::of(&cluster)
        .at("s3://etcd/one", variables)
        .with(&["--every=1h"]);
    start_with_retries(&backup).await.terminate().await;
    assert_eq!(hanging.lock().expect("no panic").replace(Method::GET), None);
    restored(&backup, &[]);
    assert_eq!(*hanging.lock().expect("no panic"), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_outdated_state_continues_only_the_same_cluster() {
    let (cluster, client) = one_member().await;
    let bucket = MemoryBucket::start(Objects::new()).await;
    let (backup, _) = bucket.backup(&cluster);
    put(&client, "k", "old").await;
    backup.start().await.terminate().await;
    // The revision of this state came with the snapshot.
    let name = bucket.names("state-files/").remove(0);
    let outdated = bucket.content().objects[&name].clone();
    for _ in 0..2 {
        let running = backup.start_until("continuing after revision").await;
        backup.saved(put(&client, "old", "1").await).await;
        running.terminate().await;
        bucket
            .content()
            .objects
            .insert(name.clone(), outdated.clone());
    }
    assert_eq!(backup.list().len(), 1);

    let member = cluster.member(0);
    member.kill9();
    fs::remove_dir_all(member.data_dir()).expect("the data is deleted");
    cluster.start_all().await;
    let client = cluster.client(0);
    for _ in 0..10 {
        put(&client, "k", "new").await;
    }
    let running = backup.start().await;
    backup.saved(put(&client, "k", "newest").await).await;
    running.terminate().await;
    backup.ok("accept", &["--series=2"]);
    assert_eq!(backup.ok("get", &["", "--prefix"]), "k\nnewest\n");

    // The remaining changes show that the first series is not the latest one.
    let snapshot = bucket.names("/full-").pop().expect("a snapshot");
    bucket
        .content()
        .objects
        .retain(|it, _| *it != name && *it != snapshot);
    let (outcome, _) = try_restore(&backup, &[]);
    assert!(
        outcome.stderr.contains("revision 12 was saved"),
        "{outcome:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_run_notices_a_successor_in_a_later_state_file() {
    let (cluster, _) = one_member().await;
    let bucket = MemoryBucket::start(Objects::new()).await;
    let running = bucket.backup(&cluster).0.start().await;
    let name = bucket.names("state-files/").remove(0);
    let mut state: Value = serde_json::from_slice(&bucket.content().objects[&name]).expect("JSON");
    (state["counter"], state["run"]) = (1000.into(), "another".into());
    let later = name.replace("0.json", "1.json");
    bucket
        .content()
        .objects
        .insert(later, state.to_string().into());
    running.logs("has taken over this backup").await;
}
