//! `--leader-priority`: which member should lead. It only asks for transfers and delays campaigns, so it cannot cost an election.
//!
//! Priorities travel in heartbeats and their responses; see `docs/formats/witness.md`. etcd has the default.

use std::collections::BTreeMap;

use ferrite_proto::raftpb::{Message, MessageType};
use ferrite_witness::stall_ticks;

use super::RaftStage;
use crate::config::LEADER_PRIORITY_DEFAULT;
use crate::pacing::constants::{
    TRANSFER_AFTER_TIMEOUTS, TRANSFER_BURST, TRANSFER_INTERVAL_TIMEOUTS,
};

/// Encodes and decodes a priority, so that the default is an absent field.
fn code(priority: u64) -> u64 {
    priority ^ LEADER_PRIORITY_DEFAULT
}

/// For how long a member has answered and kept up.
#[derive(Debug, Default)]
struct Standing {
    /// The encoded priority that it has stated.
    code: u64,
    /// The ticks until it counts as silent.
    heard_ticks: usize,
    steady_ticks: usize,
}

impl Standing {
    fn tick(&mut self, is_current: bool) {
        self.steady_ticks = if is_current && self.heard_ticks > 0 {
            self.steady_ticks + 1
        } else {
            0
        };
        self.heard_ticks = self.heard_ticks.saturating_sub(1);
    }
}

/// What one member knows about priorities.
#[derive(Debug, Default)]
pub(super) struct Priorities {
    now: usize,
    /// For a follower: the priority of its leader, and its own progress.
    own: Standing,
    /// For a follower: the encoded highest priority among the current followers.
    best_code: u64,
    /// For a leader.
    followers: BTreeMap<u64, Standing>,
    led_ticks: usize,
    has_handed_over: bool,
    /// The leader's commit index: the newest, that at the beginning of this period, and that of the period before.
    committed: [u64; 3],
    /// The tick until which this member states the priority 0, because it has given the leadership up.
    yields_until: usize,
    /// By member: the tick at which its earlier transfers are forgotten.
    debts: BTreeMap<u64, usize>,
}

impl<R> RaftStage<R> {
    fn steady_ticks(&self) -> usize {
        TRANSFER_AFTER_TIMEOUTS * self.params.election_ticks
    }

    /// Keeps the leadership from coming straight back to this member.
    pub(super) fn yield_leadership(&mut self) {
        self.priorities.yields_until = self.priorities.now + self.steady_ticks();
        self.priorities.own.steady_ticks = 0;
    }

    /// Whether a transfer to this member is within the rate, which keeps one that flaps from making the leadership flap.
    fn may_transfer_to(&mut self, id: u64) -> bool {
        let (now, interval) = (
            self.priorities.now,
            TRANSFER_INTERVAL_TIMEOUTS * self.params.election_ticks,
        );
        self.priorities.debts.retain(|_, until| *until > now);
        let until = self.priorities.debts.entry(id).or_insert(now);
        let is_allowed = *until <= now + (TRANSFER_BURST - 1) * interval;
        *until += if is_allowed { interval } else { 0 };
        is_allowed
    }

    /// Sees each message of another member. Returns whether raft may handle it.
    pub(super) fn note_priority(&mut self, message: &Message) -> bool {
        let (state, heard_ticks) = (&mut self.priorities, self.params.election_ticks.div_ceil(2));
        match message.msg_type() {
            _ if message.term < self.raw.term() => {}
            MessageType::MsgApp => state.committed[0] = state.committed[0].max(message.commit),
            MessageType::MsgHeartbeat => {
                (state.own.code, state.own.heard_ticks, state.best_code) =
                    (message.log_term, heard_ticks, message.index)
            }
            MessageType::MsgHeartbeatResp if self.raw.config().voters.contains(message.from) => {
                let follower = state.followers.entry(message.from).or_default();
                (follower.code, follower.heard_ticks) = (message.log_term, heard_ticks);
            }
            MessageType::MsgTransferLeader if self.raw.is_leader() => {
                return !self.is_transferring()
                    && self.successors().any(|(_, id)| id == message.from)
                    && self.may_transfer_to(message.from);
            }
            _ => {}
        }
        true
    }

    /// Sees each message that the core emits.
    pub(super) fn state_priority(&self, message: &mut Message) {
        match message.msg_type() {
            MessageType::MsgHeartbeat => {
                message.log_term = code(self.params.priority);
                message.index = self
                    .successors()
                    .max()
                    .map_or(0, |(priority, _)| code(priority));
            }
            MessageType::MsgHeartbeatResp if self.priorities.now < self.priorities.yields_until => {
                message.log_term = code(0)
            }
            MessageType::MsgHeartbeatResp => message.log_term = code(self.params.priority),
            _ => {}
        }
    }

    /// For a leader: the priority and the ID of each voter with data that answers and keeps up.
    pub fn successors(&self) -> impl Iterator<Item = (u64, u64)> {
        let current = self
            .priorities
            .followers
            .iter()
            .filter(|(id, it)| it.steady_ticks > 0 && !self.witnesses.ids.contains(id));
        current.map(|(id, it)| (code(it.code), *id))
    }

    /// Whether another member should have the first chance in an election.
    pub(super) fn campaigns_late(&self) -> bool {
        self.params.priority == 0 || self.params.priority < code(self.priorities.best_code)
    }

    pub(super) fn tick_priority(&mut self) {
        let (status, election_ticks) = (self.raw.basic_status(), self.params.election_ticks);
        let state = &mut self.priorities;
        state.now += 1;
        state.committed[0] = state.committed[0].max(status.hard_state.commit);
        if state.now.is_multiple_of(stall_ticks(election_ticks)) {
            state.committed.copy_within(..2, 1);
        }
        state
            .own
            .tick(!self.raw.is_leader() && status.applied >= state.committed[2]);
        if self.raw.is_leader() {
            return self.lead_by_priority();
        }
        (state.led_ticks, state.has_handed_over) = (0, false);
        state.followers.clear();
        let (id, is_preferred) = (self.params.id, self.params.priority > code(state.own.code));
        if self.campaigns_late() {
            // The others have campaigned by then. The term varies the order among late members.
            let spread = (id ^ status.hard_state.term).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 48;
            self.raw.set_election_timeout(
                2 * election_ticks + spread as usize % stall_ticks(election_ticks),
            );
        }
        let is_steady = self.priorities.own.steady_ticks >= self.steady_ticks();
        if is_preferred
            && is_steady
            && self.knows_leader()
            && self.raw.config().voters.contains(id)
            && self.may_transfer_to(id)
        {
            self.priorities.own.steady_ticks -= election_ticks;
            self.raw.transfer_leader(id);
        }
    }

    fn lead_by_priority(&mut self) {
        let state = &mut self.priorities;
        (state.led_ticks, state.best_code) = (state.led_ticks + 1, 0);
        for (id, follower) in &mut state.followers {
            follower.tick(
                self.raw
                    .progress()
                    .any(|(of, it)| of == *id && it.matched >= state.committed[2].max(1)),
            );
        }
        let best = self
            .successors()
            .max()
            .filter(|(priority, _)| *priority > 0);
        let Some((_, to)) = best.filter(|_| self.params.priority == 0 && !self.is_transferring())
        else {
            return;
        };
        // A member that arrives later may be one that flaps. One of etcd does not ask by itself.
        let is_first = self.priorities.led_ticks <= self.params.election_ticks
            && !self.priorities.has_handed_over;
        let is_steady = self
            .priorities
            .followers
            .get(&to)
            .is_some_and(|it| it.steady_ticks >= self.steady_ticks());
        if is_first || (is_steady && self.may_transfer_to(to)) {
            self.priorities.has_handed_over = true;
            self.raw.transfer_leader(to);
        }
    }
}
