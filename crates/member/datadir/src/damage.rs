//! Finds damaged pages of the database, says what they hold, and remembers one over a restart.

use std::io;

use ferrite_bolt::{Damage, Db, Error as BoltError, PageKeys, ReadTx};
use ferrite_mvcc::schema::{Bucket, BucketKey, Revision};

use super::disk::Disk;
use super::fault_marker::Marker;
use super::index_file::{LiveRevisions, Section};
use crate::files::DatabaseFiles;

/// Bytes that one step of a scrub reads. It is a multiple of every page size.
const STEP_BYTES: usize = 1 << 20;
/// Most keys in the description of a page.
const KEYS_MAX: usize = 20;

/// A scrub of a database: it verifies the pages in the order of the file.
pub struct Scrub {
    next: u64,
    buffer: Vec<u8>,
}

impl Default for Scrub {
    fn default() -> Self {
        Scrub {
            next: 0,
            buffer: vec![0; STEP_BYTES],
        }
    }
}

impl Scrub {
    /// Verifies the next pages in the last commit. Returns false at the end of the file.
    ///
    /// # Errors
    /// An I/O error or damage. The next step continues after a damaged page.
    pub fn step(&mut self, db: &Db) -> Result<bool, BoltError> {
        let read = db.begin_read()?.read_pages(self.next, &mut self.buffer);
        self.next = match &read {
            Err(BoltError::Damage { page, .. }) => page + 1,
            _ => self.next + (STEP_BYTES / db.page_size()) as u64,
        };
        read.map(|bytes| bytes > 0)
    }
}

/// Records a damaged page for the next start, or that there is none.
///
/// # Errors
/// The I/O error.
pub fn remember(disk: &Disk, files: &DatabaseFiles, page: Option<u64>) -> io::Result<()> {
    let marker = Marker::at(disk, files.damage_marker());
    match page {
        Some(page) => marker.write(&page.to_string()),
        None => marker.remove(),
    }
}

/// Reads the page that an earlier run has found damaged, so that [`Db::damage`] reports it. If the page is sound, or another
/// database has replaced that one, the marker is removed.
///
/// # Errors
/// The I/O error.
pub fn recall(disk: &Disk, files: &DatabaseFiles, db: &Db) -> io::Result<()> {
    let marker = Marker::at(disk, files.damage_marker());
    let Some(text) = marker.read()? else {
        return Ok(());
    };
    let mut scrub = Scrub {
        next: text.parse().unwrap_or_default(),
        ..Scrub::default()
    };
    match scrub.step(db) {
        Err(error) if error.is_damage() => Ok(()),
        Err(error) => Err(io::Error::other(error)),
        Ok(_) => marker.remove(),
    }
}

/// Says what is wrong with a page and what it holds. `index` describes the commit of `tx`.
pub fn describe(tx: &ReadTx, index: Option<Section>, damage: &Damage) -> String {
    let located = Bucket::ALL.into_iter().find_map(|bucket| {
        let tree = tx.bucket(bucket.name().as_bytes()).ok()??;
        Some((bucket, tree.keys_of_page(damage.page).ok()??))
    });
    let content = match located {
        Some((Bucket::Key, range)) => describe_revisions(&range, index),
        Some((bucket, _)) => format!("a part of the bucket {}", bucket.name()),
        None => "the list of buckets, or lies below another damaged page".to_owned(),
    };
    format!(
        "page {}: {}; it holds {content}",
        damage.page, damage.reason
    )
}

fn describe_revisions((from, to): &PageKeys, index: Option<Section>) -> String {
    let revision = |key: &[u8]| BucketKey::decode(key).ok().map(|key| key.revision);
    let from = revision(from).unwrap_or_default();
    let to = to
        .as_deref()
        .and_then(revision)
        .unwrap_or(Revision::new(i64::MAX, 0));
    let (mut keys, mut count) = (Vec::new(), 0);
    let mut revisions = index.map(LiveRevisions::new);
    while let Some(Ok(Some(_))) = revisions.as_mut().map(|revisions| {
        revisions.step(|summary| {
            let main = summary.version.main;
            if (from..to).contains(&Revision::new(main, summary.version.sub.into())) {
                count += 1;
                let key = (count <= KEYS_MAX).then(|| String::from_utf8_lossy(summary.key));
                keys.extend(key.map(|key| format!("{key:?} at revision {main}")));
            }
            Ok(())
        })
    }) {}
    match count.saturating_sub(KEYS_MAX) {
        0 if keys.is_empty() => format!("revisions from {} on", from.main),
        0 => keys.join(", "),
        more => format!("{} and {more} more", keys.join(", ")),
    }
}
