//! `v3electionpb.Election`: elects one leader for a name, which can proclaim a value.

use bytes::Bytes;
use ferrite_proto::etcdserverpb::ResponseHeader;
use ferrite_proto::mvccpb::KeyValue;
use ferrite_proto::mvccpb::event::EventType;
use ferrite_proto::v3electionpb::election_server::Election;
use ferrite_proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::internal_client::{Disconnect, InternalClient, WatchUpdate, run_to_completion};
use super::kv::KvService;
use super::leader::LeaderLost;
use super::lease::LeaseService;
use super::lock_queue::{self, Contender};
use super::{LocalMember, requires_leader};
use crate::grpc::status;

/// Implements `v3electionpb.Election`.
#[derive(Clone)]
pub struct ElectionService {
    pub(crate) member: LocalMember,
    pub(crate) kv: KvService,
    pub(crate) lease: LeaseService,
    pub(crate) leader_lost: LeaderLost,
}

/// Sets the value if the key still belongs to this candidate.
async fn proclaim(
    client: &InternalClient,
    candidate: &Contender,
    value: Bytes,
) -> Result<Option<ResponseHeader>, Status> {
    let put = lock_queue::put(candidate.key.clone(), value, candidate.lease);
    let answer = client.txn(candidate.if_own(put)).await?;
    if !answer.succeeded {
        return Err(status::election_not_leader());
    }
    Ok(answer.header)
}

#[tonic::async_trait]
impl Election for ElectionService {
    async fn campaign(
        &self,
        request: Request<CampaignRequest>,
    ) -> Result<Response<CampaignResponse>, Status> {
        self.member.require_capability()?;
        self.member.admit(request.metadata(), false)?;
        let client = InternalClient::of(&self.kv, &self.lease, &request);
        let request = request.into_inner();
        run_to_completion(|gone| campaign(client, request, gone))
            .await
            .map(Response::new)
    }

    async fn proclaim(
        &self,
        request: Request<ProclaimRequest>,
    ) -> Result<Response<ProclaimResponse>, Status> {
        self.member.require_capability()?;
        self.member.admit(request.metadata(), false)?;
        let client = InternalClient::of(&self.kv, &self.lease, &request);
        let ProclaimRequest { leader, value } = request.into_inner();
        let leader = leader.ok_or_else(status::missing_leader_key)?;
        let candidate = Contender {
            lease: client.session_lease(leader.lease).await?,
            key: leader.key,
            revision: leader.rev,
        };
        let header = proclaim(&client, &candidate, value).await?;
        Ok(Response::new(ProclaimResponse { header }))
    }

    async fn leader(
        &self,
        request: Request<LeaderRequest>,
    ) -> Result<Response<LeaderResponse>, Status> {
        self.member.require_capability()?;
        self.member.admit(request.metadata(), false)?;
        let client = InternalClient::of(&self.kv, &self.lease, &request);
        let prefix = lock_queue::prefix(&request.get_ref().name);
        let found = client.range(lock_queue::holder(&prefix)).await?;
        let Some(kv) = found.kvs.into_iter().next() else {
            return Err(status::election_no_leader());
        };
        Ok(Response::new(LeaderResponse {
            header: found.header,
            kv: Some(kv),
        }))
    }

    type ObserveStream = ReceiverStream<Result<LeaderResponse, Status>>;

    /// If it cannot continue, the stream ends without an error, as in etcd; the client then observes again.
    async fn observe(
        &self,
        request: Request<LeaderRequest>,
    ) -> Result<Response<Self::ObserveStream>, Status> {
        self.member.require_capability()?;
        self.member.admit_stream(request.metadata(), false)?;
        let needs_leader = requires_leader(request.metadata());
        let client = InternalClient::of(&self.kv, &self.lease, &request);
        let prefix = lock_queue::prefix(&request.get_ref().name);
        let mut leader_lost = self.leader_lost.subscribe();
        let (answers, stream) = mpsc::channel(1);
        tokio::spawn(async move {
            tokio::select! {
                _ended = observe(&client, &prefix, &answers) => {}
                () = answers.closed() => {}
                () = leader_lost.wait(), if needs_leader => {
                    let _gone = answers.send(Err(status::no_leader())).await;
                }
            }
        });
        Ok(Response::new(ReceiverStream::new(stream)))
    }

    async fn resign(
        &self,
        request: Request<ResignRequest>,
    ) -> Result<Response<ResignResponse>, Status> {
        self.member.require_capability()?;
        self.member.admit(request.metadata(), false)?;
        let client = InternalClient::of(&self.kv, &self.lease, &request);
        let leader = request
            .into_inner()
            .leader
            .ok_or_else(status::missing_leader_key)?;
        let candidate = Contender {
            lease: leader.lease,
            key: leader.key,
            revision: leader.rev,
        };
        let header = candidate.leave(&client).await?;
        Ok(Response::new(ResignResponse { header }))
    }
}

async fn campaign(
    client: InternalClient,
    request: CampaignRequest,
    mut gone: Disconnect,
) -> Result<CampaignResponse, Status> {
    let prefix = lock_queue::prefix(&request.name);
    let (value_bytes, value) = (request.value.len(), request.value);
    let entered =
        lock_queue::enter(&client, &mut gone, &prefix, request.lease, value.clone()).await?;
    let candidate = &entered.contender;
    if entered.value != value {
        let proclaimed = Box::pin(proclaim(&client, candidate, value));
        entered
            .or_leave(&client, &mut gone, &prefix, proclaimed)
            .await?;
    }
    if !entered.is_holder {
        let waited = Box::pin(candidate.wait_until_first(&client, &prefix, value_bytes));
        let confirmed = entered
            .or_leave(&client, &mut gone, &prefix, waited)
            .await?;
        confirmed.ok_or_else(status::election_not_leader)?;
    }
    Ok(CampaignResponse {
        header: entered.header,
        leader: Some(LeaderKey {
            name: request.name,
            key: candidate.key.clone(),
            rev: candidate.revision,
            lease: candidate.lease,
        }),
    })
}

/// The observer disconnected, or a read failed.
struct Ended;

impl From<Status> for Ended {
    fn from(_: Status) -> Self {
        Ended
    }
}

type Answers = mpsc::Sender<Result<LeaderResponse, Status>>;

/// The client of `Observe`.
struct Observer<'a> {
    answers: &'a Answers,
    may_read: &'a (dyn Fn(&[u8]) -> Result<(), Status> + Sync),
}

impl Observer<'_> {
    /// Sends a value, unless the user has lost the right to read it.
    async fn send(&self, header: Option<ResponseHeader>, kv: KeyValue) -> Result<(), Ended> {
        (self.may_read)(&kv.key)?;
        let response = LeaderResponse {
            header,
            kv: Some(kv),
        };
        self.answers.send(Ok(response)).await.map_err(|_| Ended)
    }
}

/// Sends each leader and its proclaimed values, starting with the current one.
async fn observe(client: &InternalClient, prefix: &Bytes, answers: &Answers) -> Result<(), Ended> {
    let may_read = &client.read_check().await?;
    let observer = &Observer { answers, may_read };
    loop {
        let found = client.range(lock_queue::holder(prefix)).await?;
        let (header, kv) = match found.kvs.into_iter().next() {
            Some(kv) => (found.header, kv),
            None => {
                let revision = found.header.map_or(0, |header| header.revision);
                let kv = first_put(client, prefix, revision).await?;
                (Some(client.header(kv.mod_revision)), kv)
            }
        };
        let key = kv.key.clone();
        let revision = header.map_or(0, |header| header.revision);
        observer.send(header, kv).await?;
        until_deleted(client, &key, revision + 1, observer).await?;
    }
}

/// Returns the first key put under the prefix at this revision or later.
async fn first_put(
    client: &InternalClient,
    prefix: &Bytes,
    revision: i64,
) -> Result<KeyValue, Ended> {
    let mut watcher = client
        .watch(prefix, &lock_queue::prefix_end(prefix), revision)
        .await?;
    loop {
        for update in watcher.next().await? {
            let WatchUpdate::Events(_, events) = update else {
                return Err(Ended);
            };
            let put = events
                .into_iter()
                .find(|event| event.r#type() == EventType::Put);
            if let Some(kv) = put.and_then(|event| event.kv) {
                return Ok(kv);
            }
        }
    }
}

/// Sends the leader's proclaimed values until its key is deleted.
async fn until_deleted(
    client: &InternalClient,
    key: &[u8],
    revision: i64,
    observer: &Observer<'_>,
) -> Result<(), Ended> {
    let mut watcher = client
        .watch(key, &[], revision)
        .await?
        .for_client_of(client);
    loop {
        for update in watcher.next().await? {
            let WatchUpdate::Events(revision, events) = update else {
                return Err(Ended);
            };
            for event in events {
                if event.r#type() == EventType::Delete {
                    return Ok(());
                }
                if let Some(kv) = event.kv {
                    observer.send(Some(client.header(revision)), kv).await?;
                }
            }
        }
    }
}
