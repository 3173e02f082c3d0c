//! When `--force-new-cluster` is refused.

use ferrite_membership::Member;

use crate::answer::{Answers, Running, running_at};
use crate::directory::Identity;
use crate::join::place::of_cluster;

/// Why `--force-new-cluster` is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ForceRefusal {
    /// The others would end as removed, and their later writes would be lost.
    #[error(
        "--force-new-cluster: the member at {0} has a leader, or a quorum without this member. Remove the flag, or stop the other members first. To make a cluster of a copy, use etcdutl recover"
    )]
    Running(String),
    /// The flag was left in place.
    #[error(
        "--force-new-cluster: this data directory was restored as one of {0} members, and the flag would remove the others. Remove the flag, or restore with only this member in --initial-cluster"
    )]
    Restored(usize),
    /// The member would remove the others, and then wait outside raft.
    #[error(
        "--force-new-cluster: this member has --join, and runs at an unlisted address or is promised to a recovery. Remove the flag, and use etcdutl recover"
    )]
    Outside,
}

/// Checks the answers of the other members before `own` executes `--force-new-cluster`.
///
/// # Errors
/// [`ForceRefusal::Running`].
pub fn check_force(own: Identity, answers: &Answers) -> Result<(), ForceRefusal> {
    // etcd does not state its leader, and any quorum is about to have one.
    let has_quorum = |member: &Running| {
        let runs = |voter: &&Member| {
            let answer = running_at(answers, &voter.peer_urls);
            voter.id != own.member_id && answer.is_some_and(|it| it.agrees_with(member))
        };
        member.cluster.voters().filter(runs).count() > member.cluster.voters().count() / 2
    };
    let mut members = of_cluster(own, answers);
    let found = members.find(|(_, it)| it.is_led() || has_quorum(it));
    found.map_or(Ok(()), |(url, _)| Err(ForceRefusal::Running(url.clone())))
}
