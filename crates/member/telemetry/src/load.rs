//! The load summary: the heaviest clients, prefixes and keys, and the slowest requests, of the last minute and hour.
//!
//! Its size is fixed. Each serving thread counts in a tally of its own, whose lock only a report contends for. Every ten
//! seconds the heaviest rows of a tally move into the periods that all threads share.

mod heaviest;
mod tally;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ferrite_proto::ferritepb::load_request::Window;
use ferrite_proto::ferritepb::{Load, LoadResponse, SlowRequest};
use parking_lot::Mutex;

use tally::Tally;
pub use tally::{ClientName, Rows, Subject, cut, prefix_of};

/// Rows of each list that a period keeps.
const PERIOD_ROWS: usize = 100;

/// The ended periods of a window, and the one in progress.
struct Periods {
    seconds: u64,
    /// Number of ended periods in the window.
    count: u64,
    by_number: BTreeMap<u64, LoadResponse>,
}

impl Periods {
    const MINUTE_PERIOD_SECONDS: u64 = 10;

    fn new(window: Window) -> Self {
        let (seconds, count) = match window {
            Window::Minute => (Self::MINUTE_PERIOD_SECONDS, 6),
            Window::Hour => (300, 12),
        };
        Periods {
            seconds,
            count,
            by_number: BTreeMap::new(),
        }
    }

    /// The number of the oldest period in the window. Times are seconds since the summary was created.
    fn first(&self, now: u64) -> u64 {
        (now / self.seconds).saturating_sub(self.count)
    }

    fn add(&mut self, at: u64, now: u64, load: LoadResponse) {
        let period = self.by_number.entry(at / self.seconds).or_default();
        period.append(load);
        period.rank(PERIOD_ROWS);
        self.by_number = self.by_number.split_off(&self.first(now));
    }
}

/// What all threads share. A thread's lock is taken before that of the periods.
struct Shared {
    created: Instant,
    minute: Mutex<Periods>,
    hour: Mutex<Periods>,
}

struct Current {
    tally: Tally,
    /// The end of the tally's period.
    ends: Instant,
}

/// Counts the load of one serving thread.
pub struct ThreadLoad {
    shared: Arc<Shared>,
    current: Mutex<Current>,
}

impl ThreadLoad {
    /// Counts a load.
    pub fn count(&self, now: Instant, subject: Subject<'_>, load: &Load) {
        self.at(now).tally.count(subject, load);
    }

    /// Counts a request that has ended. `describe` is called if it is among the slowest.
    pub fn count_timed(
        &self,
        now: Instant,
        subject: Subject<'_>,
        load: &Load,
        describe: impl FnOnce() -> SlowRequest,
    ) {
        let tally = &mut self.at(now).tally;
        tally.count(subject, load);
        tally.offer_slow(load.waited_micros, describe);
    }

    /// Returns the tally of the period that contains `now`.
    fn at(&self, now: Instant) -> parking_lot::MutexGuard<'_, Current> {
        let mut current = self.current.lock();
        if now >= current.ends {
            self.begin_period(&mut current, now);
        }
        current
    }

    #[cold]
    fn begin_period(&self, current: &mut Current, now: Instant) {
        let (created, length) = (self.shared.created, Periods::MINUTE_PERIOD_SECONDS);
        let at = (current.ends - created).as_secs() - length;
        let now = (now - created).as_secs();
        let mut load = current.tally.to_proto();
        load.rank(PERIOD_ROWS);
        self.shared.minute.lock().add(at, now, load.clone());
        self.shared.hour.lock().add(at, now, load);
        current.tally.clear();
        current.ends = created + Duration::from_secs((now / length + 1) * length);
    }
}

/// The load of a member.
pub struct LoadSummary {
    shared: Arc<Shared>,
    threads: Mutex<Vec<Arc<ThreadLoad>>>,
}

impl LoadSummary {
    /// Creates an empty summary.
    pub fn new(now: Instant) -> Self {
        LoadSummary {
            shared: Arc::new(Shared {
                created: now,
                minute: Mutex::new(Periods::new(Window::Minute)),
                hour: Mutex::new(Periods::new(Window::Hour)),
            }),
            threads: Mutex::default(),
        }
    }

    /// Adds a serving thread.
    pub fn add_thread(&self) -> Arc<ThreadLoad> {
        let thread = Arc::new(ThreadLoad {
            shared: Arc::clone(&self.shared),
            current: Mutex::new(Current {
                tally: Tally::default(),
                ends: self.shared.created + Duration::from_secs(Periods::MINUTE_PERIOD_SECONDS),
            }),
        });
        self.threads.lock().push(Arc::clone(&thread));
        thread
    }

    /// Returns the rows of a window, not ranked yet. They cover its whole periods and the one in progress.
    pub fn report(&self, window: Window, now: Instant) -> LoadResponse {
        let threads = self.threads.lock().clone();
        for thread in &threads {
            drop(thread.at(now));
        }
        let age = now - self.shared.created;
        let mut report = LoadResponse::default();
        let periods = match window {
            Window::Minute => self.shared.minute.lock(),
            Window::Hour => self.shared.hour.lock(),
        };
        let first = periods.first(age.as_secs());
        for (_, period) in periods.by_number.range(first..) {
            report.append(period.clone());
        }
        let covered = age - Duration::from_secs(first * periods.seconds);
        drop(periods);
        // A period that ends between these two steps is missing from this report, but is never counted twice.
        for thread in &threads {
            report.append(thread.current.lock().tally.to_proto());
        }
        report.covered_millis = u64::try_from(covered.as_millis()).unwrap_or(u64::MAX);
        report
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REQUEST: Load = Load {
        requests: 1,
        bytes_in: 10,
        bytes_out: 0,
        waited_micros: 0,
        errors: 0,
        watchers: 0,
        watcher_lag: 0,
        history_reads: 0,
        memory_bytes: 0,
    };

    fn subject<'a>(address: &'a Arc<str>, key: &'a str) -> Subject<'a> {
        Subject {
            client: ClientName {
                address,
                user: "",
                user_agent: b"test",
            },
            key: key.as_bytes(),
            rows: Rows::All,
        }
    }

    #[test]
    fn a_prefix_has_two_levels() {
        for (key, prefix) in [
            ("/registry/pods/default/web", "/registry/pods/"),
            ("/registry/pods/", "/registry/pods/"),
            ("/registry/health", "/registry/"),
            ("a/b/c/d", "a/b/"),
            ("/flat", "/flat"),
            ("", ""),
        ] {
            assert_eq!(prefix_of(key.as_bytes()), prefix.as_bytes());
        }
    }

    #[test]
    fn a_hot_key_is_found_among_a_flood_of_others_in_fixed_space() {
        let now = Instant::now();
        let summary = LoadSummary::new(now);
        let thread = summary.add_thread();
        let (flood, hot) = ("flood:1".into(), "hot:1".into());
        for number in 0..100_000 {
            let key = format!("/flood/{number}/{}", "x".repeat(number % 300));
            thread.count(now, subject(&flood, &key), &REQUEST);
            // The hot key begins when the table is full, and has 1 % of the requests from then on.
            if number >= 10_000 && number % 100 == 0 {
                thread.count(now, subject(&hot, "/app/hot/key"), &REQUEST);
            }
        }
        let mut report = summary.report(Window::Minute, now);
        assert_eq!(report.keys.len(), 256);
        assert!(report.keys.iter().all(|row| row.name.len() <= 128));
        report.rank(2);
        assert_eq!(report.total.map(|load| load.requests), Some(100_900));
        assert_eq!(report.keys[0].name, "/app/hot/key");
        assert_eq!(report.prefixes[0].name, "/app/hot/");
        // The hashes are random, so the flood can replace the row until it has gained weight.
        let counted = report.keys[0].load.map_or(0, |load| load.requests);
        assert!((880..=900).contains(&counted), "{counted}");
        assert_eq!(report.clients[1].prefix, "/app/hot/");
    }

    #[test]
    fn load_leaves_the_minute_and_then_the_hour() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let summary = LoadSummary::new(start);
        let (one, two) = (summary.add_thread(), summary.add_thread());
        let address = "client:1".into();
        one.count(at(5), subject(&address, "k"), &REQUEST);
        two.count(at(25), subject(&address, "k"), &REQUEST);
        let seen = |window, seconds| {
            let mut report = summary.report(window, at(seconds));
            report.rank(10);
            let requests = report.keys.iter().filter_map(|row| row.load);
            let requests: Vec<_> = requests.map(|load| load.requests).collect();
            (requests, report.covered_millis / 1000)
        };
        assert_eq!(seen(Window::Minute, 26), (vec![2], 26));
        assert_eq!(seen(Window::Minute, 69), (vec![2], 69));
        assert_eq!(seen(Window::Minute, 70), (vec![1], 60));
        assert_eq!(seen(Window::Minute, 95), (vec![], 65));
        assert_eq!(seen(Window::Hour, 3899), (vec![2], 3899));
        assert_eq!(seen(Window::Hour, 3900), (vec![], 3600));
        assert!(summary.shared.minute.lock().by_number.len() <= 7);
    }

    #[test]
    fn only_the_slowest_requests_are_kept() {
        let now = Instant::now();
        let summary = LoadSummary::new(now);
        let (thread, address) = (summary.add_thread(), "client:1".into());
        for micros in (0..1000).map(|number| number * 7 % 1000) {
            let load = Load {
                waited_micros: micros,
                ..REQUEST
            };
            thread.count_timed(now, subject(&address, "k"), &load, || SlowRequest {
                micros,
                ..SlowRequest::default()
            });
        }
        let slowest = summary.report(Window::Hour, now).slowest;
        assert!(slowest.iter().map(|it| it.micros).eq((980..1000).rev()));
    }
}
