//! The requests whose work is counted. They go to the leader, one at a time.

use bytes::Bytes;
use ferrite_proto::etcdserverpb as pb;
use h2::SendStream;
use tonic::Status;

use crate::api_connection::{ApiConnection, Messages};
use crate::closed_loop::{put_request, value};
use crate::error::{self, Error};
use crate::kubernetes::{RANGE, TXN, put, update, watch_prefix};
use crate::servers::Cluster;

const PREFIX: &str = "/registry/leases/";
const LEASE: Bytes = Bytes::from_static(b"/registry/leases/kube-node-lease/node-1");
const KEY: Bytes = Bytes::from_static(b"key");

#[derive(Debug, Clone, Copy)]
pub(super) enum Request {
    /// A transaction that compares and puts, with a watcher on each member.
    Update,
    Put,
    /// A linearizable read of what was put.
    Get,
}

pub(super) const REQUESTS: [Request; 3] = [Request::Update, Request::Put, Request::Get];

pub(super) struct Sender {
    /// The indexes of the leader and of a follower.
    pub(super) members: [usize; 2],
    connections: Vec<ApiConnection>,
    watches: Vec<(SendStream<Bytes>, Messages)>,
    value: Bytes,
    revision: i64,
}

impl Sender {
    pub(super) async fn connect(cluster: &Cluster, value_bytes: usize) -> error::Result<Sender> {
        let (mut connections, mut watches) = (Vec::new(), Vec::new());
        for endpoint in cluster.endpoints() {
            let connection = ApiConnection::open(&endpoint).await?;
            watches.push(watch_prefix(&connection, PREFIX.into()).await?);
            connections.push(connection);
        }
        let mut sender = Sender {
            members: [0, 1],
            connections,
            watches,
            value: value(value_bytes),
            revision: 0,
        };
        sender.find_leader(cluster).await?;
        sender.repeat(Request::Put, 1).await.map(|()| sender)
    }

    pub(super) async fn find_leader(&mut self, cluster: &Cluster) -> error::Result<()> {
        let leader = cluster.leader().await?;
        self.members = [leader, (leader + 1) % self.connections.len()];
        Ok(())
    }

    pub(super) async fn repeat(&mut self, request: Request, times: u64) -> error::Result<()> {
        for _ in 0..times {
            self.send(request)
                .await
                .map_err(Error::call("sending a request"))?;
        }
        Ok(())
    }

    async fn send(&mut self, request: Request) -> Result<(), Status> {
        let leader = &self.connections[self.members[0]];
        match request {
            Request::Put => {
                leader
                    .call("/etcdserverpb.KV/Put", put_request(KEY, &self.value))
                    .await
            }
            Request::Get => {
                leader
                    .call(
                        RANGE,
                        pb::RangeRequest {
                            key: KEY,
                            ..Default::default()
                        },
                    )
                    .await
            }
            Request::Update => {
                let request = update(LEASE, self.revision, put(LEASE, &self.value, 0));
                let response: pb::TxnResponse = leader.call(TXN, request).await?;
                self.revision = response.header.unwrap_or_default().revision;
                for (_, events) in &mut self.watches {
                    events.next::<()>().await?;
                }
                Ok(())
            }
        }
    }
}
