//! Elections: when to campaign, whom to vote for, and how to handle the result.
//!
//! A transfer of the leadership outlasts the sync of a membership change. The leader repeats its order to campaign at each heartbeat
//! response, which equals a duplicated message. A successor that cannot obey at once does so when it has applied the change, which equals
//! a delayed message.

use bytes::Bytes;
use ferrite_injected_bugs::{injected_bug, rare_branch};
use ferrite_proto::raftpb::{Entry, Message, MessageType};

use super::Raft;
use crate::confchange::codec::is_conf_change;
use crate::error::Error;
use crate::log::EntryId;
use crate::message::{CAMPAIGN_TRANSFER, NONE, new_message};
use crate::quorum::VoteResult;
use crate::ready::StateRole;
use crate::storage::Storage;

/// The kind of a campaign.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Campaign {
    /// A pre-vote, to learn whether this member could win.
    PreElection,
    /// An election.
    Election,
    /// An election at the leader's request, to transfer leadership. It overrides leader leases.
    Transfer,
}

impl<S: Storage> Raft<S> {
    /// The ticks for which a leader repeats its order to campaign, and for which the successor keeps it. The time is short,
    /// because a campaign after the end of the transfer would depose a leader that has appended more entries.
    pub(super) fn order_life(&self) -> usize {
        self.cfg.election_tick.div_ceil(4)
    }

    pub(super) fn tick_election(&mut self) {
        // The rest of a batch may still be applied when its change has taken effect.
        if self.order_ticks > 0 {
            self.hup(Campaign::Transfer);
        }
        self.order_ticks = self.order_ticks.saturating_sub(1);
        self.election_elapsed += 1;
        let delay = if self.state == StateRole::Follower {
            self.campaign_delay
        } else {
            0
        };
        if self.election_elapsed >= self.randomized_election_timeout + delay && self.promotable() {
            self.election_elapsed = 0;
            // The campaign may wait for the apply stage. With a leader, this member would ignore the other candidates meanwhile.
            self.lead = NONE;
            self.hup(self.usual_campaign());
        }
    }

    /// Whether this follower cannot campaign, and has not heard from a leader for the longest election timeout.
    pub(crate) fn is_campaign_overdue(&self) -> bool {
        self.election_elapsed >= 2 * self.cfg.election_tick && !self.promotable()
    }

    /// Whether this member may become leader: it is a voter, has no pending snapshot, and campaigning is allowed.
    fn promotable(&self) -> bool {
        let voter = self.trk.progress.get(&self.id);
        voter.is_some_and(|pr| !pr.is_learner)
            && !self.log.has_snapshot()
            && self.campaign_allowed
            && self.log_fault.is_none()
    }

    pub(super) fn usual_campaign(&self) -> Campaign {
        if self.cfg.pre_vote {
            Campaign::PreElection
        } else {
            Campaign::Election
        }
    }

    /// Starts a campaign, unless this member must not.
    pub(crate) fn hup(&mut self, campaign: Campaign) {
        if self.state == StateRole::Leader || !self.promotable() {
            return;
        }
        // The leader that gave the order is removed. If it runs etcd, it serves reads without a quorum until it ends.
        if matches!(campaign, Campaign::Transfer) && self.trk.is_singleton() {
            return;
        }
        let known = self.log.applied.max(self.config_index);
        let Ok(changes) = self.log.find_from(known + 1, is_conf_change) else {
            return;
        };
        // A leader appends a change only after the previous one is committed. A torn write can keep both entries without
        // that commit index, and the quorums of configurations that are two changes apart need not overlap.
        if let [.., previous, _] = changes[..]
            && !self.cfg.disable_conf_change_validation
        {
            self.log.committed = self.log.committed.max(previous);
        }
        // A candidate must have applied every committed change.
        if changes.first().is_none_or(|it| *it > self.log.committed) {
            self.campaign(campaign);
        } else {
            rare_branch!("a campaign waits for a change of the membership");
        }
    }

    fn campaign(&mut self, campaign: Campaign) {
        use MessageType::*;
        match campaign {
            Campaign::PreElection => self.become_pre_candidate(),
            Campaign::Election | Campaign::Transfer => self.become_candidate(),
        }
        let (request, response, term) = match campaign {
            Campaign::PreElection => (MsgPreVote, MsgPreVoteResp, self.term + 1),
            Campaign::Election | Campaign::Transfer => (MsgVote, MsgVoteResp, self.term),
        };
        let last = self.log.last_entry_id();
        for id in self.trk.config.voters.ids() {
            let mut m = if id == self.id {
                // The member's own vote also counts only once it is durable.
                new_message(response, id)
            } else {
                let mut m = new_message(request, id);
                (m.index, m.log_term) = (last.index, last.term);
                if campaign == Campaign::Transfer {
                    m.context = Bytes::from_static(CAMPAIGN_TRANSFER);
                }
                m
            };
            m.term = term;
            self.send(m);
        }
    }

    fn become_candidate(&mut self) {
        assert!(
            self.state != StateRole::Leader,
            "a leader cannot stand for election"
        );
        self.reset(self.term + 1);
        self.vote = self.id;
        self.state = StateRole::Candidate;
    }

    /// Starts a pre-vote. Changes neither the term nor the vote.
    fn become_pre_candidate(&mut self) {
        assert!(
            self.state != StateRole::Leader,
            "a leader cannot stand for election"
        );
        // The member has the same term, vote and log as when it asked, until any other change of its role.
        if self.state == StateRole::Candidate && self.cfg.counts_late_votes {
            self.trk.undecided = Some(self.trk.votes.clone());
        }
        self.trk.reset_votes();
        self.lead = NONE;
        self.state = StateRole::PreCandidate;
    }

    fn become_leader(&mut self) {
        assert!(
            self.state == StateRole::Candidate,
            "only a candidate is elected"
        );
        self.reset(self.term);
        self.lead = self.id;
        self.state = StateRole::Leader;
        if let Some(pr) = self.trk.progress.get_mut(&self.id) {
            pr.become_replicate();
            pr.recent_active = true;
        }
        // The uncommitted entries may contain a conf change. Waiting for all of them costs less than searching.
        self.pending_conf_index = self.log.last_index();
        // The first entry of the term commits the earlier ones. It is empty, so no limit can refuse it.
        let accepted = self.append_entries(vec![Entry::default()]);
        assert!(accepted, "the empty first entry of a term was refused");
    }

    pub(super) fn handle_vote_request(&mut self, kind: MessageType, m: &Message) {
        use MessageType::*;
        let response = if kind == MsgVote {
            MsgVoteResp
        } else {
            MsgPreVoteResp
        };
        let free = self.vote == m.from
            || (self.vote == NONE && self.lead == NONE)
            || (kind == MsgPreVote && m.term > self.term)
            || injected_bug!("vote-twice");
        let candidate_last = EntryId {
            term: m.log_term,
            index: m.index,
        };
        let mut answer = new_message(response, m.from);
        // A learner votes too. It may have been promoted without knowing it yet, and the candidate may need its vote
        // for a quorum.
        if free && (self.log.is_up_to_date(candidate_last) || injected_bug!("vote-for-shorter-log"))
        {
            // The term of the request, which for a pre-vote is not this member's term.
            answer.term = m.term;
            self.send(answer);
            if kind == MsgVote {
                self.election_elapsed = 0;
                self.vote = m.from;
            }
        } else {
            answer.term = self.term;
            answer.reject = true;
            self.send(answer);
        }
    }

    /// Handles the messages for a candidate or pre-candidate.
    pub(super) fn step_candidate(&mut self, kind: MessageType, m: Message) -> Result<(), Error> {
        use MessageType::*;
        // A candidate may still receive responses to its pre-vote. They do not count as votes.
        let my_response = if self.state == StateRole::PreCandidate {
            MsgPreVoteResp
        } else {
            MsgVoteResp
        };
        match kind {
            MsgProp => return Err(Error::ProposalDropped),
            // The message has the current term, so another member has won.
            MsgApp | MsgHeartbeat | MsgSnap => {
                self.become_follower(m.term, m.from);
                return self.step_follower(kind, m);
            }
            _ if kind == my_response => {
                if kind == MsgVoteResp && m.from == self.id {
                    // The requests for votes may have waited for the same sync.
                    self.election_elapsed = 0;
                }
                self.trk.record_vote(m.from, !m.reject);
                match self.trk.vote_result() {
                    VoteResult::Won if self.state == StateRole::PreCandidate => {
                        self.campaign(Campaign::Election);
                    }
                    VoteResult::Won => {
                        self.become_leader();
                        self.bcast_append();
                    }
                    VoteResult::Lost => self.become_follower(self.term, NONE),
                    VoteResult::Pending => {}
                }
            }
            MsgVoteResp if self.trk.record_late_vote(m.from, !m.reject) => {
                rare_branch!("a late vote elects a member during its next pre-vote");
                self.state = StateRole::Candidate;
                self.become_leader();
                self.bcast_append();
            }
            _ => {}
        }
        Ok(())
    }
}
