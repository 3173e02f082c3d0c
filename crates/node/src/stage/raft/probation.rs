//! How a member that leads because of its priority finds out that its links do not carry the writes, and gives the leadership up.
//!
//! The [trial](super::trial) sees only the writes of its own seconds, and a leader that stops or has the priority 0 hands over without
//! one. So the whole term is a probation. A leader that was elected has none, and stays as one of etcd does.

use std::collections::BTreeMap;

use ferrite_proto::raftpb::{Message, MessageType};
use ferrite_proto::{LogIndex, MemberId, Term};
use ferrite_raft::tracker::ProgressState;
use ferrite_witness::stall_ticks;

use super::{Effects, PriorityEvent, RaftStage};
use crate::pacing::constants::PROBATION_WAIT_TIMEOUTS;

/// For how long an entry has waited for a voter, or for the quorum.
#[derive(Debug, Clone, Copy, Default)]
struct Wait {
    index: LogIndex,
    ticks: usize,
}

impl Wait {
    /// Watches the `last` entry once the earlier one is `reached`. A tick counts only if nothing but the link explains it.
    fn tick(&mut self, reached: LogIndex, last: LogIndex, counts: bool) {
        match reached >= self.index {
            true => (self.index, self.ticks) = (last, 0),
            false => self.ticks += usize::from(counts),
        }
    }
}

/// A term that a leader with a lower priority has handed to this member.
#[derive(Debug, Clone)]
pub(super) struct Probation {
    term: Term,
    last_leader: MemberId,
    /// Whether a trial has just heard every voter with data.
    follows_trial: bool,
    commit: Wait,
    /// The voters with data that do not catch up after an absence.
    voters: BTreeMap<MemberId, Wait>,
    /// It lasts until another member leads, so that this one does not win the next election.
    pub(super) has_failed: bool,
}

impl Probation {
    /// The probation that the last leader's `MsgTimeoutNow` begins.
    pub(super) fn new(order: &Message, follows_trial: bool) -> Probation {
        Probation {
            term: order.term + 1,
            last_leader: order.from,
            follows_trial,
            commit: Wait::default(),
            voters: BTreeMap::new(),
            has_failed: false,
        }
    }
}

impl<R> RaftStage<R> {
    /// Counts a tick, and returns whether this leader must step down.
    pub(super) fn tick_probation(&mut self, effects: &mut Effects<R>) -> bool {
        let Some(mut probation) = self.probation.take() else {
            return false;
        };
        if self.raw.term() > probation.term && self.knows_leader() {
            return false;
        }
        let mut steps_down = false;
        if self.raw.is_leader() && !self.is_transferring() {
            self.count_waits(&mut probation);
            steps_down = self.give_up_if_late(&mut probation, effects);
        }
        self.probation = Some(probation);
        steps_down
    }

    /// Whether a follower answers, and its disk does not explain a wait.
    fn is_ready(&self, id: MemberId) -> bool {
        self.is_heard(id) && !self.has_slow_disk(id)
    }

    fn count_waits(&self, probation: &mut Probation) {
        let (own, last) = (self.params.id, self.raw.last_index());
        let committed = self.raw.basic_status().hard_state.commit;
        let others_can_commit =
            (self.raw).reached_by_quorum(|id| (id != own && self.is_ready(id)).then_some(1u64)) > 0;
        // A follower of etcd reports no slow disk, but may share it with this member.
        let is_quick =
            self.disks.own.writes.recent_ticks() < stall_ticks(self.params.election_ticks);
        (probation.commit).tick(committed, last, is_quick && others_can_commit);
        let mut earlier = std::mem::take(&mut probation.voters);
        for (id, progress) in self.raw.progress() {
            let is_exempt = id == own
                || progress.is_learner
                || progress.state == ProgressState::Snapshot
                || self.witnesses.ids.contains(&id)
                || self.witnesses.stopped.contains(&id);
            // The trial cannot try the way from a voter to this member.
            let is_cut_off = probation.follows_trial && !self.has_answered(id);
            let begins = is_cut_off || progress.matched >= committed;
            let wait = earlier.remove(&id).or(begins.then(Wait::default));
            if let Some(mut wait) = wait.filter(|_| !is_exempt) {
                wait.tick(progress.matched, last, is_cut_off || self.is_ready(id));
                probation.voters.insert(id, wait);
            }
        }
    }

    /// Hands the leadership on if an entry has waited too long. Returns whether this leader must step down.
    fn give_up_if_late(&mut self, probation: &mut Probation, effects: &mut Effects<R>) -> bool {
        let limit = PROBATION_WAIT_TIMEOUTS * self.params.election_ticks;
        let is_stalled = probation.commit.ticks >= limit;
        let late_voter = probation.voters.iter().find(|(_, it)| it.ticks >= limit);
        let late_voter = late_voter.map(|(id, _)| *id);
        let matched = |id| (self.raw.progress().find(|it| it.0 == id)).map(|it| it.1.matched);
        let successor = match is_stalled {
            // The witness would elect nobody else.
            _ if self.witnesses.has_one_copy => None,
            true => (self.successors().map(|(_, id)| id)).max_by_key(|id| matched(*id)),
            // While the quorum is merely as late as the voter, no transfer could end in time.
            false if late_voter.is_none() || probation.commit.ticks >= limit / 2 => None,
            false => (self.successors())
                .filter(|(priority, id)| *priority > 0 || *id == probation.last_leader)
                .filter(|(_, id)| Some(*id) != late_voter)
                .max_by_key(|(priority, id)| (*id == probation.last_leader, *priority))
                .map(|(_, id)| id),
        };
        let Some(to) = successor else {
            return false;
        };
        if !std::mem::replace(&mut probation.has_failed, true) {
            self.note_failed_probation();
            effects.priority_event = Some(PriorityEvent::GaveUp { late_voter, to });
        }
        if !is_stalled {
            // Each attempt holds the writes back, so one that fails is repeated only after another wait.
            probation.voters.values_mut().for_each(|it| it.ticks = 0);
            self.raw.transfer_leader(to);
            return false;
        }
        // A transfer would wait for the entries that fill the links, and their arrival would keep the others from an election.
        let mut order = Message {
            msg_type: MessageType::MsgTimeoutNow as i32,
            from: self.params.id,
            to,
            term: self.raw.term(),
            ..Message::default()
        };
        self.note_output(&mut order);
        effects.send.push(order);
        true
    }
}
