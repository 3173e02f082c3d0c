//! All that a witness keeps on disk.

use std::collections::{BTreeMap, BTreeSet};

use ferrite_membership::bootstrap::BOOTSTRAP_TERM;
use ferrite_membership::{Cluster, ClusterId, DowngradeInfo, Member, Version};
use ferrite_proto::{LogIndex, MemberId, Term};
use prost::Message as _;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::log::{Log, Position};

/// The durable state.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Record {
    /// The ID of the witness.
    pub id: MemberId,
    /// Its term.
    pub term: Term,
    pub(crate) vote: MemberId,
    /// It has acknowledged entries that only the leader is known to have.
    pub has_one_copy: bool,
    /// The membership after the committed entry.
    #[serde(with = "Membership")]
    pub cluster: Cluster,
    #[serde(serialize_with = "encode_log", deserialize_with = "decode_log")]
    pub(crate) log: Log,
}

/// What a witness must sync before it responds.
#[derive(Debug, Clone, PartialEq)]
pub enum Write {
    /// Its whole state.
    Record(Box<Record>),
    /// The term and the index of a committed entry. [`Record::commit`] adds it to the last whole state.
    Commit(Term, LogIndex),
}

impl Record {
    /// The state of a witness that bootstraps `cluster`, or that joins it if it has no members.
    pub fn new(id: MemberId, cluster: Cluster) -> Record {
        let index = cluster.members.len() as u64;
        let term = if index == 0 {
            Term::ZERO
        } else {
            BOOTSTRAP_TERM
        };
        Record {
            id,
            term,
            vote: MemberId::NONE,
            has_one_copy: false,
            cluster,
            log: Log::after(Position {
                term,
                index: LogIndex(index),
            }),
        }
    }

    /// The term and the index of the last committed entry.
    pub fn committed(&self) -> (Term, LogIndex) {
        (self.log.committed.term, self.log.committed.index)
    }

    /// Moves on to a committed entry. No entry up to it may change the membership.
    pub fn commit(&mut self, term: Term, index: LogIndex) {
        if self.log.term(index) == Some(term) {
            self.log.commit(index);
        } else if index > self.log.committed.index {
            self.log = Log::after(Position { term, index });
        }
    }

    /// The term and the index of the last entry.
    pub fn last(&self) -> (Term, LogIndex) {
        (self.log.last().term, self.log.last().index)
    }
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Cluster")]
struct Membership {
    id: ClusterId,
    members: BTreeMap<MemberId, Member>,
    removed: BTreeSet<MemberId>,
    successors: BTreeMap<MemberId, Member>,
    #[serde(skip)]
    refused_voters: BTreeSet<MemberId>,
    #[serde(serialize_with = "encode_version", deserialize_with = "decode_version")]
    version: Option<Version>,
    downgrade: Option<DowngradeInfo>,
    #[serde(skip)]
    max_learners: usize,
}

fn encode_version<S: Serializer>(version: &Option<Version>, to: S) -> Result<S::Ok, S::Error> {
    version.map(|it| it.to_string()).serialize(to)
}

fn decode_version<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Version>, D::Error> {
    Ok(Option::<String>::deserialize(from)?.and_then(|text| text.parse().ok()))
}

fn encode_log<S: Serializer>(log: &Log, to: S) -> Result<S::Ok, S::Error> {
    log.encode_to_vec().serialize(to)
}

fn decode_log<'de, D: Deserializer<'de>>(from: D) -> Result<Log, D::Error> {
    Log::decode(&*Vec::<u8>::deserialize(from)?).map_err(D::Error::custom)
}
