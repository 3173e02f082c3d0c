//! All logs of a search, as a tree. A state refers to a log by its number.

use std::collections::BTreeMap;
use std::ops::Index;

use ferrite_lifecycle::history::{EMPTY_REVISION, History, has_published, mark_of};
use ferrite_lifecycle::rejoin::Change;
use ferrite_membership::{Cluster, Member};
use ferrite_proto::raftpb::{ConfChange, ConfChangeType};
use ferrite_proto::{LogIndex, MemberId, Term};

/// The number of a log.
pub type LogId = u32;

/// The log of a member that has joined, and has received nothing.
pub const JOINED: LogId = 0;
/// The log after a bootstrap.
pub const BOOTSTRAPPED: LogId = 1;
/// The log after a restore with the old token.
pub const RESTORED: LogId = 2;
/// A log of a cluster with another token.
pub const FOREIGN: LogId = 3;

/// An entry.
#[derive(Debug)]
pub enum Entry {
    /// Members publish their names. The number stands for the request ID.
    Publish(Vec<(MemberId, String)>, u8),
    Change(Change),
    /// An operator gives a member other peer URLs.
    Update(MemberId, Vec<String>),
    /// The first entry of the leader of a term.
    Leader(Term),
    /// A write of a client.
    Write,
}

/// A log, and what applying it gives.
#[derive(Clone, Default)]
pub struct Log {
    parent: LogId,
    pub length: u64,
    /// The term of its last entry, in the models that have terms.
    pub term: Term,
    pub history: History,
    pub cluster: Cluster,
}

impl Log {
    pub fn end(&self) -> (Term, LogIndex) {
        (self.term, LogIndex(self.length))
    }
}

pub struct Logs {
    all: Vec<Log>,
    children: BTreeMap<(LogId, String), LogId>,
}

impl Index<LogId> for Logs {
    type Output = Log;

    fn index(&self, id: LogId) -> &Log {
        &self.all[id as usize]
    }
}

impl Logs {
    pub fn new(listed: &Cluster, foreign: &Cluster) -> Logs {
        let root = |origin, mark, cluster: &Cluster| Log {
            parent: JOINED,
            length: 1,
            term: Term(1),
            history: History {
                origin: Some(origin),
                mark,
                parent_mark: None,
            },
            cluster: cluster.clone(),
        };
        Logs {
            all: vec![
                Log::default(),
                root(EMPTY_REVISION, None, listed),
                root(20, None, listed),
                root(EMPTY_REVISION, Some(7), foreign),
            ],
            children: BTreeMap::new(),
        }
    }

    /// Returns the log with one more entry, or why the members would disagree about that entry.
    pub fn append(&mut self, parent: LogId, entry: &Entry) -> Result<LogId, String> {
        let key = (parent, format!("{entry:?}"));
        if let Some(known) = self.children.get(&key) {
            return Ok(*known);
        }
        let before = &self[parent];
        let mut log = Log {
            parent,
            length: before.length + 1,
            ..before.clone()
        };
        match entry {
            Entry::Write => {}
            Entry::Publish(members, request) => {
                for (id, name) in members {
                    let published =
                        log.cluster
                            .set_attributes(*id, name.clone(), vec![name.clone()]);
                    published.map_err(|error| error.to_string())?;
                }
                let mark = mark_of(members[0].0, &before.cluster, &log.cluster, &[*request]);
                log.history.mark = log.history.mark.or(mark);
            }
            Entry::Leader(term) => log.term = *term,
            Entry::Update(id, peer_urls) => {
                let member = Member {
                    id: *id,
                    peer_urls: peer_urls.clone(),
                    ..Member::default()
                };
                let applied = log.cluster.apply_conf_change(&ConfChange {
                    id: 0,
                    change_type: ConfChangeType::ConfChangeUpdateNode as i32,
                    node_id: *id,
                    context: member.to_json().into(),
                });
                applied.map_err(|error| error.to_string())?;
            }
            Entry::Change(change) => {
                let applied = log.cluster.apply_conf_change(&change.encode());
                applied.map_err(|error| format!("{change:?} is refused: {error}"))?;
            }
        }
        self.all.push(log);
        Ok(*self
            .children
            .entry(key)
            .or_insert(self.all.len() as LogId - 1))
    }

    /// Whether a member has published itself in `log`, also if a later entry has removed it.
    pub fn has_publication(&self, mut log: LogId, id: MemberId) -> bool {
        while self[log].cluster.is_removed(id) {
            log = self[log].parent;
        }
        self[log].cluster.member(id).is_some_and(has_published)
    }

    /// Whether `log` begins with all of `prefix`.
    pub fn contains(&self, mut log: LogId, prefix: LogId) -> bool {
        while self[log].length > self[prefix].length {
            log = self[log].parent;
        }
        log == prefix
    }
}

/// What a leader does by this change.
pub fn name_of(change: &Change) -> &'static str {
    match change {
        Change::Add(_) => "adds a learner",
        Change::Remove(..) => "removes a member",
        Change::Promote(_) => "promotes a learner",
    }
}
