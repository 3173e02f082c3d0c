//! The load of one serving thread in one period. Counting allocates nothing once the rows have their buffers.

use std::hash::BuildHasher;
use std::sync::Arc;

use bytes::Bytes;
use ferrite_proto::ferritepb::{Client, ClientLoad, KeyLoad, Load, LoadResponse, SlowRequest};
use foldhash::quality::RandomState;

use super::heaviest::Heaviest;

/// Keys, users and user agents are cut after this many bytes, which bounds the size of a row.
const NAME_BYTES_MAX: usize = 128;
/// Levels of a key that form its prefix. Two distinguish the resources of Kubernetes: `/registry/pods/`.
const PREFIX_LEVELS: usize = 2;
/// Slow requests that a thread keeps for a period.
const SLOWEST_MAX: usize = 20;

/// Returns the part of a name that a row keeps.
pub fn cut(name: &[u8]) -> &[u8] {
    &name[..name.len().min(NAME_BYTES_MAX)]
}

/// Returns the prefix under which a key is counted. A leading slash ends no level.
pub fn prefix_of(key: &[u8]) -> &[u8] {
    let key = cut(key);
    let slashes = (1..key.len()).filter(|at| key[*at] == b'/');
    slashes
        .take(PREFIX_LEVELS)
        .last()
        .map_or(key, |at| &key[..=at])
}

/// One user on one connection.
#[derive(Clone, Copy)]
pub struct ClientName<'a> {
    /// All calls of a connection share this allocation.
    pub address: &'a Arc<str>,
    /// Empty if unknown.
    pub user: &'a str,
    /// The header as it was sent.
    pub user_agent: &'a [u8],
}

impl ClientName<'_> {
    /// Copies the name into a message.
    pub fn to_proto(self) -> Client {
        let text = |bytes| String::from_utf8_lossy(cut(bytes)).into_owned();
        Client {
            user: text(self.user.as_bytes()),
            address: self.address.to_string(),
            user_agent: text(self.user_agent),
        }
    }
}

/// What a load is counted for.
#[derive(Clone, Copy)]
pub struct Subject<'a> {
    /// Who causes it.
    pub client: ClientName<'a>,
    /// A key or the start of a range; empty if there is none.
    pub key: &'a [u8],
    /// The rows in which it is counted.
    pub rows: Rows,
}

/// The rows in which a load is counted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Rows {
    /// The total, and those of the client, the prefix and the key.
    All,
    /// All but that of the key, which is the start of a range.
    Range,
    /// Those of the prefix and the key. The client's bytes are counted when they are sent, without a key.
    Events,
}

#[derive(Clone, Default)]
struct KeyRow {
    name: Vec<u8>,
    load: Load,
}

#[derive(Clone, Default)]
struct ClientRow {
    /// Keeps the allocation, so that no other connection gets the same address in memory.
    address: Arc<str>,
    user: Vec<u8>,
    user_agent: Vec<u8>,
    load: Load,
    /// The winner of a weighted majority vote (Boyer and Moore) among its prefixes, and the weight by which it leads.
    prefix: Vec<u8>,
    lead: u64,
}

impl ClientRow {
    fn reset(&mut self, client: ClientName<'_>) {
        self.address = Arc::clone(client.address);
        cut(client.user.as_bytes()).clone_into(&mut self.user);
        cut(client.user_agent).clone_into(&mut self.user_agent);
        self.prefix.clear();
        (self.load, self.lead) = (Load::default(), 0);
    }

    fn vote(&mut self, prefix: &[u8], weight: u64) {
        if self.prefix == prefix {
            self.lead = self.lead.saturating_add(weight);
            return;
        }
        if weight > self.lead {
            prefix.clone_into(&mut self.prefix);
        }
        self.lead = self.lead.abs_diff(weight);
    }
}

/// The counts of one thread.
#[derive(Default)]
pub(super) struct Tally {
    hasher: RandomState,
    total: Load,
    clients: Heaviest<ClientRow>,
    prefixes: Heaviest<KeyRow>,
    keys: Heaviest<KeyRow>,
    /// The slowest first.
    slowest: Vec<SlowRequest>,
}

impl Tally {
    pub(super) fn count(&mut self, subject: Subject<'_>, load: &Load) {
        let (weight, prefix) = (load.weight(), prefix_of(subject.key));
        let client = subject.client;
        let connection = Arc::as_ptr(client.address).addr();
        let hash = self.hasher.hash_one((connection, client.user));
        let row = self.clients.add(hash, weight, |row| row.reset(client));
        if subject.rows != Rows::Events {
            self.total.add(load);
            row.load.add(load);
        }
        if prefix.is_empty() {
            return;
        }
        row.vote(prefix, weight);
        let count = |table: &mut Heaviest<KeyRow>, name: &[u8]| {
            let row = table.add(self.hasher.hash_one(name), weight, |row| {
                name.clone_into(&mut row.name);
                row.load = Load::default();
            });
            row.load.add(load);
        };
        count(&mut self.prefixes, prefix);
        if subject.rows != Rows::Range {
            count(&mut self.keys, cut(subject.key));
        }
    }

    /// Keeps a request of this duration if it is among the slowest.
    pub(super) fn offer_slow(&mut self, micros: u64, describe: impl FnOnce() -> SlowRequest) {
        let last = self.slowest.get(SLOWEST_MAX - 1);
        if last.is_some_and(|last| last.micros >= micros) {
            return;
        }
        self.slowest.truncate(SLOWEST_MAX - 1);
        let place = self.slowest.partition_point(|other| other.micros >= micros);
        self.slowest.insert(place, describe());
    }

    /// Copies the counts into a message, unsorted.
    pub(super) fn to_proto(&self) -> LoadResponse {
        let key = |row: &KeyRow| KeyLoad {
            name: Bytes::copy_from_slice(&row.name),
            load: Some(row.load),
        };
        let client = |row: &ClientRow| {
            let name = ClientName {
                address: &row.address,
                user: &String::from_utf8_lossy(&row.user),
                user_agent: &row.user_agent,
            };
            ClientLoad {
                client: Some(name.to_proto()),
                load: Some(row.load),
                prefix: Bytes::copy_from_slice(&row.prefix),
            }
        };
        LoadResponse {
            total: Some(self.total),
            clients: self.clients.rows().map(client).collect(),
            prefixes: self.prefixes.rows().map(key).collect(),
            keys: self.keys.rows().map(key).collect(),
            slowest: self.slowest.clone(),
            ..LoadResponse::default()
        }
    }

    pub(super) fn clear(&mut self) {
        self.total = Load::default();
        self.clients.clear();
        self.prefixes.clear();
        self.keys.clear();
        self.slowest.clear();
    }
}
