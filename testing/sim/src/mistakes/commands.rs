//! The commands that an operator gives to running processes: `etcdutl recover` and `etcdutl trust`. The checkers are these:
//!
//! - A recovery has one survivor, and the command names its cluster.
//! - Unless the operator has accepted a loss, the new cluster has every write that the old one acknowledges, also later.
//! - The participants follow by themselves.

use std::collections::BTreeSet;
use std::ops::Range;

use ferrite_datadir::history_file::read_identity;
use ferrite_lifecycle::Reason;
use ferrite_lifecycle::command::{Command, Reply};
use ferrite_lifecycle::directory::Identity;
use ferrite_lifecycle::join::recovery::{Consent, Proposal};
use ferrite_membership::ClusterId;

use super::{CALM_TICKS, Outcome, Site, restore};
use crate::member::name;

/// Ticks between two looks of the operator at the waits of the members.
const LOOK_TICKS: u64 = 40;
/// Ticks for which `etcdutl trust` stands.
const TRUST_TICKS: u64 = 10;
/// Ticks from the first command of a recovery in which faults happen.
const STRIKE_TICKS: u64 = 120;

/// What the operator knows of a recovery.
#[derive(Default)]
pub(super) struct Recovering {
    /// The command that stands, with its machine and its ID.
    command: Option<(usize, u64, Command)>,
    reply: Option<Reply>,
    /// The peer URLs of the participants.
    participants: BTreeSet<Vec<String>>,
    /// The cluster that the survivor has made.
    made: Option<ClusterId>,
}

impl Site {
    /// Shows each process its command, as the thread of a real one does.
    pub(super) fn pass_commands(&mut self) {
        for at in 0..self.members.len() {
            if !self.members[at].is_starting {
                continue;
            }
            let supervisor = self.members[at].supervisor.clone();
            if let Some((_, id, command)) = self.recovering.command.clone().filter(|it| it.0 == at)
            {
                self.recovering.reply = supervisor.command(Some((id, command)));
                continue;
            }
            let order = self.order_to_trust(at);
            match supervisor.command(order.map(|it| (self.tick / LOOK_TICKS, it))) {
                Some(Reply::Keeps) => self.stats.count("late founders trusted"),
                Some(Reply::GivesUp) => self.stats.count("outgrown disks given up"),
                _ => {}
            }
        }
    }

    /// The operator follows the advice of a founder that has never run before, and of a disk from before its cluster grew.
    fn order_to_trust(&self, at: usize) -> Option<Command> {
        if self.tick % LOOK_TICKS < LOOK_TICKS - TRUST_TICKS {
            return None;
        }
        let waits = self.members[at].supervisor.view().waits;
        let advises = |reason: Reason| waits.iter().any(|it| it.way_out == reason.wait().way_out);
        if advises(Reason::Outgrown(String::new())) {
            let url = &self.members[self.leader()?.0].config.peer_urls[0];
            return Some(Command::Trust(Some(url.clone())));
        }
        (advises(Reason::BelowFloor) && !self.machines[at].has_lost_disk)
            .then_some(Command::Trust(None))
    }

    /// Runs a command until it ends or the operator interrupts it. Returns its last reply.
    fn run_command(
        &mut self,
        at: usize,
        command: Command,
        chance: u64,
    ) -> Result<Option<Reply>, String> {
        self.recovering.command = Some((at, self.tick, command));
        for _ in 0..self.rng.range(5, 120) {
            if self.rng.per_mille(chance) {
                self.strike();
            }
            self.step()?;
            if !matches!(
                self.recovering.reply,
                None | Some(Reply::Busy | Reply::Missing(_))
            ) {
                break;
            }
        }
        self.recovering.command = None;
        Ok(self.recovering.reply.take())
    }

    /// Repeats `etcdutl recover` at a machine until there is a new cluster, or until one of `machines` leads the old one for good. The
    /// operator begins only a recovery that `suits`. Returns whether there is a new cluster.
    pub(super) fn recover_running(
        &mut self,
        at: usize,
        machines: Range<usize>,
        suits: impl Fn(&Proposal) -> bool,
    ) -> Result<bool, String> {
        self.recovering = Recovering::default();
        let (began, chance) = (self.tick, [0, 30, 80][self.rng.below(3)]);
        let (mut accepts_loss, mut led_ticks) = (false, 0);
        let has_old_promise =
            (machines.clone()).any(|at| self.members[at].supervisor.has_promised());
        while self.recovering.made.is_none() {
            if self.tick > began + STRIKE_TICKS + CALM_TICKS {
                return match has_old_promise {
                    true => self.recover_newest_log(machines).map(|()| true),
                    false => Err(format!("etcdutl recover at {} makes no cluster", name(at))),
                };
            }
            let (asked, chance) = (
                self.tick,
                if self.tick < began + STRIKE_TICKS {
                    chance
                } else {
                    0
                },
            );
            let reply = self.run_command(at, Command::Survey, chance)?;
            let is_led = machines.clone().any(|at| self.leads(at));
            led_ticks = if is_led {
                led_ticks + self.tick - asked
            } else {
                0
            };
            if led_ticks > STRIKE_TICKS {
                self.stats.count("recoveries that a leader has ended");
                return Ok(false);
            }
            let Some(Reply::Proposes(proposal)) = reply else {
                continue;
            };
            if !self.members[at].supervisor.has_promised() {
                if !suits(&proposal) {
                    continue;
                }
                accepts_loss = proposal.loss.is_some();
            }
            (self.recovering.participants).clone_from(&proposal.recovery.participants);
            let consent = Consent {
                accepts_loss,
                bump_revision: restore::BUMP_REVISION,
            };
            match self.run_command(at, Command::Recover(proposal.recovery, consent), chance)? {
                // The final logs differ from those that were shown.
                Some(Reply::Proposes(_)) => accepts_loss = true,
                Some(Reply::Recovered(id)) if Some(id) != self.recovering.made => {
                    return Err(format!(
                        "etcdutl recover names the cluster {id:x}, which it has not made"
                    ));
                }
                Some(Reply::Recovered(_)) => {}
                _ => self.stats.count("recoveries interrupted"),
            }
        }
        Ok(true)
    }

    /// A spare keeps its promise to a recovery that a leader has ended, and the participants of that recovery may have gone since.
    /// As the manual says, the operator then stops the member with the newest log, and recovers its directory.
    fn recover_newest_log(&mut self, machines: Range<usize>) -> Outcome {
        let log_end = |at: usize| match self.running(at).map(|it| it.stages.raft.leadership()) {
            Some(seen) => Some((seen.last_term, seen.last_index)),
            None => Some(
                self.members[at]
                    .supervisor
                    .starting()?
                    .joiner?
                    .holding?
                    .log?
                    .end,
            ),
        };
        let newest = machines.filter_map(|at| Some((log_end(at)?, at))).max();
        let (_, at) = newest.ok_or("no process has a log")?;
        self.note(at, "recoveries that an old promise has blocked");
        self.recovering.participants.clear();
        let consent = Consent {
            accepts_loss: true,
            bump_revision: restore::BUMP_REVISION,
        };
        self.recover_survivor(at, consent)
    }

    /// The start of a survivor makes the new cluster. That needs a real directory, so the process starts again afterwards.
    pub(super) fn recover_survivor(&mut self, at: usize, consent: Consent) -> Outcome {
        let old = self.identity_at(at).ok_or("a survivor has no identity")?;
        let id = self.recover_machine(at)?;
        if self.recovering.made.replace(id).is_some() {
            return Err(format!("{} is a second survivor", name(at)));
        }
        if self.members[at].is_drill {
            self.note(at, "drills recovered");
        } else if consent.accepts_loss {
            self.note(at, "recoveries that could lose writes");
            (self.machines.iter_mut()).for_each(|it| it.contents.last_key = None);
        } else {
            self.note(at, "recoveries of all writes");
            let ancestors = self.heirs.iter().filter(|it| it.1 == old.cluster_id);
            let histories = Vec::from_iter(ancestors.map(|it| it.0).chain([old.history]));
            self.heirs.extend(histories.into_iter().map(|it| (it, id)));
        }
        Ok(())
    }

    /// Runs `etcdutl recover` on the directory of a machine. Returns the ID of the new cluster.
    pub(super) fn recover_machine(&mut self, at: usize) -> Result<ClusterId, String> {
        let (old, _) = self.mount(at, None);
        let member = &self.members[at];
        restore::recover(
            &old,
            &member.faulty_disk,
            &member.config,
            &self.tick.to_string(),
        )
        .map_err(|error| format!("recover: {error}"))
    }

    pub(super) fn identity_at(&self, at: usize) -> Option<Identity> {
        let member = &self.members[at];
        read_identity(&member.faulty_disk, &member.config.directory()).ok()?
    }

    /// The operator empties the directories of the old cluster whose processes took no part in the last recovery.
    pub(super) fn empty_absentees(&mut self, old: ClusterId) {
        for at in 0..self.members.len() {
            let urls = &self.members[at].config.peer_urls;
            // A disk that fails hides its identity.
            let is_old = self.identity_at(at).is_none_or(|it| it.cluster_id == old);
            if is_old && !self.recovering.participants.contains(urls) {
                self.mount(at, None);
            }
        }
    }
}
