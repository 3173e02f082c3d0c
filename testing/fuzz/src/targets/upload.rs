//! A database that another member uploads: the message before it, the file, and the check before it replaces this
//! member's database.

use std::path::Path;

use ferrite_datadir::disk::Disk;
use ferrite_datadir::engine::DatabaseView;
use ferrite_datadir::incoming::Incoming;
use ferrite_datadir::metadata::DatabaseMetadata;
use ferrite_fixtures as fixtures;
use ferrite_peer::SnapshotCheck as _;
use ferrite_peer::codec::MessageDecoder;
use ferrite_proto::raftpb::{Message, MessageType};
use ferrite_proto::{LogIndex, MemberId, Term};
use ferrite_wal::fs::{Fs, OpenMode, read_all};

use crate::input::{Input, put_piece};
use crate::single_member::{self, SingleMember};
use crate::{Target, feature};

/// See the module documentation.
pub const TARGET: Target = Target {
    name: "upload",
    about: "a raft snapshot: its message and its database, the database a sound one with patches, or any bytes",
    run,
    seeds,
    len_max: 2048,
};

const PAGE: usize = 4096;

/// Returns a database that Ferrite has written, with its applied index and the member's ID.
fn database() -> &'static (Vec<u8>, u64, u64) {
    static MADE: std::sync::OnceLock<(Vec<u8>, u64, u64)> = std::sync::OnceLock::new();
    MADE.get_or_init(|| {
        let fs = single_member::disk(1).unwrap_or_else(|error| panic!("a disk in memory: {error}"));
        let mut single_member =
            SingleMember::start(&fs, 1).unwrap_or_else(|stopped| panic!("it starts: {stopped:?}"));
        for id in 1..30 {
            let put = fixtures::put(format!("k{}", id % 7).into_bytes(), vec![b'v'; 300]);
            let request = ferrite_proto::etcdserverpb::InternalRaftRequest {
                id,
                put: Some(put),
                ..Default::default()
            };
            let data = prost::Message::encode_to_vec(&request);
            if let Err(stopped) = single_member.propose(id, data) {
                panic!("it takes puts: {stopped:?}");
            }
        }
        if let Err(stopped) = single_member.flush() {
            panic!("it writes its database: {stopped:?}");
        }
        let member = single_member
            .applier()
            .cluster()
            .members
            .keys()
            .next()
            .copied();
        let index = single_member.applier().progress().index;
        let bytes = read_all(&fs, &single_member::config().database())
            .unwrap_or_else(|error| panic!("its database is there: {error}"));
        (bytes, index.0, member.unwrap_or(MemberId::NONE).0)
    })
}

fn run(bytes: &[u8]) {
    let mut input = Input::new(bytes);
    let style = input.byte();
    let (sound, index, member) = database();
    let head = input.piece();
    let mut decoder = MessageDecoder::new(1 << 20);
    if style & 1 == 0 {
        let mut out = bytes::BytesMut::new();
        ferrite_peer::codec::encode_message(&message(*index), &mut out);
        decoder.feed(&out);
    } else {
        decoder.feed(head);
    }
    let message = match decoder.next_message() {
        Ok(Some(message)) => message,
        Ok(None) => return feature("half a message"),
        Err(error) => return feature(&error.to_string()),
    };
    let file = if style & 2 == 0 {
        let mut file = sound.clone();
        while !input.is_done() {
            let at = input.below(file.len() / PAGE) * PAGE + input.below(PAGE);
            let patch = input.piece();
            let to = (at + patch.len()).min(file.len());
            file[at..to].copy_from_slice(&patch[..to - at]);
        }
        file.truncate(sound.len() - usize::from(style >> 4) * 1024);
        file
    } else {
        input.rest().to_vec()
    };
    let folder = match tempfile::tempdir() {
        Ok(folder) => folder,
        Err(error) => panic!("a folder for the file: {error}"),
    };
    let path = folder.path().join("received");
    if let Err(error) = std::fs::write(&path, &file) {
        panic!("the file is written: {error}");
    }
    let config = ferrite_node::Config {
        data_dir: folder.path().to_owned(),
        ..single_member::config()
    };
    match Box::new(Incoming::new(
        &Disk::real(),
        &config.directory(),
        MemberId(*member),
        &message,
    ))
    .finish(&path)
    {
        Err(reason) => feature(&reason),
        Ok(()) => {
            feature("accepted");
            adopt(&path, &file);
        }
    }
}

/// Installs a file that passed the check. The member must start with it or report an error.
fn adopt(path: &Path, file: &[u8]) {
    if let Ok(db) = Disk::real().open_read_only(path)
        && let Ok(view) = DatabaseView::open(&db)
        && let Ok(facts) = DatabaseMetadata::read(&view)
    {
        crate::count("members", facts.cluster(1).members.len());
    }
    let fs = single_member::disk(2).unwrap_or_else(|error| panic!("a disk in memory: {error}"));
    match SingleMember::start(&fs, 1) {
        Ok(single_member) => drop(single_member),
        Err(stopped) => panic!("it starts: {stopped:?}"),
    }
    let written = fs
        .open(&single_member::config().database(), OpenMode::Create)
        .and_then(|database| {
            database.write_at(0, file)?;
            database.sync()
        });
    if let Err(error) = written {
        panic!("the file takes the place: {error}");
    }
    match SingleMember::start(&fs, 2) {
        Ok(_) => feature("started from it"),
        Err(stopped) => feature(&format!("{stopped:?}")),
    }
}

fn message(index: u64) -> Message {
    Message {
        snapshot: Some(fixtures::snapshot(LogIndex(index), Term(2), None, "")),
        ..fixtures::message(MessageType::MsgSnap, MemberId(2), MemberId(1), Term(2))
    }
}

fn seeds() -> Vec<Vec<u8>> {
    let (sound, index, _) = database();
    let mut said = bytes::BytesMut::new();
    ferrite_peer::codec::encode_message(&message(*index), &mut said);
    let mut whole = vec![1];
    put_piece(&mut whole, &said);
    let mut seeds = vec![vec![0, 0], whole, vec![0x40, 0]];
    for page in 0..(sound.len() / PAGE).min(24) {
        let mut seed = vec![0, 0];
        seed.extend((page as u16).to_le_bytes());
        seed.extend([0, 0]);
        put_piece(&mut seed, &sound[page * PAGE..][..48]);
        seeds.push(seed);
    }
    seeds
}
