//! Looks for damage in a database file, as a scrub does.

use std::ops::ControlFlow;
use std::path::Path;
use std::time::Duration;

use ferrite_bolt::{Damage, Db, Error as BoltError, Opening, Options};
use ferrite_datadir::damage::{Scrub, describe};
use ferrite_datadir::disk::Disk;
use ferrite_datadir::engine::DatabaseView;
use ferrite_datadir::files::DatabaseFiles;
use ferrite_datadir::metadata::DatabaseMetadata;
use ferrite_mvcc::IndexedFields;
use ferrite_mvcc::file::read_summaries;
use ferrite_mvcc::schema::BucketKey;
use ferrite_wal::fs::OpenMode;

use crate::error::Error;

/// Most damaged pages that are described. A destroyed file has millions.
const PAGES_MAX: usize = 100;

/// Returns the damage in a database, and its applied index if that is readable. `note` gets the limits of the check.
pub fn find_damage(
    path: &Path,
    files: Option<&DatabaseFiles>,
    timeout: Duration,
    note: fn(&Path, &str),
) -> Result<(Vec<String>, u64), Error> {
    match verify_database(path, files, timeout, note) {
        Err(error) if error.is_damage() => Ok((vec![error.to_string()], 0)),
        verified => verified.map_err(Error::database(path)),
    }
}

fn verify_database(
    path: &Path,
    files: Option<&DatabaseFiles>,
    timeout: Duration,
    note: fn(&Path, &str),
) -> Result<(Vec<String>, u64), BoltError> {
    let options = Options {
        read_only: true,
        ..Options::default()
    };
    let opening = Opening::at(path, options, |waited| {
        timeout.is_zero() || waited < timeout
    })?;
    let has_checksums = opening.stamp().is_some();
    if !has_checksums {
        note(
            path,
            "the last commit has no checksums, as after a run of etcd, so only the structure is verified",
        );
    }
    let found = files.and_then(|files| {
        Disk::real()
            .index_at(files.index())
            .search(opening.stamp(), OpenMode::Read)
    });
    let db = Db::with_checksums(opening, found.as_ref().map(|found| found.checksums.clone()))?;
    let (tx, mut scrub, mut damage) = (db.begin_read()?, Scrub::default(), Vec::new());
    while damage.len() < PAGES_MAX {
        match scrub.step(&db) {
            Ok(true) => {}
            Ok(false) => break,
            Err(BoltError::Damage { page, reason }) => {
                damage.push(describe(
                    &tx,
                    found.as_ref().map(|found| found.section()),
                    &Damage { page, reason },
                ));
            }
            Err(error) => return Err(error),
        }
    }
    if damage.is_empty() {
        damage.extend(db.check()?.iter().take(PAGES_MAX).map(ToString::to_string));
    }
    if damage.is_empty() && !has_checksums {
        let read = read_summaries(
            &DatabaseView::open(&db)?,
            &mut |_| ControlFlow::Continue(()),
        );
        damage.extend(read.err().map(|error| error.to_string()));
    }
    let metadata = DatabaseView::open(&db)
        .ok()
        .and_then(|view| DatabaseMetadata::read(&view).ok());
    Ok((
        damage,
        metadata.map_or(0, |metadata| metadata.progress.index.0),
    ))
}

/// Decodes an entry of the key bucket.
///
/// # Errors
/// A description of the invalid part.
pub fn revision<'v>(key: &[u8], value: &'v [u8]) -> Result<(BucketKey, IndexedFields<'v>), String> {
    let at =
        BucketKey::decode(key).map_err(|error| format!("cannot parse revision key: {error}"))?;
    let kv = IndexedFields::decode(value).map_err(|error| {
        format!(
            "cannot unmarshal value of revision {}: {error}",
            at.revision.main
        )
    })?;
    Ok((at, kv))
}

/// Creates the error for an entry that cannot be decoded.
pub fn bad_revision(reason: &str) -> Error {
    Error::Content(format!(
        "error during bucket key iteration, name: \"key\" err: {reason}"
    ))
}
