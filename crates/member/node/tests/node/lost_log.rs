//! Starts that are refused because log entries are missing or unreadable.

use std::path::Path;
use std::sync::Arc;

use ferrite_apply::{Effect, StateError};
use ferrite_datadir::disk::Disk;
use ferrite_datadir::fault_marker::Marker;
use ferrite_lifecycle::history::History;
use ferrite_membership::{Cluster, ClusterId, Member};
use ferrite_mvcc::schema::Bucket;
use ferrite_node::recovery::lost_log::{has_remains, set_aside};
use ferrite_node::recovery::recover::{Recovered, check_first_start, recover_on};
use ferrite_node::{Config, RemoteCluster, StartError};
use ferrite_proto::raftpb::{Entry, HardState};
use ferrite_proto::{LogIndex, MemberId, Term};
use ferrite_wal::fs::{Fs as _, OpenMode, read_all};
use ferrite_wal::memfs::MemFs;
use ferrite_wal::names::{snap_name, wal_name};

use crate::common;

const SEGMENT_BYTES: u64 = 4 << 10;

fn config() -> Config {
    common::config(Path::new("/data"))
}

fn disk() -> Disk {
    let fs = MemFs::new(1);
    fs.create_dir_all(&config().snap_dir()).expect("folders");
    Disk::with_fs(Arc::new(fs), SEGMENT_BYTES)
}

fn refused(outcome: Result<Recovered, StartError>) -> StartError {
    match outcome {
        Ok(_) => panic!("it starts"),
        Err(error) => error,
    }
}

fn forced() -> Config {
    Config {
        force_new_cluster: true,
        ..config()
    }
}

/// As in etcd 3.7.3, `--force-new-cluster` does not change this.
#[test]
fn a_commit_index_beyond_the_last_entry_refuses_the_start() {
    let disk = disk();
    let mut first = recover_on(&disk, &config(), None).expect("a new member");
    let hard_state = HardState {
        term: Term(1),
        vote: MemberId::NONE,
        commit: LogIndex(9),
    };
    first
        .wal
        .save(Some(&hard_state), &[], true)
        .expect("it is written");
    drop(first);
    for config in [config(), forced()] {
        let error = refused(recover_on(&disk, &config, None));
        let StartError::CommitBeyondLog { commit, last } = error else {
            panic!("{error}");
        };
        assert_eq!((commit, last), (LogIndex(9), LogIndex(1)));
    }
}

#[test]
fn a_forced_cluster_never_starts_from_a_snapshot_that_its_old_leader_sent() {
    let disk = disk();
    let mut crashed = recover_on(&disk, &config(), None).expect("a new member");
    let (index, term) = (LogIndex(2), Term(1));
    let received = ferrite_proto::walpb::Snapshot {
        index,
        term,
        conf_state: Some(Default::default()),
    };
    crashed.wal.save_snapshot(&received).expect("it is written");
    let file = config().snap_dir().join(snap_name(term, index));
    drop((
        crashed,
        disk.fs().open(&file, OpenMode::Create).expect("a disk"),
    ));
    let mut alone = recover_on(&disk, &forced(), None).expect("a new cluster");
    assert!(disk.fs().open(&file, OpenMode::Read).is_err());
    let state = HardState {
        commit: index,
        ..alone.hard_state
    };
    let acknowledged = [Entry {
        index,
        term,
        ..Entry::default()
    }];
    let saved = alone.wal.save(Some(&state), &acknowledged, true);
    saved.expect("it is written");
    drop(alone);
    let restarted = recover_on(&disk, &config(), None).expect("it starts");
    assert_eq!(restarted.storage.log().iter().last(), acknowledged.last());
}

#[test]
fn a_refused_force_new_cluster_changes_no_file() {
    let disk = disk();
    let first = recover_on(&disk, &config(), None).expect("a new member");
    // The store is loaded after the forced entries are known.
    let backend = first.applier.backend();
    backend.put(Bucket::Lease, &[0; 8], b"\xff");
    let batch = backend.freeze().expect("changes");
    first.engine.commit(&batch).expect("a commit");
    drop(first);
    let segment = config().wal_dir().join(wal_name(0, LogIndex::ZERO));
    let records = || {
        let mut bytes = read_all(&**disk.fs(), &segment).expect("a segment");
        while bytes.pop_if(|byte| *byte == 0).is_some() {}
        bytes
    };
    let (file, before) = (
        config().snap_dir().join(snap_name(Term(1), LogIndex(2))),
        records(),
    );
    drop(disk.fs().open(&file, OpenMode::Create).expect("a disk"));
    let error = refused(recover_on(&disk, &forced(), None));
    assert!(matches!(error, StartError::Damaged(_)), "{error}");
    assert!(disk.exists(&file).expect("a disk"));
    assert!(records() == before);
}

#[test]
fn a_failed_rename_of_the_history_file_does_not_prevent_the_marker() {
    let fs = MemFs::new(1);
    fs.create_dir_all(&config().snap_dir()).expect("folders");
    let disk = Disk::with_fs(Arc::new(fs.clone()), SEGMENT_BYTES);
    let member = recover_on(&disk, &config(), None).expect("a new member");
    fs.fail_rename_to(&config().member_dir().join("history"));
    member.history.complete(History {
        origin: None,
        mark: Some(7),
        parent_mark: None,
    });
    let marker = Marker::of_running(&disk, &config().directory(), &member.history);
    marker
        .write("entries are missing")
        .expect("the same data directory");
}

/// A directory from etcd or from a restore has no history file. If it counted as empty, it could take part in a bootstrap.
/// If that of an interrupted first start counted as used, a voter that was just added would ask for another ID.
#[test]
fn a_join_that_ends_before_its_new_log_does_not_change_whether_the_directory_is_used() {
    for (bytes, is_used) in [(100, false), (100_000, true)] {
        let (disk, config) = (disk(), config());
        let database = (disk.fs().open(&config.database(), OpenMode::Create)).expect("a file");
        database.write_at(0, &vec![7; bytes]).expect("writes");
        assert_eq!(has_remains(&disk, &config).expect("reads"), is_used);
        set_aside(&disk, &config).expect("renames");
        assert_eq!(has_remains(&disk, &config).expect("reads"), is_used);
    }
}

#[test]
fn a_marked_data_directory_starts_only_as_a_new_cluster() {
    let disk = disk();
    drop(recover_on(&disk, &config(), None).expect("a new member"));
    let marker = Marker::of(&disk, &config().directory());
    assert_eq!(marker.read().expect("a disk"), None);
    marker.write("entries are missing").expect("a disk");
    let error = refused(recover_on(&disk, &config(), None));
    assert_eq!(error.to_string(), "entries are missing");
    // A crash may leave the file without its content.
    let file = disk.fs().open(marker.path(), OpenMode::Create);
    drop(file.expect("a disk"));
    let error = refused(recover_on(&disk, &config(), None));
    assert!(matches!(error, StartError::LogFault(_)), "{error}");
    drop(recover_on(&disk, &forced(), None).expect("a new cluster"));
    drop(recover_on(&disk, &config(), None).expect("it is not marked"));
}

#[test]
fn a_member_joins_with_an_empty_directory_only_if_it_has_not_been_started() {
    let folder = tempfile::tempdir().expect("a folder");
    let joining = Config {
        new_cluster: false,
        initial_cluster: "a=http://127.0.0.1:2,b=http://127.0.0.1:3".into(),
        ..common::config(&folder.path().join("a"))
    };
    let member = |id, port, client_urls: &[&str]| Member {
        id,
        peer_urls: vec![format!("http://127.0.0.1:{port}")],
        client_urls: client_urls.iter().map(|url| (*url).to_owned()).collect(),
        ..Member::default()
    };
    let remote = |client_urls: &[&str]| RemoteCluster {
        cluster: Cluster::from_members(
            ClusterId(7),
            [
                member(MemberId(10), 2, client_urls),
                member(MemberId(11), 3, &["http://127.0.0.1:4"]),
            ],
        ),
    };
    let error = check_first_start(
        &Disk::real(),
        &joining,
        Some(&remote(&["http://127.0.0.1:1"]).cluster),
    );
    assert!(
        matches!(
            error,
            Err(StartError::StartedBefore {
                id: MemberId(10),
                ..
            })
        ),
        "{error:?}"
    );
    check_first_start(&Disk::real(), &joining, Some(&remote(&[]).cluster))
        .expect("it was just added");
    assert!(!joining.data_dir.exists(), "something was written");
}

/// Logs of etcd up to 3.5 contain requests of the version-2 API. Two kinds are applied, the others are ignored.
#[test]
fn v2_requests_are_accepted_and_unreadable_entries_refuse_the_start() {
    let disk = disk();
    let recovered = recover_on(&disk, &config(), None).expect("a new member");
    let mut applier = recovered.applier;
    for entry in recovered.storage.log() {
        applier.apply(entry, |_| false).expect("the first entry");
    }
    let mut next = applier.progress().index + 1;
    let mut apply = |data: &'static [u8]| {
        let entry = Entry {
            index: next,
            term: Term(1),
            data: data.into(),
            ..Entry::default()
        };
        let applied = applier.apply(&entry, |_| false);
        next += u64::from(applied.is_ok());
        applied.map(|applied| applied.effects)
    };
    let version = apply(b"\x12\x03PUT\x1a\n/0/version\"\x053.5.0").expect("a version");
    assert!(matches!(version[..], [Effect::ClusterAttributes]));
    let sync = apply(b"\x08\x01\x12\x06\x12\x04SYNC").expect("an old request");
    assert!(matches!(sync[..], [Effect::Ignored(_)]));
    let unreadable: [&[u8]; 4] = [
        b"\xff\xff\xff",
        b"\x12\x03PUT\x1a\n/0/version\"\x03new",
        b"\x08\x01\x12\x04\x12\x09PU",
        b"\x08\x01",
    ];
    for data in unreadable {
        let outcome = apply(data);
        assert!(
            matches!(outcome, Err(StateError::BadEntry { .. })),
            "{data:?}: {outcome:?}"
        );
    }
}

#[test]
fn a_member_does_not_go_on_without_one_that_the_others_have_added() {
    use ferrite_proto::raftpb::{ConfChange, EntryType};
    use prost::Message as _;

    let recovered = recover_on(&disk(), &config(), None).expect("a new member");
    let mut applier = recovered.applier;
    for entry in recovered.storage.log() {
        applier.apply(entry, |_| false).expect("the first entry");
    }
    let next = applier.progress().index + 1;
    let version = ferrite_fixtures::entry(next, Term(1), "\x12\x03PUT\x1a\n/0/version\"\x053.6.0");
    applier.apply(&version, |_| false).expect("a version");
    let mut publication = ferrite_proto::etcdserverpb::InternalRaftRequest::default();
    publication.header.get_or_insert_default().id = 1;
    publication
        .cluster_member_attr_set
        .get_or_insert_default()
        .member_id = MemberId(7);
    let stranger = ferrite_fixtures::entry(next + 1, Term(1), publication.encode_to_vec());
    applier.apply(&stranger, |_| false).expect("it is ignored");
    let promotion = ConfChange {
        node_id: MemberId(7),
        context: ferrite_membership::ConfChangeContext::for_promotion(MemberId(7)).into(),
        ..ConfChange::default()
    };
    let mut entry = ferrite_fixtures::entry(next + 2, Term(1), promotion.encode_to_vec());
    entry.entry_type = EntryType::EntryConfChange as i32;
    let error = applier
        .apply(&entry, |_| false)
        .map(drop)
        .expect_err("an unknown member");
    assert!(error.to_string().contains("--max-learners"), "{error}");
}
