//! What a process states for a [recovery](crate::join::recovery).

use std::collections::BTreeSet;

use ferrite_membership::Cluster;
use ferrite_proto::{LogIndex, MemberId, Term};
use serde::{Deserialize, Serialize};

use crate::directory::Identity;

/// One recovery.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Recovery {
    /// A digest of its cluster and its processes. So two commands that see the same ones begin the same recovery.
    pub id: u64,
    /// The peer URLs of each participant.
    pub participants: BTreeSet<Vec<String>>,
}

/// What the operator has agreed to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Consent {
    /// The recovery may lose acknowledged writes.
    pub accepts_loss: bool,
    /// The number of revisions to skip.
    pub bump_revision: u64,
}

/// A sound log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Log {
    /// The term and the index of its last entry.
    pub end: (Term, LogIndex),
    /// The voters after its last entry.
    pub voters: BTreeSet<MemberId>,
    /// The voters of the membership that it has applied, if they differ.
    #[serde(
        default,
        rename = "appliedVoters",
        skip_serializing_if = "BTreeSet::is_empty"
    )]
    pub applied_voters: BTreeSet<MemberId>,
    /// Its member has run on with another disk, so this log says nothing about what that member has acknowledged.
    #[serde(default, rename = "isCopy", skip_serializing_if = "std::ops::Not::not")]
    pub is_copy: bool,
}

impl Log {
    /// A log that names no voter holds no write.
    pub fn new(end: (Term, LogIndex), applied: &Cluster, newest: &Cluster) -> Option<Log> {
        let [mut applied_voters, voters] =
            [applied, newest].map(|cluster| BTreeSet::from_iter(cluster.voters().map(|it| it.id)));
        if applied_voters == voters {
            applied_voters.clear();
        }
        (!voters.is_empty()).then_some(Log {
            end,
            voters,
            applied_voters,
            is_copy: false,
        })
    }
}

/// What a process with the data directory of a cluster states for a recovery.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holding {
    /// The IDs and the history of the directory.
    pub identity: Identity,
    /// Its log. That is final only together with a promise.
    pub log: Option<Log>,
    /// The recovery for which it has left raft.
    pub promise: Option<Recovery>,
    /// The command for that recovery runs at this process.
    pub consent: Option<Consent>,
    /// Why it could not make the new cluster.
    pub failure: Option<String>,
}
