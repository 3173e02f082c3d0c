//! Tells the operator of a member with lost log entries what is wrong, and how to repair it.

use std::path::Path;

use ferrite_datadir::fault_marker::ONLY_COPY;
use ferrite_proto::MemberId;
use ferrite_raft::Error as RaftError;

/// The reason in the marker of a member with `--join` whose ID was removed.
const REMOVED: &str = "its ID was removed from the cluster";

/// Why a data directory is marked. The message is the text of the marker.
#[derive(Debug, thiserror::Error)]
pub enum LogFault {
    /// The log lacks entries that the other members have.
    #[error("{0}")]
    Lost(String),
    /// The data directory may hold the only copy of acknowledged writes.
    #[error("{0}")]
    OnlyCopy(String),
    /// The ID of a member with `--join` was removed.
    #[error("{REMOVED}")]
    Removed,
}

impl LogFault {
    /// Decodes a marker. The file holds only text, so the words that identify a kind are part of its format.
    pub fn decode(text: String) -> Self {
        match text.as_str() {
            REMOVED => Self::Removed,
            _ if text.contains(ONLY_COPY) => Self::OnlyCopy(text),
            _ => Self::Lost(text),
        }
    }
}

/// The last log line of the member: what is wrong and how to repair it.
pub fn explain(fault: &RaftError, member_id: MemberId, data_dir: &Path) -> String {
    let dir = data_dir.display();
    let after_restore = "If the whole cluster is being restored from a snapshot, a member of the old cluster still runs: stop all \
         old members, and start this one again; if it refuses, restore it again. A new --initial-cluster-token in every restore \
         keeps the two clusters apart";
    match fault {
        RaftError::CommitOutOfRange { commit, last_index } => format!(
            "the log of this member ends at index {last_index}, and it has acknowledged entries up to {commit}: \
             its data directory {dir} went back to an older copy or lost a part, and it must not vote again. \
             If this machine was cloned, or is a clone, follow docs/recover/disks-and-copies.md instead of the next step. \
             Replace the member: etcdctl member remove {member_id:x}, move the data directory aside, \
             etcdctl member add, start it with --initial-cluster-state=existing. {after_restore}"
        ),
        RaftError::CommittedConflict { index, .. } => format!(
            "entry {index} is committed in the log of this member, and the cluster has another entry in its \
             place: {ONLY_COPY}, which may be in {dir} only. Keep a copy of it; \
             then either rebuild the cluster from it (etcdutl recover), or accept the loss and replace this \
             member: etcdctl member remove {member_id:x}, move the data directory aside, etcdctl member add. \
             If a machine was cloned, follow docs/recover/disks-and-copies.md instead, and with the Helm chart docs/recover/kubernetes.md. \
             {after_restore}"
        ),
        other => other.to_string(),
    }
}

/// The same for a member that has bootstrapped under an ID that has been in use.
pub fn explain_used_id(member_id: MemberId, data_dir: &Path) -> String {
    format!(
        "member {member_id:x} has been started before, and has bootstrapped again in the empty data directory {}: without the \
         entries that it acknowledged it must not vote. Put back the data directory that it stopped with, or replace the member: \
         etcdctl member remove {member_id:x}, move the data directory aside, etcdctl member add",
        data_dir.display()
    )
}

/// The same for a member that has bootstrapped alone, beside the cluster that it belongs to.
pub fn explain_second_cluster(member_id: MemberId, data_dir: &Path) -> String {
    format!(
        "this member has bootstrapped an empty store in {}, and the cluster that it belongs to still runs. If it has served \
         clients, the {ONLY_COPY}: keep a copy. Then put back the earlier data directory, or replace the member: \
         etcdctl member remove {member_id:x}, move the data directory aside, etcdctl member add. To keep the new store instead, stop the \
         other members and start once with --force-new-cluster",
        data_dir.display()
    )
}
