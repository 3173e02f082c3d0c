//! Rewrites the index file without deleted revisions and outdated checksums, in steps between commits.

use std::io;

use ferrite_bolt::Checksums;

use super::frames::{Boundary, FrameReader, FrameWriter, Section};
use super::replay::LiveRevisions;

/// A rewrite in progress.
pub(super) struct Rewrite {
    pub(super) out: FrameWriter,
    /// The commit at which the rewrite began, until it is copied.
    first_commit: Option<(LiveRevisions, Checksums)>,
    /// The later frames are copied as they are, from here on.
    copied: Boundary,
}

impl Rewrite {
    /// Begins with the last commit in `old`, which has these checksums.
    pub(super) fn new(old: &FrameWriter, checksums: Checksums, out: FrameWriter) -> Self {
        let revisions = LiveRevisions::new(old.section(old.position.offset));
        Rewrite {
            out,
            first_commit: Some((revisions, checksums)),
            copied: old.position,
        }
    }

    /// Reads about `budget` bytes of `old`. Returns true once the new file describes the last commit.
    pub(super) fn step(&mut self, old: Section, budget: u64) -> io::Result<bool> {
        let mut read = 0;
        while let Some((revisions, checksums)) = &mut self.first_commit {
            if read >= budget {
                return Ok(false);
            }
            match revisions.step(|summary| self.out.summary(summary))? {
                Some(bytes) => read += bytes as u64,
                None => {
                    self.out.pages(checksums.iter())?;
                    self.first_commit = None;
                }
            }
        }
        let end = self.copied.offset + budget;
        let mut frames = FrameReader::new(old, self.copied);
        while self.copied.offset < end {
            let Some((kind, records)) = frames.next()? else {
                return Ok(true);
            };
            self.out.frame(kind)?.extend_from_slice(records.0);
            self.out.end_frame()?;
            self.copied = frames.position;
        }
        Ok(false)
    }
}
