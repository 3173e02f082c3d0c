//! The repair in a running member: one attempt after the other, while the stages go on.

use std::time::Duration;

use ferrite_bolt::Damage;
use ferrite_datadir::damage;
use ferrite_datadir::disk::Disk;
use ferrite_lifecycle::repair::{self as rules, Facts, Schedule, Step};
use ferrite_lifecycle::{Topic, Wait};
use ferrite_node::Config;
use ferrite_node::stage::apply::Order;
use ferrite_peer::SnapshotRequest;
use ferrite_proto::MemberId;

use super::fetch::{self, Fetch};
use super::leaves::Survey;
use super::{Donors, Running};
use crate::Supervisor;
use crate::scrub::set_to_now;

/// Time for the other members to commit what this one had applied when it began to retain entries.
const CATCH_UP: Duration = Duration::from_millis(250);

/// What a repair acts on.
pub struct Surroundings<'a> {
    /// The member's disk.
    pub disk: &'a Disk,
    /// Its configuration.
    pub config: &'a Config,
    /// Publishes its waits.
    pub supervisor: &'a Supervisor,
    /// The other members.
    pub donors: &'a dyn Donors,
    /// Whether a member is connected. Those are asked first.
    pub is_connected: &'a dyn Fn(MemberId) -> bool,
    /// Passes an order to the apply stage.
    pub order: &'a dyn Fn(Order),
    /// The time since any fixed moment.
    pub clock: &'a dyn Fn() -> Duration,
}

/// What an attempt waits for.
#[derive(Debug, Clone, Copy, Default)]
enum Phase {
    /// There is no attempt.
    #[default]
    Idle,
    /// The outcome of [`Order::Rewrite`].
    Rewriting,
    /// This time, at which it fetches a database.
    Retaining(Duration),
    /// The outcome of [`Order::Replace`].
    Replacing,
}

/// The state of the repair between its steps.
#[derive(Debug, Default)]
pub struct Repairer {
    phase: Phase,
    schedule: Schedule,
    /// The damaged pages at the last attempt.
    pages: Vec<u64>,
    /// Those of them that hold no revisions.
    other_pages: Vec<u64>,
    /// Why a stage was stalled at the last attempt.
    stall: Option<String>,
    /// Whether the data differed from that of a majority at the last attempt.
    is_outvoted: bool,
}

impl Repairer {
    /// Whether [`Repairer::step`] has nothing to do as long as the member is not damaged.
    pub fn is_idle(&self) -> bool {
        matches!(self.phase, Phase::Idle)
            && self.pages.is_empty()
            && self.stall.is_none()
            && !self.is_outvoted
    }

    /// Does what is due. Call it about ten times a second. It blocks while another member sends data.
    pub fn step(&mut self, member: &Running, around: &Surroundings<'_>) {
        let (now, outcome) = ((around.clock)(), member.status.lock().outcome.take());
        match (self.phase, outcome) {
            (Phase::Idle, _) => {
                // New damage ends a pause: requests may wait for the sound pairs of its leaf.
                let status = member.status.lock().clone();
                let is_new = member.engine.db().damaged_pages() != self.pages.len()
                    || status.stall() != self.stall.as_ref()
                    || status.is_outvoted() != self.is_outvoted;
                if is_new || (!self.is_idle() && self.schedule.is_due(now)) {
                    self.attempt(member, around, true);
                }
            }
            (Phase::Retaining(until), _) if until <= now => self.fetch_database(member, around),
            (Phase::Retaining(_), _) | (_, None) => {}
            (Phase::Rewriting, Some(Ok(()))) => {
                tracing::info!("repaired the database with verified revisions");
                set_to_now(&around.config.metrics.repaired_at);
                self.attempt(member, around, true);
            }
            (Phase::Rewriting, Some(Err(error))) => {
                tracing::warn!(error, "cannot write the damaged leaves again");
                self.attempt(member, around, false);
            }
            (Phase::Replacing, Some(outcome)) => {
                fetch::discard(around.disk, around.config);
                (around.order)(Order::Release);
                if outcome.is_ok() {
                    report_replacement(around.disk, around.config);
                }
                // `member` may be older than the installation, so the next attempt judges the result.
                self.pause(around, outcome.err().map(rules::failed));
            }
        }
    }

    fn attempt(&mut self, member: &Running, around: &Surroundings<'_>, may_rewrite: bool) {
        self.phase = Phase::Idle;
        if let Err(error) = member.engine.db().recheck_damage() {
            return self.pause(around, Some(rules::failed(error)));
        }
        let damage = member.engine.db().damage();
        let pages: Vec<u64> = damage.iter().map(|damage| damage.page).collect();
        let mut survey = Survey::of(member, &pages, self.schedule.outlasts_read_errors());
        self.other_pages = survey.other_pages.iter().copied().collect();
        self.stall = member.status.lock().stall().cloned();
        self.is_outvoted = member.status.lock().is_outvoted();
        (around.order)(Order::Retry);
        if pages != self.pages {
            report_damage(member, around, &damage, &survey);
            self.pages = pages;
        }
        let mut facts = Facts {
            is_enabled: around.config.maintenance.auto_repair,
            is_damaged: !damage.is_empty(),
            is_outvoted: self.is_outvoted,
            is_stalled: self.stall.is_some(),
            has_untried_leaves: may_rewrite && survey.has_leaves(),
            is_being_compacted: survey.is_being_compacted(&member.store),
            failures: self.schedule.failures(),
        };
        loop {
            match rules::next_step(facts) {
                Step::Done => {
                    self.schedule = Schedule::default();
                    return around.supervisor.set_wait(Topic::Repair, None);
                }
                Step::Retry => return self.pause(around, None),
                Step::Wait(wait) => return self.pause(around, Some(wait)),
                Step::RewriteLeaves if rewrite_leaves(member, around, &mut survey) => {
                    self.phase = Phase::Rewriting;
                    return;
                }
                Step::RewriteLeaves => facts.has_untried_leaves = false,
                Step::ReplaceDatabase => {
                    self.phase = Phase::Retaining((around.clock)() + CATCH_UP);
                    // The replay holds each entry three times: as it is, as a change, and in a page.
                    return (around.order)(Order::Retain(
                        around.config.budget().catch_up_bytes() / 3,
                    ));
                }
            }
        }
    }

    fn fetch_database(&mut self, member: &Running, around: &Surroundings<'_>) {
        // A commit or a leader's snapshot may have ended the damage meanwhile.
        let is_needed = member.engine.db().recheck_damage().is_ok() && member.is_damaged();
        let retained_after = member.status.lock().retained_after;
        let fetched = retained_after.filter(|_| is_needed).map(|index| {
            let request = SnapshotRequest {
                cluster_id: member.cluster.id,
                member_id: member.id,
                index,
            };
            let fetch = Fetch {
                supervisor: around.supervisor,
                disk: around.disk,
                config: around.config,
                donors: around.donors,
                request,
                topic: Topic::Repair,
                majority: member.status.lock().outvoted_by.clone(),
            };
            fetch.run(&member.cluster, &member.alarms)
        });
        if let Some(Ok(message)) = &fetched {
            self.phase = Phase::Replacing;
            let index = fetch::metadata_of(message).index;
            around
                .supervisor
                .set_wait(Topic::Repair, Some(rules::installing(index)));
            return (around.order)(Order::Replace(index));
        }
        (around.order)(Order::Release);
        // A correction is less certain than a verified copy, so it comes last.
        for page in self.other_pages.iter().filter(|_| fetched.is_some()) {
            if matches!(member.engine.db().correct_page(*page), Ok(true)) {
                tracing::warn!(
                    page,
                    "corrected one flipped bit by the checksum of its page"
                );
            }
        }
        self.pause(around, fetched.and_then(Result::err).map(|none| none.wait));
    }

    /// Ends an attempt after which the member must look again.
    fn pause(&mut self, around: &Surroundings<'_>, wait: Option<Wait>) {
        self.phase = Phase::Idle;
        self.schedule.fail((around.clock)());
        let Some(mut wait) = wait else {
            return;
        };
        if self.schedule.has_become_lasting() {
            (around.order)(Order::HandOver);
        }
        if let Some(stall) = &self.stall {
            wait.reason = format!("{}; {stall}", wait.reason);
        }
        around.supervisor.set_wait(Topic::Repair, Some(wait));
    }
}

/// Fetches the lost pairs, and orders to write all that are verified. Returns false if there are none.
fn rewrite_leaves(member: &Running, around: &Surroundings<'_>, survey: &mut Survey) -> bool {
    let mut others = Vec::from_iter(fetch::other_members(
        around.supervisor,
        &member.cluster,
        member.id,
    ));
    others.sort_by_cached_key(|(_, id)| !(around.is_connected)(*id));
    let bytes: usize = others
        .iter()
        .map(|(url, _)| survey.fetch(member, around.donors, url))
        .sum();
    let pairs = survey.take_verified();
    if pairs.is_empty() {
        return false;
    }
    tracing::info!(
        revisions = pairs.len(),
        "fetched-bytes" = bytes,
        "writing the damaged leaves again"
    );
    (around.order)(Order::Rewrite(pairs));
    true
}

/// Publishes the damage or its end, and leaves what the next start needs to know of it.
fn report_damage(member: &Running, around: &Surroundings<'_>, damage: &[Damage], survey: &Survey) {
    let files = around.config.files();
    match damage.first() {
        Some(Damage { page, reason }) => tracing::error!(
            path = %files.database.display(),
            damage = format!("page {page}: {reason}"),
            "damaged-pages" = damage.len(),
            lost = survey.lost_keys(),
            "found damage in the database"
        ),
        None => tracing::info!("the database is sound again"),
    }
    around
        .config
        .metrics
        .database_damaged
        .set((!damage.is_empty()).into());
    member.engine.sync_index_if_damaged();
    if let Err(error) = damage::remember(
        around.disk,
        &files,
        damage.first().map(|damage| damage.page),
    ) {
        // The scrub of the next start finds the damage too.
        tracing::warn!(path = %files.damage_marker().display(), %error, "cannot update the marker of damage");
    }
}

/// Publishes that another member's database is installed.
pub(super) fn report_replacement(disk: &Disk, config: &Config) {
    set_to_now(&config.metrics.repaired_at);
    tracing::info!("kept-as" = %disk.damaged_database(&config.files()).display(), "repaired the database with that of another member");
}
