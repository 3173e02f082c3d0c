//! `etcdserverpb.Watch`: one call carries many watchers.
//!
//! A call is a future that is only polled when its client is ready for the next response. A client that does not read
//! takes no more than a bounded queue in the hub, and catches up from history when it reads again.

use ferrite_settings::PROGRESS_INTERVAL_MIN;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;

use ferrite_http2::next_turn;
use ferrite_mvcc::EventRef;
use ferrite_node::channel::device_reads;
use ferrite_node::failpoint_in_call;
use ferrite_node::state::watch_hub::WatchStream;
use ferrite_proto::Revision;
use ferrite_proto::etcdserverpb::watch_request::RequestUnion;
use ferrite_proto::etcdserverpb::watch_server::Watch;
use ferrite_proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use ferrite_proto::ferritepb::Load;
use ferrite_watch::{Delivery, Filters, MESSAGE_BYTES_MAX, WatcherRequest};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};
use tonic::{Code, Request, Response, Status, Streaming};

use super::insight::Activity;
use super::large_events::{LargeEvents, unreadable};
use super::leader::LeaderLost;
use super::response_stream::{ResponseSender, ResponseStream};
use super::traced::WatchSpans;
use super::watch_budget::{self, Detached, LongKeys, WatchBudget};
use super::watch_load::{count_events, count_history_read};
use super::watch_rights::WatchRights;
use super::{CallBudget, LocalMember, is_compressed, is_failure, requires_leader};
use crate::grpc::credentials::Caller;
use crate::grpc::own_body::{NoMessages, Outgoing, stream_response};
use crate::grpc::status;
use ferrite_telemetry::audit::Access;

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
    pub(crate) activity: Arc<Activity>,
}

type Responses = ResponseSender<Outgoing<WatchResponse>>;

/// What a call's headers and its connection determine.
struct Call {
    caller: Caller,
    needs_leader: bool,
    compressed: bool,
    budget: CallBudget,
}

async fn send(responses: &mut Responses, response: WatchResponse) {
    failpoint_in_call("beforeSendWatchResponse").await;
    responses.send(Outgoing::Message(response)).await;
}

#[tonic::async_trait]
impl Watch for WatchService {
    type WatchStream = NoMessages<WatchResponse>;

    async fn watch(
        &self,
        request: Request<Streaming<WatchRequest>>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        self.member.require_capability()?;
        self.member.admit_stream(request.metadata(), false)?;
        let compressed = is_compressed(request.metadata());
        let call = Call {
            caller: Caller::of(&request),
            needs_leader: requires_leader(request.metadata()),
            compressed,
            budget: CallBudget::of(&request),
        };
        self.member
            .check_stream_token(request.metadata(), &call.caller)
            .await?;
        let service = self.clone();
        let spans = WatchSpans::new(request.extensions().get().cloned());
        let incoming = request.into_inner();
        let stream = ResponseStream::new(|mut responses| async move {
            service.serve(incoming, &call, &mut responses, spans).await
        });
        Ok(stream_response(stream, compressed))
    }
}

/// Returns the load that the response to a request adds: an error if it refuses a watcher.
fn outcome(response: Option<&WatchResponse>) -> Load {
    Load {
        errors: response.is_some_and(|it| it.created && it.canceled).into(),
        ..Load::default()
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

impl WatchService {
    async fn serve(
        &self,
        mut incoming: Streaming<WatchRequest>,
        call: &Call,
        responses: &mut Responses,
        mut spans: WatchSpans,
    ) -> Result<(), Status> {
        let metrics = self.member.node.metrics();
        let mut stream = self.member.node.watch_hub().open();
        let record = call.caller.record();
        let _registration = self.activity.streams.register(&stream, record);
        let (id, store) = (stream.id(), self.member.node.store());
        let budget = WatchBudget {
            budget: &call.budget,
            store: Some(store),
            on_history: || count_history_read(record, self.member.node.watch_hub(), id),
            place: Default::default(),
        };
        let (mut long_keys, mut rights) = (LongKeys::default(), WatchRights::default());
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
                        let response = self.request(&stream, call, &mut long_keys, &mut rights, request).await?;
                        record.count(outcome(response.as_ref()));
                        if let Some(response) = response {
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
                work = stream.wait_for_work(&budget) => {
                    let ended = |error| status::watch_ended(&error);
                    let mut deliveries = stream.complete(work.map_err(ended)?, &budget).await.map_err(ended)?;
                    rights.confirm(&self.member, &call.caller, &stream).await?;
                    count_events(record, &deliveries);
                    let detached = watch_budget::detach(&call.budget, store, &mut deliveries);
                    let _taken = watch_budget::keep(&call.budget, &deliveries);
                    for (index, delivery) in deliveries.iter().enumerate() {
                        // A stream that gave way to the writers of its keys would fall further and further behind them.
                        if (index + 1) % DELIVERIES_PER_TURN == 0
                            && let Delivery::Events { revision, .. } = delivery
                            && !stream.has_backlog(Revision(*revision))
                        {
                            next_turn().await;
                        }
                        let started = Instant::now();
                        let events = self.deliver(&stream, &deliveries[index..], &detached, responses, call).await?;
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
                () = leader_lost.wait(), if call.needs_leader => return Err(status::no_leader()),
            }
        }
    }

    /// Handles a client's request and returns the response, if there is one. An error ends the stream.
    async fn request(
        &self,
        stream: &WatchStream,
        call: &Call,
        long_keys: &mut LongKeys,
        rights: &mut WatchRights,
        request: WatchRequest,
    ) -> Result<Option<WatchResponse>, Status> {
        let caller = &call.caller;
        Ok(match request.request_union {
            Some(RequestUnion::CreateRequest(request)) => {
                let (record, key, end) = (caller.record(), &request.key, &request.range_end);
                record.set_keys(key, end);
                record.audit(|entry| entry.access(Access::Range, key, end));
                // If the rights cannot be checked, the stream ends and the client resumes it. A refused watcher would end for good.
                let permitted = match rights.permit(&self.member, caller, &request).await {
                    Err(status) if status.code() == Code::Unavailable => {
                        record.audit_result(Some(&status));
                        return Err(status);
                    }
                    permitted => permitted,
                };
                let reserved = permitted.and_then(|()| {
                    let reserved = LongKeys::reserve(&call.budget, key.len() + end.len());
                    reserved.map_err(|_| status::status(&ferrite_node::Error::TooManyRequests))
                });
                record.audit_result(reserved.as_ref().err());
                Some(match reserved {
                    Ok(reservation) => {
                        let response = self.create(stream, request);
                        if !response.canceled {
                            long_keys.set(response.watch_id, reservation);
                        }
                        response
                    }
                    Err(refused) => self.refuse(&refused),
                })
            }
            Some(RequestUnion::CancelRequest(request)) => {
                long_keys.set(request.watch_id, None);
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
        })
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
            header: Some(self.member.header(revision.0)),
            watch_id,
            created: true,
            canceled: reason.is_some(),
            cancel_reason: reason.unwrap_or_default(),
            ..WatchResponse::default()
        }
    }

    /// Sends the first of these deliveries and returns its number of events.
    ///
    /// # Errors
    /// Fails if the stream must end.
    async fn deliver(
        &self,
        stream: &WatchStream,
        deliveries: &[Delivery],
        detached: &Detached<'_>,
        responses: &mut Responses,
        call: &Call,
    ) -> Result<u32, Status> {
        let response = match deliveries[0] {
            Delivery::Events {
                watch_id,
                revision,
                ref batch,
                ref selection,
                prev_kv,
                fragment,
            } => {
                let head = WatchResponse {
                    header: Some(self.member.header(revision)),
                    watch_id,
                    ..WatchResponse::default()
                };
                call.budget.wait_for_room().await;
                // No limit for messages is as low as a piece, so these events need no fragments.
                let piece_bytes = call.budget.piece_bytes();
                let find = |event: EventRef<'_>| stream.previous(event);
                let values = detached.values_of(batch);
                let small = match prev_kv {
                    _ if values.is_some() || batch.bytes(selection) > piece_bytes => Some(Ok(None)),
                    true => device_reads::from_cache(|| {
                        batch.to_proto_with_previous(selection, &find, piece_bytes)
                    }),
                    false => Some(Ok(Some(batch.to_proto(selection)))),
                };
                // After a miss, the values of the next deliveries are likely to be on the device too.
                let loaded = if small.is_none() {
                    deliveries
                } else {
                    &deliveries[..1]
                };
                let ended = |error| status::watch_ended(&error);
                let small = small.unwrap_or(Ok(None)).map_err(ended)?;
                if let Some(events) = small {
                    WatchResponse { events, ..head }
                } else {
                    let node = &self.member.node;
                    let events = batch.selected_events(selection);
                    let previous = prev_kv.then(|| node.store().previous_values(events.clone()));
                    // The values are pinned, so a compaction may pass meanwhile.
                    stream.load_previous(loaded).await.map_err(ended)?;
                    let limit = (node.config().max_request_bytes).saturating_add(FRAGMENT_OVERHEAD);
                    let large = LargeEvents {
                        store: node.store(),
                        head,
                        values,
                        previous: previous.transpose().map_err(unreadable)?,
                        fragment_limit: fragment.then_some(limit.min(MESSAGE_BYTES_MAX)),
                        compressed: call.compressed,
                        budget: &call.budget,
                    };
                    let count = self.count(batch.count(selection));
                    return large.send(events, responses).await.map(|()| count);
                }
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
        let events = self.count(response.events.len());
        send(responses, response).await;
        Ok(events)
    }

    fn count(&self, events: usize) -> u32 {
        self.member.node.metrics().events.add(events as u64);
        u32::try_from(events).unwrap_or(u32::MAX)
    }
}
