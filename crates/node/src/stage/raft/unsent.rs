//! Forwarded proposals that the transport has returned, and when proposing them again is safe.
//!
//! The transport returns a message only if no byte of it has left the process, so no log can contain this copy. But a proposal
//! may have been repeated in a later term while the message waited, and that copy may be applied. A returned entry therefore
//! counts only for the term of its message.

use std::collections::BTreeSet;

use bytes::Bytes;
use ferrite_injected_bugs::injected_bug;
use ferrite_proto::Term;
use ferrite_proto::raftpb::{ConfChange, EntryType, Message};
use prost::Message as _;

use super::{Effects, RaftStage};

/// What was returned since the last tick. Waiting for the tick keeps a member without a connection from spinning.
#[derive(Debug, Clone, Default)]
pub(super) struct Unsent {
    /// The term and the data of each request.
    requests: BTreeSet<(Term, Bytes)>,
    changes: Vec<ConfChange>,
}

impl Unsent {
    pub(super) fn push(&mut self, message: Message) {
        for entry in message.entries {
            if entry.entry_type == EntryType::EntryConfChange as i32 {
                self.changes.extend(ConfChange::decode(entry.data));
            } else {
                self.requests.insert((message.term, entry.data));
            }
        }
    }
}

impl<R> RaftStage<R> {
    /// Repeats the returned proposals for which a client of this member still waits.
    pub(super) fn repeat_unsent(&mut self, effects: &mut Effects<R>) {
        let Unsent { requests, changes } = std::mem::take(&mut self.unsent);
        // A membership change is repeated only here, so the returned copy is its only one.
        for change in changes {
            if let Some(at) = (self.proposed_changes.iter()).position(|it| it.id == change.id) {
                let checked_at = self.proposed_changes.remove(at).checked_at;
                self.hold_change(change, checked_at, effects);
            }
        }
        if requests.is_empty() {
            return;
        }
        let is_returned = |term, data: &Bytes| {
            requests.contains(&(term, data.clone())) || injected_bug!("repeat-sent")
        };
        effects.lost.extend(self.unconfirmed.take_if(is_returned));
    }
}
