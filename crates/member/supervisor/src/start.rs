//! The start of a member: attempts, each of which reads the data directory anew, until one gives a member that can run.

mod bootstrap;
mod force;
mod promise;

use std::sync::Arc;
use std::time::Duration;

use ferrite_datadir::disk::Disk;
use ferrite_datadir::fault_marker::Marker;
use ferrite_datadir::history_file::{HistoryFile, read_identity, wait_for_volumes};
use ferrite_datadir::orders_file;
use ferrite_lifecycle::answer::{Answer, Answers, Request};
use ferrite_lifecycle::directory::{Force, Identity, Remedy, remedy};
use ferrite_lifecycle::flags::Flags;
use ferrite_lifecycle::join::place::Place;
use ferrite_lifecycle::join::recovery::Consent;
use ferrite_lifecycle::join::search::{Found, Search};
use ferrite_lifecycle::machine::{Beginning, StartAction, Survey};
use ferrite_lifecycle::record::Record;
use ferrite_lifecycle::start::{self, Directory, Obstacle, Removal, Step};
use ferrite_lifecycle::succession::{returning_voter, urls_of};
use ferrite_lifecycle::{Reason, Topic, Wait};
use ferrite_membership::{Cluster, ClusterId};
use ferrite_node::recovery::error::io;
use ferrite_node::recovery::log_fault::LogFault;
use ferrite_node::recovery::recover::{self, Recovered};
use ferrite_node::recovery::witness::{self, RecoveredWitness};
use ferrite_node::recovery::{directories, lost_log, restored_log};
use ferrite_node::{Config, RemoteCluster, StartError, hex};
use ferrite_proto::{MemberId, Term};

use self::force::force_of;
use super::questions::Denial;
use super::repair::{self, AtStart, Donors};
use crate::scrub::set_to_now;
use crate::supervisor::{Supervisor, flags_of};

/// The other members, as a starting member reaches them. Each call blocks.
pub trait Members {
    /// Returns an answer for each URL.
    fn ask(&self, urls: &[String]) -> Answers;
    /// The same, but it may return once one running member has answered.
    fn ask_any(&self, urls: &[String]) -> Answers;
    /// Asks at this member's own URLs. Like [`Members::ask_any`], but it returns no answers if the call arrives in the member's accept queue.
    fn ask_itself(&self, urls: &[String]) -> Answers;
    /// Runs a search that begins at the addresses of `--join`.
    fn search(&self, search: Search) -> Found;
    /// Returns a random number.
    fn random(&self) -> Option<u64>;
    /// The time since any fixed moment.
    fn now(&self) -> Duration;
    /// Listens until every running member that knows this one's URLs has called, and returns their URLs.
    fn callers(&self) -> Vec<String>;
    /// Asks a member for a new ID.
    ///
    /// # Errors
    /// [`Denial`].
    fn request_id(&self, url: &str, cluster_id: ClusterId, request: &Request)
    -> Result<(), Denial>;
    /// Whether this program can join a cluster of that version.
    fn is_compatible(&self, cluster: &Cluster) -> bool;
}

/// The result of an attempt.
pub enum Attempt {
    /// The member can run.
    Started(Box<Recovered>),
    /// The witness can run.
    Witness(Box<RecoveredWitness>),
    /// A step has succeeded, and the next attempt continues.
    Advanced,
    /// The same for a step that heals nothing: one of `--join`, or a wait for another process.
    Negotiated,
    /// The member has the newest log of a recovery, and must make the new cluster of it.
    Recovers(Consent),
    /// The member waits.
    Waits(Wait),
}

/// What a start works with.
pub struct Start<'a> {
    /// The member's disk.
    pub disk: &'a Disk,
    /// Its configuration.
    pub config: &'a Config,
    /// The owner of its state.
    pub supervisor: &'a Supervisor,
    /// The other members.
    pub members: &'a dyn Members,
    /// The same as sources of a database.
    pub donors: &'a dyn Donors,
}

impl Start<'_> {
    /// Makes one attempt.
    ///
    /// # Errors
    /// Why the member ends.
    pub fn attempt(&self) -> Result<Attempt, StartError> {
        let (disk, config) = (self.disk, self.config);
        // What the attempt concludes from these directories must not be done to a volume that is mounted meanwhile.
        disk.pin_directories(&config.directory());
        let had_log_directory = config.wal_dir().exists();
        let attempt = match self.attempt_pinned() {
            Err(StartError::UsedMeanwhile) => Ok(Attempt::Negotiated),
            Err(error) if error.is_full_disk() => {
                Ok(Attempt::Waits(Reason::FullDisk(error.to_string()).wait()))
            }
            other => other,
        };
        let is_replaced = disk.check_directories().is_err();
        if attempt.is_err() && !had_log_directory && !is_replaced {
            // An empty directory would be in the way of a restore.
            let _not_empty = std::fs::remove_dir(config.wal_dir());
        }
        if is_replaced || !matches!(attempt, Ok(Attempt::Started(_) | Attempt::Witness(_))) {
            disk.unpin_directories();
        }
        match is_replaced {
            true => Ok(Attempt::Advanced),
            false => attempt.and_then(|it| self.begin(&it).map(|()| it)),
        }
    }

    /// Tells the machine if the member is about to run.
    fn begin(&self, attempt: &Attempt) -> Result<(), StartError> {
        let (history, place, is_new) = match attempt {
            Attempt::Started(it) => (&it.history, it.place(), !it.restarted),
            Attempt::Witness(it) => (&it.history, it.place(), !it.remotes.is_empty()),
            _ => return Ok(()),
        };
        let (own, joins) = (place.identity, self.config.join.is_some());
        if joins {
            promise::release(self.disk, self.config)?;
        }
        // With `--auto-rejoin`, a late founder begins with an empty log.
        let is_listed = |it: Flags| it.is_new && it.listed.member(own.member_id).is_some();
        // A member that `member add` has named gets the same ID again too. `--auto-rejoin` has asked a quorum about that ID.
        let is_added = place.log_end.0 == Term::ZERO && !self.config.maintenance.auto_rejoin;
        let beginning = Beginning {
            place: &place,
            is_new,
            is_founder: !joins
                && !own.history.is_restored()
                && (history.is_untouched()
                    || is_added
                    || flags_of(self.config).is_ok_and(is_listed)),
            is_forced: history.is_forced(),
            record: self.read_record(Some(own))?,
            now: self.members.now(),
        };
        self.supervisor.set_history_file(history);
        self.supervisor.tell(|it| it.started(beginning));
        if joins {
            // The next start needs the address while the log does not name this member. The first round reports a failure.
            let _repeated = self.supervisor.write_record(self.disk);
        }
        Ok(())
    }

    /// The record for this member's cluster.
    fn read_record(&self, identity: Option<Identity>) -> Result<Record, StartError> {
        let Some(own) = identity else {
            return Ok(Record::default());
        };
        let directory = self.config.member_dir();
        orders_file::read(self.disk, &directory, own.cluster_id)
            .map_err(io("read the orders file in", &directory))
    }

    /// Asks all members in reach of `--join`.
    fn search(&self, identity: Option<Identity>) -> Found {
        self.members
            .search(self.supervisor.tell(|it| it.begin_search(identity)))
    }

    fn attempt_pinned(&self) -> Result<Attempt, StartError> {
        let (disk, config) = (self.disk, self.config);
        let (marker, force) = force_of(disk, config)?;
        if force == Force::Ordered {
            self.check_force()?;
        }
        restored_log::move_to_wal_dir(disk, config)?;
        let attempt = if self.has_log()? {
            self.with_log(force)
        } else if config.maintenance.auto_rejoin
            && !config.is_witness
            && lost_log::has_remains(disk, config)?
        {
            self.heal(
                StartError::NoLog,
                force,
                self.supervisor.starting().is_none(),
            )
        } else {
            self.without_log(Directory::Empty, None)
        };
        match (force, &attempt) {
            (Force::Ordered, Ok(Attempt::Started(_))) => {
                let written = marker.write("--force-new-cluster was executed");
                written.map_err(io("write", marker.path()))?;
            }
            (Force::LeftOver, Ok(Attempt::Started(_)) | Err(_)) => tracing::warn!(
                path = %marker.path().display(),
                "--force-new-cluster is ignored, because an earlier start has executed it. Remove the flag. To remove all other members again, delete this file, or start once without the flag"
            ),
            _ => {}
        }
        attempt
    }

    fn has_log(&self) -> Result<bool, StartError> {
        witness::has_log(self.disk, self.config)
    }

    fn with_log(&self, force: Force) -> Result<Attempt, StartError> {
        let config = Config {
            force_new_cluster: force == Force::Ordered,
            ..self.config.clone()
        };
        let is_first = self.supervisor.starting().is_none();
        let identity = (config.join.as_ref())
            .and_then(|_| read_identity(self.disk, &config.directory()).ok()?);
        if let Some(own) = identity {
            let record = self.read_record(identity)?;
            if self.supervisor.read(|it| it.is_outside(own, record)) {
                return self.without_log(Directory::Used(identity), None);
            }
        }
        self.supervisor.tell(|it| it.found_log(identity));
        let wait = wait_for_volumes(self.disk, &config.directory());
        if let Some(wait) = wait.map_err(io("read the history file in", &config.wal_dir()))? {
            self.supervisor.tell(|it| it.needs_others(None));
            return Ok(Attempt::Waits(wait));
        }
        // A waiting clone does not read its log again at each attempt.
        if let Some((own, url)) = self.supervisor.read(|it| it.cloned_member()) {
            let answers = self.members.ask(&[url]);
            if let Some(wait) = self.supervisor.tell(|it| it.called_itself(own, &answers)) {
                return Ok(Attempt::Waits(wait));
            }
        }
        directories::create(self.disk, &config)?;
        self.disk.pin_directories(&config.directory());
        let attempt = match config.is_witness {
            true => witness::restart(self.disk, &config).map(|it| Attempt::Witness(Box::new(it))),
            false => recover::recover_on(self.disk, &config, None)
                .map(|it| Attempt::Started(Box::new(it))),
        };
        let place = match &attempt {
            Ok(Attempt::Started(it)) => it.place(),
            Ok(Attempt::Witness(it)) => it.place(),
            _ => return attempt.or_else(|error| self.heal(error, force, is_first)),
        };
        // This process holds the lock of its directory, so a member that answers its call runs on another directory.
        if let Some(wait) = self.call_itself(&place) {
            return Ok(Attempt::Waits(wait));
        }
        let record = self.read_record(Some(place.identity))?;
        if !self.supervisor.tell(|it| it.found_place(&place, record)) {
            return attempt;
        }
        drop(attempt);
        self.stay_outside(&place)
    }

    /// Goes on like a member without a log, because this one must not enter raft.
    fn stay_outside(&self, place: &Place) -> Result<Attempt, StartError> {
        if self.config.join.is_none() {
            return Err(StartError::Config("this data directory has left its cluster for etcdutl recover. Start the member with --join, or move the directory away".into()));
        }
        if let Some(listed) = self.supervisor.read(|it| it.listed_at(place)) {
            tracing::warn!(
                "local-member-id" = hex(place.identity.member_id),
                "listed-peer-urls" = ?listed,
                "this member runs at other peer URLs than its cluster lists. It asks for a new ID, unless etcdctl member update gives it these"
            );
        }
        self.without_log(Directory::Used(Some(place.identity)), None)
    }

    /// Calls the member's own peer URLs. Returns the wait of a clone.
    fn call_itself(&self, place: &Place) -> Option<Wait> {
        let own = place.identity;
        let urls = self.supervisor.read(|it| it.own_urls(own, &place.newest));
        let answers = self.members.ask_itself(&urls);
        self.supervisor.tell(|it| it.called_itself(own, &answers))
    }

    fn heal(&self, error: StartError, force: Force, is_first: bool) -> Result<Attempt, StartError> {
        let (disk, config) = (self.disk, self.config);
        let identity = read_identity(disk, &config.directory())
            .map_err(io("read the history file in", &config.member_dir()))?;
        let remedy = remedy(
            error.defect(),
            identity,
            config.maintenance.auto_rejoin,
            force,
        );
        if remedy != Remedy::End && is_first && !is_removal(&error) {
            tracing::error!(%error, "the data directory is damaged; asking the other members");
        }
        let record = self.read_record(identity).unwrap_or_default();
        self.supervisor.tell(|it| {
            it.forget_place();
            it.found_record(record, identity);
        });
        match remedy {
            Remedy::End => Err(error),
            Remedy::Rejoin => self.without_log(Directory::Used(identity), Some(error)),
            Remedy::Repair => {
                if let Some(own) = identity.filter(|_| config.join.is_some()) {
                    let (found, now) = (self.search(identity), self.members.now());
                    if self
                        .supervisor
                        .tell(|it| it.searched_for_donors(own, &found, now))
                    {
                        return self.without_log(Directory::Used(identity), Some(error));
                    }
                }
                self.supervisor.tell(|it| it.needs_others(identity));
                self.supervisor
                    .set_found_history(identity.map(|it| it.history).unwrap_or_default());
                match repair::at_start(disk, config, self.supervisor, self.donors) {
                    Ok(AtStart::Repaired) => Ok(Attempt::Advanced),
                    Ok(AtStart::Wait(wait)) => Ok(Attempt::Waits(wait)),
                    Ok(AtStart::NoHelp(wait)) => {
                        tracing::error!("{}. {}", wait.reason, wait.way_out);
                        self.supervisor.set_wait(Topic::Start, Some(wait));
                        Err(error)
                    }
                    Err(error) if error.is_lost_log() => self.heal(error, force, false),
                    Err(error) => Err(error),
                }
            }
        }
    }

    /// `cause` says how a directory that has been in use has lost its log, unless that log only stays out of raft.
    fn without_log(
        &self,
        directory: Directory,
        cause: Option<StartError>,
    ) -> Result<Attempt, StartError> {
        let (disk, config) = (self.disk, self.config);
        let flags = match flags_of(config) {
            Ok(flags) => flags,
            Err(error) => return Err(cause.unwrap_or(error)),
        };
        let (is_empty, joins) = (directory == Directory::Empty, config.join.is_some());
        let promise = match is_empty && joins {
            true => promise::load(disk, config)?,
            false => None,
        };
        self.supervisor
            .tell(|it| it.found_no_log(directory, promise));
        let found = match flags.other_urls() {
            _ if joins => self.search(None),
            // The first member of a cluster that has grown still lists only itself.
            listed if listed.is_empty() && (flags.is_new || flags.auto_rejoin) => {
                survey(self.members, flags.own_urls(), &self.members.callers()).into()
            }
            listed if !flags.auto_rejoin && flags.is_new => self.members.ask_any(&listed).into(),
            // The quickest member may have a stalled disk, and so an outdated list.
            listed if !flags.auto_rejoin => report_silent(self.members.ask(&listed)).into(),
            listed => survey(self.members, flags.own_urls(), &listed).into(),
        };
        let survey = Survey {
            flags: &flags,
            directory,
            is_damaged: cause
                .as_ref()
                .is_some_and(|it| it.is_lost_log() && !is_removal(it)),
            auto_init: config.join.as_ref().is_some_and(|it| it.auto_init),
            random: self.members.random(),
            now: self.members.now(),
        };
        match self.supervisor.tell(|it| it.surveyed(&survey, found)) {
            StartAction::Enter(step, answers) => {
                self.execute(step, &flags, &answers, cause, is_empty)
            }
            StartAction::Bootstrap(step) => self.bootstrap(step),
            StartAction::Run => Ok(Attempt::Negotiated),
            StartAction::Store => Ok(self.store_record()),
            StartAction::Recover(consent) => Ok(Attempt::Recovers(consent)),
            StartAction::Wait(reason) => Ok(Attempt::Waits(reason.wait())),
        }
    }

    fn store_record(&self) -> Attempt {
        match self.supervisor.write_record(self.disk) {
            Ok(record) => {
                if record.promised.is_some() {
                    tracing::warn!("this member leaves its cluster for etcdutl recover");
                }
                self.supervisor.tell(|it| it.found_record(*record, None));
                Attempt::Negotiated
            }
            Err(error) => Attempt::Waits(Reason::Unstored(error).wait()),
        }
    }

    fn waits(&self, obstacle: &Obstacle) -> Attempt {
        Attempt::Waits(obstacle.wait(self.config.join.is_some()))
    }

    /// Makes the checks that a step needs, and then takes it.
    fn execute(
        &self,
        step: Step,
        flags: &Flags,
        answers: &Answers,
        cause: Option<StartError>,
        was_empty: bool,
    ) -> Result<Attempt, StartError> {
        let (disk, config) = (self.disk, self.config);
        if let Step::FollowFlags(running) = &step {
            // As in etcd, a wrong list of members is reported before an incompatible version.
            recover::check_first_start(disk, config, running.as_ref())?;
        }
        match &step {
            Step::FollowFlags(Some(_)) if flags.is_new => {}
            // A new cluster has no version at first, and etcd does not check that of a late bootstrap member either.
            Step::Join(_, own) if flags.is_new && flags.listed.member(own.member_id).is_some() => {}
            Step::Join(cluster, _)
                if self
                    .supervisor
                    .read(|it| it.plan().cloned())
                    .is_some_and(|it| it.cluster_id == cluster.id) => {}
            Step::Join(cluster, own)
                if config.join.is_some()
                    || returning_voter(cluster).is_some_and(|it| it.id == own.member_id) =>
            {
                let is_compatible = self.members.is_compatible(cluster);
                if !is_compatible {
                    return Ok(self.waits(&Obstacle::Incompatible));
                }
            }
            Step::FollowFlags(Some(cluster)) | Step::Join(cluster, _) => {
                self.check_version(cluster)?
            }
            _ => {}
        }
        let entered = entered_cluster(&step, answers);
        if let Some(cluster) = entered.filter(|_| !config.is_witness)
            && let Some(obstacle) = self.lack_of_space(cluster)
        {
            return Ok(self.waits(&obstacle));
        }
        if matches!(step, Step::FollowFlags(_) | Step::Join(..)) {
            self.create_directories()?;
        }
        let recovered = match step {
            // The volume was mounted during the questions.
            _ if was_empty && self.has_log()? => return Ok(Attempt::Advanced),
            Step::Wait(obstacle) => return Ok(self.waits(&obstacle)),
            // The voter must keep its place if this program could not take it.
            Step::Rejoin { .. } if entered.is_some_and(|it| !self.members.is_compatible(it)) => {
                return Ok(self.waits(&Obstacle::Incompatible));
            }
            Step::End(obstacle) => {
                return Err(cause.unwrap_or_else(|| {
                    StartError::Config(format!("{obstacle}. {}", obstacle.way_out()))
                }));
            }
            Step::Rejoin {
                cluster_id,
                urls,
                request,
            } => {
                directories::check_writable(disk, config)?;
                self.supervisor
                    .tell(|it| it.requesting(Some(request.clone())));
                return self.request_id(&urls, cluster_id, &request);
            }
            Step::FollowFlags(running) if config.is_witness => {
                let (cluster, id) = recover::described(config, running.as_ref())?;
                return self.enter(
                    &cluster,
                    recover::identity(cluster.id, id),
                    config.new_cluster,
                );
            }
            Step::FollowFlags(running) => {
                self.record_force()?;
                recover::recover_on(
                    disk,
                    config,
                    running.map(|cluster| RemoteCluster { cluster }),
                )?
            }
            Step::Join(cluster, identity) => return self.enter(&cluster, identity, false),
        };
        Ok(Attempt::Started(Box::new(recovered)))
    }

    /// Creates the log of a member that bootstraps `cluster`, or joins it.
    fn enter(
        &self,
        cluster: &Cluster,
        own: Identity,
        bootstraps: bool,
    ) -> Result<Attempt, StartError> {
        let (disk, config) = (self.disk, self.config);
        if config.is_witness {
            return Ok(Attempt::Witness(Box::new(witness::create(
                disk, config, cluster, own, bootstraps,
            )?)));
        }
        self.record_force()?;
        if !bootstraps {
            lost_log::set_aside(disk, config)?;
        }
        Ok(Attempt::Started(Box::new(recover::enter(
            disk, config, cluster, own, bootstraps,
        )?)))
    }

    fn create_directories(&self) -> Result<(), StartError> {
        directories::create(self.disk, self.config)?;
        // The log reports why its directory cannot be created.
        let _failed = self.disk.fs().create_dir_all(&self.config.wal_dir());
        self.disk.pin_directories(&self.config.directory());
        Ok(())
    }

    /// Tells whether the leader's database and a segment of the log do not fit beside the old files. Only members of Ferrite state the
    /// size of their database.
    fn lack_of_space(&self, cluster: &Cluster) -> Option<Obstacle> {
        let mut others = urls_of(cluster.voters());
        others.retain(|url| !self.config.peer_urls.contains(url));
        let offers = self.donors.offers(&others).into_iter().flatten().flatten();
        let sizes = offers
            .filter(|it| it.cluster_id == cluster.id)
            .map(|it| it.bytes);
        let (database, segment) = (sizes.max().unwrap_or(0), self.disk.segment_bytes());
        let lack = |dir, needed| start::lack_of_space(self.disk.available_bytes(dir)?, needed);
        let (snap_dir, wal_dir) = (self.config.snap_dir(), self.config.wal_dir());
        // Without the log, the space of the segment is left for the database to grow.
        lack(&snap_dir, database.saturating_add(segment)).or(lack(&wal_dir, segment))
    }

    fn check_version(&self, cluster: &Cluster) -> Result<(), StartError> {
        let text = "incompatible with current running cluster: its version is not one that this program can join, or a downgrade is under way (see etcdctl endpoint status). If the cluster has never had a leader, start its members with --initial-cluster-state=new";
        (self.members.is_compatible(cluster).then_some(()))
            .ok_or_else(|| StartError::Config(text.into()))
    }

    fn request_id(
        &self,
        urls: &[String],
        cluster_id: ClusterId,
        request: &Request,
    ) -> Result<Attempt, StartError> {
        let request = &self
            .supervisor
            .read(|it| it.with_proof(request, cluster_id));
        let mut reasons = Vec::new();
        for url in urls {
            match self.members.request_id(url, cluster_id, request) {
                Ok(()) if request.joins && request.lost_id == MemberId::NONE => {
                    return Ok(Attempt::Negotiated);
                }
                Ok(()) => {
                    set_to_now(&self.config.metrics.repaired_at);
                    tracing::warn!(
                        "lost-member-id" = hex(request.lost_id),
                        "this member has lost its log, and rejoins the cluster with a new ID"
                    );
                    return Ok(Attempt::Advanced);
                }
                Err(Denial { reason, status }) => match status {
                    Denial::FINAL if !request.joins => return Err(StartError::NotAMember(reason)),
                    Denial::FINAL => return Ok(self.waits(&Obstacle::Closed(reason))),
                    Denial::SPARE => return Ok(self.waits(&Obstacle::Spare(reason))),
                    Denial::LEFT => return Ok(self.waits(&Obstacle::Left(reason))),
                    _ => reasons.push(format!("{url}: {reason}")),
                },
            }
        }
        Ok(self.waits(&Obstacle::Refused(reasons.join("; "))))
    }
}

/// Whether the log counts as lost only because the member was removed.
fn is_removal(error: &StartError) -> bool {
    matches!(error, StartError::LogFault(LogFault::Removed))
}

/// The cluster that a step enters. A rejoin changes its membership, so every check of a join comes before that too.
fn entered_cluster<'a>(step: &'a Step, answers: &'a Answers) -> Option<&'a Cluster> {
    let mut running = answers
        .values()
        .filter_map(|it| Some(&it.running()?.cluster));
    match step {
        Step::Join(cluster, _) => Some(cluster),
        Step::Rejoin { cluster_id, .. } => running.find(|it| it.id == *cluster_id),
        _ => None,
    }
}

/// Asks at `urls`, and then the members that their answers name.
fn survey(members: &dyn Members, own_urls: &[String], urls: &[String]) -> Answers {
    let mut answers = members.ask(urls);
    answers.extend(members.ask(&start::further_urls(own_urls, &answers)));
    answers
}

/// Whether the member has marked its log as lost, and a start would ask for a new ID.
pub fn would_rejoin(disk: &Disk, config: &Config) -> bool {
    let (Ok(Some(reason)), Ok(identity)) = (
        Marker::of(disk, &config.directory()).read(),
        read_identity(disk, &config.directory()),
    ) else {
        return false;
    };
    let defect = StartError::LogFault(LogFault::decode(reason)).defect();
    remedy(defect, identity, config.maintenance.auto_rejoin, Force::Off) == Remedy::Rejoin
}

/// Finds out why the ID in `own` was removed, and marks the log as lost if a rejoin has replaced it. `cluster` is the
/// membership that it has applied. Returns `None` while the voters have not confirmed the removal, or cannot tell its cause. With `--join`,
/// the next start asks for the cause.
///
/// # Errors
/// The marker cannot be written.
pub fn after_removal(
    disk: &Disk,
    supervisor: &Supervisor,
    members: &dyn Members,
    own: &Arc<HistoryFile>,
    cluster: &Cluster,
) -> Result<Option<Removal>, StartError> {
    let config = supervisor.config();
    if config.join.is_some() {
        if supervisor.has_promised() {
            return Ok(Some(Removal::Replaced));
        } else if !supervisor.read(|it| it.is_given_up()) {
            return Ok(None);
        }
        let marker = Marker::of_running(disk, &config.directory(), own);
        marker
            .write(&LogFault::Removed.to_string())
            .map_err(io("write", marker.path()))?;
        return Ok(Some(Removal::Replaced));
    }
    let flags = flags_of(config).ok().filter(|it| it.auto_rejoin);
    let is_confirmed = |answers: &Answers| {
        supervisor.read(|it| it.is_removal_confirmed(own.identity(), cluster, answers))
    };
    if flags.is_none() && is_confirmed(&Answers::new()) {
        return Ok(Some(Removal::Final));
    }
    let own_urls = flags
        .as_ref()
        .map_or(&config.peer_urls[..], Flags::own_urls);
    let mut urls = urls_of(cluster.members.values());
    urls.extend(flags.iter().flat_map(Flags::other_urls));
    urls.retain(|url| !own_urls.contains(url));
    let answers = survey(members, own_urls, &urls);
    let removal = match flags {
        _ if !is_confirmed(&answers) => None,
        Some(_) => start::after_removal(own.identity(), own_urls, &answers),
        None => Some(Removal::Final),
    };
    if removal == Some(Removal::Replaced) {
        lost_log::mark_replaced(&Marker::of_running(disk, &config.directory(), own))?;
    }
    Ok(removal)
}

/// Logs each member that has not told its list of members.
fn report_silent(answers: Answers) -> Answers {
    for (url, answer) in &answers {
        let error = match answer {
            Answer::Silent(error) => error,
            _ if answer.running().is_some() => continue,
            _ => "the member does not know the members of its cluster yet",
        };
        tracing::warn!(
            address = format!("{url}/members"),
            error,
            "failed to get cluster response"
        );
    }
    answers
}
