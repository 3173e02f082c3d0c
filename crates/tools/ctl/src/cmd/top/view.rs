//! Formats two successive samples as text for people and as JSON for scripts. This module does not access the
//! terminal.

use std::collections::BTreeMap;
use std::time::Duration;

use ferrite_cli::table::column_groups;
use ferrite_client::status_reader;
use ferrite_diagnosis::{Finding, Severity, Topic, Wait, page as metrics};

use super::format::short;
use super::load;
use super::outside::Outside;
use super::sample::{Answer, Member, Metrics, Sample};
use super::witnesses;
use crate::go_text::{self, json_string};

/// The quantile of WAL sync durations that is shown.
const SYNC_PART: f64 = 0.99;

/// Prefix of each problem. The continuation lines of a long one are indented by the length of this prefix.
pub const NOTE: &str = "Note: ";
/// Prefix of each line that needs no action. It is as long as [`NOTE`].
const INFO: &str = "Info: ";
/// Space between two columns.
const GAP: &str = "  ";

const COLUMNS: [&str; 13] = [
    "NAME",
    "ID",
    "ROLE",
    "READ",
    "REQ/S",
    "FSYNC P99",
    "INDEX",
    "BEHIND",
    "DB",
    "IN USE",
    "QUOTA",
    "MEMORY",
    "VERSION",
];

/// Cluster-wide values from both samples.
struct ClusterSummary<'a> {
    cluster: u64,
    leader: Option<&'a Member>,
    term: u64,
    revision: i64,
    index: u64,
    writes: f64,
    entries: f64,
}

fn answers(sample: &Sample) -> impl Iterator<Item = &Answer> {
    sample.members.iter().filter_map(|m| m.answer.as_ref().ok())
}

fn index(answer: &Answer) -> u64 {
    answer
        .status
        .raft_index
        .max(answer.status.raft_applied_index)
}

/// Returns the increase per second. A decrease, as after a restart, counts as zero.
fn rate(before: f64, now: f64, between: Duration) -> f64 {
    let seconds = between.as_secs_f64();
    if seconds > 0.0 {
        ((now - before) / seconds).max(0.0)
    } else {
        0.0
    }
}

fn summary<'a>(before: &Sample, now: &'a Sample) -> ClusterSummary<'a> {
    let newest = status_reader::newest(answers(now).map(|a| &a.status));
    let (term, leader) = newest.map_or((0, 0), |status| (status.raft_term, status.leader));
    let revision = |sample| answers(sample).map(|a| a.revision).max();
    let highest = |sample| answers(sample).map(index).max();
    let between = now.at - before.at;
    let per_second = |before: Option<f64>, now: Option<f64>| match (before, now) {
        (Some(before), Some(now)) => rate(before, now, between),
        _ => 0.0,
    };
    ClusterSummary {
        cluster: newest
            .and_then(|status| status.header.as_ref())
            .map_or(0, |h| h.cluster_id),
        leader: now.members.iter().find(|m| leader != 0 && m.id == leader),
        term,
        revision: revision(now).unwrap_or(0),
        index: highest(now).unwrap_or(0),
        writes: per_second(
            revision(before).map(|r| r as f64),
            revision(now).map(|r| r as f64),
        ),
        entries: per_second(
            highest(before).map(|i| i as f64),
            highest(now).map(|i| i as f64),
        ),
    }
}

/// Returns the member's metrics from both samples.
fn both<'a>(before: &'a Sample, member: &'a Member) -> Option<(&'a Metrics, &'a Metrics)> {
    let now = member.answer.as_ref().ok()?.metrics.as_ref()?;
    let earlier = before
        .members
        .iter()
        .find(|m| m.endpoint == member.endpoint)?;
    Some((earlier.answer.as_ref().ok()?.metrics.as_ref()?, now))
}

fn requests(before: &Sample, now: &Sample, member: &Member) -> Option<f64> {
    let (earlier, later) = both(before, member)?;
    Some(rate(earlier.requests?, later.requests?, now.at - before.at))
}

/// Returns the quantile of WAL sync durations, in seconds.
fn sync(before: &Sample, member: &Member) -> Option<f64> {
    let (earlier, later) = both(before, member)?;
    metrics::quantile(&earlier.syncs, &later.syncs, SYNC_PART)
}

fn role(summary: &ClusterSummary<'_>, answer: &Answer, member: &Member) -> &'static str {
    if summary.leader.is_some_and(|leader| leader.id == member.id) {
        "leader"
    } else if answer.status.is_learner {
        "learner"
    } else {
        "follower"
    }
}

/// Appends the states of the member's waits to its role.
fn with_waits(role: &str, now: &Sample, member: &Member) -> String {
    let states: Vec<_> = now.waits_of(member).map(|wait| &wait.state[..]).collect();
    match states[..] {
        [] => role.to_owned(),
        _ => format!("{role} ({})", states.join(", ")),
    }
}

/// Whether the member is a learner with `--join`, which needs no `member promote`.
fn is_joining(answer: &Answer) -> bool {
    answer.status.is_learner && answer.metrics.as_ref().is_some_and(|m| m.size.is_some())
}

/// Describes the waits of the spares, or else those of all other processes.
fn wait_notes(now: &Sample, of_spares: bool) -> impl Iterator<Item = String> {
    let waits = now
        .waits
        .iter()
        .filter(move |(_, wait)| wait.is_spare() == of_spares);
    let outside = now
        .outside()
        .into_iter()
        .filter(move |process| process.is_spare() == of_spares);
    waits
        .map(|(member, wait)| wait.note(member))
        .chain(outside.map(Outside::note))
}

fn size(bytes: i64) -> String {
    go_text::size(u64::try_from(bytes).unwrap_or(0))
}

fn known(figure: Option<String>) -> String {
    figure.unwrap_or_else(|| "-".to_owned())
}

fn row(
    before: &Sample,
    now: &Sample,
    summary: &ClusterSummary<'_>,
    member: &Member,
) -> Vec<String> {
    let id = if member.id == 0 {
        "-".to_owned()
    } else {
        format!("{:x}", member.id)
    };
    let answer = match &member.answer {
        Ok(answer) => answer,
        Err(_) if now.has_wait(member) => {
            return vec![member.label(), id, with_waits("WAITS", now, member)];
        }
        Err(_) => return vec![member.label(), id, "AWAY".to_owned()],
    };
    let status = &answer.status;
    let memory = answer.metrics.as_ref().and_then(|m| m.resident);
    vec![
        member.label(),
        id,
        with_waits(role(summary, answer, member), now, member),
        match &answer.read {
            Ok(took) => short(*took),
            Err(_) if is_joining(answer) => known(None),
            Err(_) => "FAILS".to_owned(),
        },
        known(requests(before, now, member).map(|r| format!("{r:.0}"))),
        known(sync(before, member).map(|s| short(Duration::from_secs_f64(s)))),
        status.raft_applied_index.to_string(),
        summary
            .index
            .saturating_sub(status.raft_applied_index)
            .to_string(),
        size(status.db_size),
        size(status.db_size_in_use),
        if status.db_size_quota > 0 {
            size(status.db_size_quota)
        } else {
            "-".to_owned()
        },
        known(memory.map(|bytes| go_text::size(bytes as u64))),
        status.version.clone(),
    ]
}

/// The findings that are problems, or else the others. Waits are left to [`wait_notes`].
fn findings(now: &Sample, are_problems: bool) -> impl Iterator<Item = Finding> {
    let all = ferrite_diagnosis::state(&now.facts()).into_iter();
    all.filter(move |it| it.topic != Topic::Wait && (it.severity != Severity::Info) == are_problems)
}

/// Describes each problem in one sentence.
fn problems(now: &Sample) -> Vec<String> {
    let mut notes = Vec::from_iter(findings(now, true).map(|it| it.to_string()));
    for (endpoint, id) in &now.foreign {
        notes.push(format!(
            "the endpoints belong to different clusters: {endpoint} has the cluster ID {id:x}, and is not shown"
        ));
    }
    for member in &now.members {
        match &member.answer {
            Err(_) if now.has_wait(member) || member.endpoint.is_empty() => {}
            Err(why) if member.name.is_empty() => notes.push(format!("{}: {why}", member.endpoint)),
            Err(why) => notes.push(format!("{} ({}): {why}", member.name, member.endpoint)),
            Ok(answer) if is_joining(answer) => {}
            Ok(answer) => {
                let unread = answer.read.as_ref().err();
                notes.extend(
                    unread.map(|why| format!("{} cannot be read from: {why}", member.label())),
                );
            }
        }
    }
    notes.extend(wait_notes(now, false));
    notes
}

/// Describes what goes on in the members, and what they do not tell.
fn infos(now: &Sample) -> Vec<String> {
    let mut infos: Vec<_> = wait_notes(now, true).collect();
    infos.extend(findings(now, false).map(|it| it.to_string()));
    for witness in now.witnesses.iter().filter(|w| w.is_connected.is_none()) {
        infos.push(format!(
            "the witness {} is {}",
            witness.name,
            witness.state()
        ));
    }
    if now.members.is_empty() && !now.witnesses.is_empty() {
        infos.push("a witness tells only its own state: add a member to --endpoints".to_owned());
    }
    let mut without_load = BTreeMap::<&str, Vec<String>>::new();
    for member in &now.members {
        let Ok(answer) = &member.answer else { continue };
        if let Some(metrics) = &answer.metrics {
            infos.extend(metrics.database.infos(&member.label(), now.unix_time));
        }
        if let Some(Err(why)) = &answer.load {
            without_load.entry(why).or_default().push(member.label());
        }
    }
    for (why, members) in without_load {
        infos.push(format!(
            "who loads {} is not available: {why}",
            members.join(", ")
        ));
    }
    infos
}

/// Formats the samples for people: a summary line, a table, and the problems. With a `width`, the table has several
/// parts if it does not fit, and long notes are broken.
pub fn text(before: &Sample, now: &Sample, width: Option<usize>) -> String {
    let summary = summary(before, now);
    let leader = match summary.leader {
        Some(leader) => leader.label(),
        None if now.members.is_empty() && !now.witnesses.is_empty() => "unknown".to_owned(),
        None => "NONE".to_owned(),
    };
    let problems = problems(now);
    let copies = if findings(now, true).any(|it| it.topic == Topic::OneCopy) {
        "   ONE COPY"
    } else {
        ""
    };
    let size = now.size().map(|size| format!("   size {size}"));
    let mut out = format!(
        "cluster {:x}   {} of {} members answer   leader {leader}   term {}   revision {}{}\n\
         writes {:.1}/s   log entries {:.1}/s{copies}\n\n",
        summary.cluster,
        now.answering(),
        now.members.len() + now.witnesses.len(),
        summary.term,
        summary.revision,
        size.unwrap_or_default(),
        summary.writes,
        summary.entries,
    );
    let mut rows = vec![COLUMNS.map(str::to_owned).to_vec()];
    rows.extend(
        now.members
            .iter()
            .map(|member| row(before, now, &summary, member)),
    );
    rows.extend(now.witnesses.iter().map(witnesses::row));
    rows.extend(now.outside().into_iter().map(Outside::row));
    let widest = |column: usize| {
        let cells = rows.iter().filter_map(|row| row.get(column));
        cells.map(|cell| cell.chars().count()).max().unwrap_or(0)
    };
    let widths: Vec<usize> = (0..COLUMNS.len()).map(widest).collect();
    // The last column needs no gap after it.
    let limit = width.map_or(usize::MAX, |width| width + GAP.len());
    let parts = column_groups(&widths, GAP.len(), limit);
    for (number, columns) in parts.iter().enumerate() {
        if number > 0 {
            out.push('\n');
        }
        for row in &rows {
            let cells = columns.iter().filter_map(|&column| {
                let width = widths.get(column).copied().unwrap_or(0);
                row.get(column).map(|cell| format!("{cell:width$}"))
            });
            let cells: Vec<String> = cells.collect();
            out.push_str(cells.join(GAP).trim_end());
            out.push('\n');
        }
    }
    let notes = problems.into_iter().map(|note| format!("{NOTE}{note}"));
    let notes: Vec<_> = notes
        .chain(infos(now).iter().map(|info| format!("{INFO}{info}")))
        .collect();
    if !notes.is_empty() {
        out.push('\n');
    }
    for note in notes {
        let lines = match width {
            Some(width) => ferrite_cli::wrap(&note, width, NOTE.len()),
            None => vec![note],
        };
        for line in lines {
            out.push_str(&line);
            out.push('\n');
        }
    }
    out
}

fn number(figure: Option<f64>) -> String {
    figure.map_or_else(|| "null".to_owned(), |figure| format!("{figure:.6}"))
}

/// Formats the samples for scripts: one JSON object on one line. IDs are hexadecimal, as in other output.
pub fn json(before: &Sample, now: &Sample, rows: usize) -> String {
    let summary = summary(before, now);
    let members: Vec<String> = now
        .members
        .iter()
        .map(|member| member_json(before, now, &summary, member))
        .chain(now.witnesses.iter().map(witnesses::json))
        .collect();
    let notes: Vec<String> = problems(now).iter().map(|note| json_string(note)).collect();
    let waits: Vec<String> = now
        .waits
        .iter()
        .map(|(member, wait)| wait_json(member, wait))
        .collect();
    let outside: Vec<String> = now.outside().into_iter().map(Outside::json).collect();
    let infos: Vec<String> = infos(now).iter().map(|info| json_string(info)).collect();
    format!(
        "{{\"cluster\":\"{:x}\",\"leader\":{},\"term\":{},\"revision\":{},\"writesPerSecond\":{:.3},\
         \"entriesPerSecond\":{:.3},\"members\":[{}],\"load\":{},\"waits\":[{}],\
         \"size\":{},\"outside\":[{}],\"infos\":[{}],\"notes\":[{}]}}\n",
        summary.cluster,
        summary
            .leader
            .map_or("null".to_owned(), |l| json_string(&l.label())),
        summary.term,
        summary.revision,
        summary.writes,
        summary.entries,
        members.join(","),
        now.load(rows)
            .map_or("null".to_owned(), |all| load::json(&all)),
        waits.join(","),
        now.size()
            .map_or("null".to_owned(), |size| size.to_string()),
        outside.join(","),
        infos.join(","),
        notes.join(","),
    )
}

fn wait_json(member: &str, wait: &Wait) -> String {
    format!(
        "{{\"member\":{},\"state\":{},\"reason\":{},\"wayOut\":{}}}",
        json_string(member),
        json_string(&wait.state),
        json_string(&wait.reason),
        json_string(&wait.way_out),
    )
}

fn member_json(
    before: &Sample,
    now: &Sample,
    summary: &ClusterSummary<'_>,
    member: &Member,
) -> String {
    let start = format!(
        "{{\"name\":{},\"id\":\"{:x}\",\"endpoint\":{}",
        json_string(&member.name),
        member.id,
        json_string(&member.endpoint)
    );
    let answer = match &member.answer {
        Ok(answer) => answer,
        Err(why) => return format!("{start},\"answers\":false,\"error\":{}}}", json_string(why)),
    };
    let status = &answer.status;
    let read = answer.read.as_ref().ok().map(Duration::as_secs_f64);
    let memory = answer.metrics.as_ref().and_then(|m| m.resident);
    format!(
        "{start},\"answers\":true,\"role\":\"{}\",\"readSeconds\":{},\"requestsPerSecond\":{},\
         \"fsyncP99Seconds\":{},\"appliedIndex\":{},\"behind\":{},\"dbSize\":{},\"dbSizeInUse\":{},\
         \"dbSizeQuota\":{},\"memoryBytes\":{},\"version\":{}}}",
        role(summary, answer, member),
        number(read),
        number(requests(before, now, member)),
        number(sync(before, member)),
        status.raft_applied_index,
        summary.index.saturating_sub(status.raft_applied_index),
        status.db_size,
        status.db_size_in_use,
        status.db_size_quota,
        memory.map_or("null".to_owned(), |bytes| format!("{bytes:.0}")),
        json_string(&status.version),
    )
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use ferrite_client::pb;

    use super::*;

    fn member(name: &str, id: u64, applied: u64, revision: i64, requests: f64) -> Member {
        Member {
            name: name.to_owned(),
            id,
            endpoint: format!("http://{name}:2379"),
            answer: Ok(Answer {
                status: pb::StatusResponse {
                    header: Some(pb::ResponseHeader {
                        cluster_id: 0xabc,
                        member_id: id,
                        revision,
                        raft_term: 4,
                    }),
                    version: "3.7.5".to_owned(),
                    db_size: 20_480,
                    db_size_in_use: 16_384,
                    db_size_quota: 2_147_483_648,
                    leader: 1,
                    raft_index: applied,
                    raft_term: 4,
                    raft_applied_index: applied,
                    ..Default::default()
                },
                read: Ok(Duration::from_micros(1234)),
                revision,
                metrics: Some(Metrics {
                    requests: Some(requests),
                    syncs: vec![(0.001, requests), (f64::INFINITY, requests)],
                    resident: Some(3e7),
                    ..Metrics::default()
                }),
                load: None,
            }),
        }
    }

    fn looks() -> (Sample, Sample) {
        let at = Instant::now();
        let before = Sample {
            at,
            unix_time: 0,
            waits: Vec::new(),
            list: Vec::new(),
            witnesses: Vec::new(),
            foreign: Vec::new(),
            members: vec![member("a", 1, 100, 10, 50.0), member("b", 2, 100, 10, 0.0)],
        };
        let now = Sample {
            at: at + Duration::from_secs(2),
            unix_time: 2,
            waits: Vec::new(),
            list: Vec::new(),
            witnesses: Vec::new(),
            foreign: Vec::new(),
            members: vec![
                member("a", 1, 300, 110, 150.0),
                member("b", 2, 290, 110, 0.0),
            ],
        };
        (before, now)
    }

    #[test]
    fn top_prints_a_table() {
        let (before, mut now) = looks();
        assert_eq!(
            text(&before, &now, None),
            "cluster abc   2 of 2 members answer   leader a   term 4   revision 110\n\
             writes 50.0/s   log entries 100.0/s\n\
             \n\
             NAME  ID  ROLE      READ   REQ/S  FSYNC P99  INDEX  BEHIND  DB     IN USE  QUOTA   MEMORY  VERSION\n\
             a     1   leader    1.2ms  50     1.0ms      300    0       20 kB  16 kB   2.1 GB  30 MB   3.7.5\n\
             b     2   follower  1.2ms  0      -          290    10      20 kB  16 kB   2.1 GB  30 MB   3.7.5\n"
        );
        now.members[0].answer = Err("connection refused".to_owned());
        let narrow = text(&before, &now, Some(60));
        assert!(
            narrow.lines().skip(2).all(|line| line.len() <= 60),
            "{narrow}"
        );
        assert!(narrow.matches("NAME ").count() > 1, "{narrow}");
        assert!(
            narrow.contains("\n      "),
            "notes continue below their text: {narrow}"
        );
        let text = text(&before, &now, None);
        assert!(text.contains("1 of 2 members answer   leader a"), "{text}");
        assert!(text.contains("\na     1   AWAY\n"), "{text}");
        assert!(
            text.contains("Note: 1 of 2 members did not answer: the cluster has a leader"),
            "{text}"
        );
        assert!(
            text.contains("Note: a (http://a:2379): connection refused\n"),
            "{text}"
        );
    }

    #[test]
    fn a_process_outside_is_shown_as_the_leader_reports_it() {
        let (before, mut now) = looks();
        now.members.reverse();
        for (member, state) in now.members.iter_mut().zip(["join", "spare"]) {
            let page = format!(
                "ferrite_outside_member{{name=\"c\x1b[J\",peer_urls=\"u\",reason=\"full\",state=\"{state}\"}} 1"
            );
            let answer = member.answer.as_mut().expect("an answer");
            answer.metrics.get_or_insert_default().outside = Outside::all_on(&page);
        }
        let text = text(&before, &now, None);
        let end = "\nc [J  -   outside (spare)\n\nInfo: c [J (u) waits outside the cluster (spare): full\n";
        assert!(text.ends_with(end), "{text}");
    }

    #[test]
    fn top_prints_one_json_object() {
        let (before, mut now) = looks();
        now.members[1].answer = Err("gone \"away\"".to_owned());
        let json: String = json(&before, &now, 5);
        assert!(
            json.starts_with(
                "{\"cluster\":\"abc\",\"leader\":\"a\",\"term\":4,\"revision\":110,\
                 \"writesPerSecond\":50.000,\"entriesPerSecond\":100.000,\"members\":[{\"name\":\"a\",\
                 \"id\":\"1\",\"endpoint\":\"http://a:2379\",\"answers\":true,\"role\":\"leader\",\
                 \"readSeconds\":0.001234,\"requestsPerSecond\":50.000000,\"fsyncP99Seconds\":0.001000,"
            ),
            "{json}"
        );
        assert!(
            json.contains(
                "{\"name\":\"b\",\"id\":\"2\",\"endpoint\":\"http://b:2379\",\"answers\":false,\
                 \"error\":\"gone \\\"away\\\"\"}"
            ),
            "{json}"
        );
        assert!(json.ends_with("]}\n") && json.lines().count() == 1);
    }
}
