//! The whole log: the stored part, the unstable part, and the committed and applied indexes.

use ferrite_injected_bugs::injected_bug;
use ferrite_proto::raftpb::{Entry, Snapshot};
use ferrite_proto::{LogIndex, MemberId, Term};

use crate::error::Error;
use crate::sizes;
use crate::storage::{Storage, StorageError};
use crate::unstable::Unstable;

pub(crate) use crate::unstable::EntryId;

/// The log. Always `applied <= applying <= committed <= last_index`.
#[derive(Clone, Debug)]
pub(crate) struct RaftLog<S> {
    pub(crate) storage: S,
    pub(crate) unstable: Unstable,
    /// Entries up to this index are durable on a quorum.
    pub(crate) committed: LogIndex,
    /// Committed entries after this index are not applied.
    pub(crate) commit_limit: LogIndex,
    /// The member that the first of those entries removes.
    pub(crate) leaving: Option<MemberId>,
    /// Entries up to this index were returned for applying.
    pub(crate) applying: LogIndex,
    /// Entries up to this index were reported as applied.
    pub(crate) applied: LogIndex,
    max_applying_size: u64,
    applying_size: u64,
    /// No more entries are returned until some are reported as applied.
    applying_paused: bool,
}

impl<S: Storage> RaftLog<S> {
    /// Opens the stored log. Entries up to the last compaction count as committed and applied.
    pub(crate) fn new(storage: S, max_applying_size: u64) -> Result<Self, Error> {
        let (first, last) = (storage.first_index(), storage.last_index());
        if first == LogIndex::ZERO || last.saturating_add(1) < first || last >= LogIndex::MAX - 1 {
            let reason = format!("the stored log's range [{first}, {last}] is impossible");
            return Err(Error::InvalidConfig(reason));
        }
        Ok(Self {
            unstable: Unstable::new(last + 1),
            storage,
            committed: first - 1,
            commit_limit: LogIndex::MAX,
            leaving: None,
            applying: first - 1,
            applied: first - 1,
            max_applying_size,
            applying_size: 0,
            applying_paused: false,
        })
    }

    pub(crate) fn first_index(&self) -> LogIndex {
        let unstable = self.unstable.first_index();
        unstable.unwrap_or_else(|| self.storage.first_index())
    }

    pub(crate) fn last_index(&self) -> LogIndex {
        let unstable = self.unstable.last_index();
        unstable.unwrap_or_else(|| self.storage.last_index())
    }

    /// The term of an entry. Also known for the index just before the first entry.
    pub(crate) fn term(&self, index: LogIndex) -> Result<Term, StorageError> {
        // Check the unstable part first: most lookups are for it, and it needs no storage access.
        if let Some(term) = self.unstable.term(index) {
            return Ok(term);
        }
        if index.saturating_add(1) < self.first_index() {
            return Err(StorageError::Compacted);
        }
        if index > self.last_index() {
            return Err(StorageError::Unavailable);
        }
        self.storage.term(index)
    }

    pub(crate) fn last_entry_id(&self) -> EntryId {
        let index = self.last_index();
        match self.term(index) {
            Ok(term) => EntryId { term, index },
            Err(e) => {
                panic!("the storage does not know the term of its own last entry {index}: {e}")
            }
        }
    }

    pub(crate) fn matches(&self, id: EntryId) -> bool {
        self.term(id.index).is_ok_and(|term| term == id.term)
    }

    /// Whether a log that ends with the entry `other_last` contains every entry of this log that may be committed.
    pub(crate) fn is_up_to_date(&self, other_last: EntryId) -> bool {
        let own_last = self.last_entry_id();
        (other_last.term, other_last.index) >= (own_last.term, own_last.index)
    }

    /// Appends a leader's entries, which follow `prev`, and updates the commit index. Returns the index of the last
    /// one, or `None` if this log does not contain `prev`. The caller has validated the entries.
    pub(crate) fn maybe_append(
        &mut self,
        prev: EntryId,
        mut entries: Vec<Entry>,
        commit: LogIndex,
    ) -> Result<Option<LogIndex>, Error> {
        let unchecked =
            injected_bug!("append-without-term-check") && prev.index <= self.last_index();
        if !self.matches(prev) && !unchecked {
            return Ok(None);
        }
        let last_new = prev.index + entries.len() as u64;
        if let Some(skip) = self.find_conflict(&entries) {
            let index = entries[skip].index;
            if index <= self.committed {
                return Err(Error::CommittedConflict {
                    index,
                    committed: self.committed,
                });
            }
            entries.drain(..skip);
            self.append(entries);
        }
        let commit = if injected_bug!("received-is-committed") {
            last_new
        } else {
            commit
        };
        self.commit_to(commit.min(last_new))?;
        Ok(Some(last_new))
    }

    /// Compares the committed part of this log with the entries of a leader and the entry before them.
    ///
    /// # Errors
    /// `CommittedConflict` at the first entry with another term. Compacted entries are not compared.
    pub(crate) fn check_committed(&self, prev: EntryId, entries: &[Entry]) -> Result<(), Error> {
        let sent = entries.iter().map(|entry| (entry.index, entry.term));
        for (index, term) in std::iter::once((prev.index, prev.term)).chain(sent) {
            if index > self.committed {
                break;
            }
            if self.term(index).is_ok_and(|own| own != term) {
                return Err(Error::CommittedConflict {
                    index,
                    committed: self.committed,
                });
            }
        }
        Ok(())
    }

    /// Appends entries and replaces existing ones from their first index on. Returns the new last index.
    pub(crate) fn append(&mut self, entries: Vec<Entry>) -> LogIndex {
        if let Some(first) = entries.first() {
            assert!(
                first.index > self.committed,
                "entry {} would replace a committed one (committed up to {})",
                first.index,
                self.committed
            );
            self.unstable.truncate_and_append(entries);
        }
        self.last_index()
    }

    /// Position of the first entry that this log does not contain.
    fn find_conflict(&self, entries: &[Entry]) -> Option<usize> {
        let missing = |e: &Entry| {
            !self.matches(EntryId {
                term: e.term,
                index: e.index,
            })
        };
        entries.iter().position(missing)
    }

    /// The highest index up to `index` at which this log may match a log with `term` at `index`. That is the last
    /// entry whose term is not greater, because terms never decrease along a log. Also returns the entry's term, or 0
    /// if it is unknown.
    pub(crate) fn find_conflict_by_term(
        &self,
        mut index: LogIndex,
        term: Term,
    ) -> (LogIndex, Term) {
        while index > LogIndex::ZERO {
            match self.term(index) {
                Err(_) => return (index, Term::ZERO),
                Ok(found) if found <= term => return (index, found),
                Ok(_) => index -= 1,
            }
        }
        (LogIndex::ZERO, Term::ZERO)
    }

    /// Raises the commit index. Never lowers it.
    pub(crate) fn commit_to(&mut self, commit: LogIndex) -> Result<(), Error> {
        if commit <= self.committed {
            return Ok(());
        }
        let last_index = self.last_index();
        if commit > last_index {
            return Err(Error::CommitOutOfRange { commit, last_index });
        }
        self.committed = commit;
        Ok(())
    }

    /// Commits up to an entry that a quorum holds, if it has the given term. Entries of earlier terms are committed
    /// only together with one of the leader's own term.
    pub(crate) fn maybe_commit(&mut self, at: EntryId) -> bool {
        let any_term = injected_bug!("commit-old-term") && at.index <= self.last_index();
        if at.term == Term::ZERO || at.index <= self.committed || !(self.matches(at) || any_term) {
            return false;
        }
        self.committed = at.index; // the match proves that the log contains the entry
        true
    }

    pub(crate) fn restore(&mut self, snapshot: Snapshot, index: LogIndex) {
        self.committed = index;
        self.unstable.restore(snapshot);
    }

    /// The latest snapshot, for a follower.
    pub(crate) fn snapshot(&self) -> Result<Snapshot, StorageError> {
        match &self.unstable.snapshot {
            Some(snapshot) => Ok(snapshot.clone()),
            None => self.storage.snapshot(),
        }
    }

    pub(crate) fn has_snapshot(&self) -> bool {
        self.unstable.snapshot.is_some()
    }

    /// The last index that may be applied. With `allow_unstable`, entries need not be durable on this member.
    fn max_appliable(&self, allow_unstable: bool) -> LogIndex {
        let released = self.committed.min(self.commit_limit);
        if allow_unstable {
            return released;
        }
        released.min(self.unstable.offset - 1)
    }

    pub(crate) fn has_next_committed(&self, allow_unstable: bool) -> bool {
        // A snapshot must be installed before any later entry is applied.
        !self.applying_paused
            && !self.has_snapshot()
            && self.applying < self.max_appliable(allow_unstable)
    }

    /// The next committed entries to apply, up to the size limit.
    pub(crate) fn next_committed(&self, allow_unstable: bool) -> Vec<Entry> {
        if !self.has_next_committed(allow_unstable) {
            return Vec::new();
        }
        let (lo, hi) = (self.applying + 1, self.max_appliable(allow_unstable) + 1);
        let room = self.max_applying_size - self.applying_size;
        match self.slice(lo, hi, room) {
            Ok(entries) => entries,
            Err(e) => panic!(
                "the storage lost committed entries [{lo}, {hi}) before they were applied: {e}"
            ),
        }
    }

    /// Records that entries up to `index`, with `size` encoded bytes, were returned for applying.
    pub(crate) fn accept_applying(&mut self, index: LogIndex, size: u64, allow_unstable: bool) {
        assert!(
            index <= self.committed,
            "entry {index} handed out before it was committed ({})",
            self.committed
        );
        self.applying = index;
        self.applying_size = self.applying_size.saturating_add(size);
        // If fewer entries were returned than could be applied, the next one would exceed the limit.
        self.applying_paused = self.applying_size >= self.max_applying_size
            || index < self.max_appliable(allow_unstable);
    }

    /// Records that entries up to `index`, with `size` encoded bytes, are applied.
    pub(crate) fn applied_to(&mut self, index: LogIndex, size: u64) -> Result<(), Error> {
        if index > self.committed || index < self.applied {
            return Err(Error::AppliedOutOfRange {
                index,
                applied: self.applied,
                committed: self.committed,
            });
        }
        self.applied = index;
        self.applying = self.applying.max(index);
        self.applying_size = self.applying_size.saturating_sub(size);
        self.applying_paused = self.applying_size >= self.max_applying_size;
        Ok(())
    }

    /// The entries from `lo` to the end, limited to `max_size` encoded bytes.
    pub(crate) fn entries(&self, lo: LogIndex, max_size: u64) -> Result<Vec<Entry>, StorageError> {
        let last = self.last_index();
        if lo > last {
            return Ok(Vec::new());
        }
        self.slice(lo, last + 1, max_size)
    }

    /// The entries in `[lo, hi)`, limited to `max_size` encoded bytes but at least one.
    pub(crate) fn slice(
        &self,
        lo: LogIndex,
        hi: LogIndex,
        max_size: u64,
    ) -> Result<Vec<Entry>, StorageError> {
        if lo < self.first_index() {
            return Err(StorageError::Compacted);
        }
        if hi > self.last_index() + 1 {
            return Err(StorageError::Unavailable);
        }
        if lo >= hi {
            return Ok(Vec::new());
        }
        let offset = self.unstable.offset;
        if lo >= offset {
            return Ok(sizes::limit_size(self.unstable.slice(lo, hi), max_size).to_vec());
        }
        let cut = hi.min(offset);
        let mut entries = self.storage.entries(lo, cut, max_size)?;
        if hi <= offset || (entries.len() as u64) < cut - lo {
            return Ok(entries);
        }
        let size = sizes::encoded_size(&entries);
        if size >= max_size {
            return Ok(entries);
        }
        let room = max_size - size;
        let tail = sizes::limit_size(self.unstable.slice(offset, hi), room);
        // The stored part already contains the guaranteed first entry.
        if tail.len() > 1 || sizes::encoded_size(tail) <= room {
            entries.extend_from_slice(tail);
        }
        Ok(entries)
    }

    /// The indexes of the entries from `lo` on that satisfy the predicate. Reads the entries in pages.
    pub(crate) fn find_from(
        &self,
        mut lo: LogIndex,
        predicate: impl Fn(&Entry) -> bool,
    ) -> Result<Vec<LogIndex>, StorageError> {
        let mut found = Vec::new();
        while lo <= self.last_index() {
            let page = self.entries(lo, self.max_applying_size)?;
            if page.is_empty() {
                return Err(StorageError::Unavailable);
            }
            found.extend(page.iter().filter(|e| predicate(e)).map(|e| e.index));
            lo += page.len() as u64;
        }
        Ok(found)
    }
}
