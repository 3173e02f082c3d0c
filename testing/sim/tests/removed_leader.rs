//! A leader removes itself from a cluster of two. The other member has the entry, but learns only from the leader
//! that it is committed. Before that it cannot be elected, because it would need the vote of the removed member.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use ferrite_membership::{Cluster, parse_initial_cluster};
use ferrite_node::stage::raft::{Effects, Input};
use ferrite_node::stage::{apply, log};
use ferrite_proto::raftpb::{ConfChange, ConfChangeType, Message};
use ferrite_sim::member::{Member, initial_cluster, name};
use ferrite_sim::plan::Plan;
use ferrite_sim::prng::Prng;

/// The removed leader stops after this number of ticks, before the other member starts an election.
const TICKS_LEFT: usize = 3;

struct Two {
    members: Vec<Member>,
    inputs: Vec<Vec<Input<u64>>>,
    /// All messages to other members are lost.
    silent: bool,
    now: Instant,
}

impl Two {
    fn start() -> Two {
        let pairs = parse_initial_cluster(&initial_cluster(2)).expect("flags");
        let cluster = Cluster::from_initial_cluster("simulated", &pairs).expect("a cluster");
        let plan = Plan::draw(&mut Prng::new(1));
        let now = Instant::now();
        let members = (0..2).map(|member_index| {
            let id = cluster
                .member_by_name(&name(member_index))
                .expect("a member")
                .id;
            let mut member = Member::new(member_index, 2, id, &plan, 1, None).expect("a disk");
            member.start(7, &plan, now, None).expect("it starts");
            member
        });
        Two {
            members: members.collect(),
            inputs: vec![Vec::new(), Vec::new()],
            silent: false,
            now,
        }
    }

    fn send(&mut self, messages: Vec<Message>) {
        for message in messages {
            let to = self.members.iter().position(|m| m.id == message.to);
            if let (Some(to), false) = (to, self.silent) {
                self.inputs[to].push(Input::Peer(message));
            }
        }
    }

    /// Runs one member until it has nothing to do.
    fn run(&mut self, member_index: usize) {
        while !self.inputs[member_index].is_empty() {
            let inputs = std::mem::take(&mut self.inputs[member_index]);
            let now = self.now;
            let stages = &mut self.members[member_index]
                .running
                .as_mut()
                .expect("it runs")
                .stages;
            let effects: Effects<u64> = stages.raft.step(inputs);
            let mut jobs: VecDeque<_> = effects
                .persist
                .into_iter()
                .map(log::Input::Persist)
                .collect();
            let written = stages.log.step(&mut jobs).expect("a disk");
            let mut own: Vec<Input<u64>> = written
                .persisted
                .into_iter()
                .map(Input::Persisted)
                .collect();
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

    fn tick(&mut self) {
        self.now += Duration::from_millis(100);
        for inputs in &mut self.inputs[..2] {
            inputs.push(Input::Tick);
        }
        self.settle();
    }

    fn settle(&mut self) {
        while self.inputs.iter().any(|inputs| !inputs.is_empty()) {
            self.run(0);
            self.run(1);
        }
    }

    fn members_known_to(&self, member_index: usize) -> usize {
        let running = self.members[member_index]
            .running
            .as_ref()
            .expect("it runs");
        running.stages.apply.applier().cluster().members.len()
    }

    fn leads(&self, member_index: usize) -> bool {
        let running = self.members[member_index]
            .running
            .as_ref()
            .expect("it runs");
        running.stages.raft.leadership().is_leader
    }
}

#[test]
fn a_removed_leader_sends_the_commit_to_the_last_member_before_it_stops() {
    let mut two = Two::start();
    let leader = loop {
        two.tick();
        if let Some(leader) = (0..2).find(|member_index| two.leads(*member_index)) {
            break leader;
        }
    };
    two.tick();
    let other = 1 - leader;
    let change = ConfChange {
        id: 9,
        change_type: ConfChangeType::ConfChangeRemoveNode as i32,
        node_id: two.members[leader].id,
        ..ConfChange::default()
    };
    two.inputs[leader].push(Input::ProposeConfChange(change));
    two.run(leader);
    two.run(other);
    // The acknowledgement arrives, but the leader's response to it is lost.
    two.silent = true;
    two.run(leader);
    assert_eq!(
        (two.members_known_to(leader), two.members_known_to(other)),
        (1, 2)
    );
    two.silent = false;
    for _ in 0..TICKS_LEFT {
        two.tick();
    }
    assert_eq!(two.members_known_to(other), 1, "nobody has told it");
}
