//! Monotonic reads for `--experimental-serializable-ordering`: if a member's response is older than one seen before,
//! the request is repeated.

use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};

use tonic::Status;

use crate::call::{Caller, Kv, KvFuture, KvRequest, KvResponse, SharedKv};
use crate::kv::writes;

/// Number of attempts per member before the read fails, as in etcd.
const ATTEMPTS: usize = 5;

/// A KV service whose revision never decreases.
pub struct OrderedKv {
    kv: SharedKv,
    members: usize,
    seen: AtomicI64,
}

impl OrderedKv {
    /// Creates the layer for a cluster with this number of members.
    #[must_use]
    pub fn new(kv: SharedKv, members: usize) -> Self {
        OrderedKv {
            kv,
            members,
            seen: AtomicI64::new(0),
        }
    }

    /// Does a linearizable read, so that later responses are at least as new as the current revision.
    ///
    /// # Errors
    /// The error from the members.
    pub async fn catch_up(&self) -> Result<(), Status> {
        let request = ferrite_client::pb::RangeRequest {
            key: "_".into(),
            keys_only: true,
            ..Default::default()
        };
        let caller = Caller::default();
        self.call(&caller, KvRequest::Range(request))
            .await
            .map(drop)
    }
}

/// Whether a repetition of the request could write a second time.
fn may_write(request: &KvRequest) -> bool {
    let mut ranges = Vec::new();
    if let KvRequest::Txn(txn) = request {
        writes(&txn.success, &mut ranges);
        writes(&txn.failure, &mut ranges);
    }
    !ranges.is_empty()
}

impl Kv for OrderedKv {
    fn call<'a>(&'a self, caller: &'a Caller, request: KvRequest) -> KvFuture<'a, KvResponse> {
        Box::pin(async move {
            if !matches!(request, KvRequest::Range(_) | KvRequest::Txn(_)) {
                return self.kv.call(caller, request).await;
            }
            // Compare with the revision seen before the call. Newer responses to concurrent calls do not matter.
            let before = self.seen.load(Ordering::Acquire);
            let attempts = AtomicUsize::new(0);
            loop {
                let answer = self.kv.call(caller, request.clone()).await?;
                let revision = answer.revision();
                if revision >= before || may_write(&request) {
                    self.seen.fetch_max(revision, Ordering::AcqRel);
                    return Ok(answer);
                }
                if attempts.fetch_add(1, Ordering::Relaxed) >= ATTEMPTS * self.members.max(1) {
                    return Err(Status::unknown(
                        "etcdclient: no cluster members have a revision higher than the previously received revision",
                    ));
                }
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::Mutex;

    use ferrite_client::pb;

    use super::*;

    /// Returns responses with these revisions in order, then repeats the last one.
    struct Lagging(Mutex<Vec<i64>>);

    impl Kv for Lagging {
        fn call<'a>(&'a self, _: &'a Caller, _: KvRequest) -> KvFuture<'a, KvResponse> {
            let mut left = self.0.lock().expect("one test");
            let revision = if left.len() > 1 {
                left.remove(0)
            } else {
                left[0]
            };
            let header = pb::ResponseHeader {
                revision,
                ..Default::default()
            };
            Box::pin(async move {
                Ok(KvResponse::Range(pb::RangeResponse {
                    header: Some(header),
                    ..Default::default()
                }))
            })
        }
    }

    fn seen(revisions: &[i64]) -> Vec<Result<i64, String>> {
        seen_by(&KvRequest::Range(pb::RangeRequest::default()), revisions)
    }

    fn seen_by(request: &KvRequest, revisions: &[i64]) -> Vec<Result<i64, String>> {
        let kv = Arc::new(Lagging(Mutex::new(revisions.to_vec())));
        let ordered = OrderedKv::new(kv, 1);
        let runtime = tokio::runtime::Builder::new_current_thread()
            .build()
            .expect("a runtime");
        (0..2)
            .map(|_| {
                runtime
                    .block_on(ordered.call(&Caller::default(), request.clone()))
                    .map(|answer| answer.revision())
                    .map_err(|status| status.message().to_owned())
            })
            .collect()
    }

    #[test]
    fn only_a_transaction_without_writes_is_retried() {
        let mut txn = pb::TxnRequest::default();
        assert_eq!(
            seen_by(&KvRequest::Txn(txn.clone()), &[5, 3, 6]),
            [Ok(5), Ok(6)]
        );
        txn.failure.push(pb::RequestOp {
            request: Some(pb::request_op::Request::RequestPut(
                pb::PutRequest::default(),
            )),
        });
        assert_eq!(seen_by(&KvRequest::Txn(txn), &[5, 3, 6]), [Ok(5), Ok(3)]);
    }

    #[test]
    fn a_response_with_an_older_revision_is_retried() {
        assert_eq!(seen(&[5, 3, 4, 6]), [Ok(5), Ok(6)]);
        assert_eq!(seen(&[5, 5]), [Ok(5), Ok(5)]);
        let never = "etcdclient: no cluster members have a revision higher than the previously received revision";
        assert_eq!(seen(&[5, 3]), [Ok(5), Err(never.to_owned())]);
    }
}
