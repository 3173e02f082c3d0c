//! Runs blocks of sequences, each on its own pair of servers and several at a time, and reduces the sequences that
//! fail.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use ferrite_testkit::ServerKind;

use crate::fault::Fault;
use crate::generate::{Areas, generate};
use crate::pair::{Difference, Pair};
use crate::proxy::Route;
use crate::shrink::shrink;
use crate::step::Step;

/// Number of sequences on one pair of servers. It affects what a sequence finds in the store, so it is constant.
const BLOCK: u64 = 250;

/// Numbers of earlier sequences to include when a failure is repeated.
const HISTORY: [u64; 4] = [1, 4, 32, BLOCK];

/// Settings of a run.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The seed of all sequences.
    pub seed: u64,
    /// The first sequence's number.
    pub from: u64,
    /// Maximum number of sequences.
    pub sequences: u64,
    /// Start no new sequence after this time.
    pub until: Option<Duration>,
    /// The version of etcd to compare with.
    pub against: ServerKind,
    /// How the clients reach Ferrite.
    pub route: Route,
    /// The kind of sequences.
    pub areas: Areas,
    /// Time limit for reducing a failing sequence; zero disables it.
    pub shrink: Duration,
    /// The run ends after this many differences, because more of them usually have the same cause.
    pub failures: usize,
    /// Number of pairs that run at the same time.
    pub workers: usize,
    /// The error to inject into Ferrite's results.
    pub fault: Option<Fault>,
}

/// A sequence with different results.
#[derive(Debug, Clone)]
pub struct Failure {
    /// Number of the sequence in the run.
    pub sequence: u64,
    /// The difference that the run found.
    pub seen: Difference,
    /// The smallest script that fails on new servers, with its difference; `None` if no script failed again.
    pub script: Option<(Vec<Step>, Difference)>,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "sequence {}:\n{}", self.sequence, self.seen)?;
        match &self.script {
            Some((steps, difference)) => {
                writeln!(f, "  on fresh servers:")?;
                for (at, step) in steps.iter().enumerate() {
                    writeln!(f, "    {at}. {step}")?;
                }
                write!(f, "{difference}")
            }
            None => write!(f, "  fresh servers do not show it"),
        }
    }
}

/// The result of a run.
#[derive(Debug, Default)]
pub struct Summary {
    /// Number of sequences that ran.
    pub sequences: u64,
    /// Number of requests to each server.
    pub asked: usize,
    /// How often each exception was applied, by row.
    pub excused: BTreeMap<&'static str, usize>,
    /// The sequences with different results.
    pub failures: Vec<Failure>,
}

/// A run.
#[derive(Debug)]
pub struct Session {
    settings: Settings,
    since: Instant,
    /// The next block that no worker has started.
    next: AtomicU64,
    failed: AtomicUsize,
}

/// A report of a worker.
enum WorkerReport {
    Failure(Box<Failure>),
    /// A pair has finished its sequences.
    Done(Summary),
}

impl Session {
    /// Creates a run with these settings.
    #[must_use]
    pub fn new(settings: Settings) -> Self {
        Self {
            next: AtomicU64::new(settings.from / BLOCK),
            settings,
            since: Instant::now(),
            failed: AtomicUsize::new(0),
        }
    }

    /// Runs all sequences, with one thread per worker. Calls `told` for each failure after it was reduced.
    ///
    /// # Panics
    /// If a server does not start.
    pub fn run(&self, mut told: impl FnMut(&Failure)) -> Summary {
        let mut summary = Summary::default();
        let (reports, reported) = mpsc::channel();
        std::thread::scope(|scope| {
            for _ in 0..self.settings.workers.max(1) {
                let reports = reports.clone();
                scope.spawn(move || {
                    let runtime = tokio::runtime::Builder::new_current_thread()
                        .enable_all()
                        .build()
                        .expect("a thread can have a runtime");
                    runtime.block_on(self.work(&reports));
                });
            }
            drop(reports);
            for one in reported {
                match one {
                    WorkerReport::Failure(failure) => {
                        told(&failure);
                        summary.failures.push(*failure);
                    }
                    WorkerReport::Done(part) => {
                        summary.sequences += part.sequences;
                        summary.asked += part.asked;
                        for (row, times) in part.excused {
                            *summary.excused.entry(row).or_default() += times;
                        }
                    }
                }
            }
        });
        summary.failures.sort_by_key(|failure| failure.sequence);
        summary
    }

    fn over(&self) -> bool {
        let late = |until| self.since.elapsed() >= until;
        self.settings.until.is_some_and(late)
            || self.failed.load(Ordering::Relaxed) >= self.settings.failures
    }

    async fn work(&self, reports: &mpsc::Sender<WorkerReport>) {
        let settings = &self.settings;
        let end = settings.from.saturating_add(settings.sequences);
        while !self.over() {
            let block = self.next.fetch_add(1, Ordering::Relaxed);
            let first = (block * BLOCK).max(settings.from);
            let last = (block + 1).saturating_mul(BLOCK).min(end);
            if first >= last {
                return;
            }
            let mut from = first;
            while from < last && !self.over() {
                from = self.run_until_difference(from, last, reports).await;
            }
        }
    }

    /// Runs these sequences on one pair until the first difference. Returns the number of the next sequence.
    async fn run_until_difference(
        &self,
        from: u64,
        last: u64,
        reports: &mpsc::Sender<WorkerReport>,
    ) -> u64 {
        let settings = &self.settings;
        let mut pair = self.pair().await;
        let mut done = Summary::default();
        let mut at = from;
        let mut failure = None;
        while at < last && !self.over() {
            let steps = generate(settings.seed, at, settings.areas);
            let outcome = pair.run(&steps).await;
            done.sequences += 1;
            at += 1;
            if let Err(seen) = outcome {
                failure = Some(seen);
                break;
            }
        }
        done.asked = pair.asked;
        done.excused = std::mem::take(&mut pair.exceptions_used);
        // After a difference, the stores differ and all later results would too.
        drop(pair);
        let _ = reports.send(WorkerReport::Done(done));
        if let Some(seen) = failure {
            self.failed.fetch_add(1, Ordering::Relaxed);
            let sequence = at - 1;
            let script = self.smallest(sequence, from, &seen).await;
            let failure = Failure {
                sequence,
                seen: *seen,
                script,
            };
            let _ = reports.send(WorkerReport::Failure(Box::new(failure)));
        }
        at
    }

    async fn pair(&self) -> Pair {
        let mut pair = Pair::start(self.settings.against, self.settings.route).await;
        pair.fault = self.settings.fault;
        pair
    }

    /// Repeats the sequence on new servers, with as many earlier ones as necessary, and reduces it.
    async fn smallest(
        &self,
        sequence: u64,
        born: u64,
        seen: &Difference,
    ) -> Option<(Vec<Step>, Difference)> {
        let settings = &self.settings;
        if settings.shrink.is_zero() {
            return None;
        }
        for length in HISTORY {
            let from = sequence.saturating_sub(length - 1).max(born);
            let mut steps: Vec<Step> = (from..sequence)
                .flat_map(|earlier| generate(settings.seed, earlier, settings.areas))
                .collect();
            let mut last = generate(settings.seed, sequence, settings.areas);
            last.truncate(seen.at + 1);
            steps.extend(last);
            let smallest = shrink(steps, settings.shrink, async || self.pair().await).await;
            if smallest.is_some() || from == born {
                return smallest;
            }
        }
        None
    }
}
