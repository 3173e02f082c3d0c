//! Answers a member that repairs its database. The caller has confirmed who asks.

use bytes::Bytes;
use ferrite_lifecycle::repair::{Offer, Unfit};
use ferrite_membership::ClusterId;
use ferrite_mvcc::schema::{Bucket, Revision};
use ferrite_node::{Node, hex};
use ferrite_peer::{
    REVISIONS_BYTES, RevisionsRequest, SnapshotOffer, SnapshotRequest, SnapshotSource,
};
use ferrite_proto::LogIndex;
use ferrite_proto::raftpb::{Message, MessageType, Snapshot, SnapshotMetadata};

use super::{Running, is_alarmed};

/// Why a member sends nothing.
#[derive(Debug, thiserror::Error)]
pub enum Refusal {
    /// It must not be the source.
    #[error("the member {0}")]
    Unfit(#[from] Unfit),
    /// Its database cannot be opened for the transfer.
    #[error("{0}")]
    Unavailable(String),
}

impl Running {
    /// Whether a page is damaged, a stage waits for a repair, or the data differs from that of a majority.
    pub fn is_damaged(&self) -> bool {
        let status = self.status.lock().clone();
        self.engine.db().damaged_pages() > 0 || status.stall().is_some() || status.is_outvoted()
    }

    fn own_offer(&self) -> Offer {
        let index_file = self.engine.view().ok().and_then(|view| view.index());
        Offer {
            is_damaged: self.is_damaged(),
            is_alarmed: is_alarmed(&self.alarms, self.id),
            index: self.applied,
            bytes: self.engine.db().size() + index_file.map_or(0, |file| file.remaining()),
        }
    }

    /// What this member says about its database.
    pub fn offer(&self) -> SnapshotOffer {
        let offer = self.own_offer();
        SnapshotOffer {
            cluster_id: self.cluster.id,
            damaged: offer.check(LogIndex::ZERO).is_err(),
            bytes: offer.bytes,
            alarmed: offer.is_alarmed,
            index: offer.index,
        }
    }

    fn check_cluster(&self, cluster_id: ClusterId) -> Result<(), Unfit> {
        (cluster_id == self.cluster.id)
            .then_some(())
            .ok_or(Unfit::OtherCluster)
    }

    /// Reads the stored pairs of revisions, until they have [`REVISIONS_BYTES`]. One that is absent or damaged is empty.
    ///
    /// # Errors
    /// The request is that of another cluster.
    pub fn revisions(&self, request: &RevisionsRequest) -> Result<Vec<Bytes>, Refusal> {
        self.check_cluster(request.cluster_id)?;
        let (mut pairs, mut bytes) = (Vec::new(), 0);
        for (main, sub) in &request.revisions {
            let read = self
                .store
                .backend()
                .get(Bucket::Key, &Revision::new(*main, *sub).encode());
            let pair = read.ok().flatten().unwrap_or_default();
            bytes += pair.len();
            pairs.push(pair);
            if bytes >= REVISIONS_BYTES {
                break;
            }
        }
        Ok(pairs)
    }

    /// Checks a request for the database. Returns the message for [`ferrite_datadir::snapshot::prepare`].
    ///
    /// # Errors
    /// This member must not be the source.
    pub fn admit(&self, request: SnapshotRequest) -> Result<Message, Refusal> {
        self.check_cluster(request.cluster_id)?;
        self.own_offer().check(request.index)?;
        let metadata = Some(SnapshotMetadata {
            index: request.index,
            ..SnapshotMetadata::default()
        });
        Ok(Message {
            msg_type: MessageType::MsgSnap as i32,
            from: self.id,
            to: request.member_id,
            snapshot: Some(Snapshot {
                metadata,
                ..Snapshot::default()
            }),
            ..Message::default()
        })
    }
}

/// Opens the database with all that is applied. This blocks.
///
/// # Errors
/// [`Refusal`].
pub fn open_database(node: &Node, request: SnapshotRequest) -> Result<SnapshotSource, Refusal> {
    let message = Running::of(node).admit(request)?;
    let source = node.open_database(&message).map_err(Refusal::Unavailable)?;
    tracing::info!(
        "remote-peer-id" = hex(request.member_id),
        bytes = source.size,
        "sending the database to a member that repairs its own"
    );
    Ok(source)
}
