//! Everything that can happen in a state, and the harm that no step may do.

use ferrite_lifecycle::answer::{Answer, Answers, Starting};
use ferrite_lifecycle::directory::{Defect, Force, Remedy, remedy};
use ferrite_lifecycle::flags::check_unused;
use ferrite_lifecycle::history::{Verdict, has_published};
use ferrite_lifecycle::rejoin::{self, Change, Facts, Link};
use ferrite_lifecycle::start::{self, Directory, Removal, Step};
use ferrite_proto::MemberId;

use crate::logs::{BOOTSTRAPPED, Entry, FOREIGN, JOINED, LogId, RESTORED, name_of};
use crate::search::{self, System, require};
use crate::state::{Disk, Machine, Model, State};

type Successors = search::Successors<State>;
type Outcome = Result<(), String>;

fn with(state: &State, at: usize, change: impl FnOnce(&mut Machine)) -> State {
    let mut next = state.clone();
    change(&mut next.machines[at]);
    next
}

fn with_disk(state: &State, at: usize, disk: Disk) -> State {
    with(state, at, |machine| {
        (machine.disk, machine.request) = (Some(disk), None)
    })
}

impl System for Model {
    type State = State;

    fn first_state(&mut self) -> State {
        self.published_cluster()
    }

    fn is_whole(&self, state: &State) -> bool {
        self.do_all_vote(state)
    }

    fn must_heal(&self, state: &State) -> bool {
        self.needs_no_operator(state)
    }

    fn successors(&mut self, state: &State) -> Result<Successors, String> {
        let (mut out, members) = (Successors::default(), self.scenario.members);
        for at in 0..members {
            self.faults(state, at, &mut out);
            for reached in (0..1 << members).filter(|set| set & 1 << at != 0) {
                match state.machines[at].running() {
                    Some(disk) => self.lead(state, (at, disk), reached, &mut out)?,
                    None => {
                        for leader in (0..members).filter(|leader| reached & 1 << leader != 0) {
                            self.start(
                                state,
                                at,
                                &self.answers(state, at, reached, leader),
                                &mut out,
                            )?;
                        }
                    }
                }
            }
            for to in (0..members).filter(|to| *to != at) {
                self.meet(state, at, to, &mut out)?;
            }
        }
        Ok(out)
    }
}

impl Model {
    fn faults(&self, state: &State, at: usize, out: &mut Successors) {
        let Machine { disk, hidden, .. } = state.machines[at];
        let lost = |disk| Disk {
            is_lost: true,
            ..disk
        };
        let foreign = self.disk_with(at, FOREIGN);
        let faults = [
            ("is wiped", None, hidden),
            ("mounts or unmounts its volume", hidden, disk),
            ("has a damaged log", disk.map(lost), hidden),
            (
                "gets a damaged directory of another cluster",
                Some(lost(foreign)),
                hidden,
            ),
            (
                "is restored with the old token",
                Some(self.disk_with(at, RESTORED)),
                hidden,
            ),
        ];
        // etcd cannot tell a restore from its own history.
        let count = faults.len() - usize::from(self.scenario.has_etcd);
        for (name, disk, hidden) in faults.into_iter().take(count).filter(|_| !self.is_etcd(at)) {
            out.faults.push((
                (at, name),
                with(state, at, |it| (it.disk, it.hidden) = (disk, hidden)),
            ));
        }
    }

    /// One attempt of a member without a usable log. Every member has `--force-new-cluster` left over from an earlier start.
    fn start(&self, state: &State, at: usize, answers: &Answers, out: &mut Successors) -> Outcome {
        let (flags, old) = (&self.flags[at], state.machines[at].disk);
        let directory = match old.map(|disk| disk.identity) {
            None => Directory::Empty,
            own if remedy(Defect::Log, own, flags.auto_rejoin, Force::of(true, true))
                == Remedy::Rejoin =>
            {
                Directory::Used(own)
            }
            _ => return Ok(()),
        };
        let (name, next) = match start::decide(flags, directory, answers) {
            Step::FollowFlags(running) => {
                let disk = self.disk_with(at, BOOTSTRAPPED);
                if running
                    .is_some_and(|running| check_unused(&running, disk.identity.member_id).is_err())
                {
                    return Ok(());
                }
                let has_data = state
                    .machines
                    .iter()
                    .filter_map(|it| it.disk)
                    .any(|it| it.log != BOOTSTRAPPED);
                require(
                    !flags.auto_rejoin || !has_data,
                    at,
                    "bootstraps beside data",
                )?;
                ("bootstraps", with_disk(state, at, disk))
            }
            Step::Join(_, identity) => {
                let mut running = state.machines.iter().filter_map(Machine::running);
                let is_copied = |old: Disk| {
                    old.log == BOOTSTRAPPED || running.any(|it| self.logs.contains(it.log, old.log))
                };
                require(
                    old.is_none_or(is_copied),
                    at,
                    "sets the last copy of a write aside",
                )?;
                let logs = state.committed.iter().map(|log| &self.logs[*log]);
                let mut own = logs.filter(|log| log.history == identity.history);
                let is_unused = own.all(|log| {
                    !log.cluster
                        .member(identity.member_id)
                        .is_some_and(has_published)
                });
                require(is_unused, at, "takes an ID that has been in use")?;
                // Two directories that join under one ID before it is published are copies of one disk, which is a known limit.
                let is_other = |it: &Disk| it.identity != identity || it.log == BOOTSTRAPPED;
                let state = &with(state, at, |it| it.hidden = it.hidden.filter(is_other));
                (
                    "joins",
                    with_disk(
                        state,
                        at,
                        Disk {
                            identity,
                            log: JOINED,
                            is_lost: false,
                        },
                    ),
                )
            }
            Step::Rejoin { request, .. } => (
                "asks for a new ID",
                with(state, at, |it| it.request = Some(request.lost_id)),
            ),
            Step::Wait(_) | Step::End(_) => return Ok(()),
        };
        out.automatic.push(((at, name), next));
        Ok(())
    }

    /// The member `to` hears from the member `at`: it learns of its removal, is refused, or catches up.
    fn meet(&self, state: &State, at: usize, to: usize, out: &mut Successors) -> Outcome {
        let (Some(sender), Some(own)) =
            (state.machines[at].running(), state.machines[to].running())
        else {
            return Ok(());
        };
        let (log, id) = (&self.logs[sender.log], own.identity.member_id);
        let lost = Disk {
            is_lost: true,
            ..own
        };
        let (name, disk) = match self.verdict(sender, own) {
            Verdict::LogIsLost => ("learns that its ID was in use", lost),
            Verdict::Admit if log.cluster.is_removed(id) => {
                let answers = self.answers(state, to, 1 << at, at);
                match start::after_removal(own.identity, self.flags[to].own_urls(), &answers) {
                    Some(Removal::Replaced) => ("learns that its ID was replaced", lost),
                    Some(Removal::Final) | None => return Ok(()),
                }
            }
            Verdict::Admit
                if log.cluster.member(id).is_some()
                    && log.length > self.logs[own.log].length.max(1) =>
            {
                ("catches up", self.follow(to, own, sender.log)?)
            }
            _ => return Ok(()),
        };
        out.automatic.push(((to, name), with_disk(state, to, disk)));
        Ok(())
    }

    fn follow(&self, at: usize, mut disk: Disk, log: LogId) -> Result<Disk, String> {
        require(
            self.logs.contains(log, disk.log),
            at,
            "serves beside another history",
        )?;
        disk.identity.history = disk.identity.history.completed_by(self.logs[log].history);
        Ok(Disk { log, ..disk })
    }

    /// Returns the members in `reached` if they can elect `own`.
    fn electorate(&self, state: &State, own: Disk, reached: u8) -> Option<Vec<(usize, Disk)>> {
        let log = &self.logs[own.log];
        // A known limit: only a member that knows an ID as published notices a new log under it.
        let is_unnoticed = |disk: &Disk| {
            let knows = |it: LogId| {
                (self.logs[it].cluster.member(disk.identity.member_id)).is_some_and(has_published)
            };
            let mut same = state
                .committed
                .iter()
                .filter(|it| self.logs[**it].history == log.history);
            !knows(own.log)
                && !knows(disk.log)
                && same.any(|it| self.logs.has_publication(*it, disk.identity.member_id))
        };
        let follows = |disk: &Disk| {
            !is_unnoticed(disk)
                && log.cluster.member(disk.identity.member_id).is_some()
                && self.logs[disk.log].length <= log.length
                && self.verdict(own, *disk) == Verdict::Admit
        };
        let machines = (0..self.scenario.members).filter(|at| reached & 1 << at != 0);
        let group: Option<Vec<_>> = machines
            .map(|at| Some((at, state.machines[at].running().filter(follows)?)))
            .collect();
        let votes = |disk: &Disk| {
            log.cluster
                .voters()
                .any(|m| m.id == disk.identity.member_id)
        };
        let quorum = log.cluster.voters().count() / 2 + 1;
        group.filter(|group| {
            votes(&own) && group.iter().filter(|(_, disk)| votes(disk)).count() >= quorum
        })
    }

    /// The member `at` leads those in `reached`, and commits one entry on them.
    fn lead(
        &mut self,
        state: &State,
        (at, own): (usize, Disk),
        reached: u8,
        out: &mut Successors,
    ) -> Outcome {
        let Some(group) = self.electorate(state, own, reached) else {
            return Ok(());
        };
        let cluster = self.logs[own.log].cluster.clone();
        let named = group
            .iter()
            .map(|(at, disk)| (disk.identity.member_id, self.flags[*at].name.clone()));
        let new: Vec<_> = named
            .filter(|(id, _)| !cluster.member(*id).is_some_and(has_published))
            .collect();
        if !new.is_empty() {
            let entry = Entry::Publish(new, state.committed.len() as u8);
            out.automatic.push((
                (at, "commits names"),
                self.commit(state, (at, own), &group, &entry)?.0,
            ));
            return Ok(());
        }
        for change in self.changes(state, (at, own), &group)? {
            let name = name_of(&change);
            out.automatic.push((
                (at, name),
                self.commit(state, (at, own), &group, &Entry::Change(change))?
                    .0,
            ));
        }
        // A write counts as a fault, so that the logs stay finite.
        out.faults.push((
            (at, "commits a write"),
            self.commit(state, (at, own), &group, &Entry::Write)?.0,
        ));
        for gone in (0..self.scenario.members).filter(|gone| *gone != at && state.removed.is_none())
        {
            let mut entries = cluster
                .members
                .values()
                .filter(|m| m.peer_urls == self.flags[gone].own_urls());
            if let (Some(member), None) = (entries.next(), entries.next()) {
                let (next, log) = self.commit(
                    state,
                    (at, own),
                    &group,
                    &Entry::Change(Change::Remove(member.id, None)),
                )?;
                out.faults.push((
                    (gone, "is removed by an operator"),
                    State {
                        removed: Some((gone, log)),
                        ..next
                    },
                ));
            }
        }
        Ok(())
    }

    /// The changes that a leader may decide on.
    fn changes(
        &self,
        state: &State,
        (at, own): (usize, Disk),
        group: &[(usize, Disk)],
    ) -> Result<Vec<Change>, String> {
        let (cluster, id) = (&self.logs[own.log].cluster, own.identity.member_id);
        let disks = || group.iter().map(|(_, disk)| disk);
        let silence = self.answers(state, at, 0, at);
        let facts = Facts {
            id,
            leader: (!self.is_etcd(at)).then_some(id),
            cluster,
            links: &disks()
                .map(|it| (it.identity.member_id, Link::Stable))
                .collect(),
            behind: &disks()
                .filter(|it| it.log != own.log)
                .map(|it| it.identity.member_id)
                .collect(),
            is_corrupt: false,
            answers: &silence,
        };
        let mut steps = vec![rejoin::advance(&facts)];
        for (other, machine) in state.machines.iter().enumerate() {
            let forged = self.request_of(
                other,
                machine
                    .disk
                    .map_or(MemberId::NONE, |it| it.identity.member_id),
            );
            require(
                rejoin::answer_request(&facts, &forged).is_err(),
                at,
                "obeys a stranger",
            )?;
            if let Some(request) = machine
                .request
                .map(|lost_id| self.request_of(other, lost_id))
            {
                let mut answers = silence.clone();
                let stated = Starting {
                    request: Some(request.clone()),
                    ..Starting::default()
                };
                answers.insert(request.peer_urls[0].clone(), Answer::Starting(stated));
                steps.push(rejoin::answer_request(
                    &Facts {
                        answers: &answers,
                        ..facts
                    },
                    &request,
                ));
            }
        }
        let mut changes = Vec::new();
        for step in steps {
            let Ok(rejoin::Step::Propose(change)) = step else {
                continue;
            };
            let removes_voter =
                matches!(change, Change::Remove(id, _) if cluster.voters().any(|m| m.id == id));
            let is_current = |disk: &&Disk| {
                disk.log == own.log && cluster.voters().any(|m| m.id == disk.identity.member_id)
            };
            require(
                !removes_voter || disks().filter(is_current).count() > cluster.voters().count() / 2,
                at,
                "removes a voter while the current ones are no quorum",
            )?;
            changes.push(change);
        }
        Ok(changes)
    }

    fn commit(
        &mut self,
        state: &State,
        (at, own): (usize, Disk),
        group: &[(usize, Disk)],
        entry: &Entry,
    ) -> Result<(State, LogId), String> {
        let (mut next, log) = (state.clone(), self.logs.append(own.log, entry)?);
        match next
            .committed
            .iter_mut()
            .find(|last| self.logs[**last].history == self.logs[log].history)
        {
            Some(last) => require(
                std::mem::replace(last, log) == own.log,
                at,
                "overwrites a committed entry",
            )?,
            None => next.committed.push(log),
        }
        for (at, disk) in group {
            next = with_disk(&next, *at, self.follow(*at, *disk, log)?);
        }
        if let Some((gone, _)) = state
            .removed
            .filter(|(_, since)| self.logs.contains(log, *since))
        {
            let mut members = self.logs[log].cluster.members.values();
            require(
                members.all(|m| m.peer_urls.clone() != self.flags[gone].own_urls()),
                gone,
                "returns after its removal",
            )?;
        }
        Ok((next, log))
    }
}
