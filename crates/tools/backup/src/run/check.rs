//! Reads stored files back and compares them with the checksums in their names. Marks the damaged ones, and deletes
//! files that whole ones have replaced.
//!
//! A new file is read at once. All others are read again and again, within a budget for each round. A file that
//! cannot be read is not damaged: it gets no mark, and it replaces no other file.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;

use super::schedule::PAUSE_INTERVALS;
use super::{Context, hanging, retention};
use crate::acceptance::Unaccepted;
use crate::catalog::Catalog;
use crate::error::Error;
use crate::names::{Checksum, FullName, Mark};
use crate::seal;
use crate::storage::Content;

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
/// Number of failed reads of a listed file after which the backup does not rely on it.
const FAILURES_MAX: u32 = 3;

/// What the series must contain.
pub struct Expected {
    /// Its last full snapshot.
    pub full: FullName,
    /// Its last snapshot that has users, full or not.
    pub users: FullName,
    /// Its last saved revision.
    pub revision: i64,
    /// The first numbered state file to keep.
    pub first_state: String,
}

/// The result of a round.
pub struct Findings {
    /// The snapshot that the round has expected.
    pub full: FullName,
    /// Whether the latest state can be restored; `None` if the round has not found that out.
    pub is_complete: Option<bool>,
    /// Whether a file was found to be damaged for the first time.
    pub has_new_damage: bool,
    /// The last numbered state file, if the round has listed the backup.
    pub last_state: Option<String>,
}

/// The result of the last attempt to read a file.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Condition {
    Unread,
    Whole,
    Damaged,
    Archived,
    /// The attempt has failed with this error.
    Failed(String),
}

/// What is known about a stored file.
struct Entry {
    sum: Checksum,
    /// The round of the last attempt to read it; 0 if there was none.
    round: u64,
    condition: Condition,
    /// Whether it was damaged when any run last read it.
    is_damaged: bool,
    /// Whether the last listing has its mark for damage.
    is_marked: bool,
    /// Whether the latest state needs it.
    is_latest: bool,
    /// Whether this run has written it.
    is_own: bool,
    /// Number of consecutive attempts that the store has failed.
    failures: u32,
}

impl Entry {
    /// Whether it is read after each listing, whatever the budget.
    fn is_due(&self) -> bool {
        self.failure().is_some() || self.is_own && self.condition == Condition::Unread
    }

    fn failure(&self) -> Option<&str> {
        match &self.condition {
            Condition::Failed(error) => Some(error),
            _ => None,
        }
    }

    /// Whether it counts as a part of the history. An archived file does, because it can be retrieved.
    fn is_history(&self) -> bool {
        !self.is_damaged && self.failures < FAILURES_MAX
    }

    /// Whether a restore can use it at once.
    fn is_usable(&self) -> bool {
        self.is_history() && self.condition != Condition::Archived
    }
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
    /// Number of consecutive listings after which a read or a deletion has failed.
    failures: u32,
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
            failures: 0,
            has_new_damage: false,
        }
    }

    /// Does the work of one interval.
    pub async fn round(mut self, expected: Expected) -> (Self, Findings) {
        self.round += 1;
        let (mut is_complete, mut last_state) = (None, None);
        if self.round < self.list_at {
            self.read_again().await;
        }
        if self.round >= self.list_at || self.listed_with.as_ref() != Some(&expected.full) {
            match watched(
                &self.context,
                "the listing",
                0,
                Catalog::list(&self.context.storage),
            )
            .await
            {
                Ok(mut catalog) => {
                    is_complete = self.examine(&catalog, &expected).await;
                    last_state = catalog.state_files.pop();
                }
                Err(error) => {
                    self.context.status.failed(&error);
                    self.context.status.cleaned(Some(&error.to_string()));
                }
            }
        }
        let findings = Findings {
            full: expected.full,
            is_complete,
            last_state,
            has_new_damage: std::mem::take(&mut self.has_new_damage),
        };
        (self, findings)
    }

    /// Does the work that follows a listing. Returns whether the latest state can be restored, if that is known.
    async fn examine(&mut self, catalog: &Catalog, expected: &Expected) -> Option<bool> {
        self.update(catalog, expected);
        self.context.status.unaccepted(Unaccepted::of(catalog));
        for path in self.paths(Entry::is_due) {
            self.read(&path).await;
        }
        self.read_again().await;
        let cleaned = self.clean(catalog, expected).await;
        let changed = cleaned.and(watched(&self.context, "a mark", 0, self.mark()).await);
        let status = &self.context.status;
        let error = changed.err().inspect(|error| status.failed(error));
        let error = error.map(|error| error.to_string());
        let failure = error
            .as_deref()
            .or_else(|| self.files.values().find_map(Entry::failure));
        status.cleaned(failure);
        // An attempt can read two snapshots, so the pauses after failures grow.
        let rounds = match failure {
            Some(_) => 2_usize.saturating_pow(self.failures),
            None => LIST_ROUNDS_MIN + self.files.len() / LIST_FILES_PER_ROUND,
        };
        self.failures = failure.map_or(0, |_| self.failures + 1);
        self.list_at = self.round + rounds.min(LIST_ROUNDS_MAX) as u64;
        let cut: usize = catalog.series.iter().map(|series| series.cut.len()).sum();
        status.damaged(cut + self.paths(|entry| entry.is_damaged).len());
        status.archived(
            self.paths(|entry| entry.condition == Condition::Archived)
                .len(),
        );
        let is_complete = self.is_complete(&self.only(catalog, Entry::is_usable), expected);
        // A snapshot that cannot be read back has mended nothing, so the pauses between snapshots must keep growing.
        let is_doubtful = self
            .files
            .values()
            .any(|entry| entry.is_latest && entry.failures > 0);
        (!is_complete || !is_doubtful).then_some(is_complete)
    }

    fn paths(&self, is_selected: impl Fn(&Entry) -> bool) -> BTreeSet<String> {
        let selected = self.files.iter().filter(|(_, entry)| is_selected(entry));
        selected.map(|(path, _)| path.clone()).collect()
    }

    /// Takes over a listing.
    fn update(&mut self, catalog: &Catalog, expected: &Expected) {
        let mut old = std::mem::take(&mut self.files);
        for series in &catalog.series {
            let is_current = series.name == self.series;
            let fulls = series.snapshots().map(|full| {
                let name = &full.name;
                (
                    &full.path,
                    name.sum,
                    &name.run,
                    *name == expected.full || *name == expected.users,
                )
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
                let is_marked = series.is_marked(path, Mark::Damaged);
                let mut entry = old.remove(path).unwrap_or(Entry {
                    sum,
                    round: 0,
                    condition: Condition::Unread,
                    is_damaged: is_marked,
                    is_marked,
                    is_latest: false,
                    is_own: is_current && *run == self.context.run,
                    failures: 0,
                });
                entry.is_latest = is_current && is_latest;
                entry.is_marked = is_marked;
                self.files.insert(path.clone(), entry);
            }
        }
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

    /// Reads a file, at most once in a round.
    async fn read(&mut self, path: &str) {
        let Some(entry) = self
            .files
            .get_mut(path)
            .filter(|entry| entry.round < self.round)
        else {
            return;
        };
        let status = &self.context.status;
        let was_usable = entry.is_usable();
        let failures = std::mem::take(&mut entry.failures);
        entry.round = self.round;
        let checked = check(&self.context, path, entry.sum);
        entry.condition = match watched(&self.context, path, entry.sum.bytes, checked).await {
            Ok(()) => Condition::Whole,
            Err(Error::Archived { .. }) => Condition::Archived,
            Err(error @ Error::Damaged { .. }) => {
                if !entry.is_damaged {
                    self.has_new_damage = true;
                    status.report("warn", &format!("{error}; taking a full snapshot"));
                }
                Condition::Damaged
            }
            Err(error) => {
                // A download also fails if the local disk is full.
                entry.failures = failures + u32::from(!matches!(error, Error::Io { .. }));
                status.failed(&error);
                // A round whose reads time out can take hours.
                status.cleaned(Some(&error.to_string()));
                Condition::Failed(error.to_string())
            }
        };
        if let Condition::Whole | Condition::Damaged = entry.condition {
            status.checked(entry.sum.bytes);
            entry.is_damaged = entry.condition == Condition::Damaged;
        }
        // A listing shows whether the file still exists and the store responds, and whether the latest state is complete.
        let is_first_failure = entry.failure().is_some() && self.failures == 0;
        if is_first_failure
            || self.has_new_damage
            || entry.is_latest && entry.is_usable() != was_usable
        {
            self.list_at = 0;
        }
    }

    /// Sets and removes the marks for damage.
    async fn mark(&self) -> Result<(), Error> {
        let storage = &self.context.storage;
        for (path, entry) in &self.files {
            match (entry.is_damaged, entry.is_marked) {
                (true, false) => {
                    storage
                        .put(&Mark::Damaged.of(path), Content::Bytes(Bytes::new()))
                        .await?
                }
                (false, true) if entry.condition == Condition::Whole => {
                    storage.delete(&Mark::Damaged.of(path)).await?
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Returns a catalog with only these files.
    fn only(&self, catalog: &Catalog, is_kept: fn(&Entry) -> bool) -> Catalog {
        let mut catalog = catalog.clone();
        catalog.without(&self.paths(|entry| !is_kept(entry)));
        catalog
    }

    fn is(&self, path: &str, condition: &Condition) -> bool {
        self.files
            .get(path)
            .is_some_and(|entry| entry.condition == *condition)
    }

    fn is_complete(&self, usable: &Catalog, expected: &Expected) -> bool {
        let Some(series) = usable.series.iter().find(|one| one.name == self.series) else {
            return false;
        };
        let first = expected.full.revision;
        let reached = series
            .chain(first)
            .last()
            .map_or(first, |file| file.name.to);
        let has = |name| series.snapshots().any(|full| &full.name == name);
        has(&expected.full) && has(&expected.users) && reached >= expected.revision
    }

    /// Deletes the files that a whole file has replaced, and those that are older than the history to keep.
    async fn clean(&mut self, catalog: &Catalog, expected: &Expected) -> Result<(), Error> {
        if let Some((path, error)) = &catalog.unexamined {
            return Err(Error::store("examine", path)(error.as_str()));
        }
        let settings = &self.context.settings;
        let limits = retention::Limits {
            keep: settings.keep,
            between_fulls: settings.full_every + settings.every * PAUSE_INTERVALS,
        };
        let history = self.only(catalog, Entry::is_history);
        let merged = retention::replaced(&history, |path| self.is(path, &Condition::Whole));
        let mut old = retention::expired(catalog, &history, limits, &self.series);
        if !old.paths.is_empty() && !self.can_replace(&old.replaced_by).await {
            old.paths.clear();
        }
        let states = catalog
            .state_files
            .iter()
            .filter(|path| **path < expected.first_state);
        let mut result = Ok(());
        // A store that protects young files still deletes old ones.
        for paths in [merged, old.paths, states.cloned().collect()] {
            result = result.and(self.delete(paths).await);
        }
        result
    }

    /// Reads the snapshots that remain after a deletion. An archived one cannot be read, and was checked when it was new.
    async fn can_replace(&mut self, [latest, oldest]: &[String; 2]) -> bool {
        self.read(latest).await;
        self.read(oldest).await;
        self.is(latest, &Condition::Whole)
            && (self.is(oldest, &Condition::Whole) || self.is(oldest, &Condition::Archived))
    }

    /// Deletes files in their order, up to the first error.
    async fn delete(&mut self, paths: Vec<String>) -> Result<(), Error> {
        for path in paths {
            watched(&self.context, &path, 0, self.context.storage.delete(&path)).await?;
            self.files.remove(&path);
        }
        Ok(())
    }
}

/// Waits for a call that reads this many bytes, and reports it while it hangs.
async fn watched<T>(context: &Context, what: &str, bytes: u64, call: impl Future<Output = T>) -> T {
    let report = |text: &str| {
        context.status.report("warn", text);
        context.status.cleaned(Some(text));
    };
    hanging::watched(context, what, bytes, call, report).await
}

/// Compares a stored file with its checksum.
async fn check(context: &Context, path: &str, sum: Checksum) -> Result<(), Error> {
    let mut file = context.storage.open_file(path, &context.work).await?;
    let name = path.to_owned();
    let checked = tokio::task::spawn_blocking(move || seal::check(&mut file, &name, sum));
    checked.await.map_err(Error::store("read", path))?
}
