//! Reads stored files back and compares them with the checksums in their names. Marks the damaged ones, and deletes
//! files that whole ones have replaced.
//!
//! A new file is read at once. All others are read again and again, within a budget for each round.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use super::schedule::PAUSE_INTERVALS;
use super::{Context, retention};
use crate::catalog::Catalog;
use crate::error::Error;
use crate::names::{Checksum, FullName, Mark};
use crate::storage::Content;
use crate::{history, seal};

/// Bytes that a round may read again. With a round every ten seconds, this is about 2 GB a day.
const ROUND_BYTES: u64 = 256 << 10;
/// A smaller file counts as this large, because each request has a price too.
const FILE_BYTES_MIN: u64 = 64 << 10;
/// Time in which the budget covers the whole backup, however large it is.
const PASS_MAX: Duration = Duration::from_secs(7 * 86_400);
/// How many times as often as others the files of the latest state are read.
const LATEST_WEIGHT: u32 = 8;
/// Minimum number of rounds between two listings.
const LIST_ROUNDS_MIN: usize = 6;
/// Number of files for which a listing is one round later. A request lists 1,000 files.
const LIST_FILES_PER_ROUND: usize = 100;
/// Maximum number of rounds between two listings.
const LIST_ROUNDS_MAX: usize = 360;
/// Number of failed reads of a listed file after which it counts as damaged.
const FAILURES_MAX: u32 = 3;

/// What the series must contain.
pub struct Expected {
    /// Its last full snapshot.
    pub full: FullName,
    /// Its last saved revision.
    pub revision: i64,
}

/// The result of a round.
pub struct Findings {
    /// The snapshot that the round has expected.
    pub full: FullName,
    /// Whether the latest state can be restored; `None` if the round has not listed the backup.
    pub is_complete: Option<bool>,
    /// Whether a file was found to be damaged for the first time.
    pub has_new_damage: bool,
}

/// What is known about a stored file.
struct Entry {
    sum: Checksum,
    /// The round of the last attempt to read it; 0 if there was none.
    round: u64,
    /// Whether it was whole when it was last read.
    is_whole: bool,
    is_marked: bool,
    /// Whether the latest state needs it.
    is_latest: bool,
    /// Whether it must be read in the next round, whatever the budget.
    is_new: bool,
    /// Number of failed attempts since the last successful one.
    failures: u32,
}

/// The state of the reading between two rounds.
pub struct Checker {
    context: Context,
    series: String,
    files: BTreeMap<String, Entry>,
    round: u64,
    /// The round of the next listing.
    list_at: u64,
    /// The last snapshot at the last listing.
    listed_with: Option<FullName>,
    /// Bytes that were read beyond the budget of the earlier rounds.
    debt: u64,
    has_new_damage: bool,
}

impl Checker {
    /// Creates a checker for a session that writes to this series.
    pub fn new(context: &Context, series: &str) -> Self {
        Self {
            context: context.clone(),
            series: series.to_owned(),
            files: BTreeMap::new(),
            round: 0,
            list_at: 0,
            listed_with: None,
            debt: 0,
            has_new_damage: false,
        }
    }

    /// Does the work of one interval.
    pub async fn round(mut self, expected: Expected) -> (Self, Findings) {
        self.round += 1;
        let mut is_complete = None;
        if let Err(error) = self.work(&expected, &mut is_complete).await {
            self.context.status.failed(&error);
        }
        let findings = Findings {
            full: expected.full,
            is_complete,
            has_new_damage: std::mem::take(&mut self.has_new_damage),
        };
        (self, findings)
    }

    async fn work(
        &mut self,
        expected: &Expected,
        is_complete: &mut Option<bool>,
    ) -> Result<(), Error> {
        let is_listing =
            self.round >= self.list_at || self.listed_with.as_ref() != Some(&expected.full);
        if !is_listing {
            self.read_again().await;
            if !self.has_new_damage {
                return Ok(());
            }
        }
        let catalog = Catalog::read(&self.context.storage).await?;
        self.update(&catalog, expected);
        let new = self.files.iter().filter(|(_, entry)| entry.is_new);
        for path in new.map(|(path, _)| path.clone()).collect::<Vec<_>>() {
            self.read(&path).await;
        }
        if is_listing {
            self.read_again().await;
        }
        let cleaned = self.clean(&catalog).await;
        let cut: usize = catalog.series.iter().map(|series| series.cut.len()).sum();
        let marked = self.files.values().filter(|entry| entry.is_marked).count();
        self.context.status.damaged(cut + marked);
        *is_complete = Some(self.is_complete(&self.undamaged(&catalog), expected));
        cleaned
    }

    /// Takes over a listing.
    fn update(&mut self, catalog: &Catalog, expected: &Expected) {
        let mut old = std::mem::take(&mut self.files);
        for series in &catalog.series {
            let is_current = series.name == self.series;
            let fulls = series.fulls.iter().map(|full| {
                let name = &full.name;
                (&full.path, name.sum, &name.run, *name == expected.full)
            });
            let changes = series.changes.iter().map(|file| {
                let name = &file.name;
                (
                    &file.path,
                    name.sum,
                    &name.run,
                    name.to > expected.full.revision,
                )
            });
            for (path, sum, run, is_latest) in fulls.chain(changes) {
                let mut entry = old.remove(path).unwrap_or(Entry {
                    sum,
                    round: 0,
                    is_whole: false,
                    is_marked: series.is_marked(path, Mark::Damaged),
                    is_latest: false,
                    is_new: is_current && *run == self.context.run,
                    failures: 0,
                });
                entry.is_latest = is_current && is_latest;
                // The file is still there, so that its read has failed for another reason.
                entry.is_new |= entry.failures > 0 && !entry.is_marked;
                self.files.insert(path.clone(), entry);
            }
        }
        let rounds = LIST_ROUNDS_MIN + self.files.len() / LIST_FILES_PER_ROUND;
        self.list_at = self.round + rounds.min(LIST_ROUNDS_MAX) as u64;
        self.listed_with = Some(expected.full.clone());
    }

    /// Reads the files that have waited longest, until the budget of this round is used.
    async fn read_again(&mut self) {
        let cost = |entry: &Entry| entry.sum.bytes.max(FILE_BYTES_MIN);
        let total: u64 = self.files.values().map(cost).sum();
        let share = self.context.settings.every.div_duration_f64(PASS_MAX);
        let budget = ROUND_BYTES.max((total as f64 * share) as u64);
        while self.debt < budget {
            let waiting = self.files.iter().filter(|(_, one)| one.round < self.round);
            let next = waiting.max_by_key(|(_, entry)| {
                let weight = if entry.is_latest { LATEST_WEIGHT } else { 1 };
                (self.round - entry.round) * u64::from(weight)
            });
            let Some((path, entry)) = next else {
                break;
            };
            self.debt += cost(entry);
            self.read(&path.clone()).await;
        }
        self.debt = self.debt.saturating_sub(budget);
    }

    /// Reads a file, and sets or removes its mark.
    async fn read(&mut self, path: &str) {
        let Some(entry) = self.files.get_mut(path) else {
            return;
        };
        let Context {
            storage, status, ..
        } = &self.context;
        (entry.round, entry.is_new, entry.is_whole) = (self.round, false, false);
        let damage = match check(&self.context, path, entry.sum).await {
            Ok(()) => None,
            Err(error @ Error::Damaged { .. }) => Some(error),
            Err(error) => {
                // A download also fails if the local disk is full.
                let is_stored = matches!(error, Error::Store { action, .. } if action != "copy");
                entry.failures += u32::from(is_stored);
                // The file is tried again only after a listing has shown that it exists and the store responds.
                if entry.failures < FAILURES_MAX {
                    self.list_at = 0;
                    return status.failed(&error);
                }
                Some(error)
            }
        };
        status.checked(entry.sum.bytes);
        (entry.is_whole, entry.failures) = (damage.is_none(), 0);
        if entry.is_marked == damage.is_some() {
            return;
        }
        entry.is_marked = damage.is_some();
        self.list_at = 0;
        let mark = Mark::Damaged.of(path);
        let written = match damage {
            Some(error) => {
                self.has_new_damage = true;
                status.report("warn", &format!("{error}; taking a full snapshot"));
                storage.put(&mark, Content::Bytes(Bytes::new())).await
            }
            None => storage.delete(&mark).await,
        };
        if let Err(error) = written {
            status.failed(&error);
        }
    }

    fn undamaged(&self, catalog: &Catalog) -> Catalog {
        let marked = self.files.iter().filter(|(_, entry)| entry.is_marked);
        let mut catalog = catalog.clone();
        catalog.without(&marked.map(|(path, _)| path.clone()).collect());
        catalog
    }

    fn is_complete(&self, undamaged: &Catalog, expected: &Expected) -> bool {
        let Some(series) = undamaged.series.iter().find(|one| one.name == self.series) else {
            return false;
        };
        let first = expected.full.revision;
        let reached = series
            .chain(first)
            .last()
            .map_or(first, |file| file.name.to);
        series.fulls.iter().any(|full| full.name == expected.full) && reached >= expected.revision
    }

    /// Deletes the files that a whole file has replaced, and those that are older than the history to keep.
    async fn clean(&mut self, catalog: &Catalog) -> Result<(), Error> {
        let settings = &self.context.settings;
        let limits = retention::Limits {
            keep: settings.keep,
            between_fulls: settings.full_every + settings.every * PAUSE_INTERVALS,
        };
        let undamaged = self.undamaged(catalog);
        let is_whole = |path: &str| self.files.get(path).is_some_and(|entry| entry.is_whole);
        let mut removable = retention::replaced(&undamaged, is_whole);
        let old = retention::expired(catalog, &undamaged, limits, &self.series);
        let mut are_whole = true;
        // Old files are deleted only right after the snapshots that replace them were read.
        for path in old.replaced_by.iter().filter(|_| !old.paths.is_empty()) {
            if self
                .files
                .get(path)
                .is_some_and(|one| one.round < self.round)
            {
                self.read(path).await;
            }
            are_whole &= self.files.get(path).is_some_and(|entry| entry.is_whole);
        }
        if are_whole {
            removable.extend(old.paths);
        }
        for path in removable {
            self.context.storage.delete(&path).await?;
            self.files.remove(&path);
        }
        Ok(())
    }
}

/// Compares a stored file with its checksum.
async fn check(context: &Context, path: &str, sum: Checksum) -> Result<(), Error> {
    let mut file = history::fetch(&context.storage, &context.work, path).await?;
    let name = path.to_owned();
    let checked = tokio::task::spawn_blocking(move || seal::check(&mut file, &name, sum));
    checked.await.map_err(Error::store("read", path))?
}
