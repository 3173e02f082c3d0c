//! Converts protobuf messages to JSON: names are those of etcd's schema, 64-bit numbers are strings, bytes are
//! base64, and fields that are not set are omitted.
//!
//! The messages come from this server. Their fields are ordered by number, which is also the order in the schema.
//! Invalid input is still an error.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost::encoding::decode_varint;

use crate::schema::{Field, Kind, Message};
use crate::{DEPTH_MAX, JsonError, text};

/// The context of the JSON text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JsonTarget {
    /// The whole response body.
    Body,
    /// A line in a stream.
    Line,
}

/// Converts a message to JSON.
///
/// # Errors
/// The bytes are not a valid message.
pub fn to_json(bytes: &[u8], message: &Message, form: JsonTarget) -> Result<Vec<u8>, JsonError> {
    let mut out = Vec::with_capacity(64 + bytes.len() + bytes.len() / 2);
    let mut encoder = JsonEncoder::begin(message, bytes.len(), form, &mut out);
    encoder.write(bytes, &mut out)?;
    encoder.is_complete().then_some(out).ok_or_else(invalid)
}

fn invalid() -> JsonError {
    JsonError::Invalid("proto: cannot parse invalid wire-format data".to_owned())
}

/// Converts a message to JSON while its bytes arrive.
pub struct JsonEncoder<'a> {
    /// The messages whose objects are not closed, the outermost first.
    open: Vec<OpenMessage<'a>>,
    form: JsonTarget,
}

struct OpenMessage<'a> {
    schema: &'a Message,
    /// Number of bytes after the last field that was begun.
    remaining: usize,
    last_field: Option<&'a Field>,
}

impl<'a> JsonEncoder<'a> {
    /// Begins a message of `length` bytes.
    pub fn begin(schema: &'a Message, length: usize, form: JsonTarget, out: &mut Vec<u8>) -> Self {
        if form == JsonTarget::Line {
            out.extend_from_slice(b"{\"result\":");
        }
        let open = vec![OpenMessage::begin(schema, length, out)];
        JsonEncoder { open, form }
    }

    /// Whether the whole message is converted.
    pub fn is_complete(&self) -> bool {
        self.open.is_empty()
    }

    /// Converts the values that are complete in `bytes`. Returns the number of bytes that it has used.
    ///
    /// # Errors
    /// The bytes are not a valid message.
    pub fn write(&mut self, bytes: &[u8], out: &mut Vec<u8>) -> Result<usize, JsonError> {
        let is_line = self.form == JsonTarget::Line;
        let mut used = 0;
        while let Some(message) = self.open.last_mut() {
            if message.remaining == 0 {
                message.end_array(out);
                out.push(b'}');
                self.open.pop();
                if is_line && self.open.is_empty() {
                    out.extend_from_slice(b"}\n");
                }
                continue;
            }
            let mut rest = &bytes[used..];
            let Some((field, value)) = next_field(&mut rest, message.schema) else {
                return match bytes.len() - used < message.remaining {
                    true => Ok(used),
                    false => Err(invalid()),
                };
            };
            let read = bytes.len() - rest.len() - used;
            used += read;
            message.remaining = message.remaining.checked_sub(read).ok_or_else(invalid)?;
            let Some(field) = field else { continue };
            message.begin_value(field, out);
            match value {
                Value::Message(schema, length) => {
                    message.remaining =
                        message.remaining.checked_sub(length).ok_or_else(invalid)?;
                    if self.open.len() == DEPTH_MAX {
                        return Err(invalid());
                    }
                    self.open.push(OpenMessage::begin(schema, length, out));
                }
                value => write_value(out, field, value, is_line).ok_or_else(invalid)?,
            }
        }
        Ok(used)
    }
}

impl<'a> OpenMessage<'a> {
    fn begin(schema: &'a Message, length: usize, out: &mut Vec<u8>) -> Self {
        out.push(b'{');
        OpenMessage {
            schema,
            remaining: length,
            last_field: None,
        }
    }

    /// Writes what precedes a value of this field.
    fn begin_value(&mut self, field: &'a Field, out: &mut Vec<u8>) {
        if field.repeated
            && self
                .last_field
                .is_some_and(|last| last.number == field.number)
        {
            return out.push(b',');
        }
        self.end_array(out);
        if self.last_field.replace(field).is_some() {
            out.push(b',');
        }
        text::write(out, field.name, false);
        out.extend_from_slice(if field.repeated { b":[" } else { b":" });
    }

    fn end_array(&self, out: &mut Vec<u8>) {
        if self.last_field.is_some_and(|last| last.repeated) {
            out.push(b']');
        }
    }
}

enum Value<'a> {
    Number(u64),
    Bytes(&'a [u8]),
    /// A nested message of this length follows.
    Message(&'static Message, usize),
}

/// Reads a field and its value; of a nested message, only the length. Returns `None` if they are incomplete or invalid.
fn next_field<'a, 'b>(
    bytes: &mut &'b [u8],
    schema: &'a Message,
) -> Option<(Option<&'a Field>, Value<'b>)> {
    let key = decode_varint(bytes).ok()?;
    let field = schema.by_number(key >> 3);
    let number = decode_varint(bytes).ok()?;
    let value = match (key & 7, field.map(|field| field.kind)) {
        (0, _) => Value::Number(number),
        (2, Some(Kind::Message(nested))) => Value::Message(nested, usize::try_from(number).ok()?),
        (2, _) => Value::Bytes(bytes.split_off(..usize::try_from(number).ok()?)?),
        _ => return None,
    };
    Some((field, value))
}

fn write_value(out: &mut Vec<u8>, field: &Field, value: Value<'_>, for_html: bool) -> Option<()> {
    match (field.kind, value) {
        (Kind::Bool, Value::Number(number)) => {
            out.extend_from_slice(if number == 0 { b"false" } else { b"true" });
        }
        (Kind::Uint32, Value::Number(number)) => {
            out.extend_from_slice((number as u32).to_string().as_bytes());
        }
        (Kind::Int64, Value::Number(number)) => quoted(out, &number.cast_signed().to_string()),
        (Kind::Uint64, Value::Number(number)) => quoted(out, &number.to_string()),
        (Kind::Enum(kind), Value::Number(number)) => {
            let number = number as u32 as i32;
            match kind.values.iter().find(|(_, known)| *known == number) {
                Some((name, _)) => quoted(out, name),
                None => out.extend_from_slice(number.to_string().as_bytes()),
            }
        }
        (Kind::String, Value::Bytes(bytes)) => {
            text::write(out, std::str::from_utf8(bytes).ok()?, for_html);
        }
        (Kind::Bytes, Value::Bytes(bytes)) => {
            out.push(b'"');
            let start = out.len();
            out.resize(start + bytes.len().div_ceil(3) * 4, 0);
            let room = out.get_mut(start..)?;
            STANDARD.encode_slice(bytes, room).ok()?;
            out.push(b'"');
        }
        _ => return None,
    }
    Some(())
}

fn quoted(out: &mut Vec<u8>, text: &str) {
    out.push(b'"');
    out.extend_from_slice(text.as_bytes());
    out.push(b'"');
}
