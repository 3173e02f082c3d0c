//! The free list: pages that can be reused, and pages that a reader may still need.
//!
//! The rule for reuse: a page that transaction M wrote and transaction N freed becomes free when no reader of M to N − 1 remains. So a
//! reader that has stopped holds only the pages of its own commit.

use std::collections::{BTreeMap, BTreeSet};

/// A run of adjacent pages: first page number and length.
pub(crate) type Run = (u64, u64);

#[derive(Debug, Default, Clone)]
pub(crate) struct FreeList {
    /// Free runs: first page → length. Adjacent runs are always merged.
    runs: BTreeMap<u64, u64>,
    by_length: BTreeSet<(u64, u64)>,
    free: u64,
    /// Freed runs by the ID of the newest transaction whose readers may need them. Each has the ID of the transaction that wrote it, or 0.
    pending: BTreeMap<u64, Vec<(Run, u64)>>,
    pending_pages: u64,
    /// The transactions that wrote runs while a reader was open for long.
    written: BTreeMap<Run, u64>,
}

impl FreeList {
    /// Number of free pages.
    pub fn free_pages(&self) -> u64 {
        self.free
    }

    /// Number of freed pages that a reader or the last durable commit may still need.
    pub fn pending_pages(&self) -> u64 {
        self.pending_pages
    }

    /// Number of pages that the last commit does not use: free now, or after the next commits.
    pub fn unused_pages(&self) -> u64 {
        self.free_pages() + self.pending_pages
    }

    /// Returns the free runs in page order.
    pub fn runs(&self) -> impl Iterator<Item = Run> + '_ {
        self.runs.iter().map(|(&s, &n)| (s, n))
    }

    /// Returns the pending runs in no particular order.
    pub fn pending(&self) -> impl Iterator<Item = Run> + '_ {
        self.pending.values().flatten().map(|(run, _)| *run)
    }

    fn remove(&mut self, start: u64, len: u64) {
        self.runs.remove(&start);
        self.by_length.remove(&(len, start));
        self.free -= len;
    }

    fn put(&mut self, start: u64, len: u64) {
        self.runs.insert(start, len);
        self.by_length.insert((len, start));
        self.free += len;
    }

    /// Adds a free run and merges it with its neighbours.
    pub fn insert(&mut self, (mut start, mut len): Run) {
        if len == 0 {
            return;
        }
        if let Some((&s, &n)) = self.runs.range(..=start).next_back() {
            assert!(s + n <= start, "page {start} is already free");
            if s + n == start {
                self.remove(s, n);
                start = s;
                len += n;
            }
        }
        if let Some((&s, &n)) = self.runs.range(start + 1..).next() {
            assert!(start + len <= s, "page {s} is already free");
            if start + len == s {
                self.remove(s, n);
                len += n;
            }
        }
        self.put(start, len);
    }

    /// Allocates `n` adjacent pages. A single page comes from the lowest run, so that the end of the file becomes
    /// free. Several pages come from the shortest run that is long enough.
    pub fn take(&mut self, n: u64) -> Option<u64> {
        let (start, len) = if n == 1 {
            self.runs.first_key_value().map(|(&s, &l)| (s, l))?
        } else {
            self.by_length
                .range((n, 0)..)
                .next()
                .map(|&(l, s)| (s, l))?
        };
        self.remove(start, len);
        if len > n {
            self.put(start + n, len - n);
        }
        Some(start)
    }

    /// Adds the runs that transaction `txid` freed.
    pub fn add_pending(&mut self, txid: u64, runs: Vec<Run>) {
        self.pending_pages += runs.iter().map(|r| r.1).sum::<u64>();
        let runs = (runs.into_iter()).map(|run| (run, self.written.remove(&run).unwrap_or(0)));
        self.pending
            .entry(txid.saturating_sub(1))
            .or_default()
            .extend(runs);
    }

    /// Records the runs that transaction `txid` wrote, if a reader has outlasted an earlier commit. Otherwise no run needs that record.
    pub fn add_written(&mut self, txid: u64, runs: Vec<Run>, has_long_reader: bool) {
        match has_long_reader {
            true => self.written.extend(runs.into_iter().map(|run| (run, txid))),
            false => self.written.clear(),
        }
    }

    /// Makes the pending pages reusable that no reader needs. `readers` are the transactions that are being read.
    pub fn release(&mut self, readers: &BTreeSet<u64>) {
        let unread = self.pending.keys().filter(|txid| !readers.contains(txid));
        for txid in unread.copied().collect::<Vec<_>>() {
            let older = readers.range(..txid).next_back();
            for (run, written) in self.pending.remove(&txid).unwrap_or_default() {
                if let Some(reader) = older.filter(|reader| **reader >= written) {
                    self.pending
                        .entry(*reader)
                        .or_default()
                        .push((run, written));
                } else {
                    self.pending_pages -= run.1;
                    self.insert(run);
                }
            }
        }
    }

    /// Removes the free run that ends at `high_water`, if there is one; returns the new high water mark.
    pub fn trim_tail(&mut self, high_water: u64) -> u64 {
        match self.runs.last_key_value() {
            Some((&s, &n)) if s + n == high_water => {
                self.remove(s, n);
                s
            }
            _ => high_water,
        }
    }
}
