//! Which snapshot records count, in the logs that Ferrite and etcd leave after crashes.

use std::path::Path;

use ferrite_proto::raftpb::{ConfChange, ConfChangeType, EntryType};
use ferrite_proto::{LogIndex, MemberId, Term};
use ferrite_wal::Wal;
use ferrite_wal::fs::Fs as _;
use ferrite_wal::memfs::MemFs;
use ferrite_wal::names::parse_wal_name;

#[derive(Debug, Clone, Copy)]
enum Write {
    /// The first index, the last one and the term.
    Entries(u64, u64, u64),
    /// The entry with which `--force-new-cluster` removes a member, at this index.
    Forged(u64),
    Commit(u64),
    /// The index and the term.
    Record(u64, u64),
    /// A start that revokes the waiting records.
    Restart,
}
use Write::{Commit, Entries, Forged, Record, Restart};

use crate::common::{DIR, disk, entry, metadata, options, snapshot, state};

/// Writes a log that begins with the entries 1 to 9 of term 1 and a snapshot at entry 2.
fn written(writes: &[Write], segment_bytes: u64) -> MemFs {
    let (fs, dir) = (disk(1), Path::new(DIR));
    let mut wal = Wal::create(dir, &metadata(), options(&fs, segment_bytes)).expect("creates");
    for write in [Entries(1, 9, 1), Commit(3), Record(2, 1)]
        .iter()
        .chain(writes)
    {
        let saved = match *write {
            Entries(first, last, term) => (first..=last).try_for_each(|index| {
                wal.save(None, &[entry(LogIndex(index), Term(term), b"")], true)
            }),
            Forged(index) => {
                let removal = ConfChange {
                    change_type: ConfChangeType::ConfChangeRemoveNode as i32,
                    node_id: MemberId(12),
                    ..ConfChange::default()
                };
                let data = prost::Message::encode_to_vec(&removal);
                let mut forged = entry(LogIndex(index), Term(3), &data);
                forged.entry_type = EntryType::EntryConfChange as i32;
                wal.save(None, &[forged], true)
            }
            Commit(index) => wal.save(
                Some(&state(Term(4), MemberId(11), LogIndex(index))),
                &[],
                true,
            ),
            Record(index, term) => wal.save_snapshot(&snapshot(LogIndex(index), Term(term))),
            Restart => {
                drop(wal);
                let start = Wal::newest_valid_snapshot_on(&fs, dir)
                    .expect("reads")
                    .expect("a record");
                (wal, _) = Wal::open(dir, &start, options(&fs, segment_bytes)).expect("opens");
                wal.revoke_waiting_snapshots(&start)
            }
        };
        saved.expect("saves");
    }
    fs
}

/// Checks that all readers agree on the starting points, and on the last index of the log. The highest one must not depend on
/// where the segments end.
#[track_caller]
fn check(writes: &[Write], starting_points: &[u64], last: u64) {
    let (fs, dir) = (written(writes, 1 << 20), Path::new(DIR));
    let records = Wal::valid_snapshots_on(&fs, dir).expect("reads");
    assert_eq!(
        Vec::from_iter(records.iter().map(|it| it.index.0)),
        starting_points
    );
    let newest = Wal::newest_valid_snapshot_on(&fs, dir).expect("reads");
    assert_eq!(newest.as_ref(), records.last());
    for record in &records {
        let log = Wal::read_on(&fs, dir, record).expect("reads");
        assert_eq!(record.index.0 + log.entries.len() as u64, last);
    }
    for (index, damaged) in [(last, 0), (last + 1, 1)] {
        let found = ferrite_wal::verify(&fs, dir, LogIndex(index), &mut || ()).expect("reads");
        assert_eq!(found.len(), damaged, "{found:?}");
    }
    for segment_bytes in (64..640).step_by(8) {
        let fs = written(writes, segment_bytes);
        let found = Wal::newest_valid_snapshot_on(&fs, dir).expect("reads");
        assert_eq!(found, newest, "segments of {segment_bytes} bytes");
        let start = found.expect("a record");
        let log = Wal::read_on(&fs, dir, &start).expect("reads");
        assert_eq!(start.index.0 + log.entries.len() as u64, last);
    }
}

#[test]
fn a_leaders_snapshot_ends_the_earlier_starting_points() {
    check(&[Commit(5), Record(5, 1)], &[0, 2, 5], 9);
    check(&[Record(50, 2), Commit(50)], &[50], 50);
    check(&[Record(5, 2), Commit(5), Entries(6, 12, 2)], &[5], 12);
}

#[test]
fn a_record_that_counts_is_never_revoked() {
    let installed = [Record(50, 2), Record(30, 2), Commit(30), Entries(31, 32, 2)];
    check(&[&installed[..], &[Record(50, 2)]].concat(), &[30], 32);
}

#[test]
fn a_late_record_of_etcds_own_snapshot_does_not_hide_a_leaders() {
    let (leaders, own) = (Record(50, 2), Record(3, 1));
    check(&[leaders, Commit(50), own, Entries(51, 52, 2)], &[50], 52);
    check(&[leaders, own, Commit(50)], &[50], 50);
    check(&[leaders, own, Entries(51, 52, 2), Commit(51)], &[50], 52);
}

#[test]
fn a_late_record_of_etcds_own_snapshot_does_not_revive_the_entries_that_a_leaders_has_replaced() {
    let own = Record(3, 1);
    for index in [5, 9] {
        let (leaders, commit) = (Record(index, 2), Commit(index));
        let next = Entries(index + 1, 12, 2);
        check(&[leaders, commit, own, next], &[index], 12);
        check(&[leaders, own, commit, next], &[index], 12);
        check(&[leaders, own, next, Commit(12)], &[index], 12);
        // etcd is killed before the commit index, and `--force-new-cluster` continues the old log.
        let forced = [leaders, own, Restart, Entries(10, 12, 3), Commit(12)];
        check(&forced, &[0, 2, 3], 12);
    }
}

#[test]
fn a_late_record_of_etcds_own_snapshot_may_equal_an_earlier_record() {
    let (leaders, own) = (Record(5, 2), Record(2, 1));
    check(&[leaders, own, Commit(5), Entries(6, 12, 2)], &[5], 12);
}

#[test]
fn a_revoked_record_does_not_count_when_the_old_log_passes_it() {
    check(
        &[Record(9, 2), Restart, Entries(10, 12, 3), Commit(12)],
        &[0, 2],
        12,
    );
    // `--force-new-cluster` of Ferrite 0.3.0 has written the same repetition, without a hard state.
    for revocation in [Restart, Record(2, 1)] {
        for index in [5, 10, 11] {
            check(
                &[Record(index, 2), revocation, Entries(10, 12, 3), Commit(12)],
                &[0, 2],
                12,
            );
        }
        check(&[Record(5, 2), revocation, Commit(9)], &[0, 2], 9);
        check(
            &[Record(5, 2), revocation, Commit(9), Record(5, 1)],
            &[0, 2, 5],
            9,
        );
        check(
            &[Record(50, 2), revocation, Record(50, 2), Commit(50)],
            &[50],
            50,
        );
    }
}

#[test]
fn a_record_stays_revoked_if_0_3_has_forced_a_log_that_ends_at_its_index() {
    let forced = [Record(9, 2), Record(2, 1), Forged(10), Commit(10)];
    check(&forced, &[0, 2], 10);
}

#[test]
fn a_revoked_record_stands_in_after_etcd_3_6_has_purged_the_segments_before_it() {
    let dir = Path::new(DIR);
    // The term of the leader's record, the commit index, and the resulting start.
    for (term, commit, expected) in [(2, 35, 30), (3, 35, 4), (2, 29, 4)] {
        let crashed = [Entries(10, 20, 1), Commit(20), Record(30, term)];
        let continued = [Record(4, 1), Entries(21, 40, 2), Commit(commit)];
        let fs = written(&[&crashed[..], &continued].concat(), 256);
        let newest = || Wal::newest_valid_snapshot_on(&fs, dir).expect("reads");
        assert_eq!(newest().map(|it| it.index.0), Some(4));
        let mut names = fs.list(dir).expect("lists");
        names.retain(|name| parse_wal_name(name).is_some_and(|(_, first)| first <= LogIndex(4)));
        for name in names {
            fs.remove_file(&dir.join(name)).expect("removes");
        }
        let start = newest().expect("a record");
        assert_eq!(start.index.0, expected);
        let entries = Wal::read_on(&fs, dir, &start).map(|log| log.entries.len());
        assert_eq!(entries.ok(), (expected == 30).then_some(10));
    }
}

#[test]
fn damage_before_the_segments_that_a_start_needs_does_not_hide_the_record() {
    let dir = Path::new(DIR);
    for last in 21..50 {
        let writes = [
            Entries(10, 20, 1),
            Commit(20),
            Record(20, 1),
            Entries(21, last, 1),
        ];
        let fs = written(&writes, 128);
        let mut names = fs.list(dir).expect("lists");
        names.retain(|name| parse_wal_name(name).is_some_and(|(_, first)| first <= LogIndex(20)));
        let unneeded = &names[names.len() - 2];
        // This byte is in the checksum of the metadata record.
        assert!(fs.flip_bit(&dir.join(unneeded), 28, 0));
        assert!(Wal::valid_snapshots_on(&fs, dir).is_err());
        let newest = Wal::newest_valid_snapshot_on(&fs, dir).expect("reads");
        assert_eq!(newest.map(|it| it.index), Some(LogIndex(20)), "{last}");
    }
}

/// etcd starts from such a record, and may then purge the segments before it.
#[test]
fn a_record_that_no_start_has_revoked_counts_when_the_log_passes_it() {
    check(
        &[Record(11, 2), Entries(10, 12, 2), Commit(12)],
        &[0, 2, 11],
        12,
    );
}
