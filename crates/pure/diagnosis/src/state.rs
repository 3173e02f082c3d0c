//! What is wrong with a cluster now.

use std::collections::BTreeSet;

use ferrite_go_text::size;
use ferrite_proto::etcdserverpb::StatusResponse;

use crate::Severity::{Critical, Info, Warning};
use crate::finding::Findings;
use crate::{Facts, Finding, Member, Report, Topic, Witness};

/// Database size, in percent of the quota, from which a warning is given.
const FULL_PERCENT: i64 = 80;
const REPLACE: &str = "remove the member, empty its data directory, and add it again";
const CHECK_PEERS: &str = "check the network between the peer URLs";

/// Returns the problems of a running cluster, worst first.
pub fn state(facts: &Facts) -> Vec<Finding> {
    let mut found = Findings::default();
    if facts.has_one_copy() {
        let cause = "writes have ONE COPY: the witness stands in for a member with data that is away or behind";
        found.add((Critical, Topic::OneCopy), cause, "bring that member back");
    }
    quorum(facts, &mut found);
    for witness in &facts.witnesses {
        of_witness(facts, witness, &mut found);
    }
    leadership(facts, &mut found);
    links(facts, &mut found);
    for member in &facts.members {
        match &member.status {
            Some(status) => of_status(facts, member, status, &mut found),
            None => of_silence(member, &mut found),
        }
        if let Some(report) = &member.report {
            of_report(&member.name, report, &mut found);
        }
    }
    hashes(facts, &mut found);
    let versions = BTreeSet::from_iter(facts.answers().map(|(_, status)| &status.version[..]));
    if versions.len() > 1 {
        let versions = Vec::from_iter(versions).join(", ");
        let cause = format!("the members run different versions ({versions})");
        found.add((Warning, Topic::Version), cause, "finish the upgrade");
    }
    found.worst_first()
}

fn quorum(facts: &Facts, found: &mut Findings) {
    const START: &str = "start the missing members";
    const CLIENT: &str = "check --endpoints, the flags for TLS, and the network to the client URLs";
    let (asked, answering) = (facts.members.len(), facts.answers().count());
    let away = facts.voting_witnesses().filter(|it| it.is_away()).count();
    let silent = asked - answering + away;
    if silent == 0 || asked == 0 {
        return;
    }
    if answering == 0 && facts.members.iter().any(is_unled) {
        let cause = "no member answered: there is no quorum, and a login needs one";
        return found.add((Critical, Topic::Quorum), cause, START);
    }
    if answering == 0 {
        // The cause may be this client's configuration, so say nothing about the cluster.
        let cause = format!(
            "none of {asked} members answered this client, so the state of the cluster is unknown"
        );
        return found.add((Critical, Topic::Quorum), cause, CLIENT);
    }
    let (witnesses, voters) = (facts.voting_witnesses().count(), facts.voters());
    let standing = facts.answers().filter(|(it, _)| !it.is_learner()).count() + witnesses - away;
    let quorum = voters / 2 + 1;
    // A leader without a quorum steps down within an election timeout, so a known leader means that a quorum is running.
    let is_led = facts.members.iter().any(Member::knows_leader);
    let (severity, result, remedy) = match standing.checked_sub(quorum) {
        None if is_led => (
            Warning,
            "the cluster has a leader, so it probably works, and only this client cannot reach them".to_owned(),
            CLIENT,
        ),
        None => (
            Critical,
            format!("no quorum: {quorum} of {voters} are needed, nothing can be written"),
            START,
        ),
        Some(_) if !is_led && !facts.witnesses.is_empty() => (
            Critical,
            "without a leader nothing can be written, and the witness elects no member that lacks writes".to_owned(),
            START,
        ),
        Some(0) => (Warning, "the next loss stops all writes".to_owned(), START),
        Some(spare) => (Warning, format!("{spare} more may be lost before writes stop"), START),
    };
    let cause = format!(
        "{silent} of {} members did not answer: {result}",
        asked + witnesses
    );
    found.add((severity, Topic::Quorum), cause, remedy);
}

fn of_witness(facts: &Facts, witness: &Witness, found: &mut Findings) {
    let (name, kind) = (&witness.name, (Warning, Topic::Witness));
    if witness.is_false {
        let cause = format!(
            "another program runs under the ID of the witness {name}, and counts for no quorum"
        );
        found.add(kind, cause, "stop it, and give that machine a new ID");
    } else if witness.is_stalled {
        let cause = format!(
            "the disk of the witness {name} does not answer, so it can neither vote nor stand in for a member"
        );
        found.add(kind, cause, "check that disk");
    } else if witness.is_away() {
        let remedy = "check that it runs, and the network between the peer URLs. Its log tells if its disk hangs";
        found.add(kind, format!("the witness {name} is not connected"), remedy);
    } else if !witness.cut_off_from.is_empty() {
        let members = witness.cut_off_from.join(", ");
        let cause = format!("the witness {name} is not connected to {members}");
        found.add(kind, cause, CHECK_PEERS);
    }
    if witness.is_learner {
        learner(facts, name, witness.id, found);
    }
}

fn learner(facts: &Facts, name: &str, id: u64, found: &mut Findings) {
    match facts.reports().any(|(_, report)| report.joins) {
        true => found.add(
            (Info, Topic::Learner),
            format!("{name} is a learner with --join"),
            "the leader promotes it",
        ),
        false => found.add(
            (Warning, Topic::Learner),
            format!("{name} is a learner and has no vote"),
            format!("\"etcdctl member promote {id:x}\" once it has caught up"),
        ),
    }
}

/// Without a quorum, a client cannot log in, and only the metrics tell the state.
fn is_unled(member: &Member) -> bool {
    match (&member.status, &member.report) {
        (Some(status), _) => status.leader == 0,
        (None, Some(report)) => !report.has_leader && report.waits.is_empty(),
        (None, None) => false,
    }
}

fn leadership(facts: &Facts, found: &mut Findings) {
    let unled = Vec::from_iter(
        facts
            .members
            .iter()
            .filter(|it| is_unled(it))
            .map(|it| &it.name[..]),
    );
    if !unled.is_empty() {
        let is_led = facts.members.iter().any(Member::knows_leader);
        found.add(
            (if is_led { Warning } else { Critical }, Topic::Leader),
            format!(
                "{} knows no leader: an election is going on, or it does not reach the others at their peer URLs",
                unled.join(", ")
            ),
            "if that lasts, check that the others run, and the network between them",
        );
    }
    let leaders = facts.answers().map(|(_, status)| status.leader);
    let leaders = BTreeSet::from_iter(leaders.filter(|id| *id != 0));
    if leaders.len() > 1 {
        let leaders = Vec::from_iter(leaders.iter().map(|id| format!("{id:x}"))).join(", ");
        found.add(
            (Warning, Topic::Leader),
            format!("the members name different leaders ({leaders}): an election has just been, or these endpoints are of several clusters"),
            "ask again",
        );
    }
    let clusters = (facts.answers()).filter_map(|(_, status)| Some(status.header?.cluster_id));
    if BTreeSet::from_iter(clusters).len() > 1 {
        let cause = "the endpoints belong to different clusters";
        found.add(
            (Critical, Topic::Clusters),
            cause,
            "take the others out of --endpoints",
        );
    }
}

fn links(facts: &Facts, found: &mut Findings) {
    for (from, to) in facts.missing_links() {
        let error = (from.report.as_ref()).and_then(|it| it.link_errors.get(&to.listed.id));
        let error = error.map(|it| format!(": {it}")).unwrap_or_default();
        found.add(
            (Warning, Topic::Link),
            format!(
                "{} is not connected to {}, although both run{error}",
                from.name, to.name
            ),
            format!(
                "check the network to {}, and that each trusts the other's peer certificate",
                to.listed.peer_urls.join(", ")
            ),
        );
    }
}

fn of_silence(member: &Member, found: &mut Findings) {
    let waits = (member.report.as_ref()).is_some_and(|it| !it.waits.is_empty());
    if member.is_unstarted() {
        let pb = &member.listed;
        found.add(
            (Warning, Topic::Silence),
            format!(
                "a member with the peer URL {} was added and has not started",
                pb.peer_urls.join(", ")
            ),
            format!("start it, or run \"etcdctl member remove {:x}\"", pb.id),
        );
    } else if !member.error.is_empty() && !waits && !is_unled(member) {
        found.add(
            (Warning, Topic::Silence),
            format!("{} does not answer: {}", member.name, member.error),
            "check that it runs, and that this client reaches it",
        );
    }
}

fn of_status(facts: &Facts, member: &Member, status: &StatusResponse, found: &mut Findings) {
    let name = &member.name;
    for error in &status.errors {
        let remedy = match error {
            _ if error.contains("NOSPACE") => "compact, defrag, then \"etcdctl alarm disarm\"",
            _ if error.contains("CORRUPT") => REPLACE,
            // `leadership` reports it.
            _ if error.contains("no leader") => continue,
            _ => "read its log",
        };
        let cause = format!("{name} says: {}", error.trim_end());
        found.add((Critical, Topic::Alarm), cause, remedy);
    }
    if let Some(behind) = facts.lag(status) {
        found.add(
            (Warning, Topic::Lag),
            format!("{name} is {behind} entries behind: its disk or its network is slow, or it has just started"),
            "wait until it has caught up",
        );
    } else if member.serves == Some(false) && status.leader != 0 {
        found.add(
            (Warning, Topic::Lag),
            format!("{name} has not served a linearizable read in time: it is behind, or this user is refused"),
            "wait until it has caught up, or pass --user",
        );
    }
    if status.is_learner {
        learner(facts, name, member.listed.id, found);
    }
    if let Some(quota) = member.quota().filter(|it| *it > 0)
        && status.db_size >= quota / 100 * FULL_PERCENT
    {
        let [used, quota] = [status.db_size, quota].map(|it| size(it.unsigned_abs()));
        found.add(
            (Warning, Topic::Space),
            format!("{name} holds {used} of the {quota} its database may take"),
            "compact and defrag, or raise --quota-backend-bytes",
        );
    }
}

fn of_report(name: &str, report: &Report, found: &mut Findings) {
    const HEALING: &str = "its /readyz tells what the repair waits for";
    for wait in &report.waits {
        let severity = if wait.is_spare() { Info } else { Warning };
        found.add((severity, Topic::Wait), wait.cause(name), wait.remedy());
    }
    if report.has_hanging_disk() {
        let seconds = report.log_busy_seconds;
        let cause = format!(
            "a write to the log of {name} has lasted {seconds:.0} s, so it counts for no quorum"
        );
        found.add((Critical, Topic::Disk), cause, "check that disk");
    }
    if report.data_differs {
        let cause = format!("the data of {name} differs from that of another member");
        found.add((Critical, Topic::Data), cause, HEALING);
    }
    if report.is_damaged {
        let cause = format!("{name} has a damaged database, which waits for its repair");
        found.add((Critical, Topic::Data), cause, HEALING);
    }
    if let files @ 1.. = report.damaged_files {
        let noun = if files == 1 { "file" } else { "files" };
        let cause = format!("the last scrub of {name} found {files} damaged {noun}");
        found.add(
            (Warning, Topic::Data),
            cause,
            "its log names them; check that disk",
        );
    }
}

fn hashes(facts: &Facts, found: &mut Findings) {
    let mut known = Vec::new();
    for member in &facts.members {
        match &member.hash {
            Some(Ok(hash)) => known.push((&member.name, hash)),
            Some(Err(why)) => found.add(
                // A compaction may pass the revision at any time.
                (if why.contains("compacted") { Info } else { Warning }, Topic::Data),
                format!("the data of {} was not compared: {why}", member.name),
                "run the check again as a user with the role root, or with a longer --command-timeout",
            ),
            None => {}
        }
    }
    let position = |hash: &crate::Hash| (hash.revision, hash.compacted);
    known.sort_by_key(|(_, hash)| position(hash));
    for group in known.chunk_by(|a, b| position(a.1) == position(b.1)) {
        if group.iter().any(|(_, it)| it.value != group[0].1.value) {
            let hashes = group
                .iter()
                .map(|(name, it)| format!("{name} {}", it.value));
            let (hashes, revision) = (Vec::from_iter(hashes).join(", "), group[0].1.revision);
            found.add(
                (Critical, Topic::Data),
                format!("the members hold different data at revision {revision}: {hashes}"),
                format!("find the member that is wrong, then {REPLACE}"),
            );
        }
    }
}
