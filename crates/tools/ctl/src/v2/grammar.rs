//! Which command lines belong to version 2. The container image sets `ETCDCTL_API=2` for all its users, so every other
//! command line must run as version 3.

use ferrite_cli::arguments::Syntax;

use crate::cmd;
use crate::commands::ETCDCTL;
use crate::env;

/// Commands that version 3 does not have.
const OWN_COMMANDS: [&str; 13] = [
    "backup",
    "cluster-health",
    "exec-watch",
    "h",
    "ls",
    "mk",
    "mkdir",
    "rm",
    "rmdir",
    "set",
    "setdir",
    "update",
    "updatedir",
];
/// Flags of version 3 whose variables say how to reach a cluster. Version 2 would connect without them.
const CONNECTION_FLAGS: [&str; 9] = [
    "auth-jwt-token",
    "cacert",
    "cert",
    "context",
    "discovery-srv",
    "insecure-skip-tls-verify",
    "key",
    "password",
    "user",
];
/// Variables that only version 2 reads.
const OWN_VARIABLES: [&str; 5] = [
    "ETCDCTL_CA_FILE",
    "ETCDCTL_CERT_FILE",
    "ETCDCTL_KEY_FILE",
    "ETCDCTL_ENDPOINT",
    "ETCDCTL_PEERS",
];

/// A command line, divided at the name of its command.
pub enum CommandLine<'a> {
    /// `--help`.
    Help,
    /// `--version`.
    Version,
    /// Anything else.
    Command {
        /// The global flags with a value, under their main names.
        flags: Vec<(&'a str, &'a str)>,
        /// The command and its arguments.
        words: &'a [String],
    },
}

/// Parses the global flags before the command. They may start with one or two dashes.
///
/// # Errors
/// A flag is unknown or lacks its value.
pub fn split(mut arguments: &[String]) -> Result<CommandLine<'_>, String> {
    let mut flags = Vec::new();
    while let [argument, rest @ ..] = arguments {
        if argument == "--" {
            arguments = rest;
            break;
        }
        let Some((name, mut value)) = Syntax::GO.split(argument) else {
            break;
        };
        arguments = rest;
        let main_name = match name {
            "help" | "h" => return Ok(CommandLine::Help),
            "version" | "v" => return Ok(CommandLine::Version),
            "debug" | "no-sync" | "insecure-discovery" => continue,
            "C" | "peers" | "endpoint" => "endpoints",
            "u" => "username",
            "D" => "discovery-srv",
            "endpoints" | "timeout" | "total-timeout" | "output" | "o" | "discovery-srv"
            | "cert-file" | "key-file" | "ca-file" | "username" => name,
            _ => return Err(format!("flag provided but not defined: -{name}")),
        };
        if let (None, [next, rest @ ..]) = (value, arguments) {
            (value, arguments) = (Some(next.as_str()), rest);
        }
        let value = value.ok_or_else(|| format!("flag needs an argument: -{name}"))?;
        flags.push((main_name, value));
    }
    Ok(CommandLine::Command {
        flags,
        words: arguments,
    })
}

/// Whether a command line runs as version 2. A mistake in a command that only version 2 has is also reported by it.
pub fn accepts(arguments: &[Vec<u8>]) -> bool {
    let texts: Vec<String> = arguments.iter().map(|one| cmd::text(one)).collect();
    let is_own = |word: &String| OWN_COMMANDS.contains(&word.as_str());
    match split(&texts) {
        Ok(CommandLine::Help | CommandLine::Version) => true,
        Ok(CommandLine::Command { words, .. }) => {
            let words: Vec<&str> = words.iter().map(String::as_str).collect();
            match words[..] {
                [command, ..] if OWN_COMMANDS.contains(&command) => true,
                // In version 3, the URLs are the value of a flag.
                ["member", "add" | "update", ..] => is_valid(&words),
                _ => is_valid(&words) && !is_configured_for_version_3(arguments),
            }
        }
        Err(_) => ETCDCTL.find(arguments).command().is_none() && texts.iter().any(is_own),
    }
}

/// Whether a command whose name both versions have is valid in version 2.
fn is_valid(words: &[&str]) -> bool {
    // The number of operands, the flags without a value, and the flags with one.
    let (rest, operands, switches, valued): (_, _, &[&str], &[&str]) = match words {
        [] | ["help" | "version" | "member"] | ["member", "--help" | "-h"] => return true,
        ["help", topic] => return *topic == "member" || OWN_COMMANDS.contains(topic),
        ["member" | "user" | "role", "list", rest @ ..]
        | ["auth", "enable" | "disable", rest @ ..] => (rest, 0, &[], &[]),
        ["user" | "role", "add" | "get" | "remove", rest @ ..] | ["user", "passwd", rest @ ..] => {
            (rest, 1, &[], &[])
        }
        // Version 3 refuses a wrong number of operands too, so version 2 reports it.
        ["member", "add" | "remove" | "update", rest @ ..] => {
            return rest.iter().all(|word| Syntax::GO.split(word).is_none());
        }
        ["user", "grant" | "revoke", rest @ ..] => (rest, 1, &[], &["roles"]),
        ["role", "grant" | "revoke", rest @ ..] => {
            (rest, 1, &["read", "write", "readwrite", "rw"], &["path"])
        }
        ["get", rest @ ..] => (rest, 1, &["sort", "quorum", "q"], &[]),
        ["watch", rest @ ..] => (
            rest,
            1,
            &["forever", "f", "recursive", "r"],
            &["after-index"],
        ),
        _ => return false,
    };
    let mut rest = rest.iter();
    let mut found = 0;
    while let Some(word) = rest.next() {
        match Syntax::GO.split(word) {
            None => found += 1,
            Some((name, _)) if switches.contains(&name) => {}
            Some((name, value)) if valued.contains(&name) => {
                if value.is_none() && rest.next().is_none() {
                    return false;
                }
            }
            Some(_) => return false,
        }
    }
    found == operands
}

/// Whether the variables describe a connection for version 3 only, and version 3 knows all flags of the command line.
fn is_configured_for_version_3(arguments: &[Vec<u8>]) -> bool {
    let is_set = |name: &str| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    if OWN_VARIABLES.into_iter().any(is_set)
        || !CONNECTION_FLAGS
            .iter()
            .any(|name| is_set(&env::variable(name)))
    {
        return false;
    }
    ETCDCTL.find(arguments).words().is_some()
}
