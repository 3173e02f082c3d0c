//! Keeps a learner whose peer URLs were updated from splitting the membership.
//!
//! etcd before 3.7 takes a member's role from each update, and its own updates state no role. It then lists a learner as a voter, while
//! its raft still counts a learner. It refuses to apply the promotion, and counts a smaller quorum than the other members for good.
//!
//! An update that states the role restores it. So a leader appends such an update directly before a promotion. Newer members ignore
//! the stated role. No other update may state one: it could follow a promotion, and make older members list a voter as a learner.

use ferrite_membership::{Cluster, Member, Version};
use ferrite_proto::MemberId;
use ferrite_proto::raftpb::{ConfChange, ConfChangeType};

/// The first version whose members keep a learner a learner when they update its URLs.
const KEEPS_LEARNERS_SINCE: Version = Version::new(3, 7, 0);

/// Whether a member of this cluster may take an updated learner for a voter.
pub fn may_be_mistaken(cluster: &Cluster) -> bool {
    cluster.version.is_some_and(|it| it < KEEPS_LEARNERS_SINCE)
}

/// Returns the update that restores the role of a learner, if an older member may have lost that role. The caller must append the update
/// directly after the last change in `cluster`, and the promotion directly after the update.
pub fn before_promotion(cluster: &Cluster, id: MemberId) -> Option<ConfChange> {
    let learner = (cluster.member(id)).filter(|it| it.is_learner && may_be_mistaken(cluster))?;
    let member = Member {
        id,
        peer_urls: learner.peer_urls.clone(),
        is_learner: true,
        ..Member::default()
    };
    Some(ConfChange {
        id: 0,
        change_type: ConfChangeType::ConfChangeUpdateNode as i32,
        node_id: id,
        context: member.to_json().into(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use ferrite_membership::ClusterId;

    #[test]
    fn a_promotion_restores_the_role_only_where_an_older_member_may_have_lost_it() {
        let member = |id, is_learner| Member {
            id: MemberId(id),
            peer_urls: vec![format!("http://m{id}:2380")],
            is_learner,
            ..Member::default()
        };
        let mut cluster =
            Cluster::from_members(ClusterId(1), vec![member(1, false), member(2, true)]);
        for minor in [5, 6] {
            cluster.version = Some(Version::new(3, minor, 0));
            let change = before_promotion(&cluster, MemberId(2)).expect("an update");
            assert_eq!(
                Member::from_json(&change.context).ok(),
                Some(member(2, true))
            );
            assert_eq!(before_promotion(&cluster, MemberId(1)), None);
            assert_eq!(before_promotion(&cluster, MemberId(3)), None);
        }
        cluster.version = Some(KEEPS_LEARNERS_SINCE);
        assert_eq!(before_promotion(&cluster, MemberId(2)), None);
    }
}
