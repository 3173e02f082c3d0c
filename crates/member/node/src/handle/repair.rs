//! The access of a repair to the stages.

use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use ferrite_peer::SnapshotSource;
use ferrite_proto::raftpb::Message;
use parking_lot::Mutex;

use super::{Node, peer_handler};
use crate::stage::apply::{Input as ApplyInput, Order};
use crate::stage::pacer::Work;
use crate::state::repair::RepairStatus;

impl Node {
    /// What the apply stage publishes for the repair.
    pub fn repair_status(&self) -> &Arc<Mutex<RepairStatus>> {
        &self.0.links.repair
    }

    /// Completes when a database is installed after this call.
    pub fn next_installation(&self) -> impl Future<Output = ()> + Send {
        self.published().installed.notified()
    }

    /// Returns the pause after a step of a hash that began at `started`.
    pub fn hash_pause(&self, started: Instant) -> Duration {
        let pacer = &self.0.links.pacer;
        pacer.charge(Work::Hash, started, Instant::now())
    }

    /// Passes an order of the repair to the apply stage.
    pub fn order_repair(&self, order: Order) {
        self.0.links.apply.push(ApplyInput::Repair(order));
    }

    /// Opens the database for the receiver of `message`, with this member's term. This blocks.
    pub fn open_database(&self, message: &Message) -> Result<SnapshotSource, String> {
        let (reply, flushed) = mpsc::channel();
        self.0.links.apply.push(ApplyInput::Flush(reply));
        // Without this commit, the file may still be new enough.
        let _late = flushed.recv_timeout(self.0.config.request_timeout());
        let mut source = peer_handler::open(&self.0.links, message, true)?;
        // The term is read after the database, so that it is not below the term in which that was committed.
        source.message.term = self.status().term();
        Ok(source)
    }
}
