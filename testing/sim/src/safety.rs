//! Checks Raft's safety properties after every step: one election per term, one vote per term, log matching,
//! leader completeness, and the membership by which the core counts. (The model checks state machine safety.)

use std::collections::BTreeMap;

use ferrite_node::stage::raft::PersistJob;
use ferrite_proto::raftpb::{Entry, Message, MessageType};
use ferrite_proto::{LogIndex, MemberId, Term};
use ferrite_raft::{MemStorage, RawNode, Storage, StorageError};

use crate::model::Model;

/// The terms in a member's log by index, as it was last written.
pub type Shadow = BTreeMap<LogIndex, Term>;

/// See the module documentation.
#[derive(Debug, Default)]
pub struct Safety {
    leaders: BTreeMap<Term, MemberId>,
    votes: BTreeMap<(MemberId, Term), MemberId>,
    /// (index, term) → term of the entry before it, and the entry.
    entries: BTreeMap<(LogIndex, Term), (Option<Term>, Entry)>,
}

/// Returns the terms in a recovered log.
pub fn shadow_of(storage: &MemStorage) -> Shadow {
    let mut shadow: Shadow = storage
        .log()
        .iter()
        .map(|entry| (entry.index, entry.term))
        .collect();
    let before = storage.first_index() - 1;
    if let Ok(term) = storage.term(before) {
        shadow.insert(before, term);
    }
    assert!(
        shadow.values().is_sorted(),
        "the terms of a recovered log fall: {shadow:?}"
    );
    shadow
}

/// Checks that the core has the voters and learners of the committed log: at the index of its configuration, and at its applied
/// index if that is higher.
pub fn check_membership(core: &RawNode<MemStorage>, model: &Model) -> Result<(), String> {
    let config = core.config();
    let (voters, learners) = (&config.voters.incoming.0, &config.learners);
    let (own, applied) = (core.config_index(), core.basic_status().applied);
    for index in [own, own.max(applied)] {
        let wanted = model.members_at(index.0);
        let is_equal = wanted.is_some_and(|members| {
            let ids = |is_learner| members.iter().filter(move |it| *it.1 == is_learner);
            ids(false).map(|it| it.0).eq(voters) && ids(true).map(|it| it.0).eq(learners)
        });
        if !is_equal {
            return Err(format!(
                "the core has voters {voters:x?} and learners {learners:x?} at index {index}, the log has members {wanted:x?}"
            ));
        }
    }
    Ok(())
}

impl Safety {
    /// Checks that a term has one election. A second one is a violation also if the same member wins it, because that member
    /// may write other entries at the same indexes.
    pub fn wins(&mut self, id: MemberId, term: Term) -> Result<(), String> {
        match self.leaders.insert(term, id) {
            Some(first) => Err(format!(
                "two elections in term {term}: of {first:x} and of {id:x}"
            )),
            None => Ok(()),
        }
    }

    /// Checks a member that was just elected.
    pub fn elected(&mut self, core: &RawNode<MemStorage>, model: &Model) -> Result<(), String> {
        let (id, term) = (core.id(), core.term());
        self.wins(id, term)?;
        let index = model.committed_by(term.0);
        let Some(wanted) = model.term(index) else {
            return Ok(());
        };
        match core.entry_term(LogIndex(index)) {
            Ok(found) if found == Term(wanted) => Ok(()),
            Err(StorageError::Compacted) => Ok(()),
            Ok(found) => Err(format!(
                "leader {id:x} of term {term} has entry {index} of term {found}, committed is one of term {wanted}"
            )),
            Err(error) => Err(format!(
                "leader {id:x} of term {term} lacks committed entry {index}: {error}"
            )),
        }
    }

    /// Checks a message that is sent, or returned to its sender because a write is durable. (A vote request is not
    /// a vote: the candidate's own vote counts only once it is durable.)
    pub fn sends(&mut self, message: &Message) -> Result<(), String> {
        if message.msg_type() != MessageType::MsgVoteResp || message.reject {
            return Ok(());
        }
        let candidate = message.to;
        let (voter, term) = (message.from, message.term);
        let first = *self.votes.entry((voter, term)).or_insert(candidate);
        if first != candidate {
            return Err(format!(
                "{voter:x} votes for {first:x} and for {candidate:x} in term {term}"
            ));
        }
        Ok(())
    }

    /// Checks a write to a member's log.
    pub fn persists(&mut self, shadow: &mut Shadow, job: &PersistJob) -> Result<(), String> {
        if let Some(metadata) = job
            .snapshot
            .as_ref()
            .and_then(|snapshot| snapshot.metadata.as_ref())
        {
            shadow.clear();
            shadow.insert(metadata.index, metadata.term);
        }
        if let Some(first) = job.entries.first() {
            shadow.split_off(&first.index);
        }
        for entry in &job.entries {
            let before = entry
                .index
                .0
                .checked_sub(1)
                .map(LogIndex)
                .and_then(|index| shadow.get(&index).copied());
            self.matches(entry, before)?;
            shadow.insert(entry.index, entry.term);
        }
        Ok(())
    }

    /// Checks that equal index and term mean equal bytes, and an equal term of the entry `before` it where that is known.
    pub fn matches(&mut self, entry: &Entry, before: Option<Term>) -> Result<(), String> {
        let known = self
            .entries
            .entry((entry.index, entry.term))
            .or_insert_with(|| (before, entry.clone()));
        let chain = known.0.is_none() || before.is_none() || known.0 == before;
        if !chain || known.1 != *entry {
            return Err(format!(
                "logs do not match: entry {} of term {} differs, or what is before it",
                entry.index, entry.term
            ));
        }
        known.0 = known.0.or(before);
        Ok(())
    }
}
