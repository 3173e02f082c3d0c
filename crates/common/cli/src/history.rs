//! Prints the changes of keys, for `etcdctl history` and `etcdutl backup history`.

use std::fmt::Write as _;
use std::time::{Duration, Instant};

use ferrite_proto::mvccpb::Event;
use ferrite_proto::mvccpb::event::EventType;
use similar::{Algorithm, ChangeTag, capture_diff_slices_deadline, group_diff_ops};

use crate::console;
use crate::flags::{Flag, switch};
use crate::key_text::{json_member, json_string, shown};

/// `--prefix`.
pub const PREFIX: Flag = switch("prefix", "take all keys that begin with <key>");
/// `--diff`.
pub const DIFF: Flag = switch(
    "diff",
    "print the lines that differ from the previous value",
);

/// Unchanged lines around a difference.
const CONTEXT_LINES: usize = 3;
/// Time after which the search for the shortest difference of two values takes a longer one.
const DIFF_LIMIT: Duration = Duration::from_secs(1);
/// Output is written when it has this many bytes.
const BUFFER_BYTES: usize = 64 << 10;

/// Prints changes to standard output.
#[derive(Debug)]
pub struct Printer {
    is_json: bool,
    is_diff: bool,
    buffer: String,
    is_empty: bool,
}

fn lines(value: &[u8]) -> Vec<&[u8]> {
    let lines = value.split(|byte| *byte == b'\n');
    lines.filter(|_| !value.is_empty()).collect()
}

impl Printer {
    /// Prints one object of JSON for each change, or else text. With `is_diff`, the events must have their previous values.
    pub fn new(is_json: bool, is_diff: bool) -> Self {
        Printer {
            is_json,
            is_diff,
            buffer: String::new(),
            is_empty: true,
        }
    }

    /// Whether no change was printed.
    pub fn is_empty(&self) -> bool {
        self.is_empty
    }

    /// Prints a change.
    pub fn print(&mut self, event: &Event, time: Option<&str>) {
        self.is_empty = false;
        // Writing to a String cannot fail.
        let _ = self.format(event, time);
        if self.buffer.len() >= BUFFER_BYTES {
            self.flush();
        }
    }

    /// Writes what is buffered.
    pub fn flush(&mut self) {
        console::out(self.buffer.as_bytes());
        self.buffer.clear();
    }

    /// Writes what is buffered, or says that there was no change.
    pub fn finish(mut self) {
        self.flush();
        if self.is_empty {
            console::err("No change was found.");
        }
    }

    fn format(&mut self, event: &Event, time: Option<&str>) -> std::fmt::Result {
        let (Some(kv), out) = (&event.kv, &mut self.buffer) else {
            return Ok(());
        };
        let action = match (event.r#type(), kv.version) {
            (EventType::Delete, _) => "delete",
            (EventType::Put, 1) => "create",
            (EventType::Put, _) => "change",
        };
        let (revision, previous) = (
            kv.mod_revision,
            event.prev_kv.as_ref().map(|it| &it.value[..]),
        );
        if self.is_json {
            let members = [
                time.map(|it| format!("\"time\":{}", json_string(it))),
                Some(json_member("key", &kv.key)),
                (action != "delete").then(|| json_member("value", &kv.value)),
                previous.map(|it| json_member("previous", it)),
                (kv.lease != 0).then(|| format!("\"lease\":\"{:x}\"", kv.lease)),
            ];
            let members = Vec::from_iter(members.into_iter().flatten()).join(",");
            return writeln!(
                out,
                "{{\"revision\":{revision},\"action\":\"{action}\",{members}}}"
            );
        }
        let time = time.map(|it| format!("  {it}")).unwrap_or_default();
        writeln!(
            out,
            "revision {revision}{time}  {action}  {}",
            shown(&kv.key)
        )?;
        let new = lines(&kv.value);
        // The value before the first change after a compaction is unknown.
        if !self.is_diff || (previous.is_none() && action != "create") {
            return new
                .iter()
                .try_for_each(|line| writeln!(out, "    {}", shown(line)));
        }
        let (old, deadline) = (
            lines(previous.unwrap_or_default()),
            Instant::now() + DIFF_LIMIT,
        );
        let steps = capture_diff_slices_deadline(Algorithm::Myers, &old, &new, Some(deadline));
        for (number, group) in group_diff_ops(steps, CONTEXT_LINES).iter().enumerate() {
            if number > 0 {
                writeln!(out, "  ...")?;
            }
            for change in group.iter().flat_map(|step| step.iter_changes(&old, &new)) {
                let sign = match change.tag() {
                    ChangeTag::Equal => ' ',
                    ChangeTag::Delete => '-',
                    ChangeTag::Insert => '+',
                };
                writeln!(out, "  {sign} {}", shown(change.value()))?;
            }
        }
        Ok(())
    }
}
