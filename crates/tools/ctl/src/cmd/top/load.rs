//! Formats the load of all members: the heaviest clients, prefixes and keys, and the slowest requests.

use std::cmp::Reverse;
use std::time::Duration;

use ferrite_cli::key_text::{json_member, json_string, shown};
use ferrite_cli::table;
use ferrite_client::ferritepb::{Client, ClientLoad, KeyLoad, Load, SlowRequest};
use ferrite_client::insight::ClusterLoad;

use super::format::{ago, short};
use crate::go_text;

/// One list of the load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum List {
    /// The heaviest clients.
    Clients,
    /// The heaviest prefixes.
    Prefixes,
    /// The heaviest keys.
    Keys,
    /// The slowest requests.
    Slowest,
}

/// All lists, in the order in which they are shown.
pub const LISTS: [List; 4] = [List::Clients, List::Prefixes, List::Keys, List::Slowest];

const COUNTS: [&str; 7] = [
    "REQ/S", "IN/S", "OUT/S", "WAIT", "ERRORS", "WATCHERS", "LAG",
];

fn micros(micros: u64) -> String {
    short(Duration::from_micros(micros))
}

fn or_dash(bytes: &[u8]) -> String {
    if bytes.is_empty() {
        "-".to_owned()
    } else {
        shown(bytes)
    }
}

/// Returns the cells under [`COUNTS`].
fn counts(load: Option<Load>, covered_millis: u64) -> [String; 7] {
    let load = load.unwrap_or_default();
    let rate = |count: u64| count as f64 * 1000.0 / covered_millis.max(1) as f64;
    let requests = rate(load.requests);
    [
        format!("{requests:.*}", usize::from(requests < 100.0)),
        go_text::size(rate(load.bytes_in) as u64),
        go_text::size(rate(load.bytes_out) as u64),
        (load.waited_micros.checked_div(load.requests))
            .filter(|average| *average > 0)
            .map_or("-".to_owned(), micros),
        load.errors.to_string(),
        load.watchers.to_string(),
        load.watcher_lag.to_string(),
    ]
}

/// Names the stages that took at least a twentieth of the request, the longest first.
fn stages(request: &SlowRequest) -> String {
    let mut stages: Vec<_> = request.stages.iter().collect();
    stages.retain(|stage| stage.micros >= request.micros / 20);
    stages.sort_by_key(|stage| Reverse(stage.micros));
    let stages = stages
        .iter()
        .map(|it| format!("{} {}", shown(it.name.as_bytes()), micros(it.micros)));
    stages.collect::<Vec<_>>().join(", ")
}

fn cells(parts: &[&[&str]]) -> Vec<String> {
    parts.concat().into_iter().map(str::to_owned).collect()
}

/// Formats a list with its header. The columns that identify a row come first, because a screen cuts long lines.
fn list(all: &ClusterLoad, list: List, rows: usize, now: u64) -> String {
    let covered = all.load.covered_millis;
    let client_row = |row: &ClientLoad| {
        let client = row.client.clone().unwrap_or_default();
        let names = [
            client.address.as_bytes(),
            client.user.as_bytes(),
            &row.prefix,
        ]
        .map(or_dash);
        let more = [
            all.member_of(&client).as_bytes(),
            client.user_agent.as_bytes(),
        ]
        .map(or_dash);
        [&names[..], &counts(row.load, covered), &more].concat()
    };
    let key_row = |row: &KeyLoad| [&[shown(&row.name)][..], &counts(row.load, covered)].concat();
    let slow_row = |row: &SlowRequest| {
        let client = row.client.clone().unwrap_or_default();
        let method = format!("{} {}", row.method, row.error);
        vec![
            micros(row.micros),
            shown(method.trim_end().as_bytes()),
            or_dash(&row.key),
            stages(row),
            ago(
                u64::try_from(row.start_unix_micros / 1_000_000).unwrap_or(0),
                now,
            ),
            or_dash(client.address.as_bytes()),
            or_dash(client.user.as_bytes()),
            or_dash(all.member_of(&client).as_bytes()),
        ]
    };
    let (header, body, numbers): (_, Vec<_>, _) = match list {
        List::Clients => (
            cells(&[
                &["CLIENT", "USER", "PREFIX"],
                &COUNTS,
                &["MEMBER", "USER AGENT"],
            ]),
            all.load.clients.iter().map(client_row).collect(),
            3..10,
        ),
        List::Prefixes => (
            cells(&[&["PREFIX"], &COUNTS]),
            all.load.prefixes.iter().map(key_row).collect(),
            1..8,
        ),
        List::Keys => (
            cells(&[&["KEY"], &COUNTS]),
            all.load.keys.iter().map(key_row).collect(),
            1..8,
        ),
        List::Slowest => (
            cells(&[&[
                "SLOWEST", "METHOD", "KEY", "STAGES", "WHEN", "CLIENT", "USER", "MEMBER",
            ]]),
            all.load.slowest.iter().map(slow_row).collect(),
            0..0,
        ),
    };
    let lines: Vec<_> = [header]
        .into_iter()
        .chain(body.into_iter().take(rows))
        .collect();
    table::plain(&lines, |column| numbers.contains(&column))
}

/// Names the client for which a member holds the most memory. Returns the empty text if members hold next to nothing for clients.
fn memory_line(all: &ClusterLoad) -> String {
    let bytes = |load: Option<Load>| load.unwrap_or_default().memory_bytes;
    let largest = all.load.clients.iter().max_by_key(|row| bytes(row.load));
    let Some(row) = largest.filter(|row| bytes(row.load) > 0) else {
        return String::new();
    };
    let client = row.client.clone().unwrap_or_default();
    format!(
        "memory for clients {}   most for {} at {}: {}",
        go_text::size(bytes(all.load.total)),
        or_dash(client.address.as_bytes()),
        or_dash(all.member_of(&client).as_bytes()),
        go_text::size(bytes(row.load)),
    )
}

/// Formats a line with the total, and these lists. `now` is a Unix time.
pub fn text(all: &ClusterLoad, lists: &[List], rows: usize, now: u64) -> String {
    let covered = all.load.covered_millis;
    let [requests, bytes_in, bytes_out, _, errors, watchers, lag] = counts(all.load.total, covered);
    let time = go_text::duration(Duration::from_secs(covered.div_ceil(1000)));
    let lists: Vec<_> = lists.iter().map(|it| list(all, *it, rows, now)).collect();
    format!(
        "{}\nlast {time}   requests {requests}/s   in {bytes_in}/s   out {bytes_out}/s   errors {errors}   \
         watchers {watchers}   lag {lag}\n{}",
        memory_line(all),
        lists.join("\n")
    )
}

fn counts_json(load: Option<Load>) -> String {
    let load = load.unwrap_or_default();
    format!(
        "\"requests\":{},\"bytesIn\":{},\"bytesOut\":{},\"waitedSeconds\":{},\"errors\":{},\"watchers\":{},\
         \"watcherLag\":{},\"historyReads\":{}",
        load.requests,
        load.bytes_in,
        load.bytes_out,
        seconds(load.waited_micros),
        load.errors,
        load.watchers,
        load.watcher_lag,
        load.history_reads,
    )
}

fn seconds(micros: u64) -> String {
    format!("{}.{:06}", micros / 1_000_000, micros % 1_000_000)
}

fn objects<T>(rows: &[T], members: impl Fn(&T) -> String) -> String {
    let objects = rows.iter().map(|row| format!("{{{}}}", members(row)));
    objects.collect::<Vec<_>>().join(",")
}

/// Formats a JSON object with the counts of the window.
pub fn json(all: &ClusterLoad) -> String {
    let client = |client: &Option<Client>| {
        let client = client.clone().unwrap_or_default();
        format!(
            "\"address\":{},\"user\":{},\"userAgent\":{},\"member\":{}",
            json_string(&client.address),
            json_string(&client.user),
            json_string(&client.user_agent),
            json_string(all.member_of(&client)),
        )
    };
    let client_row = |row: &ClientLoad| {
        [
            client(&row.client),
            json_member("prefix", &row.prefix),
            counts_json(row.load),
            format!(
                "\"memoryBytes\":{}",
                row.load.unwrap_or_default().memory_bytes
            ),
        ]
        .join(",")
    };
    let key_row = |row: &KeyLoad| [json_member("name", &row.name), counts_json(row.load)].join(",");
    let slow_row = |row: &SlowRequest| {
        let stages = row
            .stages
            .iter()
            .map(|it| format!("{}:{}", json_string(&it.name), seconds(it.micros)));
        format!(
            "\"start\":{},\"seconds\":{},\"method\":{},{},{},\"error\":{},\"bytesIn\":{},\"bytesOut\":{},{},\"stages\":{{{}}}",
            seconds(u64::try_from(row.start_unix_micros).unwrap_or(0)),
            seconds(row.micros),
            json_string(&row.method),
            json_member("key", &row.key),
            json_member("rangeEnd", &row.range_end),
            json_string(&row.error),
            row.bytes_in,
            row.bytes_out,
            client(&row.client),
            stages.collect::<Vec<_>>().join(","),
        )
    };
    format!(
        "{{\"seconds\":{},\"total\":{{{}}},\"clients\":[{}],\"prefixes\":[{}],\"keys\":[{}],\"slowest\":[{}]}}",
        seconds(all.load.covered_millis.saturating_mul(1000)),
        counts_json(all.load.total),
        objects(&all.load.clients, client_row),
        objects(&all.load.prefixes, key_row),
        objects(&all.load.keys, key_row),
        objects(&all.load.slowest, slow_row),
    )
}
