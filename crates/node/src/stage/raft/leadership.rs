//! Elections and transfers of the leadership that this member begins, and the state that it publishes about them.

use ferrite_injected_bugs::injected_bug;
use ferrite_lifecycle::gate::Gate;
use ferrite_proto::raftpb::{Message, MessageType};
use ferrite_proto::{LogIndex, MemberId};
use ferrite_raft::StateRole;
use ferrite_witness::Help;

use super::RaftStage;
use super::succession::Succession;
use crate::state::status::Leadership;

impl<R> RaftStage<R> {
    pub(super) fn knows_leader(&self) -> bool {
        self.raw.basic_status().soft_state.leader != MemberId::NONE
    }

    /// Whether this leader is transferring its leadership. It accepts no proposals then.
    pub(super) fn is_transferring(&self) -> bool {
        self.raw.basic_status().lead_transferee != MemberId::NONE
    }

    /// Elects a new leader at once if the stopped member was the leader. If the leader runs and only this member
    /// lost its connection, the pre-vote fails, because the others hear from the leader, and the next heartbeat restores it.
    pub(super) fn member_stopped(&mut self, id: MemberId) {
        self.witnesses.stopped.insert(id);
        self.witnesses.note_unreachable(id);
        if id != self.raw.leader() || self.raw.is_leader() || !self.params.pre_vote {
            return;
        }
        self.raw.forget_leader();
        self.early_votes.begin();
        let voters = &self.raw.config().voters.ids() - &self.witnesses.ids;
        self.succession = Succession::new(self.params.id, id, self.raw.term(), voters);
        self.campaign_in_turn();
    }

    pub(super) fn campaign_in_turn(&mut self) {
        // The removed leader of two voters may still run. If it runs etcd, it serves reads without a quorum until it ends.
        let is_alone = || self.raw.config().voters.ids().len() == 1;
        let Some(succession) = self.succession.filter(|_| !is_alone()) else {
            return;
        };
        let status = self.raw.basic_status();
        let asks_already = status.soft_state.state == StateRole::Candidate;
        // That candidate may need a slow sync to win, and a campaign meanwhile would depose it.
        let supports_another = status.hard_state.term > succession.term()
            && ![MemberId::NONE, self.params.id].contains(&status.hard_state.vote);
        // The others take one tick each.
        let delay = self.campaign_delay() / 2;
        if !asks_already && !supports_another && succession.is_turn() && succession.ticks() >= delay
        {
            self.raw.campaign();
        }
    }

    pub(super) fn tick_succession(&mut self) {
        let Some(succession) = &mut self.succession else {
            return;
        };
        if !succession.tick(self.params.election_ticks) || self.raw.leader() != MemberId::NONE {
            self.succession = None;
            return;
        }
        if self.raw.basic_status().soft_state.state == StateRole::Candidate {
            succession.restart();
            let ended = succession.leader();
            // A leader that has started again sends its own vote.
            if self.witnesses.stopped.contains(&ended) {
                self.count_as_refusal(ended);
            }
        }
        self.campaign_in_turn();
    }

    /// Counts the missing vote of the ended leader as a refusal of this candidate. When two followers campaign at the same moment,
    /// each refuses the other. Both would otherwise wait for the missing vote until their election timeout.
    pub(super) fn count_as_refusal(&mut self, ended: MemberId) {
        let refusal = Message {
            msg_type: MessageType::MsgVoteResp as i32,
            from: ended,
            to: self.params.id,
            term: self.raw.term(),
            reject: true,
            ..Message::default()
        };
        // A leader that was removed before it ended has no vote. Raft then returns an error.
        let _no_vote = self.raw.step(refusal);
    }

    /// Transfers the leadership to another member, or asks the leader for it.
    pub(super) fn transfer_to(&mut self, id: MemberId) {
        self.yield_leadership();
        if id == self.params.id {
            self.keep_requested_leadership();
        }
        if !self.witnesses.ids.contains(&id) {
            self.raw.transfer_leader(id);
        }
    }

    /// Transfers the leadership to the next voter by ID that follows the log, so that damaged members do not pass it back and forth.
    /// Voters with sound disks go first. Without a successor, this member leads on: it may be the only one whose log can win an election.
    pub(super) fn hand_over(&mut self) {
        self.yield_leadership();
        let (own, committed) = (self.params.id, self.raw.basic_status().hard_state.commit);
        let followers = self.raw.progress().filter(|(id, progress)| {
            *id != own
                && !progress.is_learner
                && !self.witnesses.ids.contains(id)
                // Each check of the quorum clears that flag until the next response.
                && (progress.recent_active || self.is_heard(*id))
                && progress.matched >= committed
        });
        let next = followers
            .map(|(id, _)| id)
            .min_by_key(|id| (!self.is_sound(*id), id.0.wrapping_sub(own.0)));
        if let Some(to) = next.filter(|_| self.raw.is_leader()) {
            self.raw.transfer_leader(to);
        }
    }

    /// Hands over if nothing has been committed for two election timeouts. The caller knows an obstacle that another leader would not have.
    pub(super) fn hand_over_if_stuck(&mut self) {
        if self.databases.stuck_ticks >= 2 * self.params.election_ticks && !self.is_transferring() {
            self.hand_over();
        }
    }

    pub(super) fn is_sole_voter_leader(&self, committed: LogIndex) -> bool {
        let voters = &self.raw.config().voters;
        let alone =
            !voters.is_joint() && voters.incoming.0.len() == 1 && voters.contains(self.params.id);
        // Until a leader has committed an entry of its own term, its commit index may be behind entries that were
        // acknowledged before its last restart.
        let alone = alone || injected_bug!("leader-reads-alone");
        alone && self.raw.is_leader() && self.raw.entry_term(committed) == Ok(self.raw.term())
    }

    pub(super) fn refresh_leadership(&mut self) {
        let status = self.raw.basic_status();
        // A leader takes over the leases when it applies its first entry, which may be after the period of early votes.
        let before = &self.leadership;
        let was_elected_early =
            before.is_early && before.is_leader && before.term == status.hard_state.term;
        self.leadership = Leadership {
            leader: status.soft_state.leader,
            term: status.hard_state.term,
            is_leader: status.soft_state.state == StateRole::Leader,
            local_reads_safe: self.is_sole_voter_leader(status.hard_state.commit),
            is_early: was_elected_early || self.early_votes.is_active(),
            has_one_copy: self.witnesses.help != Help::None,
            is_change_held: self.witnesses.help == Help::ChangeHeld,
            has_false_witness: self.witnesses.impostor_ticks > 0,
            is_behind_witness: self.witnesses.is_ahead,
            last_index: status.last_index,
            last_term: self.raw.entry_term(status.last_index).unwrap_or_default(),
            committed: status.hard_state.commit,
            stored: self.stored_index(),
            disk: self.disk_state(status.hard_state.commit),
        };
    }

    /// Takes what the gate says about elections. A leader that is restrained steps down.
    pub fn follow_gate(&mut self, gate: &Gate) {
        self.gate.clone_from(gate);
        if !self.may_lead() {
            self.raw.set_campaign_allowed(false);
        }
    }

    pub(super) fn tick_leadership(&mut self) {
        // A witness does not acknowledge the removal of the leader.
        if self.has_witness() && self.witnesses.own_removal > Some(self.leadership.committed) {
            self.hand_over_if_stuck();
        }
        let gives_way = self.tick_disks() | self.tick_removed_leader() | self.tick_held_change();
        (self.raw).set_campaign_allowed(!gives_way && self.may_lead());
        self.early_votes.tick();
        if self.raw.is_leader() && self.excuses_silence() && !self.is_transferring() {
            self.raw.tick_heartbeat();
        } else if self.knows_leader() || !self.is_disk_stalled() {
            // Otherwise its vote, or its requests for votes, wait for the disk. That election must not time out here.
            self.raw.tick();
        }
        // A recovery takes any member's leader as proof that the quorum is not lost.
        self.raw.forget_silent_leader();
        self.tick_succession();
    }
}
