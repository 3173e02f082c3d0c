//! Runs the future of a streaming call inside its response stream.
//!
//! Such a call needs no task and no channel. It runs only while its client is ready for the next response, and it is cancelled when
//! the stream is dropped.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use parking_lot::Mutex;
use tokio_stream::Stream;
use tonic::Status;

/// Passes one response at a time from the call's future to the stream.
type Slot<T> = Arc<Mutex<Option<T>>>;

type Call = Pin<Box<dyn Future<Output = Result<(), Status>> + Send>>;

/// Sends responses from within the call's future.
pub struct ResponseSender<T>(Slot<T>);

impl<T> ResponseSender<T> {
    /// Sends a response and waits until it is taken.
    pub async fn send(&mut self, response: T) {
        *self.0.lock() = Some(response);
        // No waker is needed: the stream polls this future again after taking the response.
        poll_fn(|_| match self.0.lock().is_some() {
            true => Poll::Pending,
            false => Poll::Ready(()),
        })
        .await;
    }
}

/// The responses of one call, followed by its error if it fails.
pub struct ResponseStream<T> {
    slot: Slot<T>,
    /// `None` after the call has ended.
    call: Option<Call>,
    error: Option<Status>,
}

impl<T> ResponseStream<T> {
    /// Creates the stream of the responses that `call` sends.
    pub fn new<F>(call: impl FnOnce(ResponseSender<T>) -> F) -> Self
    where
        F: Future<Output = Result<(), Status>> + Send + 'static,
    {
        let slot = Slot::default();
        ResponseStream {
            call: Some(Box::pin(call(ResponseSender(Arc::clone(&slot))))),
            slot,
            error: None,
        }
    }
}

impl<T> Stream for ResponseStream<T> {
    type Item = Result<T, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if let Some(call) = &mut self.call
            && let Poll::Ready(result) = call.as_mut().poll(cx)
        {
            self.call = None;
            self.error = result.err();
        }
        let response = self.slot.lock().take();
        match response {
            Some(response) => Poll::Ready(Some(Ok(response))),
            None if self.call.is_none() => Poll::Ready(self.error.take().map(Err)),
            None => Poll::Pending,
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio_stream::StreamExt;
    use tonic::Code;

    use super::*;

    #[tokio::test]
    async fn an_error_during_a_send_comes_after_that_response() {
        let stream = ResponseStream::new(|mut responses| async move {
            responses.send(1).await;
            tokio::select! {
                biased;
                () = responses.send(2) => Ok(()),
                () = async {} => Err(Status::unavailable("no leader")),
            }
        });
        let items = stream.map(|item| item.map_err(|status| status.code()));
        let items: Vec<_> = items.collect().await;
        assert_eq!(items, [Ok(1), Ok(2), Err(Code::Unavailable)]);
    }
}
