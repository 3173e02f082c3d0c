//! `__complete`: returns the words that can follow on a command line, for the completion script of a shell.

use ferrite_cli::command::Action;
use ferrite_cli::completion::{
    Answer, FILES, NOTHING, Request, SHELLS, common_values, fixed, flag_names, typed_value,
};
use ferrite_cli::flags::{Flag, Kind};
use ferrite_cli::program::CommandMatch;

/// Completes the last word of the request.
pub fn complete<R: Copy>(found: &CommandMatch<R>, request: &Request<'_>) -> Answer {
    let (before, typed) = (request.before, &request.typed[..]);
    if let Some((flag, value)) = typed_value(&found.known(), before, typed) {
        return flag.map_or(NOTHING, |flag| values(flag, value));
    }
    if typed.starts_with('-') {
        return flag_names(found.known(), typed);
    }
    let words = found.words().unwrap_or_default();
    match found.command().map(|command| command.action) {
        Some(Action::Completion) if words.is_empty() => fixed(SHELLS, typed),
        Some(Action::Help) => found.program.find(&words).subcommands(typed),
        None | Some(Action::Group) => found.subcommands(typed),
        // Most arguments are files.
        Some(_) => FILES,
    }
}

fn values(flag: &Flag, typed: &str) -> Answer {
    // Most texts are files or directories.
    let is_path = flag.kind == Kind::Text || flag.name.ends_with("-dir");
    common_values(flag, typed).unwrap_or(if is_path { FILES } else { NOTHING })
}
