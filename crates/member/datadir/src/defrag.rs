//! Online defragmentation: rewrites the database file without its free pages while the member keeps serving.
//!
//! The copy is made in batches, in key order, each from the newest commit of the old file. A change that is committed
//! meanwhile is written to both files if its key is already copied; otherwise a later batch copies it. So there is
//! nothing to catch up with at the end, and memory use does not grow with the file. The old file stays the database
//! until the new one is complete, durable and renamed over it: a crash at any point leaves one whole file.

use std::io;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use ferrite_bolt::Error as BoltError;
use ferrite_failpoints::failpoint;
use ferrite_go_text::size;
use ferrite_injected_bugs::injected_bug;
use ferrite_mvcc::Batch;
use ferrite_mvcc::schema::Bucket;

use super::disk::Disk;
use super::engine::Engine;
use crate::DatabaseOptions;

/// Most keys in one batch.
const KEYS_MAX: usize = 10_000;
/// Most bytes of keys and values in one batch. Commits wait for a batch, so it must be short.
const BYTES_MAX: usize = 4 << 20;
/// The copy must grow this many times as fast as clients write. Otherwise it might never reach the end of the file.
const SPEED_FACTOR: usize = 2;
/// Disk space that the copy leaves to the log and the commits, whose failure ends the member. On a fuller disk it leaves a quarter of what
/// is free, because a defragmentation may be the only way to free more.
const RESERVE_BYTES: u64 = 128 << 20;
/// Keys are copied in order, so the pages are packed.
const FILL_PERCENT: f64 = 1.0;
/// Name of the unfinished copy. At start, a member removes files whose names begin with `db.tmp`.
pub(crate) const TEMPORARY: &str = "db.tmp.rewrite";

/// Why the file was not rewritten.
#[derive(Debug, thiserror::Error)]
pub enum DefragError {
    /// The old file is unchanged and stays the database.
    #[error("{0}; the database file is as it was")]
    Aborted(String),
    /// The rename was attempted. One that reports an error may have taken effect, and one without a sync of the directory may
    /// not survive a power loss. So it is unknown which file has the name: the member must stop.
    #[error("{0}")]
    RenameUncertain(String),
}

fn kept(error: impl std::fmt::Display) -> DefragError {
    DefragError::Aborted(error.to_string())
}

/// A defragmentation in progress.
pub struct Defrag {
    disk: Disk,
    /// The free disk space below which the copy is abandoned.
    reserve_bytes: u64,
    temporary: PathBuf,
    new: Engine,
    /// Names of the old file's buckets, ascending.
    buckets: Vec<Vec<u8>>,
    /// The bucket to copy next, and the key to continue from. Everything before that key is copied.
    at: usize,
    from: Vec<u8>,
    /// Bytes that must be copied to keep up with the writes of clients.
    backlog_bytes: usize,
}

/// The keys and values of one batch, and the key where the next batch begins.
type KeyPage = (Vec<(Bytes, Bytes)>, Option<Vec<u8>>);

impl Defrag {
    /// Creates the new file next to `database`, the path of `old`.
    ///
    /// # Errors
    /// [`DefragError::Aborted`].
    pub fn begin(
        disk: &Disk,
        database: &Path,
        old: &Engine,
        options: DatabaseOptions,
    ) -> Result<Self, DefragError> {
        let (size, in_use) = (old.db().size(), old.db().in_use_bytes());
        tracing::info!(
            path = %database.display(),
            "current-db-size-bytes" = size,
            "current-db-size-in-use-bytes" = in_use,
            "defragmenting"
        );
        if let Some(error) = failpoint("defragOpenFileError") {
            return Err(DefragError::Aborted(error));
        }
        let temporary = database.with_file_name(TEMPORARY);
        let new = disk
            .create_unsynced(&temporary, options, old.db().page_size())
            .map_err(kept)?;
        let buckets = old
            .db()
            .begin_read()
            .and_then(|tx| tx.buckets())
            .map_err(kept)?;
        let available = disk.available_bytes(database).unwrap_or(0);
        Ok(Defrag {
            disk: disk.clone(),
            reserve_bytes: RESERVE_BYTES.min(available / 4),
            temporary,
            new,
            buckets,
            at: 0,
            from: Vec::new(),
            backlog_bytes: 0,
        })
    }

    /// Whether clients write so much that the copy must continue at full speed.
    pub fn is_behind(&self) -> bool {
        self.backlog_bytes >= BYTES_MAX
    }

    /// Syncs each further batch. Otherwise [`Defrag::finish`] writes everything at once, and a log on the same disk waits for that.
    ///
    /// # Errors
    /// [`DefragError::Aborted`].
    pub fn sync_each_batch(&self) -> Result<(), DefragError> {
        self.new.db().make_durable().map_err(kept)
    }

    /// Copies the next batch. Returns true once everything is copied.
    ///
    /// # Errors
    /// [`DefragError::Aborted`].
    pub fn copy(&mut self, old: &Engine) -> Result<bool, DefragError> {
        // As in etcd, a defragmentation passes each failpoint once.
        if self.at == 0 && self.from.is_empty() {
            failpoint("defragBeforeCopy");
            if let Some(error) = failpoint("defragdbFail") {
                return Err(DefragError::Aborted(error));
            }
        }
        self.check_space(old)?;
        self.copy_slice(old).map_err(kept)?;
        Ok(self.at == self.buckets.len())
    }

    /// The size of the packed copy is not known in advance, so the space is checked before each batch.
    fn check_space(&self, old: &Engine) -> Result<(), DefragError> {
        let (in_use, copied) = (old.db().in_use_bytes(), self.new.db().size());
        let batch = in_use.saturating_sub(copied).min(BYTES_MAX as u64);
        match self.disk.available_bytes(&self.temporary) {
            Some(available) if available < self.reserve_bytes + batch => Err(kept(format!(
                "no space left on device for the defragmentation: its copy takes up to {}, {} are free, and {} of that stay for writes. Free some space, or stop the member and run etcdutl defrag",
                size(in_use),
                size(available + copied),
                size(self.reserve_bytes)
            ))),
            _ => Ok(()),
        }
    }

    fn copy_slice(&mut self, old: &Engine) -> Result<(), BoltError> {
        let Some(name) = self.buckets.get(self.at) else {
            return Ok(());
        };
        let Some(bucket) = old.db().begin_read()?.bucket(name)? else {
            self.at += 1;
            return Ok(());
        };
        let (pairs, next) = read_batch(&bucket, &self.from, KEYS_MAX, BYTES_MAX)?;
        let mut tx = self.new.db().begin_write()?;
        let mut into = tx.create_bucket_if_missing(name)?;
        into.set_fill_percent(FILL_PERCENT);
        if bucket.sequence() != 0 {
            into.set_sequence(bucket.sequence());
        }
        for (key, value) in &pairs {
            self.backlog_bytes = self.backlog_bytes.saturating_sub(key.len() + value.len());
        }
        into.change_all(pairs.into_iter().map(|(key, value)| (key, Some(value))))?;
        tx.commit()?;
        match next {
            Some(next) => self.from = next,
            None => {
                self.at += 1;
                self.from.clear();
            }
        }
        Ok(())
    }

    /// Applies a batch that was committed to the old file to the part of the new file that is already copied.
    ///
    /// # Errors
    /// [`DefragError::Aborted`].
    pub fn apply_batch(&mut self, batch: &Batch) -> Result<(), DefragError> {
        self.backlog_bytes = self
            .backlog_bytes
            .saturating_add(batch.bytes() * SPEED_FACTOR);
        let current = self.buckets.get(self.at).map(Vec::as_slice);
        self.new
            .commit_part(batch, |bucket: Bucket, key| match current {
                None => true,
                Some(current) => match bucket.name().as_bytes().cmp(current) {
                    std::cmp::Ordering::Less => true,
                    std::cmp::Ordering::Equal => key < self.from.as_slice(),
                    std::cmp::Ordering::Greater => false,
                },
            })
            .map_err(kept)
    }

    /// Renames the complete copy over the old file and returns it. Open readers keep the old file.
    ///
    /// # Errors
    /// [`DefragError`].
    pub fn finish(
        self,
        disk: &Disk,
        database: &Path,
        old: &Engine,
        options: DatabaseOptions,
    ) -> Result<Engine, DefragError> {
        let completed = self.commit_again().and_then(|()| match options.no_sync {
            true => Ok(()),
            false => self.new.db().make_durable(),
        });
        if let Err(error) = completed {
            self.abandon(disk);
            return Err(kept(error));
        }
        failpoint("defragBeforeRename");
        self.replace(disk, database, old).map_err(|error| {
            if injected_bug!("failed-rename-keeps-database") {
                return kept(error);
            }
            DefragError::RenameUncertain(format!("renaming the defragmented copy: {error}"))
        })?;
        let (size, before) = (self.new.db().size(), old.db().size());
        tracing::info!(
            path = %database.display(),
            "current-db-size-bytes-diff" = signed(size) - signed(before),
            "current-db-size-bytes" = size,
            "current-db-size-in-use-bytes" = self.new.db().in_use_bytes(),
            "finished defragmenting directory"
        );
        Ok(self.new)
    }

    /// Does everything from the rename on. No error of it means that the old file is still the database.
    fn replace(&self, disk: &Disk, database: &Path, old: &Engine) -> io::Result<()> {
        disk.rename(&self.temporary, database)?;
        self.new.take_index(old).map_err(io::Error::other)?;
        // Pages that the last commit freed count as free only after the next transaction has begun.
        self.new
            .db()
            .begin_write()
            .map(drop)
            .map_err(io::Error::other)
    }

    /// Makes one more commit without a change. The older of the file's two meta pages still describes an unfinished
    /// copy, which would be opened if the newer page were damaged.
    fn commit_again(&self) -> Result<(), BoltError> {
        for name in &self.buckets {
            let mut first = None;
            let Some(bucket) = self.new.db().begin_read()?.bucket(name)? else {
                continue;
            };
            bucket.scan(&[], None, &mut |key, value| {
                first = Some((key.to_vec(), value.to_vec()));
                ControlFlow::Break(())
            })?;
            if let Some((key, value)) = first {
                let mut tx = self.new.db().begin_write()?;
                tx.bucket_mut(name)?.put(&key, &value)?;
                tx.commit()?;
                return Ok(());
            }
        }
        Ok(())
    }

    /// Abandons the copy and removes its file.
    pub fn abandon(self, disk: &Disk) {
        drop(self.new);
        if let Err(error) = disk.fs().remove_file(&self.temporary) {
            // The next start or the next attempt removes it.
            tracing::warn!(path = %self.temporary.display(), error = %error, "an unfinished copy of the database stays behind");
        }
    }
}

/// Converts a file size, which always fits.
fn signed(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

/// Returns the pairs from `from` on until a limit is reached, and the key at which the following batch starts.
///
/// # Errors
/// The database cannot be read.
pub fn read_batch(
    bucket: &ferrite_bolt::Bucket,
    from: &[u8],
    keys_max: usize,
    bytes_max: usize,
) -> Result<KeyPage, BoltError> {
    // The pairs share one buffer, because an allocation for each would take longer than its copy.
    let (mut bytes, mut lengths, mut next) = (Vec::with_capacity(bytes_max), Vec::new(), None);
    bucket.scan(from, None, &mut |key, value| {
        let is_full =
            lengths.len() >= keys_max || bytes.len() + key.len() + value.len() > bytes_max;
        if is_full && !lengths.is_empty() {
            next = Some(key.to_vec());
            return ControlFlow::Break(());
        }
        bytes.extend_from_slice(key);
        bytes.extend_from_slice(value);
        lengths.push((key.len(), value.len()));
        ControlFlow::Continue(())
    })?;
    let mut bytes = Bytes::from(bytes);
    let pair = |(key, value)| (bytes.split_to(key), bytes.split_to(value));
    Ok((lengths.into_iter().map(pair).collect(), next))
}

/// Defragments a database in one go at the start of a member, before anything else uses it.
///
/// # Errors
/// [`DefragError`].
pub fn run_to_end(
    disk: &Disk,
    database: &Path,
    old: &Engine,
    options: DatabaseOptions,
) -> Result<Engine, DefragError> {
    let mut rewrite = Defrag::begin(disk, database, old, options)?;
    loop {
        match rewrite.copy(old) {
            Ok(false) => {}
            Ok(true) => return rewrite.finish(disk, database, old, options),
            Err(error) => {
                rewrite.abandon(disk);
                return Err(error);
            }
        }
    }
}
