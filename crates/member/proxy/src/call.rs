//! The context of a call, and the trait for the layers between a client and a member.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use ferrite_client::{Client, pb};
use tonic::metadata::{Ascii, MetadataMap, MetadataValue};
use tonic::{Request, Status};

/// Metadata key of the auth token, in both directions.
const TOKEN: &str = "token";
/// Alternative metadata key of the auth token.
const AUTHORIZATION: &str = "authorization";
/// Metadata key of the call's timeout.
const TIMEOUT: &str = "grpc-timeout";
/// Metadata key by which a call asks for an error while there is no leader.
const HAS_LEADER: &str = "hasleader";

/// A future that a layer returns.
pub type KvFuture<'a, T> = Pin<Box<dyn Future<Output = Result<T, Status>> + Send + 'a>>;

/// The metadata of a call that is forwarded to the member.
#[derive(Debug, Clone, Default)]
pub struct Caller {
    token: Option<MetadataValue<Ascii>>,
    timeout: Option<MetadataValue<Ascii>>,
    has_leader: Option<MetadataValue<Ascii>>,
}

impl Caller {
    /// Reads it from the metadata of a call.
    #[must_use]
    pub fn of(metadata: &MetadataMap) -> Self {
        Caller {
            token: metadata
                .get(TOKEN)
                .or_else(|| metadata.get(AUTHORIZATION))
                .cloned(),
            timeout: metadata.get(TIMEOUT).cloned(),
            has_leader: metadata.get(HAS_LEADER).cloned(),
        }
    }

    /// Returns the same caller with only its token, for work that outlives the call.
    #[must_use]
    pub fn without_timeout(&self) -> Self {
        Caller {
            token: self.token.clone(),
            ..Caller::default()
        }
    }

    /// The auth token; empty if there is none.
    #[must_use]
    pub fn token(&self) -> &[u8] {
        self.token.as_ref().map_or(b"", |token| token.as_bytes())
    }

    /// Builds a request with the caller's metadata.
    pub fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        let metadata = request.metadata_mut();
        if let Some(token) = &self.token {
            metadata.insert(TOKEN, token.clone());
        }
        if let Some(timeout) = &self.timeout {
            metadata.insert(TIMEOUT, timeout.clone());
        }
        if let Some(has_leader) = &self.has_leader {
            metadata.insert(HAS_LEADER, has_leader.clone());
        }
        request
    }
}

/// Copies code and message of a member's status, but not the metadata, which belongs to the member's connection.
pub fn strip_status(status: &Status) -> Status {
    Status::new(status.code(), status.message())
}

/// A request to the KV service.
#[derive(Debug, Clone)]
pub enum KvRequest {
    /// Reads a range.
    Range(pb::RangeRequest),
    /// Writes a key.
    Put(pb::PutRequest),
    /// Deletes a range.
    Delete(pb::DeleteRangeRequest),
    /// Runs a transaction.
    Txn(pb::TxnRequest),
    /// Compacts the history.
    Compact(pb::CompactionRequest),
}

/// The response to the [`KvRequest`] of the same name.
#[derive(Debug, Clone)]
pub enum KvResponse {
    /// Response to a read.
    Range(pb::RangeResponse),
    /// Response to a put.
    Put(pb::PutResponse),
    /// Response to a delete.
    Delete(pb::DeleteRangeResponse),
    /// Response to a transaction.
    Txn(pb::TxnResponse),
    /// Response to a compaction.
    Compact(pb::CompactionResponse),
}

impl KvResponse {
    /// The revision in the response header.
    #[must_use]
    pub fn revision(&self) -> i64 {
        let header = match self {
            KvResponse::Range(answer) => &answer.header,
            KvResponse::Put(answer) => &answer.header,
            KvResponse::Delete(answer) => &answer.header,
            KvResponse::Txn(answer) => &answer.header,
            KvResponse::Compact(answer) => &answer.header,
        };
        header.as_ref().map_or(0, |header| header.revision)
    }
}

/// The KV service: either the members or a layer in front of them.
pub trait Kv: Send + Sync + 'static {
    /// Sends a request.
    fn call<'a>(&'a self, caller: &'a Caller, request: KvRequest) -> KvFuture<'a, KvResponse>;
}

/// A shared KV service.
pub type SharedKv = Arc<dyn Kv>;

/// Sends requests to the members.
#[derive(Debug, Clone)]
pub struct ClientKv(pub Client);

impl Kv for ClientKv {
    fn call<'a>(&'a self, caller: &'a Caller, request: KvRequest) -> KvFuture<'a, KvResponse> {
        Box::pin(async move {
            let mut kv = self.0.kv();
            let answer = match request {
                KvRequest::Range(request) => kv
                    .range(caller.request(request))
                    .await
                    .map(|answer| KvResponse::Range(answer.into_inner())),
                KvRequest::Put(request) => kv
                    .put(caller.request(request))
                    .await
                    .map(|answer| KvResponse::Put(answer.into_inner())),
                KvRequest::Delete(request) => kv
                    .delete_range(caller.request(request))
                    .await
                    .map(|answer| KvResponse::Delete(answer.into_inner())),
                KvRequest::Txn(request) => kv
                    .txn(caller.request(request))
                    .await
                    .map(|answer| KvResponse::Txn(answer.into_inner())),
                KvRequest::Compact(request) => kv
                    .compact(caller.request(request))
                    .await
                    .map(|answer| KvResponse::Compact(answer.into_inner())),
            };
            answer.map_err(|status| strip_status(&status))
        })
    }
}

/// The error if a layer returns a response of another type than the request's.
fn unexpected_response() -> Status {
    Status::internal("the answer is none to what was asked")
}

/// Defines a function that sends one kind of request and returns the response of that kind.
macro_rules! typed_call {
    ($name:ident, $kind:ident, $request:ident, $response:ident) => {
        #[doc = concat!("Sends a [`KvRequest::", stringify!($kind), "`].")]
        ///
        /// # Errors
        /// The error from the member.
        pub async fn $name(
            kv: &dyn Kv,
            caller: &Caller,
            request: pb::$request,
        ) -> Result<pb::$response, Status> {
            match kv.call(caller, KvRequest::$kind(request)).await? {
                KvResponse::$kind(answer) => Ok(answer),
                _ => Err(unexpected_response()),
            }
        }
    };
}

typed_call!(range, Range, RangeRequest, RangeResponse);
typed_call!(put, Put, PutRequest, PutResponse);
typed_call!(delete, Delete, DeleteRangeRequest, DeleteRangeResponse);
typed_call!(txn, Txn, TxnRequest, TxnResponse);
typed_call!(compact, Compact, CompactionRequest, CompactionResponse);
