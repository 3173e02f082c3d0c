//! The revision with which a restored cluster begins. It must exceed every revision that a client has seen.
//!
//! A snapshot does not show what the cluster did later, and that may include another restore. The clock counts microseconds faster
//! than any cluster writes, so it is above all of that. But only a cluster of one may read it. Several members are restored at different
//! times, and those that run etcd would serve different revisions without noticing. So their amount depends only on the flags.

use std::ops::ControlFlow;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use ferrite_bolt::Db;
use ferrite_datadir::engine::DatabaseView;
use ferrite_mvcc::FileView;
use ferrite_mvcc::schema::{self, Bucket, BucketKey};

use crate::error::Error;

/// The amount that etcd's manual recommends. It covers a week of 1,500 writes a second.
pub const DEFAULT_BUMP: u64 = 1_000_000_000;
/// Upper limit for revisions. A file with a higher one is considered damaged.
const REVISION_LIMIT: i64 = i64::MAX / 2;

/// Returns the amount that raises `latest` to the microseconds since 1970, if it is below them. They stay below 2^53 until the year
/// 2255, so a client can hold them in a floating-point number.
pub fn bump_to_clock(latest: i64, now: SystemTime) -> Option<u64> {
    let micros = u64::try_from(now.duration_since(UNIX_EPOCH).ok()?.as_micros()).ok()?;
    (micros.checked_sub(u64::try_from(latest).ok()?)).filter(|bump| *bump > 0)
}

/// Returns the latest revision after `bump` skipped ones.
pub fn raised(latest: i64, bump: u64) -> Result<i64, Error> {
    latest
        .checked_add_unsigned(bump)
        .filter(|&raised| raised < REVISION_LIMIT)
        .ok_or(Error::BumpTooLarge {
            bump,
            latest,
            limit: REVISION_LIMIT,
        })
}

/// Returns the latest revision in the file, or 0 if it is empty. A compaction may have removed the pair of that revision.
pub(super) fn latest(db: &Db, path: &Path) -> Result<i64, Error> {
    let damage = Error::database(path);
    let view = DatabaseView::open(db).map_err(&damage)?;
    let mut found = Vec::new();
    if let Some(keys) = (view.tx().bucket(Bucket::Key.name().as_bytes())).map_err(&damage)? {
        keys.scan_reverse(&[], None, &mut |key, _| {
            found.push(BucketKey::decode(key));
            ControlFlow::Break(())
        })
        .map_err(&damage)?;
    }
    for name in [schema::SCHEDULED_COMPACT, schema::FINISHED_COMPACT] {
        let value = view.get(Bucket::Meta, name.as_bytes());
        let value = value.map_err(|error| Error::Content(error.to_string()))?;
        found.extend(value.map(|bytes| BucketKey::decode(&bytes)));
    }
    found.into_iter().try_fold(0, |latest: i64, at| match at {
        Ok(at) => Ok(latest.max(at.revision.main)),
        Err(error) => Err(Error::Content(error.to_string())),
    })
}
