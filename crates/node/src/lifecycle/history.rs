//! What a running member does about histories: it learns its own, and reports other ones and flags that could start one.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ferrite_lifecycle::answer::adopted_history;
use ferrite_lifecycle::succession::real_urls;
use ferrite_lifecycle::{Backoff, Wait};
use ferrite_proto::MemberId;

use super::observation::Observation;
use super::questions;
use super::start::flags_of;
use crate::handle::history_filter::HistoryFilter;
use crate::presence::Topic;
use crate::{Config, Node, hex};

/// Interval between two reports. A refused member calls several times in it.
const INTERVAL: Duration = Duration::from_secs(2);
/// Longest pause between two questions for the history. Beside etcd they may never end.
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// Takes the history from the other members if this one has not seen its beginning. Call it when the member has published itself.
pub async fn adopt(config: Config, observe: impl Fn() -> Observation) {
    let mut backoff = Backoff::up_to(PAUSE_MAX);
    while observe().own.identity().history.mark.is_none() {
        let seen = observe();
        let others = seen
            .cluster
            .members
            .values()
            .filter(|it| it.id != seen.id());
        let urls: Vec<String> = others.flat_map(real_urls).collect();
        let answers = questions::ask(&config, &urls).await;
        if let Some(history) = adopted_history(&seen.statement(&config), &answers) {
            let own = Arc::clone(&seen.own);
            let _stopping = tokio::task::spawn_blocking(move || own.complete(history)).await;
        }
        tokio::time::sleep(backoff.pause()).await;
    }
}

/// Reports members with another history. `has_static_flags` tells whether `--initial-cluster` is the only source of members
/// at a first start. Ends with the runtime.
pub async fn report(node: Node, has_static_flags: bool) {
    let mut flags = flags_of(node.config()).ok().filter(|_| has_static_flags);
    let election_ends = Instant::now() + node.config().request_timeout();
    loop {
        tokio::time::sleep(INTERVAL).await;
        if flags
            .take_if(|it| it.would_bootstrap_beside(&node.published().cluster()))
            .is_some()
        {
            tracing::warn!(
                "--initial-cluster lists only this member. If its data directory is lost while the other members are away, it starts an empty cluster and accepts writes. Set --initial-cluster-state=existing, and list the other members"
            );
        }
        let wait = refusals(node.history());
        let is_new_restore = node.history().own().identity().history.is_new_restore();
        let lacks_quorum = (is_new_restore
            && node.status().leader() == MemberId::NONE
            && Instant::now() > election_ends)
            .then(|| Wait {
                state: "history",
                reason: "this member was restored, and reaches no quorum of restored members"
                    .into(),
                way_out: "Restore the other members from the same snapshot, and start them",
            });
        node.config()
            .presence
            .set_wait(Topic::History, wait.or(lacks_quorum));
    }
}

/// The wait of a member that has refused others since the last call.
pub(crate) fn refusals(filter: &HistoryFilter) -> Option<Wait> {
    let refused: Vec<String> = filter.take_refused().into_iter().map(hex).collect();
    (!refused.is_empty()).then(|| Wait {
            state: "history",
            reason: format!(
                "these members have the same cluster ID and another history, because one side was restored or bootstrapped again, or has started with --force-new-cluster: {}",
                refused.join(", ")
            ),
            way_out: "During a restore, restore the remaining members. Otherwise choose the data to keep, and replace the other members; see docs/recover/disaster-recovery.md",
        })
}
