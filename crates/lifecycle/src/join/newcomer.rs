//! What a member with `--join` and without a usable log decides when it cannot bootstrap.

use ferrite_proto::MemberId;

use super::admission::newcomer;
use super::process::{Process, processes};
use super::replacement::{recovered_at, rivals};
use crate::answer::{Answer, Answers, Joiner};
use crate::flags::{Flags, is_other_token};
use crate::start::{self, Directory, Obstacle, Step};

/// Keeps the answers of the one cluster that a newcomer may enter, as far as its token and the addresses tell. An operator may have
/// named a member of it as `trusted`.
///
/// # Errors
/// All clusters in reach have another token, or a cluster and its copy both have a leader.
pub(crate) fn select(
    own: &Joiner,
    trusted: Option<&String>,
    all: &Answers,
) -> Result<Answers, Obstacle> {
    let processes = processes(all);
    let belong_together = |one: &Process<'_>, other: &Process<'_>| {
        one.running.agrees_with(other.running)
            && (one.urls == other.urls || one.lists(other) || other.lists(one))
    };
    let is_foreign = |process: &&Process<'_>| {
        let voters = processes
            .iter()
            .filter(|it| !it.is_misplaced() && belong_together(process, it));
        is_other_token(own.token, voters.filter_map(|it| it.running.voter_token()))
    };
    let (mut ignored, open): (Vec<_>, Vec<_>) = processes.iter().partition(is_foreign);
    if let Some(other) = ignored.first().filter(|_| open.is_empty()) {
        return Err(Obstacle::OtherToken(other.url()));
    }
    let rank = |it: &Process<'_>| {
        let is_trusted = trusted.is_some_and(|url| it.urls.contains(url));
        (
            is_trusted,
            !it.is_misplaced() && it.running.knows(&own.peer_urls) && it.running.is_led(),
            it.running.is_led(),
        )
    };
    if let Some(best) = open
        .iter()
        .max_by_key(|it| rank(it))
        .filter(|it| rank(it) != Default::default())
    {
        let is_apart = |it: &&&Process<'_>| {
            it.running.agrees_with(best.running)
                && it.urls != best.urls
                && !has_same_leader(best, it)
                && !(best.lists(it) && (it.accepts(best) || !it.running.is_led()))
        };
        for other in open.iter().filter(is_apart) {
            if rank(other) == rank(best) {
                return Err(Obstacle::Twins(best.url(), other.url()));
            }
            ignored.push(other);
        }
    }
    let mut answers = all.clone();
    // A name of `--join` gives a second answer of the same process.
    answers.retain(|url, answer| {
        let urls = answer.joiner().map(|it| &it.peer_urls);
        !ignored
            .iter()
            .any(|it| it.urls.contains(url) || Some(&it.urls) == urls)
    });
    Ok(answers)
}

/// Whether both follow a leader at the same address.
fn has_same_leader(one: &Process<'_>, other: &Process<'_>) -> bool {
    let place = |it: &Process<'_>| it.standing.place(it.running.role()?.leader?).cloned();
    place(one).is_some() && place(one) == place(other)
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
        request.former_id = MemberId::NONE;
    }
    step
}
