//! The runtime of a thread that serves clients or other members.

use std::io;

use ferrite_node::pacing::constants::IDLE_THREAD_LIFETIME;
use tokio::runtime::{Builder, Runtime};

/// Returns a runtime for one thread. Its threads for blocking work end soon after that work.
pub fn for_one_thread() -> io::Result<Runtime> {
    Builder::new_current_thread()
        .enable_all()
        .thread_keep_alive(IDLE_THREAD_LIFETIME)
        .build()
}
