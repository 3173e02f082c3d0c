//! Reading a segment or `.snap` file with random content never causes a panic.

use std::path::Path;

use ferrite_proto::LogIndex;
use ferrite_wal::names::wal_name;
use ferrite_wal::{Wal, snap};
use proptest::prelude::*;

use crate::common::{self, DIR, disk, fixture, start};

fn read(bytes: &[u8]) {
    let fs = disk(1);
    fs.put(&Path::new(DIR).join(wal_name(0, LogIndex::ZERO)), bytes);
    // The results do not matter.
    let _ = Wal::read_on(&fs, Path::new(DIR), &start());
    let _ = Wal::valid_snapshots_on(&fs, Path::new(DIR));
    if Wal::repair_on(&fs, Path::new(DIR)).is_ok() {
        let _ = Wal::open(Path::new(DIR), &start(), common::options(&fs, 1 << 16));
    }
    let _ = snap::decode("x.snap".as_ref(), bytes);
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn reading_random_bytes_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..200), len in 0u8..64) {
        read(&bytes);
        // The same after a valid length field.
        let mut framed = vec![len, 0, 0, 0, 0, 0, 0, 0];
        framed.extend_from_slice(&bytes);
        read(&framed);
    }

    #[test]
    fn reading_damaged_etcd_files_never_panics(damage in proptest::collection::vec((0usize..1944, any::<u8>()), 1..6), len in 0usize..=1944) {
        let mut bytes = fixture("etcd-3.5.1-one-member.wal");
        for (at, byte) in damage {
            bytes[at] = byte;
        }
        bytes.truncate(len);
        read(&bytes);
    }
}
