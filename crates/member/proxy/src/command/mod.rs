//! The commands `etcd gateway` and `etcd grpc-proxy`, which run in front of a cluster and store no data.
//!
//! Commands and flags are parsed as in etcd's command-line library. The other modules of this crate handle the connections and
//! calls.

mod discover;
mod gateway;
mod grpc;
mod http_endpoints;
mod listener;
mod scrape;

use std::process::ExitCode;

use ferrite_cli::console::{err, out};
use ferrite_cli::flags::{Flag, ParseError, ParsedFlags, help, switch};
use ferrite_net::ListenOptions;
use tokio::net::TcpListener;

use ferrite_settings::log::{Format, Severity};
use ferrite_settings::proxy_flags;
use ferrite_telemetry::log;

/// How the command ended.
#[derive(Debug)]
pub enum Exit {
    /// It returned this exit code.
    Code(ExitCode),
    /// It was stopped by this signal.
    Signal(i32),
}

/// Why a command cannot start. The variant determines where the message is written, as in etcd.
#[derive(Debug, Clone, PartialEq, Eq)]
enum StartError {
    /// On standard output.
    Stdout(String),
    /// On standard error.
    Stderr(String),
    /// As a fatal log entry.
    Fatal(&'static str, String),
}

type Start = fn(&ParsedFlags) -> Result<i32, StartError>;

/// A program with its only command, `start`.
struct Program {
    name: &'static str,
    help: &'static str,
    start_help: &'static str,
    flags: &'static [Flag],
    start: Start,
}

static PROGRAMS: &[Program] = &[
    Program {
        name: "gateway",
        help: "A proxy of connections before a cluster",
        start_help: "Start the gateway",
        flags: proxy_flags::GATEWAY,
        start: gateway::start,
    },
    Program {
        name: "grpc-proxy",
        help: "A proxy of calls before a cluster",
        start_help: "Start the gRPC proxy",
        flags: proxy_flags::GRPC_PROXY,
        start: grpc::start,
    },
];

static HELP: [Flag; 2] = [
    switch("help", "help for start").short('h'),
    switch("help", "help for this program").short('h'),
];

/// Runs the command that the arguments name. Returns `None` if they name neither, so that they belong to the server.
pub fn run(arguments: &[String]) -> Option<Exit> {
    let (name, rest) = arguments.split_first()?;
    let program = PROGRAMS.iter().find(|program| program.name == name)?;
    let rest: Vec<Vec<u8>> = rest.iter().map(|text| text.as_bytes().to_vec()).collect();
    Some(program.run(&rest))
}

impl Program {
    fn run(&self, arguments: &[Vec<u8>]) -> Exit {
        // Flags may come before the command's name.
        let mut values = ParsedFlags::new(self.flags.iter().collect());
        let command = values.first_word(arguments);
        let named = command.and_then(|at| arguments.get(at));
        if named.map(Vec::as_slice) != Some(b"start") {
            return match ParsedFlags::default().parse(arguments) {
                Ok(words) if !words.is_empty() => {
                    usage_error("unknown command; the only one is start", &self.usage())
                }
                Ok(_) | Err(ParseError::Help) => {
                    out(format!("{}\n\n{}", self.help, self.usage()).as_bytes());
                    Exit::Code(ExitCode::SUCCESS)
                }
                Err(ParseError::Wrong { message, .. }) => usage_error(&message, &self.usage()),
            };
        }
        let mut arguments = arguments.to_vec();
        if let Some(at) = command {
            arguments.remove(at);
        }
        match values.parse(&arguments) {
            Ok(words) if words.is_empty() => {}
            Ok(_) => {
                let message = "start accepts no arguments; separate the members in --endpoints by commas, without spaces";
                return usage_error(message, &self.start_usage());
            }
            Err(ParseError::Help) => {
                out(format!("{}\n\n{}", self.start_help, self.start_usage()).as_bytes());
                return Exit::Code(ExitCode::SUCCESS);
            }
            Err(ParseError::Wrong { message, .. }) => {
                return usage_error(&message, &self.start_usage());
            }
        }
        match (self.start)(&values) {
            Ok(number) => Exit::Signal(number),
            Err(StartError::Stdout(text)) => {
                log::flush();
                out(ferrite_cli::secret::hide(&text).as_bytes());
                Exit::Code(ExitCode::FAILURE)
            }
            Err(StartError::Stderr(text)) => {
                log::flush();
                err(&text);
                Exit::Code(ExitCode::FAILURE)
            }
            Err(StartError::Fatal(message, error)) => log::fatal(message, &[("error", &error)]),
        }
    }

    fn usage(&self) -> String {
        let name = self.name;
        format!(
            "Usage:\n  etcd {name} [command]\n\nAvailable Commands:\n  start       {}\n\nFlags:\n{}\nUse \"etcd {name} [command] --help\" for more information about a command.\n",
            self.start_help,
            help(&[&HELP[1]]),
        )
    }

    fn start_usage(&self) -> String {
        let mut all: Vec<&Flag> = self.flags.iter().chain(&HELP[..1]).collect();
        all.sort_by_key(|flag| flag.name);
        format!(
            "Usage:\n  etcd {} start [flags]\n\nFlags:\n{}",
            self.name,
            help(&all)
        )
    }
}

/// Prints the error, the usage and the error again, as in etcd.
fn usage_error(message: &str, usage: &str) -> Exit {
    err(&format!("Error: {message}\n{usage}\n{message}"));
    Exit::Code(ExitCode::FAILURE)
}

/// Starts logging to standard error, and names the flags that have no effect.
fn start_log(least: Severity, ineffective: &[String]) {
    log::start(vec![log::output::Output::Stderr], least, Format::Json);
    for warning in ineffective {
        tracing::warn!("{warning}");
    }
}

/// Binds an address. Without a host, it binds all addresses of the machine.
fn bind(address: &str) -> Result<TcpListener, StartError> {
    let listener = ferrite_net::listen(address, ListenOptions::default())
        .map_err(|error| StartError::Stderr(error.to_string()))?;
    TcpListener::from_std(listener).map_err(|error| StartError::Stderr(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_proxy_flag_has_a_default() {
        for program in PROGRAMS {
            let values = ParsedFlags::new(program.flags.iter().collect());
            for flag in program.flags {
                assert!(values.get(flag.name).is_some(), "{}", flag.name);
            }
        }
    }
}
