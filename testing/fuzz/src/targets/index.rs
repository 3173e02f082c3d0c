//! The index file, as a start reads it from the disk, and as it arrives with a manifest before another member's database.
//!
//! The input has the records of the frames. Their lengths and checksums are computed, so that mutations reach the records.

use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};

use ferrite_datadir::disk::Disk;
use ferrite_datadir::incoming::Incoming;
use ferrite_datadir::snapshot::{prepare, source};
use ferrite_fixtures as fixtures;
use ferrite_membership::ClusterId;
use ferrite_peer::SnapshotCheck as _;
use ferrite_proto::MemberId;
use ferrite_proto::etcdserverpb::{CompactionRequest, InternalRaftRequest};
use ferrite_proto::raftpb::Message;
use ferrite_wal::fs::{Fs as _, OpenMode};
use ferrite_wal::memfs::MemFs;

use crate::input::{Input, put_piece};
use crate::single_member::{self, SingleMember};
use crate::{Target, count, feature};

/// See the module documentation.
pub const TARGET: Target = Target {
    name: "index",
    about: "frames of an index file with valid checksums, beside a sound database: on disk, or in a transfer with any manifest",
    run,
    seeds,
    len_max: 4096,
};

/// The beginning of an index file, and of a manifest.
const HEADER: &[u8] = b"ferrite index 1\n";
/// Every value in the database begins with this.
const VALUE: &[u8] = b"a value of the fixture";

/// Bit of the first byte: the file arrives in a transfer.
const BY_WIRE: u8 = 1;
/// Bit of the first byte: the values in the transferred database are damaged.
const DAMAGED: u8 = 2;
/// Bit of the first byte: the rest of the input follows the header as it is.
const RAW: u8 = 4;

/// A stopped member, and what it sends to another one.
struct Fixture {
    files: Vec<(PathBuf, Vec<u8>)>,
    member_id: u64,
    message: Message,
    index: Vec<u8>,
    database: Vec<u8>,
}

static FIXTURE: LazyLock<Fixture> = LazyLock::new(|| {
    let (fs, config) = (must(single_member::disk(1)), single_member::config());
    let mut member = must(SingleMember::start(&fs, 1));
    must(exercise(&mut member));
    let member_id = member
        .applier()
        .cluster()
        .members
        .keys()
        .next()
        .copied()
        .unwrap_or(MemberId::NONE);
    drop(member);
    let engine = must(disk(&fs).open_database(
        &config.database(),
        config.files().index(),
        config.database_options(),
    ));
    let (message, view) = must(prepare(&engine, ClusterId(1), &Message::default()));
    let (mut sent, mut index) = (source(message, &view, true), Vec::new());
    must(sent.read.read_to_end(&mut index));
    let database = index.split_off(index.len() - view.tx().size() as usize);
    Fixture {
        files: [config.wal_dir(), config.snap_dir(), config.member_dir()]
            .iter()
            .flat_map(|dir| must(fs.list(dir)).into_iter().map(|name| dir.join(name)))
            .filter_map(|path| fs.content(&path).map(|content| (path, content)))
            .collect(),
        member_id: member_id.0,
        message: sent.message,
        index,
        database,
    }
});

fn must<T, E: std::fmt::Debug>(result: Result<T, E>) -> T {
    result.unwrap_or_else(|error| panic!("a step that no input may break: {error:?}"))
}

fn disk(fs: &MemFs) -> Disk {
    Disk::with_fs(Arc::new(fs.clone()), 4 << 10)
}

fn write(fs: &MemFs, path: &Path, bytes: &[u8]) {
    must(must(fs.open(path, OpenMode::Create)).write_at(0, bytes));
}

/// Puts, deletes and compacts, in several commits.
fn exercise(member: &mut SingleMember) -> Result<(), single_member::Stopped> {
    for id in 1..=12 {
        let key = format!("k{}", id % 4);
        let mut request = InternalRaftRequest {
            id,
            ..Default::default()
        };
        match id {
            5 | 11 => request.delete_range = Some(fixtures::delete(key, "")),
            8 => {
                let revision = member.applier().store().current_revision();
                request.compaction = Some(CompactionRequest {
                    revision,
                    physical: false,
                });
            }
            // The values are so long that the key bucket has pages of its own.
            _ => request.put = Some(fixtures::put(key, VALUE.repeat(20))),
        }
        member.propose(id, prost::Message::encode_to_vec(&request))?;
        if id % 6 == 0 {
            member.flush()?;
        }
    }
    Ok(())
}

fn run(bytes: &[u8]) {
    let mut input = Input::new(bytes);
    let (style, chunk_bytes, mask) = (input.byte(), 1 + input.below(9_000), input.piece());
    let (mut index, mut crc) = (HEADER.to_vec(), 0);
    if style & RAW != 0 {
        index.extend(input.rest());
    }
    while !input.is_done() {
        let frame = [&[input.byte()], input.piece()].concat();
        crc = crc32c::crc32c_append(crc, &frame);
        index.extend(
            [frame.len() as u32 - 1, crc]
                .map(u32::to_le_bytes)
                .as_flattened(),
        );
        index.extend(frame);
    }
    let fs = must(single_member::disk(1));
    must(fs.create_dir_all(&single_member::config().wal_dir()));
    for (path, content) in &FIXTURE.files {
        write(&fs, path, content);
    }
    if style & BY_WIRE == 0 {
        write(&fs, &single_member::config().files().index(), &index);
        return start(&fs);
    }
    let mut database = FIXTURE.database.clone();
    if style & DAMAGED != 0 {
        let values = FIXTURE.database.windows(VALUE.len()).enumerate();
        values
            .filter(|(_, window)| *window == VALUE)
            .for_each(|(at, _)| database[at] ^= 1);
    }
    let message = message(index.len(), mask);
    match receive(&fs, &message, &[index, database].concat(), chunk_bytes) {
        Ok(()) => {
            assert!(style & DAMAGED == 0, "a damaged database is accepted");
            feature("accepted");
            start(&fs);
        }
        Err(reason) => {
            // The index file is only a cache.
            assert!(
                style & DAMAGED != 0 || !mask.is_empty(),
                "a sound database is refused: {reason}"
            );
            feature(&reason);
        }
    }
}

/// Returns the message with the right manifest, in whose numbers the bits of `mask` are flipped.
fn message(index_bytes: usize, mask: &[u8]) -> Message {
    let mut manifest = FIXTURE.message.context.to_vec();
    manifest.resize(manifest.len().max(HEADER.len() + mask.len()), 0);
    let numbers = &mut manifest[HEADER.len()..];
    numbers[..8].copy_from_slice(&(index_bytes as u64).to_le_bytes());
    numbers
        .iter_mut()
        .zip(mask)
        .for_each(|(byte, bits)| *byte ^= bits);
    Message {
        context: manifest.into(),
        ..FIXTURE.message.clone()
    }
}

/// Passes a transfer through its check as the transport does, and installs it.
fn receive(fs: &MemFs, message: &Message, body: &[u8], chunk_bytes: usize) -> Result<(), String> {
    let (disk, config) = (disk(fs), single_member::config());
    let mut check = Box::new(Incoming::new(
        &disk,
        &config.directory(),
        MemberId(FIXTURE.member_id),
        message,
    ));
    let mut database = Vec::new();
    for chunk in body.chunks(chunk_bytes) {
        database.extend_from_slice(&chunk[check.inspect(chunk)?..]);
    }
    let path = config.snap_dir().join("received");
    write(fs, &path, &database);
    check.finish(&path)?;
    must(disk.install_database(&path, &config.files()));
    Ok(())
}

/// The member must start. Valid records may describe other keys than the database has, so its requests may fail.
fn start(fs: &MemFs) {
    let mut member = must(SingleMember::start(fs, 2));
    let store = member.applier().store();
    let all = fixtures::range(vec![0], vec![0]);
    match ferrite_mvcc::kv::range(store, &all) {
        Ok(found) => count("keys", found.kvs.len()),
        Err(error) => feature(&error.to_string()),
    }
    count("revision", store.current_revision() as usize);
    feature(&format!("hash {:?}", store.hash_kv(0).map(drop)));
    feature(&format!("requests {:?}", exercise(&mut member)));
}

fn seeds() -> Vec<Vec<u8>> {
    let raw = &FIXTURE.index[HEADER.len()..];
    let (mut frames, mut rest) = (Vec::new(), raw);
    while let Some((&[l0, l1, l2, l3, .., kind], after)) = rest.split_first_chunk::<9>() {
        let records;
        (records, rest) = after.split_at(u32::from_le_bytes([l0, l1, l2, l3]) as usize);
        frames.push(kind);
        put_piece(&mut frames, records);
    }
    let seed = |style: u8, mask: &[u8], file: &[u8]| {
        let mut seed = vec![style, 99, 1];
        put_piece(&mut seed, mask);
        [&seed, file].concat()
    };
    let mut seeds = vec![seed(RAW, &[], raw)];
    let highest_page = [b"\x03\x09\xff\xff\xff\xff\x0f\0\0\0\0", &frames[..]].concat();
    for style in [0, BY_WIRE, BY_WIRE | DAMAGED] {
        seeds.extend([&frames, &highest_page].map(|file| seed(style, &[], file)));
    }
    // Each number of the manifest is wrong by 2^31, and by 2^63.
    for at in (3..32).step_by(4) {
        let mut mask = [0; 32];
        mask[at] = 0x80;
        seeds.push(seed(BY_WIRE | DAMAGED, &mask, &frames));
    }
    seeds
}
