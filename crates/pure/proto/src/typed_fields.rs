//! Encodes member IDs, terms and log indexes exactly as `uint64`.
//!
//! prost's derive macro accepts no other type for a scalar. The generator therefore declares such a field as a group, which the schema
//! does not use otherwise, and points the macro to one of the modules here. They equal `prost`, except for the encoding of groups.

use prost::DecodeError;
use prost::bytes::{Buf, BufMut};
use prost::encoding::{DecodeContext, WireType, uint64};

use crate::{LogIndex, MemberId, Term};

pub trait Field: Default + PartialEq {
    fn encode(&self, tag: u32, buf: &mut impl BufMut);
    fn encoded_len(&self, tag: u32) -> usize;
    fn merge(
        &mut self,
        wire: WireType,
        buf: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError>;
}

macro_rules! scalar_fields {
    ($($name:ident)*) => {$(
        impl Field for $name {
            fn encode(&self, tag: u32, buf: &mut impl BufMut) {
                uint64::encode(tag, &self.0, buf);
            }

            #[inline]
            fn encoded_len(&self, tag: u32) -> usize {
                uint64::encoded_len(tag, &self.0)
            }

            fn merge(&mut self, wire: WireType, buf: &mut impl Buf, context: DecodeContext) -> Result<(), DecodeError> {
                uint64::merge(wire, &mut self.0, buf, context)
            }
        }

        impl $name {
            pub fn clear(&mut self) {
                self.0 = 0;
            }
        }
    )*};
}

scalar_fields!(MemberId Term LogIndex);

impl Field for Vec<MemberId> {
    fn encode(&self, tag: u32, buf: &mut impl BufMut) {
        uint64::encode_packed(tag, &Vec::from_iter(self.iter().map(|id| id.0)), buf);
    }

    fn encoded_len(&self, tag: u32) -> usize {
        uint64::encoded_len_packed(tag, &Vec::from_iter(self.iter().map(|id| id.0)))
    }

    fn merge(
        &mut self,
        wire: WireType,
        buf: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        let mut ids = Vec::new();
        uint64::merge_repeated(wire, &mut ids, buf, context)?;
        self.extend(ids.into_iter().map(MemberId));
        Ok(())
    }
}

macro_rules! syntax {
    ($name:ident, writes_zeros: $writes_zeros:literal) => {
        pub mod $name {
            pub use prost::*;

            pub mod encoding {
                pub use prost::encoding::*;

                pub mod group {
                    use crate::typed_fields::*;

                    fn is_written<F: Field>(field: &F) -> bool {
                        $writes_zeros || *field != F::default()
                    }

                    pub fn encode(tag: u32, field: &impl Field, buf: &mut impl BufMut) {
                        if is_written(field) {
                            field.encode(tag, buf);
                        }
                    }

                    pub fn encoded_len(tag: u32, field: &impl Field) -> usize {
                        if is_written(field) {
                            field.encoded_len(tag)
                        } else {
                            0
                        }
                    }

                    pub fn merge(
                        _tag: u32,
                        wire: WireType,
                        field: &mut impl Field,
                        buf: &mut impl Buf,
                        context: DecodeContext,
                    ) -> Result<(), DecodeError> {
                        field.merge(wire, buf, context)
                    }
                }
            }
        }
    };
}

syntax!(proto2, writes_zeros: true);
syntax!(proto3, writes_zeros: false);

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;
    use crate::raftpb::{ConfState, Entry, HardState};

    #[test]
    fn typed_fields_have_the_bytes_of_uint64() {
        assert_eq!(HardState::default().encode_to_vec(), [8, 0, 16, 0, 24, 0]);
        let entry = Entry {
            index: LogIndex(300),
            ..Entry::default()
        };
        assert_eq!(
            (entry.encode_to_vec(), entry.encoded_len()),
            (vec![24, 0xac, 2], 3)
        );
        let (unpacked, packed) = ([8, 1, 8, 2], [10, 2, 1, 2]);
        for bytes in [unpacked, packed] {
            let state = ConfState::decode(&bytes[..]).unwrap();
            assert_eq!(state.voters, [MemberId(1), MemberId(2)]);
            assert_eq!(state.encode_to_vec(), packed);
        }
    }
}
