//! Responses to applied requests.

use std::sync::Arc;

use ferrite_auth::AuthResponse;
use ferrite_mvcc::kv::Deferred;
use ferrite_proto::etcdserverpb as pb;

/// The response to one applied request. Its header contains at most the revision; the server adds the cluster, member
/// and term.
#[derive(Debug, Clone, PartialEq)]
pub enum Response {
    /// Response to a range request that went through the log.
    Range(pb::RangeResponse),
    /// Response to a put.
    Put(pb::PutResponse),
    /// Response to a delete.
    DeleteRange(pb::DeleteRangeResponse),
    /// Response to a transaction.
    Txn(pb::TxnResponse),
    /// Response to a put, a delete or a transaction, and the pairs that it lacks.
    Partial(Box<Response>, Deferred),
    /// Response to a compaction. The second field tells whether the client waits until the compaction is complete on
    /// disk.
    Compaction(pb::CompactionResponse, bool),
    /// Response to a lease grant.
    LeaseGrant(pb::LeaseGrantResponse),
    /// Response to a lease revocation, and the keys that it deleted.
    LeaseRevoke(pb::LeaseRevokeResponse, Vec<Arc<[u8]>>),
    /// Response to a lease checkpoint.
    LeaseCheckpoint(pb::LeaseCheckpointResponse),
    /// Response to an alarm request.
    Alarm(pb::AlarmResponse),
    /// Response to a request about users, roles or authentication.
    Auth {
        /// The store's revision.
        revision: i64,
        /// The result of the request.
        answer: AuthResponse,
    },
    /// Response to a membership change.
    Members {
        /// The index of its entry.
        index: ferrite_proto::LogIndex,
        /// The members after it.
        members: Vec<pb::Member>,
    },
    /// Response to a request that changes the cluster's attributes.
    Empty,
}

impl Response {
    /// Adds the deferred pairs, if there are any.
    pub(crate) fn with(self, deferred: Deferred) -> Self {
        match deferred.is_empty() {
            true => self,
            false => Response::Partial(Box::new(self), deferred),
        }
    }

    /// Separates the response from its deferred pairs.
    pub fn into_parts(self) -> (Response, Deferred) {
        match self {
            Response::Partial(response, deferred) => (*response, deferred),
            whole => (whole, Deferred::default()),
        }
    }
}
