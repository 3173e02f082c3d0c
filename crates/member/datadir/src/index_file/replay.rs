//! Derives the state of one commit from the changes in the index file.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use ferrite_bolt::Checksums;
use ferrite_mvcc::{REVISION_MAX, Summary};
use ferrite_wal::fs::LogFile;

use super::frames::{
    Boundary, DELETIONS, FrameReader, NEW_PAGES, PAGES, REVISIONS, Records, Section, invalid,
};

/// Deleted revisions are grouped by their main revision without this many low bits, so that each sort is short.
const GROUP_BITS: u32 = 16;

/// Page numbers that a file of any length may have: those of 16 GiB. The table of checksums takes 4 bytes for each number up to
/// the highest.
const PAGES_MIN: u64 = 1 << 22;
/// Further page numbers for each byte of the file. A page in use takes 5 bytes or more, so only a database that is 98 % free
/// exceeds this. It is then read instead of the file.
const PAGES_PER_BYTE: u64 = 16;

/// A commit that an index file describes.
pub struct Found {
    /// The checksums of its pages.
    pub checksums: Checksums,
    /// Where its frames end.
    pub(super) end: Boundary,
    /// Where the first checksums end: about the length that the file had when it was created.
    pub(super) initial_bytes: u64,
    pub(super) file: Arc<dyn LogFile>,
}

impl Found {
    /// Searches a file for the commit with this stamp. Returns `None` if the file ends before it.
    ///
    /// # Errors
    /// The file is unreadable, or damaged before that commit.
    pub fn search(file: Arc<dyn LogFile>, stamp: u64) -> io::Result<Option<Found>> {
        let section = Section {
            range: 0..file.len()?,
            file: Arc::clone(&file),
        };
        let pages_max =
            PAGES_MIN.saturating_add(section.remaining().saturating_mul(PAGES_PER_BYTE));
        let mut newest = None;
        let mut frames = FrameReader::new(section, Boundary::default());
        let (mut checksums, mut initial_bytes) = (Checksums::default(), None);
        while let Some((kind, mut records)) = frames.next()? {
            if kind == NEW_PAGES {
                checksums = Checksums::default();
            }
            if kind != PAGES {
                check_records(kind, records, &mut newest)?;
                continue;
            }
            while !records.is_empty() {
                let (page, checksum) = records.page()?;
                (page < pages_max).then_some(()).ok_or_else(invalid)?;
                checksums.set(page, checksum);
            }
            let end = frames.position;
            let initial_bytes = *initial_bytes.get_or_insert(end.offset);
            if checksums.stamp() == stamp {
                return Ok(Some(Found {
                    checksums,
                    end,
                    initial_bytes,
                    file,
                }));
            }
        }
        Ok(None)
    }

    /// The part of the file that describes the commit.
    pub fn section(&self) -> Section {
        Section {
            file: Arc::clone(&self.file),
            range: 0..self.end.offset,
        }
    }
}

/// Checks a frame without pages, so that no store is loaded from a file that fails halfway. `newest` is the last added revision.
fn check_records(
    kind: u8,
    mut records: Records<'_>,
    newest: &mut Option<(i64, u32)>,
) -> io::Result<()> {
    while !records.is_empty() {
        let is_valid = match kind {
            REVISIONS => {
                let version = records.summary()?.version;
                let revision = (version.main, version.sub);
                (0..=REVISION_MAX).contains(&version.main)
                    && newest.replace(revision) < Some(revision)
            }
            DELETIONS => records.revision().is_ok(),
            _ => false,
        };
        is_valid.then_some(()).ok_or_else(invalid)?;
    }
    Ok(())
}

/// Reads the revisions that were added and not deleted, the oldest first. It reads the file twice: first for the deletions.
pub struct LiveRevisions {
    deletions: FrameReader,
    revisions: FrameReader,
    /// The deleted revisions of the groups that the second pass has not reached.
    deleted: BTreeMap<i64, Vec<u64>>,
    /// The group that it has reached, sorted.
    group: (i64, Vec<u64>),
}

/// Returns the group of a revision, and its number in that group.
fn place(main: i64, sub: u32) -> (i64, u64) {
    let low = main.cast_unsigned() % (1 << GROUP_BITS);
    (main >> GROUP_BITS, low << u32::BITS | u64::from(sub))
}

impl LiveRevisions {
    /// Begins to read a part of the file that ends with a commit.
    pub fn new(section: Section) -> Self {
        LiveRevisions {
            deletions: FrameReader::new(section.clone(), Boundary::default()),
            revisions: FrameReader::new(section, Boundary::default()),
            deleted: BTreeMap::new(),
            group: (-1, Vec::new()),
        }
    }

    /// Reads one frame. Returns its size, or `None` at the end.
    ///
    /// # Errors
    /// The file is unreadable or damaged, or `visit` failed.
    pub fn step(
        &mut self,
        mut visit: impl FnMut(Summary<'_>) -> io::Result<()>,
    ) -> io::Result<Option<usize>> {
        if let Some((kind, mut records)) = self.deletions.next()? {
            let bytes = records.0.len();
            while kind == DELETIONS && !records.is_empty() {
                let (main, sub) = records.revision()?;
                let (group, number) = place(main, sub);
                self.deleted.entry(group).or_default().push(number);
            }
            return Ok(Some(bytes));
        }
        let Some((kind, mut records)) = self.revisions.next()? else {
            return Ok(None);
        };
        let bytes = records.0.len();
        while kind == REVISIONS && !records.is_empty() {
            let summary = records.summary()?;
            let (group, number) = place(summary.version.main, summary.version.sub);
            if group != self.group.0 {
                self.group = (group, self.deleted.remove(&group).unwrap_or_default());
                self.group.1.sort_unstable();
            }
            if self.group.1.binary_search(&number).is_err() {
                visit(summary)?;
            }
        }
        Ok(Some(bytes))
    }
}
