//! Counts what the keys under a prefix take, from the index alone.

use std::cmp::Reverse;

use bytes::Bytes;
use ferrite_proto::ferritepb::{Usage, UsageRequest};
use ferrite_proto::usage::{Size, UsageTally};

use crate::key_range::KeyRange;
use crate::state::SLICE_KEYS;
use crate::store::Store;

/// Number of prefixes that [`Store::largest_prefixes`] returns.
const LARGEST: u32 = 3;
/// Most levels that it descends. Each takes a pass over a part of the index.
const LEVELS_MAX: usize = 4;

impl Store {
    /// Adds the keys under the tally's prefix. The writer continues between slices of the index, so the sums belong to no
    /// single revision.
    pub fn count_usage(&self, tally: &mut UsageTally) {
        let prefix = tally.prefix().clone();
        // A slice may end between two versions of a key.
        let (mut key, mut size) = (Vec::new(), Size::default());
        let (mut resume, mut is_inside) = (None, true);
        while is_inside {
            let state = self.state.read();
            let span = KeyRange::From(&prefix);
            resume = (state.index).walk_versions(span, &resume, SLICE_KEYS, |history, version| {
                is_inside = is_inside && history.key.starts_with(&prefix);
                if !is_inside || state.index.held.contains(&history.key, version) {
                    return;
                }
                if *history.key != *key {
                    if !key.is_empty() {
                        tally.add(&key, std::mem::take(&mut size));
                    }
                    history.key[..].clone_into(&mut key);
                }
                size.add_version(version.length.into(), version.tombstone);
            });
            is_inside &= resume.is_some();
        }
        if !key.is_empty() {
            tally.add(&key, size);
        }
    }

    /// Returns the three largest prefixes. One that holds most of the database, such as `/registry/`, is replaced by
    /// the prefixes below it, unless it is spread over many small ones.
    pub fn largest_prefixes(&self) -> Vec<Usage> {
        let bytes = |usage: &Usage| usage.live_bytes + usage.history_bytes;
        let below = |prefix: Bytes| {
            let request = UsageRequest {
                prefix,
                limit: LARGEST,
                ..UsageRequest::default()
            };
            let usage = UsageTally::new(&request).map(|mut tally| {
                self.count_usage(&mut tally);
                tally.finish()
            });
            usage.unwrap_or_default()
        };
        let all = below(Bytes::new());
        let (total, mut largest) = (all.total.as_ref().map_or(0, bytes), all.entries);
        for _ in 1..LEVELS_MAX {
            let Some(first) = largest
                .first()
                .filter(|it| !it.is_key && bytes(it) > total / 2)
            else {
                break;
            };
            let parts = below(first.name.clone()).entries;
            let in_prefixes: u64 = parts.iter().filter(|it| !it.is_key).map(bytes).sum();
            if in_prefixes <= bytes(first) / 10 {
                break;
            }
            largest.splice(..1, parts);
            largest.sort_by_key(|usage| Reverse(bytes(usage)));
        }
        largest.truncate(LARGEST as usize);
        largest
    }
}
