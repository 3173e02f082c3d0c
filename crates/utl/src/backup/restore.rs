//! `backup restore`: creates a data directory from a backup.

use std::path::PathBuf;

use ferrite_backup::{Storage, assemble, temporary};
use ferrite_cli::flags::ParsedFlags;
use ferrite_cli::progress::{Progress, Unit};

use super::{history, report_damage, target};
use crate::error::Failure;
use crate::log;
use crate::restore::Restore;

pub(super) async fn run(storage: Storage, values: &ParsedFlags) -> Result<(), Failure> {
    let target = target(values)?;
    let mut restore = Restore::of(values, PathBuf::new());
    restore.is_prepared = true;
    restore.check()?;
    let mut history = history(storage, values).await?;
    let chosen = history.choose(target).await?;
    let database = restore.unnamed_file()?;
    restore.snapshot = temporary::path_of(&database);
    let text = format!("restoring revision {}", chosen.revision);
    log::info(&text, &[]);
    let mut progress = Progress::new("changes applied", Unit::Count, None);
    let applied = |count| progress.set(count);
    assemble::database(&mut history, &chosen, &restore.snapshot, applied).await?;
    drop(progress);
    report_damage(&history);
    Ok(restore.run()?)
}
