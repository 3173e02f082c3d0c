//! What keeps a running member with `--join` from its cluster, or needs an operator although the member serves.

use std::collections::BTreeSet;

use ferrite_proto::MemberId;

use super::moves::member_without_flag;
use super::sight::Sight;
use crate::succession::real_urls;
use crate::wait::{State, Wait};

/// A reason to wait.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Hindrance {
    #[error(
        "etcdutl recover has replaced the cluster of this data directory by that of the member at {0}"
    )]
    Replaced(String),
    #[error(
        "etcdutl recover has replaced the cluster of this data directory by that of the member at {0}, or was rehearsed there"
    )]
    Recovered(String),
    #[error(
        "this data directory lacks members that the member at {0} knows: it is from before the cluster grew, or from before a removal"
    )]
    Outgrown(String),
    #[error(
        "the member at {0} has known this member with a later membership, so this member does not vote until it has caught up"
    )]
    RolledBack(String),
    #[error(
        "this volume was restored, and the member {0:x} may have a newer log, so this member does not lead"
    )]
    Restored(MemberId),
    #[error(
        "the member at {0} belongs to a second cluster with the ID of this one, and has a leader"
    )]
    Twin(String),
    #[error(
        "the voters that this member lists are no quorum, and it cannot tell whether the member at {0} belongs to its cluster or to a copy"
    )]
    Abandoned(String),
    #[error(
        "--join leads to another cluster or origin at {0}, so clients may see different data and newcomers wait"
    )]
    Stranger(String),
    #[error(
        "this member does not vote for the member at {0}, because it knows neither that member's promotion nor its last move of all voters"
    )]
    UnknownVoter(String),
    #[error("member {id:x} runs at {own}, and is listed at {listed}: {why}")]
    Misplaced {
        id: MemberId,
        own: String,
        listed: String,
        why: Unmoved,
    },
    #[error("cannot write the file member/orders: {0}")]
    Unstored(String),
}

/// Why a mover is not listed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Unmoved {
    #[error("the cluster of the member at {0} has another --initial-cluster-token")]
    OtherToken(String),
    #[error("another process runs there with its ID")]
    Occupied,
    #[error("it is a copy, because it has run beside the process there")]
    Copy,
    #[error(
        "it has run in a move of all voters that the member at {0} does not know, as in a drill"
    )]
    OtherPast(String),
    #[error("the member at {0} is not known to run with --join")]
    NoFlag(String),
    #[error("a move needs a quorum of the voters that have not moved, or all voters")]
    NoQuorum,
}

impl Unmoved {
    fn way_out(&self) -> &'static str {
        match self {
            Unmoved::OtherToken(_) => {
                "If this member belongs to that cluster, give it the same token. To form a cluster of their own, start the copies of all voters"
            }
            Unmoved::Occupied => {
                "This data directory is a copy, or was copied. Stop this member, or start it with an empty directory and a name of its own"
            }
            Unmoved::Copy => {
                "A copy takes the seat when its original counts as dead, or after etcdctl member update. If the originals of most voters are gone for good, run etcdutl trust at each member with its own peer URL; see docs/recover/copies.md"
            }
            Unmoved::OtherPast(_) => {
                "If one of the two has run in a drill, stop it, or start it with an empty directory. If the other member has only lost its file member/orders, stop this one, delete that file here too, and start it; see docs/recover/copies.md"
            }
            Unmoved::NoFlag(_) => {
                "Start that member with --join, or correct --initial-advertise-peer-urls. Otherwise stop the process at the old URLs, and run etcdctl member update with this ID and the new ones"
            }
            Unmoved::NoQuorum => {
                "Start the other members, and check that they reach the new URLs. If a voter is lost for good, start this member at its old URLs until that voter is replaced, or see docs/recover/disaster-recovery.md"
            }
        }
    }
}

impl Hindrance {
    /// What the processes of the own cluster and history show. `joiners` have `--join`.
    pub(crate) fn of(sight: &Sight<'_>, joiners: &BTreeSet<MemberId>) -> Option<Hindrance> {
        let (own, rival) = (&sight.own, sight.rivals().next().map(|it| it.url()));
        if rival.is_some() && !sight.has_own_cluster() {
            return rival.map(Hindrance::Abandoned);
        }
        let Some(listed) = own.standing.place(own.id).filter(|_| own.is_misplaced()) else {
            let foreign = sight.foreign.iter().find(|it| it.running.is_led());
            return rival.or(foreign.map(|it| it.url())).map(Hindrance::Twin);
        };
        let without_flag = member_without_flag(&own.running.cluster, own.id, joiners);
        let why = match (&sight.other_token_at, without_flag) {
            (Some(url), _) => Unmoved::OtherToken(url.clone()),
            _ if sight.is_occupied(own.id) => Unmoved::Occupied,
            (_, Some(other)) => Unmoved::NoFlag(real_urls(other).join(",")),
            _ if sight.is_copy(own) => Unmoved::Copy,
            _ => (sight
                .others
                .iter()
                .find(|it| own.accepts(it) && own.has_run_apart_from(it)))
            .map_or(Unmoved::NoQuorum, |it| Unmoved::OtherPast(it.url())),
        };
        Some(Hindrance::Misplaced {
            id: own.id,
            own: own.urls.join(","),
            listed: listed.join(","),
            why,
        })
    }

    /// A process whose campaigns this member ignores, because a drill may have promoted it.
    pub(crate) fn of_candidates(sight: &Sight<'_>) -> Option<Hindrance> {
        let own = &sight.own.standing;
        let unknown = sight.others.iter().find(|it| {
            it.standing.listing.voters.contains(&it.id)
                && !own.listing.voters.contains(&it.id)
                && it.lists(&sight.own)
                && !own.has_moves_of(&it.standing)
        });
        unknown.map(|it| Hindrance::UnknownVoter(it.url()))
    }

    /// Whether the cluster of this member may serve without it.
    pub(crate) fn has_other_cluster(&self) -> bool {
        match self {
            Hindrance::Misplaced { why, .. } => {
                matches!(
                    why,
                    Unmoved::Occupied | Unmoved::OtherToken(_) | Unmoved::OtherPast(_)
                )
            }
            other => matches!(other, Hindrance::Abandoned(_) | Hindrance::Restored(_)),
        }
    }

    pub(crate) fn wait(&self) -> Wait {
        let way_out = match self {
            Hindrance::Replaced(_) => {
                "Stop this member, move its data directory away, and start it again. To keep this cluster instead, run etcdutl trust with the data directory and the peer URL of this member; see docs/recover/copies.md"
            }
            Hindrance::Recovered(_) => {
                "This member goes on. After a rehearsal, stop the recovered cluster. After a real recovery, stop the members of this one, and start them empty"
            }
            Hindrance::Outgrown(_) => {
                "Mount the current volume of this member. If that is lost, run etcdutl trust with the data directory of this member and that URL, which gives this data up. That cluster needs a leader first: start its other members, or run etcdutl recover there. To keep this data instead, name this member's own peer URL; see docs/recover/copies.md"
            }
            Hindrance::RolledBack(_) => {
                "Start the other members, or mount the current volume of this member. If they cannot return, run etcdutl trust with the data directory and the peer URL of this member; see docs/recover/copies.md"
            }
            Hindrance::Restored(_) => {
                "Start that member. If its volume is lost, start it with an empty one, or run etcdutl trust with the data directory and the peer URL of this member; see docs/recover/kubernetes-copies.md"
            }
            Hindrance::Twin(_) => {
                "This member ignores that cluster. Find out which of the two is the copy, and stop it; see docs/recover/copies.md"
            }
            Hindrance::Abandoned(_) => {
                "Start the listed members. If they were replaced and that cluster is the real one, run etcdutl trust with the data directory of this member and that URL; see docs/recover/copies.md"
            }
            Hindrance::Stranger(_) => {
                "If the address is outdated, take it out of --join. Otherwise stop the members whose data is to be given up, and start them empty"
            }
            Hindrance::UnknownVoter(_) => {
                "Start another voter. If none can start, and this member has lost its file member/orders, see docs/recover/copies.md#a-member-has-lost-its-record-of-moves"
            }
            Hindrance::Misplaced { why, .. } => why.way_out(),
            Hindrance::Unstored(_) => "Check the disk of this member",
        };
        let state = match self {
            Hindrance::Misplaced { .. } => State::Move,
            Hindrance::Unstored(_) => State::Join,
            _ => State::History,
        };
        Wait {
            state,
            reason: self.to_string(),
            way_out,
        }
    }
}
