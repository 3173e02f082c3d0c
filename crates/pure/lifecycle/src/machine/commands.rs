//! The commands of `etcdutl`, and the steps of a recovery. Both are decided after a search, in either phase.

use super::state::{Machine, Pending, Phase};
use crate::answer::{Answer, Answers, Joiner};
use crate::command::{Command, Reply};
use crate::directory::Identity;
use crate::founder::{Care, Floor};
use crate::join::place::of_cluster;
use crate::join::recovery::{Gathering, Holding, Log, Progress, Recovery, Refusal, Step, made_by};
use crate::observation::Observation;

/// Why `etcdutl trust` is refused.
#[derive(Debug, thiserror::Error)]
enum Distrust {
    #[error("the member waits for nothing that this command ends")]
    NoWait,
    #[error(
        "this data directory is from before its cluster grew. Name the peer URL of a member of that cluster. To keep this data instead, stop the member and run etcdutl recover"
    )]
    Outgrown,
    #[error("no member of this cluster with a leader answers at {0}")]
    NoLeader(String),
}

fn refused(reason: &impl ToString) -> Reply {
    Reply::Refused(reason.to_string())
}

impl Machine {
    /// Takes the command that stands, with a number that tells it from earlier ones. Returns its state.
    pub fn commanded(&mut self, command: Option<(u64, Command)>) -> Option<Reply> {
        if self.command.as_ref().map(|it| it.id) != command.as_ref().map(|it| it.0) {
            self.backoff.reset();
            self.command = command.map(|(id, command)| Pending {
                id,
                // A process that has started again for its promise may read its files for long.
                reply: matches!(command, Command::Recover(..)).then_some(Reply::Busy),
                command,
                owed: None,
            });
        }
        self.command.as_ref()?.reply.clone()
    }

    /// What this process states for a recovery. A promise counts once raft has ended.
    pub(super) fn holding(&self, identity: Identity, log: Option<Log>) -> Holding {
        let promise = (self.stored.promised.clone()).filter(|_| self.phase == Phase::Starting);
        let consent = match self.command.as_ref().map(|it| &it.command) {
            Some(Command::Recover(it, consent)) if Some(it) == promise.as_ref() => Some(*consent),
            _ => None,
        };
        Holding {
            identity,
            // Such a log may have parted from that of its cluster, and have later terms.
            log: (log.filter(|_| !self.record.is_outgrown)).map(|log| Log {
                is_copy: self.record.is_copy,
                ..log
            }),
            promise,
            consent,
            failure: self.start.failure.clone(),
        }
    }

    /// Replies to the command, and returns the next step of a recovery. `own` is the statement of a process with `--join`.
    pub(super) fn attend(
        &mut self,
        own: Option<&Joiner>,
        has_leader: bool,
        answers: &Answers,
    ) -> Option<Step> {
        let gathering = own
            .ok_or(Refusal::NoFlag)
            .and_then(|own| Gathering::new(own, has_leader, answers));
        if !gathering.as_ref().is_ok_and(Gathering::is_invited) {
            self.start.failure = None;
        }
        let (reply, ordered) = match self.command.as_ref().map(|it| &it.command) {
            Some(Command::Survey) => {
                let proposal = gathering.as_ref().map_err(Clone::clone);
                let proposal = proposal.and_then(Gathering::propose).map(Box::new);
                (
                    Some(proposal.map_or_else(|it| refused(&it), Reply::Proposes)),
                    None,
                )
            }
            Some(Command::Recover(recovery, consent)) => {
                let reply = match self.new_cluster(recovery, has_leader, answers) {
                    Some(reply) => reply,
                    None => (gathering.as_ref().map_err(Clone::clone))
                        .and_then(|it| self.state_of(it, recovery, consent.accepts_loss, answers))
                        .unwrap_or_else(|it| refused(&it)),
                };
                (Some(reply), Some(recovery.clone()))
            }
            Some(Command::Trust(_)) if self.phase == Phase::Starting => {
                (Some(refused(&Distrust::NoWait)), None)
            }
            Some(Command::Trust(_)) | None => (None, None),
        };
        if let Some(pending) = &mut self.command
            && !matches!(pending.reply, Some(Reply::Recovered(_) | Reply::Refused(_)))
        {
            pending.reply = reply.or(pending.reply.take());
        }
        gathering.ok()?.step(ordered.as_ref())
    }

    /// The reply once a recovery has made its cluster.
    fn new_cluster(
        &self,
        recovery: &Recovery,
        has_leader: bool,
        answers: &Answers,
    ) -> Option<Reply> {
        let (id, is_led) = match self.record.orders.recoveries.contains(&recovery.id) {
            true => (self.record.cluster_id, has_leader),
            false => made_by(recovery, answers).map(|it| (it.cluster.id, it.is_led()))?,
        };
        Some(if is_led {
            Reply::Recovered(id)
        } else {
            Reply::Busy
        })
    }

    fn state_of(
        &self,
        gathering: &Gathering<'_>,
        recovery: &Recovery,
        accepts_loss: bool,
        answers: &Answers,
    ) -> Result<Reply, Refusal> {
        if self.record.promised.as_ref() != Some(recovery) {
            return match gathering.propose()?.recovery == *recovery {
                true => Ok(Reply::Busy),
                false => Err(Refusal::Changed),
            };
        }
        // A process that states no holding is reading its files.
        let is_busy = |url: &String| match answers.get(url) {
            Some(it @ Answer::Starting(its)) => {
                !its.is_empty && it.joiner().is_some_and(|it| it.holding.is_none())
            }
            _ => self.settings.peer_urls.contains(url),
        };
        Ok(match gathering.progress(recovery)? {
            Progress::Awaits(urls) if urls.iter().any(is_busy) => Reply::Busy,
            Progress::Awaits(urls) => Reply::Missing(urls.join(",")),
            Progress::Promised(it) if it.loss.is_some() && !accepts_loss => Reply::Proposes(it),
            Progress::Promised(_) => Reply::Busy,
        })
    }

    /// Executes `etcdutl trust` at a running member, if that command stands.
    pub(super) fn attend_to_trust(&mut self, seen: &Observation, all: &Answers) {
        let Some(Pending {
            command: Command::Trust(url),
            reply: None,
            owed: None,
            ..
        }) = self.command.clone()
        else {
            return;
        };
        let outcome = match url.filter(|it| !self.settings.peer_urls.contains(it)) {
            None => self.keep_data(all),
            Some(url) => self.give_data_up(url, seen.identity, all),
        };
        if let Some(pending) = &mut self.command {
            match outcome {
                Ok(reply) => pending.owed = Some(reply),
                Err(refusal) => pending.reply = Some(refused(&refusal)),
            }
        }
    }

    fn keep_data(&mut self, all: &Answers) -> Result<Reply, Distrust> {
        let record = &mut self.record;
        let recovered = all
            .values()
            .filter(|it| it.is_recovered_from(record.cluster_id));
        let recovered = Vec::from_iter(recovered.filter_map(Answer::cluster_id));
        let waits = record.replaced_at.is_some() || record.is_restored || self.run.care.is_some();
        if record.is_outgrown {
            return Err(Distrust::Outgrown);
        } else if !waits && recovered.is_empty() {
            return Err(Distrust::NoWait);
        }
        record.ignored.extend(recovered);
        (record.replaced_at, record.is_restored) = (None, false);
        if let Some(care) = &mut self.run.care {
            *care = Care::Floor(Floor::default());
            record.care = Some(*care);
        }
        Ok(Reply::Keeps)
    }

    fn give_data_up(
        &mut self,
        url: String,
        own: Identity,
        all: &Answers,
    ) -> Result<Reply, Distrust> {
        if !self.record.is_outgrown {
            return Err(Distrust::NoWait);
        } else if !of_cluster(own, all).any(|(at, it)| *at == url && it.is_led()) {
            return Err(Distrust::NoLeader(url));
        }
        self.record.trusted = Some(url);
        Ok(Reply::GivesUp)
    }

    /// The URL that the command names.
    pub(super) fn trusted_url(&self) -> Option<String> {
        match &self.command.as_ref()?.command {
            Command::Trust(url) => url.clone(),
            _ => None,
        }
    }

    /// Gives the reply that has waited for the record, once that is stored.
    pub(super) fn pay_reply(&mut self) {
        if let Some(pending) = self.command.as_mut().filter(|_| self.stored == self.record) {
            pending.reply = pending.owed.take().or(pending.reply.take());
        }
    }
}
