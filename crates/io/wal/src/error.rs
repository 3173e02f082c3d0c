//! Errors of the log and of `.snap` files. Each names the damage, its position and the remedy.

use std::io;
use std::path::PathBuf;

use ferrite_proto::{LogIndex, Term};

/// Why an operation on the log failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The operating system refused a file operation.
    #[error("wal: cannot {op} {}: {source}", path.display())]
    Io {
        /// What was attempted, as a verb ("read", "sync").
        op: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// The directory already contains a log.
    #[error("wal: {} already holds a log; open it, or choose another directory", dir.display())]
    Exists {
        /// The log's directory.
        dir: PathBuf,
    },
    /// The directory contains no segment.
    #[error("wal: file not found: {} holds no .wal file; restore the directory or start as a new member", dir.display())]
    NotFound {
        /// The log's directory.
        dir: PathBuf,
    },
    /// No segment contains the entries after this index.
    #[error(
        "wal: file not found which matches the snapshot index '{index}' in {}: its segments were purged; \
         open from a newer snapshot, or restore this member",
        dir.display()
    )]
    NoSegmentForIndex {
        /// The log's directory.
        dir: PathBuf,
        /// The requested snapshot index.
        index: LogIndex,
    },
    /// A segment in the middle is missing.
    #[error("wal: file sequence numbers do not increase continuously: {found} follows sequence {before:#x} in {}; \
             restore the missing segment, or replace this member", dir.display())]
    SequenceGap {
        /// The log's directory.
        dir: PathBuf,
        /// Sequence number of the segment before the gap.
        before: u64,
        /// Name of the segment after it.
        found: String,
    },
    /// The last segment ends in the middle of a record: a torn write, which `repair` removes.
    #[error("wal: unexpected EOF in {} at offset {offset}: {detail}; repair the log once to cut the torn tail off", file.display())]
    UnexpectedEof {
        /// The segment.
        file: PathBuf,
        /// Offset of the torn record's frame.
        offset: u64,
        /// What was found there.
        detail: String,
    },
    /// The checksum of a record does not match, and it is not a torn tail.
    #[error("wal: crc mismatch in {} at offset {offset}: record says {recorded:#010x}, data gives {computed:#010x}; \
             the file is damaged: replace this member, or restore from a snapshot", file.display())]
    CrcMismatch {
        /// The segment.
        file: PathBuf,
        /// Offset of the record's frame.
        offset: u64,
        /// Checksum stored in the record.
        recorded: u32,
        /// Checksum computed over the data read so far.
        computed: u32,
    },
    /// Repeated reads of a record have all failed with `EIO`.
    #[error("wal: unreadable sector in {} at or after offset {offset}: {source}; \
             the file is damaged: check the disk, then replace this member or restore from a snapshot", file.display())]
    Unreadable {
        /// The segment.
        file: PathBuf,
        /// Offset of the read.
        offset: u64,
        /// The operating system's error.
        source: io::Error,
    },
    /// The length of a record in a closed segment exceeds the rest of the file.
    #[error("wal: max entry size limit exceeded in {} at offset {offset}: record of {length} bytes, {left} bytes left; \
             a closed segment is cut short or damaged: replace this member, or restore from a snapshot", file.display())]
    OversizeRecord {
        /// The segment.
        file: PathBuf,
        /// Offset of the frame.
        offset: u64,
        /// Length of the record according to its frame, including padding.
        length: u64,
        /// Bytes after the length field in the file.
        left: u64,
    },
    /// A record or its message cannot be decoded.
    #[error("wal: malformed {what} in {} at offset {offset}: {detail}; \
             the file is damaged: replace this member, or restore from a snapshot", file.display())]
    Malformed {
        /// The segment.
        file: PathBuf,
        /// Offset of the record's frame.
        offset: u64,
        /// The type of the message ("entry", "hard state").
        what: &'static str,
        /// The decoder's error.
        detail: String,
    },
    /// The record has a type that no etcd version writes.
    #[error("wal: unexpected block type {kind} in {} at offset {offset}; \
             the file was written by a newer version or is damaged", file.display())]
    UnknownRecordType {
        /// The segment.
        file: PathBuf,
        /// Offset of the record's frame.
        offset: u64,
        /// The type of the record.
        kind: i64,
    },
    /// The log has two different metadata records.
    #[error("wal: conflicting metadata found in {} at offset {offset}; \
             segments of two members lie in one directory: restore the right ones", file.display())]
    MetadataConflict {
        /// The segment.
        file: PathBuf,
        /// Offset of the second record's frame.
        offset: u64,
    },
    /// The log has no metadata record, so the member is unknown.
    #[error("wal: no metadata record in {}; the first segment is damaged: replace this member", dir.display())]
    MetadataMissing {
        /// The log's directory.
        dir: PathBuf,
    },
    /// The log has a snapshot record for this index, but with another term.
    #[error("wal: snapshot mismatch in {} at offset {offset}: index {index} has term {found}, not {wanted}; \
             the .snap file or database has another origin", file.display())]
    SnapshotMismatch {
        /// The segment.
        file: PathBuf,
        /// Offset of the record's frame.
        offset: u64,
        /// The snapshot's index.
        index: LogIndex,
        /// The requested term.
        wanted: Term,
        /// The term in the log.
        found: Term,
    },
    /// The log has no record of the snapshot from which it was opened.
    #[error("wal: snapshot not found in {}: no record of index {index}, term {term}; open from a snapshot the log knows", dir.display())]
    SnapshotNotFound {
        /// The log's directory.
        dir: PathBuf,
        /// The requested index.
        index: LogIndex,
        /// The requested term.
        term: Term,
    },
    /// An entry does not continue the previous entries.
    #[error("wal: slice bounds out of range in {} at offset {offset}: entry {index} follows {last}; \
             entries are missing: replace this member, or restore from a snapshot", file.display())]
    SliceOutOfRange {
        /// The segment.
        file: PathBuf,
        /// Offset of the record's frame.
        offset: u64,
        /// Index of the entry.
        index: LogIndex,
        /// Index of the previous entry.
        last: LogIndex,
    },
    /// Another process has locked this log.
    #[error("wal: {} is locked by another process; stop the other member that uses this data directory", file.display())]
    Locked {
        /// The segment.
        file: PathBuf,
    },
    /// A snapshot record without its conf state.
    #[error(
        "wal: a snapshot record for index {index} needs a conf state; pass the one found in the database"
    )]
    ConfStateMissing {
        /// The snapshot's index.
        index: LogIndex,
    },
    /// An earlier write or fsync failed, so the contents of the disk are unknown.
    #[error(
        "wal: refused after an earlier failure ({cause}); end the process and open the log again"
    )]
    Poisoned {
        /// Message of the first failure.
        cause: String,
    },
    /// A `.snap` file is unusable.
    #[error("snap: {} is broken: {detail}; it is set aside as .snap.broken and an older one is used", path.display())]
    BrokenSnap {
        /// The file.
        path: PathBuf,
        /// The reason.
        detail: String,
    },
}

impl Error {
    /// The position of the damage in its file.
    pub(crate) fn offset(&self) -> Option<u64> {
        match self {
            Error::UnexpectedEof { offset, .. }
            | Error::CrcMismatch { offset, .. }
            | Error::Unreadable { offset, .. }
            | Error::OversizeRecord { offset, .. }
            | Error::Malformed { offset, .. }
            | Error::UnknownRecordType { offset, .. }
            | Error::MetadataConflict { offset, .. }
            | Error::SnapshotMismatch { offset, .. }
            | Error::SliceOutOfRange { offset, .. } => Some(*offset),
            _ => None,
        }
    }

    /// Whether the files of the log have lost data.
    pub fn is_damage(&self) -> bool {
        use Error::{BrokenSnap, ConfStateMissing, Exists, Io, Locked, Poisoned};
        !matches!(
            self,
            Io { .. }
                | Exists { .. }
                | Locked { .. }
                | ConfStateMissing { .. }
                | Poisoned { .. }
                | BrokenSnap { .. }
        )
    }

    /// Whether the disk had no space for a write.
    pub fn is_full_disk(&self) -> bool {
        matches!(self, Error::Io { source, .. } if ferrite_os::full_disk::is_full(source))
    }

    /// Whether a single `Wal::repair_on` may make the log readable.
    pub fn is_repairable(&self) -> bool {
        matches!(self, Error::UnexpectedEof { .. })
    }
}

/// Adds the operation and the path to an I/O error.
pub(crate) fn io(op: &'static str, path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Error {
    let path = path.into();
    move |source| {
        if op == "lock" && source.kind() == io::ErrorKind::WouldBlock {
            return Error::Locked { file: path };
        }
        Error::Io { op, path, source }
    }
}
