//! A timer that runs while a thread serves calls.
//!
//! Each call sets a timer for its deadline. If that timer ends before all others, the runtime of the thread interrupts its
//! own wait, which costs a lone call two system calls. A timer that ends sooner avoids this.

use std::time::Duration;

use tokio::sync::Notify;

/// Shorter than the deadline of nearly every call.
const PERIOD: Duration = Duration::from_secs(1);

/// Keeps the timer running as long as `active` is notified within each period, until dropped.
pub async fn run(active: &Notify) {
    loop {
        active.notified().await;
        tokio::time::sleep(PERIOD).await;
    }
}
