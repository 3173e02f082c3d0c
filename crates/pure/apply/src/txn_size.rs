//! Measures an encoded transaction before it is decoded.
//!
//! An operation can take two bytes in a message, and takes several hundred while a member executes it.

use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

use crate::decode::CLIENT_LEVELS_MAX;

/// The number of the field of an operation that has a nested transaction.
const NESTED_TXN: u32 = 4;

/// The number of comparisons and operations in a transaction.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TxnSize {
    /// All of them, at every level.
    pub elements: usize,
    /// The length of the longest list of them.
    pub widest: usize,
}

impl TxnSize {
    /// Measures an encoded `TxnRequest`. Of an invalid one, it counts all that a decoder can reach.
    pub fn of(encoded: &[u8]) -> TxnSize {
        let mut size = TxnSize::default();
        size.add(encoded, CLIENT_LEVELS_MAX);
        size
    }

    fn add(&mut self, txn: &[u8], levels: usize) {
        // The comparisons and the two branches are the fields 1 to 3.
        let mut lengths = [0; 3];
        for (number, element) in messages(txn).filter(|(number, _)| (1..=3).contains(number)) {
            lengths[number as usize - 1] += 1;
            if number > 1 && levels > 1 {
                let nested = messages(element).filter(|(number, _)| *number == NESTED_TXN);
                nested.for_each(|(_, txn)| self.add(txn, levels - 1));
            }
        }
        self.elements += lengths.iter().sum::<usize>();
        self.widest = lengths.into_iter().fold(self.widest, usize::max);
    }
}

/// Returns the number and the content of each field that has a length, up to the first invalid field.
fn messages(mut rest: &[u8]) -> impl Iterator<Item = (u32, &[u8])> {
    std::iter::from_fn(move || {
        while !rest.is_empty() {
            let (number, wire_type) = decode_key(&mut rest).ok()?;
            if wire_type == WireType::LengthDelimited {
                let length = usize::try_from(decode_varint(&mut rest).ok()?).ok()?;
                return Some((number, rest.split_off(..length)?));
            }
            skip_field(wire_type, number, &mut rest, DecodeContext::default()).ok()?;
        }
        None
    })
}

#[cfg(test)]
mod tests {
    use ferrite_proto::etcdserverpb::request_op::Request;
    use ferrite_proto::etcdserverpb::{Compare, RequestOp, TxnRequest};
    use prost::Message as _;

    use super::*;

    #[test]
    fn every_level_counts_also_before_an_invalid_end() {
        let inner = TxnRequest {
            compare: vec![Compare::default(); 2],
            success: vec![RequestOp::default(); 7],
            failure: Vec::new(),
        };
        let request = Some(Request::RequestTxn(inner));
        let outer = TxnRequest {
            failure: vec![RequestOp { request }; 3],
            ..TxnRequest::default()
        };
        let expected = TxnSize {
            elements: 30,
            widest: 7,
        };
        let mut encoded = outer.encode_to_vec();
        assert_eq!(TxnSize::of(&encoded), expected);
        encoded.extend([0x12, 0x7f]);
        assert_eq!(TxnSize::of(&encoded), expected);
    }
}
