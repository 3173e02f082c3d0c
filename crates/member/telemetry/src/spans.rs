//! Distributed tracing: decides which requests are traced, and creates their spans.
//!
//! OpenTelemetry's SDK reads `traceparent`, samples and records. If tracing is disabled or a request is not sampled, there is no
//! span. A span enters the `queue` when it is dropped, and `export` sends it. Nothing here waits for the collector.

mod collector;
mod export;
mod queue;

use std::cell::RefCell;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::future::Either;
use http::{HeaderMap, HeaderName};
use opentelemetry::propagation::{Extractor, TextMapPropagator};
use opentelemetry::trace::{
    Span as _, SpanBuilder, SpanKind, Status, TraceContextExt, TracerProvider,
};
use opentelemetry::{Context, KeyValue};
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::trace::{self as sdk, Sampler, SdkTracer, SdkTracerProvider};

use export::ExportThread;
use ferrite_settings::spans::{CallAttributes, PER_MILLION, Settings};
use queue::{Enqueue, SpanQueue};

/// Maximum length of `traceparent` and `tracestate` in bytes; a longer one is ignored. Every span has a copy of the state.
const HEADER_BYTES_MAX: usize = 512;
/// The length of a valid `traceparent`. The SDK would fill up shorter IDs with zeros.
const TRACEPARENT_BYTES_MIN: usize = 55;
/// Maximum number of key bytes in an attribute. Spans wait in a queue, and a key can be larger than a megabyte.
const KEY_BYTES_MAX: usize = 4_096;
/// Name of a span that is not exported.
const DISCARDED: &str = "";

/// Whether any tracer was started. Checked first, so that events cost nothing without tracing.
static ENABLED: AtomicBool = AtomicBool::new(false);

tokio::task_local! {
    static CURRENT: RefCell<Span>;
}

/// Decides which requests are traced, and exports their spans.
pub struct Tracer {
    sdk: SdkTracer,
    exporter: ExportThread,
    call_attributes: CallAttributes,
    /// Whether requests without a parent can be sampled.
    samples_roots: bool,
}

/// Identifies a span within its trace.
#[derive(Clone)]
pub struct SpanContext {
    tracer: Arc<Tracer>,
    context: Context,
}

/// An open span, which ends when it is dropped.
pub struct Span {
    tracer: Arc<Tracer>,
    /// Boxed, because every call has space for a span, and few calls have one.
    sdk: Box<sdk::Span>,
}

/// The headers of a request, as the SDK reads them.
struct Headers<'a>(&'a HeaderMap);

impl Extractor for Headers<'_> {
    fn get(&self, key: &str) -> Option<&str> {
        let value = self.0.get(key)?.to_str().ok();
        let is_short = |value: &str| key == "traceparent" && value.len() < TRACEPARENT_BYTES_MIN;
        value.filter(|value| value.len() <= HEADER_BYTES_MAX && !is_short(value))
    }

    fn keys(&self) -> Vec<&str> {
        self.0.keys().map(HeaderName::as_str).collect()
    }
}

impl Tracer {
    /// Starts the export thread.
    ///
    /// # Errors
    /// Fails if the thread cannot be created.
    pub fn start(settings: &Settings) -> std::io::Result<Arc<Self>> {
        ENABLED.store(true, Ordering::Relaxed);
        let queue = Arc::new(SpanQueue::default());
        let rate = f64::from(settings.rate_per_million) / PER_MILLION as f64;
        let roots = Sampler::TraceIdRatioBased(rate);
        let provider = SdkTracerProvider::builder()
            .with_sampler(Sampler::ParentBased(Box::new(roots)))
            .with_span_processor(Enqueue(Arc::clone(&queue)))
            .build();
        Ok(Arc::new(Tracer {
            // The exporter sets the resource and the instrumentation scopes.
            sdk: provider.tracer("etcd"),
            exporter: ExportThread::start(settings, queue)?,
            call_attributes: settings.call_attributes,
            samples_roots: settings.rate_per_million > 0,
        }))
    }

    /// Starts the span of a request with these headers, if it is sampled.
    pub fn start_request(self: &Arc<Self>, headers: &HeaderMap, path: &str) -> Option<Span> {
        if !self.samples_roots && !headers.contains_key("traceparent") {
            return None;
        }
        let parent = TraceContextPropagator::new().extract(&Headers(headers));
        // Only a sampled request pays for its name and attributes.
        let builder = SpanBuilder::from_name(DISCARDED).with_kind(SpanKind::Server);
        let mut span = builder.start_with_context(&self.sdk, &parent);
        if !span.is_recording() {
            return None;
        }
        let name = path.strip_prefix('/').unwrap_or(path);
        span.update_name(name.to_owned());
        span.set_attributes(call_attributes(self.call_attributes, name));
        Some(Span {
            tracer: Arc::clone(self),
            sdk: Box::new(span),
        })
    }

    /// Exports the remaining spans, within a time limit, and stops the export thread.
    pub fn stop(&self) {
        self.exporter.stop();
    }
}

impl SpanContext {
    /// Starts a span for a step within this one.
    pub fn child(&self, name: &'static str, attributes: Vec<KeyValue>) -> Span {
        let builder = SpanBuilder::from_name(name).with_attributes(attributes);
        Span {
            tracer: Arc::clone(&self.tracer),
            sdk: Box::new(builder.start_with_context(&self.tracer.sdk, &self.context)),
        }
    }
}

impl Span {
    /// Returns the context for child spans.
    pub fn context(&self) -> SpanContext {
        SpanContext {
            tracer: Arc::clone(&self.tracer),
            context: Context::new().with_remote_span_context(self.sdk.span_context().clone()),
        }
    }

    /// Records an error as an event.
    pub fn record_error(&mut self, message: &str) {
        let attributes = vec![text("exception.message", message)];
        self.sdk.add_event("exception", attributes);
    }

    /// Records the gRPC status code of the call.
    pub(super) fn status(&mut self, code: i64, message: &str) {
        let span = &mut self.sdk;
        if self.tracer.call_attributes != CallAttributes::Current {
            span.set_attribute(number("rpc.grpc.status_code", code));
        }
        let name = status_name(code);
        span.set_attribute(text("rpc.response.status_code", name));
        // Codes that mean a server error, as in etcd's instrumentation.
        if matches!(code, 2 | 4 | 12 | 13 | 14 | 15) {
            span.set_attribute(text("error.type", name));
            span.set_status(Status::error(message.to_owned()));
        }
    }

    /// Drops the span without exporting it.
    pub fn discard(mut self) {
        self.sdk.update_name(DISCARDED);
    }
}

/// Starts a span for a step of a call, if the call is traced.
#[inline]
pub fn child_of<T>(
    request: &tonic::Request<T>,
    name: &'static str,
    attributes: impl FnOnce(&T) -> Vec<KeyValue>,
) -> Option<Span> {
    if !ENABLED.load(Ordering::Relaxed) {
        return None;
    }
    let parent = request.extensions().get::<SpanContext>()?;
    Some(parent.child(name, attributes(request.get_ref())))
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

/// Records an event in the current span, if there is one.
pub fn event(name: &'static str) {
    if !ENABLED.load(Ordering::Relaxed) {
        return;
    }
    // This fails if the request is not traced.
    let _untraced = CURRENT.try_with(|span| span.borrow_mut().sdk.add_event(name, Vec::new()));
}

/// Returns the attributes of a call that are known at its start. `name` is `service/method`.
fn call_attributes(names: CallAttributes, name: &str) -> Vec<KeyValue> {
    let mut attributes = Vec::with_capacity(7);
    if names != CallAttributes::Current {
        attributes.push(text("rpc.system", "grpc"));
        if let Some((service, method)) = name.rsplit_once('/') {
            attributes.push(text("rpc.service", service));
            // The current attribute of this name contains the service as well.
            if names == CallAttributes::Old {
                attributes.push(text("rpc.method", method));
            }
        }
    }
    attributes.push(text("rpc.system.name", "grpc"));
    if names != CallAttributes::Old {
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

/// Creates a text attribute.
pub fn text(key: &'static str, value: &str) -> KeyValue {
    KeyValue::new(key, value.to_owned())
}

/// Creates an attribute from a key. Replaces invalid UTF-8 and truncates long keys.
pub fn bytes(key: &'static str, value: &[u8]) -> KeyValue {
    let value = value.get(..KEY_BYTES_MAX).unwrap_or(value);
    text(key, &String::from_utf8_lossy(value))
}

/// Creates an integer attribute.
pub fn number(key: &'static str, value: i64) -> KeyValue {
    KeyValue::new(key, value)
}

/// Creates an attribute from a length.
pub fn length(key: &'static str, value: usize) -> KeyValue {
    number(key, i64::try_from(value).unwrap_or(i64::MAX))
}

/// Creates a boolean attribute.
pub fn flag(key: &'static str, value: bool) -> KeyValue {
    KeyValue::new(key, value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_tracestate_is_ignored() {
        let state = |members: usize| {
            let parent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
            let member = |n| format!("v{n}={}", "x".repeat(200));
            let state: Vec<String> = (0..members).map(member).collect();
            let mut headers = HeaderMap::new();
            headers.insert("traceparent", parent.parse().expect("text"));
            headers.insert("tracestate", state.join(",").parse().expect("text"));
            let parent = TraceContextPropagator::new().extract(&Headers(&headers));
            let parent = parent.span().span_context().clone();
            (parent.is_sampled(), parent.trace_state().header().len())
        };
        assert_eq!([state(2), state(3)], [(true, 407), (true, 0)]);
    }

    #[test]
    fn a_traceparent_with_short_ids_is_ignored() {
        let mut headers = HeaderMap::new();
        headers.insert("traceparent", "00-8-b-1".parse().expect("text"));
        let parent = TraceContextPropagator::new().extract(&Headers(&headers));
        assert!(!parent.span().span_context().is_valid());
    }

    #[test]
    fn span_attributes_follow_the_selected_naming_convention() {
        let keys = |names| -> Vec<(String, String)> {
            let attributes = call_attributes(names, "etcdserverpb.KV/Put").into_iter();
            attributes
                .map(|attribute| (attribute.key.to_string(), attribute.value.to_string()))
                .collect()
        };
        let owned = |pairs: &[(&str, &str)]| -> Vec<(String, String)> {
            let pairs = pairs.iter();
            pairs
                .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
                .collect()
        };
        let old = [("rpc.system", "grpc"), ("rpc.service", "etcdserverpb.KV")];
        let current = [
            ("rpc.system.name", "grpc"),
            ("rpc.method", "etcdserverpb.KV/Put"),
        ];
        assert_eq!(
            keys(CallAttributes::Old),
            owned(&[old[0], old[1], ("rpc.method", "Put"), current[0]])
        );
        assert_eq!(
            keys(CallAttributes::Both),
            owned(&[old[0], old[1], current[0], current[1]])
        );
        assert_eq!(keys(CallAttributes::Current), owned(&current));
        assert_eq!(
            (status_name(14), status_name(99)),
            ("UNAVAILABLE", "UNKNOWN")
        );
    }
}
