//! What goes wrong ends in a complete backup, or in a gap with a name that a new full snapshot closes.

use std::fs;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use ferrite_backup::run::status::Status;
use ferrite_backup::run::{self, Settings};
use ferrite_backup::{Moment, Recipients, Storage};
use ferrite_testkit::calls::{compact, put};
use ferrite_testkit::pb::request_op::Request;
use ferrite_testkit::{Cluster, ServerKind, WAIT_TIMEOUT, eventually, requests};
use tokio::sync::oneshot;

use crate::tool::{Backup, one_member};

#[tokio::test(flavor = "multi_thread")]
async fn a_store_outage_loses_no_change() {
    let (cluster, client) = one_member().await;
    let backup = Backup::of(&cluster);
    let running = backup.start().await;
    let away = backup.scratch("away");
    fs::rename(backup.folder(), &away).expect("the folder goes away");
    put(&client, "k", "meanwhile").await;
    running.logs("trying again").await;
    let last = put(&client, "k", "later").await;
    fs::rename(&away, backup.folder()).expect("the folder returns");
    backup.saved(last).await;
    assert_eq!(backup.list().len(), 1);
    let revision = (last - 1).to_string();
    let then = backup.ok("get", &["k", "--revision", &revision, "--print-value-only"]);
    assert_eq!(then, "meanwhile\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_written_while_the_disk_is_not_mounted() {
    let (cluster, client) = one_member().await;
    let backup = Backup::of(&cluster);
    let running = backup.start().await;
    // Another disk has its own directory at the same path.
    let away = backup.scratch("away");
    fs::rename(backup.folder(), &away).expect("the disk goes away");
    fs::create_dir(backup.folder()).expect("a mount point");
    let last = put(&client, "k", "meanwhile").await;
    running.logs("its disk may not be mounted").await;
    fs::remove_dir(backup.folder()).expect("the mount point is empty");
    fs::rename(&away, backup.folder()).expect("the disk returns");
    backup.saved(last).await;
    assert_eq!(backup.list().len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn revisions_compacted_before_they_were_saved_are_a_reported_gap() {
    let (cluster, client) = one_member().await;
    let backup = Backup::of(&cluster);
    let running = backup.start().await;
    let saved = put(&client, "k", "1").await;
    backup.saved(saved).await;
    running.terminate().await;
    for n in 0..10 {
        put(&client, "k", &n.to_string()).await;
    }
    let last = put(&client, "k", "last").await;
    compact(&client, last).await;
    let _running = backup.start_until("saved a full snapshot").await;
    backup.saved(last).await;
    let spans = backup.list();
    assert_eq!(spans.len(), 2, "{spans:?}");
    let gap = spans[1]["gapBefore"].as_str().expect("a reason");
    assert!(
        gap.contains("compacted") && gap.contains(&saved.to_string()),
        "{gap}"
    );
    // Both sides of the gap can be restored, and nothing in it.
    let at = |revision: i64| backup.outcome("get", &["k", "--revision", &revision.to_string()]);
    assert_eq!(at(saved).stdout, "k\n1\n");
    assert_eq!(at(last).stdout, "k\nlast\n");
    let inside = at(saved + 3);
    assert!(
        inside.stderr.contains("does not contain revision"),
        "{inside:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_run_waits_and_takes_over() {
    let (cluster, client) = one_member().await;
    // The kill may come before the state is saved. The older state identifies the cluster only if its revision has a key.
    put(&client, "k", "0").await;
    // With a short interval, one slow sync lets the second run take over.
    let backup = Backup::of(&cluster).with(&["--every=2s"]);
    let first = backup.start().await;
    let second = backup
        .start_until("another `backup run` writes to this backup")
        .await;
    let saved = put(&client, "k", "1").await;
    backup.saved(saved).await;
    // Dropping a process kills it with SIGKILL.
    drop(first);
    second.logs("continuing after revision").await;
    let last = put(&client, "k", "2").await;
    backup.saved(last).await;
    let spans = backup.list();
    assert_eq!(spans.len(), 1, "{spans:?}");
}

/// How far the clock of the next test has jumped, in milliseconds.
static JUMPED: AtomicI64 = AtomicI64::new(0);

fn jumping_clock() -> Moment {
    Moment(Moment::now().0 + JUMPED.load(Ordering::SeqCst))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_clock_that_jumps_loses_nothing() {
    let (cluster, client) = one_member().await;
    let backup = Backup::of(&cluster);
    let every = Duration::from_millis(100);
    let settings = Settings {
        every,
        full_every: Duration::from_secs(86_400),
        keep: Duration::from_secs(3600),
        recipients: Recipients::default(),
        work_dir: None,
        clock: jumping_clock,
    };
    let (stop, stopped) = oneshot::channel::<()>();
    let storage = Storage::open(&backup.place).expect("a folder");
    let (reported, reports) = mpsc::channel();
    let report = move |_: &str, text: &str| {
        reported.send(text.to_owned()).expect("the test runs");
    };
    let reported = |part: &str| {
        while !reports
            .recv_timeout(WAIT_TIMEOUT)
            .expect(part)
            .contains(part)
        {}
    };
    let status = Arc::new(Status::new(every, Box::new(report)));
    let follower = cluster.client(0);
    let running = tokio::spawn(run::run(follower, storage, settings, status, async {
        let _ = stopped.await;
    }));
    reported("saved a full snapshot");
    let day = 86_400_000;
    let mut revisions = Vec::new();
    let mut ahead = Moment(0);
    for (value, jump) in [("1", 0), ("2", 365 * day), ("3", day), ("4", -day)] {
        if JUMPED.swap(jump, Ordering::SeqCst) != jump {
            reported("the clock of this machine has moved");
        }
        let revision = put(&client, "k", value).await;
        backup.saved(revision).await;
        revisions.push((revision, value));
        if value == "2" {
            ahead = jumping_clock();
            eventually("a later time is saved", WAIT_TIMEOUT, async || {
                let last = backup.list().pop()?;
                let to = Moment::parse(last["to"].as_str()?, ahead, |_| 0).ok()?;
                (to > ahead).then_some(())
            })
            .await;
        }
    }
    stop.send(()).expect("a running backup");
    running.await.expect("no panic").expect("no error");

    let spans = backup.list();
    assert_eq!(spans.len(), 1, "no gap: {spans:?}");
    let get = |moment: [&str; 2]| backup.ok("get", &["k", moment[0], moment[1]]);
    for (revision, value) in &revisions {
        let then = get(["--revision", &revision.to_string()]);
        assert_eq!(then, format!("k\n{value}\n"));
    }
    // Times are those that the clock showed.
    let second = ahead.after(Duration::from_secs(1)).to_string();
    assert_eq!(get(["--at", &second]), "k\n2\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_truncated_file_is_reported_and_replaced() {
    let (cluster, client) = one_member().await;
    let backup = Backup::of(&cluster);
    let running = backup.start().await;
    let first = put(&client, "k", "1").await;
    backup.saved(first).await;
    running.terminate().await;
    let file = backup.files("full-").pop().expect("a full snapshot");
    let whole = fs::read(&file).expect("its content");
    fs::write(&file, &whole[..whole.len() / 2]).expect("a cut file");
    let list = backup.ok("list", &[]);
    assert!(list.contains("was cut off"), "{list}");
    let _running = backup.start().await;
    let last = put(&client, "k", "2").await;
    backup.saved(last).await;
    assert_eq!(backup.ok("get", &["k"]), "k\n2\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_cluster_is_not_mixed_with_the_old_one() {
    let (cluster, client) = one_member().await;
    let backup = Backup::of(&cluster);
    let running = backup.start().await;
    for n in 0..5 {
        put(&client, "k", &n.to_string()).await;
    }
    let old = put(&client, "k", "old").await;
    backup.saved(old).await;
    running.terminate().await;

    // The same member begins again with an empty directory: same ID, other changes at the same revisions.
    let member = cluster.member(0);
    member.terminate().await;
    fs::remove_dir_all(member.data_dir()).expect("the data is deleted");
    member.start();
    member.ready(WAIT_TIMEOUT).await;
    let client = cluster.client(0);
    for _ in 0..10 {
        put(&client, "k", "new").await;
    }
    let _running = backup.start().await;
    let last = put(&client, "k", "newest").await;
    backup.saved(last).await;
    let spans = backup.list();
    assert_eq!(spans.len(), 2, "{spans:?}");
    assert_eq!(spans[1]["unaccepted"], true);
    assert_eq!(backup.ok("get", &["k", "--series=2"]), "k\nnewest\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_backup_waits_for_a_quorum() {
    let cluster = Cluster::builder()
        .kinds(&[ServerKind::Ferrite; 3])
        .start()
        .await;
    let client = cluster.client_all();
    let backup = Backup::of(&cluster);
    let running = backup.start().await;
    put(&client, "k", "1").await;
    cluster.member(1).kill9();
    cluster.member(2).kill9();
    running.logs("trying again").await;
    cluster.member(1).start();
    cluster.member(2).start();
    cluster.wait_healthy().await;
    let last = eventually("a write", WAIT_TIMEOUT, async || {
        let request = ferrite_testkit::pb::PutRequest {
            key: "k".into(),
            value: "2".into(),
            ..Default::default()
        };
        let response = client.kv().put(request).await.ok()?;
        Some(response.into_inner().header?.revision)
    })
    .await;
    backup.saved(last).await;
    assert_eq!(backup.list().len(), 1);
}

/// Saves a revision with a put and a deletion, compacts the cluster at it, and continues.
async fn compact_at_the_last_saved_revision(kind: ServerKind) {
    let cluster = Cluster::builder().kinds(&[kind]).start().await;
    let client = cluster.client(0);
    put(&client, "deleted", "1").await;
    let backup = Backup::of(&cluster);
    let running = backup.start().await;
    let requests = [
        Request::RequestPut(requests::put("k", "1")),
        Request::RequestDeleteRange(requests::delete("deleted")),
    ];
    let success = requests.map(requests::op);
    let txn = requests::txn_of_ops(success.into());
    let changed = client.kv().txn(txn).await.expect("a transaction");
    let saved = changed.into_inner().header.expect("a header").revision;
    backup.saved(saved).await;
    running.terminate().await;
    compact(&client, saved).await;
    let _running = backup.start_until("continuing after revision").await;
    let last = put(&client, "k", "2").await;
    backup.saved(last).await;
    let spans = backup.list();
    assert_eq!(spans.len(), 1, "{kind:?}: {spans:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_compaction_at_the_last_saved_revision_is_no_gap() {
    compact_at_the_last_saved_revision(ServerKind::Ferrite).await;
}

/// Older versions also remove the deletions of this revision: <https://github.com/etcd-io/etcd/pull/18274>.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_34"]
async fn a_compaction_of_etcd_3_4_at_the_last_saved_revision_is_no_gap() {
    compact_at_the_last_saved_revision(ServerKind::Etcd34).await;
}
