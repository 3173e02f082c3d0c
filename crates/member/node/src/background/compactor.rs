//! Automatic compaction: chooses the revision to compact at, and the time.
//!
//! Every member samples revisions, so that a new leader continues with the same retention. Only the leader requests a
//! compaction, and the request goes through the log like a client's: this module never touches the store.

use std::collections::VecDeque;
use std::future::Future;
use std::time::{Duration, Instant};

use ferrite_apply::ApplyError;
use ferrite_mvcc::RequestError;
use ferrite_peer::go_duration;
use ferrite_proto::Revision;
use ferrite_proto::etcdserverpb::{CompactionRequest, InternalRaftRequest};

use crate::config::Retention;
use crate::{Error, Node};

/// Interval between two compactions in revision mode.
const REVISION_INTERVAL: Duration = Duration::from_secs(300);
/// Longest interval between two compactions in periodic mode.
const PERIOD_INTERVAL_MAX: Duration = Duration::from_secs(3_600);
/// Revision samples taken in one such interval.
const SAMPLES: u32 = 10;

/// The target of compaction requests: the node, or a fake in tests.
trait Compactable: Sync {
    fn revision(&self) -> Revision;
    fn leads(&self) -> bool;
    fn compact(&self, revision: Revision) -> impl Future<Output = Result<(), Error>> + Send;
}

impl Compactable for Node {
    fn revision(&self) -> Revision {
        Revision(self.store().current_revision())
    }

    fn leads(&self) -> bool {
        self.status().is_leader()
    }

    async fn compact(&self, revision: Revision) -> Result<(), Error> {
        let request = InternalRaftRequest {
            compaction: Some(CompactionRequest {
                revision: revision.0,
                physical: false,
            }),
            ..InternalRaftRequest::default()
        };
        self.propose(request).await.map(drop)
    }
}

/// Runs automatic compaction until the member stops. Returns at once if it is not configured.
pub async fn run(node: Node) {
    match node.config().maintenance.auto_compaction {
        None => {}
        Some(Retention::Period(period)) => run_periodic(&node, period).await,
        Some(Retention::Revisions(count)) => run_by_revision(&node, count, REVISION_INTERVAL).await,
    }
}

/// Samples of the store's revision over the retention period.
struct Window {
    period: Duration,
    /// Interval between two samples.
    step: Duration,
    revisions: VecDeque<Revision>,
    /// Number of samples that cover the whole period.
    samples_max: usize,
    /// Time from the last compaction to the next one.
    interval: Duration,
    last: Instant,
    last_revision: Revision,
}

impl Window {
    fn new(period: Duration, now: Instant) -> Self {
        let step = period.min(PERIOD_INTERVAL_MAX) / SAMPLES;
        let steps = period.as_nanos() / step.as_nanos().max(1);
        Window {
            period,
            step,
            revisions: VecDeque::new(),
            samples_max: usize::try_from(steps)
                .unwrap_or(usize::MAX)
                .saturating_add(1),
            // The first compaction waits until one whole period has passed.
            interval: period,
            last: now,
            last_revision: Revision::ZERO,
        }
    }

    fn note(&mut self, revision: Revision) {
        self.revisions.push_back(revision);
        if self.revisions.len() > self.samples_max {
            self.revisions.pop_front();
        }
    }

    /// The revision to compact at, if it is time.
    fn due(&mut self, now: Instant) -> Option<Revision> {
        let oldest = *self.revisions.front()?;
        if now.saturating_duration_since(self.last) < self.interval || oldest == self.last_revision
        {
            return None;
        }
        self.interval = self.period.min(PERIOD_INTERVAL_MAX);
        Some(oldest)
    }

    fn compacted(&mut self, revision: Revision, now: Instant) {
        self.last_revision = revision;
        self.last = now;
    }
}

async fn run_periodic(target: &impl Compactable, period: Duration) {
    let mut window = Window::new(period, Instant::now());
    let kept = go_duration(period);
    loop {
        window.note(target.revision());
        tokio::time::sleep(window.step).await;
        if !target.leads() {
            continue;
        }
        let start = Instant::now();
        let Some(revision) = window.due(start) else {
            continue;
        };
        tracing::info!(
            revision = revision.0,
            "compact-period" = kept,
            "starting auto periodic compaction"
        );
        match compact(target, revision).await {
            Ok(()) => {
                tracing::info!(
                    revision = revision.0,
                    "compact-period" = kept,
                    took = go_duration(start.elapsed()),
                    "completed auto periodic compaction"
                );
                window.compacted(revision, Instant::now());
            }
            Err(Error::Stopped) => return,
            Err(error) => tracing::warn!(
                revision = revision.0,
                "compact-period" = kept,
                "retry-interval" = go_duration(window.step),
                error = %error,
                "failed auto periodic compaction"
            ),
        }
    }
}

async fn run_by_revision(target: &impl Compactable, count: i64, interval: Duration) {
    let mut last = Revision::ZERO;
    loop {
        tokio::time::sleep(interval).await;
        if !target.leads() {
            continue;
        }
        let revision = target.revision().saturating_sub(count);
        if revision <= Revision::ZERO || revision == last {
            continue;
        }
        let start = Instant::now();
        tracing::info!(
            revision = revision.0,
            "revision-compaction-retention" = count,
            "starting auto revision compaction"
        );
        match compact(target, revision).await {
            Ok(()) => {
                last = revision;
                tracing::info!(
                    revision = revision.0,
                    "revision-compaction-retention" = count,
                    took = go_duration(start.elapsed()),
                    "completed auto revision compaction"
                );
            }
            Err(Error::Stopped) => return,
            Err(error) => tracing::warn!(
                revision = revision.0,
                "revision-compaction-retention" = count,
                "retry-interval" = go_duration(interval),
                error = %error,
                "failed auto revision compaction"
            ),
        }
    }
}

/// Compacts at `revision`. A revision that is already compacted counts as success.
async fn compact(target: &impl Compactable, revision: Revision) -> Result<(), Error> {
    match target.compact(revision).await {
        Err(Error::Apply(ApplyError::Request(RequestError::Compacted))) => Ok(()),
        outcome => outcome,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

    use parking_lot::Mutex;

    use super::*;

    /// Runs a leader that writes `pace` revisions in each step, and returns when it compacts and at which revision.
    fn compactions(period: Duration, pace: i64, whole: Duration) -> Vec<(Duration, Revision)> {
        let begin = Instant::now();
        let mut window = Window::new(period, begin);
        let (mut now, mut revision) = (begin, 1);
        let mut seen = Vec::new();
        while now - begin < whole {
            window.note(Revision(revision));
            revision += pace;
            now += window.step;
            if let Some(due) = window.due(now) {
                window.compacted(due, now);
                seen.push((now - begin, due));
            }
        }
        seen
    }

    const MINUTE: Duration = Duration::from_secs(60);
    const HOUR: Duration = Duration::from_secs(3_600);

    #[test]
    fn hourly_retention_samples_every_six_minutes_and_compacts_every_hour() {
        assert_eq!(
            compactions(HOUR, 100, 4 * HOUR),
            // The first compaction only removes what existed at the start. The later ones keep an hour and six
            // minutes.
            [
                (HOUR, Revision(1)),
                (2 * HOUR, Revision(901)),
                (3 * HOUR, Revision(1_901)),
                (4 * HOUR, Revision(2_901))
            ]
        );
    }

    #[test]
    fn the_compaction_interval_is_the_retention_period_up_to_one_hour() {
        let day = compactions(24 * HOUR, 1, 27 * HOUR);
        let hours: Vec<u64> = day.iter().map(|(at, _)| at.as_secs() / 3_600).collect();
        assert_eq!(hours, [24, 25, 26, 27]);
        assert_eq!(day[0].1, Revision(1));
        let ten = compactions(10 * MINUTE, 1, HOUR);
        let minutes: Vec<u64> = ten.iter().map(|(at, _)| at.as_secs() / 60).collect();
        assert_eq!(minutes, [10, 20, 30, 40, 50, 60]);
    }

    #[test]
    fn a_revision_is_compacted_once_and_a_failure_is_retried() {
        assert_eq!(compactions(HOUR, 0, 10 * HOUR), [(HOUR, Revision(1))]);
        let begin = Instant::now();
        let mut window = Window::new(HOUR, begin);
        for look in 1..=10_u32 {
            window.note(Revision(7));
            let due = window.due(begin + window.step * look);
            assert_eq!(due, (look == 10).then_some(Revision(7)));
        }
        window.note(Revision(8));
        assert_eq!(
            window.due(begin + window.step * 11),
            Some(Revision(7)),
            "again"
        );
        window.compacted(Revision(7), begin + window.step * 11);
        window.note(Revision(9));
        assert_eq!(window.due(begin + window.step * 12), None, "an hour's rest");
    }

    #[test]
    fn the_window_of_sampled_revisions_is_bounded() {
        let mut window = Window::new(24 * HOUR, Instant::now());
        assert_eq!((window.step, window.samples_max), (6 * MINUTE, 241));
        for revision in 0..1_000 {
            window.note(Revision(revision));
        }
        assert_eq!(window.revisions.len(), 241);
    }

    #[derive(Default)]
    struct Fake {
        revision: AtomicI64,
        leads: AtomicBool,
        asked: Mutex<Vec<Revision>>,
        answers: Mutex<VecDeque<Error>>,
    }

    impl Compactable for Fake {
        fn revision(&self) -> Revision {
            Revision(self.revision.load(Ordering::Relaxed))
        }

        fn leads(&self) -> bool {
            self.leads.load(Ordering::Relaxed)
        }

        async fn compact(&self, revision: Revision) -> Result<(), Error> {
            self.asked.lock().push(revision);
            self.answers.lock().pop_front().map_or(Ok(()), Err)
        }
    }

    async fn until(what: &str, condition: impl Fn() -> bool) {
        let deadline = Instant::now() + Duration::from_secs(30);
        while !condition() {
            assert!(Instant::now() < deadline, "{what}");
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    #[tokio::test]
    async fn only_the_leader_compacts_by_revision_count() {
        let fake = std::sync::Arc::new(Fake::default());
        let late = Error::Timeout;
        let already = Error::Apply(ApplyError::Request(RequestError::Compacted));
        fake.answers.lock().extend([late, already]);
        fake.revision.store(1_000, Ordering::Relaxed);
        let running = {
            let fake = std::sync::Arc::clone(&fake);
            tokio::spawn(async move {
                run_by_revision(&*fake, 1_000, Duration::from_millis(2)).await;
            })
        };
        tokio::time::sleep(Duration::from_millis(30)).await;
        fake.revision.store(1_100, Ordering::Relaxed);
        tokio::time::sleep(Duration::from_millis(30)).await;
        assert_eq!(*fake.asked.lock(), [], "it does not lead");
        fake.leads.store(true, Ordering::Relaxed);
        until("it tries again", || fake.asked.lock().len() == 2).await;
        tokio::time::sleep(Duration::from_millis(30)).await;
        assert_eq!(
            *fake.asked.lock(),
            [Revision(100), Revision(100)],
            "once more after a failure; what others have compacted is done"
        );
        fake.revision.store(1_101, Ordering::Relaxed);
        until("there is something new", || fake.asked.lock().len() == 3).await;
        assert_eq!(fake.asked.lock()[2], Revision(101));
        // The task ends when the member stops.
        fake.answers.lock().push_back(Error::Stopped);
        fake.revision.store(1_102, Ordering::Relaxed);
        until("it ends", || running.is_finished()).await;
    }

    #[tokio::test]
    async fn only_the_leader_compacts_by_period() {
        let fake = std::sync::Arc::new(Fake::default());
        fake.revision.store(5, Ordering::Relaxed);
        let already = Error::Apply(ApplyError::Request(RequestError::Compacted));
        fake.answers.lock().extend([already, Error::Stopped]);
        let running = {
            let fake = std::sync::Arc::clone(&fake);
            tokio::spawn(async move { run_periodic(&*fake, Duration::from_millis(50)).await })
        };
        tokio::time::sleep(Duration::from_millis(200)).await;
        assert_eq!(*fake.asked.lock(), [], "it does not lead");
        fake.revision.store(6, Ordering::Relaxed);
        fake.leads.store(true, Ordering::Relaxed);
        until("what it noted as a follower counts", || {
            fake.asked.lock().first() == Some(&Revision(5))
        })
        .await;
        until("it ends with the member", || running.is_finished()).await;
        assert_eq!(*fake.asked.lock(), [Revision(5), Revision(6)]);
    }
}
