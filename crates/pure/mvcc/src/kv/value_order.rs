//! Sorts pairs by their values without holding all values.
//!
//! The first bytes of the values decide for most pairs. Pairs that begin alike are sorted in runs that fit into memory, which are then merged.

use std::cmp::Ordering;
use std::collections::VecDeque;
use std::ops::Range;

use crate::error::Error;
use crate::indexed_fields::IndexedFields;
use crate::pairs::{Entry, read_stored};
use crate::pin::Pin;
use crate::records::adjacent_places;
use crate::store::Store;

/// Most bytes of values in memory at once, unless the beginnings of all values take more.
const RUN_BYTES: usize = 4 << 20;
/// Bytes of pairs that are read together.
const READ_BYTES: usize = 128 << 10;
/// The shortest beginning of a value that is compared.
const BEGINNING_BYTES_MIN: usize = 16;

/// Sorts pinned pairs.
pub(super) struct ValueOrder<'a, F> {
    pub(super) store: &'a Store,
    pub(super) pin: &'a Pin,
    /// Turns the order of two values into that of their pairs.
    pub(super) order: F,
}

impl<F: Fn(Ordering) -> Ordering> ValueOrder<'_, F> {
    /// Sorts the entries by their values, and those with equal values by their keys.
    pub(super) fn sort(&self, entries: &mut [Entry]) -> Result<(), Error> {
        let width = (RUN_BYTES / entries.len().max(1)).max(BEGINNING_BYTES_MIN);
        let (mut groups, shared) = self.sort_by_part(entries, 0, width)?;
        // Documents of one kind often begin alike.
        if shared >= width && entries.len() > 1 {
            (groups, _) = self.sort_by_part(entries, shared, width)?;
        }
        let mut first = 0;
        for length in groups {
            let length = length as usize;
            if length > 1 {
                self.sort_in_runs(&mut entries[first..first + length])?;
            }
            first += length;
        }
        Ok(())
    }

    /// Sorts by the `width` bytes after the first `skipped` ones, which all values must share. Returns the lengths of the groups of
    /// entries whose order is still open, and the length of the beginning that all values share.
    fn sort_by_part(
        &self,
        entries: &mut [Entry],
        skipped: usize,
        width: usize,
    ) -> Result<(Vec<u32>, usize), Error> {
        let mut shared: Option<Vec<u8>> = None;
        entries.sort_by_cached_key(|(_, version)| version.revision());
        let lengths = entries.iter().map(|it| it.1.stored_bytes().min(width));
        let mut bytes = Vec::with_capacity(lengths.sum());
        // The first bytes of each value, the position of its entry, and the place of its part in `bytes`.
        let mut sorted = Vec::with_capacity(entries.len());
        self.visit_values(entries, |value| {
            let shared = shared.get_or_insert_with(|| value.to_vec());
            if !value.starts_with(shared) {
                shared.truncate(shared.iter().zip(value).take_while(|(a, b)| a == b).count());
            }
            let (start, value) = (bytes.len(), value.get(skipped..).unwrap_or_default());
            bytes.extend_from_slice(&value[..value.len().min(width)]);
            // Most comparisons need only this number, which saves them a miss of the processor's cache.
            let mut head = [0; 8];
            head.iter_mut()
                .zip(&bytes[start..])
                .for_each(|(to, from)| *to = *from);
            sorted.push((u64::from_be_bytes(head), sorted.len(), start..bytes.len()));
        })?;
        let compare = |a: &(u64, usize, Range<usize>), b: &(u64, usize, Range<usize>)| {
            (a.0.cmp(&b.0)).then_with(|| bytes[a.2.clone()].cmp(&bytes[b.2.clone()]))
        };
        sorted.sort_unstable_by(|a, b| {
            (self.order)(compare(a, b)).then_with(|| entries[a.1].0.cmp(&entries[b.1].0))
        });
        let groups = sorted.chunk_by(|a, b| a.2.len() == width && compare(a, b).is_eq());
        let lengths = groups.map(|group| group.len() as u32).collect();
        permute(entries, sorted.into_iter().map(|it| it.1).collect());
        Ok((lengths, shared.map_or(0, |it| it.len())))
    }

    fn sort_in_runs(&self, entries: &mut [Entry]) -> Result<(), Error> {
        let (mut runs, mut first) = (VecDeque::new(), 0);
        while first < entries.len() {
            let run = first..first + count_within(&entries[first..], RUN_BYTES);
            self.sort_by_part(&mut entries[run.clone()], 0, usize::MAX)?;
            first = run.end;
            runs.push_back(VecDeque::from_iter(run));
        }
        // A merge holds one value of each of its runs.
        let longest = entries.iter().map(|it| it.1.stored_bytes()).max();
        let runs_at_once = (RUN_BYTES / longest.unwrap_or(1).max(1)).max(2);
        while runs.len() > 1 {
            let merged = self.merge(entries, runs.drain(..runs.len().min(runs_at_once)))?;
            runs.push_back(merged);
        }
        permute(entries, runs.pop_front().unwrap_or_default().into());
        Ok(())
    }

    /// Merges sorted runs of positions in `entries`.
    fn merge(
        &self,
        entries: &[Entry],
        runs: impl Iterator<Item = VecDeque<usize>>,
    ) -> Result<VecDeque<usize>, Error> {
        // The first value of each run, with its position and the rest of the run. The next one to take is the last.
        let mut heads: Vec<(Vec<u8>, usize, VecDeque<usize>)> = Vec::new();
        let advance = |heads: &mut Vec<(Vec<u8>, usize, _)>, mut run: VecDeque<usize>| {
            let Some(position) = run.pop_front() else {
                return Ok(());
            };
            let mut value = Vec::new();
            self.visit_values(&entries[position..=position], |it| value.extend(it))?;
            let later = heads.partition_point(|(other, at, _)| {
                let by_key = || entries[*at].0.cmp(&entries[position].0);
                (self.order)(other.cmp(&value)).then_with(by_key).is_gt()
            });
            heads.insert(later, (value, position, run));
            Ok::<(), Error>(())
        };
        let mut merged = VecDeque::new();
        for run in runs {
            advance(&mut heads, run)?;
        }
        while let Some((_, position, run)) = heads.pop() {
            merged.push_back(position);
            advance(&mut heads, run)?;
        }
        Ok(merged)
    }

    /// Visits the values of the entries in their order.
    fn visit_values(
        &self,
        mut entries: &[Entry],
        mut visit: impl FnMut(&[u8]),
    ) -> Result<(), Error> {
        let mut stored = Vec::new();
        while let Some(part @ [_, ..]) = entries.split_off(..count_within(entries, READ_BYTES)) {
            let (places, length) = adjacent_places(part.iter().map(|(_, version)| version));
            stored.resize(length, 0);
            read_stored(self.store, self.pin, part, &places, &mut stored)?;
            for place in places {
                // The read has checked that the pair can be decoded.
                visit(
                    IndexedFields::decode(&stored[place])
                        .unwrap_or_default()
                        .value,
                );
            }
        }
        Ok(())
    }
}

/// Returns the number of entries up to the one whose pair reaches `bytes_max`.
fn count_within(entries: &[Entry], bytes_max: usize) -> usize {
    let mut bytes = 0;
    let fitting = entries.iter().take_while(|(_, version)| {
        let before = bytes;
        bytes += version.stored_bytes();
        before < bytes_max
    });
    fitting.count()
}

/// Moves the entry at `sources[n]` to the position `n`.
fn permute(entries: &mut [Entry], mut sources: Vec<usize>) {
    for start in 0..sources.len() {
        let mut position = start;
        loop {
            let source = std::mem::replace(&mut sources[position], position);
            if source == start {
                break;
            }
            entries.swap(position, source);
            position = source;
        }
    }
}
