//! Connects the parts of a run while it owns the backup. It receives changes and saves them at each interval. Full
//! snapshots, the reading of stored files and the deletion of old ones run in the background.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ferrite_client::Status;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{Instant, MissedTickBehavior};

use super::backoff::Backoff;
use super::check::{Checker, Expected, Findings};
use super::clock::Clock;
use super::follow::{self, Batch, Received};
use super::full::{self, Extent, Prepared};
use super::probe::{self, Probe};
use super::recorder::{Recorder, Save};
use super::schedule::{Schedule, Step};
use super::series::{self, Start};
use super::watched::Revisions;
use super::{Context, mixed, owner};
use crate::error::Error;
use crate::lineage::Lineage;
use crate::moment::Moment;
use crate::state::State;

/// Time after which a watch that lags behind the cluster is opened again.
const LAG_MAX: Duration = Duration::from_secs(30);
/// Time limit for the last save when a run is stopped. systemd and Kubernetes kill a process after 30 seconds or more.
const STOP_LIMIT: Duration = Duration::from_secs(15);
/// A twentieth of `--every` is left for the cluster's answer to a probe, and another one for the store.
const MARGIN_PARTS: u32 = 20;
/// First delay after a failed save. It doubles up to `--every`.
const RETRY_MIN: Duration = Duration::from_millis(500);
/// Time beyond two intervals without an answer of the cluster, after which arriving changes may be old.
const LATE_MARGIN: Duration = Duration::from_secs(1);

/// Why a session ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The user stopped the run.
    Stopped,
    /// Another run writes to the backup.
    Replaced,
}

/// The state of a run while it owns the backup.
pub struct Session<'a> {
    context: &'a Context,
    /// The state that was last written.
    state: State,
    /// See [`Findings::last_state`].
    listed_state: Option<String>,
    start: Start,
    clock: Clock,
    recorder: Recorder,
    schedule: Schedule,
    /// What the watch has delivered lately, and since the request of a snapshot that is not compared.
    watched: Revisions,
    is_comparing: bool,
    /// The latest state of this series. It is complete once the series has a snapshot.
    lineage: Lineage,
    /// `None` while it runs.
    checker: Option<Checker>,
    changes: mpsc::Receiver<Received>,
    /// A revision of the cluster that has not arrived yet, and a time at which no later one existed.
    awaited: Option<(i64, Instant)>,
    lags_since: Option<Instant>,
    /// The last revision that is saved, or that a save was started for.
    saving_to: i64,
    /// When the save of this interval begins at the latest. It begins earlier when the cluster has answered.
    save_due: Option<Instant>,
    /// When the oldest change that is in no save must be saved.
    change_due: Option<Instant>,
    retry_at: Instant,
    retries: Backoff,
    /// Whether the clock must be corrected after the next save.
    is_adjusting: bool,
    /// Whether a save has found that another run writes to the backup.
    is_replaced: bool,
    probing: Task<Result<Probe, Status>>,
    saving: Task<Stored>,
    receiving: Task<Result<Prepared, Error>>,
    storing: Task<Result<Arc<Prepared>, Error>>,
    checking: Task<(Checker, Findings)>,
}

/// Work in the background. It is aborted when it is dropped.
struct Task<T>(Option<JoinHandle<T>>);

impl<T: Send + 'static> Task<T> {
    fn spawn(work: impl Future<Output = T> + Send + 'static) -> Self {
        Self(Some(tokio::spawn(work)))
    }

    fn is_running(&self) -> bool {
        self.0.is_some()
    }

    /// Waits for the result. Without work, waits forever, so that `select!` ignores it.
    async fn finished(&mut self) -> T {
        let Some(running) = &mut self.0 else {
            return std::future::pending().await;
        };
        let result = running.await;
        self.0 = None;
        match result.map_err(tokio::task::JoinError::try_into_panic) {
            Ok(result) => result,
            Err(Ok(panic)) => std::panic::resume_unwind(panic),
            // The runtime is shutting down.
            Err(Err(_)) => std::future::pending().await,
        }
    }
}

impl<T> Drop for Task<T> {
    fn drop(&mut self) {
        if let Some(running) = &self.0 {
            running.abort();
        }
    }
}

/// The result of a save.
struct Stored {
    /// Size of the file, if this part of the save has succeeded.
    bytes: Option<u64>,
    /// The time until which the save has every change.
    confirmed: Moment,
    /// The written state; `None` if another run writes to the backup.
    state: Result<Option<State>, Error>,
}

/// Stores changes and the state.
async fn store(context: Context, save: Save, state: State, listed: Option<String>) -> Stored {
    let mut bytes = None;
    let written = async {
        if !owner::is_owner(&context, &state, listed).await? {
            return Ok(None);
        }
        bytes = Some(save.store(&context, &state.series).await?);
        state.write(&context.storage).await?;
        Ok(Some(state))
    };
    Stored {
        state: written.await,
        bytes,
        confirmed: save.confirmed,
    }
}

/// Stores what is known about the endpoints when two clusters keep a session from beginning. A session does so with each save.
async fn store_endpoints(context: &Context, state: &mut State) -> Result<(), Error> {
    let mut next = State {
        counter: state.counter + 1,
        ..state.clone()
    };
    context.source.describe(&mut next);
    if next.endpoints != state.endpoints && owner::is_owner(context, state, None).await? {
        next.write(&context.storage).await?;
        *state = next;
    }
    Ok(())
}

impl<'a> Session<'a> {
    /// Follows the cluster until the run is stopped or replaced.
    pub async fn run(
        context: &'a Context,
        mut state: State,
        mut stop: Pin<&mut impl Future<Output = ()>>,
    ) -> End {
        let mut interrupted = None;
        loop {
            if let Some(endpoint) = context.source.checks.mixed_endpoint() {
                tokio::select! {
                    () = &mut stop => {}
                    () = mixed::stop_saving(context, &state, endpoint) => {}
                }
                return End::Stopped;
            }
            let start = tokio::select! {
                () = &mut stop => return End::Stopped,
                start = series::start(context, &state, interrupted.clone()) => start,
            };
            let mut session = match start {
                Ok(start) => Self::new(context, &state, start),
                Err(Error::MixedEndpoint(_)) => continue,
                Err(error) => {
                    context.status.save_failed(&error);
                    if matches!(error, Error::TwoClusters(..)) {
                        context.status.two_clusters(Some(error.to_string()));
                        if let Err(error) = store_endpoints(context, &mut state).await {
                            context.status.failed(&error);
                        }
                    }
                    tokio::select! {
                        () = &mut stop => return End::Stopped,
                        () = tokio::time::sleep(context.settings.every) => continue,
                    }
                }
            };
            match session.follow(stop.as_mut()).await {
                Ok(end) => return end,
                Err(_) if session.is_replaced => return End::Replaced,
                Err(reason) => {
                    context.status.unrestorable(&reason);
                    state = session.state;
                    interrupted = Some(reason);
                }
            }
        }
    }

    fn new(context: &'a Context, state: &State, start: Start) -> Self {
        let clock = Clock::new(context.settings.clock);
        let now = clock.now();
        context.source.note_series();
        let confirmed = start.confirmed.map_or(now, |at| at.min(now));
        if let Some(full) = &start.full {
            context.status.full(full.time, full.sum.bytes);
        }
        // Until a state names a snapshot, its lineage may be that of the series before.
        let is_own = start.full.is_some() && state.full_ms.is_some();
        Self {
            context,
            lineage: state.lineage.clone().filter(|_| is_own).unwrap_or_default(),
            state: state.clone(),
            listed_state: None,
            clock,
            recorder: Recorder::new(start.at, confirmed, now),
            schedule: Schedule::new(&context.settings, &start, state, now),
            checker: Some(Checker::new(context, &start.series)),
            changes: follow::start(context, start.at),
            watched: Revisions::at(start.at),
            is_comparing: false,
            awaited: None,
            lags_since: None,
            saving_to: start.at.revision,
            save_due: None,
            change_due: None,
            retry_at: Instant::now(),
            retries: Backoff::new(RETRY_MIN, context.settings.every),
            is_adjusting: false,
            is_replaced: false,
            probing: Task(None),
            saving: Task(None),
            receiving: Task(None),
            storing: Task(None),
            checking: Task(None),
            start,
        }
    }

    fn margin(&self) -> Duration {
        self.context.settings.every / MARGIN_PARTS
    }

    /// Follows the cluster until the session ends. The error is the reason why the series cannot be continued.
    async fn follow(
        &mut self,
        mut stop: Pin<&mut impl Future<Output = ()>>,
    ) -> Result<End, String> {
        let context = self.context;
        let mut interval = tokio::time::interval(context.settings.every - self.margin() * 2);
        interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut timer = std::pin::pin!(tokio::time::sleep(Duration::ZERO));
        let mut comparing = Box::pin(context.source.compare_regularly(context.settings.every));
        let confirming = (self.start.unconfirmed.take()).map(|info| {
            Task::spawn(series::confirm(
                context.clone(),
                self.start.series.clone(),
                info,
            ))
        });
        let end = loop {
            if self.save_at().is_some_and(|at| at <= Instant::now()) {
                self.begin_save();
            }
            self.begin_snapshot();
            let save_at = self.save_at();
            if let Some(at) = save_at.filter(|at| *at != timer.deadline()) {
                timer.as_mut().reset(at);
            }
            tokio::select! {
                () = &mut stop => break Ok(End::Stopped),
                received = self.changes.recv(), if self.recorder.has_room() && !self.is_adjusting => match received {
                    Some(Received::Changes(batch)) => self.received(&batch),
                    Some(Received::Interrupted(reason)) => break Err(reason),
                    None => self.changes = follow::start(context, self.recorder.last()),
                },
                reason = &mut comparing => break Err(reason),
                _ = interval.tick() => self.tick(),
                () = &mut timer, if save_at.is_some() => {}
                probed = self.probing.finished() => self.probed(probed),
                stored = self.saving.finished() => if !self.saved(stored) {
                    break Ok(End::Replaced);
                },
                prepared = self.receiving.finished() => {
                    context.is_copying.store(false, Ordering::Relaxed);
                    match prepared {
                        Ok(prepared) => self.schedule.received(prepared),
                        Err(error @ Error::MixedEndpoint(_)) => break Err(error.to_string()),
                        Err(error) => {
                            context.source.note_failure();
                            self.snapshot_failed(&error);
                        }
                    }
                }
                stored = self.storing.finished() => match stored {
                    Ok(stored) => self.snapshot_stored(&stored),
                    Err(error) => self.snapshot_failed(&error),
                },
                (checker, findings) = self.checking.finished() => self.checked(checker, findings),
            }
        };
        drop((comparing, confirming));
        // A snapshot that is on its way may be of the cluster that has replaced the one of this series.
        (self.receiving, self.storing, self.checking) = (Task(None), Task(None), Task(None));
        context.is_copying.store(false, Ordering::Relaxed);
        if end != Ok(End::Replaced) {
            let rest = self.save_rest(end.is_ok());
            if tokio::time::timeout(STOP_LIMIT, rest).await != Ok(true) {
                let text = "the last changes could not be saved";
                context.status.report("warn", text);
            }
        }
        end
    }

    fn tick(&mut self) {
        self.check_clock();
        let due = Instant::now() + self.margin();
        self.save_due.get_or_insert(due);
        if !self.probing.is_running() {
            self.probing = Task::spawn(probe::probe(
                self.context.source.client().clone(),
                self.start.at.cluster_id,
            ));
        }
        if let Some(full) = self.schedule.last()
            && let Some(checker) = self.checker.take()
        {
            let is_written = self.state.series == self.start.series;
            let expected = Expected {
                full: full.clone(),
                users: self.schedule.last_with_users().unwrap_or(full).clone(),
                revision: if is_written { self.state.revision } else { 0 },
                first_state: self.state.first_kept(),
            };
            self.checking = Task::spawn(checker.round(expected));
        }
    }

    fn received(&mut self, batch: &Batch) {
        let (status, every) = (&self.context.status, self.context.settings.every);
        status.received(batch.events.len());
        for event in &batch.events {
            self.watched.add(event);
            self.lineage.add(event);
        }
        if !self.is_comparing {
            self.watched.shorten();
        }
        self.lags_since = None;
        let arrived = self.clock.at(batch.arrived);
        let is_late = self.recorder.last().revision < self.start.current
            || arrived.since(self.recorder.confirmed()) > every * 2 + LATE_MARGIN;
        if let Err(error) = self.recorder.add(batch, arrived, is_late) {
            status.failed(&error);
        }
        let due = batch.arrived + (every - self.margin());
        self.change_due.get_or_insert(due);
        if batch.leases.iter().any(|used| used.ttl.is_none()) {
            status.failed(&"the cluster has not sent the time to live of a lease");
            self.schedule.saw_unknown_lease();
            // These changes have already waited for the answer.
            self.change_due = Some(Instant::now());
        }
        self.confirm();
    }

    fn probed(&mut self, probed: Result<Probe, Status>) {
        let probe = match probed {
            Ok(probe) => probe,
            Err(status) => {
                if probe::is_refusal(&status) {
                    self.schedule.saw_refusal(self.saving_to, self.clock.now());
                }
                return self.context.status.failed(&Error::from(status));
            }
        };
        // The watch would not reach the revision of such a snapshot.
        let is_ahead = |it: &Prepared| it.received < probe.at && it.name.revision > probe.revision;
        if self.is_comparing && self.schedule.prepared().is_some_and(is_ahead) {
            self.reject_snapshot();
        }
        if let Some(auth) = probe.auth {
            let now = self.clock.now();
            self.schedule.saw_auth(auth, self.saving_to, now);
        }
        // Keep an earlier revision until it arrives. A watch that always lags might never reach the latest one.
        self.awaited.get_or_insert((probe.revision, probe.at));
        self.confirm();
        if probe.revision > self.recorder.last().revision {
            let since = *self.lags_since.get_or_insert_with(Instant::now);
            if since.elapsed() > LAG_MAX && self.recorder.has_room() {
                self.lags_since = None;
                self.changes = follow::start(self.context, self.recorder.last());
            }
        }
    }

    /// Begins the save of this interval if all changes that the cluster has reported have arrived.
    fn confirm(&mut self) {
        let last = self.recorder.last().revision;
        if let Some((_, at)) = self.awaited.take_if(|(revision, _)| *revision <= last) {
            self.recorder.confirm(self.clock.at(at));
            self.save_due = self.save_due.map(|_| Instant::now());
        }
    }

    /// When the next save begins; `None` while one is running, or none is due.
    fn save_at(&self) -> Option<Instant> {
        if self.saving.is_running() {
            return None;
        }
        if self.recorder.is_pending() || self.recorder.is_large() || self.is_adjusting {
            return Some(self.retry_at);
        }
        let due = self.save_due.into_iter().chain(self.change_due).min()?;
        Some(due.max(self.retry_at))
    }

    fn begin_save(&mut self) {
        // A repeated save does not contain the changes that have arrived since its first attempt.
        if !self.recorder.is_pending() {
            (self.save_due, self.change_due) = (None, None);
        }
        let save = match self.recorder.save(self.is_adjusting) {
            Ok(save) => save,
            Err(error) => return self.save_failed(&Error::store("compress", "changes")(error)),
        };
        let mut state = State {
            counter: self.state.counter + 1,
            series: self.start.series.clone(),
            revision: save.last.revision,
            revision_sums: save.last.sums,
            time_ms: save.end.0,
            cluster_id: save.last.cluster_id,
            raft_term: save.last.raft_term,
            ..self.state.clone()
        };
        self.schedule.describe(&mut state);
        if state.full_ms.is_some() {
            state.lineage = Some(self.lineage.clone());
        }
        self.context.source.describe(&mut state);
        self.saving_to = save.last.revision;
        self.saving = Task::spawn(store(
            self.context.clone(),
            save,
            state,
            self.listed_state.take(),
        ));
    }

    /// Takes the result of a save. Returns `false` if another run writes to the backup.
    fn saved(&mut self, stored: Stored) -> bool {
        let status = &self.context.status;
        if let Some(bytes) = stored.bytes {
            self.recorder.stored();
            status.stored(bytes);
        }
        match stored.state {
            Ok(Some(state)) => {
                status.saved(stored.confirmed, state.revision);
                self.context.source.checks.note_stored(&state);
                self.state = state;
                self.retries.reset();
            }
            Ok(None) => {
                self.is_replaced = true;
                return false;
            }
            Err(error) => self.save_failed(&error),
        }
        if self.is_adjusting && self.recorder.is_closed() {
            self.clock = self.clock.restarted();
            self.recorder.restart_clock(self.clock.now());
            self.is_adjusting = false;
        }
        true
    }

    fn save_failed(&mut self, error: &Error) {
        self.retry_at = Instant::now() + self.retries.delay();
        self.context.status.save_failed(error);
    }

    /// Saves the received changes, with one attempt. Returns whether it has succeeded.
    async fn save_rest(&mut self, is_stopped: bool) -> bool {
        if self.saving.is_running() {
            let stored = self.saving.finished().await;
            self.saved(stored);
        }
        while let Ok(Received::Changes(batch)) = self.changes.try_recv() {
            self.received(&batch);
        }
        loop {
            let is_last = !self.recorder.is_pending();
            self.state.stopped = is_stopped && is_last;
            self.begin_save();
            if !self.saving.is_running() {
                return false;
            }
            let stored = self.saving.finished().await;
            let is_saved = matches!(stored.state, Ok(Some(_)));
            self.saved(stored);
            if is_last || !is_saved {
                return is_saved;
            }
        }
    }

    fn begin_snapshot(&mut self) {
        if self.receiving.is_running() || self.storing.is_running() {
            return;
        }
        let context = self.context;
        match self.schedule.next(self.saving_to) {
            Some(Step::Receive) => {
                context.status.taking_full();
                let is_first = self.schedule.last().is_none();
                self.receive(Extent::Full(
                    self.state.lineage.clone().filter(|_| is_first),
                ));
            }
            Some(Step::ReceiveUsers) => self.receive(Extent::Users),
            // Only the watch shows that a later revision continues this series.
            Some(Step::Store(prepared, _))
                if prepared.name.revision > self.recorder.last().revision => {}
            Some(Step::Store(prepared, revises)) => {
                if std::mem::take(&mut self.is_comparing)
                    && prepared.changes.contradict(&self.watched)
                {
                    return self.reject_snapshot();
                }
                let series = self.start.series.clone();
                self.storing = Task::spawn(full::store(context.clone(), series, prepared, revises));
            }
            None => {}
        }
    }

    fn receive(&mut self, extent: Extent) {
        self.is_comparing = true;
        self.context.is_copying.store(true, Ordering::Relaxed);
        let (last, now) = (self.recorder.last(), self.clock.now());
        self.receiving = Task::spawn(full::prepare(self.context.clone(), last, extent, now));
    }

    fn reject_snapshot(&mut self) {
        self.schedule.discard();
        self.context.source.note_failure();
        self.snapshot_failed(&full::foreign());
    }

    fn snapshot_failed(&mut self, error: &Error) {
        self.is_comparing = false;
        self.schedule.failed();
        self.context.status.full_failed(error);
    }

    fn snapshot_stored(&mut self, stored: &Prepared) {
        self.schedule.stored(stored);
        self.save_due = Some(Instant::now());
        let (status, name) = (&self.context.status, &stored.name);
        status.stored(name.sum.bytes);
        let Some(lineage) = &stored.lineage else {
            return status.saved_users(stored.auth.revision);
        };
        self.lineage.rebase(lineage);
        status.full(name.time, name.sum.bytes);
        let text = format!("saved a full snapshot at revision {}", name.revision);
        status.report("info", &text);
        if let Some(reason) = stored.divergence {
            let text = format!("the cluster does not descend from the saved one: {reason}");
            status.report("warn", &text);
        }
    }

    fn checked(&mut self, checker: Checker, findings: Findings) {
        self.checker = Some(checker);
        self.listed_state = findings.last_state.or(self.listed_state.take());
        // A snapshot that was stored during the round has replaced what the round has found.
        if self.schedule.last() != Some(&findings.full) {
            return;
        }
        match findings.is_complete {
            Some(true) => {
                self.schedule.saw_no_damage();
                self.context.status.restorable();
            }
            Some(false) => {
                let text =
                    "files that the latest state needs are damaged or missing, or cannot be read";
                self.context.status.unrestorable(text);
                let text = format!("{text}; taking a full snapshot");
                self.context.status.report("warn", &text);
            }
            None => {}
        }
        if findings.has_new_damage || findings.is_complete == Some(false) {
            self.schedule.saw_damage();
        }
    }

    fn check_clock(&mut self) {
        if let Some(drift) = self.clock.drift().filter(|_| !self.is_adjusting) {
            self.is_adjusting = true;
            let text = format!(
                "the clock of this machine has moved by {} s",
                drift.as_secs()
            );
            self.context.status.report("warn", &text);
        }
    }
}
