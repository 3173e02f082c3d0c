//! `backup`: makes continuous backups of a running cluster, and reads, compares and restores them. This module reads
//! flags and prints results. Everything else is in the crate `ferrite-backup`.

mod accept;
pub mod connect;
mod diff;
pub mod flags;
mod get;
mod key_history;
mod list;
mod preview;
mod print;
mod restore;
pub mod rotate;
mod run;
mod undo;
mod verify;

use std::time::UNIX_EPOCH;

use ferrite_backup::history::{History, Target};
use ferrite_backup::temporary::WorkDir;
use ferrite_backup::{Error, Identities, Moment, Storage};
use ferrite_cli::flags::ParsedFlags;
use ferrite_cli::go_text;
use ferrite_cli::program::Invocation;
use ferrite_salvage::log;
use ferrite_salvage::restore::nearest_existing;

use crate::error::{BAD_ARGS, ERROR, Failure};

/// The subcommands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackupCommand {
    /// Follows a cluster and saves every change.
    Run,
    /// Lists what can be restored.
    List,
    /// Prints keys as they were at an earlier time or revision.
    Get,
    /// Prints what changed between two times or revisions.
    Diff,
    /// Prints each saved change of some keys.
    History,
    /// Restores keys of a running cluster to an earlier state.
    Undo,
    /// Creates a data directory from a backup.
    Restore,
    /// Compares a backup with the cluster.
    Verify,
    /// Records that a series has the right data.
    Accept,
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let code = match error {
            Error::Place { .. } | Error::Time(_) | Error::Key(_) => BAD_ARGS,
            _ => ERROR,
        };
        Self::new(code, error.to_string())
    }
}

fn bad(message: impl Into<String>) -> Failure {
    Failure::new(BAD_ARGS, message)
}

/// Runs a subcommand.
///
/// # Errors
/// An argument is invalid, or the operation failed.
pub fn run(what: BackupCommand, call: &Invocation) -> Result<(), Failure> {
    let Invocation { values, words, .. } = call;
    let wanted = if matches!(what, BackupCommand::Get | BackupCommand::History) {
        2
    } else {
        1
    };
    if words.len() != wanted {
        let names = [
            "the location of the backup",
            "the location of the backup and a key",
        ];
        return Err(bad(format!(
            "expected {}, and received {} argument(s)",
            names[wanted - 1],
            words.len()
        )));
    }
    let place = String::from_utf8(words[0].clone())
        .map_err(|_| bad("the location of a backup must be UTF-8 text"))?;
    let storage = Storage::open(&place)?;
    // Use one thread: passing each change to another thread took 40% of the processor time of `run`. Long operations
    // use blocking threads.
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| Failure::new(ERROR, format!("cannot start the runtime: {error}")))?;
    let result = runtime.block_on(async {
        match what {
            BackupCommand::Run => run::run(storage, values).await,
            BackupCommand::List => list::run(storage, values).await,
            BackupCommand::Get => get::run(storage, values, &words[1]).await,
            BackupCommand::Diff => diff::run(storage, values).await,
            BackupCommand::History => key_history::run(storage, values, &words[1]).await,
            BackupCommand::Undo => undo::run(storage, values).await,
            BackupCommand::Restore => restore::run(storage, values).await,
            BackupCommand::Verify => verify::run(storage, values).await,
            BackupCommand::Accept => accept::run(storage, values).await,
        }
    });
    // A call to a share that hangs must not keep the process alive.
    runtime.shutdown_background();
    result
}

async fn history(storage: Storage, values: &ParsedFlags) -> Result<History, Failure> {
    let keys = match values.path("identity") {
        Some(file) if Identities::occur_in(&file.to_string_lossy()) => {
            return Err(bad(
                "--identity takes the name of a file that contains the secret key, not the key itself",
            ));
        }
        Some(file) => {
            let bytes = std::fs::read(&file).map_err(|error| {
                let reason = go_text::system(&error);
                bad(format!("--identity {}: {reason}", file.display()))
            })?;
            let text = go_text::decode_text(&bytes)
                .map_err(|error| bad(format!("--identity {}: {error}", file.display())))?;
            Identities::parse(&text)?
        }
        None => Identities::default(),
    };
    let data_dir = values
        .path("data-dir")
        .map(|dir| nearest_existing(&dir).to_owned());
    let fallbacks = data_dir.into_iter().chain(storage.folder());
    let work = WorkDir::with_fallbacks(values.path("work-dir"), fallbacks);
    let mut history = History::open(storage, Some(work.path().to_owned()), keys).await?;
    if values.changed("series") {
        history.select_series(values.uint("series"))?;
    }
    Ok(history)
}

/// The state that `--at` or `--revision` selects.
fn target(values: &ParsedFlags) -> Result<Target, Failure> {
    let (at, revision) = (values.text("at"), values.int("revision"));
    match (at.is_empty(), values.changed("revision")) {
        (false, true) => Err(bad("--at and --revision exclude each other")),
        (false, false) => time(&at),
        (true, true) if revision > 0 => Ok(Target::Revision(revision)),
        (true, true) => Err(bad("--revision must be positive")),
        (true, false) => Ok(Target::Latest),
    }
}

/// Parses a time, or a revision such as `rev:1000`. `now` and an empty text mean the last saved change, because later
/// changes are not in the backup yet.
fn time(text: &str) -> Result<Target, Failure> {
    let is_unset = text.is_empty();
    let text = text.trim();
    match text.strip_prefix("rev:").map(str::parse) {
        Some(Ok(revision)) if revision > 0 => Ok(Target::Revision(revision)),
        Some(_) => Err(bad(format!("{text:?} is not a revision such as rev:1000"))),
        None if is_unset || text.eq_ignore_ascii_case("now") => Ok(Target::Latest),
        None => Ok(Target::At(Moment::parse(
            text,
            Moment::now(),
            local_offset,
        )?)),
    }
}

/// How many seconds the zone of this machine is ahead of UTC at a time.
fn local_offset(at: Moment) -> i64 {
    ferrite_os::local_offset_seconds(UNIX_EPOCH + at.since(Moment(0)))
}

/// Prints why the result may differ from what was requested.
fn report_damage(history: &History) {
    for warning in history.warnings() {
        log::warn(warning, &[]);
    }
    for name in history.damaged() {
        log::warn(&format!("{name} is damaged; other files were used"), &[]);
    }
}
