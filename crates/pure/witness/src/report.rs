//! What a follower tells its leader in each heartbeat response, so that the leader can tell whether another one would commit sooner.

use std::collections::BTreeMap;

use ferrite_proto::{MemberId, Term};

use crate::write_timer::WriteTimer;

/// Election timeouts that a write may take while nothing shows that a quicker quorum exists. By default that is the request timeout. An
/// election without such a quorum may never end, so it is tried only when no client's write can succeed anyway.
pub const PATIENCE_TIMEOUTS: usize = 7;

/// Up to this many voters, any two are a quorum. A leader with a sound disk that needs a slow follower then has no better successor.
const SMALL_CLUSTER: usize = 3;

/// The content of one heartbeat response.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Report {
    /// [`WriteTimer::recent_ticks`]. It is 0 from etcd, which is silent while it writes.
    pub write_ticks: usize,
    /// The number of voters that hear no leader, and that this follower could elect one with. etcd does not tell.
    pub candidates: Option<usize>,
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

    /// The time for a challenge, which each voter gets that asks for a vote while this member follows a leader.
    ///
    /// Such a voter may hear no member at all, or have a slow disk. An answer within an election timeout shows that it
    /// hears this member, that it has no leader, and that its disk is quick. Other programs only refuse the pre-vote.
    pub fn now(&self) -> u64 {
        self.now
    }

    /// Notes the answer of a voter to a challenge, while this member follows a leader.
    pub fn note_answer(&mut self, from: MemberId, sent_at: Option<u64>) {
        let took = sent_at.and_then(|it| self.now.checked_sub(it));
        if took.is_some_and(|it| it < self.election_ticks as u64) {
            self.candidates.insert(from, 2 * self.election_ticks + 1);
        }
    }

    /// Notes a heartbeat, and whether its sender reads reports.
    pub fn note_heartbeat(&mut self, term: Term, does_leader_read: bool) {
        if term > self.term {
            self.candidates.clear();
            (self.term, self.does_leader_read) = (term, does_leader_read);
        }
    }

    /// Counts a tick.
    pub fn tick(&mut self) {
        self.now += 1;
        self.writes.tick();
        self.candidates.values_mut().for_each(|ticks| *ticks -= 1);
        self.candidates.retain(|_, ticks| *ticks > 0);
    }

    /// Returns the report for a heartbeat response; `None` if no response may be sent. A leader that reads no reports takes each
    /// response for a member that can commit. So a slow member gives way in its place, and is silent while it writes, as etcd always is.
    pub fn report(&self, voters: usize) -> Option<Report> {
        let report = Report {
            write_ticks: self.writes.recent_ticks(),
            candidates: Some(self.candidates.len()),
        };
        let timeouts = match voters > SMALL_CLUSTER && !self.candidates.is_empty() {
            true => 1,
            false => PATIENCE_TIMEOUTS,
        };
        let is_too_slow = report.write_ticks >= timeouts * self.election_ticks;
        (self.does_leader_read || !is_too_slow || self.writes.current_ticks() == 0)
            .then_some(report)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn candidates(reporter: &Reporter) -> Option<usize> {
        reporter.report(3)?.candidates
    }

    /// Challenges a voter, whose answer takes this many ticks. Returns the number of candidates after it.
    fn challenge(reporter: &mut Reporter, from: u64, ticks: usize) -> Option<usize> {
        let sent_at = reporter.now();
        (0..ticks).for_each(|_| reporter.tick());
        reporter.note_answer(MemberId(from), Some(sent_at));
        candidates(reporter)
    }

    #[test]
    fn a_candidate_counts_from_a_quick_answer_until_it_stops_answering_or_an_election_ends() {
        let mut reporter = Reporter::new(10);
        reporter.note_answer(MemberId(3), None);
        assert_eq!(challenge(&mut reporter, 3, 10), Some(0));
        assert_eq!(challenge(&mut reporter, 3, 9), Some(1));
        (0..20).for_each(|_| reporter.tick());
        assert_eq!(challenge(&mut reporter, 4, 0), Some(2));
        reporter.tick();
        assert_eq!(candidates(&reporter), Some(1));
        reporter.note_heartbeat(Term(3), true);
        assert_eq!(candidates(&reporter), Some(0));
    }
}
