//! The files `witness` and `witness.commit`, which are the whole log of a witness. See `docs/reference/formats/witness.md`.

use std::io::{self, ErrorKind};
use std::path::PathBuf;

use ferrite_proto::{LogIndex, Term};
use ferrite_wal::fs::{OpenMode, read_all};
use ferrite_witness::{Record, Write};

use super::disk::Disk;
use super::record_file;
use crate::config::Config;

/// A block of a device, so that a torn write damages only one of the two slots.
const SLOT_BYTES: usize = 4096;

/// The path of the file with the record.
pub fn path(config: &Config) -> PathBuf {
    config.member_dir().join("witness")
}

fn commit_path(config: &Config) -> PathBuf {
    path(config).with_extension("commit")
}

/// The content of `witness.commit`.
struct Slots {
    /// The CRC-32C of the file with the record. A slot's checksum continues it, so the slot is valid only beside that record.
    seed: u32,
    /// The index and the term in each valid slot.
    commits: [Option<(LogIndex, Term)>; 2],
}

impl Slots {
    fn read(disk: &Disk, config: &Config) -> io::Result<Slots> {
        let seed = crc32c::crc32c(&read_all(&**disk.fs(), &path(config))?);
        let bytes = match read_all(&**disk.fs(), &commit_path(config)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            bytes => bytes?,
        };
        let decode = |at| {
            let (term, rest) = bytes.get(at..)?.split_first_chunk()?;
            let term = Term(u64::from_le_bytes(*term));
            let index = LogIndex(u64::from_le_bytes(*rest.first_chunk()?));
            (bytes[at..].starts_with(&encode(seed, term, index))).then_some((index, term))
        };
        let commits = [0, SLOT_BYTES].map(decode);
        Ok(Slots { seed, commits })
    }
}

fn encode(seed: u32, term: Term, index: LogIndex) -> Vec<u8> {
    let mut slot = [term.0, index.0].map(u64::to_le_bytes).concat();
    let checksum = crc32c::crc32c_append(seed, &slot);
    slot.extend(checksum.to_le_bytes());
    slot
}

pub(crate) fn read(disk: &Disk, config: &Config) -> io::Result<Record> {
    let mut record: Record = record_file::read(disk, &path(config))?.ok_or(ErrorKind::NotFound)?;
    let [first, second] = Slots::read(disk, config)?.commits;
    if let Some((index, term)) = first.max(second) {
        record.commit(term, index);
    }
    Ok(record)
}

/// Replaces the record, and then empties the slots.
pub(crate) fn reset(disk: &Disk, config: &Config, record: &Record) -> io::Result<()> {
    record_file::write(disk, &path(config), record, config.no_fsync)?;
    let file = disk.fs().open(&commit_path(config), OpenMode::Create)?;
    file.write_at(0, &[0; 2 * SLOT_BYTES])?;
    if config.no_fsync {
        return Ok(());
    }
    file.sync()?;
    disk.fs().sync_dir(&config.member_dir())
}

/// Replaces the record, or overwrites the older slot. This blocks.
///
/// # Errors
/// The I/O error.
pub fn write(disk: &Disk, config: &Config, write: &Write) -> io::Result<()> {
    match *write {
        Write::Record(ref record) => {
            record_file::write(disk, &path(config), record, config.no_fsync)
        }
        Write::Commit(term, index) => {
            let Slots { seed, commits } = Slots::read(disk, config)?;
            let older = usize::from(commits[1] < commits[0]);
            let file = disk.fs().open(&commit_path(config), OpenMode::Write)?;
            file.write_at((older * SLOT_BYTES) as u64, &encode(seed, term, index))?;
            if config.no_fsync { Ok(()) } else { file.sync() }
        }
    }
}
