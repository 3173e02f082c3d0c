//! Joins the small DATA frames of a call that does not keep up with its client.
//!
//! The HTTP/2 library closes a connection with about 33,000 unread frames of less than 256 bytes, and has no option against it.
//! The flow-control window of one call has room for four times as many renewals, and gRPC clients send a frame for each.
//! Larger frames do not count. So once a call has left some small frames unanswered, further ones are collected until they
//! make a large frame, the call responds, or a short time has passed. The call gets the same bytes in the same order.

use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, BufMut, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Sleep;

use crate::net::frames::{DATA, FrameHeader, FrameTracker, HEADER_BYTES, HEADERS};

/// The library counts the frames with a shorter payload.
const LARGE_BYTES: usize = 256;
/// The input of a connection is not copied before it has had this many small frames. Most connections never have.
const UNTOUCHED_FRAMES: usize = 1_024;
/// Small frames of a call that pass one by one after each of its responses.
const UNANSWERED_MAX: usize = 16;
/// Longest time for which bytes are held. A call must stand still for 27 minutes before the library has too many frames.
const HOLD_MAX: Duration = Duration::from_millis(50);
/// Most calls that are followed. Beyond this the oldest is forgotten; it has probably ended.
const CALLS_MAX: usize = 4_096;
const CONTINUATION: u8 = 9;
const END_HEADERS: u8 = 4;

/// Whether a frame may be joined with others: it has no padding, and does not end its request.
fn is_small(frame: FrameHeader) -> bool {
    frame.kind == DATA && frame.flags == 0 && (1..LARGE_BYTES).contains(&frame.length)
}

/// Appends a DATA frame, unless it would be empty.
fn put_frame(out: &mut BytesMut, stream: u32, payload: &[u8]) {
    if !payload.is_empty() {
        out.put_uint(payload.len() as u64, 3);
        out.put_slice(&[DATA, 0]);
        out.put_u32(stream);
        out.put_slice(payload);
    }
}

/// What a call has received since its last response.
#[derive(Default)]
struct Unanswered {
    frames: usize,
    held: Vec<u8>,
}

/// Rewrites the frames of a client.
struct Joiner {
    /// Follows the frames that pass unchanged.
    passing: FrameTracker,
    /// No other frame may come between those of a header block.
    is_in_headers: bool,
    /// The beginning of a header or of a small frame.
    incomplete: Vec<u8>,
    calls: BTreeMap<u32, Unanswered>,
    /// Whether bytes were held since the last release.
    has_held: bool,
    /// Whether a release waits for the end of a frame.
    is_release_due: bool,
    output: BytesMut,
}

impl Joiner {
    /// Follows bytes that pass unchanged. Returns the number of small frames that begin in them.
    fn follow(&mut self, bytes: &[u8]) -> usize {
        let mut small = 0;
        self.passing.walk(bytes, |frame| {
            small += usize::from(is_small(frame));
            self.is_in_headers =
                matches!(frame.kind, HEADERS | CONTINUATION) && frame.flags & END_HEADERS == 0;
        });
        small
    }

    fn feed(&mut self, fresh: &[u8]) {
        let mut all = std::mem::take(&mut self.incomplete);
        all.extend_from_slice(fresh);
        let mut input = all.as_slice();
        while !input.is_empty() {
            if self.is_between_frames() {
                let Some((header, rest)) = input.split_first_chunk::<HEADER_BYTES>() else {
                    break;
                };
                let frame = FrameHeader::parse(*header);
                if is_small(frame) {
                    let Some((payload, rest)) = rest.split_at_checked(frame.length) else {
                        break;
                    };
                    self.collect(frame.stream, payload);
                    input = rest;
                    continue;
                }
                if let Some(call) = self.calls.remove(&frame.stream) {
                    put_frame(&mut self.output, frame.stream, &call.held);
                }
            }
            let (part, rest) = input.split_at(self.passing.rest_of_part().min(input.len()));
            self.follow(part);
            self.output.put_slice(part);
            if self.is_release_due {
                self.release();
            }
            input = rest;
        }
        self.incomplete = input.to_vec();
    }

    fn collect(&mut self, stream: u32, payload: &[u8]) {
        if self.calls.len() >= CALLS_MAX
            && let Some((oldest, call)) = self.calls.pop_first()
        {
            put_frame(&mut self.output, oldest, &call.held);
        }
        let call = self.calls.entry(stream).or_default();
        call.frames += 1;
        if call.frames <= UNANSWERED_MAX && call.held.is_empty() {
            return put_frame(&mut self.output, stream, payload);
        }
        self.has_held = true;
        call.held.extend_from_slice(payload);
        if call.held.len() >= LARGE_BYTES {
            put_frame(&mut self.output, stream, &call.held);
            call.held.clear();
        }
    }

    /// Whether a frame may be added to the output.
    fn is_between_frames(&self) -> bool {
        self.passing.is_between_frames() && !self.is_in_headers
    }

    /// Passes on what is held for a call that has responded.
    fn answered(&mut self, stream: u32) {
        if self.is_between_frames()
            && let Some(call) = self.calls.remove(&stream)
        {
            put_frame(&mut self.output, stream, &call.held);
        }
    }

    /// Passes on what is held for all calls, as soon as no other frame is passing.
    fn release(&mut self) {
        self.is_release_due = !self.is_between_frames();
        if !self.is_release_due {
            for (stream, call) in &mut self.calls {
                put_frame(&mut self.output, *stream, &std::mem::take(&mut call.held));
            }
            self.has_held = false;
        }
    }
}

/// An HTTP/2 connection of a server; see the module documentation.
pub struct SmallFrames<S> {
    inner: S,
    untouched_frames: usize,
    joiner: Joiner,
    outgoing: FrameTracker,
    /// Ends the time for which bytes are held.
    timer: Option<Pin<Box<Sleep>>>,
}

impl<S> SmallFrames<S> {
    /// Wraps a new connection.
    pub fn new(inner: S) -> Self {
        SmallFrames {
            inner,
            untouched_frames: 0,
            joiner: Joiner {
                passing: FrameTracker::of_client(),
                is_in_headers: false,
                incomplete: Vec::new(),
                calls: BTreeMap::new(),
                has_held: false,
                is_release_due: false,
                output: BytesMut::new(),
            },
            outgoing: FrameTracker::default(),
            timer: None,
        }
    }

    fn release_when_due(&mut self, cx: &mut Context<'_>) {
        if self.joiner.has_held && !self.joiner.is_release_due {
            let timer = (self.timer).get_or_insert_with(|| Box::pin(tokio::time::sleep(HOLD_MAX)));
            if timer.as_mut().poll(cx).is_ready() {
                self.joiner.release();
                self.timer = None;
            }
        }
    }

    fn went_out(&mut self, bytes: &[u8], cx: &Context<'_>) {
        let before = self.joiner.output.len();
        self.outgoing.walk(bytes, |frame| {
            if matches!(frame.kind, DATA | HEADERS) {
                self.joiner.answered(frame.stream);
            }
        });
        if self.joiner.output.len() > before {
            // One task reads and writes the connection.
            cx.waker().wake_by_ref();
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for SmallFrames<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        loop {
            this.release_when_due(cx);
            let output = &mut this.joiner.output;
            if !output.is_empty() {
                let count = output.len().min(buf.remaining());
                buf.put_slice(output.get(..count).unwrap_or_default());
                output.advance(count);
                if output.is_empty() {
                    // An idle connection keeps no buffer.
                    *output = BytesMut::new();
                }
                return Poll::Ready(Ok(()));
            }
            let before = buf.filled().len();
            ready!(Pin::new(&mut this.inner).poll_read(cx, buf))?;
            let fresh = buf.filled().get(before..).unwrap_or_default();
            if this.untouched_frames < UNTOUCHED_FRAMES {
                this.untouched_frames += this.joiner.follow(fresh);
                return Poll::Ready(Ok(()));
            }
            if fresh.is_empty() {
                this.joiner.release();
                if this.joiner.output.is_empty() {
                    return Poll::Ready(Ok(()));
                }
            }
            this.joiner.feed(fresh);
            buf.set_filled(before);
        }
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for SmallFrames<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let written = ready!(Pin::new(&mut this.inner).poll_write(cx, buf))?;
        this.went_out(buf.get(..written).unwrap_or(buf), cx);
        Poll::Ready(Ok(written))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let written = ready!(Pin::new(&mut this.inner).poll_write_vectored(cx, bufs))?;
        let mut left = written;
        for buf in bufs {
            let part = buf.get(..left).unwrap_or(buf);
            this.went_out(part, cx);
            left -= part.len();
        }
        Poll::Ready(Ok(written))
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().inner).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().inner).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::frames::PREFACE;

    /// The payload of each stream, and the frames other than plain DATA with their position in it.
    type Content = (BTreeMap<u32, Vec<u8>>, Vec<(u8, u8, u32, usize)>);

    /// Also returns the number of small frames.
    fn parse(mut bytes: &[u8]) -> (Content, usize) {
        let ((mut data, mut others), mut small) = (Content::default(), 0);
        let mut is_in_headers = false;
        while let Some((header, rest)) = bytes.split_first_chunk() {
            let frame = FrameHeader::parse(*header);
            assert_eq!(is_in_headers, frame.kind == CONTINUATION);
            is_in_headers = frame.kind == HEADERS;
            let own = data.entry(frame.stream).or_default();
            if frame.kind != DATA || frame.flags != 0 {
                others.push((frame.kind, frame.flags, frame.stream, own.len()));
            }
            own.extend(&rest[..frame.length]);
            small += usize::from(is_small(frame));
            bytes = &rest[frame.length..];
        }
        assert!(bytes.is_empty());
        ((data, others), small)
    }

    #[test]
    fn each_call_gets_the_same_bytes_in_fewer_frames_however_the_input_is_cut() {
        let mut input = Vec::new();
        let mut add = |kind: u8, flags: u8, stream: u8, length: u16, byte: u8| {
            let [high, low] = length.to_be_bytes();
            input.extend([0, high, low, kind, flags, 0, 0, 0, stream]);
            input.extend(vec![byte; length.into()]);
        };
        for round in 0..5_000_u32 {
            add(DATA, 0, 1, 15, round as u8);
            add(DATA, 0, 3, 7, round as u8);
            match round % 1_000 {
                100 => add(DATA, 0, 1, 3_000, 1),
                200 => add(DATA, 8, 3, 20, 0),
                300 => {
                    add(HEADERS, 0, 5, 30, 2);
                    add(CONTINUATION, END_HEADERS, 5, 30, 3);
                }
                _ => {}
            }
        }
        add(DATA, 1, 1, 0, 0);
        for cut in [1, 7, 24, 1_000, 16_384] {
            let mut joiner = SmallFrames::new(()).joiner;
            joiner.follow(PREFACE);
            for (index, part) in input.chunks(cut).enumerate() {
                joiner.feed(part);
                if index * cut % 40_000 < cut {
                    joiner.answered(1);
                }
                if joiner.is_in_headers {
                    joiner.release();
                }
            }
            joiner.release();
            let (content, small) = parse(&joiner.output);
            assert!(content == parse(&input).0, "pieces of {cut} bytes");
            assert!(
                small < 500,
                "{small} small frames with pieces of {cut} bytes"
            );
        }
    }
}
