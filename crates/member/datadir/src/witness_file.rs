//! The files `witness` and `witness.commit`, which are the whole log of a witness. See `docs/reference/formats/witness.md`.

use std::io::{self, ErrorKind};
use std::path::PathBuf;

use ferrite_proto::{LogIndex, Term};
use ferrite_wal::fs::{OpenMode, read_all};
use ferrite_witness::{Record, Write};

use super::disk::Disk;
use super::record_file;
use crate::DataDir;

/// A block of a device, so that a torn write damages only one of the two slots.
const SLOT_BYTES: usize = 4096;

/// The path of the file with the record.
pub fn path(data_dir: &DataDir) -> PathBuf {
    data_dir.member_dir().join("witness")
}

fn commit_path(data_dir: &DataDir) -> PathBuf {
    path(data_dir).with_extension("commit")
}

/// The content of `witness.commit`.
struct Slots {
    /// The CRC-32C of the file with the record. A slot's checksum continues it, so the slot is valid only beside that record.
    seed: u32,
    /// The index and the term in each valid slot.
    commits: [Option<(LogIndex, Term)>; 2],
}

impl Slots {
    fn read(disk: &Disk, data_dir: &DataDir) -> io::Result<Slots> {
        let seed = crc32c::crc32c(&read_all(&**disk.fs(), &path(data_dir))?);
        let bytes = match read_all(&**disk.fs(), &commit_path(data_dir)) {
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

/// Reads the record of a witness.
///
/// # Errors
/// The file is missing, damaged or unreadable.
pub fn read(disk: &Disk, data_dir: &DataDir) -> io::Result<Record> {
    let mut record: Record =
        record_file::read(disk, &path(data_dir))?.ok_or(ErrorKind::NotFound)?;
    let [first, second] = Slots::read(disk, data_dir)?.commits;
    if let Some((index, term)) = first.max(second) {
        record.commit(term, index);
    }
    Ok(record)
}

/// Replaces the record, and then empties the slots.
pub fn reset(disk: &Disk, data_dir: &DataDir, record: &Record) -> io::Result<()> {
    record_file::write(disk, &path(data_dir), record, data_dir.no_fsync)?;
    let file = disk.fs().open(&commit_path(data_dir), OpenMode::Create)?;
    file.write_at(0, &[0; 2 * SLOT_BYTES])?;
    if data_dir.no_fsync {
        return Ok(());
    }
    file.sync()?;
    disk.fs().sync_dir(&data_dir.member_dir())
}

/// Replaces the record, or overwrites the older slot. This blocks.
///
/// # Errors
/// The I/O error.
pub fn write(disk: &Disk, data_dir: &DataDir, write: &Write) -> io::Result<()> {
    match *write {
        Write::Record(ref record) => {
            record_file::write(disk, &path(data_dir), record, data_dir.no_fsync)
        }
        Write::Commit(term, index) => {
            let Slots { seed, commits } = Slots::read(disk, data_dir)?;
            let older = usize::from(commits[1] < commits[0]);
            let file = disk.fs().open(&commit_path(data_dir), OpenMode::Write)?;
            file.write_at((older * SLOT_BYTES) as u64, &encode(seed, term, index))?;
            if data_dir.no_fsync {
                Ok(())
            } else {
                file.sync()
            }
        }
    }
}
