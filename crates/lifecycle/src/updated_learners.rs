//! Keeps a learner whose peer URLs were updated from splitting the membership.
//!
//! etcd before 3.7 lists such a learner as a voter, while its raft still counts a learner. It then refuses to apply the promotion, and
//! counts a smaller quorum than the other members for good. Among members of that version the leader refuses too, so nothing splits.

use ferrite_membership::{Cluster, Member, Version};
use ferrite_proto::MemberId;

use crate::answer::{Answer, Answers};
use crate::succession::{real_urls, same_urls};

/// The first version whose members keep a learner a learner when they update its URLs.
const KEEPS_LEARNERS_SINCE: Version = Version::new(3, 7, 0);

/// Why a learner must not be promoted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Objection {
    /// This member would refuse the promotion.
    #[error(
        "member {0:x} lists the learner as a voter, because its URLs were updated; remove the learner and add it again"
    )]
    ListsVoter(MemberId),
    /// This member has not shown that it would apply the promotion.
    #[error(
        "member {0:x} may run etcd 3.6 or older, and does not confirm the learner; start or remove that member"
    )]
    Unconfirmed(MemberId),
}

/// Whether a member of this cluster may take an updated learner for a voter.
pub fn may_be_mistaken(cluster: &Cluster) -> bool {
    cluster.version.is_some_and(|it| it < KEEPS_LEARNERS_SINCE)
}

/// The members that must confirm a learner before its promotion.
pub fn confirmers(cluster: &Cluster, own: MemberId) -> impl Iterator<Item = &Member> {
    let is_asked = move |it: &&Member| it.id != own && !it.name.is_empty() && !it.is_witness();
    (cluster.members.values()).filter(move |it| may_be_mistaken(cluster) && is_asked(it))
}

/// Checks the `answers` at the real URLs of the [`confirmers`].
///
/// # Errors
/// [`Objection`].
pub fn check_promotion(
    cluster: &Cluster,
    own: MemberId,
    learner: &Member,
    answers: &Answers,
) -> Result<(), Objection> {
    for member in confirmers(cluster, own) {
        let mut heard = (real_urls(member).into_iter()).filter_map(|url| answers.get(&url));
        match heard.find(|it| !matches!(it, Answer::Silent(_))) {
            // Only Ferrite gives these answers.
            Some(Answer::Starting(_)) => {}
            Some(Answer::Running(running)) if running.role().is_some() => {}
            Some(Answer::Running(running)) => match running.cluster.member(learner.id) {
                Some(listed) if !listed.is_learner => return Err(Objection::ListsVoter(member.id)),
                Some(listed) if same_urls(&listed.peer_urls, &learner.peer_urls) => {}
                _ => return Err(Objection::Unconfirmed(member.id)),
            },
            _ => return Err(Objection::Unconfirmed(member.id)),
        }
    }
    Ok(())
}
