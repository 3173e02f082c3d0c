//! Past changes as events, for watchers that have to catch up.

use std::ops::ControlFlow;

use bytes::Bytes;
use ferrite_injected_bugs::injected_bug;
use ferrite_proto::mvccpb::KeyValue;

use crate::error::Error;
use crate::events::{Event, EventKind, Events};
use crate::key_range::{KeyRange, KeyRanges};
use crate::range::decode;
use crate::records::{Records, adjacent_places};
use crate::schema::{Bucket, BucketKey, Revision};
use crate::state::{SLICE_KEYS, State};
use crate::store::Store;
use crate::version::Version;

/// A part of the history.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct History {
    /// The events in order, including all events of each revision. Put events contain the key-value pair, delete
    /// events only the key and `mod_revision`.
    pub events: Events,
    /// The first revision that is not included, at which the next call continues. At the end it is one above the
    /// current revision.
    pub next: i64,
}

/// Most keys and versions that one search of the index visits. The search holds the lock of the index, so the writer waits for it.
const VISITS_MAX: usize = 4 * SLICE_KEYS;

/// Memory of an event besides its stored pair.
const EVENT_BYTES: usize = 160;

/// Most places of the file that one part of the history reads. Each may need the disk, and a watch stream limits the time for a whole part.
const PLACES_MAX: usize = 128;
/// Records whose revisions differ by at most this count as one place.
const PLACE_REVISIONS: i64 = 16;

/// Searches the index for the records of some ranges, from main revision `from` on. Returns them in order, and the first
/// revision that they do not cover. Returns `None` if the ranges have too many keys or versions.
fn find_records(
    state: &State,
    ranges: &[(Bytes, Bytes)],
    from: i64,
    (max_events, bytes_max): (usize, usize),
) -> Option<(Vec<Version>, i64)> {
    let (mut records, mut next, mut visits) = (Vec::new(), state.current + 1, 0);
    for (key, range_end) in ranges {
        if state
            .index
            .count(KeyRange::new(key, range_end), state.current)
            > VISITS_MAX
        {
            return None;
        }
        for history in state.index.histories(KeyRange::new(key, range_end)) {
            let found_before = records.len();
            for version in history.after(Some(Revision::end_of(from - 1))) {
                if records.len() - found_before >= max_events && version.main > from {
                    next = next.min(version.main);
                }
                if version.main >= next {
                    break;
                }
                records.push(*version);
            }
            visits += 1;
            if visits + records.len() > VISITS_MAX {
                return None;
            }
        }
    }
    records.retain(|record| record.main < next);
    records.sort_unstable_by_key(Version::revision);
    // Ranges may overlap.
    records.dedup();
    // The part ends before the first revision that exceeds a limit.
    let (mut bytes, mut places) = (0, 1);
    let last = (1..)
        .zip(records.array_windows())
        .find(|(count, [last, following])| {
            bytes += last.stored_bytes() + EVENT_BYTES;
            places += usize::from(following.main - last.main > PLACE_REVISIONS);
            following.main != last.main
                && (*count >= max_events || bytes >= bytes_max || places > PLACES_MAX)
        });
    if let Some((count, [_, following])) = last {
        next = following.main;
        records.truncate(count);
    }
    Some((records, next))
}

impl Store {
    /// Like [`Store::history`], but omits the events of keys outside `ranges`. Each range is a key and a `range_end`, as in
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
        let found = is_indexed.then(|| find_records(&state, ranges, from, (max_events, bytes_max)));
        let Some((versions, next)) = found.flatten() else {
            drop(state);
            let wanted = KeyRanges::of(ranges);
            return self.scan_history(from, (max_events, bytes_max), |key| wanted.contain(key));
        };
        let (places, length) = adjacent_places(versions.iter());
        let records = Records::new(&self.backend, versions.iter().zip(places.iter().cloned()));
        drop(state);
        let mut stored = vec![0; length];
        records.read_into(&mut stored)?;
        let (stored, mut events) = (Bytes::from(stored), Events::default());
        for (version, place) in versions.iter().zip(places) {
            let record = (version.key(), &stored[place.clone()]);
            events.push_record(record, |_| true, || stored.slice(place))?;
        }
        Ok(History { events, next })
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
        self.scan_history(from, (max_events, bytes_max), |_| true)
    }

    /// Reads all records in order, and keeps the events of the wanted keys. The others count for the limits too, which bounds the time.
    fn scan_history(
        &self,
        mut from: i64,
        (max_events, bytes_max): (usize, usize),
        is_wanted: impl Fn(&[u8]) -> bool,
    ) -> Result<History, Error> {
        let (view, current) = {
            let state = self.state.read();
            state.check_readable(from)?;
            if injected_bug!("history-after-compaction") && from == state.compacted {
                from += 1;
            }
            if from > state.current {
                return Ok(History {
                    events: Events::default(),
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
        let (mut events, mut next, mut outcome) = (Events::default(), current + 1, Ok(()));
        let (mut count, mut bytes, mut last) = (0, 0, None);
        view.scan(Bucket::Key, &first, Some(&end), &mut |key, value| {
            let mut add = |at: BucketKey| {
                // A revision is never split.
                let begins_revision =
                    (last.replace(at.revision.main)).is_some_and(|it| it != at.revision.main);
                if begins_revision && (count >= max_events || bytes >= bytes_max) {
                    next = at.revision.main;
                    return Ok(ControlFlow::Break(()));
                }
                (count, bytes) = (count + 1, bytes + value.len() + EVENT_BYTES);
                let own = || Bytes::copy_from_slice(value);
                (events.push_record((at, value), &is_wanted, own)).map(ControlFlow::Continue)
            };
            decode_key(key).and_then(&mut add).unwrap_or_else(|error| {
                outcome = Err(error);
                ControlFlow::Break(())
            })
        })?;
        outcome.map(|()| History { events, next })
    }
}

fn decode_key(key: &[u8]) -> Result<BucketKey, Error> {
    BucketKey::decode(key).map_err(|error| Error::Damaged(error.to_string()))
}

/// The event that a record of the key bucket stands for.
///
/// # Errors
/// The record is invalid.
pub fn stored_event(key: &[u8], value: &[u8]) -> Result<Event, Error> {
    let at = decode_key(key)?;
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
