//! Exports spans to the collector, on a separate thread.
//!
//! While the collector is unreachable or overloaded, spans wait in memory, up to
//! [`WAITING_BYTES_MAX`](super::queue::WAITING_BYTES_MAX), and are sent again. Spans that the collector refuses, and
//! spans beyond the memory limit, are dropped and counted. The count is logged at most once a minute. Requests are not
//! affected.

use std::sync::Arc;
use std::time::Duration;

use opentelemetry::KeyValue;
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::common::v1::InstrumentationScope;
use opentelemetry_proto::tonic::resource::v1::Resource;
use opentelemetry_proto::tonic::trace::v1::span::SpanKind;
use opentelemetry_proto::tonic::trace::v1::{ResourceSpans, ScopeSpans};
use opentelemetry_proto::transform::common::tonic::Attributes;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::collector::{CollectorClient, ExportError};
use super::queue::{SpanQueue, WAITING_BYTES_MAX};
use ferrite_settings::spans::Settings;

/// Time limit for the last exports when the process stops.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);
/// Minimum time between two log entries about the same problem.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// Waiting time after the first failed export. It doubles with each further one.
const RETRY_DELAY_MIN: Duration = Duration::from_secs(1);
/// Maximum waiting time between exports, also if the collector asks for more.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);

/// Instrumentation scope of the spans for calls, as in etcd.
const SCOPE_CALLS: &str =
    "go.opentelemetry.io/contrib/instrumentation/google.golang.org/grpc/otelgrpc";
/// Instrumentation scope of the spans for steps within calls.
const SCOPE_STEPS: &str = "go.etcd.io/etcd";

type Stop = std::sync::mpsc::Sender<()>;

/// The thread that exports spans.
pub struct ExportThread {
    stop: Mutex<Option<oneshot::Sender<Stop>>>,
}

impl ExportThread {
    /// Starts the thread, which sends the spans of `queue`.
    pub fn start(settings: &Settings, queue: Arc<SpanQueue>) -> std::io::Result<Self> {
        let (stop, stopped) = oneshot::channel();
        let resource = settings.resource.iter().cloned();
        let resource = resource.map(|(key, value)| KeyValue::new(key, value));
        let exporter = Exporter {
            queue,
            client: CollectorClient::new(settings.collector.clone()),
            resource: Resource {
                attributes: Attributes::from(resource).0,
                ..Resource::default()
            },
            unsent: None,
            failures: 0,
            retry_at: None,
            outage_logged: None,
            complaint: None,
            dropped_logged: None,
        };
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        std::thread::Builder::new()
            .name("spans".into())
            .spawn(move || runtime.block_on(exporter.run(stopped)))?;
        Ok(ExportThread {
            stop: Mutex::new(Some(stop)),
        })
    }

    /// Exports the remaining spans, within a time limit, and ends the thread.
    pub fn stop(&self) {
        let Some(stop) = self.stop.lock().take() else {
            return;
        };
        let (done, wait) = std::sync::mpsc::channel();
        if stop.send(done).is_ok() {
            // Spans that are not exported by then are lost without a log entry, because the process ends.
            let _late = wait.recv_timeout(STOP_TIMEOUT);
        }
    }
}

/// A batch in the form in which it is sent.
struct PreparedBatch {
    request: ExportTraceServiceRequest,
    spans: u64,
    /// Memory that the queue still counts for these spans, in bytes.
    bytes: usize,
}

struct Exporter {
    queue: Arc<SpanQueue>,
    client: CollectorClient,
    resource: Resource,
    /// The batch that the collector has not accepted yet.
    unsent: Option<PreparedBatch>,
    /// Number of exports that failed since the last successful one.
    failures: u32,
    retry_at: Option<Instant>,
    outage_logged: Option<Instant>,
    /// The collector's last message about spans that it did not accept, until the message is logged.
    complaint: Option<String>,
    dropped_logged: Option<Instant>,
}

impl Exporter {
    async fn run(mut self, mut stopped: oneshot::Receiver<Stop>) {
        loop {
            tokio::select! {
                () = self.ready() => {}
                done = &mut stopped => {
                    // This loop needs no time limit, because `stop` only waits for `STOP_TIMEOUT`.
                    while self.send().await {}
                    if let Ok(done) = done {
                        let _gone = done.send(());
                    }
                    return;
                }
            }
            self.send().await;
        }
    }

    /// Waits until there are spans to send or, after a failed export, until the time of the next attempt.
    async fn ready(&self) {
        match self.retry_at {
            Some(at) => tokio::time::sleep_until(at).await,
            None => self.queue.gathered().await,
        }
    }

    /// Sends a batch. Returns `false` if there is none, or if it must be sent again later.
    async fn send(&mut self) -> bool {
        let Some(batch) = self.unsent.take().or_else(|| self.next_batch()) else {
            return false;
        };
        let outcome = self.client.export(&batch.request).await;
        let (rejected, complaint) = match outcome {
            Ok(partial) => (
                u64::try_from(partial.rejected_spans).unwrap_or(0),
                partial.error_message,
            ),
            Err(ExportError::Refused(reason)) => (batch.spans, reason),
            Err(ExportError::Unavailable {
                reason,
                retry_after,
            }) => {
                self.unsent = Some(batch);
                self.note_outage(&reason, retry_after);
                self.log_dropped();
                return false;
            }
        };
        self.queue.release(batch.bytes);
        self.queue.add_dropped(rejected);
        if rejected > 0 || !complaint.is_empty() {
            self.complaint = Some(complaint);
        }
        self.note_success();
        self.log_dropped();
        true
    }

    fn next_batch(&self) -> Option<PreparedBatch> {
        let batch = self.queue.take()?;
        let spans = batch.spans.len() as u64;
        let (calls, steps): (Vec<_>, Vec<_>) = batch
            .spans
            .into_iter()
            .partition(|span| span.kind() == SpanKind::Server);
        let scope_spans = [(SCOPE_CALLS, calls), (SCOPE_STEPS, steps)]
            .into_iter()
            .filter(|(_, spans)| !spans.is_empty())
            .map(|(name, spans)| ScopeSpans {
                scope: Some(InstrumentationScope {
                    name: name.to_owned(),
                    ..InstrumentationScope::default()
                }),
                spans,
                ..ScopeSpans::default()
            })
            .collect();
        let request = ExportTraceServiceRequest {
            resource_spans: vec![ResourceSpans {
                resource: Some(self.resource.clone()),
                scope_spans,
                ..ResourceSpans::default()
            }],
        };
        Some(PreparedBatch {
            request,
            spans,
            bytes: batch.bytes,
        })
    }

    fn note_success(&mut self) {
        (self.failures, self.retry_at) = (0, None);
        if self.outage_logged.take().is_some() {
            tracing::info!(
                address = self.client.address(),
                "spans are sent to the collector again"
            );
        }
    }

    fn note_outage(&mut self, error: &str, retry_after: Option<Duration>) {
        let delay = RETRY_DELAY_MIN.saturating_mul(1 << self.failures.min(5));
        self.failures = self.failures.saturating_add(1);
        let delay = retry_after.unwrap_or(delay).min(RETRY_DELAY_MAX);
        self.retry_at = Some(Instant::now() + delay);
        if is_due(self.outage_logged) {
            self.outage_logged = Some(Instant::now());
            tracing::warn!(
                address = self.client.address(),
                error,
                "spans wait, because they cannot be sent to the collector"
            );
        }
    }

    /// Logs the number of dropped spans, or a warning of the collector, if there is any.
    fn log_dropped(&mut self) {
        if !is_due(self.dropped_logged) {
            return;
        }
        let (spans, complaint) = (self.queue.take_dropped(), self.complaint.take());
        let error = match complaint {
            None if spans == 0 => return,
            None => format!("more than {} MiB wait", WAITING_BYTES_MAX >> 20),
            Some(complaint) => format!("the collector rejected them: {complaint}"),
        };
        self.dropped_logged = Some(Instant::now());
        tracing::warn!(
            address = self.client.address(),
            spans,
            error,
            "spans were dropped: they cannot be sent to the collector"
        );
    }
}

fn is_due(logged: Option<Instant>) -> bool {
    logged.is_none_or(|logged| logged.elapsed() >= LOG_INTERVAL)
}
