//! A namespace: clients see only the keys under a prefix, without the prefix.
//!
//! The prefix is added to the keys in requests and removed from those in responses. Keys outside the namespace are
//! neither requested nor returned. Revisions, leases, compactions and alarms remain those of the whole cluster.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use ferrite_client::pb::{self, RequestOp, ResponseOp, request_op::Request, response_op::Response};
use ferrite_client::prefix_end;
use ferrite_proto::mvccpb::{Event, KeyValue};
use tonic::Status;

use crate::call::{Caller, Kv, KvFuture, KvRequest, KvResponse, SharedKv};

/// The prefix of a namespace. An empty prefix changes nothing.
#[derive(Debug, Clone, Default)]
pub struct Namespace(Arc<[u8]>);

impl Namespace {
    /// Creates a namespace from the flag's value.
    #[must_use]
    pub fn new(prefix: &str) -> Self {
        Namespace(prefix.as_bytes().into())
    }

    /// Creates a namespace from a prefix of arbitrary bytes.
    #[must_use]
    pub fn from_bytes(prefix: &[u8]) -> Self {
        Namespace(prefix.into())
    }

    /// Returns a namespace within this one.
    #[must_use]
    pub fn nested(&self, prefix: &[u8]) -> Self {
        Namespace::from_bytes(&self.key(prefix))
    }

    /// Whether the prefix is empty, so that nothing changes.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds the prefix to a key.
    #[must_use]
    pub fn key(&self, key: &[u8]) -> Bytes {
        let mut whole = BytesMut::with_capacity(self.0.len() + key.len());
        whole.extend_from_slice(&self.0);
        whole.extend_from_slice(key);
        whole.freeze()
    }

    /// Converts a range end. A range without an end then ends with the namespace.
    #[must_use]
    pub fn range_end(&self, end: &[u8]) -> Bytes {
        match end {
            b"" => Bytes::new(),
            b"\0" => prefix_end(&self.0),
            end => self.key(end),
        }
    }

    /// Removes the prefix from a key. A key outside the namespace, which no request can return, stays unchanged.
    #[must_use]
    pub fn strip(&self, key: &Bytes) -> Bytes {
        if self.contains(key) {
            key.slice(self.0.len()..)
        } else {
            key.clone()
        }
    }

    /// Whether a key of the cluster is in the namespace.
    #[must_use]
    pub fn contains(&self, key: &[u8]) -> bool {
        key.starts_with(&self.0)
    }

    /// Returns the keys that are in the namespace, without the prefix.
    #[must_use]
    pub fn filter_keys(&self, keys: Vec<Bytes>) -> Vec<Bytes> {
        keys.into_iter()
            .filter(|key| self.contains(key))
            .map(|key| self.strip(&key))
            .collect()
    }

    /// Removes the prefix from the keys of an event.
    pub fn event(&self, event: &mut Event) {
        for pair in event.kv.iter_mut().chain(event.prev_kv.iter_mut()) {
            self.pair(pair);
        }
    }

    fn pair(&self, pair: &mut KeyValue) {
        pair.key = self.strip(&pair.key);
    }

    fn operation(&self, operation: &mut RequestOp) {
        match &mut operation.request {
            Some(Request::RequestRange(range)) => {
                range.range_end = self.range_end(&range.range_end);
                range.key = self.key(&range.key);
            }
            Some(Request::RequestPut(put)) => put.key = self.key(&put.key),
            Some(Request::RequestDeleteRange(delete)) => {
                delete.range_end = self.range_end(&delete.range_end);
                delete.key = self.key(&delete.key);
            }
            Some(Request::RequestTxn(txn)) => self.txn(txn),
            None => {}
        }
    }

    fn txn(&self, txn: &mut pb::TxnRequest) {
        for compare in &mut txn.compare {
            compare.range_end = self.range_end(&compare.range_end);
            compare.key = self.key(&compare.key);
        }
        for operation in txn.success.iter_mut().chain(&mut txn.failure) {
            self.operation(operation);
        }
    }

    fn answered(&self, answer: &mut ResponseOp) {
        match &mut answer.response {
            Some(Response::ResponseRange(range)) => self.ranged(range),
            Some(Response::ResponsePut(put)) => self.put(put),
            Some(Response::ResponseDeleteRange(delete)) => self.deleted(delete),
            Some(Response::ResponseTxn(txn)) => self.transacted(txn),
            None => {}
        }
    }

    fn ranged(&self, answer: &mut pb::RangeResponse) {
        answer.kvs.iter_mut().for_each(|pair| self.pair(pair));
    }

    fn put(&self, answer: &mut pb::PutResponse) {
        answer.prev_kv.iter_mut().for_each(|pair| self.pair(pair));
    }

    fn deleted(&self, answer: &mut pb::DeleteRangeResponse) {
        answer.prev_kvs.iter_mut().for_each(|pair| self.pair(pair));
    }

    fn transacted(&self, answer: &mut pb::TxnResponse) {
        for answer in &mut answer.responses {
            self.answered(answer);
        }
    }
}

/// The error for a request with an empty key. The prefix would hide this mistake from the member.
fn no_key() -> Status {
    Status::invalid_argument("etcdserver: key is not provided")
}

/// The error for a call that would concern keys of other namespaces.
pub(crate) fn outside_namespace(call: &str) -> Status {
    Status::permission_denied(format!(
        "{call} reaches beyond the --namespace of this proxy: send the call to a member"
    ))
}

/// A KV service that is restricted to one namespace.
pub struct NamespacedKv {
    kv: SharedKv,
    namespace: Namespace,
}

impl NamespacedKv {
    /// Restricts `kv` to a namespace.
    #[must_use]
    pub fn new(kv: SharedKv, namespace: Namespace) -> Self {
        NamespacedKv { kv, namespace }
    }
}

impl Kv for NamespacedKv {
    fn call<'a>(&'a self, caller: &'a Caller, mut request: KvRequest) -> KvFuture<'a, KvResponse> {
        Box::pin(async move {
            let names = &self.namespace;
            match &mut request {
                KvRequest::Range(range) => {
                    if range.key.is_empty() {
                        return Err(no_key());
                    }
                    range.range_end = names.range_end(&range.range_end);
                    range.key = names.key(&range.key);
                }
                KvRequest::Put(put) => {
                    if put.key.is_empty() {
                        return Err(no_key());
                    }
                    put.key = names.key(&put.key);
                }
                KvRequest::Delete(delete) => {
                    if delete.key.is_empty() {
                        return Err(no_key());
                    }
                    delete.range_end = names.range_end(&delete.range_end);
                    delete.key = names.key(&delete.key);
                }
                KvRequest::Txn(txn) => names.txn(txn),
                KvRequest::Compact(_) => {}
            }
            let mut answer = self.kv.call(caller, request).await?;
            match &mut answer {
                KvResponse::Range(answer) => names.ranged(answer),
                KvResponse::Put(answer) => names.put(answer),
                KvResponse::Delete(answer) => names.deleted(answer),
                KvResponse::Txn(answer) => names.transacted(answer),
                KvResponse::Compact(_) => {}
            }
            Ok(answer)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_ranges_end_at_the_end_of_the_namespace() {
        let end = |prefix: &[u8], end: &'static [u8]| Namespace(prefix.into()).range_end(end);
        assert_eq!(end(b"a/", b"k")[..], *b"a/k");
        assert_eq!(end(b"a/", b"")[..], *b"");
        assert_eq!(end(b"a/", b"\0")[..], *b"a0");
        assert_eq!(end(b"a\xff", b"\0")[..], *b"b");
        assert_eq!(end(b"\xff\xff", b"\0")[..], *b"\0");
    }

    #[test]
    fn responses_strip_the_prefix_and_hide_foreign_keys() {
        let names = Namespace::new("a/");
        assert_eq!(names.key(b"k")[..], *b"a/k");
        assert_eq!(names.strip(&Bytes::from_static(b"a/k"))[..], *b"k");
        let keys = [&b"a/k"[..], b"b/k", b"a", b"a/"].map(Bytes::from_static);
        assert_eq!(names.filter_keys(keys.to_vec()), [&b"k"[..], b""]);
    }
}
