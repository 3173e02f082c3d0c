//! Random groups of members, determined by a seed: lost, repeated and reordered messages, partitions, crashes that
//! lose unsynced writes, membership changes, compaction and snapshots. Raft's safety properties are checked at
//! every step. At the end of each run the faults stop, and the group must make progress.
//!
//! `RAFT_RANDOM_STEPS` sets the total number of steps; `RAFT_RANDOM_SEED` repeats one run.

use std::collections::{BTreeMap, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use bytes::Bytes;
use ferrite_fixtures::{self as fixtures, Rng};
use ferrite_proto::raftpb::{
    ConfChange, ConfChangeSingle, ConfChangeTransition, ConfChangeV2, ConfState, Entry, EntryType,
    HardState, Message, MessageType, Snapshot,
};
use ferrite_proto::{LogIndex, MemberId, Term};
use ferrite_raft::{
    Config, MemStorage, RawNode, SnapshotStatus, Storage, StorageError, decode_conf_change,
    is_local_target,
};

const STEPS_A_RUN: u64 = 20_000;
const STEPS_DEFAULT: u64 = 250 * STEPS_A_RUN;
/// Members have the IDs 1 to MEMBERS. The first few form the initial group.
const MEMBERS: u64 = 6;
const START_INDEX: LogIndex = LogIndex(2);

/// The state that survives a crash. The core reads its log from here.
#[derive(Clone)]
struct Disk {
    log: MemStorage,
    /// All entries up to this index are applied to the state machine, which has the configuration `conf`.
    applied: LogIndex,
    conf: ConfState,
    /// A snapshot is still being created.
    snapshot_busy: bool,
}

impl Storage for Disk {
    fn initial_state(&self) -> Result<(HardState, ConfState), StorageError> {
        let mut hs = *self.log.hard_state();
        // A change of the commit index alone is not synced. But every applied entry was committed.
        if hs != HardState::default() {
            hs.commit = hs.commit.max(self.applied);
        }
        Ok((hs, self.conf.clone()))
    }
    fn entries(
        &self,
        lo: LogIndex,
        hi: LogIndex,
        max_size: u64,
    ) -> Result<Vec<Entry>, StorageError> {
        self.log.entries(lo, hi, max_size)
    }
    fn term(&self, index: LogIndex) -> Result<Term, StorageError> {
        self.log.term(index)
    }
    fn first_index(&self) -> LogIndex {
        self.log.first_index()
    }
    fn last_index(&self) -> LogIndex {
        self.log.last_index()
    }
    fn snapshot(&self) -> Result<Snapshot, StorageError> {
        if self.snapshot_busy {
            return Err(StorageError::SnapshotTemporarilyUnavailable);
        }
        Ok(fixtures::snapshot(
            self.applied,
            self.log.term(self.applied)?,
            Some(self.conf.clone()),
            "",
        ))
    }
}

struct Member {
    config: Config,
    /// `None` while the member is down; `disk` then has its state.
    raw: Option<RawNode<Disk>>,
    disk: Option<Disk>,
    append_work: VecDeque<Message>,
    apply_work: VecDeque<Message>,
    /// Responses to the member's own storage work.
    local: VecDeque<Message>,
    seen_commit: LogIndex,
    seen_term: Term,
    starts: u64,
}

/// A committed entry. It must never change.
struct Committed {
    term: Term,
    /// The term of the leader that committed it.
    by: Term,
}

struct Sim {
    rng: Rng,
    members: BTreeMap<MemberId, Member>,
    network: Vec<Message>,
    /// Members in different partitions do not receive each other's messages.
    cells: BTreeMap<MemberId, u64>,
    faulty: bool,
    /// Start elections all the time.
    churn: bool,
    /// The leader of each term, and how often it had started.
    leaders: BTreeMap<Term, (MemberId, u64)>,
    committed: BTreeMap<LogIndex, Committed>,
    /// Every entry ever written: (index, term) → term of the entry before it, type and content.
    written: BTreeMap<(LogIndex, Term), (Term, i32, Bytes)>,
    /// The configuration from each index on.
    confs: BTreeMap<LogIndex, ConfState>,
    /// For each read, the lowest index that it may return.
    reads: Vec<LogIndex>,
    reads_answered: u64,
    proposals: u64,
    snapshots_installed: u64,
    stuck: bool,
}

impl Sim {
    fn new(seed: u64) -> Self {
        let mut rng = Rng(seed);
        let size = 3 + rng.below(3);
        let conf = fixtures::voters(1..=size);
        let start = fixtures::snapshot(START_INDEX, Term(1), Some(conf.clone()), "");
        let config = Config {
            election_tick: 10,
            heartbeat_tick: 1 + rng.below(3) as usize,
            async_storage_writes: !rng.one_in(3),
            max_size_per_msg: rng.pick(&[0, 40, 200, u64::MAX]),
            max_committed_size_per_ready: rng.pick(&[0, 30, 300, u64::MAX]),
            max_uncommitted_entries_size: rng.pick(&[0, 100]),
            max_inflight_msgs: 1 + rng.below(8) as usize,
            check_quorum: rng.one_in(2),
            pre_vote: rng.one_in(2),
            step_down_on_removal: rng.one_in(2),
            disable_proposal_forwarding: rng.one_in(4),
            skip_repeated_acks: seed.is_multiple_of(2),
            requester_confirms_reads: !seed.is_multiple_of(3),
            counts_late_votes: !seed.is_multiple_of(5),
            seed,
            ..Config::default()
        };
        let churn = rng.one_in(3);
        let mut sim = Self {
            rng,
            churn,
            members: BTreeMap::new(),
            network: Vec::new(),
            cells: BTreeMap::new(),
            faulty: true,
            leaders: BTreeMap::new(),
            committed: BTreeMap::new(),
            written: BTreeMap::new(),
            confs: BTreeMap::from([(START_INDEX, conf.clone())]),
            reads: Vec::new(),
            reads_answered: 0,
            proposals: 0,
            snapshots_installed: 0,
            stuck: false,
        };
        for id in (1..=MEMBERS).map(MemberId) {
            let mut disk = Disk {
                log: MemStorage::new(),
                applied: LogIndex::ZERO,
                conf: ConfState::default(),
                snapshot_busy: false,
            };
            if id <= MemberId(size) {
                disk.log.apply_snapshot(start.clone()).unwrap();
                (disk.applied, disk.conf) = (START_INDEX, conf.clone());
                disk.log
                    .set_hard_state(fixtures::hard_state(Term(1), MemberId::NONE, START_INDEX));
            }
            sim.members.insert(
                id,
                Member {
                    config: Config {
                        id,
                        ..config.clone()
                    },
                    raw: None,
                    disk: Some(disk),
                    append_work: VecDeque::new(),
                    apply_work: VecDeque::new(),
                    local: VecDeque::new(),
                    seen_commit: LogIndex::ZERO,
                    seen_term: Term::ZERO,
                    starts: 0,
                },
            );
            sim.restart(id);
        }
        sim
    }

    fn conf_at(&self, index: LogIndex) -> ConfState {
        let at = self.confs.range(..=index).next_back();
        at.map_or_else(ConfState::default, |(_, conf)| conf.clone())
    }

    fn member(&mut self, id: MemberId) -> &mut Member {
        self.members.get_mut(&id).expect("a member")
    }

    fn raw(&mut self, id: MemberId) -> Option<&mut RawNode<Disk>> {
        self.members.get_mut(&id)?.raw.as_mut()
    }

    fn restart(&mut self, id: MemberId) {
        let member = self.members.get_mut(&id).expect("a member");
        if let Some(disk) = member.disk.take() {
            let applied = disk.applied;
            member.starts += 1;
            (member.seen_commit, member.seen_term) = (LogIndex::ZERO, Term::ZERO);
            let config = Config {
                applied,
                ..member.config.clone()
            };
            member.raw = Some(RawNode::new(config, disk).expect("it starts on its own disk"));
        }
    }

    /// Stops a member's process. Its pending writes reached the disk in order, up to a random one. The state
    /// machine has a random earlier state from which the log can continue.
    fn crash(&mut self, id: MemberId) {
        let writes = self.member(id).append_work.len() as u64;
        for _ in 0..self.rng.below(writes + 1) {
            self.write_one(id);
        }
        let member = self.members.get_mut(&id).expect("a member");
        let Some(raw) = member.raw.take() else {
            return;
        };
        let mut disk = raw.storage().clone();
        member.append_work.clear();
        member.apply_work.clear();
        member.local.clear();
        let oldest = disk.log.first_index() - 1;
        disk.applied = oldest + self.rng.below(disk.applied - oldest + 1);
        disk.conf = self.conf_at(disk.applied);
        disk.snapshot_busy = false;
        self.member(id).disk = Some(disk);
    }

    fn step(&mut self) {
        let id = MemberId(1 + self.rng.below(MEMBERS));
        if self.churn && self.rng.one_in(80) {
            let crash = self.rng.one_in(3);
            if crash {
                self.crash(id);
                self.restart(id);
            } else if let Some(raw) = self.raw(id) {
                raw.campaign();
            }
        }
        match self.rng.below(1000) {
            0..270 => self.deliver(),
            270..430 => {
                if let Some(raw) = self.raw(id) {
                    raw.tick();
                }
            }
            430..600 => self.handle_ready(id),
            600..720 => {
                if let Some(responses) = self.write_one(id) {
                    self.respond(id, responses);
                }
            }
            720..800 => self.apply_one(id),
            800..880 => {
                for _ in 0..1 + self.rng.below(8) {
                    if let Some(m) = self.member(id).local.pop_front() {
                        self.receive(m);
                    }
                }
            }
            880..940 => self.propose(id),
            940..950 => self.read(id),
            950..953 => self.propose_conf_change(id),
            953..956 => self.read(id),
            956..958 => self.crash(id),
            958..971 => self.restart(id),
            971..972 => {
                for id in (1..=MEMBERS).map(MemberId) {
                    let cell = self.rng.below(2);
                    self.cells.insert(id, cell);
                }
            }
            972..980 => self.cells.clear(),
            980..985 => self.compact(id),
            985..988 => {
                let to = MemberId(1 + self.rng.below(MEMBERS));
                if let Some(raw) = self.raw(id) {
                    raw.transfer_leader(to);
                }
            }
            988..990 => {
                let peer = MemberId(1 + self.rng.below(MEMBERS));
                if let Some(raw) = self.raw(id) {
                    raw.report_unreachable(peer);
                }
            }
            990..992 => {
                if let Some(raw) = self.raw(id) {
                    raw.campaign();
                }
            }
            992..994 => {
                let allowed = !self.rng.one_in(6);
                if let Some(raw) = self.raw(id) {
                    raw.set_campaign_allowed(allowed);
                }
            }
            994 => {
                if let Some(raw) = self.raw(id) {
                    raw.step_down();
                }
            }
            995 => {
                if let Some(raw) = self.raw(id) {
                    raw.forget_leader();
                }
            }
            _ => {
                let busy = self.rng.one_in(3);
                if let Some(raw) = self.raw(id) {
                    raw.storage_mut().snapshot_busy = busy;
                }
            }
        }
        self.check_all();
    }

    fn deliver(&mut self) {
        if self.network.is_empty() {
            return;
        }
        let n = self.network.len() as u64;
        // Deliver mostly in order, as a stream does, and sometimes out of order.
        let at = if self.faulty && self.rng.one_in(4) {
            self.rng.below(n) as usize
        } else {
            0
        };
        let m = if self.faulty && self.rng.one_in(20) {
            self.network[at].clone() // and it comes once more
        } else {
            self.network.remove(at)
        };
        let cell = |id| self.cells.get(&id).copied().unwrap_or_default();
        let cut = cell(m.from) != cell(m.to);
        let lost = cut || (self.faulty && self.rng.one_in(15));
        let reached = !lost && self.raw(m.to).is_some();
        let (kind, from, to) = (m.msg_type(), m.from, m.to);
        if reached {
            self.receive(m);
        }
        if kind == MessageType::MsgSnap {
            let status = if reached {
                SnapshotStatus::Finish
            } else {
                SnapshotStatus::Failure
            };
            if let Some(raw) = self.raw(from) {
                raw.report_snapshot(to, status);
            }
        }
    }

    fn receive(&mut self, m: Message) {
        let (id, local) = (m.to, is_local_target(m.from));
        if let Some(raw) = self.raw(id) {
            let outcome = raw.step(m.clone());
            assert!(
                !local || outcome.is_ok(),
                "own response refused: {outcome:?} {m:?}"
            );
            if let Err(e) = outcome {
                let expected = matches!(
                    e,
                    ferrite_raft::Error::ProposalDropped | ferrite_raft::Error::StepPeerNotFound
                );
                assert!(expected, "an honest message was refused: {e} {m:?}");
            }
        }
        self.check(id);
    }

    fn handle_ready(&mut self, id: MemberId) {
        let Some(raw) = self.raw(id) else {
            return;
        };
        if !raw.has_ready() {
            return;
        }
        let rd = raw.ready();
        if let Some(first) = rd.entries.first() {
            let mut before = raw.entry_term(first.index - 1).expect("the log has no gap");
            for e in &rd.entries {
                assert!(e.term >= before, "terms fall along a log");
                let content = (before, e.entry_type, e.data.clone());
                let known = self.written.entry((e.index, e.term));
                let known = known.or_insert_with(|| content.clone());
                assert_eq!(*known, content, "log matching: {}/{}", e.term, e.index);
                before = e.term;
            }
        }
        for read in &rd.read_states {
            let read_id = u64::from_le_bytes(read.request_ctx.as_ref().try_into().unwrap());
            let needed = self.reads[read_id as usize];
            assert!(
                read.index >= needed,
                "stale read: {} < {needed}",
                read.index
            );
            self.reads_answered += 1;
        }
        if self.member(id).config.async_storage_writes {
            let mut vote_requests = Vec::new();
            for mut m in rd.messages {
                match m.msg_type() {
                    MessageType::MsgVote => vote_requests.push(m),
                    MessageType::MsgStorageAppend => {
                        m.responses.append(&mut vote_requests);
                        self.member(id).append_work.push_back(m);
                    }
                    MessageType::MsgStorageApply => self.member(id).apply_work.push_back(m),
                    _ => self.network.push(m),
                }
            }
            assert!(vote_requests.is_empty(), "a campaign stores no vote");
            return;
        }
        self.write(id, rd.hard_state, &rd.entries, rd.snapshot);
        if self.faulty && self.rng.one_in(300) {
            return self.crash(id);
        }
        self.network.extend(rd.messages);
        self.apply(id, &rd.committed_entries);
        if let Some(raw) = self.raw(id) {
            raw.advance();
        }
    }

    fn write(
        &mut self,
        id: MemberId,
        hs: Option<HardState>,
        entries: &[Entry],
        snap: Option<Snapshot>,
    ) {
        let Some(raw) = self.raw(id) else {
            return;
        };
        let disk = raw.storage_mut();
        if let Some(hs) = hs {
            assert!(
                hs.term >= disk.log.hard_state().term,
                "a term was taken back"
            );
            let old = *disk.log.hard_state();
            let revoted = old.term == hs.term && old.vote != MemberId::NONE && old.vote != hs.vote;
            assert!(!revoted, "voted twice in term {}", hs.term);
            disk.log.set_hard_state(hs);
        }
        let installed = snap.is_some();
        if let Some(snap) = snap {
            let meta = snap.metadata.clone().unwrap_or_default();
            disk.log.apply_snapshot(snap).expect("a newer snapshot");
            assert!(
                meta.index > disk.applied,
                "a snapshot took the state machine back"
            );
            disk.applied = meta.index;
            disk.conf = meta.conf_state.unwrap_or_default();
        }
        disk.log.append(entries).expect("no gap");
        self.snapshots_installed += u64::from(installed);
    }

    fn write_one(&mut self, id: MemberId) -> Option<Vec<Message>> {
        let mut m = self.member(id).append_work.pop_front()?;
        let hs = fixtures::hard_state(m.term, m.vote, m.commit);
        let hs = (hs != HardState::default()).then_some(hs);
        self.write(id, hs, &m.entries, m.snapshot.take());
        Some(m.responses)
    }

    fn respond(&mut self, id: MemberId, responses: Vec<Message>) {
        for m in responses {
            if m.to == id {
                self.member(id).local.push_back(m);
            } else {
                self.network.push(m);
            }
        }
    }

    fn apply_one(&mut self, id: MemberId) {
        if let Some(m) = self.member(id).apply_work.pop_front() {
            self.apply(id, &m.entries);
            self.respond(id, m.responses);
        }
    }

    fn apply(&mut self, id: MemberId, entries: &[Entry]) {
        for e in entries {
            let known = self.committed.get(&e.index).map(|c| c.term);
            assert_eq!(
                known,
                Some(e.term),
                "applied {} uncommitted or twofold",
                e.index
            );
            let Some(raw) = self.members.get_mut(&id).and_then(|m| m.raw.as_mut()) else {
                return;
            };
            if e.index <= raw.storage().applied {
                continue; // a snapshot was installed meanwhile
            }
            assert_eq!(e.index, raw.storage().applied + 1, "an entry was skipped");
            assert!(
                e.index <= raw.storage().log.last_index(),
                "applied before durable"
            );
            if e.entry_type != EntryType::EntryNormal as i32 {
                let change = decode_conf_change(e).expect("we proposed it");
                // Every member refuses the same changes. Its configuration then stays unchanged, which is checked
                // below.
                let before = raw.storage().conf.clone();
                let changed = raw.apply_conf_change(e.index, &change).unwrap_or(before);
                // While a snapshot waits for its installation, the core has a newer configuration than the state
                // machine.
                let expected = self.confs.entry(e.index).or_insert_with(|| changed.clone());
                let snapshot_waits = *expected != changed;
                if snapshot_waits {
                    let ahead = raw.basic_status().hard_state.commit > e.index;
                    assert!(
                        ahead,
                        "conf differs at {}: {expected:?} {changed:?}",
                        e.index
                    );
                }
                raw.storage_mut().conf = expected.clone();
            }
            raw.storage_mut().applied = e.index;
        }
    }

    fn propose(&mut self, id: MemberId) {
        self.proposals += 1;
        let data = Bytes::from(format!("{}", self.proposals));
        let batch = self.rng.one_in(5);
        if let Some(raw) = self.raw(id) {
            let _ = if batch {
                raw.propose_batch(vec![data.clone(), Bytes::new(), data])
            } else {
                raw.propose(data)
            };
        }
    }

    fn read(&mut self, id: MemberId) {
        let needed = self
            .committed
            .keys()
            .next_back()
            .copied()
            .unwrap_or_default();
        let context = Bytes::copy_from_slice(&(self.reads.len() as u64).to_le_bytes());
        self.reads.push(needed);
        if let Some(raw) = self.raw(id) {
            raw.read_index(context);
        }
    }

    fn propose_conf_change(&mut self, id: MemberId) {
        let mut single = || ConfChangeSingle {
            change_type: self.rng.pick(&[0, 0, 1, 2, 3]),
            node_id: MemberId(1 + self.rng.below(MEMBERS)),
        };
        let (a, b, c) = (single(), single(), single());
        let transition = self.rng.pick(&[
            ConfChangeTransition::Auto,
            ConfChangeTransition::JointImplicit,
            ConfChangeTransition::JointExplicit,
        ]);
        let changes = match self.rng.below(4) {
            0 => vec![],
            1 => vec![a],
            2 => vec![a, b],
            _ => vec![a, b, c],
        };
        let v1 = self.rng.one_in(2);
        let Some(raw) = self.raw(id) else {
            return;
        };
        let _ = if v1 {
            raw.propose_conf_change(&ConfChange {
                change_type: a.change_type,
                node_id: a.node_id,
                ..ConfChange::default()
            })
        } else {
            raw.propose_conf_change(&ConfChangeV2 {
                transition: transition as i32,
                changes,
                context: Bytes::new(),
            })
        };
    }

    fn compact(&mut self, id: MemberId) {
        let pick = self.rng.number();
        if let Some(raw) = self.raw(id) {
            let disk = raw.storage_mut();
            let oldest = disk.log.first_index() - 1;
            if disk.applied > oldest {
                let index = oldest + 1 + pick % (disk.applied - oldest);
                disk.log
                    .compact(index)
                    .expect("applied entries are in the log");
            }
        }
    }

    fn check_all(&mut self) {
        for id in (1..=MEMBERS).map(MemberId) {
            self.check(id);
        }
    }

    fn check(&mut self, id: MemberId) {
        let member = self.members.get_mut(&id).expect("a member");
        let Some(raw) = &member.raw else {
            return;
        };
        let term = raw.term();
        assert!(term >= member.seen_term, "the term went back");
        member.seen_term = term;
        if raw.is_leader() {
            let newly = !self.leaders.contains_key(&term);
            let leader = *self.leaders.entry(term).or_insert((id, member.starts));
            assert_eq!(leader, (id, member.starts), "two elections in term {term}");
            if newly {
                for (&index, c) in self.committed.iter().filter(|(_, c)| c.by < term) {
                    match raw.entry_term(index) {
                        Err(StorageError::Compacted) => {}
                        found => assert_eq!(found, Ok(c.term), "leader completeness: {index}"),
                    }
                }
            }
        }
        let commit = raw.basic_status().hard_state.commit;
        assert!(commit >= member.seen_commit, "the commit index went back");
        assert!(commit <= raw.last_index(), "committed past the log");
        for index in (member.seen_commit.max(START_INDEX).0 + 1..=commit.0).map(LogIndex) {
            let Ok(entry_term) = raw.entry_term(index) else {
                continue; // came with a snapshot
            };
            let known = self.committed.entry(index).or_insert(Committed {
                term: entry_term,
                by: term,
            });
            assert_eq!(known.term, entry_term, "two entries committed at {index}");
        }
        member.seen_commit = commit;
    }

    /// Stops all faults and waits until every member of the group has applied a new proposal.
    ///
    /// The protocol itself can block a group, in etcd-io/raft too: the leader commits a removal and stops before a
    /// remaining voter learns of the commit. That voter then needs the vote of a removed member to win an election.
    /// This happens with two voters, and at the end of a joint change. The raft stage of `node` tells it the commit.
    ///
    /// Without `check_quorum` and `pre_vote`, a learner does not tell a leader of its higher term. `node` always checks the quorum.
    fn converge(&mut self) {
        self.faulty = false;
        self.cells.clear();
        for id in (1..=MEMBERS).map(MemberId) {
            self.restart(id);
            if let Some(raw) = self.raw(id) {
                raw.set_campaign_allowed(true);
                raw.storage_mut().snapshot_busy = false;
            }
        }
        let mut target = None;
        for round in 0..3_000 {
            // A removed leader keeps leading but accepts no proposals. In etcd, its process ends.
            for raw in self.members.values_mut().filter_map(|m| m.raw.as_mut()) {
                if !raw.config().voters.contains(raw.id()) {
                    raw.step_down();
                }
            }
            let leader = self.leader();
            if let (Some(leader), None) = (leader, target) {
                let last = self.committed.keys().next_back().copied();
                if self
                    .raw(leader)
                    .unwrap()
                    .propose(Bytes::from_static(b"last"))
                    .is_ok()
                {
                    target = Some(last.unwrap_or_default() + 1);
                }
            }
            if let (Some(leader), Some(target)) = (leader, target) {
                let voters = self.raw(leader).unwrap().config().clone();
                let members = voters.voters.ids().into_iter().chain(voters.learners);
                let applied = |id| self.members[&id].raw.as_ref().map(|r| r.storage().applied);
                if members.into_iter().all(|id| applied(id) >= Some(target)) {
                    return;
                }
            }
            for id in (1..=MEMBERS).map(MemberId) {
                if round % 3 == 0 {
                    self.raw(id).unwrap().tick();
                }
                self.handle_ready(id);
                while let Some(responses) = self.write_one(id) {
                    self.respond(id, responses);
                }
                while !self.member(id).apply_work.is_empty() {
                    self.apply_one(id);
                }
                while let Some(m) = self.member(id).local.pop_front() {
                    self.receive(m);
                }
            }
            for _ in 0..self.network.len() {
                self.deliver();
            }
            self.check_all();
        }
        let running = || self.members.values().filter_map(|m| m.raw.as_ref());
        let newest = running().max_by_key(|raw| raw.storage().applied).unwrap();
        let remains = |id: MemberId| newest.config().voters.contains(id);
        let needs_removed_member = |raw: &RawNode<Disk>| {
            remains(raw.id()) && raw.reached_by_quorum(|id| remains(id).then_some(1u64)) == 0
        };
        let config = &self.members[&MemberId(1)].config;
        let is_ignored_leader = |raw: &RawNode<Disk>| {
            !(config.check_quorum || config.pre_vote)
                && raw.is_leader()
                && running().any(|other| other.term() > raw.term())
        };
        self.stuck = running().any(|raw| needs_removed_member(raw) || is_ignored_leader(raw));
        if self.stuck {
            return;
        }
        let states: Vec<_> = (1..=MEMBERS)
            .map(MemberId)
            .filter_map(|id| self.raw(id).map(|r| r.status()))
            .collect();
        panic!("no progress with all faults mended: {states:#?}");
    }

    fn leader(&self) -> Option<MemberId> {
        let leads = self.members.iter().filter_map(|(&id, m)| {
            let raw = m.raw.as_ref()?;
            raw.is_leader().then_some((raw.term(), id))
        });
        leads.max().map(|(_, id)| id)
    }
}

fn run(seed: u64, steps: u64) -> Sim {
    let mut sim = Sim::new(seed);
    for _ in 0..steps {
        sim.step();
    }
    sim.converge();
    sim
}

#[test]
fn random_groups_stay_safe_and_recover() {
    let number = |name: &str| std::env::var(name).ok().and_then(|v| v.parse::<u64>().ok());
    if let Some(seed) = number("RAFT_RANDOM_SEED") {
        run(seed, STEPS_A_RUN);
        return;
    }
    let steps = number("RAFT_RANDOM_STEPS").unwrap_or(STEPS_DEFAULT);
    let (mut committed, mut reads, mut snapshots, mut leaders) = (0, 0, 0, 0);
    let runs = steps.div_ceil(STEPS_A_RUN);
    let mut stuck = 0;
    let first = number("FERRITE_FIRST_SEED").unwrap_or(1);
    for seed in first..first + runs {
        match catch_unwind(AssertUnwindSafe(|| run(seed, STEPS_A_RUN))) {
            Ok(sim) => {
                committed += sim.committed.len();
                reads += sim.reads_answered;
                snapshots += sim.snapshots_installed;
                leaders += sim.leaders.len();
                stuck += u64::from(sim.stuck);
            }
            Err(panic) => {
                eprintln!(
                    "replay: RAFT_RANDOM_SEED={seed} cargo test -p ferrite-raft --test raft random::"
                );
                resume_unwind(panic);
            }
        }
    }
    eprintln!(
        "{steps} steps: {committed} entries committed, {leaders} leaders, {reads} reads, {snapshots} snapshots, \
         {stuck} of {runs} groups stuck"
    );
    assert!(stuck <= 1 + runs / 50, "{stuck} groups stuck");
    // The simulation must have produced enough events to test anything.
    assert!(committed > 0 && reads > 0 && snapshots > 0 && leaders > 0);
}
