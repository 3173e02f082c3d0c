//! The space for writes: the free space of the disk, and the NOSPACE alarm, which is raised once for all writes beyond the quota.

use std::sync::atomic::Ordering;

use ferrite_go_text::{quote, size};
use ferrite_proto::MemberId;
use ferrite_proto::etcdserverpb::alarm_request::AlarmAction;
use ferrite_proto::etcdserverpb::{AlarmMember, AlarmRequest, AlarmType, InternalRaftRequest};
use ferrite_proto::ferritepb::Usage;

use super::Node;
use crate::state::free_space::FreeSpace;

impl Node {
    /// The free space of the member's disk.
    pub fn free_space(&self) -> &FreeSpace {
        &self.0.free_space
    }

    /// This blocks.
    pub(super) fn measure_free_space(&self) {
        let cluster = self.published().cluster();
        let is_only_voter = cluster.voters().all(|it| it.id == self.member_id());
        let (in_raft, waiting) = self.proposal_costs();
        let (_, buffered) = self.store().backend().pending();
        (self.0.free_space).measure(is_only_voter, in_raft + waiting + buffered as u64);
    }

    /// Raises this member's NOSPACE alarm in the background, unless it is raised or on its way.
    pub fn raise_no_space(&self) {
        let own = |alarm: &AlarmMember| alarm.member_id == self.member_id().0;
        if self.published().alarms(AlarmType::Nospace).iter().any(own)
            || self.0.is_raising_no_space.swap(true, Ordering::Relaxed)
        {
            return;
        }
        let node = self.clone();
        tokio::spawn(async move {
            // Counting the prefixes must not delay the alarm.
            let counted = node.clone();
            tokio::task::spawn_blocking(move || log_alarm(&counted));
            node.raise_alarm(node.member_id(), AlarmType::Nospace).await;
            node.0.is_raising_no_space.store(false, Ordering::Relaxed);
        });
    }

    /// Raises an alarm for a member; ID 0 means the whole cluster.
    pub(crate) async fn raise_alarm(&self, member_id: MemberId, alarm: AlarmType) {
        let request = InternalRaftRequest {
            alarm: Some(AlarmRequest {
                action: AlarmAction::Activate as i32,
                member_id: member_id.0,
                alarm: alarm as i32,
            }),
            ..InternalRaftRequest::default()
        };
        if let Err(error) = self.propose(request).await {
            tracing::warn!(error = %error, "failed to raise an alarm");
        }
    }
}

fn log_alarm(node: &Node) {
    let describe = |usage: &Usage| {
        let (live, history) = (size(usage.live_bytes), size(usage.history_bytes));
        format!(
            "{}: {} keys, {live} live, {history} history",
            quote(&usage.name),
            usage.keys
        )
    };
    let largest: Vec<String> = node
        .store()
        .largest_prefixes()
        .iter()
        .map(describe)
        .collect();
    tracing::warn!(
        "quota-size-bytes" = node.config().quota_bytes,
        "largest-prefixes" = largest.join("; "),
        "message exceeded backend quota; raising alarm"
    );
}
