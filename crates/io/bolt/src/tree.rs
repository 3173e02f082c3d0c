//! Finds a key in the tree of a bucket.

use crate::error::Error;
use crate::format::{BUCKET_HEADER, DEPTH_MAX, u64_at};
use crate::page::{Kind, Page};
use crate::shared::Pin;
use bytes::Bytes;
use std::sync::Arc;

/// The root of a bucket's tree.
#[derive(Debug, Clone)]
pub(crate) enum Root {
    /// A new bucket without pages.
    Empty,
    /// A separate page.
    Page(u64),
    /// A page inside the value of the parent's element.
    Inline(Arc<Page>),
}

/// Parses the value of a bucket element; returns root and sequence. `holder` is the page that contains it.
pub(crate) fn parse_bucket(value: Bytes, holder: u64) -> Result<(Root, u64), Error> {
    if value.len() < BUCKET_HEADER {
        return Err(Error::damage(
            holder,
            format!("bucket header of {} bytes", value.len()),
        ));
    }
    let sequence = u64_at(&value, 8);
    let root = match u64_at(&value, 0) {
        0 => Root::Inline(Arc::new(Page::parse_inline(
            value.slice(BUCKET_HEADER..),
            holder,
        )?)),
        id => Root::Page(id),
    };
    Ok((root, sequence))
}

/// The result of looking up a key.
pub(crate) enum Found {
    Nothing,
    Value(Arc<Page>, usize),
    Bucket(Root, u64),
}

/// Looks up `key` in the tree at `root`.
pub(crate) fn find(pin: &Pin, root: &Root, key: &[u8]) -> Result<Found, Error> {
    let (page, id) = match root {
        Root::Empty => return Ok(Found::Nothing),
        Root::Inline(page) => (page.clone(), 0),
        Root::Page(id) => {
            let mut id = *id;
            let mut page = pin.page(id)?;
            let mut depth = 1;
            while page.kind() == Kind::Branch {
                depth += 1;
                if depth > DEPTH_MAX {
                    return Err(too_deep(id));
                }
                id = page.child(page.child_index(key));
                page = pin.page(id)?;
            }
            (page, id)
        }
    };
    match page.search(key) {
        Err(_) => Ok(Found::Nothing),
        Ok(i) if page.is_bucket(i) => {
            let (root, sequence) = parse_bucket(page.value_slice(i), id)?;
            Ok(Found::Bucket(root, sequence))
        }
        Ok(i) => Ok(Found::Value(page, i)),
    }
}

/// The error for a page below the deepest possible level.
pub(crate) fn too_deep(id: u64) -> Error {
    let reason = format!("the tree is deeper than {DEPTH_MAX} levels: a loop of pages");
    Error::damage(id, reason)
}
