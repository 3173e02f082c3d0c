//! Waits for a physical compaction, which is answered when the old revisions are gone from the database file.
//!
//! That can take minutes. As in etcd, the request timeout covers only the time until the compaction is applied.

use std::time::Instant;

use ferrite_proto::Revision;
use tokio::time::{sleep, timeout_at};

use super::Node;
use crate::stage::raft::{Input, Proposal};
use crate::state::ProposalResult;

impl Node {
    /// Proposes a physical compaction up to `revision`, and waits for its end or for the caller's deadline.
    pub(crate) async fn compact_physically(
        &self,
        proposal: Proposal,
        revision: Revision,
        deadline: Option<Instant>,
    ) -> ProposalResult {
        let started = Instant::now();
        let store = self.store();
        let compacted_before = store.compact_revision();
        let timeout = self.config().request_timeout();
        let server_limit = async {
            sleep(timeout).await;
            let is_applied =
                compacted_before < revision.0 && revision <= Revision(store.compact_revision());
            if is_applied {
                while store.compaction_pending() {
                    sleep(timeout).await;
                }
                // The response follows the next commit of the database. This wait has a limit, because this proposal may be lost
                // and the applied compaction may be that of another client.
                sleep(timeout).await;
            }
        };
        let limit = async {
            match deadline {
                Some(deadline) => timeout_at(deadline.into(), server_limit)
                    .await
                    .unwrap_or(()),
                None => server_limit.await,
            }
        };
        tokio::select! {
            biased;
            outcome = self.wait_for(proposal.id, Input::Propose(proposal), None) => outcome,
            () = limit => Err(self.timeout_cause(started)),
        }
    }
}
