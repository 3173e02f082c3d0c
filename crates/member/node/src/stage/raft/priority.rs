//! `--leader-priority`: which member should lead. It only asks for transfers and delays a first campaign, so any member can still be elected.
//!
//! Priorities travel in heartbeats and their responses; see `docs/reference/formats/witness.md`. etcd has the default.

use std::collections::BTreeMap;

use ferrite_proto::raftpb::{Entry, Message, MessageType};
use ferrite_proto::{LogIndex, MemberId, Term};
use ferrite_raft::StateRole;
use ferrite_witness::stall_ticks;
use ferrite_witness::wire::{Extra, PRIORITY_DEFAULT, Receiver};
use prost::Message as _;

use super::consensus::Core;
use super::followers::{LeaderView, Standing};
use super::interface::Effects;
use super::reads::{Reads, context_bytes};
use super::successor::Cause;
use super::trial::{Progress, Trial};
use super::witness::Witnesses;
use crate::config::LEADER_PRIORITY_DEFAULT;
use crate::pacing::constants::{
    TRANSFER_AFTER_TIMEOUTS, TRANSFER_BURST, TRANSFER_INTERVAL_TIMEOUTS,
};

const _: () = assert!(LEADER_PRIORITY_DEFAULT == PRIORITY_DEFAULT);

/// What one member knows about priorities.
#[derive(Debug, Clone, Default)]
pub struct Priority {
    id: MemberId,
    election_ticks: usize,
    now: usize,
    /// For a follower: the priority of its leader, and the highest one among the current followers.
    leader_priority: u64,
    best_priority: u64,
    /// For a follower: its own progress.
    own: Standing,
    /// The last leader that this member has followed.
    followed: MemberId,
    /// For a follower that wants to lead.
    pub trial: Trial,
    /// The tick until which this member states the priority 0, because it has given the leadership up.
    yields_until: usize,
    /// The tick until which this member states the priority 0 and campaigns late, because it has failed a trial, or has led with a held change.
    demoted_until: usize,
    /// The tick until which this member leads in spite of the priority 0, because it has asked for that to change the membership.
    stays_until: usize,
    /// By member: the tick at which its earlier transfers are forgotten.
    debts: BTreeMap<MemberId, usize>,
}

impl Priority {
    pub fn new(id: MemberId, election_ticks: usize) -> Priority {
        Priority {
            id,
            election_ticks,
            leader_priority: PRIORITY_DEFAULT,
            best_priority: PRIORITY_DEFAULT,
            ..Priority::default()
        }
    }

    fn steady_ticks(&self) -> usize {
        TRANSFER_AFTER_TIMEOUTS * self.election_ticks
    }

    fn transfer_interval(&self) -> usize {
        TRANSFER_INTERVAL_TIMEOUTS * self.election_ticks
    }

    fn end_trial(&mut self) {
        (self.own.steady_ticks, self.trial) = (0, Trial::default());
    }

    /// Keeps the leadership from coming straight back to this member.
    pub fn yield_leadership(&mut self) {
        self.yields_until = self.now + self.steady_ticks();
        self.end_trial();
    }

    /// Keeps a member with the priority 0 from handing over the leadership that it asks for. Its rejoin would ask for it again.
    pub fn keep_requested_leadership(&mut self) {
        self.stays_until = self.now + self.transfer_interval();
    }

    /// Makes this member campaign late, and keeps other leaders from handing over to it until its next trial has ended.
    pub fn demote(&mut self) {
        self.demoted_until = self.now + self.transfer_debt().max(2 * self.transfer_interval());
        // A former leader must not count as the only successor of the member that led before it.
        self.followed = MemberId::NONE;
    }

    /// Whether a transfer to this member is within the rate, which keeps one that flaps from making the leadership flap.
    fn is_within_rate(&self, id: MemberId) -> bool {
        let limit = self.now + (TRANSFER_BURST - 1) * self.transfer_interval();
        self.debts.get(&id).is_none_or(|until| *until <= limit)
    }

    pub fn transfer_debt(&self) -> usize {
        (self.debts.get(&self.id)).map_or(0, |until| until.saturating_sub(self.now))
    }

    pub fn set_transfer_debt(&mut self, ticks: usize) {
        // The number comes from the wall clock, which may have been set back.
        let ticks = ticks.min(TRANSFER_BURST * self.transfer_interval());
        self.debts.insert(self.id, self.now + ticks);
        if !self.is_within_rate(self.id) {
            self.demote();
        }
    }

    fn count_transfer(&mut self, id: MemberId) {
        let (now, interval) = (self.now, self.transfer_interval());
        self.debts.retain(|_, until| *until > now);
        *self.debts.entry(id).or_insert(now) += interval;
    }

    /// For a leader: whether a follower that asks for the leadership may have it. That counts as a transfer.
    pub fn grants_transfer(&mut self, to: MemberId) -> bool {
        let is_granted = self.is_within_rate(to);
        if is_granted {
            self.count_transfer(to);
        }
        is_granted
    }

    /// Notes an append or a heartbeat of the leader.
    pub fn note_received(&mut self, message: &Message) {
        self.trial.note_received(|| message.encoded_len());
    }

    pub fn note_heartbeat(&mut self, receiver: Receiver) {
        self.own.hear(self.election_ticks);
        (self.leader_priority, self.best_priority) = match receiver {
            Receiver::Member {
                leader_priority,
                best_priority,
            } => (leader_priority, best_priority),
            // That leader would grant no transfer.
            Receiver::Witness(_) => (u64::MAX, PRIORITY_DEFAULT),
        };
    }

    /// The priority that this member states to its leader.
    pub fn stated(&self, core: &Core) -> u64 {
        match self.is_demoted(core) || self.now < self.yields_until {
            true => 0,
            false => core.params.priority,
        }
    }

    /// Whether this member is demoted or is stopping, and therefore counts as one with the priority 0.
    fn is_demoted(&self, core: &Core) -> bool {
        self.now < self.demoted_until || core.is_stopping
    }

    /// Whether a witness leaves only this member to succeed the last leader.
    fn is_only_successor(&self, core: &Core, witnesses: &Witnesses) -> bool {
        let is_out = |id| [self.id, self.followed].contains(&id) || witnesses.ids.contains(&id);
        !witnesses.ids.is_empty() && core.config().voters.ids().into_iter().all(is_out)
    }

    /// The ticks for which other members have the first chance in an election.
    pub fn campaign_delay(&self, core: &Core, witnesses: &Witnesses) -> usize {
        match core.params.priority {
            _ if self.is_only_successor(core, witnesses) => 0,
            own if own == 0 || self.is_demoted(core) => self.election_ticks,
            own if own < self.best_priority => self.election_ticks / 2,
            _ => 0,
        }
    }

    /// Counts a tick, and sets when a follower campaigns. Returns whether it wants to lead, and so needs [`Self::tick_trial`].
    pub fn tick(&mut self, core: &mut Core, witnesses: &Witnesses) -> bool {
        self.now += 1;
        if core.is_leader() {
            self.best_priority = PRIORITY_DEFAULT;
            self.end_trial();
            return false;
        }
        if core.knows_leader() {
            self.followed = core.leader();
        } else if core.role() != StateRole::Follower {
            // The preferred member may be lost with the leader.
            self.best_priority = PRIORITY_DEFAULT;
        }
        let delay = self.campaign_delay(core, witnesses);
        core.set_campaign_delay(delay);
        if core.knows_leader() && self.is_only_successor(core, witnesses) {
            // No vote can be split. The witness counts the same timeout, from a later heartbeat.
            core.set_election_timeout(self.election_ticks + stall_ticks(self.election_ticks));
        }
        let wants_to_lead = core.params.priority > self.leader_priority
            && !core.is_stopping
            && core.knows_leader()
            && core.is_voter(self.id)
            // A member of etcd that passes on the read of a removed member can take the refusal for its own removal.
            && witnesses.own_removal <= Some(core.applied())
            && (self.own.steady_ticks >= self.election_ticks || self.is_within_rate(self.id));
        if !wants_to_lead {
            self.end_trial();
        }
        wants_to_lead
    }

    /// Asks for the leadership when the trial has lasted long enough, and has sent all of its padding.
    pub fn tick_trial<R>(
        &mut self,
        core: &mut Core,
        witnesses: &Witnesses,
        applied: LogIndex,
        reads: &mut Reads<R>,
        effects: &mut Effects<R>,
    ) {
        let (id, election_ticks) = (self.id, self.election_ticks);
        let voters = &core.config().voters.ids() - &witnesses.ids;
        let others = voters.into_iter().filter(|it| *it != id);
        let progress = self.trial.tick(others, applied, election_ticks);
        let was_padding = self.own.steady_ticks >= election_ticks;
        self.own.tick(progress != Progress::Failed);
        let ticks = self.own.steady_ticks;
        // Each attempt counts, also one that fails. The padding delays this member's messages, and a leader of etcd takes no writes
        // during a transfer.
        if ticks == election_ticks {
            self.count_transfer(id);
        }
        let asks = ticks >= self.steady_ticks() && progress == Progress::AllSent;
        if asks {
            (self.yields_until, self.demoted_until) = (0, 0);
            core.transfer_leader(id);
        }
        if asks || ticks == 0 || ticks >= 2 * self.steady_ticks() {
            if was_padding && !asks {
                self.demote();
                effects.has_failed_trial = true;
            }
            return self.end_trial();
        }
        for probe in (self.trial).next_probes(ticks >= election_ticks, || reads.next_context()) {
            let padding = Extra::Padding(probe.padding_bytes);
            // It has no term, because etcd ends if it must forward a message that has one.
            let mut read =
                padding.message(MessageType::MsgReadIndex, id, probe.through, Term::ZERO);
            read.entries.push(Entry {
                data: context_bytes(probe.context),
                ..Entry::default()
            });
            effects.send.push(read);
        }
    }

    /// The member to which a leader with the priority 0 hands over at this tick.
    pub fn preferred(&self, view: LeaderView<'_>) -> Option<MemberId> {
        let stays = self.now < self.stays_until || !self.is_within_rate(self.id);
        if view.core.params.priority != 0 || stays || view.core.is_transferring() {
            return None;
        }
        // The last leader may be stopping or flapping, and so may a member that arrives later. One of etcd does not ask by itself.
        let is_first = view.followers.led_ticks <= self.election_ticks;
        view.successor(Cause::Priority, |it| {
            (is_first && it.id != self.followed)
                || (it.steady_ticks >= self.steady_ticks() && self.is_within_rate(it.id))
        })
    }

    /// Counts that handover. A successor that cannot win returns the leadership, so each one counts against the rate of this member.
    pub fn count_handover(&mut self, to: MemberId, led_ticks: usize) {
        if led_ticks > self.election_ticks {
            self.count_transfer(to);
        }
        self.count_transfer(self.id);
    }
}
