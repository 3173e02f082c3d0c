//! Reads a log: finds the segments, orders them and decodes their records. Changes nothing on disk.

use std::cell::Cell;
use std::path::Path;
use std::sync::Arc;

use ferrite_injected_bugs::injected_bug;
use ferrite_proto::{LogIndex, Term};
use ferrite_proto::{etcdserverpb, raftpb, walpb};
use prost::Message;

use crate::error::{Error, io};
use crate::fs::{Fs, LogFile, OpenMode};
use crate::live_entries::LiveEntries;
use crate::names::parse_wal_name;
use crate::read_errors::{is_eio, read_once, read_with_retries};
use crate::record::{self, FRAME_BYTES, Record};
use crate::snapshot_records::SnapshotRecords;

/// Bytes read at once. A larger record is read in one piece.
const READ_BYTES: usize = 256 * 1024;

/// Number of the types of entries.
const ENTRY_TYPES: u64 = 3;

/// The part that is malformed if the last segment has lost its first records.
pub(crate) const SEGMENT: &str = "segment";

/// The contents of a log after a snapshot.
#[derive(Clone, Debug, PartialEq)]
pub struct Recovered {
    /// The IDs of the member and the cluster.
    pub metadata: etcdserverpb::Metadata,
    /// The last saved hard state; all zeros if there is none.
    pub hard_state: raftpb::HardState,
    /// The entries after the snapshot, without gaps. Later entries have replaced earlier ones with the same index.
    pub entries: Vec<raftpb::Entry>,
}

/// The position where appending continues.
pub(crate) struct Tail {
    /// Offset in the last segment after its last good record.
    pub offset: u64,
    /// Running checksum there.
    pub crc: u32,
    /// The metadata record, as encoded in the log.
    pub metadata: Vec<u8>,
    /// Index of the last entry, or of the snapshot that the log was opened from if that is larger.
    pub last_index: LogIndex,
    /// The highest index of a snapshot record that waits for its commit index.
    pub waiting_snapshot: Option<LogIndex>,
}

/// A segment of a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SegmentName {
    pub seq: u64,
    pub index: LogIndex,
    pub name: String,
}

/// Lists the segments of a directory in order. Returns an error if one is missing.
pub(crate) fn segments(fs: &dyn Fs, dir: &Path) -> Result<Vec<SegmentName>, Error> {
    let names = match fs.list(dir) {
        Ok(names) => names,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Vec::new(),
        Err(error) => return Err(io("list", dir)(error)),
    };
    let mut found: Vec<SegmentName> = Vec::new();
    for name in names {
        if let Some((seq, index)) = parse_wal_name(&name) {
            if let Some(before) = found.last()
                && before.seq.checked_add(1) != Some(seq)
            {
                return Err(Error::SequenceGap {
                    dir: dir.into(),
                    before: before.seq,
                    found: name,
                });
            }
            found.push(SegmentName { seq, index, name });
        }
    }
    if found.is_empty() {
        return Err(Error::NotFound { dir: dir.into() });
    }
    Ok(found)
}

/// Calls `read` with the segments that a snapshot at this index needs: the last one that starts at or before it, and all later ones.
///
/// The snapshot's record can be in an earlier segment: after a crash at the record of a leader's snapshot, the old log continues.
/// The entries that follow the record can be there too.
pub(crate) fn with_segments_from<T>(
    fs: &dyn Fs,
    dir: &Path,
    index: LogIndex,
    read: impl Fn(&[SegmentName]) -> Result<T, Error>,
) -> Result<T, Error> {
    let all = segments(fs, dir)?;
    let mut error = Error::NoSegmentForIndex {
        dir: dir.into(),
        index,
    };
    for first in (0..all.len()).rev().filter(|it| all[*it].index <= index) {
        match read(&all[first..]) {
            Ok(found) => return Ok(found),
            Err(torn) if torn.is_repairable() => return Err(torn),
            // The first gap stays the reason, unless an earlier segment fills it.
            Err(_) if matches!(error, Error::SliceOutOfRange { .. }) => {}
            Err(missing @ (Error::SnapshotNotFound { .. } | Error::SliceOutOfRange { .. })) => {
                error = missing;
            }
            Err(other) => return Err(other),
        }
    }
    Err(error)
}

/// A record and its position.
pub(crate) struct Item<'a> {
    pub file: Arc<Path>,
    pub offset: u64,
    pub record: Record<'a>,
}

impl Item<'_> {
    /// Decodes an entry that follows a hard state. No checksum covers the type of a record, and one bit turns a hard state into
    /// an entry without data whose term is the vote: 0, or the ID of a member.
    pub(crate) fn entry(&self, before: &raftpb::HardState) -> Result<raftpb::Entry, Error> {
        let entry: raftpb::Entry = self.message("entry")?;
        let is_vote = entry.term == Term::ZERO || entry.term.since(before.term) > u32::MAX.into();
        match entry.data.is_empty() && entry.entry_type != 0 && is_vote {
            true => Err(self.malformed("entry", format!("it has the term {}", entry.term))),
            false => Ok(entry),
        }
    }

    /// Decodes a hard state that follows another one. One bit turns an entry into a hard state whose term is the entry's type.
    pub(crate) fn hard_state(
        &self,
        before: &raftpb::HardState,
    ) -> Result<raftpb::HardState, Error> {
        let state: raftpb::HardState = self.message("hard state")?;
        match state.term < before.term.min(Term(ENTRY_TYPES)) {
            true => Err(self.malformed(
                "hard state",
                format!("term {} follows term {}", state.term, before.term),
            )),
            false => Ok(state),
        }
    }

    fn malformed(&self, what: &'static str, detail: String) -> Error {
        Error::Malformed {
            file: self.file.to_path_buf(),
            offset: self.offset,
            what,
            detail,
        }
    }

    pub(crate) fn message<M: Message + Default>(&self, what: &'static str) -> Result<M, Error> {
        // Decoding from a plain slice copies the data, so that an entry does not keep the whole read buffer alive.
        M::decode(self.record.data).map_err(|error| self.malformed(what, error.to_string()))
    }
}

/// The error for a segment that ends at `offset`, before its metadata record.
pub(crate) fn lost_header(file: &Path, offset: u64) -> Error {
    Error::Malformed {
        file: file.to_path_buf(),
        offset,
        what: SEGMENT,
        detail: "it ends before its metadata record, so its entries are lost".into(),
    }
}

/// Reads the records of several segments in order.
pub(crate) struct LogReader {
    files: std::vec::IntoIter<(Arc<Path>, Box<dyn LogFile>)>,
    current: Option<Segment>,
    crc: u32,
    /// Offset after the last valid record of the current segment.
    good: u64,
}

struct Segment {
    path: Arc<Path>,
    file: Box<dyn LogFile>,
    len: u64,
    last: bool,
    /// Whether a record has followed its checksum. A segment gets its name after its metadata record is synced, so no crash ends it earlier.
    has_header: Cell<bool>,
    block: Vec<u8>,
    block_at: u64,
    /// False after an `EIO`, so that a bad sector after the end of the log does not count as damage.
    reads_ahead: bool,
}

impl Segment {
    /// Returns the bytes at `offset`. The caller has checked that the file contains them. Returns fewer if the file
    /// has shrunk.
    fn bytes(&mut self, offset: u64, len: usize) -> Result<&[u8], Error> {
        let held = self.block_at..=self.block_at + self.block.len() as u64;
        if !(held.contains(&offset) && held.contains(&(offset + len as u64))) {
            self.block_at = offset;
            let read = self.fill_block(len);
            self.block.truncate(*read.as_ref().unwrap_or(&0));
            read?;
        }
        Ok(self.buffered(offset, len))
    }

    /// Reads `len` bytes or more into the block, as far as the file has them. Returns their number.
    fn fill_block(&mut self, len: usize) -> Result<usize, Error> {
        let left = usize::try_from(self.len - self.block_at).unwrap_or(usize::MAX);
        if self.reads_ahead {
            self.block.resize(len.max(READ_BYTES).min(left), 0);
            match read_once(&*self.file, self.block_at, &mut self.block) {
                Err(error) if is_eio(&error) => self.reads_ahead = false,
                read => return read.map_err(io("read", &*self.path)),
            }
        }
        self.block.resize(len.min(left), 0);
        read_with_retries(&*self.file, &self.path, self.block_at, &mut self.block)
    }

    /// Returns what the last call of [`Segment::bytes`] with these arguments has returned.
    fn buffered(&self, offset: u64, len: usize) -> &[u8] {
        let start = (offset - self.block_at) as usize;
        let end = (start + len).min(self.block.len());
        &self.block[start..end]
    }

    /// Reads the length field at `offset`. It is 0 at the end of the file.
    fn length_field(&mut self, offset: u64) -> Result<u64, Error> {
        let left = self.len.saturating_sub(offset);
        let found = match left {
            0 => return Ok(0),
            _ if left < FRAME_BYTES as u64 => left,
            _ => {
                let bytes = self.bytes(offset, FRAME_BYTES)?;
                match bytes.try_into() {
                    Ok(field) => return Ok(u64::from_le_bytes(field)),
                    Err(_) => bytes.len() as u64,
                }
            }
        };
        Err(self.cut_short(offset, FRAME_BYTES as u64, found))
    }

    /// Fails if the frame at `offset`, which seems to end the log, is followed by a whole record of another length. A crash
    /// cannot cause that, and cutting the log there would lose what was acknowledged.
    fn check_last_frame(&mut self, offset: u64, field: u64, crc: u32) -> Result<(), Error> {
        let body_at = offset + FRAME_BYTES as u64;
        let left = self.len.saturating_sub(body_at);
        // A crash may lose the sector of the frame and keep the next one.
        if !self.last || left == 0 || (field == 0 && body_at.is_multiple_of(record::SECTOR_BYTES)) {
            return Ok(());
        }
        let length = record::announced_length(
            self.bytes(body_at, record::HEAD_BYTES_MAX.min(left as usize))?,
        );
        let expected = |length: u64| (length, length.wrapping_neg() % 8);
        // A field that equals the length is a frame without padding, which is valid.
        let Some(length) = length.filter(|length| {
            *length <= left
                && *length != field
                && expected(*length) != record::decode_frame_size(field)
        }) else {
            return Ok(());
        };
        match record::decode(self.bytes(body_at, length as usize)?) {
            Ok(found) if crc32c::crc32c_append(crc, found.data) == found.crc => {
                Err(Error::Malformed {
                    file: self.path.to_path_buf(),
                    offset,
                    what: "frame",
                    detail: format!(
                        "its length field is {field:#x}, and its record has {length} bytes"
                    ),
                })
            }
            _ => Ok(()),
        }
    }

    /// Decodes the buffered record of the frame at `offset`, given its length without and with padding, and the checksum before it.
    fn checked_record(
        &self,
        offset: u64,
        (len, whole): (usize, usize),
        crc: u32,
    ) -> Result<Record<'_>, Error> {
        let body_at = offset + FRAME_BYTES as u64;
        let body = self.buffered(body_at, whole);
        let mismatch = |recorded, computed| Error::CrcMismatch {
            file: self.path.to_path_buf(),
            offset,
            recorded,
            computed,
        };
        let (what, damage) = match record::decode(&body[..len]) {
            Ok(found) if found.kind == record::CRC => {
                return match crc == 0 || found.crc == crc {
                    true => Ok(found),
                    false => Err(mismatch(found.crc, crc)),
                };
            }
            Ok(found) => {
                let crc = crc32c::crc32c_append(crc, found.data);
                if crc == found.crc || injected_bug!("accept-bad-checksum") {
                    return Ok(Record { crc, ..found });
                }
                ("crc mismatch", mismatch(found.crc, crc))
            }
            Err(error) => {
                let damage = Error::Malformed {
                    file: self.path.to_path_buf(),
                    offset,
                    what: "record",
                    detail: error.to_string(),
                };
                ("the record does not decode", damage)
            }
        };
        let is_torn = self.last
            && self.has_header.get()
            && record::looks_torn(body, body_at)
            && !self.were_synced(body_at, body)?;
        Err(if is_torn {
            self.torn(offset, what)
        } else {
            damage
        })
    }

    fn were_synced(&self, offset: u64, bytes: &[u8]) -> Result<bool, Error> {
        crate::sync_mark::were_synced(&*self.file, offset, bytes, self.len)
            .map_err(io("read", &*self.path))
    }

    /// Fails if a length field that seems to end the log was synced.
    fn check_end(&self, offset: u64, field: u64) -> Result<(), Error> {
        if !self.last || !self.were_synced(offset, &field.to_le_bytes())? {
            return Ok(());
        }
        Err(Error::Malformed {
            file: self.path.to_path_buf(),
            offset,
            what: "frame",
            detail: format!("its length field is {field:#x}, and synced records follow"),
        })
    }

    fn cut_short(&self, offset: u64, length: u64, left: u64) -> Error {
        let file = self.path.to_path_buf();
        if self.last && !self.has_header.get() {
            lost_header(&file, offset)
        } else if self.last {
            let detail = format!("a record of {length} bytes, {left} bytes left");
            Error::UnexpectedEof {
                file,
                offset,
                detail,
            }
        } else {
            Error::OversizeRecord {
                file,
                offset,
                length,
                left,
            }
        }
    }

    fn torn(&self, offset: u64, what: &str) -> Error {
        Error::UnexpectedEof {
            file: self.path.to_path_buf(),
            offset,
            detail: format!("{what}, and a sector of the record is zero"),
        }
    }
}

impl LogReader {
    /// Reads these segments of `dir` from files that the caller has opened.
    pub(crate) fn new(dir: &Path, files: Vec<(String, Box<dyn LogFile>)>) -> LogReader {
        let files: Vec<(Arc<Path>, Box<dyn LogFile>)> = files
            .into_iter()
            .map(|(name, file)| (dir.join(name).into(), file))
            .collect();
        LogReader {
            files: files.into_iter(),
            current: None,
            crc: 0,
            good: 0,
        }
    }

    /// Opens these segments for reading.
    pub(crate) fn open(fs: &dyn Fs, dir: &Path, names: &[SegmentName]) -> Result<LogReader, Error> {
        let mut files = Vec::with_capacity(names.len());
        for segment in names {
            let path = dir.join(&segment.name);
            files.push((
                segment.name.clone(),
                fs.open(&path, OpenMode::Read).map_err(io("open", path))?,
            ));
        }
        Ok(LogReader::new(dir, files))
    }

    /// The offset after the last valid record of the last segment, and the running checksum.
    pub(crate) fn position(&self) -> (u64, u32) {
        (self.good, self.crc)
    }

    /// The next record, with its checksum verified; `None` at the clean end of the last segment.
    pub(crate) fn next(&mut self) -> Result<Option<Item<'_>>, Error> {
        let field = loop {
            if self.current.is_none() {
                let Some((path, file)) = self.files.next() else {
                    return Ok(None);
                };
                let len = file.len().map_err(io("measure", &*path))?;
                let last = self.files.len() == 0;
                self.current = Some(Segment {
                    path,
                    file,
                    len,
                    last,
                    has_header: Cell::new(false),
                    block: Vec::new(),
                    block_at: 0,
                    reads_ahead: true,
                });
                self.good = 0;
            }
            let Some(segment) = &mut self.current else {
                return Ok(None);
            };
            let field = segment.length_field(self.good)?;
            if field != 0 {
                break field;
            }
            if segment.last {
                segment.check_last_frame(self.good, 0, self.crc)?;
                if !segment.has_header.get() {
                    return Err(lost_header(&segment.path, self.good));
                }
                segment.check_end(self.good, 0)?;
                // Keep the segment: appending continues at this position.
                return Ok(None);
            }
            self.current = None;
        };
        let (len, padding) = record::decode_frame_size(field);
        let offset = self.good;
        let Some(segment) = &mut self.current else {
            return Ok(None);
        };
        segment.check_last_frame(offset, field, self.crc)?;
        let left = segment.len - offset - FRAME_BYTES as u64;
        let whole = len + padding;
        if whole > left {
            segment.check_end(offset, field)?;
            return Err(segment.cut_short(offset, whole, left));
        }
        let body_at = offset + FRAME_BYTES as u64;
        let whole = usize::try_from(whole).unwrap_or(usize::MAX);
        let got = segment.bytes(body_at, whole)?.len();
        if got < whole {
            return Err(segment.cut_short(offset, whole as u64, got as u64));
        }
        let record = segment.checked_record(offset, (len as usize, whole), self.crc)?;
        if record.kind != record::CRC {
            segment.has_header.set(true);
        }
        self.crc = record.crc;
        self.good = body_at + whole as u64;
        Ok(Some(Item {
            file: segment.path.clone(),
            offset,
            record,
        }))
    }
}

/// Reads a log to its end. A torn tail is `UnexpectedEof`, or the end of the log if `torn_is_end` is set.
pub(crate) fn read_all(
    reader: &mut LogReader,
    dir: &Path,
    from: &walpb::Snapshot,
    torn_is_end: bool,
) -> Result<(Recovered, Tail), Error> {
    let mut metadata: Option<(Vec<u8>, etcdserverpb::Metadata)> = None;
    let mut hard_state = raftpb::HardState::default();
    let mut log = LiveEntries::after(from);
    let mut records = SnapshotRecords::at(from.index);
    let mut matched = Err(Error::SnapshotNotFound {
        dir: dir.into(),
        index: from.index,
        term: from.term,
    });
    loop {
        let item = match reader.next() {
            Ok(Some(item)) => item,
            Ok(None) => break,
            Err(Error::UnexpectedEof { .. }) if torn_is_end => break,
            Err(error) => return Err(error),
        };
        match item.record.kind {
            record::ENTRY => {
                let entry = item.entry(&hard_state)?;
                let index = entry.index;
                records.push_entry(&entry);
                log.push(entry).map_err(|last| Error::SliceOutOfRange {
                    file: item.file.to_path_buf(),
                    offset: item.offset,
                    index,
                    last,
                })?;
            }
            record::STATE => {
                hard_state = item.hard_state(&hard_state)?;
                records.push_commit(hard_state.commit);
            }
            record::METADATA => match &metadata {
                Some((bytes, _)) if bytes != item.record.data => {
                    return Err(Error::MetadataConflict {
                        file: item.file.to_path_buf(),
                        offset: item.offset,
                    });
                }
                Some(_) => {}
                None => metadata = Some((item.record.data.to_vec(), item.message("metadata")?)),
            },
            record::CRC => {}
            record::SNAPSHOT => {
                let found: walpb::Snapshot = item.message("snapshot")?;
                // The last record at the index decides: an earlier one may be of a snapshot that was never installed.
                if (found.index, found.term) == (from.index, from.term) {
                    matched = Ok(());
                    log.note_snapshot_record(hard_state.commit);
                } else if found.index == from.index {
                    matched = Err(Error::SnapshotMismatch {
                        file: item.file.to_path_buf(),
                        offset: item.offset,
                        index: from.index,
                        wanted: from.term,
                        found: found.term,
                    });
                }
                records.push_record(found);
            }
            kind => return Err(unknown(&item, kind)),
        }
    }
    matched?;
    let Some((metadata_bytes, metadata)) = metadata else {
        return Err(Error::MetadataMissing { dir: dir.into() });
    };
    let (offset, crc) = reader.position();
    let entries = log.finish();
    let last_index = from.index + entries.len() as u64;
    let tail = Tail {
        offset,
        crc,
        metadata: metadata_bytes,
        last_index,
        waiting_snapshot: records.highest_waiting(),
    };
    Ok((
        Recovered {
            metadata,
            hard_state,
            entries,
        },
        tail,
    ))
}

/// The snapshot records from which the log can be read to its end, oldest first.
pub(crate) fn valid_snapshots(fs: &dyn Fs, dir: &Path) -> Result<Vec<walpb::Snapshot>, Error> {
    let all = segments(fs, dir)?;
    valid_snapshots_in(fs, dir, &all, all.len())
}

/// The metadata of the newest segment whose first records can be read.
pub(crate) fn metadata(fs: &dyn Fs, dir: &Path) -> Option<etcdserverpb::Metadata> {
    segments(fs, dir).ok()?.rchunks(1).find_map(|segment| {
        let mut reader = LogReader::open(fs, dir, segment).ok()?;
        loop {
            let item = reader.next().ok()??;
            if item.record.kind == record::METADATA {
                return item.message("metadata").ok();
            }
        }
    })
}

/// The first hard state of the oldest segment, if it can be read.
pub(crate) fn first_hard_state(fs: &dyn Fs, dir: &Path) -> Option<raftpb::HardState> {
    let all = segments(fs, dir).ok()?;
    let mut reader = LogReader::open(fs, dir, all.get(..1)?).ok()?;
    loop {
        let item = reader.next().ok()??;
        if item.record.kind == record::STATE {
            return item.message("hard state").ok();
        }
    }
}

/// The highest snapshot record that counts. Reads only as many segments from the end of the log as that takes.
pub(crate) fn newest_valid_snapshot(
    fs: &dyn Fs,
    dir: &Path,
) -> Result<Option<walpb::Snapshot>, Error> {
    let all = segments(fs, dir)?;
    // Usually the last segment has a snapshot record. Doubling the number limits what is read twice.
    let (mut too_few, mut factor) = (0, 2);
    loop {
        let count = (too_few * factor).clamp(too_few + 1, all.len());
        let first = all[all.len() - count].index;
        match valid_snapshots_in(fs, dir, &all, count).map(|mut records| records.pop()) {
            // Earlier segments can have a leader's record above a late record of etcd's own snapshot.
            Ok(Some(newest)) if newest.index >= first => return Ok(Some(newest)),
            Ok(_) if count < all.len() => too_few = count,
            // The damage may be in a segment that is not needed.
            Err(_) if count > too_few + 1 => factor = 1,
            found => return found,
        }
    }
}

/// Reads the last `count` of `all` segments.
fn valid_snapshots_in(
    fs: &dyn Fs,
    dir: &Path,
    all: &[SegmentName],
    count: usize,
) -> Result<Vec<walpb::Snapshot>, Error> {
    let segments = &all[all.len() - count..];
    let first = segments.first().map_or(LogIndex::ZERO, |it| it.index);
    let mut reader = LogReader::open(fs, dir, segments)?;
    let mut records = SnapshotRecords::at(first);
    let mut state = raftpb::HardState::default();
    loop {
        let item = match reader.next() {
            Ok(Some(item)) => item,
            Ok(None) | Err(Error::UnexpectedEof { .. }) => {
                if count == all.len() {
                    records.make_up_for_purge(first);
                }
                return Ok(records.into_starting_points());
            }
            Err(error) => return Err(error),
        };
        match item.record.kind {
            record::ENTRY => {
                records.push_entry(&item.entry(&state)?);
            }
            record::STATE => {
                state = item.hard_state(&state)?;
                records.push_commit(state.commit);
            }
            record::SNAPSHOT => records.push_record(item.message("snapshot")?),
            record::METADATA | record::CRC => {}
            kind => return Err(unknown(&item, kind)),
        }
    }
}

pub(crate) fn unknown(item: &Item<'_>, kind: i64) -> Error {
    Error::UnknownRecordType {
        file: item.file.to_path_buf(),
        offset: item.offset,
        kind,
    }
}
