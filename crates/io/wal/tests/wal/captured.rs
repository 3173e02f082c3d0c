//! Reads logs and `.snap` files that etcd 3.4.23 and 3.5.1 wrote. The zeros at their end are omitted.

use ferrite_fixtures as fixtures;
use ferrite_proto::raftpb;
use ferrite_proto::{LogIndex, MemberId, Term};
use ferrite_wal::fs::RealFs;
use ferrite_wal::{Error, Wal, record, snap};
use prost::Message;

use crate::common::{fixture, frames, start};

fn in_a_directory(name: &str) -> tempfile::TempDir {
    let dir = tempfile::tempdir().expect("a temporary directory");
    std::fs::write(
        dir.path()
            .join(ferrite_wal::names::wal_name(0, LogIndex::ZERO)),
        fixture(name),
    )
    .expect("written");
    dir
}

#[test]
fn logs_of_both_versions_are_read() {
    for (name, entries, commit, learner) in [
        (
            "etcd-3.5.1-one-member.wal",
            17,
            17,
            1_258_847_281_873_409_004,
        ),
        (
            "etcd-3.4.23-one-member.wal",
            17,
            17,
            13_952_433_170_872_322_476,
        ),
    ] {
        let dir = in_a_directory(name);
        let read = Wal::read(dir.path(), &start()).expect(name);
        assert_eq!(
            read.metadata.node_id,
            MemberId(0x9e73_7feb_b6b9_9eee),
            "{name}"
        );
        assert_eq!(read.metadata.cluster_id, 0xc873_0d66_636f_f140, "{name}");
        assert_eq!(
            read.hard_state,
            fixtures::hard_state(Term(2), MemberId(0x9e73_7feb_b6b9_9eee), LogIndex(commit)),
            "{name}"
        );
        assert_eq!(read.entries.len(), entries, "{name}");
        assert!(
            (1..)
                .zip(&read.entries)
                .all(|(index, entry)| entry.index == LogIndex(index)),
            "{name}"
        );
        let last = read.entries.last().expect("entries");
        let change = raftpb::ConfChange::decode(&*last.data).expect("a conf change");
        assert_eq!(
            (last.entry_type, change.change_type, change.node_id),
            (1, 3, MemberId(learner)),
            "{name}"
        );

        let snapshots = Wal::valid_snapshots_on(&RealFs, dir.path()).expect(name);
        let found: Vec<(LogIndex, Term)> = snapshots.iter().map(|s| (s.index, s.term)).collect();
        assert_eq!(
            found,
            [(LogIndex::ZERO, Term::ZERO), (LogIndex(11), Term(2))],
            "{name}"
        );
        let later = Wal::read(dir.path(), &snapshots[1]).expect(name);
        assert_eq!(later.entries, read.entries[11..], "{name}");
    }
}

#[test]
fn the_bootstrap_log_of_three_members_is_read() {
    let dir = in_a_directory("etcd-3.4.23-three-members.wal");
    let read = Wal::read(dir.path(), &start()).expect("reads");
    assert_eq!(read.metadata.node_id, MemberId(0xf9bb_7dc3_2e44_29fd));
    assert_eq!(read.hard_state.commit, LogIndex(3));
    assert_eq!(
        read.entries
            .iter()
            .map(|e| (e.entry_type, e.term))
            .collect::<Vec<_>>(),
        [(1, Term(1)); 3]
    );
}

#[test]
fn records_written_again_have_the_same_bytes() {
    for name in [
        "etcd-3.5.1-one-member.wal",
        "etcd-3.4.23-one-member.wal",
        "etcd-3.4.23-three-members.wal",
    ] {
        let etcd = fixture(name);
        let (mut ferrite, mut crc) = (Vec::new(), 0);
        for (at, _, data) in frames(&etcd) {
            let field = u64::from_le_bytes(etcd[at..at + 8].try_into().expect("8 bytes"));
            let body = &etcd[at + 8..at + 8 + record::decode_frame_size(field).0 as usize];
            let kind = record::decode(body).expect("decodes").kind;
            crc = record::append(&mut ferrite, kind, &etcd[data], crc);
        }
        assert_eq!(ferrite, etcd, "{name}");
    }
}

#[test]
fn a_new_log_starts_with_etcds_bytes() {
    let parent = tempfile::tempdir().expect("a temporary directory");
    let dir = parent.path().join("wal");
    let etcd = fixture("etcd-3.5.1-one-member.wal");
    let metadata = ferrite_proto::etcdserverpb::Metadata {
        node_id: MemberId(0x9e73_7feb_b6b9_9eee),
        cluster_id: 0xc873_0d66_636f_f140,
    };
    let mut wal = Wal::create(&dir, &metadata, ferrite_wal::Options::default()).expect("creates");
    // The first entry of these logs is a conf change without fields that etcd 3.5 and 3.7 encode differently.
    let first =
        Wal::read(in_a_directory("etcd-3.5.1-one-member.wal").path(), &start()).expect("reads");
    let state = fixtures::hard_state(Term(1), MemberId::NONE, LogIndex(1));
    wal.save(Some(&state), &first.entries[..1], true)
        .expect("saves");
    wal.close().expect("closes");
    let ferrite = std::fs::read(dir.join("0000000000000000-0000000000000000.wal")).expect("reads");
    assert_eq!(ferrite[..224], etcd[..224]);
    assert!(ferrite[224..].iter().all(|b| *b == 0), "only zeros follow");
}

#[test]
fn snap_files_of_both_versions_are_read_and_written() {
    for name in ["etcd-3.5.1.snap", "etcd-3.4.23.snap"] {
        let bytes = fixture(name);
        let snapshot = snap::decode(name.as_ref(), &bytes).expect(name);
        let metadata = snapshot.metadata.clone().expect("metadata");
        assert_eq!(
            (metadata.index, metadata.term),
            (LogIndex(11), Term(2)),
            "{name}"
        );
        assert_eq!(
            metadata.conf_state.expect("conf state").voters,
            [MemberId(0x9e73_7feb_b6b9_9eee)],
            "{name}"
        );
        assert!(snapshot.data.starts_with(b"{\"Root\""), "{name}");

        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = snap::save(dir.path(), &snapshot)
            .expect("saves")
            .expect("not empty");
        assert_eq!(
            path.file_name().and_then(|n| n.to_str()),
            Some("0000000000000002-000000000000000b.snap")
        );
        assert_eq!(
            snap::on_disk(dir.path()).load(&path).expect("loads"),
            snapshot
        );

        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert!(
                matches!(
                    snap::decode(name.as_ref(), &damaged),
                    Err(Error::BrokenSnap { .. })
                ),
                "{name}, byte {at}"
            );
        }
    }
}
