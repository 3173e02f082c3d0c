//! The witness may be the only survivor that knows of a committed promotion or removal. It cannot lead, so it tells the others.

use std::collections::{BTreeMap, BTreeSet};

use ferrite_proto::MemberId;
use ferrite_proto::raftpb::Message;

use crate::record::Record;
use crate::wire;

/// The refused notices before the first reminder. A member that can campaign has begun to do so after two.
const REFUSALS_BEFORE_REMINDER: u64 = 4;

/// What the witness has sent since it last had a leader.
#[derive(Debug, Clone)]
pub(super) struct Announcement {
    election_ticks: usize,
    leaderless_ticks: usize,
    /// The number of notices that each connected member has refused.
    refusals: BTreeMap<MemberId, u64>,
}

impl Announcement {
    pub(super) fn new(election_ticks: usize) -> Announcement {
        Announcement {
            election_ticks,
            leaderless_ticks: 0,
            refusals: BTreeMap::new(),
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
        self.refusals
            .retain(|id, _| !has_leader && connected.contains(id));
        if has_leader || !self.leaderless_ticks.is_multiple_of(self.election_ticks) {
            return Vec::new();
        }
        let notice = |to: &MemberId| wire::commit_notice(record.id, *to, record.committed());
        connected.iter().filter_map(notice).collect()
    }

    /// Answers a member that has refused a notice, as etcd does. A reminder ends that member's campaign, and makes it forget its
    /// leader until the next heartbeat. So the pauses between reminders double, until the slowest election fits into one.
    pub(super) fn remind(&mut self, record: &Record, refusal: &Message) -> Option<Message> {
        let count = self.refusals.entry(refusal.from).or_default();
        *count += 1;
        let is_due = *count >= REFUSALS_BEFORE_REMINDER && count.is_power_of_two();
        is_due.then(|| wire::commit_reminder(refusal.from, refusal.term, record.committed()))
    }
}

#[cfg(test)]
mod tests {
    use ferrite_membership::Cluster;
    use ferrite_proto::Term;

    use super::*;

    #[test]
    fn the_pauses_between_reminders_double_also_while_the_term_rises() {
        let (record, from) = (Record::new(MemberId(3), Cluster::default()), MemberId(1));
        let mut announcement = Announcement::new(10);
        for _period_without_leader in 0..2 {
            let refusals = (1..=40).map(|term| Message {
                from,
                term: Term(term),
                ..Message::default()
            });
            let reminders = refusals.filter_map(|it| announcement.remind(&record, &it));
            assert_eq!(
                Vec::from_iter(reminders.map(|it| it.term.0)),
                [4, 8, 16, 32]
            );
            announcement.tick(&record, true, &[from].into());
        }
    }
}
