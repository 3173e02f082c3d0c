//! Removes the files that a repair or a rejoin has kept, after a week or when their space is needed.

use std::os::unix::fs::MetadataExt as _;
use std::time::{Duration, SystemTime};

use super::space::available_bytes;
use crate::files::DAMAGED_SUFFIX;
use crate::{Config, Node};

/// Time for which an operator can examine the files.
const KEPT_FOR: Duration = Duration::from_secs(7 * 24 * 3600);
/// Interval between two checks.
const INTERVAL: Duration = Duration::from_secs(60);

/// Checks the files regularly while this member is healthy. Ends with the runtime.
pub async fn run(node: Node) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        if node.damage().is_none() && node.status().leader() != 0 {
            let (config, needed) = (node.config().clone(), node.store().backend().size());
            // A defragmentation or a transfer needs room for another database.
            let _ended = tokio::task::spawn_blocking(move || remove(&config, needed)).await;
        }
    }
}

/// Removes the kept files that are old, and all of them if the disk has fewer than `needed_bytes` free.
pub(super) fn remove(config: &Config, needed_bytes: u64) {
    let entries = [config.member_dir(), config.wal_dir()]
        .into_iter()
        .flat_map(std::fs::read_dir)
        .flatten()
        .flatten();
    for entry in entries.filter(|entry| {
        entry
            .file_name()
            .to_string_lossy()
            .ends_with(DAMAGED_SUFFIX)
    }) {
        // The rename has set the time of the last change.
        let kept_since = entry
            .metadata()
            .map_or(0, |metadata| metadata.ctime().max(0).cast_unsigned());
        let is_old = SystemTime::UNIX_EPOCH
            .elapsed()
            .is_ok_and(|now| now > Duration::from_secs(kept_since) + KEPT_FOR);
        let path = entry.path();
        if (is_old || available_bytes(&path).is_some_and(|free| free < needed_bytes))
            && std::fs::remove_file(&path).is_ok()
        {
            tracing::info!(path = %path.display(), "removed a damaged file that was kept");
        }
    }
}
