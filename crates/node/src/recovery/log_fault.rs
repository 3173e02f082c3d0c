//! Tells the operator of a member with lost log entries what is wrong, and how to repair it.

use std::path::Path;

use ferrite_raft::Error as RaftError;

/// The words in a marker which say that the data directory may hold the only copy of acknowledged writes.
pub(super) const ONLY_COPY: &str = "other members have lost acknowledged writes";

/// The last log line of the member: what is wrong and how to repair it.
pub fn explain(fault: &RaftError, member_id: u64, data_dir: &Path) -> String {
    let dir = data_dir.display();
    let after_restore = format!(
        "If the whole cluster is being restored from a snapshot, a member of the old cluster still runs: stop all \
         old members, delete {dir}, and restore this member again. A new --initial-cluster-token in every restore \
         keeps the two clusters apart"
    );
    match fault {
        RaftError::CommitOutOfRange { commit, last_index } => format!(
            "the log of this member ends at index {last_index}, and it has acknowledged entries up to {commit}: \
             its data directory {dir} went back to an older copy or lost a part, and it must not vote again. \
             Replace the member: etcdctl member remove {member_id:x}, delete the data directory, \
             etcdctl member add, start it with --initial-cluster-state=existing. {after_restore}"
        ),
        RaftError::CommittedConflict { index, .. } => format!(
            "entry {index} is committed in the log of this member, and the cluster has another entry in its \
             place: {ONLY_COPY}, which may be in {dir} only. Keep a copy of it; \
             then either rebuild the cluster from it (--force-new-cluster), or accept the loss and replace this \
             member: etcdctl member remove {member_id:x}, delete the data directory, etcdctl member add. \
             {after_restore}"
        ),
        other => other.to_string(),
    }
}
