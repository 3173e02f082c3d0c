//! The volume with the snapshots of the chart's cron job. Their names are times, such as `20260131T181500Z.db`.

use std::fs;
use std::path::{Path, PathBuf};

use ferrite_cli::flags::ParsedFlags;
use ferrite_salvage::log;

use super::error::{ChartError, Result};
use crate::backup::connect::client_at;
use crate::backup::rotate::{self, ACCEPTED, UNACCEPTED, files, has_ending};
use crate::error::Error;

/// The path of the file with this name, or of the `latest` snapshot.
pub fn find(dir: &Path, wanted: &str) -> Result<PathBuf> {
    if dir.join(wanted).is_file() {
        return Ok(dir.join(wanted));
    }
    let names: Vec<String> = files(dir)?.into_iter().map(|(name, _)| name).collect();
    let newest = |ending| {
        names
            .iter()
            .rfind(|it| wanted == "latest" && has_ending(it, ending))
            .cloned()
    };
    match (newest(ACCEPTED), newest(UNACCEPTED)) {
        (Some(earlier), Some(later)) if later > earlier => {
            Err(ChartError::Unaccepted { earlier, later })
        }
        (Some(name), _) => Ok(dir.join(name)),
        (None, _) => Err(ChartError::NoSnapshot(wanted.to_owned(), names)),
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
    let free = volume.f_bavail.saturating_mul(volume.f_frsize);
    if free >= wanted {
        return Ok(());
    }
    // A cluster that has lost its data must not displace the snapshots of that data.
    let revision = status.header.unwrap_or_default().revision;
    let endings: &[&str] = match rotate::last_accepted(&dir)? {
        Some((_, saved)) if revision < saved.revision() => &[UNACCEPTED],
        _ => &[UNACCEPTED, ACCEPTED],
    };
    for name in to_delete(&files(&dir)?, endings, free, least, wanted)? {
        log::warn(
            &format!("deleting {name} early, because the volume is full"),
            &[],
        );
        fs::remove_file(dir.join(name)).map_err(Error::io("remove", &dir.join(name)))?;
    }
    Ok(())
}

/// Takes the snapshots with one of these endings after another. The newest one with each ending stays. All stay if fewer than
/// `least` bytes would be free.
fn to_delete<'a>(
    files: &'a [(String, u64)],
    endings: &[&str],
    mut free: u64,
    least: u64,
    wanted: u64,
) -> Result<Vec<&'a str>> {
    let mut snapshots = endings.iter().flat_map(|ending| {
        let mut older = files
            .iter()
            .filter(move |(name, _)| has_ending(name, ending));
        older.next_back();
        older
    });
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
        let deleted =
            |free, least, wanted| to_delete(&files, &[ACCEPTED], free, least, wanted).ok();
        assert_eq!(deleted(12, 10, 12), Some(vec![]));
        assert_eq!(deleted(11, 10, 12), Some(names[1..2].to_vec()));
        assert_eq!(deleted(0, 20, 25), Some(names[1..3].to_vec()));
        assert_eq!(deleted(0, 21, 26), None);
    }

    #[test]
    fn unaccepted_snapshots_make_room_first_and_are_not_the_latest() {
        let names = [
            "20260101T000000Z.db",
            "20260102T000000Z.db",
            "20260103T000000Z.unaccepted",
            "20260104T000000Z.unaccepted",
        ];
        let files = names.map(|name| (name.to_owned(), 10));
        let deleted = |endings, wanted| to_delete(&files, endings, 0, wanted, wanted).ok();
        assert_eq!(
            deleted(&[UNACCEPTED, ACCEPTED], 20),
            Some(vec![names[2], names[0]])
        );
        assert_eq!(deleted(&[UNACCEPTED], 20), None);

        let dir = tempfile::tempdir().unwrap();
        let create = |name| fs::write(dir.path().join(name), "").unwrap();
        names.into_iter().for_each(create);
        let refusal = find(dir.path(), "latest").unwrap_err().to_string();
        assert!(
            refusal.contains(names[1]) && refusal.contains(names[3]),
            "{refusal}"
        );
        create("20260105T000000Z.db");
        assert!(
            find(dir.path(), "latest")
                .unwrap()
                .ends_with("20260105T000000Z.db")
        );
    }
}
