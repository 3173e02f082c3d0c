//! Receives the message of a call that has only one, and counts its memory before a buffer is allocated.
//!
//! The gRPC library would allocate and decompress without asking. It gets the message from here, in one piece. Whatever is wrong with a
//! request is left as it is, so that the library reports it.

use std::collections::VecDeque;
use std::io::Read as _;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use bytes::Bytes;
use flate2::bufread::GzDecoder;
use http_body::{Body as HttpBody, Frame, SizeHint};
use http_body_util::BodyExt as _;

use crate::grpc::request_body::{PREFIX_BYTES, put_prefix};
use crate::net::memory::{CALL_BYTES, CallMemory, Exhausted, Reservation};

/// A request body whose first frames were read already.
#[derive(Default)]
pub struct Resumed<B> {
    read: VecDeque<Result<Frame<Bytes>, hyper::Error>>,
    rest: B,
    /// The bytes after which the body ends early, if the call has only one message.
    bytes_left: Option<usize>,
}

/// The gRPC library gets at most this many bytes after the only message of a call. That is enough for it to report the surplus.
/// Without a limit, it would first decode a second message of any size.
const SURPLUS_BYTES_MAX: usize = 64;

impl<B> Resumed<B> {
    /// Drops what was received, so that only the decoded request holds its bytes.
    pub fn forget(&mut self) {
        self.read.clear();
    }

    /// Returns the bytes that follow the prefix of the received message.
    pub fn received(&self) -> Option<&[u8]> {
        let data = self.read.front()?.as_ref().ok()?.data_ref()?;
        data.get(PREFIX_BYTES..)
    }
}

impl<B: HttpBody<Data = Bytes, Error = hyper::Error> + Unpin> Resumed<B> {
    /// Wraps a body that was not read.
    pub fn unread(body: B) -> Self {
        Resumed {
            read: VecDeque::new(),
            rest: body,
            bytes_left: None,
        }
    }

    /// Receives the first message of an unread body, and decompresses it if the call `is_compressed`. The whole body can still be read
    /// afterwards. Returns the reservation of the call, which must be held until it is answered.
    ///
    /// # Errors
    /// The requests in progress take too much memory.
    pub async fn receive(
        &mut self,
        receive_max: usize,
        is_compressed: bool,
        memory: Option<&Arc<CallMemory>>,
    ) -> Result<Option<Reservation>, Exhausted> {
        let reserve = |bytes| {
            memory
                .map(|it| it.reserve_request(CALL_BYTES + bytes))
                .transpose()
        };
        let mut data = self.next_data().await.unwrap_or_default();
        if data.len() < PREFIX_BYTES {
            data = self.gather(data, PREFIX_BYTES, memory).await?;
        }
        // The library refuses a message above the maximum unread.
        let length = announced_length(&data).filter(|length| *length <= receive_max);
        let mut reservation = reserve(length.unwrap_or(0))?;
        if let Some(end) = length.map(|length| PREFIX_BYTES + length) {
            if data.len() < end {
                data = self.gather(data, end, memory).await?;
            }
            if is_compressed && let Some([1, _, _, _, _, compressed @ ..]) = data.get(..end) {
                let expected = stated_length(compressed).min(receive_max);
                drop(reservation);
                reservation = reserve(expected.max(compressed.len()))?;
                if let Some(inflated) = inflate(compressed, expected, receive_max) {
                    if inflated.len() > PREFIX_BYTES + expected {
                        // The buffer has grown by doubling.
                        reservation = reserve(2 * inflated.len())?;
                    }
                    self.put_back(Bytes::copy_from_slice(&data[end..]));
                    data = inflated;
                }
            }
        }
        self.bytes_left = announced_length(&data).map(|it| PREFIX_BYTES + it + SURPLUS_BYTES_MAX);
        self.put_back(data);
        Ok(reservation)
    }

    fn put_back(&mut self, data: Bytes) {
        if !data.is_empty() {
            self.read.push_front(Ok(Frame::data(data)));
        }
    }

    /// Returns the next frame if it has data. Keeps any other, after which nothing more is read.
    async fn next_data(&mut self) -> Option<Bytes> {
        if !self.read.is_empty() {
            return None;
        }
        match self.rest.frame().await?.map(Frame::into_data) {
            Ok(Ok(data)) => return Some(data),
            Ok(Err(trailers)) => self.read.push_back(Ok(trailers)),
            Err(error) => self.read.push_back(Err(error)),
        }
        None
    }

    /// Appends frames to `first` until it has at least `length` bytes, or the data ends.
    async fn gather(
        &mut self,
        first: Bytes,
        length: usize,
        memory: Option<&Arc<CallMemory>>,
    ) -> Result<Bytes, Exhausted> {
        let began = Instant::now();
        let _arriving = memory.map(|it| it.await_request(length));
        let mut arrival = memory.map(|it| it.arrival());
        let mut whole = Vec::with_capacity(length);
        whole.extend_from_slice(&first);
        drop(first);
        while whole.len() < length
            && let Some(data) = self.next_data().await
        {
            whole.reserve_exact(data.len());
            whole.extend_from_slice(&data);
            if let Some((memory, arrival)) = memory.zip(arrival.as_mut()) {
                memory.record_progress(data.len());
                arrival.check(length, began.elapsed(), whole.len() >= length)?;
            }
        }
        Ok(whole.into())
    }

    /// Returns the message if the received body is one uncompressed message of at most `receive_max` bytes. The whole body can still be
    /// read afterwards.
    pub async fn peek_message(&mut self, receive_max: usize) -> Option<Bytes> {
        let data = self.read.front()?.as_ref().ok()?.data_ref()?;
        let message = only_message(data, receive_max)?;
        // Some clients end the request with an empty frame.
        if !self.rest.is_end_stream() {
            self.read.extend(self.rest.frame().await);
        }
        let ended = self.rest.is_end_stream() && self.read.iter().skip(1).all(is_empty_data);
        ended.then_some(message)
    }
}

impl<B: HttpBody<Data = Bytes, Error = hyper::Error> + Unpin> HttpBody for Resumed<B> {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let this = self.get_mut();
        if this.bytes_left == Some(0) {
            return Poll::Ready(None);
        }
        let mut frame = match this.read.pop_front() {
            Some(frame) => Some(frame),
            None => ready!(Pin::new(&mut this.rest).poll_frame(cx)),
        };
        let data = frame.as_mut().and_then(|it| it.as_mut().ok()?.data_mut());
        if let Some((data, left)) = data.zip(this.bytes_left.as_mut()) {
            data.truncate(*left);
            *left -= data.len();
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.read.is_empty() && self.rest.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::default()
    }
}

fn announced_length(data: &[u8]) -> Option<usize> {
    let [_compressed, length @ ..] = *data.first_chunk::<PREFIX_BYTES>()?;
    usize::try_from(u32::from_be_bytes(length)).ok()
}

/// The uncompressed length at the end of gzip data. The client may have appended other bytes.
fn stated_length(compressed: &[u8]) -> usize {
    (compressed.last_chunk()).map_or(0, |length| u32::from_le_bytes(*length) as usize)
}

/// Returns the uncompressed message with its prefix; `None` if it is invalid or longer than `receive_max`.
fn inflate(compressed: &[u8], expected: usize, receive_max: usize) -> Option<Bytes> {
    let mut message = Vec::with_capacity(PREFIX_BYTES + expected);
    message.resize(PREFIX_BYTES, 0);
    let mut decoder = GzDecoder::new(compressed).take(receive_max as u64 + 1);
    let length = decoder.read_to_end(&mut message).ok();
    let length = u32::try_from(length.filter(|length| *length <= receive_max)?).ok()?;
    put_prefix(&mut &mut message[..PREFIX_BYTES], length);
    Some(message.into())
}

fn is_empty_data(frame: &Result<Frame<Bytes>, hyper::Error>) -> bool {
    let data = frame.as_ref().ok().and_then(Frame::data_ref);
    data.is_some_and(Bytes::is_empty)
}

/// Returns the message if `data` is exactly one uncompressed message.
pub(super) fn only_message(data: &Bytes, receive_max: usize) -> Option<Bytes> {
    let (prefix, message) = data.split_first_chunk::<PREFIX_BYTES>()?;
    let [compressed, length @ ..] = *prefix;
    let whole = usize::try_from(u32::from_be_bytes(length)).ok()? == message.len();
    (compressed == 0 && whole && message.len() <= receive_max).then(|| data.slice(PREFIX_BYTES..))
}
