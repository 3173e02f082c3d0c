//! The record of one gRPC call: who makes it, for which key, and where its time goes.
//!
//! The router begins it, the services fill it in, and the bodies count its bytes. The metrics, the log of slow requests, the
//! load summary and the audit log all take their times from it. Every request pays for this module:
//! `examples/load_cost.rs` measures it.

use std::cell::LazyCell;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use ferrite_metrics::Metrics;
use ferrite_metrics::grpc::{CallType, Method, code_name};
use ferrite_proto::ferritepb::{self, Client, Load, SlowRequest};
use http::HeaderValue;
use parking_lot::Mutex;
use tonic::{Code, Status};

use super::audit::{self, Entry, Origin};
use super::load::{ClientName, Rows, Subject, ThreadLoad, cut};
use super::slow_requests::{RequestStats, log_request_stats};

/// Where the records of calls end. Each serving thread of a member has its own, so that calls share no reference count.
pub struct Observers {
    /// Counts calls, messages and bytes.
    pub metrics: Arc<Metrics>,
    /// The thread's part of the load summary. The proxy has none.
    pub load: Option<Arc<ThreadLoad>>,
    /// Duration from which unary calls are logged as slow.
    pub warn_unary: Duration,
}

/// What a call does or waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// Receiving, decoding and checking the request.
    Receive,
    /// Checking the token and the permissions.
    Auth,
    /// Waiting for a rate of `--limits-file`.
    Limits,
    /// Waiting for the connection's turn to propose.
    Queue,
    /// Waiting until a quorum has the entry on disk.
    Commit,
    /// Waiting until this member has applied the entry.
    Apply,
    /// Waiting until the leader is confirmed, and its commit index is applied.
    Quorum,
    /// Reading the store.
    Read,
    /// The work of a call that has no stages of its own.
    Execute,
    /// Encoding and sending the response. The values of a large one are read meanwhile.
    Respond,
}

/// The names of the stages, in the order of their declaration.
const STAGES: [&str; Stage::Respond as usize + 1] = [
    "receive", "auth", "limits", "queue", "commit", "apply", "quorum", "read", "execute", "respond",
];

/// The sender of a call, as far as its connection and headers tell.
pub struct Sender {
    /// The client's address.
    pub address: Arc<str>,
    /// The header `user-agent`.
    pub user_agent: Option<HeaderValue>,
    /// The common name of its verified certificate.
    pub certificate: Option<Arc<str>>,
}

struct State {
    user: String,
    key: Bytes,
    range_end: Bytes,
    stage: Stage,
    entered: Instant,
    stage_nanos: [u64; STAGES.len()],
    /// What the summary has not counted yet.
    uncounted: Load,
    /// What the audit log has not written yet.
    entry: Option<Box<Entry>>,
}

impl State {
    fn enter(&mut self, stage: Stage, at: Instant) {
        let at = at.max(self.entered);
        self.stage_nanos[self.stage as usize] += (at - self.entered).as_nanos() as u64;
        (self.stage, self.entered) = (stage, at);
    }
}

struct Record {
    observers: Arc<Observers>,
    /// The index of the method in the metrics. A call of an unknown method has none, and is not counted.
    index: Option<usize>,
    method: &'static str,
    call_type: CallType,
    sender: Sender,
    started: Instant,
    deadline: Option<Instant>,
    state: Mutex<State>,
}

impl Record {
    fn client<'a>(&'a self, user: &'a str) -> ClientName<'a> {
        let user_agent = self.sender.user_agent.as_ref();
        ClientName {
            address: &self.sender.address,
            user,
            user_agent: user_agent.map_or(b"", HeaderValue::as_bytes),
        }
    }

    /// Without authentication, the summary names a client by its certificate.
    fn named_client<'a>(&'a self, state: &'a State) -> ClientName<'a> {
        match (&state.user[..], &self.sender.certificate) {
            ("", Some(certificate)) => self.client(certificate),
            (user, _) => self.client(user),
        }
    }

    fn subject<'a>(&'a self, state: &'a State) -> Subject<'a> {
        Subject {
            client: self.named_client(state),
            key: &state.key,
            rows: match state.range_end.is_empty() {
                true => Rows::All,
                false => Rows::Range,
            },
        }
    }

    /// Whether the duration of the call says how fast the member is. The others wait for as long as their clients want.
    fn is_timed(&self) -> bool {
        match self.call_type {
            CallType::Unary => !matches!(self.method, "Lock" | "Campaign"),
            _ => matches!(self.method, "RangeStream" | "Snapshot"),
        }
    }

    fn describe_slow(&self, state: &State, load: &Load, code: Code) -> SlowRequest {
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH);
        let started = since_epoch
            .unwrap_or_default()
            .saturating_sub(self.started.elapsed());
        let stages = STAGES.iter().zip(state.stage_nanos);
        let stage = |(name, nanos): (&&str, u64)| ferritepb::Stage {
            name: (*name).to_owned(),
            micros: nanos / 1000,
        };
        SlowRequest {
            start_unix_micros: micros(started).cast_signed(),
            micros: load.waited_micros,
            method: self.method.to_owned(),
            client: Some(self.named_client(state).to_proto()),
            key: Bytes::copy_from_slice(cut(&state.key)),
            range_end: Bytes::copy_from_slice(cut(&state.range_end)),
            error: match code {
                Code::Ok => String::new(),
                code => code_name(code as usize).to_owned(),
            },
            bytes_in: load.bytes_in,
            bytes_out: load.bytes_out,
            stages: stages.filter(|(_, nanos)| *nanos > 0).map(stage).collect(),
        }
    }

    fn write_entry(&self, state: &mut State, error: Option<&Status>) {
        if let (Some(entry), Some(log)) = (state.entry.take(), audit::log()) {
            let origin = Origin {
                client: self.client(&state.user),
                certificate: self.sender.certificate.as_deref(),
            };
            log.write(Some(origin), self.method, *entry, error);
        }
    }
}

impl Drop for Record {
    /// Logs a request whose client left before the result. It may still take effect.
    fn drop(&mut self) {
        if self.state.get_mut().entry.is_some() {
            let error = Status::cancelled("context canceled");
            self.write_entry(&mut self.state.lock(), Some(&error));
        }
    }
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

/// A handle of a call's record, passed as an extension of the request. The default one records nothing.
#[derive(Clone, Default)]
pub struct CallRecord(Option<Arc<Record>>);

impl std::fmt::Debug for CallRecord {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("CallRecord").finish_non_exhaustive()
    }
}

impl CallRecord {
    /// Begins the record of a call to this gRPC path, for which the client waits at most `timeout`.
    pub fn begin(
        observers: &Arc<Observers>,
        path: &str,
        timeout: Option<Duration>,
        sender: Sender,
    ) -> Self {
        let (started, calls) = (Instant::now(), &observers.metrics.calls);
        let index = calls.find(path);
        let known = index.and_then(|index| calls.get(index));
        if let Some(method) = known {
            method.started();
        }
        let (method, call_type) = known.map_or(("", CallType::Unary), |it| (it.name, it.call));
        let is_for_keys = matches!(
            method,
            "Range" | "Put" | "Txn" | "DeleteRange" | "RangeStream"
        );
        let state = State {
            user: String::new(),
            key: Bytes::new(),
            range_end: Bytes::new(),
            stage: if is_for_keys {
                Stage::Receive
            } else {
                Stage::Execute
            },
            entered: started,
            stage_nanos: [0; STAGES.len()],
            uncounted: Load {
                requests: u64::from(call_type != CallType::BidiStream),
                ..Load::default()
            },
            entry: known.and(audit::log()).map(|_| Box::default()),
        };
        CallRecord(Some(Arc::new(Record {
            observers: Arc::clone(observers),
            index,
            method,
            call_type,
            sender,
            started,
            // A timeout too large for `Instant` means none.
            deadline: timeout.and_then(|timeout| started.checked_add(timeout)),
            state: Mutex::new(state),
        })))
    }

    /// Returns the record of a request.
    pub fn of<T>(request: &tonic::Request<T>) -> Self {
        request.extensions().get().cloned().unwrap_or_default()
    }

    #[inline]
    fn with<T: Default>(&self, change: impl FnOnce(&Record, &mut State) -> T) -> T {
        let record = self.0.as_deref();
        record.map_or_else(T::default, |record| {
            change(record, &mut record.state.lock())
        })
    }

    /// Like `with`, if the call counts in a load summary.
    #[inline]
    fn with_summary(&self, count: impl FnOnce(&Record, &mut State, &ThreadLoad)) {
        if let Some(record) = self.0.as_deref()
            && let Some(summary) = &record.observers.load
        {
            count(record, &mut record.state.lock(), summary);
        }
    }

    /// Returns the metrics of all calls and of this call's method, if the server has that method.
    fn metrics(&self) -> Option<(&Metrics, &Method)> {
        let record = self.0.as_deref()?;
        let metrics = &*record.observers.metrics;
        Some((metrics, metrics.calls.get(record.index?)?))
    }

    /// Returns the method of the call, if the server has it.
    pub fn method(&self) -> Option<&Method> {
        self.metrics().map(|(_, method)| method)
    }

    /// Whether the response is a stream.
    pub fn is_streaming(&self) -> bool {
        self.method().is_some_and(|it| it.call != CallType::Unary)
    }

    /// Returns the time until which the client waits.
    pub fn deadline(&self) -> Option<Instant> {
        self.0.as_ref()?.deadline
    }

    /// Returns the client, as the load summary names it.
    pub fn client(&self) -> Client {
        self.with(|record, state| record.named_client(state).to_proto())
    }

    /// Sets the authenticated user.
    pub fn set_user(&self, user: &str) {
        self.with(|_, state| user.clone_into(&mut state.user));
    }

    /// Sets the key or range for which the call's load is counted.
    pub fn set_keys(&self, key: &Bytes, range_end: &Bytes) {
        self.with(|record, state| {
            (state.key, state.range_end) = match record.call_type {
                CallType::Unary => (key.clone(), range_end.clone()),
                // A stream must not keep the buffer of a request.
                _ => (cut(key).to_vec().into(), cut(range_end).to_vec().into()),
            };
        });
    }

    /// Ends the current stage, and begins another.
    pub fn enter(&self, stage: Stage) {
        self.enter_at(stage, Instant::now());
    }

    /// Like [`CallRecord::enter`], for a stage that has begun earlier.
    pub fn enter_at(&self, stage: Stage, at: Instant) {
        self.with(|_, state| state.enter(stage, at));
    }

    /// Returns the current stage.
    pub fn stage(&self) -> Option<Stage> {
        self.with(|_, state| Some(state.stage))
    }

    /// Counts a message from the client. In a stream of requests, each is one.
    pub fn received(&self, bytes: u64) {
        let Some((metrics, method)) = self.metrics() else {
            return;
        };
        metrics.received_bytes.add(bytes);
        method.received();
        self.with_summary(|_, state, _| {
            state.uncounted.bytes_in += bytes;
            state.uncounted.requests += u64::from(method.call == CallType::BidiStream);
        });
    }

    /// Counts the end of a stream of requests as a received message too.
    pub fn received_all(&self) {
        if let Some(method) = self.method().filter(|it| it.call == CallType::BidiStream) {
            method.received();
        }
    }

    /// Counts a message to the client in the metrics. That of a unary call is counted at the end, except for its bytes.
    pub fn sent(&self, bytes: u64) {
        if let Some((metrics, method)) = self.metrics() {
            metrics.sent_bytes.add(bytes);
            if method.call != CallType::Unary {
                method.sent();
            }
        }
    }

    /// Counts `load` and what was received so far, without waiting for the end of a stream.
    pub fn count(&self, load: Load) {
        self.with_summary(|record, state, summary| {
            let mut all = std::mem::take(&mut state.uncounted);
            all.add(&load);
            summary.count(Instant::now(), record.subject(state), &all);
        });
    }

    /// Counts bytes that a stream has sent.
    pub fn streamed(&self, bytes_out: u64) {
        let load = Load {
            bytes_out,
            ..Load::default()
        };
        match self.0.as_deref() {
            // A watch stream carries many prefixes, for which its service counts.
            Some(record) if record.method == "Watch" && record.observers.load.is_some() => {
                self.count_for(b"", Rows::All, &load, Instant::now())
            }
            _ => self.count(load),
        }
    }

    /// Counts a load for another key than that of the call.
    pub fn count_for(&self, key: &[u8], rows: Rows, load: &Load, now: Instant) {
        self.with_summary(|record, state, summary| {
            let client = record.named_client(state);
            summary.count(now, Subject { client, key, rows }, load);
        });
    }

    /// Logs a unary call whose service has answered, if it was slow. Its time includes every wait since its headers arrived.
    pub fn log_stats(&self, path: &str, stats: impl FnOnce() -> RequestStats) {
        if let Some(record) = &self.0 {
            let (took, limit) = (record.started.elapsed(), record.observers.warn_unary);
            log_request_stats(path, &record.sender.address, took, limit, stats);
        }
    }

    /// Counts the end of the call with its status code, and the bytes of a unary response.
    pub fn end(&self, code: Code, bytes_out: u64) {
        let (Some(record), Some((metrics, method))) = (&self.0, self.metrics()) else {
            return;
        };
        if method.call == CallType::Unary {
            // An error counts as a sent message.
            method.sent();
        }
        // Reading the clock costs more than all counting in the metrics.
        let now = LazyCell::new(Instant::now);
        let took = metrics.calls.timed().then(|| *now - record.started);
        method.handled(code as usize, took);
        self.with_summary(|record, state, summary| {
            let (now, is_timed) = (*now, record.is_timed());
            let mut load = std::mem::take(&mut state.uncounted);
            load.bytes_out += bytes_out;
            // Cancelling is how a client ends a watch.
            load.errors += u64::from(code != Code::Ok && (is_timed || code != Code::Cancelled));
            if is_timed {
                state.enter(Stage::Respond, now);
                load.waited_micros = micros(now - record.started);
                let describe = || record.describe_slow(state, &load, code);
                summary.count_timed(now, record.subject(state), &load, describe);
            } else if load != Load::default() {
                summary.count(now, record.subject(state), &load);
            }
        });
    }

    /// Describes the request for the audit log. `describe` is only called if there is one.
    pub fn audit(&self, describe: impl FnOnce(&mut Entry)) {
        if audit::log().is_some() {
            self.with(|_, state| describe(state.entry.get_or_insert_default()));
        }
    }

    /// Writes the described request to the audit log. A call may describe another one afterwards.
    pub fn audit_result(&self, error: Option<&Status>) {
        if audit::log().is_some() {
            self.with(|record, state| record.write_entry(state, error));
        }
    }
}
