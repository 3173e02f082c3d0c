//! What a process with `--join` remembers between its rounds of questions.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use ferrite_lifecycle::answer::Plan;
use ferrite_lifecycle::join::health::Health;
use ferrite_lifecycle::join::moves::Routes;
use ferrite_lifecycle::join::replacement::Replacement;
use ferrite_lifecycle::orders::Orders;
use ferrite_proto::MemberId;
use serde::{Deserialize, Serialize};

/// The state of one process. Its lock is never held during I/O.
#[derive(Debug, Default)]
pub struct JoinState {
    /// The URLs at which members with `--join` have answered in the last round.
    pub sees: Vec<String>,
    /// The new cluster that this member proposes, or is promised to.
    pub plan: Option<Plan>,
    /// The end of an operator's order to bootstrap.
    pub ordered_until: Option<Instant>,
    /// The URL of a member with data, because of which that order is refused.
    pub data_at: Option<String>,
    /// This process has seen a cluster run, so it takes no such order.
    pub has_seen_cluster: bool,
    /// The content of the file `orders`.
    pub record: Record,
    /// The member had a leader when the last round began.
    pub had_leader: bool,
    /// What the last round of a running member has shown of a cluster that was recovered from its own.
    pub replacement: Replacement,
    /// The last round of a starting member has shown [`rivals`](ferrite_lifecycle::join::replacement::rivals).
    pub sees_rivals: bool,
    /// The URL of the last caller with another `--join`.
    pub other_caller: Option<String>,
    /// The routes to members.
    pub routes: Routes,
    /// The health of the members.
    pub health: Health,
    /// The number of voters that were admitted in the last round.
    pub size: Option<usize>,
    /// The time of the last round.
    pub now: Duration,
    /// By name: the processes outside the membership that ask this member for an ID.
    pub outsiders: BTreeMap<String, Outsider>,
}

impl JoinState {
    /// Whether this member stays away from its cluster, because writes to one that was replaced would be lost.
    pub fn is_replaced(&self) -> bool {
        self.replacement == Replacement::Replaced
    }
}

/// What a member keeps on disk.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Record {
    /// The cluster for which the rest holds.
    pub cluster_id: u64,
    /// The orders of operators.
    pub orders: Orders,
    /// The other members that had `--join` when they last answered.
    pub joiners: BTreeSet<MemberId>,
    /// The URL at which this member, while it had no leader, has seen the cluster that replaces its own.
    pub replaced_at: Option<String>,
}

/// A process whose request for an ID was refused.
#[derive(Debug, Clone)]
pub struct Outsider {
    /// Its peer URLs.
    pub peer_urls: Vec<String>,
    /// `spare`, `left` or `join`.
    pub state: &'static str,
    /// Why it was refused.
    pub reason: String,
    /// The time of the last round before its request.
    pub asked_at: Duration,
}
