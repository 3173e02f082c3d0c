//! `backup verify`: compares a backup with the cluster.

use ferrite_backup::{Storage, verify};
use ferrite_cli::console;
use ferrite_cli::flags::ParsedFlags;
use ferrite_cli::progress::{Progress, Unit};
use ferrite_salvage::log;

use super::{connect, history};
use crate::error::{ERROR, Failure};

pub(super) async fn run(storage: Storage, values: &ParsedFlags) -> Result<(), Failure> {
    let client = connect::client(values).await?;
    let mut history = history(storage, values).await?;
    let mut progress = Progress::new("changes applied", Unit::Count, None);
    let compared = verify::compare(&mut history, &client, |count| progress.set(count));
    let compared = compared.await?;
    drop(progress);
    let mut damaged = history.catalog().marked_damaged();
    damaged.extend(history.damaged().iter().cloned());
    let series = history.catalog().series.iter();
    damaged.extend(series.flat_map(|one| one.cut.iter().cloned()));
    for name in &damaged {
        log::warn(&format!("{name} is damaged; other files were used"), &[]);
    }
    let mut at = format!("at revision {}", compared.revision);
    // Members send -1 if nothing was compacted.
    if compared.compacted > 0 {
        at.push_str(&format!(", compacted at {}", compared.compacted));
    }
    if !compared.differences.is_empty() {
        let differences = compared.differences.join("\n  ");
        let text = format!("the backup differs from the cluster {at}: {differences}");
        return Err(Failure::new(ERROR, text));
    }
    console::line(&format!(
        "the backup is equal to the cluster {at}: hash {}",
        compared.hash
    ));
    if history.damaged().is_empty() {
        return Ok(());
    }
    Err(Failure::new(
        ERROR,
        "damaged files were found, see above; the next full snapshot replaces them",
    ))
}
