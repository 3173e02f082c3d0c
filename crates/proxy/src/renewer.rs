//! Sends the renewals of leases to a member, over one stream for any number of clients.
//!
//! Each lease has at most one request in flight, because etcd answers one after the other and clients repeat what is late. Renewals
//! that arrive meanwhile share the next request: the response to an earlier one says nothing about them. A broken stream is opened
//! again and its requests are repeated, which is harmless for renewals.
//!
//! A member answers the requests of a stream in order, so one slow renewal holds up all later ones. A client whose renewal is late
//! therefore repeats it on a stream of its own, and takes the first response.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use ferrite_client::{Client, Code, pb};
use futures_util::StreamExt as _;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio_stream::wrappers::{ReceiverStream, UnboundedReceiverStream};
use tonic::{Status, Streaming};

use crate::call::{Caller, strip_status};
use crate::leader::require_leader;

/// Maximum number of a client's requests that wait for a response; further ones stay unread. They carry 50,000 renewals a
/// second over a round trip of 80 ms.
const IN_FLIGHT_MAX: usize = 4_096;
/// Maximum number of queued renewals of all clients.
const REQUESTS_MAX: usize = 1024;
/// Delay before a stream is opened again.
const PAUSE: Duration = Duration::from_millis(100);
/// The time after which a renewal is late. Go's client repeats a renewal as often.
const LATE: Duration = Duration::from_millis(500);
/// Maximum number of streams for late renewals. After a pause of the member, the renewals of all clients are late.
const BYPASSES_MAX: usize = 256;

/// The response to one renewal.
pub type KeepAliveResult = Result<pb::LeaseKeepAliveResponse, Status>;

type Reply = oneshot::Sender<KeepAliveResult>;

struct Renewal {
    lease: i64,
    reply: Reply,
}

/// The renewals of a lease that has a request in flight.
#[derive(Default)]
struct Waiting {
    /// These get the response to that request.
    current: Vec<Reply>,
    /// These have arrived after it was sent.
    next: Vec<Reply>,
}

/// The renewals without a response, by lease.
#[derive(Default)]
struct Unanswered(HashMap<i64, Waiting>);

impl Unanswered {
    /// Adds a renewal. Returns its lease if that needs a request.
    fn add(&mut self, Renewal { lease, reply }: Renewal) -> Option<i64> {
        let waiting = self.0.entry(lease).or_default();
        let is_first = waiting.current.is_empty();
        match is_first {
            true => waiting.current.push(reply),
            false => waiting.next.push(reply),
        }
        is_first.then_some(lease)
    }

    /// Passes a response on. Returns its lease if that needs another request.
    fn answer(&mut self, response: pb::LeaseKeepAliveResponse) -> Option<i64> {
        let Waiting { current, next } = self.0.remove(&response.id)?;
        for reply in current {
            let _gone = reply.send(Ok(response));
        }
        if next.is_empty() {
            return None;
        }
        self.0.entry(response.id).or_default().current = next;
        Some(response.id)
    }

    fn refuse(&mut self, status: &Status) {
        for (_, waiting) in self.0.drain() {
            for reply in waiting.current.into_iter().chain(waiting.next) {
                let _gone = reply.send(Err(strip_status(status)));
            }
        }
    }

    /// Prepares for a new stream, whose first requests serve all clients that still wait.
    fn restart(&mut self) {
        self.0.retain(|_, waiting| {
            waiting.current.append(&mut waiting.next);
            waiting.current.retain(|reply| !reply.is_closed());
            !waiting.current.is_empty()
        });
    }
}

/// A handle to the stream. The stream ends with its last handle.
#[derive(Clone)]
pub struct Renewer(mpsc::Sender<Renewal>);

impl Renewer {
    /// Creates a stream with the credentials of `caller`. It is opened for the first renewal.
    pub fn start(client: Client, caller: Caller) -> Self {
        let (sender, wanted) = mpsc::channel(REQUESTS_MAX);
        tokio::spawn(run_streams(client, caller, wanted));
        Renewer(sender)
    }

    /// Queues a renewal. The receiver fails if the proxy is stopping.
    async fn ask(&self, lease: i64) -> oneshot::Receiver<KeepAliveResult> {
        let (reply, receiver) = oneshot::channel();
        let _stopping = self.0.send(Renewal { lease, reply }).await;
        receiver
    }

    /// Answers the requests of one client in order, until it has closed its side of the stream and has all responses. A client that
    /// shares this stream needs a `bypass`.
    pub async fn serve(
        &self,
        mut requests: Streaming<pb::LeaseKeepAliveRequest>,
        answers: &mpsc::Sender<KeepAliveResult>,
        bypass: Option<&Bypass>,
    ) {
        let (order, in_flight) = mpsc::channel(IN_FLIGHT_MAX / 2);
        let ask = async move {
            while let Ok(Some(pb::LeaseKeepAliveRequest { id: lease })) = requests.message().await
                && order.send((lease, self.ask(lease).await)).await.is_ok()
            {}
        };
        let first_response = move |(lease, receiver)| async move {
            tokio::select! {
                biased;
                response = receiver => response,
                Some(response) = async { bypass?.repeat_late(lease).await } => Ok(Ok(response)),
            }
        };
        let responses = ReceiverStream::new(in_flight).map(first_response);
        let mut responses = responses.buffered(IN_FLIGHT_MAX / 2);
        let answer = async move {
            while let Some(Ok(answer)) = responses.next().await
                && answers.send(answer).await.is_ok()
            {}
        };
        tokio::join!(ask, answer);
    }
}

/// Opens the streams for late renewals. They have connections of their own, so that a member's limit of streams holds up no other call.
pub struct Bypasses {
    client: Client,
    /// Exists while one of the streams does. The next one gets the endpoints of that time.
    separate: Mutex<Weak<Client>>,
    streams: Semaphore,
}

impl Bypasses {
    /// Connects to the members of this client when a renewal is late.
    pub fn new(client: Client) -> Self {
        Bypasses {
            client,
            separate: Mutex::default(),
            streams: Semaphore::new(BYPASSES_MAX),
        }
    }

    fn separate_client(&self) -> Arc<Client> {
        let mut separate = self.separate.lock();
        let client = (separate.upgrade()).unwrap_or_else(|| Arc::new(self.client.separate()));
        *separate = Arc::downgrade(&client);
        client
    }

    async fn run_stream(self: Arc<Self>, wanted: mpsc::Receiver<Renewal>) {
        let _turn = self.streams.acquire().await;
        if !wanted.is_closed() {
            let client = self.separate_client();
            run_streams(Client::clone(&client), Caller::default(), wanted).await;
        }
    }
}

/// The stream of one client for its late renewals. It is open only while one of them waits.
pub struct Bypass {
    all: Arc<Bypasses>,
    stream: Mutex<Option<mpsc::WeakSender<Renewal>>>,
}

impl Bypass {
    /// Creates one that is not open.
    pub fn new(all: Arc<Bypasses>) -> Self {
        let stream = Mutex::default();
        Bypass { all, stream }
    }

    /// Waits until a renewal is late, and repeats it. A refusal returns `None`, because the shared stream may still answer.
    async fn repeat_late(&self, lease: i64) -> Option<pb::LeaseKeepAliveResponse> {
        tokio::time::sleep(LATE).await;
        let renewer = self.open();
        let response = renewer.ask(lease).await.await;
        response.ok()?.ok()
    }

    fn open(&self) -> Renewer {
        let mut stream = self.stream.lock();
        let renewer = match stream.as_ref().and_then(mpsc::WeakSender::upgrade) {
            Some(sender) => Renewer(sender),
            None => {
                let (sender, wanted) = mpsc::channel(REQUESTS_MAX);
                tokio::spawn(Arc::clone(&self.all).run_stream(wanted));
                Renewer(sender)
            }
        };
        *stream = Some(renewer.0.downgrade());
        renewer
    }
}

/// Opens one stream after the other, each when a request waits.
async fn run_streams(client: Client, caller: Caller, mut wanted: mpsc::Receiver<Renewal>) {
    while let Some(first) = wanted.recv().await {
        let mut unanswered = Unanswered::default();
        unanswered.add(first);
        while let Err(status) = forward(&client, &caller, &mut wanted, &mut unanswered).await {
            if !matches!(
                status.code(),
                Code::Unavailable | Code::Unknown | Code::Internal
            ) {
                unanswered.refuse(&status);
            }
            unanswered.restart();
            if unanswered.0.is_empty() {
                break;
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}

/// Opens a stream, and forwards requests and responses until it breaks. Returns `Ok` when no handle is left.
async fn forward(
    client: &Client,
    caller: &Caller,
    wanted: &mut mpsc::Receiver<Renewal>,
    unanswered: &mut Unanswered,
) -> Result<(), Status> {
    // It holds at most one request for each lease in `unanswered`.
    let (requests, queued) = mpsc::unbounded_channel();
    // If the stream has ended, its responses tell why.
    let ask = |id| _ = requests.send(pb::LeaseKeepAliveRequest { id });
    unanswered.0.keys().copied().for_each(ask);
    let mut stream = caller.request(UnboundedReceiverStream::new(queued));
    // A member that is cut off then ends the stream, and the next one goes to another member before the leases expire.
    require_leader(&mut stream);
    let mut responses = client.lease().lease_keep_alive(stream).await?.into_inner();
    loop {
        let lease = tokio::select! {
            biased;
            response = responses.message() => match response? {
                Some(response) => unanswered.answer(response),
                None => return Err(Status::unavailable("the member ended the stream")),
            },
            renewal = wanted.recv() => match renewal {
                Some(renewal) => unanswered.add(renewal),
                None => return Ok(()),
            },
        };
        lease.into_iter().for_each(ask);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renewals_that_arrive_during_a_request_share_the_next_one() {
        let mut unanswered = Unanswered::default();
        let mut clients = [Some(7), None, None].map(|request| {
            let (reply, receiver) = oneshot::channel();
            assert_eq!(unanswered.add(Renewal { lease: 7, reply }), request);
            receiver
        });
        let response = |ttl| pb::LeaseKeepAliveResponse {
            id: 7,
            ttl,
            header: None,
        };
        assert_eq!(unanswered.answer(response(60)), Some(7));
        assert_eq!(unanswered.answer(response(0)), None);
        let ttls = clients
            .each_mut()
            .map(|it| it.try_recv().expect("a reply").expect("a response").ttl);
        assert_eq!(ttls, [60, 0, 0]);
    }
}
