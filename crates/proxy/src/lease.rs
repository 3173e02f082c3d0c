//! The Lease service. Concurrent keep-alives of the same lease share one request and its response.
//!
//! The keep-alives of all clients use one stream to a member. At most one request per lease is in progress, and its
//! response goes to every client that sent one in the meantime. A broken stream is opened again and its requests are
//! repeated, which is harmless for keep-alives. Each client gets its responses in the order of its requests.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use ferrite_client::{Client, Code, pb};
use ferrite_proto::etcdserverpb::lease_server::Lease;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use crate::call::{Caller, strip_status};
use crate::leader::{LeaderMonitor, no_leader};
use crate::namespace::Namespace;

/// Maximum number of a client's requests that wait for a response; further ones stay unread. They carry 50,000 renewals a
/// second over a round trip of 80 ms.
const IN_FLIGHT_MAX: usize = 4_096;
/// Maximum number of responses queued for a client.
const ANSWERS_MAX: usize = 256;
/// Maximum number of queued requests to the member.
const REQUESTS_MAX: usize = 1024;
/// Delay before a stream is opened again.
const PAUSE: Duration = Duration::from_millis(100);

type KeepAliveResult = Result<pb::LeaseKeepAliveResponse, Status>;
/// The requests in progress, by lease.
type Waiting = HashMap<i64, Vec<oneshot::Sender<KeepAliveResult>>>;

/// Implements the Lease service; see the module documentation.
#[derive(Clone)]
pub struct LeaseService {
    client: Client,
    namespace: Namespace,
    leader: LeaderMonitor,
    keeper: Arc<SharedKeepAlive>,
}

impl LeaseService {
    /// Creates the service in front of these members.
    #[must_use]
    pub fn new(client: Client, namespace: Namespace, leader: LeaderMonitor) -> Self {
        LeaseService {
            keeper: SharedKeepAlive::start(client.clone()),
            client,
            namespace,
            leader,
        }
    }
}

/// Renews leases for all clients.
struct SharedKeepAlive {
    waiting: Mutex<Waiting>,
    wanted: mpsc::Sender<i64>,
}

impl SharedKeepAlive {
    fn start(client: Client) -> Arc<Self> {
        let (wanted, asked) = mpsc::channel(REQUESTS_MAX);
        let keeper = Arc::new(SharedKeepAlive {
            waiting: Mutex::default(),
            wanted,
        });
        tokio::spawn(run_streams(client, Arc::downgrade(&keeper), asked));
        keeper
    }

    /// Renews a lease and sends the response to `answer`. Joins a request in progress if there is one.
    async fn renew(&self, lease: i64, answer: oneshot::Sender<KeepAliveResult>) {
        // Reserve first: a client that leaves during the wait must not leave a request behind that was never sent.
        let Ok(room) = self.wanted.reserve().await else {
            return;
        };
        let first = {
            let mut waiting = self.waiting.lock();
            let all = waiting.entry(lease).or_default();
            all.push(answer);
            all.len() == 1
        };
        if first {
            room.send(lease);
        }
    }

    /// Answers the requests of one client in order, until it has closed its side of the stream and has all responses.
    async fn serve(
        &self,
        mut requests: Streaming<pb::LeaseKeepAliveRequest>,
        answers: &mpsc::Sender<KeepAliveResult>,
    ) {
        let (order, mut in_flight) = mpsc::channel(IN_FLIGHT_MAX);
        let ask = async move {
            while let Ok(Some(request)) = requests.message().await {
                let (sender, receiver) = oneshot::channel();
                if order.send(receiver).await.is_err() {
                    return;
                }
                self.renew(request.id, sender).await;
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

    fn answer(&self, answer: &pb::LeaseKeepAliveResponse) {
        let all = self.waiting.lock().remove(&answer.id).unwrap_or_default();
        for one in all {
            let _gone = one.send(Ok(*answer));
        }
    }

    /// Returns the leases that a client is still waiting for.
    fn pending_leases(&self) -> Vec<i64> {
        let mut waiting = self.waiting.lock();
        waiting.retain(|_, all| {
            all.retain(|one| !one.is_closed());
            !all.is_empty()
        });
        waiting.keys().copied().collect()
    }

    fn refuse(&self, status: &Status) {
        let all = std::mem::take(&mut *self.waiting.lock());
        for one in all.into_values().flatten() {
            let _gone = one.send(Err(strip_status(status)));
        }
    }
}

/// Opens one stream after the other, each when a request arrives.
async fn run_streams(
    client: Client,
    keeper: std::sync::Weak<SharedKeepAlive>,
    mut wanted: mpsc::Receiver<i64>,
) {
    while let Some(first) = wanted.recv().await {
        let mut next = vec![first];
        loop {
            let (requests, queued) = mpsc::channel(next.len().max(REQUESTS_MAX));
            let queued = ReceiverStream::new(queued);
            for id in &next {
                let _full = requests.try_send(pb::LeaseKeepAliveRequest { id: *id });
            }
            let ended = match client.lease().lease_keep_alive(queued).await {
                Ok(answers) => {
                    let answers = answers.into_inner();
                    forward(&keeper, &mut wanted, &requests, answers).await
                }
                Err(status) => Err(status),
            };
            let Some(keeper) = keeper.upgrade() else {
                return;
            };
            let Err(status) = ended else { return };
            if !matches!(
                status.code(),
                Code::Unavailable | Code::Unknown | Code::Internal
            ) {
                keeper.refuse(&status);
            }
            next = keeper.pending_leases();
            if next.is_empty() {
                break;
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}

/// Forwards requests and responses until the stream breaks. Returns `Ok` when the proxy shuts down.
async fn forward(
    keeper: &std::sync::Weak<SharedKeepAlive>,
    wanted: &mut mpsc::Receiver<i64>,
    requests: &mpsc::Sender<pb::LeaseKeepAliveRequest>,
    mut answers: Streaming<pb::LeaseKeepAliveResponse>,
) -> Result<(), Status> {
    // Responses are read while a request waits for room: the member may read requests only after it has sent them.
    let send = async {
        loop {
            let room = requests.reserve().await;
            let room =
                room.map_err(|_| Status::unavailable("the stream takes no more requests"))?;
            match wanted.recv().await {
                Some(id) => room.send(pb::LeaseKeepAliveRequest { id }),
                None => return Ok(()),
            }
        }
    };
    let receive = async {
        while let Some(answer) = answers.message().await? {
            match keeper.upgrade() {
                Some(keeper) => keeper.answer(&answer),
                None => return Ok(()),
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

#[tonic::async_trait]
impl Lease for LeaseService {
    type LeaseKeepAliveStream = ReceiverStream<KeepAliveResult>;

    async fn lease_grant(
        &self,
        request: Request<pb::LeaseGrantRequest>,
    ) -> Result<Response<pb::LeaseGrantResponse>, Status> {
        let request = Caller::of(request.metadata()).request(request.into_inner());
        let answer = self.client.lease().lease_grant(request).await;
        answer
            .map(|answer| Response::new(answer.into_inner()))
            .map_err(|status| strip_status(&status))
    }

    async fn lease_revoke(
        &self,
        request: Request<pb::LeaseRevokeRequest>,
    ) -> Result<Response<pb::LeaseRevokeResponse>, Status> {
        let request = Caller::of(request.metadata()).request(request.into_inner());
        let answer = self.client.lease().lease_revoke(request).await;
        answer
            .map(|answer| Response::new(answer.into_inner()))
            .map_err(|status| strip_status(&status))
    }

    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<pb::LeaseKeepAliveRequest>>,
    ) -> Result<Response<Self::LeaseKeepAliveStream>, Status> {
        let mut required = self.leader.require(request.metadata()).await?;
        let requests = request.into_inner();
        let (answers, answered) = mpsc::channel(ANSWERS_MAX);
        let keeper = Arc::clone(&self.keeper);
        tokio::spawn(async move {
            tokio::select! {
                () = keeper.serve(requests, &answers) => {}
                () = required.lost() => drop(answers.send(Err(no_leader())).await),
                () = answers.closed() => {}
            }
        });
        Ok(Response::new(ReceiverStream::new(answered)))
    }

    async fn lease_time_to_live(
        &self,
        request: Request<pb::LeaseTimeToLiveRequest>,
    ) -> Result<Response<pb::LeaseTimeToLiveResponse>, Status> {
        let request = Caller::of(request.metadata()).request(request.into_inner());
        let answer = self.client.lease().lease_time_to_live(request).await;
        let mut answer = answer.map_err(|status| strip_status(&status))?.into_inner();
        // Leases are shared by all namespaces, but clients may only see the keys of their own.
        answer.keys = self.namespace.filter_keys(std::mem::take(&mut answer.keys));
        Ok(Response::new(answer))
    }

    async fn lease_leases(
        &self,
        request: Request<pb::LeaseLeasesRequest>,
    ) -> Result<Response<pb::LeaseLeasesResponse>, Status> {
        let request = Caller::of(request.metadata()).request(request.into_inner());
        let answer = self.client.lease().lease_leases(request).await;
        answer
            .map(|answer| Response::new(answer.into_inner()))
            .map_err(|status| strip_status(&status))
    }
}
