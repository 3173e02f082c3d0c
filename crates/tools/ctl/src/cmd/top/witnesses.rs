//! The witnesses of a sample: those in the member list, and those whose own URLs are among the endpoints.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ferrite_client::survey::own_report;
use ferrite_client::tls::ClientTls;
use ferrite_diagnosis::{Report, Wait, Witness};

use crate::go_text::json_string;

/// Pause after a peer port has not answered. A firewall would delay each sample, and a refused certificate would fill the witness's log.
const RETRY_PAUSE: Duration = Duration::from_secs(30);

/// What is known about witnesses between samples.
#[derive(Default)]
pub struct Witnesses {
    /// Those in the last member list.
    pub listed: Vec<Witness>,
    /// The last page of each endpoint that is a witness; empty if it does not answer.
    pages: BTreeMap<String, String>,
    /// The report from the peer port of each listed witness, or when the request has failed.
    own_reports: BTreeMap<u64, Result<Report, Instant>>,
}

impl Witnesses {
    /// Records the metrics of an endpoint. One that does not answer keeps its role.
    pub fn record(&mut self, endpoint: String, page: Option<String>) {
        let is_witness = page.as_deref().map_or(self.has(&endpoint), |page| {
            Report::on(page).is_some_and(|report| report.is_witness)
                && !Wait::all_on(page).iter().any(Wait::is_spare)
        });
        match is_witness {
            true => self.pages.insert(endpoint, page.unwrap_or_default()),
            false => self.pages.remove(&endpoint),
        };
    }

    /// Asks the listed witnesses at their peer ports.
    pub async fn ask_listed(&mut self, tls: Option<&ClientTls>) {
        let mut before = std::mem::take(&mut self.own_reports);
        for witness in &self.listed {
            let report = match before.remove(&witness.id) {
                Some(Err(at)) if at.elapsed() < RETRY_PAUSE => Err(at),
                _ => (own_report(witness, tls).await).ok_or_else(Instant::now),
            };
            self.own_reports.insert(witness.id, report);
        }
    }

    /// Whether any endpoint is a witness.
    pub fn has_endpoints(&self) -> bool {
        !self.pages.is_empty()
    }

    /// Whether the endpoint is a witness.
    pub fn has(&self, endpoint: &str) -> bool {
        self.pages.contains_key(endpoint)
    }

    /// Returns the witnesses as they and these members report them, and adds their waits.
    pub fn observe(
        &self,
        reports: &[(String, &Report)],
        waits: &mut Vec<(String, Wait)>,
    ) -> Vec<Witness> {
        let mut all = self.listed.clone();
        for witness in &mut all {
            for (member, report) in reports {
                witness.add_report(member, report);
            }
            if let Some(Ok(report)) = self.own_reports.get(&witness.id) {
                witness.add_own_report(report);
            }
        }
        for (endpoint, page) in &self.pages {
            // The page has no ID, so it is taken for that of the listed witness.
            if self.listed.is_empty() {
                all.push(Witness {
                    name: endpoint.clone(),
                    ..Witness::default()
                });
            }
            let Some(witness) = all.last_mut() else {
                continue;
            };
            let own = Report::on(page);
            witness
                .is_connected
                .get_or_insert(own.as_ref().is_some_and(|own| own.has_leader));
            if let Some(own) = &own {
                witness.add_own_report(own);
            }
            waits.extend(
                Wait::all_on(page)
                    .into_iter()
                    .map(|wait| (witness.name.clone(), wait)),
            );
        }
        all
    }
}

/// The first cells of a table row: name, ID and role.
pub fn row(witness: &Witness) -> Vec<String> {
    let id = match witness.id {
        0 => "-".to_owned(),
        id => format!("{id:x}"),
    };
    let role = match (witness.is_away(), witness.is_learner) {
        _ if witness.is_stalled => "witness (STALLED)",
        (true, _) => "witness (AWAY)",
        (false, true) => "witness (learner)",
        (false, false) => "witness",
    };
    vec![witness.name.clone(), id, role.to_owned()]
}

/// Formats the witness as an element of `members`.
pub fn json(witness: &Witness) -> String {
    format!(
        "{{\"name\":{},\"id\":\"{:x}\",\"endpoint\":\"\",\"answers\":{},\"role\":\"witness\"}}",
        json_string(&witness.name),
        witness.id,
        serde_json::json!(witness.is_connected),
    )
}
