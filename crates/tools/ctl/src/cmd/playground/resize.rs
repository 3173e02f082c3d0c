//! The orders behind the keys `+` and `-`. They run in the background, one change at a time.

use std::time::{Duration, Instant};

use ferrite_client::{Client, Code, Config, RetryPolicy, Status, pb};

use super::members::Members;
use crate::cmd::orders::{self, Order};
use ferrite_client::status::plain_name;

/// Time that a new member has to join, also behind another newcomer.
const JOIN_LIMIT: Duration = Duration::from_secs(10);
/// Time between two checks whether it has joined.
const JOIN_POLL: Duration = Duration::from_millis(200);

/// A change that the cluster has accepted.
pub enum Change {
    /// One more member may start.
    Admitted,
    /// The last member has left.
    Left,
}

/// Makes the cluster admit the next member.
pub fn grow(members: &Members) -> impl Future<Output = Result<Change, Status>> + use<> {
    let count = members.count();
    let (endpoints, name) = (members.serving_endpoints(count), members.name(count));
    async move {
        let client = connect(&endpoints)?;
        Order::Resize(count as u32 + 1).send(&client).await?;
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
    let (endpoints, name) = (members.serving_endpoints(last), members.name(last));
    let (is_running, url) = (members.is_running(last), members.peer_url(last).to_owned());
    async move {
        let client = connect(&endpoints)?;
        // The cluster learns the name of a member that was just added only when that serves.
        let deadline = Instant::now() + JOIN_LIMIT;
        while is_running
            && Instant::now() < deadline
            && !has_member(&client, |m| plain_name(m) == name).await?
        {
            tokio::time::sleep(JOIN_POLL).await;
        }
        // A member that was stopped before it joined has no cluster to leave.
        if is_running || has_member(&client, |m| m.peer_urls.contains(&url)).await? {
            Order::Leave(name.to_owned()).send(&client).await?;
        }
        Order::Resize(last as u32).send(&client).await?;
        Ok(Change::Left)
    }
}

async fn has_member(
    client: &Client,
    is_wanted: impl Fn(&pb::Member) -> bool,
) -> Result<bool, Status> {
    Ok(client.members().await?.iter().any(is_wanted))
}

fn connect(endpoints: &[String]) -> Result<Client, Status> {
    let mut config = Config::new(endpoints.to_vec());
    config.call_timeout = Some(orders::TIMEOUT);
    config.retry_policy = RetryPolicy::GoClient;
    Client::new(config).map_err(|error| Status::invalid_argument(error.to_string()))
}
