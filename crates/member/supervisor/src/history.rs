//! What a running member does about histories: it learns its own, and reports other ones and flags that could start one.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ferrite_datadir::history_file::HistoryFile;
use ferrite_lifecycle::answer::adopted_history;
use ferrite_lifecycle::observation::Observation;
use ferrite_lifecycle::succession::urls_of;
use ferrite_lifecycle::{Backoff, Reason, Topic, Wait};
use ferrite_node::handle::history_filter::HistoryFilter;
use ferrite_node::{Node, hex};
use ferrite_proto::MemberId;

use super::questions;
use crate::Supervisor;
use crate::supervisor::flags_of;

/// Interval between two reports. A refused member calls several times in it.
pub(crate) const INTERVAL: Duration = Duration::from_secs(2);
/// Longest pause between two questions for the history. Beside etcd they may never end.
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// Takes the history from the other members if this one has not seen its beginning. Call it when the member has published itself.
pub async fn adopt(
    supervisor: Supervisor,
    own: Arc<HistoryFile>,
    observe: impl Fn() -> Observation,
) {
    let mut backoff = Backoff::up_to(PAUSE_MAX);
    while own.identity().history.mark.is_none() {
        let seen = observe();
        let others = seen
            .cluster
            .members
            .values()
            .filter(|it| it.id != seen.id());
        let urls = urls_of(others);
        let answers = questions::ask(supervisor.config(), &urls).await;
        if let Some(history) = adopted_history(&supervisor.statement(&seen), &answers) {
            let own = Arc::clone(&own);
            let _stopping = tokio::task::spawn_blocking(move || own.complete(history)).await;
        }
        tokio::time::sleep(backoff.pause()).await;
    }
}

/// Reports members with another history. `has_static_flags` tells whether `--initial-cluster` is the only source of members
/// at a first start. Ends with the runtime.
pub async fn report(supervisor: Supervisor, node: Node, has_static_flags: bool) {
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
            .then(|| Reason::FewRestored.wait());
        supervisor.set_wait(Topic::History, wait.or(lacks_quorum));
    }
}

/// The wait of a member that has refused others since the last call.
pub(crate) fn refusals(filter: &HistoryFilter) -> Option<Wait> {
    let refused: Vec<String> = filter.take_refused().into_iter().map(hex).collect();
    (!refused.is_empty()).then(|| Reason::OtherHistories(refused.join(", ")).wait())
}
