//! `watch`: one watch from the command line, or several from standard input (`-i`). Events are printed or passed to a
//! command.

use std::collections::BTreeMap;
use std::io::{self, BufRead, IsTerminal};

use ferrite_cli::program::Invocation;
use ferrite_client::{WatchEvent, Watcher, pb, prefix_end};
use ferrite_proto::mvccpb;

use super::{Words, text};
use crate::child;
use crate::console;
use crate::exit::{self, Failure};
use crate::flags::WATCH;
use crate::go_text::quote;
use crate::line_input;
use crate::output::simple::event_name;
use crate::session::Session;
use ferrite_cli::flags::{Flag, ParseError, ParsedFlags};

const KEY: &str = "ETCDCTL_WATCH_KEY";
const RANGE_END: &str = "ETCDCTL_WATCH_RANGE_END";
const COUNT: &str = "bad number of arguments";
const CONFLICT: &str = "bad number of arguments (found conflicting environment key)";
const SEPARATOR: &str = "bad number of arguments (found separator --, but no commands)";
const SURPLUS: &str = "watch takes a key and at most one range_end; put -- before a command, and use -i for several keys";
/// Maximum number of lines that are read ahead from standard input.
const LINES_MAX: usize = 16;

/// The parsed arguments of one watch.
#[derive(Debug, PartialEq)]
struct WatchArgs {
    request: Result<pb::WatchCreateRequest, String>,
    command: Vec<Vec<u8>>,
}

/// The key and the range end from the environment.
struct Environment {
    key: String,
    end: String,
}

impl Environment {
    /// Reads the environment variables.
    fn read() -> Result<Self, Failure> {
        let get = |name| {
            std::env::var_os(name)
                .map(|v| v.to_string_lossy().into_owned())
                .unwrap_or_default()
        };
        let (key, end) = (get(KEY), get(RANGE_END));
        if key.is_empty() && !end.is_empty() {
            return Err(Failure::args(format!(
                "{KEY} is empty but got {RANGE_END}={}",
                quote(end.as_bytes())
            )));
        }
        Ok(Self { key, end })
    }
}

/// Parses the arguments after `watch`: flags and keys, then a command after `--`. An invalid range is reported only
/// when the watch is created.
fn parse_watch_args(
    environment: &Environment,
    known: Vec<&'static Flag>,
    arguments: &Words,
) -> Result<WatchArgs, Failure> {
    let separator = arguments.iter().position(|a| a == b"--");
    let (before, command) = match separator {
        Some(at) if at + 1 == arguments.len() => return Err(Failure::args(SEPARATOR)),
        Some(at) => (&arguments[..at], arguments[at + 1..].to_vec()),
        None => (arguments, Vec::new()),
    };
    let mut values = ParsedFlags::new(known);
    let mut words = values.parse(before).map_err(|error| {
        Failure::args(match error {
            ParseError::Help => "flag: help requested".to_owned(),
            ParseError::Wrong { message, .. } => message,
        })
    })?;
    if !environment.key.is_empty() {
        if !words.is_empty() {
            return Err(Failure::args(CONFLICT));
        }
        words.push(environment.key.as_bytes().to_vec());
        if !environment.end.is_empty() {
            words.push(environment.end.as_bytes().to_vec());
        }
    }
    if words.is_empty() {
        return Err(Failure::args(COUNT));
    }
    Ok(WatchArgs {
        request: request(&values, &words),
        command,
    })
}

fn request(values: &ParsedFlags, words: &Words) -> Result<pb::WatchCreateRequest, String> {
    let prefix = values.bool("prefix");
    let key = words.first().cloned().unwrap_or_default();
    let (key, range_end) = match words {
        [_, _, _, ..] => return Err(SURPLUS.to_owned()),
        [_, _] if prefix => {
            return Err("`range_end` and `--prefix` are mutually exclusive".to_owned());
        }
        [_, end] => (key, end.clone().into()),
        // An empty key means the first key, as in a range request.
        _ if prefix && key.is_empty() => (vec![0], vec![0].into()),
        _ if prefix => {
            let end = prefix_end(&key);
            (key, end)
        }
        _ => (key, bytes::Bytes::new()),
    };
    Ok(pb::WatchCreateRequest {
        key: key.into(),
        range_end,
        start_revision: values.int("rev"),
        prev_kv: values.bool("prev-kv"),
        progress_notify: values.bool("progress-notify"),
        ..Default::default()
    })
}

/// `watch`.
pub async fn run(call: &Invocation) -> Result<(), Failure> {
    let environment = Environment::read()?;
    if call.values.bool("interactive") {
        let mut flags = WATCH.iter().filter(|it| it.name != "interactive");
        if !call.words.is_empty() || flags.any(|it| call.values.changed(it.name)) {
            return Err(Failure::args(
                "watch -i takes keys, flags and commands only in the lines of standard input",
            ));
        }
        return interactive(&Session::open(call)?, &environment).await;
    }
    let order = parse_watch_args(&environment, call.values.known().to_vec(), &call.arguments)?;
    once(&Session::open(call)?, order).await
}

/// Runs one watch until it ends.
async fn once(session: &Session, order: WatchArgs) -> Result<(), Failure> {
    let client = session.client().await?;
    let mut watcher = Watcher::new(client.clone(), true);
    watcher.add(order.request.map_err(Failure::args)?);
    loop {
        let (_, event) = watcher.next().await;
        if event == WatchEvent::Closed {
            let failure = Failure::new(exit::INTERRUPTED, "watch is canceled by the server");
            return Err(failure.because(&client.channel().connect_errors()));
        }
        show(session, event, &order.command).await?;
    }
}

/// Runs the watches that standard input requests, until it ends.
async fn interactive(session: &Session, environment: &Environment) -> Result<(), Failure> {
    let mut watcher = Watcher::new(session.client().await?, true);
    let mut commands: BTreeMap<u64, Vec<Vec<u8>>> = BTreeMap::new();
    let mut lines = lines();
    let dialogue = io::stdin().is_terminal();
    // ID of the watch being created. The next line is read only after the server has confirmed it.
    let mut making = None;
    loop {
        tokio::select! {
            biased;
            (id, event) = watcher.next() => {
                if making == Some(id) {
                    making = None;
                }
                if event == WatchEvent::Closed {
                    commands.remove(&id);
                } else if let Some(command) = commands.get(&id) {
                    show(session, event, command).await?;
                }
            }
            line = lines.recv(), if making.is_none() => {
                let line = line.unwrap_or_else(|| Err(io::Error::other("EOF"))).map_err(|error| {
                    Failure::new(
                        exit::INVALID_INPUT,
                        format!("error reading watch request line: {error}"),
                    )
                })?;
                let parsed = match parse_line(environment, &line) {
                    // The user can enter the line again.
                    Err(failure) if dialogue => {
                        let why = failure.message.unwrap_or_default();
                        Line::Wrong(format!("Invalid command {} ({why})", text(&line)))
                    }
                    parsed => parsed?,
                };
                match parsed {
                    Line::Watch(WatchArgs { request: Ok(request), command }) => {
                        let id = watcher.add(request);
                        commands.insert(id, command);
                        making = Some(id);
                    }
                    Line::Watch(WatchArgs { request: Err(error), .. }) => {
                        console::err(&format!("Invalid command {} ({error})", text(&line)));
                    }
                    Line::Progress => watcher.ask_progress(),
                    Line::Wrong(message) => console::err(&message),
                }
            }
        }
    }
}

/// Reads standard input line by line on a separate thread. The channel closes at the end of the input.
fn lines() -> tokio::sync::mpsc::Receiver<io::Result<Vec<u8>>> {
    let (sender, receiver) = tokio::sync::mpsc::channel(LINES_MAX);
    std::thread::spawn(move || match line_input::open() {
        Ok(input) => (input.split(b'\n')).try_for_each(|line| sender.blocking_send(line)),
        Err(error) => sender.blocking_send(Err(error)),
    });
    receiver
}

#[derive(Debug, PartialEq)]
enum Line {
    Watch(WatchArgs),
    Progress,
    Wrong(String),
}

fn parse_line(environment: &Environment, line: &[u8]) -> Result<Line, Failure> {
    let words = line_input::split(line)?;
    let typed = text(line);
    Ok(match words.first().map(|w| &w[..]) {
        None => Line::Wrong(format!(
            "Invalid command: {typed} (watch and progress supported)"
        )),
        Some(b"watch") if words.len() < 2 && environment.key.is_empty() => Line::Wrong(format!(
            "Invalid command {typed} (command type or key is not provided)"
        )),
        Some(b"watch") => {
            match parse_watch_args(environment, WATCH.iter().collect(), &words[1..]) {
                // As in etcd, a command without a key is the only mistake in the arguments that ends no other watch.
                Err(failure)
                    if failure.message.as_deref() == Some(COUNT)
                        && words.iter().any(|word| word == b"--") =>
                {
                    Line::Wrong(format!("Invalid command {typed} ({COUNT})"))
                }
                parsed => Line::Watch(parsed?),
            }
        }
        Some(b"progress") => Line::Progress,
        Some(_) => Line::Wrong(format!("Invalid command {typed} (only support watch)")),
    })
}

/// Prints the events of a watch and runs the command for each of them.
async fn show(session: &Session, event: WatchEvent, command: &Words) -> Result<(), Failure> {
    let response = match event {
        WatchEvent::Created | WatchEvent::Closed => return Ok(()),
        WatchEvent::Failed(error) => {
            console::err(&format!("watch was canceled ({error})"));
            pb::WatchResponse {
                canceled: true,
                ..Default::default()
            }
        }
        WatchEvent::Response(response) => response,
    };
    let revision = response.header.as_ref().map_or(0, |h| h.revision);
    if response.compact_revision != 0 {
        console::err("watch was canceled (etcdserver: mvcc: required revision has been compacted)");
    } else if response.events.is_empty() && !response.canceled && revision != 0 {
        console::line(&format!("progress notify: {revision}"));
    }
    session.printer.watch(&response)?;
    if command.is_empty() {
        return Ok(());
    }
    for event in &response.events {
        if let Err(failed) = child::run(command, variables(revision, event)).await {
            let words: Vec<String> = command.iter().map(|word| quote(word)).collect();
            console::err(&format!(
                "command [{}] error ({})",
                words.join(" "),
                failed.text
            ));
            return Err(Failure::silent(exit::ERROR));
        }
    }
    Ok(())
}

fn variables(revision: i64, event: &mvccpb::Event) -> Vec<(&'static str, String)> {
    let pair = event.kv.clone().unwrap_or_default();
    vec![
        ("ETCD_WATCH_REVISION", revision.to_string()),
        ("ETCD_WATCH_EVENT_TYPE", quote(event_name(event).as_bytes())),
        ("ETCD_WATCH_KEY", quote(&pair.key)),
        ("ETCD_WATCH_VALUE", quote(&pair.value)),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<Vec<u8>> {
        line.split_whitespace()
            .map(|w| w.as_bytes().to_vec())
            .collect()
    }

    fn given(key: &str, end: &str, line: &str) -> Result<(String, String, usize), String> {
        let environment = Environment {
            key: key.to_owned(),
            end: end.to_owned(),
        };
        let order = parse_watch_args(&environment, WATCH.iter().collect(), &words(line))
            .map_err(|f| f.message.unwrap_or_default())?;
        let request = order.request?;
        Ok((
            text(&request.key),
            text(&request.range_end),
            order.command.len(),
        ))
    }

    #[test]
    fn watch_keys_come_from_arguments_or_the_environment() {
        let ok = |key: &str, end: &str, n| Ok((key.to_owned(), end.to_owned(), n));
        assert_eq!(given("", "", "foo"), ok("foo", "", 0));
        assert_eq!(given("", "", "foo --rev 1 fop"), ok("foo", "fop", 0));
        assert_eq!(given("", "", "--prefix foo"), ok("foo", "fop", 0));
        assert_eq!(given("", "", "foo -- echo hi"), ok("foo", "", 2));
        assert_eq!(given("", "", "foo bar -- echo --x"), ok("foo", "bar", 2));
        assert_eq!(given("k", "", ""), ok("k", "", 0));
        assert_eq!(given("k", "l", "--rev=1 -- echo"), ok("k", "l", 1));
        let bad = |text: &str| Err(text.to_owned());
        assert_eq!(given("", "", ""), bad(COUNT));
        assert_eq!(given("", "", "-- echo"), bad(COUNT));
        assert_eq!(given("", "", "foo --"), bad(SEPARATOR));
        assert_eq!(given("k", "", "foo"), bad(CONFLICT));
        assert_eq!(given("k", "", "foo -- echo"), bad(CONFLICT));
        assert_eq!(
            given("", "", "foo bar --prefix"),
            bad("`range_end` and `--prefix` are mutually exclusive")
        );
        assert_eq!(given("", "", "foo --bogus"), bad("unknown flag: --bogus"));
        assert_eq!(given("", "", "foo bar baz"), bad(SURPLUS));
    }
}
