//! `etcdserverpb.Watch`: one call carries many watchers.
//!
//! A call is a future that is only polled when its client is ready for the next response. A client that does not read
//! takes no more than a bounded queue in the hub, and catches up from history when it reads again.

use crate::config::PROGRESS_INTERVAL_MIN;
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use ferrite_http2::next_turn;
use ferrite_node::failpoint_in_call;
use ferrite_node::state::watch_hub::{WatchError, WatchStream};
use ferrite_proto::etcdserverpb::watch_request::RequestUnion;
use ferrite_proto::etcdserverpb::watch_server::Watch;
use ferrite_proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use ferrite_watch::{
    Delivery, Filters, MESSAGE_BYTES_MAX, WatcherRequest, fragments, split_between_revisions,
};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};
use tonic::{Code, Request, Response, Status, Streaming};

use super::leader::LeaderLost;
use super::response_stream::{ResponseSender, ResponseStream};
use super::traced::WatchSpans;
use super::{CallBudget, LocalMember, is_compressed, is_failure, requires_leader};
use crate::grpc::credentials::Caller;
use crate::grpc::own_body::{self, OwnBody};
use crate::grpc::status;
use crate::net::send_budget::TRACKED_MIN_BYTES;

/// Watch ID of responses that concern no watcher or all of them.
const INVALID_WATCH_ID: i64 = -1;
/// A response may exceed the limit for requests by this many bytes before it is fragmented.
const FRAGMENT_OVERHEAD: usize = 512 << 10;
/// Number of deliveries after which other calls on the thread get a turn. An event may concern thousands of watchers.
const DELIVERIES_PER_TURN: usize = 16;

/// Implements `etcdserverpb.Watch`.
#[derive(Clone)]
pub struct WatchService {
    pub(crate) member: LocalMember,
    pub(crate) progress_interval: Duration,
    pub(crate) leader_lost: LeaderLost,
}

async fn send(responses: &mut ResponseSender<WatchResponse>, response: WatchResponse) {
    failpoint_in_call("beforeSendWatchResponse").await;
    responses.send(response).await;
}

#[tonic::async_trait]
impl Watch for WatchService {
    type WatchStream = ResponseStream<WatchResponse>;

    async fn watch(
        &self,
        request: Request<Streaming<WatchRequest>>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        self.member.require_capability()?;
        self.member.admit_stream(request.metadata(), false)?;
        let needs_leader = requires_leader(request.metadata());
        let caller = Caller::of(&request);
        let budget = CallBudget::of(&request);
        let compressed = is_compressed(request.metadata());
        let service = self.clone();
        let spans = WatchSpans::new(request.extensions().get().cloned());
        let incoming = request.into_inner();
        let stream = ResponseStream::new(|mut responses| async move {
            service
                .serve(
                    incoming,
                    &caller,
                    &mut responses,
                    needs_leader,
                    spans,
                    &budget,
                )
                .await
        });
        if compressed {
            return Ok(Response::new(stream));
        }
        let placeholder = ResponseStream::new(|_| async { Ok(()) });
        Ok(OwnBody::response(own_body::of_stream(stream), placeholder))
    }
}

fn every(period: Duration) -> Interval {
    let mut interval = interval_at(Instant::now() + period, period);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    interval
}

/// Lengthens an interval by up to 10 %, so that streams created together do not send notifications together.
fn with_jitter(interval: Duration) -> Duration {
    // This needs no secure randomness, only different values for each stream.
    let drawn = RandomState::new().hash_one(0u8) % 1_000;
    interval + interval * u32::try_from(drawn).unwrap_or(0) / 10_000
}

/// Returns the status that ends a watch stream.
pub fn watch_error_status(error: &WatchError) -> Status {
    match error {
        WatchError::Stopped => status::status(&ferrite_node::Error::Stopped),
        WatchError::Damaged(_) => Status::new(Code::DataLoss, format!("etcdserver: {error}")),
    }
}

impl WatchService {
    async fn serve(
        &self,
        mut incoming: Streaming<WatchRequest>,
        caller: &Caller,
        responses: &mut ResponseSender<WatchResponse>,
        needs_leader: bool,
        mut spans: WatchSpans,
        budget: &CallBudget,
    ) -> Result<(), Status> {
        let metrics = self.member.node.metrics();
        let mut stream = self.member.node.watch_hub().open();
        let mut progress = every(with_jitter(
            self.progress_interval.max(PROGRESS_INTERVAL_MIN),
        ));
        let mut leader_lost = self.leader_lost.subscribe();
        // A client that closed its side of the stream still receives events.
        let mut half_open = true;
        loop {
            tokio::select! {
                request = incoming.message(), if half_open => match request {
                    Ok(Some(request)) => {
                        let span = spans.start(&request);
                        if let Some(response) = self.request(&stream, caller, request).await {
                            spans.record_response(span, &response);
                            let started = Instant::now();
                            send(responses, response).await;
                            metrics.watch_control.observe(started.elapsed());
                        }
                    }
                    Ok(None) => half_open = false,
                    Err(status) if status.code() == Code::Cancelled => return Err(status::watch_canceled()),
                    Err(status) => {
                        if is_failure(&status) {
                            metrics.stream_failed("receive", "watch");
                        }
                        return Err(status);
                    }
                },
                deliveries = stream.next_within(|| budget.wait_for_turn()) => {
                    let deliveries = deliveries.map_err(|error| watch_error_status(&error))?;
                    for (index, delivery) in deliveries.into_iter().enumerate() {
                        // A stream that gave way to the writers of its keys would fall further and further behind them.
                        if (index + 1) % DELIVERIES_PER_TURN == 0
                            && let Delivery::Events { revision, .. } = delivery
                            && !stream.has_backlog(revision)
                        {
                            next_turn().await;
                        }
                        let started = Instant::now();
                        let delivered = self.deliver(&stream, delivery, responses, budget).await;
                        let events = delivered.map_err(|error| watch_error_status(&error))?;
                        let took = started.elapsed();
                        metrics.watch_send.observe(took);
                        metrics.watch_send_event.observe(took / events.max(1));
                    }
                }
                _ = progress.tick() => {
                    let started = Instant::now();
                    stream.tick();
                    metrics.watch_progress.observe(started.elapsed());
                }
                () = leader_lost.wait(), if needs_leader => return Err(status::no_leader()),
            }
        }
    }

    /// Handles a client's request and returns the response, if there is one.
    async fn request(
        &self,
        stream: &WatchStream,
        caller: &Caller,
        request: WatchRequest,
    ) -> Option<WatchResponse> {
        match request.request_union {
            Some(RequestUnion::CreateRequest(request)) => {
                Some(match self.authorize_watch(caller, &request).await {
                    Ok(()) => self.create(stream, request),
                    Err(refused) => self.refuse(&refused),
                })
            }
            Some(RequestUnion::CancelRequest(request)) => {
                stream.cancel(request.watch_id).then(|| WatchResponse {
                    header: Some(self.member.header_now()),
                    watch_id: request.watch_id,
                    canceled: true,
                    ..WatchResponse::default()
                })
            }
            Some(RequestUnion::ProgressRequest(_)) => {
                stream.request_progress();
                None
            }
            None => {
                tracing::info!("invalid watch request type <nil> received in gRPC stream");
                None
            }
        }
    }

    /// Checks permission once: an existing watcher continues even if its user loses the permission.
    async fn authorize_watch(
        &self,
        caller: &Caller,
        request: &WatchCreateRequest,
    ) -> Result<(), Status> {
        // The watch hub rejects negative start revisions, and that error takes precedence.
        if request.start_revision < 0 {
            return Ok(());
        }
        // An empty key means the smallest one. The range end is checked as it was sent.
        let key: &[u8] = match &request.key[..] {
            [] => &[0],
            key => key,
        };
        let judged = self.member.authorize_read(caller, |state, who| {
            state.is_range_permitted(who, key, &request.range_end)
        });
        // Nothing was read yet, so there is no result to withhold if permissions change.
        judged.await.map(|_right| ())
    }

    fn refuse(&self, refused: &Status) -> WatchResponse {
        WatchResponse {
            header: Some(self.member.header_now()),
            watch_id: INVALID_WATCH_ID,
            created: true,
            canceled: true,
            cancel_reason: status::watch_cancel_reason(refused),
            ..WatchResponse::default()
        }
    }

    fn create(&self, stream: &WatchStream, request: WatchCreateRequest) -> WatchResponse {
        // Copy the key out of the request's buffer, which a long-lived watcher would otherwise keep in memory.
        let (outcome, revision) = stream.create(&WatcherRequest {
            key: request.key.to_vec(),
            range_end: request.range_end.to_vec(),
            start_revision: request.start_revision,
            watch_id: request.watch_id,
            filters: Filters::from_request(&request.filters),
            prev_kv: request.prev_kv,
            fragment: request.fragment,
            progress_notify: request.progress_notify,
        });
        let (watch_id, reason) = match outcome {
            Ok(id) => (id, None),
            Err(refusal) => (INVALID_WATCH_ID, Some(refusal.to_string())),
        };
        WatchResponse {
            header: Some(self.member.header(revision)),
            watch_id,
            created: true,
            canceled: reason.is_some(),
            cancel_reason: reason.unwrap_or_default(),
            ..WatchResponse::default()
        }
    }

    /// Sends a delivery and returns its number of events.
    ///
    /// # Errors
    /// Fails if the stream must end.
    async fn deliver(
        &self,
        stream: &WatchStream,
        delivery: Delivery,
        responses: &mut ResponseSender<WatchResponse>,
        budget: &CallBudget,
    ) -> Result<u32, WatchError> {
        let response = match delivery {
            Delivery::Events {
                watch_id,
                revision,
                batch,
                selection,
                prev_kv,
                fragment,
            } => {
                if !budget.has_room() && batch.bytes(&selection) >= TRACKED_MIN_BYTES {
                    budget.wait_for_room().await;
                }
                let previous = |key: &[u8], revision| stream.previous(key, revision);
                let events = match prev_kv {
                    true => batch.to_proto_with_previous(&selection, &previous)?,
                    false => batch.to_proto(&selection),
                };
                let response = WatchResponse {
                    header: Some(self.member.header(revision)),
                    watch_id,
                    events,
                    ..WatchResponse::default()
                };
                if fragment {
                    let limit = self.member.node.config().max_request_bytes + FRAGMENT_OVERHEAD;
                    let events = self.count(&response);
                    for piece in fragments(response, limit.min(MESSAGE_BYTES_MAX)) {
                        send(responses, piece).await;
                    }
                    return Ok(events);
                }
                response
            }
            Delivery::Progress { watch_id, revision } => WatchResponse {
                header: Some(self.member.header(revision)),
                watch_id,
                ..WatchResponse::default()
            },
            Delivery::Compacted {
                watch_id,
                compact_revision,
            } => WatchResponse {
                // As in etcd, without a revision and a reason.
                header: Some(self.member.header(0)),
                watch_id,
                canceled: true,
                compact_revision,
                ..WatchResponse::default()
            },
        };
        let events = self.count(&response);
        for piece in split_between_revisions(response, MESSAGE_BYTES_MAX) {
            send(responses, piece).await;
        }
        Ok(events)
    }

    fn count(&self, response: &WatchResponse) -> u32 {
        let events = response.events.len();
        self.member.node.metrics().events.add(events as u64);
        u32::try_from(events).unwrap_or(u32::MAX)
    }
}
