//! Diagnostics: `/debug/vars`, the pages of `--enable-pprof`, and a report on every thread and queue, which SIGQUIT
//! logs too.
//!
//! The output contains no data from clients, such as keys, values or passwords. Producing it does not stop or slow the
//! member.

use std::fmt::Write as _;

use ::http::{Method, Response, StatusCode};
use bytes::Bytes;
use ferrite_cli::secret::HIDDEN;
use ferrite_node::{Node, hex};

use crate::http::HttpContext;
use crate::http::endpoints;
use crate::net::client_listener::ThreadLoads;
use crate::net::connection_limit::{ConnectionLimit, descriptor_limit};

const PROFILES: &str = "/debug/pprof/";

/// Serves a path below `/debug/`; `None` if it does not exist.
pub fn serve(context: &HttpContext, method: &Method, path: &str) -> Option<Response<Bytes>> {
    if path == "/debug/vars" {
        let refused = endpoints::reject_non_get(method);
        return Some(refused.unwrap_or_else(|| endpoints::json(vars(&context.node))));
    }
    if !context.settings.pprof {
        return None;
    }
    serve_pprof(method, path, || {
        report(
            Some(&context.node),
            Some(&context.connection_limit),
            &context.thread_loads,
        )
    })
}

/// Serves the pages of `--enable-pprof`. `report` returns the state of threads and queues.
pub fn serve_pprof(
    method: &Method,
    path: &str,
    report: impl FnOnce() -> Vec<String>,
) -> Option<Response<Bytes>> {
    if path == "/debug/pprof" {
        return Some(endpoints::redirect(method, PROFILES, None));
    }
    match path.strip_prefix(PROFILES)? {
        "" => Some(endpoints::plain_text(StatusCode::OK, INDEX)),
        "cmdline" => {
            let arguments = public_command_line();
            Some(endpoints::plain_text(StatusCode::OK, arguments.join("\0")))
        }
        "goroutine" => Some(endpoints::plain_text(
            StatusCode::OK,
            report().join("\n") + "\n",
        )),
        other => Some(endpoints::plain_text(
            StatusCode::NOT_FOUND,
            format!(
                "{other}: this is no Go program, there is no such profile; {PROFILES}goroutine tells what every thread and queue is doing, and perf(1) profiles a running member\n"
            ),
        )),
    }
}

const INDEX: &str = "/debug/pprof/

cmdline    the command line, arguments separated by NUL
goroutine  what every thread and queue is doing; SIGQUIT writes the same to the log

Go's other profiles do not exist here: perf(1) profiles a running member.
";

/// The command line for any caller. It lacks the cluster's token too, with which a machine can join.
fn public_command_line() -> Vec<String> {
    let is_token = |flag: &str| flag.ends_with("-initial-cluster-token");
    let mut follows_flag = false;
    let show = |argument: String| match argument.split_once('=') {
        _ if std::mem::replace(&mut follows_flag, is_token(&argument)) => HIDDEN.to_owned(),
        Some((flag, _)) if is_token(flag) => format!("{flag}={HIDDEN}"),
        _ => argument,
    };
    let arguments = ferrite_cli::environment::command_line();
    arguments.into_iter().map(show).collect()
}

/// Formats the variables like Go's expvar: one per line, sorted by name.
fn vars(node: &Node) -> String {
    let arguments = public_command_line();
    let memory = Memory::now();
    let all = [
        ("cmdline", serde_json::json!(arguments).to_string()),
        ("file_descriptor_limit", descriptor_limit().to_string()),
        ("memstats", memory.to_go_memstats()),
        ("raft.status", raft_status(node)),
    ];
    let lines: Vec<String> = all
        .into_iter()
        .map(|(name, value)| format!("\"{name}\": {value}"))
        .collect();
    format!("{{\n{}\n}}\n", lines.join(",\n"))
}

fn raft_status(node: &Node) -> String {
    let status = node.status();
    let core = status.core();
    let progress: Vec<String> = core
        .progress
        .iter()
        .map(|(id, (matched, next, state))| {
            format!(
                "\"{}\":{{\"match\":{matched},\"next\":{next},\"state\":\"{state}\"}}",
                hex(*id)
            )
        })
        .collect();
    format!(
        "{{\"id\":\"{}\",\"term\":{},\"vote\":\"{}\",\"commit\":{},\"lead\":\"{}\",\"raftState\":\"{}\",\"applied\":{},\"progress\":{{{}}},\"leadtransferee\":\"{}\"}}",
        hex(node.member_id()),
        status.term(),
        hex(core.vote),
        status.committed(),
        hex(status.leader()),
        core.role,
        core.applied,
        progress.join(","),
        hex(core.transferee)
    )
}

/// Memory of the process in bytes.
#[derive(Debug, Clone, Copy, Default)]
struct Memory {
    mapped: u64,
    resident: u64,
}

impl Memory {
    fn now() -> Self {
        let text = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
        let page = u64::try_from(rustix::param::page_size()).unwrap_or(4096);
        let mut pages = text.split(' ').map(|n| n.parse::<u64>().unwrap_or(0));
        let mut next = || pages.next().unwrap_or(0).saturating_mul(page);
        Memory {
            mapped: next(),
            resident: next(),
        }
    }

    /// Formats the values with the names that dashboards for Go programs expect. Values that only exist with a garbage
    /// collector are 0.
    fn to_go_memstats(self) -> String {
        serde_json::json!({
            "Alloc": self.resident,
            "HeapAlloc": self.resident,
            "HeapInuse": self.resident,
            "HeapSys": self.resident,
            "Sys": self.resident,
            "NumGC": 0,
            "PauseTotalNs": 0,
            "EnableGC": false,
        })
        .to_string()
    }
}

/// Describes the state of every thread and queue, one per line.
pub fn report(
    node: Option<&Node>,
    connection_limit: Option<&ConnectionLimit>,
    loads: &ThreadLoads,
) -> Vec<String> {
    let mut lines = Vec::new();
    match node {
        None => lines.push("member: not started yet".to_owned()),
        Some(node) => member(node, &mut lines),
    }
    process(connection_limit, loads, &mut lines);
    lines
}

/// Like [`report`], for a proxy, which has no node.
pub fn report_proxy(loads: &ThreadLoads) -> Vec<String> {
    let mut lines = Vec::new();
    process(None, loads, &mut lines);
    lines
}

fn process(
    connection_limit: Option<&ConnectionLimit>,
    loads: &ThreadLoads,
    lines: &mut Vec<String>,
) {
    if let Some(connection_limit) = connection_limit {
        lines.push(format!(
            "client connections: {} of at most {}",
            connection_limit.in_use(),
            connection_limit.limit()
        ));
    }
    for (name, connections, calls) in loads.list() {
        lines.push(format!(
            "serving {name}: {connections} connections, {calls} calls under way"
        ));
    }
    let memory = Memory::now();
    lines.push(format!(
        "memory: {} bytes resident, {} bytes mapped",
        memory.resident, memory.mapped
    ));
    threads(lines);
}

fn member(node: &Node, lines: &mut Vec<String>) {
    let status = node.status();
    let core = status.core();
    lines.push(format!(
        "raft: {} in term {}, leader {}, committed {}, applied {}, last {}, heard of {:?} ago",
        core.role,
        status.term(),
        hex(status.leader()),
        status.committed(),
        node.applied_index(),
        status.last_index(),
        status.silent_for(std::time::Instant::now())
    ));
    for (name, load) in node.loads() {
        let doing = match load.is_working {
            false => format!("idle for {:?}", load.since),
            true => format!("works on {} items for {:?}", load.in_progress, load.since),
        };
        lines.push(format!("queue {name}: {} wait; {doing}", load.waiting));
    }
    lines.push(format!(
        "write-ahead log: the write or sync under way has lasted {:?}",
        node.log_write_age()
    ));
    let watch = node.watch_hub().stats();
    lines.push(format!(
        "watch: {} streams, {} watchers, {} of them behind, {} events in {} bytes queued",
        watch.streams, watch.watchers, watch.unsynced, watch.pending_events, watch.pending_bytes
    ));
    let peers = node.transport();
    lines.push(format!(
        "peers: {} of {} connected",
        peers.connected_count(),
        peers.peer_ids().len()
    ));
}

/// Lists the operating system's view of each thread: its state, what it waits for, and its CPU time. Empty without
/// `/proc`.
fn threads(lines: &mut Vec<String>) {
    let Ok(tasks) = std::fs::read_dir("/proc/self/task") else {
        return;
    };
    let mut ids: Vec<u64> = tasks
        .filter_map(|task| task.ok()?.file_name().to_str()?.parse().ok())
        .collect();
    ids.sort_unstable();
    for id in ids {
        let read = |what: &str| {
            std::fs::read_to_string(format!("/proc/self/task/{id}/{what}")).unwrap_or_default()
        };
        let stat = read("stat");
        // The name is in brackets and may contain any character.
        let Some((_, after)) = stat.rsplit_once(')') else {
            continue; // the thread has ended
        };
        let fields: Vec<&str> = after.split_whitespace().collect();
        let field = |at: usize| fields.get(at).copied().unwrap_or("?");
        let state = match field(0) {
            "R" => "runs",
            "S" => "waits",
            "D" => "waits for a disk",
            "T" | "t" => "is stopped",
            other => other,
        };
        let mut line = format!("thread {id} {}: {state}", read("comm").trim());
        let location = read("wchan");
        if !matches!(location.trim(), "" | "0") {
            let _infallible = write!(line, " in {}", location.trim());
        }
        let _infallible = write!(line, ", {} user and {} system ticks", field(11), field(12));
        lines.push(line);
    }
}
