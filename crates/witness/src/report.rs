//! What a follower tells its leader in each heartbeat response, so that the leader can tell whether another one would commit sooner.

use std::collections::BTreeMap;

use ferrite_proto::raftpb::{Message, MessageType};
use ferrite_proto::{LogIndex, MemberId, Term};

use crate::write_timer::WriteTimer;

/// Election timeouts that a write may take while nothing shows that a quicker quorum exists. By default that is the request timeout. An
/// election without such a quorum may never end, so it is tried only when no client's write can succeed anyway.
pub const PATIENCE_TIMEOUTS: usize = 7;

/// Up to this many voters, any two are a quorum. A leader with a sound disk that needs a slow follower then has no better successor.
const SMALL_CLUSTER: usize = 3;

/// The content of one heartbeat response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Report {
    /// [`WriteTimer::recent_ticks`]. It is 0 from etcd, which is silent while it writes.
    pub write_ticks: usize,
    /// The number of voters that hear no leader, and that this follower could elect one with. etcd does not tell.
    pub candidates: Option<usize>,
}

impl Report {
    /// Marks the heartbeat of a leader that reads reports.
    pub fn request(heartbeat: &mut Message) {
        heartbeat.reject = true;
    }

    /// Reads a heartbeat response.
    pub fn read(response: &Message) -> Report {
        let number = |field: LogIndex| field.0.min(u32::MAX.into()) as usize;
        Report {
            write_ticks: number(response.index),
            candidates: number(response.reject_hint).checked_sub(1),
        }
    }

    /// Adds this report to a heartbeat response.
    pub fn write(self, response: &mut Message) {
        response.index = LogIndex(self.write_ticks as u64);
        response.reject_hint = LogIndex(self.candidates.map_or(0, |it| it as u64 + 1));
    }
}

/// Collects the reports of one member.
#[derive(Debug, Clone)]
pub struct Reporter {
    /// The writes of its log.
    pub writes: WriteTimer,
    election_ticks: usize,
    /// The number of ticks so far.
    now: u64,
    /// The voters that have answered a challenge, each with the ticks until it must have asked again.
    candidates: BTreeMap<MemberId, usize>,
    /// The term of the newest heartbeat.
    term: Term,
    does_leader_read: bool,
}

impl Reporter {
    /// Starts without a leader.
    pub fn new(election_ticks: usize) -> Reporter {
        Reporter {
            writes: WriteTimer::default(),
            election_ticks,
            now: 0,
            candidates: BTreeMap::new(),
            term: Term::ZERO,
            does_leader_read: false,
        }
    }

    /// Whether a message is a challenge: a request for a pre-vote with an empty log, which no candidate has.
    pub fn is_challenge(message: &Message) -> bool {
        message.msg_type() == MessageType::MsgPreVote && message.log_term == Term::ZERO
    }

    /// Whether a message answers a challenge. Only Ferrite repeats the context, and only after a sync of its log.
    pub fn is_answer(message: &Message) -> bool {
        message.msg_type() == MessageType::MsgPreVoteResp && !message.context.is_empty()
    }

    /// Sees each message of a voter, while this member follows a leader. Returns the context of a challenge, if the sender must get one.
    ///
    /// A voter that asks for votes may hear no member at all, or have a slow disk. An answer within an election timeout shows that it
    /// hears this member, that it has no leader, and that its disk is quick. Other programs only refuse the pre-vote.
    pub fn note_voter(&mut self, message: &Message) -> Option<Vec<u8>> {
        if Reporter::is_answer(message) {
            let sent_at = u64::from_le_bytes(message.context[..].try_into().ok()?);
            if self.now.checked_sub(sent_at)? < self.election_ticks as u64 {
                (self.candidates).insert(message.from, 2 * self.election_ticks + 1);
            }
        }
        let asks = matches!(
            message.msg_type(),
            MessageType::MsgPreVote | MessageType::MsgVote
        );
        (asks && !Reporter::is_challenge(message)).then(|| self.now.to_le_bytes().to_vec())
    }

    /// Sees each message of another member.
    pub fn note(&mut self, message: &Message) {
        if message.msg_type() == MessageType::MsgHeartbeat && message.term > self.term {
            self.candidates.clear();
            (self.term, self.does_leader_read) = (message.term, message.reject);
        }
    }

    /// Counts a tick.
    pub fn tick(&mut self) {
        self.now += 1;
        self.writes.tick();
        self.candidates.values_mut().for_each(|ticks| *ticks -= 1);
        self.candidates.retain(|_, ticks| *ticks > 0);
    }

    /// Adds the report to a heartbeat response, and returns whether the response may be sent. A leader that reads no reports takes each
    /// response for a member that can commit. So a slow member gives way in its place, and is silent while it writes, as etcd always is.
    pub fn complete(&self, response: &mut Message, voters: usize) -> bool {
        let report = Report {
            write_ticks: self.writes.recent_ticks(),
            candidates: Some(self.candidates.len()),
        };
        report.write(response);
        let timeouts = match voters > SMALL_CLUSTER && !self.candidates.is_empty() {
            true => 1,
            false => PATIENCE_TIMEOUTS,
        };
        let is_too_slow = report.write_ticks >= timeouts * self.election_ticks;
        self.does_leader_read || !is_too_slow || self.writes.current_ticks() == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(kind: MessageType, from: u64, term: u64) -> Message {
        Message {
            msg_type: kind as i32,
            from: MemberId(from),
            term: Term(term),
            log_term: Term(1),
            ..Message::default()
        }
    }

    fn candidates(reporter: &Reporter) -> Option<usize> {
        let mut response = Message::default();
        reporter.complete(&mut response, 3);
        Report::read(&response).candidates
    }

    /// Challenges a voter, whose answer takes this many ticks. Returns the number of candidates after it.
    fn challenge(reporter: &mut Reporter, from: u64, ticks: usize) -> Option<usize> {
        let context = reporter.note_voter(&message(MessageType::MsgPreVote, from, 3));
        (0..ticks).for_each(|_| reporter.tick());
        let answer = Message {
            context: context.expect("a challenge").into(),
            ..message(MessageType::MsgPreVoteResp, from, 2)
        };
        assert_eq!(reporter.note_voter(&answer), None);
        candidates(reporter)
    }

    #[test]
    fn a_candidate_counts_from_a_quick_answer_until_it_stops_answering_or_an_election_ends() {
        let mut reporter = Reporter::new(10);
        reporter.note_voter(&message(MessageType::MsgPreVoteResp, 3, 2));
        assert_eq!(challenge(&mut reporter, 3, 10), Some(0));
        assert_eq!(challenge(&mut reporter, 3, 9), Some(1));
        (0..20).for_each(|_| reporter.tick());
        assert_eq!(challenge(&mut reporter, 4, 0), Some(2));
        reporter.tick();
        assert_eq!(candidates(&reporter), Some(1));
        reporter.note(&message(MessageType::MsgHeartbeat, 1, 3));
        assert_eq!(candidates(&reporter), Some(0));
    }

    #[test]
    fn a_challenge_causes_no_other_one() {
        let mut challenge = message(MessageType::MsgPreVote, 3, 3);
        challenge.log_term = Term::ZERO;
        assert_eq!(Reporter::new(10).note_voter(&challenge), None);
    }
}
