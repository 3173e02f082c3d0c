//! Tells an HTTP/1 client that has closed only its sending side from one that has left.
//!
//! Both send the same FIN. The first waits for its response, and the call of the second must end. They differ only
//! when they receive bytes: a closed socket answers with a reset. So bytes that the response has anyway are sent early:
//! the beginning of its status line, or leading zeros of the next chunk's size.
//!
//! Only TCP keepalive notices a client that leaves after these bytes. A stream over HTTP/1.0 has no such bytes, so its next message
//! or TCP keepalive notices that the client has left.

use std::io::{self, IoSlice};
use std::os::fd::AsFd;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use hyper::body::{Body, Frame, SizeHint};
use hyper::header::CONTENT_LENGTH;
use hyper::service::Service;
use hyper::{Request, Response, Version};
use parking_lot::Mutex;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

use crate::socket::Io;

/// The first bytes of every response. A connection sends at most as many probes. It needs several, because a TCP proxy
/// notices the reset only at its next write.
const STATUS_LINE_START: &[u8] = b"HTTP/1.";
/// Time for the reset after the first probe: a round trip in a local network.
const PROBE_DELAY_MIN: Duration = Duration::from_millis(1);
/// Longest time between two checks whether the client has left.
const PROBE_DELAY_MAX: Duration = Duration::from_secs(1);

/// Returns the times between the probes of a client whose input has ended. They never end.
pub fn probe_delays() -> impl Iterator<Item = Duration> + Send {
    std::iter::successors(Some(PROBE_DELAY_MIN), |delay| Some(next_delay(*delay)))
}

fn next_delay(delay: Duration) -> Duration {
    (delay * 4).min(PROBE_DELAY_MAX)
}

/// What a connection sends next.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Next {
    /// No call is open.
    #[default]
    Nothing,
    StatusLine,
    Chunk,
    /// The rest of a body without chunks.
    Content,
}

type SharedNext = Arc<Mutex<Next>>;

/// Returns a stream and a handler that notice when the client has left. The stream then fails.
pub(crate) fn watch<S, H>(stream: S, handler: H) -> (WatchedStream<S>, WatchedHandler<H>) {
    let next = SharedNext::default();
    let stream = WatchedStream {
        stream,
        next: Arc::clone(&next),
        read_ahead: None,
        probing: None,
        probes: 0,
        sent_early: 0,
    };
    (stream, WatchedHandler { handler, next })
}

/// A connection whose client is probed while a call is open after the end of its input.
pub struct WatchedStream<S> {
    stream: S,
    next: SharedNext,
    /// The byte that was read in search of the end of the input.
    read_ahead: Option<u8>,
    /// After the end of the input: the time of the next probe, and the delay after it.
    probing: Option<(Pin<Box<Sleep>>, Duration)>,
    /// Number of probes that were sent.
    probes: usize,
    /// Number of bytes of the next status line that were sent as probes.
    sent_early: usize,
}

impl<S: Io + AsFd> WatchedStream<S> {
    /// Fails if the client has left. Must be called only when everything before `next` is written.
    fn check_client(&mut self, cx: &mut Context<'_>, next: Next) -> io::Result<()> {
        if self.probing.is_none() && self.has_input_ended(cx)? {
            self.probing = Some((Box::pin(sleep(PROBE_DELAY_MIN)), PROBE_DELAY_MIN));
        }
        while let Some((timer, delay)) = &mut self.probing
            && timer.as_mut().poll(cx).is_ready()
        {
            *timer = Box::pin(sleep(*delay));
            *delay = next_delay(*delay);
            self.probe(cx, next)?;
        }
        Ok(())
    }

    fn has_input_ended(&mut self, cx: &mut Context<'_>) -> io::Result<bool> {
        if self.read_ahead.is_some() {
            return Ok(false);
        }
        let mut byte = [0];
        let mut buffer = ReadBuf::new(&mut byte);
        match Pin::new(&mut self.stream).poll_read(cx, &mut buffer) {
            Poll::Pending => Ok(false),
            Poll::Ready(Ok(())) => {
                self.read_ahead = buffer.filled().first().copied();
                // The HTTP library may wait for this byte.
                cx.waker().wake_by_ref();
                Ok(self.read_ahead.is_none())
            }
            // TLS reports this if the client does not announce the end of its input.
            Poll::Ready(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(true),
            Poll::Ready(Err(error)) => Err(error),
        }
    }

    fn probe(&mut self, cx: &mut Context<'_>, next: Next) -> io::Result<()> {
        let byte = match next {
            Next::StatusLine => STATUS_LINE_START.get(self.sent_early),
            Next::Chunk => Some(&b'0'),
            Next::Nothing | Next::Content => None,
        };
        if let Some(byte) = byte.filter(|_| self.probes < STATUS_LINE_START.len())
            && let Poll::Ready(1) = Pin::new(&mut self.stream).poll_write(cx, &[*byte])?
        {
            self.probes += 1;
            self.sent_early += usize::from(next == Next::StatusLine);
        }
        // An empty write sends nothing, and fails after a reset. A read only repeats that the input has ended.
        match SockRef::from(&self.stream).send(&[]) {
            Err(error) if error.kind() != io::ErrorKind::WouldBlock => Err(error),
            _ => Ok(()),
        }
    }

    /// Counts the beginning of a buffer as written if probes have sent it.
    fn skip_sent_early(&mut self, length: usize) -> Poll<io::Result<usize>> {
        let skipped = self.sent_early.min(length);
        self.sent_early -= skipped;
        Poll::Ready(Ok(skipped))
    }
}

impl<S: Io> AsyncRead for WatchedStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.read_ahead.take_if(|_| buffer.remaining() > 0) {
            Some(byte) => {
                buffer.put_slice(&[byte]);
                // Otherwise a body would arrive byte by byte. After an error the next read fails or ends too.
                let _more = Pin::new(&mut self.stream).poll_read(cx, buffer);
            }
            None if self.probing.is_some() => {}
            None => return Pin::new(&mut self.stream).poll_read(cx, buffer),
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: Io + AsFd> AsyncWrite for WatchedStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.sent_early > 0 {
            return self.skip_sent_early(bytes.len());
        }
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.sent_early > 0 {
            return self.skip_sent_early(slices.iter().map(|slice| slice.len()).sum());
        }
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    /// The HTTP library calls this whenever it runs and has written all that it has.
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let next = *self.next.lock();
        if next != Next::Nothing {
            self.check_client(cx, next)?;
        }
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

/// A handler that tells its [`WatchedStream`] what the connection sends next.
pub struct WatchedHandler<H> {
    handler: H,
    next: SharedNext,
}

impl<H, A, B> Service<Request<A>> for WatchedHandler<H>
where
    H: Service<Request<A>, Response = Response<B>>,
    B: Body,
{
    type Response = Response<WatchedBody<B>>;
    type Error = H::Error;
    type Future = WatchedCall<H::Future>;

    fn call(&self, request: Request<A>) -> Self::Future {
        *self.next.lock() = Next::StatusLine;
        WatchedCall {
            may_chunk: request.version() == Version::HTTP_11,
            next: Arc::clone(&self.next),
            response: Box::pin(self.handler.call(request)),
        }
    }
}

/// A call that has no response yet.
pub struct WatchedCall<F> {
    response: Pin<Box<F>>,
    may_chunk: bool,
    next: SharedNext,
}

impl<F: Future<Output = Result<Response<B>, E>>, B: Body, E> Future for WatchedCall<F> {
    type Output = Result<Response<WatchedBody<B>>, E>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let response = ready!(self.response.as_mut().poll(cx))?;
        let has_length = response.headers().contains_key(CONTENT_LENGTH)
            || response.body().size_hint().exact().is_some();
        *self.next.lock() = match self.may_chunk && !has_length {
            true => Next::Chunk,
            false => Next::Content,
        };
        let next = Arc::clone(&self.next);
        Poll::Ready(Ok(response.map(|body| WatchedBody { body, next })))
    }
}

/// A response body. The call is open until it is dropped.
pub struct WatchedBody<B> {
    body: B,
    next: SharedNext,
}

impl<B> Drop for WatchedBody<B> {
    fn drop(&mut self) {
        *self.next.lock() = Next::Nothing;
    }
}

impl<B: Body + Unpin> Body for WatchedBody<B> {
    type Data = B::Data;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<B::Data>, B::Error>>> {
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
