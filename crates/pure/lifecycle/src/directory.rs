//! What a start decides from its data directory alone.

use ferrite_injected_bugs::injected_bug;
use ferrite_membership::ClusterId;
use ferrite_proto::MemberId;
use serde::{Deserialize, Serialize};

use crate::history::History;
use crate::reason::Reason;
use crate::wait::Wait;

/// What a data directory records about its member. It stays readable when the log is not.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Identity {
    /// The ID of the cluster.
    pub cluster_id: ClusterId,
    /// The ID of the member.
    pub member_id: MemberId,
    /// Its history.
    pub history: History,
}

impl Identity {
    /// Whether the two are proved to belong to different clusters or histories.
    pub fn contradicts(self, other: Identity) -> bool {
        self.cluster_id != other.cluster_id || self.history.contradicts(other.history)
    }
}

/// Decides whether a member waits because its data directory and its `--wal-dir` do not belong together. Each is a volume of its own,
/// which can be late. The log would be applied to the database of another history.
pub fn wait_for_volumes(database: Option<Identity>, log: Identity) -> Option<Wait> {
    let database = database?;
    // A crash of the forced member can leave the record beside its log without the fork.
    let is_same_member =
        (database.cluster_id, database.member_id) == (log.cluster_id, log.member_id);
    let fits =
        !database.contradicts(log) || (is_same_member && database.history.continues(log.history));
    (!fits).then(|| Reason::OtherVolume.wait())
}

/// The log that a start finds for a restored database which has applied no entry of a leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogOfRestore {
    /// It has the record of a snapshot. A restore writes one.
    pub has_snapshot: bool,
    /// It is in `--wal-dir`, and Ferrite has never run on the data directory.
    pub is_unrecorded: bool,
    /// It has entries beyond the database.
    pub is_ahead: bool,
}

impl LogOfRestore {
    /// Whether the log is from before the restore. Its IDs and its first entries cannot tell, because the flags repeat them.
    pub fn has_other_origin(self) -> bool {
        !self.has_snapshot || (self.is_unrecorded && self.is_ahead)
    }
}

/// Why a data directory that has been in use cannot be recovered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Defect {
    /// The database is missing or damaged.
    Database,
    /// The log is missing, damaged or outdated, or its ID was replaced.
    Log,
    /// A member with `--join` has given its log up, after its removal or after `etcdutl trust`. A restore that has never run
    /// never has this defect.
    Removal,
    /// Anything else: a failed read, the directory of another member, or committed entries that the cluster lacks.
    Other,
}

/// What a member does about a defect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Remedy {
    /// Fetch a database, and keep the ID.
    Repair,
    /// Ask the other members; see [`crate::start`].
    Rejoin,
    /// End with the error, and change nothing.
    End,
}

/// The state of `--force-new-cluster`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Force {
    /// The flag is not given.
    Off,
    /// The flag is an order that no start has executed.
    Ordered,
    /// The flag was left in place after an earlier start.
    LeftOver,
}

impl Force {
    /// `is_recorded` tells whether the last start of this data directory had the flag.
    pub fn of(has_flag: bool, is_recorded: bool) -> Force {
        match has_flag {
            false => Force::Off,
            true if is_recorded && !injected_bug!("force-is-repeated") => Force::LeftOver,
            true => Force::Ordered,
        }
    }
}

/// Decides what a member does with a data directory that it cannot recover.
pub fn remedy(
    defect: Defect,
    identity: Option<Identity>,
    auto_rejoin: bool,
    force: Force,
) -> Remedy {
    // A restore is an order too. Members that contradict it belong to the cluster that it replaces.
    let is_new_restore = identity.is_some_and(|identity| identity.history.is_new_restore());
    match defect {
        _ if force == Force::Ordered => Remedy::End,
        Defect::Database => Remedy::Repair,
        Defect::Log if auto_rejoin && !is_new_restore => Remedy::Rejoin,
        // A newcomer of a restored cluster can be removed before it has learned the mark.
        Defect::Removal if auto_rejoin => Remedy::Rejoin,
        Defect::Log | Defect::Removal | Defect::Other => Remedy::End,
    }
}
