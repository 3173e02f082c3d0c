//! Generates the help texts from the table of commands.

use ferrite_cli::program::CommandMatch;
use ferrite_cli::{command, flags};

const INTRODUCTION: &str =
    "etcdutl - administers etcd's files offline, by Ferrite\n\nUsage:\n  etcdutl [command]\n";
const COMMANDS: &str = "Available Commands:";

/// The help page of a command, or of the program.
pub fn page<R>(found: &CommandMatch<R>) -> String {
    let of_program = || INTRODUCTION.to_owned() + &command::list(COMMANDS, found.children().iter());
    let mut text = found.description(COMMANDS).unwrap_or_else(of_program);
    let global = Vec::from_iter(found.program.flags);
    text += &format!("\nGlobal Flags:\n{}", flags::help(&global));
    if !found.children().is_empty() {
        let name = found.full_name();
        text += &format!("\nUse \"{name} [command] --help\" for more about a command.\n");
    }
    text
}
