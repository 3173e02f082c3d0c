//! Which of the processes with its cluster's ID a member believes.
//!
//! A process is *listed* if it runs where this member expects its ID. Any other one is a *bystander*. It may be a member that has
//! moved or joined, or belong to a copy of the cluster. So a higher applied index proves nothing by itself.

use std::collections::BTreeSet;

use ferrite_injected_bugs::injected_bug;
use ferrite_proto::MemberId;

use super::process::{Process, processes};
use super::search::joiners;
use crate::answer::{Answer, Answers, Running, running_at};
use crate::directory::Identity;
use crate::flags::is_other_token;
use crate::record::{Listing, Standing};
use crate::succession::same_urls;

/// Whether so many listed voters state the removal of a member that the rest is no quorum. `refusing` have told its transport so.
pub(crate) fn is_removed(
    own: Identity,
    standing: &Standing,
    answers: &Answers,
    refusing: &BTreeSet<MemberId>,
) -> bool {
    let says_so = |it: &Running| {
        it.cluster.id == own.cluster_id
            && it.history.continues(own.history)
            && it.cluster.is_removed(own.member_id)
    };
    let Listing { voters, .. } = &standing.listing;
    // A log that names no voter holds no write.
    if voters.is_empty() || injected_bug!("bystander-removes") {
        return answers.values().filter_map(Answer::running).any(says_so);
    }
    let urls = |id| standing.place(id).map_or(&[][..], Vec::as_slice);
    let states = |id| refusing.contains(&id) || running_at(answers, urls(id)).is_some_and(says_so);
    let has_no_log = |id| {
        urls(id)
            .iter()
            .any(|url| answers.get(url).and_then(Answer::request).is_some())
    };
    voters.iter().any(|id| states(*id))
        && !standing
            .listing
            .is_quorum(|id| !states(id) && !has_no_log(id))
}

/// A running member, and the processes that have answered it.
#[derive(Debug)]
pub(crate) struct Sight<'a> {
    pub(crate) own: Process<'a>,
    /// Raft knows a leader.
    pub(crate) has_leader: bool,
    /// Without those that the token keeps apart from this one.
    pub(crate) others: Vec<Process<'a>>,
    /// The rest, which is only reported.
    pub(super) foreign: Vec<Process<'a>>,
    /// A URL of the cluster that this member cannot move into because of its token.
    pub(super) other_token_at: Option<String>,
    answers: &'a Answers,
}

impl<'a> Sight<'a> {
    /// The answers must be those of the member's own cluster and history.
    pub(crate) fn new(own: Process<'a>, has_leader: bool, answers: &'a Answers) -> Sight<'a> {
        let all = processes(answers);
        let listed = || all.iter().filter(|it| own.lists(it));
        let mut tokens: Vec<u64> = listed().filter_map(|it| it.running.voter_token()).collect();
        let is_barred = own.is_misplaced() && is_other_token(own.token(), tokens.clone());
        let other_token_at = listed().next().filter(|_| is_barred).map(Process::url);
        tokens.extend(own.token());
        let (foreign, others) = all.into_iter().partition(|it| match is_barred {
            true => it.token() != own.token(),
            // A drill may run at a listed address.
            false if own.lists(it) && it.has_run_apart_from(&own) => {
                is_other_token(it.token(), own.token())
            }
            false => it.joins() && !own.lists(it) && is_other_token(it.token(), tokens.clone()),
        });
        Sight {
            own,
            has_leader,
            others,
            foreign,
            other_token_at,
            answers,
        }
    }

    /// The listed processes that take this one for their member too.
    pub(crate) fn peers(&self) -> impl Iterator<Item = &Process<'a>> {
        self.others
            .iter()
            .filter(|it| self.own.lists(it) && it.accepts(&self.own))
    }

    /// The token of each listed process.
    pub(crate) fn listed_tokens(&self) -> impl Iterator<Item = (MemberId, Option<u64>)> {
        let all = self.others.iter().chain(&self.foreign);
        all.filter(|it| self.own.lists(it))
            .map(|it| (it.id, it.token()))
    }

    /// Whether a process with the log of this ID is at its listed address. It may still be starting.
    pub(super) fn is_occupied(&self, id: MemberId) -> bool {
        let mut starting = joiners(self.answers)
            .filter(|(url, _)| matches!(self.answers.get(*url), Some(Answer::Starting(_))));
        self.others
            .iter()
            .chain([&self.own])
            .any(|it| it.id == id && self.own.lists(it))
            || starting.any(|(_, it)| {
                it.identity.is_some_and(|it| it.member_id == id)
                    && self.own.standing.expects(id, &it.peer_urls)
                    && self.other_token_at.is_none()
            })
    }

    /// Whether the process at the listed address of this ID states that it has no log.
    pub(super) fn lacks_log(&self, id: MemberId) -> bool {
        let mut urls = self.own.standing.place(id).into_iter().flatten();
        urls.any(|url| self.answers.get(url).is_some_and(Answer::lacks_log))
    }

    /// The URLs of a mover that cannot run until it is listed, because only then does it get a database for its damaged one.
    pub(super) fn damaged_mover(&self, id: MemberId) -> Option<&'a Vec<String>> {
        let own = &self.own.standing;
        let mut starting = joiners(self.answers)
            .filter(|(url, _)| matches!(self.answers.get(*url), Some(Answer::Starting(_))));
        let (_, mover) = starting.find(|(_, it)| {
            let belongs = |its: &Standing| {
                its.agreed.is_empty() && its.place(id) == own.place(id) && own.has_moves_of(its)
            };
            it.identity.is_some_and(|it| it.member_id == id)
                && it.standing.as_ref().is_some_and(belongs)
                && !is_other_token(it.token, self.own.running.voter_token())
        })?;
        (!self.is_occupied(id)).then_some(&mover.peer_urls)
    }

    /// Whether the cluster that this member lists has a leader, or enough voters to elect one.
    pub(crate) fn has_own_cluster(&self) -> bool {
        let has_left = |id| {
            self.others
                .iter()
                .any(|it| it.id == id && self.own.lists(it) && !it.accepts(&self.own))
        };
        let own = &self.own.standing;
        // A listed voter has a leader later in the same log, so the voters that it has left behind can elect none.
        let has_gone_on = |it: &Process<'_>| {
            self.own.lists(it)
                && own.listing.voters.contains(&it.id)
                && it.running.is_led()
                && it.joins()
                && it.standing.moves == own.moves
                && it.standing.listing.index > own.listing.index
                && it.standing.listing.continues(&own.listing)
        };
        self.has_leader
            || self.peers().any(|it| it.running.is_led())
            || (own
                .listing
                .is_quorum(|id| self.is_occupied(id) && !has_left(id))
                && !self.others.iter().any(has_gone_on))
    }

    /// The instances that ask for the place of a process which is still there.
    pub(crate) fn doubles(&self) -> Vec<u64> {
        // An agreed move may never begin, and its processes then ask as movers.
        let has_original = |mover: &Process<'_>| {
            let origin = mover
                .standing
                .listing
                .places
                .get(&mover.id)
                .filter(|it| !same_urls(it, &mover.urls));
            origin.is_some_and(|origin| {
                self.others
                    .iter()
                    .any(|it| it.id == mover.id && same_urls(&it.urls, origin))
            })
        };
        let all = self.others.iter().chain([&self.own]);
        all.filter(|it| match it.standing.agreed.is_empty() {
            true => it.is_misplaced() && !self.own.lists(it) && self.is_occupied(it.id),
            false => has_original(it),
        })
        .map(|it| it.standing.instance)
        .collect()
    }

    /// Whether a process, this member or a peer has seen that process beside its original.
    pub(super) fn is_copy(&self, process: &Process<'_>) -> bool {
        let has_seen = |it: &Process<'_>| it.standing.copies.contains(&process.standing.instance);
        (has_seen(process) || has_seen(&self.own) || self.peers().any(has_seen))
            // With another token, it is meant for a cluster of its own.
            && self.other_token_at.is_none()
            && !injected_bug!("copy-is-forgotten")
    }

    /// The process whose membership this member takes, because its own log cannot tell it where the cluster is.
    pub(crate) fn informant(&self) -> Option<&Process<'a>> {
        let own = &self.own.standing;
        let is_open = !own.agreed.is_empty();
        // Without a digest, nothing shows whether a process has taken part in the agreed move.
        if is_open && (self.past_agreement().is_some() || own.open_digest().is_none()) {
            return self.past_agreement();
        }
        let is_apart = |it: &Process<'_>| {
            it.has_run_apart_from(&self.own) && !self.own.is_late_for_move_of(it)
        };
        let newer = || {
            self.others
                .iter()
                // The listing of an open move mixes old and new addresses, so only the members of that move may have it.
                .filter(|it| it.standing.agreed.is_empty() || !is_apart(it))
                .filter(|it| !self.own.distrusts(it))
                .filter(|it| !self.has_leader && it.standing.listing.index > own.listing.index)
        };
        // etcd states no index, so it can only name the process to believe.
        let is_named = |other| {
            self.peers()
                .any(|it| it.running.role().is_none() && it.lists(other))
        };
        let is_lost = !self.has_own_cluster();
        // Each voter takes part in a move of all voters, so a move that this one lacks is a drill's. Or the voter has lost its record:
        // it then still runs in its place, where the leader of that process expects it.
        let is_in_place = !is_open && !self.own.is_misplaced();
        let is_drill = |it: &Process<'_>| {
            own.listing.voters.contains(&self.own.id)
                && is_apart(it)
                && !(is_in_place && it.running.is_led() && !own.listing.has_learner(it.id))
        };
        let follows = |it| {
            (self.own.lists(it) || is_named(it) || is_lost)
                && !is_drill(it)
                && self.is_continued_by(it)
        };
        let is_confirmed = |other: &Process<'_>| {
            let place = other.standing.place(self.own.id);
            let agrees = |it: &Process<'_>| {
                self.own.lists(it)
                    && it.standing.agreed.is_empty()
                    && it.standing.place(self.own.id) == place
            };
            !is_open
                && place.is_some()
                && own.listing.voters.contains(&other.id)
                && agrees(other)
                && !own
                    .listing
                    .is_quorum(|id| !newer().any(|it| it.id == id && agrees(it)))
        };
        newer()
            .filter(|it| {
                follows(*it)
                    || self.moves_with(it)
                    || is_confirmed(it)
                    || injected_bug!("newest-is-believed")
            })
            .max_by_key(|it| (self.own.lists(it), it.standing.listing.index))
    }

    /// Whether the other process takes this one for its member, and has all changes and moves in its past that this one has.
    ///
    /// Two logs of one history can only part at a move of all voters. Their terms and indexes do not show it, because both count on.
    fn is_continued_by(&self, other: &Process<'_>) -> bool {
        let (own, its) = (&self.own.standing, &other.standing);
        // A mover may have missed a `member update`. It belongs to no cluster that it could be taken from.
        let was_updated =
            self.own.is_misplaced() && its.place(self.own.id).is_some() && its.moves == own.moves;
        // No voter takes a learner's digest, so a learner's move counts only from its first entry on.
        let has_voted =
            own.listing.voters.contains(&self.own.id) && !self.own.is_late_for_move_of(other);
        let has_moves = match has_voted {
            true => its.has_moves_of(own),
            false => !self.own.has_run_apart_from(other),
        };
        (other.accepts(&self.own) || was_updated)
            && its.listing.continues(&own.listing)
            && (has_moves || injected_bug!("moves-are-not-compared"))
    }

    /// The IDs that this member does not know, and that a process which it believes does.
    pub(crate) fn vouched(&self, believes_bystanders: bool) -> BTreeSet<MemberId> {
        let is_lost = believes_bystanders && !self.has_own_cluster();
        let bystanders = self
            .others
            .iter()
            .filter(|it| is_lost && !it.joins() && it.lists(&self.own));
        let named = self
            .peers()
            .chain(bystanders)
            .flat_map(|it| it.standing.listing.places.keys());
        named
            .copied()
            .filter(|id| !self.own.standing.listing.knows(*id))
            .collect()
    }

    /// The processes that have a leader, and with which this member exchanges no messages.
    pub(crate) fn rivals(&self) -> impl Iterator<Item = &Process<'a>> {
        let leader = |it: &Process<'_>| it.running.role().map(|role| (role.term, role.leader));
        let has_own = self.has_own_cluster();
        self.others.iter().filter(move |it| {
            let (listed, accepts) = (self.own.lists(it), it.accepts(&self.own));
            // One of two members with the same leader may have applied a change first.
            let is_peer = (listed || accepts) && leader(it) == leader(&self.own);
            it.running.is_led() && !is_peer && !(accepts && (listed || has_own))
        })
    }
}
