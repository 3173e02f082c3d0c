//! Failpoints in calls, which share a thread with other calls.

use ferrite_failpoints::{failpoint, is_set};

/// Like [`failpoint`], but a delay holds up only this call.
pub async fn failpoint_in_call(name: &'static str) {
    if is_set(name) {
        // It cannot fail: a panic ends the process.
        let _done = tokio::task::spawn_blocking(move || failpoint(name)).await;
    }
}
