//! Finds the stage of the member that delays requests, for example because a disk does not respond.
//!
//! This module only reads the load counters of the queues, so it works while a stage is blocked.

use std::time::Duration;

use ferrite_node::Node;
use ferrite_node::state::status::DiskState;

use crate::net::refusal;

/// The queue of each stage, and the stage's name in messages. Requests wait for the commit stage only if the buffer for
/// changes is full.
const STAGES: [(&str, &str); 4] = [
    ("raft", "the raft stage"),
    ("wal", "the write-ahead log"),
    ("apply", "the apply stage"),
    ("commit", "the commit to the database file"),
];
/// Stages that may need a long time for one batch. They count as blocked only if no entry is applied meanwhile.
const LONG: [&str; 2] = ["apply", "commit"];
/// Time in which at least one entry is applied unless such a stage is blocked.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

/// Finds the stage that has been busy with one batch for longer than an election timeout. A stage can run on the thread
/// of another stage, which then waits for it. So of several busy stages, the one that began last is the cause.
fn busiest(node: &Node, stages: &[(&str, &'static str)]) -> Option<(&'static str, String)> {
    let loads = node.loads().into_iter();
    let held_up = loads.filter_map(|(queue, load)| {
        let (_, name) = stages.iter().find(|(stage, _)| *stage == queue)?;
        let is_held_up = load.is_working && load.since > node.config().election_timeout();
        is_held_up.then_some((load.since, queue, *name))
    });
    let (since, queue, name) = held_up.min()?;
    let effect = match (queue, node.status().core().leadership.disk) {
        ("wal", DiskState::Bypassed) => "only the other members store the writes",
        _ => "requests wait for it",
    };
    let reason = format!(
        "{name} has been busy for {} ms, and {effect}",
        since.as_millis()
    );
    Some((queue, reason))
}

async fn reason(node: &Node, stages: &[(&str, &'static str)]) -> Option<String> {
    let (queue, reason) = busiest(node, stages)?;
    if !LONG.contains(&queue) {
        return Some(reason);
    }
    let applied = node.applied_index();
    tokio::time::sleep(PROGRESS_INTERVAL).await;
    let (_, reason) = busiest(node, stages)?;
    (node.applied_index() == applied).then_some(reason)
}

/// Returns why writes are delayed; `None` if no stage is blocked.
pub async fn writes_wait(node: &Node) -> Option<String> {
    let reason = reason(node, &STAGES[..3]).await;
    reason.or_else(|| refusal::reason(node).map(String::from))
}

/// Waits until a stage is found that delays linearizable reads, and returns the reason.
pub async fn read_waits(node: &Node) -> String {
    loop {
        tokio::time::sleep(PROGRESS_INTERVAL).await;
        if let Some(reason) = reason(node, &STAGES).await {
            return reason;
        }
    }
}
