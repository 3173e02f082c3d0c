//! The trial with which a follower finds out whether its links are good enough to lead.
//!
//! A leader sends each entry to every member, so links that are enough to follow may be too slow. The follower keeps one linearizable
//! read under way through each other voter with data, which passes it on to the leader. It pads these reads with the bytes that it
//! would have sent as the leader. They also show whether it is current: behind a congested link, the commit index in appends is as late
//! as their entries.

use std::collections::BTreeMap;

use ferrite_proto::{LogIndex, MemberId};
use ferrite_witness::stall_ticks;

use crate::pacing::constants::{PROBE_BYTES_FIRST, PROBE_BYTES_MAX, PROBE_MARGIN};

/// The state of a trial after a tick.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Progress {
    /// The follower has not applied in time what the leader had committed at a read.
    Failed,
    Running,
    /// The last read through each voter has left no padding for the next one.
    AllSent,
}

/// A read that the follower must send.
#[derive(Debug, Clone, Copy)]
pub(super) struct Probe {
    pub(super) through: MemberId,
    pub(super) context: u64,
    pub(super) padding_bytes: usize,
}

/// The reads through one voter.
#[derive(Debug, Clone, Default)]
struct Route {
    /// The context of the read under way, and its age.
    read: Option<(u64, usize)>,
    /// The leader's commit index, once it has answered that read.
    committed: Option<LogIndex>,
    /// The duration of the last read without padding.
    unpadded_ticks: usize,
    sent_bytes: usize,
    /// How often the limit of the padding has doubled.
    doublings: u32,
    /// Whether the read under way has left padding for the next one.
    is_short: bool,
    /// Whether the last complete read has left none.
    is_drained: bool,
}

impl Route {
    fn bytes_max(&self) -> usize {
        (PROBE_BYTES_FIRST << self.doublings).min(PROBE_BYTES_MAX)
    }

    /// Counts a tick for the read under way, and returns whether it is in time.
    fn tick(&mut self, applied: LogIndex, quick_ticks: usize) -> bool {
        let Some((_, ticks)) = &mut self.read else {
            return true;
        };
        let (is_padded, took) = (self.sent_bytes > 0, *ticks);
        let delay = took.saturating_sub(usize::from(is_padded) * self.unpadded_ticks);
        if self.committed.is_none_or(|index| applied < index) {
            *ticks += 1;
            return delay + 1 < 2 * quick_ticks;
        }
        if !is_padded {
            self.unpadded_ticks = took;
        }
        let may_double = delay < quick_ticks && self.bytes_max() < PROBE_BYTES_MAX;
        self.doublings += u32::from(self.is_short && may_double);
        (self.read, self.committed, self.is_drained) = (None, None, !self.is_short);
        true
    }
}

/// One trial; the default has not begun.
#[derive(Debug, Clone, Default)]
pub(super) struct Trial {
    routes: BTreeMap<MemberId, Route>,
    /// The padding that each route must carry.
    due_bytes: usize,
}

impl Trial {
    /// Notes a message of the leader. As the leader, this member would send it to each voter.
    pub(super) fn note_received(&mut self, bytes: impl FnOnce() -> usize) {
        if !self.routes.is_empty() {
            self.due_bytes += PROBE_MARGIN * bytes();
        }
    }

    /// Sees each response to a read.
    pub(super) fn note_read(&mut self, context: u64, index: LogIndex) {
        let mut routes = self.routes.values_mut();
        if let Some(route) = routes.find(|it| it.read.is_some_and(|read| read.0 == context)) {
            route.committed.get_or_insert(index);
        }
    }

    /// Counts a tick. `voters` are the other voters with data.
    pub(super) fn tick(
        &mut self,
        voters: impl Iterator<Item = MemberId>,
        applied: LogIndex,
        election_ticks: usize,
    ) -> Progress {
        let mut earlier = std::mem::take(&mut self.routes);
        (self.routes).extend(voters.map(|id| (id, earlier.remove(&id).unwrap_or_default())));
        let tick = |route: &mut Route| match route.tick(applied, stall_ticks(election_ticks)) {
            false => Progress::Failed,
            true if route.is_drained => Progress::AllSent,
            true => Progress::Running,
        };
        (self.routes.values_mut().map(tick).min()).unwrap_or(Progress::Failed)
    }

    /// Begins a read on each route that has none under way.
    pub(super) fn next_probes(
        &mut self,
        is_padded: bool,
        mut next_context: impl FnMut() -> u64,
    ) -> Vec<Probe> {
        let idle = self.routes.iter_mut().filter(|(_, it)| it.read.is_none());
        let begin = |(&through, route): (&MemberId, &mut Route)| {
            let unsent = usize::from(is_padded) * (self.due_bytes - route.sent_bytes);
            let (padding_bytes, context) = (unsent.min(route.bytes_max()), next_context());
            route.sent_bytes += padding_bytes;
            (route.read, route.is_short) = (Some((context, 0)), padding_bytes < unsent);
            Probe {
                through,
                context,
                padding_bytes,
            }
        };
        idle.map(begin).collect()
    }
}
