//! The progress of a run, for the log, for metrics and for health checks.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use crate::acceptance::Unaccepted;
use crate::moment::Moment;
use crate::state::{self, State};

/// Number of intervals for which an operation may fail before the backup is unhealthy.
const FAILING_INTERVALS_MAX: u32 = 6;

/// Receives log lines: a level (`info`, `warn`) and a text.
pub type Report = Box<dyn Fn(&str, &str) + Send + Sync>;

/// The progress of a run.
pub struct Status {
    report: Report,
    every: Duration,
    started: Moment,
    saved_until_ms: AtomicI64,
    saved_revision: AtomicI64,
    full_ms: AtomicI64,
    full_bytes: AtomicU64,
    changes: AtomicU64,
    stored_bytes: AtomicU64,
    failures: AtomicU64,
    gaps: AtomicU64,
    /// The interval of the other run that writes to the backup.
    standby: Mutex<Option<Duration>>,
    checked_bytes: AtomicU64,
    damaged: AtomicU64,
    archived: AtomicU64,
    /// Why the latest state cannot be restored.
    unrestorable: Mutex<Option<Problem>>,
    /// Why the full snapshot that is due is not saved.
    full_failure: Mutex<Option<Problem>>,
    /// Why changes are not saved, or why a waiting run cannot see that they are.
    save_failure: Mutex<Option<Problem>>,
    /// Why files are not listed, read back or deleted.
    cleanup_failure: Mutex<Option<Problem>>,
    /// Two endpoints that have led to different clusters.
    conflict: Mutex<Option<String>>,
    /// The break between series that waits for an operator.
    unaccepted: Mutex<Option<Unaccepted>>,
    last_report: Mutex<String>,
}

/// Something that is wrong until further notice.
#[derive(Clone, Debug)]
struct Problem {
    since: Moment,
    /// When it was last seen.
    seen: Moment,
    text: String,
}

/// Sets the text of a problem. A problem that already exists keeps its start.
fn raise(problem: &Mutex<Option<Problem>>, text: &str) {
    let mut problem = problem.lock();
    *problem = Some(Problem {
        since: problem.as_ref().map_or_else(Moment::now, |old| old.since),
        seen: Moment::now(),
        text: text.to_owned(),
    });
}

impl std::fmt::Debug for Status {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Status").finish_non_exhaustive()
    }
}

impl Status {
    /// Creates the status of a run with this interval between two saves.
    #[must_use]
    pub fn new(every: Duration, report: Report) -> Self {
        Self {
            report,
            every,
            started: Moment::now(),
            saved_until_ms: AtomicI64::new(0),
            saved_revision: AtomicI64::new(0),
            full_ms: AtomicI64::new(0),
            full_bytes: AtomicU64::new(0),
            changes: AtomicU64::new(0),
            stored_bytes: AtomicU64::new(0),
            failures: AtomicU64::new(0),
            gaps: AtomicU64::new(0),
            standby: Mutex::new(None),
            checked_bytes: AtomicU64::new(0),
            damaged: AtomicU64::new(0),
            archived: AtomicU64::new(0),
            unrestorable: Mutex::new(Some(Problem {
                since: Moment::now(),
                seen: Moment::now(),
                text: "there is no full snapshot yet".to_owned(),
            })),
            full_failure: Mutex::new(None),
            save_failure: Mutex::new(None),
            cleanup_failure: Mutex::new(None),
            conflict: Mutex::new(None),
            unaccepted: Mutex::new(None),
            last_report: Mutex::new(String::new()),
        }
    }

    /// Writes a log line, unless it repeats the last one.
    pub(crate) fn report(&self, level: &str, text: &str) {
        let mut last = self.last_report.lock();
        if *last != text {
            text.clone_into(&mut last);
            (self.report)(level, text);
        }
    }

    /// Reports an error of an operation that is repeated.
    pub(crate) fn failed(&self, error: &dyn std::fmt::Display) {
        self.failures.fetch_add(1, Ordering::Relaxed);
        self.report("warn", &format!("{error}; trying again"));
    }

    pub(crate) fn save_failed(&self, error: &dyn std::fmt::Display) {
        raise(&self.save_failure, &error.to_string());
        self.failed(error);
    }

    /// Records why the last attempt to list, read back and delete files has failed, if it has.
    pub(crate) fn cleaned(&self, failure: Option<&str>) {
        match failure {
            Some(text) => raise(&self.cleanup_failure, text),
            None => *self.cleanup_failure.lock() = None,
        }
    }

    pub(crate) fn saved(&self, until: Moment, revision: i64) {
        *self.save_failure.lock() = None;
        self.saved_until_ms.store(until.0, Ordering::Relaxed);
        self.saved_revision.store(revision, Ordering::Relaxed);
    }

    pub(crate) fn stored(&self, bytes: u64) {
        self.stored_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn received(&self, changes: usize) {
        self.changes.fetch_add(changes as u64, Ordering::Relaxed);
    }

    /// Reports the start of a full snapshot. Repeated attempts would fill the log.
    pub(crate) fn taking_full(&self) {
        if self.full_failure.lock().is_none() {
            self.report("info", "taking a full snapshot");
        }
    }

    /// Records that the series has this full snapshot.
    pub(crate) fn full(&self, at: Moment, bytes: u64) {
        self.full_ms.store(at.0, Ordering::Relaxed);
        self.full_bytes.store(bytes, Ordering::Relaxed);
        *self.full_failure.lock() = None;
        self.restorable();
    }

    /// Records that the users of a snapshot were saved.
    pub(crate) fn saved_users(&self, auth_revision: u64) {
        *self.full_failure.lock() = None;
        self.report(
            "info",
            &format!("saved the users and roles at auth revision {auth_revision}"),
        );
    }

    pub(crate) fn full_failed(&self, error: &dyn std::fmt::Display) {
        let text = format!("a full snapshot has failed: {error}");
        raise(&self.full_failure, &text);
        self.failed(&text);
    }

    pub(crate) fn restorable(&self) {
        *self.unrestorable.lock() = None;
    }

    pub(crate) fn unrestorable(&self, reason: &str) {
        raise(&self.unrestorable, reason);
    }

    pub(crate) fn checked(&self, bytes: u64) {
        self.checked_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn damaged(&self, files: usize) {
        self.damaged.store(files as u64, Ordering::Relaxed);
    }

    pub(crate) fn archived(&self, files: usize) {
        self.archived.store(files as u64, Ordering::Relaxed);
    }

    pub(crate) fn gap(&self) {
        self.gaps.fetch_add(1, Ordering::Relaxed);
    }

    /// Records that another run has changed the state.
    pub(crate) fn stands_by(&self, before: &State, after: &State) {
        *self.standby.lock() = Some(after.every());
        *self.unaccepted.lock() = None;
        for failure in [
            &self.save_failure,
            &self.full_failure,
            &self.cleanup_failure,
        ] {
            *failure.lock() = None;
        }
        // A run that does not reach the cluster writes its state too, with the same time. That time is of another clock.
        if after.time_ms != before.time_ms && after.full_ms.is_some() {
            self.saved(Moment::now(), after.revision);
            self.restorable();
        }
    }

    pub(crate) fn took_over(&self) {
        *self.standby.lock() = None;
    }

    /// Describes an operation that has failed again and again.
    fn lasting_failure(&self) -> Option<String> {
        let limit = self.every.saturating_mul(FAILING_INTERVALS_MAX);
        let lasting = |failure: &Mutex<Option<Problem>>, effect: &str| {
            let Problem { since, seen, text } = failure.lock().clone()?;
            (seen.since(since) > limit).then(|| format!("{effect} since {since}: {text}"))
        };
        lasting(&self.save_failure, "no save is known").or_else(|| {
            lasting(
                &self.cleanup_failure,
                "the check or the deletion of files fails",
            )
        })
    }

    /// The age of the last saved state that can be restored. Before the first one, it is the time since the start.
    fn age(&self, now: Moment) -> Duration {
        let saved = match self.saved_until_ms.load(Ordering::Relaxed) {
            0 => self.started,
            saved => Moment(saved),
        };
        let lost = self.unrestorable.lock().as_ref().map(|lost| lost.since);
        now.since(lost.map_or(saved, |lost| lost.min(saved)))
    }

    /// Records whether the endpoints lead to two clusters, and reports a change.
    pub(super) fn two_clusters(&self, text: Option<String>) {
        let before = std::mem::replace(&mut *self.conflict.lock(), text.clone());
        if let Some(text) = text.filter(|it| Some(it) != before.as_ref()) {
            self.failed(&text);
        }
    }

    /// Records whether series wait for an operator, and reports a change.
    pub(super) fn unaccepted(&self, found: Option<Unaccepted>) {
        let before = std::mem::replace(&mut *self.unaccepted.lock(), found);
        if let Some(found) = found.filter(|it| Some(*it) != before) {
            self.report("warn", &found.to_string());
        }
    }

    /// Records why the run saves nothing more, and reports it once.
    pub(super) fn stopped_saving(&self, text: &str) {
        let before = self.conflict.lock().replace(text.to_owned());
        if before.as_deref() != Some(text) {
            self.failures.fetch_add(1, Ordering::Relaxed);
            self.report("warn", text);
        }
    }

    /// Whether the backup is up to date and can be restored, and a line that explains it.
    #[must_use]
    pub fn health(&self) -> (bool, String) {
        self.health_at(Moment::now())
    }

    fn health_at(&self, now: Moment) -> (bool, String) {
        if let Some(text) = self.conflict.lock().clone() {
            return (false, text);
        }
        let standby = *self.standby.lock();
        let age = self.age(now);
        let seconds = age.as_secs();
        let failure = self.full_failure.lock().clone().map(|one| one.text);
        let failure = failure.or_else(|| self.lasting_failure());
        let lost = self.unrestorable.lock().clone();
        let last = || self.last_report.lock().clone();
        if let Some(Problem { text, .. }) = lost {
            let detail = match failure.unwrap_or_else(last) {
                detail if detail.is_empty() || detail.starts_with(&text) => String::new(),
                detail => format!(" ({detail})"),
            };
            let text = format!("the latest state cannot be restored: {text}{detail}");
            return (false, text);
        }
        if let Some(failure) = failure {
            return (false, failure);
        }
        if age > state::age_max(standby.unwrap_or(self.every)) {
            let text = format!("the backup is {seconds} s behind the cluster: {}", last());
            return (false, text);
        }
        if let Some(unaccepted) = *self.unaccepted.lock() {
            return (false, unaccepted.to_string());
        }
        if standby.is_some() {
            return (
                true,
                "waiting: another run writes to this backup".to_owned(),
            );
        }
        let revision = self.saved_revision.load(Ordering::Relaxed);
        let mut text = format!("saved up to revision {revision}, {seconds} s ago");
        if let files @ 1.. = self.damaged.load(Ordering::Relaxed) {
            text.push_str(&format!("; {files} older file(s) are damaged"));
        }
        if let files @ 1.. = self.archived.load(Ordering::Relaxed) {
            text.push_str(&format!("; {files} older file(s) are archived"));
        }
        (true, text)
    }

    /// The metrics in Prometheus' text format.
    #[must_use]
    pub fn metrics(&self) -> String {
        let number = |value: &AtomicU64| value.load(Ordering::Relaxed) as f64;
        let signed = |value: &AtomicI64| value.load(Ordering::Relaxed) as f64;
        let now = Moment::now();
        let age = self.age(now);
        let standby = self.standby.lock().is_some();
        let restorable = self.unrestorable.lock().is_none();
        let unaccepted = self.unaccepted.lock().is_some();
        let failing = |failure: &Mutex<Option<Problem>>| {
            let since = failure.lock().as_ref().map(|one| one.since);
            since.map_or(0.0, |since| now.since(since).as_secs_f64())
        };
        #[rustfmt::skip]
        let rows = [
            ("age_seconds", "Time since every change was saved and could be restored.", age.as_secs_f64()),
            ("restorable", "1 if the latest saved state can be restored.", f64::from(u8::from(restorable))),
            ("unaccepted", "1 while a series that does not descend from the one before is not accepted.", f64::from(u8::from(unaccepted))),
            ("saved_revision", "The last saved revision.", signed(&self.saved_revision)),
            ("full_timestamp_seconds", "When the last full snapshot began.", signed(&self.full_ms) / 1000.0),
            ("full_bytes", "Stored size of the last full snapshot.", number(&self.full_bytes)),
            ("full_failing_seconds", "Time for which a full snapshot has been failing.", failing(&self.full_failure)),
            ("cleanup_failing_seconds", "Time for which listing, reading back or deleting files has been failing.", failing(&self.cleanup_failure)),
            ("archived_files", "Stored files that were found in an archive.", number(&self.archived)),
            ("damaged_files", "Stored files that are damaged.", number(&self.damaged)),
            ("changes_total", "Changes received from the cluster.", number(&self.changes)),
            ("stored_bytes_total", "Bytes written to the backup.", number(&self.stored_bytes)),
            ("checked_bytes_total", "Bytes read back from the backup.", number(&self.checked_bytes)),
            ("failures_total", "Failed attempts to read from the cluster or to use the backup.", number(&self.failures)),
            ("gaps_total", "Interruptions after which changes may be missing.", number(&self.gaps)),
            ("standby", "1 while another run writes to the same backup.", f64::from(u8::from(standby))),
        ];
        let mut text = String::new();
        for (name, help, value) in rows {
            let kind = if name.ends_with("_total") {
                "counter"
            } else {
                "gauge"
            };
            text.push_str(&format!(
                "# HELP ferrite_backup_{name} {help}\n# TYPE ferrite_backup_{name} {kind}\nferrite_backup_{name} {value}\n"
            ));
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_waiting_run_is_healthy_only_while_it_sees_saves() {
        let status = Status::new(Duration::from_secs(1), Box::new(|_, _| {}));
        let state = |time_ms| State {
            time_ms,
            every_ms: 100_000,
            full_ms: Some(1),
            ..State::default()
        };
        let is_healthy_in = |seconds| {
            status
                .health_at(Moment::now().after(Duration::from_secs(seconds)))
                .0
        };
        status.stands_by(&state(1), &state(1));
        assert!(
            !is_healthy_in(0),
            "the other run does not reach the cluster"
        );
        status.stands_by(&state(1), &state(2));
        assert!(is_healthy_in(200), "the other run has a longer interval");
        assert!(!is_healthy_in(400));
    }
}
