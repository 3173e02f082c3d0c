//! What the stages publish for other threads, and what callers wait for.

pub mod applied_state;
pub mod commit_times;
pub mod free_space;
pub mod ids;
pub mod leader_check;
pub mod leases;
pub mod membership_observer;
pub mod publisher;
pub mod repair;
pub(crate) mod revocations;
pub mod status;
pub mod tokens;
pub mod wait;
pub mod watch_hub;

use std::sync::Arc;

use ferrite_apply::Response;

use crate::channel::mailbox::{Reply, ReplyBatch};
use crate::error::Error;

/// The result of a proposal.
pub type ProposalResult = Result<Response, Error>;
/// What a proposal waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProposalStage {
    /// Its connection's turn.
    Queue,
    /// A quorum that has it on disk.
    Commit,
    /// The apply stage of this member.
    Apply,
}

/// Is told the ID of a lease that this leader has revoked at its expiry, its keys, and the revision of their deletion.
/// After an error the revocation may still take effect.
pub type ExpiryObserver = fn(i64, Vec<Arc<[u8]>>, Result<i64, &Error>);
/// A waiting linearizable read.
pub struct ReadWaiter {
    pub(crate) reply: Reply<Result<(), Error>>,
    /// Whether it waits only until a quorum has confirmed the leader, and not for the apply stage.
    pub(crate) needs_only_quorum: bool,
}

impl ReadWaiter {
    pub(crate) fn send(self, answer: Result<(), Error>) {
        self.reply.send(answer);
    }

    pub(crate) fn send_in(self, batch: &mut ReplyBatch, answer: Result<(), Error>) {
        self.reply.send_in(batch, answer);
    }
}

/// Events that the node sends to the rest of the server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// This member became leader or follower in a new term, and has applied that term's first entry.
    FirstCommitInTerm,
    /// A member's name, the cluster version or the downgrade target changed.
    ClusterAttributes,
    /// This member was removed from the cluster.
    RemovedSelf,
    /// A write has exceeded the database quota.
    NoSpace,
}
