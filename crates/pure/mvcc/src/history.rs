//! Past changes as events, for watchers that have to catch up.

use std::ops::ControlFlow;

use bytes::Bytes;
use ferrite_injected_bugs::injected_bug;
use ferrite_proto::mvccpb::KeyValue;

use crate::error::Error;
use crate::range::decode;
use crate::schema::{Bucket, BucketKey, Revision};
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

impl Store {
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
        let mut history = History {
            events: Vec::new(),
            next: current + 1,
        };
        let (mut last, mut bytes) = (0, 0);
        let mut bad = None;
        view.scan(Bucket::Key, &first, Some(&end), &mut |key, value| {
            let event = match stored_event(key, value) {
                Ok(event) => event,
                Err(e) => {
                    bad = Some(e);
                    return ControlFlow::Break(());
                }
            };
            let main = event.kv.mod_revision;
            if main != last
                && (history.events.len() >= max_events.max(1) || bytes >= bytes_max.max(1))
            {
                history.next = main;
                return ControlFlow::Break(());
            }
            last = main;
            bytes += event.memory();
            history.events.push(event);
            ControlFlow::Continue(())
        })?;
        match bad {
            Some(bad) => Err(bad),
            None => Ok(history),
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
