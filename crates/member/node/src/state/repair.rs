//! What the apply stage publishes for the repair of the database.

use ferrite_proto::{LogIndex, MemberId};

/// The state of the stages, as far as it concerns a repair.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RepairStatus {
    /// Why an entry cannot be applied.
    pub held_entry: Option<String>,
    /// Why a batch cannot be committed.
    pub held_commit: Option<String>,
    /// The majority from whose data this database differs; empty if there is none. The comparison sets it, and an installation ends it.
    pub outvoted_by: Vec<MemberId>,
    /// A fetched database can be installed if it has at least this applied index.
    pub retained_after: Option<LogIndex>,
    /// The result of the last order that writes, until the repair takes it.
    pub outcome: Option<Result<(), String>>,
}

impl RepairStatus {
    /// Whether the database differs from that of a majority.
    pub fn is_outvoted(&self) -> bool {
        !self.outvoted_by.is_empty()
    }

    /// Why a stage waits for a repair, if one does.
    pub fn stall(&self) -> Option<&String> {
        self.held_entry.as_ref().or(self.held_commit.as_ref())
    }
}
