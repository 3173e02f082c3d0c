//! Checks the arguments of the commands that work on files. Each first refuses the data directory of a witness.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;
use std::time::Duration;

use ferrite_cli::program::Invocation;
use ferrite_salvage::{file, restore};

use crate::error::{BAD_ARGS, Failure};
use crate::printer::{self, OutputFormat};
use crate::{bbolt, defrag, du, hashkv, migrate, recover, status, verify};

/// `defrag`.
pub fn defrag(call: &Invocation) -> Result<(), Failure> {
    Ok(defrag::defrag(&data_dir(call)?, timeout(call))?)
}

/// `du`.
pub fn du(call: &Invocation) -> Result<(), Failure> {
    first_path(call)?;
    du::run(&call.words, &call.values, form(call)?, timeout(call))
}

/// `hashkv`.
pub fn hash_kv(call: &Invocation) -> Result<(), Failure> {
    let (file, form) = (counted(call, 1, 1)?, form(call)?);
    let hash = hashkv::hash_kv(&file, call.values.int("rev"), timeout(call))?;
    printer::hash_kv(form, &hash)
}

/// `verify`.
pub fn verify(call: &Invocation) -> Result<(), Failure> {
    let verification = verify::Verification {
        path: only_path(call, "verify")?,
        wal_dir: call.values.path("wal-dir"),
        accepts_damage: call.values.bool("accept-damage"),
    };
    verification.run(timeout(call))
}

/// `trust`.
pub fn trust(call: &Invocation) -> Result<(), Failure> {
    let (Some(data_dir), [] | [_]) = (call.values.path("data-dir"), &call.words[..]) else {
        return Err(Failure::new(
            BAD_ARGS,
            "trust needs --data-dir, and takes at most one peer URL",
        ));
    };
    let url = call.words.first().map(|it| String::from_utf8_lossy(it));
    crate::trust::run(&data_dir, url.as_deref(), timeout(call))
}

/// `migrate`.
pub fn migrate(call: &Invocation) -> Result<(), Failure> {
    let migration = migrate::Migration {
        data_dir: data_dir(call)?,
        target: migrate::parse_target(&call.values.text("target-version"))?,
        force: call.values.bool("force"),
    };
    Ok(migration.run(timeout(call))?)
}

/// `recover`.
pub fn recover(call: &Invocation) -> Result<(), Failure> {
    recover::run(&call.values, form(call)?)
}

/// `snapshot status`.
pub fn snapshot_status(call: &Invocation) -> Result<(), Failure> {
    let path = only_path(call, "snapshot status")?;
    file::must_exist(&path)?;
    printer::status(form(call)?, &status::status(&path, timeout(call))?)
}

/// `snapshot restore`.
pub fn snapshot_restore(call: &Invocation) -> Result<(), Failure> {
    let (snapshot, values) = (only_path(call, "snapshot restore")?, &call.values);
    let is_named = values.changed("bump-revision");
    let bump_revision = match is_named {
        true => values.uint("bump-revision"),
        false => restore::DEFAULT_BUMP,
    };
    if values.changed("mark-compacted") && (bump_revision > 0) != values.bool("mark-compacted") {
        let message = "--mark-compacted required if --revision-bump > 0; to keep the revision and the history, pass only --bump-revision=0";
        return Err(Failure::new(BAD_ARGS, message));
    }
    let restore = restore::Restore {
        skip_hash_check: values.bool("skip-hash-check"),
        bump_revision,
        now: (!is_named).then(std::time::SystemTime::now),
        ..crate::restore::restore_of(values, snapshot)
    };
    Ok(restore.run()?)
}

/// `bbolt check`.
pub fn bbolt_check(call: &Invocation) -> Result<(), Failure> {
    source(call, 1, 1)?.check()
}

/// `bbolt stats`.
pub fn bbolt_stats(call: &Invocation) -> Result<(), Failure> {
    source(call, 1, 2)?.stats(call.words.get(1).map_or(b"", |prefix| prefix))
}

/// `bbolt buckets`.
pub fn bbolt_buckets(call: &Invocation) -> Result<(), Failure> {
    source(call, 1, 1)?.buckets()
}

/// `bbolt keys`.
pub fn bbolt_keys(call: &Invocation) -> Result<(), Failure> {
    source(call, 2, usize::MAX)?.keys(&call.words[1..], byte_format(call, "format")?)
}

/// `bbolt get`.
pub fn bbolt_get(call: &Invocation) -> Result<(), Failure> {
    let source = source(call, 3, usize::MAX)?;
    let last = call.words.len() - 1;
    let key = bbolt::parse_key(&call.words[last], &call.values.text("parse-format"))?;
    source.get(&call.words[1..last], &key, byte_format(call, "format")?)
}

/// `bbolt page`.
pub fn bbolt_page(call: &Invocation) -> Result<(), Failure> {
    let source = source(call, 1, usize::MAX)?;
    let format = byte_format(call, "format-value")?;
    source.pages(&call.words[1..], call.values.bool("all"), format)
}

/// The first argument of `bbolt …` is the file. The others select what to print.
fn source(call: &Invocation, least: usize, most: usize) -> Result<bbolt::Source, Failure> {
    Ok(bbolt::Source {
        path: counted(call, least, most)?,
        timeout: timeout(call),
    })
}

fn byte_format(call: &Invocation, flag: &str) -> Result<bbolt::Format, Failure> {
    bbolt::Format::parse(&call.values.text(flag))
}

fn timeout(call: &Invocation) -> Duration {
    call.values.duration("timeout")
}

fn form(call: &Invocation) -> Result<OutputFormat, Failure> {
    printer::parse_format(&call.values.text("write-out"))
}

/// Fails if the command would read the data of a witness.
fn with_data(path: PathBuf) -> Result<PathBuf, Failure> {
    if !path.as_os_str().is_empty() {
        file::refuse_witness(&path)?;
    }
    Ok(path)
}

/// Returns `--data-dir`, unless it is that of a witness.
pub fn data_dir(call: &Invocation) -> Result<PathBuf, Failure> {
    with_data(call.values.text("data-dir").into())
}

fn first_path(call: &Invocation) -> Result<PathBuf, Failure> {
    let word = call.words.first().cloned().unwrap_or_default();
    with_data(OsString::from_vec(word).into())
}

fn only_path(call: &Invocation, command: &str) -> Result<PathBuf, Failure> {
    let path = first_path(call)?;
    if call.words.len() != 1 {
        let message = format!("{command} requires exactly one argument");
        return Err(Failure::new(BAD_ARGS, message));
    }
    Ok(path)
}

/// Checks the number of arguments, and returns the first as a path.
fn counted(call: &Invocation, least: usize, most: usize) -> Result<PathBuf, Failure> {
    let (path, given) = (first_path(call)?, call.words.len());
    let message = match most {
        _ if (least..=most).contains(&given) => return Ok(path),
        usize::MAX => format!("requires at least {least} arg(s), only received {given}"),
        _ if least == most => format!("accepts {least} arg(s), received {given}"),
        _ => format!("accepts between {least} and {most} arg(s), received {given}"),
    };
    Err(call.usage_error(message).into())
}
