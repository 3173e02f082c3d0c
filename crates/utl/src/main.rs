//! `etcdutl`: etcd's tool for data files that no server uses.
//!
//! [`run`] finds the command in the table of [`commands`] and parses the flags. The module with the command's name runs
//! it. A [`Failure`] becomes a line on standard error and an exit code. Only [`takeover`], [`backup`] and [`kubernetes`] connect to
//! servers. The other commands refuse files that a server is using.

mod backup;
mod bbolt;
mod commands;
mod completion;
mod defrag;
mod du;
mod error;
mod examples;
mod file;
mod hashkv;
mod help;
mod kubernetes;
mod log;
mod migrate;
mod printer;
mod recover;
mod restore;
mod salvage;
mod status;
mod takeover;
mod verify;

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;
use std::process::ExitCode;

use commands::{Action, COMMANDS, Command, GLOBAL};
use error::{BAD_ARGS, ERROR, Error, Failure};
use ferrite_cli::flags::{ParseError, ParsedFlags};
use ferrite_cli::{console, go_text, similar};
use printer::OutputFormat;

/// The etcd version whose behaviour this program implements.
const ETCD_VERSION: &str = "3.7.5";
/// The version of etcd's API.
const API_VERSION: &str = "3.7";

fn main() -> ExitCode {
    let arguments: Vec<Vec<u8>> = std::env::args_os()
        .skip(1)
        .map(OsStringExt::into_vec)
        .collect();
    match run(arguments) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            console::err(&format!("Error: {}", failure.message));
            if let Some(hint) = &failure.hint {
                console::err(hint);
            }
            ExitCode::from(failure.code)
        }
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Returns the flags that are valid after the commands of `path`.
fn known(path: &[&'static Command]) -> ParsedFlags {
    let own = path.last().map_or(&[][..], |command| command.flags);
    ParsedFlags::new(GLOBAL.iter().chain(own).collect())
}

fn children(path: &[&'static Command]) -> &'static [Command] {
    path.last()
        .map_or(&COMMANDS[..], |command| command.children)
}

/// Removes the names of the command and its parents from the arguments, and returns the commands. Flags may precede,
/// separate and follow the names.
fn find_command(arguments: &mut Vec<Vec<u8>>) -> Vec<&'static Command> {
    let mut path: Vec<&'static Command> = Vec::new();
    while let Some(index) = known(&path).first_word(arguments) {
        let Some(command) = commands::find(children(&path), &text(&arguments[index])) else {
            break;
        };
        arguments.remove(index);
        path.push(command);
    }
    path
}

fn run(mut arguments: Vec<Vec<u8>>) -> Result<(), Failure> {
    if let Some(request) = ferrite_cli::completion::Request::parse(&arguments) {
        request.answer(&completion::complete(&request.typed, request.before));
        return Ok(());
    }
    let path = find_command(&mut arguments);
    let mut values = known(&path);
    if path.is_empty()
        && let Some(index) = values.first_word(&arguments)
    {
        return Err(unknown_command(&text(&arguments[index])));
    }
    let words = match values.parse(&arguments) {
        Ok(words) => words,
        Err(ParseError::Help) => {
            console::out(help::page(&path).as_bytes());
            return Ok(());
        }
        Err(ParseError::Wrong { message, unknown }) => {
            return Err(bad_flag(&path, message, unknown.as_deref()));
        }
    };
    let Some(command) = path.last().copied() else {
        console::out(help::page(&path).as_bytes());
        return Ok(());
    };
    let missing: Vec<String> = command
        .required
        .iter()
        .filter(|name| !values.changed(name))
        .map(|name| format!("\"{name}\""))
        .collect();
    if !missing.is_empty() {
        let message = format!("required flag(s) {} not set", missing.join(", "));
        return Err(bad_flag(&path, message, None));
    }
    refuse_witness(command.action, &values, &words)?;
    dispatch(command, &path, &values, words)
}

/// Fails if the command would read the data of a witness.
fn refuse_witness(action: Action, values: &ParsedFlags, words: &[Vec<u8>]) -> Result<(), Error> {
    let paths = match action {
        Action::Group
        | Action::Help
        | Action::Version
        | Action::Completion
        | Action::Backup(_)
        | Action::Kubernetes(_) => Vec::new(),
        Action::Recover => values.list("data-dir"),
        Action::Defrag | Action::Migrate | Action::Takeover(_) => vec![values.text("data-dir")],
        _ => Vec::from_iter(words.first().map(|word| text(word))),
    };
    let mut given = paths.iter().filter(|path| !path.is_empty());
    given.try_for_each(|path| file::refuse_witness(path.as_ref()))
}

fn dispatch(
    command: &'static Command,
    path: &[&'static Command],
    values: &ParsedFlags,
    words: Vec<Vec<u8>>,
) -> Result<(), Failure> {
    let timeout = values.duration("timeout");
    let form = || OutputFormat::parse(&values.text("write-out"));
    match command.action {
        Action::Group => {
            console::out(help::page(path).as_bytes());
            if let Some(word) = words.first() {
                // etcd only prints help and succeeds. Ferrite also names the unknown command.
                console::err(&format!(
                    "unknown command {} for \"{}\"",
                    go_text::quote(word),
                    names(path)
                ));
            }
            Ok(())
        }
        Action::Help => help_topic(&words),
        Action::Version => {
            console::out(version().as_bytes());
            Ok(())
        }
        Action::Completion => completion::print(&words),
        Action::Defrag => {
            let data_dir = PathBuf::from(values.text("data-dir"));
            Ok(defrag::defrag(&data_dir, timeout)?)
        }
        Action::Du => du::run(&words, values, form()?, timeout),
        Action::HashKv => {
            let received = words.len();
            let Some(file) = only(words) else {
                return Err(bad_flag(
                    path,
                    format!("accepts 1 arg(s), received {received}"),
                    None,
                ));
            };
            let form = form()?;
            let hash = hashkv::hash_kv(&file, values.int("rev"), timeout)?;
            printer::hash_kv(form, &hash)
        }
        Action::Verify => {
            let Some(path) = only(words) else {
                return Err(Failure::new(
                    BAD_ARGS,
                    "verify requires exactly one argument",
                ));
            };
            let wal_dir = Some(values.text("wal-dir"))
                .filter(|dir| !dir.is_empty())
                .map(PathBuf::from);
            verify::Verification {
                path,
                wal_dir,
                accepts_damage: values.bool("accept-damage"),
            }
            .run(timeout)
        }
        Action::Migrate => {
            let migration = migrate::Migration {
                target: migrate::parse_target(&values.text("target-version"))?,
                data_dir: PathBuf::from(values.text("data-dir")),
                force: values.bool("force"),
            };
            Ok(migration.run(timeout)?)
        }
        Action::SnapshotStatus => {
            let Some(path) = only(words) else {
                let message = "snapshot status requires exactly one argument";
                return Err(Failure::new(BAD_ARGS, message));
            };
            file::must_exist(&path)?;
            let form = form()?;
            printer::status(form, &status::status(&path, timeout)?)
        }
        Action::SnapshotRestore => Ok(restore_of(values, words)?.run()?),
        Action::BboltCheck
        | Action::BboltStats
        | Action::BboltBuckets
        | Action::BboltKeys
        | Action::BboltGet
        | Action::BboltPage => bbolt_of(command.action, path, values, words),
        Action::Backup(what) => backup::run(what, values, &words),
        Action::Kubernetes(what) => kubernetes::run(what, values, &words),
        Action::Recover => {
            no_arguments(path, &words)?;
            recover::run(values, form()?)
        }
        Action::Takeover(what) => {
            no_arguments(path, &words)?;
            takeover::run(what, values)
        }
    }
}

fn no_arguments(path: &[&'static Command], words: &[Vec<u8>]) -> Result<(), Failure> {
    words.first().map_or(Ok(()), |word| {
        let message = format!("unexpected argument {}", go_text::quote(word));
        Err(bad_flag(path, message, None))
    })
}

/// `bbolt …`: the first argument is the file, the others select what to print.
fn bbolt_of(
    action: Action,
    path: &[&'static Command],
    values: &ParsedFlags,
    mut words: Vec<Vec<u8>>,
) -> Result<(), Failure> {
    let (least, most) = match action {
        Action::BboltKeys => (2, usize::MAX),
        Action::BboltGet => (3, usize::MAX),
        Action::BboltPage => (1, usize::MAX),
        Action::BboltStats => (1, 2),
        _ => (1, 1),
    };
    let given = words.len();
    if !(least..=most).contains(&given) {
        let message = match (least, most) {
            (least, usize::MAX) => {
                format!("requires at least {least} arg(s), only received {given}")
            }
            (least, most) if least == most => format!("accepts {least} arg(s), received {given}"),
            (least, most) => format!("accepts between {least} and {most} arg(s), received {given}"),
        };
        return Err(bad_flag(path, message, None));
    }
    let rest = words.split_off(1);
    let file = only(words).ok_or_else(|| Failure::new(ERROR, "path required"))?;
    let source = bbolt::Source {
        path: file,
        timeout: values.duration("timeout"),
    };
    let format = |flag: &str| bbolt::Format::parse(&values.text(flag));
    match action {
        Action::BboltCheck => source.check(),
        Action::BboltStats => source.stats(rest.first().map_or(b"", |prefix| prefix)),
        Action::BboltBuckets => source.buckets(),
        Action::BboltKeys => source.keys(&rest, format("format")?),
        Action::BboltGet => {
            let Some((key, buckets)) = rest.split_last() else {
                return Err(Failure::new(ERROR, "key required"));
            };
            let key = bbolt::parse_key(key, &values.text("parse-format"))?;
            source.get(buckets, &key, format("format")?)
        }
        _ => source.pages(&rest, values.bool("all"), format("format-value")?),
    }
}

fn restore_of(values: &ParsedFlags, words: Vec<Vec<u8>>) -> Result<restore::Restore, Failure> {
    let bad = |message: &str| Failure::new(BAD_ARGS, message);
    let snapshot =
        only(words).ok_or_else(|| bad("snapshot restore requires exactly one argument"))?;
    if (values.uint("bump-revision") > 0) != values.bool("mark-compacted") {
        return Err(bad("--mark-compacted required if --revision-bump > 0"));
    }
    Ok(restore::Restore {
        skip_hash_check: values.bool("skip-hash-check"),
        ..restore::Restore::of(values, snapshot)
    })
}

/// Returns the only argument as a path, or `None` if there is not exactly one.
fn only(words: Vec<Vec<u8>>) -> Option<PathBuf> {
    let [word] = <[Vec<u8>; 1]>::try_from(words).ok()?;
    Some(PathBuf::from(OsString::from_vec(word)))
}

/// The output of `etcdutl version`.
fn version() -> String {
    format!(
        "etcdutl version: {ETCD_VERSION}\nAPI version: {API_VERSION}\nFerrite version: {}\n",
        env!("CARGO_PKG_VERSION")
    )
}

/// `etcdutl help …`.
fn help_topic(words: &[Vec<u8>]) -> Result<(), Failure> {
    let mut path = Vec::new();
    for word in words {
        let name = text(word);
        let Some(command) = commands::find(children(&path), &name) else {
            // etcd only prints help and succeeds. Ferrite also names the unknown topic.
            if path.is_empty() {
                let all: Vec<String> = words.iter().map(|w| format!("`{}`", text(w))).collect();
                console::err(&format!("Unknown help topic [{}]", all.join(" ")));
            } else {
                let quoted = go_text::quote(name.as_bytes());
                console::err(&format!(
                    "unknown command {quoted} for \"{}\"",
                    names(&path)
                ));
            }
            break;
        };
        path.push(command);
    }
    console::out(help::page(&path).as_bytes());
    Ok(())
}

fn names(path: &[&'static Command]) -> String {
    let names: Vec<&str> = ["etcdutl"]
        .into_iter()
        .chain(path.iter().map(|c| c.name))
        .collect();
    names.join(" ")
}

fn unknown_command(typed: &str) -> Failure {
    let similar = similar(COMMANDS.iter().map(|c| c.name), typed);
    let mut hint = String::new();
    if !similar.is_empty() {
        hint.push_str("\nDid you mean this?\n");
        for name in similar {
            hint.push_str(&format!("\t{name}\n"));
        }
        hint.push('\n');
    }
    hint.push_str("Run 'etcdutl --help' for usage.");
    Failure {
        code: ERROR,
        message: format!(
            "unknown command {} for \"etcdutl\"",
            go_text::quote(typed.as_bytes())
        ),
        hint: Some(hint),
    }
}

fn bad_flag(path: &[&'static Command], message: String, unknown: Option<&str>) -> Failure {
    let known = known(path);
    let names_known = known.known().iter().map(|flag| flag.name);
    let mut hint = String::new();
    if let Some(name) = unknown
        .map(|typed| similar(names_known, typed))
        .unwrap_or_default()
        .first()
    {
        hint.push_str(&format!("Did you mean --{name}?\n"));
    }
    hint.push_str(&format!("Run '{} --help' for usage.", names(path)));
    Failure {
        code: ERROR,
        message,
        hint: Some(hint),
    }
}
