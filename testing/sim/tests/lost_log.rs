//! Disks that are restored from an older copy: a member that has lost an acknowledged entry must not help to elect
//! a leader that lacks this entry. Three members with production stages, without randomness.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bytes::Bytes;
use ferrite_datadir::fault_marker::Marker;
use ferrite_fixtures as fixtures;
use ferrite_membership::{Cluster, parse_initial_cluster};
use ferrite_node::StartError;
use ferrite_node::recovery::recover::recover_on;
use ferrite_node::stage::raft::{Effects, Input, Proposal};
use ferrite_node::stage::{apply, log};
use ferrite_proto::LogIndex;
use ferrite_proto::etcdserverpb::InternalRaftRequest;
use ferrite_proto::raftpb::Message;
use ferrite_sim::member::{ELECTION_TICKS, Member, initial_cluster, name};
use ferrite_sim::plan::Plan;
use ferrite_sim::prng::Prng;
use ferrite_wal::fs::Fs as _;
use prost::Message as _;

const MEMBERS: usize = 3;

struct Group {
    plan: Plan,
    members: Vec<Member>,
    inputs: Vec<Vec<Input<u64>>>,
    now: Instant,
    requests: u64,
}

impl Group {
    fn start() -> Group {
        let pairs = parse_initial_cluster(&initial_cluster(MEMBERS)).expect("flags");
        let cluster = Cluster::from_initial_cluster("simulated", &pairs).expect("a cluster");
        let plan = Plan {
            segment_bytes: 3_000,
            quota_bytes: None,
            pre_vote: true,
            // Only `save_database` starts a commit.
            snapshot_count: 10_000,
            batch_bytes: 1 << 20,
            ..Plan::draw(&mut Prng::new(1))
        };
        let now = Instant::now();
        let members = (0..MEMBERS).map(|member_index| {
            let id = cluster
                .member_by_name(&name(member_index))
                .expect("a member")
                .id;
            let mut member =
                Member::new(member_index, MEMBERS, id, &plan, 1, None).expect("a disk");
            member.start(7, &plan, now, None).expect("it starts");
            member
        });
        Group {
            members: members.collect(),
            inputs: (0..MEMBERS).map(|_| Vec::new()).collect(),
            plan,
            now,
            requests: 0,
        }
    }

    fn restart(&mut self, member_index: usize) -> Result<(), StartError> {
        let (plan, now) = (self.plan.clone(), self.now);
        self.members[member_index].start(7, &plan, now, None)
    }

    fn kill(&mut self, member_index: usize) {
        self.members[member_index].crash(false);
        self.inputs[member_index].clear();
    }

    fn send(&mut self, messages: Vec<Message>) {
        for message in messages {
            let to = self.members.iter().position(|m| m.id == message.to);
            if let Some(to) = to.filter(|to| self.members[*to].running.is_some()) {
                self.inputs[to].push(Input::Peer(message));
            }
        }
    }

    /// Runs one member until it has nothing to do or ends.
    fn run(&mut self, member_index: usize) {
        while !self.inputs[member_index].is_empty() {
            let inputs = std::mem::take(&mut self.inputs[member_index]);
            let (now, member) = (self.now, &mut self.members[member_index]);
            let marker = Marker::of(&member.faulty_disk, &member.config.directory());
            let Some(running) = member.running.as_mut() else {
                return;
            };
            let stages = &mut running.stages;
            let effects: Effects<u64> = stages.raft.step(inputs);
            let jobs = effects.persist.into_iter().map(log::Input::Persist);
            let mut jobs: VecDeque<_> = jobs.collect();
            jobs.extend(effects.log_fault.map(|fault| log::Input::Fault {
                marker,
                reason: fault.to_string(),
            }));
            let written = stages.log.step(&mut jobs).expect("a disk");
            if written.ends.is_some() {
                return self.kill(member_index);
            }
            let persisted = written.persisted.into_iter().map(Input::Persisted);
            let mut own: Vec<Input<u64>> = persisted.collect();
            for job in effects.apply {
                let applied = stages
                    .apply
                    .step(
                        apply::Input::Apply(job),
                        || now,
                        |_| false,
                        |_, _, _| {},
                        |_| {},
                    )
                    .expect("entries");
                own.extend(applied.raft);
            }
            self.inputs[member_index].extend(own);
            self.send(effects.send);
            self.send(written.to_peers);
        }
    }

    fn settle(&mut self) {
        while self.inputs.iter().any(|inputs| !inputs.is_empty()) {
            (0..MEMBERS).for_each(|member_index| self.run(member_index));
        }
    }

    fn tick(&mut self) {
        self.now += Duration::from_millis(100);
        for member_index in
            (0..MEMBERS).filter(|member_index| self.members[*member_index].running.is_some())
        {
            self.inputs[member_index].push(Input::Tick);
        }
        self.settle();
    }

    fn leader(&self) -> Option<usize> {
        let leads = |member: &Member| {
            let running = member.running.as_ref();
            running.is_some_and(|running| running.stages.raft.leadership().is_leader)
        };
        self.members.iter().position(leads)
    }

    fn elect(&mut self) -> usize {
        for _ in 0..10 * ELECTION_TICKS {
            self.tick();
            if let Some(leader) = self.leader() {
                self.tick();
                return leader;
            }
        }
        panic!("nobody leads");
    }

    /// Writes an entry through the leader and waits until it is committed. Returns its index.
    fn write(&mut self, bytes: usize) -> LogIndex {
        let leader = self.leader().expect("somebody leads");
        self.requests += 1;
        let id = self.requests;
        let request = InternalRaftRequest {
            header: Some(fixtures::header(id)),
            put: Some(fixtures::put(format!("k{id}"), vec![7; bytes])),
            ..InternalRaftRequest::default()
        };
        let data = Bytes::from(request.encode_to_vec());
        self.inputs[leader].push(Input::Propose(Proposal { id, data }));
        self.settle();
        let running = self.members[leader].running.as_ref().expect("it runs");
        let seen = running.stages.raft.leadership();
        assert_eq!(seen.committed, seen.last_index, "it is not acknowledged");
        seen.committed
    }

    /// Commits everything that a member has applied to its database.
    fn save_database(&mut self, member_index: usize) {
        self.now += Duration::from_secs(10);
        let now = self.now;
        let stages = &mut self.members[member_index]
            .running
            .as_mut()
            .expect("it runs")
            .stages;
        let due: apply::Effects<u64> = stages.apply.handle_timeout(|| now);
        assert!(!due.commit.is_empty(), "nothing to write");
        for input in due.commit {
            let written = stages.commit.step(input).expect("a disk");
            let Some(index) = written.committed else {
                continue;
            };
            let committed = apply::Input::Committed(index);
            let _nothing: apply::Effects<u64> = stages
                .apply
                .step(committed, || now, |_| false, |_, _, _| {}, |_| {})
                .expect("it goes on");
        }
    }

    fn last_index(&self, member_index: usize) -> LogIndex {
        let running = self.members[member_index]
            .running
            .as_ref()
            .expect("it runs");
        running.stages.raft.leadership().last_index
    }

    /// The leader stops, and the member that missed the write returns. No member without the write may become
    /// leader.
    fn nobody_leads_without(&mut self, index: LogIndex, leader: usize, absent: usize) {
        self.kill(leader);
        self.restart(absent).expect("its disk is whole");
        for _ in 0..20 * ELECTION_TICKS {
            self.tick();
            if let Some(elected) = self.leader() {
                let last = self.last_index(elected);
                // A new leader appends one entry of its own.
                assert!(
                    last > index,
                    "a leader has {last} entries, {index} are committed"
                );
            }
        }
        self.restart(leader).expect("its disk is whole");
    }
}

/// Returns the leader, a member that is stopped from now on, and one whose disk will be damaged.
fn roles(group: &mut Group) -> [usize; 3] {
    let leader = group.elect();
    [leader, (leader + 1) % MEMBERS, (leader + 2) % MEMBERS]
}

#[test]
fn a_member_restored_from_an_older_copy_exits_and_does_not_rejoin() {
    let mut group = Group::start();
    let [leader, absent, victim] = roles(&mut group);
    group.write(10);
    let copy = group.members[victim].disk.volume_copy();
    group.kill(absent);
    let index = group.write(10);
    group.kill(victim);
    group.members[victim].disk.restore(&copy);
    group.restart(victim).expect("an older copy is whole");
    for _ in 0..3 {
        group.tick();
    }
    group.nobody_leads_without(index, leader, absent);
    assert!(group.members[victim].running.is_none(), "it goes on");
    let refused = group.restart(victim);
    assert!(matches!(refused, Err(StartError::LogFault(_))));
    // The other two members are a quorum and have the whole log.
    assert_eq!(group.elect(), leader);
    assert!(group.write(10) > index);
}

#[cfg(feature = "mutations")]
#[test]
#[should_panic(expected = "are committed")]
fn a_member_that_goes_on_without_its_log_elects_a_leader_without_a_write() {
    ferrite_injected_bugs::enable(Some("go-on-without-log"));
    a_member_restored_from_an_older_copy_exits_and_does_not_rejoin();
}

#[test]
fn a_member_without_its_newest_segments_ends_or_does_not_start() {
    for database_is_newer in [false, true] {
        let mut group = Group::start();
        let [leader, absent, victim] = roles(&mut group);
        group.write(10);
        group.kill(absent);
        let mut index = LogIndex::ZERO;
        for _ in 0..12 {
            index = group.write(900);
        }
        if database_is_newer {
            group.save_database(victim);
        }
        group.kill(victim);
        let member = &group.members[victim];
        let folder = member.config.wal_dir();
        let names = member.disk.list(&folder).expect("a log");
        let segments: Vec<_> = names.iter().filter(|name| name.ends_with(".wal")).collect();
        assert!(segments.len() > 3, "{segments:?}");
        for name in &segments[2..] {
            member.disk.remove_file(&folder.join(name)).expect("a file");
        }
        match (group.restart(victim), database_is_newer) {
            (Ok(()), false) => {
                for _ in 0..3 {
                    group.tick();
                }
            }
            (Err(StartError::AppliedBeyondLog { .. }), true) => {}
            (outcome, _) => panic!("{outcome:?}, database newer: {database_is_newer}"),
        }
        assert!(group.members[victim].running.is_none(), "it goes on");
        group.nobody_leads_without(index, leader, absent);
    }
}

#[test]
fn a_missing_segment_in_the_middle_is_named() {
    let mut group = Group::start();
    let [_, _, victim] = roles(&mut group);
    for _ in 0..12 {
        group.write(900);
    }
    group.kill(victim);
    let member = &group.members[victim];
    let folder = member.config.wal_dir();
    let names = member.disk.list(&folder).expect("a log");
    let segments: Vec<_> = names.iter().filter(|name| name.ends_with(".wal")).collect();
    let gone = folder.join(segments[1]);
    member.disk.remove_file(&gone).expect("a file");
    let refused = group.restart(victim).expect_err("entries are missing");
    assert!(
        refused.to_string().contains("do not increase continuously"),
        "{refused}"
    );
}

/// The log contains everything that the older database lacks.
#[test]
fn an_older_database_under_a_newer_log_catches_up() {
    let mut group = Group::start();
    let [_, _, victim] = roles(&mut group);
    group.write(10);
    group.save_database(victim);
    let database = group.members[victim].config.database();
    let older = group.members[victim]
        .disk
        .content(&database)
        .expect("a file");
    for _ in 0..5 {
        group.write(10);
    }
    group.save_database(victim);
    group.kill(victim);
    group.members[victim].disk.put(&database, &older);
    group.restart(victim).expect("its log is whole");
    for _ in 0..5 {
        group.tick();
    }
    let revision = |member_index: usize| {
        let running = group.members[member_index]
            .running
            .as_ref()
            .expect("it runs");
        running.stages.apply.applier().store().current_revision()
    };
    assert_eq!([0, 1, 2].map(revision), [7; 3]);
}

#[test]
fn another_members_directory_is_refused() {
    for database_is_written in [false, true] {
        let mut group = Group::start();
        let [source, _, victim] = roles(&mut group);
        group.write(10);
        if database_is_written {
            group.save_database(source);
        }
        let copy = group.members[source].disk.volume_copy();
        let source_dir = group.members[source].config.data_dir.clone();
        group.kill(victim);
        let member = &group.members[victim];
        member.disk.restore(&copy);
        let own = &member.config.data_dir;
        member.disk.rename(&source_dir, own).expect("a directory");
        let refused = group.restart(victim);
        assert!(
            matches!(refused, Err(StartError::OtherMember { .. })),
            "{refused:?}"
        );
    }
}

#[test]
fn a_directory_in_use_is_refused() {
    let group = Group::start();
    let member = &group.members[0];
    let second = recover_on(&member.faulty_disk, &member.config, None).map(|_| ());
    assert!(
        matches!(
            second,
            Err(StartError::Wal(ferrite_wal::Error::Locked { .. }))
        ),
        "{second:?}"
    );
}
