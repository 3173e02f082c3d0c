//! Watchers, and the checks of etcd's guarantees: a watcher receives every event of its range exactly once, in the
//! order of revisions, and the events of a revision together. A progress notification follows all events up to its
//! revision, and is behind none that was sent. Watchers move to another member when their member fails, and some are slow.

use ferrite_mvcc::{EventKind, EventRef};
use ferrite_node::state::watch_hub::{Step, WatchStream};
use ferrite_watch::{Delivery, WatcherRequest};

use crate::member::name;
use crate::model::KeyEvent;
use crate::world::{Event, Watcher, World};

/// Maximum number of steps for each watcher at the end.
const STEPS_MAX: usize = 10_000;

impl World {
    pub(crate) fn step_watcher(&mut self, watcher: usize) {
        let pause = self.rng.range(1_000, self.watchers[watcher].pause_us * 2);
        self.after(pause, Event::Watch(watcher));
        let dead = self.watchers[watcher]
            .stream
            .as_ref()
            .is_some_and(|(member_index, life, _)| !self.is_current_run(*member_index, *life));
        // Sometimes switch to another member without a reason.
        if dead || self.rng.per_mille(20) {
            self.watchers[watcher].stream = None;
        }
        if self.watchers[watcher].stream.is_none() {
            self.open(watcher);
            return;
        }
        let asks = self.rng.below(12);
        if let Some((_, _, stream)) = &self.watchers[watcher].stream {
            match asks {
                0 => stream.request_progress(),
                1 => stream.tick(),
                _ => {}
            }
        }
        let steps = 1 + self.rng.below(4);
        self.take(watcher, steps);
    }

    fn watchers_at(&self, member_index: usize) -> Vec<usize> {
        let is_there = |watcher: &usize| {
            let stream = self.watchers[*watcher].stream.as_ref();
            stream
                .is_some_and(|(at, life, _)| *at == member_index && self.is_current_run(*at, *life))
        };
        (0..self.watchers.len()).filter(is_there).collect()
    }

    fn request_progress(&self, watcher: usize) {
        if let Some((_, _, stream)) = &self.watchers[watcher].stream {
            stream.request_progress();
        }
    }

    /// Lets the watchers of a member act while its store is ahead of what it has published to them. Some begin again a few
    /// revisions earlier, so that they read history.
    pub(crate) fn step_watchers_at(&mut self, member_index: usize) {
        for watcher in self.watchers_at(member_index) {
            if self.rng.per_mille(600) {
                self.take(watcher, 4);
                continue;
            }
            let next = &mut self.watchers[watcher].next;
            *next = (*next - 3).max(1);
            self.open_at(watcher, member_index);
            self.request_progress(watcher);
        }
    }

    /// Leaves a progress notification in the queues of a member's watchers, at a moment when history has its turn next.
    pub(crate) fn queue_progress_at(&mut self, member_index: usize) {
        for watcher in self.watchers_at(member_index) {
            self.request_progress(watcher);
            self.take(watcher, 1);
            self.request_progress(watcher);
        }
    }

    fn open(&mut self, watcher: usize) {
        if let Some(member_index) = self.some_running() {
            self.open_at(watcher, member_index);
        }
    }

    fn open_at(&mut self, watcher: usize, member_index: usize) {
        let life = self.members[member_index].run;
        let Some(running) = &self.members[member_index].running else {
            return;
        };
        let stream = running.hub.open();
        let state = &mut self.watchers[watcher];
        let create = WatcherRequest {
            key: state.key.clone(),
            range_end: state.end.clone(),
            start_revision: state.next,
            prev_kv: state.prev,
            progress_notify: true,
            ..WatcherRequest::default()
        };
        let (created, current) = stream.create(&create);
        if state.next == 0 {
            state.next = (current + 1).0;
        }
        state.stream = Some((member_index, life, stream));
        self.stats.count("watches");
        if let Err(refusal) = created {
            self.fail(format!("a watch is refused: {refusal}"));
        }
    }

    /// Performs some steps of a watcher's stream. Returns false if there is nothing to do.
    fn take(&mut self, watcher: usize, steps: usize) -> bool {
        for _ in 0..steps {
            let Some((member_index, _, mut stream)) = self.watchers[watcher].stream.take() else {
                return true;
            };
            let step = stream.step();
            let life = self.members[member_index].run;
            let judged = match step {
                Ok(Step::Idle) => {
                    self.watchers[watcher].stream = Some((member_index, life, stream));
                    return false;
                }
                Ok(Step::Retry | Step::TooLarge(_)) => Ok(true),
                Ok(Step::Deliver(deliveries)) => {
                    deliveries.iter().try_fold(true, |on, delivery| {
                        Ok(on && self.delivered(watcher, delivery, member_index, &stream)?)
                    })
                }
                // The stream ends. The next one continues at the same revision.
                Err(error) if self.is_read_failure(member_index, &error.to_string()) => {
                    self.stats.count("streams that the disk ended");
                    return true;
                }
                Err(error) => Err(error.to_string()),
            };
            match judged {
                // The watcher has ended and will be created again.
                Ok(false) => return true,
                Ok(true) => self.watchers[watcher].stream = Some((member_index, life, stream)),
                Err(reason) => {
                    self.fail(format!("a watcher at {}: {reason}", name(member_index)));
                    return false;
                }
            }
        }
        true
    }

    fn delivered(
        &mut self,
        watcher: usize,
        delivery: &Delivery,
        member_index: usize,
        stream: &WatchStream,
    ) -> Result<bool, String> {
        let Watcher {
            key,
            end,
            next,
            prev,
            ..
        } = &self.watchers[watcher];
        let (key, end, next, prev) = (key.clone(), end.clone(), *next, *prev);
        match delivery {
            Delivery::Events {
                batch,
                selection,
                revision,
                ..
            } => {
                let events: Vec<_> = batch
                    .selected_events(selection)
                    .map(EventRef::to_event)
                    .collect();
                let last = events.last().map_or(next, |event| event.kv.mod_revision);
                let wanted: Vec<KeyEvent> = self
                    .model
                    .happened(&key, &end, next, last)
                    .cloned()
                    .collect();
                let same = events.len() == wanted.len()
                    && events.iter().zip(&wanted).all(|(event, wanted)| {
                        let (kv, version) = (&event.kv, &wanted.version);
                        let put = event.kind == EventKind::Put;
                        kv.key == wanted.key
                            && kv.mod_revision == version.modified
                            && put == version.value.is_some()
                            && (!put
                                || (Some(&kv.value), kv.create_revision, kv.version, kv.lease)
                                    == (
                                        version.value.as_ref(),
                                        version.created,
                                        version.version,
                                        version.lease,
                                    ))
                    });
                if !same || *revision < last {
                    return Err(format!(
                        "told {events:?} from {next} on in an answer of revision {revision}, must be {wanted:?}"
                    ));
                }
                if prev {
                    let find = |event: EventRef<'_>| stream.previous(event);
                    let sent = match batch.to_proto_with_previous(selection, &find, usize::MAX) {
                        Ok(sent) => sent.unwrap_or_default(),
                        // None of these events was sent, so the stream ends.
                        Err(error) if self.is_read_failure(member_index, &error.to_string()) => {
                            self.stats.count("streams that the disk ended");
                            return Ok(false);
                        }
                        Err(error) => return Err(error.to_string()),
                    };
                    for (sent, event) in sent.iter().zip(&events) {
                        let before = event.kv.mod_revision - 1;
                        let first = event.kind == EventKind::Put
                            && event.kv.create_revision == event.kv.mod_revision;
                        // A compacted previous value is omitted.
                        if let Some(found) = &sent.prev_kv {
                            let want = self.model.at(&event.kv.key, before);
                            crate::clients::same(&event.kv.key, Some(found), want)?;
                        } else if !first && before >= self.model.compacted() {
                            return Err(format!(
                                "no value before revision {} of {:?}",
                                event.kv.mod_revision, event.kv.key
                            ));
                        }
                    }
                }
                for _ in &events {
                    self.stats.count("events told");
                }
                self.watchers[watcher].next = last + 1;
                self.note(last as u64);
            }
            Delivery::Progress { revision, .. } => self.check_progress(watcher, *revision)?,
            Delivery::Compacted {
                compact_revision, ..
            } => {
                if next >= *compact_revision || *compact_revision > self.model.compacted() {
                    return Err(format!(
                        "told that {compact_revision} is compacted, {next} is wanted next and compacted is {}",
                        self.model.compacted()
                    ));
                }
                self.stats.count("watches of what is compacted");
                self.watchers[watcher].next = *compact_revision;
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn check_progress(&mut self, watcher: usize, revision: i64) -> Result<(), String> {
        let Watcher { key, end, next, .. } = &self.watchers[watcher];
        if let Some(missing) = self.model.happened(key, end, *next, revision).next() {
            return Err(format!(
                "progress up to {revision} is promised and {missing:?} was not told"
            ));
        }
        if revision + 1 < *next {
            return Err(format!("progress {revision} follows revision {}", next - 1));
        }
        self.stats.count("progress told");
        self.watchers[watcher].next = revision + 1;
        Ok(())
    }

    /// Checks at the end that every watcher has received all events.
    pub(crate) fn check_watchers(&mut self) {
        for watcher in 0..self.watchers.len() {
            for _ in 0..STEPS_MAX {
                let dead =
                    self.watchers[watcher]
                        .stream
                        .as_ref()
                        .is_none_or(|(member_index, life, _)| {
                            !self.is_current_run(*member_index, *life)
                                || !self.belongs(*member_index)
                        });
                if dead {
                    self.watchers[watcher].stream = None;
                    self.open(watcher);
                }
                if self.violation.is_some() || !self.take(watcher, 1) {
                    break;
                }
            }
            let last = self.model.revision();
            let Watcher { key, end, next, .. } = &self.watchers[watcher];
            let missing = self.model.happened(key, end, *next, last).next().cloned();
            if let Some(missing) = missing {
                self.fail(format!("a watcher was never told of {missing:?}"));
                return;
            }
        }
    }
}
