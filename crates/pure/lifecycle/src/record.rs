//! What a member stores in its file `orders`. See `docs/reference/formats/join.md`.

use std::collections::BTreeSet;

use ferrite_membership::ClusterId;
use ferrite_proto::MemberId;
use serde::{Deserialize, Serialize};

use crate::directory::Identity;
use crate::founder::Care;
use crate::join::recovery::Recovery;
use crate::orders::Orders;

/// The content of the file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Record {
    /// The cluster for which the rest holds.
    pub cluster_id: ClusterId,
    /// The orders of operators.
    pub orders: Orders,
    /// The other members that had `--join` when they last answered.
    pub joiners: BTreeSet<MemberId>,
    /// The listed URL at which this member, while it had no leader, has seen the cluster that replaces its own.
    pub replaced_at: Option<String>,
    /// Its cluster has members that this log has never had. It may have served alone, and so it must not catch up.
    pub is_outgrown: bool,
    /// The recovered clusters that do not stop this member, because an operator has said so.
    pub ignored: BTreeSet<ClusterId>,
    /// A URL of the cluster for which an operator has given this log up.
    pub trusted: Option<String>,
    /// The volume is from a backup, and a voter may have a newer one.
    pub is_restored: bool,
    /// The member for which the following fields hold.
    pub owner: Option<Identity>,
    /// Where it is listed.
    pub standing: Standing,
    /// At an unlisted address, it has seen its ID running elsewhere.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_copy: bool,
    /// The recovery for which it has left raft.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub promised: Option<Recovery>,
    /// What it has learned as a founder.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub care: Option<Care>,
}

impl Record {
    /// Drops what was written for another member's log.
    #[must_use]
    pub(crate) fn owned_by(self, own: Identity) -> Record {
        let is_own = |it: Identity| it.member_id == own.member_id && !it.contradicts(own);
        match self.owner.is_none_or(is_own) {
            true => Record {
                owner: Some(own),
                ..self
            },
            false => self.for_new_log(own),
        }
    }

    /// Keeps only what is true of the cluster.
    #[must_use]
    pub(crate) fn for_new_log(self, own: Identity) -> Record {
        Record {
            cluster_id: self.cluster_id,
            orders: self.orders,
            joiners: self.joiners,
            replaced_at: self.replaced_at,
            ignored: self.ignored,
            owner: Some(own),
            ..Record::default()
        }
    }
}

/// The address of a data directory. A start needs it before it can read the membership.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Standing {
    /// The first item has its listed peer URLs. A stored file may have further items.
    pub addresses: Vec<Vec<String>>,
}
