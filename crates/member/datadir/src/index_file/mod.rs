//! The index file: the summaries of all revisions and the checksums of all pages, so that a start reads no page of the database.
//!
//! Each commit appends its changes before it writes the database. The file is synced only while a page is damaged.
//! The stamp of the database's last
//! commit says which part of the file describes it. If no part does, the file is built again from the database.

mod frames;
mod replay;
mod rewrite;
#[cfg(test)]
mod tests;

use std::io;
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::Arc;

use ferrite_bolt::Checksums;
use ferrite_injected_bugs::injected_bug;
use ferrite_mvcc::schema::{Bucket, BucketKey};
use ferrite_mvcc::{Batch, FileView, Summary};
use ferrite_wal::fs::{Fs, OpenMode};

pub use frames::Section;
use frames::{FrameWriter, NEW_PAGES};
pub use replay::{Found, LiveRevisions};
use rewrite::Rewrite;

/// For each byte that a commit appends, a rewrite reads this many. It reads the file twice, and must overtake the commits.
const REWRITE_SPEED: u64 = 8;

/// Where an index file is.
#[derive(Clone)]
pub struct Location {
    /// The file system.
    pub fs: Arc<dyn Fs>,
    /// The path of the file.
    pub path: PathBuf,
    /// The file is rewritten when it has doubled and grown by this many bytes more.
    pub slack_bytes: u64,
}

impl Location {
    /// Searches the file for the commit with this stamp. A missing or damaged file has no commit.
    pub fn search(&self, stamp: Option<u64>, mode: OpenMode) -> Option<Found> {
        let file = self.fs.open(&self.path, mode).ok()?;
        Found::search(file.into(), stamp?).ok()?
    }

    /// Removes the file and an unfinished rewrite. If that fails, a start finds that they describe no commit.
    pub fn remove(&self) {
        for path in [&self.path, &self.rewrite_path()] {
            let _absent = self.fs.remove_file(path);
        }
    }

    fn rewrite_path(&self) -> PathBuf {
        self.path.with_extension("tmp")
    }
}

/// An index file that follows the commits of a database. After an error it must not be used again.
pub(super) struct IndexFile {
    pub(super) location: Location,
    out: FrameWriter,
    /// Length of the file after its last rewrite.
    initial_bytes: u64,
    /// The stamp of the last commit, and the length of the file after it.
    last_commit: (u64, u64),
    rewrite: Option<Rewrite>,
}

impl IndexFile {
    /// Continues a file after a commit, and removes what follows that commit.
    pub(super) fn resume(location: Location, found: Found) -> io::Result<Self> {
        found.file.set_len(found.end.offset)?;
        let _absent = location.fs.remove_file(&location.rewrite_path());
        Ok(IndexFile {
            location,
            out: FrameWriter::at(found.file, found.end),
            initial_bytes: found.initial_bytes,
            last_commit: (found.checksums.stamp(), found.end.offset),
            rewrite: None,
        })
    }

    /// Writes a new file, for which it reads every revision of the database.
    pub(super) fn build(
        location: Location,
        database: &dyn FileView,
        checksums: &Checksums,
    ) -> io::Result<Self> {
        // A transfer may still read the old file.
        location.remove();
        let mut out =
            FrameWriter::create(location.fs.open(&location.path, OpenMode::Create)?.into())?;
        let mut written = Ok(());
        let read = database.summaries(&mut |summary| {
            written = out.summary(summary);
            if written.is_ok() {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        });
        read.map_err(io::Error::other).and(written)?;
        out.pages(checksums.iter())?;
        let length = out.position.offset;
        Ok(IndexFile {
            location,
            out,
            initial_bytes: length,
            last_commit: (checksums.stamp(), length),
            rewrite: None,
        })
    }

    /// The part of the file that describes the commit with this stamp, if that is the last one.
    pub(super) fn section(&self, stamp: u64) -> Option<Section> {
        (stamp == self.last_commit.0).then(|| self.out.section(self.last_commit.1))
    }

    /// Makes the file and its name durable.
    pub(super) fn sync(&self) -> io::Result<()> {
        self.out.section(0).file.sync()?;
        let Location { fs, path, .. } = &self.location;
        path.parent().map_or(Ok(()), |dir| fs.sync_dir(dir))
    }

    /// Appends the changes of a commit that is about to be written.
    pub(super) fn append(&mut self, batch: &Batch, pages: &[(u64, u32)]) -> io::Result<()> {
        for (key, value) in batch.iter(Bucket::Key) {
            match value {
                Some(_) if injected_bug!("index-forgets-tombstones") && key.ends_with(b"t") => {}
                Some(value) => self
                    .out
                    .summary(Summary::of(&key, &value).map_err(io::Error::other)?)?,
                None => {
                    let revision = BucketKey::decode(&key).map_err(io::Error::other)?.revision;
                    self.out.deletion(revision.main, revision.sub)?;
                }
            }
        }
        self.out.pages(pages.iter().copied())
    }

    /// Records that a file with the same revisions and these checksums has replaced the database.
    pub(super) fn replace_pages(&mut self, checksums: &Checksums) -> io::Result<()> {
        self.out.frame(NEW_PAGES)?;
        self.out.pages(checksums.iter())?;
        self.committed(checksums, false)
    }

    /// Records that the appended commit is durable, and advances the rewrite in proportion to it.
    ///
    /// While the database `is_damaged`, this file could not be built again. So only a synced rewrite replaces it.
    pub(super) fn committed(&mut self, checksums: &Checksums, is_damaged: bool) -> io::Result<()> {
        let length = self.out.position.offset;
        let appended = length - self.last_commit.1;
        self.last_commit = (checksums.stamp(), length);
        let Location {
            fs,
            path,
            slack_bytes,
        } = &self.location;
        if self.rewrite.is_none() && length > 2 * self.initial_bytes + slack_bytes {
            let out = FrameWriter::create(
                fs.open(&self.location.rewrite_path(), OpenMode::Create)?
                    .into(),
            )?;
            self.rewrite = Some(Rewrite::new(&self.out, checksums.clone(), out));
        }
        let Some(mut rewrite) = self.rewrite.take() else {
            return Ok(());
        };
        // A start or a received snapshot discards the rewrite, so that of a small file must end within a few commits.
        let budget = (appended * REWRITE_SPEED).max(slack_bytes / 4);
        if !rewrite.step(self.out.section(length), budget)? {
            self.rewrite = Some(rewrite);
            return Ok(());
        }
        if is_damaged {
            rewrite.out.section(0).file.sync()?;
        }
        fs.rename(&self.location.rewrite_path(), path)?;
        self.out = rewrite.out;
        self.initial_bytes = self.out.position.offset;
        self.last_commit.1 = self.initial_bytes;
        Ok(())
    }
}
