//! What a member tells others with each request, and how it checks their requests. Members with data and witnesses share it.

use std::sync::Arc;

use ferrite_lifecycle::history::{Introduction, Verdict};
use ferrite_lifecycle::join::moves::is_misplaced;
use ferrite_lifecycle::succession::{are_related, real_urls, same_urls};
use ferrite_membership::Cluster;
use ferrite_membership::id::parse_id;
use ferrite_proto::MemberId;

use super::history_filter::HistoryFilter;
use crate::config::Config;
use crate::recovery::log_fault;

/// A member at one moment.
pub(crate) struct SenderCheck<'a> {
    pub(crate) config: &'a Config,
    pub(crate) history: &'a HistoryFilter,
    pub(crate) cluster: Arc<Cluster>,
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

    pub(crate) fn introduction(&self, leads: bool, to: MemberId) -> Option<String> {
        let own = Introduction {
            joins: self.config.join.is_some(),
            ..self.history.introduction(&self.cluster, leads, to)
        };
        Some(format!("{to:x} {}", serde_json::to_string(&own).ok()?))
    }

    /// Whether a request is served. Calls `end` with the reason if the request shows that this member's log is lost.
    pub(crate) fn admits(
        &self,
        from: MemberId,
        introduction: &str,
        end: impl FnOnce(String),
    ) -> bool {
        let (to, mut other) = parse_introduction(introduction);
        // An outdated address can lead a request for another member here.
        other.knows_receiver &= to.is_some_and(|to| are_related(self.id(), to));
        let explain = match self.history.judge(&self.cluster, from, other) {
            Verdict::Admit => return true,
            Verdict::Refuse => return false,
            Verdict::LogIsLost => log_fault::explain_used_id,
            Verdict::SecondCluster => log_fault::explain_second_cluster,
        };
        end(explain(self.id(), &self.config.data_dir));
        false
    }

    /// A copy of a disk would take the streams away from its original. It is served once a round has chosen it. A member of a replaced
    /// cluster refuses all peers.
    pub(crate) fn admits_address(&self, from: MemberId, introduction: &str, urls: &str) -> bool {
        let state = self.config.presence.join.lock();
        if state.is_replaced() {
            return false;
        }
        let had_flag = state.record.joiners.contains(&from);
        drop(state);
        let has_flag = self.config.join.is_some() && parse_introduction(introduction).1.joins;
        if !has_flag && !had_flag {
            return true;
        }
        let stated: Vec<String> = urls.split(',').map(str::to_owned).collect();
        let is_routed = self
            .urls_of(from)
            .is_none_or(|route| same_urls(&route, &stated));
        let is_routed = is_routed && (has_flag || !is_misplaced(&self.cluster, from, &stated));
        if !is_routed {
            self.config.presence.note_caller(urls);
        }
        is_routed
    }

    /// Whether this member or the other one runs at a URL that is not listed. One without `--join` has no route.
    pub(crate) fn has_moved_for(&self, to: MemberId) -> bool {
        let route = self.config.presence.join.lock().routes.get(&to).cloned();
        route.is_some_and(|urls| {
            is_misplaced(&self.cluster, to, &urls)
                || is_misplaced(&self.cluster, self.id(), &self.config.peer_urls)
        })
    }

    pub(crate) fn shares_urls_with(&self, id: MemberId) -> bool {
        self.config.join.is_some() || are_related(self.id(), id)
    }

    /// The URLs at which this member reaches another one.
    pub(crate) fn urls_of(&self, id: MemberId) -> Option<Vec<String>> {
        let listed = real_urls(self.cluster.member(id)?);
        Some(
            self.config
                .presence
                .join
                .lock()
                .routes
                .get(&id)
                .cloned()
                .unwrap_or(listed),
        )
    }
}
