//! Makes sure that restores on several machines give equal members, and that none gives less than was requested.
//!
//! Keys and leases follow from the series and the revision. Users, roles and the auth switch change without a new
//! revision, and come from a snapshot. A revision is refused if that snapshot can depend on when the restore runs.

use crate::catalog::Series;
use crate::error::Error;
use crate::history::{Chosen, History, Target};
use crate::moment::Moment;
use crate::names::{FileName, FullName, Mark};

/// Checks that the latest state that can be restored is the latest one that was saved.
///
/// # Errors
/// The latest state was requested, and the state file or the name of a file shows a later one.
pub fn refuse_incomplete(history: &History, chosen: &Chosen) -> Result<(), Error> {
    let (Target::Latest, Some(series)) = (chosen.target, history.series_named(&chosen.series))
    else {
        return Ok(());
    };
    // A later series has lost nothing if it never had a snapshot. Only the state can tell that.
    let state = history.catalog().state.as_ref().filter(|state| {
        state.series == series.name || state.full_ms.is_some() && !history.is_one_series()
    });
    let cut = history.catalog().series.iter().flat_map(|series| {
        series.cut.iter().filter_map(move |path| {
            Some(match FileName::parse(path.rsplit('/').next()?)? {
                FileName::Full(full) => (&series.name, full.revision),
                FileName::Changes(changes) => (&series.name, changes.to),
            })
        })
    });
    // A run that finds no state writes one without a series.
    let lacks_state =
        (history.catalog().state.as_ref()).is_none_or(|state| state.series.is_empty());
    let counts = |other: &&Series| other.name == series.name || lacks_state;
    let named = (history.catalog().series.iter().filter(counts))
        .flat_map(|series| {
            series
                .changes
                .iter()
                .map(|file| (&series.name, file.name.to))
        })
        .chain(cut);
    match named
        .chain(state.map(|state| (&state.series, state.revision)))
        .max()
    {
        Some(saved) if saved > (&series.name, chosen.revision) => Err(Error::NotCovered(format!(
            "revision {} was saved, but files that it needs are missing or cut off in {}: \
             to restore what is there, add --series {} --revision {}",
            saved.1,
            saved.0,
            series.number(),
            chosen.revision
        ))),
        _ => Ok(()),
    }
}

/// Checks that the chosen revision means one state, now and later.
///
/// # Errors
/// It was requested as a revision, and an earlier or later restore of it can have other users or leases.
pub fn refuse_ambiguous(history: &History, chosen: &Chosen) -> Result<(), Error> {
    let (Target::Revision(revision), Some(series)) =
        (chosen.target, history.series_named(&chosen.series))
    else {
        return Ok(());
    };
    let option = |full: &FullName| format!("--snapshot {} (as of {})", full.id(), full.time);
    if let Some(unsaved) = history.catalog().unsaved_auth(series)
        && revision > unsaved.after
    {
        return Err(Error::NotCovered(format!(
            "revision {revision} is ambiguous, because users, roles or the auth switch were changed and no snapshot has this yet: \
             wait for `backup run` to save one, or add {}",
            option(&history.plan(chosen)?.full.name)
        )));
    }
    let options: Vec<String> = versions(series, revision).map(option).collect();
    match options.len() {
        0 | 1 => Ok(()),
        _ => Err(Error::NotCovered(format!(
            "revision {revision} is ambiguous, because users, roles or leases were saved again without a new revision: add {}",
            options.join(" or ")
        ))),
    }
}

/// Returns the last snapshot of each state that a revision has had.
fn versions(series: &Series, revision: i64) -> impl Iterator<Item = &FullName> {
    let count = series
        .fulls
        .partition_point(|full| full.name.revision <= revision);
    let fulls = &series.fulls[..count];
    let revised = fulls.windows(2).filter(move |pair| {
        pair[1].name.revision == revision && series.is_marked(&pair[1].path, Mark::Revises)
    });
    let last = revised.map(|pair| &pair[0]).chain(fulls.last());
    last.map(|full| &full.name)
}

/// Returns a warning if the cluster had other users, roles or another auth switch than a restored database.
#[must_use]
pub fn auth_warning(history: &History, chosen: &Chosen, is_enabled: bool) -> Option<String> {
    let series = history.series_named(&chosen.series)?;
    let catalog = history.catalog();
    let is_last = catalog.spans(series).pop()?.to.revision == chosen.revision;
    let unsaved = catalog
        .unsaved_auth(series)
        .filter(|unsaved| match chosen.target {
            Target::At(at) => at >= Moment(unsaved.noticed_ms) || chosen.revision > unsaved.after,
            Target::Latest | Target::Revision(_) => chosen.revision >= unsaved.after,
        });
    let state = catalog
        .state
        .as_ref()
        .filter(|one| one.series == series.name);
    let was_enabled = unsaved.is_some_and(|unsaved| unsaved.enables)
        || is_last && state.is_some_and(|state| state.auth_enabled);
    let time = history.used()?.time;
    if was_enabled && !is_enabled {
        return Some(format!(
            "authentication was enabled after the snapshot of {time}: anybody can read the restored cluster until you check its users and run `etcdctl auth enable`"
        ));
    }
    unsaved.map(|_| format!("users or roles were changed after the snapshot of {time}; the restored cluster lacks these changes"))
}
