//! The server side of WebSocket frames (RFC 6455).
//!
//! With `tungstenite`, a client that sends invalid UTF-8 would lose the gateway's error message: the crate ends the
//! connection instead. The test `a_text_message_with_invalid_utf8_gets_the_gateways_error` shows that message.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use sha1::{Digest as _, Sha1};

/// The value that RFC 6455 appends to the client's key to compute the handshake response.
const GUID: &str = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
/// Length of a client's key, in bytes.
const KEY_LEN: usize = 16;
/// Maximum payload of a control frame, in bytes.
const CONTROL_MAX: u64 = 125;

/// Status codes for closing a connection.
pub mod close {
    /// The client violated the protocol.
    pub const PROTOCOL: u16 = 1002;
    /// A message exceeds the size limit.
    pub const TOO_BIG: u16 = 1009;
}

/// Whether a client's key is valid.
pub fn is_key(key: &str) -> bool {
    STANDARD
        .decode(key)
        .is_ok_and(|bytes| bytes.len() == KEY_LEN)
}

/// Returns the `Sec-WebSocket-Accept` value for a client's key.
pub fn accept_key(key: &str) -> String {
    STANDARD.encode(Sha1::new().chain_update(key).chain_update(GUID).finalize())
}

/// An event from a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// A complete text or binary message.
    Message(Vec<u8>),
    /// A ping with its payload.
    Ping(Vec<u8>),
    /// A pong.
    Pong,
    /// The client closes the connection, with an optional status code.
    Close(Option<u16>),
}

/// Why the connection must be closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The frame is invalid.
    #[error("a frame that breaks the rules")]
    Protocol,
    /// The message exceeds the size limit.
    #[error("a message that is too large")]
    TooLarge,
}

impl FrameError {
    /// Returns the status code for closing the connection.
    pub fn reason(self) -> u16 {
        match self {
            FrameError::Protocol => close::PROTOCOL,
            FrameError::TooLarge => close::TOO_BIG,
        }
    }
}

/// Decodes frames from incoming data.
#[derive(Debug)]
pub struct FrameDecoder {
    arrived: Vec<u8>,
    /// A fragmented message that is not complete yet.
    begun: Option<Vec<u8>>,
    limit: usize,
}

/// The header of a frame.
struct Header {
    last: bool,
    kind: u8,
    mask: [u8; 4],
    start: usize,
    length: u64,
}

const CONTINUED: u8 = 0;
const TEXT: u8 = 1;
const BINARY: u8 = 2;
const CLOSE: u8 = 8;
const PING: u8 = 9;
const PONG: u8 = 10;
/// The bit that marks the last frame of a message.
const LAST: u8 = 0x80;

impl FrameDecoder {
    /// Creates a decoder with a size limit for a message.
    pub fn new(limit: usize) -> Self {
        FrameDecoder {
            arrived: Vec::new(),
            begun: None,
            limit,
        }
    }

    /// Adds received data. Take all events before adding more.
    pub fn push(&mut self, piece: &[u8]) {
        self.arrived.extend_from_slice(piece);
    }

    /// Returns the next event; `None` if more data is needed.
    ///
    /// # Errors
    /// The client sent an invalid or too large frame.
    pub fn next_event(&mut self) -> Result<Option<Event>, FrameError> {
        loop {
            let Some(header) = self.header()? else {
                return Ok(None);
            };
            let room = self.limit - self.begun.as_ref().map_or(0, Vec::len).min(self.limit);
            let length = usize::try_from(header.length).map_err(|_| FrameError::TooLarge)?;
            if header.kind < CLOSE && length > room {
                return Err(FrameError::TooLarge);
            }
            let end = header.start + length;
            if self.arrived.len() < end {
                return Ok(None);
            }
            let rest = self.arrived.split_off(end);
            let mut payload = std::mem::replace(&mut self.arrived, rest);
            payload.drain(..header.start);
            for (byte, mask) in payload.iter_mut().zip(header.mask.iter().cycle()) {
                *byte ^= mask;
            }
            match header.kind {
                TEXT | BINARY if self.begun.is_none() => self.begun = Some(payload),
                CONTINUED => match &mut self.begun {
                    Some(begun) => begun.append(&mut payload),
                    None => return Err(FrameError::Protocol),
                },
                CLOSE => {
                    let reason = match payload.as_slice() {
                        [] => None,
                        [a, b, ..] => Some(u16::from_be_bytes([*a, *b])),
                        [_] => return Err(FrameError::Protocol),
                    };
                    return Ok(Some(Event::Close(reason)));
                }
                PING => return Ok(Some(Event::Ping(payload))),
                PONG => return Ok(Some(Event::Pong)),
                _ => return Err(FrameError::Protocol),
            }
            if header.last
                && let Some(message) = self.begun.take()
            {
                return Ok(Some(Event::Message(message)));
            }
        }
    }

    fn header(&self) -> Result<Option<Header>, FrameError> {
        let [first, second, rest @ ..] = self.arrived.as_slice() else {
            return Ok(None);
        };
        let (last, kind) = (first & 0x80 != 0, first & 0x0f);
        // Reserved bits are invalid because no extension was negotiated, and clients must mask their frames.
        if first & 0x70 != 0 || second & 0x80 == 0 {
            return Err(FrameError::Protocol);
        }
        let (length, rest) = match (second & 0x7f, rest) {
            (126, [a, b, rest @ ..]) => (u64::from(u16::from_be_bytes([*a, *b])), rest),
            (127, [a, b, c, d, e, f, g, h, rest @ ..]) => {
                (u64::from_be_bytes([*a, *b, *c, *d, *e, *f, *g, *h]), rest)
            }
            (126 | 127, _) => return Ok(None),
            (length, rest) => (u64::from(length), rest),
        };
        if kind >= CLOSE && (!last || length > CONTROL_MAX) {
            return Err(FrameError::Protocol);
        }
        let [a, b, c, d, rest @ ..] = rest else {
            return Ok(None);
        };
        Ok(Some(Header {
            last,
            kind,
            mask: [*a, *b, *c, *d],
            start: self.arrived.len() - rest.len(),
            length,
        }))
    }
}

/// Encodes a frame whose first byte is `first`.
fn frame(first: u8, payload: &[u8]) -> Vec<u8> {
    let mut frame = Vec::with_capacity(10 + payload.len());
    frame.push(first);
    match (u8::try_from(payload.len()), u16::try_from(payload.len())) {
        (Ok(length @ ..126), _) => frame.push(length),
        (_, Ok(length)) => {
            frame.push(126);
            frame.extend_from_slice(&length.to_be_bytes());
        }
        _ => {
            frame.push(127);
            frame.extend_from_slice(&(payload.len() as u64).to_be_bytes());
        }
    }
    frame.extend_from_slice(payload);
    frame
}

/// Encodes a part of a text message. A whole message is its first and its last part.
pub fn text_fragment(payload: &[u8], is_first: bool, is_last: bool) -> Vec<u8> {
    let kind = if is_first { TEXT } else { CONTINUED };
    frame(if is_last { LAST | kind } else { kind }, payload)
}

/// Encodes the response to a ping.
pub fn pong_frame(payload: &[u8]) -> Vec<u8> {
    frame(LAST | PONG, payload)
}

/// Encodes a close frame with an optional status code.
pub fn close_frame(reason: Option<u16>) -> Vec<u8> {
    match reason {
        Some(reason) => frame(LAST | CLOSE, &reason.to_be_bytes()),
        None => frame(LAST | CLOSE, &[]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Encodes a masked frame, as clients send it.
    fn sent(first: u8, payload: &[u8]) -> Vec<u8> {
        let mut frame = vec![first];
        match payload.len() {
            length @ ..126 => frame.push(0x80 | length as u8),
            length @ ..65536 => {
                frame.push(0x80 | 126);
                frame.extend((length as u16).to_be_bytes());
            }
            length => {
                frame.push(0x80 | 127);
                frame.extend((length as u64).to_be_bytes());
            }
        }
        let mask = [1, 2, 3, 4];
        frame.extend(mask);
        frame.extend(payload.iter().zip(mask.iter().cycle()).map(|(a, b)| a ^ b));
        frame
    }

    fn heard(bytes: &[u8], size: usize) -> (Vec<Event>, Option<FrameError>) {
        let mut frames = FrameDecoder::new(100_000);
        let mut heard = Vec::new();
        for piece in bytes.chunks(size) {
            frames.push(piece);
            loop {
                match frames.next_event() {
                    Ok(Some(said)) => heard.push(said),
                    Ok(None) => break,
                    Err(broken) => return (heard, Some(broken)),
                }
            }
        }
        (heard, None)
    }

    #[test]
    fn fragmented_websocket_messages_are_reassembled() {
        let long = vec![7; 70_000];
        let bytes = [
            sent(0x81, b"one"),
            sent(0x01, b"t"),
            sent(0x89, b"there?"),
            sent(0x00, b"w"),
            sent(0x80, b"o"),
            sent(0x82, &long),
            sent(0x82, &[5; 300]),
            sent(0x8a, b""),
            sent(0x88, &1000_u16.to_be_bytes()),
        ]
        .concat();
        for size in [1, 2, 3, 1000, bytes.len()] {
            let (heard, broken) = heard(&bytes, size);
            assert_eq!(broken, None);
            assert_eq!(
                heard,
                [
                    Event::Message(b"one".to_vec()),
                    Event::Ping(b"there?".to_vec()),
                    Event::Message(b"two".to_vec()),
                    Event::Message(long.clone()),
                    Event::Message(vec![5; 300]),
                    Event::Pong,
                    Event::Close(Some(1000)),
                ]
            );
        }
    }

    #[test]
    fn invalid_client_frames_close_the_websocket() {
        for (bytes, wanted) in [
            (vec![0x81, 0x01, b'x'], FrameError::Protocol),
            (sent(0xc1, b"x"), FrameError::Protocol),
            (sent(0x83, b"x"), FrameError::Protocol),
            (sent(0x80, b"x"), FrameError::Protocol),
            (sent(0x09, b"x"), FrameError::Protocol),
            (sent(0x88, b"x"), FrameError::Protocol),
            (
                [sent(0x01, b"x"), sent(0x81, b"y")].concat(),
                FrameError::Protocol,
            ),
            (sent(0x89, &[0; 126]), FrameError::Protocol),
            (sent(0x81, &[0; 100_001]), FrameError::TooLarge),
            (
                [sent(0x01, &[0; 60_000]), sent(0x80, &[0; 60_000])].concat(),
                FrameError::TooLarge,
            ),
            (
                vec![
                    0x81, 0xff, 255, 255, 255, 255, 255, 255, 255, 255, 0, 0, 0, 0,
                ],
                FrameError::TooLarge,
            ),
        ] {
            assert_eq!(heard(&bytes, 7).1, Some(wanted), "{:?}", bytes.get(..4));
        }
    }

    #[test]
    fn outgoing_frames_have_a_length_prefix() {
        assert_eq!(text_fragment(b"ab", true, true), [0x81, 2, b'a', b'b']);
        assert_eq!(
            text_fragment(&[0; 126], true, true).get(..4),
            Some(&[0x81, 126, 0, 126][..])
        );
        let long = text_fragment(&[0; 65536], true, true);
        assert_eq!(
            long.get(..10),
            Some(&[0x81, 127, 0, 0, 0, 0, 0, 1, 0, 0][..])
        );
        assert_eq!(pong_frame(b"x"), [0x8a, 1, b'x']);
        assert_eq!(close_frame(Some(1000)), [0x88, 2, 3, 232]);
        // The example in RFC 6455.
        assert_eq!(
            accept_key("dGhlIHNhbXBsZSBub25jZQ=="),
            "s3pPLMBiTxaQ9kYGzzhZRbK+xOo="
        );
        assert!(is_key("dGhlIHNhbXBsZSBub25jZQ==") && !is_key("dGhlIHNhbXBsZQ==") && !is_key(""));
    }
}
