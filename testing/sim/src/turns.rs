//! A member's queue of client proposals, which is the production code, and what each request holds in it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ferrite_node::admission::queue::{FairQueue, Place, Sizes, Slot, cost};
use ferrite_node::stage::raft::Proposal;

/// The turns of one run of a member.
pub struct Turns {
    pub(crate) queue: FairQueue<Proposal>,
    pub(crate) places: BTreeMap<u64, Place>,
    pub(crate) slots: BTreeMap<u64, Slot>,
}

impl Turns {
    /// One in four runs has room for so few proposals that the handful of clients have to wait.
    pub(crate) fn new(seed: u64, now: Instant) -> Self {
        let mut sizes = Sizes::for_memory(None);
        if seed.is_multiple_of(4) {
            sizes.window_max = cost(0) * (1 + seed / 4 % 3);
            (sizes.window_min, sizes.light) = (cost(0), 0);
        }
        Turns {
            queue: FairQueue::new(sizes, now, Duration::ZERO),
            places: BTreeMap::new(),
            slots: BTreeMap::new(),
        }
    }
}
