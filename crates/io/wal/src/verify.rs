//! Verifies every record of a log, also in the segments that no start reads. Changes nothing, and takes no lock.

use std::path::Path;

use ferrite_proto::{LogIndex, raftpb};

use crate::error::Error;
use crate::fs::Fs;
use crate::reader::{self, LogReader, SegmentName};
use crate::record;
use crate::snapshot_records::SnapshotRecords;

/// The caller may pause after this many bytes of records.
const PAUSE_BYTES: usize = 1 << 20;

/// A segment that has lost data.
#[derive(Debug)]
pub struct DamagedSegment {
    /// Its sequence number.
    pub seq: u64,
    /// The first damage in it.
    pub error: Error,
}

impl DamagedSegment {
    /// Whether two readings have found the same kind of damage at the same place.
    pub fn is_same_damage(&self, other: &Self) -> bool {
        let key = |it: &Self| (it.seq, std::mem::discriminant(&it.error), it.error.offset());
        key(self) == key(other)
    }
}

/// Returns the damaged segments, oldest first. The log may be in use. It must reach `durable_index`: after that index, an
/// incomplete record is an append in progress.
///
/// # Errors
/// The directory or a segment cannot be read, or a segment is missing.
pub fn verify(
    fs: &dyn Fs,
    dir: &Path,
    durable_index: LogIndex,
    pause: &mut dyn FnMut(),
) -> Result<Vec<DamagedSegment>, Error> {
    let segments = reader::segments(fs, dir)?;
    let mut damaged = Vec::new();
    for (at, segment) in segments.iter().enumerate() {
        let with_next = &segments[at..segments.len().min(at + 2)];
        match verify_segment(fs, dir, with_next, durable_index, pause) {
            Ok(()) => {}
            Err(error) if error.is_damage() => damaged.push(DamagedSegment {
                seq: segment.seq,
                error,
            }),
            // The segment was purged meanwhile.
            Err(Error::Io { source, .. }) if source.kind() == std::io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(damaged)
}

/// Judges a segment that has ended with this many of its leading records missing. A start passes over it, and may then miss entries.
fn with_header(path: &Path, missing: usize) -> Result<(), Error> {
    match missing {
        0 => Ok(()),
        _ => Err(reader::lost_header(path, 0)),
    }
}

/// Reads the first of `segments`. The first record of the second one proves that the first one is complete.
fn verify_segment(
    fs: &dyn Fs,
    dir: &Path,
    segments: &[SegmentName],
    durable_index: LogIndex,
    pause: &mut dyn FnMut(),
) -> Result<(), Error> {
    let path = dir.join(&segments[0].name);
    let mut reader = LogReader::open(fs, dir, segments)?;
    let (mut state, mut bytes) = (raftpb::HardState::default(), 0);
    let mut records = SnapshotRecords::at(segments[0].index);
    // A segment begins with these records, and has them only there.
    let mut leading = [record::CRC, record::METADATA].into_iter();
    // A gap is detected only where the last index is exact: in the first segment, or after an entry. In the name of a later
    // segment, etcd may have written too low an index.
    let mut is_last_exact = segments[0].seq == 0;
    let end = loop {
        let item = match reader.next() {
            Ok(Some(item)) if *item.file == *path => item,
            Ok(Some(_)) => return with_header(&path, leading.len()),
            // The next segment is reported in its turn.
            Err(Error::Malformed { file, what, .. }) if what == reader::SEGMENT && file != path => {
                return with_header(&path, leading.len());
            }
            end => break end.map(drop),
        };
        let expected = leading.next();
        match item.record.kind {
            kind if expected == Some(kind) => {}
            kind if expected.is_some() => return Err(reader::unknown(&item, kind)),
            record::ENTRY => {
                let entry = item.entry(&state)?;
                let (index, gap) = (entry.index, records.push_entry(&entry));
                if let (true, Some(last)) = (std::mem::replace(&mut is_last_exact, true), gap) {
                    return Err(Error::SliceOutOfRange {
                        file: path,
                        offset: item.offset,
                        index,
                        last,
                    });
                }
            }
            record::STATE => {
                state = item.hard_state(&state)?;
                records.push_commit(state.commit);
            }
            record::SNAPSHOT => records.push_record(item.message("snapshot")?),
            kind => return Err(reader::unknown(&item, kind)),
        }
        bytes += item.record.data.len();
        if bytes >= PAUSE_BYTES {
            bytes = 0;
            pause();
        }
    };
    let (is_complete, last) = (records.reach(durable_index), records.last());
    match end {
        Ok(()) | Err(Error::UnexpectedEof { .. }) if segments.len() == 1 && is_complete => Ok(()),
        Ok(()) => Err(Error::Malformed {
            file: path,
            offset: reader.position().0,
            what: "frame",
            detail: format!(
                "the log ends at entry {last}, and it must reach entry {durable_index}"
            ),
        }),
        Err(error) => Err(error),
    }
}
