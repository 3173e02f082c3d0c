//! Sends the renewals of leases to a member, over one stream for any number of clients.
//!
//! Each lease has at most one request in flight, because etcd answers one after the other and clients repeat what is late. Renewals
//! that arrive meanwhile share the next request: the response to an earlier one says nothing about them. A broken stream is opened
//! again and its requests are repeated, which is harmless for renewals.
//!
//! A silent stream gets the waiting requests too. Ferrite executes them while one slow renewal holds up the responses.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use ferrite_client::{Client, Code, pb};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::UnboundedReceiverStream;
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

/// Silence after which the waiting requests are sent. Go's client repeats a renewal as often.
const SILENCE: Duration = Duration::from_millis(500);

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
    /// For each request in flight, those that get its response.
    sent: VecDeque<Vec<Reply>>,
    /// These have arrived after the last request was sent.
    next: Vec<Reply>,
}

impl Waiting {
    /// Combines the next renewals. Returns whether there are any, which then need a request.
    fn send_next(&mut self) -> bool {
        let has_next = !self.next.is_empty();
        self.sent
            .extend(has_next.then(|| std::mem::take(&mut self.next)));
        has_next
    }
}

/// The renewals without a response, by lease.
#[derive(Default)]
struct Unanswered(HashMap<i64, Waiting>);

impl Unanswered {
    /// Adds a renewal. Returns its lease if that needs a request.
    fn add(&mut self, Renewal { lease, reply }: Renewal) -> Option<i64> {
        let waiting = self.0.entry(lease).or_default();
        waiting.next.push(reply);
        (waiting.sent.is_empty() && waiting.send_next()).then_some(lease)
    }

    /// Passes a response on. Returns its lease if that needs another request.
    fn answer(&mut self, response: pb::LeaseKeepAliveResponse) -> Option<i64> {
        let waiting = self.0.get_mut(&response.id)?;
        for reply in waiting.sent.pop_front()? {
            let _gone = reply.send(Ok(response));
        }
        let asks = waiting.sent.is_empty() && waiting.send_next();
        if waiting.sent.is_empty() {
            self.0.remove(&response.id);
        }
        asks.then_some(response.id)
    }

    /// Returns the leases that need a further request on a silent stream.
    fn overdue(&mut self) -> impl Iterator<Item = i64> {
        self.0
            .iter_mut()
            .filter_map(|(id, it)| it.send_next().then_some(*id))
    }

    fn refuse(&mut self, status: &Status) {
        for (_, waiting) in self.0.drain() {
            for reply in waiting.sent.into_iter().flatten().chain(waiting.next) {
                let _gone = reply.send(Err(strip_status(status)));
            }
        }
    }

    /// Prepares for a new stream, whose first requests serve all clients that still wait.
    fn restart(&mut self) {
        self.0.retain(|_, waiting| {
            waiting.next.extend(waiting.sent.drain(..).flatten());
            waiting.next.retain(|reply| !reply.is_closed());
            waiting.send_next()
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

    /// Answers the requests of one client in order, until it has closed its side of the stream and has all responses.
    pub async fn serve(
        &self,
        mut requests: Streaming<pb::LeaseKeepAliveRequest>,
        answers: &mpsc::Sender<KeepAliveResult>,
    ) {
        let (order, mut in_flight) = mpsc::channel(IN_FLIGHT_MAX);
        let ask = async move {
            while let Ok(Some(pb::LeaseKeepAliveRequest { id: lease })) = requests.message().await {
                let (reply, receiver) = oneshot::channel();
                if order.send(receiver).await.is_err()
                    || self.0.send(Renewal { lease, reply }).await.is_err()
                {
                    return;
                }
            }
        };
        let answer = async move {
            while let Some(receiver) = in_flight.recv().await
                && let Ok(answer) = receiver.await
                && answers.send(answer).await.is_ok()
            {}
        };
        tokio::join!(ask, answer);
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
    // It holds at most one request for each renewal in `unanswered`.
    let (requests, queued) = mpsc::unbounded_channel();
    // If the stream has ended, its responses tell why.
    let ask = |id| _ = requests.send(pb::LeaseKeepAliveRequest { id });
    unanswered.0.keys().copied().for_each(ask);
    let mut stream = caller.request(UnboundedReceiverStream::new(queued));
    // A member that is cut off then ends the stream, and the next one goes to another member before the leases expire.
    require_leader(&mut stream);
    let mut responses = client.lease().lease_keep_alive(stream).await?.into_inner();
    let mut silence = tokio::time::interval(SILENCE);
    silence.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        let lease = tokio::select! {
            biased;
            response = responses.message() => match response? {
                Some(response) => {
                    silence.reset();
                    unanswered.answer(response)
                }
                None => return Err(Status::unavailable("the member ended the stream")),
            },
            _ = silence.tick(), if !unanswered.0.is_empty() => {
                unanswered.overdue().for_each(ask);
                None
            }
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

    #[test]
    fn a_renewal_on_a_silent_stream_gets_its_own_request_and_response() {
        let mut unanswered = Unanswered::default();
        let clients = [(60, 0), (0, 1)].map(|(ttl, overdue)| {
            let (reply, receiver) = oneshot::channel();
            unanswered.add(Renewal { lease: 7, reply });
            assert_eq!(unanswered.overdue().count(), overdue);
            (ttl, receiver)
        });
        for (ttl, mut receiver) in clients {
            let response = pb::LeaseKeepAliveResponse {
                id: 7,
                ttl,
                header: None,
            };
            assert_eq!(unanswered.answer(response), None);
            assert_eq!(
                receiver
                    .try_recv()
                    .expect("a reply")
                    .expect("a response")
                    .ttl,
                ttl
            );
        }
        assert!(unanswered.0.is_empty());
    }
}
