//! How the processes of a cluster without a quorum become a new cluster, at an operator's `etcdutl recover`.
//!
//! A [`Recovery`] names its participants, and never changes. Each of them syncs a promise to it, leaves raft for good, and only then
//! states its log. When all have done so, the one with the newest log makes the new cluster, and the others enter that as newcomers.
//!
//! # Why this is safe
//!
//! 1. **A recovery has one survivor.** It follows from the logs of all participants, which do not change after their promises.
//! 2. **The survivor has every acknowledged write if a majority of its log's voters has promised**, both of those that it has applied
//!    and of those after its last entry. A voter that does not know of a commit counts by an earlier membership. The first entry that
//!    was committed beyond that log was committed by a membership which differs from one of the two by at most one voter. So one of
//!    those that have promised would have a newer log. A witness counts if it is not ahead. A copy of a disk does not count if it has seen
//!    its member running. Any other copy cannot be told from the latest disk.
//! 3. **The old cluster commits nothing more** in that case, because its remaining voters are no quorum.
//! 4. **Nothing happens without the operator.** A process promises, and the survivor acts, only while the command runs, and while
//!    no process of the cluster has a leader.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use ferrite_injected_bugs::injected_bug;
use ferrite_membership::{ClusterId, member_id};
use ferrite_proto::MemberId;
use serde::{Deserialize, Serialize};

use super::place::of_cluster;
use super::search::joiners;
use crate::answer::{Answer, Answers, Joiner, Running};
use crate::directory::Identity;
use crate::flags::is_same_token;
pub use crate::holding::{Consent, Holding, Log, Recovery};

/// Why a recovery does not begin, or does not go on.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// Others could not follow by themselves.
    #[error("the member runs without --join. Stop all members, and run this command again")]
    NoFlag,
    /// The command needs a cluster to look for.
    #[error("the member has no data of a cluster. Run this command beside a member that has")]
    NoData,
    /// The quorum is not lost.
    #[error(
        "the member at {0} has a leader, so the cluster needs no recovery. For a drill, give the copies another --initial-cluster-token"
    )]
    Led(String),
    /// It could complete a quorum of the old cluster.
    #[error("the member at {0} runs without --join, and cannot take part. Stop it first")]
    Bystander(String),
    /// A second new cluster would split the clients.
    #[error("the member at {0} belongs to a cluster that was already recovered from this one")]
    Recovered(String),
    /// Each process promises once.
    #[error(
        "the process at {0} is promised to another recovery. Run this command there. If that cannot end, stop the member with the newest log, and run it on that directory"
    )]
    OtherRecovery(String),
    /// There is nothing to make a cluster of.
    #[error("no process that answers has a sound log with data. Restore a backup or a snapshot")]
    NoLog,
    /// The operator has agreed to something else.
    #[error("other processes answer than those that were shown. Run this command again")]
    Changed,
    /// The survivor has failed.
    #[error("the member at {0} cannot make the new cluster: {1}")]
    Failed(String, String),
}

/// Why acknowledged writes can be lost.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "camelCase")]
pub enum Loss {
    /// The others may have committed without them.
    #[error("only {0} of the {1} voters take part")]
    Minority(usize, usize),
    /// It has acknowledged entries whose data is on none of these disks.
    #[error("the witness {0} has a newer log than any member with data")]
    WitnessAhead(String),
}

/// A participant as the operator sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Participant {
    /// Its name.
    pub name: String,
    /// Its peer URLs.
    pub peer_urls: Vec<String>,
    /// The ID of its data directory.
    pub id: MemberId,
    /// It runs as a witness.
    pub is_witness: bool,
    /// Its log.
    pub log: Option<Log>,
}

/// What a recovery would keep.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proposal {
    /// The recovery.
    pub recovery: Recovery,
    /// Its participants that answer.
    pub participants: Vec<Participant>,
    /// The one with the newest log.
    pub survivor: Participant,
    /// Whether acknowledged writes can be lost.
    pub loss: Option<Loss>,
}

impl Proposal {
    fn of(recovery: Recovery, participants: Vec<Participant>) -> Result<Proposal, Refusal> {
        let logs = || (participants.iter()).filter_map(|it| Some((it, it.log.as_ref()?)));
        let (survivor, log) = logs()
            .filter(|(it, _)| !it.is_witness)
            .max_by_key(|(it, log)| (log.end, log.voters.contains(&it.id), Reverse(&it.peer_urls)))
            .ok_or(Refusal::NoLog)?;
        let has_promised = |id: &&MemberId| logs().any(|(it, log)| it.id == **id && !log.is_copy);
        let minority = |voters: &BTreeSet<MemberId>| {
            let (promised, voters) = (voters.iter().filter(has_promised).count(), voters.len());
            (voters > 0 && promised <= voters / 2).then_some(Loss::Minority(promised, voters))
        };
        let loss = match logs().find(|(_, its)| its.end > log.end) {
            Some((witness, _)) => Some(Loss::WitnessAhead(witness.name.clone())),
            None => minority(&log.voters).or_else(|| minority(&log.applied_voters)),
        };
        Ok(Proposal {
            recovery,
            survivor: survivor.clone(),
            loss,
            participants,
        })
    }
}

/// What a process does next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Sync this promise, and leave raft.
    Promise(Recovery),
    /// Make the new cluster of the own log.
    Recover(Consent),
}

/// How far a recovery has come.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Progress {
    /// The participant with these URLs has not stated its promise.
    Awaits(Vec<String>),
    /// All have promised.
    Promised(Box<Proposal>),
}

/// Returns a running member of the cluster that this recovery has made.
pub fn made_by<'a>(recovery: &Recovery, answers: &'a Answers) -> Option<&'a Running> {
    let is_made = |it: &&Running| {
        (it.joiner.as_ref()).is_some_and(|it| it.orders.recoveries.contains(&recovery.id))
    };
    let running = answers.values().filter_map(Answer::running);
    running.filter(is_made).max_by_key(|it| it.is_led())
}

/// The processes of one cluster and token that have answered in one round.
#[derive(Debug)]
pub struct Gathering<'a> {
    own: (&'a Joiner, &'a Holding),
    /// With the own one.
    processes: Vec<(&'a Joiner, &'a Holding)>,
    /// Why none of them may act.
    obstacle: Option<Refusal>,
}

fn url_of(process: &Joiner) -> String {
    process.peer_urls.join(",")
}

impl<'a> Gathering<'a> {
    /// Takes the statement of this process, whether it knows a leader, and the answers of the others.
    ///
    /// # Errors
    /// [`Refusal::NoData`].
    pub fn new(own: &'a Joiner, has_leader: bool, answers: &'a Answers) -> Result<Self, Refusal> {
        let holding = own.holding.as_ref().ok_or(Refusal::NoData)?;
        let (identity, mut processes) = (holding.identity, vec![(own, holding)]);
        for (_, other) in joiners(answers).filter(|(_, it)| is_same_token(it.token, own.token)) {
            if let Some(its) = &other.holding
                && !its.identity.contradicts(identity)
                && processes.iter().all(|it| it.0.peer_urls != other.peer_urls)
            {
                processes.push((other, its));
            }
        }
        let obstacle = match has_leader {
            true => Some(Refusal::Led(url_of(own))),
            false => Self::obstacle_among(identity, own.token, answers),
        };
        Ok(Gathering {
            own: (own, holding),
            processes,
            obstacle,
        })
    }

    fn obstacle_among(own: Identity, token: Option<u64>, answers: &Answers) -> Option<Refusal> {
        let has_token = |it: &Running| it.role().is_none_or(|it| is_same_token(it.token, token));
        let members = || of_cluster(own, answers).filter(|(_, it)| has_token(it));
        let is_recovered = |id: ClusterId, it: &Answer| {
            it.is_recovered_from(id) && it.running().is_some_and(has_token)
        };
        let led = members().find(|(_, it)| it.is_led());
        let bystander = members().find(|(_, it)| it.joiner.is_none());
        let recovered = (answers.iter()).find(|(_, it)| is_recovered(own.cluster_id, it));
        (led.map(|(url, _)| Refusal::Led(url.clone())))
            .or(bystander.map(|(url, _)| Refusal::Bystander(url.clone())))
            .or(recovered.map(|(url, _)| Refusal::Recovered(url.clone())))
    }

    /// Whether a process of the cluster has a leader.
    pub fn is_led(&self) -> bool {
        matches!(self.obstacle, Some(Refusal::Led(_)))
    }

    fn check(&self) -> Result<(), Refusal> {
        self.obstacle.clone().map_or(Ok(()), Err)
    }

    fn participants(&self, recovery: &Recovery) -> Vec<Participant> {
        let participant = |urls: &Vec<String>| {
            let (process, holding) = self.processes.iter().find(|it| it.0.peer_urls == *urls)?;
            Some(Participant {
                name: process.name.clone(),
                peer_urls: urls.clone(),
                id: holding.identity.member_id,
                is_witness: process.is_witness,
                log: holding.log.clone(),
            })
        };
        recovery
            .participants
            .iter()
            .filter_map(participant)
            .collect()
    }

    /// The recovery that has begun, or else one of all these processes.
    ///
    /// # Errors
    /// [`Refusal`].
    pub fn propose(&self) -> Result<Proposal, Refusal> {
        self.check()?;
        let promises =
            (self.processes.iter()).filter_map(|it| Some((it.0, it.1.promise.as_ref()?)));
        let recovery = match promises.clone().next() {
            Some((_, begun)) => begun.clone(),
            None => {
                let named = |it: &(&Joiner, _)| format!("{} {}", url_of(it.0), it.0.run);
                let mut names = Vec::from_iter(self.processes.iter().map(named));
                names.sort_unstable();
                // The same processes may later recover the cluster that this recovery makes.
                let salt = format!("recovery {:x}", self.own.1.identity.cluster_id);
                Recovery {
                    id: member_id(&names, &salt, None).0,
                    participants: (self.processes.iter().map(|it| it.0.peer_urls.clone()))
                        .collect(),
                }
            }
        };
        let is_own = recovery.participants.contains(&self.own.0.peer_urls);
        match promises.clone().find(|it| !is_own || *it.1 != recovery) {
            Some((other, _)) => Err(Refusal::OtherRecovery(url_of(other))),
            None => Proposal::of(recovery.clone(), self.participants(&recovery)),
        }
    }

    /// How far the recovery has come to which this process is promised.
    ///
    /// # Errors
    /// [`Refusal`].
    pub fn progress(&self, recovery: &Recovery) -> Result<Progress, Refusal> {
        self.check()?;
        for urls in &recovery.participants {
            let holding = (self.processes.iter()).find(|it| it.0.peer_urls == *urls);
            match holding.map(|(_, it)| (&it.promise, &it.failure)) {
                Some((Some(other), _)) if other != recovery => {
                    return Err(Refusal::OtherRecovery(urls.join(",")));
                }
                Some((_, Some(failure))) => {
                    return Err(Refusal::Failed(urls.join(","), failure.clone()));
                }
                Some((Some(_), None)) => {}
                Some(_) if injected_bug!("recovery-without-promises") => {}
                _ => return Ok(Progress::Awaits(urls.clone())),
            }
        }
        let proposal = Proposal::of(recovery.clone(), self.participants(recovery))?;
        Ok(Progress::Promised(Box::new(proposal)))
    }

    /// Each recovery of this process whose command runs, with what the operator has agreed to.
    fn invitations(&self) -> impl Iterator<Item = (&'a Recovery, Consent)> {
        let all = self.processes.iter();
        all.filter_map(|(_, it)| Some((it.promise.as_ref()?, it.consent?)))
            .filter(|(it, _)| it.participants.contains(&self.own.0.peer_urls))
    }

    /// Whether a command runs for a recovery of this process.
    pub fn is_invited(&self) -> bool {
        self.invitations().next().is_some()
    }

    /// Decides the next step. `ordered` is the recovery in the command that runs at this process.
    pub fn step(&self, ordered: Option<&Recovery>) -> Option<Step> {
        self.check().ok()?;
        let Some(promise) = &self.own.1.promise else {
            let shown = ordered.filter(|it| self.propose().is_ok_and(|now| now.recovery == **it));
            let invited = self.invitations().next().map(|(it, _)| it);
            return shown.or(invited).cloned().map(Step::Promise);
        };
        let Progress::Promised(proposal) = self.progress(promise).ok()? else {
            return None;
        };
        let (_, consent) = self.invitations().find(|(it, consent)| {
            *it == promise && (consent.accepts_loss || proposal.loss.is_none())
        })?;
        (proposal.survivor.peer_urls == self.own.0.peer_urls).then_some(Step::Recover(consent))
    }
}
