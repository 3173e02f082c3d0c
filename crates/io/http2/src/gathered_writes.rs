//! Gathers the small writes of an HTTP/2 connection, and sends them with one system call.
//!
//! The HTTP/2 library writes each DATA frame of 256 bytes or more to the socket by itself. On a connection with many calls
//! this costs a system call and a packet for every request or response. This layer holds small writes until the
//! connection's task has done all that it can do. The task then calls [`GatheredWrites::send`].

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Maximum number of bytes held.
const HELD_MAX: usize = 32 << 10;
/// Initial capacity of the buffer, which exists only until the next [`GatheredWrites::send`].
const HELD_MIN: usize = 4 << 10;

/// A stream that holds small writes until [`GatheredWrites::send`] is called. Clones share the stream: the HTTP/2
/// library owns one, and the connection's task another.
pub struct GatheredWrites<S>(Arc<Mutex<Inner<S>>>);

struct Inner<S> {
    stream: S,
    held: Vec<u8>,
    /// Number of bytes at the beginning of `held` that the stream has already taken.
    sent: usize,
    /// The stream has taken bytes since it was last flushed.
    unflushed: bool,
    /// An error of [`GatheredWrites::send`], for the library's next write.
    failed: Option<io::Error>,
}

impl<S> Clone for GatheredWrites<S> {
    fn clone(&self) -> Self {
        GatheredWrites(Arc::clone(&self.0))
    }
}

impl<S: AsyncWrite + Unpin> GatheredWrites<S> {
    /// Wraps a stream.
    pub fn new(stream: S) -> Self {
        GatheredWrites(Arc::new(Mutex::new(Inner {
            stream,
            held: Vec::new(),
            sent: 0,
            unflushed: false,
            failed: None,
        })))
    }

    /// Sends what is held. If the stream is not ready, it wakes the task later. The library gets an error at its next
    /// write.
    pub fn send(&self, cx: &mut Context<'_>) {
        let mut inner = self.0.lock();
        if let Poll::Ready(Err(error)) = inner.poll_send(cx) {
            inner.failed = Some(error);
            cx.waker().wake_by_ref();
        }
    }
}

impl<S: AsyncWrite + Unpin> Inner<S> {
    /// Writes the held bytes to the stream.
    fn poll_write_held(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while let Some(rest) = self.held.get(self.sent..).filter(|rest| !rest.is_empty()) {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, rest))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                count => self.sent += count,
            }
            self.unflushed = true;
        }
        self.held = Vec::new();
        self.sent = 0;
        Poll::Ready(Ok(()))
    }

    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_write_held(cx))?;
        if self.unflushed {
            ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
            self.unflushed = false;
        }
        Poll::Ready(Ok(()))
    }

    fn check(&mut self) -> io::Result<()> {
        self.failed.take().map_or(Ok(()), Err)
    }

    /// Holds a write that fits. Any other goes to the stream without a copy, in one call with what is held.
    fn poll_write(
        &mut self,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check()?;
        let length: usize = bufs.iter().map(|buf| buf.len()).sum();
        while self.held.len() + length > HELD_MAX {
            let rest = &self.held[self.sent..];
            let parts = [&[io::IoSlice::new(rest)], bufs].concat();
            let count = ready!(Pin::new(&mut self.stream).poll_write_vectored(cx, &parts))?;
            self.unflushed = true;
            match count.checked_sub(rest.len()) {
                _ if count == 0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                None => self.sent += count,
                Some(taken) => {
                    self.held.clear();
                    self.sent = 0;
                    if taken > 0 {
                        return Poll::Ready(Ok(taken));
                    }
                }
            }
        }
        if self.held.len() + length > self.held.capacity() {
            let capacity = if self.held.len() + length > HELD_MIN {
                HELD_MAX
            } else {
                HELD_MIN
            };
            self.held.reserve_exact(capacity - self.held.len());
        }
        for buf in bufs {
            self.held.extend_from_slice(buf);
        }
        Poll::Ready(Ok(length))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for GatheredWrites<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.lock().stream).poll_read(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for GatheredWrites<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[io::IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.0.lock().poll_write(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    /// Sends nothing: the connection's task does it when the library has nothing else to write.
    fn poll_flush(self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(self.0.lock().check())
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut inner = self.0.lock();
        inner.check()?;
        ready!(inner.poll_send(cx))?;
        Pin::new(&mut inner.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};

    use super::*;

    fn pair(bytes: usize) -> (GatheredWrites<DuplexStream>, DuplexStream) {
        let (local, client) = tokio::io::duplex(bytes);
        (GatheredWrites::new(local), client)
    }

    async fn send(stream: &GatheredWrites<DuplexStream>) {
        poll_fn(|cx| {
            stream.send(cx);
            Poll::Ready(())
        })
        .await;
    }

    #[tokio::test]
    async fn small_writes_arrive_together_and_in_order() {
        let (mut server, mut client) = pair(1 << 20);
        let large = vec![b'l'; HELD_MAX];
        for part in [&b"one"[..], b"two"] {
            server.write_all(part).await.expect("held");
            server.flush().await.expect("nothing to do");
        }
        let mut read = [0; 100];
        let early = poll_fn(|cx| {
            let mut read = ReadBuf::new(&mut read);
            Poll::Ready(Pin::new(&mut client).poll_read(cx, &mut read).is_ready())
        });
        assert!(!early.await, "the bytes are held");
        send(&server).await;
        let count = client.read(&mut read).await.expect("read");
        assert_eq!(read.get(..count), Some(&b"onetwo"[..]));

        // A large write takes the small one before it along.
        server.write_all(b"three").await.expect("held");
        server.write_all(&large).await.expect("written");
        server.write_all(b"four").await.expect("held");
        server.shutdown().await.expect("all is sent");
        let mut rest = Vec::new();
        client.read_to_end(&mut rest).await.expect("read");
        assert!(rest == [&b"three"[..], &large, b"four"].concat());
    }

    #[tokio::test]
    async fn a_client_that_reads_slowly_slows_the_writes_down() {
        const PART: usize = 1000;
        let (mut server, mut client) = pair(PART);
        let writing = async {
            for number in 0..100 {
                server.write_all(&[number; PART]).await.expect("taken");
                send(&server).await;
                assert!(server.0.lock().held.len() <= HELD_MAX);
            }
            server.shutdown().await.expect("all is sent");
        };
        let reading = async {
            let mut read = Vec::new();
            client.read_to_end(&mut read).await.expect("read");
            read
        };
        let ((), read) = tokio::join!(writing, reading);
        assert!(read == (0..100).flat_map(|n| [n; PART]).collect::<Vec<u8>>());
    }

    #[tokio::test]
    async fn an_error_reaches_the_next_write() {
        let (mut server, client) = pair(100);
        drop(client);
        server.write_all(b"late").await.expect("held");
        send(&server).await;
        let error = server.write_all(b"later").await.expect_err("closed");
        assert_eq!(error.kind(), io::ErrorKind::BrokenPipe);
    }
}
