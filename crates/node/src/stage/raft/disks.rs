//! What a member does about slow disks. A leader gives way if another leader could commit an election timeout sooner.
//!
//! A member with a stalled disk exchanges heartbeats, so raft's own check of the quorum does not notice it. Instead, each follower
//! adds a [`Report`] to its heartbeat responses, and the leader compares the quorum that it has with the one that each follower would have.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use ferrite_injected_bugs::rare_branch;
use ferrite_proto::MemberId;
use ferrite_proto::raftpb::{Message, MessageType};
use ferrite_raft::StateRole;
use ferrite_witness::{PATIENCE_TIMEOUTS, Report, Reporter};

use super::{Effects, PersistJob, RaftStage};

/// What one member knows about its own disk and those of the others.
#[derive(Debug, Clone)]
pub(super) struct Disks {
    pub(super) own: Reporter,
    /// For a leader: the last report of each follower, and the ticks since its last response.
    reports: BTreeMap<MemberId, (Report, usize)>,
    /// For a leader: the ticks that a write would gain under another leader. It rises by at most one each tick. When all disks have
    /// hung, the first ones to return therefore cause no election.
    gain: usize,
}

impl Disks {
    pub(super) fn new(election_ticks: usize) -> Disks {
        Disks {
            own: Reporter::new(election_ticks),
            reports: BTreeMap::new(),
            gain: 0,
        }
    }
}

impl<R> RaftStage<R> {
    /// Whether one write to the log has lasted an election timeout.
    pub fn is_disk_stalled(&self) -> bool {
        self.disks.own.writes.current_ticks() >= self.params.election_ticks
    }

    /// Sees each message of another member. Returns whether raft may handle it.
    pub(super) fn note_report(&mut self, message: &Message, effects: &mut Effects<R>) -> bool {
        let (from, kind) = (message.from, message.msg_type());
        self.disks.own.note(message);
        let is_voter = self.raw.config().voters.contains(from);
        if Reporter::is_challenge(message) {
            if is_voter && !self.knows_leader() {
                self.answer_challenge(message, effects);
            }
            return false;
        }
        if !is_voter || !self.knows_leader() {
            return !Reporter::is_answer(message);
        }
        if self.raw.is_leader() {
            match (kind, self.disks.reports.get_mut(&from)) {
                _ if message.term != self.raw.term() => {}
                (MessageType::MsgHeartbeatResp, _) => {
                    self.disks.reports.insert(from, (Report::read(message), 0));
                }
                (MessageType::MsgAppResp, Some((_, age))) => *age = 0,
                _ => {}
            }
            return true;
        }
        if let Some(context) = self.disks.own.note_voter(message) {
            effects.send.push(Message {
                msg_type: MessageType::MsgPreVote as i32,
                from: self.params.id,
                to: from,
                term: self.raw.term() + 1,
                context: context.into(),
                ..Message::default()
            });
        }
        // etcd's refusal of a challenge may have a higher term, which must not cost this member its leader.
        kind != MessageType::MsgPreVoteResp
    }

    /// Answers after a sync, because a member that is cut off has nothing else to write that would show a slow disk.
    fn answer_challenge(&mut self, challenge: &Message, effects: &mut Effects<R>) {
        let answer = Message {
            msg_type: MessageType::MsgPreVoteResp as i32,
            from: self.params.id,
            to: challenge.from,
            term: self.last_hard_state.term,
            reject: true,
            context: challenge.context.clone(),
            ..Message::default()
        };
        effects.persist.push(self.sync_job(vec![answer]));
    }

    /// A job that only tries the disk, by writing the newest hard state again.
    pub(super) fn sync_job(&mut self, responses: Vec<Message>) -> PersistJob {
        self.deferred = None;
        PersistJob {
            hard_state: Some(self.last_hard_state),
            responses,
            must_sync: true,
            ..PersistJob::default()
        }
    }

    /// Sees each message that the core emits. Returns whether it may be sent.
    pub(super) fn add_report(&self, message: &mut Message) -> bool {
        match message.msg_type() {
            MessageType::MsgHeartbeat => Report::request(message),
            MessageType::MsgHeartbeatResp => {
                let voters = self.raw.progress().filter(|(_, it)| !it.is_learner);
                return self.disks.own.complete(message, voters.count());
            }
            _ => {}
        }
        true
    }

    /// For a leader: the report of a follower that it hears.
    pub(super) fn report_of(&self, id: MemberId) -> Option<Report> {
        (self.disks.reports.get(&id).map(|it| it.0)).filter(|_| self.is_heard(id))
    }

    /// The write ticks of the slowest member in the quickest quorum. `of_unheard` gives those of a voter that can take part although
    /// this leader does not hear it.
    fn quorum_ticks(
        &self,
        own: usize,
        of_unheard: impl Fn(MemberId) -> Option<usize>,
    ) -> Option<usize> {
        let speed: u64 = self.raw.reached_by_quorum(|id| {
            let ticks = match self.report_of(id) {
                _ if id == self.params.id => own,
                Some(report) => report.write_ticks,
                None => of_unheard(id)?,
            };
            Some(u64::MAX - ticks as u64)
        });
        (speed > 0).then(|| (u64::MAX - speed) as usize)
    }

    /// The write ticks of the quickest quorum around a follower.
    ///
    /// A voter that this leader does not hear may be dead, or only cut off from it. It counts as quick if that follower reports it, and
    /// otherwise only once the patience has ended.
    fn ticks_around(&self, follower: MemberId) -> Option<usize> {
        let report = self.report_of(follower)?;
        let candidates = report.candidates.unwrap_or(0);
        let mut unheard = self.raw.config().voters.ids();
        unheard.retain(|id| *id != self.params.id && !self.is_heard(*id));
        let of_unheard = |id| match unheard.iter().take(candidates).any(|it| *it == id) {
            true => Some(0),
            false => Some((PATIENCE_TIMEOUTS - 1) * self.params.election_ticks),
        };
        let quorum = self.quorum_ticks(self.disks.own.writes.recent_ticks(), of_unheard)?;
        Some(quorum.max(report.write_ticks))
    }

    /// Of the current followers with data that would commit in fewer `ticks`, the best one. Within an election timeout, the priority
    /// decides, and then the longest log.
    fn successor_below(&self, ticks: usize) -> Option<MemberId> {
        let matched = |id| (self.raw.progress().find(|it| it.0 == id)).map(|it| it.1.matched);
        let ranks = self.successors().filter_map(|(priority, id)| {
            let around = self.ticks_around(id).filter(|it| *it < ticks)?;
            let speed = Reverse(around / self.params.election_ticks);
            Some((speed, priority, matched(id), id))
        });
        ranks.max().map(|(.., id)| id)
    }

    /// For a leader: whether its quorum may be silent only because their disks are as slow as its own. A follower of etcd is silent while
    /// it writes, and a leader of etcd does not count that time towards the check of its quorum.
    pub(super) fn excuses_silence(&self) -> bool {
        let (writes, election_ticks) = (&self.disks.own.writes, self.params.election_ticks);
        if writes.current_ticks() == 0 || writes.recent_ticks() < election_ticks / 2 {
            return false;
        }
        let age_max =
            (2 * writes.recent_ticks() + election_ticks).min(PATIENCE_TIMEOUTS * election_ticks);
        let may_write = |id| {
            let report = self.disks.reports.get(&id);
            report.is_some_and(|(report, age)| report.candidates.is_none() && *age < age_max)
        };
        let counts = |id| id == self.params.id || self.is_heard(id) || may_write(id);
        self.raw.reached_by_quorum(|id| counts(id).then_some(1u64)) > 0
    }

    /// Counts a tick of a leader, and transfers the leadership when that gains an election timeout. Returns whether the leader must
    /// step down, because it has no successor, or because the transfer takes another election timeout.
    fn compare_quorums(&mut self) -> bool {
        let election_ticks = self.params.election_ticks;
        // A leader needs its own disk for snapshots and changes of the membership, also if its quorum does not.
        let own = self.disks.own.writes.current_ticks();
        let quorum = self.quorum_ticks(own, |_| None);
        let present = quorum.unwrap_or(0).max(own);
        // A witness gets only what the leader has stored.
        let serves = quorum.is_some_and(|it| it < election_ticks)
            && self.has_room_ahead()
            && !self.changes.has_unstored()
            && !self.has_witness();
        let successor = self.successor_below(present);
        let around = (self.disks.reports.keys()).filter_map(|id| self.ticks_around(*id));
        let difference = match around.min() {
            _ if self.witness_bars_followers(present) => 0,
            _ if successor.is_none() && serves => 0,
            best => present.saturating_sub(best.unwrap_or(usize::MAX)),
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
            self.disks.reports.values_mut().for_each(|it| it.1 += 1);
            return self.compare_quorums();
        }
        self.disks.reports.clear();
        self.disks.gain = 0;
        // A candidate waits for the sync of its vote.
        self.is_disk_stalled() && self.raw.basic_status().soft_state.state == StateRole::Follower
    }
}
