//! Examines the data directory of a killed member: the applied index in its database, the revision of its data, and
//! the revision that its log requires.
//!
//! etcd 3.5.0 to 3.5.2 can write the applied index to disk before the data of that entry (etcd issue 13766, known
//! bug KB-01). The database commits every 100 ms and asks for the index at that moment. The index may already
//! include an entry whose data is not written yet. If the member is killed before the next commit, it lacks that
//! entry after the restart and differs from the others from then on. The directory shows it before any server
//! starts: by the log, the index and the revision in the database do not match.

use std::ops::ControlFlow;
use std::path::Path;
use std::time::Duration;

use ferrite_mvcc::schema::{Bucket, BucketKey, CONSISTENT_INDEX};
use ferrite_proto::LogIndex;
use ferrite_proto::{etcdserverpb as pb, raftpb, walpb};
use ferrite_testkit::{Cluster, Member, ServerKind};
use ferrite_wal::Wal;
use prost::Message;

use crate::support::open_read_only;

/// The data directory of a stopped member. Its log must begin with the first entry. The cluster must have seen only
/// puts, transactions with a put in both branches, and requests that make no revision.
#[derive(Debug)]
pub struct Left {
    /// The applied index in the database.
    pub applied: u64,
    /// The revision of the newest write in the database.
    pub revision: i64,
    /// The revision that the log reaches with the entry `applied`.
    pub logged: i64,
    /// All entries of the log.
    pub entries: Vec<raftpb::Entry>,
}

impl Left {
    pub fn by(member: &Member) -> Self {
        assert!(member.pid().is_none(), "it runs");
        let entries = log_of(member.data_dir());
        let (applied, revision) = database(&member.data_dir().join("member/snap/db"));
        let writes = entries
            .iter()
            .take_while(|entry| entry.index <= LogIndex(applied))
            .filter(|entry| is_write(entry))
            .count();
        let logged = 1 + i64::try_from(writes).unwrap();
        Self {
            applied,
            // An empty key space is at revision 1.
            revision: revision.max(1),
            logged,
            entries,
        }
    }

    /// The number of writes that the database counts as applied but does not contain.
    pub fn missing(&self) -> i64 {
        self.logged - self.revision
    }

    /// The revision that the whole log reaches.
    pub fn last_revision(&self) -> i64 {
        let writes = self.entries.iter().filter(|entry| is_write(entry));
        1 + i64::try_from(writes.count()).unwrap()
    }

    /// Asserts that the other member's log has every applied entry, unchanged. The other member may be running.
    pub fn agrees_with_log_of(&self, other: &Member) {
        let other_log = log_of(other.data_dir());
        let mut compared = 0;
        for (mine, other) in self.entries.iter().zip(&other_log) {
            if mine.index > LogIndex(self.applied) {
                break;
            }
            assert_eq!(meaning(mine), meaning(other), "the logs differ");
            compared += 1;
        }
        assert!(compared > 0, "nothing to compare");
    }
}

/// An entry, and the membership change in it. Each member writes the first entries itself, and etcd 3.7 omits the
/// empty ID of a change, which etcd 3.5 and Ferrite write.
fn meaning(entry: &raftpb::Entry) -> (raftpb::Entry, Option<raftpb::ConfChange>) {
    let mut entry = entry.clone();
    if entry.entry_type() != raftpb::EntryType::EntryConfChange {
        return (entry, None);
    }
    let data = std::mem::take(&mut entry.data);
    let change = raftpb::ConfChange::decode(data).expect("a membership change");
    (entry, Some(change))
}

/// Kills a member at any moment and examines its data directory. If etcd 3.5.1's own bug has lost writes, the
/// database is removed, and the member rebuilds it from its complete log; Ferrite must never need this. So a later
/// comparison of all members excludes this bug and nothing else. Only for clusters that have taken no snapshot yet.
pub fn kill_under_load(cluster: &Cluster, index: usize) {
    let member = cluster.member(index);
    member.kill9();
    let left = Left::by(member);
    left.agrees_with_log_of(cluster.member((index + 1) % cluster.members().len()));
    let missing = left.missing();
    if missing == 0 {
        return;
    }
    assert!(
        member.kind() == ServerKind::Etcd35 && missing == 1,
        "member {index} ({:?}) left a database that counts entry {} as applied, at revision {}, where its \
         log is at revision {}",
        member.kind(),
        left.applied,
        left.revision,
        left.logged
    );
    eprintln!(
        "member {index} met etcd issue 13766: its database counts entry {} as applied, without its write \
         of revision {}",
        left.applied, left.logged
    );
    let folder = member.data_dir().join("member/snap");
    std::fs::remove_file(folder.join("db")).expect("the database can be removed");
    let rest: Vec<_> = std::fs::read_dir(folder).unwrap().collect();
    assert!(rest.is_empty(), "there is a snapshot: {rest:?}");
}

/// Reads a log from its first entry on. A running member may be writing to it, so a log that looks damaged is read
/// again.
fn log_of(data_dir: &Path) -> Vec<raftpb::Entry> {
    let read = || Wal::read(&data_dir.join("member/wal"), &walpb::Snapshot::default());
    let mut recovered = read();
    for _ in 0..5 {
        if recovered.is_ok() {
            break;
        }
        std::thread::sleep(Duration::from_millis(20));
        recovered = read();
    }
    let recovered =
        recovered.unwrap_or_else(|error| panic!("the log in {}: {error}", data_dir.display()));
    assert_eq!(
        recovered.entries.first().map(|entry| entry.index),
        Some(LogIndex(1))
    );
    recovered.entries
}

/// The applied index in a database.
pub fn applied_in(file: &Path) -> u64 {
    database(file).0
}

/// The revision of the newest write in a database.
pub fn newest_in(file: &Path) -> i64 {
    database(file).1
}

/// The applied index and the newest revision in a database; zeros if there is none.
fn database(file: &Path) -> (u64, i64) {
    let tx = open_read_only(file)
        .begin_read()
        .unwrap_or_else(|error| panic!("{}: {error}", file.display()));
    let bucket = |bucket: Bucket| {
        tx.bucket(bucket.name().as_bytes())
            .expect("a readable bucket")
    };
    let applied = bucket(Bucket::Meta)
        .and_then(|meta| {
            meta.get(CONSISTENT_INDEX.as_bytes())
                .expect("a readable page")
        })
        .map_or(0, |bytes| {
            u64::from_be_bytes(bytes[..].try_into().expect("eight bytes"))
        });
    let mut revision = 0;
    if let Some(keys) = bucket(Bucket::Key) {
        keys.scan_reverse(&[], None, &mut |key, _| {
            revision = BucketKey::decode(key).expect("a revision").revision.main;
            ControlFlow::Break(())
        })
        .expect("readable pages");
    }
    (applied, revision)
}

fn is_write(entry: &raftpb::Entry) -> bool {
    if entry.entry_type != raftpb::EntryType::EntryNormal as i32 || entry.data.is_empty() {
        return false;
    }
    let Ok(request) = pb::InternalRaftRequest::decode(&entry.data[..]) else {
        // The member list in the old format of 3.4 and 3.5.
        return false;
    };
    request.put.is_some() || request.txn.is_some()
}
