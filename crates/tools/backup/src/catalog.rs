//! What a backup contains, from the names of its files: which revisions and times can be restored, where gaps are, and
//! which files a revision needs.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::error::Error;
use crate::moment::Moment;
use crate::names::{self, ChangesName, FileName, FullName, Mark, SeriesMark};
use crate::state::{SeriesInfo, State, UnsavedAuth};
use crate::storage::{Storage, Stored};

/// A file of a series.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct File<N> {
    /// Path relative to the root of the backup.
    pub path: String,
    /// The parsed file name.
    pub name: N,
}

/// An uninterrupted sequence of revisions of one cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Series {
    /// Name of the directory with its files.
    pub name: String,
    /// Why the series was started.
    pub reason: String,
    /// ID of the cluster; 0 if it is unknown.
    pub cluster_id: u64,
    /// Whether at most half of the run's endpoints have led to the cluster.
    pub is_unconfirmed: bool,
    /// Whether an endpoint of the run has passed its calls to two clusters.
    pub is_mixed: bool,
    /// Full snapshots in ascending order.
    pub fulls: Vec<File<FullName>>,
    /// Snapshots of only the users, in ascending order.
    pub users: Vec<File<FullName>>,
    /// Changes, in ascending order of the first revision. They may overlap.
    pub changes: Vec<File<ChangesName>>,
    /// Paths of files whose length is not the one in their name. They are ignored.
    pub cut: Vec<String>,
    /// Paths of the marks of files, and of the series itself.
    pub marks: BTreeSet<String>,
}

/// A revision and its time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Point {
    /// The revision.
    pub revision: i64,
    /// A time at which it was the latest revision of the cluster.
    pub time: Moment,
}

/// A range of revisions in a series. Each of them can be restored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Span {
    /// The first revision.
    pub from: Point,
    /// The last revision.
    pub to: Point,
    /// Number of full snapshots.
    pub fulls: usize,
    /// Total size of the files in bytes.
    pub bytes: u64,
}

/// The files that a restore of one revision reads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan<'a> {
    /// The full snapshot.
    pub full: &'a File<FullName>,
    /// The changes after the snapshot, in ascending order.
    pub changes: Vec<&'a File<ChangesName>>,
    /// The revision to restore.
    pub revision: i64,
    /// The users, if they are later than those of the full snapshot.
    pub users: Option<&'a File<FullName>>,
}

impl Plan<'_> {
    /// The snapshot that has the users to restore.
    #[must_use]
    pub fn source_of_users(&self) -> &FullName {
        &self.users.unwrap_or(self.full).name
    }
}

/// The result of a search for a time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Located<'a> {
    /// This revision was the latest one.
    Revision(&'a Series, i64),
    /// The latest revision is in this file, or is the one before it. The arrival times in the file decide. The number
    /// is the earliest revision that can be restored.
    Within(&'a Series, &'a File<ChangesName>, i64),
    /// This revision was the latest one at an earlier time. The file has the next changes; it shows whether they may have
    /// been made in between.
    Between(&'a Series, Point, &'a File<ChangesName>),
}

/// The content of a backup.
#[derive(Clone, Debug, Default)]
pub struct Catalog {
    /// All series, the oldest first.
    pub series: Vec<Series>,
    /// The latest state, if there is one.
    pub state: Option<State>,
    /// Paths of the numbered state files.
    pub(crate) state_files: Vec<String>,
    /// A file whose length cannot be read, and the error. Such files count as present.
    pub(crate) unexamined: Option<(String, String)>,
}

impl Catalog {
    /// Lists a backup that exists.
    ///
    /// # Errors
    /// There is no backup, the store does not respond, or the backup has a newer layout.
    pub async fn read_existing(storage: &Storage) -> Result<Self, Error> {
        let catalog = Self::read(storage).await?;
        if catalog.series.is_empty() {
            return Err(Error::Place {
                place: storage.place().to_owned(),
                reason: "there is no backup; `etcdutl backup run` makes one".to_owned(),
            });
        }
        Ok(catalog)
    }

    /// Lists a backup. The catalog is empty if there is no backup.
    ///
    /// # Errors
    /// The store does not respond, or the backup has a newer layout.
    pub async fn read(storage: &Storage) -> Result<Self, Error> {
        let state = State::read(storage).await?;
        let mut catalog = Self::list(storage).await?;
        for series in &mut catalog.series {
            let name = format!("{}/{}", series.name, names::SERIES);
            let state = state.as_ref().filter(|state| state.series == series.name);
            let (info, problem) = match storage.get_optional(&name).await {
                Ok(info) => (
                    info.unwrap_or_default(),
                    format!("{name} is archived or lost"),
                ),
                Err(error) => (Bytes::new(), error.to_string()),
            };
            if let Ok(info) = serde_json::from_slice::<SeriesInfo>(&info) {
                series.reason = info.reason;
                series.is_unconfirmed = info.unconfirmed;
                series.is_mixed = info.mixed;
                series.cluster_id = info.cluster_id;
            } else {
                series.reason = format!("the reason is unknown: {problem}");
                series.cluster_id = state.map_or(0, |state| state.cluster_id);
            }
        }
        catalog.state = state;
        Ok(catalog)
    }

    /// Lists a backup, and reads no file: the catalog has no state, no reasons and no cluster IDs.
    pub(crate) async fn list(storage: &Storage) -> Result<Self, Error> {
        storage.list(None).await.map(Self::of)
    }

    /// Groups the files by series, and sorts them by revision.
    fn of(files: Vec<Stored>) -> Self {
        let mut series: BTreeMap<String, Series> = BTreeMap::new();
        let mut catalog = Self::default();
        for file in files {
            if names::is_numbered_state(&file.name) {
                catalog.state_files.push(file.name);
                continue;
            }
            let Some((folder, name)) = file.name.split_once('/') else {
                continue;
            };
            if names::series_number(folder).is_none() {
                continue;
            }
            let found = series.entry(folder.to_owned()).or_insert_with(|| Series {
                name: folder.to_owned(),
                ..Series::default()
            });
            if SeriesMark::is_one(name) {
                found.marks.insert(file.name);
                continue;
            }
            let stored = names::without_mark(name);
            let is_mark = stored != name;
            let Some(name) = FileName::parse(stored) else {
                continue;
            };
            if is_mark {
                found.marks.insert(file.name);
                continue;
            }
            let sum = match &name {
                FileName::Full(full) => full.sum,
                FileName::Changes(changes) => changes.sum,
            };
            match file.bytes {
                Ok(bytes) if bytes == sum.bytes => {}
                Ok(_) => {
                    found.cut.push(file.name);
                    continue;
                }
                Err(error) => catalog.unexamined = Some((file.name.clone(), error)),
            }
            let path = file.name;
            match name {
                FileName::Full(name) if name.is_users_only => found.users.push(File { path, name }),
                FileName::Full(name) => found.fulls.push(File { path, name }),
                FileName::Changes(name) => found.changes.push(File { path, name }),
            }
        }
        let mut series: Vec<Series> = series.into_values().collect();
        for one in &mut series {
            one.fulls.sort_by_key(|full| full.name.order());
            one.users.sort_by_key(|users| users.name.order());
            one.changes
                .sort_by_key(|File { name, .. }| (name.from, name.to, Reverse(name.end)));
        }
        Self { series, ..catalog }
    }

    /// Whether the backup has a file with this path.
    #[must_use]
    pub fn contains(&self, path: &str) -> bool {
        self.series.iter().any(|series| {
            series.snapshots().any(|full| full.path == path)
                || series.changes.iter().any(|changes| changes.path == path)
        })
    }

    /// Paths of the files that a run has found to be damaged.
    #[must_use]
    pub fn marked_damaged(&self) -> BTreeSet<String> {
        let mut found = BTreeSet::new();
        for series in &self.series {
            let fulls = series.snapshots().map(|full| &full.path);
            let all = fulls.chain(series.changes.iter().map(|changes| &changes.path));
            let marked = all.filter(|path| series.is_marked(path, Mark::Damaged));
            found.extend(marked.cloned());
        }
        found
    }

    /// Whether the latest snapshot or the latest changes are encrypted.
    pub(crate) fn is_encrypted(&self) -> bool {
        let mut series = self.series.iter().rev();
        let latest = series.find(|one| !one.fulls.is_empty() || !one.changes.is_empty());
        latest.is_some_and(|one| {
            one.fulls.last().is_some_and(|full| full.name.encrypted)
                || one.changes.last().is_some_and(|file| file.name.encrypted)
        })
    }

    /// The change of users, roles or the auth switch that no snapshot of a series contains.
    pub(crate) fn unsaved_auth(&self, series: &Series) -> Option<UnsavedAuth> {
        let state = self.state.as_ref()?;
        let unsaved = state.unsaved_auth.filter(|_| state.series == series.name)?;
        // Users are restored only with the changes up to their revision.
        let users = series
            .users
            .iter()
            .rfind(|it| it.name.revision <= state.revision);
        let last = series
            .fulls
            .last()
            .into_iter()
            .chain(users)
            .max_by_key(|it| it.name.order())?;
        (last.name.time.0 < unsaved.noticed_ms).then_some(unsaved)
    }

    /// Removes damaged files, so that no plan uses them.
    pub fn without(&mut self, damaged: &BTreeSet<String>) {
        for series in &mut self.series {
            series.fulls.retain(|full| !damaged.contains(&full.path));
            series.users.retain(|users| !damaged.contains(&users.path));
            series
                .changes
                .retain(|changes| !damaged.contains(&changes.path));
        }
    }

    /// The spans of a series in ascending order.
    pub fn spans(&self, series: &Series) -> Vec<Span> {
        let mut spans: Vec<Span> = Vec::new();
        for full in &series.fulls {
            if let Some(last) = spans.last_mut()
                && full.name.revision <= last.to.revision
            {
                last.fulls += 1;
                last.bytes += full.name.sum.bytes;
                last.to.time = last.to.time.max(full.name.time);
                continue;
            }
            let from = Point {
                revision: full.name.revision,
                time: full.name.time,
            };
            let mut span = Span {
                from,
                to: from,
                fulls: 1,
                bytes: full.name.sum.bytes,
            };
            for changes in series.chain(full.name.revision) {
                span.bytes += changes.name.sum.bytes;
                span.to = Point {
                    revision: changes.name.to,
                    time: changes.name.end,
                };
            }
            spans.push(span);
        }
        if let Some((state, last)) = self.state.as_ref().zip(spans.last_mut())
            && state.series == series.name
            && state.revision == last.to.revision
        {
            last.to.time = last.to.time.max(state.time());
        }
        spans
    }

    /// The latest revision that can be restored, with its series.
    #[must_use]
    pub fn latest(&self) -> Option<(&Series, Point)> {
        self.series.iter().rev().find_map(|series| {
            let last = self.spans(series).pop()?;
            Some((series, last.to))
        })
    }

    /// The highest revision that the backup has seen in any series.
    pub(crate) fn highest_revision(&self) -> i64 {
        let saved = self.state.as_ref().map_or(0, |state| state.revision);
        self.series
            .iter()
            .map(Series::highest_revision)
            .fold(saved, i64::max)
    }

    /// Finds the series that has a revision.
    ///
    /// # Errors
    /// No series has the revision, or more than one has it.
    pub fn series_of(&self, revision: i64) -> Result<&Series, Error> {
        let mut found = Vec::new();
        for series in &self.series {
            let mut spans = self.spans(series).into_iter();
            let span = spans.find(|one| (one.from.revision..=one.to.revision).contains(&revision));
            found.extend(span.map(|span| (series, span)));
        }
        if let [(series, _)] = found[..] {
            return Ok(series);
        }
        if found.is_empty() {
            return Err(self.lacks(revision));
        }
        let choices = found.iter().map(|(series, Span { from, to, .. })| {
            format!(
                "--series {} ({} to {})",
                series.number(),
                from.time,
                to.time
            )
        });
        Err(Error::NotCovered(format!(
            "revision {revision} is ambiguous, because the cluster was replaced or restored: add {}",
            choices.collect::<Vec<_>>().join(" or ")
        )))
    }

    /// The error for a revision that cannot be restored.
    pub(crate) fn lacks(&self, revision: i64) -> Error {
        let summary = self.summary();
        Error::NotCovered(format!(
            "the backup does not contain revision {revision}; {summary}"
        ))
    }

    /// Finds the revision that was the latest one at the given time.
    ///
    /// # Errors
    /// The time is outside the backup or in a gap, or the clock showed it more than once.
    pub fn locate(&self, at: Moment) -> Result<Located<'_>, Error> {
        let mut hits: Vec<Located<'_>> = Vec::new();
        let mut rounded = None;
        for series in &self.series {
            for span in self.spans(series) {
                hits.extend(locate_in(series, &span, at));
                // Commands print the start of a span in whole seconds.
                if at.0 == span.from.time.0 - span.from.time.0.rem_euclid(1000) {
                    rounded.get_or_insert(Located::Revision(series, span.from.revision));
                }
            }
        }
        if hits.len() > 1 {
            let revisions: Vec<String> = hits
                .iter()
                .map(|hit| match hit {
                    Located::Revision(_, revision) => revision.to_string(),
                    Located::Between(_, known, _) => known.revision.to_string(),
                    Located::Within(_, file, _) => format!("{}–{}", file.name.from, file.name.to),
                })
                .collect();
            return Err(Error::NotCovered(format!(
                "the clock showed {at} more than once, at the revisions {}: choose one with --revision",
                revisions.join(" and ")
            )));
        }
        hits.pop().or(rounded).ok_or_else(|| {
            Error::NotCovered(format!(
                "the backup does not contain {at}; {}",
                self.summary()
            ))
        })
    }

    /// One line about what can be restored.
    pub(crate) fn summary(&self) -> String {
        let spans: Vec<String> = self
            .series
            .iter()
            .flat_map(|series| self.spans(series))
            .map(|span| {
                format!(
                    "{} to {} (revisions {}–{})",
                    span.from.time, span.to.time, span.from.revision, span.to.revision
                )
            })
            .collect();
        if spans.is_empty() {
            return "it has no complete full snapshot".to_owned();
        }
        format!("it contains {}", spans.join(", "))
    }
}

/// Finds a time in a span. Returns several results if the clock was set back within the span.
fn locate_in<'a>(series: &'a Series, span: &Span, at: Moment) -> Vec<Located<'a>> {
    let first = span.from.revision;
    let mut hits = Vec::new();
    let mut known = span.from;
    let mut was_hit = false;
    for file in series.chain(first) {
        let (start, end) = (file.name.start, file.name.end);
        // No run has saved a change between two files, and there may have been none to watch the cluster.
        let between = known.time <= at && at < start;
        let within = start.max(span.from.time.min(end)) <= at && at <= end;
        // Consecutive files share one boundary time. Any other repeated time means that the clock was set back.
        let is_shared = was_hit && at == start;
        if between {
            hits.push(Located::Between(series, known, file));
        } else if within && !is_shared {
            hits.push(Located::Within(series, file, first));
        }
        was_hit = within;
        known = Point {
            revision: file.name.to,
            time: end,
        };
    }
    if known.time <= at && at <= span.to.time && !(was_hit && at == known.time) {
        hits.push(Located::Revision(series, known.revision));
    }
    hits
}

impl Series {
    /// The number by which `--series` selects this series.
    #[must_use]
    pub fn number(&self) -> u64 {
        names::series_number(&self.name).unwrap_or_default()
    }

    /// The full snapshots, and then those of the users.
    pub(crate) fn snapshots(&self) -> impl Iterator<Item = &File<FullName>> {
        self.fulls.iter().chain(&self.users)
    }

    /// The last snapshot of the users, if it is later than the last full one.
    pub(crate) fn latest_users(&self) -> Option<&FullName> {
        let (full, users) = (&self.fulls.last()?.name, &self.users.last()?.name);
        (users.order() > full.order()).then_some(users)
    }

    /// Whether this series has a mark.
    pub(crate) fn has(&self, mark: SeriesMark) -> bool {
        self.marks.contains(&mark.of(&self.name))
    }

    /// The highest revision in any of its files, even if it cannot be restored; 0 without files.
    pub(crate) fn highest_revision(&self) -> i64 {
        let fulls = self.fulls.iter().map(|full| full.name.revision);
        let changes = self.changes.iter().map(|file| file.name.to);
        fulls.chain(changes).max().unwrap_or(0)
    }

    /// Whether a file of this series has a mark.
    pub(crate) fn is_marked(&self, path: &str, mark: Mark) -> bool {
        !self.marks.is_empty() && self.marks.contains(&mark.of(path))
    }

    /// Returns the files with the changes after a revision, up to the first gap. The first file may begin before the
    /// revision.
    pub fn chain(&self, after: i64) -> Vec<&File<ChangesName>> {
        let mut chain = Vec::new();
        let mut next = after + 1;
        let mut best: Option<&File<ChangesName>> = None;
        for file in &self.changes {
            if file.name.from > next {
                let Some(found) = best.take() else {
                    return chain;
                };
                next = found.name.to + 1;
                chain.push(found);
                if file.name.from > next {
                    return chain;
                }
            }
            let reaches = best.map_or(next - 1, |best| best.name.to);
            if file.name.to > reaches {
                best = Some(file);
            }
        }
        chain.extend(best);
        chain
    }

    /// Finds the files for a revision, with the latest snapshots that `is_allowed` accepts.
    pub fn plan(&self, revision: i64, is_allowed: impl Fn(&FullName) -> bool) -> Option<Plan<'_>> {
        let fulls = self.fulls.iter().rev();
        fulls
            .filter(|full| full.name.revision <= revision && is_allowed(&full.name))
            .find_map(|full| {
                let mut changes = self.chain(full.name.revision);
                let needed = changes.partition_point(|file| file.name.to < revision) + 1;
                if full.name.revision == revision {
                    changes.clear();
                } else if needed > changes.len() {
                    return None;
                } else {
                    changes.truncate(needed);
                }
                let users = self.users.iter().rfind(|File { name, .. }| {
                    name.revision <= revision
                        && name.order() > full.name.order()
                        && is_allowed(name)
                });
                Some(Plan {
                    users,
                    full,
                    changes,
                    revision,
                })
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::names::Checksum;

    fn full(revision: i64, time: i64) -> Stored {
        let name = FullName {
            is_users_only: false,
            revision,
            time: Moment(time),
            run: "r".to_owned(),
            sum: Checksum { bytes: 9, crc: 0 },
            encrypted: false,
        };
        Stored {
            name: format!("00000001-r/{name}"),
            bytes: Ok(9),
        }
    }

    fn changes(from: i64, to: i64, start: i64, end: i64) -> Stored {
        let name = ChangesName {
            from,
            to,
            start: Moment(start),
            end: Moment(end),
            run: "r".to_owned(),
            sum: Checksum { bytes: 9, crc: 0 },
            encrypted: false,
        };
        Stored {
            name: format!("00000001-r/{name}"),
            bytes: Ok(9),
        }
    }

    fn reach(catalog: &Catalog) -> Vec<(i64, i64)> {
        let spans = catalog.spans(&catalog.series[0]);
        spans
            .iter()
            .map(|span| (span.from.revision, span.to.revision))
            .collect()
    }

    #[test]
    fn the_catalog_accepts_overlapping_files_and_detects_gaps() {
        let mut files = vec![
            full(10, 100),
            changes(8, 12, 90, 110),
            changes(8, 15, 90, 120),
            changes(13, 20, 110, 130),
            changes(25, 30, 140, 150),
            full(27, 145),
        ];
        let catalog = Catalog::of(files.clone());
        assert_eq!(reach(&catalog), [(10, 20), (27, 30)]);
        let plan = |revision| catalog.series[0].plan(revision, |_| true);
        let middle = plan(18).expect("18 is there");
        assert_eq!((middle.full.name.revision, middle.changes.len()), (10, 2));
        assert_eq!(plan(10).expect("the full").changes.len(), 0);
        for revision in [9, 21, 26, 31] {
            assert!(plan(revision).is_none(), "{revision}");
        }
        // A truncated file leaves a gap.
        files[3].bytes = Ok(8);
        let catalog = Catalog::of(files);
        assert_eq!(reach(&catalog), [(10, 15), (27, 30)]);
        assert_eq!(catalog.series[0].cut.len(), 1);
    }

    #[test]
    fn a_time_resolves_to_a_revision_or_is_refused() {
        let catalog = Catalog::of(vec![
            full(10, 100),
            changes(11, 12, 100, 200),
            // No run was active from 200 to 300.
            changes(13, 20, 300, 400),
            // The clock was set back.
            changes(21, 30, 350, 390),
        ]);
        let at = |time| catalog.locate(Moment(time));
        assert!(matches!(at(150), Ok(Located::Within(_, file, 10)) if file.name.from == 11));
        assert!(matches!(at(250), Ok(Located::Between(_, known, _)) if known.revision == 12));
        assert!(matches!(at(320), Ok(Located::Within(_, file, _)) if file.name.from == 13));
        assert!(at(99).is_err() && at(401).is_err());
        let text = catalog.locate(Moment(370)).expect_err("twice").to_string();
        assert!(text.contains("13–20") || text.contains("21–30"), "{text}");
    }
}
