//! Builds a database file that holds the state of the cluster at a revision. Revisions, versions, leases and deletions
//! are the same as in the cluster.

use std::collections::BTreeSet;
use std::fs::{File, OpenOptions};
use std::io::{Read, Seek, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use ferrite_bolt::{Db, Options};
use ferrite_mvcc::schema::{Bucket, BucketKey, Revision};
use ferrite_proto::leasepb::Lease;
use ferrite_proto::mvccpb::{Event, KeyValue, event::EventType};
use prost::Message;

use crate::changes::Record;
use crate::error::Error;
use crate::history::{self, Chosen, History};

/// Size at which buffered changes are committed, in bytes.
const COMMIT_BYTES: usize = 32 << 20;
/// Size of the copy buffer in bytes.
const COPY_BYTES: usize = 1 << 20;
/// Time to live of a lease that expired before the backup could read it. Its keys then expire soon after the restore.
const UNKNOWN_TTL_SECONDS: i64 = 60;

/// Creates a database at `path`, which is missing or an empty file. It is on disk when this function returns.
///
/// # Errors
/// The backup does not contain the revision, no undamaged files contain it, or the disk is full.
pub async fn database(
    history: &mut History,
    chosen: &Chosen,
    path: &Path,
    mut progress: impl FnMut(u64),
) -> Result<(), Error> {
    let start = |source: File| Writer::create(source, path);
    let mut changes = 0;
    let writer = history
        .replay(chosen, start, |writer: &mut Writer, record| match record {
            Record::Event(event) => {
                changes += 1;
                progress(changes);
                writer.event(event)
            }
            Record::Lease(lease) => writer.lease(lease),
            Record::Time(_) => Ok(()),
        })
        .await?;
    writer.finish()
}

struct Writer {
    db: Db,
    /// Revision of the last change, and its position in the transaction.
    at: Revision,
    changes: Vec<(BucketKey, Vec<u8>)>,
    bytes: usize,
    leases: Vec<Lease>,
    /// IDs of the leases that are in the database or in `leases`.
    known: BTreeSet<i64>,
}

impl Writer {
    fn create(mut source: File, path: &Path) -> Result<Self, Error> {
        let mut target = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(path)
            .map_err(Error::io("create", path))?;
        let mut buffer = vec![0; COPY_BYTES];
        loop {
            match source
                .read(&mut buffer)
                .map_err(Error::io("copy to", path))?
            {
                0 => break,
                read => target
                    .write_all(&buffer[..read])
                    .map_err(Error::io("write", path))?,
            }
        }
        source.rewind().map_err(Error::io("copy to", path))?;
        drop(target);
        // The file is useless until it is complete. It is synced once, at the end.
        let options = Options {
            no_sync: true,
            ..Options::default()
        };
        Ok(Self {
            db: Db::open(path, options)?,
            at: Revision::default(),
            changes: Vec::new(),
            bytes: 0,
            leases: Vec::new(),
            known: BTreeSet::new(),
        })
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
        if !tombstone && kv.lease != 0 && !self.known.contains(&kv.lease) {
            self.lease_of(kv.lease)?;
        }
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
        let value = stored.encode_to_vec();
        self.bytes += value.len();
        self.changes.push((key, value));
        if self.bytes >= COMMIT_BYTES {
            self.commit()?;
        }
        Ok(())
    }

    /// Adds a lease if the database does not have it, because a server does not attach keys to a missing lease.
    fn lease_of(&mut self, id: i64) -> Result<(), Error> {
        self.known.insert(id);
        let tx = self.db.begin_read()?;
        let stored = match tx.bucket(Bucket::Lease.name().as_bytes())? {
            Some(leases) => leases.get(&id.to_be_bytes())?,
            None => None,
        };
        if stored.is_none() {
            self.leases.push(Lease {
                id,
                ttl: UNKNOWN_TTL_SECONDS,
                remaining_ttl: 0,
            });
        }
        Ok(())
    }

    fn lease(&mut self, lease: Lease) -> Result<(), Error> {
        self.known.insert(lease.id);
        self.leases.push(lease);
        Ok(())
    }

    fn commit(&mut self) -> Result<(), Error> {
        let mut tx = self.db.begin_write()?;
        let mut leases = tx.create_bucket_if_missing(Bucket::Lease.name().as_bytes())?;
        for lease in self.leases.drain(..) {
            leases.put(&lease.id.to_be_bytes(), &lease.encode_to_vec())?;
        }
        let mut keys = tx.create_bucket_if_missing(Bucket::Key.name().as_bytes())?;
        // Revisions are appended in order, so that full pages are never split again.
        keys.set_fill_percent(0.9);
        for (key, value) in self.changes.drain(..) {
            keys.put(&key.encode(), &value)?;
        }
        self.bytes = 0;
        tx.commit()?;
        Ok(())
    }

    fn finish(mut self) -> Result<(), Error> {
        self.commit()?;
        self.db.make_durable()?;
        Ok(())
    }
}
