//! The state of a witness. It serves no gRPC and publishes no client URL, so the members' metrics tell its state. Its own are
//! on its peer port, which need not be open to this client.

use std::sync::Arc;
use std::time::Duration;

use ferrite_client::pb;
use ferrite_client::status::is_witness;
use ferrite_client::tls::ClientTls;
use futures_util::future::join_all;

use crate::metrics;

/// Time limit for a member's metrics.
const PAGE_LIMIT: Duration = Duration::from_secs(1);

/// What the metrics of a member or of a witness tell about witnesses.
#[derive(Clone, Debug)]
pub struct Report {
    /// Whether they are those of a witness.
    pub is_witness: bool,
    /// Whether the process knows a leader.
    pub has_leader: bool,
    /// Whether writes have one copy. Only a witness and a leader of Ferrite know.
    pub has_one_copy: bool,
    /// Whether the disk of the witness does not answer.
    pub is_stalled: bool,
    has_false_witness: bool,
    active_peers: Vec<u64>,
}

impl Report {
    /// Reads a page of metrics. Returns `None` for another page, such as a refusal.
    pub fn on(page: &str) -> Option<Self> {
        let flag = |name| metrics::sum(page, name).map(|value| value > 0.0);
        Some(Self {
            has_leader: flag("etcd_server_has_leader")?,
            is_witness: flag("ferrite_is_witness") == Some(true),
            has_one_copy: flag("ferrite_writes_have_one_copy") == Some(true),
            is_stalled: flag("ferrite_witness_disk_stalled") == Some(true),
            has_false_witness: metrics::lines(page, "ferrite_member_waiting")
                .any(|(labels, _)| metrics::label(labels, "state").as_deref() == Some("witness")),
            active_peers: metrics::lines(page, "etcd_network_active_peers")
                .filter(|(_, value)| *value > 0.0)
                .filter_map(|(labels, _)| metrics::label(labels, "Remote"))
                .filter_map(|id| u64::from_str_radix(&id, 16).ok())
                .collect(),
        })
    }

    /// Fetches the report of an endpoint.
    pub async fn fetch(endpoint: &str, tls: Option<&ClientTls>) -> Option<Self> {
        let page = tokio::time::timeout(PAGE_LIMIT, metrics::page(endpoint, tls)).await;
        Self::on(&page.ok()?.ok()?)
    }
}

/// A witness.
#[derive(Clone, Debug, Default)]
pub struct Witness {
    /// Its name in the member list, or else its endpoint.
    pub name: String,
    /// Its ID; 0 if only its endpoint is known.
    pub id: u64,
    /// Whether it has no vote.
    pub is_learner: bool,
    /// Whether any member reaches it; `None` without metrics.
    pub is_connected: Option<bool>,
    /// The members that do not reach it.
    pub cut_off_from: Vec<String>,
    /// Whether a member reports another program under its ID.
    pub is_false: bool,
    /// Whether a metric says that writes have one copy.
    pub has_one_copy: bool,
    /// Whether a metric says that its disk does not answer.
    pub is_stalled: bool,
    /// Its first peer URL; empty if only its endpoint is known.
    pub peer_url: String,
}

impl Witness {
    /// The witnesses in a member list, in an unknown state. There are two while one replaces the other.
    pub fn all_in(list: &[pb::Member]) -> Vec<Self> {
        let witness = |member: &pb::Member| Self {
            name: member.name.replace(char::is_control, " "),
            id: member.id,
            is_learner: member.is_learner,
            peer_url: member.peer_urls.first().cloned().unwrap_or_default(),
            ..Self::default()
        };
        list.iter().filter(|m| is_witness(m)).map(witness).collect()
    }

    /// Adds the report of a member with data.
    pub fn add_report(&mut self, member: &str, report: &Report) {
        let reaches = report.active_peers.contains(&self.id);
        self.is_connected = self.is_connected.max(Some(reaches));
        self.has_one_copy |= report.has_one_copy;
        self.is_stalled |= report.is_stalled;
        self.is_false |= report.has_false_witness;
        if !reaches {
            self.cut_off_from.push(member.to_owned());
        }
    }

    /// Adds its own report. Without a leader, it does not learn that a member has caught up.
    pub fn add_own_report(&mut self, report: &Report) {
        self.has_one_copy |= report.has_one_copy && report.has_leader;
        self.is_stalled |= report.is_stalled;
    }

    /// Fetches its own report from its peer port. Beside a leader of etcd, no other tells the number of copies.
    pub async fn fetch_own_report(&self, tls: Option<&ClientTls>) -> Option<Report> {
        let report = Report::fetch(&self.peer_url, tls).await;
        report.filter(|report| report.is_witness)
    }

    /// Whether it is known to count for no quorum: no member reaches it, or its disk does not answer.
    pub fn is_away(&self) -> bool {
        self.is_connected == Some(false) || self.is_stalled
    }

    /// Its state, to follow "is".
    pub fn state(&self) -> &'static str {
        match self.is_connected {
            _ if self.is_false => "replaced by another program",
            Some(true) => "connected",
            Some(false) => "not connected",
            None => "in an unknown state, because no member shows its metrics",
        }
    }
}

/// Asks the members at these endpoints and the witnesses themselves. Without a witness, it sends no request.
pub async fn observe(
    mut witnesses: Vec<Witness>,
    endpoints: impl Iterator<Item = &String>,
    tls: Option<Arc<ClientTls>>,
) -> Vec<Witness> {
    if witnesses.is_empty() {
        return witnesses;
    }
    let tls = tls.as_deref();
    let reports = endpoints.map(async |at| Some((Report::fetch(at, tls).await?, at)));
    for (report, endpoint) in join_all(reports).await.into_iter().flatten() {
        for witness in &mut witnesses {
            witness.add_report(endpoint, &report);
        }
    }
    for witness in &mut witnesses {
        if let Some(report) = witness.fetch_own_report(tls).await {
            witness.add_own_report(&report);
        }
    }
    witnesses
}
