//! The KV service: answers reads from the cache if possible and sends everything else to the members.

use std::sync::Arc;
use std::time::Instant;

use ferrite_client::pb::{self, RequestOp, ResponseOp, request_op, response_op};
use ferrite_metrics::Metrics;
use ferrite_proto::etcdserverpb::kv_server::Kv;
use parking_lot::Mutex;
use tonic::{Request, Response, Status};

use crate::cache::Cache;
use crate::call::{self, Caller, SharedKv};

/// Implements the KV service; see the module documentation.
#[derive(Clone)]
pub struct KvService {
    kv: SharedKv,
    cache: Arc<Mutex<Cache>>,
    metrics: Arc<Metrics>,
}

/// A key and a range end, as in requests.
type Range = (bytes::Bytes, bytes::Bytes);

impl KvService {
    /// Creates the service in front of `kv`.
    #[must_use]
    pub fn new(kv: SharedKv, metrics: Arc<Metrics>) -> Self {
        KvService {
            kv,
            cache: Arc::default(),
            metrics,
        }
    }

    fn count(&self, cache: &Cache) {
        let keys = i64::try_from(cache.len()).unwrap_or(i64::MAX);
        self.metrics.cache_keys.set(keys);
    }

    /// Runs a write, and invalidates cached responses for its ranges. `header` returns the header if it has written.
    async fn write<T>(
        &self,
        ranges: &[Range],
        write: impl Future<Output = Result<T, Status>>,
        header: impl FnOnce(&T) -> Option<pb::ResponseHeader>,
    ) -> Result<T, Status> {
        let mut invalidation = Invalidation {
            service: self,
            ranges,
            header: None,
        };
        let answer = write.await?;
        invalidation.header = header(&answer);
        Ok(answer)
    }

    /// Caches the reads of a transaction if it wrote nothing. Otherwise a read could precede a write of the same
    /// transaction, and its data would be older than the transaction's revision.
    fn cache_reads(
        &self,
        caller: &Caller,
        requests: &[RequestOp],
        answer: &pb::TxnResponse,
        sent: Instant,
    ) {
        let mut cache = self.cache.lock();
        for (request, read) in requests.iter().zip(&answer.responses) {
            if let (
                Some(request_op::Request::RequestRange(request)),
                Some(response_op::Response::ResponseRange(read)),
            ) = (&request.request, &read.response)
            {
                let mut read = read.clone();
                read.header.clone_from(&answer.header);
                cache.add(caller.token(), request, &read, sent);
            }
        }
        self.count(&cache);
    }
}

/// Invalidates cached responses when it is dropped: a write that failed or was cancelled may still have been applied.
struct Invalidation<'a> {
    service: &'a KvService,
    ranges: &'a [Range],
    header: Option<pb::ResponseHeader>,
}

impl Drop for Invalidation<'_> {
    fn drop(&mut self) {
        let mut cache = self.service.cache.lock();
        if let Some(header) = self.header {
            cache.wrote(header.revision);
        }
        for (key, end) in self.ranges {
            cache.invalidate(key, end);
        }
        self.service.count(&cache);
    }
}

/// Collects every range that a transaction may write.
pub(crate) fn writes(operations: &[RequestOp], found: &mut Vec<Range>) {
    for operation in operations {
        match &operation.request {
            Some(request_op::Request::RequestPut(put)) => {
                found.push((put.key.clone(), bytes::Bytes::new()));
            }
            Some(request_op::Request::RequestDeleteRange(delete)) => {
                found.push((delete.key.clone(), delete.range_end.clone()));
            }
            Some(request_op::Request::RequestTxn(txn)) => {
                writes(&txn.success, found);
                writes(&txn.failure, found);
            }
            Some(request_op::Request::RequestRange(_)) | None => {}
        }
    }
}

/// Whether every operation has a response. An operation without a request would crash etcd's proxy; members reject
/// it.
fn is_whole(responses: &[ResponseOp]) -> bool {
    responses.iter().all(|response| response.response.is_some())
}

#[tonic::async_trait]
impl Kv for KvService {
    type RangeStreamStream = tokio_stream::Empty<Result<pb::RangeStreamResponse, Status>>;

    async fn range(
        &self,
        request: Request<pb::RangeRequest>,
    ) -> Result<Response<pb::RangeResponse>, Status> {
        let caller = Caller::of(request.metadata());
        let request = request.into_inner();
        let now = Instant::now();
        if request.serializable {
            let found = self.cache.lock().get(caller.token(), &request, now);
            if let Some(answer) = found {
                self.metrics.cache_hits.inc();
                return Ok(Response::new(answer));
            }
            self.metrics.cache_misses.inc();
        }
        let answer = call::range(&*self.kv, &caller, request.clone()).await?;
        let mut cache = self.cache.lock();
        cache.add(caller.token(), &request, &answer, now);
        self.count(&cache);
        drop(cache);
        Ok(Response::new(answer))
    }

    async fn range_stream(
        &self,
        _request: Request<pb::RangeRequest>,
    ) -> Result<Response<Self::RangeStreamStream>, Status> {
        Err(Status::unimplemented(
            "RangeStream is not supported by the gRPC proxy",
        ))
    }

    async fn put(
        &self,
        request: Request<pb::PutRequest>,
    ) -> Result<Response<pb::PutResponse>, Status> {
        let caller = Caller::of(request.metadata());
        let request = request.into_inner();
        let range = [(request.key.clone(), bytes::Bytes::new())];
        let answer = call::put(&*self.kv, &caller, request);
        let answer = self.write(&range, answer, |answer| answer.header).await;
        answer.map(Response::new)
    }

    async fn delete_range(
        &self,
        request: Request<pb::DeleteRangeRequest>,
    ) -> Result<Response<pb::DeleteRangeResponse>, Status> {
        let caller = Caller::of(request.metadata());
        let request = request.into_inner();
        let range = [(request.key.clone(), request.range_end.clone())];
        let answer = call::delete(&*self.kv, &caller, request);
        let answer = self.write(&range, answer, |answer| answer.header).await;
        answer.map(Response::new)
    }

    async fn txn(
        &self,
        request: Request<pb::TxnRequest>,
    ) -> Result<Response<pb::TxnResponse>, Status> {
        let caller = Caller::of(request.metadata());
        let request = request.into_inner();
        let mut ranges = Vec::new();
        writes(&request.success, &mut ranges);
        writes(&request.failure, &mut ranges);
        let reads_only = ranges.is_empty();
        // A compare can reveal a change that this proxy has not seen, so invalidate the compared keys too.
        let compared = request.compare.iter();
        ranges.extend(compared.map(|one| (one.key.clone(), one.range_end.clone())));
        let sent = Instant::now();
        let answer = call::txn(&*self.kv, &caller, request.clone());
        let header = |answer: &pb::TxnResponse| answer.header.filter(|_| !reads_only);
        let answer = self.write(&ranges, answer, header).await?;
        if reads_only && is_whole(&answer.responses) {
            let taken = match answer.succeeded {
                true => &request.success,
                false => &request.failure,
            };
            self.cache_reads(&caller, taken, &answer, sent);
        }
        Ok(Response::new(answer))
    }

    async fn compact(
        &self,
        request: Request<pb::CompactionRequest>,
    ) -> Result<Response<pb::CompactionResponse>, Status> {
        let caller = Caller::of(request.metadata());
        let request = request.into_inner();
        let answer = call::compact(&*self.kv, &caller, request).await?;
        let mut cache = self.cache.lock();
        cache.compact(request.revision);
        self.count(&cache);
        drop(cache);
        Ok(Response::new(answer))
    }
}
