//! A process whose data directory stays out of raft, because it is at an unlisted address or is promised to a recovery.

use super::starting::{StartAction, Survey};
use super::state::{Machine, Phase};
use crate::answer::{Answers, Running};
use crate::directory::Identity;
use crate::join::newcomer;
use crate::join::place::{News, Place, of_cluster};
use crate::join::recovery::{Gathering, Recovery, Step, made_by};
use crate::join::search::Found;
use crate::reason::Reason;
use crate::record::Record;
use crate::start::{self, Directory};

impl Machine {
    /// An attempt has read a sound log and its record. Returns whether the process stays out of raft.
    pub fn found_place(&mut self, place: &Place, record: Record) -> bool {
        self.found_record(record, Some(place.identity));
        let is_updated = self.start.updated == Some(place.identity);
        let stays_out = self.has_promised() || (!is_updated && self.listed_at(place).is_some());
        self.start.place = stays_out.then(|| place.clone());
        self.start.held = stays_out.then_some(place.identity);
        stays_out
    }

    /// Whether an earlier attempt has found that for the same data directory. Its log does not change meanwhile.
    pub fn is_outside(&self, identity: Identity, record: Record) -> bool {
        let place = self.start.place.as_ref();
        place.is_some_and(|it| it.identity == identity) && record.owned_by(identity) == self.stored
    }

    /// An attempt cannot use the log.
    pub fn forget_place(&mut self) {
        self.require(Phase::Starting);
        self.start.place = None;
    }

    /// [`StartAction::Recover`] has ended, with this error if it has failed.
    pub fn recovered(&mut self, failure: Option<String>) {
        if failure.is_none() {
            (self.start.place, self.start.held) = (None, None);
        }
        self.start.failure = failure;
    }

    /// The URLs at which the log lists its member, if `--join` bars this process from it.
    pub fn listed_at(&self, place: &Place) -> Option<Vec<String>> {
        let recorded = self.record.standing.addresses.first();
        (place.listed_elsewhere(&self.settings.peer_urls, recorded)).filter(|_| self.joins())
    }

    /// Returns `None` if the process goes on like any other without a log.
    pub(super) fn step_outside_raft(
        &mut self,
        survey: &Survey<'_>,
        found: &Found,
    ) -> Option<StartAction> {
        let (own, answers) = (self.starting().and_then(|it| it.joiner), &found.answers);
        let step = self.attend(own.as_deref(), false, answers);
        let is_led = Gathering::new(own.as_deref()?, false, answers)
            .ok()?
            .is_led();
        let action = match (step, self.stored.promised.clone()) {
            (Some(Step::Promise(recovery)), _) => {
                self.record.promised = Some(recovery);
                StartAction::Store
            }
            (Some(Step::Recover(consent)), _) => StartAction::Recover(consent),
            (None, Some(recovery)) => match follow(&recovery, survey, answers) {
                Some(action) => action,
                // The old cluster has all writes after all.
                None if is_led => return None,
                None => StartAction::Wait(Reason::Recovering),
            },
            (None, None) => self.step_when_unlisted(answers)?,
        };
        if !matches!(action, StartAction::Enter(start::Step::Rejoin { .. }, _)) {
            self.requesting(None);
        }
        let is_shared = |url: &String| {
            let (its, own) = (
                answers.get(url).and_then(|it| it.holding()),
                self.start.held,
            );
            its.zip(own)
                .is_some_and(|(its, own)| !its.identity.contradicts(own))
        };
        self.contacts
            .note(found, survey.now, self.settings.pause_max(), is_shared);
        Some(action)
    }

    fn step_when_unlisted(&mut self, all: &Answers) -> Option<StartAction> {
        let place = self.start.place.as_ref()?;
        let (own, own_urls) = (place.identity, &self.settings.peer_urls);
        let answers = newcomer::with_token(self.settings.token, all);
        let is_recovered = answers
            .values()
            .any(|it| it.is_recovered_from(own.cluster_id));
        let is_original = |it: &Running| it.role().is_some_and(|role| role.id == own.member_id);
        if !self.stored.is_copy && of_cluster(own, &answers).any(|it| is_original(it.1)) {
            self.record.is_copy = true;
            return Some(StartAction::Store);
        }
        Some(match place.news(own_urls, &answers) {
            News::Updated => {
                (self.start.updated, self.start.place) = (Some(own), None);
                StartAction::Run
            }
            News::Occupied(url) => StartAction::Wait(Reason::Clone(url)),
            News::None if is_recovered || of_cluster(own, &answers).any(|it| it.1.is_led()) => {
                return None;
            }
            News::None => {
                let listed = self.listed_at(place)?.join(",");
                StartAction::Wait(Reason::Unlisted(own.member_id, own_urls.join(","), listed))
            }
        })
    }
}

/// The step of a participant into the cluster that its recovery has made, once that runs.
fn follow(recovery: &Recovery, survey: &Survey<'_>, all: &Answers) -> Option<StartAction> {
    let made = made_by(recovery, all)?;
    let mut answers = all.clone();
    answers.retain(|_, it| it.running().is_some_and(|it| it.agrees_with(made)));
    let step = newcomer::decide(survey.flags, Directory::Recovered, &answers, false);
    Some(StartAction::Enter(step, answers))
}
