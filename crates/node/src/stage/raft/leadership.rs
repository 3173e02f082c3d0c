//! Elections and transfers of the leadership that this member begins, and the state that it publishes about them.

use ferrite_injected_bugs::{injected_bug, rare_branch};
use ferrite_proto::raftpb::{Message, MessageType};
use ferrite_proto::{LogIndex, MemberId};
use ferrite_raft::StateRole;
use ferrite_raft::tracker::ProgressState;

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
        self.succession = Succession::new(self.params.id, id, voters);
        self.campaign_in_turn();
    }

    pub(super) fn campaign_in_turn(&mut self) {
        let state = self.raw.basic_status().soft_state.state;
        let asks_already = state == StateRole::Candidate;
        // The others take one tick each.
        let delay = self.campaign_delay() / 2;
        if !asks_already
            && self
                .succession
                .is_some_and(|succession| succession.is_turn() && succession.ticks() >= delay)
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
            self.count_as_refusal(ended);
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
        if !self.witnesses.ids.contains(&id) {
            self.raw.transfer_leader(id);
        }
    }

    /// Of the other voters with data, the current one with the highest priority, and then the longest log.
    pub(super) fn best_follower(&self) -> Option<MemberId> {
        let status = self.raw.status();
        status
            .progress
            .iter()
            .filter(|(id, progress)| {
                **id != self.params.id && !progress.is_learner && !self.witnesses.ids.contains(id)
            })
            .max_by_key(|(id, progress)| {
                (
                    self.successors().find(|it| it.1 == **id).map(|it| it.0),
                    progress.matched,
                    std::cmp::Reverse(**id),
                )
            })
            .map(|(id, _)| *id)
    }

    /// Transfers the leadership to the next voter by ID that follows the log, so that damaged members do not pass it back and forth.
    /// Without one, this member leads on: it may be the only one whose log can win an election.
    pub(super) fn hand_over(&mut self) {
        self.yield_leadership();
        let (own, committed) = (self.params.id, self.raw.basic_status().hard_state.commit);
        let followers = self.raw.progress().filter(|(id, progress)| {
            *id != own
                && !progress.is_learner
                && !self.witnesses.ids.contains(id)
                && progress.recent_active
                && progress.matched >= committed
        });
        let next = followers
            .map(|(id, _)| id)
            .min_by_key(|id| id.0.wrapping_sub(own.0));
        if let Some(to) = next.filter(|_| self.raw.is_leader()) {
            self.raw.transfer_leader(to);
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
            has_one_copy: self.witnesses.has_one_copy,
            is_removal_held: self.witnesses.has_one_copy
                && self.witnesses.own_removal > Some(status.hard_state.commit),
            has_false_witness: self.witnesses.impostor_ticks > 0,
            is_behind_witness: self.witnesses.is_ahead,
            last_index: status.last_index,
            last_term: self.raw.entry_term(status.last_index).unwrap_or_default(),
            committed: status.hard_state.commit,
        };
    }

    /// Keeps a member of a replaced cluster from leading. A single voter needs no connection to serve.
    pub fn set_replaced(&mut self, is_replaced: bool) {
        self.is_replaced = is_replaced;
        if is_replaced {
            self.raw.set_campaign_allowed(false);
        }
    }

    /// Counts a tick, and returns whether this leader's log has held back for too long what a quorum without it has synced. That is an
    /// election timeout if their disks are quick. Otherwise an election would cost more than it gains, and it is the request timeout.
    fn is_overtaken(&mut self) -> bool {
        let (raw, own) = (&self.raw, self.params.id);
        let progress = |id| raw.progress().find(|it| it.0 == id).map(|it| it.1);
        let matched = |id| progress(id).map(|it| it.matched);
        // A witness gets only what the leader has synced, and a snapshot may wait for the same disk. Both receivers would vote.
        let only_votes = |id| {
            self.witnesses.ids.contains(&id)
                || progress(id).is_some_and(|it| it.state == ProgressState::Snapshot)
        };
        let synced = raw.reached_by_quorum(|id| match only_votes(id) {
            true => self.is_heard(id).then_some(raw.last_index()),
            false => matched(id).filter(|_| id != own),
        });
        let own_synced = matched(own).unwrap_or(LogIndex::MAX);
        let holds_back =
            raw.is_leader() && (own_synced < synced || self.changes.has_unstored_up_to(synced));
        let earlier = self.held_back.filter(|(index, _)| *index == own_synced);
        let ticks = earlier.map_or(1, |(_, ticks)| ticks + 1);
        self.held_back = holds_back.then_some((own_synced, ticks));
        self.followers_lag.tick(synced, raw.last_index());
        let limit = match self.followers_lag.recent_ticks() < self.params.election_ticks {
            true => self.params.election_ticks,
            false => self.params.hold_ticks,
        };
        holds_back && ticks >= limit
    }

    /// Counts a tick. A follower whose entries are not committed for an election timeout asks whether another quorum can do better.
    /// A member with a stalled disk exchanges heartbeats, so it may keep a leader in office that some voters cannot reach.
    fn tick_commit_lag(&mut self) {
        let status = self.raw.basic_status();
        (self.commit_lag).tick(status.hard_state.commit, status.last_index);
        let ticks = self.commit_lag.ticks;
        if ticks > 0 && ticks.is_multiple_of(self.params.election_ticks) && self.knows_leader() {
            self.raw.poll_voters();
        }
    }

    /// Whether the heartbeats of this member, whose disk is stalled, may keep a better quorum from electing a leader. A poll does not
    /// help if that quorum needs two members that hear the leader, or one of etcd.
    ///
    /// A leader is in the way if its commits take the request timeout and it does not hear a voter. A follower cannot tell whether
    /// the others commit. It is in the way if its log takes that long and another member asks for votes.
    fn is_in_the_way(&self) -> bool {
        let limit = self.params.hold_ticks;
        if !self.raw.is_leader() {
            // A write may have no entry, and an entry may wait for two writes.
            let waited = self.write_ticks.max(self.disk_lag.recent_ticks());
            return self.is_election_wanted && waited >= limit;
        }
        let is_unheard = |id: &MemberId| *id != self.params.id && !self.is_heard(*id);
        self.commit_lag.recent_ticks().min(self.led_ticks()) >= limit
            && self.raw.config().voters.ids().iter().any(is_unheard)
    }

    pub(super) fn tick_leadership(&mut self, disk_stalled: bool) {
        let stored = ferrite_raft::Storage::last_index(self.raw.storage());
        self.disk_lag.tick(stored, self.raw.last_index());
        self.write_ticks = match disk_stalled {
            true => self.params.election_ticks.max(self.write_ticks + 1),
            false => 0,
        };
        self.is_election_wanted &= disk_stalled;
        // Such a leader steps down. A follower falls silent, as one of etcd is during every write.
        self.is_silent = disk_stalled && self.is_in_the_way();
        let role = self.raw.basic_status().soft_state.state;
        let is_overtaken = self.is_overtaken();
        if disk_stalled {
            self.yield_leadership();
        }
        // An overtaken leader transfers its leadership, and steps down if that takes longer than an election timeout.
        self.stalled_ticks = match disk_stalled && (is_overtaken || self.stalled_ticks > 0) {
            true => self.stalled_ticks + 1,
            false => 0,
        };
        if self.stalled_ticks == 1
            && let Some(to) = self.best_follower()
        {
            rare_branch!("a leader with a stalled disk transfers");
            self.raw.transfer_leader(to);
        }
        // While its disk is stalled, a member begins no campaign. A candidate waits for the sync of its vote.
        let gives_up = disk_stalled
            && (role == StateRole::Follower || self.stalled_ticks > self.params.election_ticks);
        let steps_down = self.is_silent && role == StateRole::Leader;
        (self.raw).set_campaign_allowed(!gives_up && !steps_down && !self.is_replaced);
        self.early_votes.tick();
        if !disk_stalled || matches!(role, StateRole::Follower | StateRole::Leader) {
            self.raw.tick();
        }
        // A recovery takes any member's leader as proof that the quorum is not lost.
        self.raw.forget_silent_leader();
        self.tick_succession();
        self.tick_commit_lag();
    }
}
