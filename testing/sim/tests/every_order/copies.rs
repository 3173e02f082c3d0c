//! Three members with `--join`, and a copy of the first one's disk at another address. Messages reach either process at will.
//!
//! This raft has terms, entries that are not committed, and members that do not know of a commit. Quorums are those of the production
//! code. Elections and new entries count as faults, so that the logs stay finite.

use std::collections::HashMap;

use ferrite_lifecycle::rejoin::Change;
use ferrite_membership::{Cluster, ClusterId, Member};
use ferrite_proto::MemberId;
use ferrite_proto::raftpb::ConfChange;

use crate::member::{is_quorum, urls};
use crate::search::{Successors, System, require, subsets};

/// The ID of each process. The last one is the copy.
const IDS: [MemberId; 4] = [MemberId(1), MemberId(2), MemberId(3), MemberId(1)];
const COPY: usize = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Entry {
    Write,
    /// The ID of this process moves to its address.
    Move(usize),
    PromoteThird,
}

impl Entry {
    fn change(self) -> Option<ConfChange> {
        match self {
            Entry::Write => None,
            Entry::Move(at) => Some(Change::Move(IDS[at], urls(at)).encode()),
            Entry::PromoteThird => Some(Change::Promote(MemberId(3)).encode()),
        }
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
struct Process {
    term: u8,
    log: Vec<(u8, Entry)>,
    applied: usize,
    leads: bool,
}

impl Process {
    fn end(&self) -> (u8, usize) {
        (self.log.last().map_or(0, |it| it.0), self.log.len())
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct State {
    processes: Vec<Process>,
    committed: Vec<(u8, Entry)>,
}

/// The membership at the beginning.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Beginning {
    ThreeVoters,
    AllHaveMoved,
    TwoVotersAndALearner,
}

pub struct Copies {
    beginning: Beginning,
    /// Whether a process takes a group for a quorum.
    quorums: HashMap<(usize, Process, Vec<usize>), bool>,
}

impl Copies {
    pub fn new(beginning: Beginning) -> Copies {
        Copies {
            beginning,
            quorums: HashMap::new(),
        }
    }

    fn cluster(&self, own: &Process) -> Cluster {
        let member = |at: usize| Member {
            id: IDS[at],
            peer_urls: urls(if self.beginning == Beginning::AllHaveMoved {
                at + 10
            } else {
                at
            }),
            is_learner: at == 2 && self.beginning == Beginning::TwoVotersAndALearner,
            ..Member::default()
        };
        let mut cluster = Cluster::from_members(ClusterId(1), (0..COPY).map(member));
        for change in own.log[..own.applied]
            .iter()
            .filter_map(|(_, entry)| entry.change())
        {
            cluster.apply_conf_change(&change).expect("a valid change");
        }
        cluster
    }

    fn is_quorum(&mut self, at: usize, own: &Process, group: &[usize]) -> bool {
        let key = (at, own.clone(), group.to_vec());
        if let Some(known) = self.quorums.get(&key) {
            return *known;
        }
        let pending = own.log[own.applied..].iter().filter_map(|it| it.1.change());
        let group = Vec::from_iter(group.iter().map(|it| (IDS[*it], *it)));
        let result = is_quorum(&self.cluster(own), pending, (IDS[at], at), &group);
        *self.quorums.entry(key).or_insert(result)
    }

    fn elect(
        &mut self,
        state: &State,
        at: usize,
        group: &[usize],
    ) -> Result<Option<State>, String> {
        let (own, voters) = (&state.processes[at], || {
            group.iter().map(|it| &state.processes[*it])
        });
        if own.leads || voters().any(|it| it.end() > own.end()) || !self.is_quorum(at, own, group) {
            return Ok(None);
        }
        let term = voters().map(|it| it.term).max().unwrap_or(0) + 1;
        require(
            own.log.starts_with(&state.committed),
            at,
            "leads without a committed entry",
        )?;
        require(
            state
                .processes
                .iter()
                .flat_map(|it| &it.log)
                .all(|it| it.0 != term),
            at,
            "is the second leader of a term",
        )?;
        let mut next = state.clone();
        for voter in group {
            (next.processes[*voter].term, next.processes[*voter].leads) = (term, *voter == at);
        }
        next.processes[at].log.push((term, Entry::Write));
        Ok(Some(next))
    }

    fn replicate(&mut self, state: &State, at: usize, group: &[usize]) -> Result<State, String> {
        let (own, mut next) = (&state.processes[at], state.clone());
        for other in group.iter().filter(|other| **other != at) {
            let applied = own.applied.max(state.processes[*other].applied);
            next.processes[*other] = Process {
                leads: false,
                applied,
                ..own.clone()
            };
        }
        if self.is_quorum(at, own, group) {
            require(
                own.log.starts_with(&state.committed),
                at,
                "overwrites a committed entry",
            )?;
            (next.committed, next.processes[at].applied) = (own.log.clone(), own.log.len());
        }
        Ok(next)
    }

    /// A leader proposes a change only when it has applied the last one, and an entry of its term.
    fn entries(&self, own: &Process, processes: usize) -> Vec<Entry> {
        let mut entries = vec![Entry::Write];
        if own.applied == own.log.len() {
            let cluster = self.cluster(own);
            entries.extend(
                (0..processes)
                    .filter(|at| cluster.members[&IDS[*at]].peer_urls != urls(*at))
                    .map(Entry::Move),
            );
            entries.extend(cluster.learners().map(|_| Entry::PromoteThird));
        }
        entries
    }
}

impl System for Copies {
    type State = State;

    fn first_state(&mut self) -> State {
        State {
            processes: vec![Process::default(); COPY],
            committed: Vec::new(),
        }
    }

    fn successors(&mut self, state: &State) -> Result<Successors<State>, String> {
        let (mut out, count) = (Successors::default(), state.processes.len());
        if count == COPY {
            let mut next = state.clone();
            next.processes.push(Process {
                leads: false,
                ..state.processes[0].clone()
            });
            out.automatic.push(((0, "is copied"), next));
        }
        for (at, own) in state.processes.iter().enumerate() {
            for group in subsets(count, at).filter(|it| !(it.contains(&0) && it.contains(&COPY))) {
                out.faults.extend(
                    self.elect(state, at, &group)?
                        .map(|next| ((at, "is elected"), next)),
                );
                if own.leads && group.iter().all(|it| state.processes[*it].term <= own.term) {
                    out.automatic
                        .push(((at, "replicates"), self.replicate(state, at, &group)?));
                }
            }
            for entry in own
                .leads
                .then(|| self.entries(own, count))
                .into_iter()
                .flatten()
            {
                let mut next = state.clone();
                next.processes[at].log.push((own.term, entry));
                out.faults.push((
                    (
                        at,
                        if entry == Entry::Write {
                            "appends a write"
                        } else {
                            "appends a change"
                        },
                    ),
                    next,
                ));
            }
        }
        Ok(out)
    }

    fn is_whole(&self, state: &State) -> bool {
        !state.committed.is_empty()
    }

    fn must_heal(&self, state: &State) -> bool {
        state.processes.iter().any(|it| it.leads)
    }
}
