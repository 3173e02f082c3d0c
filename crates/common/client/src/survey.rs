//! Gathers the facts for a diagnosis of a cluster. It needs no quorum.
//!
//! The callers read the statuses, because each program logs in and reports a failed login in its own way.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use ferrite_diagnosis::{Facts, Member, Report, Witness};
use ferrite_tls::ClientTls;
use futures_util::future::join_all;

use crate::metrics::report;
use crate::status::member_id;
use crate::{Client, pb, status_reader};

/// Pause before a missing link is checked again. A member that has just started is still dialing the others.
const LINK_PAUSE: Duration = Duration::from_secs(1);

/// Time limit for the read that shows that a member is current.
const READ_LIMIT: Duration = Duration::from_secs(2);

/// Whether the only endpoint of this client serves a linearizable read.
pub async fn serves(client: &Client) -> bool {
    let read = tokio::time::timeout(READ_LIMIT, client.read_health()).await;
    read.is_ok_and(|answer| answer.is_ok())
}

/// A member with data, and what it has answered.
#[derive(Clone, Debug)]
pub struct Answer {
    /// Its entry in the member list; empty if only its endpoint is known.
    pub listed: pb::Member,
    /// Where it was asked; empty if it has no endpoint.
    pub endpoint: String,
    /// Its status, or why there is none.
    pub status: Result<pb::StatusResponse, String>,
}

impl Answer {
    /// Finds the answer of each member with data among the statuses of endpoints. A member that is not found gets the error of its own URL.
    pub fn of_all(
        list: &[pb::Member],
        statuses: &[(String, Result<pb::StatusResponse, String>)],
    ) -> Vec<Answer> {
        let answer = |listed: pb::Member| {
            let is_own = |status: &pb::StatusResponse| member_id(status) == listed.id;
            let own = statuses.iter().find(|it| it.1.as_ref().is_ok_and(is_own));
            let at_url = statuses
                .iter()
                .find(|it| listed.client_urls.contains(&it.0));
            let (endpoint, status) = match (own, at_url) {
                (Some(found), _) | (None, Some(found @ (_, Err(_)))) => found.clone(),
                (None, Some(_)) => (String::new(), Err("its URL leads to another member".into())),
                (None, None) => (String::new(), Err(String::new())),
            };
            Answer {
                listed,
                endpoint,
                status,
            }
        };
        let members = status_reader::members_with_data(list.to_vec());
        members.into_iter().map(answer).collect()
    }

    /// The facts of the member, named by its name, or else by its endpoint or its ID.
    pub fn into_member(self, report: Option<Report>) -> Member {
        let name = [&self.listed.name, &self.endpoint]
            .into_iter()
            .find(|it| !it.is_empty());
        Member {
            name: name.map_or_else(|| format!("{:x}", self.listed.id), Clone::clone),
            error: self.status.clone().err().unwrap_or_default(),
            status: self.status.ok(),
            listed: self.listed,
            report,
            ..Member::default()
        }
    }
}

/// Adds the members' metrics to their answers. `tls` is the configuration for HTTP/1.
pub async fn facts(answers: &[Answer], witnesses: &[Witness], tls: Option<&ClientTls>) -> Facts {
    let members = answers.iter().map(async |answer| {
        let report = match answer.endpoint.is_empty() {
            true => None,
            false => report(&answer.endpoint, tls).await,
        };
        answer.clone().into_member(report)
    });
    let (members, mut witnesses) = (join_all(members).await, witnesses.to_vec());
    for member in members.iter().filter(|it| it.status.is_some()) {
        if let Some(report) = &member.report {
            (witnesses.iter_mut()).for_each(|it| it.add_report(&member.name, report));
        }
    }
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    Facts {
        members,
        witnesses,
        has_authentication: None,
        unix_time: now.unwrap_or_default().as_secs(),
    }
}

/// Like [`facts`], for a caller that looks only once. It confirms a missing link, and asks the witnesses themselves too.
pub async fn confirmed_facts(
    answers: &[Answer],
    witnesses: &[Witness],
    tls: Option<&ClientTls>,
) -> Facts {
    let mut found = facts(answers, witnesses, tls).await;
    if found.missing_links().next().is_some() {
        tokio::time::sleep(LINK_PAUSE).await;
        found = facts(answers, witnesses, tls).await;
    }
    for witness in &mut found.witnesses {
        if let Some(report) = own_report(witness, tls).await {
            witness.add_own_report(&report);
        }
    }
    found
}

/// Fetches the report of a witness from its peer port. Beside a leader of etcd, no other tells the number of copies.
pub async fn own_report(witness: &Witness, tls: Option<&ClientTls>) -> Option<Report> {
    let found = report(&witness.peer_url, tls).await;
    found.filter(|report| report.is_witness)
}
