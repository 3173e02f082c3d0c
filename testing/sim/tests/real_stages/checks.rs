//! What must hold in every order of events. The checks see only what the stages state and emit.

use std::collections::{BTreeMap, BTreeSet};

use ferrite_proto::raftpb::ConfState;
use ferrite_proto::{LogIndex, MemberId, Term};

/// Something that a stage has done.
#[derive(Debug, Clone)]
pub enum Fact {
    /// A member has voted, or has asked for votes.
    Voted {
        voter: MemberId,
        term: Term,
        candidate: MemberId,
    },
    /// A member has won an election, with the terms of the entries that it has in memory.
    Elected(Term, BTreeMap<LogIndex, Term>),
    /// A log gets an entry. Its data is empty or unique.
    Logged(LogIndex, Term, Vec<u8>),
    /// A member in the term `seen_in` takes an entry for committed.
    Committed {
        index: LogIndex,
        term: Term,
        seen_in: Term,
    },
    /// An apply stage has this revision at this index.
    Applied(LogIndex, i64),
    /// An apply stage has this membership from this index on.
    Membership(LogIndex, ConfState),
    /// A core counts quorums by this membership, which it takes for that of this index.
    Counts(LogIndex, ConfState),
    /// A member has asked the leader for a read index with this context.
    AskedForRead(MemberId, Vec<u8>),
}

/// All facts of a run.
#[derive(Debug, Clone, Default)]
pub struct Record {
    votes: BTreeMap<(MemberId, Term), MemberId>,
    elections: BTreeSet<Term>,
    entries: BTreeMap<(LogIndex, Term), Vec<u8>>,
    /// The term of each committed entry, and the term in which it was first known as committed.
    committed: BTreeMap<LogIndex, (Term, Term)>,
    revisions: BTreeMap<LogIndex, i64>,
    memberships: BTreeMap<LogIndex, ConfState>,
    read_contexts: BTreeSet<(MemberId, Vec<u8>)>,
}

/// Stores the value of a key, or compares it with the stored one.
fn agrees<K: Ord, V: PartialEq + Clone>(known: &mut BTreeMap<K, V>, key: K, value: &V) -> bool {
    known.entry(key).or_insert_with(|| value.clone()) == value
}

impl Record {
    /// The highest index that a client may have been told of.
    pub fn applied(&self) -> LogIndex {
        self.revisions.keys().last().copied().unwrap_or_default()
    }

    /// Adds a fact, or returns the rule that it breaks.
    pub fn add(&mut self, fact: &Fact) -> Result<(), String> {
        let (holds, harm) = match fact {
            Fact::Voted {
                voter,
                term,
                candidate,
            } => (
                agrees(&mut self.votes, (*voter, *term), candidate),
                "a member votes twice in a term",
            ),
            Fact::Elected(term, _) if !self.elections.insert(*term) => {
                (false, "a term has a second election")
            }
            Fact::Elected(term, log) => (
                self.is_complete(*term, log),
                "a leader lacks a committed entry",
            ),
            Fact::Logged(index, term, data) => (
                agrees(&mut self.entries, (*index, *term), data),
                "entries with equal index and term differ",
            ),
            Fact::Committed {
                index,
                term,
                seen_in,
            } => {
                let known = self.committed.entry(*index).or_insert((*term, *seen_in));
                match known.0 == *term {
                    true => (
                        self.is_unique(*index, *term),
                        "a request is committed twice",
                    ),
                    false => (false, "a committed entry is replaced"),
                }
            }
            Fact::Applied(index, revision) => (
                agrees(&mut self.revisions, *index, revision),
                "members have different revisions at one index",
            ),
            Fact::Membership(index, members) => (
                agrees(&mut self.memberships, *index, members),
                "members have different memberships at one index",
            ),
            Fact::Counts(index, members) => (
                (self.memberships.range(..=index).last()).is_none_or(|(_, it)| it == members),
                "a core counts by another membership than the applied one",
            ),
            Fact::AskedForRead(member, context) => (
                self.read_contexts.insert((*member, context.clone())),
                "a read context is used twice, which misleads a leader of etcd 3.6",
            ),
        };
        (holds.then_some(())).ok_or_else(|| format!("{harm}: {fact:?}"))
    }

    /// Whether the leader of `term` has every entry that was committed before that term.
    fn is_complete(&self, term: Term, log: &BTreeMap<LogIndex, Term>) -> bool {
        let first = log.keys().next().copied().unwrap_or_default();
        let mut committed = self.committed.range(first..);
        committed.all(|(index, (of, seen_in))| *seen_in >= term || log.get(index) == Some(of))
    }

    fn is_unique(&self, index: LogIndex, term: Term) -> bool {
        let data = self.entries.get(&(index, term));
        let mut others = self.committed.iter().filter(|(other, _)| **other != index);
        data.is_none_or(Vec::is_empty)
            || others.all(|(other, (of, _))| self.entries.get(&(*other, *of)) != data)
    }
}
