//! Encodes and decodes raft messages on the two kinds of stream. Does no I/O.
//!
//! Decoders receive bytes as they arrive. They allocate at most a fixed multiple of what has arrived, whatever length was
//! announced.

use std::collections::VecDeque;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use ferrite_proto::raftpb::{Entry, Message, MessageType};
use ferrite_proto::{LogIndex, MemberId, Term};
use prost::Message as _;
use prost::encoding::{WireType, encode_key, encode_varint};

/// Longest message on a stream, in bytes.
pub const MESSAGE_LIMIT: u64 = 512 * 1024 * 1024;

/// The buffer for a message grows to its announced length when this fraction of it has arrived.
const ARRIVED_FRACTION: usize = 8;

/// The buffer is larger than its message by this fraction. The start of the next message may arrive together with the end of this one,
/// and must not cause a copy of the buffer.
const SPARE_FRACTION: usize = 32;

/// Memory of one decoded entry besides its data. It counts towards the limit, so that many empty entries cannot
/// exceed it.
const ENTRY_COST: u64 = std::mem::size_of::<Entry>() as u64;

/// Number of the field `entries` in a raft message.
const ENTRIES_FIELD: u32 = 7;

const TYPE_HEARTBEAT: u8 = 0;
const TYPE_ENTRIES: u8 = 1;
const TYPE_MESSAGE: u8 = 2;

/// Why the rest of a stream cannot be decoded.
#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    /// An announced length exceeds the limit.
    #[error("rafthttp: error limit exceeded ({len} bytes announced, at most {limit} allowed)")]
    TooLarge {
        /// Announced length in bytes.
        len: u64,
        /// The limit in bytes.
        limit: u64,
    },
    /// An unknown type byte on a msgapp stream.
    #[error("failed to parse type {0} in msgappv2 stream")]
    UnknownType(u8),
    /// The short form of an append, without an earlier message that it continues.
    #[error("msgappv2 stream continues a message that was never sent")]
    NothingToContinue,
    /// The bytes are not a raft message.
    #[error("failed to unmarshal raft message: {0}")]
    Protobuf(#[from] prost::DecodeError),
}

/// Whether the message is a link heartbeat, which only keeps a stream alive. Such a message must never reach raft.
pub fn is_link_heartbeat(msg: &Message) -> bool {
    msg.msg_type == MessageType::MsgHeartbeat as i32
        && msg.from == MemberId::NONE
        && msg.to == MemberId::NONE
}

/// Creates a link heartbeat.
pub fn link_heartbeat() -> Message {
    Message {
        msg_type: MessageType::MsgHeartbeat as i32,
        ..Default::default()
    }
}

/// Encodes one message with its length in front, as in message streams and snapshot bodies.
pub fn encode_message(msg: &Message, out: &mut BytesMut) {
    let len = msg.encoded_len();
    out.reserve(8 + len);
    out.put_u64(len as u64);
    msg.encode_raw(out);
}

/// Like [`encode_message`], but does not copy large data of entries. Complete parts of the stream go to `parts`, and `out` has what
/// comes after them.
pub fn encode_message_in_parts(msg: &Message, parts: &mut VecDeque<Bytes>, out: &mut BytesMut) {
    if !msg.entries.iter().any(Entry::has_large_data) {
        return encode_message(msg, out);
    }
    out.put_u64(msg.encoded_len() as u64);
    // Protobuf allows fields in any order, so the entries can come last.
    let mut head = msg.clone();
    let entries = std::mem::take(&mut head.entries);
    head.encode_raw(out);
    for entry in &entries {
        encode_key(ENTRIES_FIELD, WireType::LengthDelimited, out);
        encode_varint(entry.encoded_len() as u64, out);
        encode_entry_in_parts(entry, parts, out);
    }
}

fn encode_entry_in_parts(entry: &Entry, parts: &mut VecDeque<Bytes>, out: &mut BytesMut) {
    if entry.has_large_data() {
        entry.encode_before_data(out);
        parts.push_back(out.split().freeze());
        parts.push_back(entry.data.clone());
    } else {
        entry.encode_raw(out);
    }
}

/// Decodes one message. Removes the empty snapshot that members up to etcd 3.6 put into every message.
///
/// # Errors
/// The bytes are not a raft message.
pub fn decode_body(bytes: Bytes) -> Result<Message, prost::DecodeError> {
    let mut msg = Message::decode(bytes)?;
    if let Some(snapshot) = &msg.snapshot {
        let empty = snapshot
            .metadata
            .as_ref()
            .is_none_or(|m| m.index == LogIndex::ZERO);
        if empty && msg.msg_type != MessageType::MsgSnap as i32 {
            msg.snapshot = None;
        }
    }
    Ok(msg)
}

/// The log position that the short form of a msgapp stream continues.
#[derive(Clone, Copy, Debug, Default)]
struct Position {
    term: Term,
    index: LogIndex,
}

impl Position {
    fn after_full(&mut self, msg: &Message) {
        self.term = msg.term;
        self.index = msg.entries.last().map_or(msg.index, |e| e.index);
    }
}

/// Encoder of one msgapp stream. Its state belongs to the connection: a new connection needs a new encoder.
#[derive(Debug, Default)]
pub struct MsgAppEncoder {
    at: Position,
}

impl MsgAppEncoder {
    /// Encodes an append (or the link heartbeat) onto `out`.
    pub fn encode(&mut self, msg: &Message, out: &mut BytesMut) {
        self.encode_entries(msg, out, None);
    }

    /// Like [`MsgAppEncoder::encode`], but does not copy large data. Complete parts of the stream go to `parts`, and `out` has what
    /// comes after them.
    pub fn encode_in_parts(
        &mut self,
        msg: &Message,
        parts: &mut VecDeque<Bytes>,
        out: &mut BytesMut,
    ) {
        self.encode_entries(msg, out, Some(parts));
    }

    fn encode_entries(
        &mut self,
        msg: &Message,
        out: &mut BytesMut,
        mut parts: Option<&mut VecDeque<Bytes>>,
    ) {
        if is_link_heartbeat(msg) {
            out.put_u8(TYPE_HEARTBEAT);
        } else if self.at.index == msg.index
            && self.at.term == msg.log_term
            && msg.log_term == msg.term
            // The short form implies the sender.
            && msg.from != MemberId::NONE
        {
            out.put_u8(TYPE_ENTRIES);
            out.put_u64(msg.entries.len() as u64);
            for entry in &msg.entries {
                out.put_u64(entry.encoded_len() as u64);
                match &mut parts {
                    Some(parts) => encode_entry_in_parts(entry, parts, out),
                    None => entry.encode_raw(out),
                }
            }
            self.at.index += msg.entries.len() as u64;
            out.put_u64(msg.commit.0);
        } else {
            out.put_u8(TYPE_MESSAGE);
            encode_message(msg, out);
            self.at.after_full(msg);
        }
    }
}

/// Received bytes that are not decoded yet.
#[derive(Debug, Default)]
struct Input {
    buf: BytesMut,
}

impl Input {
    fn u64(&mut self) -> Option<u64> {
        (self.buf.len() >= 8).then(|| self.buf.get_u64())
    }

    fn take(&mut self, len: u64) -> Option<Bytes> {
        let len = usize::try_from(len).ok()?;
        if self.buf.len() < len {
            // Otherwise a large message would be copied each time the buffer doubles.
            if self.buf.len() >= len / ARRIVED_FRACTION {
                self.buf
                    .reserve(len - self.buf.len() + len / SPARE_FRACTION);
            }
            return None;
        }
        Some(self.buf.split_to(len).freeze())
    }
}

/// Decoder of a message stream, and of the message at the start of a snapshot body.
#[derive(Debug)]
pub struct MessageDecoder {
    input: Input,
    len: Option<u64>,
    limit: u64,
}

impl MessageDecoder {
    /// Creates a decoder that refuses messages longer than `limit` bytes.
    pub fn new(limit: u64) -> MessageDecoder {
        MessageDecoder {
            input: Input::default(),
            len: None,
            limit,
        }
    }

    /// Adds received bytes, in order.
    pub fn feed(&mut self, bytes: &[u8]) {
        self.input.buf.extend_from_slice(bytes);
    }

    /// The next complete message; `None` if more bytes are needed.
    ///
    /// # Errors
    /// The stream is damaged or a message exceeds the limit. The rest of the stream cannot be decoded.
    pub fn next_message(&mut self) -> Result<Option<Message>, DecodeError> {
        if self.len.is_none() {
            self.len = self.input.u64();
        }
        let Some(len) = self.len else { return Ok(None) };
        if len > self.limit {
            return Err(DecodeError::TooLarge {
                len,
                limit: self.limit,
            });
        }
        let Some(body) = self.input.take(len) else {
            return Ok(None);
        };
        self.len = None;
        Ok(Some(decode_body(body)?))
    }

    /// The bytes received after the last decoded message.
    pub fn into_rest(self) -> Bytes {
        self.input.buf.freeze()
    }
}

#[derive(Debug)]
enum Step {
    Type,
    Count,
    EntryLen,
    Entry(u64),
    Commit,
    MessageLen,
    Message(u64),
}

/// Decoder of one msgapp stream.
#[derive(Debug)]
pub struct MsgAppDecoder {
    local: MemberId,
    remote: MemberId,
    input: Input,
    at: Position,
    step: Step,
    // State of the short form in progress: its first index, the entries left, and its memory so far.
    first_index: LogIndex,
    left: u64,
    cost: u64,
    entries: Vec<Entry>,
}

impl MsgAppDecoder {
    /// Creates a decoder for messages from `remote` to `local`.
    pub fn new(local: MemberId, remote: MemberId) -> MsgAppDecoder {
        MsgAppDecoder {
            local,
            remote,
            input: Input::default(),
            at: Position::default(),
            step: Step::Type,
            first_index: LogIndex::ZERO,
            left: 0,
            cost: 0,
            entries: Vec::new(),
        }
    }

    /// Adds received bytes, in order.
    pub fn feed(&mut self, bytes: &[u8]) {
        self.input.buf.extend_from_slice(bytes);
    }

    /// The next complete message; `None` if more bytes are needed.
    ///
    /// # Errors
    /// The stream is damaged or a message exceeds the limit. The rest of the stream cannot be decoded.
    pub fn next_message(&mut self) -> Result<Option<Message>, DecodeError> {
        loop {
            match self.step {
                Step::Type => {
                    if self.input.buf.is_empty() {
                        return Ok(None);
                    }
                    match self.input.buf.get_u8() {
                        TYPE_HEARTBEAT => return Ok(Some(link_heartbeat())),
                        // Raft would treat a message of term 0 as a local one.
                        TYPE_ENTRIES if self.at.term == Term::ZERO => {
                            return Err(DecodeError::NothingToContinue);
                        }
                        TYPE_ENTRIES => self.step = Step::Count,
                        TYPE_MESSAGE => self.step = Step::MessageLen,
                        other => return Err(DecodeError::UnknownType(other)),
                    }
                }
                Step::Count => {
                    let Some(count) = self.input.u64() else {
                        return Ok(None);
                    };
                    self.first_index = self.at.index;
                    self.left = count;
                    self.cost = 0;
                    self.entries = Vec::new();
                    self.step = if count == 0 {
                        Step::Commit
                    } else {
                        Step::EntryLen
                    };
                }
                Step::EntryLen => {
                    let Some(len) = self.input.u64() else {
                        return Ok(None);
                    };
                    self.cost = self.cost.saturating_add(len).saturating_add(ENTRY_COST);
                    check_limit(self.cost)?;
                    self.step = Step::Entry(len);
                }
                Step::Entry(len) => {
                    let Some(bytes) = self.input.take(len) else {
                        return Ok(None);
                    };
                    self.entries.push(Entry::decode(bytes)?);
                    self.at.index = LogIndex(self.at.index.0.wrapping_add(1));
                    self.left -= 1;
                    self.step = if self.left == 0 {
                        Step::Commit
                    } else {
                        Step::EntryLen
                    };
                }
                Step::Commit => {
                    let Some(commit) = self.input.u64() else {
                        return Ok(None);
                    };
                    self.step = Step::Type;
                    return Ok(Some(Message {
                        msg_type: MessageType::MsgApp as i32,
                        from: self.remote,
                        to: self.local,
                        term: self.at.term,
                        log_term: self.at.term,
                        index: self.first_index,
                        entries: std::mem::take(&mut self.entries),
                        commit: LogIndex(commit),
                        ..Default::default()
                    }));
                }
                Step::MessageLen => {
                    let Some(len) = self.input.u64() else {
                        return Ok(None);
                    };
                    check_limit(len)?;
                    self.step = Step::Message(len);
                }
                Step::Message(len) => {
                    let Some(body) = self.input.take(len) else {
                        return Ok(None);
                    };
                    let msg = decode_body(body)?;
                    self.at.after_full(&msg);
                    self.step = Step::Type;
                    return Ok(Some(msg));
                }
            }
        }
    }
}

fn check_limit(len: u64) -> Result<(), DecodeError> {
    if len > MESSAGE_LIMIT {
        return Err(DecodeError::TooLarge {
            len,
            limit: MESSAGE_LIMIT,
        });
    }
    Ok(())
}
