//! Generates the help texts from the table of commands.

use ferrite_cli::program::{CommandMatch, Invocation};
use ferrite_cli::{command, console, flags};

use crate::exit::Failure;
use crate::flags::GLOBAL;

// The headings that group the commands.
pub const KEY_VALUE: &str = "Key-value commands";
pub const MAINTENANCE: &str = "Cluster maintenance commands";
pub const CONCURRENCY: &str = "Concurrency commands";
pub const AUTHENTICATION: &str = "Authentication commands";
pub const UTILITY: &str = "Utility commands";

const POINTER: &str = "Use \"etcdctl options\" for a list of global command-line options (applies to all commands).\n";

/// The help page of a command, or of the program.
pub fn page<R>(found: &CommandMatch<R>) -> String {
    if let Some(text) = found.description("Commands:") {
        return format!("{text}\n{POINTER}");
    }
    let mut text = String::from(
        "etcdctl - the command line client of etcd, by Ferrite\n\nUsage:\n  etcdctl [flags]\n  etcdctl [command]\n",
    );
    for heading in [KEY_VALUE, MAINTENANCE, CONCURRENCY, AUTHENTICATION, UTILITY] {
        let commands = found.children().iter().filter(|c| c.heading == heading);
        text += &command::list(heading, commands);
    }
    text.push_str("\nUse \"etcdctl [command] --help\" for more about a command.\n");
    text.push_str(POINTER);
    text
}

/// `options`: prints the help page of the global flags.
pub async fn options(_: &Invocation) -> Result<(), Failure> {
    let mut sorted: Vec<_> = GLOBAL.iter().collect();
    sorted.sort_by_key(|f| f.name);
    console::line("The following options can be passed to any command:\n");
    console::out(flags::help(&sorted).as_bytes());
    Ok(())
}
