//! Finds the files that no restore needs: small files that were merged, and files that are older than the history to
//! keep.
//!
//! The age of a file is the time that the backup covers after it, not the time on a clock. Files therefore do not age
//! when a clock jumps or while no run is active. The two latest undamaged snapshots are always kept. Nothing expires while
//! a series is not accepted.

use std::cmp::Reverse;
use std::time::Duration;

use crate::acceptance::Unaccepted;
use crate::catalog::{Catalog, File, Series};
use crate::moment::Moment;
use crate::names::{self, FileName, FullName};

/// How long files are kept.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Minimum length of the history that can be restored.
    pub keep: Duration,
    /// Longest time between two snapshots of a run that is active.
    pub between_fulls: Duration,
}

/// Files that are older than the history to keep.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Expired {
    /// Their paths, in the order of deletion.
    pub paths: Vec<String>,
    /// The latest snapshot and the oldest one that is kept. They must be checked before a deletion.
    pub replaced_by: [String; 2],
}

/// Returns the files whose changes are all in a whole file of the same run.
pub fn replaced(catalog: &Catalog, is_whole: impl Fn(&str) -> bool) -> Vec<String> {
    let mut found = Vec::new();
    for series in &catalog.series {
        let mut files: Vec<_> = series.changes.iter().collect();
        files.sort_by_key(|File { name, .. }| (&name.run, name.from, Reverse((name.to, name.end))));
        for files in files.chunk_by(|a, b| a.name.run == b.name.run) {
            let mut whole_to = 0;
            for file in files {
                if file.name.to <= whole_to {
                    found.push(file.path.clone());
                } else if is_whole(&file.path) {
                    whole_to = file.name.to;
                }
            }
        }
    }
    found
}

/// Returns the files of `catalog` that are older than the history to keep. Only the files in `undamaged` count as
/// history. `current` is the series that the run writes.
pub fn expired(catalog: &Catalog, undamaged: &Catalog, limits: Limits, current: &str) -> Expired {
    if Unaccepted::of(catalog).is_some() {
        return Expired::default();
    }
    let mut covered = Duration::ZERO;
    let mut fulls = undamaged.series.iter().rev().flat_map(|series| {
        let indexes = (0..series.fulls.len()).rev();
        indexes.map(move |index| (series, &series.fulls[index], series.fulls.get(index + 1)))
    });
    let Some((series, latest, _)) = fulls.next() else {
        return Expired::default();
    };
    covered += coverage(series, &latest.name, None, limits);
    let oldest = fulls.find(|(series, full, next)| {
        covered += coverage(series, &full.name, next.map(|next| &next.name), limits);
        covered >= limits.keep
    });
    let Some((kept, oldest, _)) = oldest else {
        return Expired::default();
    };
    let mut expired = Expired {
        paths: Vec::new(),
        replaced_by: [latest.path.clone(), oldest.path.clone()],
    };
    for series in &catalog.series {
        let is_older = |other: &str| series.name.as_str() < other;
        // A series without a snapshot stays as long as any other: the snapshot may return.
        if is_older(current) && is_older(&kept.name) {
            let info = format!("{}/{}", series.name, names::SERIES);
            expired.paths.extend(before(series, None).chain([info]));
        } else if kept.name == series.name {
            expired.paths.extend(before(series, Some(&oldest.name)));
        }
    }
    expired
}

/// The time that the backup covers from a snapshot to the next one, or to the end of the series.
fn coverage(series: &Series, full: &FullName, next: Option<&FullName>, limits: Limits) -> Duration {
    let until = next.map_or(Moment(i64::MAX), |next| next.time);
    let between = until.since(full.time);
    let chain = series.chain(full.revision);
    let watched = chain.iter().map(|file| {
        until
            .min(file.name.end)
            .since(full.time.max(file.name.start))
    });
    // No file records the time in which nothing was changed. A longer time than the run allows is an outage, or a jump
    // of the clock.
    let idle = match next {
        Some(next) if next.revision == full.revision => limits.between_fulls,
        _ => Duration::ZERO,
    };
    watched.sum::<Duration>().max(idle).min(between)
}

/// Returns the files and marks of a series that only restores before a snapshot need; all of them without a snapshot.
fn before<'a>(series: &'a Series, kept: Option<&'a FullName>) -> impl Iterator<Item = String> {
    let fulls = series.snapshots().map(|full| &full.path);
    let changes = series.changes.iter().map(|file| &file.path);
    // Delete snapshots before changes. Changes without a snapshot are harmless, but a snapshot without its changes looks
    // like a gap if the deletion is interrupted.
    let all = fulls.chain(changes).chain(&series.cut).chain(&series.marks);
    let is_older = move |path: &&String| {
        let name = path.rsplit('/').next().unwrap_or_default();
        match (kept, FileName::parse(names::without_mark(name))) {
            (None, _) => true,
            (Some(kept), Some(FileName::Full(full))) => full.order() < kept.order(),
            (Some(kept), Some(FileName::Changes(changes))) => changes.to <= kept.revision,
            (Some(_), None) => false,
        }
    };
    all.filter(is_older).cloned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::names::{ChangesName, Checksum, SeriesMark};

    const FIRST: &str = "00000001-r";

    fn hour(n: i64) -> Moment {
        Moment(n * 3_600_000)
    }

    fn full(series: &str, revision: i64, time: i64) -> File<FullName> {
        let name = FullName {
            is_users_only: false,
            revision,
            time: hour(time),
            run: "r".to_owned(),
            sum: Checksum::default(),
            encrypted: false,
        };
        let path = format!("{series}/{name}");
        File { path, name }
    }

    fn changes(series: &str, from: i64, to: i64) -> File<ChangesName> {
        let name = ChangesName {
            from,
            to,
            start: hour(from - 1),
            end: hour(to),
            run: "r".to_owned(),
            sum: Checksum::default(),
            encrypted: false,
        };
        let path = format!("{series}/{name}");
        File { path, name }
    }

    /// A series with a full snapshot at each revision that is divisible by ten, and an hour between two revisions.
    fn series(name: &str, revisions: std::ops::Range<i64>) -> Series {
        let tens = revisions.clone().filter(|n| n % 10 == 0);
        Series {
            name: name.to_owned(),
            fulls: tens.map(|n| full(name, n, n)).collect(),
            changes: revisions.map(|n| changes(name, n, n)).collect(),
            ..Series::default()
        }
    }

    /// Returns the hours of the snapshots that remain, and the catalog.
    fn clean(series: Vec<Series>, keep: u64, damaged: &[File<FullName>]) -> (Vec<i64>, Catalog) {
        let limits = Limits {
            keep: Duration::from_secs(keep * 3600),
            between_fulls: Duration::from_hours(10),
        };
        let current = series.last().expect("a series").name.clone();
        let mut catalog = Catalog {
            series,
            ..Catalog::default()
        };
        let mut undamaged = catalog.clone();
        undamaged.without(&damaged.iter().map(|full| full.path.clone()).collect());
        let gone = expired(&catalog, &undamaged, limits, &current).paths;
        catalog.without(&gone.into_iter().collect());
        let fulls = catalog.series.iter().flat_map(|series| &series.fulls);
        let hours = fulls.map(|full| full.name.time.0 / hour(1).0).collect();
        (hours, catalog)
    }

    #[test]
    fn revisions_within_the_retention_period_stay_restorable() {
        // 44 is the latest revision. Twelve hours before, it was 32, which needs the snapshot at 30.
        let (kept, catalog) = clean(vec![series(FIRST, 10..45)], 12, &[]);
        assert_eq!(kept, [30, 40]);
        assert_eq!(catalog.series[0].changes[0].name.from, 31);
        assert!(catalog.series_of(32).is_ok() && catalog.series_of(29).is_err());
        assert_eq!(clean(catalog.series, 12, &[]).0, [30, 40]);
    }

    #[test]
    fn a_series_whose_snapshot_is_not_listed_stays_until_it_expires() {
        let both = || vec![series(FIRST, 11..15), series("00000002-r", 100..125)];
        assert_eq!(clean(both(), 1000, &[]).1.series[0].changes.len(), 4);
        assert_eq!(clean(both(), 5, &[]).1.series[0].changes.len(), 0);
    }

    #[test]
    fn the_two_latest_undamaged_snapshots_stay() {
        let both = || vec![series(FIRST, 10..31), series("00000002-r", 100..102)];
        assert_eq!(clean(both(), 0, &[]).0, [30, 100]);
        assert_eq!(clean(both(), 0, &[full(FIRST, 30, 30)]).0, [20, 30, 100]);
        assert_eq!(clean(both(), 1000, &[]).0, [10, 20, 30, 100]);
    }

    #[test]
    fn nothing_expires_after_a_break_until_it_or_a_later_series_is_accepted() {
        let kept = |second: std::ops::Range<i64>, marks: &[(usize, SeriesMark)]| {
            let mut all = vec![
                series(FIRST, 20..31),
                series("00000002-r", second),
                series("00000003-r", 100..111),
            ];
            for (at, mark) in marks {
                let path = mark.of(&all[*at].name);
                all[*at].marks.insert(path);
            }
            clean(all, 0, &[]).0.len()
        };
        let (diverged, accepted) = ((1, SeriesMark::Diverged), |at| (at, SeriesMark::Accepted));
        assert_eq!(kept(40..41, &[]), 2);
        assert_eq!(kept(10..11, &[]), 5, "the revision went back");
        assert_eq!(kept(40..41, &[diverged, accepted(0)]), 5);
        assert_eq!(kept(40..41, &[diverged, accepted(1)]), 2);
        assert_eq!(kept(10..11, &[diverged, accepted(2)]), 2);
    }

    #[test]
    fn snapshots_of_an_idle_cluster_expire_except_during_an_outage() {
        let idle = |hours: &[i64]| Series {
            name: FIRST.to_owned(),
            fulls: hours.iter().map(|time| full(FIRST, 5, *time)).collect(),
            ..Series::default()
        };
        assert_eq!(clean(vec![idle(&[0, 10, 20, 30])], 15, &[]).0, [10, 20, 30]);
        let kept = clean(vec![idle(&[0, 10, 20, 9000])], 15, &[]).0;
        assert_eq!(kept, [10, 20, 9000]);
    }

    #[test]
    fn only_an_intact_merged_file_replaces_small_files() {
        let mut series = series(FIRST, 1..5);
        let merged = changes(FIRST, 1, 3);
        let small: Vec<String> = series.changes.iter().map(|one| one.path.clone()).collect();
        series.changes.push(merged.clone());
        let catalog = Catalog {
            series: vec![series],
            ..Catalog::default()
        };
        assert_eq!(replaced(&catalog, |_| true), small[..3]);
        assert!(replaced(&catalog, |path| path != merged.path).is_empty());
    }
}
