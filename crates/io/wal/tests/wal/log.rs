//! Tests one log: writing, segments, reopening, purging, damage and repair.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use ferrite_proto::raftpb::{Entry, HardState};
use ferrite_proto::{LogIndex, MemberId, Term};
use ferrite_wal::fs::{Fs, OpenMode};
use ferrite_wal::memfs::MemFs;
use ferrite_wal::names::wal_name;
use ferrite_wal::{Error, Options, Wal, must_sync, record};
use prost::Message as _;

use crate::common::{self, DIR, disk, entry, frames, metadata, options, snapshot, start, state};

fn first() -> PathBuf {
    Path::new(DIR).join(wal_name(0, LogIndex::ZERO))
}

fn entries(range: std::ops::RangeInclusive<u64>, size: usize) -> Vec<Entry> {
    range
        .map(|index| entry(LogIndex(index), Term(1), &vec![index as u8 | 1; size]))
        .collect()
}

fn open(fs: &MemFs) -> Result<(Wal, Vec<Entry>, HardState), Error> {
    let (wal, read) = Wal::open(Path::new(DIR), &start(), options(fs, 1 << 20))?;
    assert_eq!(read.metadata, metadata());
    Ok((wal, read.entries, read.hard_state))
}

/// Returns a disk with a log of these groups. Each group is synced.
fn written(groups: &[(Vec<Entry>, HardState)]) -> MemFs {
    let fs = disk(1);
    let mut wal = Wal::create(Path::new(DIR), &metadata(), options(&fs, 1 << 20)).expect("creates");
    for (entries, state) in groups {
        wal.save(Some(state), entries, true).expect("saves");
    }
    fs
}

/// Entries of this size are written from where they are. The segment must have the bytes of records that are copied.
#[test]
fn large_entries_have_the_same_records() {
    for size in [(64 << 10) - 1, 64 << 10, 100_001, 100_006] {
        let saved = [
            entry(LogIndex(1), Term(1), b"small"),
            entry(LogIndex(2), Term(1), &vec![9; size]),
            entry(LogIndex(3), Term(1), &vec![8; size]),
            entry(LogIndex(4), Term(1), b"last"),
        ];
        let fs = written(&[(saved.to_vec(), state(Term(1), MemberId(11), LogIndex(2)))]);
        let file = fs.open(&first(), OpenMode::Read).expect("opens");
        let mut bytes = vec![0; usize::try_from(file.len().expect("a length")).expect("fits")];
        file.read_at(0, &mut bytes).expect("reads");
        let records: Vec<&[u8]> = frames(&bytes)
            .into_iter()
            .map(|(_, _, data)| &bytes[data])
            .collect();
        let expected: Vec<Vec<u8>> = saved.iter().map(Entry::encode_to_vec).collect();
        assert!(
            records.windows(saved.len()).any(|found| found == expected),
            "{size}"
        );
        let (_, read, _) = open(&fs).expect("opens");
        assert!(read == saved, "{size}");
    }
}

#[test]
fn a_reopened_log_returns_its_entries_and_accepts_appends() {
    let fs = written(&[(
        entries(1..=3, 10),
        state(Term(1), MemberId(11), LogIndex(2)),
    )]);
    let (mut wal, read, hard_state) = open(&fs).expect("opens");
    assert_eq!(
        (read, hard_state),
        (
            entries(1..=3, 10),
            state(Term(1), MemberId(11), LogIndex(2))
        )
    );
    assert_eq!(
        (wal.last_index(), *wal.hard_state()),
        (LogIndex(3), state(Term(1), MemberId(11), LogIndex(2)))
    );
    // Several groups and one sync form a group commit. An entry replaces the existing ones from its index on.
    wal.save(None, &[entry(LogIndex(4), Term(1), b"four")], false)
        .expect("saves");
    wal.save(
        Some(&state(Term(2), MemberId(11), LogIndex(3))),
        &[
            entry(LogIndex(3), Term(2), b"three"),
            entry(LogIndex(4), Term(2), b""),
        ],
        false,
    )
    .expect("saves");
    wal.sync().expect("syncs");
    drop(wal);
    fs.crash();
    let (_, read, hard_state) = open(&fs).expect("opens");
    let mut expected = entries(1..=2, 10);
    expected.extend([
        entry(LogIndex(3), Term(2), b"three"),
        entry(LogIndex(4), Term(2), b""),
    ]);
    assert_eq!(
        (read, hard_state),
        (expected, state(Term(2), MemberId(11), LogIndex(3)))
    );
}

#[test]
fn a_second_log_cannot_be_created_in_a_directory() {
    let fs = written(&[]);
    assert!(matches!(
        Wal::create(Path::new(DIR), &metadata(), options(&fs, 99)),
        Err(Error::Exists { .. })
    ));
    let (_held, ..) = open(&fs).expect("opens");
    assert!(matches!(open(&fs), Err(Error::Locked { .. })));
    let empty = disk(1);
    assert!(matches!(open(&empty), Err(Error::NotFound { .. })));
    assert!(!Wal::exists_on(&empty, Path::new(DIR)).unwrap());
}

/// If an unreadable directory counted as empty, a member would bootstrap a new cluster over existing data.
#[test]
fn an_unreadable_directory_is_an_error_and_not_an_empty_log() {
    let fs = written(&[]);
    fs.fail_reads(Some((0, 1)));
    let asked = Wal::exists_on(&fs, Path::new(DIR));
    assert!(matches!(asked, Err(Error::Io { .. })), "{asked:?}");
    fs.fail_reads(Some((0, 1)));
    let made = Wal::create(Path::new(DIR), &metadata(), options(&fs, 99));
    assert!(matches!(made, Err(Error::Io { .. })));
    assert!(Wal::exists_on(&fs, Path::new(DIR)).unwrap());
    open(&fs).expect("the log is as it was");
}

#[test]
fn segments_are_cut_named_and_chained_as_etcds() {
    let fs = disk(1);
    let limit = 1000;
    let mut wal = Wal::create(Path::new(DIR), &metadata(), options(&fs, limit)).expect("creates");
    let all = entries(1..=40, 100);
    for entry in &all {
        wal.save(
            Some(&state(Term(1), MemberId(11), entry.index)),
            std::slice::from_ref(entry),
            true,
        )
        .expect("saves");
    }
    let last_segment = wal.segment();
    assert!(last_segment > 3);
    drop(wal);
    let names: Vec<String> = fs
        .list(Path::new(DIR))
        .expect("lists")
        .into_iter()
        .filter(|name| name.ends_with(".wal"))
        .collect();
    assert_eq!(names.len() as u64, last_segment + 1);
    let mut crc = 0;
    for (number, name) in names.iter().enumerate() {
        let bytes = fs.content(&Path::new(DIR).join(name)).expect("a file");
        let frames = frames(&bytes);
        let (at, whole, _) = frames.last().cloned().expect("records");
        // Each save wrote an entry and a hard state. The last one began before the limit.
        let begun = frames[frames.len().saturating_sub(2)].0 as u64;
        if (number as u64) < last_segment {
            assert!(
                bytes.len() as u64 >= limit && begun < limit,
                "{name} has {} bytes",
                bytes.len()
            );
            assert_eq!(bytes.len(), at + whole, "no zeros after the last record");
        }
        let kinds: Vec<i64> = frames
            .iter()
            .take(3)
            .map(|(at, _, data)| {
                record::decode(&bytes[at + 8..data.end])
                    .expect("decodes")
                    .kind
            })
            .collect();
        let third = if number == 0 {
            record::SNAPSHOT
        } else {
            record::STATE
        };
        assert_eq!(kinds, [record::CRC, record::METADATA, third], "{name}");
        let head = record::decode(&bytes[8..frames[0].2.end]).expect("decodes");
        assert_eq!(head.crc, crc, "the chain goes on in {name}");
        let (at, _, data) = frames.last().expect("records");
        crc = record::decode(&bytes[at + 8..data.end])
            .expect("decodes")
            .crc;
    }
    let (_, read) = Wal::open(Path::new(DIR), &start(), options(&fs, limit)).expect("opens");
    assert_eq!(
        (read.entries, read.hard_state),
        (all, state(Term(1), MemberId(11), LogIndex(40)))
    );
}

#[test]
fn released_segments_are_purged_and_the_log_opens_from_the_snapshot() {
    let fs = disk(1);
    let mut wal = Wal::create(Path::new(DIR), &metadata(), options(&fs, 1000)).expect("creates");
    for entry in entries(1..=30, 100) {
        wal.save(
            Some(&state(Term(1), MemberId(11), entry.index)),
            &[entry],
            true,
        )
        .expect("saves");
    }
    wal.save_snapshot(&snapshot(LogIndex(30), Term(1)))
        .expect("saves");
    let before = wal.segment() + 1;
    assert_eq!(
        wal.purge(1).expect("purges"),
        Vec::<String>::new(),
        "all segments are held"
    );
    wal.release_to(LogIndex(30));
    assert_eq!(wal.purge(0).expect("keeps all"), Vec::<String>::new());
    let removed = wal.purge(1).expect("purges");
    assert!(!removed.is_empty() && (removed.len() as u64) < before);
    assert_eq!(removed[0], wal_name(0, LogIndex::ZERO));
    wal.save(
        Some(&state(Term(1), MemberId(11), LogIndex(31))),
        &entries(31..=31, 5),
        true,
    )
    .expect("saves");
    drop(wal);

    let opened =
        |from| Wal::open(Path::new(DIR), &from, options(&fs, 1000)).map(|(_, read)| read.entries);
    assert_eq!(
        opened(snapshot(LogIndex(30), Term(1))).expect("opens"),
        entries(31..=31, 5)
    );
    assert!(matches!(
        opened(start()),
        Err(Error::NoSegmentForIndex { .. })
    ));
    assert!(matches!(
        opened(snapshot(LogIndex(30), Term(2))),
        Err(Error::SnapshotMismatch {
            wanted: Term(2),
            found: Term(1),
            ..
        })
    ));
    assert!(matches!(
        opened(snapshot(LogIndex(31), Term(1))),
        Err(Error::SnapshotNotFound {
            index: LogIndex(31),
            ..
        })
    ));
    let valid: Vec<LogIndex> = Wal::valid_snapshots_on(&fs, Path::new(DIR))
        .expect("reads")
        .iter()
        .map(|s| s.index)
        .collect();
    assert_eq!(valid, [LogIndex(30)]);
    let newest = || Wal::newest_valid_snapshot_on(&fs, Path::new(DIR)).expect("reads");
    assert_eq!(newest().map(|s| s.index), Some(LogIndex(30)));
    // The record is several segments away from the end of the log.
    let (mut wal, _) = Wal::open(
        Path::new(DIR),
        &snapshot(LogIndex(30), Term(1)),
        options(&fs, 1000),
    )
    .expect("opens");
    let segment = wal.segment();
    for entry in entries(32..=90, 100) {
        wal.save(
            Some(&state(Term(1), MemberId(11), entry.index)),
            &[entry],
            true,
        )
        .expect("saves");
    }
    assert!(wal.segment() > segment + 4);
    drop(wal);
    assert_eq!(newest().map(|s| s.index), Some(LogIndex(30)));
}

#[test]
fn an_uncommitted_snapshot_is_not_a_starting_point() {
    let fs = written(&[(entries(1..=3, 1), state(Term(1), MemberId(11), LogIndex(2)))]);
    let (mut wal, ..) = open(&fs).expect("opens");
    wal.save_snapshot(&snapshot(LogIndex(9), Term(1)))
        .expect("saves");
    assert!(matches!(
        wal.save_snapshot(&ferrite_proto::walpb::Snapshot {
            conf_state: None,
            ..snapshot(LogIndex(10), Term(1))
        }),
        Err(Error::ConfStateMissing {
            index: LogIndex(10)
        })
    ));
    // Entries continue after the index of an installed snapshot.
    assert!(matches!(
        wal.save(None, &entries(11..=11, 1), true),
        Err(Error::SliceOutOfRange {
            index: LogIndex(11),
            last: LogIndex(9),
            ..
        })
    ));
    wal.save(None, &entries(10..=10, 1), true).expect("saves");
    let valid = || Wal::valid_snapshots_on(&fs, Path::new(DIR)).expect("reads");
    assert_eq!(valid(), [start()]);
    wal.save(Some(&state(Term(1), MemberId(11), LogIndex(9))), &[], true)
        .expect("saves");
    assert_eq!(valid(), [snapshot(LogIndex(9), Term(1))]);
}

#[test]
fn a_tail_torn_at_any_byte_loses_only_the_torn_records() {
    let kept = entries(1..=2, 30);
    let whole = written(&[(kept.clone(), state(Term(1), MemberId(11), LogIndex(2)))])
        .content(&first())
        .expect("a file");
    let safe: usize = frames(&whole)
        .last()
        .map(|(at, len, _)| at + len)
        .expect("records");
    // One batch: a record that spans three sectors, two small ones, and the hard state.
    let mut batch = entries(3..=3, 1200);
    batch.extend(entries(4..=5, 20));
    let full = written(&[
        (kept.clone(), state(Term(1), MemberId(11), LogIndex(2))),
        (batch.clone(), state(Term(1), MemberId(11), LogIndex(5))),
    ]);
    let bytes = full.content(&first()).expect("a file");
    let end: usize = frames(&bytes)
        .last()
        .map(|(at, len, _)| at + len)
        .expect("records");
    let mut repaired = 0;
    for cut in safe..=end {
        for zeros in [false, true] {
            let mut torn = bytes.clone();
            torn.truncate(cut);
            if zeros {
                torn.resize(bytes.len(), 0);
            }
            let fs = disk(1);
            fs.put(&first(), &torn);
            let read_only = Wal::read_on(&fs, Path::new(DIR), &start());
            let outcome = match open(&fs) {
                Err(Error::UnexpectedEof { offset, .. }) => {
                    repaired += 1;
                    assert!(offset as usize >= safe, "cut at {cut}");
                    Wal::repair_on(&fs, Path::new(DIR)).expect("repairs");
                    let copy = first().with_extension("wal.broken");
                    assert_eq!(fs.content(&copy).expect("a copy"), torn, "cut at {cut}");
                    open(&fs)
                }
                outcome => outcome,
            };
            match outcome {
                Ok((mut wal, read, _)) => {
                    assert!(read.len() >= 2 && read[..2] == kept[..], "cut at {cut}");
                    assert!(batch.starts_with(&read[2..]), "cut at {cut}");
                    assert_eq!(read_only.expect("reads").entries, read, "cut at {cut}");
                    // New records are read again, whatever the file contained there before.
                    let next = entry(LogIndex(read.len() as u64 + 1), Term(2), b"next");
                    wal.save(None, std::slice::from_ref(&next), true)
                        .expect("saves");
                    drop(wal);
                    let (_, again, _) = open(&fs).expect("opens");
                    assert_eq!(again.last(), Some(&next));
                    assert_eq!(again.len(), read.len() + 1);
                }
                // A disk writes whole sectors, so zeros that begin inside a sector are damage and not a torn write.
                Err(Error::CrcMismatch { offset, .. } | Error::Malformed { offset, .. }) => {
                    assert!(
                        zeros && cut % 512 != 0 && offset as usize >= safe,
                        "cut at {cut}"
                    );
                }
                Err(error) => panic!("cut at {cut}, zeros {zeros}: {error}"),
            }
        }
    }
    assert!(repaired > 100, "only {repaired} repairs");
}

#[test]
fn records_after_a_hole_are_never_read_again() {
    // The end of the batch reached the disk, but its middle did not.
    let fs = written(&[
        (entries(1..=1, 8), state(Term(1), MemberId(11), LogIndex(1))),
        (
            entries(2..=9, 600),
            state(Term(1), MemberId(11), LogIndex(9)),
        ),
    ]);
    let mut bytes = fs.content(&first()).expect("a file");
    let second = frames(&bytes)[5].0;
    bytes[second..second + 600].fill(0);
    fs.put(&first(), &bytes);
    let (mut wal, read, _) = open(&fs).expect("opens");
    assert_eq!(read, entries(1..=1, 8));
    wal.save(
        Some(&state(Term(2), MemberId(11), LogIndex(1))),
        &[entry(LogIndex(2), Term(2), &[7; 40])],
        true,
    )
    .expect("saves");
    drop(wal);
    let (_, read, _) = open(&fs).expect("opens");
    assert_eq!(
        read,
        [
            entries(1..=1, 8),
            vec![entry(LogIndex(2), Term(2), &[7; 40])]
        ]
        .concat()
    );
}

#[test]
fn a_flipped_bit_is_never_read_as_data() {
    let fs = written(&[
        (
            entries(1..=3, 20),
            state(Term(1), MemberId(11), LogIndex(2)),
        ),
        (
            entries(4..=4, 700),
            state(Term(1), MemberId(11), LogIndex(4)),
        ),
    ]);
    let bytes = fs.content(&first()).expect("a file");
    let original = open(&fs).map(|(_, read, _)| read).expect("opens");
    let frames = frames(&bytes);
    let end = frames.last().map(|(at, len, _)| at + len).expect("records");
    // The checksum covers a record's data but not its type, so an entry can be mistaken for a hard state. Bits
    // after the 32nd of a stored checksum are ignored.
    let covered = |at: usize| {
        let in_frame = |(frame, _, data): &(usize, usize, std::ops::Range<usize>)| {
            data.contains(&at) || (*frame > 0 && (*frame + 11..*frame + 15).contains(&at))
        };
        frames.iter().any(in_frame)
    };
    let is_type = |at: usize| frames.iter().any(|(frame, ..)| *frame + 9 == at);
    for at in 0..end {
        for bit in 0..8 {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1 << bit;
            let fs = disk(1);
            fs.put(&first(), &damaged);
            match open(&fs) {
                Err(error) => assert!(error.to_string().starts_with("wal: "), "{error}"),
                // Frames and padding have no checksum. What is still read must be a part of what was written.
                Ok((_, read, _)) => {
                    assert!(!covered(at), "byte {at}, bit {bit} went unnoticed");
                    let known = read.iter().all(|entry| original.contains(entry));
                    assert!(known || is_type(at), "byte {at}, bit {bit}");
                }
            }
        }
    }
}

#[test]
fn damaged_segments_are_reported() {
    let two = |names: [(u64, u64); 2], fs: &MemFs| {
        let bytes = fs.content(&first()).expect("a file");
        let both = disk(1);
        for (seq, index) in names {
            both.put(&Path::new(DIR).join(wal_name(seq, LogIndex(index))), &bytes);
        }
        open(&both).map(|(_, read, _)| read).expect_err("refused")
    };
    let fs = written(&[(entries(1..=1, 9), state(Term(1), MemberId(11), LogIndex(1)))]);
    assert!(matches!(
        two([(0, 0), (2, 2)], &fs),
        Error::SequenceGap { before: 0, .. }
    ));
    // The same segment twice: the first checksum of the second one does not continue the first one.
    assert!(matches!(
        two([(0, 0), (1, 2)], &fs),
        Error::CrcMismatch { offset: 0, .. }
    ));
    let append = |kind: i64, data: &[u8]| {
        let mut bytes = fs.content(&first()).expect("a file");
        let (at, whole, data_range) = frames(&bytes).last().cloned().expect("records");
        let crc = record::decode(&bytes[at + 8..data_range.end])
            .expect("decodes")
            .crc;
        bytes.truncate(at + whole);
        record::append(&mut bytes, kind, data, crc);
        let disk = disk(1);
        disk.put(&first(), &bytes);
        open(&disk).map(|(_, read, _)| read).expect_err("refused")
    };
    assert!(matches!(
        append(9, b"x"),
        Error::UnknownRecordType { kind: 9, .. }
    ));
    assert!(matches!(
        append(record::METADATA, b"\x08\x01\x10\x01"),
        Error::MetadataConflict { .. }
    ));
    assert!(matches!(
        append(record::ENTRY, b"\x18\x07"),
        Error::SliceOutOfRange {
            index: LogIndex(7),
            last: LogIndex(1),
            ..
        }
    ));
    assert!(matches!(
        append(record::ENTRY, b"\xff"),
        Error::Malformed { what: "entry", .. }
    ));
    assert!(matches!(
        append(record::STATE, b"\xff"),
        Error::Malformed {
            what: "hard state",
            ..
        }
    ));
    // A truncated segment that is not the last one is damaged, not torn.
    let mut short = fs.content(&first()).expect("a file");
    let (at, whole, _) = frames(&short).last().cloned().expect("records");
    short.truncate(at + whole - 1);
    let closed = disk(1);
    closed.put(&first(), &short);
    closed.put(&Path::new(DIR).join(wal_name(1, LogIndex(2))), &[]);
    let error = open(&closed).map(|(_, read, _)| read).expect_err("refused");
    assert!(
        matches!(error, Error::OversizeRecord { .. }) && !error.is_repairable(),
        "{error}"
    );
}

#[test]
fn after_a_failure_every_call_is_refused() {
    let fs = written(&[]);
    let (mut wal, ..) = open(&fs).expect("opens");
    fs.fail_after(Some(1));
    // Either the write or the sync of the batch fails.
    assert!(matches!(
        wal.save(None, &entries(1..=1, 9), true),
        Err(Error::Io { .. })
    ));
    fs.fail_after(None);
    assert!(matches!(wal.sync(), Err(Error::Poisoned { .. })));
    assert!(matches!(
        wal.save(None, &entries(1..=1, 9), true),
        Err(Error::Poisoned { .. })
    ));
    assert!(matches!(
        wal.save_snapshot(&snapshot(LogIndex(1), Term(1))),
        Err(Error::Poisoned { .. })
    ));
    assert!(matches!(wal.purge(1), Err(Error::Poisoned { .. })));
    assert!(matches!(wal.close(), Err(Error::Poisoned { .. })));
}

#[test]
fn only_entries_terms_and_votes_need_a_sync() {
    let before = state(Term(1), MemberId(2), LogIndex(3));
    assert!(!must_sync(
        &before,
        &state(Term(1), MemberId(2), LogIndex(4)),
        0
    ));
    assert!(must_sync(
        &before,
        &state(Term(1), MemberId(2), LogIndex(3)),
        1
    ));
    assert!(must_sync(
        &before,
        &state(Term(2), MemberId(2), LogIndex(3)),
        0
    ));
    assert!(must_sync(
        &before,
        &state(Term(1), MemberId(1), LogIndex(3)),
        0
    ));
}

#[test]
fn segments_are_preallocated_on_a_real_disk() {
    use std::os::unix::fs::PermissionsExt;
    let parent = tempfile::tempdir().expect("a temporary directory");
    let dir = parent.path().join("wal");
    let small = || Options {
        segment_bytes: 1 << 20,
        ..Options::default()
    };
    let mut wal = Wal::create(&dir, &metadata(), small()).expect("creates");
    let mode = |path: &Path| {
        std::fs::metadata(path)
            .expect("exists")
            .permissions()
            .mode()
            & 0o777
    };
    let path = dir.join(wal_name(0, LogIndex::ZERO));
    assert_eq!((mode(&dir), mode(&path)), (0o700, 0o600));
    let until = |what: &str, done: &dyn Fn() -> bool| {
        let deadline = Instant::now() + Duration::from_secs(20);
        while !done() {
            assert!(Instant::now() < deadline, "{what}");
            std::thread::yield_now();
        }
    };
    let len = |path: &Path| std::fs::metadata(path).map_or(0, |found| found.len());
    until("zeros ahead of the tail", &|| len(&path) == 1 << 20);
    // After half of the segment is written, the next one is created under its temporary name.
    let all = entries(1..=60, 10_000);
    for entry in &all {
        wal.save(
            Some(&state(Term(1), MemberId(11), LogIndex(1))),
            std::slice::from_ref(entry),
            true,
        )
        .expect("saves");
    }
    until("the next segment", &|| len(&dir.join("0.tmp")) == 1 << 20);
    assert!(matches!(
        Wal::open(&dir, &start(), small()),
        Err(Error::Locked { .. })
    ));
    let more = entries(61..=400, 10_000);
    for batch in more.chunks(7) {
        wal.save(
            Some(&state(Term(1), MemberId(11), LogIndex(1))),
            batch,
            true,
        )
        .expect("saves");
    }
    assert!(wal.segment() >= 3);
    wal.close().expect("closes");
    let left: Vec<String> = ferrite_wal::fs::RealFs.list(&dir).expect("lists");
    assert!(left.iter().all(|name| name.ends_with(".wal")), "{left:?}");
    let (_, read) = Wal::open(&dir, &start(), small()).expect("opens");
    assert_eq!(read.entries, [all, more].concat());
}

#[test]
fn a_last_segment_that_ends_before_its_metadata_is_damage_for_every_reader() {
    for length in [0, 4, 16, 28] {
        let (fs, dir) = (disk(1), Path::new(DIR));
        let mut closed = Vec::new();
        let crc = record::append(&mut closed, 4, &[], 0);
        let crc = record::append(&mut closed, 1, &metadata().encode_to_vec(), crc);
        let crc = record::append(&mut closed, 5, &start().encode_to_vec(), crc);
        fs.put(&first(), &closed);
        let mut last = Vec::new();
        record::append(&mut last, 4, &[], crc);
        record::append(&mut last, 1, &metadata().encode_to_vec(), crc);
        let path = dir.join(wal_name(1, LogIndex(1)));
        fs.put(&path, &last);
        assert!(Wal::read_on(&fs, dir, &start()).is_ok());

        fs.put(&path, &last[..length]);
        let damaged = ferrite_wal::verify(&fs, dir, LogIndex::ZERO, &mut || ()).expect("a result");
        assert_eq!(Vec::from_iter(damaged.iter().map(|it| it.seq)), [1]);
        for error in [
            Wal::read_on(&fs, dir, &start()).err(),
            Wal::repair_on(&fs, dir).err(),
            Wal::open(dir, &start(), options(&fs, 5000)).err(),
        ] {
            let error = error.map(|error| error.to_string()).unwrap_or_default();
            assert!(error.contains("its entries are lost"), "{length}: {error}");
        }
    }
}

#[test]
fn the_scrub_finds_an_emptied_segment_at_every_position() {
    for emptied in 0..3 {
        let (fs, mut crc) = (disk(1), 0);
        for seq in 0..3 {
            let mut bytes = Vec::new();
            crc = record::append(&mut bytes, 4, &[], crc);
            crc = record::append(&mut bytes, 1, &metadata().encode_to_vec(), crc);
            if seq == 1 {
                crc = record::append(&mut bytes, 5, &start().encode_to_vec(), crc);
            }
            if seq == emptied {
                bytes.fill(0);
            }
            fs.put(
                &Path::new(DIR).join(wal_name(seq, LogIndex(seq.min(1)))),
                &bytes,
            );
        }
        let damaged = ferrite_wal::verify(&fs, Path::new(DIR), LogIndex::ZERO, &mut || ());
        let damaged = damaged.expect("a result");
        assert_eq!(Vec::from_iter(damaged.iter().map(|it| it.seq)), [emptied]);
        // A start needs no segment before that of its snapshot.
        let snapshots = Wal::valid_snapshots_on(&fs, Path::new(DIR));
        assert_eq!(snapshots.is_ok(), emptied == 0, "{snapshots:?}");
    }
}

/// A frame without padding can be read, but no program writes one. The fuzzer found it: it caused a panic.
#[test]
fn a_log_whose_last_record_is_not_padded_is_named_and_not_appended_to() {
    let fs = disk(1);
    let mut bytes = Vec::new();
    let crc = record::append(&mut bytes, 4, &[], 0);
    let crc = record::append(&mut bytes, 1, &metadata().encode_to_vec(), crc);
    let crc = record::append(&mut bytes, 5, &start().encode_to_vec(), crc);
    record::append(
        &mut bytes,
        2,
        &entry(LogIndex(1), Term(1), b"odd").encode_to_vec(),
        crc,
    );
    // The frame claims that there is no padding, and the file ends after the record.
    let (at, whole, _) = common::frames(&bytes).pop().expect("frames");
    let (len, padding) = record::decode_frame_size(u64::from_le_bytes(
        bytes[at..at + 8].try_into().expect("8 bytes"),
    ));
    assert!(padding > 0, "the record needs padding");
    bytes[at..at + 8].copy_from_slice(&len.to_le_bytes());
    bytes.truncate(at + whole - padding as usize);
    fs.put(&Path::new(DIR).join(wal_name(0, LogIndex::ZERO)), &bytes);
    assert!(Wal::read_on(&fs, Path::new(DIR), &start()).is_ok());
    let error = Wal::open(Path::new(DIR), &start(), options(&fs, 5000)).err();
    let error = error.map(|error| error.to_string()).unwrap_or_default();
    assert!(error.contains("not padded"), "{error}");
}

/// Each log begins with the entries 1 to 9 of term 1, and is opened at a snapshot with index 5 and term 2.
/// A new segment may begin before each write.
#[test]
fn discarded_entries_do_not_return_after_a_snapshot() {
    #[derive(Debug)]
    enum Write {
        /// The first index, the last one and the term.
        Entries(u64, u64, u64),
        Commit,
        Record,
    }
    use Write::{Commit, Entries, Record};
    let cases: [(&[Write], u64); 10] = [
        // The member's own snapshot.
        (&[Entries(3, 5, 2), Commit, Record], 5),
        (&[Entries(3, 7, 2), Commit, Record], 7),
        (&[Entries(3, 7, 2), Record, Commit], 7),
        // A leader's snapshot. The discarded entries may have any term.
        (&[Record, Commit], 5),
        (&[Entries(4, 8, 3), Record, Commit], 5),
        (&[Record, Commit, Entries(6, 7, 2), Record], 7),
        // A crash after its record.
        (&[Record, Entries(10, 11, 1), Entries(3, 6, 2), Commit], 6),
        (&[Record, Entries(3, 3, 2), Entries(4, 6, 2), Commit], 6),
        (&[Record, Entries(6, 11, 1), Record, Commit], 5),
        // The same, and `--force-new-cluster` commits the old log.
        (&[Entries(6, 9, 2), Record, Entries(10, 11, 2), Commit], 11),
    ];
    let from = snapshot(LogIndex(5), Term(2));
    let committed = |index| state(Term(4), MemberId(11), LogIndex(index));
    for (cuts, (writes, last)) in (0..16).flat_map(|cuts| cases.map(|case| (cuts, case))) {
        let fs = written(&[(entries(1..=9, 1), committed(2))]);
        let (mut wal, ..) = open(&fs).expect("opens");
        for (at, write) in writes.iter().enumerate() {
            if (cuts >> at) & 1 == 1 {
                wal.cut().expect("cuts");
            }
            let saved = match *write {
                Entries(first, last, term) => (first..=last).try_for_each(|index| {
                    wal.save(None, &[entry(LogIndex(index), Term(term), b"")], true)
                }),
                Commit => wal.save(Some(&committed(5)), &[], true),
                Record => wal.save_snapshot(&from),
            };
            saved.expect("saves");
        }
        drop(wal);
        let (wal, read) = Wal::open(Path::new(DIR), &from, options(&fs, 1 << 20)).expect("opens");
        let found = read.entries.iter().map(|it| (it.index.0, it.term.0));
        assert!(
            found.eq((6..=last).map(|index| (index, 2))),
            "{writes:?}, cuts {cuts:04b}: {read:?}"
        );
        assert_eq!(wal.last_index(), LogIndex(last), "{writes:?}");
    }
}

/// etcd has read the entries 6 to 9 back and has appended to them. Then a leader has corrected its log.
#[test]
fn a_log_that_has_continued_replaced_entries_opens() {
    let committed = |index| state(Term(4), MemberId(11), LogIndex(index));
    let of_term = |index, term| entry(LogIndex(index), Term(term), b"");
    let fs = written(&[
        (entries(1..=9, 1), committed(2)),
        (vec![of_term(5, 2)], committed(5)),
    ]);
    let from = snapshot(LogIndex(5), Term(2));
    let (mut wal, ..) = open(&fs).expect("opens");
    wal.save_snapshot(&from).expect("saves");
    // Ferrite's writer refuses the gap before entry 10 without this record.
    wal.save_snapshot(&snapshot(LogIndex(9), Term(1)))
        .expect("saves");
    for entry in [of_term(10, 3), of_term(6, 4)] {
        wal.save(None, &[entry], true).expect("saves");
    }
    let read = Wal::read_on(&fs, Path::new(DIR), &from).expect("reads");
    assert_eq!(read.entries, [of_term(6, 4)]);
}

#[test]
fn a_snapshot_that_was_never_installed_hides_no_lost_entries() {
    let committed = state(Term(1), MemberId(11), LogIndex(2));
    let fs = written(&[(entries(1..=3, 1), committed)]);
    let reaches = |index| {
        let damaged = ferrite_wal::verify(&fs, Path::new(DIR), LogIndex(index), &mut || ());
        damaged.expect("reads").is_empty()
    };
    let received = snapshot(LogIndex(50), Term(2));
    let reopened = || open(&fs).expect("opens").0;
    reopened().save_snapshot(&received).expect("saves");
    assert!(reaches(50));
    let saved = reopened().save(None, &entries(4..=5, 1), true);
    saved.expect("saves");
    assert!(reaches(5) && !reaches(6));
    // After another such crash, the member installs an older snapshot.
    reopened().save_snapshot(&received).expect("saves");
    let (mut wal, older) = (reopened(), snapshot(LogIndex(30), Term(1)));
    wal.save_snapshot(&older).expect("saves");
    assert!(reaches(30) && !reaches(31));
    wal.save(None, &entries(31..=31, 1), true).expect("saves");
    assert!(reaches(31) && !reaches(32));
}
