//! A power failure during a bootstrap or a join: afterwards it is either complete or can be repeated.

use std::path::Path;
use std::sync::Arc;

use ferrite_datadir::disk::Disk;
use ferrite_datadir::history_file::read_identity;
use ferrite_node::Config;
use ferrite_node::recovery::lost_log::set_aside;
use ferrite_node::recovery::recover;
use ferrite_proto::{LogIndex, MemberId};
use ferrite_raft::Storage as _;
use ferrite_wal::Wal;
use ferrite_wal::fs::Fs as _;
use ferrite_wal::memfs::MemFs;

use crate::common;

/// The initial cluster that the discovery service returned.
const MET: &str = "a=http://h1:2380,b=http://h2:2380,c=http://h3:2380";
/// The initial cluster in a member's flags. Once there is a log, the discovery service is not asked again.
const ALONE: &str = "a=http://h1:2380";
const SEGMENT_BYTES: u64 = 4 << 10;
/// Maximum number of disk operations in a bootstrap.
const OPERATIONS_MAX: u64 = 200;

fn config(initial_cluster: &str) -> Config {
    Config {
        peer_urls: vec!["http://h1:2380".into()],
        initial_cluster: initial_cluster.into(),
        no_fsync: false,
        ..common::config(Path::new("/data"))
    }
}

fn empty(seed: u64) -> MemFs {
    let fs = MemFs::new(seed);
    let snap_dir = config(MET).snap_dir();
    fs.create_dir_all(&snap_dir).expect("folders");
    for folder in snap_dir.ancestors() {
        fs.sync_dir(folder).expect("folders");
    }
    fs
}

/// After a power failure at any operation, the next start knows all members: from the log or, without one, from the
/// discovery service.
#[test]
fn discovered_members_are_in_the_log_from_its_creation() {
    let wal_dir = config(MET).wal_dir();
    let (mut without, mut with) = (0, 0);
    for seed in 1..=8 {
        for operations in 0..OPERATIONS_MAX {
            let fs = empty(seed * 1000 + operations);
            let disk = Disk::with_fs(Arc::new(fs.clone()), SEGMENT_BYTES);
            fs.fail_after(Some(operations));
            let founded = recover::recover_on(&disk, &config(MET), None).is_ok();
            fs.crash();
            let logged = Wal::exists_on(&fs, Path::new(&wal_dir)).expect("the folder is read");
            assert!(logged || !founded, "{seed} {operations}: a log has gone");
            let flags = match logged {
                true => ALONE,
                false => MET,
            };
            let again = recover::recover_on(&disk, &config(flags), None);
            let again = again.unwrap_or_else(|error| panic!("{seed} {operations}: {error}"));
            assert_eq!(
                again.storage.last_index(),
                LogIndex(3),
                "{seed} {operations}"
            );
            assert_eq!(again.hard_state.commit, LogIndex(3), "{seed} {operations}");
            assert_eq!(again.restarted, logged);
            match logged {
                true => with += 1,
                false => without += 1,
            }
            if founded {
                break;
            }
        }
    }
    // The simulated power failures interrupted the bootstrap both before and after the log was created.
    assert!(without >= 8 && with > 8, "{without} {with}");
}

/// etcd has created the log, and has left the file of an earlier member.
#[test]
fn the_history_file_of_another_member_counts_as_unknown() {
    let (config, fs) = (config(MET), empty(1));
    let disk = Disk::with_fs(Arc::new(fs.clone()), SEGMENT_BYTES);
    let (cluster, own_id) = recover::described(&config, None).expect("valid flags");
    let mut old = recover::identity(cluster.id, MemberId(7));
    old.history.mark = Some(9);
    recover::enter(&disk, &config, &cluster, old, false).expect("the old log");
    let path = config.member_dir().join("history");
    let stale = fs.content(&path).expect("a history file");
    set_aside(&disk, &config).expect("renames");
    let new = recover::identity(cluster.id, own_id);
    recover::enter(&disk, &config, &cluster, new, false).expect("the new log");
    fs.put(&path, &stale);
    let again = recover::recover_on(&disk, &config, None).expect("it starts");
    assert_eq!(again.history.identity(), new);
}

/// The flags say that the cluster is new, and the directory has had another ID. Neither may shape the new log.
#[test]
fn an_interrupted_join_leaves_an_empty_log_without_the_old_history() {
    let config = config(MET);
    let (cluster, own_id) = recover::described(&config, None).expect("valid flags");
    let (new, mut old) = (
        recover::identity(cluster.id, own_id),
        recover::identity(cluster.id, MemberId(7)),
    );
    old.history.mark = Some(9);
    let mut interrupted = 0;
    for operations in 0..OPERATIONS_MAX {
        let fs = empty(operations);
        let disk = Disk::with_fs(Arc::new(fs.clone()), SEGMENT_BYTES);
        recover::enter(&disk, &config, &cluster, old, false).expect("the old log");
        set_aside(&disk, &config).expect("renames");
        fs.fail_after(Some(operations));
        drop(recover::enter(&disk, &config, &cluster, new, false));
        fs.crash();
        if !Wal::exists_on(&fs, &config.wal_dir()).expect("the folder is read") {
            continue;
        }
        let saved = read_identity(&disk, &config.directory()).expect("the file is read");
        interrupted += usize::from(saved.is_some_and(|it| it.member_id == old.member_id));
        let again = recover::recover_on(&disk, &config, None).expect("it starts");
        assert_eq!(again.storage.last_index(), LogIndex::ZERO, "{operations}");
        assert_eq!(again.history.identity(), new, "{operations}");
    }
    assert!(
        interrupted > 0,
        "no failure came between the log and the file"
    );
}
