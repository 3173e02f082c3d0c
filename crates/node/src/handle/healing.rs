//! Calls that concern damage: what this member has found, and its help for a member that has lost its database or its log.

use std::time::{Duration, Instant};

use ferrite_bolt::Damage;
use ferrite_membership::rejoin::{self, Health, Refusal, Request, Step};
use ferrite_membership::{ConfChangeContext, Member};
use ferrite_peer::{SnapshotOffer, SnapshotRequest, SnapshotSource};
use ferrite_proto::raftpb::{ConfChangeType, Message, MessageType, Snapshot, SnapshotMetadata};

use super::membership::HEALTHY_AFTER;
use super::{Node, peer_handler};
use crate::error::Error;
use crate::stage::apply::Input as ApplyInput;
use crate::stage::log::Input as LogInput;
use crate::stage::pacer::Work;
use crate::state::ids::hex;

/// Why a member has not got a new ID.
#[derive(Debug, thiserror::Error)]
pub enum RejoinError {
    /// The rules do not allow it.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// This member is not the leader, or a membership change has failed.
    #[error(transparent)]
    Failed(#[from] Error),
}

impl Node {
    /// The first damage that a read of the database has met.
    pub fn damage(&self) -> Option<Damage> {
        self.engine().db().damage().cloned()
    }

    /// What this member says about its database.
    pub fn snapshot_offer(&self) -> SnapshotOffer {
        SnapshotOffer {
            cluster_id: self.cluster_id(),
            damaged: self.damage().is_some(),
            bytes: self.store().backend().size(),
        }
    }

    /// Opens the database for a member that repairs its own. This blocks.
    ///
    /// # Errors
    /// The request is not that of a member of this cluster, or the database is too old or unreadable.
    pub fn open_database_for(&self, request: SnapshotRequest) -> Result<SnapshotSource, String> {
        let SnapshotRequest {
            cluster_id,
            member_id,
            index,
        } = request;
        if cluster_id != self.cluster_id() || self.published().cluster().member(member_id).is_none()
        {
            return Err(format!(
                "{member_id:x} is no member of the cluster {:x}",
                self.cluster_id()
            ));
        }
        let metadata = Some(SnapshotMetadata {
            index,
            ..SnapshotMetadata::default()
        });
        let message = Message {
            msg_type: MessageType::MsgSnap as i32,
            from: self.member_id(),
            to: member_id,
            snapshot: Some(Snapshot {
                metadata,
                ..Snapshot::default()
            }),
            ..Message::default()
        };
        let mut source = peer_handler::open(&self.0.links, &message, true)?;
        // The term is read after the database, so that it is not below the term in which that was committed.
        source.message.term = self.status().term();
        tracing::info!(
            "remote-peer-id" = hex(member_id),
            bytes = source.size,
            "sending the database to a member that repairs its own"
        );
        Ok(source)
    }

    /// Gives a member that has lost its log a new ID, as a learner. Only the leader does that, for one request at a time.
    ///
    /// # Errors
    /// [`RejoinError`]. The same request continues where this one has ended.
    pub async fn replace_member(&self, request: &Request) -> Result<u64, RejoinError> {
        let _one_at_a_time = self.0.rejoining.lock().await;
        loop {
            if !self.status().is_leader() {
                return Err(Error::NotLeader.into());
            }
            self.linearizable().await?;
            let step = rejoin::next_step(&self.published().cluster(), request, |id| {
                self.health_of(id)
            })?;
            tracing::info!(
                name = request.name,
                ?step,
                "replacing a member that has lost its log"
            );
            match step {
                Step::Done(id) => return Ok(id),
                Step::Add(member) => self.add_successor(&member).await?,
                Step::Remove(id) => self.remove_lost(id, String::new()).await?,
                Step::RemoveLearner(id, successor) => {
                    self.remove_lost(id, successor.to_json()).await?
                }
                Step::SetUrls(id) => drop(self.update_member(id, request.peer_urls.clone()).await?),
            }
        }
    }

    async fn add_successor(&self, member: &Member) -> Result<(), Error> {
        let context = ConfChangeContext::for_member(member);
        self.configure(ConfChangeType::ConfChangeAddLearnerNode, member.id, context)
            .await
            .map(drop)
    }

    async fn remove_lost(&self, id: u64, context: String) -> Result<(), Error> {
        self.configure(ConfChangeType::ConfChangeRemoveNode, id, context)
            .await
            .map(drop)
    }

    fn health_of(&self, id: u64) -> Health {
        match self.transport().active_since(id) {
            _ if id == self.member_id() => Health::Healthy,
            Some(since) if since.elapsed() >= HEALTHY_AFTER => Health::Healthy,
            Some(_) => Health::Connected,
            None => Health::Disconnected,
        }
    }

    /// Returns the pause after a step of a scrub that began at `started`.
    pub(crate) fn scrub_pause(&self, started: Instant) -> Duration {
        self.0
            .links
            .pacer
            .charge(Work::Scrub, started, Instant::now())
    }

    /// Makes the log continue in a new segment.
    pub(crate) fn cut_log(&self) {
        self.0.links.wal.push(LogInput::Cut);
    }

    /// Asks for a `.snap` file with the next commit, and removes the segments up to `seq` that the last one has released.
    pub(crate) fn discard_log_through(&self, seq: u64) {
        self.0.links.apply.push(ApplyInput::ForceSnapshot);
        self.0.links.wal.push(LogInput::DiscardThrough(seq));
    }
}
