//! The configuration of the transport, and the trait through which it calls the node.

use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ferrite_membership::ClusterId;
use ferrite_proto::MemberId;
use ferrite_proto::raftpb::Message;

/// Fixed settings of a [`Transport`](crate::Transport).
#[derive(Clone, Debug)]
pub struct Config {
    /// ID of this member.
    pub member_id: MemberId,
    /// ID of the cluster; every request between members must carry it.
    pub cluster_id: ClusterId,
    /// Peer URLs this member advertises (header `X-PeerURLs`).
    pub local_peer_urls: Vec<String>,
    /// Version announced to peers, such as `3.7.5`.
    pub server_version: String,
    /// Oldest peer version that is accepted, `3.0.0`.
    pub min_cluster_version: String,
    /// Directory for received databases (the member's `snap` directory). Must exist.
    pub snap_dir: PathBuf,
    /// Time limit for opening a connection: 1 s plus the election timeout.
    pub dial_timeout: Duration,
    /// A connection fails after this time without received data. Link heartbeats are sent three times as often.
    pub read_timeout: Duration,
    /// A write fails after this time without progress.
    pub write_timeout: Duration,
    /// Most incoming connections at once. A cluster needs about a dozen per member.
    pub connections_max: usize,
}

impl Config {
    /// Period of link heartbeats on a stream.
    pub(crate) fn heartbeat_period(&self) -> Duration {
        (self.read_timeout / 3).max(Duration::from_millis(1))
    }
}

/// Why the node refused a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReceiveError {
    /// The queue of the raft thread is full. The message is dropped, because raft sends it again.
    #[error("the queue of received raft messages is full")]
    Full,
    /// The node is stopping or has stopped.
    #[error("etcdserver: server stopped")]
    Stopped,
}

/// A database to send, opened by the node for one `MsgSnap`.
pub struct SnapshotSource {
    /// The message to send, with `snapshot.data` filled with the membership in the version-2
    /// store's JSON (members up to 3.6 need it).
    pub message: Message,
    /// Length of what follows the message, in bytes. The transfer fails unless `read` yields exactly this many.
    pub size: u64,
    /// Those bytes. They end with the database file.
    pub read: Box<dyn Read + Send>,
}

/// The node's callbacks for the transport. No method may block, except those that say so.
/// [`Transport::send`](crate::Transport::send) may call these methods on its caller's thread.
pub trait Handler: Send + Sync + 'static {
    /// Passes a received message to raft. The sender does not wait for a result; a refused message is dropped.
    ///
    /// # Errors
    /// [`ReceiveError`] if the queue is full or the node has stopped.
    fn receive(&self, msg: Message) -> Result<(), ReceiveError>;
    /// Whether the member with this ID has been removed from the cluster.
    fn is_removed(&self, id: MemberId) -> bool;
    /// The text that accompanies each request to this member.
    fn introduction(&self, _to: MemberId) -> Option<String> {
        None
    }
    /// Whether a request with this introduction is served. That of etcd is empty.
    fn admits(&self, _from: MemberId, _introduction: &str) -> bool {
        true
    }
    /// Whether a request is served whose sender names these comma-separated peer URLs.
    fn admits_address(&self, _from: MemberId, _introduction: &str, _urls: &str) -> bool {
        true
    }
    /// Why this member refuses all streams and messages at the moment.
    fn refusal(&self) -> Option<&'static str> {
        None
    }
    /// Reports the introduction with which a request for a stream from this member was answered, or that it had no answer.
    fn note_answer(&self, _id: MemberId, _introduction: Option<&str>) {}
    /// Whether no message may pass to or from a member whose streams were admitted earlier.
    fn is_foreign(&self, _id: MemberId) -> bool {
        false
    }
    /// Whether a member with this ID may have had this member's URLs, or may get them. Requests for it are expected.
    fn shares_urls_with(&self, _id: MemberId) -> bool {
        false
    }
    /// Reports that a message to the member was lost.
    fn report_unreachable(&self, id: MemberId);
    /// Takes back a `MsgProp` of which no byte has left this process. The transport keeps no copy.
    fn return_unsent(&self, _msg: Message) {}
    /// Reports that the member's process seems to have ended; see [`Contact`](crate::Contact). Repeated with every attempt
    /// to connect until the member is back.
    fn report_stopped(&self, _id: MemberId) {}
    /// Reports that a snapshot transfer to the member has ended, and whether it succeeded.
    fn report_snapshot(&self, id: MemberId, ok: bool);
    /// Called when a peer reports that this member was removed from the cluster.
    fn removed_by_cluster(&self, by: MemberId);
    /// Reports how long saving a received database took, and how much of that the sync took.
    fn saved_database(&self, _took: Duration, _synced: Duration) {}
    /// Whether a received database is saved. Otherwise only its message is passed on.
    fn keeps_databases(&self) -> bool {
        true
    }
    /// Whether raft has accepted a snapshot whose database is not installed yet.
    fn is_installing(&self) -> bool {
        false
    }
    /// Whether the member may still install a database with this index, which it has received in this term.
    fn may_install(&self, _term: ferrite_proto::Term, _index: ferrite_proto::LogIndex) -> bool {
        true
    }
    /// Opens the database for a `MsgSnap`. Called on a thread that may block.
    ///
    /// # Errors
    /// A message for the log. The transfer is reported as failed.
    fn open_snapshot(&self, msg: &Message) -> Result<SnapshotSource, String>;
    /// Returns the check for the bytes that follow a `MsgSnap`.
    fn check_snapshot(&self, _msg: &Message) -> Box<dyn SnapshotCheck> {
        Box::new(|_: &Path| Ok(()))
    }
}

/// Checks a received database. Its methods are called on a thread that may block. After an error the file is removed, and raft
/// is not notified. The text of the error is for the log and the sender.
pub trait SnapshotCheck: Send {
    /// Sees the next bytes. Returns how many of them precede the database, and are not saved.
    ///
    /// # Errors
    /// The bytes are damaged.
    fn inspect(&mut self, _bytes: &[u8]) -> Result<usize, String> {
        Ok(0)
    }

    /// Checks the complete file before it gets its final name.
    ///
    /// # Errors
    /// The file is damaged, or does not match its message.
    fn finish(self: Box<Self>, file: &Path) -> Result<(), String>;
}

impl<F: FnOnce(&Path) -> Result<(), String> + Send> SnapshotCheck for F {
    fn finish(self: Box<Self>, file: &Path) -> Result<(), String> {
        self(file)
    }
}
