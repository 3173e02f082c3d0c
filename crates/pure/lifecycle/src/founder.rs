//! Keeps a wiped voter with static flags from voting acknowledged writes away.
//!
//! Its flags give it the ID that it had. If no member remembers that ID, it cannot be told from a founder that starts late. So every
//! founder is careful until it has caught up. So is an empty member that `member add` has named, because an answer that lists it
//! as a learner may be from before its promotion.
//!
//! # Why this is safe
//!
//! 1. A candidate whose log has no entry of a leader wins only by a quorum of such logs. That is a first start.
//! 2. For anything else the founder needs a floor: the highest term and the newest log that *all* other voters have stated since it
//!    began. A quorum is not enough, because the silent voter may hold its lost vote, or count its lost acknowledgement.
//!    Each voter answers twice, the second time after all have answered. A leader may commit by the lost acknowledgement and a later
//!    one of a voter that has already answered, and lose its own copy before it answers.
//! 3. Each lost vote was for a term up to the floor, so the founder votes only in later ones, and follows no earlier leader.
//! 4. Each entry that it has helped to commit is in the newest log, so it votes for no older log until it has that log itself.
//!
//! A voter also states the entries that it has not synced yet, because it may still commit them by the lost acknowledgement. If a power
//! failure takes them, the floor is above every log. The founder cannot tell that from another lost disk, so it waits for `etcdutl trust`.
//!
//! A voter of etcd states neither term nor log, and sets no floor. It tells only whether it remembers the founder, and etcd 3.5.1 can
//! forget one if it is killed before its next write.

use std::collections::{BTreeMap, BTreeSet};

use ferrite_injected_bugs::injected_bug;
use ferrite_membership::bootstrap::BOOTSTRAP_TERM;
use ferrite_proto::raftpb::{HardState, Message, MessageType};
use ferrite_proto::{LogIndex, MemberId, Term};
use serde::{Deserialize, Serialize};

use crate::answer::{Answer, Answers, Running};
use crate::directory::Identity;
use crate::history::has_begun;

/// What a founder may do in raft. Its own log decides when that ends, so a restart changes nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Care {
    /// No answer has shown a leader. It takes part in a first election, and follows the candidate of its vote.
    First,
    /// An answer has shown a leader. It gives no further vote.
    Late,
    /// All other voters have answered.
    Floor(Floor),
}

/// The most that the other voters have stated. The default restrains nothing, and is what `etcdutl trust` sets.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Floor {
    /// The highest term.
    pub term: Term,
    /// The term and the index of the last entry in the newest log.
    pub log_end: (Term, LogIndex),
}

impl Care {
    /// Whether a founder whose log has this end is an ordinary member.
    pub fn is_over(self, log_end: (Term, LogIndex)) -> bool {
        match self {
            Care::First | Care::Late => log_end.0 > BOOTSTRAP_TERM,
            Care::Floor(floor) => log_end >= floor.log_end && log_end.0 >= floor.term,
        }
    }

    /// Whether the founder may campaign.
    pub fn may_campaign(self, log_end: (Term, LogIndex)) -> bool {
        self == Care::First || self.is_over(log_end)
    }

    /// Whether raft may handle a message. `own` is the founder's hard state.
    pub fn admits(self, message: &Message, own: HardState, log_end: (Term, LogIndex)) -> bool {
        use MessageType::{MsgApp, MsgHeartbeat, MsgPreVote, MsgSnap, MsgTimeoutNow, MsgVote};
        if self.is_over(log_end) || injected_bug!("founder-is-careless") {
            return true;
        }
        match (message.msg_type(), self) {
            (MsgPreVote | MsgVote, Care::First) => message.log_term <= BOOTSTRAP_TERM,
            (MsgPreVote | MsgVote, Care::Late) => false,
            (MsgPreVote | MsgVote, Care::Floor(floor)) => {
                // A pre-vote promises nothing. Without an answer, the only candidate might never reach a term above the floor.
                (message.term > floor.term || message.msg_type() == MsgPreVote)
                    && ((message.log_term, message.index) >= floor.log_end
                        || injected_bug!("floor-has-no-log"))
            }
            (MsgApp | MsgHeartbeat | MsgSnap | MsgTimeoutNow, Care::Floor(floor)) => {
                // Raft refuses an earlier leader, and tells it its term. Otherwise that leader might never be replaced.
                message.term >= floor.term || message.term < own.term
            }
            (MsgApp | MsgHeartbeat | MsgSnap | MsgTimeoutNow, _) => {
                own.vote != MemberId::NONE && (message.term, message.from) == (own.term, own.vote)
            }
            _ => true,
        }
    }
}

/// Whether a member has had a leader.
pub(crate) fn shows_leader(member: &Running) -> bool {
    has_begun(&member.cluster)
        || member
            .role()
            .is_some_and(|it| it.log_end.0 > BOOTSTRAP_TERM)
}

/// What the other voters have answered to one process of a founder.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct RollCall {
    /// The peer URLs of each voter that any answer lists.
    voters: BTreeMap<MemberId, Vec<String>>,
    /// The IDs that have answered in this pass, or are removed.
    settled: BTreeSet<MemberId>,
    /// All voters have answered once.
    is_second_pass: bool,
    floor: Floor,
}

impl RollCall {
    /// Takes the answers of a round, and returns the care that follows from them.
    pub fn note(&mut self, care: Care, own: Identity, answers: &Answers) -> Care {
        if matches!(care, Care::Floor(_)) {
            return care;
        }
        let mut is_late = care == Care::Late;
        self.settled.insert(own.member_id);
        for (url, answer) in answers.iter().filter(|(_, it)| !it.contradicts(own)) {
            if let Answer::Running(member) = answer {
                is_late |= shows_leader(member);
                self.note_member(url, member);
            }
        }
        let excused = match injected_bug!("founder-asks-a-quorum") {
            true => self.voters.len().saturating_sub(2) / 2,
            false => 0,
        };
        let is_complete = !self.voters.is_empty() && self.missing().count() <= excused;
        match is_complete && is_late {
            true if self.is_second_pass => Care::Floor(self.floor),
            true => {
                (self.is_second_pass, self.settled) = (true, BTreeSet::new());
                Care::Late
            }
            _ if is_late => Care::Late,
            _ => Care::First,
        }
    }

    fn note_member(&mut self, url: &String, member: &Running) {
        let cluster = &member.cluster;
        self.voters
            .extend(cluster.voters().map(|it| (it.id, it.peer_urls.clone())));
        self.settled.extend(&cluster.removed);
        match member.role() {
            None => {
                let listed = cluster.voters().find(|it| it.peer_urls.contains(url));
                self.settled.extend(listed.map(|it| it.id));
            }
            // Raft has not reported its state yet.
            Some(role) if role.term == Term::ZERO && !role.began_empty => {}
            Some(role) if role.log_end.1 < role.applied => {}
            Some(role) => {
                self.settled.insert(role.id);
                self.floor.term = self.floor.term.max(role.term);
                self.floor.log_end = self.floor.log_end.max(role.log_end);
            }
        }
    }

    /// Whether the last round has ended the first pass, so that no voter is known to be silent.
    pub(crate) fn is_between_passes(&self) -> bool {
        self.is_second_pass && self.settled.is_empty()
    }

    /// The peer URLs of each voter that has not answered.
    pub fn missing(&self) -> impl Iterator<Item = &Vec<String>> {
        let voters = self.voters.iter();
        voters.filter_map(|(id, urls)| (!self.settled.contains(id)).then_some(urls))
    }
}
