//! What a running member does about histories: it learns its own, and reports other ones and flags that could start one.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ferrite_lifecycle::answer::adopted_history;
use ferrite_lifecycle::succession::real_urls;
use ferrite_lifecycle::{Backoff, Wait};

use super::observation::Observation;
use super::questions;
use super::start::flags_of;
use crate::presence::Topic;
use crate::{Node, hex};

/// Interval between two reports. A refused member calls several times in it.
const INTERVAL: Duration = Duration::from_secs(2);
/// Longest pause between two questions for the history. Beside etcd they may never end.
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// Takes the history from the other members if this one has not seen its beginning. Call it when the member has published itself.
pub async fn adopt(node: Node) {
    let mut backoff = Backoff::up_to(PAUSE_MAX);
    while node.history().own().identity().history.mark.is_none() {
        let seen = Observation::of(&node);
        let others = seen
            .cluster
            .members
            .values()
            .filter(|it| it.id != node.member_id());
        let urls: Vec<String> = others.flat_map(real_urls).collect();
        let answers = questions::ask(node.config(), &urls).await;
        if let Some(history) = adopted_history(&seen.statement(node.config()), &answers) {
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
        let refused: Vec<String> = node.history().take_refused().into_iter().map(hex).collect();
        let wait = (!refused.is_empty()).then(|| Wait {
            state: "history",
            reason: format!(
                "these members have the same cluster ID and another history, because one side was restored or bootstrapped again: {}",
                refused.join(", ")
            ),
            way_out: "During a restore, restore the remaining members. Otherwise choose the data to keep, and replace the other members; see docs/disaster-recovery.md",
        });
        let is_new_restore = node.history().own().identity().history.is_new_restore();
        let lacks_quorum = (is_new_restore
            && node.status().leader() == 0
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
