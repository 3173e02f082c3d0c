//! `recover`: its flags and its output. [`ferrite_salvage::recover`] does the work.

use std::path::PathBuf;

use ferrite_cli::flags::ParsedFlags;
use ferrite_salvage::file;
use ferrite_salvage::recover::{Directories, Recovery, Settings, compare};
use ferrite_salvage::restore::{Output, random_token};
use ferrite_salvage::salvage::swap::Purpose;

use crate::error::{BAD_ARGS, BAD_FEATURE, Failure};
use crate::printer::{OutputFormat, json_or_text};

/// Runs the command.
///
/// # Errors
/// The recovery is refused, or a file operation failed. The hint says if the command must be repeated.
pub fn run(values: &ParsedFlags, form: OutputFormat) -> Result<(), Failure> {
    if !matches!(form, OutputFormat::Simple | OutputFormat::Json) {
        return Err(Failure::new(
            BAD_FEATURE,
            "unsupported output format (--write-out can be json or simple)",
        ));
    }
    let (all, timeout) = (directories(values)?, values.duration("timeout"));
    if values.uint("bump-revision") == 0 {
        return Err(Failure::new(BAD_ARGS, "--bump-revision must be at least 1"));
    }
    if let [dirs] = &all[..]
        && crate::recover_running::run(dirs, values, form)?
    {
        return Ok(());
    }
    for dirs in &all {
        file::refuse_witness(&dirs.data)?;
    }
    if values.bool("dry-run") {
        let comparison = compare(&all, timeout)?;
        json_or_text(form, &comparison, &comparison.text())?;
        return Ok(comparison.check()?);
    }
    let [dirs] = &all[..] else {
        return Err(Failure::new(
            BAD_ARGS,
            "only one member is recovered; --dry-run names the best --data-dir",
        ));
    };
    let settings = Settings {
        name: values.text("name"),
        peer_urls: values.list("initial-advertise-peer-urls"),
        bump_revision: values.uint("bump-revision"),
    };
    let target = dirs.target()?;
    let recovery = Recovery {
        settings,
        token: random_token(),
        output: Output::default(),
        timeout,
    };
    let outcome = recovery.run(dirs).map_err(|error| Failure {
        hint: (target.interrupted() == Some(Purpose::Recover)).then(|| {
            "The member cannot start until this command has succeeded: run it again.".to_owned()
        }),
        ..error.into()
    })?;
    json_or_text(form, &outcome, &outcome.text())
}

fn directories(values: &ParsedFlags) -> Result<Vec<Directories>, Failure> {
    let (data, wal) = (values.list("data-dir"), values.list("wal-dir"));
    if values.changed("wal-dir") && wal.len() != data.len() {
        return Err(Failure::new(
            BAD_ARGS,
            "pass one --wal-dir for each --data-dir; an empty one stands for the default",
        ));
    }
    let pair = |(n, data): (usize, &String)| Directories {
        data: data.into(),
        wal: wal.get(n).filter(|dir| !dir.is_empty()).map(PathBuf::from),
    };
    Ok(data.iter().enumerate().map(pair).collect())
}
