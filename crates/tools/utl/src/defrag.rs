//! `defrag`: rewrites a database without its free pages, while no server uses it.
//!
//! The new file is written, verified and synced before it replaces the old one, so a crash at any point leaves a
//! complete database. The lock on the old file is held throughout, and the new file is locked from its creation.

use std::cell::RefCell;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::Bytes;
use ferrite_bolt::{Bucket, BucketMut, Db, Error as BoltError, Opening, Options, ReadTx};
use ferrite_cli::go_text;
use ferrite_cli::progress::{Progress, Unit};
use ferrite_datadir::defrag::read_batch;
use ferrite_salvage::file;
use ferrite_salvage::log::{self, Field};

use crate::error::Error;

/// Maximum number of keys per commit.
const KEYS_MAX: usize = 10_000;
/// Maximum size of the keys and values per commit, in bytes. It limits memory use if values are large.
const BYTES_MAX: usize = 4 << 20;
/// Fill ratio of pages. Keys are inserted in order, so pages need little free space.
const FILL: f64 = 1.0;

/// Defragments the database of a data directory.
///
/// # Errors
/// The database is missing, in use or damaged, or an I/O error occurred. The file is then the old one, or the complete copy.
pub fn defrag(data_dir: &Path, timeout: Duration) -> Result<(), Error> {
    rewrite(&database_of(data_dir), timeout).map_err(|source| Error::Defrag {
        path: data_dir.to_owned(),
        source: Box::new(source),
    })
}

/// Returns the path of the database in a data directory.
pub fn database_of(data_dir: &Path) -> PathBuf {
    data_dir.join("member").join("snap").join("db")
}

fn rewrite(path: &Path, timeout: Duration) -> Result<(), Error> {
    file::must_exist(path)?;
    let started = Instant::now();
    let old = file::open_to_write(path, timeout)?;
    old.verify_stamp().map_err(Error::database(path))?;
    let (size, used) = (old.size(), old.in_use_bytes());
    log::info(
        "defragmenting",
        &[
            ("path", Field::Text(&path.to_string_lossy())),
            ("current-db-size-bytes", Field::Number(signed(size))),
            ("current-db-size", Field::Text(&go_text::size(size))),
            ("current-db-size-in-use-bytes", Field::Number(signed(used))),
            ("current-db-size-in-use", Field::Text(&go_text::size(used))),
        ],
    );
    // The next server start deletes files whose name begins with `db.tmp`, which a crash may leave behind.
    let temporary = path.with_file_name(format!("db.tmp.{}", std::process::id()));
    let new = fill(&old, path, &temporary)
        .and_then(|new| {
            std::fs::rename(&temporary, path).map_err(Error::io("rename", &temporary))?;
            Ok(new)
        })
        .inspect_err(|_| {
            let _ = std::fs::remove_file(&temporary);
        })?;
    let folder = path.parent().unwrap_or(Path::new("."));
    File::open(folder)
        .and_then(|dir| dir.sync_all())
        .map_err(Error::io("sync", folder))?;
    // Pages freed by the last commit become available only when another transaction begins.
    drop(new.begin_write().map_err(Error::database(path))?);
    let (new_size, new_used) = (new.size(), new.in_use_bytes());
    log::info(
        "finished defragmenting directory",
        &[
            ("path", Field::Text(&path.to_string_lossy())),
            (
                "current-db-size-bytes-diff",
                Field::Number(signed(new_size) - signed(size)),
            ),
            ("current-db-size-bytes", Field::Number(signed(new_size))),
            ("current-db-size", Field::Text(&go_text::size(new_size))),
            (
                "current-db-size-in-use-bytes-diff",
                Field::Number(signed(new_used) - signed(used)),
            ),
            (
                "current-db-size-in-use-bytes",
                Field::Number(signed(new_used)),
            ),
            (
                "current-db-size-in-use",
                Field::Text(&go_text::size(new_used)),
            ),
            ("took", Field::Seconds(started.elapsed().as_secs_f64())),
        ],
    );
    Ok(())
}

/// Converts a file size, which always fits.
fn signed(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

/// Writes, syncs and verifies the new file.
fn fill(old: &Db, path: &Path, temporary: &Path) -> Result<Db, Error> {
    match std::fs::remove_file(temporary) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            return Err(Error::io("remove", temporary)(error));
        }
        _ => {}
    }
    let new_error = Error::database(temporary);
    let options = Options {
        // One sync at the end is enough: after an earlier crash the new file is not used.
        no_sync: true,
        page_size: Some(old.page_size()),
        ..Options::default()
    };
    let tx = old.begin_read().map_err(Error::database(path))?;
    // A file of etcd gets no stamp, because a member recognizes such a file by that.
    let new = match tx.stamp() {
        Some(_) => {
            Opening::at(temporary, options, |_| false).and_then(|it| Db::with_checksums(it, None))
        }
        None => Db::open(temporary, options),
    };
    let new = new.map_err(&new_error)?;
    let progress = Progress::new("defragmenting", Unit::Bytes, Some(old.in_use_bytes()));
    Copy {
        from: &tx,
        to: &new,
        old_path: path,
        new_path: temporary,
        progress: RefCell::new(progress),
    }
    .run()?;
    let problems = new.check().map_err(&new_error)?;
    if let Some(problem) = problems.first() {
        return Err(Error::Content(format!(
            "the new file does not hold together ({problem}); the old one was kept"
        )));
    }
    File::open(temporary)
        .and_then(|file| file.sync_all())
        .map_err(Error::io("sync", temporary))?;
    Ok(new)
}

/// The state of a copy in progress.
struct Copy<'a> {
    from: &'a ReadTx,
    to: &'a Db,
    old_path: &'a Path,
    new_path: &'a Path,
    progress: RefCell<Progress>,
}

impl Copy<'_> {
    fn run(&self) -> Result<(), Error> {
        let damage = Error::database(self.old_path);
        for name in self.from.buckets().map_err(&damage)? {
            if let Some(bucket) = self.from.bucket(&name).map_err(&damage)? {
                self.bucket(&mut vec![name], &bucket)?;
            }
        }
        Ok(())
    }

    /// Copies the bucket at the path `at`, including its nested buckets.
    fn bucket(&self, at: &mut Vec<Vec<u8>>, bucket: &Bucket) -> Result<(), Error> {
        let damage = Error::database(self.old_path);
        let mut from = Vec::new();
        loop {
            let (batch, next) = read_batch(bucket, &from, KEYS_MAX, BYTES_MAX).map_err(&damage)?;
            let bytes: usize = batch.iter().map(|(k, v)| k.len() + v.len()).sum();
            self.progress.borrow_mut().add(bytes as u64);
            self.write(at, bucket.sequence(), &batch)
                .map_err(Error::database(self.new_path))?;
            match next {
                Some(next) => from = next,
                None => break,
            }
        }
        for name in bucket.buckets().map_err(&damage)? {
            if let Some(nested) = bucket.bucket(&name).map_err(&damage)? {
                at.push(name);
                self.bucket(at, &nested)?;
                at.pop();
            }
        }
        Ok(())
    }

    fn write(&self, at: &[Vec<u8>], sequence: u64, batch: &Batch) -> Result<(), BoltError> {
        let mut tx = self.to.begin_write()?;
        let Some((top, nested)) = at.split_first() else {
            return Ok(());
        };
        put(tx.create_bucket_if_missing(top)?, nested, sequence, batch)?;
        tx.commit().map(drop)
    }
}

/// Keys and values for one commit.
type Batch = Vec<(Bytes, Bytes)>;

fn put(
    mut bucket: BucketMut<'_>,
    nested: &[Vec<u8>],
    sequence: u64,
    batch: &Batch,
) -> Result<(), BoltError> {
    if let Some((name, rest)) = nested.split_first() {
        return put(
            bucket.create_bucket_if_missing(name)?,
            rest,
            sequence,
            batch,
        );
    }
    bucket.set_fill_percent(FILL);
    if sequence != 0 {
        bucket.set_sequence(sequence);
    }
    let changes = batch
        .iter()
        .map(|(key, value)| (&key[..], Some(value.clone())));
    bucket.change_all(changes)
}
