//! A simulation of lost disks and operators' mistakes, with the production code for starts, rejoins and all stages.
//!
//! Such a run can have several histories, so it cannot use the one model of the other simulation. Its checkers are these:
//!
//! - A follower has the same keys as its leader at the same index.
//! - A history has one election in a term, and equal bytes at an equal index and term.
//! - A member has its mark before it acknowledges a write, unless a disk has failed to store a mark.
//! - A leader has every write that its history has acknowledged.
//! - With `--join`, a directory runs only at an address that its cluster has listed for it.
//! - A rejoin removes a voter only while a quorum of the others has all committed entries.
//! - No start sets a last copy aside, bootstraps beside data, or removes members without an order.
//! - With a sound quorum the cluster ends whole by itself. Without one, restoring the members one by one makes it whole.

mod addresses;
mod bystanders;
mod commands;
mod faults;
mod founders;
mod joins;
mod process;
mod restore;
mod starts;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ferrite_datadir::disk::Disk;
use ferrite_datadir::history_file::read_identity;
use ferrite_lifecycle::history::{History, has_published};
use ferrite_lifecycle::succession::returning_voter;
use ferrite_membership::ClusterId;
use ferrite_node::handle::sender_check::Gatekeeper as _;
use ferrite_proto::MemberId;
use ferrite_proto::raftpb::Message;
use ferrite_wal::memfs::MemFs;

use crate::Report;
use crate::member::{Member, Running, TICK_US, name};
use crate::plan::{Plan, Stats};
use crate::prng::Prng;
use crate::safety::Safety;

pub(crate) use process::{Output, put, run_until_idle};
pub(crate) use starts::NoDonors;

/// Ticks in which faults happen.
const FAULT_TICKS: u64 = 400;
/// Ticks in which the cluster must become whole.
const CALM_TICKS: u64 = 600;
/// The pause of a machine that stays off.
const FOR_EVER: u64 = u64::MAX / 2;

/// The cluster and the faults of a run.
#[derive(Clone, Copy)]
pub(crate) enum Scene {
    /// Static flags with `--auto-rejoin`, and any mistake.
    Static,
    /// Static flags alone, and founders that start late.
    Founders,
    /// `--join`.
    Joins,
}

type Outcome = Result<(), String>;

/// What the checkers know about a data directory. No member reads it.
#[derive(Clone, Default)]
struct Contents {
    /// It was restored, or has applied the entry of a leader.
    has_data: bool,
    /// The last key whose write this directory has acknowledged.
    last_key: Option<String>,
    /// Its log is damaged.
    is_damaged: bool,
    /// It is a copy of another member's directory.
    is_copy: bool,
    /// The ID under which it has last run.
    owner: Option<MemberId>,
    /// The peer URLs at which that ID has first run, and those that `member update` has given it.
    addresses: Vec<Vec<String>>,
}

/// The machine around a member.
#[derive(Default)]
struct Machine {
    contents: Contents,
    /// The volume that is not mounted, or the directory beneath the one that is.
    hidden: Option<(MemFs, Contents)>,
    /// It has had another volume, so its operator does not know that an empty directory has never run.
    has_lost_disk: bool,
    /// The tick before which the process does not start.
    down_until: u64,
    /// The tick until which no other machine is reachable.
    cut_until: u64,
    /// The tick at which its disk works again.
    disk_fails_until: u64,
    /// This run has published itself, and serves clients.
    serves: bool,
    /// This run has learned that its ID is removed.
    is_removed: bool,
    /// The requests of this run: a key for a put, and none for its own publication.
    requests: BTreeMap<u64, Option<String>>,
    /// Why its last start has waited or ended.
    obstacle: String,
}

/// All machines, and the network between them.
pub(crate) struct Site {
    rng: Prng,
    plan: Plan,
    base: Instant,
    tick: u64,
    members: Vec<Member>,
    machines: Vec<Machine>,
    /// The members before this position bootstrap the cluster. An operator adds the others as learners.
    founders: usize,
    /// Messages under way, each with its sender and that sender's run.
    messages: Vec<(usize, u64, Message)>,
    /// The acknowledged keys, with their history.
    acknowledged: Vec<(History, String)>,
    /// The histories, each with a cluster that a recovery has made of all its writes.
    heirs: Vec<(History, ClusterId)>,
    /// The elections and entries of each history, by its origin and mark.
    safety: BTreeMap<(Option<i64>, Option<u64>), Safety>,
    /// The machines that an operator has still to add.
    to_add: BTreeSet<usize>,
    /// The machine whose `--force-new-cluster` is an order.
    forced: Option<usize>,
    /// The orders for members with `--join`.
    ordered: joins::Ordered,
    recovering: commands::Recovering,
    /// A process has ended with a mark that its disk does not have.
    has_lost_mark: bool,
    /// A violation that was found during a question.
    violation: Option<String>,
    /// What has happened, for the report of a violation.
    events: Vec<String>,
    stats: Stats,
}

/// Runs one seed.
pub(crate) fn run(seed: u64, scene: Scene) -> Report {
    let mut rng = Prng::new(seed);
    let plan = Plan {
        quota_bytes: None,
        pre_vote: true,
        ..Plan::draw(&mut rng)
    };
    let mut site = Site {
        founders: [1, 2, 3, 3, 3, 3, 5, 5][rng.below(8)],
        rng,
        plan,
        base: Instant::now(),
        tick: 0,
        members: Vec::new(),
        machines: Vec::new(),
        messages: Vec::new(),
        acknowledged: Vec::new(),
        heirs: Vec::new(),
        safety: BTreeMap::new(),
        to_add: BTreeSet::new(),
        forced: None,
        ordered: joins::Ordered::default(),
        recovering: commands::Recovering::default(),
        has_lost_mark: false,
        violation: None,
        events: Vec::new(),
        stats: Stats::default(),
    };
    let outcome = match scene {
        Scene::Static => site.run(),
        Scene::Founders => site.run_founders(),
        Scene::Joins => site.run_joins(),
    };
    let violation = outcome.err().map(|why| {
        format!(
            "{why}; after {}; {}",
            site.events.join(", "),
            site.describe()
        )
    });
    Report {
        simulated_us: site.tick * TICK_US,
        trace: site.rng.draw(),
        stats: site.stats,
        violation,
    }
}

impl Site {
    fn run(&mut self) -> Outcome {
        for at in 0..self.founders + usize::from(self.rng.per_mille(250)) {
            self.add_machine()?;
            self.to_add.extend((at >= self.founders).then_some(at));
        }
        self.become_whole("the first start")?;
        let first_bootstraps = self.stats.get("bootstraps");
        let chance = [10, 25, 60][self.rng.below(3)];
        let kinds = self.rng.subset(faults::KINDS);
        for _ in 0..FAULT_TICKS {
            if self.rng.per_mille(chance) {
                self.fault(&kinds)?;
            }
            self.step()?;
        }
        self.end_faults(first_bootstraps);
        self.steps(80)?;
        if self.has_sound_quorum() {
            self.stats.count("clusters that ended whole by themselves");
            // If the last fault has emptied all founders, they have bootstrapped since.
            self.complete_later_history(first_bootstraps);
            return self.become_whole("a sound quorum");
        }
        self.stats.count("clusters that needed an operator");
        self.restore_one_by_one()
    }

    fn add_machine(&mut self) -> Outcome {
        let at = self.members.len();
        let mut member = Member::new(at, self.founders, MemberId::NONE, &self.plan, 0, None)?;
        // A directory can move to another machine.
        member.config.data_dir = "/data".into();
        member.config.max_learners = 2;
        self.members.push(member);
        self.machines.push(Machine::default());
        self.mount(at, None);
        self.machines[at].has_lost_disk = false;
        Ok(())
    }

    fn joins(&self) -> bool {
        self.members[0].config.join.is_some()
    }

    fn step(&mut self) -> Outcome {
        self.tick += 1;
        self.pass_commands();
        for at in 0..self.members.len() {
            if self.machines[at].disk_fails_until == self.tick {
                // A write may have failed unnoticed, and then the process must end.
                self.stop(at, 0);
                self.members[at].disk.set_free_bytes(None);
            }
            match self.members[at].running {
                Some(_) => self.run_tasks(at)?,
                None if self.machines[at].down_until <= self.tick => self.attempt(at)?,
                None => {}
            }
        }
        self.add_members();
        for _ in 0..3 {
            self.deliver()?;
            (0..self.members.len()).try_for_each(|at| self.run_stages(at))?;
        }
        self.violation.take().map_or(Ok(()), Err)
    }

    fn steps(&mut self, count: u64) -> Outcome {
        (0..count).try_for_each(|_| self.step())
    }

    /// Runs until `look` returns a value.
    fn until(&mut self, what: &str, look: impl Fn(&mut Site) -> Option<()>) -> Outcome {
        for _ in 0..CALM_TICKS {
            if look(self).is_some() {
                return Ok(());
            }
            self.step()?;
        }
        Err(format!("{what} does not end"))
    }

    fn become_whole(&mut self, after: &str) -> Outcome {
        for _ in 0..CALM_TICKS {
            if self.is_whole() {
                // Each member makes durable what it knows of the others.
                self.steps(10)?;
                if !self.joins() || self.is_whole() {
                    return Ok(());
                }
            }
            self.step()?;
        }
        Err(format!("the cluster does not become whole after {after}"))
    }

    /// Whether all members serve, and agree on who votes.
    fn is_whole(&self) -> bool {
        if self.joins() {
            return self.has_all_voters();
        }
        let Some(cluster) = self.running(0).map(Running::cluster) else {
            return false;
        };
        let agrees = |at: usize| {
            self.machines[at].serves
                && self.running(at).is_some_and(|it| {
                    it.cluster().members == cluster.members
                        && it.stages.raft.leadership().leader != MemberId::NONE
                })
        };
        (cluster.members.len(), cluster.voters().count()) == (self.members.len(), self.founders)
            && cluster.members.values().all(has_published)
            && returning_voter(cluster).is_none()
            && (0..self.members.len()).all(agrees)
    }

    /// Whether only one history is in sight, and a quorum of its newest membership runs.
    fn has_sound_quorum(&self) -> bool {
        let running = || (0..self.members.len()).filter_map(|at| self.running(at));
        let Some(newest) = running().max_by_key(|it| it.stages.apply.applier().progress().index)
        else {
            return false;
        };
        let own = newest.history.own().identity();
        let belongs = |member: &Member| match read_identity(
            &member.faulty_disk,
            &member.config.directory(),
        ) {
            Ok(Some(it)) => it.cluster_id == own.cluster_id && it.history == own.history,
            _ => true,
        };
        let voters = || newest.cluster().voters();
        let process_of = |id| (self.members.iter()).find(|it| it.running.is_some() && it.id == id);
        // A careful founder needs the answers of all voters.
        let are_all_running = voters().all(|voter| process_of(voter.id).is_some());
        let votes = |member: &&Member| {
            let seen = member
                .running
                .as_ref()
                .map(|it| it.stages.raft.leadership());
            let gate = member.supervisor.gate();
            are_all_running || seen.is_some_and(|it| gate.may_lead((it.last_term, it.last_index)))
        };
        let present = voters()
            .filter_map(|voter| process_of(voter.id))
            .filter(votes);
        self.members.iter().all(belongs)
            && own.history.mark.is_some()
            && present.count() > voters().count() / 2
    }

    fn running(&self, at: usize) -> Option<&Running> {
        self.members[at].running.as_ref()
    }

    fn leads(&self, at: usize) -> bool {
        (self.running(at)).is_some_and(|it| it.stages.raft.leadership().is_leader)
    }

    fn now(&self) -> Instant {
        self.base + Duration::from_micros(self.tick * TICK_US)
    }

    fn reaches(&self, from: usize, to: usize) -> bool {
        self.machines[from]
            .cut_until
            .max(self.machines[to].cut_until)
            <= self.tick
            && (!self.ordered.has_firewall
                || self.members[from].is_drill == self.members[to].is_drill)
    }

    fn note(&mut self, at: usize, what: &'static str) {
        self.stats.count(what);
        self.events
            .push(format!("{} {}: {what}", self.tick, name(at)));
    }

    /// Ends a process by a kill or a power failure. It starts again after this many ticks.
    fn stop(&mut self, at: usize, ticks: u64) {
        let mark = (self.running(at)).and_then(|it| it.history.own().identity().history.mark);
        let member = &mut self.members[at];
        member.crash(self.rng.per_mille(500));
        let stored = read_identity(&member.faulty_disk, &member.config.directory());
        let has_mark = matches!(stored, Ok(Some(it)) if it.history.mark.is_some());
        self.has_lost_mark |= mark.is_some() && !has_mark;
        let machine = &mut self.machines[at];
        (machine.serves, machine.is_removed, machine.down_until) =
            (false, false, self.tick + ticks);
        machine.requests.clear();
    }

    /// Gives a machine this volume or an empty one, and returns the one that it had.
    fn mount(&mut self, at: usize, volume: Option<(MemFs, Contents)>) -> (MemFs, Contents) {
        let ticks = self.rng.range(0, 20);
        self.stop(at, ticks);
        let (fs, contents) =
            volume.unwrap_or_else(|| (MemFs::new(self.rng.draw()), Contents::default()));
        self.machines[at].has_lost_disk = true;
        let member = &mut self.members[at];
        member.disk.set_free_bytes(None);
        member.faulty_disk = Disk::with_fs(Arc::new(fs.clone()), self.plan.segment_bytes);
        (
            std::mem::replace(&mut member.disk, fs),
            std::mem::replace(&mut self.machines[at].contents, contents),
        )
    }

    fn describe(&self) -> String {
        let describe = |at: usize| match self.running(at) {
            None => format!(
                "{} is down at {:?}: {}",
                name(at),
                self.members[at].config.peer_urls,
                self.machines[at].obstacle
            ),
            Some(it) => {
                let (seen, own) = (it.stages.raft.leadership(), it.history.own().identity());
                let members = it.cluster().members.values().map(|m| (m.id, m.is_learner));
                let members: Vec<_> = members.collect();
                let is_untouched = it.history.own().is_untouched();
                let published = it
                    .cluster()
                    .members
                    .values()
                    .filter(|m| ferrite_lifecycle::history::has_published(m));
                let published = Vec::from_iter(published.map(|m| m.id));
                format!(
                    "{} is {:x} with {:x?}, leader {:x}, commit {}, untouched {is_untouched}, members {members:x?}, published {published:x?}, at {:?}, {:?}",
                    name(at),
                    own.member_id,
                    own.history,
                    seen.leader,
                    seen.committed,
                    self.members[at].config.peer_urls,
                    Vec::from_iter(
                        self.members[at]
                            .supervisor
                            .view()
                            .waits
                            .into_iter()
                            .map(|it| it.reason)
                    )
                )
            }
        };
        (0..self.members.len())
            .map(describe)
            .collect::<Vec<_>>()
            .join("; ")
    }
}

pub(crate) fn has_key(running: &Running, key: &str) -> bool {
    let store = running.stages.apply.applier().store();
    matches!(
        store.get(key.as_bytes(), store.current_revision()),
        Ok(Some(_))
    )
}
