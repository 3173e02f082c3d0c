//! Finds the keys that a page holds, without reading that page.

use std::collections::VecDeque;

use crate::error::Error;
use crate::format::{PAGE_HEADER, PageHeader};
use crate::page::Kind;
use crate::page_file::read_bytes;
use crate::shared::Pin;

/// The keys from the first (inclusive) to the second (exclusive, optional).
pub type PageKeys = (Vec<u8>, Option<Vec<u8>>);

/// Returns the range of keys of the node that contains page `wanted` in the tree at `root`.
pub(crate) fn locate(pin: &Pin, root: u64, wanted: u64) -> Result<Option<PageKeys>, Error> {
    // The node that begins closest before the wanted page may reach it with its overflow pages.
    let mut closest: Option<(u64, PageKeys)> = None;
    let mut nodes = VecDeque::from([(root, (Vec::new(), None))]);
    // The tree is read level by level, so only leaves follow the first leaf.
    let mut is_leaf_level = false;
    while let Some((id, keys)) = nodes.pop_front() {
        if id == wanted {
            return Ok(Some(keys));
        }
        if !is_leaf_level {
            match pin.page_for_scan(id) {
                Ok(page)
                    if page.kind() == Kind::Branch
                        && (nodes.len() as u64) < pin.meta.high_water =>
                {
                    let key = |i| (i < page.count()).then(|| page.key(i).to_vec());
                    let end = |i| key(i + 1).or_else(|| keys.1.clone());
                    nodes.extend(
                        (0..page.count()).map(|i| (page.child(i), (page.key(i).to_vec(), end(i)))),
                    );
                }
                Ok(_) => is_leaf_level = true,
                Err(Error::Damage { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        if id < wanted && closest.as_ref().is_none_or(|(first, _)| *first < id) {
            closest = Some((id, keys));
        }
    }
    let Some((first, keys)) = closest else {
        return Ok(None);
    };
    let header = read_bytes(
        &*pin.inner.file,
        first * pin.inner.page_size as u64,
        PAGE_HEADER,
        first,
    )?;
    Ok((wanted - first <= u64::from(PageHeader::read(&header).overflow)).then_some(keys))
}
