//! Keeps the messages of another history away from raft.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ferrite_lifecycle::history::{History, Introduction, Verdict, has_published, judge};
use ferrite_membership::Cluster;
use parking_lot::Mutex;

use crate::database::history_file::HistoryFile;

/// Most senders that are remembered. A request can name any ID.
const SENDERS_MAX: usize = 128;

/// Judges the requests of other members, and remembers the results.
pub struct HistoryFilter {
    own: Arc<HistoryFile>,
    /// The histories of the senders that were admitted before this member had its mark. Their streams may still be open.
    admitted: Mutex<BTreeMap<u64, History>>,
    refused: Mutex<BTreeSet<u64>>,
}

impl HistoryFilter {
    /// Creates the filter of the member with this history.
    pub fn new(own: Arc<HistoryFile>) -> HistoryFilter {
        HistoryFilter {
            own,
            admitted: Mutex::default(),
            refused: Mutex::default(),
        }
    }

    /// The history of this member.
    pub fn own(&self) -> &Arc<HistoryFile> {
        &self.own
    }

    /// What this member tells the member `to`.
    pub fn introduction(&self, cluster: &Cluster, leads: bool, to: u64) -> Introduction {
        Introduction {
            history: self.own.identity().history,
            is_untouched: self.own.is_untouched(),
            knows_receiver: cluster.member(to).is_some_and(has_published),
            leads,
        }
    }

    /// Judges a request of the member `from`.
    pub fn judge(&self, cluster: &Cluster, from: u64, other: Introduction) -> Verdict {
        let own = self.introduction(cluster, false, from);
        let verdict = judge(own, cluster, from, other);
        let mut admitted = self.admitted.lock();
        match verdict {
            Verdict::Admit
                if own.history.mark.is_none()
                    && other.history.mark.is_some()
                    && admitted.len() < SENDERS_MAX =>
            {
                admitted.insert(from, other.history);
            }
            Verdict::Admit => {
                admitted.remove(&from);
            }
            _ => self.note_refusal(from),
        }
        verdict
    }

    /// Whether an admitted member has turned out to have another history.
    pub fn is_foreign(&self, id: u64) -> bool {
        let history = self.admitted.lock().get(&id).copied();
        let differs = history.is_some_and(|it| it.contradicts(self.own.identity().history));
        if differs {
            self.note_refusal(id);
        }
        differs
    }

    fn note_refusal(&self, id: u64) {
        let mut refused = self.refused.lock();
        if refused.len() < SENDERS_MAX {
            refused.insert(id);
        }
    }

    /// Returns the members that were refused since the last call.
    pub fn take_refused(&self) -> BTreeSet<u64> {
        std::mem::take(&mut self.refused.lock())
    }
}
