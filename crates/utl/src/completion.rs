//! `completion` prints a script for a shell. The script runs `etcdutl __complete` to get the words that can follow.

use ferrite_cli::completion::{
    Answer, Candidate, Directive, fixed, flag_names, script, typed_value,
};
use ferrite_cli::flags::{Flag, Kind};
use ferrite_cli::{console, go_text};

use crate::commands::{Action, Command};
use crate::error::{ERROR, Failure};
use crate::{children, find_command, known};

const SHELLS: &[&str] = &["bash", "zsh", "fish", "powershell"];

/// Prints the script for the named shell.
///
/// # Errors
/// There is not exactly one argument, or the shell is not supported.
pub fn print(words: &[Vec<u8>]) -> Result<(), Failure> {
    let [shell] = words else {
        return Err(Failure::new(
            ERROR,
            format!("accepts 1 arg(s), received {}", words.len()),
        ));
    };
    let script = script("etcdutl", shell).ok_or_else(|| {
        Failure::new(
            ERROR,
            format!(
                "invalid argument {} for \"etcdutl completion\"",
                go_text::quote(shell)
            ),
        )
    })?;
    console::out(script.as_bytes());
    Ok(())
}

/// Completes the word that begins with `typed`. `before` are the words before it.
pub fn complete(typed: &str, before: &[Vec<u8>]) -> Answer {
    let mut arguments = before.to_vec();
    let path = find_command(&mut arguments);
    let mut parser = known(&path);
    if let Some((flag, value)) = typed_value(parser.known(), before, typed) {
        return values(flag, value);
    }
    if typed.starts_with('-') {
        return flag_names(parser.known().iter().copied(), typed);
    }
    let words = parser.parse(&arguments).unwrap_or_default();
    match path.last().map(|command| command.action) {
        Some(Action::Completion) if words.is_empty() => fixed(SHELLS, typed),
        Some(Action::Help) => {
            let mut topics = words;
            subcommands(children(&find_command(&mut topics)), typed)
        }
        None | Some(Action::Group) => subcommands(children(&path), typed),
        // Most arguments are files.
        Some(_) => (Vec::new(), Directive::Files),
    }
}

fn subcommands(commands: &[Command], typed: &str) -> Answer {
    let matching = commands.iter().filter(|c| c.name.starts_with(typed));
    let mut candidates: Vec<_> = matching.map(|c| Candidate::new(c.name, c.help)).collect();
    candidates.sort_by(|a, b| a.word.cmp(&b.word));
    (candidates, Directive::NoFiles)
}

fn values(flag: Option<&'static Flag>, typed: &str) -> Answer {
    match flag {
        Some(flag) if flag.name == "write-out" => {
            fixed(&["fields", "json", "protobuf", "simple", "table"], typed)
        }
        Some(flag) if flag.kind == Kind::Bool => fixed(&["true", "false"], typed),
        // Most texts are files or directories.
        Some(flag) if flag.kind == Kind::Text || flag.name.ends_with("-dir") => {
            (Vec::new(), Directive::Files)
        }
        _ => (Vec::new(), Directive::NoFiles),
    }
}
