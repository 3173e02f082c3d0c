//! The queue of responses to one client's watch stream. A shared watch never waits for it.

use std::sync::Arc;

use ferrite_client::pb;
use prost::Message as _;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc};
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Status;
use tonic::codegen::BoxStream;

/// The size of a queue. One event becomes a response for each watcher of a stream, so small responses need room in thousands.
pub const QUEUE_BYTES: usize = 16 << 20;
/// The memory of a response with one event, apart from its keys and values.
const RESPONSE_BYTES_MIN: usize = 512;
/// The most that one response counts. So a queue holds 1,024 responses of any size, as in etcd.
const RESPONSE_BYTES_MAX: usize = QUEUE_BYTES / 1024;

/// A response, and its reservation in the queue.
type Queued = (
    Result<pb::WatchResponse, Status>,
    Option<OwnedSemaphorePermit>,
);

/// The output of one client's stream.
#[derive(Debug)]
pub struct ClientOutput {
    responses: mpsc::UnboundedSender<Queued>,
    free_bytes: Arc<Semaphore>,
    /// Signals that the queue has refused a response.
    pub slow: Notify,
}

fn size(response: &pb::WatchResponse) -> u32 {
    (RESPONSE_BYTES_MIN + response.encoded_len()).min(RESPONSE_BYTES_MAX) as u32
}

impl ClientOutput {
    /// Creates a queue of this size, and the stream that the client reads.
    pub fn new(bytes: usize) -> (Arc<Self>, BoxStream<pb::WatchResponse>) {
        let (responses, queued) = mpsc::unbounded_channel();
        let output = ClientOutput {
            responses,
            free_bytes: Arc::new(Semaphore::new(bytes)),
            slow: Notify::new(),
        };
        let stream = UnboundedReceiverStream::new(queued).map(|(response, _)| response);
        (Arc::new(output), Box::pin(stream))
    }

    /// Queues a response. Returns `false` if the queue is full, or if the client has left.
    pub fn try_send(&self, response: pb::WatchResponse) -> bool {
        let free_bytes = Arc::clone(&self.free_bytes);
        let Ok(reservation) = free_bytes.try_acquire_many_owned(size(&response)) else {
            self.slow.notify_one();
            return false;
        };
        (self.responses.send((Ok(response), Some(reservation)))).is_ok()
    }

    /// Queues a response, and waits while the queue is full.
    pub async fn send(&self, response: pb::WatchResponse) {
        let free_bytes = Arc::clone(&self.free_bytes);
        let reservation = free_bytes.acquire_many_owned(size(&response)).await;
        let _gone = self.responses.send((Ok(response), reservation.ok()));
    }

    /// Ends the stream after the queued responses, also if the queue is full.
    pub fn end(&self, status: Status) {
        let _gone = self.responses.send((Err(status), None));
    }

    /// Waits until the client has left.
    pub async fn closed(&self) {
        self.responses.closed().await;
    }
}
