//! Read transactions: an unchanging view of one commit.
//!
//! This module reads buckets. It never blocks the writer.

use crate::checksums::Checksums;
use crate::cursor::{Cursor, Direction};
use crate::error::Error;
use crate::format::ELEMENT_BUCKET;
use crate::locate::{PageKeys, locate};
use crate::page::Kind;
use crate::shared::{Inner, Pin};
use crate::tree::{Found, Root, find};
use crate::values::{Wanted, read_values};
use bytes::Bytes;

use std::ops::{ControlFlow, Deref};
use std::sync::Arc;

/// Callback of a scan for each key and value. [`ControlFlow::Break`] ends the scan.
pub type Visit<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>;

/// Returns the names of the buckets in the tree at `root` in ascending order.
pub(crate) fn bucket_names(pin: &Pin, root: &Root) -> Result<Vec<Vec<u8>>, Error> {
    let mut names = Vec::new();
    let mut cursor = Cursor::at_or_after(pin, root, b"")?;
    while let Some((page, i)) = cursor.current() {
        if page.is_bucket(i) {
            names.push(page.key(i).to_vec());
        }
        cursor.advance(Direction::Forward)?;
    }
    Ok(names)
}

/// A consistent view of one commit. Clones share it. It ends when the last clone and the last bucket are dropped.
#[derive(Clone)]
pub struct ReadTx {
    pin: Arc<Pin>,
}

impl std::fmt::Debug for ReadTx {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ReadTx")
            .field("txid", &self.pin.meta.txid)
            .finish_non_exhaustive()
    }
}

impl ReadTx {
    pub(crate) fn begin(inner: &Arc<Inner>) -> Result<ReadTx, Error> {
        Ok(ReadTx {
            pin: Arc::new(Pin::reader(inner)?),
        })
    }

    pub(crate) fn pin(&self) -> &Arc<Pin> {
        &self.pin
    }

    /// Returns the top-level bucket `name`, if it exists.
    ///
    /// # Errors
    /// An I/O error or damage.
    pub fn bucket(&self, name: &[u8]) -> Result<Option<Bucket>, Error> {
        self.root().bucket(name)
    }

    /// Returns the root bucket, which contains the top-level buckets.
    fn root(&self) -> Bucket {
        Bucket {
            pin: self.pin.clone(),
            root: Root::Page(self.pin.meta.root),
            sequence: self.pin.meta.sequence,
        }
    }

    /// Returns the names of the top-level buckets in ascending order.
    ///
    /// # Errors
    /// An I/O error or damage.
    pub fn buckets(&self) -> Result<Vec<Vec<u8>>, Error> {
        self.root().buckets()
    }

    /// Size of the file as of this commit, in bytes. [`ReadTx::write_to`] writes this amount.
    pub fn size(&self) -> u64 {
        self.pin.meta.high_water * self.pin.inner.page_size as u64
    }

    /// [`ReadTx::size`] without free pages and pages freed by the last commits.
    pub fn in_use_bytes(&self) -> u64 {
        let free = self.pin.inner.allocator.lock().free.unused_pages();
        self.pin.meta.high_water.saturating_sub(free) * self.pin.inner.page_size as u64
    }

    /// The checksums of this commit's pages, if the database was opened with them.
    pub fn checksums(&self) -> Option<&Checksums> {
        self.pin.checksums.as_deref()
    }

    /// Page size in bytes.
    pub fn page_size(&self) -> usize {
        self.pin.inner.page_size
    }

    /// The stamp in this commit's meta page; see [`Checksums`].
    pub fn stamp(&self) -> Option<u64> {
        self.pin.meta.stamp
    }
}

/// Statistics of a bucket's tree, without nested buckets.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct BucketStats {
    /// Depth of the tree in pages; 0 for an inline bucket.
    pub depth: usize,
    /// Number of branch pages, without overflow pages.
    pub branch_pages: u64,
    /// Number of leaf pages, without overflow pages.
    pub leaf_pages: u64,
    /// Number of overflow pages.
    pub overflow_pages: u64,
    /// Number of keys, including the names of nested buckets.
    pub keys: u64,
}

/// A bucket of a [`ReadTx`]. It keeps the transaction's view alive.
#[derive(Clone)]
pub struct Bucket {
    pin: Arc<Pin>,
    root: Root,
    sequence: u64,
}

impl std::fmt::Debug for Bucket {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Bucket")
            .field("txid", &self.pin.meta.txid)
            .field("root", &self.root)
            .finish_non_exhaustive()
    }
}

impl Bucket {
    pub(crate) fn pin(&self) -> &Pin {
        &self.pin
    }

    pub(crate) fn root(&self) -> &Root {
        &self.root
    }

    /// Returns a copy of the value of `key`; `None` if the key does not exist or is a bucket.
    ///
    /// # Errors
    /// An I/O error or damage.
    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        Ok(match find(&self.pin, &self.root, key)? {
            Found::Value(page, i) => Some(Bytes::copy_from_slice(page.sound_value(i)?)),
            _ => None,
        })
    }

    /// Copies values to their places in `out`. Their keys must be in ascending order. Returns the position of the first key that has no
    /// value of the expected length, if there is one.
    ///
    /// # Errors
    /// An I/O error or damage.
    pub fn read_values<K: Deref<Target = [u8]>>(
        &self,
        wanted: &[Wanted<K>],
        out: &mut [u8],
    ) -> Result<Option<usize>, Error> {
        read_values(&self.pin, &self.root, wanted, out)
    }

    /// Visits the keys from `from` (inclusive) to `to` (exclusive) in ascending order until `visit` breaks. Nested
    /// buckets are skipped.
    ///
    /// # Errors
    /// An I/O error or damage. Earlier keys have already been visited.
    pub fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: Visit<'_>) -> Result<(), Error> {
        let mut cursor = Cursor::at_or_after(&self.pin, &self.root, from)?;
        while let Some((page, i)) = cursor.current() {
            let key = page.key(i);
            if to.is_some_and(|to| key >= to) {
                break;
            }
            if page.flags(i) & ELEMENT_BUCKET == 0 && visit(key, page.sound_value(i)?).is_break() {
                break;
            }
            cursor.advance(Direction::Forward)?;
        }
        Ok(())
    }

    /// Like [`Bucket::scan`] from the first key, for a visitor that can fail. Its first error ends the scan and is the inner result.
    ///
    /// # Errors
    /// An I/O error or damage.
    pub fn try_scan<E>(
        &self,
        to: Option<&[u8]>,
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), E>,
    ) -> Result<Result<(), E>, Error> {
        let mut visited = Ok(());
        self.scan(&[], to, &mut |key, value| {
            visited = visit(key, value);
            match visited {
                Ok(()) => ControlFlow::Continue(()),
                Err(_) => ControlFlow::Break(()),
            }
        })?;
        Ok(visited)
    }

    /// Like [`Bucket::scan`], but in descending order.
    ///
    /// # Errors
    /// The same as for [`Bucket::scan`].
    pub fn scan_reverse(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: Visit<'_>,
    ) -> Result<(), Error> {
        let mut cursor = Cursor::before(&self.pin, &self.root, to)?;
        while let Some((page, i)) = cursor.current() {
            let key = page.key(i);
            if key < from {
                break;
            }
            if page.flags(i) & ELEMENT_BUCKET == 0 && visit(key, page.sound_value(i)?).is_break() {
                break;
            }
            cursor.advance(Direction::Backward)?;
        }
        Ok(())
    }

    /// Returns the nested bucket `name`, if it exists.
    ///
    /// # Errors
    /// An I/O error or damage.
    pub fn bucket(&self, name: &[u8]) -> Result<Option<Bucket>, Error> {
        Ok(match find(&self.pin, &self.root, name)? {
            Found::Bucket(root, sequence) => Some(Bucket {
                pin: self.pin.clone(),
                root,
                sequence,
            }),
            _ => None,
        })
    }

    /// Returns the names of the nested buckets in ascending order. Reads the whole bucket.
    ///
    /// # Errors
    /// An I/O error or damage.
    pub fn buckets(&self) -> Result<Vec<Vec<u8>>, Error> {
        bucket_names(&self.pin, &self.root)
    }

    /// Returns the range of keys that page `wanted` holds or leads to, if it is a part of this bucket's tree. It does not
    /// read that page, which may be damaged.
    ///
    /// # Errors
    /// An I/O error.
    pub fn keys_of_page(&self, wanted: u64) -> Result<Option<PageKeys>, Error> {
        match self.root {
            Root::Page(root) => locate(&self.pin, root, wanted),
            Root::Empty | Root::Inline(_) => Ok(None),
        }
    }

    /// The bucket's sequence counter.
    pub fn sequence(&self) -> u64 {
        self.sequence
    }

    /// Counts pages and keys. Reads every page of the bucket.
    ///
    /// # Errors
    /// An I/O error or damage.
    pub fn stats(&self) -> Result<BucketStats, Error> {
        let mut stats = BucketStats::default();
        let mut todo = Vec::new();
        match &self.root {
            Root::Empty => {}
            Root::Inline(page) => stats.keys = page.count() as u64,
            Root::Page(id) => todo.push((*id, 1)),
        }
        let mut pages_left = self.pin.meta.high_water;
        while let Some((id, depth)) = todo.pop() {
            pages_left = pages_left
                .checked_sub(1)
                .ok_or_else(|| Error::damage(id, "more references than pages: a loop"))?;
            let page = self.pin.page(id)?;
            stats.depth = stats.depth.max(depth);
            stats.overflow_pages += page.span() - 1;
            match page.kind() {
                Kind::Leaf => {
                    stats.leaf_pages += 1;
                    stats.keys += page.count() as u64;
                }
                Kind::Branch => {
                    stats.branch_pages += 1;
                    todo.extend((0..page.count()).map(|i| (page.child(i), depth + 1)));
                }
            }
        }
        Ok(stats)
    }
}
