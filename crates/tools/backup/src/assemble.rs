//! Builds a database file that holds the state of the cluster at a revision.
//!
//! The result depends on the revision, and not on the snapshot from which it is built or on what was saved later. It is
//! compacted at the revision, has no free pages and no alarms, and has exactly the leases that its keys are attached to.
//! Only users and roles come from a snapshot.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;

use ferrite_bolt::{Db, Options, ReadTx, WriteTx};
use ferrite_mvcc::schema::{self, Bucket, BucketKey, Revision};
use ferrite_proto::leasepb::Lease;
use ferrite_proto::mvccpb::{Event, KeyValue, event::EventType};
use prost::Message;

use crate::changes::Record;
use crate::error::Error;
use crate::history::{self, Chosen, History};
use crate::temporary::WorkDir;
use crate::{database, users};

/// Size at which buffered changes are committed, in bytes.
const COMMIT_BYTES: usize = 32 << 20;
/// Size of the page cache, in bytes. The databases are read and written in order.
const CACHE_BYTES: usize = 4 << 20;
/// Fill ratio of pages. Revisions are appended in order, so that full pages are never split again.
const FILL: f64 = 1.0;
/// Time to live of a lease that had ended when the run asked for it. Its keys then expire soon after the restore.
const ENDED_TTL_SECONDS: i64 = 60;
/// Minimum time to live of a lease about which the backup knows nothing. It leaves an operator time to act on the warning.
const UNKNOWN_TTL_SECONDS: i64 = 86_400;

/// The leases of a restored database.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Leases {
    /// The time to live of each lease in seconds, by ID.
    pub ttls: BTreeMap<i64, i64>,
    /// The leases whose time to live is not in the backup. They get a day, or the longest one of the others, so that
    /// no key is deleted too early.
    pub guessed: Vec<i64>,
}

/// What a restored database contains besides its keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restored {
    /// Its leases.
    pub leases: Leases,
    /// Whether authentication is enabled.
    pub is_auth_enabled: bool,
    /// The revision of its users and roles.
    pub auth_revision: u64,
}

/// Creates a database in an empty file. It is on disk when this function returns.
///
/// # Errors
/// The backup does not contain the revision, no undamaged files contain it, or the disk is full.
pub async fn database(
    history: &mut History,
    chosen: &Chosen,
    file: &File,
    progress: impl FnMut(u64),
) -> Result<Restored, Error> {
    let replayed = replay(history, chosen, progress).await?;
    let mut target = Writer::open(file)?;
    let leases = replayed.compact(history.work(), |key, value| target.put(key, value.to_vec()))?;
    target.commit()?;
    let mut tx = target.db.begin_write()?;
    let source = replayed.db().begin_read()?;
    copy_other_buckets(&source, &mut tx)?;
    for (&id, &ttl) in &leases.ttls {
        let lease = Lease {
            id,
            ttl,
            remaining_ttl: 0,
        };
        let bucket = Bucket::Lease.name().as_bytes();
        tx.put(bucket, &id.to_be_bytes(), &lease.encode_to_vec())?;
    }
    let revision = Revision::new(chosen.revision, 0).encode();
    for name in [schema::SCHEDULED_COMPACT, schema::FINISHED_COMPACT] {
        tx.put(Bucket::Meta.name().as_bytes(), name.as_bytes(), &revision)?;
    }
    tx.commit()?;
    target.db.make_durable()?;
    let auth = database::auth(&source)?;
    Ok(Restored {
        leases,
        is_auth_enabled: auth.is_enabled,
        auth_revision: auth.revision,
    })
}

/// Creates all buckets, and copies those that do not depend on the revision.
fn copy_other_buckets(from: &ReadTx, to: &mut WriteTx) -> Result<(), Error> {
    for bucket in Bucket::ALL {
        let name = bucket.name().as_bytes();
        let mut target = to.create_bucket_if_missing(name)?;
        // An alarm is about a member of the old cluster, and would make the new one refuse writes.
        let is_copied = !matches!(bucket, Bucket::Key | Bucket::Lease | Bucket::Alarm);
        if is_copied {
            database::scan(from, bucket, |key, value| Ok(target.put(key, value)?))?;
        }
    }
    Ok(())
}

/// Applies the changes up to a revision to a snapshot, in a temporary file.
///
/// # Errors
/// The same as for [`database()`].
pub async fn replay(
    history: &mut History,
    chosen: &Chosen,
    mut progress: impl FnMut(u64),
) -> Result<Replayed, Error> {
    let start = |file| Replayed::open(&file, chosen.revision);
    let mut changes = 0;
    let apply = |replayed: &mut Replayed, record| {
        match record {
            Record::Event(event) => {
                changes += 1;
                progress(changes);
                replayed.event(event)?;
            }
            Record::Lease(lease) if lease.ttl > 0 => {
                replayed.ttls.insert(lease.id, lease.ttl);
            }
            Record::Lease(lease) | Record::LaterLease(lease) => {
                replayed.ttls.entry(lease.id).or_insert(lease.ttl);
            }
            Record::Time(_) => {}
        }
        Ok(())
    };
    let mut replayed = history.replay(chosen, start, apply).await?;
    replayed.writer.commit()?;
    if let Some(later) = history.users(chosen).await? {
        users::replace(replayed.db(), &later)?;
    }
    Ok(replayed)
}

/// A snapshot with the changes after it. Revisions, versions and deletions are the same as in the cluster.
#[derive(Debug)]
pub struct Replayed {
    writer: Writer,
    revision: i64,
    /// Revision of the last change, and its position in the transaction.
    at: Revision,
    /// The last known time to live of each lease; 0 if it had ended when the run asked for it.
    ttls: BTreeMap<i64, i64>,
}

/// The only field of `KeyValue` that a compaction needs. Values are not copied.
#[derive(Clone, PartialEq, Message)]
struct LeaseOnly {
    #[prost(int64, tag = "6")]
    lease: i64,
}

impl Replayed {
    fn open(file: &File, revision: i64) -> Result<Self, Error> {
        let writer = Writer::open(file)?;
        let mut ttls = BTreeMap::new();
        database::scan(&writer.db.begin_read()?, Bucket::Lease, |_, value| {
            let lease: Lease = database::decode(value)?;
            ttls.insert(lease.id, lease.ttl);
            Ok(())
        })?;
        Ok(Self {
            writer,
            revision,
            at: Revision::default(),
            ttls,
        })
    }

    /// The database. Its leases are those of the snapshot.
    #[must_use]
    pub fn db(&self) -> &Db {
        &self.writer.db
    }

    fn event(&mut self, event: Event) -> Result<(), Error> {
        let main = history::revision(&event);
        self.at = if self.at.main == main {
            Revision::new(main, self.at.sub + 1)
        } else {
            Revision::new(main, 0)
        };
        let tombstone = event.r#type() == EventType::Delete;
        let Some(kv) = event.kv else {
            return Ok(());
        };
        let stored = if tombstone {
            KeyValue {
                key: kv.key,
                ..KeyValue::default()
            }
        } else {
            kv
        };
        let key = BucketKey {
            revision: self.at,
            tombstone,
        };
        self.writer.put(key, stored.encode_to_vec())
    }

    /// Visits the changes that a compaction at the revision keeps. Returns the leases of their keys.
    pub(crate) fn compact(
        &self,
        work: &WorkDir,
        mut keep: impl FnMut(BucketKey, &[u8]) -> Result<(), Error>,
    ) -> Result<Leases, Error> {
        let mut attached = BTreeSet::new();
        let tx = self.db().begin_read()?;
        database::visit_kept(&tx, self.revision, work, |key, value| {
            let LeaseOnly { lease } = database::decode(value)?;
            attached.extend((lease != 0).then_some(lease));
            keep(key, value)
        })?;
        let mut leases = Leases::default();
        for id in attached {
            let Some(&ttl) = self.ttls.get(&id) else {
                leases.guessed.push(id);
                continue;
            };
            let ttl = if ttl > 0 { ttl } else { ENDED_TTL_SECONDS };
            leases.ttls.insert(id, ttl);
        }
        let longest = leases.ttls.values().max();
        let guess = longest.map_or(UNKNOWN_TTL_SECONDS, |ttl| UNKNOWN_TTL_SECONDS.max(*ttl));
        let guessed = leases.guessed.iter().map(|id| (*id, guess));
        leases.ttls.extend(guessed);
        Ok(leases)
    }
}

/// Appends changes to the key bucket of a database.
#[derive(Debug)]
struct Writer {
    db: Db,
    changes: Vec<(BucketKey, Vec<u8>)>,
    bytes: usize,
}

impl Writer {
    fn open(file: &File) -> Result<Self, Error> {
        let options = Options {
            // The file is useless until it is complete. It is synced at most once, at the end.
            no_sync: true,
            cache_bytes: CACHE_BYTES,
            ..Options::default()
        };
        Ok(Self {
            db: Db::open_file(file, options)?,
            changes: Vec::new(),
            bytes: 0,
        })
    }

    fn put(&mut self, key: BucketKey, value: Vec<u8>) -> Result<(), Error> {
        self.bytes += value.len();
        self.changes.push((key, value));
        if self.bytes >= COMMIT_BYTES {
            self.commit()?;
        }
        Ok(())
    }

    fn commit(&mut self) -> Result<(), Error> {
        let mut tx = self.db.begin_write()?;
        let mut keys = tx.create_bucket_if_missing(Bucket::Key.name().as_bytes())?;
        keys.set_fill_percent(FILL);
        for (key, value) in self.changes.drain(..) {
            keys.put(&key.encode(), &value)?;
        }
        self.bytes = 0;
        tx.commit()?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the leases after a put with each of the IDs 1 and 2, given these recorded times to live.
    fn leases(recorded: &[(i64, i64)]) -> (Vec<i64>, Vec<i64>) {
        let work = WorkDir::new(None);
        let mut replayed = Replayed::open(&work.file().expect("a file"), 3).expect("a database");
        replayed.ttls.extend(recorded.iter().copied());
        for lease in [1, 2] {
            let kv = KeyValue {
                key: lease.to_string().into(),
                mod_revision: lease + 1,
                lease,
                ..KeyValue::default()
            };
            let event = Event {
                kv: Some(kv),
                ..Event::default()
            };
            replayed.event(event).expect("a change");
        }
        replayed.writer.commit().expect("a commit");
        let leases = replayed.compact(&work, |_, _| Ok(())).expect("the leases");
        (leases.ttls.into_values().collect(), leases.guessed)
    }

    #[test]
    fn a_lease_with_an_unknown_ttl_is_reported_and_gets_a_long_ttl() {
        assert_eq!(leases(&[(1, 5), (2, 0), (3, 9)]), (vec![5, 60], vec![]));
        assert_eq!(leases(&[(1, 90_000)]), (vec![90_000; 2], vec![2]));
        assert_eq!(leases(&[(1, 5)]), (vec![5, 86_400], vec![2]));
        assert_eq!(leases(&[]), (vec![86_400; 2], vec![1, 2]));
    }
}
