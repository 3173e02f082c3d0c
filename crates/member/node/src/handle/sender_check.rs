//! What a member tells others with each request, and how it checks their requests. Members with data and witnesses share it.
//!
//! etcd sends no introduction. So a member that has bootstrapped and has had no leader drops the messages of a member of etcd until it
//! has asked for that member's list of members. To raft, those messages are lost. If any such list shows that the receiver has run
//! before, the receiver has lost its log, and handles no further message.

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
        Some(format!("{to:x} {}", serde_json::to_string(&own).ok()?))
    }

    /// Whether a request is served. Calls `end` with the reason if the request shows that this member's log is lost.
    pub fn admits(&self, from: MemberId, introduction: &str, end: impl FnOnce(String)) -> bool {
        let (to, mut other) = parse_introduction(introduction);
        // An outdated address can lead a request for another member here.
        other.knows_receiver &= to.is_some_and(|to| are_related(self.id(), to));
        other.expects_mark &= to == Some(self.id());
        let verdict = match self.is_remembered_by_etcd() {
            true => Verdict::LogIsLost,
            false => self.history.judge(&self.cluster, from, other),
        };
        let explain = match verdict {
            Verdict::Admit => return true,
            Verdict::Refuse => return false,
            Verdict::LogIsLost => log_fault::explain_used_id,
            Verdict::SecondCluster => log_fault::explain_second_cluster,
        };
        end(explain(self.id(), &self.config.data_dir));
        false
    }

    /// The same for a raft message to a member that has bootstrapped and is untouched.
    /// A message of etcd is dropped until its sender was asked for its member list.
    /// A sender that is not listed here was asked before [its request was admitted](Self::admits_address).
    pub fn admits_early_message(&self, from: MemberId, end: impl FnOnce(String)) -> bool {
        let is_asked = !self.history.lacks_introduction(from)
            || (self.cluster.member(from)).is_none_or(|it| self.ask_for_list(&it.peer_urls));
        // This is read second, so it includes the answer of a sender that counts as asked.
        if self.is_remembered_by_etcd() {
            end(log_fault::explain_used_id(self.id(), &self.config.data_dir));
            return false;
        }
        is_asked
    }

    /// Whether this member has bootstrapped under an ID that has been in use according to a member of etcd.
    fn is_remembered_by_etcd(&self) -> bool {
        self.history.own().is_untouched_bootstrap()
            && self.keeper.gate().lists().shows_publication()
    }

    /// Lets the next round ask the process with these peer URLs for its member list. Returns whether the last round has asked it.
    fn ask_for_list(&self, urls: &[String]) -> bool {
        self.keeper.note_caller(&urls.join(","));
        self.keeper.gate().lists().has_asked(urls)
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
        let admits = self.keeper.gate().admits(&self.cluster, from, sender);
        if !admits {
            self.keeper.note_caller(urls);
            return false;
        }
        // Each member of etcd that connects is asked, also one that sends no message. Only a request names the URLs of a sender
        // that is not listed here, so that sender is refused until it was asked.
        !self.history.lacks_introduction(from)
            || self.ask_for_list(&stated)
            || self.cluster.member(from).is_some()
    }

    pub(super) fn shares_urls_with(&self, id: MemberId) -> bool {
        self.config.join.is_some() || are_related(self.id(), id)
    }
}
