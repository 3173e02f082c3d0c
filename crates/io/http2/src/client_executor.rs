//! Runs the tasks of a client's connection.

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::Arc;

use hyper::rt::Executor;
use parking_lot::Mutex;
use tokio::io::AsyncWrite;

use crate::GatheredWrites;

/// Runs the tasks of one client connection on tokio, and sends what the connection's stream holds.
///
/// The HTTP/2 library gives the task that owns the stream to the executor first. Only this task may send held bytes:
/// the stream wakes the task that last found it full.
pub struct ClientExecutor<S>(Arc<Mutex<Option<GatheredWrites<S>>>>);

impl<S> ClientExecutor<S> {
    /// An executor for the connection on this stream.
    pub fn new(stream: GatheredWrites<S>) -> Self {
        ClientExecutor(Arc::new(Mutex::new(Some(stream))))
    }
}

impl<S> Clone for ClientExecutor<S> {
    fn clone(&self) -> Self {
        ClientExecutor(Arc::clone(&self.0))
    }
}

impl<S, F> Executor<F> for ClientExecutor<S>
where
    S: AsyncWrite + Send + Unpin + 'static,
    F: Future<Output: Send> + Send + 'static,
{
    fn execute(&self, task: F) {
        let Some(stream) = self.0.lock().take() else {
            tokio::spawn(task);
            return;
        };
        tokio::spawn(async move {
            let mut task = pin!(task);
            poll_fn(|cx| {
                let polled = task.as_mut().poll(cx);
                stream.send(cx);
                polled
            })
            .await
        });
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use http_body_util::{BodyExt, Full};
    use hyper::body::{Bytes, Incoming};
    use hyper::{Request, Response, client, server, service::service_fn};
    use hyper_util::rt::{TokioExecutor, TokioIo};
    use tokio_util::io::InspectWriter;

    use super::*;

    #[tokio::test]
    async fn concurrent_requests_share_one_write() {
        const CALLS: usize = 50;
        let (local, remote) = tokio::io::duplex(1 << 20);
        let echo = service_fn(async |request: Request<Incoming>| {
            let body = request.into_body().collect().await?.to_bytes();
            Ok::<_, hyper::Error>(Response::new(Full::new(body)))
        });
        let server = server::conn::http2::Builder::new(TokioExecutor::new());
        tokio::spawn(server.serve_connection(TokioIo::new(remote), echo));

        let writes = Arc::new(AtomicU64::new(0));
        let count = Arc::clone(&writes);
        let stream = GatheredWrites::new(InspectWriter::new(local, move |_: &[u8]| {
            count.fetch_add(1, Ordering::Relaxed);
        }));
        let (sender, connection) =
            client::conn::http2::Builder::new(ClientExecutor::new(stream.clone()))
                .handshake(TokioIo::new(stream))
                .await
                .expect("connected");
        tokio::spawn(connection);

        // The library writes each body of this size by itself.
        let body = Bytes::from(vec![b'v'; 1000]);
        let calls = (0..CALLS).map(|_| {
            let (mut sender, body) = (sender.clone(), body.clone());
            tokio::spawn(async move {
                let response = sender.send_request(Request::new(Full::new(body))).await?;
                Ok::<_, hyper::Error>(response.into_body().collect().await?.to_bytes())
            })
        });
        for call in calls.collect::<Vec<_>>() {
            assert_eq!(call.await.expect("no panic").expect("answered"), body);
        }
        let writes = writes.load(Ordering::Relaxed);
        assert!(writes < 25, "{writes} writes for {CALLS} calls");
    }
}
