//! `hashkv`: computes the hash of the key space at a revision. It equals the one of running members. The file is not
//! changed.

use std::path::Path;
use std::time::Duration;

use ferrite_backup::database;
use ferrite_mvcc::HashKv;
use ferrite_salvage::file;

use crate::error::Failure;

/// Hashes the revisions up to `revision` (0: the latest).
///
/// # Errors
/// The file is missing, in use or damaged, or the revision is compacted or in the future.
pub fn hash_kv(path: &Path, revision: i64, timeout: Duration) -> Result<HashKv, Failure> {
    file::must_exist(path)?;
    let db = file::open_read_only(path, timeout)?;
    Ok(database::hash_kv(&db, revision, -1, None)?)
}
