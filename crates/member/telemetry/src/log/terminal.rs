//! Formats log lines for people who read them on a terminal: time, level, message and fields, with colours.

use std::fmt::Write as _;
use std::time::SystemTime;

use serde::de::{Deserializer as _, MapAccess, Visitor};
use serde_json::Value;

use super::shifted;
use ferrite_settings::log::Severity;

const RESET: &str = "\x1b[0m";
const DIM: &str = "\x1b[2m";

/// Whether lines have colours. They have none if `NO_COLOR` is set or the terminal cannot show them.
pub fn has_colours() -> bool {
    let set = |name| std::env::var_os(name).filter(|value| !value.is_empty());
    set("NO_COLOR").is_none() && set("TERM").is_some_and(|term| term != "dumb")
}

/// The content of a log line.
pub struct Entry<'a> {
    /// When it was logged.
    pub at: SystemTime,
    /// Number of seconds by which local time is ahead of UTC.
    pub offset_seconds: i64,
    /// Its severity.
    pub severity: Severity,
    /// The message.
    pub message: &'a str,
    /// The fields as the members of a JSON object, without its braces.
    pub fields: &'a str,
}

impl Entry<'_> {
    /// Formats the line, including the line break.
    pub fn format(&self, colours: bool) -> String {
        let paint = |code: &'static str| if colours { code } else { "" };
        let (dim, reset) = (paint(DIM), paint(RESET));
        let at = shifted(self.at, self.offset_seconds);
        let mut out = String::with_capacity(160);
        let _infallible = write!(
            out,
            "{dim}{:02}:{:02}:{:02}.{:03}{reset} {}{:<5}{reset} {}",
            at.hour(),
            at.minute(),
            at.second(),
            at.millisecond(),
            paint(colour(self.severity)),
            self.severity.name().to_uppercase(),
            printable(self.message)
        );
        for (name, value) in parse(self.fields) {
            let _infallible = write!(out, " {dim}{}={reset}{}", printable(&name), shown(&value));
        }
        out.push('\n');
        out
    }
}

fn colour(severity: Severity) -> &'static str {
    match severity {
        Severity::Debug => DIM,
        Severity::Info => "\x1b[32m",
        Severity::Warn => "\x1b[33m",
        Severity::Error => "\x1b[31m",
        Severity::Panic | Severity::Fatal => "\x1b[1;31m",
    }
}

/// Escapes control characters, which could come from a client and would control the terminal.
fn printable(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        match c.is_control() {
            true => out.extend(c.escape_default()),
            false => out.push(c),
        }
    }
    out
}

/// Formats a value. Text is quoted only if it would be ambiguous otherwise.
fn shown(value: &Value) -> String {
    match value {
        Value::String(text) => {
            let plain = |c: char| !c.is_whitespace() && !c.is_control() && !"\"=\\".contains(c);
            match !text.is_empty() && text.chars().all(plain) {
                true => text.clone(),
                false => printable(&Value::from(text.as_str()).to_string()),
            }
        }
        other => printable(&other.to_string()),
    }
}

/// Parses the members of a JSON object in their order.
fn parse(members: &str) -> Vec<(String, Value)> {
    struct Members;

    impl<'de> Visitor<'de> for Members {
        type Value = Vec<(String, Value)>;

        fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str("an object")
        }

        fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
            let mut members = Vec::new();
            while let Some(member) = map.next_entry()? {
                members.push(member);
            }
            Ok(members)
        }
    }

    let object = format!("{{{members}}}");
    serde_json::Deserializer::from_str(&object)
        .deserialize_map(Members)
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    fn entry<'a>(message: &'a str, fields: &'a str) -> Entry<'a> {
        Entry {
            at: UNIX_EPOCH + Duration::from_millis(1_795_363_197_892),
            offset_seconds: 3600,
            severity: Severity::Warn,
            message,
            fields,
        }
    }

    #[test]
    fn fields_are_in_order_and_quoted_where_needed() {
        assert_eq!(
            entry(
                "slow disk",
                r#""took":"1.5s","path":"/a b","n":3,"to":["x"],"e":"""#
            )
            .format(false),
            "16:59:57.892 WARN  slow disk took=1.5s path=\"/a b\" n=3 to=[\"x\"] e=\"\"\n"
        );
    }

    #[test]
    fn client_text_cannot_inject_terminal_colours() {
        let line = entry("key \u{1b}[2J", r#""a":"\u001b[2J\u009b""#).format(true);
        let escapes = line.matches('\u{1b}').count();
        assert_eq!(escapes, 6, "{line:?}");
        assert!(line.contains("key \\u{1b}[2J"), "{line:?}");
        assert!(!line.contains('\u{9b}'), "{line:?}");
    }
}
