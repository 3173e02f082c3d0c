//! Looks for damage that no request has met: reads the whole database and the log, within the budget of background work.
//!
//! A damaged page is left to the repair. A damaged log segment is replaced here: the running member has its entries in
//! memory, so it needs only a snapshot after that segment.
//!
//! The reads do not bypass the system's cache. Of a cached page, they check the copy that clients would get.

use std::time::{Instant, SystemTime};

use ferrite_datadir::damage::Scrub;
use ferrite_lifecycle::Topic;
use ferrite_lifecycle::log_segments::USUAL_TIME;
use ferrite_metrics::Gauge;
use ferrite_node::Node;
use ferrite_node::background::tasks::publish;

use super::log_scrub::{self, Replacement};
use crate::Supervisor;

/// Sets a gauge to the current time.
pub fn set_to_now(gauge: &Gauge) {
    let seconds = SystemTime::UNIX_EPOCH
        .elapsed()
        .map_or(0, |since| since.as_secs());
    gauge.set(seconds.cast_signed());
}

/// Scrubs at once, and then regularly. If scrubs are switched off, it only verifies the log.
///
/// The start has read no page of the database. So the first scrub also brings them into the system's cache: without that, each
/// previous value for a watcher waits for the disk.
pub async fn run(supervisor: Supervisor, node: Node) {
    let interval = node.config().maintenance.scrub_interval;
    if interval.is_zero() {
        if let Err(error) = scrub_log(&supervisor, &node).await {
            tracing::warn!(error, "cannot verify the write-ahead log");
        }
        return;
    }
    // The first pause is between a half and a whole interval, by the member's ID. So members that start together do not
    // scrub together every day.
    let mut pause = interval.mul_f64(1.0 - f64::from(node.member_id().0 as u8) / 512.0);
    loop {
        scrub(&supervisor, &node).await;
        tokio::time::sleep(std::mem::replace(&mut pause, interval)).await;
    }
}

async fn scrub(supervisor: &Supervisor, node: &Node) {
    let started = Instant::now();
    match (
        scrub_database(node).await,
        scrub_log(supervisor, node).await,
    ) {
        (Ok(database), Ok(segments)) => {
            node.metrics()
                .scrub_damaged_files
                .set((database + segments) as i64);
            set_to_now(&node.metrics().scrub_completed_at);
            tracing::info!(took = ?started.elapsed(), "damaged-files" = database + segments, "finished scrub");
        }
        (Err(error), _) | (_, Err(error)) => tracing::warn!(error, "cannot finish the scrub"),
    }
}

/// Runs `work` on a thread. Its argument pauses for the time that the work since the last pause has earned.
async fn paced<T: Send + 'static>(
    node: &Node,
    work: impl FnOnce(&Node, &mut dyn FnMut()) -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    let (node, (sender, result)) = (node.clone(), tokio::sync::oneshot::channel());
    // A blocking task of the runtime would delay the end of the process.
    let thread = std::thread::Builder::new()
        .name("scrub".into())
        .spawn(move || {
            let mut started = Instant::now();
            let _stopping = sender.send(work(&node, &mut || {
                std::thread::sleep(node.scrub_pause(started));
                started = Instant::now();
            }));
        });
    thread.map_err(|error| error.to_string())?;
    result.await.map_err(|error| error.to_string())?
}

/// Reads the index file and the database. Returns the number of damaged files.
async fn scrub_database(node: &Node) -> Result<usize, String> {
    paced(node, |node, pause| {
        let (mut scrub, mut database) = (Scrub::default(), 0);
        loop {
            match scrub.step(node.engine().db()) {
                Ok(true) => pause(),
                Ok(false) => {
                    return Ok(database + usize::from(node.engine().drop_damaged_index(pause)));
                }
                Err(error) if error.is_damage() => {
                    database = 1;
                    pause();
                }
                Err(error) => return Err(error.to_string()),
            }
        }
    })
    .await
}

/// Returns the number of damaged segments, and has them replaced.
async fn scrub_log(supervisor: &Supervisor, node: &Node) -> Result<usize, String> {
    let damaged = paced(node, |node, pause| {
        log_scrub::find_damage(
            node.disk(),
            node.config(),
            node.applied_index().min(node.status().stored()),
            pause,
        )
        .map_err(|error| error.to_string())
    })
    .await?;
    for segment in &damaged {
        tracing::error!(error = %segment.error, "a segment of the write-ahead log is damaged; replacing it by a snapshot");
    }
    if let Some((newest, replacement)) = damaged.last().zip(Replacement::of(&damaged)) {
        node.metrics().scrub_damaged_files.set(damaged.len() as i64);
        replace(supervisor, node, replacement).await?;
        set_to_now(&node.metrics().repaired_at);
        tracing::info!(
            "last-removed-sequence" = newest.seq,
            "removed the damaged segments of the write-ahead log"
        );
    }
    Ok(damaged.len())
}

/// Replaces damaged segments, and publishes a wait if that takes long.
async fn replace(
    supervisor: &Supervisor,
    node: &Node,
    replacement: Replacement,
) -> Result<(), String> {
    let mut steps = std::pin::pin!(take_steps(node, replacement));
    if let Ok(ended) = tokio::time::timeout(USUAL_TIME, &mut steps).await {
        return ended;
    }
    supervisor.set_wait(Topic::Log, Some(replacement.wait()));
    let ended = steps.await;
    supervisor.set_wait(Topic::Log, None);
    ended
}

async fn take_steps(node: &Node, mut replacement: Replacement) -> Result<(), String> {
    loop {
        let step = replacement.step(node.disk(), node.config());
        let Some(effects) = step.map_err(|error| error.to_string())? else {
            return Ok(());
        };
        node.replace_segments(effects.log, effects.apply);
        if effects.needs_entry {
            publish(node).await.map_err(|error| error.to_string())?;
        }
        tokio::time::sleep(log_scrub::STEP_INTERVAL).await;
    }
}
