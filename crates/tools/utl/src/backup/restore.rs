//! `backup restore`: creates a data directory from a backup.

use std::path::PathBuf;
use std::time::SystemTime;

use ferrite_backup::assemble::{self, Leases};
use ferrite_backup::history::{Chosen, History};
use ferrite_backup::{Storage, choice};
use ferrite_cli::console;
use ferrite_cli::flags::ParsedFlags;
use ferrite_cli::progress::{Progress, Unit};
use ferrite_salvage::log;
use ferrite_salvage::restore::bump_to_clock;

use super::{history, report_damage, target};
use crate::error::Failure;

/// Maximum number of leases that a warning names.
const NAMED_MAX: usize = 20;

pub(super) async fn run(storage: Storage, values: &ParsedFlags) -> Result<(), Failure> {
    let target = target(values)?;
    let mut restore = crate::restore::restore_of(values, PathBuf::new());
    restore.is_prepared = true;
    restore.check()?;
    let mut history = history(storage, values).await?;
    let chosen = history.choose(target).await?;
    choice::refuse_incomplete(&history, &chosen)?;
    match values.text("snapshot") {
        id if id.is_empty() => {
            choice::refuse_outdated_auth(&history, &chosen)?;
            choice::refuse_ambiguous(&history, &chosen)?;
        }
        id => history.select_snapshot(&id),
    }
    let is_alone = restore.cluster()?.members.len() == 1;
    let bump = revision_bump(&history, &chosen, values, is_alone);
    restore.bump_revision = bump;
    let database = restore.unnamed_file()?;
    restore.snapshot = ferrite_os::path_of(&database);
    let text = format!("restoring revision {}", chosen.revision);
    log::info(&text, &[]);
    let mut progress = Progress::new("changes applied", Unit::Count, None);
    let applied = |count| progress.set(count);
    let restored = assemble::database(&mut history, &chosen, &database, applied).await?;
    drop(progress);
    if values.text("snapshot").is_empty() {
        choice::refuse_lost_auth(&history, &chosen, &restored)?;
    }
    restore.run_on(&database)?;
    report_damage(&history);
    report_guessed(&restored.leases);
    if let Some(warning) = choice::auth_warning(&history, &chosen, restored.is_auth_enabled) {
        log::warn(&warning, &[]);
    }
    print_flags(&history, &chosen, bump);
    Ok(())
}

/// The number of revisions to skip. A given number is used as it is, because all members need the same one.
///
/// A cluster of one reads the clock, as in `snapshot restore`. That also leads above an earlier restore which no run has saved.
fn revision_bump(history: &History, chosen: &Chosen, values: &ParsedFlags, is_alone: bool) -> u64 {
    let (bump, highest) = (values.uint("bump-revision"), history.highest_revision());
    let leads_above = |bump: &u64| chosen.revision.saturating_add_unsigned(*bump) > highest;
    if !values.changed("bump-revision") {
        return bump_to_clock(chosen.revision, SystemTime::now())
            .filter(|bump| is_alone && leads_above(bump))
            .unwrap_or_else(|| choice::revision_bump(chosen.revision, highest, bump));
    }
    if bump > 0 && !leads_above(&bump) {
        let text = format!(
            "--bump-revision {bump} does not lead above revision {highest}, which clients may have seen; pass it only to match a member of the same restore"
        );
        log::warn(&text, &[]);
    }
    bump
}

fn report_guessed(leases: &Leases) {
    let Some(ttl) = leases.guessed.first().and_then(|id| leases.ttls.get(id)) else {
        return;
    };
    let named = leases.guessed.iter().take(NAMED_MAX);
    let named: Vec<String> = named.map(|id| format!("{id:016x}")).collect();
    let text = format!(
        "the backup lacks the time to live of {} lease(s); they have {ttl} s, and `etcdctl lease revoke` ends one earlier",
        leases.guessed.len()
    );
    log::warn(&text, &[("leases", log::Field::List(&named))]);
}

/// Prints the flags that give the same state, whatever is saved later.
fn print_flags(history: &History, chosen: &Chosen, bump: u64) {
    let (Some(series), Some(full)) = (history.series_named(&chosen.series), history.used()) else {
        return;
    };
    let revision = chosen.revision;
    console::line(&format!(
        "restored revision {revision}, with the users and roles of {}",
        full.time
    ));
    let flags = format!(
        "--series {} --revision {revision} --snapshot {} --bump-revision {bump}",
        series.number(),
        full.id()
    );
    console::line(&format!("on the other machines, pass: {flags}"));
}
