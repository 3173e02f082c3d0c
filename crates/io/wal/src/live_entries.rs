//! Decides which entries after a snapshot still belong to the log. The files also keep those that raft has discarded.
//!
//! A log must never end with a discarded entry: it would end with an old term, and the member would vote for a candidate that lacks
//! committed entries.

use ferrite_proto::raftpb::Entry;
use ferrite_proto::{LogIndex, Term, walpb};

/// Takes the records in the order in which they were written.
pub(crate) struct LiveEntries {
    snapshot_index: LogIndex,
    snapshot_term: Term,
    entries: Vec<Entry>,
    /// The log's own entry at the snapshot's index has another term.
    contradicts_snapshot: bool,
    /// An entry or a leader's snapshot has replaced the log that `entries` continue.
    is_discarded: bool,
}

impl LiveEntries {
    pub(crate) fn after(snapshot: &walpb::Snapshot) -> Self {
        LiveEntries {
            snapshot_index: snapshot.index,
            snapshot_term: snapshot.term,
            entries: Vec::new(),
            contradicts_snapshot: false,
            is_discarded: false,
        }
    }

    /// An entry replaces all from its index on, also if the snapshot covers it. After a gap, the error is the last index.
    ///
    /// Replaced entries stay until the end, because etcd can read them back and append to them.
    pub(crate) fn push(&mut self, entry: Entry) -> Result<(), LogIndex> {
        self.is_discarded = entry.index <= self.snapshot_index;
        if self.is_discarded {
            self.contradicts_snapshot =
                entry.index == self.snapshot_index && entry.term != self.snapshot_term;
            return Ok(());
        }
        let kept = entry.index.since(self.snapshot_index) - 1;
        let count = self.entries.len() as u64;
        if kept > count {
            return Err(self.snapshot_index + count);
        }
        self.entries.truncate(kept as usize);
        self.entries.push(entry);
        Ok(())
    }

    /// Takes the record of the snapshot, and the commit index before it. Raft installs only a snapshot beyond that index.
    ///
    /// The entries stay until the end, because a crash right after the record lets the member continue its old log.
    pub(crate) fn note_snapshot_record(&mut self, commit: LogIndex) {
        self.is_discarded |= self.contradicts_snapshot && commit < self.snapshot_index;
    }

    pub(crate) fn finish(self) -> Vec<Entry> {
        if self.is_discarded {
            Vec::new()
        } else {
            self.entries
        }
    }
}
