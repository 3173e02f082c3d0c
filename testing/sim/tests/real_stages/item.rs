//! What waits in the queues between stages and between members.

use bytes::Bytes;
use ferrite_node::stage::raft::{ApplyJob, Input, PersistJob};
use ferrite_proto::raftpb::{Message, Snapshot};
use ferrite_proto::walpb;

use crate::checks::Fact;
use crate::table::{Id, Ignored, Table};

/// Most members in a model.
pub const MEMBERS_MAX: usize = 4;

#[derive(Debug, Clone)]
pub enum Item {
    /// For the raft stage. A read carries the highest index that any member had applied when it began.
    Raft(Input<u64>),
    /// The election timeout of a follower has ended, or a leader has missed its quorum.
    Timeout,
    /// A follower has not heard from its leader for an election timeout, and would vote for another.
    LeaderSilent,
    /// Inputs that the raft stage handles in one step.
    Batch(Vec<Id>),
    Persist(PersistJob),
    Record(walpb::Snapshot),
    Apply(ApplyJob),
    Install(Snapshot),
    /// The log stage passes the next input to the commit stage.
    PassCommit,
    /// The commit stage handles its next input.
    Commit,
    /// The apply stage handles the next report of the commit stage.
    Committed,
    /// The transport reads the database for this message.
    Send(Message),
    /// A database, and a hash of it.
    Database(Message, u64, Ignored<Bytes>),
    /// A power failure, and the next start.
    Restart,
}

impl Item {
    /// A few words for a trace.
    pub fn describe(&self) -> String {
        match self {
            Item::Raft(Input::Peer(message)) | Item::Database(message, ..) => format!(
                "{:?} of term {}, index {}, commit {}, {} entries{}",
                message.msg_type(),
                message.term,
                message.index,
                message.commit,
                message.entries.len(),
                if message.reject { ", rejected" } else { "" }
            ),
            Item::Persist(job) => format!("{:?}, {} entries", job.hard_state, job.entries.len()),
            Item::Apply(job) => format!("up to {:?}", job.entries.last().map(|it| it.index)),
            other => format!("{other:?}").chars().take(40).collect(),
        }
    }
}

/// A queue of one member. Without a delay they run in this order, so a member ends its work before it gets a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Stage {
    /// Its inputs are handled as one batch.
    Raft,
    Log,
    /// The jobs that the log stage has completed, before the raft stage hears of them.
    Synced,
    Apply,
    Commit,
    /// Messages to this member.
    Link(u8),
    /// Databases for this member. They have a connection of their own.
    Transfer(u8),
}

/// The result of one input.
#[derive(Default)]
pub struct Outcome {
    /// The next state of the stages that have handled it.
    pub next: Id,
    pub outputs: Vec<(Stage, Id)>,
    /// What the checks learn, as a number in [`Tables::facts`].
    pub facts: Option<Id>,
    /// The requests that were answered.
    pub answered: u8,
}

#[derive(Default)]
pub struct Tables {
    pub items: Table<Item>,
    pub facts: Table<Vec<Fact>>,
}

impl Tables {
    pub fn outcome(&mut self, next: Id, outputs: Vec<(Stage, Item)>, facts: Vec<Fact>) -> Outcome {
        let numbered = |(stage, item)| (stage, self.items.insert(item));
        Outcome {
            next,
            outputs: outputs.into_iter().map(numbered).collect(),
            facts: (!facts.is_empty()).then(|| self.facts.insert(facts)),
            answered: 0,
        }
    }
}

/// The bit of a request in a set. Only the IDs of writes are this small.
pub fn request_bit(id: u64) -> u8 {
    if id < 8 { 1 << id } else { 0 }
}
