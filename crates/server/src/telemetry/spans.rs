//! Distributed tracing: decides which requests are traced, and creates their spans.
//!
//! If tracing is disabled or a request is not sampled, there is no span and nothing is allocated. A span is passed to
//! the exporter (`export`) when it is dropped. Nothing here waits for the collector.

mod collector;
mod export;
mod queue;

use std::cell::RefCell;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use ferrite_proto::opentelemetry_proto_collector_trace_v1 as otlp;
use futures_util::future::Either;
use http::HeaderMap;
use otlp::any_value::Value;

use crate::config::spans::{CallAttributes, Settings};
use export::ExportThread;

/// Span kind of a request that this server received.
const KIND_SERVER: i32 = 2;
/// Span kind of a step within a request.
const KIND_INTERNAL: i32 = 1;
/// Maximum length of `tracestate` in bytes; a longer one is ignored.
const STATE_BYTES_MAX: usize = 512;
/// Maximum number of key bytes in an attribute. Spans wait in a queue, and a key can be larger than a megabyte.
const KEY_BYTES_MAX: usize = 4_096;
/// The "sampled" flag of `traceparent`.
const SAMPLED: u32 = 1;
/// OTLP span flag: it is known whether the parent span is remote.
const PARENT_KNOWN: u32 = 0x100;
/// OTLP span flag: the parent span is remote.
const PARENT_REMOTE: u32 = 0x200;

/// Whether any tracer was started. Checked first, so that events cost nothing without tracing.
static ENABLED: AtomicBool = AtomicBool::new(false);

tokio::task_local! {
    static CURRENT: RefCell<Span>;
}

/// Decides which requests are traced, and exports their spans.
pub struct Tracer {
    exporter: ExportThread,
    call_attributes: CallAttributes,
    /// Requests without a parent are sampled if 63 bits of their trace ID, read as a number, are below this bound.
    trace_id_bound: u64,
}

/// Identifies a span within its trace.
#[derive(Clone)]
pub struct SpanContext {
    tracer: Arc<Tracer>,
    trace: [u8; 16],
    span: [u8; 8],
    state: Arc<str>,
}

/// An open span, which ends when it is dropped.
pub struct Span {
    context: SpanContext,
    /// `None` after the span was discarded.
    data: Option<otlp::Span>,
}

/// The caller's span, from the `traceparent` header.
struct Parent {
    trace: [u8; 16],
    span: [u8; 8],
    sampled: bool,
}

impl Tracer {
    /// Starts the export thread.
    ///
    /// # Errors
    /// Fails if the thread cannot be created.
    pub fn start(settings: &Settings) -> std::io::Result<Arc<Self>> {
        ENABLED.store(true, Ordering::Relaxed);
        Ok(Arc::new(Tracer {
            exporter: ExportThread::start(settings)?,
            call_attributes: settings.call_attributes,
            trace_id_bound: bound(settings.rate_per_million),
        }))
    }

    /// Starts the span of a request with these headers, if it is sampled.
    pub fn start_request(self: &Arc<Self>, headers: &HeaderMap, path: &str) -> Option<Span> {
        let parent = headers
            .get("traceparent")
            .and_then(|value| parse_parent(value.as_bytes()));
        let trace = match &parent {
            Some(parent) if !parent.sampled => return None,
            Some(parent) => parent.trace,
            None if self.trace_id_bound == 0 => return None,
            None => {
                let trace: [u8; 16] = random()?;
                let [.., a, b, c, d, e, f, g, h] = trace;
                if u64::from_be_bytes([a, b, c, d, e, f, g, h]) >> 1 >= self.trace_id_bound {
                    return None;
                }
                trace
            }
        };
        let state = headers
            .get("tracestate")
            .filter(|_| parent.is_some())
            .and_then(|value| value.to_str().ok())
            .filter(|state| state.len() <= STATE_BYTES_MAX)
            .unwrap_or_default();
        let context = SpanContext {
            tracer: Arc::clone(self),
            trace,
            span: random()?,
            state: Arc::from(state),
        };
        let remote = if parent.is_some() { PARENT_REMOTE } else { 0 };
        let name = path.strip_prefix('/').unwrap_or(path);
        let attributes = call_attributes(self.call_attributes, name);
        let above = parent.map(|parent| parent.span);
        Some(context.begin(name, KIND_SERVER, above, remote, attributes))
    }

    /// Exports the remaining spans, within a time limit, and stops the export thread.
    pub fn stop(&self) {
        self.exporter.stop();
    }
}

impl SpanContext {
    fn begin(
        &self,
        name: &str,
        kind: i32,
        parent: Option<[u8; 8]>,
        remote: u32,
        attributes: Vec<otlp::KeyValue>,
    ) -> Span {
        Span {
            context: self.clone(),
            data: Some(otlp::Span {
                trace_id: self.trace.to_vec().into(),
                span_id: self.span.to_vec().into(),
                trace_state: self.state.to_string(),
                parent_span_id: parent.map(|span| span.to_vec()).unwrap_or_default().into(),
                name: name.to_owned(),
                kind,
                start_time_unix_nano: now(),
                end_time_unix_nano: 0,
                attributes,
                events: Vec::new(),
                status: None,
                flags: SAMPLED | PARENT_KNOWN | remote,
            }),
        }
    }

    /// Starts a span for a step within this one. `None` if the system returns no random bytes.
    pub fn child(&self, name: &str, attributes: Vec<otlp::KeyValue>) -> Option<Span> {
        let context = SpanContext {
            span: random()?,
            ..self.clone()
        };
        Some(context.begin(name, KIND_INTERNAL, Some(self.span), 0, attributes))
    }
}

impl Span {
    /// Returns the context for child spans.
    pub fn context(&self) -> SpanContext {
        self.context.clone()
    }

    fn event(&mut self, name: &str, attributes: Vec<otlp::KeyValue>) {
        if let Some(data) = &mut self.data {
            data.events.push(otlp::span::Event {
                time_unix_nano: now(),
                name: name.to_owned(),
                attributes,
            });
        }
    }

    /// Records an error as an event.
    pub fn record_error(&mut self, message: &str) {
        self.event("exception", vec![text("exception.message", message)]);
    }

    /// Records the gRPC status code of the call.
    pub(super) fn status(&mut self, code: i64, message: &str) {
        let Some(data) = &mut self.data else { return };
        if self.context.tracer.call_attributes != CallAttributes::Current {
            data.attributes.push(number("rpc.grpc.status_code", code));
        }
        let name = status_name(code);
        data.attributes.push(text("rpc.response.status_code", name));
        // Codes that mean a server error, as in etcd's instrumentation.
        if matches!(code, 2 | 4 | 12 | 13 | 14 | 15) {
            data.attributes.push(text("error.type", name));
            data.status = Some(otlp::Status {
                code: 2,
                message: message.to_owned(),
            });
        }
    }

    /// Drops the span without exporting it.
    pub fn discard(mut self) {
        self.data = None;
    }
}

/// Starts a span for a step of a call, if the call is traced.
#[inline]
pub fn child_of<T>(
    request: &tonic::Request<T>,
    name: &str,
    attributes: impl FnOnce(&T) -> Vec<otlp::KeyValue>,
) -> Option<Span> {
    if !ENABLED.load(Ordering::Relaxed) {
        return None;
    }
    let parent = request.extensions().get::<SpanContext>()?;
    parent.child(name, attributes(request.get_ref()))
}

/// Runs a call in its span, if it has one. The span ends with the call, and records its [`event`]s and its error.
///
/// The caller pins the call and the span is boxed, so that the future of an untraced call is neither copied nor larger.
pub fn within<T, F>(span: Option<Span>, call: Pin<&mut F>) -> impl Future<Output = F::Output>
where
    F: Future<Output = Result<T, tonic::Status>>,
{
    let Some(span) = span else {
        return Either::Left(call);
    };
    Either::Right(Box::pin(CURRENT.scope(RefCell::new(span), async {
        call.await.inspect_err(|status| {
            CURRENT.with(|span| span.borrow_mut().record_error(status.message()));
        })
    })))
}

impl Drop for Span {
    fn drop(&mut self) {
        if let Some(mut data) = self.data.take() {
            data.end_time_unix_nano = now();
            self.context.tracer.exporter.push(data);
        }
    }
}

/// Records an event in the current span, if there is one.
pub fn event(name: &str) {
    if !ENABLED.load(Ordering::Relaxed) {
        return;
    }
    // This fails if the request is not traced.
    let _untraced = CURRENT.try_with(|span| span.borrow_mut().event(name, Vec::new()));
}

/// Returns the attributes of a call that are known at its start. `name` is `service/method`.
fn call_attributes(names: CallAttributes, name: &str) -> Vec<otlp::KeyValue> {
    let mut attributes = Vec::with_capacity(7);
    if names != CallAttributes::Current {
        attributes.push(text("rpc.system", "grpc"));
        if let Some((service, method)) = name.rsplit_once('/') {
            attributes.push(text("rpc.service", service));
            // OpenTelemetry's attribute of this name contains the service as well.
            if names == CallAttributes::Etcd {
                attributes.push(text("rpc.method", method));
            }
        }
    }
    attributes.push(text("rpc.system.name", "grpc"));
    if names != CallAttributes::Etcd {
        attributes.push(text("rpc.method", name));
    }
    attributes
}

/// Returns the name of a gRPC status code.
fn status_name(code: i64) -> &'static str {
    const NAMES: [&str; 17] = [
        "OK",
        "CANCELLED",
        "UNKNOWN",
        "INVALID_ARGUMENT",
        "DEADLINE_EXCEEDED",
        "NOT_FOUND",
        "ALREADY_EXISTS",
        "PERMISSION_DENIED",
        "RESOURCE_EXHAUSTED",
        "FAILED_PRECONDITION",
        "ABORTED",
        "OUT_OF_RANGE",
        "UNIMPLEMENTED",
        "INTERNAL",
        "UNAVAILABLE",
        "DATA_LOSS",
        "UNAUTHENTICATED",
    ];
    let known = usize::try_from(code).ok().and_then(|code| NAMES.get(code));
    known.unwrap_or(&"UNKNOWN")
}

fn bound(rate_per_million: u32) -> u64 {
    let most = 1_u128 << 63;
    let share = most * u128::from(rate_per_million) / 1_000_000;
    u64::try_from(share).unwrap_or(u64::MAX)
}

fn now() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    u64::try_from(since.unwrap_or_default().as_nanos()).unwrap_or(u64::MAX)
}

fn random<const N: usize>() -> Option<[u8; N]> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).ok()?;
    Some(bytes)
}

fn hex<const N: usize>(digits: &[u8]) -> Option<[u8; N]> {
    let digit = |byte: u8| match byte {
        b'0'..=b'9' => Some(byte - b'0'),
        b'a'..=b'f' => Some(byte - b'a' + 10),
        _ => None,
    };
    let mut bytes = [0; N];
    if digits.len() != 2 * N {
        return None;
    }
    for (byte, pair) in bytes.iter_mut().zip(digits.chunks(2)) {
        let [high, low] = pair else { return None };
        *byte = digit(*high)? << 4 | digit(*low)?;
    }
    Some(bytes)
}

/// Parses `00-<32 digits>-<16 digits>-<2 digits>`. Later versions may append more fields.
fn parse_parent(value: &[u8]) -> Option<Parent> {
    let mut parts = value.splitn(5, |byte| *byte == b'-');
    let version: [u8; 1] = hex(parts.next()?)?;
    let trace = hex(parts.next()?)?;
    let span = hex(parts.next()?)?;
    let flags: [u8; 1] = hex(parts.next()?)?;
    let more = parts.next().is_some();
    if version == [0xff] || (version == [0] && more) || trace == [0; 16] || span == [0; 8] {
        return None;
    }
    Some(Parent {
        trace,
        span,
        sampled: flags[0] & 1 == 1,
    })
}

fn attribute(key: &str, value: Value) -> otlp::KeyValue {
    otlp::KeyValue {
        key: key.to_owned(),
        value: Some(otlp::AnyValue { value: Some(value) }),
    }
}

/// Creates a text attribute.
pub fn text(key: &str, value: &str) -> otlp::KeyValue {
    attribute(key, Value::StringValue(value.to_owned()))
}

/// Creates an attribute from a key. Replaces invalid UTF-8 and truncates long keys.
pub fn bytes(key: &str, value: &[u8]) -> otlp::KeyValue {
    let value = value.get(..KEY_BYTES_MAX).unwrap_or(value);
    text(key, &String::from_utf8_lossy(value))
}

/// Creates an integer attribute.
pub fn number(key: &str, value: i64) -> otlp::KeyValue {
    attribute(key, Value::IntValue(value))
}

/// Creates an attribute from a length.
pub fn length(key: &str, value: usize) -> otlp::KeyValue {
    number(key, i64::try_from(value).unwrap_or(i64::MAX))
}

/// Creates a boolean attribute.
pub fn flag(key: &str, value: bool) -> otlp::KeyValue {
    attribute(key, Value::BoolValue(value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_valid_traceparent_is_accepted() {
        let good = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
        let parent = parse_parent(good.as_bytes()).expect("good");
        assert!(parent.sampled);
        assert_eq!(parent.trace[..2], [0x0a, 0xf7]);
        assert_eq!(parent.span[7], 0x31);
        let later = format!("01{}-more", &good[2..]);
        assert!(parse_parent(later.as_bytes()).is_some());
        let unsampled = good.replace("-01", "-00");
        assert!(!parse_parent(unsampled.as_bytes()).expect("good").sampled);
        for bad in [
            String::new(),
            "00".into(),
            format!("ff{}", &good[2..]),
            format!("{good}-more"),
            good.to_uppercase(),
            good.replace("0af7651916cd43dd8448eb211c80319c", &"0".repeat(32)),
            good.replace("b7ad6b7169203331", &"0".repeat(16)),
            good.replace("b7ad6b7169203331", "b7ad"),
        ] {
            assert!(parse_parent(bad.as_bytes()).is_none(), "{bad}");
        }
    }

    #[test]
    fn span_attributes_follow_the_selected_naming_convention() {
        let keys = |names| -> Vec<(String, String)> {
            let attributes = call_attributes(names, "etcdserverpb.KV/Put").into_iter();
            attributes
                .map(
                    |attribute| match attribute.value.and_then(|value| value.value) {
                        Some(Value::StringValue(value)) => (attribute.key, value),
                        other => panic!("{other:?}"),
                    },
                )
                .collect()
        };
        let owned = |pairs: &[(&str, &str)]| -> Vec<(String, String)> {
            let pairs = pairs.iter();
            pairs
                .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
                .collect()
        };
        let etcd = [("rpc.system", "grpc"), ("rpc.service", "etcdserverpb.KV")];
        let current = [
            ("rpc.system.name", "grpc"),
            ("rpc.method", "etcdserverpb.KV/Put"),
        ];
        assert_eq!(
            keys(CallAttributes::Etcd),
            owned(&[etcd[0], etcd[1], ("rpc.method", "Put"), current[0]])
        );
        assert_eq!(
            keys(CallAttributes::Both),
            owned(&[etcd[0], etcd[1], current[0], current[1]])
        );
        assert_eq!(keys(CallAttributes::Current), owned(&current));
        assert_eq!(
            (status_name(14), status_name(99)),
            ("UNAVAILABLE", "UNKNOWN")
        );
    }

    #[test]
    fn the_sampling_rate_is_a_fraction_of_all_traces() {
        assert_eq!(bound(0), 0);
        assert_eq!(bound(500_000), 1 << 62);
        assert_eq!(bound(1_000_000), 1 << 63);
    }
}
