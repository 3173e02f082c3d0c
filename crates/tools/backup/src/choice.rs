//! Makes sure that restores on several machines give equal members, and that none gives less than was requested.
//!
//! Keys and leases follow from the series and the revision. Users, roles and the auth switch change without a new
//! revision, and come from a snapshot. A revision is refused if that snapshot can depend on when the restore runs.

use crate::assemble::Restored;
use crate::catalog::Series;
use crate::error::Error;
use crate::history::{Chosen, History, Target};
use crate::moment::Moment;
use crate::names::{FileName, FullName, Mark};
use crate::state::UnsavedAuth;

/// Returns the number of revisions that a restore of `revision` skips. `highest` is the highest revision in any series.
///
/// The result is a multiple of `step`, so that restores on several machines agree while the backup grows. It leads at least
/// half a step above `highest`, because clients may have seen revisions that were not saved.
#[must_use]
pub fn revision_bump(revision: i64, highest: i64, step: u64) -> u64 {
    let behind = u64::try_from(highest.saturating_sub(revision)).unwrap_or(0);
    let least = behind.saturating_add(step.div_ceil(2));
    least.checked_next_multiple_of(step).unwrap_or(0)
}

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

/// Checks that the backup has the users and roles of the chosen state.
///
/// # Errors
/// A run has noticed a change of users, roles or the auth switch that no snapshot contains.
pub fn refuse_outdated_auth(history: &History, chosen: &Chosen) -> Result<(), Error> {
    let is_outdated = match (unsaved_auth(history, chosen), chosen.target) {
        // The last revision before the change was restorable with the old users, and stays so.
        (Some(unsaved), Target::Revision(revision)) => revision > unsaved.after,
        (unsaved, _) => unsaved.is_some(),
    };
    if !is_outdated {
        return Ok(());
    }
    let plan = history.plan(chosen)?;
    let full = plan.source_of_users();
    Err(Error::NotCovered(format!(
        "users, roles or the auth switch were changed, and no snapshot has this change: wait for `backup run` to save one. \
         To restore the users and passwords of {} instead, add --snapshot {}",
        full.time,
        full.id()
    )))
}

/// Checks that a restore of the last saved state has the users and roles that were saved last.
///
/// # Errors
/// It has earlier ones, so a file is damaged or missing.
pub fn refuse_lost_auth(
    history: &History,
    chosen: &Chosen,
    restored: &Restored,
) -> Result<(), Error> {
    let (Some(state), Some(used)) = (&history.catalog().state, history.used()) else {
        return Ok(());
    };
    let is_last = chosen.target == Target::Latest
        && state.series == chosen.series
        && state.revision <= chosen.revision;
    let is_earlier = (restored.auth_revision, restored.is_auth_enabled)
        < (state.auth_revision, state.auth_enabled);
    if !is_last || !is_earlier {
        return Ok(());
    }
    Err(Error::NotCovered(format!(
        "the file with the latest users and roles is damaged or missing. To restore the users and passwords of {} instead, add --snapshot {}",
        used.time,
        used.id()
    )))
}

/// The change of users, roles or the auth switch that the chosen state may have had, and that no snapshot contains.
fn unsaved_auth(history: &History, chosen: &Chosen) -> Option<UnsavedAuth> {
    let series = history.series_named(&chosen.series)?;
    let unsaved = history.catalog().unsaved_auth(series);
    unsaved.filter(|unsaved| match chosen.target {
        Target::At(at) => at >= Moment(unsaved.noticed_ms) || chosen.revision > unsaved.after,
        Target::Latest | Target::Revision(_) => chosen.revision >= unsaved.after,
    })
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
    let options: Vec<String> = versions(series, revision).into_iter().map(option).collect();
    match options.len() {
        0 | 1 => Ok(()),
        _ => Err(Error::NotCovered(format!(
            "revision {revision} is ambiguous, because users, roles or leases were saved again without a new revision: add {}",
            options.join(" or ")
        ))),
    }
}

/// Returns the last snapshot of each state that a revision has had.
fn versions(series: &Series, revision: i64) -> Vec<&FullName> {
    let mut fulls = Vec::from_iter(series.snapshots().filter(|it| it.name.revision <= revision));
    fulls.sort_by_key(|it| it.name.order());
    let revised = fulls.windows(2).filter(move |pair| {
        pair[1].name.revision == revision && series.is_marked(&pair[1].path, Mark::Revises)
    });
    let last = revised.map(|pair| pair[0]).chain(fulls.last().copied());
    last.map(|full| &full.name).collect()
}

/// Returns a warning if the cluster had other users, roles or another auth switch than a restored database.
#[must_use]
pub fn auth_warning(history: &History, chosen: &Chosen, is_enabled: bool) -> Option<String> {
    let series = history.series_named(&chosen.series)?;
    let catalog = history.catalog();
    let is_last = catalog.spans(series).pop()?.to.revision == chosen.revision;
    let unsaved = unsaved_auth(history, chosen);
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restore_goes_above_every_series_by_whole_steps() {
        for (revision, highest, bump) in [
            (42, 42, 1000),
            (2, 42, 1000),
            (2, 900, 2000),
            (2, 1042, 2000),
            (1042, 1050, 1000),
            (2, 2050, 3000),
        ] {
            assert_eq!(
                revision_bump(revision, highest, 1000),
                bump,
                "{revision} of {highest}"
            );
        }
    }
}
