//! Shortens a member's log line for people: time, level, message, fields.
//!
//! This module only converts text. A line that is not one of etcd's JSON log lines stays unchanged.

use serde_json::{Map, Value};

use crate::run::cut;

/// Maximum length of the displayed fields: about two lines of a terminal.
const FIELDS_MAX: usize = 180;

/// Formats a line of a member with its name.
pub fn show(name: &str, line: &str) -> String {
    format!("{name} | {}", brief(line).as_deref().unwrap_or(line))
}

/// Formats a line as `time LEVEL message key=value …`; returns `None` if it is not a JSON log line.
fn brief(line: &str) -> Option<String> {
    let fields: Map<String, Value> = serde_json::from_str(line).ok()?;
    let message = fields.get("msg")?.as_str()?;
    let level = fields.get("level")?.as_str()?;
    let time = fields
        .get("ts")
        .and_then(Value::as_str)
        .and_then(clock)
        .unwrap_or_default();
    let rest: Vec<String> = fields
        .iter()
        .filter(|(key, _)| !matches!(key.as_str(), "msg" | "level" | "ts" | "caller"))
        .map(|(key, value)| match value {
            Value::String(text) => format!("{key}={text}"),
            other => format!("{key}={other}"),
        })
        .collect();
    let rest = cut(&rest.join(" "), FIELDS_MAX);
    let level = level.to_uppercase();
    let line = format!("{time} {level:<5} {message}  {rest}");
    Some(line.trim_end().to_owned())
}

/// Returns `12:34:56.789` from an RFC 3339 time.
fn clock(ts: &str) -> Option<&str> {
    let (_, time) = ts.split_once('T')?;
    time.get(..12.min(time.trim_end_matches('Z').len()))
}

/// Whether this is a log line with exactly this message that contains `part`, for example an ID.
pub fn says(line: &str, message: &str, part: &str) -> bool {
    // Search the text first, because most lines do not match.
    line.contains(message)
        && line.contains(part)
        && serde_json::from_str::<Map<String, Value>>(line)
            .is_ok_and(|fields| fields.get("msg").and_then(Value::as_str) == Some(message))
}

#[cfg(test)]
mod tests {
    use super::*;

    const LINE: &str = r#"{"level":"warn","ts":"2026-01-02T03:04:05.678901Z","caller":"rafthttp/probing_status.go:68","msg":"prober detected unhealthy status","remote-peer-id":"9772fa935aee2fcb","rtt":"0s","n":3}"#;

    #[test]
    fn a_json_log_line_is_shortened() {
        assert_eq!(
            show("etcd-00", LINE),
            "etcd-00 | 03:04:05.678 WARN  prober detected unhealthy status  \
             n=3 remote-peer-id=9772fa935aee2fcb rtt=0s"
        );
    }

    #[test]
    fn other_lines_are_unchanged() {
        assert_eq!(show("etcd-00", "panic: x"), "etcd-00 | panic: x");
        assert_eq!(show("etcd-00", "[1]"), "etcd-00 | [1]");
    }

    #[test]
    fn malformed_timestamps_are_tolerated() {
        for ts in [
            "",
            "T",
            "2026-01-02T03",
            "2026-01-02T03:04:05Z",
            "Tжжжжжжжжжжжжж",
        ] {
            let line = format!(r#"{{"level":"info","ts":"{ts}","msg":"m"}}"#);
            assert!(show("a", &line).contains("INFO  m"), "{ts}");
        }
    }

    #[test]
    fn a_log_message_is_matched_exactly() {
        assert!(says(
            LINE,
            "prober detected unhealthy status",
            "9772fa935aee2fcb"
        ));
        assert!(!says(LINE, "prober detected unhealthy", "9772fa935aee2fcb"));
        assert!(!says(
            LINE,
            "prober detected unhealthy status",
            "f9bb7dc32e4429fd"
        ));
    }

    #[test]
    fn long_fields_are_cut() {
        let line = format!(
            r#"{{"level":"info","ts":"x","msg":"m","f":"{}"}}"#,
            "é".repeat(500)
        );
        let shown = show("a", &line);
        assert!(shown.ends_with('…') && shown.chars().count() < 220);
    }
}
