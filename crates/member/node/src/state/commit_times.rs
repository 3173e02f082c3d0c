//! When the entries of clients' requests reached the apply stage, so that a slow request can tell replication from
//! applying. These times are only reported; nothing is decided by them.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use ferrite_proto::LogIndex;
use parking_lot::Mutex;

/// Requests whose times are kept. Request IDs are consecutive, so a time is lost only if its client has not read it
/// before this many later requests are applied.
const SLOTS: u64 = 4096;

#[derive(Default)]
struct Slot {
    request: AtomicU64,
    nanos: AtomicU64,
}

/// Written by the raft and apply threads, and read by the calls.
pub struct CommitTimes {
    origin: Instant,
    /// The last index of each batch that waits to be applied, and when it was handed over.
    batches: Mutex<VecDeque<(LogIndex, Instant)>>,
    slots: Box<[Slot]>,
}

impl Default for CommitTimes {
    fn default() -> Self {
        CommitTimes {
            origin: Instant::now(),
            batches: Mutex::default(),
            slots: (0..SLOTS).map(|_| Slot::default()).collect(),
        }
    }
}

impl CommitTimes {
    /// Records that the entries up to `index` go to the apply stage.
    pub(crate) fn handed_over(&self, index: LogIndex, now: Instant) {
        self.batches.lock().push_back((index, now));
    }

    /// Records that the entries up to `index` are applied, and that these requests were among the new ones.
    pub(crate) fn applied(&self, index: LogIndex, requests: impl Iterator<Item = u64>) {
        let mut batches = self.batches.lock();
        let Some(&(_, at)) = batches.front() else {
            return;
        };
        let done = batches.partition_point(|(last, _)| *last <= index);
        batches.drain(..done);
        drop(batches);
        let nanos = u64::try_from((at - self.origin).as_nanos()).unwrap_or(0);
        for request in requests {
            let slot = &self.slots[(request % SLOTS) as usize];
            slot.nanos.store(nanos, Ordering::Relaxed);
            slot.request.store(request, Ordering::Release);
        }
    }

    /// Returns when an answered request reached the apply stage.
    pub(crate) fn of(&self, request: u64) -> Option<Instant> {
        let slot = &self.slots[(request % SLOTS) as usize];
        let is_kept = slot.request.load(Ordering::Acquire) == request;
        is_kept.then(|| self.origin + Duration::from_nanos(slot.nanos.load(Ordering::Relaxed)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_gets_the_time_of_its_batch() {
        let times = CommitTimes::default();
        let at = |seconds| times.origin + Duration::from_secs(seconds);
        times.handed_over(LogIndex(10), at(1));
        times.handed_over(LogIndex(20), at(2));
        times.applied(LogIndex(5), [1].into_iter());
        times.applied(LogIndex(10), [2].into_iter());
        times.applied(LogIndex(20), [3].into_iter());
        let expected = [Some(at(1)), Some(at(1)), Some(at(2)), None];
        assert_eq!([1, 2, 3, 3 + SLOTS].map(|id| times.of(id)), expected);
        assert!(times.batches.lock().is_empty());
    }
}
