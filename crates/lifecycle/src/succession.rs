//! How the membership records an unfinished rejoin, so that any leader can continue it.
//!
//! etcd stores nothing about a member but its ID, URLs, name and role. So a lost voter keeps its real URLs inside a placeholder,
//! and the ID of a successor follows from that of its predecessor.

use std::iter::successors;

use ferrite_membership::{Cluster, Member, member_id};
use ferrite_proto::MemberId;

/// A placeholder is a URL at which no member listens. Connecting to it resolves no name and sends nothing.
const PLACEHOLDER: (&str, &str) = ("unix://vacated-", ":0");
/// A data directory finds its way back after at most this many rejoins in each role. The limit bounds the search.
const GENERATIONS_MAX: usize = 32;

/// Returns the placeholder that records a peer URL.
pub(crate) fn placeholder(url: &str) -> String {
    let escape = |byte: u8| match byte.is_ascii_alphanumeric() || b".-".contains(&byte) {
        true => char::from(byte).to_string(),
        false => format!("_{byte:02x}"),
    };
    let escaped: String = url.bytes().map(escape).collect();
    [PLACEHOLDER.0, &escaped, PLACEHOLDER.1].concat()
}

/// Returns the URL that a placeholder records.
fn recorded_url(placeholder: &str) -> Option<String> {
    let escaped = placeholder.strip_prefix(PLACEHOLDER.0)?;
    let mut parts = escaped.strip_suffix(PLACEHOLDER.1)?.split('_');
    let mut bytes = parts.next()?.as_bytes().to_vec();
    for part in parts {
        let (code, rest) = part.split_at_checked(2)?;
        bytes.push(u8::from_str_radix(code, 16).ok()?);
        bytes.extend(rest.bytes());
    }
    String::from_utf8(bytes).ok()
}

/// Whether a member has given its peer URLs up for a successor.
pub fn is_vacated(member: &Member) -> bool {
    (member.peer_urls.iter()).any(|url| url.starts_with(PLACEHOLDER.0))
}

/// The URLs at which a member listens if it runs.
pub fn real_urls(member: &Member) -> Vec<String> {
    let real = |url: &String| recorded_url(url).unwrap_or_else(|| url.clone());
    member.peer_urls.iter().map(real).collect()
}

/// Whether two lists have the same URLs in any order.
pub fn same_urls(one: &[String], other: &[String]) -> bool {
    one.len() == other.len() && one.iter().all(|url| other.contains(url))
}

/// Whether `cluster` lists a member with other URLs than these.
pub(crate) fn is_misplaced(cluster: &Cluster, id: MemberId, urls: &[String]) -> bool {
    cluster
        .member(id)
        .is_some_and(|it| !same_urls(&real_urls(it), urls))
}

/// The ID that follows a lost one. It tells whether the member is to vote.
fn successor(lost_id: MemberId, votes: bool) -> MemberId {
    let role = match votes {
        true => "rejoined voter",
        false => "rejoined learner",
    };
    member_id(&[format!("{lost_id:x}")], role, None)
}

/// The first ID after `lost_id` that the cluster has never had.
pub(crate) fn unused_successor(cluster: &Cluster, lost_id: MemberId, votes: bool) -> MemberId {
    let mut id = successor(lost_id, votes);
    while cluster.is_removed(id) || cluster.member(id).is_some() {
        id = successor(id, votes);
    }
    id
}

/// Whether rejoins lead from one of the two IDs to the other. An ID from `member add` is related to no earlier one.
pub fn are_related(one: MemberId, other: MemberId) -> bool {
    let line = |first, votes| successors(Some(first), move |id| Some(successor(*id, votes)));
    // An operator can promote a learner, and a voter never becomes a learner.
    let descendants = |first| {
        let learners = line(first, false).take(GENERATIONS_MAX);
        learners.flat_map(move |id| line(id, true).take(GENERATIONS_MAX))
    };
    (descendants(one).zip(descendants(other))).any(|(a, b)| a == other || b == one)
}

/// Returns the learner that succeeds a voter, and is to be promoted.
pub fn returning_voter(cluster: &Cluster) -> Option<&Member> {
    cluster.learners().find(|it| succeeds_voter(cluster, it.id))
}

/// Whether a rejoin has derived this ID for a member that is to vote.
pub fn succeeds_voter(cluster: &Cluster, id: MemberId) -> bool {
    let mut lost_ids = cluster.removed.iter().chain(cluster.members.keys());
    lost_ids.any(|lost| successor(*lost, true) == id)
}

/// Whether a learner must not be promoted, because its predecessor still counts as a voter.
pub fn awaits_removal(cluster: &Cluster, id: MemberId) -> bool {
    (cluster.voters()).any(|voter| is_vacated(voter) && voter.id != id && are_related(voter.id, id))
}

/// The entries of a membership that belong to one set of peer URLs.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Entries<'a> {
    /// The member that has these URLs.
    pub(crate) holder: Option<&'a Member>,
    /// The voter whose placeholder records them.
    pub(crate) vacated: Option<&'a Member>,
    /// The successor that the removal of a learner has named, until it is added.
    pub(crate) named: Option<&'a Member>,
}

impl<'a> Entries<'a> {
    pub(crate) fn at(cluster: &'a Cluster, urls: &[String]) -> Entries<'a> {
        let same = |its: &[String]| same_urls(its, urls);
        Entries {
            holder: (cluster.members.values()).find(|m| !is_vacated(m) && same(&m.peer_urls)),
            vacated: (cluster.voters()).find(|m| is_vacated(m) && same(&real_urls(m))),
            named: cluster.successors.values().find(|m| same(&m.peer_urls)),
        }
    }

    pub(crate) fn iter(self) -> impl Iterator<Item = &'a Member> {
        [self.holder, self.vacated, self.named]
            .into_iter()
            .flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_placeholder_records_any_url() {
        let plain = "unix://vacated-https_3a_2f_2fetcd-0.etcd_3a2380:0";
        assert_eq!(placeholder("https://etcd-0.etcd:2380"), plain);
        for url in [
            "http://[fe80::1%25eth0]:1",
            "unix://a_5f:0",
            "http://узел:1",
        ] {
            assert_eq!(recorded_url(&placeholder(url)).as_deref(), Some(url));
        }
        for invalid in ["_", "_z1", "_ff", "_1я"] {
            assert_eq!(recorded_url(&format!("unix://vacated-{invalid}:0")), None);
        }
    }

    #[test]
    fn only_rejoins_relate_ids() {
        let promoted = successor(successor(MemberId(7), false), false);
        let last = successor(successor(promoted, true), true);
        assert!(are_related(MemberId(7), last) && are_related(last, MemberId(7)));
        assert!(!are_related(MemberId(8), last));
    }
}
