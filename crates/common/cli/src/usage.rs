//! The flags and the output of `du`, which `etcdctl` and `etcdutl` share.

use ferrite_proto::ferritepb::{Usage, UsageRequest, UsageResponse};
use ferrite_proto::usage::ENTRIES_MAX;

use crate::flags::{Flag, Kind, ParsedFlags, flag};
use crate::key_text::{json_member, shown};
use crate::{go_text, table};

/// The flags of the command.
pub static FLAGS: [Flag; 4] = [
    flag(
        "depth",
        Kind::Uint,
        "1",
        "number of levels below the prefix by which keys are grouped",
    ),
    flag(
        "largest",
        Kind::Uint,
        "0",
        "also list this many of the largest single keys",
    ),
    flag(
        "limit",
        Kind::Uint,
        "50",
        "most prefixes to list; the others are summed in one line",
    ),
    flag("separator", Kind::Text, "/", "what ends a level of a key"),
];

/// Builds the request from the flags.
///
/// # Errors
/// Returns a message if a flag is out of range.
pub fn request(values: &ParsedFlags, prefix: &[u8]) -> Result<UsageRequest, String> {
    let number = |name: &str, least: u32| {
        let number = u32::try_from(values.uint(name)).ok();
        let number = number.filter(|number| (least..=ENTRIES_MAX).contains(number));
        number.ok_or_else(|| format!("--{name} must be between {least} and {ENTRIES_MAX}"))
    };
    let separator = values.text("separator");
    if separator.is_empty() {
        return Err("--separator must not be empty".to_owned());
    }
    Ok(UsageRequest {
        prefix: prefix.to_vec().into(),
        separator: separator.into(),
        depth: number("depth", 1)?,
        limit: number("limit", 1)?,
        largest_keys: number("largest", 0)?,
    })
}

/// A response to print.
pub struct Report<'a> {
    /// The sizes.
    pub response: &'a UsageResponse,
    /// Whether the history is known. Otherwise no format mentions it.
    pub has_history: bool,
}

impl Report<'_> {
    fn row(&self, usage: &Usage, name: String) -> Vec<String> {
        let history = self.has_history.then(|| go_text::size(usage.history_bytes));
        let known = [usage.keys.to_string(), go_text::size(usage.live_bytes)];
        known.into_iter().chain(history).chain([name]).collect()
    }

    /// Returns the list of prefixes, and that of the largest keys if it has any. Each begins with its header.
    fn lists(&self) -> Vec<Vec<Vec<String>>> {
        let header = |name| {
            let columns = ["KEYS", "LIVE", "HISTORY", name].into_iter();
            let columns = columns.filter(|column| self.has_history || *column != "HISTORY");
            columns.map(str::to_owned).collect::<Vec<_>>()
        };
        let list = |name, usages: &[Usage]| {
            let rows = usages
                .iter()
                .map(|usage| self.row(usage, shown(&usage.name)));
            [header(name)].into_iter().chain(rows).collect::<Vec<_>>()
        };
        let UsageResponse {
            entries,
            rest,
            rest_entries,
            total,
            largest_keys,
            ..
        } = self.response;
        let mut prefixes = list("PREFIX", entries);
        let rest = rest.iter().filter(|_| *rest_entries > 0);
        prefixes.extend(rest.map(|rest| self.row(rest, format!("({rest_entries} more)"))));
        prefixes.extend(
            total
                .iter()
                .map(|total| self.row(total, "(total)".to_owned())),
        );
        let keys = (!largest_keys.is_empty()).then(|| list("LARGEST KEY", largest_keys));
        [prefixes].into_iter().chain(keys).collect()
    }

    /// Formats columns without borders.
    pub fn simple(&self) -> String {
        let numbers = 2 + usize::from(self.has_history);
        let plain = |rows: &Vec<_>| table::plain(rows, |column| column < numbers);
        self.lists()
            .iter()
            .map(plain)
            .collect::<Vec<_>>()
            .join("\n")
    }

    /// Formats tables with borders, in parts if they are wider than `width`.
    pub fn table(&self, width: Option<usize>) -> String {
        let render = |mut rows: Vec<Vec<String>>| {
            // Every part repeats the first column, which must therefore be the name.
            rows.iter_mut().for_each(|row| row.rotate_right(1));
            let header: Vec<&str> = rows[0].iter().map(String::as_str).collect();
            table::render_within(&header, &rows[1..], width.unwrap_or(usize::MAX))
        };
        self.lists().into_iter().map(render).collect()
    }

    fn revision(&self) -> i64 {
        self.response.header.unwrap_or_default().revision
    }

    /// Formats one JSON object on one line.
    pub fn json(&self) -> String {
        let object = |usage: &Usage| {
            let Usage {
                name,
                is_key,
                keys,
                live_bytes,
                history_bytes,
            } = usage;
            let history = self
                .has_history
                .then(|| format!(",\"historyBytes\":{history_bytes}"));
            let (name, history) = (json_member("name", name), history.unwrap_or_default());
            format!(
                "{{{name},\"isKey\":{is_key},\"keys\":{keys},\"liveBytes\":{live_bytes}{history}}}"
            )
        };
        let list = |usages: &[Usage]| usages.iter().map(object).collect::<Vec<_>>().join(",");
        format!(
            "{{\"revision\":{},\"total\":{},\"entries\":[{}],\"rest\":{},\"restEntries\":{},\"largestKeys\":[{}]}}\n",
            self.revision(),
            object(&self.response.total.clone().unwrap_or_default()),
            list(&self.response.entries),
            object(&self.response.rest.clone().unwrap_or_default()),
            self.response.rest_entries,
            list(&self.response.largest_keys),
        )
    }

    /// Formats a line `"Name" : value` for each field.
    pub fn fields(&self) -> String {
        let response = self.response;
        let rest = response.rest.iter().filter(|_| response.rest_entries > 0);
        let kind = |usage: &Usage| if usage.is_key { "Key" } else { "Prefix" };
        let usages = (response.total.iter().map(|usage| ("Total", usage)))
            .chain(response.entries.iter().map(|usage| (kind(usage), usage)))
            .chain(rest.map(|usage| ("Rest", usage)))
            .chain(
                response
                    .largest_keys
                    .iter()
                    .map(|usage| ("LargestKey", usage)),
            );
        let mut out = format!("\"Revision\" : {}\n", self.revision());
        for (kind, usage) in usages {
            let (name, keys, live) = (go_text::quote(&usage.name), usage.keys, usage.live_bytes);
            out += &format!("\n\"{kind}\" : {name}\n\"Keys\" : {keys}\n\"LiveBytes\" : {live}\n");
            if self.has_history {
                out += &format!("\"HistoryBytes\" : {}\n", usage.history_bytes);
            }
        }
        out
    }
}
