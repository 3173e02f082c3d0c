//! Returns the free space of the database file to the disk, and ends the NOSPACE alarm when there is space again or
//! its member has been removed.

use std::time::Duration;

use ferrite_proto::MemberId;
use ferrite_proto::etcdserverpb::{
    AlarmRequest, AlarmType, InternalRaftRequest, alarm_request::AlarmAction,
};
use tokio::time::Instant;

use crate::{Node, hex};

/// Interval between two checks of the database's size.
const INTERVAL: Duration = Duration::from_secs(5);
/// Minimum free space that is worth a defragmentation, in bytes. The member will reuse less by itself.
const FREE_BYTES_MIN: u64 = 100_000_000;
/// Disk space that a defragmentation must leave for the log, in bytes: two segments.
const DISK_RESERVE_BYTES: u64 = 128 << 20;
/// Time until the next attempt after a failed defragmentation, or without enough disk space.
const RETRY_DELAY: Duration = Duration::from_secs(600);
/// The alarm ends below this share of the quota, so that the next writes do not raise it again.
const DISARM_PERCENT: u64 = 90;

/// Size of the database file, and how much of it contains data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Usage {
    size: u64,
    in_use: u64,
}

impl Usage {
    fn of(node: &Node) -> Self {
        let backend = node.store().backend();
        Usage {
            size: backend.size(),
            in_use: backend.size_in_use(),
        }
    }

    /// Whether a defragmentation returns enough space.
    fn is_sparse(self) -> bool {
        let free = self.size.saturating_sub(self.in_use);
        free > self.size / 2 && free >= FREE_BYTES_MIN
    }
}

/// Checks the database periodically. Ends with the runtime, or at once if both features are disabled.
pub async fn run(node: Node) {
    let settings = &node.config().maintenance;
    let (defrag, disarm) = (settings.auto_defrag, settings.auto_disarm);
    if !defrag && !disarm {
        return;
    }
    let mut last = Usage::of(&node);
    let mut retry_at = Instant::now();
    loop {
        tokio::time::sleep(INTERVAL).await;
        let now = Usage::of(&node);
        // While a compaction is still freeing pages, a defragmentation would copy data that is deleted soon after.
        let is_settled = now.in_use >= last.in_use / 100 * 99;
        last = now;
        let is_due = defrag && is_settled && now.is_sparse() && retry_at <= Instant::now();
        if is_due && !defragment(&node, now).await {
            retry_at = Instant::now() + RETRY_DELAY;
        }
        if disarm {
            end_own_alarm(&node).await;
            end_alarms_of_former_members(&node).await;
        }
    }
}

/// Returns `false` if the database cannot be defragmented.
async fn defragment(node: &Node, usage: Usage) -> bool {
    let needed = usage.in_use + DISK_RESERVE_BYTES;
    let available = node.disk().available_bytes(&node.config().data_dir);
    if available.is_some_and(|available| available < needed) {
        tracing::warn!(
            "current-db-size-bytes" = usage.size,
            "current-db-size-in-use-bytes" = usage.in_use,
            "available-bytes" = available,
            "needed-bytes" = needed,
            "cannot defragment the database automatically: the disk has not enough space"
        );
        return false;
    }
    match node.defragment().await {
        Ok(()) => true,
        Err(error) => {
            tracing::warn!(error, "cannot defragment the database automatically");
            false
        }
    }
}

async fn end_own_alarm(node: &Node) {
    let id = node.member_id();
    let alarms = node.published().alarms(AlarmType::Nospace);
    if !alarms.iter().any(|alarm| alarm.member_id == id.0) {
        return;
    }
    let size = node.store().backend().size();
    let quota = node.config().quota_bytes;
    if quota.is_some_and(|quota| size >= quota / 100 * DISARM_PERCENT) {
        return;
    }
    if deactivate(node, id).await {
        tracing::info!(
            "current-db-size-bytes" = size,
            "quota-size-bytes" = quota,
            "there is space again; ended the NOSPACE alarm of this member"
        );
    }
}

/// A member that has left the cluster cannot end its alarm. If a remaining member lacks space too, it raises its own.
async fn end_alarms_of_former_members(node: &Node) {
    for alarm in node.published().alarms(AlarmType::Nospace) {
        let id = MemberId(alarm.member_id);
        // ID 0 stands for the whole cluster; only an operator raises such an alarm.
        let is_former = id != MemberId::NONE && node.published().cluster().member(id).is_none();
        if is_former && deactivate(node, id).await {
            tracing::info!(
                "removed-member-id" = %hex(id),
                "ended the NOSPACE alarm of a removed member"
            );
        }
    }
}

/// Ends the NOSPACE alarm of a member. Returns `false` if that fails.
async fn deactivate(node: &Node, member_id: MemberId) -> bool {
    let request = InternalRaftRequest {
        alarm: Some(AlarmRequest {
            action: AlarmAction::Deactivate as i32,
            member_id: member_id.0,
            alarm: AlarmType::Nospace as i32,
        }),
        ..InternalRaftRequest::default()
    };
    node.propose(request)
        .await
        .inspect_err(|error| tracing::warn!(error = %error, "cannot end the NOSPACE alarm"))
        .is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_sparse_if_half_of_it_and_100_mb_are_free() {
        const MB: u64 = 1_000_000;
        let is_sparse = |size, in_use| Usage { size, in_use }.is_sparse();
        assert!(is_sparse(640 * MB, MB));
        assert!(is_sparse(201 * MB, 100 * MB));
        assert!(!is_sparse(200 * MB, 100 * MB));
        assert!(!is_sparse(99 * MB, 0));
        assert!(!is_sparse(10_000 * MB, 6_000 * MB));
    }
}
