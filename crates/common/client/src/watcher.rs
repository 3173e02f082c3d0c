//! Watches that survive broken streams. All watches of a [`Watcher`] share one stream. If it breaks, a new one is
//! opened, and each watch continues after its last delivered event, so that no event is lost or repeated. A watch
//! ends only if a server cancels it or a new stream would fail too.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use ferrite_proto::etcdserverpb::watch_request::RequestUnion;
use ferrite_proto::etcdserverpb::{
    WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataValue;
use tonic::{Code, Request, Status, Streaming};

use crate::error::ServerError;
use crate::{Client, connect_errors, describe, is_misconfigured};

/// First delay before a new stream is opened. It grows up to `PAUSE_MAX`.
const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(100);
/// Maximum number of queued requests to the server: one create request, the others are progress requests.
const REQUESTS_MAX: usize = 256;
/// A watch ID that stands for all watches, or for a watch that was not created.
const NO_WATCH: i64 = -1;

/// An event of a watch.
#[derive(Clone, Debug, PartialEq)]
pub enum WatchEvent {
    /// The server has created the watch.
    Created,
    /// Events, a progress notification, or a compaction of the watch's revisions.
    Response(WatchResponse),
    /// The watch could not be created, or its stream was lost. The text has the wording of etcd's clients.
    Failed(String),
    /// The watch has ended.
    Closed,
}

/// Several watches over one stream.
pub struct Watcher {
    client: Client,
    require_leader: bool,
    stream: Option<Stream>,
    watches: BTreeMap<u64, Watch>,
    next: u64,
    ready: VecDeque<(u64, WatchEvent)>,
    /// The earliest time for opening a new stream.
    not_before: Option<Instant>,
    pause: Duration,
}

struct Watch {
    /// The request that creates the watch again at its current position.
    create: WatchCreateRequest,
    created: bool,
}

struct Stream {
    requests: mpsc::Sender<WatchRequest>,
    answers: Streaming<WatchResponse>,
    /// The watch that is being created. The server responds in order, so only one is created at a time.
    creating: Option<u64>,
    waiting: VecDeque<u64>,
    /// Watches by their ID on the server.
    by_watch_id: BTreeMap<i64, u64>,
}

impl std::fmt::Debug for Watcher {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Watcher")
            .field("watches", &self.watches.len())
            .finish_non_exhaustive()
    }
}

fn create(request: &WatchCreateRequest) -> WatchRequest {
    WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(request.clone())),
    }
}

/// Returns the request stream of a call with one watch. It stays open until the sender is dropped.
pub fn single_watch(
    request: &WatchCreateRequest,
) -> (mpsc::Sender<WatchRequest>, ReceiverStream<WatchRequest>) {
    let (sender, queued) = mpsc::channel(1);
    // Cannot fail: the new channel has capacity for one request.
    let _sent = sender.try_send(create(request));
    (sender, ReceiverStream::new(queued))
}

/// Whether a new stream would fail too.
fn is_final(status: &Status) -> bool {
    // A status with a source is a transport error, not a server's response.
    let broken = std::error::Error::source(status).is_some();
    let passing = matches!(status.code(), Code::Unavailable | Code::Internal);
    let hopeless = ServerError::NoLeader.is(status) || is_misconfigured(status);
    hopeless || !(broken || passing)
}

/// Whether a response is only a progress notification.
fn is_progress(r: &WatchResponse) -> bool {
    let revision = r.header.as_ref().map_or(0, |h| h.revision);
    r.events.is_empty() && !r.canceled && !r.created && r.compact_revision == 0 && revision != 0
}

impl Watcher {
    /// Creates a watcher without watches. With `require_leader`, its watches end when their member loses the leader.
    #[must_use]
    pub fn new(client: Client, require_leader: bool) -> Self {
        Self {
            client,
            require_leader,
            stream: None,
            watches: BTreeMap::new(),
            next: 0,
            ready: VecDeque::new(),
            not_before: None,
            pause: PAUSE_MIN,
        }
    }

    /// Adds a watch and returns its number, which [`Watcher::next`] returns with its events.
    pub fn add(&mut self, create: WatchCreateRequest) -> u64 {
        let id = self.next;
        self.next += 1;
        let watch = Watch {
            create,
            created: false,
        };
        self.watches.insert(id, watch);
        if let Some(stream) = &mut self.stream {
            stream.waiting.push_back(id);
        }
        self.create_next();
        id
    }

    /// Requests a progress notification for all watches. Without an open stream, does nothing.
    pub fn ask_progress(&mut self) {
        self.send(WatchRequest {
            request_union: Some(RequestUnion::ProgressRequest(WatchProgressRequest {})),
        });
    }

    /// Waits for the next event and returns it with the number of its watch. Without watches it waits forever. This
    /// method is cancel safe.
    pub async fn next(&mut self) -> (u64, WatchEvent) {
        loop {
            if let Some(ready) = self.ready.pop_front() {
                return ready;
            }
            if self.watches.is_empty() {
                self.stream = None;
                return std::future::pending().await;
            }
            if let Some(at) = self.not_before {
                tokio::time::sleep_until(at).await;
                self.not_before = None;
            }
            let result = match &mut self.stream {
                None => match self.open().await {
                    Ok(stream) => {
                        self.stream = Some(stream);
                        continue;
                    }
                    Err(status) => Err(status),
                },
                Some(stream) => stream.answers.message().await,
            };
            match result {
                Ok(Some(response)) => self.take(response),
                Ok(None) => self.broken(&Status::unavailable("the server ended the stream")),
                Err(status) => self.broken(&status),
            }
        }
    }

    /// Opens a stream and creates every watch at its current position.
    async fn open(&self) -> Result<Stream, Status> {
        let (requests, receiver) = mpsc::channel(REQUESTS_MAX);
        let mut waiting: VecDeque<u64> = self.watches.keys().copied().collect();
        let creating = waiting.pop_front();
        if let Some(watch) = creating.and_then(|id| self.watches.get(&id)) {
            // Cannot fail: the new channel is empty.
            let _ = requests.try_send(create(&watch.create));
        }
        let mut request = Request::new(ReceiverStream::new(receiver));
        if self.require_leader {
            let value = MetadataValue::from_static("true");
            request.metadata_mut().insert("hasleader", value);
        }
        let answers = self.client.watch().watch(request).await?.into_inner();
        Ok(Stream {
            requests,
            answers,
            creating,
            waiting,
            by_watch_id: BTreeMap::new(),
        })
    }

    fn send(&mut self, request: WatchRequest) {
        // If the stream accepts no more requests, it is broken, and reading from it returns the error.
        if let Some(stream) = &self.stream {
            let _ = stream.requests.try_send(request);
        }
    }

    /// Sends the next create request if none is in progress.
    fn create_next(&mut self) {
        let Some(stream) = &mut self.stream else {
            return;
        };
        if stream.creating.is_some() {
            return;
        }
        stream.creating = stream.waiting.pop_front();
        let watch = stream.creating.and_then(|id| self.watches.get(&id));
        if let Some(request) = watch.map(|w| create(&w.create)) {
            self.send(request);
        }
    }

    fn end(&mut self, id: u64, why: Option<String>) {
        self.watches.remove(&id);
        self.ready
            .extend(why.map(|why| (id, WatchEvent::Failed(why))));
        self.ready.push_back((id, WatchEvent::Closed));
    }

    fn take(&mut self, response: WatchResponse) {
        self.pause = PAUSE_MIN;
        if response.created {
            self.created(&response);
            self.create_next();
            return;
        }
        let Some(stream) = &mut self.stream else {
            return;
        };
        if is_progress(&response) && response.watch_id == NO_WATCH {
            let all: Vec<u64> = stream.by_watch_id.values().copied().collect();
            for id in all {
                self.deliver(id, response.clone());
            }
            return;
        }
        let Some(&id) = stream.by_watch_id.get(&response.watch_id) else {
            return;
        };
        if response.canceled {
            stream.by_watch_id.remove(&response.watch_id);
        }
        if response.canceled && response.compact_revision == 0 {
            self.end(id, None);
        } else {
            self.deliver(id, response);
        }
    }

    fn created(&mut self, response: &WatchResponse) {
        let Some(stream) = &mut self.stream else {
            return;
        };
        let Some(id) = stream.creating.take() else {
            return;
        };
        let refused = response.canceled && !response.cancel_reason.is_empty();
        if response.watch_id == NO_WATCH || refused {
            self.end(id, Some(response.cancel_reason.clone()));
            return;
        }
        stream.by_watch_id.insert(response.watch_id, id);
        let Some(watch) = self.watches.get_mut(&id) else {
            return;
        };
        if watch.create.start_revision == 0 {
            // The server has confirmed the watch: store its start revision, so that a reconnect misses no event.
            let now = response.header.as_ref().map_or(0, |h| h.revision);
            watch.create.start_revision = now + 1;
        }
        if !std::mem::replace(&mut watch.created, true) {
            self.ready.push_back((id, WatchEvent::Created));
        }
    }

    fn deliver(&mut self, id: u64, response: WatchResponse) {
        let last = response.events.last().and_then(|e| e.kv.as_ref());
        let seen = match (last, &response.header) {
            (Some(kv), _) => kv.mod_revision,
            (None, Some(header)) => header.revision,
            (None, None) => 0,
        };
        if let Some(watch) = self.watches.get_mut(&id) {
            watch.create.start_revision = watch.create.start_revision.max(seen + 1);
        }
        let compacted = response.compact_revision != 0;
        self.ready.push_back((id, WatchEvent::Response(response)));
        if compacted {
            self.end(id, None);
        }
    }

    fn broken(&mut self, status: &Status) {
        self.stream = None;
        if is_final(status) {
            let why = match connect_errors(status) {
                [] => describe(status),
                [error, ..] => error.to_string(),
            };
            for id in self.watches.keys().copied().collect::<Vec<_>>() {
                self.end(id, Some(why.clone()));
            }
            return;
        }
        self.not_before = Some(Instant::now() + self.pause);
        self.pause = (self.pause * 2).min(PAUSE_MAX);
    }
}
