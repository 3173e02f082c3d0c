//! What members decide when they see a cluster and one that `etcdutl recover` has made from it.
//!
//! A recovery and its rehearsal look the same. So a member that follows a leader goes on, and one that starts or finds no leader
//! stays out. It returns only to a cluster that serves without it. Only answers at listed addresses count for this.

use ferrite_injected_bugs::injected_bug;
use ferrite_membership::{Cluster, ClusterId, Member, cluster_id};

use crate::answer::{Answer, Answers};

/// Returns the URL of a member whose cluster was recovered from the one with this ID.
pub fn recovered_at(cluster_id: ClusterId, answers: &Answers) -> Option<&String> {
    answers
        .iter()
        .find(|(_, it)| it.is_recovered_from(cluster_id))
        .map(|(url, _)| url)
}

/// Whether an answer at one of the `listed` URLs announces a recovery. An empty machine there may have joined a rehearsal. So the
/// survivor must run at such a URL. After its removal, it must have first run at one, or all voters must run at such URLs.
pub(crate) fn announces(answer: &Answer, replaced: ClusterId, listed: &[String]) -> bool {
    answer.running().is_some_and(|running| {
        let cluster = &running.cluster;
        let is_listed = |it: &Member| {
            running.role().is_some_and(|role| role.id == it.id)
                || it.peer_urls.iter().any(|url| listed.contains(url))
        };
        // The ID of a recovered cluster follows from that of its first member.
        let survivor = cluster
            .members
            .values()
            .find(|it| cluster_id(&[it.id]) == cluster.id);
        answer.is_recovered_from(replaced)
            && survivor.map_or_else(
                || began_at(answer, replaced, listed) || cluster.voters().all(is_listed),
                is_listed,
            )
    })
}

/// Whether the survivor has first run at a `listed` URL. A recovery without that record counts, because ignoring it can lose writes.
fn began_at(answer: &Answer, replaced: ClusterId, listed: &[String]) -> bool {
    let records = answer
        .joiner()
        .into_iter()
        .flat_map(|it| &it.orders.recovered_at);
    let mut records = records.filter(|(id, _)| *id == replaced).peekable();
    records.peek().is_none() || records.any(|(_, url)| listed.contains(url))
}

/// Whether a member of the cluster with this ID states that it has a leader. Such a cluster was not lost.
pub fn has_leader(cluster_id: ClusterId, answers: &Answers) -> bool {
    answers
        .values()
        .filter_map(Answer::running)
        .any(|it| it.cluster.id == cluster_id && it.role().is_some_and(|it| it.leader.is_some()))
}

/// Whether a recovered cluster replaces that of a running member.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub enum Replacement {
    /// The member has just started, and has completed no round.
    #[default]
    Starting,
    /// None is in sight.
    Unseen,
    /// One is in sight, and the own cluster has a leader.
    Refuted,
    /// The member stays out of its cluster, and stores that.
    Replaced,
}

impl Replacement {
    /// Whether a round ends at the first answer of a recovered cluster. An election is quicker than a silent address.
    pub fn ends_round_early(self, has_leader: bool) -> bool {
        self == Replacement::Starting || (self == Replacement::Unseen && !has_leader)
    }

    /// The state of a member of `own` after a round. `had_leader` tells that it knew one at the beginning or the end.
    #[must_use]
    pub fn next(
        self,
        own: &Cluster,
        answers: &Answers,
        sees_recovered: bool,
        had_leader: bool,
    ) -> Replacement {
        let goes_on = match self {
            Replacement::Replaced if injected_bug!("thawed-leader-refutes") => {
                has_leader(own.id, answers)
            }
            Replacement::Replaced => serves_without_own_vote(own, answers),
            _ if !sees_recovered => return Replacement::Unseen,
            // A leader that was frozen still says that it leads, and this member must not give it a quorum.
            Replacement::Starting if !injected_bug!("starter-trusts-leader") => {
                serves_without_own_vote(own, answers)
            }
            _ => had_leader || has_leader(own.id, answers),
        };
        match goes_on {
            true => Replacement::Refuted,
            false => Replacement::Replaced,
        }
    }
}

/// Whether the other voters that state a leader are a quorum.
fn serves_without_own_vote(own: &Cluster, answers: &Answers) -> bool {
    let is_led = |id| {
        let taking_part = answers
            .values()
            .filter(|it| it.cluster_id() == Some(own.id) && !is_replaced(it));
        taking_part
            .filter_map(|it| it.running()?.role())
            .any(|it| it.id == id && it.leader.is_some())
    };
    own.voters().filter(|it| is_led(it.id)).count() > own.voters().count() / 2
}

/// Whether a quorum of voters with `--join` has answered, and takes part in this cluster.
fn has_quorum(cluster: &Cluster, answers: &Answers) -> bool {
    let takes_part = |it: &Answer| {
        it.cluster_id() == Some(cluster.id) && it.joiner().is_some() && !is_replaced(it)
    };
    let present = cluster.voters().filter(|it| {
        it.peer_urls
            .iter()
            .filter_map(|url| answers.get(url))
            .any(takes_part)
    });
    present.count() > cluster.voters().count() / 2
}

fn is_replaced(answer: &Answer) -> bool {
    answer.joiner().is_some_and(|it| it.is_replaced)
}

/// Returns a URL of a cluster with a leader or a quorum, and a URL of one that was recovered from it, as in a rehearsal.
///
/// `were_rivals` is the result of the last round. It stands in for the leader, so that an election decides nothing.
pub fn rivals(answers: &Answers, were_rivals: bool) -> Option<(&String, &String)> {
    answers.iter().find_map(|(url, it)| {
        let id = it.cluster_id()?;
        let recovered = recovered_at(id, answers)?;
        let may_elect = (were_rivals && !is_replaced(it))
            || it
                .running()
                .is_some_and(|it| has_quorum(&it.cluster, answers));
        (may_elect || has_leader(id, answers)).then_some((url, recovered))
    })
}
