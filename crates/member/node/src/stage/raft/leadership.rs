//! When this member gives the leadership up, and the state that it publishes. The parts judge, and this module acts on the core.
//!
//! A handover for a stalled disk, for damage, for a priority, or for a removal beside a witness is an ordinary transfer. Stepping down is
//! always safe.

use ferrite_injected_bugs::{injected_bug, rare_branch};
use ferrite_proto::{LogIndex, MemberId};
use ferrite_raft::StateRole;
use ferrite_witness::{DiskHealth, Help};

use super::successor::Cause;
use super::{Effects, RaftStage};
use crate::state::status::Leadership;

impl<R> RaftStage<R> {
    /// Transfers the leadership to another member, or asks the leader for it.
    pub(super) fn transfer_to(&mut self, id: MemberId) {
        self.priority.yield_leadership();
        if id == self.core.id() {
            self.priority.keep_requested_leadership();
        }
        if !self.witnesses.ids.contains(&id) {
            self.core.transfer_leader(id);
        }
    }

    /// Without a successor, this member leads on: it may be the only one whose log can win an election.
    pub(super) fn hand_over(&mut self) {
        self.priority.yield_leadership();
        if let Some(to) = self.view().successor(Cause::Obstacle, |_| true) {
            self.core.transfer_leader(to);
        }
    }

    /// Hands over if nothing has been committed for two election timeouts. The caller knows an obstacle that another leader would not have.
    pub(super) fn hand_over_if_stuck(&mut self) {
        let is_stuck = self.followers.stuck_ticks >= 2 * self.core.params.election_ticks;
        if is_stuck && !self.core.is_transferring() {
            self.hand_over();
        }
    }

    pub(super) fn tick_leadership(&mut self, effects: &mut Effects<R>) {
        self.followers.tick(&self.core);
        self.tick_database();
        self.tick_priority(effects);
        self.witnesses.tick(&self.core);
        // A witness does not acknowledge the removal of the leader.
        if self.has_witness() && self.witnesses.own_removal > Some(self.core.committed()) {
            self.hand_over_if_stuck();
        }
        let mut gives_way = self.tick_log() | self.election.tick_removed_leader(&self.core);
        if self.witnesses.tick_held_change(&self.core) {
            // Another member may reach more voters.
            self.priority.demote();
            gives_way = true;
        }
        self.allow_campaign(!gives_way);
        self.election.early_votes.tick();
        if self.core.is_leader() && self.view().excuses_silence() && !self.core.is_transferring() {
            self.core.tick_heartbeat();
        } else if self.core.knows_leader() || !self.disk.is_log_stalled() {
            // Otherwise its vote, or its requests for votes, wait for the disk. That election must not time out here.
            self.core.tick();
        }
        // A recovery takes any member's leader as proof that the quorum is not lost.
        self.core.forget_silent_leader();
        let delay = self.priority.campaign_delay(&self.core, &self.witnesses);
        (self.election).tick_succession(&mut self.core, &self.witnesses, delay);
    }

    /// A leader that may not campaign steps down. The gate can forbid it too.
    pub(super) fn allow_campaign(&mut self, is_allowed: bool) {
        let may_lead = is_allowed && self.election.may_lead(&self.core);
        self.core.set_campaign_allowed(may_lead);
    }

    fn tick_database(&mut self) {
        let successor = match self.disk.is_database_busy() {
            true => self.view().successor(Cause::StalledDatabase, |_| true),
            false => None,
        };
        self.disk.tick_database(&self.core, successor.is_some());
        if self.disk.database() >= DiskHealth::Stalled {
            self.priority.yield_leadership();
        }
        // The successor may need the vote of this member, and so its log. The rules for a stalled log decide about that case.
        if let Some(to) = successor.filter(|_| self.disk.gives_way() && !self.disk.is_log_stalled())
        {
            self.core.transfer_leader(to);
        }
        if self.core.is_transferring() {
            self.disk.note_transfer();
        }
    }

    fn tick_priority(&mut self, effects: &mut Effects<R>) {
        if self.priority.tick(&mut self.core, &self.witnesses) {
            let applied = self.core.applied().min(self.stored_index());
            (self.priority).tick_trial(
                &mut self.core,
                &self.witnesses,
                applied,
                &mut self.reads,
                effects,
            );
        } else if let Some(to) = self.priority.preferred(self.view()) {
            self.priority.count_handover(to, self.followers.led_ticks);
            self.core.transfer_leader(to);
        }
    }

    /// Counts a tick of the log's disk, and transfers the leadership when that gains an election timeout. Returns whether this member
    /// must be a follower that begins no campaign. A leader must if it has no successor, or if the transfer takes another election timeout.
    fn tick_log(&mut self) -> bool {
        self.disk.reporter.tick();
        if self.disk.is_log_stalled() {
            self.priority.yield_leadership();
        }
        if !self.core.is_leader() {
            // A candidate waits for the sync of its vote.
            return self.disk.is_log_stalled() && self.core.role() == StateRole::Follower;
        }
        let (gain, successor) = self.view().compare_quorums(self.log.changes.has_unstored());
        let (before, election_ticks) = (self.followers.gain, self.core.params.election_ticks);
        self.followers.gain = gain.min(before + 1);
        if before >= election_ticks || self.followers.gain < election_ticks {
            return self.followers.gain > 2 * election_ticks;
        }
        self.priority.yield_leadership();
        if let Some(to) = successor {
            rare_branch!("a leader with a stalled disk transfers");
            self.core.transfer_leader(to);
        }
        successor.is_none()
    }

    fn is_sole_voter_leader(&self, committed: LogIndex) -> bool {
        let voters = &self.core.config().voters;
        let alone =
            !voters.is_joint() && voters.incoming.0.len() == 1 && voters.contains(self.core.id());
        // Until a leader has committed an entry of its own term, its commit index may be behind entries that were
        // acknowledged before its last restart.
        let alone = alone || injected_bug!("leader-reads-alone");
        alone && self.core.is_leader() && self.core.entry_term(committed) == Ok(self.core.term())
    }

    pub(super) fn refresh_leadership(&mut self) {
        let (core, before, stored) = (&self.core, &self.leadership, self.stored_index());
        // A leader takes over the leases when it applies its first entry, which may be after the period of early votes.
        let was_elected_early = before.is_early && before.is_leader && before.term == core.term();
        let (last_term, last_index) = core.log_end();
        self.leadership = Leadership {
            leader: core.leader(),
            term: core.term(),
            is_leader: core.is_leader(),
            local_reads_safe: self.is_sole_voter_leader(core.committed()),
            is_early: was_elected_early || self.election.early_votes.is_active(),
            has_one_copy: self.witnesses.help != Help::None,
            is_change_held: self.witnesses.help == Help::ChangeHeld,
            has_false_witness: self.witnesses.impostor_ticks > 0,
            is_behind_witness: self.witnesses.is_ahead,
            last_index,
            last_term,
            committed: core.committed(),
            stored,
            disk: self.disk.state(core, stored),
        };
    }
}
