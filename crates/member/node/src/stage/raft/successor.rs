//! Which follower gets the leadership. The cause decides who qualifies, and one order decides among those.

use std::cmp::Reverse;

use ferrite_proto::{LogIndex, MemberId};

/// Why a leader hands over.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// It has an obstacle, such as damage, that it cannot see at its followers.
    Obstacle,
    /// A commit takes this many ticks under this leader.
    SlowCommits(usize),
    /// Its database is stalled.
    StalledDatabase,
    /// It has the priority 0.
    Priority,
}

/// A voter with data, as its leader knows it.
#[derive(Debug, Clone, Copy, Default)]
pub struct Candidate {
    pub id: MemberId,
    pub priority: u64,
    pub matched: LogIndex,
    /// For how many ticks it has answered and kept up.
    pub steady_ticks: usize,
    /// Whether it answers, and has every committed entry.
    pub is_complete: bool,
    /// Whether it stores and applies entries.
    pub is_sound: bool,
    /// The ticks that a commit would take under it; `None` if it is silent.
    pub commit_ticks: Option<usize>,
}

/// Chooses the quickest candidate, in whole election timeouts. Then a sound one wins, then the priority, the longest log and the next ID.
pub fn choose(
    leader: MemberId,
    cause: Cause,
    election_ticks: usize,
    candidates: impl Iterator<Item = Candidate>,
) -> Option<MemberId> {
    let qualifies = |it: &Candidate| match cause {
        Cause::Obstacle => it.is_complete,
        _ if it.steady_ticks == 0 => false,
        Cause::SlowCommits(ticks) => it.commit_ticks.is_some_and(|it| it < ticks),
        Cause::StalledDatabase => it.is_sound,
        Cause::Priority => it.priority > 0,
    };
    let rank = |it: &Candidate| {
        let speed = it.commit_ticks.map(|it| Reverse(it / election_ticks));
        // Two preferred members with an obstacle would pass the leadership back and forth. By the IDs, each voter gets its turn.
        let merit = (cause != Cause::Obstacle).then_some((it.priority, it.matched));
        (
            speed,
            it.is_sound,
            merit,
            Reverse(it.id.0.wrapping_sub(leader.0)),
        )
    };
    candidates
        .filter(qualifies)
        .max_by_key(rank)
        .map(|it| it.id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_criterion_outranks_the_later_ones() {
        let candidate = |(id, commit_ticks, is_sound, priority, matched)| Candidate {
            id: MemberId(id),
            priority,
            matched: LogIndex(matched),
            steady_ticks: 1,
            is_complete: true,
            is_sound,
            commit_ticks: Some(commit_ticks),
        };
        let best_first = [
            (4, 9, true, 2, 1),
            (3, 0, true, 1, 2),
            (9, 0, true, 1, 1),
            (1, 0, true, 1, 1),
            (7, 0, false, 3, 3),
            (6, 10, true, 4, 4),
        ]
        .map(candidate);
        let chosen =
            |cause, from: usize| choose(MemberId(5), cause, 10, best_first[from..].iter().copied());
        for (from, best) in best_first.iter().enumerate() {
            assert_eq!(chosen(Cause::SlowCommits(11), from), Some(best.id));
        }
        assert_eq!(chosen(Cause::SlowCommits(10), 5), None);
        assert_eq!(chosen(Cause::StalledDatabase, 4), Some(MemberId(6)));
        assert_eq!(chosen(Cause::Obstacle, 0), Some(MemberId(9)));
    }
}
