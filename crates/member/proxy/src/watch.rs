//! The Watch service. Watchers of the same range share one watch on a member.
//!
//! `broadcasts` decides which watchers share a watch, and `upstream` runs that watch on one of the
//! `upstream_streams`. This module handles the clients' streams. A new watcher first reads its range, which checks
//! the permission. The revision of that read is where a watcher without a start revision begins.

mod broadcasts;
mod output;
mod upstream;
mod upstream_streams;

use std::collections::BTreeMap;
use std::sync::Arc;

use ferrite_client::pb::watch_request::RequestUnion;
use ferrite_client::{Client, Code, code_name, pb};
use ferrite_metrics::Metrics;
use ferrite_proto::etcdserverpb::watch_server::Watch;
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status, Streaming};

use crate::call::{self, Caller, SharedKv};
use crate::leader::{LeaderMonitor, LeaderRequirement, no_leader};
use crate::namespace::Namespace;
use broadcasts::{Broadcasts, Watcher};
use output::{ClientOutput, QUEUE_BYTES};
use upstream_streams::UpstreamStreams;

/// The watch ID in responses for a watch that was not created.
const INVALID_WATCH_ID: i64 = -1;
/// Message for a stream that the client ended, as in etcd and its client library.
const ENDED: &str = "context canceled";

/// Implements the Watch service; see the module documentation.
#[derive(Clone)]
pub struct WatchService {
    shared: Arc<Shared>,
}

/// State shared by all streams.
struct Shared {
    upstream_streams: UpstreamStreams,
    /// Used to check permissions.
    kv: SharedKv,
    namespace: Namespace,
    leader: LeaderMonitor,
    broadcasts: Broadcasts,
}

impl WatchService {
    /// Creates the service in front of these members. `kv` is the KV service as clients see it.
    #[must_use]
    pub fn new(
        client: Client,
        kv: SharedKv,
        namespace: Namespace,
        leader: LeaderMonitor,
        metrics: Arc<Metrics>,
    ) -> Self {
        WatchService {
            shared: Arc::new(Shared {
                upstream_streams: UpstreamStreams::new(client),
                kv,
                namespace,
                leader,
                broadcasts: Broadcasts::new(metrics),
            }),
        }
    }
}

#[tonic::async_trait]
impl Watch for WatchService {
    type WatchStream = BoxStream<pb::WatchResponse>;

    async fn watch(
        &self,
        request: Request<Streaming<pb::WatchRequest>>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let required = self.shared.leader.require(request.metadata()).await?;
        let caller = Caller::of(request.metadata()).without_timeout();
        let (outlet, queued) = ClientOutput::new(QUEUE_BYTES);
        let stream = ClientStream {
            shared: Arc::clone(&self.shared),
            caller,
            outlet,
            requires_leader: required.is_set(),
            watchers: BTreeMap::new(),
            next: 0,
        };
        tokio::spawn(stream.run(request.into_inner(), required));
        Ok(Response::new(queued))
    }
}

/// Formats the reason for a refused watcher as a member does.
fn cancel_reason(status: &Status) -> String {
    let (code, message) = (code_name(status.code()), status.message());
    format!("rpc error: code = {code} desc = {message}")
}

/// The stream of one client.
struct ClientStream {
    shared: Arc<Shared>,
    caller: Caller,
    outlet: Arc<ClientOutput>,
    requires_leader: bool,
    /// Ranges of the watchers by watch ID.
    watchers: BTreeMap<i64, broadcasts::Range>,
    next: i64,
}

impl ClientStream {
    async fn run(
        mut self,
        mut requests: Streaming<pb::WatchRequest>,
        mut required: LeaderRequirement,
    ) {
        let outlet = Arc::clone(&self.outlet);
        let mut may_ask = true;
        let status = loop {
            let asked = tokio::select! {
                asked = requests.message(), if may_ask => asked,
                () = required.lost() => break no_leader(),
                () = outlet.slow.notified() => {
                    tracing::error!(
                        "a client reads its watch stream too slowly, which ends the stream"
                    );
                    // With this code, the client resumes after the last revision that it has received.
                    break Status::unavailable("the client reads its watch stream too slowly");
                }
                () = outlet.closed() => break Status::cancelled(ENDED),
            };
            match asked.map(|asked| asked.map(|asked| asked.request_union)) {
                Ok(Some(Some(RequestUnion::CreateRequest(create)))) => self.create(create).await,
                Ok(Some(Some(RequestUnion::CancelRequest(cancel)))) => {
                    self.cancel(cancel.watch_id).await;
                }
                Ok(Some(other)) => {
                    let kind = match other {
                        Some(RequestUnion::ProgressRequest(_)) => "progress_request",
                        _ => "none",
                    };
                    tracing::error!(request = kind, "not supported request type by gRPC proxy");
                }
                // The watchers stay until the client cancels the call, as at a member.
                Ok(None) => may_ask = false,
                Err(_) => break Status::cancelled(ENDED),
            }
        };
        for (id, range) in &self.watchers {
            self.shared.broadcasts.remove(range, *id, &self.outlet);
        }
        self.outlet.end(status);
    }

    async fn refuse(&self, reason: String) {
        self.outlet
            .send(pb::WatchResponse {
                header: Some(pb::ResponseHeader::default()),
                watch_id: INVALID_WATCH_ID,
                created: true,
                canceled: true,
                cancel_reason: reason,
                ..Default::default()
            })
            .await;
    }

    async fn create(&mut self, create: pb::WatchCreateRequest) {
        if create.start_revision < 0 {
            let reason = "etcdserver: mvcc: required revision has been compacted";
            return self.refuse(reason.to_owned()).await;
        }
        let asked = self.check_permission(&create).await;
        let header = match asked {
            Ok(answer) => answer.header.unwrap_or_default(),
            // A refusal would be final. After this error, the client creates its watchers again.
            Err(status) if status.code() == Code::Unavailable => return self.outlet.end(status),
            Err(status) => return self.refuse(cancel_reason(&status)).await,
        };
        let end = &create.range_end;
        if !end.is_empty() && end[..] != *b"\0" && *end <= create.key {
            return self.refuse("mvcc: watcher range is empty".to_owned()).await;
        }
        let id = match create.watch_id {
            0 => {
                while self.watchers.contains_key(&self.next) {
                    self.next += 1;
                }
                self.next += 1;
                self.next - 1
            }
            wanted if self.watchers.contains_key(&wanted) => {
                let reason = "mvcc: duplicate watch ID provided on the WatchStream";
                return self.refuse(reason.to_owned()).await;
            }
            wanted => wanted,
        };
        let range = broadcasts::Range {
            key: create.key.clone(),
            end: create.range_end.clone(),
            requires_leader: self.requires_leader,
            token: self.caller.token().to_vec(),
        };
        tracing::debug!(watch_id = id, "create watcher");
        self.watchers.insert(id, range.clone());
        let receiver = Watcher::new(id, &create, &self.caller, &self.outlet);
        let shared = Arc::clone(&self.shared);
        self.shared
            .broadcasts
            .add(&range, receiver, &header, |broadcast| {
                tokio::spawn(upstream::run(shared, range.clone(), broadcast)).abort_handle()
            });
    }

    /// Checks that the caller may read the range that it wants to watch.
    async fn check_permission(
        &self,
        create: &pb::WatchCreateRequest,
    ) -> Result<pb::RangeResponse, Status> {
        let (key, range_end) = match create.key.is_empty() {
            // A read cannot have an empty key. For a member's watch it means the smallest one.
            true if self.shared.namespace.is_empty() => ("\0".into(), create.range_end.clone()),
            true => ("\0".into(), "\0".into()),
            false => (create.key.clone(), create.range_end.clone()),
        };
        let request = pb::RangeRequest {
            key,
            range_end,
            serializable: true,
            count_only: true,
            limit: 1,
            ..Default::default()
        };
        call::range(&*self.shared.kv, &self.caller, request).await
    }

    async fn cancel(&mut self, id: i64) {
        let Some(range) = self.watchers.remove(&id) else {
            return;
        };
        tracing::debug!(watch_id = id, "cancel watcher");
        let header = self.shared.broadcasts.remove(&range, id, &self.outlet);
        self.outlet
            .send(pb::WatchResponse {
                header,
                watch_id: id,
                canceled: true,
                ..Default::default()
            })
            .await;
    }
}
