//! The orders behind the keys `+` and `-`. They run in the background, one change at a time.

use ferrite_client::{Client, Code, Config, RetryPolicy, Status, pb};

use super::members::Members;
use crate::cmd::orders::{self, Order};

/// A change that the cluster has accepted.
pub enum Change {
    /// One more member may start.
    Admitted,
    /// The last member has left.
    Left,
}

/// Makes the cluster admit the next member.
pub fn grow(members: &Members) -> impl Future<Output = Result<Change, Status>> + use<> {
    let (endpoints, name) = (members.endpoints(), members.name(members.count()));
    async move {
        let client = connect(&endpoints)?;
        Order::Resize(endpoints.len() as u32 + 1)
            .send(&client)
            .await?;
        match Order::Admit(name.to_owned()).send(&client).await {
            // The order is refused for a name that has never left, which does not need it.
            Err(status) if status.code() != Code::FailedPrecondition => Err(status),
            _ => Ok(Change::Admitted),
        }
    }
}

/// Makes the last member leave.
pub fn shrink(members: &Members) -> impl Future<Output = Result<Change, Status>> + use<> {
    let last = members.count() - 1;
    let (endpoints, name) = (members.endpoints(), members.name(last));
    let (is_running, url) = (members.is_running(last), members.peer_url(last).to_owned());
    async move {
        let client = connect(&endpoints[..last])?;
        if let Err(status) = Order::Leave(name.to_owned()).send(&client).await {
            // A member that was stopped before it joined has no cluster to leave.
            if is_running
                || status.code() != Code::FailedPrecondition
                || is_member(&client, &url).await?
            {
                return Err(status);
            }
        }
        Order::Resize(last as u32).send(&client).await?;
        Ok(Change::Left)
    }
}

async fn is_member(client: &Client, peer_url: &str) -> Result<bool, Status> {
    let request = pb::MemberListRequest { linearizable: true };
    let list = client.cluster().member_list(request).await?.into_inner();
    Ok(list.members.iter().any(|m| m.peer_urls == [peer_url]))
}

fn connect(endpoints: &[String]) -> Result<Client, Status> {
    let mut config = Config::new(endpoints.to_vec());
    config.call_timeout = Some(orders::TIMEOUT);
    config.retry_policy = RetryPolicy::GoClient;
    Client::new(config).map_err(|error| Status::invalid_argument(error.to_string()))
}
