//! Decides which snapshot records of a log count. The start, the verification and the tools all take their answer from here.
//!
//! A crash can come between the record of a leader's snapshot and its commit index. The old log then continues, and passes
//! that index later. So:
//!
//! 1. A record waits until a commit index covers it. From then on it counts, whatever follows.
//! 2. A later record without a higher index revokes a waiting one, unless the next entry or commit index continues from the index of
//!    the waiting one. etcd can write the record of its own snapshot between that of a leader's and its commit index.
//! 3. If the segment of every record that counts is gone, a revoked record that names a committed entry of the log stands in.
//!    etcd up to 3.6 revokes nothing, so it may have started from that record and purged the earlier segments.

use ferrite_proto::raftpb::{ConfChange, Entry, EntryType};
use ferrite_proto::{LogIndex, Term, walpb};
use prost::Message as _;

struct Waiting {
    record: walpb::Snapshot,
    is_revoked: bool,
}

/// Takes the records of consecutive segments in the order in which they were written.
pub(crate) struct SnapshotRecords {
    commit: LogIndex,
    /// The highest index that the log has reached.
    last: LogIndex,
    /// The first index of each term in the entries since the last jump, ascending.
    terms: Vec<(LogIndex, Term)>,
    waiting: Vec<Waiting>,
    revoked: Vec<walpb::Snapshot>,
    /// See [`SnapshotRecords::into_starting_points`].
    starting_points: Vec<walpb::Snapshot>,
}

impl SnapshotRecords {
    /// Begins at a segment with this index in its name.
    pub(crate) fn at(first: LogIndex) -> Self {
        SnapshotRecords {
            commit: LogIndex::ZERO,
            last: first.saturating_sub(1),
            terms: Vec::new(),
            waiting: Vec::new(),
            revoked: Vec::new(),
            starting_points: Vec::new(),
        }
    }

    /// Takes an entry. Returns the index after which entries are missing, if no snapshot explains that.
    pub(crate) fn push_entry(&mut self, entry: &Entry) -> Option<LogIndex> {
        let Entry { index, term, .. } = *entry;
        // `--force-new-cluster` of Ferrite 0.3.0 writes no hard state after its revocation, and its old log may end at the revoked index.
        self.waiting
            .retain(|it| !(it.is_revoked && is_forged(entry)));
        let gap = (!self.reach(index.saturating_sub(1))).then_some(self.last);
        self.last = self.last.max(index);
        self.end_revoked();
        while self.terms.pop_if(|(first, _)| *first >= index).is_some() {}
        if self.terms.last().is_none_or(|(_, last)| *last != term) {
            self.terms.push((index, term));
        }
        gap
    }

    /// Takes the commit index of a hard state.
    pub(crate) fn push_commit(&mut self, commit: LogIndex) {
        self.reach(commit);
        self.end_revoked();
        self.commit = commit;
        self.count_covered();
    }

    pub(crate) fn push_record(&mut self, record: walpb::Snapshot) {
        for earlier in &mut self.waiting {
            earlier.is_revoked |= earlier.record.index >= record.index;
        }
        self.waiting.push(Waiting {
            record,
            is_revoked: false,
        });
        self.count_covered();
    }

    /// Takes the proof that the member was at this index. Returns whether entries or a snapshot have led there.
    pub(crate) fn reach(&mut self, index: LogIndex) -> bool {
        if let Some(installed) = self.waiting.iter_mut().rfind(|it| it.record.index == index) {
            installed.is_revoked = false;
            if index > self.last {
                self.last = index;
                self.terms.clear();
            }
        }
        index <= self.last
    }

    /// The highest index that the log has reached.
    pub(crate) fn last(&self) -> LogIndex {
        self.last
    }

    /// The highest index of a record that can still come to count.
    pub(crate) fn highest_waiting(&self) -> Option<LogIndex> {
        self.waiting.iter().map(|it| it.record.index).max()
    }

    /// The records that count, by ascending index, from the last one on that has replaced the log.
    pub(crate) fn into_starting_points(self) -> Vec<walpb::Snapshot> {
        self.starting_points
    }

    /// Applies rule 3 to a whole log whose first segment has this index in its name.
    pub(crate) fn make_up_for_purge(&mut self, first: LogIndex) {
        let newest = self.starting_points.last();
        if newest.map_or(LogIndex::ZERO, |it| it.index) >= first {
            return;
        }
        let is_committed = |it: &&walpb::Snapshot| {
            it.index <= self.commit && self.term_at(it.index) == Some(it.term)
        };
        let committed = self.revoked.iter().filter(is_committed);
        if let Some(record) = committed.max_by_key(|it| it.index) {
            self.starting_points = vec![record.clone()];
        }
    }

    fn term_at(&self, index: LogIndex) -> Option<Term> {
        let (_, term) = self.terms.iter().rfind(|(first, _)| *first <= index)?;
        Some(*term)
    }

    fn end_revoked(&mut self) {
        let revoked = self.waiting.extract_if(.., |it| it.is_revoked);
        self.revoked.extend(revoked.map(|it| it.record));
    }

    fn count_covered(&mut self) {
        let commit = self.commit;
        let covered = Vec::from_iter(self.waiting.extract_if(.., |it| it.record.index <= commit));
        for Waiting { record, .. } in covered.into_iter().filter(|it| !it.is_revoked) {
            let is_own = self.term_at(record.index) == Some(record.term);
            let points = &mut self.starting_points;
            if points.last().is_some_and(|it| it.index > record.index) {
                continue;
            }
            let is_repeated = points.pop_if(|it| it.index == record.index).is_some();
            if !is_repeated && !is_own {
                points.clear();
            }
            self.last = self.last.max(record.index);
            points.push(record);
        }
    }
}

/// Whether `--force-new-cluster` has written this entry. A change of the membership that was proposed has the ID of its request.
fn is_forged(entry: &Entry) -> bool {
    entry.entry_type == EntryType::EntryConfChange as i32
        && ConfChange::decode(&*entry.data).is_ok_and(|change| change.id == 0)
}
