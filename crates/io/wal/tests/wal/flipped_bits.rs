//! Each bit of a log is flipped in turn. The log must open with the same content, or not at all.

use std::path::Path;
use std::sync::Arc;

use ferrite_fixtures as fixtures;
use ferrite_proto::{LogIndex, MemberId, Term};
use ferrite_proto::{etcdserverpb, walpb};
use ferrite_wal::memfs::MemFs;
use ferrite_wal::{FileUpkeep, Options, Wal, names};

#[test]
fn no_flipped_bit_shortens_or_changes_a_log_unnoticed() {
    let (fs, dir) = (MemFs::new(1), Path::new("/wal"));
    let options = Options {
        fs: Arc::new(fs.clone()),
        segment_bytes: 4096,
        upkeep: FileUpkeep::Inline,
        ..Options::default()
    };
    let metadata = etcdserverpb::Metadata {
        node_id: MemberId(0x8e9e_05c5_2164_694d),
        cluster_id: 7,
    };
    let mut wal = Wal::create(dir, &metadata, options).expect("a log");
    for index in 1..=6 {
        let data = vec![b'x'; index as usize * 3];
        let entry = fixtures::entry(LogIndex(index), Term(2), data);
        let state = fixtures::hard_state(Term(2), metadata.node_id, LogIndex(index - 1));
        wal.save(Some(&state), &[entry], true).expect("an append");
    }
    drop(wal);
    let read = || Wal::read_on(&fs, dir, &walpb::Snapshot::default());
    let (path, sound) = (
        dir.join(names::wal_name(0, LogIndex::ZERO)),
        read().expect("a sound log"),
    );
    let content = fs.content(&path).expect("a segment");
    let end = content
        .iter()
        .rposition(|byte| *byte != 0)
        .expect("records") as u64;
    for (offset, bit) in (0..=end).flat_map(|offset| (0..8).map(move |bit| (offset, bit))) {
        fs.flip_bit(&path, offset, bit);
        let found = ferrite_wal::verify(&fs, dir, LogIndex(6), &mut || {}).expect("a readable log");
        match read() {
            Ok(log) => assert_eq!(log, sound, "bit {bit} of byte {offset}"),
            Err(error) => assert!(!found.is_empty(), "bit {bit} of byte {offset}: {error}"),
        }
        fs.flip_bit(&path, offset, bit);
    }
}
