//! Asks the cluster at each interval for what the watch does not deliver: its latest revision, and whether users, roles
//! or the auth switch have changed.

use ferrite_client::{Client, Code, ServerError, Status, pb};
use tokio::time::Instant;

use super::{origin, query};
use crate::database::Auth;

/// The state of the cluster.
pub struct Probe {
    /// The latest revision.
    pub revision: i64,
    /// A time at which no later revision existed.
    pub at: Instant,
    /// The state of users and roles, if the cluster reports it.
    pub auth: Option<Auth>,
}

/// Reads the state of the cluster.
pub async fn probe(client: Client, cluster_id: u64) -> Result<Probe, Status> {
    let at = Instant::now();
    let revision = origin::current_of(&client, cluster_id).await?.revision;
    let auth = auth(&client).await?;
    Ok(Probe { revision, at, auth })
}

/// Reads the state of users and roles. Returns `None` for etcd 3.4, which does not have this call.
pub async fn auth(client: &Client) -> Result<Option<Auth>, Status> {
    let ask = || async { client.auth().auth_status(pb::AuthStatusRequest {}).await };
    match query::at_voter(ask).await {
        Ok(response) => Ok(Some(Auth {
            revision: response.get_ref().auth_revision,
            is_enabled: response.get_ref().enabled,
        })),
        Err(status) if status.code() == Code::Unimplemented => Ok(None),
        Err(status) => Err(status),
    }
}

/// Whether only a cluster with authentication answers like this.
pub fn is_refusal(status: &Status) -> bool {
    status.code() == Code::PermissionDenied || ServerError::NoUser.is(status)
}
