//! The server side of WebSocket frames (RFC 6455).
//!
//! `tungstenite` parses and formats the headers. Its `WebSocket` is not used, because it allocates the announced length of a
//! frame at once (`an_announced_length_takes_no_memory`), and cannot write after the end of the client's input
//! (`a_watch_outlives_the_input_of_its_client_but_not_the_client`).

use std::io::Cursor;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
pub use tungstenite::handshake::derive_accept_key;
use tungstenite::protocol::frame::FrameHeader;
use tungstenite::protocol::frame::coding::{CloseCode, Control, Data, OpCode};

/// Length of a client's key, in bytes.
const KEY_LEN: usize = 16;
/// Maximum payload of a control frame, in bytes.
const CONTROL_MAX: u64 = 125;

/// Whether a client's key is valid.
pub fn is_key(key: &str) -> bool {
    STANDARD
        .decode(key)
        .is_ok_and(|bytes| bytes.len() == KEY_LEN)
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
            FrameError::Protocol => CloseCode::Protocol.into(),
            FrameError::TooLarge => CloseCode::Size.into(),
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
        while let Some((header, mut payload)) = self.next_frame()? {
            match (header.opcode, &mut self.begun) {
                (OpCode::Data(Data::Text | Data::Binary), None) => self.begun = Some(payload),
                (OpCode::Data(Data::Continue), Some(begun)) => begun.append(&mut payload),
                (OpCode::Control(Control::Close), _) if payload.len() != 1 => {
                    let reason = payload.first_chunk().copied().map(u16::from_be_bytes);
                    return Ok(Some(Event::Close(reason)));
                }
                (OpCode::Control(Control::Ping), _) => return Ok(Some(Event::Ping(payload))),
                (OpCode::Control(Control::Pong), _) => return Ok(Some(Event::Pong)),
                _ => return Err(FrameError::Protocol),
            }
            if header.is_final {
                return Ok(self.begun.take().map(Event::Message));
            }
        }
        Ok(None)
    }

    /// Returns the next complete frame, with its payload unmasked.
    fn next_frame(&mut self) -> Result<Option<(FrameHeader, Vec<u8>)>, FrameError> {
        let mut cursor = Cursor::new(&self.arrived);
        let parsed = FrameHeader::parse(&mut cursor).map_err(|_| FrameError::Protocol)?;
        let Some((header, length)) = parsed else {
            return Ok(None);
        };
        let mask = header.mask.ok_or(FrameError::Protocol)?;
        let is_control = matches!(header.opcode, OpCode::Control(_));
        // The reserved bits belong to extensions, and none was negotiated.
        let is_extended = header.rsv1 || header.rsv2 || header.rsv3;
        if is_extended || (is_control && (!header.is_final || length > CONTROL_MAX)) {
            return Err(FrameError::Protocol);
        }
        let length = usize::try_from(length).map_err(|_| FrameError::TooLarge)?;
        if !is_control && length > self.limit - self.begun.as_ref().map_or(0, Vec::len) {
            return Err(FrameError::TooLarge);
        }
        let start = cursor.position() as usize;
        if self.arrived.len() - start < length {
            return Ok(None);
        }
        let rest = self.arrived.split_off(start + length);
        let mut payload = std::mem::replace(&mut self.arrived, rest);
        payload.drain(..start);
        for (byte, mask) in payload.iter_mut().zip(mask.iter().cycle()) {
            *byte ^= mask;
        }
        Ok(Some((header, payload)))
    }
}

fn frame(opcode: OpCode, is_final: bool, payload: &[u8]) -> Vec<u8> {
    let header = FrameHeader {
        is_final,
        opcode,
        ..FrameHeader::default()
    };
    let length = payload.len() as u64;
    let mut frame = Vec::with_capacity(header.len(length) + payload.len());
    // Writing to a vector cannot fail.
    let _written = header.format(length, &mut frame);
    frame.extend_from_slice(payload);
    frame
}

/// Encodes a part of a text message. A whole message is its first and its last part.
pub fn text_fragment(payload: &[u8], is_first: bool, is_last: bool) -> Vec<u8> {
    let kind = if is_first { Data::Text } else { Data::Continue };
    frame(OpCode::Data(kind), is_last, payload)
}

/// Encodes the response to a ping.
pub fn pong_frame(payload: &[u8]) -> Vec<u8> {
    frame(OpCode::Control(Control::Pong), true, payload)
}

/// Encodes a close frame with an optional status code.
pub fn close_frame(reason: Option<u16>) -> Vec<u8> {
    let code = reason.map(u16::to_be_bytes);
    let payload = code.as_slice().as_flattened();
    frame(OpCode::Control(Control::Close), true, payload)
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
    fn an_announced_length_takes_no_memory() {
        let mut frames = FrameDecoder::new(100_000);
        frames.push(&sent(0x81, &[0; 100_000])[..20]);
        assert_eq!(frames.next_event(), Ok(None));
        assert!(frames.arrived.capacity() < 1000);
    }

    #[test]
    fn outgoing_frames_have_a_length_prefix() {
        assert_eq!(text_fragment(b"ab", true, true), [0x81, 2, b'a', b'b']);
        assert_eq!(pong_frame(b"x"), [0x8a, 1, b'x']);
        assert_eq!(close_frame(Some(1000)), [0x88, 2, 3, 232]);
        assert!(is_key("dGhlIHNhbXBsZSBub25jZQ==") && !is_key("dGhlIHNhbXBsZQ==") && !is_key(""));
    }
}
