//! The state of a witness. It serves no gRPC and publishes no client URL, so the members' metrics tell its state. Its own are
//! on its peer port, which need not be open to this client.

use ferrite_proto::{etcdserverpb as pb, is_witness};

use crate::{Report, printable};

/// A witness.
#[derive(Clone, Debug, Default)]
pub struct Witness {
    /// Its name in the member list, or else its endpoint.
    pub name: String,
    /// Its ID; 0 if only its endpoint is known.
    pub id: u64,
    /// Whether it has answered at its own peer port.
    pub has_answered: bool,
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
            name: printable(&member.name),
            id: member.id,
            is_learner: member.is_learner,
            peer_url: member.peer_urls.first().cloned().unwrap_or_default(),
            ..Self::default()
        };
        let listed = list
            .iter()
            .filter(|it| is_witness(&it.name, &it.client_urls));
        listed.map(witness).collect()
    }

    /// Adds the report of a member with data.
    pub fn add_report(&mut self, member: &str, report: &Report) {
        let reaches = report.reaches(self.id);
        self.is_connected = self.is_connected.max(Some(reaches));
        self.has_one_copy |= report.has_one_copy;
        self.is_stalled |= report.is_stalled;
        self.is_false |= report.waits.iter().any(|wait| wait.state == "witness");
        if !reaches {
            self.cut_off_from.push(member.to_owned());
        }
    }

    /// Adds its own report. Without a leader, it does not learn that a member has caught up.
    pub fn add_own_report(&mut self, report: &Report) {
        self.has_answered = true;
        self.has_one_copy |= report.has_one_copy && report.has_leader;
        self.is_stalled |= report.is_stalled;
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
