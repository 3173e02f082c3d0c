//! The membership changes that give a member a new ID after it has lost its log.
//!
//! The membership itself records how far a rejoin has come, so any leader can continue it. First the successor is added as
//! a learner, with a placeholder for its peer URLs. Then the old ID is removed. Last, the successor gets the real URLs. A
//! member that an operator has removed has no successor, so it stays removed.
//!
//! The limit of learners may leave no room for the successor of a learner. So a learner is removed first, and that change names
//! the successor in its context.

use serde::{Deserialize, Serialize};

use crate::cluster::Cluster;
use crate::id::member_id;
use crate::initial::same_urls;
use crate::member::Member;

/// What a member without a log asks of the leader.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// The name of the member.
    pub name: String,
    /// Its peer URLs.
    #[serde(rename = "peerURLs")]
    pub peer_urls: Vec<String>,
    /// The ID whose log is lost; 0 if the cluster has no member with these URLs.
    #[serde(rename = "lostID")]
    pub lost_id: u64,
}

/// What the leader does next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Add this successor.
    Add(Member),
    /// Remove this voter, whose successor exists.
    Remove(u64),
    /// Remove this learner, and name its successor in the context of the change.
    RemoveLearner(u64, Member),
    /// Give the successor with this ID the peer URLs of the request.
    SetUrls(u64),
    /// The member can join with this ID.
    Done(u64),
}

/// Why a member cannot rejoin.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The member was removed, or never added.
    #[error("the cluster has no member with these peer URLs: it was removed, or never added")]
    Unknown,
    /// The URLs are those of another member.
    #[error("these peer URLs are those of the member {0:?}")]
    OtherName(String),
    /// Only one member rejoins at a time.
    #[error("member {0:x} is rejoining, and must be a voter first")]
    Busy(u64),
    /// The old ID is still in use.
    #[error("member {0:x} is still connected to the leader")]
    Connected(u64),
    /// The cluster cannot do without the member.
    #[error("{healthy} of the other voters are healthy, and {needed} are needed")]
    NoQuorum {
        /// Number of the other voters that are healthy.
        healthy: usize,
        /// Size of a quorum.
        needed: usize,
    },
}

impl Refusal {
    /// Whether asking again is of no use.
    pub fn is_final(&self) -> bool {
        matches!(self, Refusal::Unknown | Refusal::OtherName(_))
    }
}

/// What the leader knows about its connection to a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Health {
    /// There is none.
    Disconnected,
    /// It is recent.
    Connected,
    /// It has lasted for a while, or the member is the leader itself.
    Healthy,
}

/// The ID that follows a lost one. It tells whether the member is to vote.
fn successor(lost_id: u64, votes: bool) -> u64 {
    let role = if votes {
        "rejoined voter"
    } else {
        "rejoined learner"
    };
    member_id(&[format!("{lost_id:x}")], role, None)
}

/// A peer URL at which no member listens. Connecting to it resolves no name and sends nothing.
fn placeholder(request: &Request) -> Vec<String> {
    vec![format!(
        "unix://rejoin-{:x}:0",
        member_id(&request.peer_urls, &request.name, None)
    )]
}

/// Returns the member with these peer URLs.
pub fn member_at<'a>(cluster: &'a Cluster, urls: &[String]) -> Option<&'a Member> {
    cluster
        .members
        .values()
        .find(|member| same_urls(&member.peer_urls, urls).is_ok())
}

/// Returns the learner that succeeds a voter, and is to be promoted.
pub fn returning_voter(cluster: &Cluster) -> Option<u64> {
    let lost_ids = || cluster.removed.iter().chain(cluster.members.keys());
    let mut learners = cluster.learners().map(|learner| learner.id);
    learners.find(|id| lost_ids().any(|lost| successor(*lost, true) == *id))
}

/// Decides the next step of a rejoin.
///
/// # Errors
/// [`Refusal`].
pub fn next_step(
    cluster: &Cluster,
    request: &Request,
    health: impl Fn(u64) -> Health,
) -> Result<Step, Refusal> {
    let Some(lost) = member_at(cluster, &request.peer_urls) else {
        return step_after_removal(cluster, request);
    };
    if !lost.name.is_empty() && lost.name != request.name {
        return Err(Refusal::OtherName(lost.name.clone()));
    }
    if lost.id != request.lost_id {
        return Ok(Step::Done(lost.id));
    }
    if health(lost.id) != Health::Disconnected {
        return Err(Refusal::Connected(lost.id));
    }
    let healthy = cluster
        .voters()
        .filter(|voter| health(voter.id) == Health::Healthy)
        .count();
    let needed = cluster.voters().count() / 2 + 1;
    if healthy < needed {
        return Err(Refusal::NoQuorum { healthy, needed });
    }
    let returning = returning_voter(cluster);
    let new = Member {
        id: successor(lost.id, !lost.is_learner || returning == Some(lost.id)),
        peer_urls: placeholder(request),
        is_learner: true,
        ..Member::default()
    };
    match returning {
        _ if lost.is_learner => Ok(Step::RemoveLearner(
            lost.id,
            Member {
                name: request.name.clone(),
                peer_urls: request.peer_urls.clone(),
                ..new
            },
        )),
        None => Ok(Step::Add(new)),
        Some(id) if id == new.id => Ok(Step::Remove(lost.id)),
        Some(id) => Err(Refusal::Busy(id)),
    }
}

fn step_after_removal(cluster: &Cluster, request: &Request) -> Result<Step, Refusal> {
    if let Some(successor) = member_at(cluster, &placeholder(request)) {
        return Ok(Step::SetUrls(successor.id));
    }
    let is_requester = |named: &&Member| {
        named.name == request.name && same_urls(&named.peer_urls, &request.peer_urls).is_ok()
    };
    let named = cluster
        .successors
        .values()
        .find(is_requester)
        .ok_or(Refusal::Unknown)?;
    match returning_voter(cluster) {
        Some(id) => Err(Refusal::Busy(id)),
        // A member with a name counts as started.
        None => Ok(Step::Add(Member {
            name: String::new(),
            ..named.clone()
        })),
    }
}

#[cfg(test)]
mod tests {
    use ferrite_proto::raftpb::{ConfChange, ConfChangeType};

    use super::*;

    fn request(id: u64) -> Request {
        Request {
            name: format!("m{id}"),
            peer_urls: vec![format!("http://m{id}:2380")],
            lost_id: id,
        }
    }

    fn cluster(voters: u64) -> Cluster {
        let member = |id| Member {
            id,
            name: request(id).name,
            peer_urls: request(id).peer_urls,
            ..Member::default()
        };
        Cluster::from_members(1, (1..=voters).map(member))
    }

    fn without(lost: &[u64]) -> impl Fn(u64) -> Health {
        move |id| {
            if lost.contains(&id) {
                Health::Disconnected
            } else {
                Health::Healthy
            }
        }
    }

    #[test]
    fn a_voter_is_replaced_in_three_steps_while_another_waits() {
        let mut cluster = cluster(5);
        let step = |cluster: &Cluster, id| next_step(cluster, &request(id), without(&[1, 2]));
        let Ok(Step::Add(new)) = step(&cluster, 1) else {
            panic!("no successor")
        };
        cluster.members.insert(new.id, new.clone());
        assert_eq!(step(&cluster, 2), Err(Refusal::Busy(new.id)));
        assert_eq!(step(&cluster, 1), Ok(Step::Remove(1)));
        cluster.members.remove(&1);
        cluster.removed.insert(1);
        assert_eq!(step(&cluster, 1), Ok(Step::SetUrls(new.id)));
        cluster.members.insert(
            new.id,
            Member {
                peer_urls: request(1).peer_urls,
                ..new.clone()
            },
        );
        assert_eq!(step(&cluster, 1), Ok(Step::Done(new.id)));
        assert_eq!(returning_voter(&cluster), Some(new.id));
    }

    fn apply(cluster: &mut Cluster, kind: ConfChangeType, node_id: u64, context: Option<&Member>) {
        let change = ConfChange {
            id: 0,
            change_type: kind as i32,
            node_id,
            context: context.map(Member::to_json).unwrap_or_default().into(),
        };
        cluster.apply_conf_change(&change).expect("a valid change");
    }

    /// Returns a cluster whose learner 4 was removed for a rejoin, and the successor that the next step adds.
    fn after_removal_of_learner() -> (Cluster, Member) {
        let mut cluster = cluster(4);
        cluster
            .members
            .entry(4)
            .and_modify(|member| member.is_learner = true);
        let Ok(Step::RemoveLearner(4, named)) = next_step(&cluster, &request(4), without(&[4]))
        else {
            panic!("no successor")
        };
        apply(
            &mut cluster,
            ConfChangeType::ConfChangeRemoveNode,
            4,
            Some(&named),
        );
        let Ok(Step::Add(new)) = next_step(&cluster, &request(4), without(&[4])) else {
            panic!("the successor is not added")
        };
        (cluster, new)
    }

    #[test]
    fn a_learner_of_the_operator_stays_a_learner() {
        let (mut cluster, new) = after_removal_of_learner();
        apply(
            &mut cluster,
            ConfChangeType::ConfChangeAddLearnerNode,
            new.id,
            Some(&new),
        );
        assert_eq!(
            next_step(&cluster, &request(4), without(&[4])),
            Ok(Step::Done(new.id))
        );
        assert_eq!(returning_voter(&cluster), None);
    }

    #[test]
    fn an_unfinished_rejoin_does_not_undo_a_later_removal_by_the_operator() {
        let (mut cluster, new) = after_removal_of_learner();
        let added = Member { id: 9, ..new };
        apply(
            &mut cluster,
            ConfChangeType::ConfChangeAddLearnerNode,
            9,
            Some(&added),
        );
        apply(&mut cluster, ConfChangeType::ConfChangeRemoveNode, 9, None);
        assert_eq!(
            next_step(&cluster, &request(4), without(&[4])),
            Err(Refusal::Unknown)
        );
    }

    #[test]
    fn a_rejoin_needs_the_own_name_an_unused_id_and_a_quorum() {
        let cluster = cluster(3);
        let renamed = Request {
            name: "other".into(),
            ..request(1)
        };
        assert_eq!(
            next_step(&cluster, &renamed, without(&[1])),
            Err(Refusal::OtherName("m1".into()))
        );
        assert_eq!(
            next_step(&cluster, &request(4), without(&[])),
            Err(Refusal::Unknown)
        );
        assert_eq!(
            next_step(&cluster, &request(1), without(&[])),
            Err(Refusal::Connected(1))
        );
        assert_eq!(
            next_step(&cluster, &request(1), without(&[1, 2])),
            Err(Refusal::NoQuorum {
                healthy: 1,
                needed: 2
            })
        );
    }
}
