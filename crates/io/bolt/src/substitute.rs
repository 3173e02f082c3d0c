//! Builds the substitute of a damaged leaf, for an owner that knows the keys of the leaf and can verify its values.
//!
//! The place of each value follows from the lengths of the keys and values, so no damaged byte is interpreted. Reads and commits
//! use the substitute when the leaf fails its checksum. A read of a lost value still fails. A commit that must copy a lost value
//! records a wrong checksum for the new leaf, so that the damage stays known until the value is deleted or put again.

use std::sync::Arc;

use bytes::Bytes;

use crate::checksums::UNUSED;
use crate::damage::Substitute;
use crate::error::Error;
use crate::format::{DEPTH_MAX, ELEMENT, PAGE_HEADER};
use crate::locate::PageKeys;
use crate::page::{Condition, Item, Kind, Page, encode_leaf};
use crate::page_file::read_whole_pages;
use crate::read::Bucket;
use crate::shared::Pin;
use crate::tree::Root;

/// The place of a leaf, as the branch above it states it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeafPlace {
    /// Its first page.
    pub page: u64,
    /// The range of its keys.
    pub keys: PageKeys,
    /// Whether a sound leaf lies at the same depth. Otherwise the page may be a damaged branch.
    is_certain: bool,
}

/// A value of a damaged leaf.
#[derive(Debug, Clone)]
pub struct LeafValue {
    /// The bytes at its place. Those in unreadable pages are zeros.
    pub bytes: Bytes,
    /// It is never [`Condition::Sound`] before the owner has verified the bytes.
    pub condition: Condition,
}

/// A walk over the branches of a tree.
struct Search<'a> {
    pin: &'a Pin,
    wanted: &'a [u64],
    /// For each wanted page, the last leaf that begins after the previous wanted page and not after this one.
    closest: Vec<Option<(usize, LeafPlace)>>,
    leaf_depth: Option<usize>,
}

impl Search<'_> {
    fn visit(
        &mut self,
        id: u64,
        depth: usize,
        from: &[u8],
        to: Option<&[u8]>,
    ) -> Result<(), Error> {
        if depth < self.leaf_depth.unwrap_or(DEPTH_MAX) {
            match self.pin.page_for_scan(id) {
                Ok(page) if page.kind() == Kind::Branch => {
                    return (0..page.count()).try_for_each(|i| {
                        let from = if i == 0 { from } else { page.key(i) };
                        let next = (i + 1 < page.count()).then(|| page.key(i + 1));
                        self.visit(page.child(i), depth + 1, from, next.or(to))
                    });
                }
                Ok(_) => self.leaf_depth = Some(depth),
                Err(error) if error.is_damage() => {}
                Err(error) => return Err(error),
            }
        }
        if let Some(closest) = self
            .closest
            .get_mut(self.wanted.partition_point(|page| *page < id))
            && closest.as_ref().is_none_or(|(_, place)| place.page < id)
        {
            let keys = (from.to_vec(), to.map(<[u8]>::to_vec));
            *closest = Some((
                depth,
                LeafPlace {
                    page: id,
                    keys,
                    is_certain: false,
                },
            ));
        }
        Ok(())
    }
}

impl Bucket {
    /// Returns the leaves of this bucket that begin at the ascending `pages` or closest before them. Reads all branches.
    ///
    /// # Errors
    /// An I/O error that is no damage.
    pub fn leaves_at(&self, pages: &[u64]) -> Result<Vec<LeafPlace>, Error> {
        let Root::Page(root) = self.root() else {
            return Ok(Vec::new());
        };
        let mut search = Search {
            pin: self.pin(),
            wanted: pages,
            closest: vec![None; pages.len()],
            leaf_depth: None,
        };
        search.visit(*root, 0, &[], None)?;
        let (found, is_certain) = (
            search.closest.into_iter().flatten(),
            search.leaf_depth.is_some(),
        );
        Ok(found
            .filter(|(depth, _)| search.leaf_depth.is_none_or(|leaves| leaves == *depth))
            .map(|(_, place)| LeafPlace {
                is_certain,
                ..place
            })
            .collect())
    }

    /// Builds the substitute of a leaf from its `layout`: each key with the length of its value. `verify` gets each value with its
    /// position, and may replace its bytes by as many others. Returns the number of pages of the leaf, or `None` if the leaf is
    /// sound or the layout is not its own.
    ///
    /// # Errors
    /// An I/O error that is no damage.
    pub fn substitute(
        &self,
        place: &LeafPlace,
        layout: &[(Bytes, usize)],
        mut verify: impl FnMut(usize, &mut LeafValue),
    ) -> Result<Option<u64>, Error> {
        let (pin, id) = (self.pin(), place.page);
        let page_size = pin.inner.page_size;
        let mut at = PAGE_HEADER + ELEMENT * layout.len();
        let size = at
            + layout
                .iter()
                .map(|(key, length)| key.len() + length)
                .sum::<usize>();
        let span = size.div_ceil(page_size);
        let pages = id..id + span as u64;
        let (Some(checksums), Ok(1..), Ok(overflow)) = (
            &pin.checksums,
            u16::try_from(layout.len()),
            u32::try_from(span - 1),
        ) else {
            return Ok(None);
        };
        let is_damaged = pin
            .inner
            .damage
            .lock()
            .pages
            .range(pages.clone())
            .next()
            .is_some();
        if !is_damaged || pages.clone().any(|page| checksums.get(page) == UNUSED) {
            return Ok(None);
        }
        let (stored, is_readable) = read_unverified(pin, id, span)?;
        let (mut items, mut has_sound_value) = (Vec::with_capacity(layout.len()), false);
        for (position, (key, length)) in layout.iter().enumerate() {
            let start = at + key.len();
            at = start + length;
            let condition =
                match is_readable[start / page_size..at.div_ceil(page_size)].contains(&false) {
                    true => Condition::Unreadable,
                    false => Condition::Lost,
                };
            let mut value = LeafValue {
                bytes: stored.slice(start..at),
                condition,
            };
            verify(position, &mut value);
            assert_eq!(value.bytes.len(), *length, "the length of a verified value");
            has_sound_value |= *length > 0
                && value.condition == Condition::Sound
                && value.bytes == stored[start..at];
            items.push(Item {
                flags: 0,
                key: key.clone(),
                value: value.bytes,
                condition: value.condition,
            });
        }
        let built = encode_leaf(stored.len(), id, overflow, &items);
        let is_leaf =
            place.is_certain || has_sound_value || built[..PAGE_HEADER] == stored[..PAGE_HEADER];
        let contradicts_sound_page = pages
            .zip(stored.chunks(page_size).zip(built.chunks(page_size)))
            .any(|(page, (stored, built))| {
                stored != built && checksums.verify(page, stored, page_size).is_ok()
            });
        let (Ok(page), true, false) = (
            Page::parse(built.into(), id),
            is_leaf,
            contradicts_sound_page,
        ) else {
            return Ok(None);
        };
        let substitute = Substitute {
            page: Arc::new(page.with_conditions(&items)),
            checksum: checksums.get(id),
        };
        pin.inner.damage.lock().substitutes.insert(id, substitute);
        Ok(Some(span as u64))
    }
}

/// Returns the bytes of a leaf, and for each of its pages whether it was readable. The cache may still have the sound leaf.
fn read_unverified(pin: &Pin, first: u64, span: usize) -> Result<(Bytes, Vec<bool>), Error> {
    let page_size = pin.inner.page_size;
    if let Some(cached) = pin
        .inner
        .cache
        .get(first)
        .filter(|page| page.raw().len() == span * page_size)
    {
        return Ok((cached.raw().clone(), vec![true; span]));
    }
    let (mut bytes, mut is_readable) = (vec![0; span * page_size], Vec::with_capacity(span));
    for (id, page) in (first..).zip(bytes.chunks_mut(page_size)) {
        match read_whole_pages(&*pin.inner.file, page_size, id, page) {
            Err(error) if !error.is_damage() => return Err(error),
            read => is_readable.push(read.is_ok()),
        }
    }
    Ok((bytes.into(), is_readable))
}
