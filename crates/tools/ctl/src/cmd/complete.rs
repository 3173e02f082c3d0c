//! `__complete`: returns the words that can follow on a command line, for the completion script of a shell.

use ferrite_cli::completion::{
    Answer, FILES, NOTHING, Request, SHELLS, common_values, fixed, flag_names, typed_value,
};
use ferrite_cli::flags::Flag;
use ferrite_cli::program::CommandMatch;

use crate::contexts::Contexts;

/// Completes the last word of the request.
pub fn complete<R: Copy>(found: &CommandMatch<R>, request: &Request<'_>) -> Answer {
    let (before, typed) = (request.before, &request.typed[..]);
    let known = found.known();
    let only_arguments = before.iter().any(|word| word == b"--");
    if !only_arguments {
        if let Some((flag, value)) = typed_value(&known, before, typed) {
            return values(flag, value);
        }
        if typed.starts_with('-') {
            return flag_names(flags(found, typed), typed);
        }
    }
    let Some(words) = found.words() else {
        return NOTHING;
    };
    match (&found.names()[..], &words[..]) {
        ([], _) if only_arguments => NOTHING,
        (["help"], topics) => match found.program.topic(topics) {
            topic if topic.arguments.is_empty() => topic.subcommands(typed),
            _ => NOTHING,
        },
        (["completion"], []) => fixed(SHELLS, typed),
        (["context", "use" | "show" | "remove"], []) => contexts(typed),
        (["role", "grant-permission"], [_role]) => fixed(&["read", "write", "readwrite"], typed),
        (["cluster", "resize"], []) => fixed(&["1", "3", "5", "7", "9"], typed),
        (["snapshot", "save"], []) => FILES,
        // A program and its arguments.
        (["lock"], [_, ..]) => FILES,
        (["watch"], _) if only_arguments => FILES,
        (_, []) => found.subcommands(typed),
        _ => NOTHING,
    }
}

/// Completes the value of a flag.
fn values(flag: Option<&'static Flag>, typed: &str) -> Answer {
    let Some(flag) = flag else { return NOTHING };
    match flag.name {
        "cacert" | "cert" | "key" | "dest-cacert" | "dest-cert" | "dest-key" => FILES,
        "cluster-secret-file" | "dest-cluster-secret-file" => FILES,
        "data-dir" | "dir" | "program" => FILES,
        "context" => contexts(typed),
        "window" => fixed(&["hour", "minute"], typed),
        "consistency" => fixed(&["l", "s"], typed),
        "order" => fixed(&["ASCEND", "DESCEND"], typed),
        "sort-by" => fixed(&["CREATE", "KEY", "MODIFY", "VALUE", "VERSION"], typed),
        "load" => fixed(&["small", "medium", "large", "xLarge"], typed),
        _ => common_values(flag, typed).unwrap_or(NOTHING),
    }
}

/// The flags to offer. Those of every command appear only after a letter.
fn flags<R>(found: &CommandMatch<R>, typed: &str) -> Vec<&'static Flag> {
    if !typed.trim_start_matches('-').is_empty() || found.command().is_none() {
        return found.known();
    }
    found.own_flags()
}

fn contexts(typed: &str) -> Answer {
    let names = Contexts::load().map(|all| all.contexts.into_keys().collect::<Vec<_>>());
    let names = names.unwrap_or_default();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    fixed(&names, typed)
}
