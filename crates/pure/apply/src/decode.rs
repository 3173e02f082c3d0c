//! Decodes the request in an entry, also one that etcd takes and prost refuses.
//!
//! A member that cannot decode a committed entry can never go on. So this file must accept what another member proposes: a
//! transaction that is nested more deeply than prost allows, fields that etcd ignores, and names that are not UTF-8.

use bytes::Bytes;
use ferrite_proto::etcdserverpb::request_op::Request;
use ferrite_proto::etcdserverpb::{
    Compare, InternalRaftRequest, RequestHeader, RequestOp, TxnRequest,
};
use prost::Message;

use crate::known_fields::known_fields;

/// The most levels in the transaction of a client: all that etcd takes with the default of `--max-txn-ops`. A member handles such a
/// request and its response recursively, on the stacks of ordinary threads.
pub(crate) const CLIENT_LEVELS_MAX: usize = 128;

/// The most levels that are decoded. etcd allows one for each of `--max-txn-ops`, but etcd 3.7 decodes at most 10,000 nested
/// messages, and each level has two.
const LEVELS_MAX: usize = 5_000;

/// The stack for any request, and for each level of a transaction, even in an unoptimised build. Only the used pages take memory.
const STACK_BYTES: usize = 2 << 20;
const LEVEL_STACK_BYTES: usize = 16 << 10;

/// The fields of an [`InternalRaftRequest`] with a transaction.
#[derive(Message)]
struct Envelope {
    #[prost(bytes = "bytes", optional, tag = "6")]
    txn: Option<Bytes>,
    #[prost(message, optional, tag = "100")]
    header: Option<RequestHeader>,
}

/// A [`TxnRequest`] whose operations are encoded.
#[derive(Message)]
struct Level {
    #[prost(message, repeated, tag = "1")]
    compare: Vec<Compare>,
    #[prost(bytes = "bytes", repeated, tag = "2")]
    success: Vec<Bytes>,
    #[prost(bytes = "bytes", repeated, tag = "3")]
    failure: Vec<Bytes>,
}

/// The transaction in a [`RequestOp`], if it has one.
#[derive(Message)]
struct Nested {
    #[prost(bytes = "bytes", optional, tag = "4")]
    txn: Option<Bytes>,
}

/// Calls `read` with the request in the data of an entry, if they are a request of the version-3 API.
///
/// A deep transaction needs a large stack, also to be dropped. So the result of `read` must contain no nested transaction.
pub fn read_request<T>(data: &Bytes, read: impl FnOnce(InternalRaftRequest) -> T) -> Option<T> {
    match InternalRaftRequest::decode(data.clone()) {
        Ok(request) => Some(read(request)),
        Err(_) => read_unusual_request(data, read),
    }
}

/// Like [`read_request`], for data that prost has refused. `read` runs on a stack that suffices for the request.
pub(crate) fn read_unusual_request<T>(
    data: &Bytes,
    read: impl FnOnce(InternalRaftRequest) -> T,
) -> Option<T> {
    // Each level has two tags and two lengths.
    let levels = (data.len() / 4).min(LEVELS_MAX);
    stacker::grow(STACK_BYTES + levels * LEVEL_STACK_BYTES, || {
        unusual_request(data).map(read)
    })
}

fn unusual_request(data: &Bytes) -> Option<InternalRaftRequest> {
    // This comes first because `known_fields` copies the data once for each level.
    let request = deep_request(data.clone()).or_else(|| {
        // Each level has a transaction and an operation. The request itself and the innermost put or range come on top.
        let data = Bytes::from(known_fields(data, 2 * LEVELS_MAX + 2)?);
        (InternalRaftRequest::decode(data.clone()).ok()).or_else(|| deep_request(data))
    })?;
    // A request of the version-2 API has some of the same field numbers, but no header.
    request.header.is_some().then_some(request)
}

fn deep_request(data: Bytes) -> Option<InternalRaftRequest> {
    let Envelope { txn, header } = Envelope::decode(data).ok()?;
    Some(InternalRaftRequest {
        header,
        txn: Some(deep_txn(txn?, LEVELS_MAX)?),
        ..InternalRaftRequest::default()
    })
}

fn deep_txn(data: Bytes, levels: usize) -> Option<TxnRequest> {
    let (below, level) = (levels.checked_sub(1)?, Level::decode(data).ok()?);
    let operation = |data: Bytes| match Nested::decode(data.clone()).ok()?.txn {
        Some(txn) => Some(RequestOp {
            request: Some(Request::RequestTxn(deep_txn(txn, below)?)),
        }),
        None => RequestOp::decode(data).ok(),
    };
    let branch = |encoded: Vec<Bytes>| encoded.into_iter().map(operation).collect::<Option<_>>();
    Some(TxnRequest {
        compare: level.compare,
        success: branch(level.success)?,
        failure: branch(level.failure)?,
    })
}

/// Decodes the transaction of a client, also one that is nested more deeply than prost allows.
pub fn decode_txn(data: Bytes) -> Option<TxnRequest> {
    TxnRequest::decode(data.clone()).ok().or_else(|| {
        let stack_bytes = STACK_BYTES + CLIENT_LEVELS_MAX * LEVEL_STACK_BYTES;
        stacker::grow(stack_bytes, || deep_txn(data, CLIENT_LEVELS_MAX))
    })
}

/// Whether a member of Ferrite takes a transaction of this depth from a client.
pub(crate) fn has_client_depth(txn: &TxnRequest) -> bool {
    levels(txn) <= CLIENT_LEVELS_MAX
}

fn levels(txn: &TxnRequest) -> usize {
    let below = (txn.success.iter().chain(&txn.failure)).filter_map(|it| match &it.request {
        Some(Request::RequestTxn(nested)) => Some(levels(nested)),
        _ => None,
    });
    1 + below.max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use ferrite_proto::etcdserverpb::PutRequest;

    use super::*;

    /// A request with a comparison at each level, whose innermost transaction has a put. The levels take the two branches in turn.
    fn nested_request(levels: usize) -> InternalRaftRequest {
        let mut request = Request::RequestPut(PutRequest {
            key: "key".into(),
            ..PutRequest::default()
        });
        for level in 0..levels {
            let mut branches = [
                vec![RequestOp {
                    request: Some(request),
                }],
                Vec::new(),
            ];
            branches.rotate_left(level % 2);
            let [success, failure] = branches;
            let compare = vec![Compare {
                key: level.to_string().into(),
                ..Compare::default()
            }];
            request = Request::RequestTxn(TxnRequest {
                compare,
                success,
                failure,
            });
        }
        let Request::RequestTxn(txn) = request else {
            panic!("a transaction has at least one level");
        };
        InternalRaftRequest {
            header: Some(RequestHeader {
                id: 7,
                ..RequestHeader::default()
            }),
            txn: Some(txn),
            ..InternalRaftRequest::default()
        }
    }

    #[test]
    fn the_transaction_of_a_client_is_decoded_up_to_the_limit() {
        for levels in [1, 50, 51, CLIENT_LEVELS_MAX, CLIENT_LEVELS_MAX + 1] {
            let txn = nested_request(levels).txn.expect("a transaction");
            let decoded = decode_txn(txn.encode_to_vec().into());
            assert_eq!(has_client_depth(&txn), decoded.is_some(), "{levels}");
            assert!(decoded == (levels <= 128).then_some(txn), "{levels}");
        }
    }

    #[test]
    fn the_transaction_of_an_entry_is_decoded_up_to_the_limit() {
        for levels in [1, 49, 50, 128, LEVELS_MAX] {
            let data = encoded_request(levels, &[]);
            let is_equal = read_request(&data, |request| request == nested_request(levels));
            assert_eq!(is_equal, Some(true), "{levels}");
        }
        let too_deep = encoded_request(LEVELS_MAX + 1, &[]);
        assert_eq!(read_request(&too_deep, drop), None);
    }

    /// Encodes a field with a length.
    fn field(number: u32, content: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        prost::encoding::bytes::encode(number, &content.to_vec(), &mut out);
        out
    }

    fn header() -> Vec<u8> {
        field(100, &[0x08, 7])
    }

    /// Encodes [`nested_request`], with further fields in its put.
    fn encoded_request(levels: usize, further: &[u8]) -> Bytes {
        let mut operation = field(2, &[&field(1, b"key"), further].concat());
        let mut txn = Vec::new();
        for level in 0..levels {
            let compare = field(1, &field(3, level.to_string().as_bytes()));
            txn = [compare, field([2, 3][level % 2], &operation)].concat();
            operation = field(4, &txn);
        }
        [field(6, &txn), header()].concat().into()
    }

    #[test]
    fn fields_that_etcd_ignores_are_dropped_at_any_level() {
        let key_as_varint = vec![0x08, 1];
        let lease_as_fixed_64 = [vec![0x19], vec![1; 8]].concat();
        let lease_as_fixed_32 = [vec![0x1d], vec![1; 4]].concat();
        let key_in_deep_groups = [vec![0x7b; 500], field(1, b"other"), vec![0x7c; 500]].concat();
        let lease_as_bytes = field(3, b"1");
        let overflowing_varint = [vec![0x78], vec![0xff; 9], vec![2]].concat();
        for ignored in [
            overflowing_varint,
            key_as_varint,
            lease_as_fixed_64,
            lease_as_fixed_32,
            key_in_deep_groups,
            lease_as_bytes,
        ] {
            for levels in [1, LEVELS_MAX] {
                let data = encoded_request(levels, &ignored);
                let is_equal = read_request(&data, |request| request == nested_request(levels));
                assert_eq!(is_equal, Some(true));
                let without_header = data.slice(..data.len() - header().len());
                assert_eq!(read_request(&without_header, drop), None);
            }
        }
    }
}
