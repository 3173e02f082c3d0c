//! `snapshot status`: verifies every page of a snapshot file and describes its content. The file is not changed.

use std::path::Path;
use std::time::Duration;

use ferrite_bolt::ReadTx;
use ferrite_membership::Version;
use ferrite_mvcc::schema::{self, Bucket};
use ferrite_salvage::file;
use ferrite_salvage::verify::{bad_revision, revision};

use crate::error::Error;

/// The content of a snapshot file.
#[derive(Debug, PartialEq, Eq)]
pub struct Status {
    /// Hash of the names, keys and values of all buckets.
    pub hash: u32,
    /// The latest revision.
    pub revision: i64,
    /// Number of keys in the latest revision.
    pub total_keys: usize,
    /// Size of the database without the appended hash, in bytes.
    pub total_size: u64,
    /// Storage version; empty before 3.6.
    pub version: String,
}

/// Verifies and describes a file.
///
/// # Errors
/// The file is missing, in use or damaged, or is not an etcd database.
pub fn status(path: &Path, timeout: Duration) -> Result<Status, Error> {
    file::must_exist(path)?;
    let db = file::open_read_only(path, timeout)?;
    db.verify_stamp().map_err(Error::database(path))?;
    let damage = Error::database(path);
    let problems = db.check().map_err(&damage)?;
    if !problems.is_empty() {
        return Err(Error::Integrity {
            problems: problems.iter().map(ToString::to_string).collect(),
        });
    }
    let tx = db.begin_read().map_err(&damage)?;
    let mut status = Status {
        hash: 0,
        revision: 0,
        total_keys: 0,
        total_size: tx.size(),
        version: storage_version(&tx, path)?,
    };
    let mut living = foldhash::HashSet::default();
    for name in tx.buckets().map_err(&damage)? {
        let Some(bucket) = tx.bucket(&name).map_err(&damage)? else {
            continue;
        };
        status.hash = crc32c::crc32c_append(status.hash, &name);
        let keys = name == Bucket::Key.name().as_bytes();
        bucket
            .try_scan(None, |key, value| -> Result<(), Error> {
                status.hash = crc32c::crc32c_append(status.hash, key);
                status.hash = crc32c::crc32c_append(status.hash, value);
                if !keys {
                    return Ok(());
                }
                let (at, kv) = revision(key, value).map_err(|why| bad_revision(&why))?;
                status.revision = at.revision.main;
                if at.tombstone {
                    living.remove(kv.key);
                } else {
                    living.insert(kv.key.to_vec());
                }
                Ok(())
            })
            .map_err(&damage)??;
    }
    status.total_keys = living.len();
    Ok(status)
}

fn storage_version(tx: &ReadTx, path: &Path) -> Result<String, Error> {
    let damage = Error::database(path);
    let meta = Bucket::Meta.name().as_bytes();
    let Some(meta) = tx.bucket(meta).map_err(&damage)? else {
        return Ok(String::new());
    };
    let stored = meta
        .get(schema::STORAGE_VERSION.as_bytes())
        .map_err(&damage)?;
    let Some(stored) = stored.filter(|text| !text.is_empty()) else {
        return Ok(String::new());
    };
    let text = String::from_utf8_lossy(&stored);
    let version: Version = text
        .parse()
        .map_err(|error| Error::Content(format!("bucket \"meta\", key storageVersion: {error}")))?;
    Ok(version.to_string())
}
