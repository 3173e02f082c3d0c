//! The stages that any thread can run. A thread that adds inputs to one of them runs it, if no other thread does.

use std::sync::Arc;

use super::apply::ApplyThread;
use super::raft::RaftThread;
use crate::channel::shared_stage::SharedStage;
use crate::state::status::Status;

/// The raft stage and the apply stage.
#[derive(Clone)]
pub struct SharedStages {
    /// The raft stage. It touches no file, so that running it never takes long.
    pub raft: SharedStage<RaftThread>,
    /// The apply stage.
    pub apply: SharedStage<ApplyThread>,
    /// Tells whether this member is the only voter.
    pub status: Arc<Status>,
}

impl SharedStages {
    /// Runs the raft stage if inputs wait for it. The apply thread takes what it commits.
    pub fn run_raft(&self) {
        self.raft.run_here();
        self.apply.queue().wake();
    }

    /// Runs the raft stage, which has just got a short entry, and applies that entry too if this is certain to apply nothing
    /// else.
    ///
    /// Only a member without other voters can be certain: elsewhere a response of a follower may commit earlier entries.
    pub fn run_raft_and_apply(&self) {
        let applies = self.status.local_read_index().is_some() && self.apply.queue().is_empty();
        self.raft.run_here();
        if applies {
            self.apply
                .run_here_if(|thread| !thread.stage.is_compacting());
        }
        self.run_raft();
    }
}
