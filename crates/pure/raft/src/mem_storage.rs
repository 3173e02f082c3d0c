//! The in-memory log, from which a member sends entries to its followers. The owner must make the entries durable
//! itself.

use bytes::Bytes;
use ferrite_proto::raftpb::{ConfState, Entry, HardState, Snapshot, SnapshotMetadata};
use ferrite_proto::{LogIndex, Term};

use crate::sizes;
use crate::storage::{Storage, StorageError};

/// A [`Storage`] in memory.
#[derive(Clone, Debug, Default)]
pub struct MemStorage {
    hard_state: HardState,
    snapshot: Snapshot,
    /// Index and term of the last compacted entry.
    compacted: (LogIndex, Term),
    /// `entries[i]` has index `compacted.0 + 1 + i`.
    entries: Vec<Entry>,
    /// Payload bytes of `entries`.
    bytes: u64,
}

impl MemStorage {
    /// Creates an empty log.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates an empty log of a cluster with this configuration. For tests, and for a bootstrap without conf changes
    /// in the log.
    #[must_use]
    pub fn with_conf_state(conf_state: ConfState) -> Self {
        let mut storage = Self::default();
        storage.snapshot.metadata = Some(SnapshotMetadata {
            conf_state: Some(conf_state),
            index: LogIndex::ZERO,
            term: Term::ZERO,
        });
        storage
    }

    /// Saves the term, the vote and the commit index.
    pub fn set_hard_state(&mut self, hard_state: HardState) {
        self.hard_state = hard_state;
    }

    /// The saved term, vote and commit index.
    #[must_use]
    pub fn hard_state(&self) -> &HardState {
        &self.hard_state
    }

    /// The entries in memory.
    #[must_use]
    pub fn log(&self) -> &[Entry] {
        &self.entries
    }

    /// Payload bytes of the entries in memory.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Appends entries and replaces existing ones from their first index on. Compacted entries are ignored.
    ///
    /// # Errors
    /// `Gap` if the first entry does not follow the log.
    pub fn append(&mut self, entries: &[Entry]) -> Result<(), StorageError> {
        let Some(last) = entries.last() else {
            return Ok(());
        };
        let first = self.first_index();
        if last.index < first {
            return Ok(());
        }
        let skip = first.since(entries[0].index) as usize;
        let entries = entries.get(skip..).unwrap_or_default();
        let Some(head) = entries.first() else {
            return Ok(());
        };
        let at = (head.index - first) as usize;
        if at > self.entries.len() {
            return Err(StorageError::Gap {
                last_index: self.last_index(),
                index: head.index,
            });
        }
        self.bytes -= sizes::payload_size(&self.entries[at..]);
        self.entries.truncate(at);
        self.entries.extend_from_slice(entries);
        self.bytes += sizes::payload_size(entries);
        Ok(())
    }

    /// Replaces the whole log by a snapshot.
    ///
    /// # Errors
    /// `SnapshotOutOfDate` if the current snapshot is not older.
    pub fn apply_snapshot(&mut self, snapshot: Snapshot) -> Result<(), StorageError> {
        let (index, term) = index_and_term(&snapshot);
        let held = index_and_term(&self.snapshot).0;
        // After a bootstrap the snapshot may contain only a configuration, at index 0.
        if held != LogIndex::ZERO && held >= index {
            return Err(StorageError::SnapshotOutOfDate);
        }
        self.snapshot = snapshot;
        self.compacted = (index, term);
        self.entries = Vec::new();
        self.bytes = 0;
        Ok(())
    }

    /// Makes the state at `index` the snapshot to send. `conf_state`, if given, replaces the current one.
    ///
    /// # Errors
    /// `SnapshotOutOfDate` if the current snapshot is not older; `Unavailable` if `index` is beyond the end of the
    /// log; `Compacted` if it is before the start.
    pub fn create_snapshot(
        &mut self,
        index: LogIndex,
        conf_state: Option<ConfState>,
        data: Bytes,
    ) -> Result<Snapshot, StorageError> {
        if index <= index_and_term(&self.snapshot).0 {
            return Err(StorageError::SnapshotOutOfDate);
        }
        let term = self.term(index)?;
        let held = self.snapshot.metadata.take();
        self.snapshot = Snapshot {
            data,
            metadata: Some(SnapshotMetadata {
                conf_state: conf_state.or_else(|| held.and_then(|m| m.conf_state)),
                index,
                term,
            }),
        };
        Ok(self.snapshot.clone())
    }

    /// Drops all entries up to and including `index`. The caller must not drop entries that are not applied yet.
    ///
    /// # Errors
    /// `Compacted` if they are already dropped; `Unavailable` if `index` is beyond the end of the log.
    pub fn compact(&mut self, index: LogIndex) -> Result<(), StorageError> {
        if index <= self.compacted.0 {
            return Err(StorageError::Compacted);
        }
        let term = self.term(index)?;
        let n = (index - self.compacted.0) as usize;
        self.bytes -= sizes::payload_size(&self.entries[..n]);
        self.entries.drain(..n);
        self.compacted = (index, term);
        Ok(())
    }
}

impl Storage for MemStorage {
    fn initial_state(&self) -> Result<(HardState, ConfState), StorageError> {
        let meta = self.snapshot.metadata.as_ref();
        let conf_state = meta.and_then(|m| m.conf_state.clone()).unwrap_or_default();
        Ok((self.hard_state, conf_state))
    }

    fn entries(
        &self,
        lo: LogIndex,
        hi: LogIndex,
        max_size: u64,
    ) -> Result<Vec<Entry>, StorageError> {
        if lo <= self.compacted.0 {
            return Err(StorageError::Compacted);
        }
        let first = self.first_index();
        let range = (lo - first) as usize..hi.since(first) as usize;
        let entries = self.entries.get(range).ok_or(StorageError::Unavailable)?;
        Ok(sizes::limit_size(entries, max_size).to_vec())
    }

    fn term(&self, index: LogIndex) -> Result<Term, StorageError> {
        if index < self.compacted.0 {
            return Err(StorageError::Compacted);
        }
        if index == self.compacted.0 {
            return Ok(self.compacted.1);
        }
        let entry = self.entries.get((index - self.compacted.0 - 1) as usize);
        entry.map(|e| e.term).ok_or(StorageError::Unavailable)
    }

    fn first_index(&self) -> LogIndex {
        self.compacted.0 + 1
    }

    fn last_index(&self) -> LogIndex {
        self.compacted.0 + self.entries.len() as u64
    }

    fn snapshot(&self) -> Result<Snapshot, StorageError> {
        Ok(self.snapshot.clone())
    }
}

/// Index and term of a snapshot; zeros if it has no metadata.
pub(crate) fn index_and_term(snapshot: &Snapshot) -> (LogIndex, Term) {
    let meta = snapshot.metadata.as_ref();
    meta.map_or((LogIndex::ZERO, Term::ZERO), |m| (m.index, m.term))
}

#[cfg(test)]
mod tests {
    use ferrite_fixtures as fixtures;

    use super::*;

    fn entry(index: u64, term: u64) -> Entry {
        fixtures::entry(LogIndex(index), Term(term), "12345")
    }

    fn storage() -> MemStorage {
        let mut s = MemStorage::new();
        s.append(&[1, 2, 3, 4, 5].map(|i| entry(i, i))).unwrap();
        s.compact(LogIndex(2)).unwrap();
        s
    }

    #[test]
    fn index_range_and_terms_stay_known_after_a_compaction() {
        let s = storage();
        assert_eq!(
            (s.first_index(), s.last_index(), s.bytes()),
            (LogIndex(3), LogIndex(5), 15)
        );
        assert_eq!(s.term(LogIndex(1)), Err(StorageError::Compacted));
        assert_eq!(s.term(LogIndex(2)), Ok(Term(2)));
        assert_eq!(s.term(LogIndex(5)), Ok(Term(5)));
        assert_eq!(s.term(LogIndex(6)), Err(StorageError::Unavailable));
        assert_eq!(
            s.entries(LogIndex(2), LogIndex(4), u64::MAX),
            Err(StorageError::Compacted)
        );
        assert_eq!(
            s.entries(LogIndex(3), LogIndex(7), u64::MAX),
            Err(StorageError::Unavailable)
        );
        assert_eq!(s.entries(LogIndex(3), LogIndex(6), 0).unwrap().len(), 1);
        let two = sizes::encoded_size(&[entry(3, 3), entry(4, 4)]);
        assert_eq!(s.entries(LogIndex(3), LogIndex(6), two).unwrap().len(), 2);
        assert_eq!(
            s.entries(LogIndex(3), LogIndex(6), u64::MAX).unwrap().len(),
            3
        );
    }

    #[test]
    fn append_replaces_the_tail_and_refuses_a_gap() {
        let mut s = storage();
        s.append(&[entry(1, 1), entry(2, 2)]).unwrap();
        assert_eq!(s.last_index(), LogIndex(5));
        s.append(&[entry(2, 2), entry(3, 6)]).unwrap();
        assert_eq!(
            (s.last_index(), s.term(LogIndex(3)), s.bytes()),
            (LogIndex(3), Ok(Term(6)), 5)
        );
        let gap = StorageError::Gap {
            last_index: LogIndex(3),
            index: LogIndex(5),
        };
        assert_eq!(s.append(&[entry(5, 6)]), Err(gap));
    }

    #[test]
    fn snapshots_only_move_forward() {
        let mut s = storage();
        let cs = fixtures::voters([1, 2]);
        let snap = s
            .create_snapshot(LogIndex(4), Some(cs.clone()), Bytes::from_static(b"x"))
            .unwrap();
        assert_eq!(index_and_term(&snap), (LogIndex(4), Term(4)));
        assert_eq!(
            s.create_snapshot(LogIndex(4), None, Bytes::new()),
            Err(StorageError::SnapshotOutOfDate)
        );
        assert_eq!(
            s.create_snapshot(LogIndex(9), None, Bytes::new()),
            Err(StorageError::Unavailable)
        );
        let mut other = MemStorage::new();
        other.apply_snapshot(snap.clone()).unwrap();
        assert_eq!(
            (other.first_index(), other.last_index()),
            (LogIndex(5), LogIndex(4))
        );
        assert_eq!(other.initial_state().unwrap().1, cs);
        assert_eq!(
            other.apply_snapshot(snap),
            Err(StorageError::SnapshotOutOfDate)
        );
    }
}
