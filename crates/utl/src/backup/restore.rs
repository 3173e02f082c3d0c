//! `backup restore`: creates a data directory from a backup.

use std::path::PathBuf;

use ferrite_backup::{Storage, assemble};
use ferrite_cli::flags::ParsedFlags;
use ferrite_cli::go_text;
use ferrite_cli::progress::{Progress, Unit};

use super::{history, report_damage, target};
use crate::error::{ERROR, Failure};
use crate::log;
use crate::restore::Restore;

pub(super) async fn run(storage: Storage, values: &ParsedFlags) -> Result<(), Failure> {
    let target = target(values)?;
    let mut restore = Restore::of(values, PathBuf::new());
    restore.check()?;
    let mut history = history(storage, values).await?;
    let chosen = history.choose(target).await?;
    // Build the database beside the data directory, so that it can be moved into it without a copy.
    let parent = match restore.data_dir.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent.to_owned(),
        _ => PathBuf::from("."),
    };
    let failed = |error: std::io::Error| {
        let reason = go_text::system(&error);
        Failure::new(ERROR, format!("{}: {reason}", parent.display()))
    };
    std::fs::create_dir_all(&parent).map_err(failed)?;
    let staging = tempfile::Builder::new()
        .prefix(".etcdutl-restore-")
        .tempdir_in(&parent)
        .map_err(failed)?;
    restore.snapshot = staging.path().join("db");
    restore.is_prepared = true;
    let text = format!("restoring revision {}", chosen.revision);
    log::info(&text, &[]);
    let mut progress = Progress::new("changes applied", Unit::Count, None);
    let applied = |count| progress.set(count);
    assemble::database(&mut history, &chosen, &restore.snapshot, applied).await?;
    drop(progress);
    report_damage(&history);
    Ok(restore.run()?)
}
