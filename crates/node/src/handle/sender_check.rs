//! What a member tells others with each request, and how it checks their requests. Members with data and witnesses share it.

use std::sync::Arc;

use ferrite_lifecycle::gate::Gate;
use ferrite_lifecycle::history::{Introduction, Verdict};
use ferrite_lifecycle::succession::are_related;
use ferrite_membership::Cluster;
use ferrite_membership::id::parse_id;
use ferrite_proto::MemberId;

use super::history_filter::HistoryFilter;
use crate::config::Config;
use crate::recovery::log_fault;

/// The part of the process that decides whom this member believes. No method blocks.
pub trait Gatekeeper: Send + Sync {
    /// With which processes the member exchanges raft messages.
    fn gate(&self) -> Arc<Gate>;
    /// The gate has refused a request from these comma-separated peer URLs.
    fn note_caller(&self, urls: &str);
    /// Another member has refused a request, because the ID of this one is removed. Returns whether this member ends at once.
    fn believes_removal(&self, by: MemberId) -> bool;
}

/// A member at one moment.
pub struct SenderCheck<'a> {
    /// Its configuration.
    pub config: &'a Config,
    /// Its history.
    pub history: &'a HistoryFilter,
    /// The owner of its gate.
    pub keeper: &'a dyn Gatekeeper,
    /// Its applied membership.
    pub cluster: Arc<Cluster>,
}

/// Returns the ID that a request is meant for, and what its sender says.
fn parse_introduction(text: &str) -> (Option<MemberId>, Introduction) {
    let (to, json) = text.split_once(' ').unwrap_or_default();
    (parse_id(to), serde_json::from_str(json).unwrap_or_default())
}

impl SenderCheck<'_> {
    fn id(&self) -> MemberId {
        self.history.own().identity().member_id
    }

    /// The text that accompanies each request to the member `to`.
    pub fn introduction(&self, leads: bool, to: MemberId) -> Option<String> {
        let own = self.history.introduction(&self.cluster, leads, to);
        let own = self.keeper.gate().introduce(&self.cluster, to, own);
        Some(format!("{to:x} {}", serde_json::to_string(&own).ok()?))
    }

    /// Whether a request is served. Calls `end` with the reason if the request shows that this member's log is lost.
    pub fn admits(&self, from: MemberId, introduction: &str, end: impl FnOnce(String)) -> bool {
        let (to, mut other) = parse_introduction(introduction);
        // An outdated address can lead a request for another member here.
        other.knows_receiver &= to.is_some_and(|to| are_related(self.id(), to));
        other.expects_mark &= to == Some(self.id());
        self.judge(from, other, end)
    }

    /// The same for a raft message of a sender whose introduction [this member lacks](HistoryFilter::lacks_introduction).
    /// The member lists take the place of the introduction, so the message is dropped until the sender was asked for its list.
    /// A sender that is not listed here was asked before [its request was admitted](Self::admits_address).
    pub fn admits_by_list(&self, from: MemberId, end: impl FnOnce(String)) -> bool {
        (self.cluster.member(from)).is_none_or(|member| self.ask_for_list(&member.peer_urls))
            && self.judge(from, self.keeper.gate().lists().introduction(), end)
    }

    /// Lets the next round ask the process with these peer URLs for its member list. Returns whether the last round has asked it.
    fn ask_for_list(&self, urls: &[String]) -> bool {
        self.keeper.note_caller(&urls.join(","));
        self.keeper.gate().lists().has_asked(urls)
    }

    fn judge(&self, from: MemberId, other: Introduction, end: impl FnOnce(String)) -> bool {
        let explain = match self
            .history
            .judge(&self.keeper.gate(), &self.cluster, from, other)
        {
            Verdict::Admit => return true,
            Verdict::Refuse => return false,
            Verdict::LogIsLost => log_fault::explain_used_id,
            Verdict::SecondCluster => log_fault::explain_second_cluster,
        };
        end(explain(self.id(), &self.config.data_dir));
        false
    }

    /// See [`HistoryFilter::note_answer`].
    pub fn note_answer(&self, id: MemberId, introduction: Option<&str>) {
        self.history
            .note_answer(id, introduction.map(|text| parse_introduction(text).1));
    }

    /// Whether the gate admits a sender that names these comma-separated peer URLs.
    pub fn admits_address(&self, from: MemberId, introduction: &str, urls: &str) -> bool {
        let stated: Vec<String> = urls.split(',').map(str::to_owned).collect();
        let sender = parse_introduction(introduction).1;
        let admits = self
            .keeper
            .gate()
            .admits(&self.cluster, from, sender, &stated);
        if !admits {
            self.keeper.note_caller(urls);
            return false;
        }
        // Only a request names the URLs of a sender that is not listed here.
        let needs_list =
            self.history.lacks_introduction(from) && self.cluster.member(from).is_none();
        !needs_list || self.ask_for_list(&stated)
    }

    /// See [`Gate::has_moved_for`].
    pub fn has_moved_for(&self, to: MemberId) -> bool {
        self.keeper
            .gate()
            .has_moved_for(&self.cluster, (self.id(), &self.config.peer_urls), to)
    }

    pub(super) fn shares_urls_with(&self, id: MemberId) -> bool {
        self.config.join.is_some() || are_related(self.id(), id)
    }

    /// The URLs at which this member reaches another one.
    pub(super) fn urls_of(&self, id: MemberId) -> Option<Vec<String>> {
        self.keeper.gate().urls_of(&self.cluster, id)
    }
}
