//! `--leader-priority`: which member should lead. It only asks for transfers and delays a first campaign, so any member can still be elected.
//!
//! Priorities travel in heartbeats and their responses; see `docs/reference/formats/witness.md`. etcd has the default.

use std::collections::BTreeMap;

use ferrite_proto::raftpb::{Entry, Message, MessageType};
use ferrite_proto::{LogIndex, MemberId, Term};
use ferrite_raft::StateRole;
use ferrite_witness::stall_ticks;
use prost::Message as _;

use super::reads::context_bytes;
use super::trial::{Progress, Trial};
use super::{Effects, RaftStage};
use crate::config::LEADER_PRIORITY_DEFAULT;
use crate::pacing::constants::{
    TRANSFER_AFTER_TIMEOUTS, TRANSFER_BURST, TRANSFER_INTERVAL_TIMEOUTS,
};

/// Encodes and decodes a priority, so that the default is an absent field.
fn code(priority: u64) -> u64 {
    priority ^ LEADER_PRIORITY_DEFAULT
}

/// For how long a member has answered and kept up.
#[derive(Debug, Clone, Default)]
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
#[derive(Debug, Clone, Default)]
pub(super) struct Priorities {
    now: usize,
    /// For a follower: the priority of its leader, and its own progress.
    own: Standing,
    /// For a follower: the encoded highest priority among the current followers.
    best_code: u64,
    /// For a leader.
    followers: BTreeMap<MemberId, Standing>,
    led_ticks: usize,
    /// The last leader that this member has followed.
    followed: MemberId,
    /// For a follower that wants to lead.
    pub(super) trial: Trial,
    /// For a leader: its commit index at the beginning of this period, and that of the period before.
    committed: [LogIndex; 2],
    /// The tick until which this member states the priority 0, because it has given the leadership up.
    yields_until: usize,
    /// The tick until which this member states the priority 0 and campaigns late, because it has failed a trial, or has led with a held change.
    demoted_until: usize,
    /// The tick until which this member leads in spite of the priority 0, because it has asked for that to change the membership.
    stays_until: usize,
    /// By member: the tick at which its earlier transfers are forgotten.
    debts: BTreeMap<MemberId, usize>,
}

impl Priorities {
    fn end_trial(&mut self) {
        (self.own.steady_ticks, self.trial) = (0, Trial::default());
    }
}

impl<R> RaftStage<R> {
    fn steady_ticks(&self) -> usize {
        TRANSFER_AFTER_TIMEOUTS * self.params.election_ticks
    }

    /// Keeps the leadership from coming straight back to this member.
    pub(super) fn yield_leadership(&mut self) {
        self.priorities.yields_until = self.priorities.now + self.steady_ticks();
        self.priorities.end_trial();
    }

    /// Keeps a member with the priority 0 from handing over the leadership that it asks for. Its rejoin would ask for it again.
    pub(super) fn keep_requested_leadership(&mut self) {
        self.priorities.stays_until = self.priorities.now + self.transfer_interval();
    }

    /// Makes this member campaign late, and keeps other leaders from handing over to it until its next trial has ended.
    pub(super) fn demote(&mut self) {
        let ticks = self.transfer_debt().max(2 * self.transfer_interval());
        self.priorities.demoted_until = self.priorities.now + ticks;
        // A former leader must not count as the only successor of the member that led before it.
        self.priorities.followed = MemberId::NONE;
    }

    fn transfer_interval(&self) -> usize {
        TRANSFER_INTERVAL_TIMEOUTS * self.params.election_ticks
    }

    /// Whether a transfer to this member is within the rate, which keeps one that flaps from making the leadership flap.
    fn is_within_rate(&self, id: MemberId) -> bool {
        let limit = self.priorities.now + (TRANSFER_BURST - 1) * self.transfer_interval();
        self.priorities
            .debts
            .get(&id)
            .is_none_or(|until| *until <= limit)
    }

    /// The ticks until the transfers that this member has asked for are forgotten.
    pub fn transfer_debt(&self) -> usize {
        self.priorities
            .debts
            .get(&self.params.id)
            .map_or(0, |until| until.saturating_sub(self.priorities.now))
    }

    pub(super) fn set_transfer_debt(&mut self, ticks: usize) {
        // The number comes from the wall clock, which may have been set back.
        let ticks = ticks.min(TRANSFER_BURST * self.transfer_interval());
        self.priorities
            .debts
            .insert(self.params.id, self.priorities.now + ticks);
        if !self.is_within_rate(self.params.id) {
            self.demote();
        }
    }

    fn count_transfer(&mut self, id: MemberId) {
        let (now, interval) = (self.priorities.now, self.transfer_interval());
        self.priorities.debts.retain(|_, until| *until > now);
        *self.priorities.debts.entry(id).or_insert(now) += interval;
    }

    /// Sees each message of another member. Returns whether raft may handle it.
    pub(super) fn note_priority(&mut self, message: &Message) -> bool {
        let (state, heard_ticks) = (&mut self.priorities, self.params.election_ticks.div_ceil(2));
        match message.msg_type() {
            _ if message.term < self.raw.term() => {}
            MessageType::MsgApp => state.trial.note_received(|| message.encoded_len()),
            MessageType::MsgHeartbeat => {
                state.trial.note_received(|| message.encoded_len());
                (state.own.code, state.own.heard_ticks, state.best_code) =
                    (message.log_term.0, heard_ticks, message.index.0)
            }
            MessageType::MsgHeartbeatResp if self.raw.config().voters.contains(message.from) => {
                let follower = state.followers.entry(message.from).or_default();
                (follower.code, follower.heard_ticks) = (message.log_term.0, heard_ticks);
            }
            MessageType::MsgTransferLeader if self.raw.is_leader() => {
                if self.is_transferring()
                    || self.successors().all(|(_, id)| id != message.from)
                    || !self.is_within_rate(message.from)
                {
                    return false;
                }
                self.count_transfer(message.from);
            }
            _ => {}
        }
        true
    }

    /// Sees each message that the core emits.
    pub(super) fn state_priority(&mut self, message: &mut Message) {
        match message.msg_type() {
            // The padding of another member's trial has done its work.
            MessageType::MsgReadIndex => message.context.clear(),
            MessageType::MsgHeartbeat => {
                message.log_term = Term(code(self.params.priority));
                message.index = self
                    .successors()
                    .max()
                    .map_or(LogIndex::ZERO, |(priority, _)| LogIndex(code(priority)));
            }
            MessageType::MsgHeartbeatResp
                if self.is_demoted() || self.priorities.now < self.priorities.yields_until =>
            {
                message.log_term = Term(code(0))
            }
            MessageType::MsgHeartbeatResp => message.log_term = Term(code(self.params.priority)),
            _ => {}
        }
    }

    /// For a leader: the priority and the ID of each voter with data that answers and keeps up.
    pub fn successors(&self) -> impl Iterator<Item = (u64, MemberId)> {
        let current = self
            .priorities
            .followers
            .iter()
            .filter(|(id, it)| it.steady_ticks > 0 && !self.witnesses.ids.contains(id));
        current.map(|(id, it)| (code(it.code), *id))
    }

    /// Whether a member with data keeps up with this leader. A new leader has had no response to a heartbeat, so an acknowledged entry counts too.
    pub(super) fn keeps_up(&self, id: MemberId) -> bool {
        let is_new = self.priorities.led_ticks < self.params.election_ticks.div_ceil(2);
        let has_acknowledged = self
            .raw
            .progress()
            .any(|(of, it)| of == id && it.matched > LogIndex::ZERO);
        self.successors().any(|it| it.1 == id)
            || (is_new && has_acknowledged && !self.witnesses.ids.contains(&id))
    }

    /// For a leader: whether a voter answers its heartbeats.
    pub(super) fn is_heard(&self, id: MemberId) -> bool {
        (self.priorities.followers.get(&id)).is_some_and(|it| it.heard_ticks > 0)
    }

    /// Whether this member is demoted or is stopping, and therefore counts as one with the priority 0.
    fn is_demoted(&self) -> bool {
        self.priorities.now < self.priorities.demoted_until || self.is_stopping
    }

    /// Whether a witness leaves only this member to succeed the last leader.
    fn is_only_successor(&self) -> bool {
        let is_out = |id: &MemberId| {
            [self.params.id, self.priorities.followed].contains(id)
                || self.witnesses.ids.contains(id)
        };
        !self.witnesses.ids.is_empty() && self.raw.config().voters.ids().iter().all(is_out)
    }

    /// The ticks for which other members have the first chance in an election.
    pub(super) fn campaign_delay(&self) -> usize {
        match self.params.priority {
            _ if self.is_only_successor() => 0,
            _ if self.is_demoted() => self.params.election_ticks,
            0 => self.params.election_ticks,
            own if own < code(self.priorities.best_code) => self.params.election_ticks / 2,
            _ => 0,
        }
    }

    pub(super) fn tick_priority(&mut self, effects: &mut Effects<R>) {
        let (status, election_ticks) = (self.raw.basic_status(), self.params.election_ticks);
        let state = &mut self.priorities;
        state.now += 1;
        if state.now.is_multiple_of(stall_ticks(election_ticks)) {
            state.committed = [status.hard_state.commit, state.committed[0]];
        }
        if self.raw.is_leader() {
            state.end_trial();
            return self.lead_by_priority();
        }
        state.led_ticks = 0;
        state.followers.clear();
        let (id, is_preferred) = (self.params.id, self.params.priority > code(state.own.code));
        match status.soft_state.leader {
            // The preferred member may be lost with the leader.
            MemberId::NONE if status.soft_state.state != StateRole::Follower => state.best_code = 0,
            MemberId::NONE => {}
            leader => state.followed = leader,
        }
        self.raw.set_campaign_delay(self.campaign_delay());
        if self.knows_leader() && self.is_only_successor() {
            // No vote can be split. The witness counts the same timeout, from a later heartbeat.
            self.raw
                .set_election_timeout(election_ticks + stall_ticks(election_ticks));
        }
        let wants_to_lead = is_preferred
            && !self.is_stopping
            && self.knows_leader()
            && self.raw.config().voters.contains(id)
            // A member of etcd that passes on the read of a removed member can take the refusal for its own removal.
            && self.witnesses.own_removal <= Some(status.applied)
            && (self.priorities.own.steady_ticks >= election_ticks || self.is_within_rate(id));
        match wants_to_lead {
            true => self.tick_trial(status.applied.min(self.stored_index()), effects),
            false => self.priorities.end_trial(),
        }
    }

    /// Asks for the leadership when the trial has lasted long enough, and has sent all of its padding.
    fn tick_trial(&mut self, applied: LogIndex, effects: &mut Effects<R>) {
        let (id, election_ticks) = (self.params.id, self.params.election_ticks);
        let voters = &self.raw.config().voters.ids() - &self.witnesses.ids;
        let others = voters.into_iter().filter(|it| *it != id);
        let progress = self.priorities.trial.tick(others, applied, election_ticks);
        let was_padding = self.priorities.own.steady_ticks >= election_ticks;
        self.priorities.own.tick(progress != Progress::Failed);
        let ticks = self.priorities.own.steady_ticks;
        // Each attempt counts, also one that fails. The padding delays this member's messages, and a leader of etcd takes no writes
        // during a transfer.
        if ticks == election_ticks {
            self.count_transfer(id);
        }
        let asks = ticks >= self.steady_ticks() && progress == Progress::AllSent;
        if asks {
            (self.priorities.yields_until, self.priorities.demoted_until) = (0, 0);
            self.raw.transfer_leader(id);
        }
        if asks || ticks == 0 || ticks >= 2 * self.steady_ticks() {
            if was_padding && !asks {
                self.demote();
                effects.has_failed_trial = true;
            }
            return self.priorities.end_trial();
        }
        let next_context = || {
            self.read_context = self.read_context.wrapping_add(1);
            self.read_context
        };
        for probe in (self.priorities.trial).next_probes(ticks >= election_ticks, next_context) {
            // It has no term, because etcd ends if it must forward a message that has one.
            let message = Message {
                msg_type: MessageType::MsgReadIndex as i32,
                from: id,
                to: probe.through,
                entries: vec![Entry {
                    data: context_bytes(probe.context),
                    ..Entry::default()
                }],
                context: vec![0; probe.padding_bytes].into(),
                ..Message::default()
            };
            effects.send.push(message);
        }
    }

    fn lead_by_priority(&mut self) {
        let state = &mut self.priorities;
        (state.led_ticks, state.best_code) = (state.led_ticks + 1, 0);
        for (id, follower) in &mut state.followers {
            follower.tick(
                self.raw
                    .progress()
                    .any(|(of, it)| of == *id && it.matched >= state.committed[1].max(LogIndex(1))),
            );
        }
        // A successor that cannot win returns the leadership, so all handovers of this member count against its own rate.
        let stays = state.now < state.stays_until || !self.is_within_rate(self.params.id);
        if self.params.priority != 0 || stays || self.is_transferring() {
            return;
        }
        // The last leader may be stopping or flapping, and so may a member that arrives later. One of etcd does not ask by itself.
        let state = &self.priorities;
        let is_first = state.led_ticks <= self.params.election_ticks;
        let is_steady = |id| {
            state
                .followers
                .get(&id)
                .is_some_and(|it| it.steady_ticks >= self.steady_ticks())
                && self.is_within_rate(id)
        };
        let best = self
            .successors()
            .filter(|(priority, id)| {
                *priority > 0 && ((is_first && *id != state.followed) || is_steady(*id))
            })
            .max();
        if let Some((_, to)) = best {
            if !is_first {
                self.count_transfer(to);
            }
            self.count_transfer(self.params.id);
            self.raw.transfer_leader(to);
        }
    }
}
