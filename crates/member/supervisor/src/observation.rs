//! Observes a running member with data.

use std::time::Instant;

use ferrite_lifecycle::observation::Observation;
use ferrite_lifecycle::rejoin::Link;
use ferrite_node::Node;
use ferrite_node::handle::membership::HEALTHY_AFTER;
use ferrite_proto::LogIndex;
use ferrite_proto::etcdserverpb::AlarmType;

/// Lets a leader wait until each connected witness has acknowledged the log up to `goal`, but at most for an election timeout.
///
/// A witness syncs committed entries a few ticks late. Only the acknowledgement shows that its disk answers.
pub(super) async fn await_witnesses(node: &Node, goal: LogIndex) {
    let deadline = Instant::now() + node.config().election_timeout();
    let is_awaited = |id| {
        node.transport().active_since(id).is_some()
            && (node.status().matched().get(&id)).is_some_and(|matched| *matched < goal)
    };
    while node.status().is_leader()
        && (node.published().cluster().witnesses()).any(|it| is_awaited(it.id))
        && Instant::now() < deadline
    {
        tokio::time::sleep(node.config().tick).await;
    }
}

/// Returns the state of a node. The fields are read in their order.
pub fn observe(node: &Node) -> Observation {
    let (published, status) = (node.published(), node.status());
    let link = |id| match node.transport().active_since(id)?.elapsed() >= HEALTHY_AFTER {
        true => Some((id, Link::Stable)),
        false => Some((id, Link::Recent)),
    };
    let others = node.transport().peer_ids().into_iter().filter_map(link);
    let (own, applied) = (node.history().own(), published.position());
    Observation {
        identity: own.identity(),
        is_untouched: own.is_untouched(),
        applied: (applied.term, applied.index),
        cluster: published.cluster(),
        leader: status.leader(),
        term: status.term(),
        committed: status.committed(),
        stored: status.stored(),
        log_end: status.log_end(),
        matched: status.matched(),
        links: others.chain([(node.member_id(), Link::Stable)]).collect(),
        is_corrupt: !published.alarms(AlarmType::Corrupt).is_empty(),
        has_authentication: node.auth().enabled(),
        received: node.metrics().transfer_received.get().unsigned_abs(),
    }
}
