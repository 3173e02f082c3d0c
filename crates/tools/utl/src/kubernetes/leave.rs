//! `kubernetes leave`: the hook before a member stops. It needs no controller, which the same upgrade replaces.

use std::time::Duration;

use ferrite_client::Client;
use ferrite_client::ferritepb::LeaveRequest;
use ferrite_membership::Member;

use super::PAUSE;
use super::api::STATEFUL_SETS;
use super::error::{ChartError, Result};
use super::release::{Release, replicas};

/// The pod has a minute to end, and the member needs a part of it.
const TIMEOUT: Duration = Duration::from_secs(40);

pub async fn run(release: &Release) -> Result<()> {
    let (own, mut reason) = (
        release.own_ordinal()?,
        String::from("the cluster does not answer"),
    );
    let attempts = async {
        let mut staying = 0;
        loop {
            match release.api.get(STATEFUL_SETS, &release.name).await {
                Ok(set) => staying = replicas(&set.unwrap_or_default()),
                // The last answer holds. Helm may have deleted the role, and a restart must not wait for the API server.
                Err(error) => ferrite_salvage::log::warn(&error.to_string(), &[]),
            }
            if staying == 0 || own < staying {
                return Ok(());
            }
            match remove_surplus(release, staying).await {
                Ok(()) => return Ok(()),
                Err(error) => reason = error.to_string(),
            }
            tokio::time::sleep(PAUSE).await;
        }
    };
    let outcome = tokio::time::timeout(TIMEOUT, attempts).await;
    outcome.unwrap_or(Err(ChartError::StillMember(reason)))
}

/// Removes the other surplus members too. A dead one runs no hook, and would keep this one from leaving.
async fn remove_surplus(release: &Release, staying: usize) -> Result<()> {
    // The own member closes its client port when it leaves.
    let client = release.client().await?;
    let mut outcome = Ok(());
    for listed in client.members().await? {
        let member = Member {
            peer_urls: listed.peer_urls,
            ..Member::default()
        };
        if ferrite_controller::ordinal(&release.name, &member).is_some_and(|at| at >= staying) {
            outcome = outcome.and(remove(&client, listed.id).await);
        }
    }
    outcome
}

/// Removes a member, unless that would cost the quorum.
pub async fn remove(client: &Client, id: u64) -> Result<()> {
    let member = format!("{id:x}");
    client.lifecycle().leave(LeaveRequest { member }).await?;
    Ok(())
}
