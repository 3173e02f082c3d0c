//! What keeps a cluster from being ready for production.

use std::collections::BTreeMap;

use ferrite_go_text::size;

use crate::Severity::{Critical, Info, Warning};
use crate::finding::Findings;
use crate::{Facts, Finding, Member, Report, Severity, Topic};

const DAY_SECONDS: u64 = 86_400;
/// Days before its end from which a certificate is a warning, and from which it is critical. The alerts have the same.
const CERTIFICATE_DAYS: [u64; 2] = [14, 2];
/// A sync that takes longer than the default interval of heartbeats is slow.
const SLOW_SYNC_SECONDS: f64 = 0.1;
/// The election timeout should be ten round trips. A bucket of the histogram overstates a round trip by up to two.
const ROUND_TRIPS_MIN: f64 = 5.0;
/// More revisions than this are no history that a client compacts.
const REVISIONS_MAX: i64 = 1_000_000;

/// Flags that no member should have, with what they risk.
const UNSAFE_FLAGS: [(&str, Severity, &str); 3] = [
    (
        "unsafe-no-fsync",
        Critical,
        "a power failure loses acknowledged writes",
    ),
    (
        "force-new-cluster",
        Warning,
        "a later start may remove the other members",
    ),
    (
        "auto-init",
        Warning,
        "members that start without their volumes can form a second, empty cluster",
    ),
];

/// Flags that should be the same on all members.
const SHARED_FLAGS: [&str; 8] = [
    "heartbeat-interval",
    "election-timeout",
    "max-request-bytes",
    "max-txn-ops",
    "auto-compaction-retention",
    "hold-cluster-version",
    "limits-file",
    "audit-log",
];

/// Returns the problems of a cluster's set-up, worst first.
pub fn setup(facts: &Facts) -> Vec<Finding> {
    let mut found = Findings::default();
    if facts.answers().next().is_some() {
        voters(facts, &mut found);
    }
    flags(facts, &mut found);
    history(facts, &mut found);
    access(facts, &mut found);
    for (member, report) in facts.reports() {
        machine(member, report, &mut found);
        certificates(&member.name, report, facts.unix_time, &mut found);
    }
    if let Some(who) = names(facts, |it| it.report.is_none()) {
        let cause = format!(
            "the metrics of {who} are not available, so links, disks and settings were not checked"
        );
        found.add(
            (Warning, Topic::Link),
            cause,
            "let this client reach /metrics at the client URLs",
        );
    }
    if let Some(who) = names(facts, |it| {
        it.report.as_ref().is_some_and(|it| it.settings.is_empty())
    }) {
        let cause = format!(
            "the flags and certificates of {who} were not checked, because etcd does not tell them"
        );
        found.add((Info, Topic::Setting), cause, "check them by hand");
    }
    found.worst_first()
}

/// The names of the members that have answered and meet a condition, if there are any.
fn names(facts: &Facts, meets: impl Fn(&Member) -> bool) -> Option<String> {
    let members = facts.answers().filter(|(member, _)| meets(member));
    let names = Vec::from_iter(members.map(|(member, _)| &member.name[..]));
    (!names.is_empty()).then(|| names.join(", "))
}

fn voters(facts: &Facts, found: &mut Findings) {
    match facts.voters() {
        voters @ ..3 => found.add(
            (Warning, Topic::Quorum),
            format!("the cluster has {voters} of the 3 voters that it needs to survive a loss"),
            "add members",
        ),
        voters if voters % 2 == 0 => found.add(
            (Info, Topic::Quorum),
            format!("{voters} voters survive no more losses than {}", voters - 1),
            "add or remove one",
        ),
        _ => {}
    }
}

fn flags(facts: &Facts, found: &mut Findings) {
    for (flag, severity, risk) in UNSAFE_FLAGS {
        if let Some(who) = names(facts, |it| it.setting(flag) == Some("true")) {
            let cause = format!("--{flag} is set on {who}: {risk}");
            found.add((severity, Topic::Setting), cause, "remove the flag");
        }
    }
    let mut compare = |flag: &str, value_of: &dyn Fn(&Member) -> Option<String>| {
        let values = (facts.members.iter()).filter_map(|it| Some((&it.name, value_of(it)?)));
        let values = BTreeMap::from_iter(values);
        if values.values().min() != values.values().max() {
            let values =
                Vec::from_iter(values.iter().map(|(name, value)| format!("{name} {value}")));
            let cause = format!("--{flag} differs: {}", values.join(", "));
            found.add(
                (Warning, Topic::Setting),
                cause,
                "give all members the same value",
            );
        }
    };
    compare("quota-backend-bytes", &|it| Some(it.quota()?.to_string()));
    for flag in SHARED_FLAGS {
        compare(flag, &|it| it.setting(flag).map(str::to_owned));
    }
    let lists_too_few = |member: &Member| {
        let listed = member
            .setting("initial-cluster")
            .and_then(|it| it.parse().ok());
        listed.is_some_and(|listed: usize| listed < facts.members.len() + facts.witnesses.len())
    };
    if let Some(who) = names(facts, lists_too_few) {
        let cause = format!(
            "--initial-cluster of {who} lacks members, which it needs after the loss of its data"
        );
        found.add(
            (Info, Topic::Setting),
            cause,
            "list all members, or use --join",
        );
    }
}

fn history(facts: &Facts, found: &mut Findings) {
    let retention = |it: &Member| {
        it.setting("auto-compaction-retention")
            .map(|it| it != "off")
    };
    let revisions = facts
        .answers()
        .filter_map(|(_, it)| Some(it.header?.revision));
    let compacted = facts.reports().filter_map(|(_, it)| it.compacted).max();
    let Some((revision, compacted)) = revisions.max().zip(compacted) else {
        return;
    };
    let is_off = facts.answers().all(|(it, _)| retention(it) == Some(false));
    let is_on = facts.members.iter().any(|it| retention(it) == Some(true));
    let kept = revision - compacted.max(0);
    if !is_on && (kept > REVISIONS_MAX || (is_off && compacted <= 0)) {
        found.add(
            (Warning, Topic::History),
            format!("nothing compacts the history, so the database grows until it refuses writes (revisions kept: {kept})"),
            "set --auto-compaction-retention, unless a client such as Kubernetes compacts",
        );
    }
}

fn access(facts: &Facts, found: &mut Findings) {
    let is_plain = |urls: &[String]| urls.iter().any(|url| url.starts_with("http://"));
    // A member of etcd tells only its URLs.
    let lacks = |member: &Member, flag: &str, urls: &[String]| {
        member
            .setting(flag)
            .map_or(is_plain(urls), |it| it == "false")
    };
    if let Some(who) = names(facts, |it| {
        lacks(it, "peer-client-cert-auth", &it.listed.peer_urls)
    }) {
        found.add(
            (Warning, Topic::Access),
            format!(
                "anyone who can connect to the peer port of {who} has full control of the cluster"
            ),
            "use https peer URLs with --cluster-secret-file, or with --peer-client-cert-auth",
        );
    }
    let is_open = |it: &Member| lacks(it, "client-cert-auth", &it.listed.client_urls);
    match (facts.has_authentication, names(facts, is_open)) {
        (Some(false), Some(who)) => found.add(
            (Warning, Topic::Access),
            format!(
                "anyone who can connect to the client port of {who} can read and change every key"
            ),
            "add users and run \"etcdctl auth enable\", or set --client-cert-auth",
        ),
        (None, Some(_)) => found.add(
            (Info, Topic::Access),
            "no member has told whether authentication is enabled",
            "run \"etcdctl auth status\" when there is a quorum",
        ),
        _ => {}
    }
    if let Some(who) = names(facts, |it| is_plain(&it.listed.client_urls)) {
        let cause =
            format!("clients reach {who} without TLS, so the network shows values and passwords");
        found.add((Warning, Topic::Access), cause, "use https client URLs");
    }
    for (flag, lack) in [
        ("limits-file", "limits for its clients"),
        ("audit-log", "audit log"),
    ] {
        if facts.has_authentication == Some(true)
            && facts
                .answers()
                .all(|(it, _)| it.setting(flag) == Some("off"))
        {
            let remedy = format!("set --{flag} if it serves several applications");
            found.add(
                (Info, Topic::Access),
                format!("the cluster has no {lack}"),
                remedy,
            );
        }
    }
}

fn machine(member: &Member, report: &Report, found: &mut Findings) {
    let name = &member.name;
    if let Some(seconds) = report.sync_seconds.filter(|it| *it > SLOW_SYNC_SECONDS) {
        let cause = format!(
            "one in a hundred syncs of {name} has taken up to {:.0} ms",
            seconds * 1e3
        );
        found.add(
            (Info, Topic::Disk),
            cause,
            "give it a faster disk, or one of its own",
        );
    }
    if let Some((free, status)) = report.free_bytes.zip(member.status.as_ref())
        && free < status.db_size as f64
    {
        let (free, database) = (size(free as u64), size(status.db_size.unsigned_abs()));
        let cause = format!(
            "the disk of {name} has {free} to spare, and a repair needs a second copy of {database}"
        );
        found.add((Warning, Topic::Space), cause, "free or add space");
    }
    if let Some(part) = report.index_part.filter(|it| *it > 0.5) {
        let cause = format!(
            "the key index of {name} takes {:.0} % of its memory limit",
            part * 1e2
        );
        found.add(
            (Warning, Topic::Space),
            cause,
            "compact the history, or give it more memory",
        );
    }
    let timeout = member
        .setting("election-timeout")
        .and_then(|it| it.parse::<f64>().ok());
    if let Some((timeout, seconds)) = timeout.zip(report.round_trip_seconds)
        && timeout < ROUND_TRIPS_MIN * seconds * 1e3
    {
        let cause = format!(
            "a round trip from {name} takes up to {:.0} ms, and its election timeout is {timeout} ms",
            seconds * 1e3
        );
        found.add(
            (Warning, Topic::Setting),
            cause,
            "raise --election-timeout to ten round trips",
        );
    }
    if report.has_invalid_limits && member.setting("limits-file") == Some("on") {
        let cause = format!("the limits file of {name} is invalid, so it cannot start again");
        found.add(
            (Warning, Topic::Setting),
            cause,
            "correct the line that its log names",
        );
    }
}

fn certificates(name: &str, report: &Report, now: u64, found: &mut Findings) {
    let [soon, urgent] = CERTIFICATE_DAYS;
    for (file, end) in &report.certificates {
        let (severity, when) = match end.checked_sub(now).map(|left| left / DAY_SECONDS) {
            None => (Critical, "has ended".to_owned()),
            Some(days) if days < urgent => (Critical, format!("ends within {urgent} days")),
            Some(days) if days < soon => (Warning, format!("ends in {days} days")),
            Some(_) => continue,
        };
        let cause = format!("the certificate {file} of {name} {when}");
        found.add(
            (severity, Topic::Certificate),
            cause,
            "copy a new one over it; no restart is needed",
        );
    }
}
