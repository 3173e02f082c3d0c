//! `backup rotate`: adds a snapshot to the directory of the timer or of the chart's cron job, and deletes old ones.
//!
//! The names there are times, such as `20260131T181500Z.db`. A snapshot that does not descend from the newest `.db` file gets
//! another ending, and must never cause the deletion of such a file.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ferrite_backup::Error as BackupError;
use ferrite_backup::lineage::{Divergence, Lineage};
use ferrite_cli::program::Invocation;
use ferrite_salvage::log;
use ferrite_salvage::restore::sync_dir;

use super::bad;
use crate::error::{ERROR, Error, Failure};

/// The ending of a snapshot that descends from the one before it, or that an operator has accepted.
pub const ACCEPTED: &str = "db";
/// The ending of any other complete snapshot.
pub const UNACCEPTED: &str = "unaccepted";
/// The ending of a snapshot that is not yet in the rotation.
const NEW: &str = "part";
/// The age at which a snapshot is deleted: the default of `backup run --keep`.
const KEEP: Duration = Duration::from_hours(14 * 24);

/// Whether a name is a time with this ending.
pub fn has_ending(name: &str, ending: &str) -> bool {
    let form = name.replace(|it: char| it.is_ascii_digit(), "0");
    form.strip_prefix("00000000T000000Z.") == Some(ending)
}

/// The names and sizes of the files in a directory, sorted.
///
/// # Errors
/// The directory cannot be read.
pub fn files(dir: &Path) -> Result<Vec<(String, u64)>, Error> {
    let entry = |it: std::io::Result<fs::DirEntry>| {
        it.and_then(|it| {
            Ok((
                it.file_name().to_string_lossy().into_owned(),
                it.metadata()?.len(),
            ))
        })
    };
    let mut files: Vec<_> = fs::read_dir(dir)
        .and_then(|it| it.map(entry).collect())
        .map_err(Error::io("read", dir))?;
    files.sort();
    Ok(files)
}

/// Returns the newest accepted snapshot that is not damaged, and its state.
///
/// # Errors
/// The directory or a snapshot cannot be read. Such a snapshot may be whole, so an older one cannot replace it.
pub fn last_accepted(dir: &Path) -> Result<Option<(PathBuf, Lineage)>, Failure> {
    for (name, _) in files(dir)?
        .iter()
        .rev()
        .filter(|it| has_ending(&it.0, ACCEPTED))
    {
        let path = dir.join(name);
        match Lineage::of_file(&path) {
            Ok(lineage) => return Ok(Some((path, lineage))),
            Err(
                error @ (BackupError::Io { .. }
                | BackupError::Database(ferrite_bolt::Error::Io { .. })),
            ) => {
                let text = format!(
                    "cannot compare with {}: {error}; if this lasts, move the file away",
                    path.display()
                );
                return Err(Failure::new(ERROR, text));
            }
            Err(error) => log::warn(&format!("{name} is damaged: {error}"), &[]),
        }
    }
    Ok(None)
}

/// Runs the command.
///
/// # Errors
/// The argument is invalid, a file cannot be used, or the snapshot does not descend from the last one.
pub fn run(call: &Invocation) -> Result<(), Failure> {
    let [word] = &call.words[..] else {
        return Err(bad(format!(
            "expected a snapshot file, and received {} argument(s)",
            call.words.len()
        )));
    };
    let new = PathBuf::from(String::from_utf8_lossy(word).as_ref());
    if !has_ending(&new.file_name().unwrap_or_default().to_string_lossy(), NEW) {
        return Err(bad(
            "the name of the file must be a time in UTC with the ending .part, such as 20260131T181500Z.part",
        ));
    }
    let dir = new
        .parent()
        .filter(|it| !it.as_os_str().is_empty())
        .unwrap_or(Path::new("."));
    let divergence = match last_accepted(dir)? {
        Some((last, lineage)) => lineage
            .divergence_of_file(&new)?
            .map(|reason| (last, reason)),
        None => None,
    };
    let stored = new.with_extension(if divergence.is_some() {
        UNACCEPTED
    } else {
        ACCEPTED
    });
    fs::rename(&new, &stored).map_err(Error::io("rename", &new))?;
    sync_dir(dir)?;
    delete_old(dir, UNACCEPTED, &stored)?;
    match divergence {
        None => Ok(delete_old(dir, ACCEPTED, &stored)?),
        Some((last, reason)) => Err(not_accepted(&stored, &last, reason)),
    }
}

fn delete_old(dir: &Path, ending: &str, new: &Path) -> Result<(), Error> {
    for (name, _) in files(dir)?.iter().filter(|it| has_ending(&it.0, ending)) {
        let path = dir.join(name);
        let modified = fs::metadata(&path).and_then(|it| it.modified());
        let age = modified.map_err(Error::io("stat", &path))?.elapsed();
        if age.is_ok_and(|age| age > KEEP) && path.file_name() != new.file_name() {
            fs::remove_file(&path).map_err(Error::io("remove", &path))?;
        }
    }
    Ok(())
}

fn not_accepted(stored: &Path, last: &Path, reason: Divergence) -> Failure {
    let time = stored.file_stem().unwrap_or_default().display();
    let accepted = stored.with_extension(ACCEPTED);
    let (stored, last, accepted) = (stored.display(), last.display(), accepted.display());
    let text = format!(
        "{stored} does not descend from {last}: {reason}. The cluster may have lost its data, so the earlier snapshots are kept.\n\
         To get that data back, restore {last}.\n\
         If the cluster has the right data, run `mv {stored} {accepted}`, or set the Helm value snapshots.accept={time}"
    );
    Failure::new(ERROR, text)
}
