//! The bytes of the current key-value pairs under chosen prefixes.
//!
//! A new prefix is counted once, in slices between which the writer continues. Each write then corrects the sums. They
//! are local knowledge, and no applied entry depends on them.

use std::sync::Arc;

/// The last key that a count has reached, if any.
type Resume = Option<Arc<[u8]>>;

#[derive(Default)]
pub(crate) struct PrefixSizes(Vec<PrefixSize>);

struct PrefixSize {
    prefix: Box<[u8]>,
    bytes: u64,
    /// While the prefix is being counted: the last key that `bytes` includes.
    counting: Option<Resume>,
}

impl PrefixSize {
    fn uncounted(prefix: &[u8]) -> Self {
        PrefixSize {
            prefix: prefix.into(),
            bytes: 0,
            counting: Some(None),
        }
    }

    fn includes(&self, key: &[u8]) -> bool {
        let is_counted = |last: &Resume| last.as_deref().is_some_and(|last| key <= last);
        key.starts_with(&self.prefix) && self.counting.as_ref().is_none_or(is_counted)
    }
}

impl PrefixSizes {
    /// Records a new version of a key. An absent or deleted key has the length 0.
    pub(crate) fn replace(&mut self, key: &[u8], before: usize, after: usize) {
        for size in self.0.iter_mut().filter(|size| size.includes(key)) {
            size.bytes = size.bytes + after as u64 - before as u64;
        }
    }

    /// The same prefixes, for another index.
    pub(crate) fn uncounted(&self) -> Self {
        let prefixes = self.0.iter().map(|size| &*size.prefix);
        PrefixSizes(prefixes.map(PrefixSize::uncounted).collect())
    }

    /// Keeps the sums of these prefixes, and adds the missing ones uncounted.
    pub(crate) fn track(&mut self, prefixes: &[&[u8]]) {
        self.0.retain(|size| prefixes.contains(&&*size.prefix));
        for prefix in prefixes {
            if self.0.iter().all(|size| *size.prefix != **prefix) {
                self.0.push(PrefixSize::uncounted(prefix));
            }
        }
    }

    /// Returns the first prefix that is being counted, and the key after which its count continues.
    pub(crate) fn next_slice(&self) -> Option<(&[u8], &Resume)> {
        let mut sizes = self.0.iter();
        sizes.find_map(|size| Some((&*size.prefix, size.counting.as_ref()?)))
    }

    /// Adds the slice that [`PrefixSizes::next_slice`] asked for. `last` is `None` at the end of the prefix.
    pub(crate) fn add_slice(&mut self, bytes: u64, last: Resume) {
        if let Some(size) = self.0.iter_mut().find(|size| size.counting.is_some()) {
            size.bytes += bytes;
            size.counting = last.map(Some);
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&[u8], u64)> {
        self.0.iter().map(|size| (&*size.prefix, size.bytes))
    }
}
