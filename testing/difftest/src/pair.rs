//! Two servers that receive the same requests.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::{Duration, Instant};

use ferrite_client::pb;
use ferrite_client::pb::watch_create_request::FilterType;
use ferrite_client::pb::watch_request::RequestUnion;
use ferrite_fixtures as fixtures;
use ferrite_testkit::ServerKind;
use tokio::task::JoinHandle;

use crate::answer::Answer;
use crate::exceptions::{self, Context};
use crate::fault::Fault;
use crate::proxy::{self, Route};
use crate::revision::RevisionAnchors;
use crate::server::Server;
use crate::step::{Call, ROOT, Step};
use crate::streams::lines;

/// Time limit for the output of the watchers. A watcher catches up in steps of 100 ms, and the machine may be busy.
const WATCH_PATIENCE: Duration = Duration::from_secs(20);

/// Time limit for the physical part of a compaction. The stores are small.
const COMPACTED_WITHIN: Duration = Duration::from_secs(5);
/// Most revisions whose hashes are compared before a compaction. A sequence writes fewer.
const HASHED_REVISIONS_MAX: i64 = 200;

/// A step with different results.
#[derive(Debug, Clone)]
pub struct Difference {
    /// Position of the step in the sequence.
    pub at: usize,
    /// The step, with its placeholders replaced.
    pub step: Step,
    /// Ferrite's result.
    pub ferrite: Answer,
    /// etcd's result.
    pub etcd: Answer,
}

impl Difference {
    /// Whether the kind of call and the kinds of both results are the same.
    pub(crate) fn is_like(&self, other: &Self) -> bool {
        use std::mem::discriminant;
        discriminant(&self.step.call) == discriminant(&other.step.call)
            && discriminant(&self.ferrite) == discriminant(&other.ferrite)
            && discriminant(&self.etcd) == discriminant(&other.etcd)
    }
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "  step {} is answered differently: {}",
            self.at, self.step
        )?;
        writeln!(f, "    Ferrite: {}", self.ferrite)?;
        write!(f, "    etcd:    {}", self.etcd)
    }
}

#[derive(Debug)]
struct Watcher {
    stream: usize,
    id: i64,
    key: bytes::Bytes,
    start: i64,
    /// Whether it receives puts, and whether it receives deletions.
    wants: (bool, bool),
    /// False until its first event: until then it may still be catching up.
    synced: bool,
    /// It starts before the compacted revision, so it will be cancelled.
    will_be_cancelled: bool,
}

/// A call that waits on both servers.
#[derive(Debug)]
pub(crate) struct Waiter {
    pub(crate) client: usize,
    pub(crate) key: bytes::Bytes,
    pub(crate) prefix: bytes::Bytes,
    /// The revision at which its key was created.
    pub(crate) since: i64,
    pub(crate) ferrite: JoinHandle<Answer>,
    pub(crate) etcd: JoinHandle<Answer>,
}

impl Drop for Waiter {
    fn drop(&mut self) {
        self.ferrite.abort();
        self.etcd.abort();
    }
}

/// A server of each kind. Both have received the same requests.
#[derive(Debug)]
pub struct Pair {
    pub(crate) ferrite: Server,
    pub(crate) etcd: Server,
    bases: RevisionAnchors,
    compactions: BTreeSet<i64>,
    watchers: Vec<Watcher>,
    /// Number of create requests on each open stream.
    created: BTreeMap<usize, usize>,
    progress: BTreeMap<usize, usize>,
    /// How often each exception was applied.
    pub exceptions_used: BTreeMap<&'static str, usize>,
    /// Number of requests sent to each server.
    pub asked: usize,
    /// Time limit for the output of the watchers.
    pub timeout: Duration,
    /// Locks and campaigns that are not granted yet.
    pub(crate) waiters: Vec<Waiter>,
    /// Whether the sequence may have left users, roles or tokens.
    users: bool,
    /// Watchers that never had to catch up. Only their events are always split into the same responses.
    steady: BTreeSet<(usize, i64)>,
    against: ServerKind,
    route: Route,
    /// Injects this error into Ferrite's results.
    pub fault: Option<Fault>,
}

impl Pair {
    /// Starts both servers with empty data directories.
    ///
    /// # Panics
    /// If one does not start.
    pub async fn start(against: ServerKind, route: Route) -> Self {
        let (ferrite, etcd) = tokio::join!(
            Server::start(ServerKind::Ferrite, route),
            Server::start(against, Route::Direct)
        );
        Self {
            ferrite,
            etcd,
            bases: RevisionAnchors::fresh(),
            compactions: BTreeSet::new(),
            watchers: Vec::new(),
            created: BTreeMap::new(),
            progress: BTreeMap::new(),
            exceptions_used: BTreeMap::new(),
            asked: 0,
            timeout: WATCH_PATIENCE,
            waiters: Vec::new(),
            users: false,
            steady: BTreeSet::new(),
            against,
            route,
            fault: None,
        }
    }

    /// Runs a sequence until its end or until the first results that differ. After a difference, the pair must not
    /// be used again.
    ///
    /// # Errors
    /// The difference.
    pub async fn run(&mut self, steps: &[Step]) -> Result<(), Box<Difference>> {
        self.bases.start = self.bases.now;
        for (at, step) in steps.iter().enumerate() {
            let call = step.call.resolve(&self.bases);
            let Some(call) = (match self.route {
                Route::Direct => Some(call),
                Route::Proxy => proxy::comparable(call),
            }) else {
                continue;
            };
            let resolved = Step {
                client: step.client,
                call,
            };
            let (mut ferrite, mut etcd) = self.step(&resolved).await;
            if ferrite == etcd
                && !self.waiters.is_empty()
                && resolved.call.may_end_a_wait()
                && let Some(turns) = self.collect_granted().await
            {
                (ferrite, etcd) = turns;
            }
            if let Some(revision) = etcd.revision() {
                self.bases.now = self.bases.now.max(revision);
            }
            if ferrite != etcd {
                return Err(Box::new(Difference {
                    at,
                    step: resolved,
                    ferrite,
                    etcd,
                }));
            }
        }
        self.clean_up().await;
        Ok(())
    }

    /// Returns the ends of both servers' logs, for a report.
    #[must_use]
    pub fn logs(&self) -> String {
        format!(
            "Ferrite:\n{}\netcd:\n{}",
            self.ferrite.log_tail(),
            self.etcd.log_tail()
        )
    }

    /// Closes everything that a sequence has left open, so that only its keys remain.
    pub async fn clean_up(&mut self) {
        while let held = self.waiters.len()
            && held > 0
        {
            // The servers must have noticed the abort before the next request.
            let _ = self.give_up().await;
            if self.waiters.len() == held {
                self.waiters.remove(0);
            }
        }
        for side in [&mut self.ferrite, &mut self.etcd] {
            side.streams.clear();
            side.leader_keys.fill(None);
        }
        self.watchers.clear();
        self.created.clear();
        self.progress.clear();
        self.steady.clear();
        if std::mem::take(&mut self.users) {
            tokio::join!(self.ferrite.forget_users(), self.etcd.forget_users());
        }
    }

    async fn step(&mut self, step: &Step) -> (Answer, Answer) {
        match &step.call {
            Call::Watch { stream, create } => self.watch(*stream, create).await,
            Call::CancelWatch { stream, watch_id } => self.cancel(*stream, *watch_id).await,
            Call::Progress { stream } => self.ask_progress(*stream).await,
            Call::CloseStream { stream } => {
                self.ferrite.streams.remove(stream);
                self.etcd.streams.remove(stream);
                self.created.remove(stream);
                self.progress.remove(stream);
                self.watchers.retain(|watcher| watcher.stream != *stream);
                (Answer::Nothing, Answer::Nothing)
            }
            Call::Sync => self.sync().await,
            Call::Compact(request) => {
                // A compaction would affect watchers that are still catching up or reading previous values.
                if !self.watchers.is_empty() {
                    let heard = self.sync().await;
                    if heard.0 != heard.1 {
                        return heard;
                    }
                }
                if let Some(different) = self.hash_every_revision(step).await {
                    return different;
                }
                let answers = self.both(step).await;
                if matches!(answers.1, Answer::Done(_)) {
                    self.bases.compacted = request.revision;
                    self.compactions.insert(request.revision);
                }
                answers
            }
            Call::HashKv(_) => self.hash(step).await,
            Call::Lock(_) | Call::Campaign(_) => self.contend(step).await,
            Call::GiveUp => self.give_up().await,
            Call::Observe(_) => self.observe(step).await,
            _ => self.both(step).await,
        }
    }

    /// Compares the hashes from just before the last compaction to the current revision. Returns the first difference.
    ///
    /// Equal hashes at the last compaction also show that etcd has finished it. Otherwise etcd would keep no hash for the next.
    async fn hash_every_revision(&mut self, step: &Step) -> Option<(Answer, Answer)> {
        let (compacted, now) = (self.bases.compacted, self.bases.now);
        let recent = (compacted + 1).max(now - HASHED_REVISIONS_MAX)..=now;
        for revision in [compacted - 1, compacted].into_iter().chain(recent) {
            let step = Step {
                call: Call::HashKv(pb::HashKvRequest { revision }),
                ..step.clone()
            };
            let answers = self.hash(&step).await;
            if answers.0 != answers.1 {
                return Some(answers);
            }
        }
        None
    }

    /// If no key is visible at the revision, etcd's hash includes revisions that a compaction has not deleted yet.
    /// Repeat the call until both servers have deleted them.
    async fn hash(&mut self, step: &Step) -> (Answer, Answer) {
        let mut step = step.clone();
        // After a compaction at revision 0, etcd answers a request for revision 0 with the stored hash (MN-10), which does
        // not depend on the current data.
        if let Call::HashKv(request) = &mut step.call
            && request.revision == 0
            && self.compactions.contains(&0)
        {
            request.revision = self.bases.now;
        }
        let since = Instant::now();
        loop {
            let answers = self.both(&step).await;
            if answers.0 == answers.1 || since.elapsed() > COMPACTED_WITHIN {
                return answers;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    pub(crate) async fn both(&mut self, step: &Step) -> (Answer, Answer) {
        self.asked += 1;
        self.users |= step.call.is_about_users();
        let for_etcd = exceptions::with_explicit_order(&step.call);
        let (mut ferrite, mut etcd) = tokio::join!(
            self.ferrite.call(step.client, &step.call),
            self.etcd.call(step.client, &for_etcd)
        );
        self.settle(&step.call, &mut ferrite, &mut etcd);
        (ferrite, etcd)
    }

    /// Injects the error, if there is one, and applies the exceptions.
    pub(crate) fn settle(&mut self, call: &Call, ferrite: &mut Answer, etcd: &mut Answer) {
        if let Some(fault) = self.fault {
            fault.apply(call, ferrite);
        }
        if self.route == Route::Proxy {
            proxy::ignore_header_of_refusal(ferrite);
            proxy::ignore_header_of_refusal(etcd);
        }
        let context = Context {
            call,
            compactions: &self.compactions,
            against: self.against,
        };
        for row in exceptions::apply_exceptions(&context, ferrite, etcd) {
            *self.exceptions_used.entry(row).or_default() += 1;
        }
    }

    async fn watch(&mut self, stream: usize, create: &pb::WatchCreateRequest) -> (Answer, Answer) {
        // 3.7 refuses a negative start revision, and 3.5.1 treats it as 0 (WA-05).
        if create.start_revision < 0 {
            return (Answer::Nothing, Answer::Nothing);
        }
        self.asked += 1;
        let nth = self.created.entry(stream).or_default();
        let mine = *nth;
        *nth += 1;
        for side in [&mut self.ferrite, &mut self.etcd] {
            side.stream(stream)
                .send(RequestUnion::CreateRequest(create.clone()));
        }
        self.wait(|side| {
            side.streams[&stream].created(mine).is_some() || side.streams[&stream].ended()
        })
        .await;
        let said = |side: &Server| match side.streams[&stream].created(mine) {
            Some(response) => Answer::Watch(response).normalize(),
            None => Answer::Silent,
        };
        let (mut ferrite, mut etcd) = (said(&self.ferrite), said(&self.etcd));
        let call = Call::Watch {
            stream,
            create: create.clone(),
        };
        self.settle(&call, &mut ferrite, &mut etcd);
        if let Answer::Watch(response) = &etcd
            && !response.canceled
        {
            let without = |filter: FilterType| !create.filters.contains(&(filter as i32));
            let key = match create.key.is_empty() {
                true => bytes::Bytes::from_static(&[0]),
                false => create.key.clone(),
            };
            let catches_up = create.start_revision > 0 && create.start_revision <= self.bases.now;
            match catches_up {
                true => self.steady.remove(&(stream, response.watch_id)),
                false => self.steady.insert((stream, response.watch_id)),
            };
            self.watchers.push(Watcher {
                stream,
                id: response.watch_id,
                key,
                start: create.start_revision,
                wants: (without(FilterType::Noput), without(FilterType::Nodelete)),
                synced: !catches_up,
                will_be_cancelled: catches_up && create.start_revision < self.bases.compacted,
            });
        }
        (ferrite, etcd)
    }

    async fn cancel(&mut self, stream: usize, watch_id: i64) -> (Answer, Answer) {
        self.asked += 1;
        let of_stream = |watcher: &Watcher| watcher.stream == stream && watcher.id == watch_id;
        // Events may still be on their way to the proxy.
        let may_lag = |watcher: &Watcher| !watcher.synced || self.route == Route::Proxy;
        if self
            .watchers
            .iter()
            .any(|watcher| of_stream(watcher) && may_lag(watcher))
        {
            let heard = self.sync().await;
            if heard.0 != heard.1 {
                return heard;
            }
        }
        let known = self.watchers.iter().any(of_stream);
        let canceled = move |response: &pb::WatchResponse| {
            response.watch_id == watch_id && response.canceled && !response.created
        };
        let before: Vec<usize> = [&mut self.ferrite, &mut self.etcd]
            .into_iter()
            .map(|side| {
                let open = side.stream(stream);
                let before = open.count(canceled);
                open.send(RequestUnion::CancelRequest(pb::WatchCancelRequest {
                    watch_id,
                }));
                before
            })
            .collect();
        if known {
            self.watchers.retain(|watcher| !of_stream(watcher));
            let (ferrite, etcd) = (before[0], before[1]);
            self.wait_each(
                |side| side.streams[&stream].count(canceled) > ferrite,
                |side| side.streams[&stream].count(canceled) > etcd,
            )
            .await;
        }
        (Answer::Nothing, Answer::Nothing)
    }

    /// Requests progress if both versions respond. 3.5.1 always does. 3.7 only does if every watcher of the stream
    /// is synced and none has a start revision in the future (WA-17).
    async fn ask_progress(&mut self, stream: usize) -> (Answer, Answer) {
        if !self.ferrite.streams.contains_key(&stream) {
            return (Answer::Nothing, Answer::Nothing);
        }
        let heard = self.sync().await;
        if heard.0 != heard.1 {
            return heard;
        }
        let now = self.bases.now;
        let mut own = self
            .watchers
            .iter()
            .filter(|watcher| watcher.stream == stream)
            .peekable();
        let due = own.peek().is_some()
            && own.all(|watcher| {
                !watcher.will_be_cancelled && watcher.synced && watcher.start <= now
            });
        if due {
            self.asked += 1;
            let asked = self.progress.entry(stream).or_default();
            *asked += 1;
            let asked = *asked;
            let progress = |response: &pb::WatchResponse| {
                response.watch_id == -1 && !response.created && !response.canceled
            };
            for side in [&mut self.ferrite, &mut self.etcd] {
                side.stream(stream)
                    .send(RequestUnion::ProgressRequest(pb::WatchProgressRequest {}));
            }
            self.wait(|side| side.streams[&stream].count(progress) >= asked)
                .await;
            return self.compare_watchers().await;
        }
        (Answer::Nothing, Answer::Nothing)
    }

    /// Causes a new event for every watcher, waits until it arrives, and compares the output of all watchers.
    async fn sync(&mut self) -> (Answer, Answer) {
        let keys: BTreeSet<bytes::Bytes> = self
            .watchers
            .iter()
            .filter(|watcher| watcher.wants.0 || watcher.wants.1)
            .map(|watcher| watcher.key.clone())
            .collect();
        let mut marks: BTreeMap<bytes::Bytes, (i64, i64)> = BTreeMap::new();
        for key in keys {
            let put = Call::Put(fixtures::put(key.clone(), "mark"));
            let delete = Call::DeleteRange(fixtures::delete(key.clone(), ""));
            let mut revisions = Vec::new();
            for call in [put, delete] {
                let answers = self.both(&Step { client: ROOT, call }).await;
                if answers.0 != answers.1 {
                    return answers;
                }
                revisions.extend(answers.1.revision());
            }
            if let [put, delete] = revisions[..] {
                self.bases.now = self.bases.now.max(delete);
                marks.insert(key, (put, delete));
            }
        }
        let mut due = Vec::new();
        for watcher in &mut self.watchers {
            let mark = match (watcher.wants, marks.get(&watcher.key)) {
                ((_, true), Some((_, delete))) => *delete,
                ((true, false), Some((put, _))) => *put,
                _ => continue,
            };
            if mark >= watcher.start || watcher.will_be_cancelled {
                due.push((watcher.stream, watcher.id, mark));
                watcher.synced = true;
            }
        }
        self.wait(|side| {
            due.iter()
                .all(|(stream, id, mark)| side.streams[stream].has_told(*id, *mark))
        })
        .await;
        self.compare_watchers().await
    }

    /// Compares the output of all streams. Waits until it is equal or the time limit is reached.
    async fn compare_watchers(&mut self) -> (Answer, Answer) {
        let since = Instant::now();
        loop {
            let (mut ferrite, mut etcd) = (Vec::new(), Vec::new());
            let mut excused = false;
            for stream in self.created.keys() {
                let steady = |watcher| self.steady.contains(&(*stream, watcher));
                let mut ferrite_response = self.ferrite.streams[stream].heard(steady);
                let mut etcd_response = self.etcd.streams[stream].heard(steady);
                if self.route == Route::Proxy {
                    proxy::level_output(&mut ferrite_response);
                    proxy::level_output(&mut etcd_response);
                }
                if let Some(fault) = self.fault {
                    fault.apply_heard(&mut ferrite_response);
                }
                if ferrite_response != etcd_response {
                    excused |= exceptions::settle_heard(
                        &self.compactions,
                        &mut ferrite_response,
                        &etcd_response,
                    );
                }
                if ferrite_response != etcd_response {
                    ferrite.extend(lines(*stream, &ferrite_response));
                    etcd.extend(lines(*stream, &etcd_response));
                }
            }
            if excused {
                *self.exceptions_used.entry("KV-27").or_default() += 1;
            }
            if ferrite == etcd || since.elapsed() > self.timeout {
                return (Answer::Heard(ferrite), Answer::Heard(etcd));
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Waits until the condition holds for both servers, or until the time limit. The next comparison then shows
    /// what is missing.
    async fn wait(&self, far: impl Fn(&Server) -> bool) {
        self.wait_each(&far, &far).await;
    }

    async fn wait_each(&self, ferrite: impl Fn(&Server) -> bool, etcd: impl Fn(&Server) -> bool) {
        let since = Instant::now();
        while !(ferrite(&self.ferrite) && etcd(&self.etcd)) && since.elapsed() < self.timeout {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
}
