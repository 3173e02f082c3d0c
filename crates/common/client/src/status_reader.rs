//! Reads the status of several members concurrently, and finds a member or the leader in the responses.
//!
//! The callers create the clients, because each program logs in and reports a failed login in its own way.

use std::time::Duration;

use futures_util::future::join_all;

use crate::status::{is_witness, member_id};
use crate::{Client, Status, pb};

/// The result of a status request to one endpoint.
#[derive(Clone, Debug)]
pub struct Reading {
    /// The endpoint as it was configured.
    pub endpoint: String,
    /// A client for this endpoint only.
    pub client: Client,
    /// The response, or why there is none.
    pub status: Result<pb::StatusResponse, Status>,
}

impl Reading {
    /// The ID of the member that has responded.
    pub fn member_id(&self) -> Option<u64> {
        self.status.as_ref().ok().map(member_id)
    }
}

/// Requests the status through a client with one endpoint. `limit` replaces the client's time limit for calls.
pub async fn read(client: Client, limit: Option<Duration>) -> Reading {
    let mut request = tonic::Request::new(pb::StatusRequest {});
    if let Some(limit) = limit {
        request.set_timeout(limit);
    }
    let response = client.maintenance().status(request).await;
    Reading {
        endpoint: client.channel().config().endpoints.join(","),
        status: response.map(tonic::Response::into_inner),
        client,
    }
}

/// Like [`read`], for all clients concurrently. The readings have the order of the clients.
pub async fn read_all(clients: Vec<Client>, limit: Option<Duration>) -> Vec<Reading> {
    join_all(clients.into_iter().map(|client| read(client, limit))).await
}

/// Returns the first reading in which this member has responded.
pub fn find(readings: &[Reading], id: u64) -> Option<&Reading> {
    readings.iter().find(|it| it.member_id() == Some(id))
}

/// Returns the status that tells who leads: one of the highest term, with a leader if any names one.
pub fn newest<'a>(
    statuses: impl Iterator<Item = &'a pb::StatusResponse>,
) -> Option<&'a pb::StatusResponse> {
    statuses.max_by_key(|status| (status.raft_term, status.leader != 0))
}

/// Returns the members that have a status, sorted by name. A witness serves no gRPC.
pub fn members_with_data(mut list: Vec<pb::Member>) -> Vec<pb::Member> {
    list.retain(|member| !is_witness(member));
    list.sort_by(|a, b| (&a.name, a.id).cmp(&(&b.name, b.id)));
    list
}
