//! Shared by the tests of the log.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use ferrite_proto::{LogIndex, MemberId, Term};
use ferrite_proto::{etcdserverpb, raftpb, walpb};
use ferrite_wal::memfs::MemFs;
use ferrite_wal::{FileUpkeep, Options};

pub fn entry(index: LogIndex, term: Term, data: &[u8]) -> raftpb::Entry {
    raftpb::Entry {
        entry_type: 0,
        term,
        index,
        data: data.to_vec().into(),
    }
}

pub fn state(term: Term, vote: MemberId, commit: LogIndex) -> raftpb::HardState {
    raftpb::HardState { term, vote, commit }
}

pub fn metadata() -> etcdserverpb::Metadata {
    etcdserverpb::Metadata {
        node_id: MemberId(11),
        cluster_id: 22,
    }
}

/// The empty snapshot, with whose record every log begins.
pub fn start() -> walpb::Snapshot {
    walpb::Snapshot::default()
}

pub fn snapshot(index: LogIndex, term: Term) -> walpb::Snapshot {
    let conf_state = Some(raftpb::ConfState {
        voters: vec![MemberId(11)],
        ..raftpb::ConfState::default()
    });
    walpb::Snapshot {
        index,
        term,
        conf_state,
    }
}

pub const DIR: &str = "/data/wal";

/// Returns an in-memory disk with the durable directory `/data`.
pub fn disk(seed: u64) -> MemFs {
    let fs = MemFs::new(seed);
    fs.put(Path::new("/data/.keep"), b"");
    fs
}

pub fn options(fs: &MemFs, segment_bytes: u64) -> Options {
    Options {
        fs: Arc::new(fs.clone()),
        segment_bytes,
        no_fsync: false,
        upkeep: FileUpkeep::Inline,
        zeroing_pause: Default::default(),
        metrics: Default::default(),
    }
}

/// Returns the start, the total length and the record's data range of every frame.
pub fn frames(bytes: &[u8]) -> Vec<(usize, usize, std::ops::Range<usize>)> {
    let mut found = Vec::new();
    let mut at = 0;
    while let Some(field) = bytes.get(at..at + 8) {
        let field = u64::from_le_bytes(field.try_into().expect("8 bytes"));
        if field == 0 {
            break;
        }
        let (len, padding) = ferrite_wal::record::decode_frame_size(field);
        let body = at + 8..at + 8 + len as usize;
        let record = ferrite_wal::record::decode(&bytes[body.clone()]).expect("a whole record");
        let whole = 8 + (len + padding) as usize;
        found.push((at, whole, body.end - record.data.len()..body.end));
        at += whole;
    }
    found
}

pub fn fixture(name: &str) -> Vec<u8> {
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR"))
        .join("tests/fixtures")
        .join(name);
    std::fs::read(path).expect("a committed fixture")
}
