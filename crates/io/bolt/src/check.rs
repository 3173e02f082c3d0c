//! Verifies a whole database: every page, every reference, the key order across pages, and the free list.
//!
//! The check changes nothing. It collects the problems and stops only at I/O errors.

use crate::db::Db;
use crate::error::Error;
use crate::format::{DEPTH_MAX, FLAG_META, Meta, PAGE_HEADER, PageHeader};
use crate::freelist::FreeList;
use crate::leaf_run::LeafRun;
use crate::meta::choose_meta;
use crate::opening::Options;
use crate::page::{Kind, Page};
use crate::page_file::read_bytes;
use crate::shared::{Inner, Pin};
use crate::tree::{Root, parse_bucket};
use crate::walk::{PageSet, read_stored_freelist};
use std::path::Path;

/// Maximum number of reported problems. They are enough to recognize the kind of damage; a destroyed file has
/// millions.
const PROBLEMS_MAX: usize = 1000;

/// An inconsistency in the file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// The page where it was found.
    pub page: u64,
    /// A description of the problem.
    pub reason: String,
}

impl std::fmt::Display for Problem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "page {}: {}", self.page, self.reason)
    }
}

/// The outcome of [`check`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CheckReport {
    /// The problems, at most 1000.
    pub problems: Vec<Problem>,
    /// Number of pages up to the high water mark.
    pub pages: u64,
    /// Pages used by the trees, the stored free list and the meta pages.
    pub pages_in_use: u64,
    /// Page size in bytes.
    pub page_size: u64,
    /// Number of keys in all buckets. Bucket names do not count.
    pub keys: u64,
    /// Number of buckets, including nested ones.
    pub buckets: u64,
    /// Transaction ID of the checked commit.
    pub txid: u64,
}

/// Opens `path` read-only with a shared lock and checks it.
///
/// # Errors
/// [`Error::Locked`], I/O errors, and [`Error::NotADatabase`] or [`Error::Damage`] if no meta page is valid. All
/// other problems are in the report.
pub fn check(path: impl AsRef<Path>) -> Result<CheckReport, Error> {
    let db = Db::open(
        path,
        Options {
            read_only: true,
            ..Options::default()
        },
    )?;
    let tx = db.begin_read()?;
    let mut check = Check::new(tx.pin());
    check.metas()?;
    check.tree()?;
    check.stored_freelist()?;
    Ok(check.finish())
}

impl Db {
    /// Checks every page of the last commit and the free list. The two meta pages are checked only if the database is
    /// read-only (see [`crate::check()`] for a closed file). The writer is not blocked.
    ///
    /// # Errors
    /// The same as for [`Db::begin_read`], and I/O errors. Damage is not an error but part of the returned list.
    pub fn check(&self) -> Result<Vec<Problem>, Error> {
        let (tx, free) = loop {
            let tx = self.begin_read()?;
            let allocator = self.0.allocator.lock();
            if self.0.state.lock().meta != tx.pin().meta {
                // A commit happened between the two reads. Try again.
                continue;
            }
            let mut free = allocator.free.clone();
            // Pages allocated by the running write transaction are free in the commit that is checked.
            for &run in &allocator.allocated {
                free.insert(run);
            }
            break (tx, free);
        };
        let mut check = Check::new(tx.pin());
        // A writer may be changing the meta pages.
        if self.0.read_only {
            check.metas()?;
            check.tree()?;
            check.stored_freelist()?;
        } else {
            check.tree()?;
            check.own_freelist()?;
            check.accounting(&free);
        }
        Ok(check.finish().problems)
    }

    /// Checks the pages that hold the keys of the last commit, and returns the first problem.
    ///
    /// # Errors
    /// The same as for [`Db::check`].
    pub fn check_trees(&self) -> Result<Option<Problem>, Error> {
        let tx = self.begin_read()?;
        let mut check = Check::new(tx.pin());
        check.tree()?;
        Ok(check.finish().problems.into_iter().next())
    }
}

struct Check<'a> {
    pin: &'a Pin,
    inner: &'a Inner,
    meta: Meta,
    used: PageSet,
    report: CheckReport,
}

/// A page to visit, with the key range that its parent allows.
struct Visit {
    id: u64,
    depth: usize,
    low: Option<Vec<u8>>,
    high: Option<Vec<u8>>,
}

impl Check<'_> {
    fn new(pin: &Pin) -> Check<'_> {
        let (inner, meta) = (&*pin.inner, pin.meta);
        let mut used = PageSet::new(meta.high_water);
        used.insert(0);
        used.insert(1);
        Check {
            pin,
            inner,
            meta,
            used,
            report: CheckReport {
                pages: meta.high_water,
                pages_in_use: 2,
                page_size: u64::from(meta.page_size),
                txid: meta.txid,
                ..CheckReport::default()
            },
        }
    }

    fn finish(self) -> CheckReport {
        self.report
    }

    fn problem(&mut self, page: u64, reason: impl Into<String>) {
        if self.report.problems.len() < PROBLEMS_MAX {
            self.report.problems.push(Problem {
                page,
                reason: reason.into(),
            });
        }
    }

    /// Adds damage to the report. Other errors end the check.
    fn note<T>(&mut self, result: Result<T, Error>) -> Result<Option<T>, Error> {
        match result {
            Ok(value) => Ok(Some(value)),
            Err(Error::Damage { page, reason }) => {
                self.problem(page, reason);
                Ok(None)
            }
            Err(other) => Err(other),
        }
    }

    fn metas(&mut self) -> Result<(), Error> {
        let file = &*self.inner.file;
        let len = file
            .len()
            .map_err(|e| Error::io("read the file's length", e))?;
        let chosen = choose_meta(file, len);
        if let Some(chosen) = self.note(chosen)? {
            for (slot, reason) in chosen.rejected {
                self.problem(slot, format!("meta page is not valid: {reason}"));
            }
        }
        for slot in 0..2 {
            let at = slot * self.inner.page_size as u64;
            let head = read_bytes(file, at, PAGE_HEADER, slot)?;
            let header = PageHeader::read(&head);
            if header.id != slot || header.flags != FLAG_META {
                self.problem(
                    slot,
                    format!(
                        "meta page whose header says page {}, type {:#06x}",
                        header.id, header.flags
                    ),
                );
            }
        }
        Ok(())
    }

    fn claim(&mut self, id: u64, span: u64) -> bool {
        let mut alone = true;
        for page in id..(id + span).min(self.meta.high_water) {
            if self.used.insert(page) {
                self.report.pages_in_use += 1;
            } else {
                alone = false;
                self.problem(page, "referred to twice");
            }
        }
        alone
    }

    fn tree(&mut self) -> Result<(), Error> {
        let mut roots = vec![self.meta.root];
        while let Some(root) = roots.pop() {
            let mut todo = vec![Visit {
                id: root,
                depth: 1,
                low: None,
                high: None,
            }];
            let mut run = LeafRun::default();
            while let Some(visit) = todo.pop() {
                run.read(self.pin, visit.id, todo.iter().rev().map(|it| it.id))?;
                let loaded = run.page(self.pin, visit.id).transpose();
                let loaded = loaded.unwrap_or_else(|| self.pin.load(visit.id));
                let Some(page) = self.note(loaded)? else {
                    if visit.id < self.meta.high_water {
                        self.used.insert(visit.id);
                    }
                    continue;
                };
                // Do not visit a page twice: a cycle would never end.
                if self.claim(visit.id, page.span()) {
                    self.page(&visit, &page, &mut todo, &mut roots)?;
                }
            }
        }
        Ok(())
    }

    fn page(
        &mut self,
        visit: &Visit,
        page: &Page,
        todo: &mut Vec<Visit>,
        roots: &mut Vec<u64>,
    ) -> Result<(), Error> {
        let Visit {
            id,
            depth,
            low,
            high,
        } = visit;
        if *depth > DEPTH_MAX {
            self.problem(*id, format!("deeper than {DEPTH_MAX} levels"));
            return Ok(());
        }
        if !page.is_contiguous() {
            self.problem(*id, "its count or the lengths of its elements are wrong");
        }
        if page.count() > 0 {
            if low.as_deref().is_some_and(|low| page.key(0) < low) {
                self.problem(*id, "its first key is below its key in the branch above");
            }
            let last = page.key(page.count() - 1);
            if high.as_deref().is_some_and(|high| last >= high) {
                self.problem(*id, "its last key reaches into the next page's range");
            }
        } else if *depth > 1 {
            self.problem(*id, "empty leaf below a branch");
        }
        // The first child is visited first, because it usually comes first in the file.
        for i in (0..page.count()).rev() {
            match page.kind() {
                Kind::Branch => todo.push(Visit {
                    id: page.child(i),
                    depth: depth + 1,
                    low: Some(page.key(i).to_vec()),
                    high: if i + 1 < page.count() {
                        Some(page.key(i + 1).to_vec())
                    } else {
                        high.clone()
                    },
                }),
                Kind::Leaf if page.is_bucket(i) => {
                    self.report.buckets += 1;
                    let bucket = parse_bucket(page.value_slice(i), *id);
                    match self.note(bucket)? {
                        Some((Root::Page(root), _)) => roots.push(root),
                        Some((Root::Inline(inline), _)) => {
                            if !inline.is_contiguous() {
                                self.problem(*id, "an inline bucket has a wrong count or length");
                            }
                            self.report.keys += inline.count() as u64;
                        }
                        _ => {}
                    }
                }
                Kind::Leaf => self.report.keys += 1,
            }
        }
        Ok(())
    }

    /// Marks the pages of the stored free list as used; returns its content.
    fn own_freelist(&mut self) -> Result<Option<Vec<u64>>, Error> {
        let stored = read_stored_freelist(&*self.inner.file, &self.meta);
        let Some(Some(((first, span), ids))) = self.note(stored)? else {
            return Ok(None);
        };
        self.claim(first, span);
        Ok(Some(ids))
    }

    /// Checks that every page is either in use or in the stored free list, but not both.
    fn stored_freelist(&mut self) -> Result<(), Error> {
        let Some(ids) = self.own_freelist()? else {
            return Ok(());
        };
        let mut free = FreeList::default();
        for id in ids {
            free.insert((id, 1));
        }
        self.accounting(&free);
        Ok(())
    }

    fn accounting(&mut self, free: &FreeList) {
        let mut listed = PageSet::new(self.meta.high_water);
        for (start, len) in free.runs().chain(free.pending()) {
            for id in start..(start + len).min(self.meta.high_water) {
                if !listed.insert(id) {
                    self.problem(id, "listed as free twice");
                }
            }
        }
        for id in 2..self.meta.high_water {
            match (self.used.contains(id), listed.contains(id)) {
                (true, true) => self.problem(id, "listed as free, but in use"),
                (false, false) => self.problem(id, "neither in use nor listed as free"),
                _ => {}
            }
        }
    }
}
