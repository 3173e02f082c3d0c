//! `backup verify`: compares a backup with the cluster.

use ferrite_backup::history::{Chosen, Target};
use ferrite_backup::{Storage, verify};
use ferrite_cli::console;
use ferrite_cli::flags::ParsedFlags;
use ferrite_cli::progress::{Progress, Unit};

use super::{connect, history, report_damage};
use crate::error::{ERROR, Failure};

pub(super) async fn run(storage: Storage, values: &ParsedFlags) -> Result<(), Failure> {
    let client = connect::client(values).await?;
    let mut history = history(storage, values).await?;
    let chosen: Chosen = history.choose(Target::Latest).await?;
    let mut progress = Progress::new("changes applied", Unit::Count, None);
    let compared = verify::compare(&mut history, &chosen, &client, |count| progress.set(count));
    let compared = compared.await?;
    drop(progress);
    report_damage(&history);
    let mut at = format!("at revision {}", compared.revision);
    // Members send -1 if nothing was compacted.
    if compared.compacted > 0 {
        at.push_str(&format!(", compacted at {}", compared.compacted));
    }
    if compared.backup != compared.cluster {
        return Err(Failure::new(
            ERROR,
            format!(
                "the backup differs from the cluster {at}: its hash is {}, and that of the cluster {}",
                compared.backup, compared.cluster
            ),
        ));
    }
    console::line(&format!(
        "the backup is equal to the cluster {at}: hash {}",
        compared.backup
    ));
    if history.damaged().is_empty() {
        return Ok(());
    }
    Err(Failure::new(
        ERROR,
        "damaged files were found, see above; the next full snapshot replaces them",
    ))
}
