//! Background tasks of a member: it publishes itself, follows version changes and raises the NOSPACE alarm.

use std::time::Duration;

use ferrite_failpoints::failpoint;
use ferrite_lifecycle::history::provisional_urls;
use ferrite_peer::go_duration;
use ferrite_proto::etcdserverpb::InternalRaftRequest;
use ferrite_proto::membershippb::{Attributes, ClusterMemberAttrSetRequest};
use ferrite_proto::{LogIndex, MemberId};

use super::versions;
use crate::{Error, Event, Node, hex};

/// Interval between two checks whether the first election can be advanced.
const ADVANCE_POLL: Duration = Duration::from_millis(20);
/// The checks end after this time.
const ADVANCE_TIMEOUT: Duration = Duration::from_secs(5);

/// Publishes this member's name and client URLs to the cluster. Returns once they are applied on this member. Clients
/// are served only after that.
pub async fn publish(node: &Node) -> Result<(), Error> {
    loop {
        failpoint("beforePublishing");
        match attempt_publication(node).await {
            Ok(false) => {}
            Ok(true) => {
                tracing::info!(
                    "local-member-id" = %hex(node.member_id()),
                    "local-member-name" = node.config().name,
                    "cluster-id" = %hex(node.cluster_id()),
                    "published local member to cluster through raft"
                );
                return Ok(());
            }
            Err(Error::Stopped) => return Err(Error::Stopped),
            Err(error) => {
                tracing::warn!(
                    "local-member-id" = %hex(node.member_id()),
                    error = %error,
                    "failed to publish local member to cluster through raft"
                );
                tokio::time::sleep(node.config().tick).await;
            }
        }
    }
}

/// Proposes one publication. Returns whether the final one is applied.
async fn attempt_publication(node: &Node) -> Result<bool, Error> {
    // The others tell a new log from an earlier one of the same ID by this order.
    tokio::time::timeout(
        node.config().request_timeout(),
        node.history().own().touched(),
    )
    .await
    .map_err(|_| Error::Timeout)?;
    let urls = &node.config().client_urls;
    let is_final = urls.is_empty() || prepare_publication(node).await?;
    let request = InternalRaftRequest {
        cluster_member_attr_set: Some(ClusterMemberAttrSetRequest {
            member_id: node.member_id(),
            member_attributes: Some(Attributes {
                name: node.config().name.clone(),
                client_urls: if is_final {
                    urls.clone()
                } else {
                    provisional_urls(urls)
                },
            }),
        }),
        ..InternalRaftRequest::default()
    };
    tokio::select! {
        outcome = node.propose(request) => outcome.map(|_| is_final),
        // The snapshot may contain the request, and a repetition changes nothing.
        () = node.published().installed.notified() => Ok(false),
    }
}

/// Waits until the history file allows a publication. Returns whether that is the final one.
async fn prepare_publication(node: &Node) -> Result<bool, Error> {
    loop {
        let own = node.clone();
        let prepare = move || {
            own.history()
                .prepare_publication(&own.published().cluster(), own.status().leader())
        };
        match tokio::task::spawn_blocking(prepare)
            .await
            .map_err(|_| Error::Stopped)?
        {
            Ok(is_final) => return Ok(is_final),
            Err(error) => {
                tracing::warn!(%error, "this new member serves no client until it can write its history file")
            }
        }
        tokio::time::sleep(node.config().election_timeout()).await;
    }
}

/// Advances the first election, as etcd does: at once in a cluster of one, otherwise as soon as a peer is connected.
pub async fn advance_first_election(node: &Node) {
    let ticks = node.config().election_ticks;
    let begin = tokio::time::Instant::now();
    while begin.elapsed() < ADVANCE_TIMEOUT && node.status().leader() == MemberId::NONE {
        let committed = node.status().committed();
        let is_current =
            committed > LogIndex::ZERO && node.published().position().index >= committed;
        let (why, forward) = match node.published().cluster().members.len() {
            // A new member learns of the other bootstrap members one by one, when it applies its first entries.
            0 => (None, 0),
            1 if !is_current => (None, 0),
            // No other member can lead: pass the longest randomized election timeout, and campaign at once.
            1 => (
                Some("started as single-node; fast-forwarding election ticks"),
                ticks.saturating_mul(2),
            ),
            _ if !node.config().advance_election_at_start => {
                tracing::info!(
                    "election-ticks" = ticks,
                    "skipping initial election tick advance"
                );
                return;
            }
            _ if node.transport().connected_count() > 0 => (
                Some("initialized peer connections; fast-forwarding election ticks"),
                ticks.saturating_sub(2),
            ),
            _ => (None, 0),
        };
        if let Some(why) = why {
            tracing::info!(
                "local-member-id" = %hex(node.member_id()),
                "forward-ticks" = forward,
                "election-ticks" = ticks,
                "election-timeout" = go_duration(node.config().election_timeout()),
                "{why}"
            );
            node.advance_election(forward);
            return;
        }
        tokio::time::sleep(ADVANCE_POLL).await;
    }
}

/// Handles the node's events and periodic checks: cluster version, storage version and NOSPACE alarm. Returns when
/// the event channel closes. Calls `removed` when this member was removed from the cluster.
pub async fn run_event_loop(
    node: Node,
    mut events: tokio::sync::mpsc::UnboundedReceiver<Event>,
    removed: impl FnOnce() + Send,
) {
    let mut removed = Some(removed);
    loop {
        match tokio::time::timeout(versions::INTERVAL, events.recv()).await {
            Ok(None) => return,
            Ok(Some(Event::FirstCommitInTerm)) | Err(_) => {
                versions::update_cluster_version(&node).await
            }
            Ok(Some(Event::ClusterAttributes)) => {}
            Ok(Some(Event::RemovedSelf)) => {
                if let Some(removed) = removed.take() {
                    removed();
                }
            }
            Ok(Some(Event::NoSpace)) => node.raise_no_space(),
        }
        // Events come in bursts, and the apply stage sets the version a moment later.
        if events.is_empty() {
            versions::update_storage_version(&node);
        }
    }
}
