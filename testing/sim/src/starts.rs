//! Starts members with the production code, which may repair or rejoin them, and checks that it heals only what is damaged.

use ferrite_datadir::fault_marker::Marker;
use ferrite_lifecycle::command::{Command, Reply};
use ferrite_lifecycle::{Reason, Topic, repair};
use ferrite_node::StartError;
use ferrite_node::handle::sender_check::Gatekeeper as _;
use ferrite_node::recovery::recover::Recovered;
use ferrite_proto::raftpb::{HardState, Message, MessageType};
use ferrite_supervisor::start::{Attempt, Start};

use crate::member::{Member, TICK_US, initial_cluster, name};
use crate::moments::Moment;
use crate::peer_ports::PeerPorts;
use crate::world::{Event, World};

/// Pause before a member that waits for others tries again, in microseconds.
const RETRY_US: u64 = 200_000;
/// Time without faults after which the operator reads the waits of the members, in microseconds.
const OPERATOR_WAITS_US: u64 = 30_000_000;

impl World {
    fn reaches(&self, from: usize, to: usize) -> bool {
        !self.cut[from][to] && !self.cut[to][from] && self.members[to].paused_until <= self.now
    }

    /// Runs with each tick: advances the rejoins.
    pub(crate) fn look_after(&mut self, member_index: usize) {
        let member = &mut self.members[member_index];
        if member.is_rejoining && self.model.members().get(&member.id) == Some(&false) {
            member.is_rejoining = false;
            self.stats.count("members that rejoined");
        }
        self.trust_if_asked(member_index);
        let reaches = |from, to| self.reaches(from, to);
        let ports = PeerPorts::new(&self.members, member_index, &reaches);
        ports.host(member_index).run_round();
        for (at, proposal) in ports.into_proposals() {
            self.push_raft(at, proposal);
        }
    }

    /// Whether a founder refuses its vote to the newest log, because a voter has stated an entry and lost it in a power failure.
    fn is_floor_above_all_logs(&self, founder: &Member) -> bool {
        let log_end = |member: &Member| {
            let seen = member.running.as_ref()?.stages.raft.leadership();
            Some((seen.last_term, seen.last_index))
        };
        let newest = self.members.iter().filter_map(log_end).max();
        let (log_term, index) = newest.unwrap_or_default();
        let request = Message {
            msg_type: MessageType::MsgPreVote as i32,
            log_term,
            index,
            ..Message::default()
        };
        let own = || (HardState::default(), log_end(founder).unwrap_or_default());
        !founder.supervisor.gate().admits_message(&request, own)
    }

    /// A careful founder waits for an answer from every voter, and then for a log as new as their answers. A voter without a log
    /// answers only once the cluster has a leader. No member can tell these waits from two lost disks, so the operator runs
    /// `etcdutl trust`, as the founder advises.
    fn trust_if_asked(&mut self, member_index: usize) {
        let is_due = |since| self.now > since + OPERATOR_WAITS_US;
        if !self.faults_ended_at.is_some_and(is_due) {
            return;
        }
        let member = &self.members[member_index];
        let lacks_log = |it: &Member| it.running.is_none() && (it.run == 0 || it.is_rejoining);
        let way_out = Reason::BelowFloor.wait().way_out;
        let is_asked = !member.is_rejoining
            && (self.members.iter().any(lacks_log) || self.is_floor_above_all_logs(member))
            && (member.supervisor.view().waits.iter()).any(|it| it.way_out == way_out);
        let command = is_asked.then_some((member.run, Command::Trust(None)));
        if member.supervisor.command(command) == Some(Reply::Keeps) {
            self.stats.count("late founders trusted");
        }
    }

    /// Makes one attempt to start a member.
    pub(crate) fn start(&mut self, member_index: usize) {
        let id = self.members[member_index].id;
        let is_removed = self.model.is_removed(id) && self.is_known_as_removed(id);
        let member = &mut self.members[member_index];
        member.starting = false;
        member.retired |= is_removed && !member.is_rejoining;
        if member.running.is_some() || member.retired {
            return;
        }
        let chance = if member.flipped { 300 } else { 80 };
        let armed = self.faults_ended_at.is_none() && self.rng.per_mille(chance);
        if armed {
            member.disk.fail_after(Some(self.rng.range(0, 55)));
            member.armed.writes = true;
        }
        if self.faults_ended_at.is_none() && self.rng.per_mille(100) {
            let after_max = [8, 60][self.rng.below(2)];
            self.fail_reads(member_index, after_max);
        }
        let error = match self.attempt(member_index) {
            Ok(Attempt::Started(recovered)) => return self.run_recovered(member_index, *recovered),
            Ok(attempt) => {
                let member = &mut self.members[member_index];
                member.disarm();
                if let Attempt::Waits(wait) = attempt {
                    member.supervisor.set_wait(Topic::Start, Some(wait));
                }
                return self.start_after(member_index, RETRY_US);
            }
            Err(error) => error,
        };
        let counted = match &error {
            _ if self.members[member_index].explains(&error) => "damage that no member could heal",
            _ if self.is_read_failure(member_index, &format!("{error:?}")) => {
                "starts refused by a read"
            }
            _ if armed => "crashes during recovery",
            _ if self.members[member_index].full => "starts refused by a full disk",
            // The member was removed, or a leader that is behind does not know of its addition.
            StartError::NotAMember(_) if self.plan.reconfigures => "starts refused by the leader",
            _ => return self.fail(format!("{} cannot start: {error}", name(member_index))),
        };
        self.stats.count(counted);
        self.list_all_members_if_asked(member_index);
        self.crash(member_index);
    }

    /// The operator takes the way out that a member without the URLs of its peers has logged.
    fn list_all_members_if_asked(&mut self, member_index: usize) {
        let all = initial_cluster(self.members.len());
        let member = &mut self.members[member_index];
        if (member.supervisor.view().waits).contains(&repair::lacks_peer_urls()) {
            member.config.initial_cluster = all;
        }
    }

    fn attempt(&mut self, member_index: usize) -> Result<Attempt, StartError> {
        let had_database = self.has_database(member_index);
        let member = &mut self.members[member_index];
        // A crash can follow the marker before the log stage has reported it.
        let marker = Marker::of(&member.faulty_disk, &member.config.directory());
        member.faulted |= member.went_back && member.disk.content(marker.path()).is_some();
        member.begin_start();
        let donors = self.network_of(member_index);
        let reaches = |from, to| donors.world.reaches(from, to);
        let ports = PeerPorts::new(&donors.world.members, member_index, &reaches);
        let member = &donors.world.members[member_index];
        let attempt = Start {
            supervisor: &member.supervisor,
            disk: &member.faulty_disk,
            config: &member.config,
            members: &ports,
            donors: &donors,
        }
        .attempt();
        for (at, proposal) in ports.into_proposals() {
            self.push_raft(at, proposal);
        }
        let member = &mut self.members[member_index];
        let Some(stated) = member.supervisor.starting().filter(|_| member.run > 0) else {
            return attempt;
        };
        let has_lost_log = member.flipped_in_log || member.faulted || member.is_rejoining;
        member.is_rejoining |= stated.request.is_some();
        if !has_lost_log && (member.is_rejoining || stated.is_empty || !member.flipped) {
            self.fail(format!(
                "{} gives up sound files: {stated:?}",
                name(member_index)
            ));
        } else if !has_lost_log && had_database && !self.has_database(member_index) {
            self.fail(format!(
                "{} has lost its database in a repair",
                name(member_index)
            ));
        }
        self.stats.count("damage named at a start");
        if stated.request.is_none() && matches!(attempt, Ok(Attempt::Advanced)) {
            self.stats.count("databases repaired");
        }
        attempt
    }

    fn run_recovered(&mut self, member_index: usize, recovered: Recovered) {
        self.wall_clock(member_index);
        let (seed, now) = (self.rng.draw(), self.instant(member_index));
        let member = &mut self.members[member_index];
        if recovered.member_id != member.id {
            (member.suspect_since, member.copy) = (None, None);
            (member.flipped, member.flipped_in_log) = (false, false);
            (member.went_back, member.faulted) = (false, false);
        } else if member.faulted || (member.run > 0 && !recovered.restarted) {
            return self.fail(format!(
                "{} starts again, although it lacks what it acknowledged",
                name(member_index)
            ));
        }
        if let Err(error) = member.run(recovered, seed, &self.plan, now) {
            return self.fail(format!("{} cannot start: {error}", name(member_index)));
        }
        let (life, first) = (member.run, self.rng.range(0, TICK_US));
        self.stats.count("starts");
        self.after(first, Event::Tick(member_index, life));
        self.after(first + 300_000, Event::Publish(member_index, life));
        self.after(first + 500_000, Event::LeasePass(member_index, life));
        self.after(first + 400_000, Event::Versions(member_index, life));
        self.schedule_turn(member_index);
        self.aim_at(member_index, life, Moment::Started);
    }
}
