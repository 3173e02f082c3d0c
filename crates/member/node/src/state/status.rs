//! The state of the node that any thread can read without asking another thread.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use ferrite_proto::raftpb::Entry;
use ferrite_proto::{LogIndex, MemberId, Term};
use parking_lot::Mutex;
use tokio::sync::watch;

/// How a request about users, roles or versions begins: with the key of the field `header`. Members encode fields in the order of
/// their numbers, and all other requests have a lower one.
const HEADER_KEY: [u8; 2] = [0xa2, 0x06];

/// Whether an entry may change users or roles. Other requests about them are frequent, and must not delay a check of rights.
fn changes_rights(entry: &Entry) -> bool {
    entry.data.starts_with(&HEADER_KEY)
        && ferrite_apply::read_request(&entry.data, |it| ferrite_apply::changes_rights(&it))
            == Some(true)
}

/// What the disk of the log means for the clients of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum DiskState {
    /// No write has lasted an election timeout.
    #[default]
    Working,
    /// One has, and nothing was committed without it.
    Stalled,
    /// The other members store the writes, and this one serves from memory.
    Bypassed,
    /// The other members store the writes, and this one cannot follow them. It sends its clients away.
    Behind,
}

/// The leader and the log indexes, as this member knows them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Leadership {
    /// The leader's ID; 0 if there is none.
    pub leader: MemberId,
    /// This member's term.
    pub term: Term,
    /// Whether this member is the leader.
    pub is_leader: bool,
    /// Whether this member leads as the only voter and has committed an entry in this term. Its commit index is then
    /// current, and reads need no confirmation.
    pub local_reads_safe: bool,
    /// Whether an election began before the election timeout, so that a former leader may renew leases for longer.
    pub is_early: bool,
    /// Whether this member leads, and has committed entries with the help of a witness that other members lack.
    pub has_one_copy: bool,
    /// Whether a change of the voters blocks all writes, because the witness must not help this leader to commit it.
    pub is_change_held: bool,
    /// Whether another program runs under the ID of a witness.
    pub has_false_witness: bool,
    /// Whether a witness refuses its vote for the log of this member.
    pub is_behind_witness: bool,
    /// Last index of the log in memory.
    pub last_index: LogIndex,
    /// Term of the entry at `last_index`.
    pub last_term: Term,
    /// Commit index.
    pub committed: LogIndex,
    /// The index up to which the disk has the log.
    pub stored: LogIndex,
    /// The state of that disk.
    pub disk: DiskState,
}

/// Details of the consensus core, for diagnostics.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RaftStatus {
    /// The member that this one voted for in its term; 0 for none.
    pub vote: MemberId,
    /// The role, named as in raft.
    pub role: String,
    /// The last applied index that the core knows of.
    pub applied: LogIndex,
    /// The target of a leadership transfer; 0 for none.
    pub transferee: MemberId,
    /// Matched index, next index and state of each member. Empty unless this member leads.
    pub progress: BTreeMap<MemberId, (LogIndex, LogIndex, String)>,
    /// For a leader: the priority of each voter with data that answers and keeps up.
    pub successors: BTreeMap<MemberId, u64>,
    /// The ticks until the transfers that this member has asked for are forgotten.
    pub transfer_debt: usize,
    /// The state at the last tick.
    pub leadership: Leadership,
}

/// The leader, the term and the log indexes, as last published by the raft thread.
pub struct Status {
    leader: AtomicU64,
    term: AtomicU64,
    is_leader: AtomicBool,
    is_early: AtomicBool,
    local_reads_safe: AtomicBool,
    committed: AtomicU64,
    stored: AtomicU64,
    is_behind: AtomicBool,
    is_outvoted: AtomicBool,
    refusal_watch: watch::Sender<()>,
    last_index: AtomicU64,
    last_term: AtomicU64,
    elected: Mutex<Option<Instant>>,
    /// When the last leader was lost. Only valid while there is none.
    leader_lost: Mutex<Option<Instant>>,
    leader_watch: watch::Sender<MemberId>,
    matched: Mutex<BTreeMap<MemberId, LogIndex>>,
    core: Mutex<RaftStatus>,
    origin: Instant,
    /// Time of the last publication, in milliseconds after `origin`.
    seen: AtomicU64,
    /// The last entry that may change users or roles.
    rights_index: AtomicU64,
    /// The index of the last snapshot that raft has accepted.
    snapshot_index: AtomicU64,
}

impl Default for Status {
    fn default() -> Self {
        Status::new(Instant::now())
    }
}

impl Status {
    /// Creates an empty status. `origin` must not be later than the first publication.
    pub fn new(origin: Instant) -> Self {
        Status {
            leader: AtomicU64::new(0),
            term: AtomicU64::new(0),
            is_leader: AtomicBool::new(false),
            is_early: AtomicBool::new(false),
            local_reads_safe: AtomicBool::new(false),
            committed: AtomicU64::new(0),
            stored: AtomicU64::new(0),
            is_behind: AtomicBool::new(false),
            is_outvoted: AtomicBool::new(false),
            refusal_watch: watch::Sender::new(()),
            last_index: AtomicU64::new(0),
            last_term: AtomicU64::new(0),
            elected: Mutex::new(None),
            leader_lost: Mutex::new(None),
            leader_watch: watch::Sender::new(MemberId::NONE),
            matched: Mutex::new(BTreeMap::new()),
            core: Mutex::default(),
            origin,
            seen: AtomicU64::new(0),
            rights_index: AtomicU64::new(0),
            snapshot_index: AtomicU64::new(0),
        }
    }

    /// Notes entries that raft has appended. Call it before the next step of raft, which may commit them.
    pub fn note_appended(&self, entries: &[Entry]) {
        if let Some(entry) = entries.iter().rfind(|it| changes_rights(it)) {
            self.rights_index.store(entry.index.0, Ordering::Release);
        }
    }

    /// Notes a snapshot that raft has accepted. It may contain any change of users and roles.
    pub fn note_snapshot(&self, index: LogIndex) {
        self.rights_index.store(index.0, Ordering::Release);
        self.snapshot_index.store(index.0, Ordering::Release);
    }

    /// The index of the last snapshot that raft has accepted since the start, or 0.
    pub fn snapshot_index(&self) -> LogIndex {
        LogIndex(self.snapshot_index.load(Ordering::Acquire))
    }

    /// No committed entry after this index changes users or roles.
    pub fn rights_index(&self) -> LogIndex {
        let committed = self.committed();
        committed.min(LogIndex(self.rights_index.load(Ordering::Acquire)))
    }

    /// Publishes the raft stage's state at `now`.
    pub fn publish(&self, seen: &Leadership, now: Instant) {
        self.term.store(seen.term.0, Ordering::Release);
        self.committed.store(seen.committed.0, Ordering::Release);
        self.last_term.store(seen.last_term.0, Ordering::Release);
        self.last_index.store(seen.last_index.0, Ordering::Release);
        self.is_early.store(seen.is_early, Ordering::Release);
        self.is_leader.store(seen.is_leader, Ordering::Release);
        self.seen.store(self.since_origin(now), Ordering::Release);
        // Store this after the commit index: a reader that sees it set then also sees a commit index of this
        // leadership.
        self.local_reads_safe
            .store(seen.local_reads_safe, Ordering::Release);
        self.stored.store(seen.stored.0, Ordering::Release);
        let is_behind = seen.disk == DiskState::Behind;
        if self.is_behind() != is_behind {
            self.is_behind.store(is_behind, Ordering::Release);
            self.refusal_watch.send_replace(());
        }
        if self.leader() != seen.leader {
            if seen.is_leader {
                *self.elected.lock() = Some(now);
            }
            if seen.leader == MemberId::NONE {
                *self.leader_lost.lock() = Some(now);
            }
            self.leader.store(seen.leader.0, Ordering::Release);
            self.leader_watch.send_replace(seen.leader);
        }
    }

    /// The leader's ID; 0 if there is none.
    pub fn leader(&self) -> MemberId {
        MemberId(self.leader.load(Ordering::Acquire))
    }

    /// This member's term.
    pub fn term(&self) -> Term {
        Term(self.term.load(Ordering::Acquire))
    }

    /// Whether this member is the leader.
    pub fn is_leader(&self) -> bool {
        self.is_leader.load(Ordering::Acquire)
    }

    /// See [`Leadership::is_early`].
    pub fn is_early(&self) -> bool {
        self.is_early.load(Ordering::Acquire)
    }

    /// The commit index.
    pub fn committed(&self) -> LogIndex {
        LogIndex(self.committed.load(Ordering::Acquire))
    }

    /// The index at which a linearizable read can be answered without other members; `None` if a quorum must confirm
    /// the leader.
    ///
    /// This is safe because the raft thread publishes its state before it sends a message or passes entries to the
    /// apply stage. While an index is returned here, no client has received a response beyond it, and no other member
    /// was elected or given a vote.
    pub fn local_read_index(&self) -> Option<LogIndex> {
        self.local_reads_safe
            .load(Ordering::Acquire)
            .then(|| self.committed())
    }

    /// The index up to which the disk has the log.
    pub fn stored(&self) -> LogIndex {
        LogIndex(self.stored.load(Ordering::Acquire))
    }

    /// See [`DiskState::Behind`].
    pub fn is_behind(&self) -> bool {
        self.is_behind.load(Ordering::Acquire)
    }

    /// Whether the member sends its clients away, because its data differs from that of a majority.
    pub fn is_outvoted(&self) -> bool {
        self.is_outvoted.load(Ordering::Acquire)
    }

    /// Sets [`Status::is_outvoted`].
    pub fn set_outvoted(&self, is_outvoted: bool) {
        if self.is_outvoted.swap(is_outvoted, Ordering::AcqRel) != is_outvoted {
            self.refusal_watch.send_replace(());
        }
    }

    /// Subscribes to changes of [`Status::is_behind`] and [`Status::is_outvoted`].
    pub fn watch_refusal(&self) -> watch::Receiver<()> {
        self.refusal_watch.subscribe()
    }

    /// The last index of the log.
    pub fn last_index(&self) -> LogIndex {
        LogIndex(self.last_index.load(Ordering::Acquire))
    }

    /// The term and the index of the last entry. The term is stored first, so it is never older than the index.
    pub fn log_end(&self) -> (Term, LogIndex) {
        let index = self.last_index();
        (Term(self.last_term.load(Ordering::Acquire)), index)
    }

    /// When this member was last elected. As in etcd, elections of other members are not recorded.
    pub fn elected(&self) -> Option<Instant> {
        *self.elected.lock()
    }

    /// Whether there has been no leader since `moment`.
    pub fn leaderless_since(&self, moment: Instant) -> bool {
        self.leader() == MemberId::NONE && self.leader_lost.lock().is_none_or(|lost| lost <= moment)
    }

    fn since_origin(&self, now: Instant) -> u64 {
        let since = now.saturating_duration_since(self.origin).as_millis();
        u64::try_from(since).unwrap_or(u64::MAX)
    }

    /// Time since the raft thread last published its state. It does so at least once per tick.
    pub fn silent_for(&self, now: Instant) -> Duration {
        Duration::from_millis(
            self.since_origin(now)
                .saturating_sub(self.seen.load(Ordering::Acquire)),
        )
    }

    /// Publishes the matched index of each member. Empty unless this member leads.
    pub fn publish_matched(&self, matched: BTreeMap<MemberId, LogIndex>) {
        *self.matched.lock() = matched;
    }

    /// The matched index of each member at the last tick, election or membership change. Empty unless this member
    /// leads.
    pub fn matched(&self) -> BTreeMap<MemberId, LogIndex> {
        self.matched.lock().clone()
    }

    /// Publishes the details of the core.
    pub fn publish_core(&self, view: RaftStatus) {
        *self.core.lock() = view;
    }

    /// The details of the core at the last tick, election or membership change.
    pub fn core(&self) -> RaftStatus {
        self.core.lock().clone()
    }

    /// Subscribes to changes of the leader's ID.
    pub fn watch_leader(&self) -> watch::Receiver<MemberId> {
        self.leader_watch.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SELF: MemberId = MemberId(7);

    fn leads(status: &Status, leader: MemberId, now: Instant) {
        let seen = Leadership {
            leader,
            is_leader: leader == SELF,
            ..Leadership::default()
        };
        status.publish(&seen, now);
    }

    #[test]
    fn leaderless_time_restarts_when_a_leader_is_known() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let status = Status::default();
        assert!(status.leaderless_since(at(0)));
        leads(&status, MemberId(7), at(1));
        assert_eq!(status.elected(), Some(at(1)));
        assert!(!status.leaderless_since(at(0)) && !status.leaderless_since(at(2)));
        leads(&status, MemberId::NONE, at(3));
        leads(&status, MemberId::NONE, at(4));
        assert!(!status.leaderless_since(at(2)));
        assert!(status.leaderless_since(at(3)) && status.leaderless_since(at(5)));
        // Electing the same leader again counts as an election.
        leads(&status, MemberId(7), at(6));
        assert_eq!(status.elected(), Some(at(6)));
        assert!(!status.leaderless_since(at(5)));
        leads(&status, MemberId(8), at(7));
        assert_eq!(status.elected(), Some(at(6)));
    }
}
