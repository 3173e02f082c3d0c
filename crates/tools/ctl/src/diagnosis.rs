//! Describes a cluster's problems in words, based on the status of its members.

use std::collections::BTreeSet;

use ferrite_client::pb;
use ferrite_client::status::leads;

use crate::go_text;
use crate::output::EndpointResponse;
use crate::witness::Witness;

/// A member lags if it is more than this number of entries behind. Smaller differences are normal, because the
/// members are not queried at the same instant.
const LAG_MAX: u64 = 5000;
/// Database size, in percent of the quota, from which a warning is given.
const FULL_PERCENT: i64 = 80;
/// The sentence for writes that only one member has.
pub const ONE_COPY: &str = "writes have ONE COPY: the witness stands in for a member with data that is away or behind; bring that member back";
/// The sentence for endpoints with different cluster IDs.
pub const SEVERAL_CLUSTERS: &str = "the endpoints belong to different clusters";

/// Returns one sentence for each problem. `asked` is the number of members that were queried, `answers` the responses
/// that arrived. Witnesses are not queried.
pub fn diagnose(
    asked: usize,
    answers: &[EndpointResponse<pb::StatusResponse>],
    witnesses: &[Witness],
) -> Vec<String> {
    let mut found = Vec::new();
    if has_one_copy(asked, answers, witnesses) {
        found.push(ONE_COPY.to_owned());
    }
    quorum(asked, answers, witnesses, &mut found);
    for witness in witnesses {
        of_witness(witness, &mut found);
    }
    leadership(answers, &mut found);
    let newest = answers.iter().map(|a| a.response.raft_index).max();
    for EndpointResponse { endpoint, response } in answers {
        of_member(endpoint, response, newest.unwrap_or(0), &mut found);
    }
    let versions: BTreeSet<&str> = answers.iter().map(|a| &a.response.version[..]).collect();
    if versions.len() > 1 {
        let versions: Vec<&str> = versions.into_iter().collect();
        found.push(format!(
            "the members run different versions ({}): finish the upgrade",
            versions.join(", ")
        ));
    }
    found
}

/// A leader of etcd has no metric for this state, so it also follows from a leader that no other member names.
fn has_one_copy(
    asked: usize,
    answers: &[EndpointResponse<pb::StatusResponse>],
    witnesses: &[Witness],
) -> bool {
    let mut voters = answers
        .iter()
        .map(|a| &a.response)
        .filter(|r| !r.is_learner && r.leader != 0)
        .peekable();
    let leads_alone = asked > answers.iter().filter(|a| a.response.leader != 0).count()
        && voters.peek().is_some()
        && voters.all(leads);
    let mut voting = witnesses.iter().filter(|w| !w.is_learner);
    voting.any(|w| w.has_one_copy || (leads_alone && !w.is_away()))
}

fn of_witness(witness: &Witness, found: &mut Vec<String>) {
    let name = &witness.name;
    if witness.is_false {
        found.push(format!("another program runs under the ID of the witness {name}, and counts for no quorum: stop it, and give that machine a new ID"));
    } else if witness.is_stalled {
        found.push(format!("the disk of the witness {name} does not answer, so it can neither vote nor stand in for a member: check that disk"));
    } else if witness.is_away() {
        found.push(format!("the witness {name} is not connected: check that it runs, and the network between the peer URLs. Its log tells if its disk hangs"));
    } else if !witness.cut_off_from.is_empty() {
        found.push(format!(
            "the witness {name} is not connected to {}: check the network between the peer URLs",
            witness.cut_off_from.join(", ")
        ));
    }
    if witness.is_learner {
        found.push(learner(name));
    }
}

fn quorum(
    asked: usize,
    answers: &[EndpointResponse<pb::StatusResponse>],
    witnesses: &[Witness],
    found: &mut Vec<String>,
) {
    let voting = || witnesses.iter().filter(|w| !w.is_learner);
    let away = voting().filter(|w| w.is_away()).count();
    let silent = asked.saturating_sub(answers.len()) + away;
    if silent == 0 || asked == 0 {
        return;
    }
    if answers.is_empty() {
        // The cause may be this client's configuration, so say nothing about the cluster.
        found.push(format!(
            "none of {asked} members answered this client, so the state of the cluster is unknown"
        ));
        return;
    }
    let asked = asked + voting().count();
    let voters = asked - answers.iter().filter(|a| a.response.is_learner).count();
    let standing =
        answers.iter().filter(|a| !a.response.is_learner).count() + voting().count() - away;
    let quorum = voters / 2 + 1;
    // A leader without a quorum steps down within an election timeout, so a known leader means that a quorum is
    // running.
    let led = answers.iter().any(|a| a.response.leader != 0);
    let rest = match standing.checked_sub(quorum) {
        None if led => {
            "the cluster has a leader, so it probably works, and only this client cannot reach them"
                .to_owned()
        }
        None => format!(
            "no quorum: {quorum} of {voters} are needed, nothing can be written; start the missing members"
        ),
        Some(_) if !led && !witnesses.is_empty() => "without a leader nothing can be written, and the witness elects no member that lacks writes; start the missing members".to_owned(),
        Some(0) => "the next loss stops all writes".to_owned(),
        Some(spare) => format!("{spare} more may be lost before writes stop"),
    };
    found.push(format!(
        "{silent} of {asked} members did not answer: {rest}"
    ));
}

fn leadership(answers: &[EndpointResponse<pb::StatusResponse>], found: &mut Vec<String>) {
    let without: Vec<&str> = answers
        .iter()
        .filter(|a| a.response.leader == 0)
        .map(|a| &a.endpoint[..])
        .collect();
    if !without.is_empty() {
        found.push(format!(
            "{} knows no leader: an election is going on, or it does not reach the others at their peer URLs",
            without.join(", ")
        ));
    }
    let leaders: BTreeSet<u64> = answers.iter().map(|a| a.response.leader).collect();
    let leaders: Vec<String> = leaders
        .into_iter()
        .filter(|id| *id != 0)
        .map(|id| format!("{id:x}"))
        .collect();
    if leaders.len() > 1 {
        found.push(format!(
            "the members name different leaders ({}): an election has just been, or these endpoints are of several clusters",
            leaders.join(", ")
        ));
    }
    let clusters: BTreeSet<u64> = answers
        .iter()
        .filter_map(|a| Some(a.response.header.as_ref()?.cluster_id))
        .collect();
    if clusters.len() > 1 {
        found.push(SEVERAL_CLUSTERS.to_owned());
    }
}

/// The sentence for a learner.
pub fn learner(endpoint: &str) -> String {
    format!(
        "{endpoint} is a learner and has no vote: \"etcdctl member promote\" once it has caught up"
    )
}

fn of_member(endpoint: &str, r: &pb::StatusResponse, newest: u64, found: &mut Vec<String>) {
    let way_out = |error: &str| {
        if error.contains("NOSPACE") {
            "; compact, defrag, then \"etcdctl alarm disarm\""
        } else if error.contains("CORRUPT") {
            "; remove the member, empty its data directory, and add it again"
        } else {
            ""
        }
    };
    for error in &r.errors {
        found.push(format!("{endpoint} says: {error}{}", way_out(error)));
    }
    let behind = newest.saturating_sub(r.raft_applied_index);
    if behind > LAG_MAX {
        found.push(format!(
            "{endpoint} is {behind} entries behind: its disk or its network is slow, or it has just started"
        ));
    }
    if r.is_learner {
        found.push(learner(endpoint));
    }
    let size = |bytes: i64| go_text::size(u64::try_from(bytes).unwrap_or(0));
    if r.db_size_quota > 0 && r.db_size >= r.db_size_quota / 100 * FULL_PERCENT {
        found.push(format!(
            "{endpoint} holds {} of the {} its database may take: compact and defrag, or raise --quota-backend-bytes",
            size(r.db_size),
            size(r.db_size_quota)
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(endpoint: &str) -> EndpointResponse<pb::StatusResponse> {
        EndpointResponse {
            endpoint: endpoint.to_owned(),
            response: pb::StatusResponse {
                version: "3.7.5".to_owned(),
                leader: 1,
                raft_index: 10_000,
                raft_applied_index: 9_999,
                db_size: 10,
                db_size_quota: 1000,
                ..Default::default()
            },
        }
    }

    #[test]
    fn a_leader_alone_beside_a_witness_has_one_copy_without_the_metric() {
        let mut leader = member("a");
        leader.response.header.get_or_insert_default().member_id = 1;
        let (answers, witness) = ([leader, member("b")], [Witness::default()]);
        assert!(diagnose(2, &answers, &witness).is_empty());
        assert_eq!(
            diagnose(2, &answers[..1], &witness),
            [
                ONE_COPY,
                "1 of 3 members did not answer: the next loss stops all writes"
            ]
        );
    }

    #[test]
    fn a_healthy_cluster_gets_no_diagnosis() {
        assert!(diagnose(3, &[member("a"), member("b"), member("c")], &[]).is_empty());
    }

    #[test]
    fn each_cluster_problem_gets_a_diagnosis() {
        let says = |asked, answers: &[EndpointResponse<pb::StatusResponse>], words: &str| {
            let found = diagnose(asked, answers, &[]);
            assert!(found.len() == 1 && found[0].contains(words), "{found:?}");
        };
        says(
            3,
            &[member("a"), member("b")],
            "the next loss stops all writes",
        );
        let mut alone = member("a");
        says(3, &[member("a")], "the cluster has a leader");
        alone.response.leader = 0;
        let found = diagnose(3, &[alone], &[]);
        assert!(
            found[0].contains("no quorum: 2 of 3 are needed"),
            "{found:?}"
        );
        says(3, &[], "the state of the cluster is unknown");
        says(
            5,
            &[member("a"), member("b"), member("c"), member("d")],
            "1 more may be lost",
        );
        let with = |change: fn(&mut pb::StatusResponse)| {
            let mut second = member("b");
            change(&mut second.response);
            [member("a"), second]
        };
        says(2, &with(|r| r.leader = 0), "b knows no leader");
        says(2, &with(|r| r.leader = 2), "different leaders (1, 2)");
        says(
            2,
            &with(|r| r.raft_applied_index = 1),
            "b is 9999 entries behind",
        );
        says(2, &with(|r| r.is_learner = true), "b is a learner");
        says(2, &with(|r| r.db_size = 900), "b holds 900 B of the 1.0 kB");
        says(2, &with(|r| r.version = "3.6.0".into()), "(3.6.0, 3.7.5)");
        says(
            2,
            &with(|r| r.errors.push("memberID:1 alarm:NOSPACE ".into())),
            "alarm disarm",
        );
    }
}
