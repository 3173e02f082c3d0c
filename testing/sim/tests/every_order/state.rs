//! The state of the machines, and what each one states about itself.

use ferrite_lifecycle::answer::{Answer, Answers, Program, Request, Role, Running, Starting};
use ferrite_lifecycle::directory::Identity;
use ferrite_lifecycle::flags::Flags;
use ferrite_lifecycle::history::{History, Introduction, Verdict, has_published, judge};
use ferrite_membership::Cluster;
use ferrite_proto::{LogIndex, MemberId, Term};

use crate::logs::{BOOTSTRAPPED, Entry, JOINED, LogId, Logs, RESTORED};

#[derive(Debug, Clone, Copy)]
pub struct Scenario {
    pub members: usize,
    pub auto_rejoin: bool,
    /// The last member runs etcd 3.6, and has no faults.
    pub has_etcd: bool,
    /// The search begins with empty mount points on all machines.
    pub volumes_are_late: bool,
}

/// A data directory that has been in use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Disk {
    pub identity: Identity,
    pub log: LogId,
    /// The log is damaged, or marked as lost.
    pub is_lost: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct Machine {
    pub disk: Option<Disk>,
    /// The volume that is not mounted, or the directory beneath the one that is.
    pub hidden: Option<Disk>,
    /// The lost ID in its last request. The leader may act on it after the process has gone.
    pub request: Option<MemberId>,
}

impl Machine {
    pub fn running(&self) -> Option<Disk> {
        self.disk.filter(|disk| !disk.is_lost)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct State {
    pub machines: Vec<Machine>,
    /// The committed log of each history.
    pub committed: Vec<LogId>,
    /// The machine that an operator has removed, and the log that ends with that.
    pub removed: Option<(usize, LogId)>,
}

/// What does not change during a search.
pub struct Model {
    pub scenario: Scenario,
    pub flags: Vec<Flags>,
    pub logs: Logs,
}

impl Model {
    pub fn new(scenario: Scenario) -> Model {
        let pair = |at| (format!("m{at}"), format!("http://m{at}:1"));
        let pairs: Vec<_> = (0..scenario.members).map(pair).collect();
        let cluster = |token| Cluster {
            version: if scenario.has_etcd { "3.6.0" } else { "3.7.0" }
                .parse()
                .ok(),
            ..Cluster::from_initial_cluster(token, &pairs).expect("flags")
        };
        let flags = pairs.iter().map(|(name, _)| Flags {
            name: name.clone(),
            listed: cluster("own"),
            token: "own".into(),
            is_new: true,
            is_witness: false,
            auto_rejoin: scenario.auto_rejoin,
        });
        Model {
            scenario,
            flags: flags.collect(),
            logs: Logs::new(&cluster("own"), &cluster("other")),
        }
    }

    /// A cluster in which every member has published itself.
    pub fn published_cluster(&mut self) -> State {
        let members = self.flags[0]
            .listed
            .members
            .values()
            .map(|m| (m.id, m.name.clone()));
        let log = self
            .logs
            .append(BOOTSTRAPPED, &Entry::Publish(members.collect(), 0))
            .expect("a log");
        let machine = |at| match (
            Some(self.disk_with(at, log)),
            self.scenario.volumes_are_late,
        ) {
            (hidden, true) => Machine {
                hidden,
                ..Machine::default()
            },
            (disk, false) => Machine {
                disk,
                ..Machine::default()
            },
        };
        State {
            machines: (0..self.scenario.members).map(machine).collect(),
            committed: vec![log],
            removed: None,
        }
    }

    pub fn disk_with(&self, at: usize, log: LogId) -> Disk {
        let cluster = &self.logs[log].cluster;
        let identity = Identity {
            cluster_id: cluster.id,
            member_id: cluster
                .member_by_name(&self.flags[at].name)
                .expect("a member")
                .id,
            history: self.logs[log].history,
        };
        Disk {
            identity,
            log,
            is_lost: false,
        }
    }

    pub fn is_etcd(&self, at: usize) -> bool {
        self.scenario.has_etcd && at + 1 == self.scenario.members
    }

    pub fn request_of(&self, at: usize, lost_id: MemberId) -> Request {
        Request {
            name: self.flags[at].name.clone(),
            peer_urls: self.flags[at].own_urls().to_vec(),
            lost_id,
            ..Request::default()
        }
    }

    /// What `asker` hears from the machines in the bit set `reached`, if all of them take the machine `leader` for the leader.
    pub fn answers(&self, state: &State, asker: usize, reached: u8, leader: usize) -> Answers {
        let leader = state.machines[leader]
            .running()
            .map(|disk| disk.identity.member_id);
        let answer = |at: usize| match state.machines[at].running() {
            _ if reached & 1 << at == 0 => Answer::Silent(String::new()),
            None => Answer::Starting(Starting {
                is_empty: state.machines[at].disk.is_none(),
                ..Starting::default()
            }),
            Some(disk) => {
                let log = &self.logs[disk.log];
                // Each entry may have a leader of its own, so the length of a log stands for its term.
                let role = Role {
                    id: disk.identity.member_id,
                    term: Term(log.length),
                    applied: LogIndex(log.length),
                    leader,
                    ..Role::default()
                };
                let (history, program) = match self.is_etcd(at) {
                    true => (History::default(), Program::Etcd("3.6.8".parse().ok())),
                    false => (disk.identity.history, Program::Ferrite(role)),
                };
                let (cluster, is_untouched) = (log.cluster.clone(), is_untouched(disk));
                Answer::Running(Box::new(Running {
                    joiner: None,
                    cluster,
                    history,
                    is_untouched,
                    program,
                }))
            }
        };
        let others = (0..self.scenario.members).filter(|at| *at != asker);
        others
            .map(|at| (self.flags[at].own_urls()[0].clone(), answer(at)))
            .collect()
    }

    /// How the transport of `to` judges a request of `from`.
    pub fn verdict(&self, from: Disk, to: Disk) -> Verdict {
        let introduce = |own: Disk, other: Disk| Introduction {
            history: own.identity.history,
            is_untouched: is_untouched(own),
            knows_receiver: (self.logs[own.log].cluster.member(other.identity.member_id))
                .is_some_and(has_published),
            ..Introduction::default()
        };
        match from.identity.cluster_id == to.identity.cluster_id {
            true => judge(
                introduce(to, from),
                &self.logs[to.log].cluster,
                from.identity.member_id,
                introduce(from, to),
            ),
            false => Verdict::Refuse,
        }
    }

    /// Whether every machine runs a voter with the same log.
    pub fn do_all_vote(&self, state: &State) -> bool {
        state.committed.iter().any(|log| {
            let cluster = &self.logs[*log].cluster;
            let votes = |disk: Disk| {
                disk.log == *log && cluster.voters().any(|m| m.id == disk.identity.member_id)
            };
            cluster.members.len() == self.scenario.members
                && state
                    .machines
                    .iter()
                    .all(|machine| machine.running().is_some_and(votes))
        })
    }

    /// Whether the cluster must become whole without an operator: all are restored, or a sound quorum has the only history in sight.
    pub fn needs_no_operator(&self, state: &State) -> bool {
        let running = || state.machines.iter().filter_map(Machine::running);
        let has_quorum = |log: &LogId| {
            let cluster = &self.logs[*log].cluster;
            let belongs = |disk: Disk| {
                self.logs.contains(*log, disk.log)
                    && !disk.identity.history.contradicts(self.logs[*log].history)
                    && disk.log != RESTORED
            };
            // A disk that lacks its own committed publication is an older copy, and no sound voter.
            let is_older_copy = |disk: &Disk| {
                let has_publication = |log| self.logs.has_publication(log, disk.identity.member_id);
                has_publication(*log) && !has_publication(disk.log)
            };
            let has_data =
                |disk: &Disk| disk.log != JOINED && !is_untouched(*disk) && !is_older_copy(disk);
            let voters = running()
                .filter(has_data)
                .filter(|disk| cluster.voters().any(|m| m.id == disk.identity.member_id));
            state
                .machines
                .iter()
                .filter_map(|machine| machine.disk)
                .all(belongs)
                && voters.count() > cluster.voters().count() / 2
        };
        running().filter(|disk| disk.log == RESTORED).count() == self.scenario.members
            || (self.scenario.auto_rejoin
                && state.removed.is_none()
                && state.committed.iter().any(has_quorum))
    }
}

fn is_untouched(disk: Disk) -> bool {
    [BOOTSTRAPPED, RESTORED].contains(&disk.log)
}
