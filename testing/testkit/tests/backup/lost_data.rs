//! A single member loses its disk and starts empty. The backup keeps the earlier data until an operator decides.

use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime};

use ferrite_testkit::calls::{compact, get, put};
use ferrite_testkit::{Client, Cluster, Outcome, WAIT_TIMEOUT, ferrite_program, run, wait_until};

use crate::health::{health, metric, observed};
use crate::restore_support::{restore_member, try_restore};
use crate::tool::{Backup, one_member};

/// Number of keys before the loss.
const KEYS: usize = 20;

async fn fill(client: &Client, prefix: &str, count: usize) -> i64 {
    let mut revision = 0;
    for n in 0..count {
        revision = put(client, &format!("{prefix}{n}"), "v").await;
    }
    revision
}

/// Kills the only member, and deletes its data.
pub fn lose_disk(cluster: &Cluster) {
    cluster.member(0).kill9();
    fs::remove_dir_all(cluster.member(0).data_dir()).expect("the data is deleted");
}

#[track_caller]
fn assert_needs_a_choice(backup: &Backup, flags: &[&str]) {
    let (refused, _) = try_restore(backup, flags);
    assert_eq!(refused.code(), Some(1), "{refused:?}");
    let names = |choice| refused.stderr.contains(choice);
    assert!(
        names("add --series 1.") && names("backup accept"),
        "{refused:?}"
    );
}

fn keys(backup: &Backup, flags: &[&str]) -> usize {
    let printed = backup.ok("get", &[&["old", "--prefix"], flags].concat());
    printed.lines().count() / 2
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_start_is_neither_restored_nor_expires_the_data_until_it_is_accepted() {
    let (cluster, client) = one_member().await;
    let (backup, port) = observed(&cluster);
    let backup = backup.with(&["--full-every=100ms", "--keep=1ms"]);
    let running = backup.start().await;
    backup.saved(fill(&client, "old", KEYS).await).await;
    assert_eq!(metric(port, "unaccepted"), 0.0);
    lose_disk(&cluster);
    cluster.start_all().await;
    health(port, 503, "does not descend from series 1").await;
    assert_eq!(metric(port, "unaccepted"), 1.0);
    assert_needs_a_choice(&backup, &[]);
    assert!(backup.ok("list", &[]).contains("not accepted: "));

    // With this --keep, two snapshots replace all others.
    let snapshots = || running.log().matches("saved a full snapshot").count();
    let before = snapshots();
    wait_until("four more snapshots", async || snapshots() >= before + 4).await;
    assert_eq!(keys(&backup, &["--series=1"]), KEYS);

    assert_eq!(backup.outcome("accept", &["--series=99"]).code(), Some(1));
    let latest = backup.list().pop().expect("a series")["series"].to_string();
    backup.ok("accept", &["--series", &latest]);
    health(port, 200, "saved up to").await;
    assert_eq!(metric(port, "unaccepted"), 0.0);
    wait_until("the first series expires", async || {
        backup.list()[0]["series"] != 1
    })
    .await;
    running.terminate().await;
    assert_eq!(keys(&backup, &[]), 0);
}

/// Neither the ID, the revision nor the history of the cluster shows the loss, and the run cannot read its own files.
#[tokio::test(flavor = "multi_thread")]
async fn an_empty_start_that_has_passed_the_saved_revision_is_told_from_a_compaction() {
    // A public key for tests only.
    const KEY: &str = "age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p";
    let (cluster, client) = one_member().await;
    let backup = Backup::of(&cluster).with(&["--encrypt-to", KEY]);
    let running = backup.start().await;
    put(&client, "heartbeat", "1").await;
    backup.saved(fill(&client, "old", KEYS).await).await;
    running.terminate().await;
    let unaccepted = || Vec::from_iter(backup.list().iter().map(|it| it["unaccepted"] == true));

    compact(&client, fill(&client, "unsaved", 3).await).await;
    backup.start().await.terminate().await;
    assert_eq!(unaccepted(), [false, false]);

    lose_disk(&cluster);
    cluster.start_all().await;
    let client = cluster.client(0);
    let mut revision = 0;
    for _ in 0..2 * KEYS {
        revision = put(&client, "heartbeat", "2").await;
    }
    compact(&client, revision).await;
    backup.start().await.terminate().await;
    assert_eq!(unaccepted(), [false, false, true]);

    // A descendant of the empty start is no better.
    compact(&client, fill(&client, "unsaved", 3).await).await;
    backup.start().await.terminate().await;
    assert_eq!(unaccepted(), [false, false, true, true]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_data_from_before_an_empty_start_is_restored_and_accepted() {
    let (cluster, client) = one_member().await;
    let backup = Backup::of(&cluster);
    let running = backup.start().await;
    backup.saved(fill(&client, "old", KEYS).await).await;
    running.terminate().await;
    lose_disk(&cluster);
    cluster.start_all().await;
    backup.start().await.terminate().await;
    let full = backup.files("full-").pop().expect("a snapshot");
    let name = full.file_name().expect("a name").to_string_lossy();
    assert_needs_a_choice(&backup, &["--at", name.split('-').nth(2).expect("a time")]);

    lose_disk(&cluster);
    restore_member(&backup, &cluster, 0, &["--series=1"]);
    cluster.start_all().await;
    assert_eq!(get(&cluster.client(0), "old19").await.as_deref(), Some("v"));
    backup.start().await.terminate().await;
    backup.ok("accept", &["--series=3"]);
    assert_eq!(keys(&backup, &[]), KEYS);
}

/// Does what the timer and the chart's job do, on this day of January. Earlier files become a month old.
fn rotate(cluster: &Cluster, dir: &Path, day: u8) -> Outcome {
    for entry in fs::read_dir(dir).expect("a directory") {
        let file = fs::File::open(entry.expect("an entry").path()).expect("a file");
        let aged = file.set_modified(SystemTime::now() - Duration::from_hours(30 * 24));
        aged.expect("a time");
    }
    let file = dir
        .join(format!("2026010{day}T000000Z.part"))
        .display()
        .to_string();
    let save = [
        "snapshot",
        "save",
        &file,
        "--endpoints",
        cluster.member(0).endpoint(),
    ];
    let saved = run(&ferrite_program("etcdctl"), &save, WAIT_TIMEOUT);
    assert_eq!(saved.code(), Some(0), "{saved:?}");
    run(
        &ferrite_program("etcdutl"),
        &["backup", "rotate", &file],
        WAIT_TIMEOUT,
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn periodic_snapshots_of_an_empty_start_replace_no_earlier_one_until_they_are_accepted() {
    let (cluster, client) = one_member().await;
    let dir = tempfile::tempdir().expect("a directory");
    let after_day = |day, code, expected: &[&str]| {
        let outcome = rotate(&cluster, dir.path(), day);
        assert_eq!(outcome.code(), Some(code), "{outcome:?}");
        let entries = fs::read_dir(dir.path()).expect("a directory");
        let mut names = Vec::from_iter(entries.map(|it| {
            it.expect("an entry")
                .file_name()
                .to_string_lossy()
                .replace("T000000Z", "")
        }));
        names.sort();
        assert_eq!(names, expected);
        outcome.stderr
    };
    fill(&client, "old", KEYS).await;
    after_day(1, 0, &["20260101.db"]);
    compact(&client, fill(&client, "more", 3).await).await;
    after_day(2, 0, &["20260102.db"]);

    lose_disk(&cluster);
    cluster.start_all().await;
    after_day(3, 1, &["20260102.db", "20260103.unaccepted"]);
    fill(&cluster.client(0), "new", 2 * KEYS).await;
    let refusal = after_day(4, 1, &["20260102.db", "20260104.unaccepted"]);
    let command = refusal.split('`').nth(1).expect("a command");
    assert_eq!(
        run(Path::new("sh"), &["-c", command], WAIT_TIMEOUT).code(),
        Some(0)
    );
    after_day(5, 0, &["20260105.db"]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn a_member_whose_disk_is_almost_full_is_backed_up() {
    let cluster = Cluster::builder().build();
    let directory = cluster.member(0).data_dir();
    fs::create_dir_all(directory).expect("a data directory");
    let disk = ferrite_testkit::SmallDisk(directory);
    disk.mount("size=100m,mode=700");
    cluster.start_all().await;
    let revision = fill(&cluster.client(0), "old", KEYS).await;
    fs::write(directory.join("filler"), vec![1; 80 << 20]).expect("a filler");
    cluster.member(0).await_log("almost full").await;
    let backup = Backup::of(&cluster);
    let _running = backup.start().await;
    backup.saved(revision).await;
    assert_eq!(keys(&backup, &[]), KEYS);
}
