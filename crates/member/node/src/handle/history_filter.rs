//! Keeps the messages of another history away from raft.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use ferrite_datadir::history_file::HistoryFile;
use ferrite_lifecycle::history::{
    History, Introduction, Verdict, has_begun, has_published, has_published_finally, judge,
};
use ferrite_membership::Cluster;
use ferrite_proto::MemberId;
use parking_lot::Mutex;

/// Most senders that are remembered. A request can name any ID.
const SENDERS_MAX: usize = 128;

/// A member ID with the number of a process that has it. Copies of a member share only the ID.
type Sender = (MemberId, Option<u64>);

/// What senders have stated before this member had its mark. Their streams may be open even if this member has refused them,
/// because a member with a mark admits one without.
#[derive(Default)]
struct EarlySenders {
    /// The history of each, and whether it was refused.
    stated: BTreeMap<Sender, (History, bool)>,
    refused_marks: BTreeSet<Option<u64>>,
    /// The process that has answered the last request for a stream from each member.
    reached: BTreeMap<MemberId, Option<u64>>,
    /// The members that have sent an introduction, with a request or with an answer.
    introduced: BTreeSet<MemberId>,
}

impl EarlySenders {
    fn note_introduction(&mut self, id: MemberId, introduction: Introduction) {
        if introduction.process.is_some() && self.introduced.len() < SENDERS_MAX {
            self.introduced.insert(id);
        }
    }

    /// What was stated under an ID. While a process answers at its URL, only that one counts.
    fn statements_of(&self, id: MemberId) -> impl Iterator<Item = (History, bool)> {
        let reached = self.reached.get(&id);
        self.stated
            .range((id, None)..=(id, Some(u64::MAX)))
            .filter(move |((_, process), _)| reached.is_none_or(|it| it == process))
            .map(|(_, statement)| *statement)
    }
}

/// Judges the requests of other members, and remembers the results.
pub struct HistoryFilter {
    own: Arc<HistoryFile>,
    process: u64,
    early: Mutex<EarlySenders>,
    refused: Mutex<BTreeSet<MemberId>>,
}

impl HistoryFilter {
    /// Creates the filter of the member with this history. `process` is a random number.
    pub fn new(own: Arc<HistoryFile>, process: u64) -> HistoryFilter {
        HistoryFilter {
            own,
            process,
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
        let history = self.own.identity().history;
        Introduction {
            history,
            awaits_mark: history.mark.is_none() && self.awaits_mark(cluster),
            expects_mark: cluster.member(to).is_some_and(has_published_finally),
            is_untouched: self.own.is_untouched(),
            knows_receiver: cluster.member(to).is_some_and(has_published),
            leads,
            process: Some(self.process),
        }
    }

    /// etcd may have run on this directory, and it does not update the file.
    fn awaits_mark(&self, cluster: &Cluster) -> bool {
        let own = cluster.member(self.own.identity().member_id);
        self.own.awaits_mark() && !own.is_some_and(has_published_finally)
    }

    /// Returns whether this member may publish itself finally, and not only provisionally. This blocks once in the life of a log.
    ///
    /// # Errors
    /// The history file cannot be written.
    pub fn prepare_publication(&self, cluster: &Cluster, leader: MemberId) -> io::Result<bool> {
        // The only member needs no other one to apply its publication.
        let is_alone = leader == self.own.identity().member_id && cluster.members.len() == 1;
        if !self.awaits_mark(cluster) || is_alone {
            return Ok(true);
        }
        if !has_begun(cluster) || leader == MemberId::NONE {
            return Ok(false);
        }
        // A snapshot may have replaced the first publication. The leader has stated the mark, unless it runs etcd.
        self.own
            .end_wait_for_mark(self.history_of(leader).unwrap_or_default())?;
        Ok(true)
    }

    /// The history that an admitted member has stated before this one had its mark.
    fn history_of(&self, id: MemberId) -> Option<History> {
        let early = self.early.lock();
        let (history, _) = early
            .statements_of(id)
            .find(|(_, is_refused)| !is_refused)?;
        Some(history)
    }

    /// Judges a request of the member `from`.
    pub fn judge(&self, cluster: &Cluster, from: MemberId, other: Introduction) -> Verdict {
        let own = self.introduction(cluster, false, from);
        let mut early = self.early.lock();
        early.note_introduction(from, other);
        let lacks_mark = own.history.mark.is_none() && other.history.mark.is_some();
        // Between its first election and its mark, this member cannot tell again that such a history is an older one.
        let was_refused = early.refused_marks.contains(&other.history.mark);
        let verdict = match judge(own, cluster, from, other) {
            Verdict::Admit if lacks_mark && was_refused => Verdict::Refuse,
            verdict => verdict,
        };
        let is_refused = verdict != Verdict::Admit;
        if lacks_mark || !is_refused {
            // Of each ID, only the last caller and the process at the listed URL matter.
            let reached = early.reached.get(&from).copied();
            early.stated.retain(|(id, process), _| {
                *id != from || (*process != other.process && Some(*process) == reached)
            });
        }
        if lacks_mark && early.stated.len() < SENDERS_MAX {
            early
                .stated
                .insert((from, other.process), (other.history, is_refused));
        }
        if lacks_mark && is_refused && early.refused_marks.len() < SENDERS_MAX {
            early.refused_marks.insert(other.history.mark);
        }
        if is_refused {
            self.note_refusal(from);
        }
        verdict
    }

    /// Notes the answer of the process at the URL of the member `id`, or that none has answered.
    pub fn note_answer(&self, id: MemberId, answer: Option<Introduction>) {
        let early = &mut *self.early.lock();
        if let Some(answer) = answer {
            early.reached.insert(id, answer.process);
            early.note_introduction(id, answer);
        } else if let Some(reached) = early.reached.remove(&id) {
            // The others were copies, and say nothing about the member while it is down.
            early
                .stated
                .retain(|(of, process), _| *of != id || *process == reached);
        }
    }

    /// Whether this member has bootstrapped, is untouched, and has had no introduction of the member `id`. etcd sends none.
    pub fn lacks_introduction(&self, id: MemberId) -> bool {
        self.own.is_untouched_bootstrap() && !self.early.lock().introduced.contains(&id)
    }

    /// Whether a member whose streams may be open has another history.
    pub fn is_foreign(&self, id: MemberId) -> bool {
        let early = self.early.lock();
        let differs = early
            .statements_of(id)
            .any(|(its, is_refused)| is_refused || its.contradicts(self.own.identity().history));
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

#[cfg(test)]
mod tests {
    use ferrite_datadir::disk::Disk;
    use ferrite_lifecycle::history::provisional_urls;
    use ferrite_membership::{ClusterId, Member};

    use super::*;
    use crate::recovery::recover::recover_on;

    const LEADER: MemberId = MemberId(7);

    /// Starts a founder on this directory.
    fn start(directory: &tempfile::TempDir) -> HistoryFilter {
        let config = crate::config::tests::alone(directory.path());
        std::fs::create_dir_all(config.snap_dir()).expect("the directories");
        let recovered = recover_on(&Disk::real(), &config, None).expect("a new member");
        HistoryFilter::new(recovered.history, 1)
    }

    /// A membership in which the leader has published these URLs.
    fn published(client_urls: Vec<String>) -> Cluster {
        let leader = Member {
            id: LEADER,
            client_urls,
            ..Member::default()
        };
        Cluster::from_members(ClusterId(1), [leader])
    }

    #[test]
    fn a_founder_with_a_snapshot_awaits_its_mark_until_it_has_a_leader() {
        let directory = tempfile::tempdir().expect("a directory");
        let (filter, cluster) = (start(&directory), published(vec!["http://a:1".into()]));
        let prepare = |leader| {
            filter
                .prepare_publication(&cluster, leader)
                .expect("a disk")
        };
        assert!(!prepare(MemberId::NONE));
        assert!(filter.introduction(&cluster, false, LEADER).awaits_mark);
        let mut stated = Introduction::default();
        stated.history.mark = Some(5);
        assert_eq!(filter.judge(&cluster, LEADER, stated), Verdict::Admit);
        assert!(prepare(LEADER));
        assert_eq!(filter.own().identity().history.mark, Some(5));
    }

    #[test]
    fn only_a_log_that_ferrite_has_bootstrapped_is_judged_by_member_lists() {
        let directory = tempfile::tempdir().expect("a directory");
        assert!(start(&directory).lacks_introduction(LEADER));
        assert!(start(&directory).lacks_introduction(LEADER), "a restart");
        // etcd writes the same log, but not this file.
        let config = crate::config::tests::alone(directory.path());
        std::fs::remove_file(config.member_dir().join("history")).expect("a history file");
        assert!(!start(&directory).lacks_introduction(LEADER));
    }

    #[test]
    fn a_member_without_a_mark_states_a_final_publication_too() {
        let directory = tempfile::tempdir().expect("a directory");
        let (filter, urls) = (start(&directory), vec!["http://a:1".to_owned()]);
        let expects_mark = |urls| {
            filter
                .introduction(&published(urls), false, LEADER)
                .expects_mark
        };
        assert!(!expects_mark(provisional_urls(&urls)));
        assert!(expects_mark(urls));
    }
}
