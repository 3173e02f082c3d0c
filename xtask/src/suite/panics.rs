//! Finds the panics in the output of a failed test.

/// The test kit puts this into its panic if members take too long to start or to elect a leader.
const SETUP_MARKER: &str = "set-up time limit:";

/// A message may quote whole values and logs. Only its beginning is read.
const LINES_MAX: usize = 10;
const LINE_CHARS_MAX: usize = 400;

/// Returns the place and the message of each panic, without its backtrace.
pub fn messages(output: &str) -> impl Iterator<Item = String> {
    output.split("panicked at ").skip(1).map(|panic| {
        let is_end = |line: &str| {
            (["stack backtrace:", "note: ", "thread '", "---- "].iter())
                .any(|end| line.starts_with(end))
        };
        let lines = panic.lines().take_while(|line| !is_end(line));
        let lines = lines.map(|line| line.chars().take(LINE_CHARS_MAX).collect());
        let lines: Vec<String> = lines.take(LINES_MAX).collect();
        lines.join("\n").trim_end().to_owned()
    })
}

/// Whether nothing but a time limit of the set-up has failed. Any other panic, also in a thread or in a member, is a fault.
pub fn only_setup_timed_out(output: &str) -> bool {
    let mut messages = messages(output).peekable();
    messages.peek().is_some() && messages.all(|message| message.contains(SETUP_MARKER))
}
