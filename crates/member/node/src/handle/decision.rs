//! Requests that the leader decides on its own, without a client: revocations, checkpoints and cluster versions.
//!
//! Such a request is right only for the state that the leader saw. It is therefore proposed in the leader's term or not at
//! all: a later leader decides again, from its own state.

use std::time::Duration;

use bytes::Bytes;
use ferrite_apply::{AuthView, ROOT, operation};
use ferrite_proto::Term;
use ferrite_proto::etcdserverpb::{InternalRaftRequest, RequestHeader};
use prost::Message as _;

use super::Node;
use super::propose::RequestMetricGuard;
use crate::stage::raft::{Input, Proposal};
use crate::state::ProposalResult;
use crate::state::leases::LeaseBasis;

/// A revision of the users and roles that is never too old. etcd up to 3.5.9 refuses even root's revocation of a lease for an
/// old one, and would keep the keys that the other members delete.
pub const ANY_AUTH_REVISION: u64 = u64::MAX;

/// The header of a request that a member proposes on its own. If authentication is enabled, the request runs as root,
/// because etcd and Ferrite members check the permission to revoke a lease.
pub fn internal_request_header(id: u64, auth: &AuthView) -> RequestHeader {
    let auth = auth.state();
    if auth.enabled() {
        RequestHeader {
            id,
            username: ROOT.into(),
            auth_revision: ANY_AUTH_REVISION,
        }
    } else {
        RequestHeader {
            id,
            ..RequestHeader::default()
        }
    }
}

impl Node {
    /// Waits until this leader has applied its whole log, which may contain earlier decisions, and returns its term. `None` if
    /// this member does not lead, or if that takes longer than a request may.
    pub(crate) async fn deciding_term(&self) -> Option<Term> {
        let status = self.status();
        let (term, log_end) = (status.term(), status.last_index());
        if !status.is_leader() {
            return None;
        }
        let applied = self.wait_applied_index(log_end);
        let applied = tokio::time::timeout(self.0.config.request_timeout(), applied).await;
        let is_current = self.published().position().term == term;
        (is_current && matches!(applied, Ok(Ok(())))).then_some(term)
    }

    /// Proposes a request that is dropped unless this member leads in `term` when the raft thread handles it.
    pub(crate) async fn propose_in_term(
        &self,
        term: Term,
        request: InternalRaftRequest,
    ) -> ProposalResult {
        let timeout = Some(self.0.config.request_timeout());
        self.propose_for_leases(term, request, LeaseBasis::default(), timeout)
            .await
    }

    /// The same for a decision about leases. It is also dropped if one of their IDs may belong to another lease by then.
    pub(crate) async fn propose_for_leases(
        &self,
        term: Term,
        mut request: InternalRaftRequest,
        leases: LeaseBasis,
        timeout: Option<Duration>,
    ) -> ProposalResult {
        let id = self.next_id();
        request.header = Some(internal_request_header(id, self.auth()));
        let proposal = Proposal {
            id,
            data: Bytes::from(request.encode_to_vec()),
        };
        let asked = RequestMetricGuard::new(self, operation(&request));
        let input = Input::ProposeInTerm {
            term,
            proposal,
            leases,
        };
        let outcome = self.wait_for(id, input, timeout).await;
        asked.answered(&outcome);
        outcome
    }
}
