//! `__complete`: returns the words that can follow on a command line, for the completion script of a shell.

use ferrite_cli::completion::{Answer, Candidate, Directive, fixed, flag_names, typed_value};
use ferrite_cli::flags::{Flag, Kind, ParsedFlags};

use super::{Words, text};
use crate::command_line::CommandMatch;
use crate::commands::{self, Action, COMMANDS, Command};
use crate::contexts::Contexts;

/// Names of flags whose value is a file.
const FILES: [&str; 6] = [
    "cacert",
    "cert",
    "key",
    "dest-cacert",
    "dest-cert",
    "dest-key",
];

fn nothing() -> Answer {
    (Vec::new(), Directive::NoFiles)
}

/// Completes the word that begins with `typed`. `before` are the words before it.
pub fn complete(typed: &str, before: &Words) -> Answer {
    let found = CommandMatch::find(before);
    let known = found.known();
    let only_arguments = before.iter().any(|word| word == b"--");
    if !only_arguments {
        if let Some((flag, value)) = typed_value(&known, before, typed) {
            return values(flag, value);
        }
        if typed.starts_with('-') {
            return flag_names(flags(&found, typed), typed);
        }
    }
    let mut parser = ParsedFlags::new(known);
    let Ok(arguments) = parser.parse(&found.arguments) else {
        return nothing();
    };
    arguments_of(&found, &arguments, typed, only_arguments)
}

/// Completes the value of a flag.
fn values(flag: Option<&'static Flag>, typed: &str) -> Answer {
    let Some(flag) = flag else { return nothing() };
    match flag.name {
        name if FILES.contains(&name) => (Vec::new(), Directive::Files),
        "context" => contexts(typed),
        "window" => fixed(&["hour", "minute"], typed),
        "write-out" => fixed(&["fields", "json", "protobuf", "simple", "table"], typed),
        "consistency" => fixed(&["l", "s"], typed),
        "order" => fixed(&["ASCEND", "DESCEND"], typed),
        "sort-by" => fixed(&["CREATE", "KEY", "MODIFY", "VALUE", "VERSION"], typed),
        "load" => fixed(&["small", "medium", "large", "xLarge"], typed),
        _ if flag.kind == Kind::Bool => fixed(&["true", "false"], typed),
        _ => nothing(),
    }
}

/// The flags to offer. Those of every command appear only after a letter.
fn flags(found: &CommandMatch, typed: &str) -> Vec<&'static Flag> {
    if !typed.trim_start_matches('-').is_empty() || found.path.is_empty() {
        return found.known();
    }
    let inherited = found.path.iter().flat_map(|c| c.inherited_flags);
    let own = found.path.last().into_iter().flat_map(|c| c.flags);
    inherited.chain(own).collect()
}

fn subcommands(commands: &'static [Command], typed: &str) -> Answer {
    let matching = commands.iter().filter(|c| c.name.starts_with(typed));
    let mut candidates: Vec<_> = matching.map(|c| Candidate::new(c.name, c.help)).collect();
    candidates.sort_by(|a, b| a.word.cmp(&b.word));
    (candidates, Directive::NoFiles)
}

fn contexts(typed: &str) -> Answer {
    let names = Contexts::load().map(|all| all.contexts.into_keys().collect::<Vec<_>>());
    let names = names.unwrap_or_default();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    fixed(&names, typed)
}

/// Completes a word that is neither a flag nor its value.
fn arguments_of(
    found: &CommandMatch,
    arguments: &Words,
    typed: &str,
    only_arguments: bool,
) -> Answer {
    let Some(command) = found.command() else {
        return match arguments {
            [] if !only_arguments => subcommands(&COMMANDS, typed),
            _ => nothing(),
        };
    };
    match (command.action, arguments) {
        (Action::Help, []) => subcommands(command.children, typed),
        (Action::HelpTopic, topics) => {
            let mut children = &COMMANDS[..];
            for topic in topics {
                let topic = commands::find(children, &text(topic));
                children = topic.map_or(&[], |command| command.children);
            }
            subcommands(children, typed)
        }
        (Action::Completion, []) => fixed(&["bash", "zsh", "fish", "powershell"], typed),
        (Action::ContextUse | Action::ContextShow | Action::ContextRemove, []) => contexts(typed),
        (Action::RoleGrantPermission, [_role]) => fixed(&["read", "write", "readwrite"], typed),
        (Action::ClusterResize, []) => fixed(&["1", "3", "5", "7", "9"], typed),
        (Action::SnapshotSave, []) => (Vec::new(), Directive::Files),
        // A program and its arguments.
        (Action::Lock, [_, ..]) => (Vec::new(), Directive::Files),
        (Action::Watch, _) if only_arguments => (Vec::new(), Directive::Files),
        _ => nothing(),
    }
}
