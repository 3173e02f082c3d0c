//! What a member with `--join` and without a usable log decides when it cannot bootstrap.

use ferrite_membership::Cluster;
use ferrite_proto::MemberId;

use super::admission::{Refusal, newcomer};
use super::departure::needed_admission;
use super::replacement::{recovered_at, rivals};
use crate::answer::{Answer, Answers, Request, Running, running_at};
use crate::flags::{Flags, is_other_token, or_default_token};
use crate::orders::Orders;
use crate::start::{self, Directory, Obstacle, Step};
use crate::succession::returning_voter;

/// Drops the answers of the clusters whose voters all have another token.
pub(crate) fn with_token(token: Option<u64>, all: &Answers) -> Answers {
    let is_foreign = |member: &Running| {
        let voters = (member.cluster.voters()).filter_map(|it| running_at(all, &it.peer_urls));
        let voters = voters.filter(|it| it.agrees_with(member)).chain([member]);
        is_other_token(token, voters.filter_map(Running::voter_token))
    };
    let mut answers = all.clone();
    answers.retain(|_, it| !it.running().is_some_and(is_foreign));
    answers
}

/// The same for a newcomer. Without a token, it enters only a cluster that has none.
///
/// # Errors
/// All clusters in reach have another token.
pub(crate) fn select(token: Option<u64>, all: &Answers) -> Result<Answers, Obstacle> {
    let answers = with_token(or_default_token(token), all);
    let dropped = all.keys().find(|url| !answers.contains_key(*url));
    match dropped.filter(|_| answers.values().all(|it| it.running().is_none())) {
        Some(url) => Err(Obstacle::OtherToken(url.clone())),
        None => Ok(answers),
    }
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
        Ok(Step::Join(cluster, own)) => match bar(&flags.name, &cluster, own.member_id, &answers) {
            Some(obstacle) => Step::Wait(obstacle),
            None => Step::Join(cluster, own),
        },
        Err(Obstacle::NoProgram) if is_open => Step::Wait(Obstacle::NoQuorum),
        other => other.unwrap_or_else(Step::Wait),
    }
}

/// Keeps a member that has left from an unused ID, which the leader has given to an earlier process at its address.
fn bar(name: &str, cluster: &Cluster, id: MemberId, answers: &Answers) -> Option<Obstacle> {
    let mut given = newcomer(cluster)
        .into_iter()
        .chain(returning_voter(cluster));
    given.find(|it| it.id == id)?;
    let mut orders = Orders::default();
    for joiner in answers.values().filter_map(Answer::joiner) {
        orders.merge(&joiner.orders);
    }
    let request = Request {
        name: name.to_owned(),
        ..Request::default()
    };
    let member = needed_admission(cluster, &orders, &request)?;
    Some(Obstacle::Left(Refusal::Left(member).to_string()))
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
        request.former_id = MemberId::NONE;
    }
    step
}
