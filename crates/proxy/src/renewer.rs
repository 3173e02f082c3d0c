//! Sends the renewals of leases to a member, over one stream for any number of clients.
//!
//! Each renewal is a request of its own: the response to an earlier one says nothing about it, and would not move the deadline. A broken
//! stream is opened again and its requests are repeated, which is harmless for renewals.

use std::collections::VecDeque;
use std::time::Duration;

use ferrite_client::{Client, Code, pb};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use crate::call::{Caller, strip_status};

/// Maximum number of a client's requests that wait for a response; further ones stay unread. They carry 50,000 renewals a
/// second over a round trip of 80 ms.
const IN_FLIGHT_MAX: usize = 4_096;
/// Maximum number of queued requests to the member.
const REQUESTS_MAX: usize = 1024;
/// Delay before a stream is opened again.
const PAUSE: Duration = Duration::from_millis(100);

/// The response to one renewal.
pub type KeepAliveResult = Result<pb::LeaseKeepAliveResponse, Status>;

struct Renewal {
    request: pb::LeaseKeepAliveRequest,
    answer: oneshot::Sender<KeepAliveResult>,
}

/// The renewals that have no response, in the order of their requests.
type Unanswered = Mutex<VecDeque<Renewal>>;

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
            while let Ok(Some(request)) = requests.message().await {
                let (answer, receiver) = oneshot::channel();
                if order.send(receiver).await.is_err()
                    || self.0.send(Renewal { request, answer }).await.is_err()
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
        let mut unanswered = Unanswered::new([first].into());
        while let Err(status) = forward(&client, &caller, &mut wanted, &unanswered).await {
            let unanswered = unanswered.get_mut();
            if !matches!(
                status.code(),
                Code::Unavailable | Code::Unknown | Code::Internal
            ) {
                for renewal in unanswered.drain(..) {
                    let _gone = renewal.answer.send(Err(strip_status(&status)));
                }
            }
            unanswered.retain(|renewal| !renewal.answer.is_closed());
            if unanswered.is_empty() {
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
    unanswered: &Unanswered,
) -> Result<(), Status> {
    let repeated = Vec::from_iter(unanswered.lock().iter().map(|renewal| renewal.request));
    let (requests, queued) = mpsc::channel(REQUESTS_MAX);
    let stream = caller.request(tokio_stream::iter(repeated).chain(ReceiverStream::new(queued)));
    // The member may open the stream only with its first response, and may read requests only after it has sent responses.
    let send = async {
        loop {
            let room = requests.reserve().await;
            let Ok(room) = room else {
                // The responses end with the reason.
                return std::future::pending().await;
            };
            let Some(renewal) = wanted.recv().await else {
                return Ok(());
            };
            let request = renewal.request;
            unanswered.lock().push_back(renewal);
            room.send(request);
        }
    };
    let receive = async {
        let mut answers = client.lease().lease_keep_alive(stream).await?.into_inner();
        while let Some(answer) = answers.message().await? {
            let mut unanswered = unanswered.lock();
            let oldest = unanswered.iter().position(|it| it.request.id == answer.id);
            if let Some(renewal) = oldest.and_then(|at| unanswered.remove(at)) {
                let _gone = renewal.answer.send(Ok(answer));
            }
        }
        Err(Status::unavailable("the member ended the stream"))
    };
    tokio::select! {
        biased;
        ended = receive => ended,
        ended = send => ended,
    }
}
