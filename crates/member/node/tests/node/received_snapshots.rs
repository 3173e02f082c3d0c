//! Raft snapshots and the databases that are received with them: the order in which they become durable, how a
//! start resolves the state after a crash, and how the apply stage installs them.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use ferrite_datadir::disk::Disk;
use ferrite_datadir::incoming::Incoming;
use ferrite_fixtures as fixtures;
use ferrite_mvcc::Backend;
use ferrite_mvcc::schema::{self, Bucket};
use ferrite_node::Config;
use ferrite_node::recovery::assemble::assemble;
use ferrite_node::recovery::recover::recover_on;
use ferrite_node::stage::log::{Input, LogStage};
use ferrite_node::stage::raft::PersistJob;
use ferrite_node::stage::{apply, commit, raft};
use ferrite_peer::SnapshotCheck as _;
use ferrite_proto::etcdserverpb::{InternalRaftRequest, Metadata};
use ferrite_proto::raftpb::{ConfState, HardState, Message, MessageType, Snapshot};
use ferrite_proto::{LogIndex, MemberId, Term, walpb};
use ferrite_wal::fs::{Fs as _, OpenMode};
use ferrite_wal::memfs::MemFs;
use ferrite_wal::snap::snap_db_name;
use ferrite_wal::{Recovered, Wal};
use prost::Message as _;

use crate::common;

const SEGMENT_BYTES: u64 = 4 << 10;
const TERM: Term = Term(2);
/// Index of the snapshot.
const INDEX: LogIndex = LogIndex(10);
/// Maximum number of disk operations for saving the snapshot.
const OPERATIONS_MAX: u64 = 100;

pub fn config() -> Config {
    Config {
        no_fsync: false,
        ..common::config(Path::new("/data"))
    }
}

pub fn disk(seed: u64) -> (MemFs, Disk) {
    let fs = MemFs::new(seed);
    let snap_dir = config().snap_dir();
    fs.create_dir_all(&snap_dir).expect("folders");
    for folder in snap_dir.ancestors() {
        fs.sync_dir(folder).expect("folders");
    }
    let disk = Disk::with_fs(Arc::new(fs.clone()), SEGMENT_BYTES);
    (fs, disk)
}

fn conf_state() -> ConfState {
    fixtures::voters([1, 2])
}

fn snapshot() -> Snapshot {
    fixtures::snapshot(INDEX, TERM, Some(conf_state()), "membership")
}

fn committed() -> HardState {
    fixtures::hard_state(TERM, MemberId::NONE, INDEX)
}

/// Returns the write job for a leader's snapshot that is followed by one entry. The acknowledgement must wait for
/// it.
fn job() -> PersistJob {
    PersistJob {
        hard_state: Some(committed()),
        entries: vec![fixtures::entry(INDEX + 1, TERM, "")],
        snapshot: Some(snapshot()),
        responses: vec![Message {
            index: INDEX + 1,
            ..fixtures::message(MessageType::MsgAppResp, MemberId(1), MemberId(2), TERM)
        }],
        must_sync: true,
    }
}

fn record() -> walpb::Snapshot {
    walpb::Snapshot {
        index: INDEX,
        term: TERM,
        conf_state: Some(conf_state()),
    }
}

/// Returns the log after the snapshot record; `None` if there is no such record.
fn behind_record(fs: &MemFs, disk: &Disk) -> Option<Recovered> {
    let dir = config().wal_dir();
    let open = || {
        Wal::open(
            &dir,
            &record(),
            disk.wal_options(&config().directory(), std::time::Duration::ZERO),
        )
    };
    let opened = match open() {
        Err(error) if error.is_repairable() => {
            Wal::repair_on(fs, &dir).expect("a torn tail is cut off");
            open()
        }
        opened => opened,
    };
    opened.ok().map(|(_, found)| found)
}

/// DK-28: a power failure may leave a `.snap` file without a record, but never a record without its file. The
/// acknowledgement is sent only after everything that it covers is durable.
#[test]
fn a_snapshot_is_durable_before_its_record_and_both_before_it_is_acknowledged() {
    let (mut orphans, mut done) = (0, 0);
    for seed in 1..=8 {
        for operations in 0..OPERATIONS_MAX {
            let (fs, disk) = disk(seed * 1000 + operations);
            let metadata = Metadata {
                node_id: MemberId(1),
                cluster_id: 7,
            };
            let wal = Wal::create(
                &config().wal_dir(),
                &metadata,
                disk.wal_options(&config().directory(), std::time::Duration::ZERO),
            );
            let snaps = disk.snap_dir(&config().snap_dir());
            let mut stage = LogStage::new(
                wal.expect("a log"),
                snaps.clone(),
                MemberId(1),
                0,
                LogIndex::ZERO,
            );
            fs.fail_after(Some(operations));
            let stepped = stage.step(&mut VecDeque::from([Input::Persist(job())]));
            drop(stage);
            fs.crash();
            let recorded = behind_record(&fs, &disk);
            let file = snaps.load_newest_matching(&[record()]);
            let file = file.expect("a folder").snapshot;
            match (&recorded, &file) {
                (None, Some(_)) => orphans += 1,
                (None, None) => {}
                (Some(_), Some(file)) => assert_eq!(*file, snapshot()),
                (Some(_), None) => panic!("{seed} {operations}: a record without its file"),
            }
            let Ok(effects) = stepped else { continue };
            assert_eq!(effects.to_peers, job().responses);
            assert_eq!(effects.installs, [snapshot()]);
            let found = recorded.expect("the record is durable");
            assert_eq!(found.entries, job().entries, "{seed} {operations}");
            assert_eq!(found.hard_state, committed(), "{seed} {operations}");
            done += 1;
            break;
        }
    }
    assert_eq!(done, 8, "each seed comes to an end");
    assert!(orphans > 0, "the moment between the two was never met");
}

#[test]
fn the_only_snap_file_stays_until_the_next_one_has_its_record() {
    for operations in 0..OPERATIONS_MAX {
        let ((fs, disk), dir) = (disk(operations), config().wal_dir());
        let options = disk.wal_options(&config().directory(), std::time::Duration::ZERO);
        let wal = Wal::create(&dir, &Metadata::default(), options).expect("a log");
        let snaps = disk.snap_dir(&config().snap_dir());
        let mut stage =
            LogStage::new(wal, snaps.clone(), MemberId(1), 0, LogIndex::ZERO).with_max_snapshots(1);
        let mut step = |input| stage.step(&mut VecDeque::from([input]));
        step(Input::Persist(job())).expect("it writes");
        let old = (config().snap_dir()).join(format!("{:016x}-{:016x}.snap", TERM.0, INDEX.0));
        let index = INDEX + 1;
        let next = fixtures::snapshot(index, TERM, Some(conf_state()), "membership");
        snaps.save(&next).expect("a file");
        fs.fail_after(Some(operations));
        let is_done = step(Input::Snapshot(walpb::Snapshot { index, ..record() })).is_ok();
        let is_purged = fs.content(&old).is_none();
        drop(stage);
        fs.crash();
        if is_purged {
            let newest = Wal::newest_valid_snapshot_on(&fs, &dir).expect("a log");
            assert_eq!(
                newest.map(|it| it.index),
                Some(index),
                "after {operations} operations"
            );
            if is_done {
                return;
            }
        }
    }
    panic!("the old file is never purged");
}

#[test]
fn no_part_of_a_log_has_the_entries_after_a_snapshot_that_does_not_count() {
    let (fs, disk) = disk(1);
    let dir = config().wal_dir();
    let options = disk.wal_options(&config().directory(), std::time::Duration::ZERO);
    let wal = Wal::create(&dir, &Metadata::default(), options).expect("a log");
    let snaps = disk.snap_dir(&config().snap_dir());
    let mut stage = LogStage::new(wal, snaps, MemberId(1), 0, LogIndex::ZERO);
    let hard_state = Some(HardState {
        commit: INDEX + 1,
        ..committed()
    });
    stage
        .step(&mut VecDeque::from([Input::Persist(PersistJob {
            hard_state,
            ..job()
        })]))
        .expect("it writes");
    let segment = dir.join(ferrite_wal::names::wal_name(0, LogIndex::ZERO));
    let bytes = fs.content(&segment).expect("a segment");
    let commits = (0..=bytes.len().min(512)).filter_map(|end| {
        fs.put(&segment, &bytes[..end]);
        let log = Wal::read_on(&fs, &dir, &record()).ok()?;
        (!log.entries.is_empty()).then_some(log.hard_state.commit)
    });
    assert_eq!(commits.min(), Some(INDEX));
}

/// etcd's `--force-new-cluster` drops the entries beyond the commit index in the file, also after a kill.
#[test]
fn a_commit_index_that_needs_no_sync_reaches_the_file() {
    let (fs, disk) = disk(1);
    let dir = config().wal_dir();
    let options = disk.wal_options(&config().directory(), std::time::Duration::ZERO);
    let wal = Wal::create(&dir, &Metadata::default(), options).expect("a log");
    let snaps = disk.snap_dir(&config().snap_dir());
    let mut stage = LogStage::new(wal, snaps, MemberId(1), 0, LogIndex::ZERO);
    let acknowledged_commit = PersistJob {
        hard_state: Some(fixtures::hard_state(TERM, MemberId::NONE, INDEX + 1)),
        responses: job().responses,
        ..PersistJob::default()
    };
    for job in [job(), acknowledged_commit] {
        (stage.step(&mut VecDeque::from([Input::Persist(job)]))).expect("it writes");
    }
    let log = Wal::read_on(&fs, &dir, &record()).expect("a log");
    assert_eq!(log.hard_state.commit, INDEX + 1);
}

/// Creates a database that has applied all entries up to `index`.
fn database(disk: &Disk, path: &Path, index: LogIndex) -> ferrite_datadir::engine::Engine {
    let engine = disk
        .open_database(
            path,
            path.with_extension("index"),
            config().database_options(),
        )
        .expect("a database");
    let backend = Backend::new(engine.view().expect("a view"));
    for (name, number) in [(schema::CONSISTENT_INDEX, index.0), (schema::TERM, TERM.0)] {
        backend.put(Bucket::Meta, name.as_bytes(), &number.to_be_bytes());
    }
    engine
        .commit(&backend.freeze().expect("changes"))
        .expect("a commit");
    engine
}

fn is_there(fs: &MemFs, path: &Path) -> bool {
    fs.open(path, OpenMode::Read).is_ok()
}

/// DK-29, LG-07: the log has a record of a received database that is not installed yet. A start installs the file,
/// or names it in an error if it is missing.
#[test]
fn a_start_installs_the_recorded_snapshot_database_or_reports_it_missing() {
    let (fs, disk) = disk(1);
    let config = config();
    let founded = recover_on(&disk, &config, None).expect("a member");
    let mut wal = founded.wal;
    wal.save(Some(&committed()), &[], true).expect("written");
    wal.save_snapshot(&record()).expect("written");
    drop(wal);
    drop(founded.engine);
    let snap_dir = config.snap_dir();
    let leftovers = ["tmp1234", "db.tmp.5678"].map(|name| snap_dir.join(name));
    for leftover in &leftovers {
        fs.put(leftover, b"half");
    }
    let received = snap_dir.join(snap_db_name(INDEX));
    let refused = match recover_on(&disk, &config, None) {
        Ok(_) => panic!("it goes on without the data"),
        Err(error) => error.to_string(),
    };
    for text in [
        "failed to find database snapshot file (snap: snapshot file doesn't exist)",
        "000000000000000a.snap.db is missing",
        "(index 10)",
    ] {
        assert!(refused.contains(text), "{text}: {refused}");
    }
    for leftover in &leftovers {
        assert!(!is_there(&fs, leftover), "{}", leftover.display());
    }
    // A file whose content is older than its name is refused too.
    drop(database(&disk, &received, INDEX - 1));
    let refused = match recover_on(&disk, &config, None) {
        Ok(_) => panic!("it takes another database"),
        Err(error) => error.to_string(),
    };
    assert!(refused.contains("holds applied index 9"), "{refused}");
    // So is that of a cluster with the same index and term, but other members.
    let other = database(&disk, &received, INDEX);
    let backend = Backend::new(other.view().expect("a view"));
    backend.put(Bucket::Meta, schema::STORAGE_VERSION.as_bytes(), b"3.6.0");
    backend.put(
        Bucket::Members,
        b"1",
        br#"{"id":1,"peerURLs":["http://a:1"]}"#,
    );
    other
        .commit(&backend.freeze().expect("changes"))
        .expect("a commit");
    drop(other);
    let refused = recover_on(&disk, &config, None)
        .err()
        .expect("a refusal")
        .to_string();
    assert!(refused.contains("without member 2"), "{refused}");
    fs.remove_file(&received)
        .expect("the file is not installed");
    drop(database(&disk, &received, INDEX));
    let again = recover_on(&disk, &config, None).expect("a member");
    assert_eq!(again.applier.progress().index, INDEX);
    assert!(!is_there(&fs, &received), "it has the other name now");
}

/// A kill leaves the commit index of the record in memory, and the power fails during the next start.
#[test]
fn a_start_installs_a_database_only_after_its_commit_index_is_durable() {
    for (seed, operations) in (1..=4).flat_map(|seed| (0..20).map(move |it| (seed * 2, it))) {
        let ((fs, disk), config) = (disk(seed), config());
        let mut wal = recover_on(&disk, &config, None).expect("a member").wal;
        drop(database(
            &disk,
            &config.snap_dir().join(snap_db_name(INDEX)),
            INDEX,
        ));
        wal.save_snapshot(&record()).expect("written");
        wal.save(Some(&committed()), &[], false).expect("written");
        drop(wal);
        fs.fail_after(Some(operations));
        drop(recover_on(&disk, &config, None));
        fs.crash();
        let error = recover_on(&disk, &config, None).err();
        assert!(error.is_none(), "{seed} {operations}: {error:?}");
    }
}

#[test]
fn a_transfer_leaves_the_other_index_files_alone_until_it_is_accepted() {
    for takes_index in [true, false] {
        let ((fs, disk), config) = (disk(1), config());
        let (files, path) = (config.files(), config.snap_dir().join("sent"));
        let view = database(&disk, &path, INDEX).view().expect("a view");
        let message = Message {
            snapshot: Some(fixtures::snapshot(INDEX, TERM, None, "")),
            ..Message::default()
        };
        let mut source = ferrite_datadir::snapshot::source(message, &view, takes_index);
        let mut body = Vec::new();
        source.read.read_to_end(&mut body).expect("a body");
        let rewrite = files.index().with_extension("tmp");
        fs.put(&rewrite, b"in use");
        fs.put(&files.received_index(), b"queued");
        let count_files = || fs.list(&config.snap_dir()).expect("a folder").len();
        let before = count_files();
        let receive = || {
            let mut check = Box::new(Incoming::new(
                &disk,
                &config.directory(),
                MemberId(1),
                &source.message,
            ));
            let start = check.inspect(&body).expect("sound pages");
            (check, &body[start..])
        };
        let (aborted, (check, pages)) = (receive(), receive());
        drop(aborted);
        assert_eq!(count_files(), before + usize::from(takes_index));
        let received_index = || fs.content(&files.received_index()).expect("a file");
        assert_eq!(received_index(), b"queued");
        let path = config.snap_dir().join("received");
        fs.put(&path, pages);
        check.finish(&path).expect("a sound database");
        assert_ne!(received_index(), b"queued");
        assert!(is_there(&fs, &rewrite));
    }
}

/// ME-05: the state that the metric for a snapshot installation shows.
#[test]
fn a_member_reports_installing_until_the_snapshot_is_loaded() {
    let (_fs, disk) = disk(1);
    let config = config();
    let recovered = recover_on(&disk, &config, None).expect("a member");
    let now = Instant::now();
    let stages = assemble::<()>(&config, recovered, 1, 1 << 32, now).expect("stages");
    let mut apply = stages.apply;
    let mut step = |input: apply::Input| {
        let stepped = apply.step::<()>(input, || now, |_| false, |_, _, _| {}, |_| {});
        let effects = stepped.expect("it goes on");
        (effects, apply.is_installing())
    };
    let (effects, installing) = step(apply::Input::Install(snapshot()));
    assert!(installing);
    assert_eq!(effects.commit.len(), 1, "the file is to take its place");
    // The next input has to wait.
    let job = raft::ApplyJob::default();
    let (effects, installing) = step(apply::Input::Apply(job));
    assert!(installing && effects.commit.is_empty());
    let engine = database(&disk, &config.snap_dir().join("received"), INDEX);
    let view = engine.view().expect("a view");
    let (effects, installing) = step(apply::Input::Installed(view));
    assert!(!installing);
    assert_eq!(effects.progress.map(|progress| progress.index), Some(INDEX));
}

#[test]
fn a_deposed_leader_sends_no_database_of_a_later_term() {
    let (_fs, disk) = disk(1);
    let directory = config().snap_dir();
    drop(recover_on(&disk, &config(), None).expect("a member"));
    let engine = database(&disk, &directory.join("other"), INDEX);
    let is_sent = |term| {
        let message = Message {
            term,
            ..Message::default()
        };
        ferrite_datadir::snapshot::prepare(&engine, Default::default(), &message).is_ok()
    };
    assert!(is_sent(TERM) && !is_sent(Term(1)));
}

/// The member is at revision 2, and each fetched database at revision 1.
#[test]
fn a_repair_without_entries_to_replay_refuses_a_database_that_lacks_revisions() {
    for skips in [false, true] {
        let ((_fs, disk), config, now) = (disk(1), config(), Instant::now());
        let recovered = recover_on(&disk, &config, None).expect("a member");
        let mut stages = assemble::<()>(&config, recovered, 1, 1 << 32, now).expect("stages");
        let mut step = |input| {
            let effects = stages
                .apply
                .step::<()>(input, || now, |_| false, |_, _, _| {}, |_| {});
            (
                effects.expect("it goes on").commit,
                stages.apply.applier().progress().index,
            )
        };
        let put = |index| {
            let request = InternalRaftRequest {
                header: Some(fixtures::header(index)),
                put: Some(fixtures::put("k", "v")),
                ..InternalRaftRequest::default()
            };
            apply::Input::Apply(raft::ApplyJob {
                entries: vec![fixtures::entry(
                    LogIndex(index),
                    TERM,
                    request.encode_to_vec(),
                )],
                ..raft::ApplyJob::default()
            })
        };
        // The stage stops after the first entry, and can only skip the second.
        step(apply::Input::Repair(apply::Order::Retain(1)));
        step(put(1));
        step(put(2));
        let index = LogIndex(1 + u64::from(skips));
        drop(database(&disk, &config.files().fetched_database(), index));
        let (mut inputs, _) = step(apply::Input::Repair(apply::Order::Replace(index)));
        let effects = stages.commit.step(inputs.pop().expect("a replacement"));
        let Some(report @ commit::Report::NotReplaced(_)) = effects.expect("it goes on").report
        else {
            panic!("the database is installed");
        };
        step(apply::Input::Report(report));
        let (_, applied) = step(put(3));
        assert_eq!(applied, LogIndex(if skips { 1 } else { 3 }));
    }
}
