//! Whether a member may stop.

use crate::Severity::Critical;
use crate::finding::Findings;
use crate::{Facts, Finding, Member, Topic, Witness};

/// Returns some of these voters, of which each has a connection to all others. Any of them can win an election if they are a quorum.
///
/// A voter that reaches a quorum is not enough: it may lack entries, and get no vote. The search drops the voter with the most missing links
/// until none is left. So it may find too few, but never too many.
pub fn connected<T>(mut voters: Vec<T>, lacks_link: impl Fn(&T, &T) -> bool) -> Vec<T> {
    loop {
        let missing = |(at, one): (usize, &T)| {
            let others = voters.iter().enumerate().filter(|(other, _)| *other != at);
            let apart =
                others.filter(|(_, other)| lacks_link(one, other) || lacks_link(other, one));
            (apart.count(), at)
        };
        match voters.iter().enumerate().map(missing).max() {
            Some((1.., worst)) => voters.remove(worst),
            _ => return voters,
        };
    }
}

#[derive(Clone, Copy)]
enum Voter<'a> {
    Member(&'a Member),
    Witness(&'a Witness),
}

impl<'a> Voter<'a> {
    fn id(self) -> u64 {
        match self {
            Voter::Member(it) => it.listed.id,
            Voter::Witness(it) => it.id,
        }
    }

    fn name(self) -> &'a str {
        match self {
            Voter::Member(it) => &it.name,
            Voter::Witness(it) => &it.name,
        }
    }

    /// Why it may not count for a quorum, to follow its name.
    fn fault(self, facts: &Facts) -> Option<&'static str> {
        let member = match self {
            Voter::Member(member) => member,
            Voter::Witness(it) => return (it.is_away() || it.is_false).then_some("is away"),
        };
        let Some(status) = &member.status else {
            return Some("does not answer");
        };
        let report = member.report.clone().unwrap_or_default();
        let is_corrupt = status.errors.iter().any(|it| it.contains("CORRUPT"));
        let lacks_writes = facts.has_one_copy() && !member.leads();
        [
            (status.leader == 0, "knows no leader"),
            (member.serves != Some(true) || lacks_writes, "is behind"),
            (report.has_hanging_disk(), "has a hanging disk"),
            (
                is_corrupt || report.is_damaged || report.data_differs,
                "has unsound data",
            ),
            (report.waits.iter().any(|it| it.state != "witness"), "waits"),
        ]
        .into_iter()
        .find_map(|(applies, fault)| applies.then_some(fault))
    }

    /// Whether it has a connection to `other`, if it tells that.
    fn reaches(self, other: Voter<'_>) -> Option<bool> {
        match (self, other) {
            (Voter::Member(it), _) => Some(it.report.as_ref()?.reaches(other.id())),
            (Voter::Witness(it), Voter::Member(member)) => it
                .is_connected
                .map(|_| !it.cut_off_from.contains(&member.name)),
            (Voter::Witness(_), Voter::Witness(_)) => None,
        }
    }

    /// Why its link to `other` does not count.
    fn missing_link(self, other: Voter<'_>) -> Option<String> {
        let (name, other_name) = (self.name(), other.name());
        match (self.reaches(other), other.reaches(self)) {
            (Some(false), _) => Some(format!("{name} is not connected to {other_name}")),
            (None, None) if self.id() < other.id() => Some(format!(
                "no metrics show whether {name} is connected to {other_name}"
            )),
            _ => None,
        }
    }
}

/// Returns why the member or witness with this ID may not stop now; `None` if the others would go on with every acknowledged write.
pub fn without(facts: &Facts, id: u64) -> Option<Finding> {
    let members = facts.members.iter().filter(|it| !it.is_learner());
    let all = (members.map(Voter::Member)).chain(facts.voting_witnesses().map(Voter::Witness));
    let (stopped, others): (Vec<_>, Vec<_>) = all.partition(|it| it.id() == id);
    let (name, voters) = (stopped.first()?.name(), facts.voters());
    let mut found = Findings::default();
    // Open connections outlive a certificate, so the cluster looks sound until a member starts again.
    for (member, report) in facts.reports() {
        for (file, _) in (report.certificates.iter()).filter(|(_, end)| *end < facts.unix_time) {
            let cause = format!(
                "the certificate {file} of {} has ended, so {name} may not connect again",
                member.name
            );
            found.add(
                (Critical, Topic::Certificate),
                cause,
                "copy a new one over it",
            );
        }
    }
    let (mut sound, mut causes) = (Vec::new(), Vec::new());
    for voter in others {
        match voter.fault(facts) {
            Some(fault) => causes.push(format!("{} {fault}", voter.name())),
            None => sound.push(voter),
        }
    }
    for one in &sound {
        let others = sound.iter().filter(|other| other.id() != one.id());
        causes.extend(others.filter_map(|other| one.missing_link(*other)));
    }
    let left = connected(sound, |one, other| one.missing_link(*other).is_some()).len();
    let result = format!("without {name}, {left} of {voters} voters are left, which is no quorum");
    let (cause, remedy) = match causes.is_empty() {
        _ if left > voters / 2 => return found.worst_first().pop(),
        true => (result, "add members first, or accept that writes stop"),
        false => (
            format!("{result}: {}", causes.join(", ")),
            "mend that first",
        ),
    };
    found.add((Critical, Topic::Quorum), cause, remedy);
    found.worst_first().pop()
}
