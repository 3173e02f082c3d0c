//! Keeps the data of another cluster out of a series. An endpoint may be wrong, and a name or a load balancer may lead to two clusters.

use std::collections::BTreeSet;
use std::time::Duration;

use ferrite_client::{Client, Status, pb};

use super::leases;
use super::query::{self, Current};
use crate::state::Sums;

/// Time to live of the lease that identifies a cluster. It matters only if the revocation fails.
pub const PROOF_TTL: Duration = Duration::from_secs(60);

/// What is known about the last received revision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Position {
    /// The revision.
    pub revision: i64,
    /// Checksums of its changes; `None` if they were not received.
    pub sums: Option<Sums>,
    /// ID of the cluster.
    pub cluster_id: u64,
    /// The highest term of the cluster so far.
    pub raft_term: u64,
}

impl Position {
    /// Returns the reason if the cluster cannot have this position.
    pub fn replacement(self, now: Current) -> Option<String> {
        let earlier = Current {
            revision: self.revision,
            cluster_id: self.cluster_id,
            raft_term: self.raft_term,
        };
        replacement(now, earlier)
    }
}

/// What an endpoint says about its cluster.
#[derive(Clone)]
pub struct Answer {
    /// Its ID, term and revision.
    pub now: Current,
    /// The IDs of its members. Empty if they are unknown.
    pub members: BTreeSet<u64>,
    /// Whether the endpoint may be a proxy or a load balancer: it is not the only client URL of exactly one member.
    pub is_indirect: bool,
    /// The reason to report if the cluster lacks the lease that the run keeps.
    pub missing_lease: Option<String>,
}

impl Answer {
    /// Asks an endpoint.
    pub async fn of(client: &Client) -> Result<Self, Status> {
        let now = query::current(client).await?;
        let list = client
            .cluster()
            .member_list(pb::MemberListRequest::default())
            .await?;
        // A proxy lists itself, without an ID.
        let members = list
            .into_inner()
            .members
            .into_iter()
            .filter(|it| it.id != 0);
        let endpoint = client.channel().config().endpoints.concat();
        let lists = members.clone().map(|it| it.client_urls);
        let lists = lists.filter(|urls| {
            urls.iter()
                .any(|it| address_of(it) == address_of(&endpoint))
        });
        Ok(Answer {
            is_indirect: lists.flatten().count() != 1,
            missing_lease: None,
            now,
            members: members.map(|it| it.id).collect(),
        })
    }

    /// Returns the reason if this cannot be a later state of that cluster. A member that was forced into a new cluster has dropped the others.
    pub fn replaces(&self, earlier: &Answer) -> Option<String> {
        let all = earlier.members.len();
        let lost = earlier.members.difference(&self.members).count();
        let is_forced = !self.members.is_empty() && lost > 0 && lost * 2 >= all;
        let reason = replacement(self.now, earlier.now).or(self.missing_lease.clone());
        reason.or_else(|| {
            is_forced
                .then(|| format!("the cluster has dropped {lost} of its {all} members at once"))
        })
    }
}

fn address_of(url: &str) -> &str {
    let address = url.split_once("://").map_or(url, |it| it.1);
    address.trim_end_matches('/')
}

/// Returns the reason if the endpoints belong to another cluster than before, or the cluster was restored.
pub fn replacement(now: Current, earlier: Current) -> Option<String> {
    if now.cluster_id != earlier.cluster_id {
        return Some(format!(
            "the endpoints belong to another cluster, {:x} instead of {:x}",
            now.cluster_id, earlier.cluster_id
        ));
    }
    let (what, is, was) = match now.revision < earlier.revision {
        true => ("revision", now.revision, earlier.revision),
        false => (
            "term",
            now.raft_term.cast_signed(),
            earlier.raft_term.cast_signed(),
        ),
    };
    (is < was)
        .then(|| format!("the cluster was restored: it is at {what} {is}, and {was} was saved"))
}

/// Grants a lease with a random ID, which no copy of the cluster has.
pub async fn grant_proof(client: &Client, ttl: Duration) -> Result<i64, Status> {
    let random = getrandom::u64().map_err(|error| Status::internal(error.to_string()))?;
    let id = (random >> 1 | 1).cast_signed();
    let ttl = ttl.as_secs().cast_signed();
    let request = pb::LeaseGrantRequest { id, ttl };
    query::at_voter(|| async { client.lease().lease_grant(request).await }).await?;
    Ok(id)
}

/// Whether two endpoints, each with its last answer, lead to one cluster. A fresh copy can equal its original in all that can be read, so
/// this grants a lease at the first endpoint and looks for it at the second. A lease without keys changes no revision.
pub async fn is_same_cluster(
    (one, reference): (&Client, &Answer),
    (other, answer): (&Client, &Answer),
) -> Result<bool, Status> {
    if reference.now.cluster_id != answer.now.cluster_id {
        return Ok(false);
    }
    let id = grant_proof(one, PROOF_TTL).await?;
    // A follower asks the leader for a lease's time, and a leader of etcd may not have applied the grant. The list is the member's own.
    let found = async {
        query::current(other).await?;
        if leases::granted_ttl(other, id).await? > 0 {
            return Ok(true);
        }
        let listed = other
            .lease()
            .lease_leases(pb::LeaseLeasesRequest {})
            .await?;
        Ok(listed.get_ref().leases.iter().any(|it| it.id == id))
    };
    let found = found.await;
    // This fails if the lease has expired meanwhile.
    one.lease()
        .lease_revoke(pb::LeaseRevokeRequest { id })
        .await?;
    found
}

/// Like [`query::current`], but fails if another cluster answers.
pub async fn current_of(client: &Client, cluster_id: u64) -> Result<Current, Status> {
    let now = query::current(client).await?;
    match now.cluster_id {
        id if id == cluster_id => Ok(now),
        id => Err(Status::failed_precondition(format!(
            "an endpoint belongs to another cluster, {id:x}"
        ))),
    }
}
