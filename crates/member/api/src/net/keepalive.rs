//! Enforces gRPC's keepalive policy, which limits how often a client may ping.
//!
//! The HTTP/2 library answers pings by itself and does not report them, so this layer parses the headers of
//! incoming frames beside it. A client that pings too often gets a GOAWAY frame with ENHANCE_YOUR_CALM and
//! `too_many_pings`, as from gRPC's own server; gRPC clients then double their ping interval.
//!
//! gRPC clients also ping to estimate the bandwidth: about once per round trip while they receive data. The
//! server therefore clears the strikes whenever it has written a HEADERS or DATA frame since the last ping.
//! For this, and because a GOAWAY frame can only start between two frames, the headers of outgoing frames
//! are parsed as well. No byte is changed or held back.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::Notify;
use tokio::time::Sleep;

use crate::net::frames::{DATA, FrameHeader, FrameTracker, HEADERS};

/// Number of early pings that are tolerated; the same as in gRPC.
const STRIKES_MAX: u32 = 2;
/// Time limit for delivering GOAWAY. Input is discarded meanwhile, because closing a socket with unread bytes resets
/// it and loses the frame.
const GOAWAY_TIMEOUT: Duration = Duration::from_secs(1);
const PING: u8 = 6;
const ACK: u8 = 1;
const GOAWAY: u8 = 7;
const ENHANCE_YOUR_CALM: u32 = 11;
const DEBUG_DATA: &[u8] = b"too_many_pings";
/// Number of bytes read and discarded at a time while GOAWAY is sent.
const DROPPED: usize = 4 << 10;

/// The calls of a connection, from which the limits decide what to close.
#[derive(Debug)]
pub struct Activity {
    opened_at: Instant,
    calls: AtomicUsize,
    /// Time of the latest start or end of a call, in milliseconds after the connection opened; 0 before the first call.
    last_call_ms: AtomicU64,
    /// Signals that the connection's slot is needed.
    pub close_requested: Notify,
    /// Each call that changes the membership holds this lock for reading until it has its response.
    pub membership_calls: tokio::sync::RwLock<()>,
    /// The connection must close at once, even with open calls.
    evicted: AtomicBool,
}

impl Activity {
    /// Starts tracking a connection that was opened at `now`.
    pub fn new(now: Instant) -> Self {
        Activity {
            opened_at: now,
            calls: AtomicUsize::new(0),
            last_call_ms: AtomicU64::new(0),
            close_requested: Notify::new(),
            membership_calls: tokio::sync::RwLock::new(()),
            evicted: AtomicBool::new(false),
        }
    }

    /// Returns the number of open calls.
    pub fn calls(&self) -> usize {
        self.calls.load(Ordering::Relaxed)
    }

    /// Returns whether there was any call, and when the last one ended or, without one, the connection opened.
    /// `None` while a call is open.
    pub fn idle_since(&self) -> Option<(bool, Instant)> {
        if self.calls() > 0 {
            return None;
        }
        let last = self.last_call_ms.load(Ordering::Relaxed);
        Some((last > 0, self.opened_at + Duration::from_millis(last)))
    }

    /// Closes the connection at once, including its open calls.
    pub fn evict(&self) {
        self.evicted.store(true, Ordering::Relaxed);
        self.close_requested.notify_one();
    }

    /// Whether the connection must close at once.
    pub fn evicted(&self) -> bool {
        self.evicted.load(Ordering::Relaxed)
    }

    /// Records the start of a call, which ends when the guard is dropped.
    pub fn begin(self: &Arc<Self>, now: Instant) -> CallGuard {
        self.calls.fetch_add(1, Ordering::Relaxed);
        self.record_use(now);
        CallGuard(Arc::clone(self))
    }

    fn record_use(&self, now: Instant) {
        let since = now.saturating_duration_since(self.opened_at).as_millis();
        let since = u64::try_from(since).unwrap_or(u64::MAX);
        self.last_call_ms.fetch_max(since.max(1), Ordering::Relaxed);
    }
}

/// An open call.
#[derive(Debug)]
pub struct CallGuard(Arc<Activity>);

impl Drop for CallGuard {
    fn drop(&mut self) {
        self.0.record_use(Instant::now());
        self.0.calls.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Counts pings that come too early.
#[derive(Debug)]
struct Strikes {
    min: Duration,
    last: Option<Instant>,
    count: u32,
    /// A HEADERS or DATA frame was written since the last ping.
    response_since_ping: bool,
}

impl Strikes {
    /// Records the header of an outgoing frame.
    fn wrote(&mut self, kind: u8) {
        self.response_since_ping |= matches!(kind, DATA | HEADERS);
    }

    /// Records a ping. Returns `true` if there were too many early ones.
    fn ping(&mut self, now: Instant) -> bool {
        let last = self.last.replace(now);
        if std::mem::take(&mut self.response_since_ping) {
            self.count = 0;
            return false;
        }
        if last.is_some_and(|last| now.saturating_duration_since(last) < self.min) {
            self.count += 1;
        }
        self.count > STRIKES_MAX
    }
}

/// A GOAWAY frame that is being sent to a client that pings too often.
struct PendingGoAway {
    frame: Vec<u8>,
    written: usize,
    until: Pin<Box<Sleep>>,
    /// The frame was sent or skipped; further input is discarded.
    sent: bool,
}

struct KeepalivePolicy {
    strikes: Strikes,
    incoming: FrameTracker,
    outgoing: FrameTracker,
    newest_stream: u32,
    ending: Option<PendingGoAway>,
}

impl KeepalivePolicy {
    /// Parses incoming frames. Returns `true` if the client pinged too often.
    fn inspect_incoming(&mut self, bytes: &[u8]) -> bool {
        let KeepalivePolicy {
            strikes,
            incoming,
            newest_stream,
            ..
        } = self;
        let mut now = None;
        let mut enough = false;
        incoming.walk(
            bytes,
            |FrameHeader {
                 kind,
                 flags,
                 stream,
                 ..
             }| {
                if kind == HEADERS {
                    *newest_stream = stream.max(*newest_stream);
                } else if kind == PING && flags & ACK == 0 {
                    let now = *now.get_or_insert_with(Instant::now);
                    enough |= strikes.ping(now);
                }
            },
        );
        enough
    }

    /// Parses outgoing frames.
    fn went_out(&mut self, bytes: &[u8]) {
        let KeepalivePolicy {
            strikes, outgoing, ..
        } = self;
        outgoing.walk(bytes, |frame| strikes.wrote(frame.kind));
    }

    fn goaway(&self) -> PendingGoAway {
        let mut frame = vec![0, 0, 8 + DEBUG_DATA.len() as u8, GOAWAY, 0, 0, 0, 0, 0];
        frame.extend_from_slice(&self.newest_stream.to_be_bytes());
        frame.extend_from_slice(&ENHANCE_YOUR_CALM.to_be_bytes());
        frame.extend_from_slice(DEBUG_DATA);
        PendingGoAway {
            frame,
            written: 0,
            until: Box::pin(tokio::time::sleep(GOAWAY_TIMEOUT)),
            // GOAWAY cannot be inserted into a partly written frame; skip it then.
            sent: !self.outgoing.is_between_frames(),
        }
    }
}

/// An HTTP/2 connection, with or without a keepalive policy.
pub struct KeepaliveStream<S> {
    inner: S,
    watch: Option<Box<KeepalivePolicy>>,
}

impl<S> KeepaliveStream<S> {
    /// Wraps a new connection. `min` is the minimum time between two pings; `None` disables the
    /// policy.
    pub fn new(inner: S, min: Option<Duration>) -> Self {
        let watch = min.map(|min| {
            Box::new(KeepalivePolicy {
                strikes: Strikes {
                    min,
                    last: None,
                    count: 0,
                    response_since_ping: false,
                },
                incoming: FrameTracker::of_client(),
                outgoing: FrameTracker::default(),
                newest_stream: 0,
                ending: None,
            })
        });
        KeepaliveStream { inner, watch }
    }

    fn is_ending(&self) -> bool {
        self.watch.as_ref().is_some_and(|w| w.ending.is_some())
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> KeepaliveStream<S> {
    /// Sends GOAWAY and discards input. Ready when the connection may be closed.
    fn poll_end(inner: &mut S, ending: &mut PendingGoAway, cx: &mut Context<'_>) -> Poll<()> {
        if ending.until.as_mut().poll(cx).is_ready() {
            return Poll::Ready(());
        }
        while !ending.sent {
            let rest = ending.frame.get(ending.written..).unwrap_or_default();
            if rest.is_empty() {
                if ready!(Pin::new(&mut *inner).poll_flush(cx)).is_err()
                    || ready!(Pin::new(&mut *inner).poll_shutdown(cx)).is_err()
                {
                    return Poll::Ready(());
                }
                ending.sent = true;
                break;
            }
            match ready!(Pin::new(&mut *inner).poll_write(cx, rest)) {
                Ok(count) if count > 0 => ending.written += count,
                Ok(_) | Err(_) => return Poll::Ready(()),
            }
        }
        let mut dropped = [0; DROPPED];
        let mut read = ReadBuf::new(&mut dropped);
        match ready!(Pin::new(inner).poll_read(cx, &mut read)) {
            Ok(()) if !read.filled().is_empty() => {
                // Yield to other tasks on this thread before reading more.
                cx.waker().wake_by_ref();
                Poll::Pending
            }
            Ok(()) | Err(_) => Poll::Ready(()),
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for KeepaliveStream<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let KeepaliveStream { inner, watch } = self.get_mut();
        let Some(watch) = watch else {
            return Pin::new(inner).poll_read(cx, buf);
        };
        if watch.ending.is_none() {
            let before = buf.filled().len();
            ready!(Pin::new(&mut *inner).poll_read(cx, buf))?;
            let fresh = buf.filled().get(before..).unwrap_or_default();
            if !watch.inspect_incoming(fresh) {
                return Poll::Ready(Ok(()));
            }
            buf.set_filled(before);
            watch.ending = Some(watch.goaway());
        }
        match &mut watch.ending {
            Some(ending) => Self::poll_end(inner, ending, cx).map(Ok),
            None => Poll::Ready(Ok(())),
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for KeepaliveStream<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        // Discard everything that the library writes after GOAWAY.
        if self.is_ending() {
            return Poll::Ready(Ok(buf.len()));
        }
        let KeepaliveStream { inner, watch } = self.get_mut();
        let written = ready!(Pin::new(inner).poll_write(cx, buf))?;
        if let Some(watch) = watch {
            watch.went_out(buf.get(..written).unwrap_or(buf));
        }
        Poll::Ready(Ok(written))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.is_ending() {
            return Poll::Ready(Ok(bufs.iter().map(|buf| buf.len()).sum()));
        }
        let KeepaliveStream { inner, watch } = self.get_mut();
        let written = ready!(Pin::new(inner).poll_write_vectored(cx, bufs))?;
        if let Some(watch) = watch {
            let mut left = written;
            for buf in bufs {
                let now = left.min(buf.len());
                watch.went_out(buf.get(..now).unwrap_or_default());
                left -= now;
                if left == 0 {
                    break;
                }
            }
        }
        Poll::Ready(Ok(written))
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.is_ending() {
            return Poll::Ready(Ok(()));
        }
        Pin::new(&mut self.get_mut().inner).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.is_ending() {
            return Poll::Ready(Ok(()));
        }
        Pin::new(&mut self.get_mut().inner).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::frames::HEADER_BYTES;
    use crate::net::frames::PREFACE;

    fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
        let length = u32::try_from(payload.len()).expect("short").to_be_bytes();
        let mut frame = length[1..].to_vec();
        frame.extend([kind, flags]);
        frame.extend(stream.to_be_bytes());
        frame.extend(payload);
        frame
    }

    #[test]
    fn frames_are_parsed_at_any_chunk_boundary() {
        let input = [
            PREFACE.to_vec(),
            frame(4, 0, 0, &[0; 6]),
            frame(HEADERS, 4, 7, b"head"),
            frame(0, 1, 7, &[PING; 50]),
            frame(PING, 0, 0, &[0; 8]),
            frame(PING, ACK, 0, &[0; 8]),
        ]
        .concat();
        for step in [1, 2, 9, 10, input.len()] {
            let mut walker = FrameTracker::of_client();
            let mut seen = Vec::new();
            for bytes in input.chunks(step) {
                walker.walk(
                    bytes,
                    |FrameHeader {
                         kind,
                         flags,
                         stream,
                         ..
                     }| {
                        seen.push((kind, flags, stream));
                    },
                );
            }
            assert_eq!(
                seen,
                [(4, 0, 0), (1, 4, 7), (0, 1, 7), (6, 0, 0), (6, 1, 0)]
            );
            assert!(walker.is_between_frames());
        }
    }

    #[test]
    fn ping_strikes_are_counted_as_in_grpc() {
        let start = Instant::now();
        let min = Duration::from_secs(5);
        let after = |seconds| start + Duration::from_secs(seconds);
        let fresh = || Strikes {
            min,
            last: None,
            count: 0,
            response_since_ping: false,
        };
        let mut busy = fresh();
        assert!((0..100).all(|n| !busy.ping(after(5 * n))));
        let mut hasty = fresh();
        let pings = [0, 4, 8, 12].map(|at| hasty.ping(after(at)));
        assert_eq!(pings, [false, false, false, true]);
        // A frame of a response since the last ping clears the strikes.
        for (kind, clears) in [(HEADERS, true), (DATA, true), (PING, false)] {
            let mut response_since_ping = fresh();
            let kept = (0..100).all(|at| {
                response_since_ping.wrote(kind);
                !response_since_ping.ping(after(at))
            });
            assert_eq!(kept, clears, "frames of type {kind}");
        }
    }

    /// Returns the server's and the client's end of a connection with a buffer of `bytes`.
    fn pair(
        bytes: usize,
    ) -> (
        KeepaliveStream<tokio::io::DuplexStream>,
        tokio::io::DuplexStream,
    ) {
        let (local, client) = tokio::io::duplex(bytes);
        let min = Some(Duration::from_secs(5));
        (KeepaliveStream::new(local, min), client)
    }

    #[tokio::test]
    async fn pings_between_frames_of_a_large_answer_are_no_strikes() {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};
        let (mut server, mut client) = pair(1 << 20);
        client.write_all(PREFACE).await.expect("sent");
        let mut input = [0; 100];
        // One response, which is still incomplete after the last of these frames.
        for _ in 0..100 {
            let ping = frame(PING, 0, 0, &[0; 8]);
            client.write_all(&ping).await.expect("sent");
            assert!(server.read(&mut input).await.expect("read") > 0);
            let data = frame(DATA, 0, 1, &[7; 50]);
            server.write_all(&data).await.expect("written");
            let mut taken = vec![0; data.len()];
            client.read_exact(&mut taken).await.expect("taken");
            assert_eq!(taken, data);
        }
        // Without frames in between, the fourth ping is too early.
        let pings = frame(PING, 0, 0, &[0; 8]).repeat(4);
        client.write_all(&pings).await.expect("sent");
        let ending = async {
            let _ended = server.read(&mut input).await;
        };
        let told = async {
            let mut told = vec![0; HEADER_BYTES + 8 + DEBUG_DATA.len()];
            client.read_exact(&mut told).await.expect("a GOAWAY frame");
            drop(client);
            told
        };
        let ((), told) = tokio::join!(ending, told);
        assert_eq!(told.get(3), Some(&GOAWAY));
        assert!(told.ends_with(DEBUG_DATA));
    }
}
