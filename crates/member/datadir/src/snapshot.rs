//! Prepares the database for another member.
//!
//! A member that can use it gets the index file before the database. The context of the raft message then says so.

use std::io::Read;
use std::num::NonZeroU32;
use std::sync::Arc;

use bytes::Bytes;
use ferrite_membership::{ClusterId, v2store};
use ferrite_peer::SnapshotSource;
use ferrite_proto::raftpb::{Message, Snapshot, SnapshotMetadata};
use ferrite_proto::{LogIndex, Term};

use super::engine::{DatabaseView, Engine};
use super::metadata::DatabaseMetadata;

/// The first bytes of an encoded [`Manifest`].
const MANIFEST_TAG: &[u8] = b"ferrite index 1\n";

/// Describes a transfer that begins with the index file.
#[derive(Debug, Clone, Copy)]
pub(super) struct Manifest {
    pub(super) index_bytes: u64,
    pub(super) database_bytes: u64,
    pub(super) stamp: u64,
    pub(super) page_size: NonZeroU32,
}

impl Manifest {
    fn encode(&self) -> Bytes {
        let numbers = [
            self.index_bytes,
            self.database_bytes,
            self.stamp,
            self.page_size.get().into(),
        ];
        [MANIFEST_TAG, numbers.map(u64::to_le_bytes).as_flattened()]
            .concat()
            .into()
    }

    pub(super) fn decode(context: &[u8]) -> Option<Self> {
        let (&[index_bytes, database_bytes, stamp, page_size], []) =
            context.strip_prefix(MANIFEST_TAG)?.as_chunks()
        else {
            return None;
        };
        Some(Manifest {
            index_bytes: u64::from_le_bytes(index_bytes),
            database_bytes: u64::from_le_bytes(database_bytes),
            stamp: u64::from_le_bytes(stamp),
            page_size: NonZeroU32::new(u64::from_le_bytes(page_size).try_into().ok()?)?,
        })
    }
}

/// Returns the bytes to send after a message from [`prepare`]. `takes_index` tells whether the receiver can use the index file.
pub fn source(mut message: Message, view: &DatabaseView, takes_index: bool) -> SnapshotSource {
    let tx = view.tx();
    let page_size = u32::try_from(tx.page_size()).ok().and_then(NonZeroU32::new);
    let (Some(index), Some(stamp), Some(page_size), true) =
        (view.index(), tx.stamp(), page_size, takes_index)
    else {
        return SnapshotSource {
            message,
            size: tx.size(),
            read: Box::new(tx.reader()),
        };
    };
    let (index_bytes, database_bytes) = (index.remaining(), tx.size());
    message.context = Manifest {
        index_bytes,
        database_bytes,
        stamp,
        page_size,
    }
    .encode();
    SnapshotSource {
        message,
        size: index_bytes + database_bytes,
        read: Box::new(index.chain(tx.reader())),
    }
}

/// Prepares the database for a `MsgSnap`, and the message to send with it. The message gets exactly the index, term
/// and membership that the database contains.
///
/// # Errors
/// The database cannot be read, has no term or a later one than the message, or has not reached the index in the message.
pub fn prepare(
    engine: &Engine,
    cluster_id: ClusterId,
    msg: &Message,
) -> Result<(Message, Arc<DatabaseView>), String> {
    let wanted = msg
        .snapshot
        .as_ref()
        .and_then(|snapshot| snapshot.metadata.as_ref())
        .map_or(LogIndex::ZERO, |metadata| metadata.index);
    // The receiver would refuse every transfer that has a damaged index file.
    engine.drop_damaged_index(&mut || {});
    let view = engine.view().map_err(|error| error.to_string())?;
    let facts = DatabaseMetadata::read(&*view).map_err(|error| error.to_string())?;
    let progress = facts.progress;
    if progress.index < wanted {
        return Err(format!(
            "the database holds index {}, the follower is to get at least {wanted}",
            progress.index
        ));
    }
    // The receiver would refuse every entry after the snapshot.
    if progress.index > LogIndex::ZERO && progress.term == Term::ZERO {
        return Err(format!(
            "the database holds no term for index {}",
            progress.index
        ));
    }
    // etcd would install it, and then have a log of a later term than its own. The message of a donor has no term.
    if msg.term > Term::ZERO && progress.term > msg.term {
        return Err(format!(
            "this member is deposed: its database has reached term {}",
            progress.term
        ));
    }
    let cluster = facts.cluster(cluster_id.0);
    let message = Message {
        snapshot: Some(Snapshot {
            data: Bytes::from(v2store::encode(&cluster)),
            metadata: Some(SnapshotMetadata {
                conf_state: Some(cluster.conf_state()),
                index: progress.index,
                term: progress.term,
            }),
        }),
        ..msg.clone()
    };
    Ok((message, view))
}
