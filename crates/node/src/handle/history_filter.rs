//! Keeps the messages of another history away from raft.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ferrite_datadir::history_file::HistoryFile;
use ferrite_lifecycle::history::{History, Introduction, Verdict, has_published, judge};
use ferrite_membership::Cluster;
use ferrite_proto::MemberId;
use parking_lot::Mutex;

/// Most senders that are remembered. A request can name any ID.
const SENDERS_MAX: usize = 128;

/// Judges the requests of other members, and remembers the results.
pub struct HistoryFilter {
    own: Arc<HistoryFile>,
    /// The histories that senders have stated before this member had its mark, and whether it has refused them. Their streams may be
    /// open in either case, because a member with a mark admits one without.
    early: Mutex<BTreeMap<MemberId, (History, bool)>>,
    refused: Mutex<BTreeSet<MemberId>>,
}

impl HistoryFilter {
    /// Creates the filter of the member with this history.
    pub fn new(own: Arc<HistoryFile>) -> HistoryFilter {
        HistoryFilter {
            own,
            early: Mutex::default(),
            refused: Mutex::default(),
        }
    }

    /// The history of this member.
    pub fn own(&self) -> &Arc<HistoryFile> {
        &self.own
    }

    /// What this member tells the member `to`.
    pub fn introduction(&self, cluster: &Cluster, leads: bool, to: MemberId) -> Introduction {
        Introduction {
            history: self.own.identity().history,
            is_untouched: self.own.is_untouched(),
            knows_receiver: cluster.member(to).is_some_and(has_published),
            leads,
            ..Introduction::default()
        }
    }

    /// Judges a request of the member `from`.
    pub fn judge(&self, cluster: &Cluster, from: MemberId, other: Introduction) -> Verdict {
        let own = self.introduction(cluster, false, from);
        let mut early = self.early.lock();
        let lacks_mark = own.history.mark.is_none() && other.history.mark.is_some();
        // Between its first election and its mark, this member cannot tell again that such a history is an older one.
        let was_refused =
            || (early.values()).any(|(its, refused)| *refused && its.mark == other.history.mark);
        let verdict = match judge(own, cluster, from, other) {
            Verdict::Admit if lacks_mark && was_refused() => Verdict::Refuse,
            verdict => verdict,
        };
        let is_refused = verdict != Verdict::Admit;
        if lacks_mark && early.len() < SENDERS_MAX {
            early.insert(from, (other.history, is_refused));
        } else if !is_refused {
            early.remove(&from);
        }
        if is_refused {
            self.note_refusal(from);
        }
        verdict
    }

    /// Whether a member whose streams may be open has another history.
    pub fn is_foreign(&self, id: MemberId) -> bool {
        let stated = self.early.lock().get(&id).copied();
        let differs = stated
            .is_some_and(|(its, refused)| refused || its.contradicts(self.own.identity().history));
        if differs {
            self.note_refusal(id);
        }
        differs
    }

    fn note_refusal(&self, id: MemberId) {
        let mut refused = self.refused.lock();
        if refused.len() < SENDERS_MAX {
            refused.insert(id);
        }
    }

    /// Returns the members that were refused since the last call.
    pub fn take_refused(&self) -> BTreeSet<MemberId> {
        std::mem::take(&mut self.refused.lock())
    }
}
