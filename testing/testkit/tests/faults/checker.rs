//! Proves that a history is strictly serializable, and checks its watchers and locks.
//!
//! The proof needs no search, because the store proposes an order: each write stands at its revision, and each read after the revision
//! of its response. The checker does not trust this order. It verifies that the transactions, run one at a time in this order, give
//! exactly the store's events and the clients' responses. It also verifies that no call stands before one that had ended when it began.

use std::collections::{BTreeMap, BTreeSet};

use crate::history::{Anomaly, Call, Class, Event, Guard, LOCK_PREFIX, Tenure, Write};

/// The store at every revision.
struct Store<'a> {
    by_key: BTreeMap<&'a str, Vec<&'a Event>>,
    /// The events of each transaction, by its ID.
    by_writer: BTreeMap<u64, Vec<&'a Event>>,
    last_revision: i64,
}

impl<'a> Store<'a> {
    fn new(events: &'a [Event]) -> Self {
        let mut by_key = BTreeMap::<_, Vec<_>>::new();
        let mut by_writer = BTreeMap::<_, Vec<_>>::new();
        for event in events {
            by_key.entry(event.key.as_str()).or_default().push(event);
            if let Some(id) = writer(event) {
                by_writer.entry(id).or_default().push(event);
            }
        }
        let last_revision = events.last().map_or(1, |it| it.revision);
        Self {
            by_key,
            by_writer,
            last_revision,
        }
    }

    /// The write that gave a key its value at a revision.
    fn get(&self, key: &str, revision: i64) -> Option<&'a Event> {
        let events = self.by_key.get(key)?;
        let last = events[..events.partition_point(|it| it.revision <= revision)].last();
        last.copied().filter(|it| it.list.is_some())
    }

    fn holds(&self, guards: &[Guard], revision: i64) -> bool {
        guards.iter().all(|guard| match guard {
            Guard::Unchanged(key, at) => self.get(key, revision).map_or(0, |it| it.revision) == *at,
            Guard::HoldsLock(key) => self.get(key, revision).is_some(),
        })
    }

    /// The event that a write must cause at a revision.
    fn execute(&self, write: &Write, id: u64, revision: i64) -> Event {
        let (key, before) = match write {
            Write::Append(key) => (key, self.get(key, revision - 1)),
            Write::Restart(key) => (key, None),
        };
        let mut list = before.and_then(|it| it.list.clone()).unwrap_or_default();
        list.push(id);
        Event {
            revision,
            key: key.clone(),
            list: Some(list),
        }
    }

    /// Runs a call at its position in the order. Returns `None` for one that had neither an effect nor a response.
    fn replay(&self, call: &Call) -> Result<Option<Position>, Anomaly> {
        let (transaction, response) = (&call.transaction, call.response.as_ref());
        let events = (self.by_writer.get(&transaction.id)).map_or(&[][..], Vec::as_slice);
        let written_at = events.first().map(|it| it.revision);
        let wrong = |class: Class, what| Err(class.with(format!("{what}: {call:?}, {events:?}")));
        if let Some(revision) = written_at {
            let writes = transaction.writes.iter();
            let expected = writes.map(|it| self.execute(it, transaction.id, revision));
            if !expected.eq(events.iter().copied().cloned()) {
                return wrong(Class::WrongWrite, "the events are not those of the writes");
            }
            if !self.holds(&transaction.guards, revision - 1) {
                return wrong(Class::WrongWrite, "it has written against its guards");
            }
            if response.is_some_and(|it| !it.succeeded || it.revision != revision) {
                return wrong(Class::WrongWrite, "the events contradict the response");
            }
        } else if call.has_written() {
            return wrong(Class::LostWrite, "an acknowledged write is missing");
        }
        let Some(response) = response else {
            return Ok(written_at.map(|revision| (revision, Step::Write)));
        };
        let revision = response.revision;
        let stored = transaction.reads.iter().map(|key| self.get(key, revision));
        if revision > self.last_revision || !stored.eq(response.found.iter().map(Option::as_ref)) {
            return wrong(Class::WrongRead, "the store had other lists");
        }
        match written_at {
            Some(_) => Ok(Some((revision, Step::Write))),
            None if self.holds(&transaction.guards, revision) == response.succeeded => {
                Ok(Some((revision, Step::Read)))
            }
            None => wrong(Class::WrongRead, "the guards had another result"),
        }
    }
}

/// The reads of a revision follow its write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    Write,
    Read,
}

type Position = (i64, Step);

fn writer(event: &Event) -> Option<u64> {
    event.list.as_ref()?.last().copied()
}

/// Checks the calls against all events of the store.
pub fn check_calls(calls: &[Call], events: &[Event]) -> Vec<Anomaly> {
    let store = Store::new(events);
    let mut anomalies = check_events(calls, events);
    let mut placed = Vec::new();
    for call in calls {
        match store.replay(call) {
            Ok(position) => placed.extend(position.map(|it| (call, it))),
            Err(anomaly) => anomalies.push(anomaly),
        }
    }
    anomalies.extend(check_real_time(placed));
    anomalies.extend(check_exclusion(calls, events));
    anomalies
}

/// The index of the first acknowledged write that these events lack.
pub fn first_lost_write(calls: &[Call], events: &[Event]) -> Option<usize> {
    let stored: BTreeSet<u64> = events.iter().filter_map(writer).collect();
    (calls.iter()).position(|it| it.has_written() && !stored.contains(&it.transaction.id))
}

/// Checks the calls against the last write of each key, which is all that a recovery keeps of the history.
pub fn check_last_writes(calls: &[Call], found: &[Option<Event>]) -> Vec<Anomaly> {
    let is_kept = |call: &Call, write: &Write| {
        let (Write::Append(key) | Write::Restart(key)) = write;
        let acknowledged = call.response.as_ref().map_or(0, |it| it.revision);
        let mut events = found.iter().flatten().filter(|it| it.key == *key);
        events.any(|it| it.revision > acknowledged || writer(it) == Some(call.transaction.id))
    };
    let written = calls.iter().filter(|it| it.has_written());
    let lost = written.filter(|call| !call.transaction.writes.iter().all(|it| is_kept(call, it)));
    lost.map(|it| Class::LostWrite.with(format!("the recovery has lost {it:?}")))
        .collect()
}

/// Each revision must be that of one known transaction, or of one change of the lock.
fn check_events(calls: &[Call], events: &[Event]) -> Vec<Anomaly> {
    let ids: BTreeSet<u64> = calls.iter().map(|it| it.transaction.id).collect();
    let is_asked = |event: &Event| match writer(event) {
        Some(id) => ids.contains(&id),
        None => event.key.starts_with(LOCK_PREFIX),
    };
    let (mut anomalies, mut next) = (Vec::new(), 2);
    for group in events.chunk_by(|one, other| one.revision == other.revision) {
        let first = &group[0];
        if first.revision != next {
            anomalies.push(Class::WrongWatch.with(format!("{first:?} instead of revision {next}")));
        }
        if !(group.iter()).all(|it| is_asked(it) && writer(it) == writer(first)) {
            anomalies.push(Class::WrongWrite.with(format!("no client has asked for {group:?}")));
        }
        next = first.revision + 1;
    }
    anomalies
}

/// No call may stand before another that had ended when it began.
fn check_real_time(mut placed: Vec<(&Call, Position)>) -> Vec<Anomaly> {
    let ended = |(call, position): &(&Call, Position)| {
        Some((
            call.response.as_ref()?.ended,
            *position,
            call.transaction.id,
        ))
    };
    let ends: BTreeSet<_> = placed.iter().filter_map(ended).collect();
    let mut ends = ends.into_iter().peekable();
    placed.sort_by_key(|(call, _)| call.began);
    let (mut anomalies, mut newest) = (Vec::new(), None);
    for (call, (revision, step)) in placed {
        while let Some((_, (seen, _), id)) = ends.next_if(|(ended, ..)| *ended < call.began) {
            newest = newest.max(Some((seen, id)));
        }
        if let Some((seen, id)) = newest.filter(|(seen, _)| (revision, step) < (*seen, Step::Read))
        {
            let class = match step {
                Step::Read => Class::StaleRead,
                Step::Write => Class::WrongOrder,
            };
            anomalies.push(class.with(format!(
                "call {id} had seen revision {seen} before {call:?}"
            )));
        }
    }
    anomalies
}

/// A write under the lock must come from the client whose key in the lock is the oldest.
fn check_exclusion(calls: &[Call], events: &[Event]) -> Vec<Anomaly> {
    let mut holders = BTreeMap::new();
    for transaction in calls.iter().map(|it| &it.transaction) {
        for guard in &transaction.guards {
            if let Guard::HoldsLock(key) = guard {
                holders.insert(transaction.id, key);
            }
        }
    }
    let (mut anomalies, mut queue) = (Vec::new(), Vec::<&String>::new());
    for event in events {
        if event.list.is_none() {
            queue.retain(|key| **key != event.key);
        } else if event.key.starts_with(LOCK_PREFIX) {
            queue.push(&event.key);
        } else if let Some(key) = writer(event).and_then(|id| holders.get(&id))
            && queue.first() != Some(key)
        {
            anomalies.push(Class::SharedLock.with(format!("{key} wrote {event:?} in {queue:?}")));
        }
    }
    anomalies
}

/// No client may see that a holder has lost the lock while the holder's lease must still last.
pub fn check_leases(tenures: &[Tenure], calls: &[Call], events: &[Event]) -> Vec<Anomaly> {
    let store = Store::new(events);
    let responses = calls.iter().filter_map(|it| it.response.as_ref());
    let mut seen: Vec<_> = responses.map(|it| (it.ended, it.revision)).collect();
    seen.sort_unstable();
    let mut newest = 0;
    for (_, revision) in &mut seen {
        newest = newest.max(*revision);
        *revision = newest;
    }
    let check = |tenure: &Tenure| {
        let events = store.by_key.get(tenure.key.as_str())?;
        let deleted = events.iter().find(|it| it.list.is_none())?.revision;
        let (at, _) = seen.get(seen.partition_point(|(_, revision)| *revision < deleted))?;
        let text = format!("the deletion at revision {deleted} was seen at {at:?}: {tenure:?}");
        (*at < tenure.safe_until).then(|| Class::EarlyExpiry.with(text))
    };
    tenures.iter().filter_map(check).collect()
}

/// Describes the first difference between two sequences of events. One may be longer.
pub fn first_difference(events: &[Event], expected: &[Event]) -> Option<String> {
    let (event, expected) = events
        .iter()
        .zip(expected)
        .find(|(one, other)| one != other)?;
    Some(format!("{event:?} instead of {expected:?}"))
}
