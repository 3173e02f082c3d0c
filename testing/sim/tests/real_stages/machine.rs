//! One member's production stages for log, apply and commit on a simulated disk, and its production start.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::Read as _;
use std::time::{Duration, Instant};

use ferrite_datadir::snapshot::{prepare, source};
use ferrite_injected_bugs::is_enabled;
use ferrite_membership::Cluster;
use ferrite_node::RemoteCluster;
use ferrite_node::recovery::assemble::Stages;
use ferrite_node::stage::raft::{Input, RaftStage};
use ferrite_node::stage::{apply, commit, log};
use ferrite_proto::raftpb::{HardState, Message, MessageType};
use ferrite_proto::{LogIndex, MemberId, Term};
use ferrite_sim::member::Member;
use ferrite_sim::plan::Plan;

use crate::checks::Fact;
use crate::consensus::route;
use crate::item::{Item, Stage, request_bit};
use crate::table::{Ignored, hash_of};

/// What all machines of a model have in common.
pub struct Setup {
    pub plan: Plan,
    /// All members that have a machine, and their IDs by position.
    pub cluster: Cluster,
    pub ids: Vec<MemberId>,
    /// The first members bootstrap the cluster. The others wait until they are added.
    pub initial_members: usize,
    /// Whether each batch is committed to the database. The leader then keeps no log for followers that lag.
    pub commits: bool,
    pub now: Instant,
}

/// What decides how a machine behaves. Machines with equal summaries count as one state.
#[derive(Debug, Clone, Default)]
pub struct Summary {
    position: usize,
    starts: u64,
    /// The term of each entry, and a hash of its data.
    log: BTreeMap<LogIndex, (Term, u64)>,
    /// The same for the entries that the apply stage has got. The log may lack them, or have others.
    taken: BTreeMap<LogIndex, (Term, u64)>,
    written: HardState,
    synced: HardState,
    snapshots: BTreeSet<LogIndex>,
    /// Hashes of the received databases.
    received: BTreeSet<u64>,
    pub applied: LogIndex,
    pub removed: BTreeSet<MemberId>,
    in_database: LogIndex,
    /// The inputs of the commit stage and its reports, in words.
    behind_log: VecDeque<String>,
    commits: VecDeque<String>,
    reports: VecDeque<String>,
    /// The inputs that the apply stage holds back during an installation.
    held: Vec<String>,
}

/// What one input has caused.
#[derive(Default)]
pub struct Emitted {
    pub outputs: Vec<(Stage, Item)>,
    pub facts: Vec<Fact>,
    pub answered: u8,
}

pub struct Machine {
    member: Member,
    /// The inputs of the commit stage that wait in the queue of the log.
    behind_log: VecDeque<commit::Input>,
    commits: VecDeque<commit::Input>,
    reports: VecDeque<apply::Input>,
    pub summary: Summary,
}

impl Machine {
    pub fn new(setup: &Setup, position: usize) -> Result<Self, String> {
        let (members, id) = (setup.initial_members, setup.ids[position]);
        let mut machine = Machine {
            member: Member::new(position, members, id, &setup.plan, 1, None)?,
            behind_log: VecDeque::new(),
            commits: VecDeque::new(),
            reports: VecDeque::new(),
            summary: Summary {
                position,
                ..Summary::default()
            },
        };
        // Safety must not depend on this check, which would keep changes from the orders with a lagging voter.
        machine.member.config.strict_reconfig_check = false;
        machine.start(setup)?;
        Ok(machine)
    }

    fn stages(&mut self) -> &mut Stages<u64> {
        &mut self.member.running.as_mut().expect("it runs").stages
    }

    /// The raft stage as the last start has built it.
    pub fn raft_at_start(&mut self) -> RaftStage<u64> {
        self.stages().raft.clone()
    }

    fn start(&mut self, setup: &Setup) -> Result<(), String> {
        self.summary.starts += 1;
        let remote = (self.summary.position >= setup.initial_members).then(|| RemoteCluster {
            cluster: setup.cluster.clone(),
        });
        // The seed keeps the read contexts of the runs apart. A later run has lower ones, which an old answer could confirm.
        (self.member)
            .start(
                (256 - self.summary.starts) << 16,
                &setup.plan,
                setup.now,
                remote,
            )
            .map_err(|error| format!("a member cannot start: {error}"))?;
        let state = self.stages().raft.core().basic_status().hard_state;
        (self.summary.written, self.summary.synced) = (state, state);
        self.note_applied();
        self.summary.in_database = self.summary.applied;
        self.summary.taken.split_off(&(self.summary.applied + 1));
        Ok(())
    }

    fn note_applied(&mut self) -> Fact {
        let applier = self.stages().apply.applier();
        let (index, revision) = (applier.progress().index, applier.store().current_revision());
        self.summary.removed = applier.cluster().removed.iter().copied().collect();
        self.summary.applied = index;
        Fact::Applied(index, revision)
    }

    pub fn run(&mut self, setup: &Setup, item: Item) -> Result<Emitted, String> {
        let mut emitted = Emitted::default();
        if self.stages().apply.is_installing() && matches!(item, Item::Apply(_) | Item::Install(_))
        {
            self.summary.held.push(format!("{item:?}"));
        }
        match item {
            Item::Persist(job) => self.write(setup, log::Input::Persist(job), &mut emitted)?,
            Item::Record(record) => {
                self.write(setup, log::Input::Snapshot(record), &mut emitted)?
            }
            Item::Apply(job) => {
                let entries = job.entries.iter();
                (self.summary.taken)
                    .extend(entries.map(|it| (it.index, (it.term, hash_of(&it.data)))));
                self.apply(setup, apply::Input::Apply(job), &mut emitted)?;
            }
            Item::Install(it) => self.apply(setup, apply::Input::Install(it), &mut emitted)?,
            Item::PassCommit => {
                self.summary.behind_log.pop_front();
                let input = self.behind_log.pop_front().expect("an input");
                self.write(setup, log::Input::Commit(input), &mut emitted)?;
            }
            Item::Commit => self.commit(&mut emitted)?,
            Item::Committed => {
                self.summary.reports.pop_front();
                let report = self.reports.pop_front().expect("a report");
                self.apply(setup, report, &mut emitted)?;
            }
            Item::Send(message) => emitted.outputs.push(self.read_database(setup, &message)),
            Item::Database(message, hash, bytes) => {
                self.summary.received.insert(hash);
                self.receive(message, &bytes.0, &mut emitted)?;
            }
            Item::Restart => self.restart(setup)?,
            other => unreachable!("{other:?} is for the raft stage"),
        }
        Ok(emitted)
    }

    /// Loses everything that was not synced.
    fn restart(&mut self, setup: &Setup) -> Result<(), String> {
        let durable = self.member.disk.volume_copy();
        self.member.crash(false);
        self.member.disk.restore(&durable);
        (self.behind_log, self.commits, self.reports) = Default::default();
        let summary = &mut self.summary;
        (
            summary.behind_log,
            summary.commits,
            summary.reports,
            summary.held,
        ) = Default::default();
        self.start(setup)?;
        let Summary { taken, log, .. } = &self.summary;
        match taken
            .iter()
            .find(|(index, entry)| log.get(index).is_some_and(|it| it != *entry))
        {
            Some((index, _)) => Err(format!("the database contradicts the log at entry {index}")),
            None => Ok(()),
        }
    }

    fn write(
        &mut self,
        setup: &Setup,
        input: log::Input,
        emitted: &mut Emitted,
    ) -> Result<(), String> {
        self.summary.note_write(&input);
        let effects = (self.stages().log)
            .step(&mut VecDeque::from([input]))
            .map_err(|error| error.to_string())?;
        let own = effects.persisted.iter().flat_map(|job| &job.responses);
        for message in own.chain(&effects.to_peers) {
            if message.msg_type() == MessageType::MsgVoteResp && !message.reject {
                emitted.facts.push(Fact::Voted {
                    voter: message.from,
                    term: message.term,
                    candidate: message.to,
                });
            }
        }
        let installs = effects.installs.into_iter().map(Item::Install);
        let sent = effects.to_peers.into_iter();
        let synced = effects.persisted.into_iter().map(Input::Persisted);
        let outputs = &mut emitted.outputs;
        outputs.extend(installs.map(|item| (Stage::Apply, item)));
        outputs.extend(sent.filter_map(|message| route(&setup.ids, message)));
        outputs.extend(synced.map(|input| (Stage::Synced, Item::Raft(input))));
        for input in effects.commit {
            self.queue_commit(input, emitted);
        }
        Ok(())
    }

    fn queue_commit(&mut self, input: commit::Input, emitted: &mut Emitted) {
        self.summary.commits.push_back(format!("{input:?}"));
        self.commits.push_back(input);
        emitted.outputs.push((Stage::Commit, Item::Commit));
    }

    /// Whether an injected bug lets a batch overtake the log.
    fn overtakes_log(&self, input: &commit::Input) -> bool {
        let commit::Input::Commit(job) = input else {
            return false;
        };
        let has_index = self.summary.log.contains_key(&job.progress.index);
        self.behind_log.is_empty()
            && (is_enabled("database-overtakes-log")
                || (has_index && is_enabled("database-waits-for-index")))
    }

    fn apply(
        &mut self,
        setup: &Setup,
        input: apply::Input,
        emitted: &mut Emitted,
    ) -> Result<(), String> {
        let stage = &mut self.stages().apply;
        let mut all = vec![stage.step(input, || setup.now, |_| true, |_, _, _| {}, |_| {})?];
        if setup.commits {
            all.push(stage.handle_timeout(|| setup.now + Duration::from_secs(60)));
        }
        if !stage.is_installing() {
            self.summary.held.clear();
        }
        for effects in all {
            self.execute_apply(effects, emitted);
        }
        emitted.facts.push(self.note_applied());
        Ok(())
    }

    fn execute_apply(&mut self, effects: apply::Effects<u64>, emitted: &mut Emitted) {
        for (id, _) in effects.answers {
            emitted.answered |= request_bit(id);
        }
        for input in effects.commit {
            if self.overtakes_log(&input) {
                self.queue_commit(input, emitted);
                continue;
            }
            self.summary.behind_log.push_back(format!("{input:?}"));
            self.behind_log.push_back(input);
            emitted.outputs.push((Stage::Log, Item::PassCommit));
        }
        for input in effects.raft {
            if let Input::Membership(index, cluster) = &input {
                (emitted.facts).push(Fact::Membership(*index, cluster.conf_state()));
            }
            emitted.outputs.push((Stage::Raft, Item::Raft(input)));
        }
    }

    fn commit(&mut self, emitted: &mut Emitted) -> Result<(), String> {
        let described = self.summary.commits.pop_front().expect("an input");
        let input = self.commits.pop_front().expect("an input");
        let effects = self.stages().commit.step(input)?;
        if let Some(commit::Durable { index, conf_state }) = effects.durable {
            self.summary.in_database = index;
            let input = Input::DatabaseDurable { index, conf_state };
            emitted.outputs.push((Stage::Raft, Item::Raft(input)));
        }
        let records = effects.snapshots.into_iter().map(Item::Record);
        (emitted.outputs).extend(records.map(|record| (Stage::Log, record)));
        let committed = effects.committed.map(apply::Input::Committed);
        for report in (committed.into_iter()).chain(effects.installed.map(apply::Input::Installed))
        {
            self.summary.reports.push_back(described.clone());
            self.reports.push_back(report);
            emitted.outputs.push((Stage::Apply, Item::Committed));
        }
        Ok(())
    }

    fn read_database(&mut self, setup: &Setup, message: &Message) -> (Stage, Item) {
        let engine = self.stages().commit.engine.lock().clone();
        let id = message.to;
        let Ok((message, view)) = prepare(&engine, setup.cluster.id, message) else {
            return (
                Stage::Raft,
                Item::Raft(Input::SnapshotSent { id, ok: false }),
            );
        };
        let (mut source, mut bytes) = (source(message, &view, false), Vec::new());
        source.read.read_to_end(&mut bytes).expect("a sound disk");
        let to = setup
            .ids
            .iter()
            .position(|it| *it == id)
            .expect("a machine");
        let database = Item::Database(source.message, hash_of(&bytes), Ignored(bytes.into()));
        (Stage::Transfer(to as u8), database)
    }

    /// Emits nothing if the member refuses the database.
    fn receive(
        &mut self,
        message: Message,
        bytes: &[u8],
        emitted: &mut Emitted,
    ) -> Result<(), String> {
        match self.member.receive(&message, bytes) {
            Err(error) if error.to_string().contains("without this member") => return Ok(()),
            received => received.map_err(|error| error.to_string())?,
        }
        (emitted.outputs).push((Stage::Raft, Item::Raft(Input::Peer(message))));
        Ok(())
    }
}

impl Summary {
    fn note_write(&mut self, input: &log::Input) {
        match input {
            log::Input::Persist(job) => {
                if let Some(snapshot) = job.snapshot.as_ref().and_then(|it| it.metadata.as_ref()) {
                    self.log.clear();
                    self.snapshots.insert(snapshot.index);
                }
                for entry in &job.entries {
                    self.log.retain(|index, _| *index < entry.index);
                    self.log
                        .insert(entry.index, (entry.term, hash_of(&entry.data)));
                }
                self.written = job.hard_state.unwrap_or(self.written);
                if job.must_sync {
                    self.synced = self.written;
                }
            }
            log::Input::Snapshot(record) => {
                self.snapshots.insert(record.index);
                self.synced = self.written;
            }
            _ => {}
        }
    }
}
