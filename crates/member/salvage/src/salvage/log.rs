//! The member's log, as far as a salvage or a recovery needs it, and the parts of its requests. The log is only read.

use std::ops::Bound;
use std::path::{Path, PathBuf};

use ferrite_apply::AppliedPosition;
use ferrite_datadir::disk::Disk;
use ferrite_datadir::log_position::{is_other_entry, term_of};
use ferrite_datadir::members;
use ferrite_membership::{Cluster, ClusterId, Version};
use ferrite_proto::etcdserverpb::request_op::Request;
use ferrite_proto::etcdserverpb::{Compare, DeleteRangeRequest, InternalRaftRequest, PutRequest};
use ferrite_proto::raftpb::{Entry, EntryType};
use ferrite_proto::{LogIndex, MemberId, Term, walpb};
use ferrite_wal::Wal;
use ferrite_wal::fs::{Fs, OpenMode, RealFs};
use ferrite_wal::names::{parse_wal_name, snap_name};

use super::error::SalvageError;

/// The entries after this many snapshot records are held in memory. The previous commit may be older than the last record.
const SNAPSHOTS_MAX: usize = 3;

/// The end of a log.
pub struct Log {
    dir: PathBuf,
    /// The ID of the member.
    pub member_id: MemberId,
    /// The ID of its cluster.
    pub cluster_id: ClusterId,
    /// The saved commit index.
    pub commit: LogIndex,
    /// The snapshot record before the first entry.
    pub start: walpb::Snapshot,
    /// The entries. Those after the commit index count too: it is saved later than a write is acknowledged.
    pub entries: Vec<Entry>,
}

impl Log {
    /// Reads enough entries to continue the previous commit of the database too.
    pub fn read(dir: &Path) -> Result<Self, SalvageError> {
        // Damage before the newest record only shortens the result.
        let mut records = Wal::valid_snapshots_on(&RealFs, dir).unwrap_or_default();
        records.drain(..records.len().saturating_sub(SNAPSHOTS_MAX));
        let longest = records
            .iter()
            .find_map(|record| Log::read_from(dir, Some(record.clone())).ok());
        longest.map_or_else(|| Log::read_from(dir, None), Ok)
    }

    /// Reads the entries after a snapshot record. `None` stands for the newest one, with which a member starts.
    pub fn read_from(dir: &Path, record: Option<walpb::Snapshot>) -> Result<Self, SalvageError> {
        let refusal = |reason: String| SalvageError::Log {
            dir: dir.to_owned(),
            reason,
        };
        if is_in_use(dir) {
            return Err(refusal("a running member uses it".to_owned()));
        }
        let unreadable = |error: ferrite_wal::Error| refusal(error.to_string());
        let start = match record {
            Some(record) => record,
            None => Wal::newest_valid_snapshot(dir)
                .map_err(unreadable)?
                .unwrap_or_default(),
        };
        let read = Wal::read(dir, &start).map_err(unreadable)?;
        let log = Log {
            dir: dir.to_owned(),
            member_id: read.metadata.node_id,
            cluster_id: ClusterId(read.metadata.cluster_id),
            commit: read.hard_state.commit,
            start,
            entries: read.entries,
        };
        log.after(read.hard_state.commit)?;
        Ok(log)
    }

    /// The term and the index of the last entry.
    pub fn end(&self) -> (Term, LogIndex) {
        let start = (self.start.term, self.start.index);
        self.entries
            .last()
            .map_or(start, |last| (last.term, last.index))
    }

    /// Corrects the members that a database of etcd 3.4 or 3.5 has `stored` at its `applied` index, as a start does.
    pub fn members(
        &self,
        database: &Path,
        stored: &Cluster,
        applied: LogIndex,
    ) -> Result<Cluster, SalvageError> {
        let path = database.with_file_name(snap_name(self.start.term, self.start.index));
        let snapshot = match Disk::real()
            .snap_dir(path.parent().unwrap_or(&path))
            .load(&path)
        {
            Err(error @ ferrite_wal::Error::Io { .. }) if path.exists() => {
                return Err(SalvageError::Snapshot(error));
            }
            // A start does without a missing or damaged file too.
            loaded => loaded.ok(),
        };
        Ok(members::of_log(
            &self.start,
            snapshot.as_ref(),
            &self.entries,
            applied,
            stored,
        )?)
    }

    /// All files of the log, also those before its first entry.
    pub fn segments(&self) -> impl Iterator<Item = PathBuf> {
        segments(&self.dir)
    }

    /// Whether a database has `applied` entries that have replaced the end of this log. A crash of etcd can leave that.
    pub fn is_outdated(&self, applied: AppliedPosition, cluster_version: Option<Version>) -> bool {
        term_of(&self.entries, applied.index)
            .is_some_and(|term| is_other_entry(applied, cluster_version, term, self.commit))
    }

    /// Returns the entries that continue a database. An outdated log has none.
    pub fn continuing(
        &self,
        applied: AppliedPosition,
        cluster_version: Option<Version>,
    ) -> Result<&[Entry], SalvageError> {
        match self.is_outdated(applied, cluster_version) {
            true => Ok(&[]),
            false => self.after(applied.index),
        }
    }

    /// Returns the entries after an index, which the log must reach.
    pub fn after(&self, index: LogIndex) -> Result<&[Entry], SalvageError> {
        let skipped = index
            .0
            .checked_sub(self.start.index.0)
            .and_then(|count| usize::try_from(count).ok());
        skipped
            .and_then(|skipped| self.entries.get(skipped..))
            .ok_or_else(|| SalvageError::Log {
                dir: self.dir.clone(),
                reason: format!(
                    "it has {} entries after index {}, and must continue index {index}",
                    self.entries.len(),
                    self.start.index
                ),
            })
    }
}

/// Whether a process has locked a segment. A mistyped `--wal-dir` may be that of another member.
fn is_in_use(dir: &Path) -> bool {
    segments(dir).any(|path| {
        let locked = RealFs
            .open(&path, OpenMode::Write)
            .and_then(|segment| segment.try_lock());
        locked.is_err_and(|error| error.kind() == std::io::ErrorKind::WouldBlock)
    })
}

fn segments(dir: &Path) -> impl Iterator<Item = PathBuf> {
    let names = RealFs.list(dir).unwrap_or_default().into_iter();
    names
        .filter(|name| parse_wal_name(name).is_some())
        .map(|name| dir.join(name))
}

/// What an entry may read and write, in all branches of its transactions.
#[derive(Default)]
pub struct Parts {
    pub compares: Vec<Compare>,
    pub puts: Vec<PutRequest>,
    pub deletes: Vec<DeleteRangeRequest>,
    /// Whether it reads at a given revision. The whole transaction fails if that does not exist.
    pub names_revision: bool,
    /// The lease that it grants or revokes.
    pub lease: Option<i64>,
}

impl Parts {
    pub fn of(entry: &Entry) -> Self {
        if entry.entry_type != EntryType::EntryNormal as i32 {
            return Parts::default();
        }
        ferrite_apply::read_request(&entry.data, Parts::of_request).unwrap_or_default()
    }

    fn of_request(request: InternalRaftRequest) -> Self {
        let mut parts = Parts {
            puts: Vec::from_iter(request.put),
            deletes: Vec::from_iter(request.delete_range),
            lease: request
                .lease_grant
                .map(|grant| grant.id)
                .or(request.lease_revoke.map(|revoke| revoke.id)),
            ..Parts::default()
        };
        let mut pending = Vec::from_iter(request.txn);
        while let Some(txn) = pending.pop() {
            parts.compares.extend(txn.compare);
            for request in txn
                .success
                .into_iter()
                .chain(txn.failure)
                .filter_map(|op| op.request)
            {
                match request {
                    Request::RequestRange(range) => parts.names_revision |= range.revision != 0,
                    Request::RequestPut(put) => parts.puts.push(put),
                    Request::RequestDeleteRange(delete) => parts.deletes.push(delete),
                    Request::RequestTxn(nested) => pending.push(nested),
                }
            }
        }
        parts
    }
}

/// The keys that a request names by `key` and `range_end`, as bounds for a sorted collection.
pub fn bounds<'a>(key: &'a [u8], range_end: &'a [u8]) -> (Bound<&'a [u8]>, Bound<&'a [u8]>) {
    let end = match range_end {
        [] => Bound::Included(key),
        [0] => Bound::Unbounded,
        end => Bound::Excluded(end.max(key)),
    };
    (Bound::Included(key), end)
}

#[cfg(test)]
mod tests {
    use ferrite_proto::raftpb::HardState;

    use super::*;

    #[test]
    fn entries_that_a_leaders_snapshot_has_discarded_are_not_replayed() {
        for (snapshot_term, count) in [(1, 9), (2, 0)] {
            let scratch = tempfile::tempdir().unwrap();
            let dir = scratch.path().join("wal");
            let mut wal = Wal::create(&dir, &Default::default(), Default::default()).unwrap();
            let entry = |index| Entry {
                term: Term(1),
                index: LogIndex(index),
                ..Entry::default()
            };
            wal.save(None, &Vec::from_iter((1..=9).map(entry)), false)
                .unwrap();
            let (index, term) = (LogIndex(5), Term(snapshot_term));
            let conf_state = Some(Default::default());
            wal.save_snapshot(&walpb::Snapshot {
                index,
                term,
                conf_state,
            })
            .unwrap();
            let state = HardState {
                term,
                vote: MemberId::NONE,
                commit: index,
            };
            wal.save(Some(&state), &[], true).unwrap();
            drop(wal);
            assert_eq!(Log::read(&dir).unwrap().entries.len(), count);
        }
    }

    #[test]
    fn an_outdated_end_of_the_log_does_not_continue_the_database() {
        let entry = |index| Entry {
            index: LogIndex(index),
            term: Term(2),
            ..Entry::default()
        };
        let log = Log {
            dir: PathBuf::new(),
            member_id: MemberId(1),
            cluster_id: ClusterId(1),
            commit: LogIndex::ZERO,
            start: walpb::Snapshot::default(),
            entries: vec![entry(1), entry(2)],
        };
        for (term, count) in [(Term(2), 1), (Term(3), 0)] {
            let index = LogIndex(1);
            let entries =
                log.continuing(AppliedPosition { index, term }, Some(Version::new(3, 7, 0)));
            assert_eq!(entries.map(<[Entry]>::len).ok(), Some(count));
        }
    }
}
