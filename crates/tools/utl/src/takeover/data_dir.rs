//! Inspects the data directory of a stopped member: which member it belongs to, and whether its data is usable. It
//! changes nothing.

use std::path::{Path, PathBuf};
use std::time::Duration;

use ferrite_bolt::Db;
use ferrite_membership::Version;
use ferrite_mvcc::schema::{self, Bucket};
use ferrite_salvage::file;
use ferrite_wal::Wal;

use crate::error::Error;

/// Time limit for a stopping process to release the file locks.
const RELEASE: Duration = Duration::from_secs(30);

/// The content of a data directory.
#[derive(Debug)]
pub struct DataDirInfo {
    /// ID of the member.
    pub member_id: u64,
    /// ID of its cluster.
    pub cluster_id: u64,
    /// Applied index of its database.
    pub applied: u64,
    /// Last index of its log.
    pub last: u64,
    /// Storage version of its database, if it is recorded.
    pub storage: Option<Version>,
    /// Cluster version recorded in the database.
    pub version: Option<Version>,
}

impl DataDirInfo {
    /// Describes the directory in one line for the operator.
    pub fn line(&self) -> String {
        format!(
            "the folder is that of member {:x} of cluster {:x}: applied {} of {} entries",
            self.member_id, self.cluster_id, self.applied, self.last
        )
    }
}

/// Reads the directory. Waits until no process holds the database's lock.
///
/// # Errors
/// The directory is in use or damaged, or is not a member's data directory.
pub fn inspect(data_dir: &Path, wal_dir: Option<&Path>) -> Result<DataDirInfo, Error> {
    let member = data_dir.join("member");
    let wal_dir: PathBuf = wal_dir.map_or_else(|| member.join("wal"), Path::to_owned);
    let path = member.join("snap").join("db");
    file::must_exist(&path)?;
    let db = file::open_read_only(&path, RELEASE)?;
    let from = Wal::newest_valid_snapshot(&wal_dir)?.unwrap_or_default();
    let log = Wal::read(&wal_dir, &from)?;
    let last = log.entries.last().map_or(from.index, |entry| entry.index);
    let applied = meta(&db, &path, schema::CONSISTENT_INDEX)?
        .and_then(|bytes| <[u8; 8]>::try_from(&bytes[..]).ok())
        .map_or(0, u64::from_be_bytes);
    if applied > last.0 {
        return Err(Error::Content(format!(
            "{}: the database has applied entry {applied}, but the log in {} ends at {last}: one of them is not this member's",
            path.display(),
            wal_dir.display()
        )));
    }
    let read = |bytes: Option<Vec<u8>>| {
        bytes.and_then(|bytes| std::str::from_utf8(&bytes).ok()?.parse::<Version>().ok())
    };
    Ok(DataDirInfo {
        member_id: log.metadata.node_id.0,
        cluster_id: log.metadata.cluster_id,
        applied,
        last: last.0,
        storage: read(meta(&db, &path, schema::STORAGE_VERSION)?),
        version: read(get(&db, &path, Bucket::Cluster, "clusterVersion")?),
    })
}

fn meta(db: &Db, path: &Path, name: &str) -> Result<Option<Vec<u8>>, Error> {
    get(db, path, Bucket::Meta, name)
}

fn get(db: &Db, path: &Path, bucket: Bucket, name: &str) -> Result<Option<Vec<u8>>, Error> {
    let damage = Error::database(path);
    let tx = db.begin_read().map_err(&damage)?;
    match tx.bucket(bucket.name().as_bytes()).map_err(&damage)? {
        Some(found) => {
            let value = found.get(name.as_bytes()).map_err(&damage)?;
            Ok(value.map(|bytes| bytes.to_vec()))
        }
        None => Ok(None),
    }
}
