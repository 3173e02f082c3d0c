//! The situations in which the model begins.

use ferrite_lifecycle::rejoin::Change;
use ferrite_proto::MemberId;

/// The ID of the learner. Like each member, it begins at the address before its ID.
pub const LEARNER: MemberId = MemberId(9);

/// What runs beside the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scene {
    /// Copies of all disks start behind a firewall.
    Drill,
    /// Copies of a majority start behind a firewall, where they meet the other real voters. Those are not protected.
    Capture,
    /// Copies of all disks have run beside their originals.
    Clones,
    /// One copy starts, and may take the place of its original, which is not protected.
    UnseenClone,
    /// Copies of all disks start with another token, and without a firewall.
    OtherToken,
    /// A recovered cluster runs at an address of `--join`.
    Rehearsal,
    /// This many voters have really moved, so their originals do not run.
    Move(usize),
    /// This many members really move at any moment of a change of the membership.
    MoveDuring(Operation, usize),
}

/// A change of the membership that an operator asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    Promotion,
    Removal(MemberId),
}

impl Operation {
    pub fn change(self) -> Change {
        match self {
            Operation::Promotion => Change::Promote(LEARNER),
            Operation::Removal(id) => Change::Remove(id, None),
        }
    }
}
