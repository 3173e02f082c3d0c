//! Accepts HTTP/2 requests whose `:authority` or `:path` is invalid.
//!
//! Go clients send a socket's path as the authority (`/run/etcd.sock`, or `%2Frun%2Fetcd.sock`). Clients of etcd 3.4
//! send the endpoint's whole URL when they dial a single member (`etcdctl endpoint status`). The HTTP/2 library
//! rejects such a request before any handler sees it, and has no option to accept it. This layer therefore parses the
//! first header block of every connection. If its authority is valid, the rest of the connection passes unchanged, at
//! no cost. If not, all incoming header blocks are decoded and encoded again with `localhost` as the authority; other
//! frames pass unchanged. A client uses one authority for the whole connection, so checking the first request is
//! enough.
//!
//! The library also rejects a `:path` without a leading slash, which gRPC's own server answers with a status. If the
//! first request has such a path, the path becomes the query of `/` (see [`malformed_path`]).

use std::borrow::Cow;
use std::cell::RefCell;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Buf, BytesMut};
use ferrite_net::delegate_write;
use http::Uri;
use http::uri::Authority;
use loona_hpack::Decoder;
use loona_hpack::huffman::HuffmanDecoder;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::net::frames::PREFACE;

const FRAME_HEADER: usize = 9;
/// Maximum size of an incoming frame's payload: the protocol's default, which we never raise.
const FRAME_MAX: usize = 16_384;
/// Maximum size of a header block, encoded or decoded. The library enforces a lower limit of its own.
const BLOCK_MAX: usize = 256 << 10;
/// Maximum size of the client's HPACK table: the protocol's default, which we never raise.
const TABLE_MAX: usize = 4_096;
const READ_BYTES: usize = 16 << 10;

const HEADERS: u8 = 1;
const CONTINUATION: u8 = 9;
const END_STREAM: u8 = 0x1;
const END_HEADERS: u8 = 0x4;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;

/// Position in the incoming bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// Before the end of the connection preface.
    Preface,
    /// Between two frames, or this many bytes before the end of a frame that passes unchanged.
    Frames(usize),
    /// Everything passes unchanged: the authority is valid, or the input is not valid HTTP/2 and the library reports
    /// the error.
    Passthrough,
}

/// A header block that is not complete yet.
struct Block {
    stream: [u8; 4],
    ends_stream: bool,
    encoded: Vec<u8>,
    /// The received frames, passed on if nothing has to be rewritten.
    frames: Vec<u8>,
    /// Total size of its frames. The limit also stops endless CONTINUATION frames that carry almost nothing.
    taken: usize,
}

struct HeaderRewriter {
    phase: Phase,
    held: BytesMut,
    block: Option<Block>,
    decoder: Decoder<'static>,
    /// The first header block had an invalid authority or path.
    rewriting: bool,
}

impl HeaderRewriter {
    fn new() -> Self {
        let mut decoder = Decoder::new();
        decoder.set_max_allowed_table_size(TABLE_MAX);
        HeaderRewriter {
            phase: Phase::Preface,
            held: BytesMut::new(),
            block: None,
            decoder,
            rewriting: false,
        }
    }

    /// Whether all further input passes unchanged and none is buffered.
    fn is_clear(&self) -> bool {
        matches!(self.phase, Phase::Passthrough) && self.held.is_empty()
    }

    /// Takes input and appends to `out` what can be passed on.
    fn feed(&mut self, bytes: &[u8], out: &mut BytesMut) -> io::Result<()> {
        self.held.extend_from_slice(bytes);
        loop {
            match self.phase {
                Phase::Passthrough => {
                    out.extend_from_slice(&self.held);
                    self.held.clear();
                    return Ok(());
                }
                Phase::Preface => {
                    let known = self.held.len().min(PREFACE.len());
                    if self.held[..known] != PREFACE[..known] {
                        self.phase = Phase::Passthrough;
                    } else if known < PREFACE.len() {
                        return Ok(());
                    } else {
                        self.phase = Phase::Frames(known);
                    }
                }
                Phase::Frames(0) => {
                    if !self.frame(out)? {
                        return Ok(());
                    }
                }
                Phase::Frames(passing) => {
                    let now = passing.min(self.held.len());
                    out.extend_from_slice(&self.held[..now]);
                    self.held.advance(now);
                    self.phase = Phase::Frames(passing - now);
                    if now < passing {
                        return Ok(());
                    }
                }
            }
        }
    }

    /// Processes the next frame. Returns `false` if more input is needed.
    fn frame(&mut self, out: &mut BytesMut) -> io::Result<bool> {
        let Some(header) = self.held.first_chunk::<FRAME_HEADER>() else {
            return Ok(false);
        };
        let [a, b, c, kind, flags, stream @ ..] = *header;
        let whole = FRAME_HEADER + u32::from_be_bytes([0, a, b, c]) as usize;
        if (kind != HEADERS && kind != CONTINUATION) || whole > FRAME_HEADER + FRAME_MAX {
            self.phase = Phase::Frames(whole);
            return Ok(true);
        }
        if self.held.len() < whole {
            return Ok(false);
        }
        let payload = &self.held[FRAME_HEADER..whole];
        let block = match (kind, self.block.take()) {
            (HEADERS, None) => fragment(payload, flags).map(|encoded| Block {
                stream,
                ends_stream: flags & END_STREAM != 0,
                encoded: encoded.to_vec(),
                frames: Vec::new(),
                taken: 0,
            }),
            (CONTINUATION, Some(mut block)) if block.stream == stream => {
                block.encoded.extend_from_slice(payload);
                Some(block)
            }
            _ => None,
        };
        let Some(block) = block else {
            self.phase = Phase::Passthrough;
            return Ok(true);
        };
        let mut block = block;
        block.taken += whole;
        if !self.rewriting {
            block.frames.extend_from_slice(&self.held[..whole]);
        } else if block.taken > BLOCK_MAX {
            return Err(too_large());
        }
        self.held.advance(whole);
        if block.taken > BLOCK_MAX {
            self.pass(&block, out);
        } else if flags & END_HEADERS == 0 {
            self.block = Some(block);
        } else if !self.rewriting && valid_beginning(&block.encoded).is_some() {
            self.pass(&block, out);
        } else {
            match self.reencode(&block.encoded) {
                Ok(anew) if self.rewriting || anew.rewritten => {
                    self.rewriting = true;
                    write(&block, &anew.headers, out);
                }
                Err(error) if self.rewriting => return Err(error),
                // The library reports the error of a header block that cannot be decoded.
                Ok(_) | Err(_) => self.pass(&block, out),
            }
        }
        Ok(true)
    }

    /// Passes on the buffered frames, and all further input unchanged.
    fn pass(&mut self, block: &Block, out: &mut BytesMut) {
        out.extend_from_slice(&block.frames);
        self.phase = Phase::Passthrough;
    }

    /// Encodes the same headers again, without references to an HPACK table.
    fn reencode(&mut self, encoded: &[u8]) -> io::Result<ReencodedBlock> {
        let mut headers = Vec::new();
        let mut rewritten = false;
        self.decoder
            .decode_with_cb(encoded, |name, value| {
                let value = match replacement_for(&name, &value) {
                    Some(replacement) => {
                        rewritten = true;
                        Cow::Owned(replacement)
                    }
                    None => Cow::Borrowed(&*value),
                };
                // Past the limit, stop collecting; the length still shows that it was exceeded.
                if headers.len() <= BLOCK_MAX {
                    headers.push(0);
                    text(&name, &mut headers);
                    text(&value, &mut headers);
                }
            })
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error.to_string()))?;
        if headers.len() > BLOCK_MAX {
            return Err(too_large());
        }
        Ok(ReencodedBlock { headers, rewritten })
    }
}

/// A header block without references to an HPACK table.
struct ReencodedBlock {
    headers: Vec<u8>,
    /// At least one value was replaced.
    rewritten: bool,
}

/// Returns `Some` if a header block begins with a valid authority and path, in the form that most clients use.
///
/// [`Decoder`] builds a Huffman table for each string, which would take longer than all the rest of a new connection.
fn valid_beginning(mut block: &[u8]) -> Option<()> {
    thread_local!(static HUFFMAN: RefCell<HuffmanDecoder> = RefCell::new(HuffmanDecoder::new()));
    let (mut has_authority, mut has_path) = (false, false);
    while !(has_authority && has_path) {
        // RFC 7541, section 6: a method or a scheme from the static table, or a name from that table and a literal value.
        let (name, is_found) = match block.split_off_first()? {
            0x82 | 0x83 | 0x86 | 0x87 => continue,
            0x01 | 0x41 => (":authority", &mut has_authority),
            0x04 | 0x05 | 0x44 | 0x45 => (":path", &mut has_path),
            _ => return None,
        };
        let head = *block
            .split_off_first()
            .filter(|head| *head & 0x7f != 0x7f)?;
        let value = block.split_off(..usize::from(head & 0x7f))?;
        let value = match head & 0x80 {
            0 => Cow::Borrowed(value),
            _ => HUFFMAN.with_borrow_mut(|it| it.decode(value)).ok()?.into(),
        };
        *is_found = true;
        replacement_for(name.as_bytes(), &value)
            .is_none()
            .then_some(())?;
    }
    Some(())
}

/// Returns the replacement for a header's value that the library would reject.
fn replacement_for(name: &[u8], value: &[u8]) -> Option<Vec<u8>> {
    match name {
        b":authority" if Authority::try_from(value).is_err() => Some(b"localhost".to_vec()),
        b":path" if !value.starts_with(b"/") && value != b"*" && !value.is_empty() => {
            Some([NO_PATH.as_bytes(), value].concat())
        }
        _ => None,
    }
}

/// Prefix for a path without a leading slash.
const NO_PATH: &str = "/?";

/// Returns the `:path` that the client sent, if it has no leading slash.
pub fn malformed_path(uri: &Uri) -> Option<&str> {
    uri.path_and_query()?.as_str().strip_prefix(NO_PATH)
}

fn too_large() -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!("the headers of a request have more than {BLOCK_MAX} bytes"),
    )
}

/// Returns the header block fragment in a frame's payload.
fn fragment(payload: &[u8], flags: u8) -> Option<&[u8]> {
    let (padding, rest) = if flags & PADDED == 0 {
        (0, payload)
    } else {
        let (length, rest) = payload.split_first()?;
        (usize::from(*length), rest)
    };
    let rest = if flags & PRIORITY == 0 {
        rest
    } else {
        rest.get(5..)?
    };
    rest.get(..rest.len().checked_sub(padding)?)
}

/// Encodes an HPACK string: its length with a seven-bit prefix, then the bytes.
fn text(bytes: &[u8], out: &mut Vec<u8>) {
    let mut rest = bytes.len();
    if rest < 0x7f {
        out.push(u8::try_from(rest).unwrap_or_default());
    } else {
        out.push(0x7f);
        rest -= 0x7f;
        while rest >= 0x80 {
            out.push(u8::try_from(rest % 0x80).unwrap_or_default() | 0x80);
            rest /= 0x80;
        }
        out.push(u8::try_from(rest).unwrap_or_default());
    }
    out.extend_from_slice(bytes);
}

fn write(block: &Block, headers: &[u8], out: &mut BytesMut) {
    let mut kind = HEADERS;
    let mut flags = if block.ends_stream { END_STREAM } else { 0 };
    let mut rest = headers;
    loop {
        let (now, later) = rest.split_at(rest.len().min(FRAME_MAX));
        if later.is_empty() {
            flags |= END_HEADERS;
        }
        let length = u32::try_from(now.len()).unwrap_or_default().to_be_bytes();
        out.extend_from_slice(&length[1..]);
        out.extend_from_slice(&[kind, flags]);
        out.extend_from_slice(&block.stream);
        out.extend_from_slice(now);
        if later.is_empty() {
            return;
        }
        (kind, flags, rest) = (CONTINUATION, 0, later);
    }
}

/// A connection whose incoming header blocks are rewritten if necessary.
pub struct AuthorityRewrite<S> {
    inner: S,
    filter: HeaderRewriter,
    ready: BytesMut,
    scratch: Box<[u8]>,
}

impl<S> AuthorityRewrite<S> {
    /// Wraps a new connection.
    pub fn new(inner: S) -> Self {
        AuthorityRewrite {
            inner,
            filter: HeaderRewriter::new(),
            ready: BytesMut::new(),
            scratch: vec![0; READ_BYTES].into_boxed_slice(),
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for AuthorityRewrite<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        loop {
            if !this.ready.is_empty() {
                let now = this.ready.len().min(buf.remaining());
                buf.put_slice(&this.ready[..now]);
                this.ready.advance(now);
                return Poll::Ready(Ok(()));
            }
            if this.filter.is_clear() {
                this.scratch = Box::default();
                return Pin::new(&mut this.inner).poll_read(cx, buf);
            }
            let mut read = ReadBuf::new(&mut this.scratch);
            match Pin::new(&mut this.inner).poll_read(cx, &mut read) {
                Poll::Ready(Ok(())) => {}
                other => return other,
            }
            if read.filled().is_empty() {
                return Poll::Ready(Ok(()));
            }
            this.filter.feed(read.filled(), &mut this.ready)?;
        }
    }
}

delegate_write!({<S: AsyncWrite + Unpin>} AuthorityRewrite<S>, AuthorityRewrite { inner, .. } => inner);

#[cfg(test)]
mod tests {
    use super::*;
    use loona_hpack::Encoder;

    fn framed(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        let length = u32::try_from(payload.len()).expect("short").to_be_bytes();
        [&length[1..], &[kind, flags, 0, 0, 0, 1], payload].concat()
    }

    fn passed(input: &[u8], step: usize) -> io::Result<Vec<u8>> {
        let mut filter = HeaderRewriter::new();
        let mut out = BytesMut::new();
        for bytes in input.chunks(step) {
            filter.feed(bytes, &mut out)?;
        }
        Ok(out.to_vec())
    }

    fn headers(mut frames: &[u8]) -> Vec<(String, String)> {
        let mut decoder = Decoder::new();
        let mut all = Vec::new();
        while let Some(header) = frames.first_chunk::<FRAME_HEADER>() {
            let length = u32::from_be_bytes([0, header[0], header[1], header[2]]) as usize;
            let payload = &frames[FRAME_HEADER..FRAME_HEADER + length];
            if header[3] == HEADERS {
                let decoded = decoder.decode(payload).expect("a whole block");
                let text = |bytes: Vec<u8>| String::from_utf8(bytes).expect("text");
                all.extend(decoded.into_iter().map(|(n, v)| (text(n), text(v))));
            }
            frames = &frames[FRAME_HEADER + length..];
        }
        all
    }

    #[test]
    fn only_a_valid_authority_and_path_pass_without_the_decoder() {
        // RFC 7541, appendix C.4.1, has this authority: `www.example.com`.
        let valid = b"\x41\x8c\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff";
        let passes = |path: &[u8], authority: &[u8]| {
            valid_beginning(&[b"\x83\x86", path, authority].concat()).is_some()
        };
        assert!(passes(b"\x45\x02/a", valid));
        assert!(!passes(b"\x45\x02ab", valid));
        assert!(!passes(b"\x45\x02/a", b"\x41\x05/sock"));
        assert!(!passes(b"\x45\x02/a", &valid[..9]));
    }

    #[test]
    fn a_socket_path_in_the_authority_is_rewritten_and_other_headers_stay() {
        let mut encoder = Encoder::new();
        let list: &[(&[u8], &[u8])] = &[
            (b":method", b"POST"),
            (b":authority", b"/run/etcd.sock"),
            (b"token", b"t"),
        ];
        let first = encoder.encode(list.iter().copied());
        // The second block refers to the tables that the first one filled.
        let second = encoder.encode(list.iter().copied());
        let good = encoder.encode([(&b":authority"[..], &b"h:1"[..])]);
        let mut padded = vec![2, 0, 0, 0, 0, 0];
        padded.extend_from_slice(&second);
        padded.extend_from_slice(&[0, 0]);
        let (head, tail) = first.split_at(3);
        let input = [
            PREFACE.to_vec(),
            framed(4, 0, &[0; 6]),
            framed(HEADERS, 0, head),
            framed(CONTINUATION, END_HEADERS, tail),
            framed(0, 1, b"data"),
            framed(HEADERS, END_HEADERS | PADDED | PRIORITY, &padded),
            framed(HEADERS, END_HEADERS | END_STREAM, &good),
        ]
        .concat();
        for step in [1, 7, input.len()] {
            let out = passed(&input, step).expect("good frames");
            let frames = out.strip_prefix(PREFACE).expect("the preface first");
            let got = headers(frames);
            let got: Vec<(&str, &str)> =
                got.iter().map(|(n, v)| (n.as_str(), v.as_str())).collect();
            let wanted = [
                (":method", "POST"),
                (":authority", "localhost"),
                ("token", "t"),
            ];
            assert_eq!(got[..3], wanted);
            assert_eq!(got[3..6], wanted);
            assert_eq!(got[6..], [(":authority", "h:1")]);
            assert!(frames.windows(4).any(|four| four == b"data"));
        }
    }

    #[test]
    fn a_connection_with_an_authority_passes_untouched() {
        let mut encoder = Encoder::new();
        let good = encoder.encode([(&b":authority"[..], &b"h:1"[..])]);
        let (head, tail) = good.split_at(1);
        let later = encoder.encode([(&b":authority"[..], &b"http://h:1"[..])]);
        let input = [
            PREFACE.to_vec(),
            framed(4, 0, &[0; 6]),
            framed(HEADERS, 0, head),
            framed(CONTINUATION, END_HEADERS, tail),
            framed(0, 1, b"data"),
            framed(HEADERS, END_HEADERS, &later),
        ]
        .concat();
        for step in [1, 7, input.len()] {
            assert_eq!(passed(&input, step).expect("passes"), input);
        }
    }

    #[test]
    fn a_url_in_the_authority_is_rewritten() {
        let mut encoder = Encoder::new();
        let url = encoder.encode([(&b":authority"[..], &b"http://127.0.0.1:2379"[..])]);
        let input = [PREFACE.to_vec(), framed(HEADERS, END_HEADERS, &url)].concat();
        let out = passed(&input, input.len()).expect("good frames");
        let got = headers(out.strip_prefix(PREFACE).expect("the preface first"));
        assert_eq!(got, [(":authority".to_owned(), "localhost".to_owned())]);
    }

    #[test]
    fn a_path_without_a_slash_arrives_as_it_was_sent() {
        let mut encoder = Encoder::new();
        let path = encoder.encode([(&b":path"[..], &b"grpc.health.v1.Health/Check"[..])]);
        let good = encoder.encode([(&b":path"[..], &b"/etcdserverpb.KV/Range"[..])]);
        let input = [
            PREFACE.to_vec(),
            framed(HEADERS, END_HEADERS, &path),
            framed(HEADERS, END_HEADERS, &good),
        ]
        .concat();
        let out = passed(&input, input.len()).expect("good frames");
        let got = headers(out.strip_prefix(PREFACE).expect("the preface first"));
        let sent = got.iter().map(|(_, value)| {
            let uri: Uri = value.parse().expect("the library takes it");
            malformed_path(&uri).map(str::to_owned)
        });
        let sent: Vec<_> = sent.collect();
        assert_eq!(sent, [Some("grpc.health.v1.Health/Check".to_owned()), None]);
    }

    #[test]
    fn other_protocols_and_broken_frames_pass_unchanged() {
        let request = b"GET /health HTTP/1.1\r\n\r\n";
        assert_eq!(passed(request, 1).expect("passes"), request);
        let broken = [
            PREFACE.to_vec(),
            framed(HEADERS, END_HEADERS | PADDED, &[200, 0]),
        ]
        .concat();
        assert_eq!(passed(&broken, 5).expect("passes"), broken);
    }

    #[test]
    fn long_headers_are_split_into_frames_and_oversized_ones_refused() {
        let mut encoder = Encoder::new();
        let long = vec![b'v'; 5_000];
        let mut list: Vec<(&[u8], &[u8])> = vec![(b":authority", b"/run/etcd.sock")];
        list.extend(vec![(&b"n"[..], &long[..]); 8]);
        let block = encoder.encode(list);
        let mut input = PREFACE.to_vec();
        let pieces: Vec<&[u8]> = block.chunks(FRAME_MAX).collect();
        for (index, piece) in pieces.iter().enumerate() {
            let kind = if index == 0 { HEADERS } else { CONTINUATION };
            let flags = if index + 1 == pieces.len() {
                END_HEADERS
            } else {
                0
            };
            input.extend(framed(kind, flags, piece));
        }
        let out = passed(&input, 4_096).expect("good frames");
        assert!(out.len() > 8 * long.len());
        // An HPACK bomb: 8,000 one-byte references to a header of 3,000 bytes.
        let mut bomb = encoder.encode([(&b"b"[..], &vec![b'x'; 3_000][..])]);
        bomb.extend(vec![0xbe; 8_000]);
        let alone = [PREFACE.to_vec(), framed(HEADERS, END_HEADERS, &bomb)].concat();
        assert_eq!(passed(&alone, alone.len()).expect("passes"), alone);
        let mut encoder = Encoder::new();
        let path = encoder.encode([(&b":authority"[..], &b"/run/etcd.sock"[..])]);
        let mut bomb = encoder.encode([(&b"b"[..], &vec![b'x'; 3_000][..])]);
        bomb.extend(vec![0xbe; 8_000]);
        let after = [
            PREFACE.to_vec(),
            framed(HEADERS, END_HEADERS, &path),
            framed(HEADERS, END_HEADERS, &bomb),
        ]
        .concat();
        assert!(passed(&after, after.len()).is_err());
    }

    #[test]
    fn endless_continuation_frames_are_refused() {
        let empty = framed(CONTINUATION, 0, &[]);
        let many = 2 * BLOCK_MAX / empty.len();
        let begun = [PREFACE.to_vec(), framed(HEADERS, 0, &[])].concat();
        let mut filter = HeaderRewriter::new();
        let mut out = BytesMut::new();
        filter.feed(&begun, &mut out).expect("passes");
        for _ in 0..many {
            filter.feed(&empty, &mut out).expect("passes");
        }
        // The library gets all frames and applies its own limit.
        assert!(filter.is_clear());
        assert_eq!(out.len(), begun.len() + many * empty.len());

        let path = Encoder::new().encode([(&b":authority"[..], &b"/run/etcd.sock"[..])]);
        let rewritten = [PREFACE.to_vec(), framed(HEADERS, END_HEADERS, &path)].concat();
        let endless = [rewritten, framed(HEADERS, 0, &[]), empty.repeat(many)].concat();
        assert!(passed(&endless, endless.len()).is_err());
    }

    #[test]
    fn clients_cannot_enlarge_the_header_table() {
        let path = Encoder::new().encode([(&b":authority"[..], &b"/run/etcd.sock"[..])]);
        // Changes the table size to 31 + 10,000 before a header.
        let larger = [&[0x3f, 0x90, 0x4e][..], &path].concat();
        let input = [
            PREFACE.to_vec(),
            framed(HEADERS, END_HEADERS, &path),
            framed(HEADERS, END_HEADERS, &larger),
        ]
        .concat();
        assert!(passed(&input, input.len()).is_err());
    }
}
