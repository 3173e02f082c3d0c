//! The witness may be the only survivor that knows of a committed promotion or removal. It cannot lead, so it tells the others.

use std::collections::{BTreeMap, BTreeSet};

use ferrite_proto::raftpb::Message;
use ferrite_proto::{MemberId, Term};

use crate::record::Record;
use crate::wire;

/// The election timeouts before a reminder. A member that can campaign has begun to do so after two.
const TIMEOUTS_BEFORE_REMINDER: usize = 3;

/// What the witness has sent since it last had a leader.
#[derive(Debug, Clone)]
pub(super) struct Announcement {
    election_ticks: usize,
    leaderless_ticks: usize,
    /// The term in which each connected member was reminded.
    reminded: BTreeMap<MemberId, Term>,
}

impl Announcement {
    pub(super) fn new(election_ticks: usize) -> Announcement {
        Announcement {
            election_ticks,
            leaderless_ticks: 0,
            reminded: BTreeMap::new(),
        }
    }

    /// Counts a tick. Returns the notices, once in each election timeout without a leader.
    pub(super) fn tick(
        &mut self,
        record: &Record,
        has_leader: bool,
        connected: &BTreeSet<MemberId>,
    ) -> Vec<Message> {
        self.leaderless_ticks = if has_leader {
            0
        } else {
            self.leaderless_ticks + 1
        };
        self.reminded
            .retain(|id, _| !has_leader && connected.contains(id));
        if has_leader || !self.leaderless_ticks.is_multiple_of(self.election_ticks) {
            return Vec::new();
        }
        let notice = |to: &MemberId| wire::commit_notice(record.id, *to, record.committed());
        connected.iter().filter_map(notice).collect()
    }

    /// Answers a member that has refused a notice, as etcd does. The reminder restarts that member's election timeout, and makes it
    /// forget its leader until the next heartbeat. So a member gets only one in a term.
    pub(super) fn remind(&mut self, record: &Record, refusal: &Message) -> Option<Message> {
        let is_due = refusal.reject
            && self.leaderless_ticks >= TIMEOUTS_BEFORE_REMINDER * self.election_ticks
            && self.reminded.insert(refusal.from, refusal.term) != Some(refusal.term);
        is_due.then(|| wire::commit_reminder(refusal.from, refusal.term, record.committed()))
    }
}
