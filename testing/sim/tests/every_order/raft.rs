//! The raft of the models with `--join`. It has terms, entries that are not committed, and members that do not know of a commit.
//!
//! As in etcd, a member counts quorums by the membership that it has applied.

use ferrite_lifecycle::join::place::Place;
use ferrite_proto::{MemberId, Term};

use crate::logs::{BOOTSTRAPPED, Entry, LogId, Logs};
use crate::member::{self, id_at};
use crate::search::{Action, require, subsets};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Node {
    pub id: MemberId,
    pub term: Term,
    pub log: LogId,
    /// The part of the log that it knows to be committed.
    pub applied: LogId,
    pub leads: bool,
    /// It sends and receives raft messages.
    pub takes_part: bool,
}

impl Node {
    /// What a start reads from its disk.
    pub fn place(&self, logs: &Logs) -> Place {
        let applied = &logs[self.applied];
        Place {
            applied: applied.cluster.clone(),
            applied_index: applied.end().1,
            ..member::place(self.id, &logs[self.log].cluster, logs[self.log].end())
        }
    }

    pub fn stop(&mut self) {
        (self.leads, self.takes_part) = (false, false);
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Raft {
    pub nodes: Vec<Node>,
    pub committed: LogId,
}

impl Raft {
    /// All members have the bootstrap and an entry of the first one, which leads.
    pub fn new(logs: &mut Logs) -> Raft {
        let (term, first) = (Term(2), Entry::Leader(Term(2)));
        let log = logs.append(BOOTSTRAPPED, &first).expect("a log");
        let node = |at| Node {
            id: id_at(at),
            term,
            log,
            applied: log,
            leads: at == 0,
            takes_part: true,
        };
        Raft {
            nodes: (0..logs[log].cluster.members.len()).map(node).collect(),
            committed: log,
        }
    }

    fn is_quorum(&self, logs: &Logs, at: usize, counts: impl Fn(usize, &Node) -> bool) -> bool {
        let voters = || logs[self.nodes[at].applied].cluster.voters();
        let has =
            |id| (self.nodes.iter().enumerate()).any(|(at, it)| it.id == id && counts(at, it));
        voters().any(|it| it.id == self.nodes[at].id)
            && voters().filter(|it| has(it.id)).count() > voters().count() / 2
    }

    /// The states in which a smallest quorum has elected this member.
    pub fn elections(&self, logs: &mut Logs, at: usize) -> Result<Vec<Raft>, String> {
        let (own, mut all) = (self.nodes[at], Vec::new());
        let cluster = &logs[own.applied].cluster;
        if own.leads || cluster.witnesses().any(|it| it.id == own.id) {
            return Ok(all);
        }
        let size = cluster.voters().count() / 2 + 1;
        for group in subsets(self.nodes.len(), at).filter(|it| it.len() == size) {
            let grants = |at: usize, it: &Node| {
                group.contains(&at) && it.takes_part && logs[it.log].end() <= logs[own.log].end()
            };
            if !self.is_quorum(logs, at, grants) {
                continue;
            }
            let term = (group.iter().map(|it| self.nodes[*it].term).max()).unwrap_or_default() + 1;
            let is_complete = logs.contains(own.log, self.committed);
            require(is_complete, at, "leads without a committed entry")?;
            let is_first = self.nodes.iter().all(|it| logs[it.log].term != term);
            require(is_first, at, "is the second leader of a term")?;
            let mut next = self.clone();
            for voter in group {
                (next.nodes[voter].term, next.nodes[voter].leads) = (term, voter == at);
            }
            next.nodes[at].log = logs.append(own.log, &Entry::Leader(term))?;
            all.push(next);
        }
        Ok(all)
    }

    /// A leader appends an entry once it has applied all others.
    pub fn append(&self, logs: &mut Logs, at: usize, entry: &Entry) -> Option<Raft> {
        let own = Some(self.nodes[at]).filter(|it| it.leads && it.applied == it.log)?;
        let mut next = self.clone();
        next.nodes[at].log = logs.append(own.log, entry).ok()?;
        Some(next)
    }

    /// The leader's log and commit index reach another member.
    pub fn replicate(&self, logs: &Logs, at: usize, to: usize) -> Option<Raft> {
        let (own, other, mut next) = (self.nodes[at], self.nodes[to], self.clone());
        let is_newer = logs[own.applied].length > logs[other.applied].length;
        next.nodes[to] = Node {
            id: other.id,
            applied: if is_newer { own.applied } else { other.applied },
            leads: false,
            ..own
        };
        let is_heard =
            own.leads && own.id != other.id && other.takes_part && other.term <= own.term;
        (is_heard && next.nodes[to] != other).then_some(next)
    }

    /// The leader commits its log if a quorum has it.
    pub fn commit(&self, logs: &Logs, at: usize) -> Result<Option<Raft>, String> {
        let own = self.nodes[at];
        if !own.leads
            || own.applied == own.log
            || !self.is_quorum(logs, at, |_, it| it.log == own.log)
        {
            return Ok(None);
        }
        let mut next = self.clone();
        next.nodes[at].applied = own.log;
        if !logs.contains(self.committed, own.log) {
            let is_continued = logs.contains(own.log, self.committed);
            require(is_continued, at, "overwrites a committed entry")?;
            next.committed = own.log;
        }
        Ok(Some(next))
    }

    /// The steps of a leader that are no faults.
    pub fn steps(&self, logs: &Logs) -> Result<Vec<(Action, Raft)>, String> {
        let (all, mut steps) = (0..self.nodes.len(), Vec::new());
        for at in all.clone().filter(|at| self.nodes[*at].leads) {
            steps.extend(self.commit(logs, at)?.map(|it| ((at, "commits"), it)));
            for to in all.clone() {
                steps.extend(self.replicate(logs, at, to).map(|it| ((to, "follows"), it)));
            }
        }
        Ok(steps)
    }
}
