//! Converts JSON to protobuf messages by the rules of Go's `protojson`. Unknown fields are ignored.
//!
//! `serde_json` parses the text, and the visitors here encode each value as they meet it, without a tree.

use std::fmt;

use base64::Engine as _;
use base64::alphabet;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use prost::encoding::encode_varint;
use serde::Deserializer;
use serde::de::{DeserializeSeed, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};

use crate::schema::{Field, Kind, Message};
use crate::{DEPTH_MAX, JsonError};

const LENIENT: GeneralPurposeConfig = GeneralPurposeConfig::new()
    .with_decode_allow_trailing_bits(true)
    .with_decode_padding_mode(DecodePaddingMode::Indifferent);
const STANDARD: GeneralPurpose = GeneralPurpose::new(&alphabet::STANDARD, LENIENT);
const URL_SAFE: GeneralPurpose = GeneralPurpose::new(&alphabet::URL_SAFE, LENIENT);

/// From this size on, an `f64` may be a rounded integer, which could name the wrong lease or revision.
const INEXACT_FROM: f64 = (1_u64 << f64::MANTISSA_DIGITS) as f64;

/// Converts a JSON value to an encoded message.
///
/// # Errors
/// The syntax is invalid, or the value does not match the message.
pub fn to_message(value: &[u8], message: &Message) -> Result<Vec<u8>, JsonError> {
    let mut parser = serde_json::Deserializer::from_slice(value);
    // `DEPTH_MAX` limits the recursion. The parser's own limit is lower, and counts arrays too.
    parser.disable_recursion_limit();
    let visitor = MessageVisitor {
        message,
        depth: 1,
        out: Vec::with_capacity(value.len()),
    };
    parser
        .deserialize_map(visitor)
        .and_then(|encoded| parser.end().map(|()| encoded))
        .map_err(|error| JsonError::Invalid(error.to_string()))
}

/// Encodes an object.
struct MessageVisitor<'a> {
    message: &'a Message,
    /// Number of open messages, including this one.
    depth: usize,
    out: Vec<u8>,
}

impl<'de> Visitor<'de> for MessageVisitor<'_> {
    type Value = Vec<u8>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<Vec<u8>, A::Error> {
        if self.depth > DEPTH_MAX {
            return Err(Error::custom("exceeded max recursion depth"));
        }
        let (mut out, mut numbers, mut oneofs) = (self.out, Vec::new(), Vec::new());
        while let Some(name) = object.next_key::<String>()? {
            let Some(field) = self.message.by_name(&name) else {
                object.next_value::<IgnoredAny>()?;
                continue;
            };
            if numbers.contains(&field.number) {
                return Err(Error::duplicate_field(field.name));
            }
            numbers.push(field.number);
            let length_before = out.len();
            object.next_value_seed(FieldVisitor {
                field,
                is_element: false,
                depth: self.depth,
                out: &mut out,
            })?;
            if let Some(oneof) = field.oneof.filter(|_| out.len() > length_before) {
                if oneofs.contains(&oneof) {
                    return Err(Error::custom(format!("oneof {oneof} is already set")));
                }
                oneofs.push(oneof);
            }
        }
        Ok(out)
    }
}

/// Appends the value of a field to its message.
struct FieldVisitor<'a> {
    field: &'static Field,
    /// Whether the value is in the array of a repeated field.
    is_element: bool,
    depth: usize,
    out: &'a mut Vec<u8>,
}

impl FieldVisitor<'_> {
    /// The type that the value must have; `None` if it must be an array.
    fn kind(&self) -> Option<Kind> {
        (self.is_element == self.field.repeated).then_some(self.field.kind)
    }

    fn integer<E: Error>(self, number: i128) -> Result<(), E> {
        let fits = match self.kind() {
            Some(Kind::Uint32) => u32::try_from(number).is_ok(),
            Some(Kind::Uint64) => u64::try_from(number).is_ok(),
            Some(Kind::Int64) => i64::try_from(number).is_ok(),
            Some(Kind::Enum(_)) => i32::try_from(number).is_ok(),
            _ => false,
        };
        if !fits {
            return Err(invalid(self.field));
        }
        // Protobuf encodes a negative number as its two's complement in 64 bits.
        self.varint(number as u64);
        Ok(())
    }

    fn varint(self, number: u64) {
        encode_varint(u64::from(self.field.number) << 3, self.out);
        encode_varint(number, self.out);
    }

    fn bytes(self, bytes: &[u8]) {
        encode_varint(u64::from(self.field.number) << 3 | 2, self.out);
        encode_varint(bytes.len() as u64, self.out);
        self.out.extend_from_slice(bytes);
    }
}

impl<'de> DeserializeSeed<'de> for FieldVisitor<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<(), D::Error> {
        parser.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for FieldVisitor<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.field.kind.name())
    }

    /// `null` means that the field is not set.
    fn visit_unit<E: Error>(self) -> Result<(), E> {
        if self.is_element {
            return Err(invalid(self.field));
        }
        Ok(())
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<(), E> {
        let Some(Kind::Bool) = self.kind() else {
            return Err(invalid(self.field));
        };
        self.varint(value.into());
        Ok(())
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<(), E> {
        self.integer(number.into())
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<(), E> {
        self.integer(number.into())
    }

    fn visit_f64<E: Error>(self, number: f64) -> Result<(), E> {
        if number.fract() != 0.0 || number.abs() >= INEXACT_FROM {
            return Err(invalid(self.field));
        }
        self.integer(number as i128)
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<(), E> {
        let field = self.field;
        match self.kind() {
            Some(Kind::String) => self.bytes(text.as_bytes()),
            Some(Kind::Bytes) => self.bytes(&from_base64(text).ok_or_else(|| invalid::<E>(field))?),
            // Unknown enum names are ignored, like unknown fields.
            Some(Kind::Enum(kind)) => {
                if let Some((_, number)) = kind.values.iter().find(|(name, _)| *name == text) {
                    return self.integer((*number).into());
                }
            }
            // Integers may be in quotes.
            _ => {
                let number = text.parse::<serde_json::Number>();
                let written = number.and_then(|number| number.deserialize_any(self));
                return written.map_err(|_| invalid(field));
            }
        }
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut array: A) -> Result<(), A::Error> {
        if self.kind().is_some() {
            return Err(invalid(self.field));
        }
        while let Some(()) = array.next_element_seed(FieldVisitor {
            is_element: true,
            out: &mut *self.out,
            ..self
        })? {}
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, object: A) -> Result<(), A::Error> {
        let Some(Kind::Message(message)) = self.kind() else {
            return Err(invalid(self.field));
        };
        let visitor = MessageVisitor {
            message,
            depth: self.depth + 1,
            out: Vec::new(),
        };
        self.bytes(&visitor.visit_map(object)?);
        Ok(())
    }
}

fn invalid<E: Error>(field: &Field) -> E {
    let repeated = if field.repeated { "repeated " } else { "" };
    let (kind, name) = (field.kind.name(), field.name);
    E::custom(format!("invalid value for {repeated}{kind} field {name}"))
}

/// Decodes standard or URL-safe base64, with or without padding. Line breaks are ignored.
fn from_base64(text: &str) -> Option<Vec<u8>> {
    // The usual form takes one pass.
    STANDARD.decode(text).ok().or_else(|| {
        let text = text.replace(['\r', '\n'], "");
        let decoded = STANDARD.decode(&text).or_else(|_| URL_SAFE.decode(&text));
        decoded.ok()
    })
}
