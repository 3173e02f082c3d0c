//! The Lease service.

use ferrite_client::{Client, pb};
use ferrite_proto::etcdserverpb::lease_server::Lease;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use crate::call::{Caller, strip_status};
use crate::leader::{LeaderMonitor, no_leader};
use crate::namespace::{Namespace, outside_namespace};
use crate::renewer::{KeepAliveResult, Renewer};

/// Maximum number of responses queued for a client.
const ANSWERS_MAX: usize = 256;

/// Implements the Lease service.
#[derive(Clone)]
pub struct LeaseService {
    client: Client,
    namespace: Namespace,
    leader: LeaderMonitor,
    /// For all clients without a token.
    renewer: Renewer,
}

impl LeaseService {
    /// Creates the service in front of these members.
    #[must_use]
    pub fn new(client: Client, namespace: Namespace, leader: LeaderMonitor) -> Self {
        LeaseService {
            renewer: Renewer::start(client.clone(), Caller::default()),
            client,
            namespace,
            leader,
        }
    }

    /// A revocation deletes the keys of the lease, so they must all be in the namespace. The check is a separate call: it misses a key
    /// that is attached before the revocation is applied. With authentication, it needs the permission to read the lease's keys.
    async fn check_revocation(&self, caller: &Caller, id: i64) -> Result<(), Status> {
        if self.namespace.is_empty() {
            return Ok(());
        }
        let request = caller.request(pb::LeaseTimeToLiveRequest { id, keys: true });
        let answer = self.client.lease().lease_time_to_live(request).await;
        let keys = answer
            .map_err(|status| strip_status(&status))?
            .into_inner()
            .keys;
        match keys.iter().all(|key| self.namespace.contains(key)) {
            true => Ok(()),
            false => Err(outside_namespace("LeaseRevoke")),
        }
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
        let caller = Caller::of(request.metadata());
        self.check_revocation(&caller, request.get_ref().id).await?;
        let request = caller.request(request.into_inner());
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
        let caller = Caller::of(request.metadata());
        let renewer = match caller.token().is_empty() {
            true => self.renewer.clone(),
            false => Renewer::start(self.client.clone(), caller.without_timeout()),
        };
        let requests = request.into_inner();
        let (answers, answered) = mpsc::channel(ANSWERS_MAX);
        tokio::spawn(async move {
            tokio::select! {
                () = renewer.serve(requests, &answers) => {}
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
