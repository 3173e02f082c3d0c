//! How members leave, and which of them may return.
//!
//! The removal records its cause where a rejoin names a successor, as a member with the ID 0. Without a record, it is final.
//!
//! | removal | record | may return without an order |
//! |---|---|---|
//! | automatic | no name | the data directory, and an empty one |
//! | `member leave` | the name | no member with that name |
//! | `member remove` | none | an empty directory |

use ferrite_injected_bugs::injected_bug;
use ferrite_membership::id::parse_id;
use ferrite_membership::{Cluster, Member};
use ferrite_proto::MemberId;

use crate::answer::Request;
use crate::orders::Orders;
use crate::rejoin::{Change, Facts};
use crate::succession::are_related;

/// The removal of a member that may return by itself.
pub(super) fn displace(id: MemberId) -> Change {
    Change::Remove(id, Some(Member::default()))
}

/// The IDs under which a member with this name has left.
fn left_as<'a>(cluster: &'a Cluster, name: &'a str) -> impl Iterator<Item = MemberId> {
    let records = cluster
        .successors
        .iter()
        .filter(move |(_, it)| it.id == MemberId::NONE && it.is_started() && it.name == name);
    records.map(|(id, _)| *id)
}

/// Returns the name or the ID that an operator must admit before this request is served.
pub fn needed_admission(cluster: &Cluster, orders: &Orders, request: &Request) -> Option<String> {
    let (name, former) = (&request.name, request.former_id);
    let is_barred = |id| !orders.admitted.contains(&id) && !injected_bug!("leaver-returns");
    if cluster.member_by_name(name).is_none() && left_as(cluster, name).any(is_barred) {
        return Some(name.clone());
    }
    let was_displaced = || {
        // A successor that has left shows a rejoin too.
        let records = cluster
            .successors
            .iter()
            .filter(|(id, it)| **id != former || it.id != MemberId::NONE || !it.is_started());
        records
            .chain(&cluster.members)
            .any(|(id, _)| are_related(*id, former))
    };
    (cluster.is_removed(former) && is_barred(former) && !was_displaced())
        .then(|| format!("{former:x}"))
}

/// Why an order about a member is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The operator has mistyped.
    #[error(
        "the cluster knows no member with the name or the ID {0:?}. A spare is no member; to retire it, stop it. A newcomer is admitted by its peer URL"
    )]
    Unknown(String),
    /// The name does not tell the members apart.
    #[error("several members have the name {0:?}; give an ID from etcdctl member list")]
    Ambiguous(String),
    /// The cluster cannot do without the member.
    #[error("the other voters would be no healthy quorum: {0} of {1} are healthy")]
    NoQuorum(usize, usize),
    /// The order would bar nothing.
    #[error("{0} is no member, and may return as a spare; to retire it, stop it")]
    MayReturn(String),
    /// The member has the only copy.
    #[error("the last voter with data cannot leave")]
    LastVoter,
    /// The member may have the only sound data.
    #[error("the CORRUPT alarm is raised; to remove the damaged member, use etcdctl member remove")]
    Corrupt,
    /// No other leader would take the order.
    #[error("no other voter runs Ferrite; use etcdctl move-leader and etcdctl member remove")]
    NoProgram,
}

/// Returns the ID of the member with this name or ID or, if there is none, the IDs under which it was removed.
///
/// # Errors
/// [`Refusal`].
pub fn find(cluster: &Cluster, text: &str) -> Result<Vec<MemberId>, Refusal> {
    let named = cluster
        .members
        .values()
        .filter(|it| it.is_started() && [&*it.name, it.plain_name()].contains(&text));
    let mut ids: Vec<MemberId> = named.map(|it| it.id).collect();
    match ids.len() {
        0 => ids.extend(left_as(cluster, text)),
        1 => {}
        _ => return Err(Refusal::Ambiguous(text.to_owned())),
    }
    if ids.is_empty() {
        let id =
            parse_id(text).filter(|id| cluster.is_removed(*id) || cluster.member(*id).is_some());
        ids.push(id.ok_or_else(|| Refusal::Unknown(text.to_owned()))?);
    }
    Ok(ids)
}

/// Checks that an order to leave is not for a removed ID whose member may return.
///
/// # Errors
/// [`Refusal::MayReturn`].
pub fn check_barred(
    cluster: &Cluster,
    orders: &Orders,
    text: &str,
    ids: &[MemberId],
) -> Result<(), Refusal> {
    let is_barred = |id: &MemberId| {
        !cluster.is_removed(*id)
            || needed_admission(
                cluster,
                orders,
                &Request {
                    former_id: *id,
                    ..Request::default()
                },
            )
            .is_some()
    };
    ids.iter()
        .any(is_barred)
        .then_some(())
        .ok_or_else(|| Refusal::MayReturn(text.to_owned()))
}

/// What a leader does for a member that leaves.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// It is no member.
    Done,
    /// It is the leader, and makes this voter the next one.
    HandOver(MemberId),
    /// Propose its removal, unless the term or the membership has changed.
    Propose(Change),
}

/// Decides for a leader, which has asked all connected members.
///
/// # Errors
/// [`Refusal`].
pub fn leave(facts: &Facts<'_>, id: MemberId) -> Result<Step, Refusal> {
    let Some(member) = facts.cluster.member(id) else {
        return Ok(Step::Done);
    };
    let rest: Vec<MemberId> = facts
        .cluster
        .voters()
        .map(|it| it.id)
        .filter(|it| *it != id)
        .collect();
    let healthy = || rest.iter().copied().filter(|id| facts.is_healthy(*id));
    let has_data = |id: &MemberId| facts.cluster.member(*id).is_some_and(|it| !it.is_witness());
    match rest.len() {
        _ if member.is_learner => {}
        _ if !rest.iter().any(has_data) => return Err(Refusal::LastVoter),
        _ if facts.is_corrupt => return Err(Refusal::Corrupt),
        voters if healthy().count() <= voters / 2 && !injected_bug!("leave-without-quorum") => {
            return Err(Refusal::NoQuorum(healthy().count(), voters));
        }
        _ => {}
    }
    if id == facts.id {
        let able = healthy()
            .filter(has_data)
            .filter_map(|id| Some((id, facts.statement_of(id).filter(|it| it.role().is_some())?)));
        let next = able.max_by_key(|(_, it)| it.joiner.is_some());
        return next
            .map(|(id, _)| Step::HandOver(id))
            .ok_or(Refusal::NoProgram);
    }
    let record = Member {
        name: member.plain_name().to_owned(),
        ..Member::default()
    };
    Ok(Step::Propose(Change::Remove(
        id,
        member.is_started().then_some(record),
    )))
}
