//! Revokes expired leases, and checkpoints the remaining TTL of long ones.
//!
//! A revocation is valid only in the term in which the leader found the lease expired. It is proposed only after a quorum has
//! confirmed the leader. An entry cannot be lost while its leader stays in office, so a lease has one revocation at a time.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use ferrite_apply::{ApplyError, Response};
use ferrite_proto::Term;
use ferrite_proto::etcdserverpb::{
    InternalRaftRequest, LeaseCheckpointRequest, LeaseRevokeRequest,
};
use parking_lot::Mutex;
use tokio::task::JoinSet;

use crate::state::leader_check::LeaderCheck;
use crate::state::leases::EXPIRY_INTERVAL;
use crate::{Error, Node};

/// Most revocations that one check proposes at once. etcd has as many in flight.
const GROUP_REVOCATIONS: usize = 16;
/// Most log entries with lease checkpoints that one check writes.
const CHECKPOINT_BATCHES_MAX: usize = 500;

/// The leases whose revocation has no outcome, each with the term of its expiry.
type Revoking = Arc<Mutex<BTreeSet<(Term, i64)>>>;

/// Revokes expired leases while this member leads. Returns when the node stops.
pub async fn run_expiry(node: Node) {
    let leases = Arc::clone(node.leases());
    let mut stopping = leases.stopping.subscribe();
    tokio::select! {
        () = run(&node) => {}
        _ = stopping.wait_for(|stop| *stop) => {}
    }
}

async fn run(node: &Node) {
    let leases = node.leases();
    let mut leader = node.status().watch_leader();
    let mut not_before = Instant::now();
    // A check does not wait for the revocations of earlier ones, or slow commits would limit the rate of expiries. They also go on
    // after a change of the leader: the next one may commit them, and only this member knows that they are expiries.
    let (mut rounds, revoking) = (JoinSet::new(), Revoking::default());
    loop {
        leader.mark_unchanged();
        leases.demote_if_deposed();
        let due = leases.next_due().map(|due| due.max(not_before));
        tokio::select! {
            _ = leader.changed() => continue,
            () = leases.wake.notified() => continue,
            () = sleep_until(due) => {}
        }
        not_before = Instant::now() + EXPIRY_INTERVAL;
        while rounds.try_join_next().is_some() {}
        tokio::select! {
            () = revoke_and_checkpoint(node, &mut rounds, &revoking) => {}
            _ = leader.changed() => {}
        }
    }
}

async fn sleep_until(due: Option<Instant>) {
    match due {
        Some(due) => tokio::time::sleep_until(due.into()).await,
        None => std::future::pending().await,
    }
}

/// Begins to revoke some of the expired leases, and checkpoints the remaining TTL of others.
async fn revoke_and_checkpoint(node: &Node, rounds: &mut JoinSet<()>, revoking: &Revoking) {
    let leases = node.leases();
    let check = LeaderCheck::for_expiry(leases.primary_term());
    if check == LeaderCheck::Refused {
        return;
    }
    // The apply stage may lag. The raft stage drops a decision about a lease that the log has revoked since.
    let Some(term) = node.confirmed_term(check, node.confirm_leader()).await else {
        tracing::warn!(
            "local-member-id" = %crate::hex(node.member_id()),
            "revoked no expired lease: this member cannot confirm that it leads"
        );
        return;
    };
    let now = Instant::now();
    if leases.has_ended_expiry() {
        return;
    }
    let mut expired = leases.take_expired(now, now + node.config().request_timeout());
    expired.retain(|id| revoking.lock().insert((term, *id)));
    rounds.spawn(revoke_all(
        node.clone(),
        term,
        expired,
        Arc::clone(revoking),
    ));
    propose_checkpoints(node, term).await;
}

/// Revokes in groups, so that the writes of clients get in between. The next group follows after the request timeout at the latest, as in etcd.
async fn revoke_all(node: Node, term: Term, expired: Vec<i64>, revoking: Revoking) {
    let mut under_way = JoinSet::new();
    for group in expired.chunks(GROUP_REVOCATIONS) {
        for &id in group {
            let (node, revoking) = (node.clone(), Arc::clone(&revoking));
            under_way.spawn(async move {
                if node.leases().leads_in(Some(term)) {
                    revoke(&node, term, id).await;
                }
                revoking.lock().remove(&(term, id));
            });
        }
        let ended = async { while under_way.join_next().await.is_some() {} };
        let _is_slow = tokio::time::timeout(node.config().request_timeout(), ended).await;
    }
    under_way.join_all().await;
}

/// Proposes the remaining TTLs of long leases, so that the next leader does not restart them at their full TTL.
async fn propose_checkpoints(node: &Node, term: Term) {
    let leases = node.leases();
    for _ in 0..CHECKPOINT_BATCHES_MAX {
        let _checkpointing = leases.checkpointing.lock().await;
        let (checkpoints, basis, more) = leases.take_checkpoints(Instant::now());
        if !checkpoints.is_empty() {
            let request = InternalRaftRequest {
                lease_checkpoint: Some(LeaseCheckpointRequest { checkpoints }),
                ..InternalRaftRequest::default()
            };
            let timeout = Some(node.config().request_timeout());
            if let Err(error) = node.propose_for_leases(term, request, basis, timeout).await {
                tracing::warn!(error = %error, "failed to checkpoint leases");
                return;
            }
        }
        if !more || !leases.leads_in(Some(term)) {
            return;
        }
    }
}

/// The request that revokes a lease.
pub fn revoke_request(id: i64) -> InternalRaftRequest {
    InternalRaftRequest {
        lease_revoke: Some(LeaseRevokeRequest { id }),
        ..InternalRaftRequest::default()
    }
}

async fn revoke(node: &Node, term: Term, id: i64) {
    let Some(basis) = node.leases().expiry_basis(id, Instant::now()) else {
        return;
    };
    node.metrics().lease_expired.inc();
    let observer = node.expiry_observer();
    let outcome = tokio::select! {
        biased;
        outcome = node.propose_for_leases(term, revoke_request(id), basis, None) => outcome,
        () = time_out_after_term(node, term) => Err(Error::Timeout),
    };
    match outcome {
        Ok(Response::LeaseRevoke(response, keys)) => {
            if let Some(observer) = observer {
                observer(id, keys, Ok(response.header.unwrap_or_default().revision));
            }
        }
        // A client or the next leader has acted in the meantime. If the lease stays, a later check finds it again.
        Ok(_) | Err(Error::Apply(ApplyError::LeaseNotFound) | Error::Dropped) => {}
        Err(error) => {
            tracing::warn!("lease-id" = %format!("{id:016x}"), error = %error, "failed to revoke lease");
            let is_refused = matches!(error, Error::Apply(_) | Error::TooManyRequests);
            if let Some(observer) = observer.filter(|_| !is_refused) {
                observer(id, node.leases().keys(id).unwrap_or_default(), Err(&error));
            }
        }
    }
}

/// Waits for the request timeout, and again as long as this member leads in `term`.
async fn time_out_after_term(node: &Node, term: Term) {
    loop {
        tokio::time::sleep(node.config().request_timeout()).await;
        if !node.leases().leads_in(Some(term)) {
            return;
        }
    }
}
