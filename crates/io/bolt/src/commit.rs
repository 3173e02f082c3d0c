//! Commits a write transaction.
//!
//! A commit becomes visible once [`write_out`] has made it durable. Then the pages that it freed become pending in the
//! free list. A large transaction writes pages earlier. They are free pages of the last commit, so no reader and no crash sees them.

use crate::checksums::{Checksums, UNUSED, from_crc, of_pages};
use crate::damage::Substitute;
use crate::error::Error;
use crate::format::{FLAG_FREELIST, Meta, NO_FREELIST, PAGE_HEADER, PageHeader};
use crate::freelist::Run;
use crate::page::{Kind, LOST_VALUE, Page};
use crate::page_file::read_bytes;
use crate::rebuild::Rebuild;
use crate::shared::Inner;
use crate::write::{WriteTx, Written};
use crate::write_out::{CommitStats, write_out, write_tree_pages};
use ferrite_injected_bugs::injected_bug;
use std::sync::Arc;
use std::time::Instant;

/// Minimum number of unused pages at the end of the file before it is truncated. Fewer are kept for growth.
const CUT_PAGES_MIN: u64 = 16;

impl WriteTx {
    /// Writes the pages of the changes so far, so that these take no more memory. Only the commit makes them durable and visible.
    ///
    /// # Errors
    /// As for [`WriteTx::commit`]. The transaction must then be dropped.
    pub fn write_pages(&mut self) -> Result<(), Error> {
        let (started, inner) = (Instant::now(), self.pin.inner.clone());
        let (rebuild, meta) = self.rebuild()?;
        let Rebuild {
            mut pages,
            freed,
            splits,
            merges,
            ..
        } = rebuild;
        let unsound = pages.iter().filter(|(_, page)| page.has_lost_values());
        self.pin.unsound.extend(unsound.cloned());
        pages.sort_unstable_by_key(|p| p.0);
        let Written {
            runs,
            checksums,
            stats,
        } = &mut self.written;
        stats.splits += splits;
        stats.merges += merges;
        stats.rebuild += started.elapsed();
        runs.extend(pages.iter().map(|(id, page)| (*id, page.span())));
        if let Some(known) = &mut self.pin.checksums {
            let changes = checksum_changes(&pages, None, &[], inner.page_size);
            *known = Arc::new(known.with(&changes));
            checksums.extend(changes);
        }
        write_tree_pages(&inner, &pages, stats).inspect_err(|error| fail(&inner, error))?;
        update_cache(&inner, pages, std::iter::empty());
        (self.pin.meta, self.freed) = (meta, freed);
        Ok(())
    }

    /// Makes the changes durable and then visible. Does nothing if there are no changes.
    ///
    /// # Errors
    /// Damage, or a key that is a bucket: nothing was committed, and the database can still be used. After an I/O
    /// error, it is unknown what has reached the disk. Every later call returns the same error until the database is
    /// opened again. It then contains either this commit or the previous one.
    pub fn commit(self) -> Result<CommitStats, Error> {
        self.commit_recording(|_| {})
    }

    /// Like [`WriteTx::commit`]. Before the commit is written, `record` gets the changes of the [`Checksums`], if the database
    /// keeps them. A later change of a page replaces an earlier one.
    ///
    /// # Errors
    /// As for [`WriteTx::commit`].
    pub fn commit_recording(
        mut self,
        record: impl FnOnce(&[(u64, u32)]),
    ) -> Result<CommitStats, Error> {
        if !self.is_changed() {
            return Ok(CommitStats::default());
        }
        let started = Instant::now();
        let inner = self.pin.inner.clone();
        let (old, earlier) = (self.base, std::mem::take(&mut self.written));
        let (slot, txid) = next_slot(&inner, &old);
        let readable_pages = self.pin.meta.high_water;
        let (mut rebuild, mut meta) = self.rebuild()?;
        rebuild.freed.extend(stored_freelist_run(&inner, &old)?);
        let freelist_page = inner.store_freelist.then(|| {
            // Reserve one more entry for a large count. Allocating pages for the list can only shorten it.
            let entries = {
                let allocator = inner.allocator.lock();
                let freed: u64 = rebuild.freed.iter().map(|r| r.1).sum();
                1 + allocator.free.free_pages() + allocator.free.pending_pages() + freed
            };
            let n = (PAGE_HEADER as u64 + 8 * entries).div_ceil(inner.page_size as u64);
            (rebuild.allocate(n), n)
        });
        let Rebuild {
            high_water,
            mut pages,
            mut freed,
            splits,
            merges,
            ..
        } = rebuild;
        freed.sort_unstable();
        check_freed(&freed, readable_pages)?;
        let mut extra = Vec::new();
        (meta.freelist, meta.txid) = (NO_FREELIST, txid);
        {
            let mut allocator = inner.allocator.lock();
            meta.high_water = allocator.free.trim_tail(high_water);
            if meta.high_water < high_water {
                // These pages remain free pages of the previous commit until this one replaces it.
                let cut = (meta.high_water, high_water - meta.high_water);
                allocator.allocated.push(cut);
            }
            if let Some((id, n)) = freelist_page {
                let mut ids: Vec<u64> = allocator
                    .free
                    .runs()
                    .chain(allocator.free.pending())
                    .chain(freed.iter().copied())
                    .flat_map(|(s, n)| s..s + n)
                    .collect();
                ids.sort_unstable();
                meta.freelist = id;
                extra = encode_freelist(id, n, inner.page_size, &ids);
            }
        }
        pages.sort_unstable_by_key(|p| p.0);
        let written = pages.iter().map(|(id, page)| (*id, page.span()));
        let mut written: Vec<Run> = written.chain(freelist_page).chain(earlier.runs).collect();
        let mut stats = CommitStats {
            txid,
            pages_written: written.iter().map(|run| run.1).sum(),
            pages_freed: freed.iter().map(|r| r.1).sum(),
            splits: earlier.stats.splits + splits,
            merges: earlier.stats.merges + merges,
            rebuild: earlier.stats.rebuild + started.elapsed(),
            ..earlier.stats
        };
        written.retain(|run| freed.binary_search(run).is_err());
        let extra = freelist_page.map(|(id, _)| (id, extra.as_slice()));
        let checksums = self.pin.checksums.as_deref().map(|before| {
            let changes = checksum_changes(&pages, extra, &freed, inner.page_size);
            record(&[&earlier.checksums[..], &changes].concat());
            Arc::new(before.with(&changes))
        });
        meta.stamp = checksums.as_deref().map(Checksums::stamp);
        write_out(&inner, &pages, extra, &meta, slot, &mut stats)
            .inspect_err(|error| fail(&inner, error))?;

        let mut unsound = Vec::from_iter(std::mem::take(&mut self.pin.unsound));
        unsound.retain(|(id, page)| freed.binary_search(&(*id, page.span())).is_err());
        for pages in [&unsound, &pages] {
            keep_lost_values(&inner, pages, checksums.as_deref(), txid);
        }
        update_cache(&inner, pages, freed.iter().copied().chain(freelist_page));
        publish(&inner, &old, (meta, checksums), slot, [freed, written]);
        Ok(stats)
    }
}

/// Makes every later call return this error of a write.
fn fail(inner: &Inner, error: &Error) {
    inner.state.lock().failed = Some(error.clone());
}

/// Returns the new checksum of each page that a commit writes or frees, in page order.
fn checksum_changes(
    pages: &[(u64, Arc<Page>)],
    freelist: Option<(u64, &[u8])>,
    freed: &[Run],
    page_size: usize,
) -> Vec<(u64, u32)> {
    let written = pages
        .iter()
        .map(|(id, page)| (*id, &page.raw()[..]))
        .chain(freelist);
    let written = written.flat_map(|(id, bytes)| of_pages(id, bytes, page_size));
    let freed = freed
        .iter()
        .flat_map(|&(first, count)| first..first + count);
    let mut changes: Vec<_> = written.chain(freed.map(|page| (page, UNUSED))).collect();
    changes.sort();
    for (id, _) in pages.iter().filter(|(_, page)| page.has_lost_values()) {
        let at = changes.partition_point(|(page, _)| page < id);
        if !injected_bug!("lost-value-gets-checksum") {
            // The leaf must fail its verification, also after a restart.
            changes[at].1 = from_crc(!changes[at].1);
        }
    }
    changes
}

/// Returns the pages of the free list that the commit `meta` has stored, if any.
fn stored_freelist_run(inner: &Inner, meta: &Meta) -> Result<Option<Run>, Error> {
    if meta.freelist == NO_FREELIST {
        return Ok(None);
    }
    let offset = meta.freelist * inner.page_size as u64;
    let head = read_bytes(&*inner.file, offset, PAGE_HEADER, meta.freelist)?;
    Ok(Some((
        meta.freelist,
        u64::from(PageHeader::read(&head).overflow) + 1,
    )))
}

/// Returns the meta page and the transaction ID of the commit that follows `old`.
fn next_slot(inner: &Inner, old: &Meta) -> (u64, u64) {
    let state = inner.state.lock();
    // Never overwrite the current meta page: if the next transaction ID maps to its slot, as it can in a
    // snapshot file, skip one ID.
    let next = old.txid + 1;
    let txid = if next % 2 == state.slot {
        next + 1
    } else {
        next
    };
    (txid % 2, txid)
}

/// Records the new leaves with lost values as damaged, and keeps them as their own substitutes.
fn keep_lost_values(
    inner: &Inner,
    pages: &[(u64, Arc<Page>)],
    checksums: Option<&Checksums>,
    txid: u64,
) {
    for (id, page) in pages.iter().filter(|(_, page)| page.has_lost_values()) {
        let (page, checksum) = (
            Arc::clone(page),
            checksums.map_or(UNUSED, |checksums| checksums.get(*id)),
        );
        let mut damage = inner.damage.lock();
        damage.insert(*id, txid, LOST_VALUE.to_owned());
        damage
            .substitutes
            .insert(*id, Substitute { page, checksum });
    }
}

/// Replaces the cached pages that a commit has written, and removes those that are `outside_tree` after it.
///
/// A freed page near the end of the file may never be written again. It would keep its memory until the cache is full.
fn update_cache(
    inner: &Inner,
    pages: Vec<(u64, Arc<Page>)>,
    outside_tree: impl Iterator<Item = Run>,
) {
    // No reader can reach the new pages before the meta record is published, so remove outdated pages from the
    // cache first. Of the new pages, only those of branches enter the cache here: most leaves are never read again.
    for (id, page) in pages {
        (id..id + page.span()).for_each(|p| inner.cache.forget(p));
        if page.kind() == Kind::Branch {
            inner.cache.insert(id, page);
        }
    }
    for (id, n) in outside_tree {
        (id..id + n).for_each(|p| inner.cache.forget(p));
    }
}

/// Makes a written commit visible to new readers, and cuts off the end of the file that no state needs.
fn publish(
    inner: &Inner,
    old: &Meta,
    (meta, checksums): (Meta, Option<Arc<Checksums>>),
    slot: u64,
    [freed, written]: [Vec<Run>; 2],
) {
    let mut allocator = inner.allocator.lock();
    let mut state = inner.state.lock();
    state.other_high_water = if state.slot == slot {
        state.other_high_water
    } else {
        old.high_water
    };
    state.meta = meta;
    state.checksums = checksums;
    state.slot = slot;
    allocator.allocated.clear();
    allocator.free.add_pending(meta.txid, freed);
    let has_long_reader = state.readers.range(..old.txid).next().is_some();
    (allocator.free).add_written(meta.txid, written, has_long_reader);
    drop(allocator);
    let page_size = inner.page_size as u64;
    state.file_len = state.file_len.max(meta.high_water * page_size);
    let readers = state.readers.values().map(|r| r.1).max().unwrap_or(0);
    let keep = meta.high_water.max(state.other_high_water).max(readers) * page_size;
    let cut = state.file_len >= keep + CUT_PAGES_MIN * page_size;
    drop(state);
    // No new reader can need a page beyond this size. If truncating fails, the file only stays larger, and the
    // next commit tries again.
    if cut && inner.file.set_len(keep).is_ok() {
        inner.state.lock().file_len = keep;
    }
}

/// Checks that no page was freed twice, because it would later be overwritten while in use. `freed` must be sorted.
fn check_freed(freed: &[Run], high_water: u64) -> Result<(), Error> {
    let mut end = 2;
    for &(start, len) in freed {
        if start < end {
            return Err(Error::damage(start, "referred to twice"));
        }
        end = start + len;
    }
    if end > high_water.max(2) {
        return Err(Error::damage(end - 1, "freed, but outside the file"));
    }
    Ok(())
}

fn encode_freelist(id: u64, pages: u64, page_size: usize, ids: &[u64]) -> Vec<u8> {
    let mut buf = vec![0; pages as usize * page_size];
    let long = ids.len() >= usize::from(u16::MAX);
    PageHeader {
        id,
        flags: FLAG_FREELIST,
        count: if long { u16::MAX } else { ids.len() as u16 },
        overflow: (pages - 1) as u32,
    }
    .write(&mut buf);
    let mut at = PAGE_HEADER;
    let count = long.then_some(ids.len() as u64);
    for n in count.iter().chain(ids) {
        buf[at..at + 8].copy_from_slice(&n.to_le_bytes());
        at += 8;
    }
    buf
}
