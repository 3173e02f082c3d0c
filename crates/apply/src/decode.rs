//! Decodes the request in an entry, also a transaction that is nested more deeply than prost allows.
//!
//! A member that cannot decode a committed entry can never go on. So this file must accept each depth that another member proposes.

use bytes::Bytes;
use ferrite_proto::etcdserverpb::request_op::Request;
use ferrite_proto::etcdserverpb::{
    Compare, InternalRaftRequest, RequestHeader, RequestOp, TxnRequest,
};
use prost::{DecodeError, Message};

/// The most levels of a transaction that prost decodes in an entry, with its limit of 100 nested messages. An entry with more
/// levels ends a member of Ferrite 0.3.0.
const PLAIN_LEVELS_MAX: usize = 49;

/// The most levels that are decoded, which bounds the stack. etcd allows one for each of `--max-txn-ops`, by default 128.
const LEVELS_MAX: usize = 256;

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

/// Decodes the data of an entry into an empty request. The struct takes more than a kilobyte, so it is decoded in place.
///
/// # Errors
/// The data are no request of the version-3 API.
pub fn decode_request(request: &mut InternalRaftRequest, data: &Bytes) -> Result<(), DecodeError> {
    if let Err(error) = request.merge(data.clone()) {
        *request = deep_request(data).ok_or(error)?;
    }
    Ok(())
}

fn deep_request(data: &Bytes) -> Option<InternalRaftRequest> {
    let Envelope { txn, header } = Envelope::decode(data.clone()).ok()?;
    Some(InternalRaftRequest {
        // A request of the version-2 API has a field 6 too, but no header.
        header: Some(header?),
        txn: Some(deep_txn(txn?, LEVELS_MAX)?),
        ..InternalRaftRequest::default()
    })
}

fn deep_txn(data: Bytes, levels: usize) -> Option<TxnRequest> {
    let (level, below) = (Level::decode(data).ok()?, levels.checked_sub(1)?);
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

/// Whether a member of Ferrite 0.3.0 could not decode an entry with this transaction.
pub fn is_too_deep_to_propose(txn: &TxnRequest) -> bool {
    levels(txn) > PLAIN_LEVELS_MAX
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
    fn request_of(levels: usize) -> InternalRaftRequest {
        let mut request = Request::RequestPut(PutRequest {
            key: "key".into(),
            ..PutRequest::default()
        });
        let mut txn = TxnRequest::default();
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
            txn = TxnRequest {
                compare,
                success,
                failure,
            };
            request = Request::RequestTxn(txn.clone());
        }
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
    fn transactions_are_decoded_up_to_the_limit_and_proposed_as_far_as_prost_decodes_them() {
        for levels in [1, 49, 50, 128, LEVELS_MAX, LEVELS_MAX + 1] {
            let request = request_of(levels);
            let data = Bytes::from(request.encode_to_vec());
            let mut decoded = InternalRaftRequest::default();
            let is_equal = decode_request(&mut decoded, &data).is_ok() && decoded == request;
            assert_eq!(is_equal, levels <= LEVELS_MAX, "{levels}");
            assert_eq!(
                request.txn.as_ref().is_some_and(is_too_deep_to_propose),
                InternalRaftRequest::decode(data).is_err(),
                "{levels}"
            );
        }
    }
}
