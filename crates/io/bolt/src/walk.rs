//! Finds the used pages of a file by walking the trees level by level, in page order.
//!
//! This module rebuilds the free list when a database is opened. It reads adjacent pages together, and
//! values only if it computes checksums. It needs one bit of memory per page and thread, and eight bytes for each
//! page of the current level.

use crate::checksums::{Checksums, UNUSED, of_pages};
use crate::error::Error;
use crate::format::{
    BUCKET_HEADER, ELEMENT, ELEMENT_BUCKET, FLAG_FREELIST, Meta, NO_FREELIST, PAGE_HEADER,
    PageHeader, u32_at, u64_at,
};
use crate::freelist::{FreeList, Run};
use crate::page::{Kind, kind_of};
use crate::page_file::{read_bytes, read_into};
use crate::storage::PageFile;

/// Maximum size of a single read. The buffer stays in the processor's cache.
const READ_BYTES_MAX: usize = 256 << 10;
/// Maximum number of unneeded pages that a read may include, instead of starting another read.
const GAP_PAGES_MAX: u64 = 8;
/// A level with fewer pages is read by one thread, because it takes only about a millisecond.
const TWO_THREADS_PAGES_MIN: usize = 1024;

/// The threads that may read the file.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Threads {
    /// Only the calling thread.
    One,
    /// The calling thread, and another one for half of each large level.
    Two,
}

/// A set of page numbers.
pub(crate) struct PageSet {
    bits: Vec<u64>,
    len: u64,
}

impl PageSet {
    pub fn new(pages: u64) -> PageSet {
        PageSet {
            bits: vec![0; pages.div_ceil(64) as usize],
            len: pages,
        }
    }

    pub fn contains(&self, id: u64) -> bool {
        id < self.len && self.bits[(id / 64) as usize] & (1 << (id % 64)) != 0
    }

    /// Adds a page; returns `false` if it was already present. `id` must be below the size of the set.
    pub fn insert(&mut self, id: u64) -> bool {
        let fresh = !self.contains(id);
        self.bits[(id / 64) as usize] |= 1 << (id % 64);
        fresh
    }

    /// Adds the pages of a set of the same size. Stops at a page that both sets contain, and returns it.
    fn merge(&mut self, other: &PageSet) -> Option<u64> {
        for (index, (own, other)) in (0..).zip(self.bits.iter_mut().zip(&other.bits)) {
            let common = *own & other;
            if common != 0 {
                return Some(index * 64 + u64::from(common.trailing_zeros()));
            }
            *own |= other;
        }
        None
    }
}

struct Walk<'a> {
    file: &'a dyn PageFile,
    page_size: usize,
    high_water: u64,
    used: PageSet,
    next_level: Vec<u64>,
    /// The checksums of the visited pages, if they are wanted.
    checksums: Option<Checksums>,
}

/// Rebuilds the free list for the commit of `meta`, and fills `checksums` if they are given. A stored list is compared with the tree, because a page that is
/// both free and in use would be overwritten.
pub(crate) fn rebuild_freelist(
    file: &dyn PageFile,
    meta: &Meta,
    threads: Threads,
    checksums: &mut Option<Checksums>,
) -> Result<FreeList, Error> {
    let mut walk = walk_trees(file, meta, threads, checksums.take())?;
    if let Some(((first, span), ids)) = read_stored_freelist(file, meta)? {
        walk.add_checksums((first, span), &[])?;
        for id in first..first + span {
            if !walk.used.insert(id) {
                return Err(Error::damage(id, "used by the free list and by the tree"));
            }
        }
        if let Some(id) = ids.into_iter().find(|&id| walk.used.contains(id)) {
            return Err(Error::damage(id, "listed as free, but in use"));
        }
    }
    *checksums = walk.checksums;
    Ok(unused_pages(meta, |id| walk.used.contains(id)))
}

/// Computes the checksums of a commit, and compares them with its stamp if it has one.
pub(crate) fn compute_checksums(
    file: &dyn PageFile,
    meta: &Meta,
    threads: Threads,
) -> Result<Checksums, Error> {
    let mut computed = Some(Checksums::default());
    rebuild_freelist(file, meta, threads, &mut computed)?;
    let is_expected =
        |computed: &Checksums| meta.stamp.is_none_or(|stamp| stamp == computed.stamp());
    computed.filter(is_expected).ok_or(Error::Altered)
}

/// Returns the free list of a commit whose checksums are known.
pub(crate) fn freelist_of(checksums: &Checksums, meta: &Meta) -> FreeList {
    unused_pages(meta, |id| checksums.get(id) != UNUSED)
}

fn unused_pages(meta: &Meta, is_used: impl Fn(u64) -> bool) -> FreeList {
    let mut free = FreeList::default();
    let mut start = None;
    for id in 2..=meta.high_water {
        let is_free = id < meta.high_water && !is_used(id);
        match (start, is_free) {
            (None, true) => start = Some(id),
            (Some(s), false) => {
                free.insert((s, id - s));
                start = None;
            }
            _ => {}
        }
    }
    free
}

/// Finds all pages that are reachable from the root bucket, including overflow pages, and both meta pages.
fn walk_trees<'a>(
    file: &'a dyn PageFile,
    meta: &Meta,
    threads: Threads,
    checksums: Option<Checksums>,
) -> Result<Walk<'a>, Error> {
    let mut walk = Walk {
        checksums,
        file,
        page_size: meta.page_size as usize,
        high_water: meta.high_water,
        used: PageSet::new(meta.high_water),
        next_level: Vec::new(),
    };
    walk.used.insert(0);
    walk.used.insert(1);
    walk.refer(meta.root)?;
    while !walk.next_level.is_empty() {
        let mut level = std::mem::take(&mut walk.next_level);
        level.sort_unstable();
        if threads == Threads::Two && level.len() >= TWO_THREADS_PAGES_MIN {
            walk.read_level_on_two_threads(&level)?;
        } else {
            walk.read_level(&level)?;
        }
    }
    Ok(walk)
}

impl Walk<'_> {
    /// Adds a page to the next level. A second reference means a cycle or a shared page, which is damage.
    fn refer(&mut self, id: u64) -> Result<(), Error> {
        if id < 2 || id >= self.high_water {
            return Err(Error::damage(
                id,
                format!(
                    "referred to, but the data pages are 2 to {} (exclusive)",
                    self.high_water
                ),
            ));
        }
        if !self.used.insert(id) {
            return Err(Error::damage(id, "referred to twice"));
        }
        self.next_level.push(id);
        Ok(())
    }

    /// Visits the first half of a level on this thread, and the second half on another one.
    fn read_level_on_two_threads(&mut self, ids: &[u64]) -> Result<(), Error> {
        let (first, second) = ids.split_at(ids.len() / 2);
        let mut other = Walk {
            used: PageSet::new(self.high_water),
            next_level: Vec::new(),
            checksums: self.checksums.as_ref().map(|_| Checksums::default()),
            ..*self
        };
        std::thread::scope(|scope| {
            let thread = std::thread::Builder::new().name("page-walk".to_owned());
            let Ok(thread) = thread.spawn_scoped(scope, || other.read_level(second)) else {
                // The system has no more threads.
                return self.read_level(ids);
            };
            self.read_level(first)?;
            thread
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })?;
        if let Some(id) = self.used.merge(&other.used) {
            return Err(Error::damage(id, "referred to twice"));
        }
        self.next_level.append(&mut other.next_level);
        if let (Some(own), Some(other)) = (&mut self.checksums, &other.checksums) {
            other
                .iter()
                .for_each(|(page, checksum)| own.set(page, checksum));
        }
        Ok(())
    }

    /// Visits the pages of one level in ascending order with few reads.
    fn read_level(&mut self, ids: &[u64]) -> Result<(), Error> {
        let pages_max = (READ_BYTES_MAX / self.page_size) as u64;
        let mut buffer = Vec::new();
        let mut rest = ids;
        while let Some(&first) = rest.first() {
            let mut n = 1;
            while n < rest.len()
                && rest[n] - rest[n - 1] <= GAP_PAGES_MAX
                && rest[n] - first < pages_max
            {
                n += 1;
            }
            let bytes = (rest[n - 1] - first + 1) as usize * self.page_size;
            buffer.resize(buffer.len().max(bytes), 0);
            let buf = &mut buffer[..bytes];
            read_into(self.file, buf, first * self.page_size as u64, first)?;
            for &id in &rest[..n] {
                let at = (id - first) as usize * self.page_size;
                self.visit(id, &buf[at..at + self.page_size])?;
                let span = u64::from(PageHeader::read(&buf[at..]).overflow) + 1;
                self.add_checksums((id, span), &buf[at..])?;
            }
            rest = &rest[n..];
        }
        Ok(())
    }

    /// Computes the checksums of a run of pages. `read` holds its first pages, and possibly later ones.
    fn add_checksums(&mut self, (first, span): Run, read: &[u8]) -> Result<(), Error> {
        let Some(checksums) = &mut self.checksums else {
            return Ok(());
        };
        let (page_size, end) = (self.page_size, first + span);
        let mut add = |first, bytes: &[u8]| {
            of_pages(first, bytes, page_size)
                .for_each(|(page, checksum)| checksums.set(page, checksum))
        };
        let read = &read[..read.len().min(span as usize * page_size)];
        add(first, read);
        for next in
            (first + (read.len() / page_size) as u64..end).step_by(READ_BYTES_MAX / page_size)
        {
            let length = READ_BYTES_MAX.min((end - next) as usize * page_size);
            add(
                next,
                &read_bytes(self.file, next * page_size as u64, length, next)?,
            );
        }
        Ok(())
    }

    /// Visits a page. `head` is the first page of its run.
    fn visit(&mut self, id: u64, head: &[u8]) -> Result<(), Error> {
        let header = PageHeader::read(head);
        let kind = kind_of(header, id)?;
        let end = id + u64::from(header.overflow);
        if end >= self.high_water {
            return Err(Error::damage(
                id,
                format!(
                    "its overflow ends at page {end}, beyond the {} pages in use",
                    self.high_water
                ),
            ));
        }
        for page in id + 1..=end {
            if !self.used.insert(page) {
                return Err(Error::damage(
                    page,
                    format!("overflow of page {id}, and used elsewhere too"),
                ));
            }
        }
        let count = usize::from(header.count);
        let table = PAGE_HEADER + ELEMENT * count;
        let run = (end - id + 1) * self.page_size as u64;
        if table as u64 > run {
            return Err(Error::damage(
                id,
                format!("{count} elements do not fit {run} bytes"),
            ));
        }
        let longer;
        let head = if table > head.len() {
            longer = read_bytes(self.file, id * self.page_size as u64, table, id)?;
            &longer
        } else {
            head
        };
        for i in 0..count {
            let at = PAGE_HEADER + ELEMENT * i;
            match kind {
                Kind::Branch => self.refer(u64_at(head, at + 8))?,
                Kind::Leaf if u32_at(head, at) & ELEMENT_BUCKET != 0 => {
                    self.visit_bucket(id, head, i, run)?;
                }
                Kind::Leaf => {}
            }
        }
        Ok(())
    }

    /// Adds the root page of the bucket in leaf element `i`, unless the bucket is inline.
    fn visit_bucket(&mut self, id: u64, head: &[u8], i: usize, run: u64) -> Result<(), Error> {
        let at = PAGE_HEADER + ELEMENT * i;
        let value = at as u64 + u64::from(u32_at(head, at + 4)) + u64::from(u32_at(head, at + 8));
        let size = u32_at(head, at + 12) as usize;
        if size < BUCKET_HEADER || value + size as u64 > run {
            return Err(Error::damage(
                id,
                format!("element {i} does not hold a bucket header"),
            ));
        }
        let root = match head.get(value as usize..value as usize + 8) {
            Some(bytes) => u64_at(bytes, 0),
            None => {
                let offset = id * self.page_size as u64 + value;
                u64_at(&read_bytes(self.file, offset, 8, id)?, 0)
            }
        };
        if root == 0 { Ok(()) } else { self.refer(root) }
    }
}

/// Reads the stored free list; returns its own pages and the page numbers in it.
pub(crate) fn read_stored_freelist(
    file: &dyn PageFile,
    meta: &Meta,
) -> Result<Option<(Run, Vec<u64>)>, Error> {
    if meta.freelist == NO_FREELIST {
        return Ok(None);
    }
    let id = meta.freelist;
    let page_size = u64::from(meta.page_size);
    let head = read_bytes(file, id * page_size, PAGE_HEADER + 8, id)?;
    let header = PageHeader::read(&head);
    if header.id != id || header.flags != FLAG_FREELIST {
        return Err(Error::damage(
            id,
            format!(
                "wanted the free list, but its header says page {}, type {:#06x}",
                header.id, header.flags
            ),
        ));
    }
    let span = u64::from(header.overflow) + 1;
    if id + span > meta.high_water {
        return Err(Error::damage(id, "the free list runs beyond the file"));
    }
    // A count of 65535 or more is stored in the first entry instead of the header.
    let (count, start) = if header.count == u16::MAX {
        (u64_at(&head, PAGE_HEADER), PAGE_HEADER + 8)
    } else {
        (u64::from(header.count), PAGE_HEADER)
    };
    let room = (span * page_size - start as u64) / 8;
    if count > room || count > meta.high_water {
        return Err(Error::damage(
            id,
            format!("a free list of {count} pages does not fit its page"),
        ));
    }
    let raw = read_bytes(file, id * page_size + start as u64, count as usize * 8, id)?;
    let ids: Vec<u64> = raw
        .as_chunks::<8>()
        .0
        .iter()
        .map(|c| u64_at(c, 0))
        .collect();
    let ascending = ids.array_windows().all(|[a, b]| a < b);
    let inside = ids.iter().all(|p| (2..meta.high_water).contains(p));
    if !ascending || !inside {
        return Err(Error::damage(
            id,
            "the free list is not in order, or names pages outside the file",
        ));
    }
    Ok(Some(((id, span), ids)))
}
