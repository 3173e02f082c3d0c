//! What a member does while its apply stage waits for the disk of the database. Its log may be sound, so it goes on voting and storing.
//!
//! Each follower tells its leader that it waits, and the leader tells each follower whether a quorum without it does not. Only such a
//! spare follower stands aside: it sends its clients away, and takes no more entries than its memory holds. A leader hands over first.

use std::collections::{BTreeSet, VecDeque};

use ferrite_proto::raftpb::{Message, MessageType};
use ferrite_proto::{LogIndex, MemberId};

use super::RaftStage;
use crate::pacing::constants::DATABASE_STALL_TIMEOUTS;

/// What one member knows about its own database and those of the others.
#[derive(Debug, Clone, Default)]
pub(super) struct Databases {
    /// The applied index that was reported for the next tick, if the database is busy.
    pub(super) busy_at: Option<LogIndex>,
    /// The index at which the apply stage waits for the database, and for how many ticks.
    waits_at: Option<LogIndex>,
    wait_ticks: usize,
    /// What the last heartbeat has said.
    is_spare: bool,
    /// For how many ticks the others could have gone on without this member. Equally slow disks are seldom all idle for long.
    spare_ticks: usize,
    is_full: bool,
    /// The commit index at each tick of the last two election timeouts. A follower that lacks the oldest does not keep up.
    commits: VecDeque<LogIndex>,
    /// For a leader: for how many ticks it has had entries to commit, and has committed none.
    pub(super) stuck_ticks: usize,
    /// For a leader: the followers that wait.
    waiting: BTreeSet<MemberId>,
}

impl<R> RaftStage<R> {
    /// Whether the next entry has waited too long for the database.
    pub fn is_database_stalled(&self) -> bool {
        self.databases.wait_ticks >= DATABASE_STALL_TIMEOUTS * self.params.election_ticks
    }

    fn gives_way(&self) -> bool {
        self.is_database_stalled() && self.databases.spare_ticks >= self.params.election_ticks
    }

    pub(super) fn stands_aside(&self) -> bool {
        self.gives_way() && self.databases.is_spare
    }

    /// Whether the member stands aside, and the entries that it has not applied fill their share of the memory.
    pub(super) fn refuses_entries(&self) -> bool {
        self.databases.is_full && self.stands_aside()
    }

    fn waits_for_database(&self) -> bool {
        2 * self.databases.wait_ticks >= self.params.election_ticks
    }

    /// For a leader: whether the next entry waits for the database of a follower.
    pub(super) fn has_waiting_database(&self, id: MemberId) -> bool {
        self.databases.waiting.contains(&id)
    }

    /// For a leader: whether a voter stores and applies entries.
    pub(super) fn is_sound(&self, id: MemberId) -> bool {
        match self.report_of(id) {
            _ if id == self.params.id => !self.waits_for_database() && !self.is_disk_stalled(),
            Some(report) => {
                report.write_ticks < self.params.election_ticks
                    && !self.has_waiting_database(id)
                    && self.raw.progress().any(|(of, it)| {
                        of == id && Some(&it.matched) >= self.databases.commits.front()
                    })
            }
            None => false,
        }
    }

    /// Sees each message of another member.
    pub(super) fn note_database(&mut self, message: &Message) {
        let state = &mut self.databases;
        match message.msg_type() {
            _ if message.term < self.raw.term() => {}
            MessageType::MsgHeartbeat => state.is_spare = message.vote != MemberId::NONE,
            MessageType::MsgHeartbeatResp
                if message.reject && self.raw.config().voters.contains(message.from) =>
            {
                state.waiting.insert(message.from);
            }
            MessageType::MsgHeartbeatResp => {
                state.waiting.remove(&message.from);
            }
            _ => {}
        }
    }

    /// Sees each message that the core emits.
    pub(super) fn state_database(&self, message: &mut Message) {
        match message.msg_type() {
            MessageType::MsgHeartbeat
                if self.databases.waiting.contains(&message.to)
                    || !self.raw.config().voters.contains(message.to) =>
            {
                let is_spare = self
                    .raw
                    .reached_by_quorum(|id| self.is_sound(id).then_some(1u64));
                message.vote = MemberId(is_spare);
            }
            MessageType::MsgHeartbeatResp => message.reject = self.waits_for_database(),
            _ => {}
        }
    }

    pub(super) fn tick_database(&mut self) {
        let (leads, has_leader) = (self.raw.is_leader(), self.knows_leader());
        let successor = self
            .successors()
            .filter(|(_, id)| leads && self.is_sound(*id))
            .max();
        let state = &mut self.databases;
        let applied = state
            .busy_at
            .take()
            .filter(|it| *it < self.leadership.committed);
        let count = |ticks: &mut usize, lasts: bool| *ticks = if lasts { *ticks + 1 } else { 0 };
        count(
            &mut state.wait_ticks,
            applied.is_some() && applied == state.waits_at,
        );
        state.waits_at = applied;
        let committed = self.leadership.committed;
        count(
            &mut state.stuck_ticks,
            leads
                && committed < self.leadership.last_index
                && state.commits.back() == Some(&committed),
        );
        if state.commits.len() >= 2 * self.params.election_ticks {
            state.commits.pop_front();
        }
        state.commits.push_back(committed);
        state.is_spare &= has_leader && !leads;
        count(
            &mut state.spare_ticks,
            state.wait_ticks > 0 && (state.is_spare || successor.is_some()),
        );
        self.databases.is_full =
            self.stands_aside() && (self.databases.is_full || self.fills_share());
        if self.is_database_stalled() {
            self.yield_leadership();
        }
        // The successor may need the vote of this member, and so its log. The rules for a stalled log decide about that case.
        if let Some((_, to)) = successor.filter(|_| self.gives_way() && !self.is_disk_stalled()) {
            self.raw.transfer_leader(to);
        }
        if self.is_transferring() {
            self.databases.spare_ticks = 0;
        }
    }

    /// Once it refuses entries, the member may need a snapshot and so its disk to return. So it also uses the share for transfers.
    fn fills_share(&self) -> bool {
        let newest = self.raw.storage().log().iter().rev();
        let waiting = newest.take_while(|it| Some(it.index) > self.databases.waits_at);
        // The queue of the apply stage has a second copy of each entry, which shares its data.
        let bytes: usize = waiting.map(|it| it.data.len() + 2 * size_of_val(it)).sum();
        bytes as u64 >= self.params.catch_up.bytes
    }
}
