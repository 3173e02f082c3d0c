//! Past changes as events, for watchers that have to catch up.

use std::ops::ControlFlow;

use bytes::Bytes;
use ferrite_injected_bugs::injected_bug;
use ferrite_proto::mvccpb::KeyValue;

use crate::error::Error;
use crate::key_range::KeyRange;
use crate::range::{decode, missing};
use crate::schema::{Bucket, BucketKey, Revision};
use crate::state::{SLICE_KEYS, State};
use crate::store::Store;
use crate::write::{Event, EventKind};

/// A part of the history.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct History {
    /// The events in order, including all events of each revision. Put events contain the key-value pair, delete
    /// events only the key and `mod_revision`.
    pub events: Vec<Event>,
    /// The first revision that is not included, at which the next call continues. At the end it is one above the
    /// current revision.
    pub next: i64,
}

/// Most keys and versions that one search of the index visits. The search holds the lock of the index, so the writer waits for it.
const VISITS_MAX: usize = 4 * SLICE_KEYS;

/// Most places of the file that one part of the history reads. Each may need the disk, and a watch stream limits the time for a whole part.
const PLACES_MAX: usize = 128;
/// Records whose revisions differ by at most this count as one place.
const PLACE_REVISIONS: i64 = 16;

/// Collects the records of one part of the history.
struct Part {
    history: History,
    max_events: usize,
    bytes_max: usize,
    bytes: usize,
}

impl Part {
    fn new(next: i64, max_events: usize, bytes_max: usize) -> Self {
        let events = Vec::new();
        Part {
            history: History { events, next },
            max_events,
            bytes_max,
            bytes: 0,
        }
    }

    /// Ends the part before revision `main` if it is full. A revision is never split.
    fn ends_before(&mut self, main: i64) -> bool {
        let events = &self.history.events;
        let is_full = events.len() >= self.max_events || self.bytes >= self.bytes_max;
        let ends = is_full && events.last().is_some_and(|it| it.kv.mod_revision != main);
        if ends {
            self.history.next = main;
        }
        ends
    }

    fn push(&mut self, event: Event) {
        self.bytes += event.memory();
        self.history.events.push(event);
    }
}

/// Searches the index for the records of some ranges, from main revision `from` on. Returns them in order, and the first
/// revision that they do not cover. Returns `None` if the ranges have too many keys or versions.
fn find_records(
    state: &State,
    ranges: &[(Bytes, Bytes)],
    from: i64,
    max_events: usize,
) -> Option<(Vec<BucketKey>, i64)> {
    let (mut records, mut next, mut visits) = (Vec::new(), state.current + 1, 0);
    for (key, range_end) in ranges {
        for history in state.index.histories(KeyRange::new(key, range_end)) {
            let found_before = records.len();
            for version in history.after(Some(Revision::end_of(from - 1))) {
                if records.len() - found_before >= max_events && version.main > from {
                    next = next.min(version.main);
                }
                if version.main >= next {
                    break;
                }
                records.push(version.key());
            }
            visits += 1;
            if visits + records.len() > VISITS_MAX {
                return None;
            }
        }
    }
    records.retain(|record| record.revision.main < next);
    records.sort_unstable();
    // Ranges may overlap.
    records.dedup();
    // The part ends before the first place that exceeds the limit.
    let mains = records
        .array_windows()
        .map(|[a, b]| (a.revision.main, b.revision.main));
    let mut jumps = mains.filter(|(a, b)| b - a > PLACE_REVISIONS);
    if let Some((_, main)) = jumps.nth(PLACES_MAX - 1) {
        next = main;
        records.retain(|record| record.revision.main < next);
    }
    Some((records, next))
}

impl Store {
    /// Like [`Store::history`], but may omit the events of keys outside `ranges`. Each range is a key and a `range_end`, as in
    /// a request.
    ///
    /// The index knows the revisions of each key, so the time for a few keys does not depend on the changes of other keys.
    ///
    /// # Errors
    /// As for [`Store::history`].
    pub fn history_of(
        &self,
        ranges: &[(Bytes, Bytes)],
        from: i64,
        max_events: usize,
        bytes_max: usize,
    ) -> Result<History, Error> {
        let state = self.state.read();
        // At the compacted revision, the index and the database may have different versions.
        let is_indexed = (state.compacted.max(0) + 1..=state.current).contains(&from);
        let found = is_indexed.then(|| find_records(&state, ranges, from, max_events));
        let Some((records, next)) = found.flatten() else {
            drop(state);
            return self.history(from, max_events, bytes_max);
        };
        // Under the lock of the index, no compaction can delete these records.
        let mut buffered = Vec::new();
        let keys = records.iter().map(|record| record.encode());
        let file = self.backend.buffered(Bucket::Key, keys, &mut buffered);
        drop(state);
        let mut part = Part::new(next, max_events, bytes_max);
        for (record, buffered) in records.into_iter().zip(buffered) {
            if part.ends_before(record.revision.main) {
                break;
            }
            let key = record.encode();
            let value = match buffered {
                Some(value) => value,
                None => (file.get(Bucket::Key, &key)?).ok_or_else(|| missing(record.revision))?,
            };
            part.push(stored_event(&key, &value)?);
        }
        Ok(part.history)
    }

    /// Returns the events from main revision `from` on: at least those of one revision, and about `max_events` or `bytes_max` of memory.
    ///
    /// The history is complete from the compacted revision on.
    ///
    /// # Errors
    /// [`Error::Compacted`] if `from` is below the compacted revision, or the file is damaged.
    pub fn history(
        &self,
        from: i64,
        max_events: usize,
        bytes_max: usize,
    ) -> Result<History, Error> {
        let mut from = from;
        let (view, current) = {
            let state = self.state.read();
            state.check_readable(from)?;
            if injected_bug!("history-after-compaction") && from == state.compacted {
                from += 1;
            }
            if from > state.current {
                return Ok(History {
                    events: Vec::new(),
                    next: from,
                });
            }
            let first = Revision::new(from.max(0), 0).encode();
            let end = Revision::new(state.current.saturating_add(1), 0).encode();
            let view = self.backend.view_of(Bucket::Key, &first, Some(&end));
            (view, state.current)
        };
        let first = Revision::new(from.max(0), 0).encode();
        let end = Revision::new(current.saturating_add(1), 0).encode();
        let mut part = Part::new(current + 1, max_events, bytes_max);
        let mut bad = None;
        view.scan(Bucket::Key, &first, Some(&end), &mut |key, value| {
            let event = match stored_event(key, value) {
                Ok(event) => event,
                Err(e) => {
                    bad = Some(e);
                    return ControlFlow::Break(());
                }
            };
            if part.ends_before(event.kv.mod_revision) {
                return ControlFlow::Break(());
            }
            part.push(event);
            ControlFlow::Continue(())
        })?;
        match bad {
            Some(bad) => Err(bad),
            None => Ok(part.history),
        }
    }
}

/// The event that a record of the key bucket stands for.
///
/// # Errors
/// The record is invalid.
pub fn stored_event(key: &[u8], value: &[u8]) -> Result<Event, Error> {
    let at = BucketKey::decode(key).map_err(|e| Error::Damaged(e.to_string()))?;
    let kv = decode(at.revision, Bytes::copy_from_slice(value))?;
    Ok(if at.tombstone {
        Event::new(
            EventKind::Delete,
            KeyValue {
                key: kv.key,
                mod_revision: at.revision.main,
                ..KeyValue::default()
            },
        )
    } else {
        Event::new(EventKind::Put, kv)
    })
}
