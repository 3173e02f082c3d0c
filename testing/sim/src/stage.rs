//! The steps of a member that the scheduler can run, postpone or hold.

/// A stage that is scheduled to run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    Raft,
    Log,
    LogDone,
    Apply,
    Turn,
    Commit,
    CommitDone,
    /// A defragmentation continues after its pause.
    Defragment,
}
