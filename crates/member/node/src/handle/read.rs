//! Waits until this member has applied what a read must see.
//!
//! The only voter reads at its commit index, outside the raft stage. It does so only after a commit in its term, and it publishes that
//! index before any entry is applied.
//!
//! A leader can be behind its followers. It first applies what is committed for a snapshot and for a membership change. It first applies
//! changes of rights for an administrator's call, a new watcher, a grant and a revocation. Other checks of rights use its applied state,
//! as on any follower.

use std::time::Duration;

use ferrite_proto::LogIndex;

use super::Node;
use crate::channel::mailbox;
use crate::error::Error;
use crate::stage::raft::Input;
use crate::state::ReadWaiter;

/// Time limit of a lease request's wait until the committed entries are applied.
const APPLY_TIMEOUT: Duration = Duration::from_secs(1);

impl Node {
    /// Returns once a quorum has confirmed the leader after the call began, and every entry committed before the call
    /// is applied on this member.
    ///
    /// # Errors
    /// [`Error::Timeout`], [`Error::Stopped`].
    pub fn linearizable(&self) -> impl Future<Output = Result<(), Error>> + Send {
        self.read_round(false)
    }

    /// Returns once a quorum has confirmed the leader after the call began. It shares its round with the reads.
    pub(crate) async fn confirm_leader(&self) -> Result<(), Error> {
        self.read_round(true).await
    }

    async fn read_round(&self, needs_only_quorum: bool) -> Result<(), Error> {
        let (reply, receiver) = mailbox::Reply::channel();
        let reply = ReadWaiter {
            reply,
            needs_only_quorum,
        };
        if let Some(index) = self.0.links.status.local_read_index() {
            // This member is the only voter, so no other member can lead or commit: its own commit index is enough.
            if needs_only_quorum || self.0.links.applied.wait(index, reply).is_some() {
                return Ok(());
            }
        } else if mailbox::submit(&self.0.links.raft, Input::Read(reply)).is_err() {
            return Err(Error::TooManyRequests);
        }
        match tokio::time::timeout(self.0.config.request_timeout(), receiver).await {
            Ok(answered) => answered.unwrap_or(Err(Error::Stopped)),
            Err(_) => Err(Error::Timeout),
        }
    }

    /// Waits without a time limit until an entry is applied on this member.
    ///
    /// # Errors
    /// [`Error::Stopped`].
    pub async fn wait_applied_index(&self, index: LogIndex) -> Result<(), Error> {
        let (reply, receiver) = mailbox::Reply::channel();
        let reply = ReadWaiter {
            reply,
            needs_only_quorum: false,
        };
        match self.0.links.applied.wait(index, reply) {
            Some(_) => Ok(()),
            None => receiver.await.unwrap_or(Err(Error::Stopped)),
        }
    }

    /// If this member leads, waits until it has applied a committed index. A leader with a slow log is behind its followers, which
    /// may have answered clients.
    ///
    /// # Errors
    /// [`Error::Timeout`], [`Error::Stopped`].
    pub async fn catch_up_as_leader(&self, index: LogIndex) -> Result<(), Error> {
        match self.status().is_leader() {
            true => self.catch_up_to(index).await,
            false => Ok(()),
        }
    }

    pub(super) async fn catch_up_to(&self, index: LogIndex) -> Result<(), Error> {
        if index <= self.published().position().index {
            return Ok(());
        }
        let applied = self.wait_applied_index(index);
        let applied = tokio::time::timeout(self.0.config.request_timeout(), applied).await;
        applied.unwrap_or(Err(Error::Timeout))
    }

    /// A linearizable read for a request about leases. As in etcd, it fails early if this member is far behind.
    pub(super) async fn read_leases(&self) -> Result<(), Error> {
        self.wait_applied().await?;
        self.linearizable().await
    }

    /// Waits until every entry committed before the call is applied on this member.
    ///
    /// # Errors
    /// [`Error::AppliedIndexTimeout`], [`Error::Stopped`].
    async fn wait_applied(&self) -> Result<(), Error> {
        let applied = self.wait_applied_index(self.0.links.status.committed());
        match tokio::time::timeout(APPLY_TIMEOUT, applied).await {
            Ok(answered) => answered,
            Err(_) => Err(Error::AppliedIndexTimeout),
        }
    }
}
