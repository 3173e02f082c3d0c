//! HTTP/1 on a stream that is already open: one connection of a [`Client`] or of a [`Server`].

use std::io;
use std::os::fd::AsFd;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use hyper::body::{Body, Incoming};
use hyper::client::conn::http1 as client;
use hyper::server::conn::http1 as server;
use hyper::service::Service;
use hyper::{Request, Response};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;

use crate::half_close::{self, WatchedHandler, WatchedStream};
use crate::socket::Io;
use crate::web_pages::WithoutWebPages;

/// Pause after a failed accept. The process is probably out of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// How a server treats its connections.
#[derive(Clone, Copy, Debug)]
pub struct Server {
    /// Time limit for receiving the headers of a request, also while the connection is idle.
    pub header_timeout: Option<Duration>,
    /// Write the names of headers as Go does: `Content-Type`.
    pub title_case_headers: bool,
}

impl Default for Server {
    fn default() -> Self {
        Server {
            header_timeout: Some(Duration::from_secs(30)),
            title_case_headers: false,
        }
    }
}

impl Server {
    /// Returns the future that serves one connection of a member. The end of its input ends the call. Web pages are refused.
    pub fn serve<S: Io, H, B>(
        self,
        stream: S,
        handler: H,
    ) -> server::Connection<TokioIo<S>, WithoutWebPages<H>>
    where
        H: Service<Request<Incoming>, Response = Response<B>, Error: Into<BoxError>>,
        B: Body<Error: Into<BoxError>> + Default + 'static,
    {
        (self.builder()).serve_connection(TokioIo::new(stream), WithoutWebPages(handler))
    }

    /// Like [`Server::serve`], for a client. It may close its sending side and still read the response. The handler decides about
    /// web pages.
    pub fn serve_client<S: Io + AsFd, H, B>(
        self,
        stream: S,
        handler: H,
    ) -> server::Connection<TokioIo<WatchedStream<S>>, WatchedHandler<H>>
    where
        H: Service<Request<Incoming>, Response = Response<B>, Error: Into<BoxError>>,
        B: Body<Error: Into<BoxError>> + Unpin + 'static,
    {
        let (stream, handler) = half_close::watch(stream, handler);
        (self.builder().half_close(true)).serve_connection(TokioIo::new(stream), handler)
    }

    fn builder(self) -> server::Builder {
        let mut builder = server::Builder::new();
        builder
            .timer(TokioTimer::new())
            .header_read_timeout(self.header_timeout)
            .title_case_headers(self.title_case_headers);
        builder
    }

    /// Serves a listener on a thread of its own until the process ends. Connections beyond `connections_max` wait in
    /// the accept queue.
    ///
    /// # Errors
    /// The system has no resources for the thread.
    pub fn spawn<H, B>(
        self,
        name: &str,
        listener: std::net::TcpListener,
        connections_max: usize,
        handler: H,
    ) -> io::Result<()>
    where
        H: Service<Request<Incoming>, Response = Response<B>, Error: Into<BoxError>, Future: Send>,
        H: Clone + Send + 'static,
        B: Body<Data: Send, Error: Into<BoxError>> + Send + Unpin + 'static,
    {
        listener.set_nonblocking(true)?;
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let listener = {
            let _context = runtime.enter();
            TcpListener::from_std(listener)?
        };
        let slots = Arc::new(Semaphore::new(connections_max.min(Semaphore::MAX_PERMITS)));
        let accept = async move {
            while let Ok(slot) = Arc::clone(&slots).acquire_owned().await {
                let Ok((stream, _)) = listener.accept().await else {
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                    continue;
                };
                let connection = self.serve_client(stream, handler.clone());
                // An error affects only this connection.
                tokio::spawn(async move { drop((connection.await, slot)) });
            }
        };
        let thread = std::thread::Builder::new().name(name.to_owned());
        thread.spawn(move || runtime.block_on(accept)).map(drop)
    }
}

/// Why a request failed.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The connection broke during the request or the response.
    #[error(transparent)]
    Http(#[from] hyper::Error),
    /// The connection ended without a reason.
    #[error("unexpected EOF")]
    Closed,
    /// The body of the response is longer than this number of bytes.
    #[error("length limit exceeded")]
    TooLarge(usize),
}

/// A connection that sends one request at a time. The task that uses it also drives it, so that packets wake only one
/// task.
pub struct Client<S: Io, B: Body + 'static> {
    sender: client::SendRequest<B>,
    driver: Option<client::Connection<TokioIo<S>, B>>,
}

impl<S: Io, B: Body<Data: Send, Error: Into<BoxError>> + 'static> Client<S, B> {
    /// Starts HTTP/1 on a stream.
    ///
    /// # Errors
    /// The error of the HTTP library.
    pub async fn new(stream: S) -> Result<Self, ClientError> {
        let (sender, driver) = client::handshake(TokioIo::new(stream)).await?;
        let driver = Some(driver);
        Ok(Client { sender, driver })
    }

    /// Sends a request, and returns the response before its body has arrived.
    ///
    /// # Errors
    /// The connection broke.
    pub async fn send(&mut self, request: Request<B>) -> Result<Response<Incoming>, ClientError> {
        let response = drive(&mut self.driver, self.sender.send_request(request)).await;
        Ok(response.ok_or(ClientError::Closed)??)
    }

    /// Returns the next chunk of a body; `None` at its end.
    ///
    /// # Errors
    /// The connection broke.
    pub async fn chunk(&mut self, body: &mut Incoming) -> Result<Option<Bytes>, ClientError> {
        while let Some(frame) = drive(&mut self.driver, body.frame())
            .await
            .ok_or(ClientError::Closed)?
        {
            if let Ok(data) = frame?.into_data() {
                return Ok(Some(data));
            }
        }
        Ok(None)
    }

    /// Reads a whole body.
    ///
    /// # Errors
    /// The connection broke, or the body has more than `limit` bytes.
    pub async fn collect(
        &mut self,
        body: &mut Incoming,
        limit: usize,
    ) -> Result<Bytes, ClientError> {
        let mut out = BytesMut::new();
        while let Some(chunk) = self.chunk(body).await? {
            if out.len() + chunk.len() > limit {
                return Err(ClientError::TooLarge(limit));
            }
            out.extend_from_slice(&chunk);
        }
        Ok(out.freeze())
    }

    /// Sends a request and reads the whole response, whatever its status.
    ///
    /// # Errors
    /// The connection broke, or the body has more than `limit` bytes.
    pub async fn fetch(
        &mut self,
        request: Request<B>,
        limit: usize,
    ) -> Result<Response<Bytes>, ClientError> {
        let (head, mut body) = self.send(request).await?.into_parts();
        let body = self.collect(&mut body, limit).await?;
        Ok(Response::from_parts(head, body))
    }

    /// Returns the connection if it can carry another request. Detects that the server has closed it.
    pub async fn ready(mut self) -> Option<Self> {
        // No task drove the connection while it was idle: poll it, so that it notices a close by the server.
        let over = std::future::poll_fn(|cx| {
            let driver = self.driver.as_mut();
            Poll::Ready(driver.is_none_or(|conn| Pin::new(conn).poll(cx).is_ready()))
        });
        if over.await {
            return None;
        }
        let ready = drive(&mut self.driver, self.sender.ready()).await;
        matches!(ready, Some(Ok(()))).then_some(self)
    }
}

/// Runs `work` and the connection together. Returns `None` if the connection ends first.
async fn drive<T>(
    driver: &mut Option<impl Future + Unpin>,
    work: impl Future<Output = T>,
) -> Option<T> {
    let mut work = std::pin::pin!(work);
    std::future::poll_fn(|cx| {
        if let Poll::Ready(done) = work.as_mut().poll(cx) {
            return Poll::Ready(Some(done));
        }
        let Some(conn) = driver.as_mut() else {
            return Poll::Ready(None);
        };
        if Pin::new(conn).poll(cx).is_ready() {
            *driver = None;
            // The work also learns that the connection has ended, and why.
            return match work.as_mut().poll(cx) {
                Poll::Ready(done) => Poll::Ready(Some(done)),
                Poll::Pending => Poll::Ready(None),
            };
        }
        // Driving the connection may have completed the work.
        work.as_mut().poll(cx).map(Some)
    })
    .await
}
