//! The requests about each lease with their answers and times. They must be linearizable, whichever member has answered.
//!
//! A lease is one key of a [`History`] of its own: a grant creates the key, a revocation or an expiry deletes it, and a renewal or a
//! request for the remaining time reads it.

use std::collections::BTreeMap;

use ferrite_apply::{ApplyError, Response};
use ferrite_node::{Error, ProposalResult};
use ferrite_proto::etcdserverpb::InternalRaftRequest;

use crate::history::{Compare, History, KeyOperation, Observation, Op};

/// See the module documentation.
#[derive(Debug, Default)]
pub(crate) struct LeaseHistory {
    by_lease: BTreeMap<i64, History>,
    /// When each renewal arrived that waits for a quorum, by the ID of its read.
    pub(crate) renewals: BTreeMap<u64, u64>,
    /// Grants and revocations without an answer, by request ID: the lease, and the position in its history.
    proposed: BTreeMap<u64, (i64, usize)>,
}

impl LeaseHistory {
    /// Records a proposal, if it is a grant or a revocation.
    pub(crate) fn proposes(&mut self, id: u64, request: &InternalRaftRequest, now: u64) {
        // The ID may have been used before a restart.
        self.proposed.remove(&id);
        let (lease, op) = match (&request.lease_grant, &request.lease_revoke) {
            (Some(grant), _) => {
                let compare = vec![Compare::Version(0, 0)];
                let put = Op::simple(KeyOperation::Put(0, 0));
                (grant.id, Op { compare, ..put })
            }
            (_, Some(revoke)) => (revoke.id, Op::simple(KeyOperation::Delete(0, 1))),
            (None, None) => return,
        };
        let op = self.by_lease.entry(lease).or_default().begins(op, now);
        self.proposed.insert(id, (lease, op));
    }

    /// Records the answer to a proposal. Returns the lease if it has granted or revoked one.
    pub(crate) fn answers(&mut self, id: u64, answer: &ProposalResult, now: u64) -> Option<i64> {
        let (lease, op) = self.proposed.remove(&id)?;
        let history = self.by_lease.entry(lease).or_default();
        let (succeeded, deleted) = match answer {
            Ok(Response::LeaseGrant(_)) => (true, vec![]),
            Err(Error::Apply(ApplyError::LeaseExists)) => (false, vec![]),
            Ok(Response::LeaseRevoke(..)) => (true, vec![1]),
            Err(Error::Apply(ApplyError::LeaseNotFound)) => (true, vec![0]),
            Err(Error::Apply(ApplyError::Auth(_))) => {
                history.discard(op);
                return None;
            }
            _ => return None,
        };
        let seen = Observation {
            succeeded,
            deleted,
            got: Vec::new(),
        };
        history.ends(op, seen, (0, false), now);
        answer.is_ok().then_some(lease)
    }

    /// Records an answer which says whether the lease exists.
    pub(crate) fn finds(&mut self, lease: i64, exists: bool, began: u64, now: u64) {
        let history = self.by_lease.entry(lease).or_default();
        let op = history.begins(Op::simple(KeyOperation::Get(0, 1)), began);
        let seen = Observation {
            succeeded: true,
            deleted: Vec::new(),
            got: vec![Vec::from_iter(exists.then_some((0, 0, 1)))],
        };
        history.ends(op, seen, (0, true), now);
    }

    /// Checks that the history of each lease is linearizable.
    pub(crate) fn check(&self) -> Result<(), String> {
        self.by_lease.iter().try_for_each(|(lease, history)| {
            let checked = history.check_linearizable().map(drop);
            checked.map_err(|reason| format!("the answers about lease {lease} are {reason}"))
        })
    }
}
