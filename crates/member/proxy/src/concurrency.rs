//! The Lock and Election services of a namespace. Names and keys get the prefix, because these calls read, write and delete keys.

use std::pin::Pin;

use bytes::Bytes;
use ferrite_client::Client;
use ferrite_proto::v3electionpb::election_server::Election;
use ferrite_proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse,
};
use ferrite_proto::v3lockpb::lock_server::Lock;
use ferrite_proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use tokio_stream::{Stream, StreamExt as _};
use tonic::{Request, Response, Status};

use crate::call::{Caller, strip_status};
use crate::namespace::Namespace;

/// Implements the Lock and Election services.
#[derive(Clone)]
pub struct ConcurrencyService {
    client: Client,
    namespace: Namespace,
}

impl ConcurrencyService {
    /// Creates the services in front of these members.
    #[must_use]
    pub fn new(client: Client, namespace: Namespace) -> Self {
        ConcurrencyService { client, namespace }
    }

    fn add_prefix(&self, name: &mut Bytes) {
        *name = self.namespace.key(name);
    }

    /// An empty key stays empty, so that the member refuses it.
    fn add_prefix_to_key(&self, key: &mut Bytes) {
        if !key.is_empty() {
            self.add_prefix(key);
        }
    }

    fn add_prefix_to_leader(&self, leader: &mut Option<LeaderKey>) {
        if let Some(leader) = leader {
            self.add_prefix(&mut leader.name);
            self.add_prefix_to_key(&mut leader.key);
        }
    }
}

/// Returns the request for a member.
fn forwarded<T>(request: Request<T>, change: impl FnOnce(&mut T)) -> Request<T> {
    let mut request = Caller::of(request.metadata()).request(request.into_inner());
    change(request.get_mut());
    request
}

/// Returns the message or the error of a member, without its metadata.
fn received<T>(answer: Result<Response<T>, Status>) -> Result<T, Status> {
    answer
        .map(Response::into_inner)
        .map_err(|status| strip_status(&status))
}

fn without_prefix(namespace: &Namespace, mut answer: LeaderResponse) -> LeaderResponse {
    if let Some(pair) = &mut answer.kv {
        pair.key = namespace.strip(&pair.key);
    }
    answer
}

#[tonic::async_trait]
impl Lock for ConcurrencyService {
    async fn lock(&self, request: Request<LockRequest>) -> Result<Response<LockResponse>, Status> {
        let request = forwarded(request, |it| self.add_prefix(&mut it.name));
        let mut answer = received(self.client.lock().lock(request).await)?;
        answer.key = self.namespace.strip(&answer.key);
        Ok(Response::new(answer))
    }

    async fn unlock(
        &self,
        request: Request<UnlockRequest>,
    ) -> Result<Response<UnlockResponse>, Status> {
        let request = forwarded(request, |it| self.add_prefix_to_key(&mut it.key));
        received(self.client.lock().unlock(request).await).map(Response::new)
    }
}

#[tonic::async_trait]
impl Election for ConcurrencyService {
    type ObserveStream = Pin<Box<dyn Stream<Item = Result<LeaderResponse, Status>> + Send>>;

    async fn campaign(
        &self,
        request: Request<CampaignRequest>,
    ) -> Result<Response<CampaignResponse>, Status> {
        let request = forwarded(request, |it| self.add_prefix(&mut it.name));
        let mut answer = received(self.client.election().campaign(request).await)?;
        if let Some(leader) = &mut answer.leader {
            leader.name = self.namespace.strip(&leader.name);
            leader.key = self.namespace.strip(&leader.key);
        }
        Ok(Response::new(answer))
    }

    async fn proclaim(
        &self,
        request: Request<ProclaimRequest>,
    ) -> Result<Response<ProclaimResponse>, Status> {
        let request = forwarded(request, |it| self.add_prefix_to_leader(&mut it.leader));
        received(self.client.election().proclaim(request).await).map(Response::new)
    }

    async fn leader(
        &self,
        request: Request<LeaderRequest>,
    ) -> Result<Response<LeaderResponse>, Status> {
        let request = forwarded(request, |it| self.add_prefix(&mut it.name));
        let answer = received(self.client.election().leader(request).await)?;
        Ok(Response::new(without_prefix(&self.namespace, answer)))
    }

    async fn observe(
        &self,
        request: Request<LeaderRequest>,
    ) -> Result<Response<Self::ObserveStream>, Status> {
        let request = forwarded(request, |it| self.add_prefix(&mut it.name));
        let answers = received(self.client.election().observe(request).await)?;
        let namespace = self.namespace.clone();
        let answers: Self::ObserveStream = Box::pin(answers.map(move |answer| match answer {
            Ok(answer) => Ok(without_prefix(&namespace, answer)),
            // Only a broken connection gives a status a source.
            Err(status) if std::error::Error::source(&status).is_some() => {
                Err(Status::unavailable(status.message()))
            }
            Err(status) => Err(strip_status(&status)),
        }));
        Ok(Response::new(answers))
    }

    async fn resign(
        &self,
        request: Request<ResignRequest>,
    ) -> Result<Response<ResignResponse>, Status> {
        let request = forwarded(request, |it| self.add_prefix_to_leader(&mut it.leader));
        received(self.client.election().resign(request).await).map(Response::new)
    }
}
