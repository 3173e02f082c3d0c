//! Decides what follows when a member compares its data with that of the others. Each member judges only itself.
//!
//! # Why this stops no healthy member
//!
//! The same entries give the same data, so two hashes of the same revisions differ only if one member is wrong. Only a majority can
//! tell which one.
//!
//! 1. Only a hash of exactly the requested revisions counts. Silence, an error and an answer of etcd count for neither side.
//!    A member that provably cannot have those revisions takes [`NO_SUCH_DATA`] as its own hash.
//! 2. The majority is that of all voters with data, whether they answer or not. It has at least two members, because one hash
//!    against another decides nothing. So at most a minority stops serving.
//! 3. A copy repeats the faults of its source, and must not help that source to a majority. So learners outvote no member.
//!    Neither does a voter that has received its database, until it has seen every other voter of Ferrite agree.
//!
//! An outvoted member gets the database of the majority by a [repair](crate::repair), which keeps the old file.

use std::collections::BTreeMap;
use std::time::Duration;

use ferrite_proto::MemberId;
use serde::{Deserialize, Serialize};

use crate::{Backoff, State, Wait};

/// Shortest time between two regular comparisons. It is also the default interval of etcd's check of compaction hashes.
const INTERVAL_MIN: Duration = Duration::from_secs(60);
/// The interval is at least this multiple of the time that one hash takes. Each of five members computes five hashes in an
/// interval, which then takes 1% of a processor.
const INTERVAL_PER_WORK: u32 = 500;

/// The hash of a member for revisions that the same entries have given only to the others.
pub const NO_SUCH_DATA: u64 = u64::MAX;

/// The revisions that a hash covers: the keys at `from`, and the changes up to `to`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Span {
    /// No member of the comparison has compacted beyond this revision.
    pub from: i64,
    /// Each member of the comparison has applied this revision.
    pub to: i64,
}

/// What another voter says about a span.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum Answer {
    /// It has hashed the span.
    Hashed {
        /// The hash.
        hash: u64,
        /// Whether it has received its database, and has not seen [`Round::is_unanimous`] since.
        is_copy: bool,
    },
    /// It has only these revisions, although it has applied all that is committed.
    Has(Span),
    /// It does not answer, or answers with an error.
    #[serde(skip)]
    Silent,
    /// It runs a program that does not compare.
    #[serde(skip)]
    OtherProgram,
}

/// What a member concludes about its own data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// A majority has the same data.
    Agreed,
    /// These members are a majority, and have the same other data. The member stops serving, and fetches a database from them.
    Outvoted(Vec<MemberId>),
    /// These members have other data, and there is no majority. The member serves, and an operator decides.
    Disputed(Vec<MemberId>),
    /// Too few members have answered, and none of them differs.
    Unknown,
}

/// One comparison.
#[derive(Debug, Clone)]
pub struct Round {
    /// The hash of this member.
    pub own: u64,
    /// Whether this member is a voter.
    pub is_voter: bool,
    /// One answer for each other voter with data.
    pub answers: BTreeMap<MemberId, Answer>,
}

impl Round {
    /// The verdict of the answers so far. Further answers do not change [`Verdict::Agreed`] or [`Verdict::Outvoted`] into another kind.
    pub fn verdict(&self) -> Verdict {
        let (same, other): (Vec<_>, Vec<_>) = self.hashes().partition(|it| it.1 == self.own);
        let opponents = self.opponents();
        if same.len() + usize::from(self.is_voter) >= self.majority() {
            Verdict::Agreed
        } else if opponents.len() >= self.majority().max(2) {
            Verdict::Outvoted(opponents)
        } else if other.is_empty() {
            Verdict::Unknown
        } else {
            Verdict::Disputed(other.into_iter().map(|it| it.0).collect())
        }
    }

    /// Whether the missing answers could outvote this member. A member that starts waits for them, for a limited time.
    pub fn may_be_outvoted(&self) -> bool {
        self.opponents().len() + self.missing() >= self.majority().max(2)
    }

    /// Whether every other voter of Ferrite has the same data.
    pub fn is_unanimous(&self) -> bool {
        self.missing() == 0 && self.hashes().all(|it| it.1 == self.own)
    }

    /// The span to compare instead of `span`, if the others have answered only that they lack revisions. A member whose revision is
    /// wrong would otherwise never be compared. It is the part that all have, or else what the others have in common.
    pub fn next_span(&self, span: Span) -> Option<Span> {
        let common = |one: Span, other: Span| Span {
            from: one.from.max(other.from),
            to: one.to.min(other.to),
        };
        let others = self.other_spans().reduce(common)?;
        let mut choices = [common(others, span), others].into_iter();
        (choices.find(|it| it.from <= it.to)).filter(|it| *it != span && self.hashes().count() == 0)
    }

    /// Whether all members that have stated their revisions end before `span`, although they have applied the same entries.
    pub fn is_beyond_others(&self, span: Span) -> bool {
        self.other_spans().all(|has| has.to < span.from)
    }

    fn other_spans(&self) -> impl Iterator<Item = Span> {
        self.answers.values().filter_map(|answer| match answer {
            Answer::Has(has) => Some(*has),
            _ => None,
        })
    }

    fn majority(&self) -> usize {
        (self.answers.len() + usize::from(self.is_voter)) / 2 + 1
    }

    fn missing(&self) -> usize {
        let is_missing = |answer: &&Answer| matches!(answer, Answer::Has(_) | Answer::Silent);
        self.answers.values().filter(is_missing).count()
    }

    /// Each voter that has hashed the span, with its hash, and whether it is a copy.
    fn hashes(&self) -> impl Iterator<Item = (MemberId, u64, bool)> {
        self.answers
            .iter()
            .filter_map(|(id, answer)| match *answer {
                Answer::Hashed { hash, is_copy } => Some((*id, hash, is_copy)),
                _ => None,
            })
    }

    /// The largest group of voters that have the same other hash, and are no copies.
    fn opponents(&self) -> Vec<MemberId> {
        let mut groups = BTreeMap::<u64, Vec<MemberId>>::new();
        for (id, hash, _) in self.hashes().filter(|it| it.1 != self.own && !it.2) {
            groups.entry(hash).or_default().push(id);
        }
        groups
            .into_values()
            .max_by_key(Vec::len)
            .unwrap_or_default()
    }
}

impl Verdict {
    /// The verdict after another round about the same database. A member that falls silent ends no difference.
    #[must_use]
    pub fn updated_by(self, round: &Round) -> Verdict {
        match (self, round.verdict()) {
            (_, verdict @ (Verdict::Agreed | Verdict::Outvoted(_))) => verdict,
            (_, verdict) if round.is_unanimous() => verdict,
            (earlier @ Verdict::Outvoted(_), _)
            | (earlier @ Verdict::Disputed(_), Verdict::Unknown) => earlier,
            (_, verdict) => verdict,
        }
    }

    /// The wait that a member publishes. `name` returns the name of a member.
    pub fn wait(&self, name: impl Fn(MemberId) -> String) -> Option<Wait> {
        let names = |ids: &[MemberId]| {
            let mut names = Vec::from_iter(ids.iter().copied().map(&name));
            names.sort();
            names.join(", ")
        };
        let (reason, way_out) = match self {
            Verdict::Agreed | Verdict::Unknown => return None,
            Verdict::Outvoted(ids) => (
                format!(
                    "the data of this member differs from that of the majority ({}), so it serves no client",
                    names(ids)
                ),
                "The repair fetches the database of the majority. If the repair waits too, follow its way out",
            ),
            Verdict::Disputed(ids) => (
                format!(
                    "the data of this member differs from that of {}, and no majority decides which is right",
                    names(ids)
                ),
                "Start the other members. If all run, replace the member with the wrong data; see docs/recover/README.md",
            ),
        };
        Some(Wait {
            state: State::Differs,
            reason,
            way_out,
        })
    }
}

/// The pauses between the comparisons of a member.
#[derive(Debug, Clone)]
pub struct Schedule(Backoff);

impl Default for Schedule {
    fn default() -> Self {
        Schedule(Backoff::up_to(Duration::MAX / 4))
    }
}

impl Schedule {
    /// The pause after a round in which the member's own hash has taken `work`. It is short while answers are missing that could
    /// decide. `None` stands for a round that has failed.
    pub fn pause(&mut self, round: Option<&Round>, work: Duration) -> Duration {
        let interval = INTERVAL_MIN.max(work.saturating_mul(INTERVAL_PER_WORK));
        match round.is_some_and(|it| it.missing() == 0 || it.verdict() == Verdict::Agreed) {
            true => {
                self.0.reset();
                interval
            }
            false => self.0.pause().min(interval),
        }
    }
}
