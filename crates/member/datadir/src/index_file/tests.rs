//! The bytes of the index file, its replay, and its rewrite.

use std::collections::BTreeSet;

use ferrite_mvcc::Version;
use ferrite_wal::fs::read_all;
use ferrite_wal::memfs::MemFs;

use super::frames::{DELETIONS, PAGES, REVISIONS};
use super::*;

fn create() -> (Location, FrameWriter) {
    let fs = Arc::new(MemFs::new(1));
    fs.create_dir_all("/m".as_ref()).expect("a directory");
    let location = Location {
        fs,
        path: "/m/index".into(),
        slack_bytes: 0,
    };
    let file = location.fs.open(&location.path, OpenMode::Create);
    let out = FrameWriter::create(file.expect("a file").into());
    (location, out.expect("a header"))
}

fn summary(main: i64) -> Summary<'static> {
    let version = Version {
        main,
        sub: 1,
        tombstone: false,
        created: 2,
        version: 3,
        lease: 7,
        length: 300,
        checksum: 0x0403_0201,
    };
    Summary {
        key: b"key",
        version,
    }
}

/// Appends a commit that adds and deletes revisions, and changes one page. Returns its stamp.
fn commit(out: &mut FrameWriter, pages: &mut Checksums, added: &[i64], deleted: &[i64]) -> u64 {
    for main in added {
        out.summary(summary(*main)).expect("a write");
    }
    for main in deleted {
        out.deletion(*main, 1).expect("a write");
    }
    let checksum = pages
        .iter()
        .map(|(_, checksum)| checksum)
        .max()
        .unwrap_or(0)
        + 1;
    pages.set(2, checksum);
    out.pages([(2, checksum)].into_iter()).expect("a write");
    pages.stamp()
}

/// The live revisions of a commit, if the file describes it.
fn live(location: &Location, stamp: u64) -> Option<Vec<i64>> {
    let found = location.search(Some(stamp), OpenMode::Read)?;
    let (mut revisions, mut live) = (LiveRevisions::new(found.section()), Vec::new());
    let mut visit = |read: Summary<'_>| {
        let written = summary(read.version.main);
        assert_eq!((read.key, read.version), (written.key, written.version));
        live.push(read.version.main);
        Ok(())
    };
    while revisions
        .step(&mut visit)
        .expect("a commit that was found is readable")
        .is_some()
    {}
    Some(live)
}

fn resume(location: &Location, stamp: u64) -> IndexFile {
    let found = location.search(Some(stamp), OpenMode::Write);
    IndexFile::resume(location.clone(), found.expect("the commit")).expect("a file")
}

fn bytes(location: &Location) -> Vec<u8> {
    read_all(&*location.fs, &location.path).expect("a file")
}

#[test]
fn the_bytes_are_those_of_the_documented_format() {
    let (location, mut out) = create();
    commit(&mut out, &mut Checksums::default(), &[5], &[4]);
    let (mut expected, mut crc) = (b"ferrite index 1\n".to_vec(), 0);
    for frame in [
        &b"\x01\x05\x01\x00\x02\x03\xac\x02\x01\x02\x03\x04\x07\x03key"[..],
        b"\x02\x04\x01",
        b"\x03\x02\x01\x00\x00\x00",
    ] {
        crc = crc32c::crc32c_append(crc, frame);
        expected.extend(
            [frame.len() as u32 - 1, crc]
                .map(u32::to_le_bytes)
                .as_flattened(),
        );
        expected.extend(frame);
    }
    assert_eq!(bytes(&location), expected);
}

#[test]
fn each_stamp_finds_its_own_revisions_and_a_start_cuts_off_later_ones() {
    let ((location, mut out), mut pages) = (create(), Checksums::default());
    // They fill several frames, and two groups of deletions.
    let many: Vec<i64> = (50_000..80_000).collect();
    let first = commit(&mut out, &mut pages, &many, &[]);
    let second = commit(&mut out, &mut pages, &[90_000], &many[1..]);
    assert_eq!(live(&location, second), Some(vec![50_000, 90_000]));
    resume(&location, first);
    assert_eq!(live(&location, first), Some(many));
    assert_eq!(live(&location, second), None);
}

#[test]
fn a_flipped_bit_or_a_lost_end_hides_the_commits_from_there_on() {
    let ((location, mut out), mut pages) = (create(), Checksums::default());
    let first = commit(&mut out, &mut pages, &[2, 3], &[]);
    let first_end = bytes(&location).len();
    let second = commit(&mut out, &mut pages, &[4], &[2]);
    let sound = bytes(&location);
    for at in 0..sound.len() {
        let flipped =
            (0..8).map(|bit| [&sound[..at], &[sound[at] ^ (1 << bit)], &sound[at + 1..]].concat());
        for damaged in flipped.chain([sound[..at].to_vec()]) {
            let file = location.fs.open(&location.path, OpenMode::Create);
            file.and_then(|file| file.write_at(0, &damaged))
                .expect("a write");
            assert_eq!(
                live(&location, first),
                (at >= first_end).then(|| vec![2, 3]),
                "byte {at}"
            );
            assert_eq!(live(&location, second), None, "byte {at}");
        }
    }
}

#[test]
fn invalid_records_in_a_sound_frame_hide_the_commit() {
    for (what, kind, records) in [
        (
            "a key of 4 GiB",
            REVISIONS,
            &b"\x01\x01\x00\x01\x01\x01crc.\x00\xff\xff\xff\xff\x0f"[..],
        ),
        ("half a deletion", DELETIONS, b"\x01"),
        (
            "a free page with the number 2^32 - 1",
            PAGES,
            b"\xff\xff\xff\xff\x0f\0\0\0\0",
        ),
        ("an unknown kind", 9, b"\x01"),
    ] {
        let (location, mut out) = create();
        out.frame(kind).expect("a frame").extend(records);
        let stamp = commit(&mut out, &mut Checksums::default(), &[], &[]);
        assert_eq!(live(&location, stamp), None, "{what}");
    }
    for added in [[3, 2], [2, 2], [-1, 2], [2, i64::MAX]] {
        let (location, mut out) = create();
        let stamp = commit(&mut out, &mut Checksums::default(), &added, &[]);
        assert_eq!(live(&location, stamp), None, "{added:?}");
    }
}

#[test]
fn rewrites_keep_the_file_small_and_every_commit_readable() {
    let ((location, mut out), mut pages) = (create(), Checksums::default());
    let mut index = resume(&location, commit(&mut out, &mut pages, &[1], &[]));
    let mut expected = BTreeSet::from([1]);
    for main in 100..600 {
        expected.insert(main);
        let deleted = expected.take(&(main - 30));
        commit(&mut index.out, &mut pages, &[main], deleted.as_slice());
        index.committed(&pages, false).expect("a commit");
        if main % 7 == 0 {
            pages = Checksums::default();
            pages.set(main.cast_unsigned(), 1);
            index.replace_pages(&pages).expect("a defragmentation");
        }
        assert_eq!(
            live(&location, pages.stamp()),
            Some(expected.iter().copied().collect())
        );
        let section = index.section(pages.stamp()).expect("the last commit");
        assert_eq!(section.remaining(), bytes(&location).len() as u64);
        assert!(section.remaining() < 8_000, "{} bytes", section.remaining());
    }
}

/// A start and a received snapshot both discard an unfinished rewrite.
#[test]
fn the_file_stays_small_although_it_is_opened_again_and_again() {
    let ((mut location, mut out), mut pages) = (create(), Checksums::default());
    location.slack_bytes = 20_000;
    let mut index = resume(&location, commit(&mut out, &mut pages, &[1], &[]));
    for main in 2..1_500 {
        commit(&mut index.out, &mut pages, &[main], &[main - 1]);
        index.committed(&pages, false).expect("a commit");
        if main % 20 == 0 {
            index = resume(&location, pages.stamp());
        }
        let length = bytes(&location).len();
        assert!(length < 30_000, "{length} bytes");
    }
}
