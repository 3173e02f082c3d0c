//! A log without values: the terms of its indexes, and the entries about the membership.

use ferrite_proto::raftpb::Entry;
use ferrite_proto::{LogIndex, Term};
use prost::Message;

/// The term and the index of an entry, ordered as an election orders logs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Message)]
#[prost(prost_path = "ferrite_proto::typed_fields::proto3")]
pub(crate) struct Position {
    #[prost(group, required, tag = "1")]
    pub(crate) term: Term,
    #[prost(group, required, tag = "2")]
    pub(crate) index: LogIndex,
}

/// Its size depends only on the terms and the changes after the committed entry.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Log {
    #[prost(message, required, tag = "1")]
    pub(crate) committed: Position,
    /// The last entry of each later term.
    #[prost(message, repeated, tag = "2")]
    ends: Vec<Position>,
    /// The later entries that have data.
    #[prost(message, repeated, tag = "3")]
    pub(crate) changes: Vec<Entry>,
}

impl Log {
    pub(crate) fn after(committed: Position) -> Log {
        Log {
            committed,
            ..Log::default()
        }
    }

    pub(crate) fn last(&self) -> Position {
        self.ends.last().copied().unwrap_or(self.committed)
    }

    /// The term of the committed entry or a later one.
    pub(crate) fn term(&self, index: LogIndex) -> Option<Term> {
        let end = [&self.committed]
            .into_iter()
            .chain(&self.ends)
            .find(|end| end.index >= index);
        end.filter(|_| index >= self.committed.index)
            .map(|end| end.term)
    }

    /// Drops the entries after `index`.
    pub(crate) fn truncate(&mut self, index: LogIndex) {
        if let Some(term) = self.term(index) {
            self.ends.retain(|end| end.index < index);
            self.ends
                .extend((index > self.committed.index).then_some(Position { term, index }));
            self.changes.retain(|entry| entry.index <= index);
        }
    }

    /// Adds an entry whose predecessor is in the log. It replaces a different one, with all that follow.
    pub(crate) fn put(&mut self, entry: Entry) {
        if entry.index > self.committed.index && self.term(entry.index) != Some(entry.term) {
            self.truncate(entry.index - 1);
            self.ends.pop_if(|end| end.term == entry.term);
            self.ends.push(Position {
                term: entry.term,
                index: entry.index,
            });
            self.changes
                .extend(Some(entry).filter(|it| !it.data.is_empty()));
        }
    }

    /// Commits up to `index`, and returns the changes before it.
    pub(crate) fn commit(&mut self, index: LogIndex) -> Vec<Entry> {
        let Some(term) = self.term(index) else {
            return Vec::new();
        };
        self.committed = Position { term, index };
        self.ends.retain(|end| end.index > index);
        self.changes
            .extract_if(.., |entry| entry.index <= index)
            .collect()
    }
}
