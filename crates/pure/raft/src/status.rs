//! The status of a member and, on the leader, the progress of the others.

use std::collections::BTreeMap;

use ferrite_proto::raftpb::HardState;
use ferrite_proto::{LogIndex, MemberId};

use crate::ready::SoftState;
use crate::tracker::{Config, Progress};

/// The status without the members' progress.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct BasicStatus {
    /// The member's ID.
    pub id: MemberId,
    /// Term, vote and commit index.
    pub hard_state: HardState,
    /// Leader and role.
    pub soft_state: SoftState,
    /// The last index reported as applied.
    pub applied: LogIndex,
    /// The last index of the log, durable or not.
    pub last_index: LogIndex,
    /// The target of a leadership transfer, 0 if there is none.
    pub lead_transferee: MemberId,
}

/// The whole status.
#[derive(Clone, Debug, PartialEq)]
pub struct Status {
    /// The status of this member.
    pub basic: BasicStatus,
    /// The active configuration.
    pub config: Config,
    /// The progress of each member. Empty unless this member leads.
    pub progress: BTreeMap<MemberId, Progress>,
}
