//! Reads a database file: its latest revision, its compaction, and the hash that a member returns for `HashKV`.
//!
//! To find the revisions that a compaction keeps, a member needs an index of all keys in memory. Here, the revisions
//! are distributed over temporary files by the hash of their key, and only one of these files is in memory at a time.

use std::io::{BufWriter, Read, Seek, Write};
use std::ops::ControlFlow;
use std::path::PathBuf;

use aws_lc_rs::digest::{SHA256, digest};
use bytes::Bytes;
use ferrite_bolt::{Bucket as BoltBucket, Db, ReadTx};
use ferrite_mvcc::schema::{self, Bucket, BucketKey, Revision};
use ferrite_mvcc::{Error as ContentError, HashKv};
use prost::Message;

use crate::error::Error;
use crate::temporary::WorkDir;

/// Number of temporary files. One of them is in memory at a time: 30 MB for a database of 8 GB with values of 50 bytes.
const PARTS: usize = 64;
/// Size up to which a temporary file stays in memory, in bytes. Small databases therefore need no disk space.
const SPOOL_BYTES: usize = 256 << 10;
/// Length of the prefix of a key's SHA-256 hash that identifies the key.
const KEY_BYTES: usize = 16;
/// Size of an entry in a temporary file: the key, and the position of the revision in the file.
const ENTRY_BYTES: usize = KEY_BYTES + 8;

/// Keys of the auth bucket.
const AUTH_REVISION: &[u8] = b"authRevision";
const AUTH_ENABLED: &[u8] = b"authEnabled";

/// The state of users, roles and the auth switch. Later states compare as greater: only the enabling of authentication
/// does not raise the revision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Auth {
    /// The auth revision.
    pub revision: u64,
    /// Whether authentication is enabled.
    pub is_enabled: bool,
}

/// The only field of `KeyValue` that is needed here. Values are not copied.
#[derive(Clone, PartialEq, Message)]
struct KeyOnly {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
}

pub(crate) fn damaged(reason: impl Into<String>) -> Error {
    ContentError::Damaged(reason.into()).into()
}

/// Decodes a stored message.
pub(crate) fn decode<M: Message + Default>(value: &[u8]) -> Result<M, Error> {
    M::decode(value).map_err(|error| damaged(error.to_string()))
}

/// Visits the keys and values of a bucket in ascending order. A missing bucket has none.
pub(crate) fn scan(
    tx: &ReadTx,
    bucket: Bucket,
    visit: impl FnMut(&[u8], &[u8]) -> Result<(), Error>,
) -> Result<(), Error> {
    let bucket = tx.bucket(bucket.name().as_bytes())?;
    bucket.map_or(Ok(()), |bucket| bucket.try_scan(None, visit)?)
}

/// Reads the state of users, roles and the auth switch.
pub(crate) fn auth(tx: &ReadTx) -> Result<Auth, Error> {
    let mut auth = Auth::default();
    scan(tx, Bucket::Auth, |key, value| {
        match key {
            AUTH_REVISION => auth.revision = value.try_into().map_or(0, u64::from_be_bytes),
            AUTH_ENABLED => auth.is_enabled = value == [1],
            _ => {}
        }
        Ok(())
    })?;
    Ok(auth)
}

/// Visits the changes that a compaction at `revision` keeps, in ascending order: the last put of each key that exists,
/// and the deletions of this revision, which a watch from it must deliver.
pub(crate) fn visit_kept(
    tx: &ReadTx,
    revision: i64,
    work: &WorkDir,
    mut keep: impl FnMut(BucketKey, &[u8]) -> Result<(), Error>,
) -> Result<(), Error> {
    let Some(keys) = tx.bucket(Bucket::Key.name().as_bytes())? else {
        return Ok(());
    };
    let kept = visible(&keys, revision, work)?;
    let mut position = 0;
    visit(&keys, revision, |at, _, value| {
        let is_kept = has(&kept, position) || (at.tombstone && at.revision.main == revision);
        position += 1;
        if is_kept { keep(at, value) } else { Ok(()) }
    })
}

/// The revision of the last compaction, finished or not; −1 if there was none.
pub(crate) fn compacted(tx: &ReadTx) -> Result<i64, Error> {
    let Some(meta) = tx.bucket(Bucket::Meta.name().as_bytes())? else {
        return Ok(-1);
    };
    let mut latest = -1;
    for name in [schema::SCHEDULED_COMPACT, schema::FINISHED_COMPACT] {
        if let Some(at) = meta.get(name.as_bytes())? {
            let at = BucketKey::decode(&at).map_err(|error| damaged(error.to_string()))?;
            latest = latest.max(at.revision.main);
        }
    }
    Ok(latest)
}

/// The latest revision. A compaction can remove the last change, but the revision never decreases.
pub(crate) fn latest(tx: &ReadTx) -> Result<i64, Error> {
    let mut latest = compacted(tx)?.max(1);
    let mut bad = None;
    if let Some(keys) = tx.bucket(Bucket::Key.name().as_bytes())? {
        keys.scan_reverse(&[], None, &mut |at, _| {
            match BucketKey::decode(at) {
                Ok(at) => latest = latest.max(at.revision.main),
                Err(error) => bad = Some(damaged(error.to_string())),
            }
            ControlFlow::Break(())
        })?;
    }
    bad.map_or(Ok(latest), Err)
}

/// Computes the hash that a member returns for `revision` (0: the latest) after a compaction at `compacted`. Temporary
/// files are created in `work_dir`, or in the system's directory for them.
///
/// # Errors
/// The file is damaged, or the revision is compacted or in the future.
pub fn hash_kv(
    db: &Db,
    revision: i64,
    compacted: i64,
    work_dir: Option<PathBuf>,
) -> Result<HashKv, Error> {
    let tx = db.begin_read()?;
    let compacted = self::compacted(&tx)?.max(compacted);
    let current = latest(&tx)?.max(compacted);
    let revision = if revision == 0 { current } else { revision };
    if revision < compacted {
        return Err(ContentError::Compacted.into());
    }
    if revision > current {
        return Err(ContentError::FutureRevision.into());
    }
    let mut crc = crc32c::crc32c(Bucket::Key.name().as_bytes());
    let mut is_ambiguous = false;
    if let Some(keys) = tx.bucket(Bucket::Key.name().as_bytes())? {
        let work = WorkDir::new(work_dir);
        let (mut kept, mut is_empty) = (Vec::new(), false);
        if compacted >= 0 {
            kept = visible(&keys, revision, &work)?;
            // If no key exists at this revision, members hash the revisions that the compaction has kept.
            is_empty = kept.iter().all(|byte| *byte == 0);
            if is_empty {
                kept = visible(&keys, compacted, &work)?;
            }
        }
        let mut position = 0;
        visit(&keys, revision, |at, key, value| {
            is_ambiguous |=
                is_empty && compacted > 0 && at.tombstone && at.revision.main == revision;
            let is_kept = at.revision.main > compacted || has(&kept, position);
            position += 1;
            if is_kept {
                crc = crc32c::crc32c_append(crc, key);
                crc = crc32c::crc32c_append(crc, value);
            }
            Ok(())
        })?;
    }
    Ok(HashKv {
        hash: crc,
        compact_revision: compacted,
        hash_revision: revision,
        current_revision: current,
        is_ambiguous,
    })
}

/// Visits the revisions up to `last` in ascending order.
fn visit(
    keys: &BoltBucket,
    last: i64,
    mut visit: impl FnMut(BucketKey, &[u8], &[u8]) -> Result<(), Error>,
) -> Result<(), Error> {
    let end = Revision::new(last.saturating_add(1), 0).encode();
    keys.try_scan(Some(&end), |key, value| {
        let at = BucketKey::decode(key).map_err(|error| damaged(error.to_string()))?;
        visit(at, key, value)
    })?
}

fn has(bits: &[u8], position: usize) -> bool {
    bits.get(position / 8)
        .is_some_and(|byte| (byte >> (position % 8)) & 1 == 1)
}

/// Finds the revisions whose values can be read at `revision`. Returns a bit for each position in the key bucket.
fn visible(keys: &BoltBucket, revision: i64, work: &WorkDir) -> Result<Vec<u8>, Error> {
    let failed = || Error::io("use a temporary file in", work.path());
    let part = || BufWriter::new(tempfile::spooled_tempfile_in(SPOOL_BYTES, work.path()));
    let mut parts: Vec<_> = std::iter::repeat_with(part).take(PARTS).collect();
    let mut count: usize = 0;
    visit(keys, revision, |at, _, value| {
        let key = KeyOnly::decode(value).map_err(|error| {
            let Revision { main, sub } = at.revision;
            damaged(format!("revision {main}.{sub} holds no key-value: {error}"))
        })?;
        let hash = digest(&SHA256, &key.key);
        let position = ((count as u64) << 1) | u64::from(at.tombstone);
        count += 1;
        let mut entry = [0; ENTRY_BYTES];
        entry[..KEY_BYTES].copy_from_slice(&hash.as_ref()[..KEY_BYTES]);
        entry[KEY_BYTES..].copy_from_slice(&position.to_be_bytes());
        let part = &mut parts[usize::from(hash.as_ref()[KEY_BYTES]) % PARTS];
        part.write_all(&entry).map_err(failed())
    })?;
    let mut bits = vec![0; count.div_ceil(8)];
    let mut entries = Vec::new();
    for part in parts {
        let mut part = part
            .into_inner()
            .map_err(|error| failed()(error.into_error()))?;
        entries.clear();
        part.rewind()
            .and_then(|()| part.read_to_end(&mut entries))
            .map_err(failed())?;
        let (entries, _) = entries.as_chunks_mut::<ENTRY_BYTES>();
        entries.sort_unstable();
        for versions in entries.chunk_by(|a, b| a[..KEY_BYTES] == b[..KEY_BYTES]) {
            let Some((_, position)) = versions
                .last()
                .and_then(|entry| entry.split_last_chunk::<8>())
            else {
                continue;
            };
            let position = u64::from_be_bytes(*position);
            let is_tombstone = position & 1 == 1;
            if !is_tombstone {
                let position = (position >> 1) as usize;
                bits[position / 8] |= 1 << (position % 8);
            }
        }
    }
    Ok(bits)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ferrite_bolt::Options;
    use ferrite_mvcc::{Backend, MemFile, NoLeases, RestoreOptions, Store};
    use std::sync::Arc;

    /// A store after random puts, deletions and compactions. In every third one, all keys are deleted at the end.
    fn store(seed: u64) -> Store {
        let options = RestoreOptions {
            resume_compaction: false,
            compaction_hash: false,
        };
        let backend = Backend::new(Arc::new(MemFile::new()));
        let store = Store::restore(backend, &mut NoLeases, options).expect("an empty store");
        let mut state = seed * 2 + 1;
        let mut random = |below: u64| {
            state = state.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(11);
            (state >> 33) % below
        };
        for step in 0..80 {
            let mut txn = store.write();
            for _ in 0..=random(3) {
                let key = format!("k{}", random(12));
                if random(4) == 0 {
                    txn.delete_range(key.as_bytes(), b"k5", &mut NoLeases);
                } else {
                    txn.put(key.as_bytes(), b"v", 0, &mut NoLeases);
                }
            }
            txn.end();
            if step % 30 == 29 {
                let revision = store.current_revision() - random(6) as i64;
                store.compact(revision).expect("a compaction");
                // An unfinished compaction leaves some of the revisions that it removes.
                store.compaction_step(random(20) as usize);
            }
        }
        if seed.is_multiple_of(3) {
            let mut txn = store.write();
            txn.delete_range(b"k", b"l", &mut NoLeases);
            txn.end();
        }
        store
    }

    #[test]
    fn the_database_hash_equals_a_members_hash() {
        let folder = tempfile::tempdir().expect("a folder");
        for seed in 0..30 {
            let store = store(seed);
            let path = folder.path().join(seed.to_string());
            let db = Db::open(path, Options::default()).expect("a database");
            let mut tx = db.begin_write().expect("a transaction");
            for bucket in [Bucket::Key, Bucket::Meta] {
                let name = bucket.name().as_bytes();
                let mut to = tx.create_bucket_if_missing(name).expect("a bucket");
                let view = store.backend().view();
                let copied = view.scan(bucket, &[], None, &mut |key, value| {
                    to.put(key, value).expect("a put");
                    ControlFlow::Continue(())
                });
                copied.expect("a copy");
            }
            tx.commit().expect("a commit");
            let hash = |revision, compacted| hash_kv(&db, revision, compacted, None).ok();
            let (first, last) = (store.compact_revision(), store.current_revision());
            for revision in first..=last {
                let expected = store.hash_kv(revision).ok();
                assert_eq!(hash(revision, -1), expected, "seed {seed}");
            }
            assert!(hash(first - 1, -1).is_none() && hash(last + 1, -1).is_none());
            // The cluster has compacted later revisions than the file.
            store.compact(last - 1).expect("a compaction");
            for revision in [last - 1, last] {
                let expected = store.hash_kv(revision).ok();
                assert_eq!(hash(revision, last - 1), expected, "seed {seed}");
            }
        }
    }
}
