//! Calls that a service makes within this member on behalf of a client.
//!
//! Each call goes through the public service with the client's credentials, but over no socket. All such calls start
//! in this module. Errors keep the message of that service and get the code Unknown: in etcd, these calls go through
//! a client library, which drops the code.
//!
//! The future of each call is boxed. Otherwise a contender would keep the memory of the largest one for as long as it waits.

use std::time::Duration;

use bytes::Bytes;
use ferrite_node::state::watch_hub::WatchStream;
use ferrite_proto::MemberId;
use ferrite_proto::etcdserverpb::lease_server::Lease as _;
use ferrite_proto::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, LeaseGrantRequest, RangeRequest, RangeResponse,
    TxnRequest, TxnResponse,
};
use ferrite_proto::mvccpb::Event;
use ferrite_watch::{Delivery, WatcherRequest};
use tokio::sync::mpsc;
use tonic::metadata::MetadataMap;
use tonic::{Code, Extensions, Request, Status};

use super::CallBudget;
use super::kv::KvService;
use super::lease::LeaseService;
use super::partial_response::{PartialResponse, Segmented};
use super::watch_budget::{self, Taken, WatchBudget};
use crate::grpc::credentials::{Authorized, Caller, NoDeadline};
use crate::grpc::status;
use ferrite_telemetry::call_record::{CallRecord, Stage};
use ferrite_telemetry::spans::SpanContext;

/// TTL in seconds of a lease that is created for a client that names none.
const SESSION_TTL_SECONDS: i64 = 60;
/// Delay before a read is retried.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Makes calls within this member with a client's credentials.
pub struct InternalClient {
    kv: KvService,
    lease: LeaseService,
    metadata: MetadataMap,
    extensions: Extensions,
}

impl InternalClient {
    /// Creates a client with the credentials of this request.
    pub fn of<T>(kv: &KvService, lease: &LeaseService, request: &Request<T>) -> Self {
        let mut metadata = request.metadata().clone();
        // The outer call has already met this requirement.
        metadata.remove("hasleader");
        let mut extensions = request.extensions().clone();
        // The deadline ends the outer call, and must not end the calls that clean up after it.
        extensions.insert(NoDeadline);
        // Only the outer call has a span.
        extensions.remove::<SpanContext>();
        InternalClient {
            kv: kv.clone(),
            lease: lease.clone(),
            metadata,
            extensions,
        }
    }

    /// Returns a client whose calls need no rights. It may only touch keys for which a call of this client has passed the check.
    pub fn authorized(&self) -> Self {
        let mut extensions = self.extensions.clone();
        extensions.insert(Authorized);
        InternalClient {
            kv: self.kv.clone(),
            lease: self.lease.clone(),
            metadata: self.metadata.clone(),
            extensions,
        }
    }

    /// Returns a check whether this client's user may read a key. It needs no token, so it works after a long wait.
    ///
    /// # Errors
    /// The client's credentials are invalid.
    pub async fn read_check(&self) -> Result<impl Fn(&[u8]) -> Result<(), Status>, Status> {
        let (member, caller) = (&self.kv.member, Caller::of(&self.request(())));
        let user = member.lasting_user(&caller).await;
        let user = user.map_err(status::from_internal_client)?;
        Ok(move |key: &[u8]| {
            (member.may_still_read(&user, key)).map_err(status::from_internal_client)
        })
    }

    /// The budget of the outer call.
    pub fn budget(&self) -> CallBudget {
        CallBudget::within(&self.extensions)
    }

    fn request<T>(&self, message: T) -> Request<T> {
        Request::from_parts(self.metadata.clone(), self.extensions.clone(), message)
    }

    /// Gives each call its own line in the audit log, because a lock may wait long after its key was written.
    fn audit_result<T>(&self, answer: &Result<T, Status>) {
        if let Some(record) = self.extensions.get::<CallRecord>() {
            record.audit_result(answer.as_ref().err());
        }
    }

    async fn whole<M: Segmented>(
        &self,
        answer: Result<PartialResponse<M>, Status>,
    ) -> Result<M, Status> {
        self.audit_result(&answer);
        let whole = Box::pin(async { answer?.into_whole(self.kv.member.node.store()).await });
        whole.await.map_err(status::from_internal_client)
    }

    /// Reads a range.
    ///
    /// # Errors
    /// Returns the service's error with code Unknown.
    pub async fn range(&self, range: RangeRequest) -> Result<RangeResponse, Status> {
        let answer = Box::pin(self.kv.answer_range(self.request(range))).await;
        self.whole(answer).await
    }

    /// Reads a range, and retries while the member cannot confirm that it is up to date. For clients in a lock queue,
    /// which would lose their position if the call failed.
    ///
    /// # Errors
    /// Returns the service's error with code Unknown.
    pub async fn range_with_retry(&self, range: RangeRequest) -> Result<RangeResponse, Status> {
        let stopped = status::status(&ferrite_node::Error::Stopped);
        loop {
            let answer = Box::pin(self.kv.answer_range(self.request(range.clone()))).await;
            match answer {
                Err(status)
                    if status.code() == Code::Unavailable
                        && status.message() != stopped.message() =>
                {
                    self.audit_result(&Err::<(), _>(status));
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                answer => return self.whole(answer).await,
            }
        }
    }

    /// Executes a transaction.
    ///
    /// # Errors
    /// Returns the service's error with code Unknown.
    pub async fn txn(&self, txn: TxnRequest) -> Result<TxnResponse, Status> {
        let answer = Box::pin(self.kv.answer_txn(self.request(txn))).await;
        self.whole(answer).await
    }

    /// Executes a transaction, unless the outer call ends before raft has it. One that raft has cannot be recalled, so
    /// its result is awaited for the cleanup. That wait ends with the leader: the next one must not get it again.
    ///
    /// # Errors
    /// Returns the service's error with code Unknown, or code Canceled.
    pub async fn txn_unless(
        &self,
        gone: &mut Disconnect,
        txn: TxnRequest,
    ) -> Result<TxnResponse, Status> {
        let mut answer = Box::pin(self.txn(txn));
        if let Ok(answer) = gone.unless(async { Ok(answer.as_mut().await) }).await {
            return answer;
        }
        let stage = self.extensions.get().and_then(CallRecord::stage);
        let mut leader = self.kv.member.node.status().watch_leader();
        let known = *leader.borrow();
        if known == MemberId::NONE || !matches!(stage, Some(Stage::Commit)) {
            return Err(status::canceled());
        }
        tokio::select! {
            answer = answer => answer,
            _changed = leader.wait_for(|id| *id != known) => Err(status::canceled()),
        }
    }

    /// Whether authentication is enabled.
    pub fn has_authentication(&self) -> bool {
        self.kv.member.node.auth().enabled()
    }

    /// Deletes one key.
    ///
    /// # Errors
    /// Returns the service's error with code Unknown.
    pub async fn delete(&self, key: Bytes) -> Result<DeleteRangeResponse, Status> {
        let delete = DeleteRangeRequest {
            key,
            ..DeleteRangeRequest::default()
        };
        let answer = self.kv.answer_delete_range(self.request(delete)).await;
        self.whole(answer).await
    }

    /// Returns the client's lease, or grants one of 60 seconds if the client names none. The new lease is not
    /// renewed.
    ///
    /// # Errors
    /// Returns the service's error with code Unknown.
    pub async fn session_lease(&self, lease: i64) -> Result<i64, Status> {
        if lease != 0 {
            return Ok(lease);
        }
        let grant = LeaseGrantRequest {
            ttl: SESSION_TTL_SECONDS,
            id: 0,
        };
        let answer = self.lease.lease_grant(self.request(grant)).await;
        self.audit_result(&answer);
        Ok(answer
            .map_err(status::from_internal_client)?
            .into_inner()
            .id)
    }

    /// Watches a key, or the keys before `range_end`, from a revision on. Permission is checked once, so an event
    /// may reach the client only after a [`InternalClient::read_check`].
    ///
    /// # Errors
    /// Returns the service's error with code Unknown.
    pub async fn watch(
        &self,
        key: &[u8],
        range_end: &[u8],
        start_revision: i64,
    ) -> Result<Watcher, Status> {
        let caller = Caller::of(&self.request(()));
        let permission = self.kv.member.authorize_read(&caller, |state, auth_info| {
            state.is_range_permitted(auth_info, key, range_end)
        });
        // Nothing was read yet, so there is no result to withhold if permissions change.
        let _right = permission.await.map_err(status::from_internal_client)?;
        let stream = self.kv.member.node.watch_hub().open();
        // Creation only fails for empty ranges and negative revisions, which are never passed here.
        let (_id, _revision) = stream.create(&WatcherRequest {
            key: key.to_vec(),
            range_end: range_end.to_vec(),
            start_revision,
            ..WatcherRequest::default()
        });
        Ok(Watcher {
            stream,
            budget: None,
            taken: Taken::default(),
        })
    }

    /// Returns a header with this revision.
    pub fn header(&self, revision: i64) -> ferrite_proto::etcdserverpb::ResponseHeader {
        self.kv.member.header(revision)
    }
}

/// Receives the events of a watch.
pub struct Watcher {
    stream: WatchStream,
    /// Set if the events go to the client.
    budget: Option<CallBudget>,
    /// Counts the last updates, which the caller holds until it asks for the next ones.
    taken: Taken,
}

/// An update for a watcher.
pub enum WatchUpdate {
    /// Events, and the revision in the header of the response that a client would get.
    Events(i64, Vec<Event>),
    /// The start revision was compacted; no more updates follow.
    Compacted,
}

impl Watcher {
    /// Takes events within the budget of the call, because they are held until its client reads them.
    pub fn for_client_of(self, client: &InternalClient) -> Self {
        Watcher {
            budget: Some(client.budget()),
            ..self
        }
    }

    /// Waits for updates.
    ///
    /// # Errors
    /// Fails if the member stops or its history is damaged.
    pub async fn next(&mut self) -> Result<Vec<WatchUpdate>, Status> {
        self.taken = Taken::default();
        let deliveries = match &self.budget {
            Some(budget) => {
                let on_history = || {};
                self.stream
                    .next_within(&WatchBudget {
                        budget,
                        store: None,
                        on_history,
                        place: Default::default(),
                    })
                    .await
            }
            None => self.stream.next().await,
        };
        let deliveries = deliveries
            .map_err(|error| status::from_internal_client(status::watch_ended(&error)))?;
        if let Some(budget) = &self.budget {
            self.taken = watch_budget::keep(budget, &deliveries);
        }
        Ok(deliveries
            .into_iter()
            .filter_map(|delivery| match delivery {
                Delivery::Events {
                    revision,
                    batch,
                    selection,
                    ..
                } => Some(WatchUpdate::Events(revision, batch.to_proto(&selection))),
                Delivery::Compacted { .. } => Some(WatchUpdate::Compacted),
                Delivery::Progress { .. } => None,
            })
            .collect())
    }
}

/// Signals that a call has ended: its client disconnected or cancelled it, or its deadline passed.
pub struct Disconnect(mpsc::Receiver<std::convert::Infallible>);

impl Disconnect {
    /// Whether the call has ended.
    pub fn has_happened(&self) -> bool {
        self.0.is_closed()
    }

    /// Runs `work` until the call ends.
    ///
    /// # Errors
    /// Returns the error of `work`, or code Canceled.
    pub async fn unless<T>(
        &mut self,
        work: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        tokio::select! {
            biased;
            None = self.0.recv() => Err(status::canceled()),
            done = work => done,
        }
    }
}

/// Runs `work` to completion even if the client disconnects, so that it can clean up. All its other steps must
/// end with the [`Disconnect`].
///
/// # Errors
/// Returns the error of `work`.
pub async fn run_to_completion<T, F>(work: impl FnOnce(Disconnect) -> F) -> Result<T, Status>
where
    T: Send + 'static,
    F: Future<Output = Result<T, Status>> + Send + 'static,
{
    let (here, gone) = mpsc::channel(1);
    let ended = tokio::spawn(work(Disconnect(gone))).await;
    drop(here);
    ended.unwrap_or_else(|_| Err(Status::internal("the call failed")))
}
