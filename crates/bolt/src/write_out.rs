//! Writes the pages of a commit in the order that survives a crash: data pages, sync, meta page, sync.

use crate::error::Error;
use crate::format::Meta;
use crate::page::Page;
use crate::shared::Inner;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// Number of written bytes after which a commit syncs the file. A sync of another file on the disk, such as the log of a
/// member, also waits for the unsynced bytes of this one. Adjacent pages are written together up to this size.
const SYNC_AFTER_BYTES: usize = 256 << 10;
/// Size from which a commit needs throughput more than short syncs. It syncs half as often, and never within a page with overflow.
/// On a disk with slow syncs, the commits of a busy member grow to this size.
const BULK_COMMIT_BYTES: u64 = 4 << 20;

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
    pause: &dyn Fn(),
    stats: &mut CommitStats,
) -> Result<(), Error> {
    let page_size = inner.page_size as u64;
    let (sync_after_bytes, part_bytes) = match stats.pages_written * page_size < BULK_COMMIT_BYTES {
        true => (SYNC_AFTER_BYTES as u64, SYNC_AFTER_BYTES),
        false => (2 * SYNC_AFTER_BYTES as u64, usize::MAX),
    };
    let mut out = CommitWriter {
        pause,
        sync_after_bytes,
        inner,
        stats,
        unsynced_bytes: 0,
    };
    let mut run: Vec<&[u8]> = Vec::new();
    let mut run_at = 0;
    let mut run_end = 0;
    for (id, page) in pages {
        let mut at = id * page_size;
        for part in page.raw().chunks(part_bytes) {
            if run_end != at || run_end - run_at >= sync_after_bytes {
                out.write(run_at, &run)?;
                run.clear();
                run_at = at;
            }
            run.push(part);
            at += part.len() as u64;
            run_end = at;
        }
    }
    out.write(run_at, &run)?;
    if let Some((id, bytes)) = freelist {
        out.write(id * page_size, &[bytes])?;
    }
    out.sync()?;
    out.write(slot * page_size, &[&meta.page(slot)])?;
    out.sync()
}

/// Writes to the file, syncs it, and counts both.
struct CommitWriter<'a> {
    pause: &'a dyn Fn(),
    sync_after_bytes: u64,
    inner: &'a Inner,
    stats: &'a mut CommitStats,
    unsynced_bytes: u64,
}

impl CommitWriter<'_> {
    /// Writes adjacent pages with one call.
    fn write(&mut self, offset: u64, pages: &[&[u8]]) -> Result<(), Error> {
        if pages.is_empty() {
            return Ok(());
        }
        if self.unsynced_bytes >= self.sync_after_bytes {
            self.sync()?;
        }
        (self.pause)();
        let started = Instant::now();
        let len: u64 = pages.iter().map(|page| page.len() as u64).sum();
        self.inner
            .file
            .write_parts_at(pages, offset)
            .map_err(|e| Error::io(format!("write {len} bytes at {offset}"), e))?;
        self.stats.write += started.elapsed();
        self.stats.write_calls += 1;
        self.stats.bytes_written += len;
        self.unsynced_bytes += len;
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
        self.unsynced_bytes = 0;
        Ok(())
    }
}
