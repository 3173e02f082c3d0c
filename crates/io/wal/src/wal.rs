//! The log: creates, opens, appends, splits into segments, releases and purges.
//!
//! A log has one owner on one thread, and its operations are synchronous. Records collect in a buffer, and a sync
//! writes them at once and makes them durable. [`crate::reader`] reads logs, and `preallocator` writes zeros ahead of
//! the tail.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use ferrite_injected_bugs::{injected_bug, rare_branch};
use ferrite_proto::LogIndex;
use ferrite_proto::{etcdserverpb, raftpb, walpb};
use prost::Message;

use crate::error::{Error, io};
use crate::fs::{Fs, LogFile, OpenMode, RealFs};
use crate::names::{parse_wal_name, wal_name};
use crate::options::{FileUpkeep, Options};
use crate::preallocator::{PreallocatedSegment, Preallocator};
use crate::reader::{self, LogReader, Recovered};
use crate::record;
use crate::repair;

/// Buffered records are written without waiting for the sync once they exceed this size. This limits memory, and a
/// group commit is rarely larger.
const BUFFER_BYTES_MAX: usize = 4 << 20;

/// Maximum number of removed segments that one purge closes in the background. Each takes a file descriptor until then.
const BACKGROUND_CLOSES_MAX: usize = 16;

/// Temporary name of the first segment, until it is completely on disk.
const FIRST_SEGMENT: &str = "first.tmp";

/// Whether a batch must be durable before messages that depend on it are sent: it has entries, or the term or the
/// vote has changed. A lost commit index does no harm.
pub fn must_sync(before: &raftpb::HardState, after: &raftpb::HardState, entries: usize) -> bool {
    entries != 0 || before.term != after.term || before.vote != after.vote
}

/// A segment whose lock this log holds.
struct LockedSegment {
    index: LogIndex,
    name: String,
    /// Holds the lock while it is open.
    _file: Box<dyn LogFile>,
}

/// An open write-ahead log, ready for appending.
pub struct Wal {
    options: Options,
    dir: PathBuf,
    metadata: Vec<u8>,
    hard_state: raftpb::HardState,
    /// Index of the last saved entry, or of the last snapshot if that is larger.
    last_index: LogIndex,
    /// The highest index of a snapshot record that had no commit index when the log was opened.
    waiting_snapshot: Option<LogIndex>,
    crc: u32,
    seq: u64,
    /// Locked segments, oldest first. The last one is the tail.
    held: Vec<LockedSegment>,
    tail_path: PathBuf,
    tail: Box<dyn LogFile>,
    region: Arc<PreallocatedSegment>,
    preallocator: Preallocator,
    /// Number of bytes written to the tail.
    position: u64,
    buffer: Vec<u8>,
    scratch: Vec<u8>,
    /// Whether this process has synced the log since its last record.
    is_synced: bool,
    /// Message of the first failure.
    failed: Option<String>,
}

impl std::fmt::Debug for Wal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Wal")
            .field("tail", &self.tail_path)
            .field("position", &self.position)
            .field("last_index", &self.last_index)
            .field("failed", &self.failed)
            .finish_non_exhaustive()
    }
}

impl Wal {
    /// Whether the directory contains a log (any file that ends in `.wal`). An unreadable directory is an error, not
    /// `false`: otherwise a new cluster could be bootstrapped over existing data.
    ///
    /// # Errors
    /// The I/O error, except if the directory does not exist.
    pub fn exists(dir: &Path) -> Result<bool, Error> {
        Wal::exists_on(&RealFs, dir)
    }

    /// [`Wal::exists`] on another file system.
    ///
    /// # Errors
    /// As for [`Wal::exists`].
    pub fn exists_on(fs: &dyn Fs, dir: &Path) -> Result<bool, Error> {
        let names = match fs.list(dir) {
            Ok(names) => names,
            Err(error) if is_absent(&error) || injected_bug!("unreadable-log-is-none") => {
                return Ok(false);
            }
            Err(error) => return Err(io("list", dir)(error)),
        };
        Ok(names
            .iter()
            .any(|name| name.ends_with(crate::names::WAL_SUFFIX)))
    }

    /// Creates a log with a record of the empty snapshot. The first segment gets its final name only after its
    /// contents are synced, so a crash leaves either no log or a complete one. The directory may exist and contain
    /// other files, which stay unchanged.
    pub fn create(
        dir: &Path,
        metadata: &etcdserverpb::Metadata,
        options: Options,
    ) -> Result<Wal, Error> {
        Wal::create_with_entries(dir, metadata, &raftpb::HardState::default(), &[], options)
    }

    /// Like [`Wal::create`], with initial entries and a hard state that must exist as soon as the log does. The
    /// entries must be few and start at index 1.
    pub fn create_with_entries(
        dir: &Path,
        metadata: &etcdserverpb::Metadata,
        hard_state: &raftpb::HardState,
        entries: &[raftpb::Entry],
        options: Options,
    ) -> Result<Wal, Error> {
        let fs = options.fs.clone();
        if Wal::exists_on(&*fs, dir)? {
            return Err(Error::Exists { dir: dir.into() });
        }
        let metadata = metadata.encode_to_vec();
        fs.create_dir_all(dir).map_err(io("create", dir))?;
        let parent = dir
            .parent()
            .filter(|parent| !parent.as_os_str().is_empty())
            .unwrap_or(Path::new("."));
        match fs.sync_dir(parent) {
            // The parent directory existed before and belongs to another user.
            Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => {}
            synced => synced.map_err(io("sync", parent))?,
        }
        let name = wal_name(0, LogIndex::ZERO);
        let path = dir.join(FIRST_SEGMENT);
        let tail = fs
            .open(&path, OpenMode::Create)
            .map_err(io("create", &path))?;
        tail.try_lock().map_err(io("lock", &path))?;

        let mut bytes = Vec::new();
        record::append(&mut bytes, record::CRC, &[], 0);
        let crc = record::append(&mut bytes, record::METADATA, &metadata, 0);
        let empty = walpb::Snapshot::default().encode_to_vec();
        let mut crc = record::append(&mut bytes, record::SNAPSHOT, &empty, crc);
        let mut last_index = LogIndex::ZERO;
        for entry in entries {
            if entry.index != last_index + 1 {
                return Err(Error::SliceOutOfRange {
                    file: path,
                    offset: bytes.len() as u64,
                    index: entry.index,
                    last: last_index,
                });
            }
            last_index = entry.index;
            crc = record::append(&mut bytes, record::ENTRY, &entry.encode_to_vec(), crc);
        }
        if *hard_state != raftpb::HardState::default() {
            crc = record::append(&mut bytes, record::STATE, &hard_state.encode_to_vec(), crc);
        }
        let region =
            PreallocatedSegment::open(&*fs, &path, OpenMode::Write, 0, options.segment_bytes)?;
        let position = bytes.len() as u64;
        region.make_room(position).map_err(io("write", &path))?;
        tail.write_at(0, &bytes).map_err(io("write", &path))?;
        options.metrics.wal_write_bytes.add(position);
        if !options.no_fsync {
            let started = Instant::now();
            tail.sync().map_err(io("sync", &path))?;
            options.metrics.wal_fsync.observe(started.elapsed());
        }
        let tail_path = dir.join(&name);
        fs.rename(&path, &tail_path).map_err(io("rename", &path))?;
        if let Err(error) = fs.sync_dir(dir) {
            // The new name may not survive a power loss: undo the rename.
            fs.rename(&tail_path, &path)
                .map_err(io("rename", &tail_path))?;
            return Err(io("sync", dir)(error));
        }

        let held = LockedSegment {
            index: LogIndex::ZERO,
            name: name.clone(),
            _file: tail,
        };
        let tail = fs
            .open(&tail_path, OpenMode::Write)
            .map_err(io("open", &tail_path))?;
        let preallocator = Preallocator::start(&options, dir, region.clone(), position)?;
        Ok(Wal {
            options,
            dir: dir.into(),
            metadata,
            hard_state: *hard_state,
            last_index,
            waiting_snapshot: None,
            crc,
            seq: 0,
            held: vec![held],
            tail_path,
            tail,
            region,
            preallocator,
            position,
            buffer: Vec::new(),
            scratch: Vec::new(),
            is_synced: false,
            failed: None,
        })
    }

    /// Opens a log from a snapshot that has a record in it, reads everything after the snapshot and prepares for
    /// appending. Data after the last valid record is removed first. On [`Error::UnexpectedEof`] the caller may call
    /// [`Wal::repair_on`] once and open the log again.
    pub fn open(
        dir: &Path,
        from: &walpb::Snapshot,
        options: Options,
    ) -> Result<(Wal, Recovered), Error> {
        reader::with_segments_from(&*options.fs, dir, from.index, |names| {
            Wal::open_segments(dir, names, from, options.clone())
        })
    }

    fn open_segments(
        dir: &Path,
        names: &[reader::SegmentName],
        from: &walpb::Snapshot,
        options: Options,
    ) -> Result<(Wal, Recovered), Error> {
        let fs = options.fs.clone();
        let mut held = Vec::with_capacity(names.len());
        for segment in names {
            let path = dir.join(&segment.name);
            let file = fs.open(&path, OpenMode::Write).map_err(io("open", &path))?;
            file.try_lock().map_err(io("lock", &path))?;
            held.push(LockedSegment {
                index: segment.index,
                name: segment.name.clone(),
                _file: file,
            });
        }
        let Some(last) = names.last() else {
            return Err(Error::NotFound { dir: dir.into() });
        };
        let mut log = LogReader::open(&*fs, dir, names)?;
        let (recovered, end) = reader::read_all(&mut log, dir, from, false)?;

        let tail_path = dir.join(&last.name);
        // The log is readable, but appending here would put parts of two records into one sector.
        if end.offset % 8 != 0 {
            return Err(Error::Malformed {
                file: tail_path,
                offset: end.offset,
                what: "frame",
                detail: "the record before it is not padded to a multiple of 8 bytes".into(),
            });
        }
        let tail = fs
            .open(&tail_path, OpenMode::Write)
            .map_err(io("open", &tail_path))?;
        // A torn batch may have left data behind the zero length field that ends the log. Truncate it: once new
        // records reach it, it would look like damage.
        if tail.len().map_err(io("measure", &tail_path))? > end.offset {
            tail.set_len(end.offset)
                .map_err(io("truncate", &tail_path))?;
            if !options.no_fsync {
                tail.sync().map_err(io("sync", &tail_path))?;
            }
        }
        let region = PreallocatedSegment::open(
            &*fs,
            &tail_path,
            OpenMode::Write,
            end.offset,
            options.segment_bytes,
        )?;
        let preallocator = Preallocator::start(&options, dir, region.clone(), end.offset)?;
        let wal = Wal {
            options,
            dir: dir.into(),
            metadata: end.metadata,
            hard_state: recovered.hard_state,
            last_index: end.last_index,
            waiting_snapshot: end.waiting_snapshot,
            crc: end.crc,
            seq: last.seq,
            held,
            tail_path,
            tail,
            region,
            preallocator,
            position: end.offset,
            buffer: Vec::new(),
            scratch: Vec::new(),
            is_synced: false,
            failed: None,
        };
        Ok((wal, recovered))
    }

    /// Reads a log from a snapshot on, without changes or locks. A torn tail counts as the end.
    pub fn read(dir: &Path, from: &walpb::Snapshot) -> Result<Recovered, Error> {
        Wal::read_on(&RealFs, dir, from)
    }

    /// [`Wal::read`] on another file system.
    pub fn read_on(fs: &dyn Fs, dir: &Path, from: &walpb::Snapshot) -> Result<Recovered, Error> {
        reader::with_segments_from(fs, dir, from.index, |names| {
            let mut log = LogReader::open(fs, dir, names)?;
            Ok(reader::read_all(&mut log, dir, from, true)?.0)
        })
    }

    /// The IDs of the member and of its cluster, if they can be read. Reads no entry.
    #[must_use]
    pub fn read_metadata(dir: &Path) -> Option<etcdserverpb::Metadata> {
        reader::metadata(&RealFs, dir)
    }

    /// The first hard state in the log, if it can be read.
    #[must_use]
    pub fn first_hard_state_on(fs: &dyn Fs, dir: &Path) -> Option<raftpb::HardState> {
        reader::first_hard_state(fs, dir)
    }

    /// The snapshot records from which the log can be read to its end, oldest first. Changes nothing on disk.
    pub fn valid_snapshots_on(fs: &dyn Fs, dir: &Path) -> Result<Vec<walpb::Snapshot>, Error> {
        reader::valid_snapshots(fs, dir)
    }

    /// The snapshot record from which a member starts. Reads only the end of the log.
    /// [`verify`](crate::verify()) finds damage in the segments before that record.
    pub fn newest_valid_snapshot(dir: &Path) -> Result<Option<walpb::Snapshot>, Error> {
        Wal::newest_valid_snapshot_on(&RealFs, dir)
    }

    /// [`Wal::newest_valid_snapshot`] on another file system.
    pub fn newest_valid_snapshot_on(
        fs: &dyn Fs,
        dir: &Path,
    ) -> Result<Option<walpb::Snapshot>, Error> {
        reader::newest_valid_snapshot(fs, dir)
    }

    /// Makes the end of a log equal in memory and on the device. A start must call this before it reads the log.
    ///
    /// After a kill, the end may exist only in memory, and the sync writes it. After a failed sync, the cache holds records that
    /// no sync will write. They were never acknowledged, and appending after them would leave a hole in the log. Earlier segments
    /// were synced before the next one began.
    pub fn settle_on(fs: &dyn Fs, dir: &Path) -> Result<(), Error> {
        let Some(last) = reader::segments(fs, dir)?.pop() else {
            return Ok(());
        };
        let path = dir.join(last.name);
        let file = fs.open(&path, OpenMode::Write).map_err(io("open", &path))?;
        file.sync().map_err(io("sync", &path))?;
        file.evict(u64::MAX).map_err(io("evict", &path))
    }

    /// Removes a torn tail from the last segment and keeps a copy of the segment as `<name>.broken`, if there is space.
    /// Any other damage is returned as an error and left unchanged.
    pub fn repair_on(fs: &dyn Fs, dir: &Path) -> Result<(), Error> {
        repair::repair(fs, dir)
    }

    /// Appends entries, then the hard state if it is given and not empty. With `sync`, everything appended so far is
    /// durable on return; otherwise it may still be in memory. A segment that has reached its length is closed, which
    /// always syncs.
    ///
    /// Entries must be consecutive. The first must follow the log's last entry or replace an earlier one.
    pub fn save(
        &mut self,
        hard_state: Option<&raftpb::HardState>,
        entries: &[raftpb::Entry],
        sync: bool,
    ) -> Result<(), Error> {
        self.check()?;
        let mut last = self.last_index;
        for entry in entries {
            if entry.index == LogIndex::ZERO || entry.index > last.saturating_add(1) {
                return Err(Error::SliceOutOfRange {
                    file: self.tail_path.clone(),
                    offset: self.position + self.buffer.len() as u64,
                    index: entry.index,
                    last,
                });
            }
            last = entry.index;
        }
        for entry in entries {
            self.append_entry(entry)?;
            self.last_index = entry.index;
        }
        if let Some(state) = hard_state
            && *state != raftpb::HardState::default()
        {
            self.append(record::STATE, state)?;
            self.hard_state = *state;
        }
        if self.end() >= self.options.segment_bytes {
            return self.cut();
        }
        if sync { self.sync() } else { Ok(()) }
    }

    /// Appends a snapshot's index, term and conf state, which are durable on return. The `.snap` file must be durable
    /// before the call: a record must never exist without its file.
    pub fn save_snapshot(&mut self, snapshot: &walpb::Snapshot) -> Result<(), Error> {
        self.append_snapshot(snapshot)?;
        self.sync()
    }

    fn append_snapshot(&mut self, snapshot: &walpb::Snapshot) -> Result<(), Error> {
        self.check()?;
        if snapshot.index > LogIndex::ZERO && snapshot.conf_state.is_none() {
            return Err(Error::ConfStateMissing {
                index: snapshot.index,
            });
        }
        self.append(record::SNAPSHOT, snapshot)?;
        self.last_index = self.last_index.max(snapshot.index);
        Ok(())
    }

    /// Revokes the snapshot records that a crash has left without their commit index, if there are any. `start` is the record that
    /// the log was opened from. It is repeated, so it is also the last one, from which etcd starts.
    pub fn revoke_waiting_snapshots(&mut self, start: &walpb::Snapshot) -> Result<(), Error> {
        if self.waiting_snapshot.take() > Some(self.hard_state.commit) {
            rare_branch!("a start revokes a snapshot record");
            self.append_snapshot(start)?;
            // The commit index makes the revocation final, also if the old log ends at the revoked index.
            let state = self.hard_state;
            self.save(Some(&state), &[], true)?;
        }
        Ok(())
    }

    /// Makes everything appended so far durable.
    pub fn sync(&mut self) -> Result<(), Error> {
        self.check()?;
        self.flush()?;
        if self.options.no_fsync {
            return Ok(());
        }
        let started = Instant::now();
        let synced = self.tail.sync().map_err(io("sync", &self.tail_path));
        self.options.metrics.wal_fsync.observe(started.elapsed());
        self.is_synced = synced.is_ok();
        self.poison(synced)
    }

    /// Unlocks the segments that contain only entries before `index`, except the last of them, so that [`Wal::purge`]
    /// can remove them.
    pub fn release_to(&mut self, index: LogIndex) {
        let newer = self
            .held
            .iter()
            .position(|held| held.index >= index)
            .unwrap_or(self.held.len());
        self.held.drain(..newer.saturating_sub(1));
    }

    /// Removes the oldest unlocked segments until `max_wals` segments are left (0 keeps all). Returns the removed
    /// names. The space of the segments may become free a little later.
    pub fn purge(&mut self, max_wals: usize) -> Result<Vec<String>, Error> {
        self.check()?;
        let mut removed = Vec::new();
        if max_wals == 0 {
            return Ok(removed);
        }
        let fs = &self.options.fs;
        let mut names = fs.list(&self.dir).map_err(io("list", &self.dir))?;
        names.retain(|name| parse_wal_name(name).is_some());
        let excess = names.len().saturating_sub(max_wals);
        let mut files = Vec::new();
        for name in names.into_iter().take(excess) {
            if self.held.iter().any(|held| held.name == name) {
                break;
            }
            let path = self.dir.join(&name);
            if self.options.upkeep == FileUpkeep::Threads && files.len() < BACKGROUND_CLOSES_MAX {
                // While the file is open, its removal frees no space and is quick. If it cannot be opened, the removal only takes longer.
                files.extend(fs.open(&path, OpenMode::Read).ok());
            }
            // A power failure must not leave a gap between the segments. So the previous removal is synced, also that of an earlier call.
            fs.sync_dir(&self.dir).map_err(io("sync", &self.dir))?;
            fs.remove_file(&path).map_err(io("remove", &path))?;
            removed.push(name);
        }
        close_in_background(files);
        Ok(removed)
    }

    /// Removes the unlocked segments up to the one with this sequence number.
    pub fn discard_through(&mut self, seq: u64) -> Result<(), Error> {
        if ferrite_injected_bugs::injected_bug!("scrub-removes-needed-segment") {
            self.release_to(LogIndex::MAX);
        }
        let kept = self.seq.saturating_sub(seq).max(1);
        self.purge(usize::try_from(kept).unwrap_or(usize::MAX))?;
        self.options
            .fs
            .sync_dir(&self.dir)
            .map_err(io("sync", &self.dir))
    }

    /// Writes and syncs the buffered records, then closes the log. Dropping a log also writes them, but cannot report
    /// an error.
    pub fn close(mut self) -> Result<(), Error> {
        self.sync()
    }

    /// Index of the last saved entry, or of the last snapshot record if that is larger.
    pub fn last_index(&self) -> LogIndex {
        self.last_index
    }

    /// The last saved hard state.
    pub fn hard_state(&self) -> &raftpb::HardState {
        &self.hard_state
    }

    /// Sequence number of the segment being appended to.
    #[cfg(feature = "simulated-disk")]
    pub fn segment(&self) -> u64 {
        self.seq
    }

    /// Length of the tail, including buffered records.
    fn end(&self) -> u64 {
        self.position + self.buffer.len() as u64
    }

    fn check(&mut self) -> Result<(), Error> {
        if self.failed.is_none() && self.preallocator.sync_failed() {
            self.failed = Some("an fsync of zeros ahead of the log failed".into());
        }
        match &self.failed {
            Some(cause) => Err(Error::Poisoned {
                cause: cause.clone(),
            }),
            None => Ok(()),
        }
    }

    fn poison<T>(&mut self, answer: Result<T, Error>) -> Result<T, Error> {
        if let Err(error) = &answer {
            self.failed.get_or_insert_with(|| error.to_string());
        }
        answer
    }

    fn append(&mut self, kind: i64, message: &impl Message) -> Result<(), Error> {
        self.scratch.clear();
        if message.encode(&mut self.scratch).is_err() {
            unreachable!("a vector grows as needed");
        }
        let padding = self.append_start(kind, &[]);
        self.buffer.resize(self.buffer.len() + padding, 0);
        self.flush_if_full()
    }

    /// Buffers the start of a record whose data is the scratch buffer and then `rest`. Returns the length of its padding.
    fn append_start(&mut self, kind: i64, rest: &[u8]) -> usize {
        let mark = match std::mem::take(&mut self.is_synced) && self.buffer.is_empty() {
            true => crate::sync_mark::mark_at(self.position),
            false => 0,
        };
        let (crc, padding) =
            record::append_start(&mut self.buffer, kind, &self.scratch, rest, self.crc, mark);
        self.crc = crc;
        padding
    }

    fn flush_if_full(&mut self) -> Result<(), Error> {
        if self.buffer.len() > BUFFER_BYTES_MAX {
            self.flush()?;
        }
        Ok(())
    }

    /// Appends an entry. Small data is copied into the buffer. Large data is written at once, after the buffered records.
    fn append_entry(&mut self, entry: &raftpb::Entry) -> Result<(), Error> {
        if entry.data.is_empty() {
            return self.append(record::ENTRY, entry);
        }
        self.scratch.clear();
        entry.encode_before_data(&mut self.scratch);
        let data = &entry.data;
        let padding = self.append_start(record::ENTRY, data);
        if entry.has_large_data() {
            // The two writes meet at the border of a sector. A power failure could otherwise leave a sector with only the first
            // part, and the reader takes a record for torn only if its whole part of a sector is zero.
            let to_border = self.end().next_multiple_of(record::SECTOR_BYTES) - self.end();
            let (head, rest) = data.split_at(data.len().min(to_border as usize));
            self.buffer.extend_from_slice(head);
            return self.write(rest, padding);
        }
        self.buffer.extend_from_slice(data);
        self.buffer.resize(self.buffer.len() + padding, 0);
        self.flush_if_full()
    }

    /// Writes the buffered records, so that they survive the end of the process.
    pub fn flush(&mut self) -> Result<(), Error> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        self.write(&[], 0)
    }

    /// Writes the buffer, then `data`, then `padding` zeros.
    fn write(&mut self, data: &[u8], padding: usize) -> Result<(), Error> {
        assert_eq!(self.position % 8, 0, "records start at multiples of 8");
        let data_at = self.end();
        let data_end = data_at + data.len() as u64;
        let end = data_end + padding as u64;
        let started = Instant::now();
        let parts = [
            (self.position, self.buffer.as_slice()),
            (data_at, data),
            (data_end, &[0; 8][..padding]),
        ];
        let written = self
            .region
            .make_room(end)
            .and_then(|()| {
                let mut parts = parts.iter().filter(|(_, bytes)| !bytes.is_empty());
                parts.try_for_each(|(at, bytes)| self.tail.write_at(*at, bytes))
            })
            .map_err(io("write", &self.tail_path));
        let metrics = &self.options.metrics;
        metrics.wal_write.observe(started.elapsed());
        metrics.wal_write_bytes.add(end - self.position);
        self.poison(written)?;
        self.position = end;
        self.buffer.clear();
        self.buffer.shrink_to(BUFFER_BYTES_MAX);
        self.preallocator.written(&self.region, end);
        Ok(())
    }

    /// Closes the last segment and begins a new one.
    pub fn cut(&mut self) -> Result<(), Error> {
        self.check()?;
        let cut = self.try_cut();
        self.poison(cut)
    }

    /// The records with which a segment begins, and the running checksum after them.
    fn segment_header(&self) -> (Vec<u8>, u32) {
        let mut bytes = Vec::new();
        // The checksum record has no data, so the checksum continues unchanged.
        let crc = record::append(&mut bytes, record::CRC, &[], self.crc);
        let mut crc = record::append(&mut bytes, record::METADATA, &self.metadata, crc);
        if self.hard_state != raftpb::HardState::default() {
            let state = self.hard_state.encode_to_vec();
            crc = record::append(&mut bytes, record::STATE, &state, crc);
        }
        (bytes, crc)
    }

    fn try_cut(&mut self) -> Result<(), Error> {
        self.flush()?;
        // A closed segment has no zeros after its last record.
        self.tail
            .set_len(self.position)
            .map_err(io("truncate", &self.tail_path))?;
        self.sync()?;

        let fs = self.options.fs.clone();
        let spare = self.preallocator.take_spare()?;
        let lock = fs
            .open(&spare.path, OpenMode::Write)
            .map_err(io("open", &spare.path))?;
        lock.try_lock().map_err(io("lock", &spare.path))?;
        let tail = fs
            .open(&spare.path, OpenMode::Write)
            .map_err(io("open", &spare.path))?;
        let (bytes, crc) = self.segment_header();
        let position = bytes.len() as u64;
        spare
            .region
            .make_room(position)
            .and_then(|()| tail.write_at(0, &bytes))
            .map_err(io("write", &spare.path))?;
        if !self.options.no_fsync {
            tail.sync().map_err(io("sync", &spare.path))?;
        }
        let seq = self.seq + 1;
        let index = self.last_index + 1;
        let name = wal_name(seq, index);
        let path = self.dir.join(&name);
        fs.rename(&spare.path, &path)
            .map_err(io("rename", &spare.path))?;
        if !self.options.no_fsync {
            fs.sync_dir(&self.dir).map_err(io("sync", &self.dir))?;
        }
        self.held.push(LockedSegment {
            index,
            name,
            _file: lock,
        });
        self.crc = crc;
        self.seq = seq;
        self.tail = tail;
        self.tail_path = path;
        self.position = position;
        self.region = spare.region;
        self.preallocator.set_tail(self.region.clone(), position);
        Ok(())
    }
}

impl Drop for Wal {
    fn drop(&mut self) {
        if self.failed.is_none() && !self.buffer.is_empty() {
            // These records were never acknowledged, so losing them is safe.
            let _ = self.flush();
        }
    }
}

/// Closes removed segments on another thread. The kernel frees the pages and blocks of a removed file when it is closed. That can take
/// a tenth of a second for a segment, and appends must not wait for it.
fn close_in_background(files: Vec<Box<dyn LogFile>>) {
    if !files.is_empty() {
        // If no thread can be started, this call closes the files.
        let _ = std::thread::Builder::new()
            .name("wal-purge".into())
            .spawn(move || drop(files));
    }
}

/// Whether the error means that the directory does not exist.
fn is_absent(error: &std::io::Error) -> bool {
    use std::io::ErrorKind::{NotADirectory, NotFound};
    matches!(error.kind(), NotFound | NotADirectory)
}
