//! Splits a protobuf message into its fields.

use prost::encoding::{WireType, decode_key, decode_varint};

/// The value of a field.
#[derive(Debug, Clone, Copy)]
pub enum Wire<'a> {
    Varint(u64),
    /// Four or eight bytes. Kubernetes stores no such field.
    Fixed(&'a [u8]),
    Bytes(&'a [u8]),
}

/// Returns the fields with their numbers, and the bytes from the first invalid field on.
pub fn split(mut bytes: &[u8]) -> (Vec<(u32, Wire<'_>)>, &[u8]) {
    let mut fields = Vec::new();
    while let Some((field, rest)) = next(bytes) {
        fields.push(field);
        bytes = rest;
    }
    (fields, bytes)
}

/// Returns the values of the fields 1 to `N`. Returns `None` if the message has anything else, or one of them twice.
pub fn exactly<const N: usize>(bytes: &[u8]) -> Option<[Option<Wire<'_>>; N]> {
    let (fields, rest) = split(bytes);
    let mut values = [None; N];
    for (number, value) in fields {
        let slot = values.get_mut(usize::try_from(number).ok()?.checked_sub(1)?)?;
        if slot.replace(value).is_some() {
            return None;
        }
    }
    rest.is_empty().then_some(values)
}

fn next(mut bytes: &[u8]) -> Option<((u32, Wire<'_>), &[u8])> {
    let (number, wire_type) = decode_key(&mut bytes).ok()?;
    let value = match wire_type {
        WireType::Varint => Wire::Varint(decode_varint(&mut bytes).ok()?),
        WireType::ThirtyTwoBit => Wire::Fixed(bytes.split_off(..4)?),
        WireType::SixtyFourBit => Wire::Fixed(bytes.split_off(..8)?),
        WireType::LengthDelimited => {
            let length = usize::try_from(decode_varint(&mut bytes).ok()?).ok()?;
            Wire::Bytes(bytes.split_off(..length)?)
        }
        WireType::StartGroup | WireType::EndGroup => return None,
    };
    Some(((number, value), bytes))
}
