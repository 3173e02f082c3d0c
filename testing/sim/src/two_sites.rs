//! Two members and a witness, with the production code for their starts, stages and files. Each member is one of Ferrite, with any
//! priority, or takes the witness for an ordinary follower, as etcd does.
//!
//! A run is a series of episodes. Each ends with a cluster that must take writes within a bound, and has lost none. Between them, writes
//! must come to have two copies, and the member with the higher priority must come to lead.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ferrite_datadir::history_file::HistoryFile;
use ferrite_datadir::witness_file;
use ferrite_lifecycle::observation::Observation;
use ferrite_lifecycle::rejoin::{Change, Link};
use ferrite_node::handle::sender_check::Gatekeeper as _;
use ferrite_node::stage::raft::Input;
use ferrite_proto::raftpb::{Message, MessageType};
use ferrite_proto::{LogIndex, MemberId};
use ferrite_supervisor::start::{Attempt, Start};
use ferrite_supervisor::witness::WitnessStage;

use crate::Report;
use crate::member::{Member, TICK_US, name};
use crate::mistakes::{NoDonors, Output, has_key, put, run_until_idle};
use crate::peer_ports::PeerPorts;
use crate::plan::{Plan, Stats};
use crate::prng::Prng;
use crate::safety::Safety;

const WITNESS: usize = 2;
const EPISODES: usize = 5;
/// The numbers below this one stand for the faults of an episode.
const DISTURBANCES: usize = 8;
/// Rounds of messages in one tick.
const ROUNDS: u64 = 4;
/// Ticks in which writes go on after a loss or a restart: a late campaign of up to 30, a stall, and the round trips to a distant witness.
const FAILOVER_TICKS: u64 = 50;
/// Ticks in which a witness lets go of a leader whose removal is held. That leader may win the next elections again.
const DESERTION_TICKS: u64 = 300;
/// Ticks in which a calm cluster is as it should be. The rate of transfers can take a minute.
const CALM_TICKS: u64 = 1_300;

type Outcome = Result<(), String>;

#[derive(Default)]
struct Machine {
    imitates_etcd: bool,
    is_disk_stalled: bool,
    /// The open requests: a key for a put, and none for the publication.
    requests: BTreeMap<u64, Option<String>>,
    serves: bool,
}

struct Sites {
    rng: Prng,
    plan: Plan,
    base: Instant,
    round: u64,
    members: Vec<Member>,
    machines: [Machine; 3],
    witness: Option<WitnessStage>,
    /// The history of the witness, from its last start.
    history: Option<Arc<HistoryFile>>,
    /// The rounds that a message to or from the witness takes.
    distance: u64,
    /// The link that is cut, named by the machine which it does not touch.
    cut: Option<usize>,
    /// The member that gets no messages of the other member.
    deaf: Option<usize>,
    /// Each message with the round of its arrival and its sender.
    messages: Vec<(u64, usize, Message)>,
    /// The last proposal of the witness. Each of its trials is the same message.
    trial: Option<Message>,
    acknowledged: Vec<String>,
    safety: Safety,
    stats: Stats,
}

/// Runs one seed.
pub(crate) fn run(seed: u64) -> Report {
    let mut rng = Prng::new(seed);
    let mut sites = Sites {
        plan: Plan {
            quota_bytes: None,
            pre_vote: true,
            ..Plan::draw(&mut rng)
        },
        distance: rng.range(1, 4),
        rng,
        base: Instant::now(),
        round: 0,
        members: Vec::new(),
        machines: Default::default(),
        witness: None,
        history: None,
        cut: None,
        deaf: None,
        messages: Vec::new(),
        trial: None,
        acknowledged: Vec::new(),
        safety: Safety::default(),
        stats: Stats::default(),
    };
    let violation = sites.run().err().map(|why| {
        let member = |at: usize| {
            (
                sites.machines[at].imitates_etcd,
                sites.members[at].config.leader_priority,
                sites.members[at]
                    .running
                    .as_ref()
                    .map(|it| it.stages.raft.leadership()),
            )
        };
        let witness = sites
            .witness
            .as_ref()
            .map(|it| it.core.record())
            .map(|it| (it.term, it.last(), it.has_one_copy));
        format!(
            "{why} in round {}; members {:?}; witness {witness:?}",
            sites.round,
            [0, 1].map(member)
        )
    });
    Report {
        simulated_us: sites.round * TICK_US / ROUNDS,
        trace: sites.rng.draw(),
        stats: sites.stats,
        violation,
    }
}

impl Sites {
    fn run(&mut self) -> Outcome {
        for at in 0..=WITNESS {
            let mut member = Member::new(at, 3, MemberId::NONE, &self.plan, self.rng.draw(), None)?;
            (
                member.config.is_witness,
                member.config.maintenance.auto_rejoin,
            ) = (at == WITNESS, false);
            self.machines[at].imitates_etcd = self.rng.per_mille(400);
            member.config.leader_priority = if self.machines[at].imitates_etcd {
                1
            } else {
                self.rng.below(3) as u64
            };
            // With this check, the removal of the leader would seldom reach the log beside a lost member.
            member.config.strict_reconfig_check = false;
            self.members.push(member);
        }
        if self.rng.per_mille(400) {
            let late = self.rng.below(3);
            (0..=WITNESS)
                .filter(|at| *at != late)
                .try_for_each(|at| self.start(at))?;
            let ticks = self.rng.range(0, 60);
            self.ticks(ticks)?;
            self.stats.count("late starts at two sites");
        }
        let kinds = self.rng.subset(DISTURBANCES);
        for _ in 0..EPISODES {
            let leader = self.calm_down()?;
            match self.rng.below(6) {
                0 => self.lose_leader(leader)?,
                1 => self.lose_power_alone(leader)?,
                2 => {
                    let at = self.rng.below(3);
                    self.stop(at);
                    self.writes_go_on("machines lost beside a witness")?;
                }
                3 if !self.machines[leader].imitates_etcd => self.shut_leader_down(leader)?,
                _ => self.disturb(&kinds)?,
            }
        }
        let leader = self.calm_down()?;
        match self.rng.below(5) {
            0 => self.lose_commit_of_removal(leader),
            1 => self.remove_leader_behind_cut(leader),
            2 if !self.machines[leader].imitates_etcd => self.remove_deaf_leader(leader),
            3 if !self.machines[leader].imitates_etcd => self.remove_witness_behind_cut(leader),
            _ => self.remove_leader(leader),
        }
    }

    /// The last entries of the leader miss the other member, and then the leader is lost.
    fn lose_leader(&mut self, leader: usize) -> Outcome {
        self.cut = Some(WITNESS);
        self.ticks(2)?;
        self.stop(leader);
        self.writes_go_on("leaders lost with their last entries")
    }

    /// The leader shuts down while the other member's disk stalls, so its transfer fails. It must not take the only copy of a write along.
    fn shut_leader_down(&mut self, leader: usize) -> Outcome {
        self.machines[1 - leader].is_disk_stalled = true;
        self.push(leader, Input::Stopping);
        self.push(leader, Input::TransferLeader(self.members[1 - leader].id));
        let ticks = self.rng.range(1, 40);
        self.ticks(ticks)?;
        // The other member loses what it has not synced.
        self.stop(1 - leader);
        self.stop(leader);
        self.start(1 - leader)?;
        self.writes_go_on("leaders shut down after a failed transfer")
    }

    /// The leader goes on alone, and loses entries that it has not synced. Beside etcd that needs the other member.
    fn lose_power_alone(&mut self, leader: usize) -> Outcome {
        self.stop(1 - leader);
        self.writes_go_on("machines lost beside a witness")?;
        if !self.machines[leader].imitates_etcd {
            self.machines[leader].is_disk_stalled = true;
            self.ticks(3)?;
            self.stop(leader);
            self.start(leader)?;
            self.writes_go_on("power failures of the only copy")?;
        }
        Ok(())
    }

    /// An operator removes the leader just as the other member is lost. A moment later, a leader of Ferrite would refuse.
    fn remove_leader(&mut self, leader: usize) -> Outcome {
        self.stop(1 - leader);
        self.propose_own_removal(leader);
        self.ticks(20)?;
        self.start(1 - leader)?;
        // The leader steps down meanwhile. If the other member is elected, the removal is dropped.
        self.until(CALM_TICKS, "the leader is not removed", |it| {
            it.has_removed(1 - leader, leader) || it.leader() == Some(1 - leader)
        })?;
        if self.has_removed(1 - leader, leader) {
            self.stop(leader);
        }
        self.writes_go_on("leaders removed beside a witness")
    }

    /// The link between the members fails with writes on their way, and an operator removes the leader.
    fn remove_leader_behind_cut(&mut self, leader: usize) -> Outcome {
        self.cut = Some(WITNESS);
        self.ticks(1)?;
        self.propose_own_removal(leader);
        self.ticks(DESERTION_TICKS)?;
        self.writes_go_on("leaders removed behind a cut link")
    }

    /// The other member hears the leader, but its responses are lost. An operator removes the leader.
    fn remove_deaf_leader(&mut self, leader: usize) -> Outcome {
        self.deaf = Some(leader);
        self.ticks(1)?;
        self.propose_own_removal(leader);
        self.ticks(DESERTION_TICKS)?;
        self.writes_go_on("leaders removed behind a one-way link")
    }

    /// The link between the members fails, and an operator removes the witness. Without it, neither member would have a quorum.
    fn remove_witness_behind_cut(&mut self, leader: usize) -> Outcome {
        self.cut = Some(WITNESS);
        let change = Change::Remove(self.members[WITNESS].id, None);
        self.push(leader, Input::ProposeConfChange(change.encode()));
        self.ticks(DESERTION_TICKS)?;
        self.writes_go_on("witnesses removed behind a cut link")
    }

    /// Only the other member stores that the removal of the leader is committed. Both restart, and the witness elects the removed one.
    /// A refusal does not end that member, as with `--join`.
    fn lose_commit_of_removal(&mut self, leader: usize) -> Outcome {
        self.propose_own_removal(leader);
        let is_logged = |it: &Message| {
            (it.entries.iter()).any(|entry| ferrite_witness::wire::removes(entry, it.from))
        };
        for _ in 0..FAILOVER_TICKS * ROUNDS {
            self.round()?;
            if self.messages.iter().any(|it| is_logged(&it.2)) {
                break;
            }
        }
        self.machines[leader].is_disk_stalled = true;
        self.cut = Some(1 - leader);
        self.until(FAILOVER_TICKS, "the leader is not removed", |it| {
            it.has_removed(1 - leader, leader)
        })?;
        (0..WITNESS).for_each(|at| self.stop(at));
        self.messages.clear();
        self.cut = None;
        self.start(leader)?;
        self.ticks(FAILOVER_TICKS)?;
        let is_elected = self.leader() == Some(leader);
        self.start(1 - leader)?;
        self.ticks(DESERTION_TICKS)?;
        self.writes_go_on(match is_elected {
            true => "removed members that a witness has elected",
            false => "leaders removed beside a witness",
        })
    }

    fn propose_own_removal(&mut self, at: usize) {
        let change = Change::Remove(self.members[at].id, None);
        self.push(at, Input::ProposeConfChange(change.encode()));
    }

    /// Whether the member `at` runs, and has applied the removal of the member `removed`.
    fn has_removed(&self, at: usize, removed: usize) -> bool {
        let id = self.members[removed].id;
        match at {
            WITNESS => {
                (self.witness.as_ref()).is_some_and(|it| it.core.record().cluster.is_removed(id))
            }
            _ => (self.members[at].running.as_ref()).is_some_and(|it| it.cluster().is_removed(id)),
        }
    }

    fn disturb(&mut self, kinds: &[usize]) -> Outcome {
        for _ in 0..self.rng.range(3, 12) {
            let at = self.rng.below(3);
            match self.rng.one_of(kinds) {
                0 => self.stop(at),
                1 | 2 => self.start(at)?,
                3 => self.cut = self.rng.per_mille(700).then_some(at),
                4 => self.machines[at].is_disk_stalled ^= true,
                5 => self.delay_trial(at % 2),
                6 => self.push(at % 2, Input::TransferLeader(self.members[1 - at % 2].id)),
                _ => self.members[WITNESS]
                    .disk
                    .fail_after(self.witness.as_ref().map(|_| self.rng.range(0, 12))),
            }
            let ticks = self.rng.range(1, 25);
            self.ticks(ticks)?;
        }
        self.members[WITNESS].disarm();
        Ok(())
    }

    /// A trial reaches a member that may have ceased to lead. It has the mark of a witness.
    fn delay_trial(&mut self, at: usize) {
        let arrival = self.round + self.rng.range(1, 20 * ROUNDS);
        let late = self.trial.clone().map(|trial| Message {
            to: self.members[at].id,
            commit: LogIndex::MAX,
            ..trial
        });
        self.messages.extend(late.map(|it| (arrival, WITNESS, it)));
    }

    /// Whether this member imitates etcd and follows the other one. It then forwards a proposal under its own ID.
    fn forwards_as_etcd(&self, at: usize) -> bool {
        let running = self.members[at].running.as_ref();
        at != WITNESS
            && self.machines[at].imitates_etcd
            && running
                .is_some_and(|it| it.stages.raft.leadership().leader == self.members[1 - at].id)
    }

    fn leader(&self) -> Option<usize> {
        let id = self.witness.as_ref()?.core.leader();
        (0..WITNESS).find(|at| {
            self.members[*at].id == id
                && self.members[*at]
                    .running
                    .as_ref()
                    .is_some_and(|it| it.stages.raft.leadership().is_leader)
        })
    }

    /// Ends all faults, and returns the leader.
    fn calm_down(&mut self) -> Result<usize, String> {
        self.cut = None;
        for at in 0..=WITNESS {
            self.machines[at].is_disk_stalled = false;
            self.start(at)?;
        }
        let earlier = self.acknowledged.len();
        let calm_ticks = std::cell::Cell::new(0);
        self.until(
            CALM_TICKS,
            "writes keep one copy, or the wrong member leads",
            |it| {
                let priority = |at: usize| it.members[at].config.leader_priority;
                let has_two_copies = it
                    .witness
                    .as_ref()
                    .map(|it| it.core.record())
                    .is_some_and(|it| !it.has_one_copy && it.cluster.witnesses().count() == 1);
                let is_calm = has_two_copies
                    && it
                        .leader()
                        .is_some_and(|at| priority(at) >= priority(1 - at))
                    && it.machines[..WITNESS].iter().all(|it| it.serves);
                calm_ticks.replace(if is_calm { calm_ticks.get() + 1 } else { 0 }) > 10 && is_calm
            },
        )?;
        self.check_writes()?;
        for running in self.members.iter().filter_map(|it| it.running.as_ref()) {
            let mut keys = self.acknowledged[..earlier].iter();
            if let Some(key) = keys.find(|key| !has_key(running, key)) {
                return Err(format!("a current member lacks the acknowledged key {key}"));
            }
        }
        self.leader().ok_or_else(|| "no leader".into())
    }

    fn writes_go_on(&mut self, after: &'static str) -> Outcome {
        self.stats.count(after);
        self.machines.iter_mut().for_each(|it| it.requests.clear());
        let before = self.acknowledged.len();
        self.until(
            FAILOVER_TICKS,
            &format!("writes do not go on after {after}"),
            |it| it.acknowledged.len() > before,
        )?;
        self.check_writes()
    }

    fn check_writes(&self) -> Outcome {
        let leaders = self
            .members
            .iter()
            .filter_map(|it| it.running.as_ref())
            .filter(|it| it.stages.raft.leadership().is_leader);
        let mut lost =
            leaders.filter_map(|it| self.acknowledged.iter().find(|key| !has_key(it, key)));
        lost.next().map_or(Ok(()), |key| {
            Err(format!("the leader lacks the acknowledged key {key}"))
        })
    }

    fn until(&mut self, ticks: u64, otherwise: &str, holds: impl Fn(&Sites) -> bool) -> Outcome {
        for _ in 0..ticks {
            if holds(self) {
                return Ok(());
            }
            self.ticks(1)?;
        }
        Err(otherwise.into())
    }

    fn runs(&self, at: usize) -> bool {
        self.members[at].running.is_some() || (at == WITNESS && self.witness.is_some())
    }

    fn now(&self) -> Instant {
        self.base + Duration::from_micros(self.round * TICK_US / ROUNDS)
    }

    fn start(&mut self, at: usize) -> Outcome {
        if self.runs(at) {
            return Ok(());
        }
        self.members[at].begin_start();
        let (member, members) = (
            &self.members[at],
            &PeerPorts::new(&self.members, at, &|_, _| false),
        );
        let attempt = Start {
            supervisor: &member.supervisor,
            disk: &member.faulty_disk,
            config: &member.config,
            members,
            donors: &NoDonors,
        }
        .attempt();
        let (now, member) = (self.now(), &mut self.members[at]);
        match attempt.map_err(|error| error.to_string())? {
            Attempt::Witness(it) => {
                self.history = Some(Arc::clone(&it.history));
                (member.id, self.witness) = (
                    it.record.id,
                    Some(WitnessStage::new(&member.config, it.record, it.history)),
                )
            }
            Attempt::Started(it) => {
                member.wall_ms += self.round;
                member
                    .run(*it, self.rng.draw(), &self.plan, now)
                    .map_err(|error| error.to_string())?;
                member
                    .running
                    .iter_mut()
                    .filter(|_| self.machines[at].imitates_etcd)
                    .for_each(|it| it.stages.raft.ignore_witnesses());
            }
            _ => return Err(format!("{} does not start", name(at))),
        }
        Ok(())
    }

    /// Ends a process. The others notice a kill, and no power failure.
    fn stop(&mut self, at: usize) {
        let (id, is_killed) = (self.members[at].id, self.rng.per_mille(400));
        self.members[at].crash(!is_killed);
        self.witness.take_if(|_| at == WITNESS);
        self.machines[at] = Machine {
            imitates_etcd: self.machines[at].imitates_etcd,
            ..Machine::default()
        };
        if is_killed {
            self.witness
                .iter_mut()
                .for_each(|it| it.core.note_stopped(id));
            for other in 0..WITNESS {
                if !self.machines[other].imitates_etcd {
                    self.push(other, Input::Stopped(id));
                }
            }
        }
    }

    fn push(&mut self, at: usize, input: Input<u64>) {
        self.members[at]
            .running
            .iter_mut()
            .zip([input])
            .for_each(|(running, input)| running.raft_in.push(input));
    }

    fn ticks(&mut self, count: u64) -> Outcome {
        for _ in 0..count {
            for at in 0..WITNESS {
                self.push(at, Input::Tick);
                let key = self.machines[at]
                    .serves
                    .then(|| format!("{}-{at}", self.round));
                let Some(running) = &mut self.members[at].running else {
                    continue;
                };
                let (request, is_awaited) = match &key {
                    Some(key) => (put(key), true),
                    None => running.publication(at),
                };
                let id = running.propose(request);
                self.machines[at]
                    .requests
                    .extend(is_awaited.then_some((id, key)));
            }
            let connected = (0..WITNESS)
                .filter(|at| self.runs(*at) && self.cut != Some(1 - at))
                .map(|at| self.members[at].id)
                .collect();
            self.witness
                .iter_mut()
                .zip([connected])
                .for_each(|(it, connected)| it.core.tick(connected));
            self.run_supervisors();
            (0..ROUNDS).try_for_each(|_| self.round())?;
        }
        Ok(())
    }

    fn observe_witness(&self) -> Option<Observation> {
        let (core, history) = (&self.witness.as_ref()?.core, self.history.as_ref()?);
        let record = core.record();
        let applied = record.committed();
        Some(Observation {
            identity: history.identity(),
            is_untouched: history.is_untouched(),
            applied,
            cluster: Arc::new(record.cluster.clone()),
            leader: core.leader(),
            term: record.term,
            committed: applied.1,
            stored: applied.1,
            log_end: record.last(),
            matched: BTreeMap::new(),
            links: BTreeMap::from([(record.id, Link::Recent)]),
            is_corrupt: false,
            received: 0,
            has_authentication: false,
        })
    }

    /// Runs a round of each process. A founder that has missed the first election needs the answers of the others.
    fn run_supervisors(&mut self) {
        let cut = self.cut;
        let reaches = |from: usize, to: usize| from == to || cut != Some(3 - from - to);
        let mut ports = PeerPorts::new(&self.members, WITNESS, &reaches);
        ports.witness = self.observe_witness().map(|it| (WITNESS, it));
        for at in 0..=WITNESS {
            ports.host(at).run_round();
        }
        for (at, input) in ports.into_proposals() {
            self.push(at, input);
        }
    }

    fn round(&mut self) -> Outcome {
        self.round += 1;
        self.deliver()?;
        (0..WITNESS).try_for_each(|at| self.run_member(at))?;
        self.run_witness();
        Ok(())
    }

    fn send(&mut self, from: usize, messages: Vec<Message>) {
        let is_far = |message: &Message| from == WITNESS || message.to == self.members[WITNESS].id;
        let timed = messages.into_iter().map(|it| {
            (
                self.round + if is_far(&it) { self.distance } else { 1 },
                from,
                it,
            )
        });
        self.messages.extend(timed.collect::<Vec<_>>());
    }

    fn run_member(&mut self, at: usize) -> Outcome {
        let (now, mut output) = (self.now(), Output::default());
        let machine = &mut self.machines[at];
        run_until_idle(
            &mut self.members[at],
            now,
            machine.is_disk_stalled,
            &mut output,
        )?;
        output.check(self.members[at].id, &mut self.safety)?;
        for key in output
            .succeeded
            .iter()
            .filter_map(|id| machine.requests.remove(id))
        {
            machine.serves = true;
            self.acknowledged.extend(key);
        }
        self.send(at, output.messages);
        (!output.has_ended)
            .then_some(())
            .ok_or_else(|| format!("{} finds that entries were lost", name(at)))
    }

    fn run_witness(&mut self) {
        let (Some(witness), member) = (&mut self.witness, &self.members[WITNESS]) else {
            return;
        };
        let mut messages = witness.core.take_messages();
        if !self.machines[WITNESS].is_disk_stalled {
            let (write, responses) = witness.core.take_write();
            witness.core.note_written();
            if write.is_some_and(|it| {
                witness_file::write(&member.faulty_disk, &member.config.directory(), &it).is_err()
            }) {
                self.stats.count("witnesses that ended in a write");
                return self.stop(WITNESS);
            }
            messages.extend(responses);
        }
        let is_trial = |it: &&Message| it.msg_type() == MessageType::MsgProp;
        self.trial = messages
            .iter()
            .find(is_trial)
            .cloned()
            .or(self.trial.take());
        self.send(WITNESS, messages);
    }

    fn deliver(&mut self) -> Outcome {
        let round = self.round;
        for (_, from, mut message) in self
            .messages
            .extract_if(.., |it| it.0 <= round)
            .collect::<Vec<_>>()
        {
            let id = message.to;
            let mut to = self
                .members
                .iter()
                .position(|it| it.id == id)
                .filter(|to| self.runs(*to) && self.cut != Some(3 - from - to))
                .filter(|to| from == WITNESS || self.deaf != Some(*to));
            // The transport refuses a removed member.
            if to.is_some_and(|to| self.has_removed(to, from)) {
                continue;
            }
            if message.msg_type() == MessageType::MsgSnap {
                let sent = self.members[from]
                    .running
                    .as_ref()
                    .and_then(|it| it.snapshot(&message));
                to = to.filter(|to| {
                    sent.as_ref().is_some_and(|(message, bytes)| {
                        *to == WITNESS || self.members[*to].receive(message, bytes).is_ok()
                    })
                });
                message = sent.map_or(message, |it| it.0);
                self.push(
                    from,
                    Input::SnapshotSent {
                        id,
                        ok: to.is_some(),
                    },
                );
            }
            let is_trial = from == WITNESS && message.msg_type() == MessageType::MsgProp;
            if let Some(at) = to.filter(|at| is_trial && self.forwards_as_etcd(*at)) {
                self.stats.count("trials that etcd has forwarded");
                (message.from, message.to) = (id, self.members[1 - at].id);
                self.send(at, vec![message]);
                continue;
            }
            match (to, &mut self.witness) {
                (Some(WITNESS), Some(witness)) => {
                    let has_value = message.entries.iter().any(|it| {
                        it.entry_type == 0
                            && !it.data.is_empty()
                            && !ferrite_witness::wire::is_emptied(it)
                            && !ferrite_membership::attributes::are_set_by(&it.data)
                    });
                    let has_value = has_value && message.msg_type() == MessageType::MsgApp;
                    if has_value && !self.machines[from].imitates_etcd {
                        return Err("a leader of Ferrite sends a value to the witness".into());
                    }
                    witness
                        .receive(message, &self.members[WITNESS].supervisor.gate())
                        .map_err(|fault| fault.to_string())?;
                }
                (Some(to), _) => self.push(to, Input::Peer(message)),
                (None, _) => self.push(from, Input::Unreachable(id)),
            }
        }
        Ok(())
    }
}
