//! Reports calls to a folder that hang. They cannot be cancelled, so only the calls to a bucket have a time limit.

use std::time::Duration;

use super::Context;
use crate::state::age_max;

/// Bytes a second below which a call counts as hanging.
const RATE_MIN: u64 = 1 << 20;

/// Waits for a call that moves this many bytes. While it hangs, `report` is called in each interval.
pub async fn watched<T>(
    context: &Context,
    what: &str,
    bytes: u64,
    call: impl Future<Output = T>,
    report: impl Fn(&str),
) -> T {
    match context.storage.folder() {
        Some(_) => watched_on_disk(context, what, bytes, call, report).await,
        None => call.await,
    }
}

/// Like [`watched`], for a call to a disk whatever the store is.
pub async fn watched_on_disk<T>(
    context: &Context,
    what: &str,
    bytes: u64,
    call: impl Future<Output = T>,
    report: impl Fn(&str),
) -> T {
    let (mut call, every) = (std::pin::pin!(call), context.settings.every);
    let mut limit = age_max(every).saturating_add(Duration::from_secs(bytes / RATE_MIN));
    loop {
        if let Ok(result) = tokio::time::timeout(limit, &mut call).await {
            return result;
        }
        report(&format!(
            "the disk of the backup does not answer a call for {what}"
        ));
        limit = every;
    }
}
