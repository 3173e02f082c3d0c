//! What a member does about slow disks. A leader gives way if another leader could commit an election timeout sooner.
//!
//! A member with a stalled disk exchanges heartbeats, so raft's own check of the quorum does not notice it. Instead, each voter states the
//! duration of its writes in its heartbeat responses, and the leader compares two quorums: the one that it has, and the best one that may exist.

use std::collections::BTreeMap;

use ferrite_injected_bugs::rare_branch;
use ferrite_proto::MemberId;
use ferrite_proto::raftpb::{Message, MessageType};
use ferrite_raft::StateRole;
use ferrite_witness::{SMALL_CLUSTER, WriteTimer, wire};

use super::RaftStage;

/// What one member knows about its own disk and those of the others.
#[derive(Debug, Clone, Default)]
pub(super) struct Disks {
    pub(super) own: WriteTimer,
    /// For a follower: whether the last heartbeat came from a leader that compares disks.
    does_leader_compare: bool,
    /// For a leader: the write ticks that each follower has stated. Those of etcd are 0, because it is silent while it writes.
    stated: BTreeMap<MemberId, usize>,
    /// For a leader: whether it has had a quick disk and a quorum of quick disks in its term.
    was_quick: bool,
    /// For a leader: the ticks that a write would gain under another leader. It rises by at most one each tick. When all disks have
    /// hung, the first ones to return therefore cause no election.
    gain: usize,
}

impl<R> RaftStage<R> {
    /// Whether one write to the log has lasted an election timeout.
    pub fn is_disk_stalled(&self) -> bool {
        self.disks.own.current_ticks() >= self.params.election_ticks
    }

    /// Sees each message of another member.
    pub(super) fn note_disk(&mut self, message: &Message) {
        match message.msg_type() {
            _ if message.term < self.raw.term() => {}
            MessageType::MsgHeartbeat => {
                self.disks.does_leader_compare = wire::compares_disks(message);
            }
            MessageType::MsgHeartbeatResp if self.raw.config().voters.contains(message.from) => {
                (self.disks.stated).insert(message.from, wire::write_ticks(message));
            }
            _ => {}
        }
    }

    /// Sees each message that the core emits. Returns whether it may be sent.
    pub(super) fn state_disk(&self, message: &mut Message) -> bool {
        match message.msg_type() {
            MessageType::MsgHeartbeat => wire::offer_comparison(message),
            MessageType::MsgHeartbeatResp => {
                return self.disks.own.admits_response(
                    message,
                    self.disks.does_leader_compare,
                    self.voter_count(),
                    self.params.election_ticks,
                );
            }
            _ => {}
        }
        true
    }

    fn voter_count(&self) -> usize {
        let voters = self.raw.progress().filter(|(_, it)| !it.is_learner);
        voters.count()
    }

    /// For a leader: the write ticks of a follower that it hears.
    fn stated_ticks(&self, id: MemberId) -> Option<usize> {
        (self.disks.stated.get(&id).copied()).filter(|_| self.is_heard(id))
    }

    /// For a leader: whether a follower that it hears might need a stalled voter to be elected.
    pub(super) fn may_election_stall(&self) -> bool {
        let mut stated = (self.disks.stated.keys()).filter_map(|id| self.stated_ticks(*id));
        self.voter_count() > SMALL_CLUSTER && stated.any(|it| it >= self.params.election_ticks)
    }

    /// The write ticks of the slowest member in the quickest quorum. A member without a value is in no quorum.
    fn quorum_ticks(
        &self,
        own: Option<usize>,
        of_follower: impl Fn(MemberId) -> Option<usize>,
    ) -> Option<usize> {
        let speed: u64 = self.raw.reached_by_quorum(|id| {
            let ticks = match id == self.params.id {
                true => own,
                false => of_follower(id),
            };
            ticks.map(|ticks| u64::MAX - ticks as u64)
        });
        (speed > 0).then(|| (u64::MAX - speed) as usize)
    }

    /// The write ticks of this leader, or of its quorum if that is slower. Its own clients wait for both.
    fn present_ticks(&self, own: usize) -> Option<usize> {
        let quorum = self.quorum_ticks(Some(own), |id| self.stated_ticks(id))?;
        Some(quorum.max(own))
    }

    /// The write ticks of the best quorum that another leader may have.
    ///
    /// A voter that this leader does not hear may be dead, or only cut off from it. Only an election can tell, so that voter counts with the
    /// cost of one. A leader that was elected with slow disks has seen the result, and tries again only after the interval of transfers.
    fn possible_ticks(&self) -> Option<usize> {
        let may_try = self.disks.was_quick || self.led_ticks() >= self.transfer_interval();
        let unheard = may_try.then_some(self.params.election_ticks);
        // This member can follow only one that it hears.
        let heard = (self.disks.stated.keys()).filter_map(|id| self.stated_ticks(*id));
        let own = heard.min().map(|it| it.max(self.disks.own.recent_ticks()));
        self.quorum_ticks(own, |id| self.stated_ticks(id).or(unheard))
    }

    /// Of the current followers with data whose writes take at most `ticks`, the one with the highest priority, and then the longest log.
    fn successor_within(&self, ticks: usize) -> Option<MemberId> {
        let matched = |id| (self.raw.progress().find(|it| it.0 == id)).map(|it| it.1.matched);
        let quick = (self.successors())
            .filter(|(_, id)| self.stated_ticks(*id).is_some_and(|it| it <= ticks));
        let best = quick.max_by_key(|&(priority, id)| (priority, matched(id)));
        best.map(|(_, id)| id)
    }

    /// Counts a tick of a leader, and transfers the leadership when that gains an election timeout. Returns whether the leader must
    /// step down, because it has no successor, or because the transfer takes another election timeout.
    fn compare_quorums(&mut self) -> bool {
        let (own, election_ticks) = (&self.disks.own, self.params.election_ticks);
        let (current, recent) = (own.current_ticks(), own.recent_ticks());
        let is_quick = (self.present_ticks(recent)).is_some_and(|it| it < election_ticks);
        self.disks.was_quick |= is_quick;
        let present = self.present_ticks(current).unwrap_or(current);
        let possible = self.possible_ticks().unwrap_or(usize::MAX);
        let successor = self.successor_within(possible);
        // While writes have one copy, the witness refuses its vote to a member that is not current.
        let difference = match successor.is_none() && self.witnesses.has_one_copy {
            true => 0,
            false => present.saturating_sub(possible),
        };
        let before = self.disks.gain;
        self.disks.gain = difference.min(before + 1);
        if before >= election_ticks || self.disks.gain < election_ticks {
            return self.disks.gain > 2 * election_ticks;
        }
        self.yield_leadership();
        if let Some(to) = successor {
            rare_branch!("a leader with a stalled disk transfers");
            self.raw.transfer_leader(to);
        }
        successor.is_none()
    }

    /// Counts a tick, and returns whether this member must be a follower that begins no campaign.
    pub(super) fn tick_disks(&mut self) -> bool {
        self.disks.own.tick();
        if self.is_disk_stalled() {
            self.yield_leadership();
        }
        if self.raw.is_leader() {
            return self.compare_quorums();
        }
        self.disks.stated.clear();
        (self.disks.was_quick, self.disks.gain) = (false, 0);
        // A candidate waits for the sync of its vote.
        self.is_disk_stalled() && self.raw.basic_status().soft_state.state == StateRole::Follower
    }
}
