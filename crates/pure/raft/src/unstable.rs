//! The unstable part of the log: entries, and possibly a snapshot, that are not known to be durable.
//!
//! They are returned once for writing ("in progress"). They stay here until the write is reported as complete,
//! because the storage may not contain them before that.

use ferrite_proto::raftpb::{Entry, Snapshot};
use ferrite_proto::{LogIndex, Term};

use crate::mem_storage::index_and_term;

/// Identifies an entry: two entries with the same term and index are equal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EntryId {
    pub(crate) term: Term,
    pub(crate) index: LogIndex,
}

#[derive(Clone, Debug)]
pub(crate) struct Unstable {
    /// A snapshot that replaces the log, until it is installed.
    pub(crate) snapshot: Option<Snapshot>,
    snapshot_in_progress: bool,
    /// `entries[i]` has index `offset + i`. The entries may overlap the stored log; the next write then truncates it
    /// first.
    pub(crate) entries: Vec<Entry>,
    pub(crate) offset: LogIndex,
    /// Entries before this index are being written.
    pub(crate) offset_in_progress: LogIndex,
}

impl Unstable {
    pub(crate) fn new(offset: LogIndex) -> Self {
        Self {
            snapshot: None,
            snapshot_in_progress: false,
            entries: Vec::new(),
            offset,
            offset_in_progress: offset,
        }
    }

    pub(crate) fn first_index(&self) -> Option<LogIndex> {
        self.snapshot.as_ref().map(|s| index_and_term(s).0 + 1)
    }

    pub(crate) fn last_index(&self) -> Option<LogIndex> {
        if self.entries.is_empty() {
            return self.snapshot.as_ref().map(|s| index_and_term(s).0);
        }
        Some(self.offset + self.entries.len() as u64 - 1)
    }

    pub(crate) fn term(&self, index: LogIndex) -> Option<Term> {
        if let Some(at) = index.0.checked_sub(self.offset.0) {
            return self.entries.get(usize::try_from(at).ok()?).map(|e| e.term);
        }
        let (snapshot_index, term) = index_and_term(self.snapshot.as_ref()?);
        (snapshot_index == index).then_some(term)
    }

    /// Entries that were not returned for writing yet.
    pub(crate) fn next_entries(&self) -> &[Entry] {
        &self.entries[(self.offset_in_progress - self.offset) as usize..]
    }

    /// The snapshot, if it was not returned for writing yet.
    pub(crate) fn next_snapshot(&self) -> Option<&Snapshot> {
        let snapshot = self.snapshot.as_ref();
        snapshot.filter(|_| !self.snapshot_in_progress)
    }

    /// Records that everything was returned for writing.
    pub(crate) fn accept_in_progress(&mut self) {
        if let Some(last) = self.entries.last() {
            self.offset_in_progress = last.index + 1;
        }
        self.snapshot_in_progress = self.snapshot.is_some();
    }

    /// Drops the entries up to `id`, which is durable. Does nothing if that entry was replaced in the meantime,
    /// because its replacement is still being written.
    pub(crate) fn stable_to(&mut self, id: EntryId) {
        if id.index < self.offset || self.term(id.index) != Some(id.term) {
            return;
        }
        let n = (id.index + 1 - self.offset) as usize;
        self.entries.drain(..n);
        // Release the memory after a burst of entries.
        if self.entries.capacity() > 1024 && self.entries.len() < self.entries.capacity() / 4 {
            self.entries.shrink_to(self.entries.capacity() / 2);
        }
        self.offset = id.index + 1;
        self.offset_in_progress = self.offset_in_progress.max(self.offset);
    }

    pub(crate) fn stable_snapshot_to(&mut self, index: LogIndex) {
        if self
            .snapshot
            .as_ref()
            .is_some_and(|s| index_and_term(s).0 == index)
        {
            self.snapshot = None;
            self.snapshot_in_progress = false;
        }
    }

    /// Replaces everything by a snapshot.
    pub(crate) fn restore(&mut self, snapshot: Snapshot) {
        self.offset = index_and_term(&snapshot).0 + 1;
        self.offset_in_progress = self.offset;
        self.entries = Vec::new();
        self.snapshot = Some(snapshot);
        self.snapshot_in_progress = false;
    }

    /// Inserts the entries and drops all existing ones from their first index on.
    pub(crate) fn truncate_and_append(&mut self, mut entries: Vec<Entry>) {
        let Some(from) = entries.first().map(|e| e.index) else {
            return;
        };
        if from <= self.offset {
            self.entries = entries;
            self.offset = from;
            self.offset_in_progress = from;
            return;
        }
        let keep = (from - self.offset) as usize;
        assert!(
            keep <= self.entries.len(),
            "entries from {from} would leave a gap after {}",
            self.offset + self.entries.len() as u64 - 1
        );
        self.entries.truncate(keep);
        self.entries.append(&mut entries);
        self.offset_in_progress = self.offset_in_progress.min(from);
    }

    /// The entries in `[lo, hi)`, which must all be here.
    pub(crate) fn slice(&self, lo: LogIndex, hi: LogIndex) -> &[Entry] {
        &self.entries[(lo - self.offset) as usize..(hi - self.offset) as usize]
    }
}

#[cfg(test)]
mod tests {
    use ferrite_fixtures as fixtures;

    use super::*;

    fn entries(range: std::ops::Range<u64>, term: Term) -> Vec<Entry> {
        let entry = |index| fixtures::entry(index, term, "");
        range.map(LogIndex).map(entry).collect()
    }

    fn unstable() -> Unstable {
        let mut u = Unstable::new(LogIndex(5));
        u.truncate_and_append(entries(5..8, Term(1)));
        u
    }

    fn id(index: u64, term: u64) -> EntryId {
        EntryId {
            term: Term(term),
            index: LogIndex(index),
        }
    }

    #[test]
    fn unstable_entries_are_handed_out_once() {
        let mut u = unstable();
        assert_eq!(u.next_entries().len(), 3);
        u.accept_in_progress();
        assert_eq!(u.next_entries().len(), 0);
        u.truncate_and_append(entries(8..9, Term(1)));
        assert_eq!(u.next_entries(), entries(8..9, Term(1)));
        // Replacing entries that are being written returns the new ones for writing again.
        u.truncate_and_append(entries(6..8, Term(2)));
        assert_eq!(u.next_entries(), entries(6..8, Term(2)));
        assert_eq!(u.term(LogIndex(5)), Some(Term(1)));
        assert_eq!(u.term(LogIndex(8)), None);
    }

    #[test]
    fn a_superseded_write_does_not_mark_entries_stable() {
        let mut u = unstable();
        u.accept_in_progress();
        u.truncate_and_append(entries(6..8, Term(2)));
        u.stable_to(id(7, 1));
        assert_eq!(u.entries.len(), 3, "entry 7 of term 1 is gone");
        u.stable_to(id(5, 1));
        assert_eq!((u.offset, u.entries.len()), (LogIndex(6), 2));
        u.stable_to(id(9, 2));
        u.stable_to(id(3, 1));
        assert_eq!((u.offset, u.entries.len()), (LogIndex(6), 2));
    }

    #[test]
    fn replacing_entries_before_the_offset_moves_the_offset() {
        let mut u = unstable();
        u.accept_in_progress();
        u.truncate_and_append(entries(3..5, Term(2)));
        assert_eq!((u.offset, u.last_index()), (LogIndex(3), Some(LogIndex(4))));
        assert_eq!(u.next_entries().len(), 2);
    }
}
