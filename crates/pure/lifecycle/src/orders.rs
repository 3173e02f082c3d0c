//! The orders of an operator for a running cluster, and the record of those that its log cannot hold.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use ferrite_membership::{Cluster, ClusterId};
use ferrite_proto::{LogIndex, MemberId};
use serde::{Deserialize, Serialize};

use crate::holding::Recovery;

/// The sizes of a cluster. More voters only make each write slower.
pub const SIZES: RangeInclusive<usize> = 1..=9;

/// What an operator asks. A member is given by its name or its ID.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Order {
    /// Admit this many voters.
    Resize(usize),
    /// Remove this member if the cluster can do without it.
    Leave(String),
    /// Let this former member return, or let the process at these comma-separated peer URLs enter.
    Admit(String),
}

/// The state after an order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Done {
    /// The ID that the order has named, or 0.
    pub member_id: MemberId,
    /// The number of voters.
    pub voters: usize,
    /// The number of voters that are admitted, if the member has `--join`.
    pub size: Option<usize>,
}

/// One order to resize. A later one is greater.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Size {
    /// An index that was committed when the order was given.
    pub index: LogIndex,
    /// Orders it among those with the same index.
    pub sequence: u64,
    /// The number of voters that are admitted.
    pub voters: usize,
}

/// One order to admit the process at a peer URL. A later state is greater.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct UrlAdmission {
    /// The number of orders for this URL.
    sequence: u64,
    /// The process has become a voter. So the order does not let the next owner of the address in.
    is_used: bool,
    /// An index that was applied when the order was given.
    index: LogIndex,
    /// The member that was listed at the URL then, or 0.
    holder: MemberId,
}

/// The orders that members exchange. Merging them in any sequence gives the same result.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Orders {
    /// The newest size.
    pub size: Option<Size>,
    /// The removed IDs whose members may return.
    pub admitted: BTreeSet<MemberId>,
    /// The last order for each peer URL.
    #[serde(rename = "admittedURLs", skip_serializing_if = "BTreeMap::is_empty")]
    pub admitted_urls: BTreeMap<String, UrlAdmission>,
    /// The IDs of the clusters that `etcdutl recover` has replaced by this one.
    pub recovered_from: BTreeSet<ClusterId>,
    /// Those IDs, each with a peer URL at which the survivor has first run. A stored record may lack them.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub recovered_at: BTreeSet<(ClusterId, String)>,
    /// The IDs of the [recoveries](crate::join::recovery) that have made this cluster. Their participants enter it.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub recoveries: BTreeSet<u64>,
}

impl Orders {
    /// Takes what another member of the cluster knows.
    pub fn merge(&mut self, other: &Orders) {
        self.size = self.size.max(other.size);
        self.admitted.extend(&other.admitted);
        for (url, its) in &other.admitted_urls {
            let own = self.admitted_urls.entry(url.clone()).or_insert(*its);
            *own = (*own).max(*its);
        }
        self.recovered_from.extend(&other.recovered_from);
        self.recoveries.extend(&other.recoveries);
        self.recovered_at.extend(other.recovered_at.iter().cloned());
    }

    /// Sets a size that outranks the known one. `index` is committed.
    pub fn resize(&mut self, voters: usize, index: LogIndex) {
        let last = self.size.unwrap_or_default();
        self.size = Some(Size {
            index: index.max(last.index),
            sequence: last.sequence.saturating_add(1),
            voters,
        });
    }

    /// Admits the process at a peer URL until it votes. `holder` is listed there at the applied `index`, or is 0.
    pub fn admit_url(&mut self, url: &str, holder: MemberId, index: LogIndex) {
        let last = self.admitted_urls.entry(url.to_owned()).or_default();
        *last = UrlAdmission {
            sequence: last.sequence.saturating_add(1),
            is_used: false,
            index,
            holder,
        };
    }

    /// Whether an order for this peer URL stands.
    pub fn admits(&self, url: &str) -> bool {
        self.admitted_urls.get(url).is_some_and(|it| !it.is_used)
    }

    /// Ends the orders whose processes vote in `cluster`, which is not older than the index `applied`.
    pub fn note_voters(&mut self, cluster: &Cluster, applied: LogIndex) {
        for (url, order) in &mut self.admitted_urls {
            let mut voters = cluster.voters().filter(|it| it.id != order.holder);
            let votes = voters.any(|it| it.peer_urls.contains(url));
            order.is_used |= votes && applied >= order.index;
        }
    }

    /// Notes the recovery that has made this cluster. Its participants have held the data, and enter without a further order.
    pub fn note_recovery(&mut self, recovery: &Recovery) {
        self.recoveries.insert(recovery.id);
        for url in recovery.participants.iter().flatten() {
            self.admit_url(url, MemberId::NONE, LogIndex::ZERO);
        }
    }

    /// The orders of the cluster that replaces the one with this ID. Its log begins again.
    #[must_use]
    pub fn after_recovery(mut self, cluster_id: ClusterId) -> Orders {
        self.size = self.size.map(|size| Size {
            index: LogIndex::ZERO,
            ..size
        });
        self.admitted.clear();
        self.admitted_urls.clear();
        self.recovered_from.insert(cluster_id);
        self
    }

    /// Notes the start of a sole voter. It is the survivor of each recovery that has no address.
    pub(crate) fn place_survivor(&mut self, peer_urls: &[String]) {
        for id in &self.recovered_from {
            if self.recovered_at.iter().all(|it| it.0 != *id) {
                self.recovered_at
                    .extend(peer_urls.iter().map(|url| (*id, url.clone())));
            }
        }
    }
}
