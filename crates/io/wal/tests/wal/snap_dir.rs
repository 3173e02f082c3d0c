//! Tests the directory of `.snap` files: the newest valid file is found, damaged files are renamed, old ones are
//! removed, and a crash never leaves an incomplete file under its final name.

use std::path::Path;
use std::sync::Arc;

use ferrite_fixtures as fixtures;
use ferrite_proto::raftpb::Snapshot;
use ferrite_proto::{LogIndex, Term};
use ferrite_wal::fs::Fs;
use ferrite_wal::memfs::MemFs;
use ferrite_wal::snap::{SnapDir, snap_db_name, snap_name};

use crate::common::{disk, snapshot};

const DIR: &str = "/data";

fn raft_snapshot(term: u64, index: u64) -> Snapshot {
    let conf_state = Some(fixtures::voters([11]));
    fixtures::snapshot(LogIndex(index), Term(term), conf_state, vec![b'x'; 2000])
}

fn dir(fs: &MemFs) -> SnapDir {
    SnapDir::new(Arc::new(fs.clone()), Path::new(DIR))
}

fn put(fs: &MemFs, name: &str, bytes: &[u8]) {
    fs.put(&Path::new(DIR).join(name), bytes);
}

/// Returns the records of a log that knows the snapshots 5 and 6 of term 1.
fn records() -> [ferrite_proto::walpb::Snapshot; 2] {
    [5, 6].map(|index| snapshot(LogIndex(index), Term(1)))
}

#[test]
fn the_newest_readable_snapshot_known_to_the_log_is_chosen() {
    let fs = disk(1);
    let snaps = dir(&fs);
    for (term, index) in [(1, 10), (2, 20), (2, 30), (3, 25)] {
        snaps.save(&raft_snapshot(term, index)).expect("saves");
    }
    assert_eq!(snaps.save(&Snapshot::default()).expect("no file"), None);
    assert_eq!(
        snaps.names().expect("lists")[0],
        snap_name(Term(3), LogIndex(25)),
        "newest first, term before index"
    );
    let mut damaged = fs
        .content(&Path::new(DIR).join(snap_name(Term(2), LogIndex(30))))
        .expect("a file");
    damaged[100] ^= 1;
    put(&fs, &snap_name(Term(2), LogIndex(30)), &damaged);
    put(&fs, &snap_name(Term(9), LogIndex(9)), b"");

    let known = [
        snapshot(LogIndex(10), Term(1)),
        snapshot(LogIndex(20), Term(2)),
        snapshot(LogIndex(30), Term(2)),
    ];
    let loaded = snaps.load_newest_matching(&known).expect("searches");
    assert_eq!(loaded.snapshot, Some(raft_snapshot(2, 20)));
    assert_eq!(loaded.broken.len(), 2);
    let names = fs.list(Path::new(DIR)).expect("lists");
    assert!(
        names.contains(&format!("{}.broken", snap_name(Term(2), LogIndex(30)))),
        "{names:?}"
    );
    assert!(
        names.contains(&format!("{}.broken", snap_name(Term(9), LogIndex(9)))),
        "{names:?}"
    );
    assert_eq!(
        snaps
            .load_newest_matching(&[snapshot(LogIndex(25), Term(3))])
            .expect("searches")
            .snapshot,
        Some(raft_snapshot(3, 25))
    );
    assert_eq!(
        snaps.load_newest_matching(&[]).expect("searches").snapshot,
        None
    );
}

#[test]
fn old_and_orphaned_snapshot_files_are_deleted() {
    let fs = disk(1);
    let snaps = dir(&fs);
    for index in 1..=7 {
        snaps.save(&raft_snapshot(1, index)).expect("saves");
        put(&fs, &snap_db_name(LogIndex(index)), b"database");
    }
    for name in ["db", "tmp12345", "db.tmp.99", "tmp.0.snap"] {
        put(&fs, name, b"x");
    }
    assert_eq!(
        snaps.remove_orphans().expect("removes"),
        ["db.tmp.99", "tmp.0.snap", "tmp12345"]
    );
    assert_eq!(
        snaps.purge(0, LogIndex(7)).expect("keeps all"),
        Vec::<String>::new()
    );
    let removed = snaps.purge(4, LogIndex(7)).expect("purges");
    assert_eq!(
        removed,
        [
            snap_name(Term(1), LogIndex(1)),
            snap_name(Term(1), LogIndex(2)),
            snap_name(Term(1), LogIndex(3)),
        ]
    );
    assert_eq!(snaps.names().expect("lists").len(), 4);
    assert!(
        fs.content(&Path::new(DIR).join("db")).is_some(),
        "the database stays"
    );
}

#[test]
fn a_purge_keeps_the_files_of_queued_installations() {
    let fs = disk(1);
    let snaps = dir(&fs);
    for index in [2, 3, 8, 9] {
        snaps.save(&raft_snapshot(1, index)).expect("saves");
    }
    for index in [3, 8, 9] {
        put(&fs, &snap_db_name(LogIndex(index)), b"database");
    }
    let removed = snaps.purge(1, LogIndex(3)).expect("purges");
    assert_eq!(removed, [snap_name(Term(1), LogIndex(2))]);
    snaps.release_received(LogIndex(3)).expect("removes");
    let is_kept = |index| {
        fs.content(&Path::new(DIR).join(snap_db_name(LogIndex(index))))
            .is_some()
    };
    assert_eq!([3, 8, 9].map(is_kept), [false, true, true]);
}

/// Only damaged files are renamed. A file that cannot be read now may be valid.
#[test]
fn an_unreadable_snapshot_file_is_not_renamed() {
    let fs = disk(1);
    let snaps = dir(&fs);
    for index in [5, 6] {
        snaps.save(&raft_snapshot(1, index)).expect("saves");
    }
    // Listing the directory and opening the file succeed; a later read fails.
    for reads in 1..4 {
        fs.fail_reads(Some((reads, 1)));
        snaps
            .load_newest_matching(&records())
            .expect_err("it cannot be read");
    }
    let newest = snaps
        .load_newest_matching(&records())
        .expect("searches")
        .snapshot;
    assert_eq!(newest, Some(raft_snapshot(1, 6)));
}

#[test]
fn a_crash_leaves_the_whole_file_or_none() {
    let mut kept = 0;
    for seed in 1..200 {
        let fs = disk(seed);
        let snaps = dir(&fs);
        fs.fail_after(Some(seed % 7));
        let saved = snaps.save(&raft_snapshot(1, 5)).is_ok();
        fs.crash();
        let loaded = snaps.load_newest_matching(&records()).expect("searches");
        assert!(loaded.broken.is_empty(), "seed {seed}: {:?}", loaded.broken);
        assert!(
            !saved || loaded.snapshot.is_some(),
            "seed {seed}: a saved snapshot is gone"
        );
        kept += usize::from(loaded.snapshot.is_some());
        snaps.remove_orphans().expect("removes");
    }
    assert!(kept > 20, "only {kept} kept");
}

#[test]
fn a_directory_with_the_name_of_an_orphan_stays() {
    let folder = tempfile::tempdir().expect("a directory");
    std::fs::create_dir(folder.path().join("tmp")).expect("a directory");
    std::fs::write(folder.path().join("tmp1"), "x").expect("a file");
    let snaps = SnapDir::new(Arc::new(ferrite_wal::fs::RealFs), folder.path());
    assert_eq!(snaps.remove_orphans().expect("removes"), ["tmp1"]);
}
