//! Activates a new configuration.

use ferrite_injected_bugs::{injected_bug, rare_branch};
use ferrite_proto::raftpb::{ConfChangeV2, ConfState};
use ferrite_proto::{LogIndex, Term};

use super::Raft;
use crate::confchange::Changer;
use crate::confchange::codec::{self, Plan};
use crate::error::Error;
use crate::message::NONE;
use crate::ready::StateRole;
use crate::storage::Storage;
use crate::tracker::{Config, ProgressMap};

impl<S: Storage> Raft<S> {
    /// Applies a committed change. A refused change has no effect, equally on all members.
    pub(crate) fn apply_conf_change(
        &mut self,
        index: LogIndex,
        change: &ConfChangeV2,
    ) -> Result<ConfState, Error> {
        // A snapshot's configuration is active as soon as it is received. The caller may still be applying older entries.
        let is_included = match injected_bug!("old-change-after-snapshot") {
            true => self.log.has_snapshot(),
            false => index <= self.config_index,
        };
        if is_included {
            rare_branch!("a change of the membership is older than the snapshot");
            return Ok(self.trk.conf_state());
        }
        self.config_index = self.config_index.max(index);
        let changer = Changer {
            tracker: &self.trk,
            last_index: self.log.last_index(),
        };
        let (config, progress) = match codec::plan(change)? {
            Plan::LeaveJoint => changer.leave_joint()?,
            Plan::EnterJoint { auto_leave } => changer.enter_joint(auto_leave, &change.changes)?,
            Plan::Simple => changer.simple(&change.changes)?,
        };
        self.switch_to_config(config, progress);
        Ok(self.trk.conf_state())
    }

    pub(crate) fn learn_commit(&mut self, (term, index): (Term, LogIndex)) {
        if self.state != StateRole::Leader
            && index > self.log.committed
            && self.log.term(index) == Ok(term)
            && let Ok(changes) = self
                .log
                .find_from(self.log.committed + 1, codec::is_conf_change)
            && let Some(last) = changes.into_iter().rfind(|it| *it <= index)
        {
            self.log.committed = last;
        }
    }

    pub(super) fn switch_to_config(&mut self, config: Config, progress: ProgressMap) {
        self.trk.config = config;
        self.trk.progress = progress;
        if self.state != StateRole::Leader {
            return;
        }
        let own = self.trk.progress.get(&self.id);
        if own.is_none_or(|pr| pr.is_learner) {
            // This member was removed or demoted. Unless configured to step down at once, it keeps leading until the
            // other members know of the change.
            rare_branch!("a leader applies its own removal");
            if self.cfg.step_down_on_removal {
                self.become_follower(self.term, NONE);
            }
            return;
        }
        if self.maybe_commit() {
            // With fewer voters, fewer acknowledgements may suffice.
            rare_branch!("a change of the membership commits entries");
            self.release_pending_reads();
            self.bcast_append();
        } else {
            // Send to new members now instead of at the next heartbeat.
            self.for_each_peer(|raft, id| {
                raft.maybe_send_append(id, false);
            });
        }
        // Reads too may now have enough acknowledgements.
        self.answer_confirmed_reads();
        if !self.trk.config.voters.contains(self.lead_transferee) {
            self.lead_transferee = NONE;
        }
    }
}
