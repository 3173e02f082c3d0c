//! Reads many values whose lengths and checksums the caller knows.
//!
//! Neighbouring leaves are read with one call. Other values lie all over the file, and a leaf holds many values. So a single leaf that finds no room in the cache leaves its
//! *outline* there: its keys, and where their values are. A later read takes only the value from the file, and verifies it with the
//! caller's checksum. If that fails, it reads the whole leaf, whose own checksums find the damage.

use std::ops::{Deref, Range};
use std::sync::Arc;

use bytes::Bytes;

use crate::cache::Cached;
use crate::error::Error;
use crate::format::{DEPTH_MAX, PAGE_HEADER};
use crate::leaf_run::LeafRun;
use crate::page::{Item, Kind, Page, compare_keys, encode_leaf};
use crate::page_file::read_into;
use crate::shared::Pin;
use crate::tree::{Root, too_deep};

/// Two children of a branch are neighbours if their positions differ by at most this. Reading a small leaf costs as much as a system call.
const NEIGHBOURS_APART_MAX: usize = 2;
/// Most values of one leaf that are read one by one. A whole leaf takes at most two reads.
const SINGLE_READS_MAX: usize = 2;

/// A value to read.
#[derive(Debug, Clone)]
pub struct Wanted<K> {
    /// Its key.
    pub key: K,
    /// Its CRC-32C.
    pub checksum: u32,
    /// Where it goes in the caller's buffer.
    pub place: Range<usize>,
}

/// A child of a branch, with the positions of the wanted values below it.
struct Child {
    index: usize,
    id: u64,
    positions: Range<usize>,
}

struct Reader<'a, K> {
    pin: &'a Pin,
    wanted: &'a [Wanted<K>],
    out: &'a mut [u8],
    run: LeafRun,
    missing: Option<usize>,
}

/// See [`Bucket::read_values`](crate::Bucket::read_values).
pub(crate) fn read_values<K: Deref<Target = [u8]>>(
    pin: &Pin,
    root: &Root,
    wanted: &[Wanted<K>],
    out: &mut [u8],
) -> Result<Option<usize>, Error> {
    let mut reader = Reader {
        pin,
        wanted,
        out,
        run: LeafRun::default(),
        missing: None,
    };
    match root {
        _ if wanted.is_empty() => {}
        Root::Empty => return Ok(Some(0)),
        Root::Inline(page) => {
            reader.descend(&Cached::Whole(page.clone()), 0, 0..wanted.len(), 1)?
        }
        Root::Page(id) => {
            let root = Cached::Whole(pin.page(*id)?);
            reader.descend(&root, *id, 0..wanted.len(), 1)?;
        }
    }
    Ok(reader.missing)
}

impl<K: Deref<Target = [u8]>> Reader<'_, K> {
    /// Reads the values at these positions, which all lie in or below page `id`.
    fn descend(
        &mut self,
        found: &Cached,
        id: u64,
        mut positions: Range<usize>,
        depth: usize,
    ) -> Result<(), Error> {
        if depth > DEPTH_MAX {
            return Err(too_deep(id));
        }
        let page = found.page();
        if page.kind() == Kind::Leaf {
            for position in positions {
                if !self.read(found, id, position)? {
                    self.missing.get_or_insert(position);
                }
            }
            return Ok(());
        }
        let mut children = Vec::new();
        while let Some((first, later)) = self.wanted[positions.clone()].split_first() {
            let index = page.child_index(&first.key);
            let end = (index + 1 < page.count()).then(|| page.key(index + 1));
            let is_below =
                |it: &&Wanted<K>| end.is_none_or(|end| compare_keys(&it.key, end).is_lt());
            let next = positions.start + 1 + later.iter().take_while(is_below).count();
            children.push(Child {
                index,
                id: page.child(index),
                positions: positions.start..next,
            });
            positions.start = next;
        }
        for (i, child) in children.iter().enumerate() {
            let found = self.fetch(&children[i..])?;
            self.descend(&found, child.id, child.positions.clone(), depth + 1)?;
        }
        Ok(())
    }

    /// Returns the page of the first of these children.
    fn fetch(&mut self, children: &[Child]) -> Result<Cached, Error> {
        let (cache, id) = (&self.pin.inner.cache, children[0].id);
        let is_sparse = children[0].positions.len() <= SINGLE_READS_MAX;
        let known = match cache.get_any(id) {
            Some(Cached::Whole(page)) => return Ok(Cached::Whole(page)),
            known => known,
        };
        let neighbours = (children.array_windows())
            .take_while(|[child, next]| next.index <= child.index + NEIGHBOURS_APART_MAX);
        (self.run).read(self.pin, id, neighbours.map(|[_, next]| next.id))?;
        if let Some(leaf) = (self.run.page(self.pin, id)?).filter(|it| it.kind() == Kind::Leaf) {
            return Ok(Cached::Whole(Arc::new(leaf)));
        }
        if let Some(outline) = known.filter(|_| is_sparse) {
            return Ok(outline);
        }
        let page = match self.pin.load(id) {
            Ok(page) => Arc::new(page),
            Err(error) => return self.pin.substitute(id).map(Cached::Whole).ok_or(error),
        };
        match is_sparse && page.kind() == Kind::Leaf && !cache.has_room(id, &page) {
            true => cache.insert_any(id, Cached::Outline(Arc::new(outline(&page, id)?))),
            false => cache.insert(id, page.clone()),
        }
        Ok(Cached::Whole(page))
    }

    /// Copies a value from its leaf to its place. Returns whether it exists, and has the length of that place.
    fn read(&mut self, leaf: &Cached, id: u64, position: usize) -> Result<bool, Error> {
        let (mut page, wanted) = (leaf.page(), &self.wanted[position]);
        let Some(mut i) = page
            .search(&wanted.key)
            .ok()
            .filter(|i| !page.is_bucket(*i))
        else {
            return Ok(false);
        };
        let place = &mut self.out[wanted.place.clone()];
        let whole;
        if let (Cached::Outline(_), Ok(offset)) = (leaf, page.value(i).try_into()) {
            let inner = &self.pin.inner;
            let offset = id * inner.page_size as u64 + u64::from_le_bytes(offset);
            match read_into(&*inner.file, place, offset, id) {
                Ok(()) if crc_fast::crc32_iscsi(place) == wanted.checksum => return Ok(true),
                Err(error) if !error.is_damage() => return Err(error),
                _ => whole = self.pin.page(id)?,
            }
            // The substitute of a damaged leaf may have other elements.
            let (Kind::Leaf, Ok(found)) = (whole.kind(), whole.search(&wanted.key)) else {
                return Ok(false);
            };
            (page, i) = (&whole, found);
        }
        let value = page.sound_value(i)?;
        let fits = value.len() == place.len();
        if fits {
            place.copy_from_slice(value);
        }
        Ok(fits)
    }
}

/// Returns a leaf with the same keys, whose values are the offsets of the real ones in the page.
fn outline(leaf: &Page, id: u64) -> Result<Page, Error> {
    let offsets = (0..leaf.count()).flat_map(|i| leaf.value_offset(i).to_le_bytes());
    let mut offsets = Bytes::from_iter(offsets);
    let items = Vec::from_iter((0..leaf.count()).map(|i| Item {
        flags: leaf.flags(i),
        key: leaf.key_slice(i),
        value: offsets.split_to(size_of::<u64>()),
        condition: leaf.condition(i),
    }));
    let length = PAGE_HEADER + items.iter().map(Item::size).sum::<usize>();
    Page::parse(encode_leaf(length, id, 0, &items).into(), id)
}
