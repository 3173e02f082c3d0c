//! What a recovery says about the loss of writes, for any participants at any moment of changes of the membership.
//!
//! A participant's log is final, like that of a member which gets no further message. So the check of each state also covers what the
//! other members commit after the promises. Elections count as faults, so that the logs stay finite.

use std::collections::HashMap;

use ferrite_lifecycle::answer::{Answer, Answers};
use ferrite_lifecycle::join::recovery::{Gathering, Progress, Recovery};
use ferrite_lifecycle::machine::{Machine, Settings};
use ferrite_lifecycle::record::Record;
use ferrite_lifecycle::rejoin::Change;
use ferrite_membership::{Cluster, ClusterId, Member, witness_name};

use crate::logs::{Entry, LogId, Logs};
use crate::member::{self, id_at, urls};
use crate::raft::Raft;
use crate::search::{Successors, System, require};

/// The members, and the entries that leaders append one after another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scene {
    /// This many voters, and a write.
    Voters(usize),
    /// Two voters and a witness, and a write.
    Witness,
    /// The third voter is removed, and a learner is promoted.
    Replacement,
    /// Two of three voters are removed.
    Shrinking,
    /// The two learners of a sole voter are promoted.
    Growth,
}

/// Each participant with its log and the applied part of that.
type Participants = Vec<(usize, LogId, LogId)>;

pub struct Survivors {
    scene: Scene,
    logs: Logs,
    entries: Vec<Entry>,
    has_faults: bool,
    /// The survivor of each recovery that claims to lose nothing.
    verdicts: HashMap<Participants, Option<usize>>,
}

impl Survivors {
    pub fn new(scene: Scene) -> Survivors {
        let remove = |at| Entry::Change(Change::Remove(id_at(at), None));
        let promote = |at| Entry::Change(Change::Promote(id_at(at)));
        let (voters, learners, entries) = match scene {
            Scene::Voters(voters) => (voters, 0, vec![Entry::Write]),
            Scene::Witness => (3, 0, vec![Entry::Write]),
            Scene::Replacement => (3, 1, vec![remove(2), promote(3)]),
            Scene::Shrinking => (3, 0, vec![remove(2), remove(1)]),
            Scene::Growth => (1, 2, vec![promote(1), promote(2)]),
        };
        let member = |at| Member {
            is_learner: at >= voters,
            name: match (scene, at) {
                (Scene::Witness, 2) => witness_name("m2"),
                _ => String::new(),
            },
            ..member::voter(at)
        };
        let cluster = Cluster::from_members(ClusterId(1), (0..voters + learners).map(member));
        Survivors {
            scene,
            logs: Logs::new(&cluster, &cluster),
            entries,
            has_faults: true,
            verdicts: HashMap::new(),
        }
    }

    fn is_witness(&self, at: usize) -> bool {
        (self.scene, at) == (Scene::Witness, 2)
    }

    /// The survivor that all participants agree on, unless they say that writes can be lost.
    fn verdict(&self, raft: &Raft, participants: &[usize]) -> Result<Option<usize>, String> {
        let recovery = Recovery {
            id: 1,
            participants: participants.iter().map(|at| urls(*at)).collect(),
        };
        let statement = |at: &usize| {
            let mut machine = Machine::new(Settings {
                is_witness: self.is_witness(*at),
                ..member::joiner(*at)
            });
            let record = Record {
                promised: Some(recovery.clone()),
                ..Record::default()
            };
            member::stays_outside(&mut machine, &raft.nodes[*at].place(&self.logs), record);
            (urls(*at).concat(), member::statement_outside(&machine))
        };
        let answers: Answers = participants.iter().map(statement).collect();
        let verdict_of = |own: &Answer| {
            let gathering = Gathering::new(own.joiner()?, false, &answers).ok()?;
            match gathering.progress(&recovery).ok()? {
                Progress::Promised(it) => Some((it.survivor.peer_urls, it.loss)),
                Progress::Awaits(_) => None,
            }
        };
        let verdicts = Vec::from_iter(answers.values().map(verdict_of));
        let are_equal = verdicts.iter().all(|it| *it == verdicts[0]);
        require(
            are_equal,
            participants[0],
            "disagrees with another participant",
        )?;
        let has_data = participants.iter().any(|at| !self.is_witness(*at));
        require(
            verdicts[0].is_some() == has_data,
            participants[0],
            "misjudges who has data",
        )?;
        let is_survivor = |at: &usize| verdicts[0] == Some((urls(*at), None));
        Ok(participants.iter().copied().find(is_survivor))
    }

    fn check(&mut self, raft: &Raft) -> Result<(), String> {
        let count = raft.nodes.len();
        for set in 1..1 << count {
            let participants = Vec::from_iter((0..count).filter(|at| set & 1 << at != 0));
            let key = |at: &usize| (*at, raft.nodes[*at].log, raft.nodes[*at].applied);
            let key = Vec::from_iter(participants.iter().map(key));
            let survivor = match self.verdicts.get(&key) {
                Some(known) => *known,
                None => {
                    let verdict = self.verdict(raft, &participants)?;
                    *self.verdicts.entry(key).or_insert(verdict)
                }
            };
            if let Some(at) = survivor
                && (self.is_witness(at) || !self.logs.contains(raft.nodes[at].log, raft.committed))
            {
                return Err(format!(
                    "m{at} lacks a committed entry, and its recovery with {participants:?} claims no loss"
                ));
            }
            let may_lose = participants.len() < count || self.scene == Scene::Witness;
            require(
                survivor.is_some() || may_lose,
                0,
                "warns of a loss although all take part",
            )?;
        }
        Ok(())
    }
}

impl System for Survivors {
    /// With the number of entries that leaders have appended.
    type State = (Raft, usize);

    fn first_state(&mut self) -> Self::State {
        (Raft::new(&mut self.logs), 0)
    }

    fn successors(
        &mut self,
        (raft, done): &Self::State,
    ) -> Result<Successors<Self::State>, String> {
        self.check(raft)?;
        let mut out = Successors::default();
        let steps = raft.steps(&self.logs)?.into_iter();
        out.automatic
            .extend(steps.map(|(action, next)| (action, (next, *done))));
        for at in 0..raft.nodes.len() {
            let entry = self.entries.get(*done);
            let next = entry.and_then(|entry| raft.append(&mut self.logs, at, entry));
            out.automatic
                .extend(next.map(|it| ((at, "appends"), (it, done + 1))));
            if self.has_faults {
                let elected = raft.elections(&mut self.logs, at)?.into_iter();
                out.faults
                    .extend(elected.map(|it| ((at, "is elected"), (it, *done))));
            }
        }
        Ok(out)
    }

    fn end_faults(&mut self) {
        self.has_faults = false;
    }

    fn is_whole(&self, _: &Self::State) -> bool {
        true
    }

    fn must_heal(&self, _: &Self::State) -> bool {
        false
    }
}
