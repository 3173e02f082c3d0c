//! Reports how much of each share of the memory budget is in use.

use std::sync::Arc;

use super::Node;
use crate::memory::{Share, Usage};

impl Node {
    /// The counters that the serving threads keep for their shares.
    pub fn memory_usage(&self) -> &Arc<Usage> {
        &self.0.links.memory
    }

    /// The bytes that a share holds.
    pub fn memory_used(&self, share: Share) -> usize {
        let (usage, log_max) = (
            self.memory_usage(),
            self.config().budget().bytes(Share::Log),
        );
        match share {
            Share::PageCache => self.engine().db().cached_bytes(),
            Share::Log => usage.log.get().min(log_max),
            Share::Transfer => usage.log.get().saturating_sub(log_max),
            Share::Changes => self.store().backend().pending().1,
            Share::WatchQueues => self.watch_hub().stats().pending_bytes,
            Share::Responses => usage.responses.get(),
            Share::Requests => usage.requests.get(),
        }
    }
}
