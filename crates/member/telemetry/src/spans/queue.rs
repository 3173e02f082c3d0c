//! The queue of finished spans that wait for the collector. Its memory is limited.
//!
//! The SDK's own queue limits only the number of spans, although clients choose their size.

use std::collections::VecDeque;
use std::mem::size_of;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use opentelemetry::Context;
use opentelemetry_proto::tonic::common::v1::KeyValue;
use opentelemetry_proto::tonic::trace::v1 as otlp;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{self as sdk, SpanData, SpanProcessor};
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::DISCARDED;

/// Maximum memory for spans that wait, in bytes. A member that serves 1,000 traced requests per second fills it in
/// about ten seconds.
pub const WAITING_BYTES_MAX: usize = 16 << 20;
/// Maximum number of spans in one export; the same as in etcd.
pub const BATCH_MAX: usize = 512;
/// Time to wait for more spans before an export.
const BATCH_DELAY: Duration = Duration::from_secs(1);

/// The queue of finished spans.
#[derive(Debug, Default)]
pub struct SpanQueue {
    waiting: Mutex<Waiting>,
    dropped: AtomicU64,
    changed: Notify,
}

#[derive(Debug, Default)]
struct Waiting {
    spans: VecDeque<otlp::Span>,
    /// Memory of the queued spans and of spans that were taken but not released, in bytes.
    bytes: usize,
}

/// Spans that were taken from the queue. Their memory counts towards the limit until it is released.
pub struct Batch {
    /// The spans.
    pub spans: Vec<otlp::Span>,
    /// Their memory in bytes.
    pub bytes: usize,
}

impl SpanQueue {
    /// Adds a finished span, or drops and counts it if there is no memory for it.
    fn push(&self, span: otlp::Span) {
        let bytes = memory_bytes(&span);
        let mut waiting = self.waiting.lock();
        if waiting.bytes + bytes > WAITING_BYTES_MAX {
            drop(waiting);
            self.add_dropped(1);
            return;
        }
        waiting.bytes += bytes;
        waiting.spans.push_back(span);
        let wake = waiting.spans.len() == 1 || waiting.spans.len() == BATCH_MAX;
        drop(waiting);
        if wake {
            self.changed.notify_one();
        }
    }

    /// Takes the oldest spans. `None` if there are none.
    pub fn take(&self) -> Option<Batch> {
        let mut waiting = self.waiting.lock();
        let count = waiting.spans.len().min(BATCH_MAX);
        let spans: Vec<otlp::Span> = waiting.spans.drain(..count).collect();
        let bytes = spans.iter().map(memory_bytes).sum();
        (!spans.is_empty()).then_some(Batch { spans, bytes })
    }

    /// Stops counting the memory of spans that were taken.
    pub fn release(&self, bytes: usize) {
        let mut waiting = self.waiting.lock();
        waiting.bytes = waiting.bytes.saturating_sub(bytes);
    }

    /// Counts spans that will not be sent.
    pub fn add_dropped(&self, spans: u64) {
        self.dropped.fetch_add(spans, Ordering::Relaxed);
    }

    /// Returns the number of dropped spans since the last call.
    pub fn take_dropped(&self) -> u64 {
        self.dropped.swap(0, Ordering::Relaxed)
    }

    /// Waits for a span, and then up to one second for a full batch.
    pub async fn gathered(&self) {
        while self.len() == 0 {
            self.changed.notified().await;
        }
        let deadline = Instant::now() + BATCH_DELAY;
        while self.len() < BATCH_MAX {
            let more = tokio::time::timeout_at(deadline, self.changed.notified());
            if more.await.is_err() {
                return;
            }
        }
    }

    /// Returns the number of spans that wait.
    pub fn len(&self) -> usize {
        self.waiting.lock().spans.len()
    }
}

/// Passes finished spans from the SDK to the queue. The export thread, not the SDK, empties the queue at the end.
#[derive(Debug)]
pub struct Enqueue(pub Arc<SpanQueue>);

impl SpanProcessor for Enqueue {
    fn on_start(&self, _: &mut sdk::Span, _: &Context) {}

    fn on_end(&self, span: SpanData) {
        if span.name != DISCARDED {
            self.0.push(span.into());
        }
    }

    fn force_flush(&self) -> OTelSdkResult {
        Ok(())
    }

    fn shutdown_with_timeout(&self, _: Duration) -> OTelSdkResult {
        Ok(())
    }
}

/// Estimates the memory of a span: its fields, and its texts by the size that they have in a message.
fn memory_bytes(span: &otlp::Span) -> usize {
    let attributes = span.attributes.len()
        + span
            .events
            .iter()
            .map(|event| event.attributes.len())
            .sum::<usize>();
    size_of::<otlp::Span>()
        + attributes * size_of::<KeyValue>()
        + span.events.len() * size_of::<otlp::span::Event>()
        + span.encoded_len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_limited_until_the_spans_are_released() {
        let queue = SpanQueue::default();
        let span = || otlp::Span {
            name: "x".repeat(100_000),
            ..Default::default()
        };
        for _ in 0..1_000 {
            queue.push(span());
        }
        let kept = queue.len();
        assert!((100..=167).contains(&kept), "{kept} spans");
        assert_eq!(queue.take_dropped(), 1_000 - kept as u64);
        let batch = queue.take().expect("spans");
        assert_eq!(batch.spans.len(), kept);
        queue.push(span());
        assert_eq!((queue.len(), queue.take_dropped()), (0, 1));
        queue.release(batch.bytes);
        queue.push(span());
        assert_eq!((queue.len(), queue.take_dropped()), (1, 0));
    }
}
