//! Sums the sizes of keys by prefix, for `du`. The index, a paged range and a file all feed the same tally.
//!
//! Keys arrive in order, so the keys of a prefix are adjacent. The tally keeps only the open prefix and the largest
//! entries, however many there are.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use bytes::Bytes;

use crate::ferritepb::{Usage, UsageRequest, UsageResponse};

/// Entries in a response, if the request names no limit.
const ENTRIES_DEFAULT: u32 = 100;
/// Most entries, and most largest keys, in a response.
pub const ENTRIES_MAX: u32 = 10_000;

/// A request asks for more than [`ENTRIES_MAX`] rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("at most {ENTRIES_MAX} entries and largest keys can be listed")]
pub struct TooManyEntries;

/// The size of one or more keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Size {
    /// Keys that exist.
    pub keys: u64,
    /// Bytes of their current versions.
    pub live_bytes: u64,
    /// Bytes of older versions and of deletions.
    pub history_bytes: u64,
}

impl Size {
    /// Adds the next version of one key, which makes the previous one history.
    pub fn add_version(&mut self, bytes: u64, is_deletion: bool) {
        self.history_bytes += self.live_bytes + if is_deletion { bytes } else { 0 };
        (self.keys, self.live_bytes) = if is_deletion { (0, 0) } else { (1, bytes) };
    }

    fn add(&mut self, other: Size) {
        self.keys += other.keys;
        self.live_bytes += other.live_bytes;
        self.history_bytes += other.history_bytes;
    }

    fn bytes(self) -> u64 {
        self.live_bytes + self.history_bytes
    }

    fn named(self, name: Bytes, is_key: bool) -> Usage {
        Usage {
            name,
            is_key,
            keys: self.keys,
            live_bytes: self.live_bytes,
            history_bytes: self.history_bytes,
        }
    }
}

/// Ordered from the largest to the smallest, and then by name.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    bytes: Reverse<u64>,
    name: Bytes,
    is_key: bool,
    size: Size,
}

/// The largest entries, and the sum of the others.
#[derive(Default)]
struct Largest {
    limit: usize,
    kept: BinaryHeap<Entry>,
    rest: Size,
    rest_entries: u64,
}

impl Largest {
    fn new(limit: u32) -> Self {
        Largest {
            limit: limit as usize,
            ..Largest::default()
        }
    }

    fn offer(&mut self, name: &[u8], is_key: bool, size: Size) {
        if self.kept.len() == self.limit {
            self.rest_entries += 1;
            let smallest = self.kept.peek();
            if smallest.is_none_or(|smallest| smallest.bytes.0 >= size.bytes()) {
                return self.rest.add(size);
            }
            self.rest
                .add(self.kept.pop().map_or_else(Size::default, |it| it.size));
        }
        self.kept.push(Entry {
            bytes: Reverse(size.bytes()),
            name: Bytes::copy_from_slice(name),
            is_key,
            size,
        });
    }

    fn into_sorted(self) -> Vec<Usage> {
        let entries = self.kept.into_sorted_vec().into_iter();
        entries
            .map(|it| it.size.named(it.name, it.is_key))
            .collect()
    }
}

/// Computes the response to a [`UsageRequest`].
pub struct UsageTally {
    prefix: Bytes,
    separator: Bytes,
    depth: u32,
    total: Size,
    /// The prefix of the latest keys, empty if there is none, and their sum.
    open: Vec<u8>,
    open_size: Size,
    entries: Largest,
    keys: Largest,
}

impl UsageTally {
    /// Creates an empty tally.
    ///
    /// # Errors
    /// [`TooManyEntries`].
    pub fn new(request: &UsageRequest) -> Result<Self, TooManyEntries> {
        if request.limit.max(request.largest_keys) > ENTRIES_MAX {
            return Err(TooManyEntries);
        }
        Ok(UsageTally {
            prefix: request.prefix.clone(),
            separator: match request.separator.is_empty() {
                true => Bytes::from_static(b"/"),
                false => request.separator.clone(),
            },
            depth: request.depth.max(1),
            total: Size::default(),
            open: Vec::new(),
            open_size: Size::default(),
            entries: Largest::new(match request.limit {
                0 => ENTRIES_DEFAULT,
                limit => limit,
            }),
            keys: Largest::new(request.largest_keys),
        })
    }

    /// The prefix of the keys to add.
    pub fn prefix(&self) -> &Bytes {
        &self.prefix
    }

    /// Adds a key. It must start with the prefix, and be greater than all earlier ones.
    pub fn add(&mut self, key: &[u8], size: Size) {
        self.total.add(size);
        self.keys.offer(key, true, size);
        if self.open.is_empty() || !key.starts_with(&self.open) {
            self.close();
            match self.group(key) {
                Some(group) => self.open.extend_from_slice(group),
                None => return self.entries.offer(key, true, size),
            }
        }
        self.open_size.add(size);
    }

    /// Returns the key up to its separator at the requested depth; `None` if it has fewer levels.
    fn group<'a>(&self, key: &'a [u8]) -> Option<&'a [u8]> {
        let separator = &self.separator[..];
        let mut end = self.prefix.len();
        // So `/app` and `/app/` have the same entries, and the keys of Kubernetes are under `/registry/`, not under `/`.
        if key.get(end..)?.starts_with(separator) {
            end += separator.len();
        }
        for _ in 0..self.depth {
            let mut windows = key[end..].windows(separator.len());
            end += windows.position(|window| window == separator)? + separator.len();
        }
        Some(&key[..end])
    }

    fn close(&mut self) {
        if !self.open.is_empty() {
            self.entries
                .offer(&self.open, false, std::mem::take(&mut self.open_size));
            self.open.clear();
        }
    }

    /// Returns the response, without a header.
    pub fn finish(mut self) -> UsageResponse {
        self.close();
        UsageResponse {
            header: None,
            total: Some(self.total.named(self.prefix, false)),
            rest: Some(self.entries.rest.named(Bytes::new(), false)),
            rest_entries: self.entries.rest_entries,
            entries: self.entries.into_sorted(),
            largest_keys: self.keys.into_sorted(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The entries as `name=bytes`, for keys with 1, 2, 4, … bytes.
    fn check(keys: &[&str], request: UsageRequest, expected: &str) {
        let mut tally = UsageTally::new(&request).expect("a valid request");
        for (index, key) in keys.iter().enumerate() {
            let mut size = Size::default();
            size.add_version(1 << index, false);
            tally.add(key.as_bytes(), size);
        }
        let response = tally.finish();
        let entries = response.entries.iter().chain(&response.rest);
        let text = |it: &Usage| format!("{}={}", String::from_utf8_lossy(&it.name), it.live_bytes);
        assert_eq!(entries.map(text).collect::<Vec<_>>().join(" "), expected);
    }

    fn request(
        prefix: &'static str,
        separator: &'static str,
        depth: u32,
        limit: u32,
    ) -> UsageRequest {
        UsageRequest {
            prefix: prefix.into(),
            separator: separator.into(),
            depth,
            limit,
            largest_keys: 0,
        }
    }

    #[test]
    fn each_key_is_in_one_entry() {
        let keys = ["/a", "/a/", "/a/b/c", "/a/b/d", "/a/e", "/ab/c"];
        check(&keys, request("", "", 0, 0), "/ab/=32 /a/=30 /a=1 =0");
        check(&keys, request("", "", 2, 3), "/ab/c=32 /a/e=16 /a/b/=12 =3");
        check(
            &keys[..5],
            request("/a", "", 1, 0),
            "/a/e=16 /a/b/=12 /a/=2 /a=1 =0",
        );
        check(
            &["a::b", "a::c", "a:d"],
            request("", "::", 1, 0),
            "a:d=4 a::=3 =0",
        );
        check(&["a/b"], request("", "", u32::MAX, 0), "a/b=1 =0");
        assert!(UsageTally::new(&request("", "", 1, ENTRIES_MAX + 1)).is_err());
    }

    #[test]
    fn replaced_versions_and_deletions_are_history() {
        let mut size = Size::default();
        let mut add = |bytes, is_deletion| {
            size.add_version(bytes, is_deletion);
            (size.keys, size.live_bytes, size.history_bytes)
        };
        assert_eq!(add(100, false), (1, 100, 0));
        assert_eq!(add(20, false), (1, 20, 100));
        assert_eq!(add(3, true), (0, 0, 123));
        assert_eq!(add(50, false), (1, 50, 123));
    }
}
