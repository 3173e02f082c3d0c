//! Which elections this member takes part in, and when it begins one before its election timeout.
//!
//! A closed connection can start an election. The rules for votes are unchanged, and reads use no clock, so only leases need more care;
//! see `early_votes`.
//!
//! A removed member or witness runs until so many voters confirm the removal that the rest is no quorum. Each quorum then has a member
//! that knows of the removal. Only members that have not applied the removal count its vote, as they do in etcd until it ends.

use std::collections::BTreeSet;

use ferrite_lifecycle::gate::Gate;
use ferrite_proto::MemberId;
use ferrite_proto::raftpb::{Message, MessageType};
use ferrite_raft::StateRole;

use super::consensus::{Core, count_while};
use super::early_votes::EarlyVotes;
use super::succession::Succession;
use super::witness::Witnesses;

#[derive(Debug, Clone, Default)]
pub struct Election {
    pub gate: Gate,
    /// See [`super::RaftStage::ignore_members`].
    pub ignored: BTreeSet<MemberId>,
    pub early_votes: EarlyVotes,
    pub last_leader: MemberId,
    succession: Option<Succession>,
    /// For how many ticks this member has led since it has applied its own removal.
    removed_leader_ticks: usize,
}

impl Election {
    pub fn new(election_ticks: usize) -> Election {
        Election {
            early_votes: EarlyVotes::new(election_ticks),
            ..Election::default()
        }
    }

    pub fn may_lead(&self, core: &Core) -> bool {
        self.gate.may_lead(core.log_end())
    }

    pub fn ignores(&self, core: &Core, message: &Message) -> bool {
        let own = || (core.basic_status().hard_state, core.log_end());
        self.ignored.contains(&message.from) || !self.gate.admits_message(message, own)
    }

    /// Elects a new leader at once if the stopped member was the leader. If the leader runs and only this member
    /// lost its connection, the pre-vote fails, because the others hear from the leader, and the next heartbeat restores it.
    pub fn note_stopped(
        &mut self,
        core: &mut Core,
        id: MemberId,
        witnesses: &Witnesses,
        delay: usize,
    ) {
        if id != core.leader() || core.is_leader() || !core.params.pre_vote {
            return;
        }
        core.forget_leader();
        self.early_votes.begin();
        let voters = &core.config().voters.ids() - &witnesses.ids;
        self.succession = Succession::new(core.id(), id, core.term(), voters);
        self.campaign_in_turn(core, delay);
    }

    /// `delay` is the campaign delay of this member's priority. Half of it is enough, because the others take one tick each.
    fn campaign_in_turn(&self, core: &mut Core, delay: usize) {
        // The removed leader of two voters may still run. If it runs etcd, it serves reads without a quorum until it ends.
        let is_alone = || core.config().voters.ids().len() == 1;
        let Some(succession) = self.succession.filter(|_| !is_alone()) else {
            return;
        };
        let asks_already = core.role() == StateRole::Candidate;
        // That candidate may need a slow sync to win, and a campaign meanwhile would depose it.
        let supports_another = core.term() > succession.term
            && ![MemberId::NONE, core.id()].contains(&core.basic_status().hard_state.vote);
        if !asks_already
            && !supports_another
            && succession.is_turn()
            && succession.ticks >= delay / 2
        {
            core.campaign();
        }
    }

    pub fn tick_succession(&mut self, core: &mut Core, witnesses: &Witnesses, delay: usize) {
        let Some(succession) = &mut self.succession else {
            return;
        };
        if !succession.tick(core.params.election_ticks) || core.knows_leader() {
            self.succession = None;
            return;
        }
        if core.role() == StateRole::Candidate {
            succession.restart();
            // A leader that has started again sends its own vote.
            if witnesses.stopped.contains(&succession.leader) {
                count_as_refusal(core, succession.leader);
            }
        }
        self.campaign_in_turn(core, delay);
    }

    /// Counts a tick. Returns whether this member has led for an election timeout after its own removal. Its heartbeats have told the
    /// others of that commit by then, and further ones would only keep them from electing a leader that accepts writes.
    pub fn tick_removed_leader(&mut self, core: &Core) -> bool {
        let is_removed = core.is_leader() && !core.is_voter(core.id());
        count_while(&mut self.removed_leader_ticks, is_removed) >= core.params.election_ticks
    }
}

/// Counts the missing vote of the ended leader as a refusal of this candidate. When two followers campaign at the same moment,
/// each refuses the other. Both would otherwise wait for the missing vote until their election timeout.
fn count_as_refusal(core: &mut Core, ended: MemberId) {
    let refusal = Message {
        msg_type: MessageType::MsgVoteResp as i32,
        from: ended,
        to: core.id(),
        term: core.term(),
        reject: true,
        ..Message::default()
    };
    // A leader that was removed before it ended has no vote. Raft then returns an error.
    let _no_vote = core.step(refusal);
}
