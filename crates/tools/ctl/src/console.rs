//! Output of etcdctl: re-exports of the shared functions, and its log lines.

use std::io::IsTerminal;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use ferrite_cli::console::Timestamp;
pub use ferrite_cli::console::{err, line, out, stdin, unbuffered_stdin};
use ferrite_client::{ClientEvent, Observer};
use parking_lot::Mutex;

use crate::go_text::json_string;

/// Returns the width of the terminal on standard output, in characters. `None` if standard output is not a terminal:
/// lines then have no maximum length.
pub fn width() -> Option<usize> {
    let is_terminal = std::io::stdout().is_terminal();
    let size = is_terminal.then(|| rustix::termios::tcgetwinsize(std::io::stdout()).ok())??;
    (size.ws_col > 0).then(|| size.ws_col.into())
}

/// Writes a log line in etcd's format.
pub fn log(level: &str, message: &str, fields: &[(&str, &str)]) {
    let fields = fields
        .iter()
        .map(|(name, value)| (*name, json_string(value)));
    write_log(level, "", message, fields);
}

/// Like [`log`], with the name of the logger. The values must be valid JSON.
fn write_log<'a>(
    level: &str,
    logger: &str,
    message: &str,
    fields: impl Iterator<Item = (&'a str, String)>,
) {
    let mut text = format!(
        "{{\"level\":{},\"ts\":\"{}\"",
        json_string(level),
        Timestamp::now().micros()
    );
    if !logger.is_empty() {
        text.push_str(&format!(",\"logger\":{}", json_string(logger)));
    }
    text.push_str(&format!(",\"msg\":{}", json_string(message)));
    for (name, value) in fields {
        text.push_str(&format!(",{}:{value}", json_string(name)));
    }
    text.push('}');
    err(&text);
}

/// Environment variable with the log level of the client, which logs failed attempts.
const CLIENT_LOG: &str = "ETCD_CLIENT_DEBUG";
/// Name of the client's logger.
const CLIENT: &str = "etcd-client";
/// Time after which a command without a time limit reports that it is still waiting for a member.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// Selects the client's events that an observer logs.
#[derive(Clone, Copy, Debug)]
pub struct ClientLog {
    /// Log failed attempts of calls.
    attempts: bool,
    /// Log failed connection attempts.
    dials: bool,
    /// Log every step of a connection.
    steps: bool,
}

impl ClientLog {
    /// Reads the level from `ETCD_CLIENT_DEBUG`. `debug` is the flag `--debug`, which logs everything.
    pub fn new(debug: bool) -> Self {
        let wanted = std::env::var(CLIENT_LOG).unwrap_or_default();
        let quiet = match wanted.to_lowercase().as_str() {
            "" | "true" | "debug" | "info" | "warn" => false,
            "error" | "dpanic" | "panic" | "fatal" => true,
            _ => {
                err(&format!(
                    "Invalid value for environment variable '{CLIENT_LOG}'. Using default level: 'info'"
                ));
                false
            }
        };
        Self {
            attempts: debug || !quiet,
            dials: debug || !wanted.is_empty() && !quiet,
            steps: debug,
        }
    }

    /// Returns an observer that logs to standard error.
    pub fn observer(self) -> Observer {
        Observer::new(move |event| self.log(event))
    }

    /// Like [`ClientLog::observer`], for a command without a time limit: if no connection to a member succeeds for five
    /// seconds, the observer reports once that the command is waiting, and why.
    pub fn waiting_observer(self) -> Observer {
        let failing_since = Mutex::new(None);
        let reported = AtomicBool::new(false);
        Observer::new(move |event| {
            self.log(event);
            let mut since = failing_since.lock();
            match event {
                ClientEvent::Connected { .. } => *since = None,
                ClientEvent::Dial { error } => {
                    let first = since.get_or_insert_with(Instant::now);
                    if first.elapsed() >= SILENCE_MAX && !reported.swap(true, Ordering::Relaxed) {
                        err(&format!("Waiting for a member to answer ({error})"));
                    }
                }
                _ => {}
            }
        })
    }

    fn log(self, event: &ClientEvent) {
        let (shown, level) = match event {
            ClientEvent::Attempt { .. } => (self.attempts, "warn"),
            ClientEvent::Dial { .. } => (self.dials, "warn"),
            _ => (self.steps, "debug"),
        };
        if shown {
            let (message, fields) = describe(event);
            write_log(level, CLIENT, message, fields.into_iter());
        }
    }
}

/// Returns the message and the fields of an event's log line.
fn describe(event: &ClientEvent) -> (&'static str, Vec<(&'static str, String)>) {
    match event {
        ClientEvent::Dialing { endpoint, tls } => {
            let fields = vec![
                ("endpoint", json_string(endpoint)),
                ("tls", tls.to_string()),
            ];
            ("connecting", fields)
        }
        ClientEvent::Resolved { target, addresses } => {
            let addresses = addresses.iter().map(ToString::to_string);
            let addresses = addresses.collect::<Vec<_>>().join(", ");
            let fields = vec![
                ("target", json_string(target)),
                ("addresses", json_string(&addresses)),
            ];
            ("resolved the host", fields)
        }
        ClientEvent::TlsEstablished { endpoint } => (
            "finished the TLS handshake",
            vec![("endpoint", json_string(endpoint))],
        ),
        ClientEvent::Connected { endpoint } => {
            ("connected", vec![("endpoint", json_string(endpoint))])
        }
        ClientEvent::Dial { error } => (
            "cannot connect",
            vec![("error", json_string(&error.to_string()))],
        ),
        ClientEvent::Attempt {
            target,
            method,
            attempt,
            error,
        } => {
            let fields = vec![
                ("target", json_string(target)),
                ("method", json_string(method)),
                ("attempt", attempt.to_string()),
                ("error", json_string(error)),
            ];
            ("retrying of unary invoker failed", fields)
        }
    }
}
