//! What a member with `--join` and without a usable log decides when it cannot bootstrap.

use ferrite_membership::Cluster;

use super::admission::newcomer;
use crate::answer::{Answer, Answers};
use crate::flags::Flags;
use crate::start::{self, Directory, Obstacle, Step};

/// Returns the URL of a member whose cluster was recovered from the one with this ID.
pub fn recovered_at(cluster_id: u64, answers: &Answers) -> Option<&String> {
    let replaces = |it: &Answer| {
        it.joiner()
            .is_some_and(|it| it.orders.recovered_from.contains(&cluster_id))
    };
    answers
        .iter()
        .find(|(_, it)| replaces(it))
        .map(|(url, _)| url)
}

/// Whether a member of the cluster with this ID states that it has a leader. Such a cluster was not lost.
fn has_leader(cluster_id: u64, answers: &Answers) -> bool {
    answers
        .values()
        .filter_map(Answer::running)
        .any(|it| it.cluster.id == cluster_id && it.role().is_some_and(|it| it.leader.is_some()))
}

/// Whether a recovered cluster replaces that of a running member.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Replacement {
    /// The member has just started, and has completed no round.
    #[default]
    Starting,
    /// None is in sight.
    Unseen,
    /// One is in sight, and the own cluster has a leader.
    Refuted,
    /// The first round has found one and no leader, but may have ended before a leader answered. The member disconnects and stores that.
    Suspected,
    /// A later round has found one and no leader, or the member has started with that record.
    Replaced,
}

impl Replacement {
    /// The state of a member of `own` after a round. `had_leader` is what the member knew before it.
    #[must_use]
    pub fn next(
        self,
        own: &Cluster,
        answers: &Answers,
        sees_recovered: bool,
        had_leader: bool,
    ) -> Replacement {
        match self {
            // A leader that was frozen still says that it leads, and this member must not give it a quorum.
            Replacement::Replaced if !serves_without_own_vote(own, answers) => {
                Replacement::Replaced
            }
            Replacement::Starting | Replacement::Unseen | Replacement::Refuted
                if !sees_recovered =>
            {
                Replacement::Unseen
            }
            _ if had_leader || has_leader(own.id, answers) => Replacement::Refuted,
            Replacement::Starting => Replacement::Suspected,
            _ => Replacement::Replaced,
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

fn is_replaced(answer: &Answer) -> bool {
    answer.joiner().is_some_and(|it| it.is_replaced)
}

/// Returns a URL of a cluster with a leader, and a URL of one that was recovered from it, as in a rehearsal.
///
/// `were_rivals` is the result of the last round. It stands in for the leader, so that an election decides nothing.
pub fn rivals(answers: &Answers, were_rivals: bool) -> Option<(&String, &String)> {
    answers.iter().find_map(|(url, it)| {
        let id = it.cluster_id()?;
        let recovered = recovered_at(id, answers)?;
        let may_elect = were_rivals && !is_replaced(it);
        (may_elect || has_leader(id, answers)).then_some((url, recovered))
    })
}

/// Decides the next step, which is to join, to ask for an ID, or to wait. For `were_rivals`, see [`rivals`].
pub fn decide(flags: &Flags, directory: Directory, all: &Answers, were_rivals: bool) -> Step {
    if let Some((old, recovered)) = rivals(all, were_rivals) {
        return Step::Wait(Obstacle::TwoHistories(old.clone(), recovered.clone()));
    }
    let mut answers = all.clone();
    answers.retain(|_, it| {
        it.cluster_id()
            .is_none_or(|id| recovered_at(id, all).is_none())
    });
    let running = || {
        answers
            .iter()
            .filter_map(|(url, it)| Some((url, it.running()?)))
    };
    for (url, one) in running() {
        if let Some((other, _)) = running().find(|(_, it)| !it.agrees_with(one)) {
            return Step::Wait(Obstacle::TwoHistories(url.clone(), other.clone()));
        }
    }
    let is_open = running().any(|(_, it)| it.joiner.is_some());
    match start::enter(flags, directory, &answers) {
        Ok(Step::Rejoin {
            cluster_id,
            mut urls,
            mut request,
        }) => {
            // A leader of Ferrite decides alone. Beside another leader, any voter may take the leadership.
            let roles = running()
                .filter(|(url, _)| urls.contains(url))
                .filter_map(|(url, it)| Some((url, it.role()?)));
            let newest = roles.max_by_key(|(_, it)| (it.term, it.leader == Some(it.id)));
            if let Some((url, _)) = newest.filter(|(_, it)| it.leader == Some(it.id)) {
                urls = vec![url.clone()];
            }
            request.joins = true;
            match directory {
                Directory::Used(Some(own)) => request.former_id = own.member_id,
                // Nothing shows that these files belong to the cluster.
                Directory::Used(None) if !running().any(|(_, it)| it.knows(flags.own_urls())) => {
                    return Step::Wait(Obstacle::OtherDirectory(urls.join(",")));
                }
                _ => {}
            }
            Step::Rejoin {
                cluster_id,
                urls,
                request,
            }
        }
        Err(Obstacle::NoProgram) if is_open => Step::Wait(Obstacle::NoQuorum),
        other => other.unwrap_or_else(Step::Wait),
    }
}

/// Restricts a step of [`decide`] for `--auto-rejoin=false`: only an operator gives up an ID whose log is lost.
///
/// `is_damaged` tells that the directory has lost its log by a fault, and not by a removal.
pub fn without_auto_rejoin(mut step: Step, is_damaged: bool, answers: &Answers) -> Step {
    let Step::Rejoin { request, .. } = &mut step else {
        return step;
    };
    let id = request.lost_id;
    let has_place = answers.values().filter_map(Answer::running).any(|it| {
        it.cluster
            .member(id)
            .is_some_and(|own| own.is_started() || newcomer(&it.cluster) != Some(own))
    });
    if has_place {
        return Step::Wait(Obstacle::LostLog(id));
    }
    if is_damaged {
        // The removal is the way out of that wait, so it does not bar the directory.
        request.former_id = 0;
    }
    step
}
