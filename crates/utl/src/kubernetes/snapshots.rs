//! The volume with the snapshots of the chart's cron job. Their names are times, such as `20260131T181500Z.db`.

use std::fs;
use std::path::{Path, PathBuf};

use ferrite_cli::flags::ParsedFlags;
use ferrite_salvage::log;

use super::error::{ChartError, Result};
use crate::backup::connect::client_at;
use crate::error::Error;

/// The names and sizes of the files in a directory, sorted.
fn files(dir: &Path) -> Result<Vec<(String, u64)>> {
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

/// Whether the cron job has completed a file with this name.
fn is_snapshot(name: &str) -> bool {
    name.replace(|it: char| it.is_ascii_digit(), "0") == "00000000T000000Z.db"
}

/// The path of the file with this name, or of the `latest` snapshot.
pub fn find(dir: &Path, wanted: &str) -> Result<PathBuf> {
    if dir.join(wanted).is_file() {
        return Ok(dir.join(wanted));
    }
    let names: Vec<String> = files(dir)?.into_iter().map(|(name, _)| name).collect();
    match names
        .iter()
        .rfind(|it| wanted == "latest" && is_snapshot(it))
    {
        Some(name) => Ok(dir.join(name)),
        None => Err(ChartError::NoSnapshot(wanted.to_owned(), names)),
    }
}

/// `kubernetes prune`: deletes the oldest snapshots until another one fits.
pub async fn prune(values: &ParsedFlags) -> Result<()> {
    let dir = PathBuf::from(values.text("dir"));
    let status = client_at(None).await?.status().await?;
    let size = status.db_size.unsigned_abs();
    let volume = rustix::fs::statvfs(&dir).map_err(|it| Error::io("stat", &dir)(it.into()))?;
    // The database grows meanwhile, and another member may send it.
    let (least, wanted) = (size, size.saturating_add(size / 4));
    for name in to_delete(
        &files(&dir)?,
        volume.f_bavail.saturating_mul(volume.f_frsize),
        least,
        wanted,
    )? {
        log::warn(
            &format!("deleting {name} early, because the volume is full"),
            &[],
        );
        fs::remove_file(dir.join(name)).map_err(Error::io("remove", &dir.join(name)))?;
    }
    Ok(())
}

/// The newest snapshot stays. All stay if fewer than `least` bytes would be free.
fn to_delete(files: &[(String, u64)], mut free: u64, least: u64, wanted: u64) -> Result<Vec<&str>> {
    let mut snapshots = files.iter().filter(|(name, _)| is_snapshot(name));
    snapshots.next_back();
    let mut names = Vec::new();
    while free < wanted
        && let Some((name, size)) = snapshots.next()
    {
        free = free.saturating_add(*size);
        names.push(name.as_str());
    }
    if free < least {
        Err(ChartError::NoRoom(least - free))
    } else {
        Ok(names)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_old_snapshots_of_the_job_make_room() {
        let names = [
            "1.db",
            "20260101T000000Z.db",
            "20260102T000000Z.db",
            "20260103T000000Z.db",
            "own.db",
        ];
        let files = names.map(|name| (name.to_owned(), 10));
        let deleted = |free, least, wanted| to_delete(&files, free, least, wanted).ok();
        assert_eq!(deleted(12, 10, 12), Some(vec![]));
        assert_eq!(deleted(11, 10, 12), Some(names[1..2].to_vec()));
        assert_eq!(deleted(0, 20, 25), Some(names[1..3].to_vec()));
        assert_eq!(deleted(0, 21, 26), None);
    }
}
