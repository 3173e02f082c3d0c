//! A checked tree page: a [`Page`] exists only if its header, element table and key order are valid.
//!
//! This module parses and encodes leaf and branch pages. It does no I/O.

use crate::error::Error;
use crate::format::{
    ELEMENT, ELEMENT_BUCKET, FLAG_BRANCH, FLAG_LEAF, PAGE_HEADER, PageHeader, u32_at, u64_at,
};
use bytes::Bytes;
use std::cmp::Ordering;

/// The reason in the errors of a leaf with a value that is not sound.
pub(crate) const LOST_VALUE: &str = "a value of this leaf is lost";

/// The type of a tree page. Leaf pages contain keys and values, branch pages contain keys and child pages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Leaf,
    Branch,
}

/// What is known about a value. Only the substitute of a damaged leaf has values that are not sound.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Condition {
    /// It has the bytes with which it was written.
    Sound,
    /// It has other bytes. Reads fail, and commits copy it as damage.
    Lost,
    /// The disk refuses to read it, and may still hold it. Reads fail, and so does a commit that would have to copy it.
    Unreadable,
}

/// A leaf or branch page that was checked by [`Page::parse`], so that its accessors never read outside its bytes.
#[derive(Debug)]
pub(crate) struct Page {
    buf: Bytes,
    kind: Kind,
    count: usize,
    overflow: u32,
    /// The condition of each value; empty if all are sound.
    conditions: Box<[Condition]>,
}

/// Returns start and end of an element's data, relative to the start of the page.
#[inline]
fn span(buf: &[u8], kind: Kind, index: usize) -> (u64, u64, u64) {
    let at = PAGE_HEADER + ELEMENT * index;
    let (pos, ksize, vsize) = match kind {
        Kind::Leaf => (
            u32_at(buf, at + 4),
            u32_at(buf, at + 8),
            u32_at(buf, at + 12),
        ),
        Kind::Branch => (u32_at(buf, at), u32_at(buf, at + 4), 0),
    };
    let start = at as u64 + u64::from(pos);
    let mid = start + u64::from(ksize);
    (start, mid, mid + u64::from(vsize))
}

/// Compares two keys. Nearly all have 17 or 18 bytes, for which a call of `memcmp` takes longer than the comparison.
#[inline]
pub(crate) fn compare_keys(a: &[u8], b: &[u8]) -> Ordering {
    match (a.split_first_chunk(), b.split_first_chunk()) {
        (Some((a, a_rest)), Some((b, b_rest))) => (u128::from_be_bytes(*a))
            .cmp(&u128::from_be_bytes(*b))
            .then_with(|| a_rest.iter().cmp(b_rest)),
        _ => a.cmp(b),
    }
}

/// Returns the type of a tree page from its header.
pub(crate) fn kind_of(header: PageHeader, id: u64) -> Result<Kind, Error> {
    if header.id != id {
        return Err(Error::damage(
            id,
            format!("its header says page {}", header.id),
        ));
    }
    match header.flags {
        FLAG_LEAF => Ok(Kind::Leaf),
        FLAG_BRANCH => Ok(Kind::Branch),
        other => Err(Error::damage(
            id,
            format!("type {other:#06x}, wanted a branch or leaf page"),
        )),
    }
}

/// Returns the number of used bytes: header, element table and data. `head` must contain the whole table.
pub(crate) fn used_bytes(head: &[u8], kind: Kind, count: usize) -> u64 {
    let table = (PAGE_HEADER + ELEMENT * count) as u64;
    (0..count).fold(table, |end, i| end.max(span(head, kind, i).2))
}

impl Page {
    /// Checks a page that was read as page `id`. `buf` contains the page and as many overflow pages as its elements
    /// need.
    pub fn parse(buf: Bytes, id: u64) -> Result<Page, Error> {
        if buf.len() < PAGE_HEADER {
            return Err(Error::damage(id, "shorter than a page header"));
        }
        let header = PageHeader::read(&buf);
        let kind = kind_of(header, id)?;
        let count = usize::from(header.count);
        let table = PAGE_HEADER + ELEMENT * count;
        if table > buf.len() {
            return Err(Error::damage(
                id,
                format!("{count} elements do not fit {} bytes", buf.len()),
            ));
        }
        if kind == Kind::Branch && count == 0 {
            return Err(Error::damage(id, "branch page without elements"));
        }
        let mut previous: Option<&[u8]> = None;
        for i in 0..count {
            let (start, mid, end) = span(&buf, kind, i);
            if start < table as u64 || end > buf.len() as u64 {
                return Err(Error::damage(
                    id,
                    format!("element {i} lies at bytes {start} to {end}, outside the page"),
                ));
            }
            let key = &buf[start as usize..mid as usize];
            if kind == Kind::Leaf && key.is_empty() {
                return Err(Error::damage(id, format!("element {i} has an empty key")));
            }
            if previous.is_some_and(|p| compare_keys(p, key).is_ge()) {
                return Err(Error::damage(
                    id,
                    format!("key of element {i} is not above the one before it"),
                ));
            }
            previous = Some(key);
        }
        Ok(Page {
            kind,
            count,
            overflow: header.overflow,
            conditions: Box::default(),
            buf,
        })
    }

    /// Checks the page in an inline bucket's value. `holder` is the page that contains the value.
    pub fn parse_inline(buf: Bytes, holder: u64) -> Result<Page, Error> {
        let page = Page::parse(buf, 0).map_err(|e| match e {
            Error::Damage { reason, .. } => {
                Error::damage(holder, format!("inline bucket: {reason}"))
            }
            other => other,
        })?;
        if page.kind != Kind::Leaf || page.overflow != 0 {
            return Err(Error::damage(
                holder,
                "inline bucket is not a plain leaf page",
            ));
        }
        if (0..page.count).any(|i| page.is_bucket(i)) {
            return Err(Error::damage(holder, "inline bucket holds a bucket"));
        }
        Ok(page)
    }

    /// Takes the conditions of the items from which this leaf was encoded.
    pub fn with_conditions(mut self, items: &[Item]) -> Page {
        if items.iter().any(|item| item.condition != Condition::Sound) {
            self.conditions = items.iter().map(|item| item.condition).collect();
        }
        self
    }

    pub fn condition(&self, i: usize) -> Condition {
        self.conditions.get(i).copied().unwrap_or(Condition::Sound)
    }

    pub fn has_lost_values(&self) -> bool {
        !self.conditions.is_empty()
    }

    /// Returns the value of leaf element `i`, unless it is lost.
    pub fn sound_value(&self, i: usize) -> Result<&[u8], Error> {
        match self.condition(i) {
            Condition::Sound => Ok(self.value(i)),
            _ => Err(Error::damage(PageHeader::read(&self.buf).id, LOST_VALUE)),
        }
    }

    pub fn kind(&self) -> Kind {
        self.kind
    }

    pub fn count(&self) -> usize {
        self.count
    }

    /// Whether the data of the elements follows the element table without a gap, as every writer lays it out. A damaged
    /// count or length that still fits the page breaks this.
    pub fn is_contiguous(&self) -> bool {
        if self.count == 0 {
            let mut first_element = self.buf.iter().skip(PAGE_HEADER).take(ELEMENT);
            return first_element.all(|byte| *byte == 0);
        }
        let mut expected = (PAGE_HEADER + ELEMENT * self.count) as u64;
        (0..self.count).all(|i| {
            let (start, _, end) = span(&self.buf, self.kind, i);
            std::mem::replace(&mut expected, end) == start
        })
    }

    /// Number of pages including overflow pages.
    pub fn span(&self) -> u64 {
        u64::from(self.overflow) + 1
    }

    /// Size in memory, in bytes.
    pub fn memory(&self) -> usize {
        self.buf.len()
    }

    pub fn raw(&self) -> &Bytes {
        &self.buf
    }

    /// Whether leaf element `i` is a bucket.
    pub fn is_bucket(&self, i: usize) -> bool {
        self.flags(i) & ELEMENT_BUCKET != 0
    }

    /// Returns the flags of leaf element `i`.
    pub fn flags(&self, i: usize) -> u32 {
        debug_assert!(self.kind == Kind::Leaf && i < self.count);
        u32_at(&self.buf, PAGE_HEADER + ELEMENT * i)
    }

    #[inline]
    pub fn key(&self, i: usize) -> &[u8] {
        let (start, mid, _) = span(&self.buf, self.kind, i);
        &self.buf[start as usize..mid as usize]
    }

    pub fn value(&self, i: usize) -> &[u8] {
        let (_, mid, end) = span(&self.buf, self.kind, i);
        &self.buf[mid as usize..end as usize]
    }

    /// Where the value of leaf element `i` begins in the page.
    pub fn value_offset(&self, i: usize) -> u64 {
        span(&self.buf, self.kind, i).1
    }

    /// Returns the key as a slice that keeps the whole page in memory. Use it only within a transaction.
    pub fn key_slice(&self, i: usize) -> Bytes {
        let (start, mid, _) = span(&self.buf, self.kind, i);
        self.buf.slice(start as usize..mid as usize)
    }

    /// Like [`Page::key_slice`], but returns the value.
    pub fn value_slice(&self, i: usize) -> Bytes {
        let (_, mid, end) = span(&self.buf, self.kind, i);
        self.buf.slice(mid as usize..end as usize)
    }

    /// Returns the child page of branch element `i`.
    pub fn child(&self, i: usize) -> u64 {
        debug_assert!(self.kind == Kind::Branch && i < self.count);
        u64_at(&self.buf, PAGE_HEADER + ELEMENT * i + 8)
    }

    /// Returns the position of `key`, or the position where it would be inserted.
    pub fn search(&self, key: &[u8]) -> Result<usize, usize> {
        let (mut low, mut high) = (0, self.count);
        while low < high {
            let mid = low + (high - low) / 2;
            match compare_keys(self.key(mid), key) {
                Ordering::Less => low = mid + 1,
                Ordering::Greater => high = mid,
                Ordering::Equal => return Ok(mid),
            }
        }
        Err(low)
    }

    /// Returns the branch element whose subtree may contain `key`.
    pub fn child_index(&self, key: &[u8]) -> usize {
        match self.search(key) {
            Ok(i) => i,
            Err(i) => i.saturating_sub(1),
        }
    }
}

/// A leaf element to encode.
#[derive(Debug, Clone)]
pub(crate) struct Item {
    pub flags: u32,
    pub key: Bytes,
    pub value: Bytes,
    pub condition: Condition,
}

impl Item {
    /// Size of the element in a page, in bytes.
    pub fn size(&self) -> usize {
        ELEMENT + self.key.len() + self.value.len()
    }
}

/// Encodes a leaf page of `len` bytes, which must be enough.
pub(crate) fn encode_leaf(len: usize, id: u64, overflow: u32, items: &[Item]) -> Vec<u8> {
    let mut at = PAGE_HEADER + ELEMENT * items.len();
    let mut buf = Vec::with_capacity(len);
    buf.resize(at, 0);
    PageHeader {
        id,
        flags: FLAG_LEAF,
        count: count_u16(items.len()),
        overflow,
    }
    .write(&mut buf);
    for (i, item) in items.iter().enumerate() {
        let e = PAGE_HEADER + ELEMENT * i;
        buf[e..e + 4].copy_from_slice(&item.flags.to_le_bytes());
        buf[e + 4..e + 8].copy_from_slice(&((at - e) as u32).to_le_bytes());
        buf[e + 8..e + 12].copy_from_slice(&(item.key.len() as u32).to_le_bytes());
        buf[e + 12..e + 16].copy_from_slice(&(item.value.len() as u32).to_le_bytes());
        at += item.key.len() + item.value.len();
    }
    for item in items {
        buf.extend_from_slice(&item.key);
        buf.extend_from_slice(&item.value);
    }
    buf.resize(len, 0);
    buf
}

/// Encodes a branch page into `buf`, which must be zeroed and large enough.
pub(crate) fn encode_branch(buf: &mut [u8], id: u64, overflow: u32, children: &[(Bytes, u64)]) {
    PageHeader {
        id,
        flags: FLAG_BRANCH,
        count: count_u16(children.len()),
        overflow,
    }
    .write(buf);
    let mut at = PAGE_HEADER + ELEMENT * children.len();
    for (i, (key, child)) in children.iter().enumerate() {
        let e = PAGE_HEADER + ELEMENT * i;
        buf[e..e + 4].copy_from_slice(&((at - e) as u32).to_le_bytes());
        buf[e + 4..e + 8].copy_from_slice(&(key.len() as u32).to_le_bytes());
        buf[e + 8..e + 16].copy_from_slice(&child.to_le_bytes());
        buf[at..at + key.len()].copy_from_slice(key);
        at += key.len();
    }
}

/// Converts an element count. Splitting keeps it far below the limit.
fn count_u16(n: usize) -> u16 {
    assert!(n <= usize::from(u16::MAX), "{n} elements in one page");
    n as u16
}
