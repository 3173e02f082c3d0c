//! A running cluster with `--join` on four machines, which die, return, lose their disks and change their addresses, while an
//! operator resizes it, lets members leave and return, and recovers it.
//!
//! There is one committed log. Any current voter may lead at each step, with or without having seen the absent members for long. So
//! no step relies on memory that a kill would end. A member that has moved is a newcomer; [`crate::places`] checks that.

use std::collections::BTreeSet;

use ferrite_lifecycle::answer::{
    Answer, Answers, Joiner, Program, Request, Role, Running, Starting,
};
use ferrite_lifecycle::directory::Identity;
use ferrite_lifecycle::flags::Flags;
use ferrite_lifecycle::history::{History, has_published};
use ferrite_lifecycle::join::admission::{Admission, Refusal};
use ferrite_lifecycle::join::health::Health;
use ferrite_lifecycle::join::{departure, newcomer};
use ferrite_lifecycle::orders::Orders;
use ferrite_lifecycle::rejoin::{self, Change, Facts, Link};
use ferrite_lifecycle::start::{Directory, Step};
use ferrite_lifecycle::succession::returning_voter;
use ferrite_membership::{Cluster, ClusterId, Member};
use ferrite_proto::{LogIndex, MemberId};

use crate::logs::{BOOTSTRAPPED, Entry, FOREIGN, LogId, Logs};
use crate::member::urls;
use crate::search::{Successors, System, require};

const MACHINES: usize = 4;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Machine {
    address: usize,
    /// The IDs of its cluster and of its member.
    disk: Option<(ClusterId, MemberId)>,
    is_down: bool,
    is_behind: bool,
    /// The ID under which it has left, until it is admitted.
    left_as: Option<MemberId>,
    /// An operator has admitted its address, and it has not voted or moved since.
    is_admitted: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct State {
    machines: [Machine; MACHINES],
    log: LogId,
    size: usize,
}

fn identity((cluster_id, member_id): (ClusterId, MemberId)) -> Identity {
    Identity {
        cluster_id,
        member_id,
        history: History::default(),
    }
}

fn with(state: &State, at: usize, change: impl FnOnce(&mut Machine)) -> State {
    let mut next = state.clone();
    change(&mut next.machines[at]);
    next.machines[at].is_admitted &= next.machines[at].address == state.machines[at].address;
    next
}

/// Whether a membership has an entry for the address and the name of a machine.
fn lists(cluster: &Cluster, at: usize, machine: Machine) -> bool {
    let mut entries = cluster.members.values().chain(cluster.successors.values());
    entries.any(|it| {
        it.peer_urls == urls(machine.address) && (it.name.is_empty() || it.name == format!("m{at}"))
    })
}

fn admit_addresses(orders: &mut Orders, state: &State) {
    for machine in state.machines.iter().filter(|it| it.is_admitted) {
        orders.admit_url(&urls(machine.address)[0], MemberId::NONE, LogIndex::ZERO);
    }
}

/// Follows a change with the admissions: only an admitted machine gets an entry, and an admission ends with the promotion.
fn follow_admissions(before: &Cluster, after: &Cluster, next: &mut State) -> Result<(), String> {
    for (at, machine) in next.machines.iter_mut().enumerate() {
        let enters = lists(after, at, *machine) && !lists(before, at, *machine);
        require(
            !enters || machine.is_admitted || machine.is_down,
            at,
            "enters without an order",
        )?;
        let is_promoted = |it: &Member| before.learners().any(|learner| learner.id == it.id);
        let mut voters = after.voters();
        machine.is_admitted &=
            !voters.any(|it| it.peer_urls == urls(machine.address) && is_promoted(it));
    }
    Ok(())
}

pub struct Admissions {
    logs: Logs,
    /// The cluster has authentication and no peer certificates. The operator admits each address that a refusal names.
    requires_admission: bool,
}

impl Admissions {
    /// Begins with this many voters, and a size of three. The cluster has the ID 1, and 2 after a recovery.
    pub fn new(voters: usize) -> Admissions {
        let member = |at: usize| Member {
            id: MemberId(at as u64 + 1),
            name: format!("m{at}"),
            peer_urls: urls(at),
            client_urls: urls(at),
            is_learner: false,
        };
        Admissions {
            logs: Logs::new(
                &Cluster::from_members(ClusterId(1), (0..voters).map(member)),
                &Cluster::from_members(ClusterId(2), [member(0)]),
            ),
            requires_admission: false,
        }
    }

    /// The same with authentication.
    pub fn with_authentication(voters: usize) -> Admissions {
        Admissions {
            requires_admission: true,
            ..Admissions::new(voters)
        }
    }

    /// The member that runs on a machine.
    fn member(&self, state: &State, at: usize) -> Option<&Member> {
        let (cluster, machine) = (&self.logs[state.log].cluster, state.machines[at]);
        let (_, id) = (machine.disk).filter(|it| it.0 == cluster.id && !machine.is_down)?;
        (cluster.member(id)).filter(|it| it.peer_urls == urls(machine.address))
    }

    fn current(&self, state: &State) -> impl Iterator<Item = (usize, &Member)> {
        (0..MACHINES)
            .filter(|at| !state.machines[*at].is_behind)
            .filter_map(|at| Some((at, self.member(state, at)?)))
    }

    fn has_quorum(&self, state: &State) -> bool {
        let running = (0..MACHINES).filter_map(|at| self.member(state, at));
        running.filter(|it| !it.is_learner).count()
            > self.logs[state.log].cluster.voters().count() / 2
    }

    fn joiner(&self, state: &State, at: usize) -> Joiner {
        let (machine, cluster) = (state.machines[at], &self.logs[state.log].cluster);
        let mut own = Joiner {
            name: format!("m{at}"),
            peer_urls: urls(machine.address),
            size: 3,
            is_replaced: machine.disk.is_some_and(|it| it.0 != cluster.id),
            ..Joiner::default()
        };
        if self.member(state, at).is_some() {
            let left = cluster.successors.iter().filter(|(id, it)| {
                it.is_started() && state.machines.iter().all(|it| it.left_as != Some(**id))
            });
            own.identity = machine.disk.map(identity);
            own.orders.admitted = left.map(|(id, _)| *id).collect();
            own.orders.recovered_from = (1..cluster.id.0).map(ClusterId).collect();
            own.orders.resize(state.size, LogIndex::ZERO);
            own.requires_admission = self.requires_admission;
            admit_addresses(&mut own.orders, state);
        }
        own
    }

    fn answers(&self, state: &State, leader: MemberId) -> Answers {
        let cluster = &self.logs[state.log].cluster;
        let answer = |at: usize| {
            let (machine, joiner) = (state.machines[at], Some(Box::new(self.joiner(state, at))));
            let (cluster, id) = match machine.disk {
                _ if machine.is_down => return Answer::Silent(String::new()),
                Some((old, id)) if old != cluster.id => {
                    (self.logs[BOOTSTRAPPED].cluster.clone(), id)
                }
                Some((_, id)) if self.member(state, at).is_some() => (cluster.clone(), id),
                disk => {
                    return Answer::Starting(Starting {
                        is_empty: disk.is_none(),
                        joiner,
                        ..Starting::default()
                    });
                }
            };
            let program = Program::Ferrite(Role {
                id,
                // The replaced cluster has lost its quorum.
                leader: (cluster.id == self.logs[state.log].cluster.id).then_some(leader),
                ..Role::default()
            });
            Answer::Running(Box::new(Running {
                cluster,
                history: History::default(),
                is_untouched: false,
                program,
                joiner,
            }))
        };
        (0..MACHINES)
            .map(|at| (urls(state.machines[at].address).concat(), answer(at)))
            .collect()
    }

    fn faults(&self, state: &State, at: usize, out: &mut Successors<State>) {
        let cluster = &self.logs[state.log].cluster;
        let mut add = |name, next| out.faults.push(((at, name), next));
        add(
            "dies or returns",
            with(state, at, |it| {
                (it.is_down, it.is_behind) = (!it.is_down, true)
            }),
        );
        add("is wiped", with(state, at, |it| it.disk = None));
        add("is admitted", with(state, at, |it| it.left_as = None));
        add(
            "is the number of voters beside one",
            State {
                size: at + 1,
                ..state.clone()
            },
        );
        let other = (at + 1) % MACHINES;
        add("moves", with(state, at, |it| it.address += MACHINES));
        let half = with(state, at, |it| it.address = state.machines[other].address);
        add(
            "swaps addresses with the next",
            with(&half, other, |it| it.address = state.machines[at].address),
        );
        if at == 0 && cluster.id == ClusterId(1) {
            let mut next = with(state, at, |it| it.disk = Some((ClusterId(2), MemberId(1))));
            next.machines.iter_mut().for_each(|it| it.left_as = None);
            add(
                "is recovered",
                State {
                    log: FOREIGN,
                    ..next
                },
            );
        }
    }

    /// Runs the start of each machine without a member, as if its log were lost. Returns the requests.
    fn starts(
        &self,
        state: &State,
        answers: &Answers,
        out: &mut Successors<State>,
    ) -> Result<Vec<Request>, String> {
        let (cluster, mut requests) = (&self.logs[state.log].cluster, Vec::new());
        for at in (0..MACHINES)
            .filter(|at| !state.machines[*at].is_down && self.member(state, *at).is_none())
        {
            let machine = state.machines[at];
            let directory = machine
                .disk
                .map_or(Directory::Empty, |it| Directory::Used(Some(identity(it))));
            let entered = match newcomer::decide(
                &Flags::of_joiner(&format!("m{at}"), &urls(machine.address)),
                directory,
                answers,
                false,
            ) {
                Step::Join(_, own) => {
                    require(machine.left_as.is_none(), at, "returns without an order")?;
                    require(
                        !cluster.member(own.member_id).is_some_and(has_published),
                        at,
                        "takes an ID that has been in use",
                    )?;
                    out.automatic.push((
                        (at, "joins"),
                        with(state, at, |it| {
                            (it.disk, it.is_behind) = (Some((own.cluster_id, own.member_id)), true)
                        }),
                    ));
                    own.cluster_id
                }
                Step::Rejoin {
                    cluster_id,
                    request,
                    ..
                } => {
                    requests.push(request);
                    cluster_id
                }
                Step::Wait(_) => continue,
                step => return Err(format!("m{at} takes the step {step:?}")),
            };
            require(
                entered == cluster.id && machine.disk.is_none_or(|it| it.0 == entered),
                at,
                "mixes a recovered cluster with the old one",
            )?;
        }
        Ok(requests)
    }

    /// Gives the order that a refusal names.
    fn admit(&self, state: &State, url: &str, out: &mut Successors<State>) -> Result<(), String> {
        let at = (state.machines.iter()).position(|it| urls(it.address) == [url]);
        let at = at.ok_or("a refusal names the address of no machine")?;
        let is_listed = lists(&self.logs[state.log].cluster, at, state.machines[at]);
        require(!is_listed, at, "needs an order at its listed address")?;
        let next = with(state, at, |it| it.is_admitted = true);
        out.automatic.push(((at, "has its address admitted"), next));
        Ok(())
    }

    /// The changes that a leader may decide on, each with the machine that an operator has told to leave.
    fn changes(
        &self,
        state: &State,
        (at, id): (usize, MemberId),
        out: &mut Successors<State>,
    ) -> Result<Vec<(Change, Option<usize>)>, String> {
        let (cluster, own, mut answers) = (
            &self.logs[state.log].cluster,
            &self.joiner(state, at),
            self.answers(state, id),
        );
        let requests = self.starts(state, &answers, out)?;
        for request in &requests {
            answers.insert(
                request.peer_urls.concat(),
                Answer::Starting(Starting {
                    request: Some(request.clone()),
                    ..Starting::default()
                }),
            );
        }
        let running = || (0..MACHINES).filter_map(|at| Some((at, self.member(state, at)?.id)));
        let facts = &Facts {
            id,
            leader: Some(id),
            cluster,
            links: &running().map(|(_, id)| (id, Link::Stable)).collect(),
            behind: &running()
                .filter(|(at, _)| state.machines[*at].is_behind)
                .map(|(_, id)| id)
                .collect(),
            is_corrupt: false,
            answers: &answers,
        };
        let all: BTreeSet<MemberId> = cluster.members.keys().copied().collect();
        let mut steps = vec![rejoin::advance(facts).ok()];
        let mut later = Health::default();
        // A learner whose machine is about to join is not absent for long.
        let is_awaited = |it: &Member| {
            let has_left =
                |its: &Machine| urls(its.address) == it.peer_urls && its.left_as.is_some();
            !has_published(it)
                && matches!(answers.get(&it.peer_urls[0]), Some(Answer::Starting(_)))
                && !state.machines.iter().any(has_left)
        };
        later.dead = cluster
            .members
            .values()
            .filter(|it| !is_awaited(it) && !facts.links.contains_key(&it.id))
            .map(|it| it.id)
            .collect();
        later.steady.clone_from(&all);
        for health in &[Health::default(), later] {
            let admission = Admission { facts, own, health };
            steps.push(admission.advance().ok());
            for request in &requests {
                let step = admission.answer_request(request);
                if let Err(Refusal::NotAdmitted(url)) = &step {
                    self.admit(state, url, out)?;
                }
                steps.push(step.ok());
            }
        }
        let mut changes = Vec::new();
        for step in steps {
            if let Some(rejoin::Step::Propose(change)) = step {
                changes.push((change, None));
            }
        }
        for (leaver, id) in running().filter(|(_, id)| cluster.members[id].is_started()) {
            if let Ok(departure::Step::Propose(change)) = departure::leave(facts, id) {
                changes.push((change, Some(leaver)));
            }
        }
        Ok(changes)
    }

    fn check(
        &self,
        state: &State,
        next: &State,
        at: usize,
        is_ordered: bool,
    ) -> Result<(), String> {
        let voters = |it: &State| self.logs[it.log].cluster.voters().count();
        let has_successor = self.current(next).any(|(_, it)| it.is_learner);
        let (before, after) = (&self.logs[state.log].cluster, &self.logs[next.log].cluster);
        let is_rejoin = returning_voter(before).is_some();
        // A voter whose address another data directory has taken is removed first.
        let is_lost = |voter: &Member| {
            let is_there = |at: usize| urls(state.machines[at].address) == voter.peer_urls;
            (0..MACHINES).any(|at| is_there(at) && self.member(state, at).is_none())
        };
        let mut removed = before.voters().filter(|it| after.is_removed(it.id));
        let present = state.machines.iter().filter(|it| !it.is_down).count();
        require(self.has_quorum(next), at, "takes the quorum away")?;
        require(
            is_ordered || has_successor || removed.all(is_lost),
            at,
            "removes a voter before its successor has the data",
        )?;
        require(
            is_rejoin || voters(next) <= voters(state).max(state.size),
            at,
            "admits a voter beyond the size",
        )?;
        require(
            is_rejoin || (voters(state), voters(next)) != (1, 2) || state.size == 2 || present > 2,
            at,
            "adds a second voter without a third machine",
        )
    }
}

impl System for Admissions {
    type State = State;

    fn first_state(&mut self) -> State {
        let disk = |at: usize| {
            self.logs[BOOTSTRAPPED]
                .cluster
                .member(MemberId(at as u64 + 1))
                .map(|it| (ClusterId(1), it.id))
        };
        State {
            machines: std::array::from_fn(|address| Machine {
                address,
                disk: disk(address),
                ..Machine::default()
            }),
            log: BOOTSTRAPPED,
            size: 3,
        }
    }

    fn successors(&mut self, state: &State) -> Result<Successors<State>, String> {
        let mut out = Successors::default();
        for at in 0..MACHINES {
            self.faults(state, at, &mut out);
            let Some(member) = self
                .member(state, at)
                .filter(|_| self.has_quorum(state))
                .cloned()
            else {
                continue;
            };
            if state.machines[at].is_behind {
                let mut next = with(state, at, |it| it.is_behind = false);
                if !has_published(&member) {
                    next.log = self.logs.append(
                        state.log,
                        &Entry::Publish(vec![(member.id, format!("m{at}"))], 0),
                    )?;
                }
                out.automatic.push(((at, "catches up"), next));
            } else if !member.is_learner {
                for (change, leaver) in self.changes(state, (at, member.id), &mut out)? {
                    let (name, id) = (crate::logs::name_of(&change), change.encode().node_id);
                    let mut next = State {
                        log: self.logs.append(state.log, &Entry::Change(change))?,
                        ..state.clone()
                    };
                    require(
                        self.logs[next.log].length < 60,
                        at,
                        "changes the membership for ever",
                    )?;
                    self.check(state, &next, at, leaver.is_some())?;
                    if self.requires_admission {
                        let [before, after] =
                            [state.log, next.log].map(|it| &self.logs[it].cluster);
                        follow_admissions(before, after, &mut next)?;
                    }
                    match leaver {
                        Some(at) => out
                            .faults
                            .push(((at, "leaves"), with(&next, at, |it| it.left_as = Some(id)))),
                        None => out.automatic.push(((at, name), next)),
                    }
                }
            }
        }
        Ok(out)
    }

    fn is_whole(&self, state: &State) -> bool {
        let cluster = &self.logs[state.log].cluster;
        let is_available = |it: &&Machine| {
            !it.is_down && it.left_as.is_none() && it.disk.is_none_or(|it| it.0 == cluster.id)
        };
        let serving = self.current(state).filter(|(_, it)| !it.is_learner);
        match (
            serving.count(),
            state.machines.iter().filter(is_available).count(),
        ) {
            (1, 2) if state.size > 2 => true,
            (serving, available) => serving >= available.min(state.size),
        }
    }

    fn must_heal(&self, state: &State) -> bool {
        self.has_quorum(state)
    }
}
