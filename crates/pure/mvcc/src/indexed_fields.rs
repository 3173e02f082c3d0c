//! Decodes the fields of a stored [`KeyValue`](ferrite_proto::mvccpb::KeyValue) that the index and a sort need.
//!
//! A start decodes every revision. The generated code would allocate memory for each key and each value.

use prost::DecodeError;
use prost::encoding::{
    DecodeContext, WireType, check_wire_type, decode_key, decode_varint, int64, skip_field,
};

/// Numbers of the fields in the message.
const KEY: u32 = 1;
const CREATE_REVISION: u32 = 2;
const MOD_REVISION: u32 = 3;
const VERSION: u32 = 4;
const VALUE: u32 = 5;
const LEASE: u32 = 6;

/// The fields. The key and the value are parts of the encoded bytes.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct IndexedFields<'a> {
    /// The key.
    pub key: &'a [u8],
    /// The revision at which the key was created.
    pub create_revision: i64,
    /// Number of puts since then.
    pub version: i64,
    /// The value.
    pub value: &'a [u8],
    /// The ID of the lease; 0 for none.
    pub lease: i64,
}

impl<'a> IndexedFields<'a> {
    /// Decodes a `KeyValue` and skips its other fields.
    ///
    /// # Errors
    /// The bytes are no such message.
    pub fn decode(mut rest: &'a [u8]) -> Result<Self, DecodeError> {
        let mut fields = IndexedFields::default();
        while !rest.is_empty() {
            let (number, wire) = decode_key(&mut rest)?;
            let context = DecodeContext::default();
            match number {
                KEY | VALUE => {
                    check_wire_type(WireType::LengthDelimited, wire)?;
                    let mut field = rest;
                    // Skipping checks that the input has as many bytes as the field announces.
                    skip_field(wire, number, &mut rest, context)?;
                    decode_varint(&mut field)?;
                    let bytes = &field[..field.len() - rest.len()];
                    match number {
                        KEY => fields.key = bytes,
                        _ => fields.value = bytes,
                    }
                }
                CREATE_REVISION => {
                    int64::merge(wire, &mut fields.create_revision, &mut rest, context)?;
                }
                MOD_REVISION => int64::merge(wire, &mut 0, &mut rest, context)?,
                VERSION => int64::merge(wire, &mut fields.version, &mut rest, context)?,
                LEASE => int64::merge(wire, &mut fields.lease, &mut rest, context)?,
                _ => skip_field(wire, number, &mut rest, context)?,
            }
        }
        Ok(fields)
    }
}

#[cfg(test)]
mod tests {
    use ferrite_proto::mvccpb::KeyValue;
    use prost::Message;

    use super::IndexedFields;

    #[test]
    fn each_prefix_decodes_as_in_the_generated_code() {
        let pair = |key_bytes, lease| KeyValue {
            key: vec![b'k'; key_bytes].into(),
            create_revision: 1 << 40,
            mod_revision: 7,
            version: 300,
            value: vec![b'v'; 130].into(),
            lease,
        };
        // A field that occurs twice has its last value.
        let bytes = [pair(200, -5), pair(1, 0), pair(0, 9)].map(|kv| kv.encode_to_vec());
        let bytes = bytes.concat();
        for len in 0..=bytes.len() {
            let whole = KeyValue::decode(&bytes[..len]).ok();
            let expected = whole.as_ref().map(|kv| IndexedFields {
                key: &kv.key,
                create_revision: kv.create_revision,
                version: kv.version,
                value: &kv.value,
                lease: kv.lease,
            });
            assert_eq!(IndexedFields::decode(&bytes[..len]).ok(), expected, "{len}");
        }
    }

    #[test]
    fn a_field_of_the_wrong_type_is_refused() {
        assert!(IndexedFields::decode(&[1 << 3, 1]).is_err());
        assert!(IndexedFields::decode(&[2 << 3 | 2, 0]).is_err());
    }
}
