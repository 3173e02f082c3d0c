//! A running process as its answer shows it, and whom it takes for its members.

use ferrite_injected_bugs::injected_bug;
use ferrite_proto::{LogIndex, MemberId};

use super::addresses::address_of;
use crate::answer::{Answer, Answers, Running};
use crate::record::{Listing, Places, Standing};
use crate::succession::{real_urls, same_urls};

/// The URLs of a member whose address another one has taken.
pub(super) fn displaced_urls(id: MemberId) -> Vec<String> {
    vec![format!("unix://moved-{id:x}:0")]
}

/// A running process.
#[derive(Debug, Clone)]
pub(crate) struct Process<'a> {
    pub(crate) id: MemberId,
    pub(crate) urls: Vec<String>,
    /// What it states, or else what follows from its membership.
    pub(crate) standing: Standing,
    pub(crate) running: &'a Running,
}

impl<'a> Process<'a> {
    /// Returns the process that has answered at `url`, if that is one of its own.
    pub(crate) fn at(url: &String, running: &'a Running) -> Option<Process<'a>> {
        let (role, cluster) = (running.role(), &running.cluster);
        let (id, urls) = match &running.joiner {
            Some(it) => (role?.id, it.peer_urls.clone()),
            None => (cluster.members.values())
                .map(|it| (it.id, real_urls(it)))
                .find(|(id, urls)| urls.contains(url) && role.is_none_or(|role| role.id == *id))?,
        };
        let stated = running.joiner.as_ref().and_then(|it| it.standing.clone());
        let standing = stated.unwrap_or_else(|| Standing {
            listing: Listing::of(cluster, role.map_or(LogIndex::ZERO, |it| it.applied)),
            addresses: vec![urls.clone()],
            instance: address_of(&urls) ^ id.0,
            ..Standing::default()
        });
        urls.contains(url).then_some(Process {
            id,
            urls,
            standing,
            running,
        })
    }

    pub(crate) fn joins(&self) -> bool {
        self.running.joiner.is_some()
    }

    pub(super) fn leads(&self) -> bool {
        self.running
            .role()
            .is_some_and(|it| it.leader == Some(self.id))
    }

    pub(super) fn proposed(&self) -> Option<&Places> {
        Some(&self.running.joiner.as_ref()?.proposed).filter(|it| !it.is_empty())
    }

    /// The digest of its `--initial-cluster-token`.
    pub(super) fn token(&self) -> Option<u64> {
        self.running.role()?.token
    }

    pub(crate) fn url(&self) -> String {
        self.urls.first().cloned().unwrap_or_default()
    }

    /// Whether it expects its own ID at another address.
    pub(crate) fn is_misplaced(&self) -> bool {
        self.standing
            .place(self.id)
            .is_some_and(|place| !same_urls(place, &self.urls))
    }

    /// Whether its log or its listing was written in a move of all voters that is not in the past of the other process.
    ///
    /// A move writes its first entry only when all voters have stored the same digest, or when those that have are a quorum at their
    /// listed addresses.
    pub(crate) fn has_run_apart_from(&self, other: &Process<'_>) -> bool {
        self.written_move()
            .is_some_and(|digest| !other.standing.moves.contains(&digest))
    }

    /// See [`Standing::written_move`].
    pub(crate) fn written_move(&self) -> Option<u64> {
        let log_end = self.running.role().map(|it| it.log_end);
        self.standing.written_move(log_end.unwrap_or_default())
    }

    /// Whether the other process has an open move that is unknown to this one, and that has not needed its agreement.
    pub(crate) fn is_late_for_move_of(&self, other: &Process<'_>) -> bool {
        let (own, its) = (&self.standing, &other.standing);
        let began_without =
            |it: &Listing| it.voters.contains(&other.id) && !it.voters.contains(&self.id);
        let was_needed = own.listing.voters.contains(&self.id)
            && !its.listing_before.as_ref().is_some_and(began_without);
        its.open_digest().is_some() && !own.has_moves_of(its) && !was_needed
    }

    /// Whether it is a voter, and neither of the two knows the other process as one. A learner cannot tell a drill from a move that
    /// it has missed, so its listing and even its log may come from a drill.
    pub(super) fn distrusts(&self, other: &Process<'_>) -> bool {
        let (own, its) = (
            &self.standing.listing.voters,
            &other.standing.listing.voters,
        );
        own.contains(&self.id) && !own.contains(&other.id) && !its.contains(&other.id)
    }

    /// Whether it expects the other process where that runs.
    pub(crate) fn lists(&self, other: &Process<'_>) -> bool {
        self.standing.expects(other.id, &other.urls)
    }

    /// The same, or where the other one comes from.
    pub(crate) fn accepts(&self, other: &Process<'_>) -> bool {
        self.standing.place(other.id).is_some_and(|place| {
            let addresses = &other.standing.addresses;
            let has_moved = other.is_misplaced() || addresses.len() > 1;
            addresses.iter().any(|it| same_urls(it, place))
                || other
                    .standing
                    .listing
                    .places
                    .get(&other.id)
                    .is_some_and(|it| same_urls(it, place))
                || (has_moved && *place == displaced_urls(other.id))
                || injected_bug!("any-address-is-accepted")
        })
    }
}

/// The running processes among these answers.
pub(crate) fn processes(answers: &Answers) -> Vec<Process<'_>> {
    let mut found: Vec<Process<'_>> = Vec::new();
    for (url, answer) in answers {
        if let Answer::Running(running) = answer
            && let Some(process) = Process::at(url, running)
            && found.iter().all(|it| it.urls != process.urls)
        {
            found.push(process);
        }
    }
    found
}
