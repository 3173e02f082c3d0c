//! Shows the members' log files: the last lines, and then each new one.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{BufRead as _, BufReader, Seek as _, SeekFrom};

use serde_json::{Map, Value};

use super::members::Members;
use super::names::NAMES;
use crate::console;

/// Number of lines per member that are shown when the log is opened.
const LAST: usize = 10;
/// Number of bytes at the end of each file that are searched for these lines.
const TAIL_BYTES: u64 = 64 << 10;
/// Maximum length of the fields in a shortened line, in characters.
const FIELDS_MAX: usize = 160;
/// The colours of the members' names: cyan, magenta and green.
const COLOURS: [&str; 3] = ["\x1b[36m", "\x1b[35m", "\x1b[32m"];
const RESET: &str = "\x1b[0m";

/// The open log files.
pub struct LogView {
    logs: Vec<Option<BufReader<File>>>,
    colours: bool,
    raw: bool,
}

impl LogView {
    /// Opens the files.
    pub fn new(members: &Members, terminal: bool, raw: bool) -> Self {
        let no_colour = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        Self {
            logs: members
                .logs()
                .iter()
                .map(|path| File::open(path).ok().map(BufReader::new))
                .collect(),
            colours: terminal && !no_colour,
            raw,
        }
    }

    /// Opens the file of a member that was added, at its end.
    pub fn follow_added(&mut self, members: &Members) {
        for path in members.logs().iter().skip(self.logs.len()) {
            let file =
                File::open(path).and_then(|mut file| file.seek(SeekFrom::End(0)).map(|_| file));
            self.logs.push(file.ok().map(BufReader::new));
        }
    }

    /// Prints the title, which names the keys.
    pub fn print_title(&self) {
        console::line("log of all members; l closes it · q ends all");
    }

    /// Prints the last lines of each member, in the order of their times.
    pub fn print_last(&mut self) {
        let mut lines = Vec::new();
        for index in 0..self.logs.len() {
            let Some(log) = &mut self.logs[index] else {
                continue;
            };
            let size = log.get_ref().metadata().map_or(0, |file| file.len());
            let start = size.saturating_sub(TAIL_BYTES);
            if log.seek(SeekFrom::Start(start)).is_err() {
                continue;
            }
            let mut last = VecDeque::with_capacity(LAST + 1);
            while let Some(line) = next_line(log) {
                last.push_back(line);
                if last.len() > LAST {
                    last.pop_front();
                }
            }
            lines.extend(last.into_iter().map(|line| (index, line)));
        }
        lines.sort_by_cached_key(|(_, line)| time(line));
        for (index, line) in &lines {
            self.print(*index, line);
        }
    }

    /// Prints the lines that were written since the last call.
    pub fn print_new(&mut self) {
        for index in 0..self.logs.len() {
            while let Some(line) = self.logs[index].as_mut().and_then(next_line) {
                self.print(index, &line);
            }
        }
    }

    fn print(&self, index: usize, line: &str) {
        let name = NAMES[index];
        let short = if self.raw { None } else { brief(line) };
        let text = short.unwrap_or_else(|| line.to_owned());
        console::line(&match self.colours {
            true => format!("{}{name}{RESET} {text}", COLOURS[index % COLOURS.len()]),
            false => format!("{name} {text}"),
        });
    }
}

/// Reads a complete line. If the end of the line is not written yet, returns `None`, and a later call reads the line
/// from its beginning.
fn next_line(log: &mut BufReader<File>) -> Option<String> {
    let mut line = Vec::new();
    let read = log.read_until(b'\n', &mut line).ok()?;
    if line.last() != Some(&b'\n') {
        let back = i64::try_from(read).ok()?;
        log.seek_relative(-back).ok()?;
        return None;
    }
    Some(String::from_utf8_lossy(&line).trim_end().to_owned())
}

/// Returns the time of a JSON log line. Any other line has none and is sorted before all JSON lines.
fn time(line: &str) -> Option<String> {
    let fields: Map<String, Value> = serde_json::from_str(line).ok()?;
    fields.get("ts")?.as_str().map(str::to_owned)
}

/// Shortens a JSON log line: time, level, message and fields. Returns `None` for any other line.
fn brief(line: &str) -> Option<String> {
    let fields: Map<String, Value> = serde_json::from_str(line).ok()?;
    let text = |name: &str| fields.get(name).and_then(Value::as_str);
    let time = text("ts")?.split_once('T')?.1;
    let time: String = time.chars().take(12).collect();
    let rest: Vec<String> = fields
        .iter()
        .filter(|(name, _)| !matches!(name.as_str(), "msg" | "level" | "ts" | "caller"))
        .map(|(name, value)| match value {
            Value::String(text) => format!("{name}={}", text.escape_debug()),
            other => format!("{name}={other}"),
        })
        .collect();
    let rest: String = rest.join(" ").chars().take(FIELDS_MAX).collect();
    let line = format!(
        "{time} {:<5} {} {rest}",
        text("level")?.to_uppercase(),
        text("msg")?.escape_debug()
    );
    Some(line.trim_end().to_owned())
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn json_log_lines_are_shortened_and_other_lines_kept() {
        let line = r#"{"level":"warn","ts":"2026-01-02T03:04:05.678901Z","caller":"a.rs:1","msg":"slow","took":"1s","n":3}"#;
        assert_eq!(
            brief(line).as_deref(),
            Some("03:04:05.678 WARN  slow n=3 took=1s")
        );
        assert_eq!(brief("panic: x"), None);
    }

    #[test]
    fn an_unfinished_line_is_read_when_it_is_finished() {
        let mut file = tempfile::NamedTempFile::new().expect("a file");
        let mut log = BufReader::new(File::open(file.path()).expect("it opens"));
        file.write_all(b"one\ntw").expect("written");
        assert_eq!(next_line(&mut log).as_deref(), Some("one"));
        assert_eq!(next_line(&mut log), None);
        file.write_all(b"o\n").expect("written");
        assert_eq!(next_line(&mut log).as_deref(), Some("two"));
    }
}
