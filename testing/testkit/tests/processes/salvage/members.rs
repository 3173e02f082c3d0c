//! Members start from the result.

use std::os::unix::fs::MetadataExt;

use ferrite_testkit::{ServerKind, calls, eventually};

use super::*;
use crate::{beside_others, get};

async fn header(cluster: &Cluster) -> pb::ResponseHeader {
    eventually("the member answers", WAIT_TIMEOUT, async || {
        cluster
            .statuses()
            .await
            .into_iter()
            .find(|(index, _)| *index == 0)?
            .1
            .header
    })
    .await
}

#[tokio::test]
async fn a_zeroed_sector_costs_only_its_keys_and_the_old_files_are_a_way_back() {
    let _shared = beside_others().await;
    let cluster = filled(Cluster::builder()).await;
    let (member, mut expected) = (cluster.member(0), served(&cluster).await);
    let dir = member.data_dir();
    drop_copies(&cluster).await;
    start(member, &[]).await;
    let before = header(&cluster).await;
    refusal(
        &etcdutl(&["verify", "--accept-damage", "--timeout=100ms", text(dir)]),
        "locked",
    );
    member.terminate().await;
    zero_head_of_leaf(&database(dir), 100);
    let damaged = read(&database(dir));
    let markers = ["history", "forced", "log-fault", "database-fault"]
        .map(|name| dir.join("member").join(name));
    let added = Vec::from_iter(markers.iter().filter(|marker| !marker.exists()));
    added
        .iter()
        .for_each(|marker| std::fs::write(marker, "").expect("a marker"));

    let lost = named(&success(salvage(dir)), "lost");
    assert!(lost.len() <= 2, "{lost:?}");
    assert_eq!(
        markers.each_ref().map(|marker| marker.exists()),
        [false, true, false, false]
    );
    assert!(!dir.join("member/index").exists());
    let result = read(&database(dir));
    assert!(success(salvage(dir)).contains("no damage found") && read(&database(dir)) == result);
    start(member, &[]).await;
    expected.retain(|key, _| !lost.contains(key));
    assert_eq!(served(&cluster).await, expected);
    assert_ne!(header(&cluster).await.cluster_id, before.cluster_id);
    assert!(put(&cluster.client(0), "new", "1").await > before.revision + 1_000_000_000);
    refusal(
        &etcdctl(member, &format!("get {} --rev={}", key(0), before.revision)),
        "compacted",
    );

    member.terminate().await;
    std::fs::remove_dir_all(dir.join("member")).expect("the result");
    std::fs::rename(dir.join("before-salvage-1/member"), dir.join("member"))
        .expect("the old files");
    added
        .iter()
        .for_each(|marker| std::fs::remove_file(marker).expect("a kept marker"));
    assert!(read(&database(dir)) == damaged);
    start(member, &[]).await;
    assert_eq!(header(&cluster).await.cluster_id, before.cluster_id);
    assert_eq!(get(&cluster.client(0), &key(0)).await, Some(value(0)));
}

#[tokio::test]
async fn requests_that_are_only_in_the_log_keep_their_outcome_or_are_named() {
    use CompareResult::{Equal, Greater};
    let _shared = beside_others().await;
    let cluster = filled(Cluster::builder()).await;
    let member = cluster.member(0);
    drop_copies(&cluster).await;
    start_without_commits(member).await;
    let with_value = |n, result, value: &str| {
        compare(&key(n), result, TargetUnion::Value(value.to_owned().into()))
    };
    for txn in [
        put_if(with_value(1, Equal, &value(1)), "equal", "1"),
        put_if(with_value(2, Equal, "another"), "unequal", "1"),
        put_if(
            compare(&key(2), Equal, TargetUnion::ModRevision(4)),
            "by-revision",
            "1",
        ),
        put_if(with_value(2, Greater, "v"), &key(50), "ordered"),
        put_if(with_value(50, Equal, "ordered"), &key(51), "dependent"),
    ] {
        calls::txn(&cluster.client(0), txn).await;
    }
    for line in [
        "put key-003 --ignore-value",
        "put key-004 again",
        "del key-005",
    ] {
        success(etcdctl(member, line));
    }
    let mut expected = served(&cluster).await;
    member.kill9();
    let path = database(member.data_dir());
    assert!(!stored(&path).contains_key("equal"));
    (1..=5).for_each(|n| overwrite(&path, value(n).as_bytes()));

    // The path of a member's database stands for its data directory.
    let lost = named(&success(salvage(&path)), "lost");
    assert_eq!(lost, [2, 3, 50, 51].map(key).into());
    start(member, &[]).await;
    expected.retain(|key, _| !lost.contains(key));
    let values =
        |pairs: Pairs| Vec::from_iter(pairs.into_values().map(|pair| (pair.key, pair.value)));
    assert_eq!(values(served(&cluster).await), values(expected));
}

#[tokio::test]
async fn users_are_recovered_or_the_salvage_is_refused_and_keys_still_end_with_their_lease() {
    let _shared = beside_others().await;
    let cluster = filled(Cluster::builder().extra_args(&["--bcrypt-cost=4"])).await;
    let (member, client) = (cluster.member(0), cluster.client(0));
    let lease: i64 = 0x7071_7273_7475_7600;
    for id in lease..lease + 60 {
        calls::grant(&client, id, 600).await;
    }
    success(etcdctl(member, &format!("put leased 1 --lease={lease:x}")));
    // This name gives the bucket of roles a page of its own.
    let role = format!("role-{}", "r".repeat(600));
    success(etcdctl(member, &format!("role add {role}")));
    drop_copies(&cluster).await;
    start(member, &[]).await;
    for line in [
        "user add root:secret",
        "user grant-role root root",
        "auth enable",
    ] {
        success(etcdctl(member, line));
    }
    member.terminate().await;

    let copy = cluster.scratch().join("copy");
    copy_member(member.data_dir(), &copy);
    overwrite(&database(&copy), role.as_bytes());
    let damaged = read(&database(&copy));
    refusal(&salvage(&copy), "the bucket authRoles is damaged");
    assert!(
        read(&database(&copy)) == damaged && copy.read_dir().expect("a directory").count() == 1
    );

    let path = database(member.data_dir());
    overwrite(&path, &lease.to_be_bytes());
    edit(&path, |bytes| {
        let flipped = offsets(bytes, role.as_bytes())[0];
        bytes[flipped] ^= 4;
        // The root page of the last commit has the users.
        let number =
            |at: usize| usize::from_le_bytes(*bytes[at..].first_chunk().expect("a number"));
        let root = number(if number(64) > number(PAGE + 64) {
            32
        } else {
            PAGE + 32
        });
        bytes[root * PAGE..][..PAGE].fill(0);
    });
    let report = success(salvage(member.data_dir()));
    assert!(
        report.contains(&format!("lease {lease:x} has lost its TTL")),
        "{report}"
    );
    start(member, &[]).await;
    refusal(&etcdctl(member, "get leased"), "user name is empty");
    let as_root = |line: &str| success(etcdctl(member, &format!("--user=root:secret {line}")));
    assert!(as_root("role list").contains(&role));
    assert_eq!(as_root("get leased"), "leased\n1\n");
    as_root(&format!("lease revoke {lease:x}"));
    assert_eq!(as_root("get leased"), "");
}

#[tokio::test]
async fn a_damaged_leaf_that_the_member_has_rewritten_yields_no_wrong_value() {
    let _shared = beside_others().await;
    let cluster = filled(Cluster::builder()).await;
    let (member, mut expected) = (cluster.member(0), served(&cluster).await);
    let path = database(member.data_dir());
    drop_copies(&cluster).await;
    overwrite(&path, value(100).as_bytes());
    start(member, &[]).await;
    let revision = put(&cluster.client(0), &key(101), "new").await;
    success(etcdctl(
        member,
        &format!("compaction --physical {revision}"),
    ));
    member.terminate().await;

    assert_eq!(
        named(&success(salvage(member.data_dir())), "lost"),
        [key(100)].into()
    );
    let mut found = stored(&path);
    assert_eq!(found.remove(&key(101)).expect("a key").value, "new");
    expected.retain(|name, _| ![key(100), key(101)].contains(name));
    assert_eq!(found, expected);
}

#[tokio::test]
async fn a_salvaged_snapshot_can_be_restored() {
    let _shared = beside_others().await;
    let cluster = filled(Cluster::builder()).await;
    let (member, expected) = (cluster.member(0), served(&cluster).await);
    let snapshot = drop_copies(&cluster).await;
    edit(&snapshot, |bytes| {
        let flipped = offsets(bytes, value(7).as_bytes())[0];
        bytes[flipped] ^= 1;
    });
    assert!(success(salvage(&snapshot)).contains("one flipped bit is corrected"));
    assert_eq!(stored(&snapshot), expected);

    zero_head_of_leaf(&snapshot, 100);
    let damaged = read(&snapshot);
    assert!(success(salvage(&snapshot)).contains("cannot be named without the index file"));
    assert!(read(&snapshot.with_extension("db.before-salvage-2").join("db")) == damaged);
    restore(member, &snapshot);
    start(member, &[]).await;
    let found = served(&cluster).await;
    assert!(
        found.len() >= KEYS - 2 && found.iter().all(|(key, pair)| expected[key] == *pair),
        "{}",
        found.len()
    );
    assert!(header(&cluster).await.revision > 2_000_000_000);
}

#[tokio::test]
async fn one_member_of_three_serves_only_after_a_recovery() {
    let _shared = beside_others().await;
    let cluster = filled(Cluster::builder().members(3)).await;
    let (member, expected) = (cluster.member(0), served(&cluster).await);
    member.terminate().await;
    zero_head_of_leaf(&database(member.data_dir()), 100);
    assert!(success(salvage(member.data_dir())).contains("waits for a quorum of 3 voters"));
    member.start();
    member.await_log("cluster ID mismatch").await;
    assert_ne!(
        etcdctl(member, "put split brain --command-timeout=1s").code(),
        Some(0)
    );
    cluster.members().iter().for_each(Member::kill9);
    success(etcdutl(&["recover", "--data-dir", text(member.data_dir())]));
    start(member, &[]).await;
    // The log still had the values of the damaged sector.
    assert_eq!(served(&cluster).await, expected);
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_log_on_another_file_system_is_replaced_and_all_files_keep_their_owner() {
    const OWNER: u32 = 4711;
    let _shared = beside_others().await;
    let wal = tempfile::tempdir_in("/dev/shm").expect("a directory");
    let flag = format!("--wal-dir={}", text(wal.path()));
    let cluster = filled(Cluster::builder().extra_args(&[&flag])).await;
    let (member, expected) = (cluster.member(0), served(&cluster).await);
    let dir = member.data_dir();
    member.terminate().await;
    zero_head_of_leaf(&database(dir), 100);
    success(run(
        Path::new("chown"),
        &["-R", &OWNER.to_string(), text(dir), text(wal.path())],
        WAIT_TIMEOUT,
    ));

    refusal(&salvage(dir), "If the member has --wal-dir, pass it");
    success(etcdutl(&["verify", "--accept-damage", &flag, text(dir)]));
    let mut pending = vec![dir.to_owned(), wal.path().to_owned()];
    while let Some(path) = pending.pop() {
        let found = path.metadata().expect("a file");
        assert!(
            found.uid() == OWNER && (found.is_dir() || found.mode() & 0o077 == 0),
            "{path:?}"
        );
        pending.extend(
            path.read_dir()
                .into_iter()
                .flatten()
                .flatten()
                .map(|entry| entry.path()),
        );
    }
    assert!(
        etcdutl(&["verify", text(&dir.join("before-salvage-1"))])
            .stdout
            .contains("wal: no damage found")
    );
    start(member, &[]).await;
    assert_eq!(served(&cluster).await, expected);
}

#[tokio::test]
#[ignore = "needs ETCD_ORACLE_DIR, ETCD_35_DIR"]
async fn etcd_starts_from_the_salvage_of_its_own_files() {
    let _shared = beside_others().await;
    for kind in [ServerKind::Etcd, ServerKind::Etcd35] {
        let cluster = filled(Cluster::builder().kinds(&[kind])).await;
        let (member, expected, before) = (
            cluster.member(0),
            served(&cluster).await,
            header(&cluster).await,
        );
        member.terminate().await;
        zero_head_of_leaf(&database(member.data_dir()), 100);
        let report = success(salvage(member.data_dir()));
        assert!(
            report.contains("cannot be located") && named(&report, "doubtful").contains(&key(0)),
            "{report}"
        );
        start(member, &[]).await;
        let found = served(&cluster).await;
        assert!(
            found.len() >= KEYS - 2 && found.iter().all(|(key, pair)| expected[key] == *pair),
            "{report}"
        );
        assert_ne!(header(&cluster).await.cluster_id, before.cluster_id);
        assert!(put(&cluster.client(0), "new", "1").await > 1_000_000_000);
    }
}

#[tokio::test]
async fn a_received_database_that_was_not_installed_is_named_and_has_all_keys() {
    let _shared = beside_others().await;
    let cluster = filled(Cluster::builder().extra_args(&["--snapshot-count=10"])).await;
    let (member, dir) = (cluster.member(0), cluster.member(0).data_dir());
    member.terminate().await;
    let outdated = cluster.scratch().join("outdated.db");
    std::fs::copy(database(dir), &outdated).expect("the database");
    zero_head_of_leaf(&outdated, 100);
    start(member, &[]).await;
    for n in KEYS..2 * KEYS {
        put(&cluster.client(0), &key(n), &value(n)).await;
    }
    let expected = served(&cluster).await;
    member.terminate().await;
    let record = ferrite_wal::Wal::newest_valid_snapshot(&dir.join("member/wal"));
    let name = ferrite_wal::names::snap_db_name(record.expect("a log").expect("a record").index);
    let received = database(dir).with_file_name(&name);
    std::fs::rename(database(dir), &received).expect("the database");
    std::fs::rename(outdated, database(dir)).expect("the copy");

    refusal(&salvage(dir), &format!("{name} to db"));
    std::fs::rename(&received, database(dir)).expect("the received database");
    success(salvage(dir));
    start(member, &[]).await;
    assert_eq!(served(&cluster).await, expected);
}

#[tokio::test]
async fn a_value_is_taken_from_an_entry_before_the_last_snapshots() {
    let _shared = beside_others().await;
    let cluster = filled(Cluster::builder().snapshot_count(10)).await;
    let (member, expected) = (cluster.member(0), served(&cluster).await);
    member.terminate().await;
    let path = database(member.data_dir());
    overwrite(&path, value(3).as_bytes());
    assert_eq!(
        named(&success(salvage(member.data_dir())), "lost"),
        [].into()
    );
    assert_eq!(stored(&path), expected);
}
