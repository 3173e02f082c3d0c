//! Checks Raft's safety properties after every step: one leader per term, one vote per term, log matching and
//! leader completeness. (The model checks state machine safety.)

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
    /// (index, term) → term of the entry before it, and checksum of the content.
    entries: BTreeMap<(LogIndex, Term), (Option<Term>, u32)>,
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

impl Safety {
    /// Checks a member that was just elected.
    pub fn elected(&mut self, core: &RawNode<MemStorage>, model: &Model) -> Result<(), String> {
        let (id, term) = (core.id(), core.term());
        let first = *self.leaders.entry(term).or_insert(id);
        if first != id {
            return Err(format!("two leaders in term {term}: {first:x} and {id:x}"));
        }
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

    fn matches(&mut self, entry: &Entry, before: Option<Term>) -> Result<(), String> {
        let mut sum = entry.entry_type as u32;
        for byte in &entry.data {
            sum = sum.rotate_left(5) ^ u32::from(*byte).wrapping_mul(0x9e37_79b1);
        }
        let known = self
            .entries
            .entry((entry.index, entry.term))
            .or_insert((before, sum));
        let chain = known.0.is_none() || before.is_none() || known.0 == before;
        if !chain || known.1 != sum {
            return Err(format!(
                "logs do not match: entry {} of term {} differs, or what is before it",
                entry.index, entry.term
            ));
        }
        known.0 = known.0.or(before);
        Ok(())
    }
}
