//! Writes the pages of a commit in the order that survives a crash: data pages, sync, meta page, sync.

use crate::error::Error;
use crate::format::Meta;
use crate::page::Page;
use crate::shared::Inner;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// Statistics of a commit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CommitStats {
    /// Transaction ID of the commit; 0 if there was nothing to commit.
    pub txid: u64,
    /// Number of pages written, including overflow pages, without the meta page.
    pub pages_written: u64,
    /// Number of bytes written, including the meta page.
    pub bytes_written: u64,
    /// Number of write calls, including the meta page.
    pub write_calls: u64,
    /// Number of pages freed.
    pub pages_freed: u64,
    /// Number of pages added by splits.
    pub splits: u64,
    /// Number of pages merged with a neighbour.
    pub merges: u64,
    /// Time for changing the trees and encoding pages.
    pub rebuild: Duration,
    /// Time for writing.
    pub write: Duration,
    /// Time for syncing.
    pub sync: Duration,
}

/// Writes and syncs the pages of a commit, and then the meta page.
pub(crate) fn write_out(
    inner: &Inner,
    pages: &[(u64, Arc<Page>)],
    freelist: Option<(u64, &[u8])>,
    meta: &Meta,
    slot: u64,
    stats: &mut CommitStats,
) -> Result<(), Error> {
    write_tree_pages(inner, pages, stats)?;
    let page_size = inner.page_size as u64;
    let mut out = CommitWriter { inner, stats };
    if let Some((id, bytes)) = freelist {
        out.write(id * page_size, &[bytes])?;
    }
    out.sync()?;
    out.write(slot * page_size, &[&meta.page(slot)])?;
    out.sync()
}

/// Writes pages, which are sorted by their numbers, without a sync.
pub(crate) fn write_tree_pages(
    inner: &Inner,
    pages: &[(u64, Arc<Page>)],
    stats: &mut CommitStats,
) -> Result<(), Error> {
    let mut out = CommitWriter { inner, stats };
    for run in pages.chunk_by(|(id, page), (next, _)| id + page.span() == *next) {
        let parts: Vec<&[u8]> = run.iter().map(|(_, page)| &page.raw()[..]).collect();
        out.write(run[0].0 * inner.page_size as u64, &parts)?;
    }
    Ok(())
}

/// Writes to the file, syncs it, and counts both.
struct CommitWriter<'a> {
    inner: &'a Inner,
    stats: &'a mut CommitStats,
}

impl CommitWriter<'_> {
    /// Writes adjacent pages with one call.
    fn write(&mut self, offset: u64, pages: &[&[u8]]) -> Result<(), Error> {
        let started = Instant::now();
        let len: u64 = pages.iter().map(|page| page.len() as u64).sum();
        self.inner
            .file
            .write_parts_at(pages, offset)
            .map_err(|e| Error::io(format!("write {len} bytes at {offset}"), e))?;
        self.stats.write += started.elapsed();
        self.stats.write_calls += 1;
        self.stats.bytes_written += len;
        Ok(())
    }

    fn sync(&mut self) -> Result<(), Error> {
        let started = Instant::now();
        if !self.inner.no_sync.load(Ordering::Acquire) {
            self.inner
                .file
                .sync()
                .map_err(|e| Error::io("sync a commit", e))?;
        }
        self.stats.sync += started.elapsed();
        Ok(())
    }
}
