//! The NOSPACE alarm: raised once, however many writes exceed the quota.

use std::sync::Arc;

use ferrite_apply::ApplyError;
use ferrite_go_text::{quote, size};
use ferrite_proto::MemberId;
use ferrite_proto::etcdserverpb::alarm_request::AlarmAction;
use ferrite_proto::etcdserverpb::{AlarmMember, AlarmRequest, AlarmType, InternalRaftRequest};
use ferrite_proto::ferritepb::Usage;
use parking_lot::Mutex;

use super::Node;
use crate::error::Error;

impl Node {
    /// Refuses a write that exceeds the quota, and raises the alarm. ID 0 stands for a write that was not proposed.
    pub fn refuse_for_space(&self, request: u64) {
        self.0.no_space.refuse(self, request);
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

/// Raises the alarm once for all writes that exceed the quota before it is raised.
#[derive(Debug, Default)]
pub struct NoSpaceAlarm {
    /// Requests that wait while the alarm is being raised; `None` at other times.
    waiting: Mutex<Option<Vec<u64>>>,
}

impl NoSpaceAlarm {
    /// Answers a request that exceeded the quota, once the alarm is raised. ID 0 stands for a write that was refused before it
    /// was proposed, whose client does not wait.
    pub fn refuse(self: &Arc<Self>, node: &Node, request: u64) {
        let own = |alarm: &AlarmMember| alarm.member_id == node.member_id().0;
        if node.published().alarms(AlarmType::Nospace).iter().any(own) {
            return answer(node, request);
        }
        let mut waiting = self.waiting.lock();
        if let Some(waiting) = &mut *waiting {
            if request != 0 {
                waiting.push(request);
            }
            return;
        }
        *waiting = Some(vec![request]);
        let (alarm, node) = (Arc::clone(self), node.clone());
        tokio::spawn(async move {
            // Counting the prefixes must not delay the alarm.
            let counted = node.clone();
            tokio::task::spawn_blocking(move || log_alarm(&counted));
            node.raise_alarm(node.member_id(), AlarmType::Nospace).await;
            let waiting = alarm.waiting.lock().take();
            for request in waiting.into_iter().flatten() {
                answer(&node, request);
            }
        });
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

fn answer(node: &Node, request: u64) {
    node.0
        .links
        .waiters
        .answer(request, Err(Error::Apply(ApplyError::NoSpace)));
}
