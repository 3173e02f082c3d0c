//! Disks without free space: file systems that refuse a write, and a thin volume that fails a sync.

use std::ffi::OsStr;
use std::path::Path;
use std::process::Command;

use ferrite_testkit::{Client, Cluster, Member, WAIT_TIMEOUT, calls, requests, wait_until};

use crate::healing::SmallDisk;
use crate::{beside_others, get, http_get, put};

fn small_disk<'a>(directory: &'a Path, size: &str) -> SmallDisk<'a> {
    std::fs::create_dir_all(directory).expect("a directory");
    let disk = SmallDisk(directory);
    disk.mount(&format!("size={size},mode=700"));
    disk
}

/// Takes all free space, as another program would.
fn fill(directory: &Path) {
    let mut options = std::fs::File::options();
    let filler = options.create(true).append(true);
    let mut filler = filler.open(directory.join("filler")).expect("a file");
    let filled = std::io::copy(&mut std::io::repeat(1), &mut filler);
    let error = filled.expect_err("the disk has an end");
    assert_eq!(error.kind(), std::io::ErrorKind::StorageFull);
}

fn free(directory: &Path) {
    std::fs::remove_file(directory.join("filler")).expect("the filler");
}

/// Returns whether the put has succeeded. The only error that it accepts is the refusal for the disk.
async fn is_admitted(client: &Client, key: &str, bytes: usize) -> bool {
    let outcome = client.kv().put(requests::put(key, vec![b'v'; bytes])).await;
    let refused = outcome.inspect_err(|refusal| {
        assert_eq!(refusal.code(), tonic::Code::ResourceExhausted, "{refusal}");
        assert!(refusal.message().contains("disk is almost full"));
    });
    refused.is_ok()
}

async fn await_wait(member: &Member, text: &str) {
    wait_until(text, async || {
        let page = http_get(member.endpoint(), "/readyz").await;
        page.contains(&format!("space waits: the disk of this member is {text}"))
    })
    .await;
}

async fn delete_all_and_compact(client: &Client) {
    let deleted = client
        .kv()
        .delete_range(requests::delete_range("k", "l"))
        .await;
    let header = deleted.expect("a deletion").into_inner().header;
    let compaction = requests::physical_compaction(header.expect("a header").revision);
    client.kv().compact(compaction).await.expect("a compaction");
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_single_member_refuses_puts_until_deletions_make_room() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder().build();
    let member = cluster.member(0);
    let _disk = small_disk(member.data_dir(), "100m");
    cluster.start_all().await;
    let (client, mut written) = (cluster.client(0), 0);
    while is_admitted(&client, "kept", 1_000_000).await {
        written += 1;
    }
    assert!(written > 20, "only {written} MB were admitted");
    wait_until("the refusal lasts, and is reported", async || {
        !is_admitted(&client, "kept", 1_000_000).await
            && member.logs("the disk of this member is almost full")
    })
    .await;

    member.kill9();
    member.start();
    member.ready(WAIT_TIMEOUT).await;
    assert!(get(&client, "kept").await.is_some());
    delete_all_and_compact(&client).await;
    calls::defragment(&client).await;
    wait_until("puts succeed", || is_admitted(&client, "key", 1_000_000)).await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_single_member_serves_on_a_disk_that_another_program_has_filled() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder().build();
    let member = cluster.member(0);
    let _disk = small_disk(member.data_dir(), "100m");
    cluster.start_all().await;
    let client = cluster.client(0);
    put(&client, "other", "v").await;
    // These are in no file but the log, so the next commit needs space.
    put(&client, "key", &"v".repeat(1_000_000)).await;
    fill(member.data_dir());
    await_wait(member, "almost full").await;
    assert!(!is_admitted(&client, "key", 1).await);
    delete_all_and_compact(&client).await;

    member.kill9();
    fill(member.data_dir());
    member.start();
    member.ready(WAIT_TIMEOUT).await;
    assert_eq!(get(&client, "other").await.as_deref(), Some("v"));
    assert_eq!(get(&client, "key").await, None);
    free(member.data_dir());
    wait_until("puts succeed", || is_admitted(&client, "key", 1)).await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_leader_with_a_full_disk_stops_no_write_and_goes_on_when_there_is_room() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder().members(3).build();
    let member = cluster.member(0);
    let _disk = small_disk(member.data_dir(), "100m");
    cluster.start_all().await;
    cluster.move_leader(0).await;
    let pid = member.pid();
    fill(member.data_dir());
    for key in 0..12 {
        put(&cluster.client(1), &key.to_string(), &"v".repeat(1_000_000)).await;
    }
    await_wait(member, "full").await;

    free(member.data_dir());
    cluster.wait_healthy().await;
    // The quorum needs this member's disk.
    cluster.move_leader(1).await;
    cluster.member(2).kill9();
    put(&cluster.client(1), "after", "v").await;
    assert_eq!((member.exited(), member.pid()), (None, pid));
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_commit_without_space_holds_up_neither_a_snapshot_nor_the_stop() {
    let _turn = beside_others().await;
    let flags = ["--backend-batch-interval=1h"];
    let cluster = Cluster::builder().extra_args(&flags).build();
    let member = cluster.member(0);
    let _disk = small_disk(member.data_dir(), "48m");
    cluster.start_all().await;
    let (client, value) = (cluster.client(0), "v".repeat(1_000_000));
    // The commit of these values needs more than the reserve.
    for key in 0..8 {
        put(&client, &key.to_string(), &value).await;
    }
    fill(member.data_dir());
    let request = ferrite_testkit::pb::SnapshotRequest {};
    let refused = client.maintenance().snapshot(request).await;
    let refused = refused.expect_err("the file lacks writes");
    assert!(refused.message().contains("the disk is full"), "{refused}");
    assert_eq!(member.terminate().await.code(), Some(1));

    free(member.data_dir());
    member.start();
    member.ready(WAIT_TIMEOUT).await;
    assert_eq!(get(&client, "7").await, Some(value));
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_start_waits_for_space() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder().build();
    let member = cluster.member(0);
    let _disk = small_disk(member.data_dir(), "100m");
    fill(member.data_dir());
    member.start();
    await_wait(member, "full").await;
    free(member.data_dir());
    member.ready(WAIT_TIMEOUT).await;
    wait_until("puts succeed", async || {
        is_admitted(&cluster.client(0), "key", 1).await
    })
    .await;
}

fn shell(script: &str, arguments: [&Path; 2]) {
    let mut command = Command::new("sh");
    let status = command
        .args(["-ec", script])
        .args(arguments.map(OsStr::new));
    assert!(status.status().expect("sh runs").success(), "{script}");
}

#[tokio::test]
#[ignore = "needs root, fuse, mkfs"]
async fn writes_after_a_failed_sync_and_a_restart_survive_a_reboot() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder().build();
    let (member, pool) = (cluster.member(0), cluster.scratch().join("pool"));
    let _pool = small_disk(&pool, "100m");
    let image = pool.join("volume");
    let paths = [&*image, member.data_dir()];
    // A journal would end at the failure, and force a reboot.
    shell(
        r#"truncate -s 1G "$0"; mkfs.ext4 -q -b 4096 -O ^has_journal "$0"; mkdir -p "$1"; mount -o loop "$0" "$1""#,
        paths,
    );
    let _volume = SmallDisk(member.data_dir());
    cluster.start_all().await;
    let client = cluster.client(0);
    put(&client, "before", "v").await;

    let log = member.data_dir().join("member/wal");
    let log = log.join("0000000000000000-0000000000000000.wal");
    wait_until("the zeros after the log are written", async || {
        log.metadata().is_ok_and(|it| it.len() > 4 << 20)
    })
    .await;
    // The volume stores no zeros, so the next records need space in the pool.
    shell(r#"sync -f "$1"; fallocate --dig-holes "$0""#, paths);
    fill(&pool);
    let failed = client.kv().put(requests::put("failed", [1; 50_000])).await;
    failed.expect_err("the sync fails");
    member.exit(WAIT_TIMEOUT).await;
    assert!(member.log_contains("cannot sync"));
    free(&pool);

    member.start();
    member.ready(WAIT_TIMEOUT).await;
    put(&client, "after", "v").await;
    member.kill9();
    shell(r#"umount "$1"; mount -o loop "$0" "$1""#, paths);
    member.start();
    member.ready(WAIT_TIMEOUT).await;
    for key in ["before", "after"] {
        assert_eq!(get(&client, key).await.as_deref(), Some("v"), "{key}");
    }
}
