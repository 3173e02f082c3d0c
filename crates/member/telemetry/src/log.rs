//! Writes the log in zap's formats: one JSON object per line, or console lines.
//!
//! Lines are formatted on the thread that logs them, and written by separate threads ([`output`]), so that a blocked
//! terminal or pipe never delays requests.

pub mod journal;
pub mod line_file;
pub mod output;
pub mod rotate;
mod sample;
mod terminal;

use std::borrow::Cow;
use std::fmt::Write as _;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use ferrite_cli::{console, go_text, secret};
use ferrite_os::local_offset_seconds;
use tracing::field::{Field, Visit};
use tracing::span;
use tracing::{Event, Metadata, Subscriber};

use ferrite_settings::log::{Format, Severity, unrecognized_level};
use output::{Line, Output, Queue};
use sample::Sampler;

struct Logger {
    queues: Vec<Arc<Queue>>,
    files: bool,
    /// Limits repeated lines. `None` if an output is the journal, which limits them itself. Lines then have no stack
    /// traces.
    sampler: Option<Sampler>,
    format: Format,
    /// If an output is a terminal: whether its lines have colours.
    terminal: Option<bool>,
}

static LOGGER: OnceLock<Logger> = OnceLock::new();
/// The queue of the audit log, which is reopened and flushed with the others.
pub(super) static AUDIT_QUEUE: OnceLock<Arc<Queue>> = OnceLock::new();
/// Least severe level that is written. It can change while the process runs.
static MIN_LEVEL: AtomicU8 = AtomicU8::new(Severity::Info as u8);

/// Starts logging. Has no effect if it was started before.
pub fn start(outputs: Vec<Output>, least: Severity, format: Format) {
    if LOGGER.get().is_some() {
        return;
    }
    let journal = outputs
        .iter()
        .any(|output| matches!(output, Output::Journal(_)));
    let files = outputs.iter().any(Output::is_file);
    let terminal = outputs.iter().any(Output::is_terminal);
    let queues: Vec<_> = outputs
        .into_iter()
        .filter_map(|output| Queue::start(output, None).ok())
        .collect();
    let logger = Logger {
        queues,
        files,
        sampler: (!journal).then(Sampler::default),
        format,
        terminal: terminal.then(terminal::has_colours),
    };
    MIN_LEVEL.store(least as u8, Ordering::Relaxed);
    if LOGGER.set(logger).is_ok() {
        let _already_set = tracing::subscriber::set_global_default(Forwarder);
    }
}

/// Returns the least severe level that is written.
pub fn level() -> Severity {
    let least = usize::from(MIN_LEVEL.load(Ordering::Relaxed));
    Severity::ALL.get(least).copied().unwrap_or(Severity::Info)
}

/// Changes the level while the process runs.
pub fn set_level(least: Severity) {
    let before = level();
    if before == least {
        return;
    }
    // Log the change at the more verbose of the old and new levels, so that it is written if either allows it.
    MIN_LEVEL.store(least.min(before) as u8, Ordering::Relaxed);
    tracing::callsite::rebuild_interest_cache();
    tracing::info!(
        from = before.name(),
        to = least.name(),
        "changed the log level"
    );
    MIN_LEVEL.store(least as u8, Ordering::Relaxed);
    tracing::callsite::rebuild_interest_cache();
}

/// Reopens the log files, and reads the level from the configuration file again, if there are any. Called on SIGHUP.
pub fn reopen(config_file: Option<&std::path::Path>) {
    let files = LOGGER.get().is_some_and(|logger| logger.files);
    if !files && AUDIT_QUEUE.get().is_none() && config_file.is_none() {
        return;
    }
    for queue in all_queues() {
        queue.reopen();
    }
    tracing::info!(signal = "hangup", "opened log files again");
    let Some(path) = config_file else { return };
    match level_in(path) {
        Ok(least) => set_level(least),
        Err(error) => {
            tracing::warn!(
                error,
                "kept the log level: the configuration file is invalid"
            );
        }
    }
}

fn all_queues() -> impl Iterator<Item = &'static Arc<Queue>> {
    let logs = LOGGER.get().into_iter().flat_map(|logger| &logger.queues);
    AUDIT_QUEUE.get().into_iter().chain(logs)
}

fn level_in(path: &std::path::Path) -> Result<Severity, String> {
    use ferrite_settings::file::{FileError, read};
    let settings = read(&path.to_string_lossy()).map_err(|error| match error {
        FileError::Logged(why) | FileError::Unlogged(why) => why,
    })?;
    let level = settings.iter().rfind(|(flag, _)| *flag == "log-level");
    let level = level.map_or("info", |(_, level)| level);
    Severity::parse(level).ok_or_else(|| unrecognized_level(level))
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex
        .lock()
        .unwrap_or_else(std::sync::PoisonError::into_inner)
}

/// Waits until all previous lines are written, at most one second.
pub fn flush() {
    let deadline = std::time::Instant::now() + Duration::from_secs(1);
    for queue in all_queues() {
        queue.flush(deadline);
    }
}

/// Logs at level `fatal` and ends the process with status 1.
#[track_caller]
pub fn fatal(message: &str, fields: &[(&str, &str)]) -> ! {
    let location = std::panic::Location::caller();
    if let Some(logger) = LOGGER.get() {
        let mut line = Fields::new(message.to_owned());
        for (name, value) in fields {
            line.push(name, |out| json_string(out, value));
        }
        let location = SourceLocation {
            function: "ferrite_server",
            file: location.file(),
            line: location.line(),
        };
        logger.emit(Severity::Fatal, None, &location, line);
        flush();
    } else {
        let values: Vec<&str> = fields.iter().map(|(_, value)| *value).collect();
        console::err(&format!("{message}: {}", values.join(" ")));
    }
    std::process::exit(1)
}

/// Logs a line whose fields are computed only if it is written. They may be more than a tracing event supports.
#[track_caller]
pub fn with_fields<'a, F>(severity: Severity, message: &str, fields: impl FnOnce() -> F)
where
    F: IntoIterator<Item = (&'a str, serde_json::Value)>,
{
    let Some(logger) = LOGGER.get() else { return };
    if severity < level() || !logger.admits(severity, message) {
        return;
    }
    let location = std::panic::Location::caller();
    let mut line = Fields::new(message.to_owned());
    for (name, value) in fields() {
        line.push(name, |out| match value.as_str() {
            Some(text) => json_string(out, text),
            None => out.push_str(&value.to_string()),
        });
    }
    let location = SourceLocation {
        function: "ferrite_server",
        file: location.file(),
        line: location.line(),
    };
    logger.emit(severity, None, &location, line);
}

/// The source location of a log line.
struct SourceLocation<'a> {
    function: &'a str,
    file: &'a str,
    line: u32,
}

impl Logger {
    /// Whether sampling keeps a line. It comes before the fields are formatted: in an overload, each call logs that it was slow.
    fn admits(&self, severity: Severity, message: &str) -> bool {
        self.sampler.as_ref().is_none_or(|sampler| {
            let since = UNIX_EPOCH.elapsed().unwrap_or_default();
            let now_ms = u64::try_from(since.as_millis()).unwrap_or(u64::MAX);
            sampler.admits(usize::from(severity as u8), message, now_ms)
        })
    }

    fn emit(
        &self,
        severity: Severity,
        logger: Option<&str>,
        location: &SourceLocation<'_>,
        mut fields: Fields,
    ) {
        for text in [&mut fields.message, &mut fields.rest] {
            if let Cow::Owned(hidden) = secret::hide(text) {
                *text = hidden;
            }
        }
        let now = SystemTime::now();
        let caller = caller(location.file, location.line);
        let trace = (severity >= Severity::Error && self.sampler.is_some()).then(|| {
            format!(
                "{}\n\t{}:{}",
                location.function, location.file, location.line
            )
        });
        let mut line = String::with_capacity(256);
        let offset_seconds = local_offset_seconds(now);
        let ts = timestamp(now, offset_seconds);
        let readable = self.terminal.map(|colours| {
            let entry = terminal::Entry {
                at: now,
                offset_seconds,
                severity,
                message: &fields.message,
                fields: fields.rest.trim_start_matches(','),
            };
            entry.format(colours)
        });
        match self.format {
            Format::Json => {
                if let Some(trace) = trace {
                    fields.push("stacktrace", |out| json_string(out, &trace));
                }
                let _infallible =
                    write!(line, "{{\"level\":\"{}\",\"ts\":\"{ts}\"", severity.name());
                if let Some(logger) = logger {
                    line.push_str(",\"logger\":");
                    json_string(&mut line, logger);
                }
                line.push_str(",\"caller\":");
                json_string(&mut line, &caller);
                line.push_str(",\"msg\":");
                json_string(&mut line, &fields.message);
                line.push_str(&fields.rest);
                line.push_str("}\n");
            }
            Format::Console => {
                let _infallible = write!(line, "{ts}\t{}\t", severity.name());
                if let Some(logger) = logger {
                    let _infallible = write!(line, "{logger}\t");
                }
                let _infallible = write!(line, "{caller}\t{}", fields.message);
                if !fields.rest.is_empty() {
                    // zap adds a space after each colon and comma in this format.
                    let _infallible = write!(line, "\t{{{}}}", spaced(&fields.rest[1..]));
                }
                if let Some(trace) = trace {
                    let _infallible = write!(line, "\n{trace}");
                }
                line.push('\n');
            }
        }
        let line = Arc::new(Line {
            severity,
            caller,
            text: line,
            readable,
        });
        for queue in &self.queues {
            queue.push(&line);
        }
    }
}

/// Adds a space after each colon and comma of JSON, except within strings.
fn spaced(json: &str) -> String {
    let mut out = String::with_capacity(json.len() + 16);
    let (mut inside, mut escaped) = (false, false);
    for c in json.chars() {
        out.push(c);
        match c {
            _ if escaped => escaped = false,
            '\\' => escaped = true,
            '"' => inside = !inside,
            ':' | ',' if !inside => out.push(' '),
            _ => {}
        }
    }
    out
}

/// Forwards tracing events to the logger. Spans are ignored.
struct Forwarder;

impl Subscriber for Forwarder {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        LOGGER.get().is_some_and(|_| {
            metadata.is_event()
                && Severity::of(*metadata.level()) >= level()
                && is_own_event(metadata)
        })
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}

    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}

    fn event(&self, event: &Event<'_>) {
        let Some(logger) = LOGGER.get() else { return };
        let metadata = event.metadata();
        let mut message = Message::default();
        event.record(&mut message);
        if !logger.admits(Severity::of(*metadata.level()), &message.0) {
            return;
        }
        let mut fields = Fields::new(message.0);
        event.record(&mut fields);
        let name = (metadata.target() == "raft").then_some("raft");
        let location = SourceLocation {
            function: metadata.module_path().unwrap_or("unknown"),
            file: metadata.file().unwrap_or("unknown.rs"),
            line: metadata.line().unwrap_or(0),
        };
        logger.emit(Severity::of(*metadata.level()), name, &location, fields);
    }

    fn enter(&self, _: &span::Id) {}

    fn exit(&self, _: &span::Id) {}
}

/// Whether an event comes from this program. Libraries such as hyper and h2 log every frame at debug level.
fn is_own_event(metadata: &Metadata<'_>) -> bool {
    // "etcd" is the binary's crate.
    matches!(metadata.target(), "raft" | "etcd") || metadata.target().starts_with("ferrite")
}

/// Shortens a source location like zap: line 7 of `crates/io/peer/src/stream.rs` becomes `peer/stream.rs:7`.
pub fn caller(file: &str, line: u32) -> String {
    let mut parts: Vec<&str> = file.split('/').filter(|part| *part != "src").collect();
    if parts.len() > 2 {
        parts.drain(..parts.len() - 2);
    }
    format!("{}:{line}", parts.join("/"))
}

/// The message of an event.
#[derive(Default)]
struct Message(String);

impl Visit for Message {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.record_debug(field, &format_args!("{value}"));
    }

    fn record_debug(&mut self, field: &Field, value: &dyn std::fmt::Debug) {
        if field.name() == "message" {
            self.0 = format!("{value:?}");
        }
    }
}

struct Fields {
    message: String,
    rest: String,
}

impl Fields {
    fn new(message: String) -> Self {
        Fields {
            message,
            rest: String::new(),
        }
    }

    fn push(&mut self, name: &str, value: impl FnOnce(&mut String)) {
        self.rest.push(',');
        json_string(&mut self.rest, name);
        self.rest.push(':');
        value(&mut self.rest);
    }
}

impl Visit for Fields {
    fn record_str(&mut self, field: &Field, value: &str) {
        if field.name() != "message" {
            self.push(field.name(), |out| json_string(out, value));
        }
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.push(field.name(), |out| {
            out.push_str(if value { "true" } else { "false" })
        });
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.push(field.name(), |out| {
            let _infallible = write!(out, "{value}");
        });
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.push(field.name(), |out| {
            let _infallible = write!(out, "{value}");
        });
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.push(field.name(), |out| {
            let _infallible = write!(out, "{value}");
        });
    }

    fn record_debug(&mut self, field: &Field, value: &dyn std::fmt::Debug) {
        if field.name() == "message" {
            return;
        }
        let text = format!("{value:?}");
        // Durations are formatted as in Go.
        let text = match rust_duration(&text) {
            Some(duration) => go_text::duration(duration),
            None => text,
        };
        // The debug format of a list of strings is valid JSON, and zap writes lists as JSON arrays.
        let list =
            text.starts_with('[') && serde_json::from_str::<serde_json::Value>(&text).is_ok();
        self.push(field.name(), |out| {
            if list {
                out.push_str(&text);
            } else {
                json_string(out, &text);
            }
        });
    }
}

/// Parses Rust's debug format of a duration.
fn rust_duration(text: &str) -> Option<Duration> {
    let unit = text.trim_start_matches(|c: char| c.is_ascii_digit() || c == '.');
    let is_one = unit.len() < text.len() && matches!(unit, "ns" | "µs" | "ms" | "s");
    is_one.then(|| go_text::parse_duration(text).ok()).flatten()
}

fn json_string(out: &mut String, text: &str) {
    out.push('"');
    for c in text.chars() {
        match c {
            '"' => out.push_str("\\\""),
            '\\' => out.push_str("\\\\"),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            c if (c as u32) < 0x20 => {
                let _infallible = write!(out, "\\u{:04x}", c as u32);
            }
            c => out.push(c),
        }
    }
    out.push('"');
}

/// Formats a time as `2026-07-23T10:00:00.000000Z`, or with an offset: `2026-07-23T12:00:00.000000+0200`.
pub fn timestamp(now: SystemTime, offset_seconds: i64) -> String {
    let at = shifted(now, offset_seconds);
    let mut out = format!(
        "{}T{:02}:{:02}:{:02}.{:06}",
        at.date(),
        at.hour(),
        at.minute(),
        at.second(),
        at.microsecond()
    );
    let minutes = offset_seconds.abs() / 60;
    match offset_seconds {
        0 => out.push('Z'),
        _ => {
            let sign = if offset_seconds < 0 { '-' } else { '+' };
            let _infallible = write!(out, "{sign}{:02}{:02}", minutes / 60, minutes % 60);
        }
    }
    out
}

/// Returns the date and the time of day, `offset_seconds` ahead of UTC.
fn shifted(now: SystemTime, offset_seconds: i64) -> time::PrimitiveDateTime {
    let at = time::OffsetDateTime::from(now);
    time::PrimitiveDateTime::new(at.date(), at.time())
        .saturating_add(time::Duration::seconds(offset_seconds))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_have_microseconds_and_a_zone() {
        let at = UNIX_EPOCH + Duration::new(1_795_363_197, 892_000_000);
        assert_eq!(timestamp(at, 0), "2026-11-22T15:59:57.892000Z");
        assert_eq!(
            timestamp(UNIX_EPOCH + Duration::from_secs(951_782_400), 0),
            "2000-02-29T00:00:00.000000Z"
        );
        assert_eq!(timestamp(at, 7200), "2026-11-22T17:59:57.892000+0200");
        assert_eq!(timestamp(at, -16_200), "2026-11-22T11:29:57.892000-0430");
    }

    #[test]
    fn callers_have_the_form_directory_file_line() {
        assert_eq!(
            caller("crates/io/peer/src/stream.rs", 7),
            "peer/stream.rs:7"
        );
        assert_eq!(
            caller("crates/member/node/src/stage/raft.rs", 12),
            "stage/raft.rs:12"
        );
    }

    #[test]
    fn the_console_format_has_zaps_separators() {
        assert_eq!(
            spaced(r#""a":"b:c,\"d","e":[1,2]"#),
            r#""a": "b:c,\"d", "e": [1, 2]"#
        );
    }

    #[test]
    fn durations_are_formatted_as_in_go() {
        assert_eq!(rust_duration("90s"), Some(Duration::from_secs(90)));
        assert_eq!(rust_duration("1.5ms"), Some(Duration::from_micros(1500)));
        assert_eq!(rust_duration("abcs"), None);
        assert_eq!(rust_duration("\"5s\""), None);
    }

    #[test]
    fn level_names_match_zaps() {
        assert_eq!(Severity::parse("DEBUG"), Some(Severity::Debug));
        assert_eq!(Severity::parse(""), Some(Severity::Info));
        assert_eq!(Severity::parse("dpanic"), Some(Severity::Panic));
        assert_eq!(Severity::parse("loud"), None);
        assert!(
            Severity::ALL
                .iter()
                .enumerate()
                .all(|(at, one)| *one as usize == at)
        );
    }

    #[test]
    fn strings_are_escaped() {
        let mut out = String::new();
        json_string(&mut out, "a\"b\\c\n\u{1}é");
        assert_eq!(out, "\"a\\\"b\\\\c\\n\\u0001é\"");
    }
}
