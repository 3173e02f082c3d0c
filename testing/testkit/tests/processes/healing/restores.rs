//! `snapshot restore` with default flags: the revision, the database of a killed member, and a member with `--wal-dir`.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use ferrite_testkit::ServerKind::{self, Etcd, Ferrite};
use ferrite_testkit::{Client, Cluster, Member, WAIT_TIMEOUT, calls, requests, wait_until};

use super::histories::{ANOTHER_HISTORY, restore, snapshot_of, try_restore, waits_for};
use super::rejoin::wipe;
use super::{KEYS, database, etcdutl, fill, head_of, serves_all, value};
use crate::{beside_others, get, put};

const NO_COMMITS: &str = "--backend-batch-interval=1h";

async fn start(member: &Member, flags: &[String]) {
    member.start_once_with(flags);
    member.ready(WAIT_TIMEOUT).await;
}

/// Asserts that a watcher which has seen this revision learns that it must read its keys again.
async fn assert_watcher_is_told(client: &Client, seen: i64) {
    let create = tokio_stream::iter([requests::watch("later", seen + 1)]);
    let mut stream = client
        .watch()
        .watch(create)
        .await
        .expect("a stream")
        .into_inner();
    let told = async {
        while stream
            .message()
            .await
            .expect("a stream")
            .expect("a response")
            .compact_revision
            <= seen
        {}
    };
    let told = tokio::time::timeout(WAIT_TIMEOUT, told).await;
    assert!(
        told.is_ok(),
        "a watcher after revision {seen} gets no error"
    );
}

/// Kills a member, and moves its data directory aside. Returns the path of its database.
fn killed_database(member: &Member) -> PathBuf {
    member.kill9();
    let aside = member.data_dir().with_extension("aside");
    std::fs::rename(member.data_dir(), &aside).expect("a directory");
    aside.join("member/snap/db")
}

fn assert_refused(member: &Member, file: &Path, reason: &str) {
    let outcome = try_restore(member, file, &[]);
    assert!(
        outcome.code() == Some(1) && outcome.text().contains(reason),
        "{}",
        outcome.text()
    );
    assert!(!member.data_dir().exists());
}

#[tokio::test]
async fn each_restore_of_one_snapshot_tells_the_watchers() {
    let _shared = beside_others().await;
    let cluster = Cluster::builder().start().await;
    let member = cluster.member(0);
    fill(&cluster.client(0)).await;
    for _ in 0..2 {
        // The second snapshot has a raised revision itself.
        let snapshot = snapshot_of(&cluster).await;
        for _ in 0..2 {
            let seen = put(&cluster.client(0), "later", "1").await;
            wipe(member);
            restore(member, &snapshot, &[]);
            start(member, &[]).await;
            serves_all(&cluster, 0).await;
            assert_watcher_is_told(&cluster.client(0), seen).await;
        }
    }
}

#[tokio::test]
async fn members_are_restored_at_different_times_and_refuse_another_amount() {
    let _shared = beside_others().await;
    let cluster = Cluster::builder().members(3).start().await;
    fill(&cluster.client(0)).await;
    let snapshot = snapshot_of(&cluster).await;
    let seen = put(&cluster.client(0), "later", "1").await;
    cluster.members().iter().for_each(wipe);
    let (late, first) = (cluster.member(2), &cluster.members()[..2]);
    first.iter().for_each(|it| restore(it, &snapshot, &[]));
    first.iter().for_each(Member::start);
    serves_all(&cluster, 0).await;
    assert_watcher_is_told(&cluster.client(0), seen).await;

    restore(late, &snapshot, &["--bump-revision=0"]);
    late.start();
    waits_for(late, ANOTHER_HISTORY).await;
    wipe(late);
    restore(late, &snapshot, &[]);
    start(late, &[]).await;
    assert_watcher_is_told(&cluster.client(2), seen).await;

    // The command names the amount for a repeated restore.
    let seen = put(&cluster.client(2), "later", "2").await;
    cluster.members().iter().for_each(wipe);
    let advice = try_restore(late, &snapshot, &[]).text();
    let flag = advice
        .split_whitespace()
        .find(|it| it.starts_with("--bump-revision="));
    wipe(late);
    for member in cluster.members() {
        restore(member, &snapshot, &[flag.expect("an amount")]);
    }
    cluster.start_all().await;
    assert_watcher_is_told(&cluster.client(1), seen).await;
}

#[tokio::test]
async fn the_database_of_a_killed_member_is_restored_with_its_log() {
    let _shared = beside_others().await;
    let cluster = Cluster::builder().extra_args(&[NO_COMMITS]).start().await;
    let member = cluster.member(0);
    fill(&cluster.client(0)).await;
    calls::grant(&cluster.client(0), 7, 600).await;

    let unused = format!("--data-dir={}", cluster.scratch().join("unused").display());
    let outcome = try_restore(member, &database(member), &[&unused]);
    assert!(
        outcome.text().contains("a running member uses it"),
        "{}",
        outcome.text()
    );

    let file = killed_database(member);
    let (log, apart) = (file.with_file_name("../wal"), cluster.scratch().join("log"));
    std::fs::rename(&log, &apart).expect("a log");
    assert_refused(member, &file, "If the member had --wal-dir");
    std::os::unix::fs::symlink(&apart, &log).expect("a link");

    restore(member, &file, &[]);
    start(member, &[]).await;
    serves_all(&cluster, 0).await;
    calls::revoke(&cluster.client(0), 7).await;
}

#[tokio::test]
async fn several_members_are_restored_only_from_a_complete_database() {
    let _shared = beside_others().await;
    let cluster = Cluster::builder()
        .members(3)
        .extra_args(&[NO_COMMITS])
        .start()
        .await;
    fill(&cluster.client(0)).await;
    cluster.wait_healthy().await;
    let files = Vec::from_iter(cluster.members().iter().map(killed_database));
    assert_refused(cluster.member(0), &files[0], "Make a complete file first");

    let complete = cluster.scratch().join("complete");
    let flag = format!("--data-dir={}", complete.display());
    let command = [
        "snapshot",
        "restore",
        "--skip-hash-check",
        "--bump-revision=0",
        &flag,
    ];
    assert_eq!(etcdutl(&command, &files[0]).code(), Some(0));
    for member in cluster.members() {
        restore(member, &complete.join("member/snap/db"), &[]);
    }
    cluster.start_all().await;
    serves_all(&cluster, 2).await;
}

#[tokio::test]
async fn a_copy_of_the_database_is_complete_soon_after_the_last_write() {
    let _shared = beside_others().await;
    let cluster = Cluster::builder().start().await;
    let member = cluster.member(0);
    fill(&cluster.client(0)).await;
    let (written, last) = (Instant::now(), value(KEYS - 1));
    wait_until("the file has the last write", async || {
        head_of(&database(member))
            .windows(10)
            .any(|it| it == &last.as_bytes()[..10])
    })
    .await;
    assert!(
        written.elapsed() < Duration::from_secs(5),
        "that is the periodic commit"
    );
}

async fn a_restore_without_wal_dir_is_served(before: ServerKind) {
    let _shared = beside_others().await;
    let cluster = Cluster::builder().kinds(&[before]).build();
    let (member, log) = (cluster.member(0), cluster.scratch().join("log"));
    let flag = [format!("--wal-dir={}", log.display())];
    start(member, &flag).await;
    fill(&cluster.client(0)).await;
    let snapshot = snapshot_of(&cluster).await;
    // The old log begins with a bootstrap, then with a restore, and then it is deleted.
    for round in 1..=3 {
        put(&cluster.client(0), "later", "1").await;
        wipe(member);
        restore(member, &snapshot, &[]);
        if round == 3 {
            std::fs::remove_dir_all(&log).expect("a log");
        }
        // The second start finds the write of the first one.
        for expected in [None, Some("1")] {
            member.kill9();
            member.start_as_with(Ferrite, &[&flag[0]]);
            serves_all(&cluster, 0).await;
            let client = cluster.client(0);
            assert_eq!(get(&client, "later").await.as_deref(), expected);
            put(&client, "later", "1").await;
        }
        let kept = log.join(format!("before-restore-{round}"));
        assert_eq!(
            ferrite_wal::Wal::exists(&kept).expect("a directory"),
            round < 3
        );
    }
}

#[tokio::test]
async fn a_restore_without_wal_dir_replaces_the_old_log() {
    a_restore_without_wal_dir_is_served(Ferrite).await;
}

#[tokio::test]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn a_restore_without_wal_dir_replaces_the_old_log_of_etcd() {
    a_restore_without_wal_dir_is_served(Etcd).await;
}

#[tokio::test]
async fn an_old_log_is_refused_after_a_restore_to_another_wal_dir() {
    let _shared = beside_others().await;
    let cluster = Cluster::builder().build();
    let member = cluster.member(0);
    let flag = |number| {
        [format!(
            "--wal-dir={}/log{number}",
            cluster.scratch().display()
        )]
    };
    start(member, &flag(0)).await;
    fill(&cluster.client(0)).await;
    let snapshot = snapshot_of(&cluster).await;
    // The old log begins with a bootstrap, and then with a restore.
    for number in 1..=2 {
        put(&cluster.client(0), "later", "1").await;
        wipe(member);
        restore(member, &snapshot, &[&flag(number)[0]]);
        member.start_once_with(&flag(number - 1));
        assert!(!member.exit(WAIT_TIMEOUT).await.success());
        assert!(member.log_contains(&format!("log{} is from before that restore", number - 1)));
        start(member, &flag(number)).await;
        assert_eq!(get(&cluster.client(0), "later").await, None);
    }
}

#[tokio::test]
async fn a_wal_dir_that_leads_into_the_data_directory_keeps_the_log_of_a_restore() {
    let _shared = beside_others().await;
    let cluster = Cluster::builder().start().await;
    let (member, link) = (cluster.member(0), cluster.scratch().join("log"));
    fill(&cluster.client(0)).await;
    let snapshot = snapshot_of(&cluster).await;
    wipe(member);
    restore(member, &snapshot, &[]);
    std::os::unix::fs::symlink(member.data_dir().join("member/wal"), &link).expect("a link");
    start(member, &[format!("--wal-dir={}", link.display())]).await;
    serves_all(&cluster, 0).await;
}
